//! Creates and reads an operator's key, and saves the profile of its cluster.

use std::path::PathBuf;

use chancery_client::proto::cluster::v1::GetTrustDocumentRequest;
use chancery_client::trust::TrustDocument;
use chancery_client::{Address, Error};
use clap::Args;
use crypto::password::Params;
use crypto::sign::P256Signer;
use proto::rpc::RpcChannel as _;
use tonic::transport::Channel;
use transport::API_PORT;
use transport::credentials::{CredentialsDir, Profile, Protection};
use types::{ClusterId, SpkiHash};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::passphrase;
use crate::input::values::decode_base64;
use crate::output::note;

/// Options for protecting a new private key on disk.
#[derive(Args, Debug)]
pub struct KeyProtectionArgs {
    /// Store the operator's key unencrypted, protected only by file permissions
    #[arg(long)]
    pub dangerous_unencrypted_key: bool,
}

/// Fetches a node's trust document, and verifies it with the cluster key that has this hash.
pub async fn trust_document(node: &Channel, cluster_key_hash: SpkiHash) -> Result<TrustDocument, String> {
    let wire = node.unary(GetTrustDocumentRequest::default()).await;
    let wire = wire.map_err(|status| Error::from_status(&status).to_string())?;
    TrustDocument::verify(wire.into_inner(), cluster_key_hash).map_err(|error| error.to_string())
}

impl KeyProtectionArgs {
    /// Reads the key in the credentials directory, or generates one if there is none.
    pub fn load_or_generate_key(
        &self,
        credentials_dir: &CredentialsDir,
        context: &Context,
    ) -> Result<P256Signer, Failure> {
        if credentials_dir.has_key() {
            return Ok(credentials_dir.read_key(&|| context.key_passphrase())?);
        }
        if credentials_dir.has_login() {
            let message = format!("`{}` holds a login, which a key would replace", credentials_dir.path().display());
            return Err(
                Failure::new(Exit::Conflict, message).hint("--credentials DIR, with a new directory for the key")
            );
        }
        if self.dangerous_unencrypted_key {
            return Ok(credentials_dir.create_key(&Protection::DangerousUnencrypted)?);
        }
        let passphrase = passphrase::read_new(
            context.passphrase_file(),
            "new passphrase for the operator's key: ",
            "CHANCERY_PASSPHRASE_FILE",
        )
        .map_err(|reason| Failure::new(Exit::Denied, reason))?;
        Ok(credentials_dir.create_key(&Protection::Encrypted(&passphrase, Params::RECOMMENDED))?)
    }
}

/// The cluster and operator that a node reports after initialization or operator recovery.
pub struct Enrollment {
    /// The cluster's ID in hexadecimal.
    pub cluster_id: String,
    /// The hash of the cluster key in hexadecimal.
    pub cluster_key_hash: String,
    /// The operator's resource name.
    pub operator: String,
}

/// Saves the operator's profile and the cluster's trust document in the credentials directory.
pub async fn save_profile(
    credentials_dir: &CredentialsDir,
    enrollment: &Enrollment,
    context: &Context,
    node: &Channel,
) -> Result<Profile, Failure> {
    let malformed = || Failure::new(Exit::Failed, "the node's response is malformed");
    let cluster_id = ClusterId::from_hex(&enrollment.cluster_id).ok_or_else(malformed)?;
    let cluster_key_hash = SpkiHash::from_hex(&enrollment.cluster_key_hash).ok_or_else(malformed)?;
    // The trust document is optional here: it provides the node addresses and saves the next command a fetch.
    let document = trust_document(node, cluster_key_hash).await;
    if let Err(reason) = &document {
        note(&format!(
            "note: cannot get the node's address ({reason}); pass `--addr` if later commands cannot reach it"
        ));
    }
    let mut endpoints = Vec::new();
    if let Ok(document) = &document {
        credentials_dir.trust_cache().store(document, cluster_key_hash).map_err(Error::from)?;
        endpoints.extend(document.statement().nodes.iter().map(|node| node.api_address.clone()));
    }
    // Put the configured addresses last, because the environment may still point to another cluster.
    endpoints
        .extend(context.addresses().iter().filter(|address| !endpoints.contains(address)).cloned().collect::<Vec<_>>());
    if endpoints.is_empty() {
        endpoints.extend(Address::parse(&format!("127.0.0.1:{API_PORT}")));
    }
    let profile = Profile { name: enrollment.operator.clone(), cluster_id, cluster_key_hash, endpoints };
    credentials_dir.write_profile(&profile)?;
    Ok(profile)
}

/// Reads an operator's public key from a file or stdin, and returns its DER SubjectPublicKeyInfo.
pub fn public_key(file: Option<&PathBuf>) -> Result<Vec<u8>, Failure> {
    let file = transport::pki_file::PkiFile::open_or_stdin(file.map(PathBuf::as_path))?;
    let der = if crypto::pki_file::is_pem_or_der(file.bytes()) {
        Some(file.parse(crypto::pki_file::public_key)?)
    } else {
        file.text().ok().and_then(|text| decode_base64(&text))
    };
    let der = der.filter(|der| crypto::sign::point_from_spki(der).is_some());
    der.ok_or_else(|| {
        Failure::new(Exit::Invalid, "the input is not a valid operator public key")
            .hint("chancery auth operator key create")
    })
}
