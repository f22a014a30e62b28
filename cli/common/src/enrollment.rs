//! Creates and reads an operator's key, and saves the profile of its cluster.

use std::path::{Path, PathBuf};

use chancery_client::proto::cluster::v1::GetTrustDocumentRequest;
use chancery_client::trust::TrustDocument;
use chancery_client::{Address, Error};
use clap::Args;
use crypto::password::Params;
use proto::rpc::RpcChannel as _;
use tonic::transport::Channel;
use transport::API_PORT;
use transport::credentials::{CredentialsDir, OperatorKey, Profile, Protection};
use transport::pki_file::PkiFile;
use transport::ssh_agent::{self, SshAgentKey};
use types::{ClusterId, SpkiHash};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::passphrase;
use crate::input::values::decode_base64;
use crate::output::note;

/// Options for where a new operator key is kept.
#[derive(Args, Debug)]
pub struct KeyProtectionArgs {
    /// Store the operator's key unencrypted, protected only by file permissions
    #[arg(long)]
    pub dangerous_unencrypted_key: bool,
    /// Use a P-256 key in ssh-agent, or in a smart card behind it; the file has the key's line from `ssh-add -L`
    #[arg(long, value_name = "FILE", conflicts_with = "dangerous_unencrypted_key")]
    pub ssh_key: Option<PathBuf>,
}

/// Fetches a node's trust document, and verifies it with the cluster key that has this hash.
pub async fn trust_document(node: &Channel, cluster_key_hash: SpkiHash) -> Result<TrustDocument, String> {
    let wire = node.unary(GetTrustDocumentRequest::default()).await;
    let wire = wire.map_err(|status| Error::from_status(&status).to_string())?;
    TrustDocument::verify(wire.into_inner(), cluster_key_hash).map_err(|error| error.to_string())
}

impl KeyProtectionArgs {
    /// Loads the key of the credentials directory. If there is none, generates one or records that of `--ssh-key`.
    pub fn load_or_generate_key(
        &self,
        credentials_dir: &CredentialsDir,
        context: &Context,
    ) -> Result<OperatorKey, Failure> {
        let ssh_key = self.ssh_key.as_deref().map(|file| find_ssh_key(file, context)).transpose()?;
        if credentials_dir.has_key() {
            if let Some(key) = &ssh_key
                && credentials_dir.ssh_public_key()?.as_ref() != Some(key.point())
            {
                let message = format!("`{}` already holds another key", credentials_dir.path().display());
                return Err(Failure::new(Exit::Conflict, message).hint("--credentials DIR, with a new directory"));
            }
            return Ok(credentials_dir.operator_key(&|| context.key_passphrase())?);
        }
        if credentials_dir.has_login() {
            let message = format!("`{}` holds a login, which a key would replace", credentials_dir.path().display());
            return Err(
                Failure::new(Exit::Conflict, message).hint("--credentials DIR, with a new directory for the key")
            );
        }
        if let Some(key) = ssh_key {
            credentials_dir.write_ssh_public_key(&key)?;
            return Ok(OperatorKey::SshAgent(key));
        }
        if self.dangerous_unencrypted_key {
            return Ok(credentials_dir.create_key(&Protection::DangerousUnencrypted)?.into());
        }
        let passphrase = passphrase::read_new(
            context.passphrase_file(),
            "new passphrase for the operator's key: ",
            "CHANCERY_PASSPHRASE_FILE",
        )
        .map_err(|reason| Failure::new(Exit::Denied, reason))?;
        Ok(credentials_dir.create_key(&Protection::Encrypted(&passphrase, Params::RECOMMENDED))?.into())
    }
}

/// Finds the key of `--ssh-key` in ssh-agent.
fn find_ssh_key(path: &Path, context: &Context) -> Result<SshAgentKey, Failure> {
    if context.is_explicit("passphrase-file") {
        return Err(Failure::new(Exit::Usage, "`--passphrase-file` does not apply to the key of `--ssh-key`"));
    }
    let file = PkiFile::open(path)?;
    Ok(SshAgentKey::find(ssh_agent::parse_public_key(&file.text()?).map_err(|reason| file.invalid(reason))?)?)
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

/// Reads an operator's public key (PEM, DER, base64 or an OpenSSH line) from a file or stdin, and returns its DER SubjectPublicKeyInfo.
pub fn public_key(file: Option<&PathBuf>) -> Result<Vec<u8>, Failure> {
    let file = PkiFile::open_or_stdin(file.map(PathBuf::as_path))?;
    let der = if crypto::pki_file::is_pem_or_der(file.bytes()) {
        Some(file.parse(crypto::pki_file::public_key)?)
    } else if ["ssh-", "ecdsa-", "sk-"].iter().any(|kind| file.bytes().trim_ascii().starts_with(kind.as_bytes())) {
        let point = ssh_agent::parse_public_key(&file.text()?).map_err(|reason| file.invalid(reason))?;
        Some(crypto::sign::p256_spki(&point))
    } else {
        file.text().ok().and_then(|text| decode_base64(&text))
    };
    let der = der.filter(|der| crypto::sign::point_from_spki(der).is_some());
    der.ok_or_else(|| {
        Failure::new(Exit::Invalid, "the input is not a valid operator public key")
            .hint("chancery auth operator key create")
    })
}
