//! `chancery init`: initializes a cluster on its first node, through the admin socket in the node's data directory.

use std::path::{Path, PathBuf};

use chancery_client::credentials::{CredentialsDir, Profile, Protection};
use chancery_client::private_file;
use chancery_client::proto::cluster::v1::{GetTrustDocumentRequest, InitRequest};
use chancery_client::proto::rpc::RpcChannel as _;
use chancery_client::trust::TrustDocument;
use chancery_client::{API_PORT, Address, Error, tls};
use clap::Args;
use crypto::SecretBytes;
use crypto::password::Params;
use crypto::sign::P256Signer;
use serde::Serialize;
use tonic::transport::Channel;
use types::{ClusterId, OperatorName, Reason, SpkiHash, TrustDomain};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::passphrase;
use crate::input::values::{format_date, from_wire_time};
use crate::output::fields::rfc3339;
use crate::output::{Show, note};

/// Arguments of `init`.
#[derive(Args, Debug)]
pub(crate) struct InitArgs {
    /// Data directory of the first node, which contains its admin.sock
    #[arg(long, value_name = "DIR", required_unless_present = "socket")]
    data_dir: Option<PathBuf>,
    /// Path of the admin socket, instead of --data-dir
    #[arg(long, value_name = "PATH", conflicts_with = "data_dir")]
    socket: Option<PathBuf>,
    /// SPIFFE trust domain, for example example.org; cannot be changed later
    #[arg(long, value_name = "NAME", value_parser = TrustDomain::parse)]
    trust_domain: TrustDomain,
    /// Name of the first operator, who gets the admin role
    #[arg(long, value_name = "NAME", default_value = "root")]
    operator: OperatorName,
    /// File (mode 0600) with the seal passphrase, if the first node uses a passphrase seal
    #[arg(long, value_name = "FILE")]
    seal_passphrase_file: Option<PathBuf>,
    #[command(flatten)]
    shares: ShareArgs,
    #[command(flatten)]
    key: KeyProtectionArgs,
}

/// Options for generating the shares of a Shamir seal.
#[derive(Args, Debug)]
pub(crate) struct ShareArgs {
    /// New directory for the Shamir shares, one per file; give each file to a different person, then delete the
    /// directory
    #[arg(long, value_name = "DIR")]
    pub(crate) seal_shares_dir: Option<PathBuf>,
    /// Number of shares to generate
    #[arg(long, value_name = "N", default_value_t = 5, requires = "seal_shares_dir", value_parser = clap::value_parser!(u8).range(2..=i64::from(types::limits::SEAL_SHARES_MAX)))]
    pub(crate) seal_shares: u8,
    /// Number of shares needed to unseal a node
    #[arg(long, value_name = "N", default_value_t = 3, requires = "seal_shares_dir", value_parser = clap::value_parser!(u8).range(2..=i64::from(types::limits::SEAL_SHARES_MAX)))]
    pub(crate) seal_threshold: u8,
}

/// Options for protecting a new private key on disk.
#[derive(Args, Debug)]
pub(crate) struct KeyProtectionArgs {
    /// Store the operator's key unencrypted, protected only by file permissions
    #[arg(long)]
    dangerous_unencrypted_key: bool,
}

#[derive(Serialize)]
struct InitView {
    cluster_id: String,
    cluster_key_hash: String,
    operator: String,
    operator_expire_time: Option<String>,
    credentials_dir: PathBuf,
    #[serde(skip_serializing_if = "Option::is_none")]
    seal_shares_dir: Option<PathBuf>,
    #[serde(skip)]
    expires: String,
}

impl Show for InitView {
    fn text(&self) -> String {
        let Self { cluster_id, cluster_key_hash, operator, expires, .. } = self;
        let shares = self.seal_shares_dir.as_ref().map(|dir| {
            format!("\nseal shares → {}: give each to a different person, then delete the directory", dir.display())
        });
        let dir = self.credentials_dir.display();
        format!(
            "initialized cluster {cluster_id}\n{operator} enrolled until {expires} → {dir}\nsave the cluster key hash, \
             which a restore needs to verify backups: {cluster_key_hash}{}",
            shares.unwrap_or_default()
        )
    }
}

/// Initializes the cluster. The operator's key is generated locally, and only the public key is sent.
pub(crate) async fn run(args: InitArgs, context: &Context) -> Result<(), Failure> {
    let socket = args.socket.clone().or_else(|| args.data_dir.as_ref().map(|dir| dir.join("admin.sock")));
    let socket = socket.unwrap_or_default();
    let channel = admin_channel(&socket).await?;
    let credentials_dir = CredentialsDir::create(context.credentials_dir()?)?;
    if let Some(profile) = credentials_dir.profile()? {
        let message = format!(
            "`{}` already holds the credentials of {} for another cluster",
            credentials_dir.path().display(),
            profile.name
        );
        return Err(Failure::new(Exit::Conflict, message).hint("pass a different directory with --identity"));
    }
    let signer = args.key.load_or_generate_key(&credentials_dir, context)?;
    let seal_passphrase = match &args.seal_passphrase_file {
        Some(path) => passphrase::from_file(path).map_err(|reason| Failure::new(Exit::Denied, reason))?,
        None => SecretBytes::from_vec(Vec::new()),
    };
    let seal_passphrase = seal_passphrase.expose().to_vec();
    args.shares.create_dir()?;
    let use_shares = args.shares.seal_shares_dir.is_some();
    let request = InitRequest {
        trust_domain: args.trust_domain.to_string(),
        operator_name: args.operator.to_string(),
        operator_spki: signer.spki_der(),
        seal_passphrase,
        seal_shares: if use_shares { args.shares.seal_shares.into() } else { 0 },
        seal_threshold: if use_shares { args.shares.seal_threshold.into() } else { 0 },
    };
    let response =
        channel.unary(request).await.map_err(|status| init_failure(&status, args.seal_passphrase_file.is_some()))?;
    let mut response = response.into_inner();
    let shares = std::mem::take(&mut response.seal_shares);
    let shares = shares.into_iter().map(|share| SecretBytes::from_vec(share.into_bytes()));
    save_shares(args.shares.seal_shares_dir.as_deref(), shares);
    let enrollment = Enrollment {
        cluster_id: response.cluster_id.clone(),
        cluster_key_hash: response.cluster_key_hash.clone(),
        operator: response.operator.clone(),
    };
    let profile = save_profile(&credentials_dir, &enrollment, context, &channel).await?;
    context.print(&InitView {
        cluster_id: response.cluster_id,
        cluster_key_hash: response.cluster_key_hash,
        operator: profile.name,
        operator_expire_time: rfc3339(response.operator_expire_time.as_ref()),
        credentials_dir: credentials_dir.path().to_owned(),
        seal_shares_dir: args.shares.seal_shares_dir,
        expires: response
            .operator_expire_time
            .as_ref()
            .map(|time| format_date(from_wire_time(time)))
            .unwrap_or_default(),
    })
}

impl ShareArgs {
    /// Creates the share directory and checks that it is empty. Call this first, because the shares are returned only
    /// once.
    pub(crate) fn create_dir(&self) -> Result<(), Failure> {
        let Some(dir) = &self.seal_shares_dir else { return Ok(()) };
        let denied = |error: &dyn std::fmt::Display| Failure::new(Exit::Denied, error.to_string());
        private_file::create_dir(dir).map_err(|error| denied(&error))?;
        if dir.read_dir().map_err(|error| denied(&error))?.next().is_none() {
            return Ok(());
        }
        Err(Failure::new(Exit::Conflict, format!("`{}` is not empty", dir.display()))
            .hint("pass a new directory with --seal-shares-dir"))
    }
}

/// Writes each share to its own file. A share that cannot be written is printed instead, because there is no other
/// copy.
pub(crate) fn save_shares(dir: Option<&Path>, shares: impl IntoIterator<Item = SecretBytes>) {
    for (number, share) in (1..).zip(shares) {
        let path = dir.unwrap_or_else(|| Path::new(".")).join(format!("share-{number}.txt"));
        let line = SecretBytes::from_vec([share.expose(), b"\n"].concat());
        if let Err(error) = private_file::write_new(&path, line.expose()) {
            note(&format!("{error}; this is the only copy of share {number}:"));
            note(&String::from_utf8_lossy(share.expose()));
        }
    }
}

/// Converts an init error to a failure, with a hint if a passphrase was given for a node that does not use one.
fn init_failure(status: &tonic::Status, has_passphrase: bool) -> Failure {
    let failure = Failure::from(Error::from_status(status));
    if has_passphrase {
        failure.hint_if_mentions(Reason::InvalidArgument, "file seal", "start the server with `--seal passphrase`")
    } else {
        failure
    }
}

/// Connects to a node's admin socket, which only the node's user can open.
pub(crate) async fn admin_channel(socket: &Path) -> Result<Channel, Failure> {
    tls::unix_channel(socket).await.map_err(|error| {
        Failure::new(Exit::Unavailable, format!("cannot connect to the admin socket `{}`: {error}", socket.display()))
            .hint("check `--data-dir`, that `chancery server` is running, and that you are the user it runs as")
    })
}

impl KeyProtectionArgs {
    /// Reads the key in the credentials directory, or generates one if there is none.
    pub(crate) fn load_or_generate_key(
        &self,
        credentials_dir: &CredentialsDir,
        context: &Context,
    ) -> Result<P256Signer, Failure> {
        if credentials_dir.has_key() {
            return Ok(credentials_dir.read_key(&|| context.key_passphrase())?);
        }
        if credentials_dir.has_login() {
            let message = format!("`{}` holds a login, which a key would replace", credentials_dir.path().display());
            return Err(Failure::new(Exit::Conflict, message).hint("--identity DIR, with a new directory for the key"));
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
pub(crate) struct Enrollment {
    pub(crate) cluster_id: String,
    pub(crate) cluster_key_hash: String,
    pub(crate) operator: String,
}

/// Saves the operator's profile and the cluster's trust document in the credentials directory.
pub(crate) async fn save_profile(
    credentials_dir: &CredentialsDir,
    enrollment: &Enrollment,
    context: &Context,
    node: &Channel,
) -> Result<Profile, Failure> {
    let malformed = || Failure::new(Exit::Failed, "the node's response is malformed");
    let cluster_id = ClusterId::from_hex(&enrollment.cluster_id).ok_or_else(malformed)?;
    let cluster_key_hash = SpkiHash::from_hex(&enrollment.cluster_key_hash).ok_or_else(malformed)?;
    // The trust document is optional here: it provides the node addresses and saves the next command a fetch.
    let document = match node.unary(GetTrustDocumentRequest::default()).await {
        Ok(wire) => TrustDocument::verify(wire.into_inner(), cluster_key_hash).map_err(|error| error.to_string()),
        Err(status) => Err(Error::from_status(&status).to_string()),
    };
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
