//! The first step of `kubernetes init`: initializes the cluster in a pod, and saves the first operator's credentials.

use chancery_client::proto::cluster::v1 as wire;
use chancery_client::proto::cluster::v1::{InitRequest, InitResponse};
use chancery_client::trust::TrustDocument;
use chancery_client::{Config, Error};
use clap::Args;
use cli_common::enrollment::KeyProtectionArgs;
use cli_common::input::values;
use cli_common::output::note;
use cli_common::{Context, Exit, Failure};
use crypto::SecretBytes;
use prost::Message as _;
use transport::credentials::{CredentialsDir, OperatorKey, Profile};
use types::{OperatorName, SpkiHash, TrustDomain};

use super::kubectl::{Kubectl, decode};
use crate::shared::shares::{ShareArgs, save_shares};

/// The options for a new cluster.
#[derive(Args, Debug)]
pub(super) struct NewClusterArgs {
    /// SPIFFE trust domain, for example example.org; required for a new cluster, and cannot be changed later
    #[arg(long, value_name = "NAME", value_parser = TrustDomain::parse)]
    pub(super) trust_domain: Option<TrustDomain>,
    /// Name of the first operator, who gets the admin role
    #[arg(long, value_name = "NAME", default_value = "root")]
    operator: OperatorName,
    #[command(flatten)]
    shares: ShareArgs,
    #[command(flatten)]
    key: KeyProtectionArgs,
}

impl NewClusterArgs {
    /// Checks that a new cluster may be initialized, and returns its trust domain. The volumes may be empty because
    /// they were lost, so this also looks for the ConfigMap and the credentials of an earlier cluster.
    pub(super) async fn check(&self, kubectl: &Kubectl, context: &Context) -> Result<&TrustDomain, Failure> {
        if kubectl.pins().await?.is_some() {
            let message = "this release had a cluster, but the volumes of all its pods are empty";
            return Err(Failure::new(Exit::Conflict, message).hint(format!(
                "restore a backup (docs/operate/kubernetes.md), or delete the ConfigMap `{}` to start again without \
                 the old keys",
                kubectl.pins_name()
            )));
        }
        if let Some((dir, profile)) = context.saved_cluster()? {
            let message = format!("`{}` already holds the credentials of {}", dir.path().display(), profile.name);
            return Err(Failure::new(Exit::Conflict, message)
                .hint("restore a backup of that cluster, or pass a different directory with --credentials"));
        }
        let missing = || Failure::new(Exit::Usage, "a new cluster needs a trust domain").hint("--trust-domain NAME");
        self.trust_domain.as_ref().ok_or_else(missing)
    }

    /// Initializes the cluster in `pod`, and returns the configuration of a client for its first operator.
    pub(super) async fn initialize(&self, pod: &str, kubectl: &Kubectl, context: &Context) -> Result<Config, Failure> {
        let trust_domain = self.check(kubectl, context).await?;
        let dir = CredentialsDir::create(context.credentials_dir()?)?;
        let signer = self.key.load_or_generate_key(&dir, context)?;
        self.shares.create_dir()?;
        let shares_dir = self.shares.seal_shares_dir.as_deref();
        let request = InitRequest {
            trust_domain: trust_domain.to_string(),
            operator_name: self.operator.to_string(),
            operator_spki: signer.spki_der(),
            seal_shares: shares_dir.map_or(0, |_| self.shares.seal_shares.into()),
            seal_threshold: shares_dir.map_or(0, |_| self.shares.seal_threshold.into()),
            ..Default::default()
        };
        let mut response: InitResponse = decode(&kubectl.step(pod, "init", &request.encode_to_vec()).await?)?;
        let shares = std::mem::take(&mut response.seal_shares);
        save_shares(shares_dir, shares.into_iter().map(|share| SecretBytes::from_vec(share.into_bytes())));
        note(&format!("initialized the cluster in {pod}; {} → {}", response.operator, dir.path().display()));
        if let Some(path) = shares_dir {
            note(&format!("seal shares → {}: give each to a different person, then delete them", path.display()));
        }
        self.save_profile(dir, &signer, pod, kubectl, context).await
    }

    /// Finishes the credentials of a run that was interrupted just after it initialized the cluster. Returns `None` if
    /// the credentials directory is in any other state.
    pub(super) async fn resume(
        &self,
        pod: &str,
        kubectl: &Kubectl,
        context: &Context,
    ) -> Result<Option<Config>, Failure> {
        let Ok(dir) = CredentialsDir::open(context.credentials_dir()?) else { return Ok(None) };
        if !dir.has_key() || dir.profile()?.is_some() || kubectl.pins().await?.is_some() {
            return Ok(None);
        }
        if context.dry_run() {
            return Err(Failure::new(Exit::Conflict, "an interrupted run has not saved the operator's credentials")
                .hint("run the command without --dry-run"));
        }
        if self.shares.seal_shares_dir.is_some() {
            note("warning: if the interrupted run saved no seal shares, generate new ones with `chancery seal rekey`");
        }
        let signer = self.key.load_or_generate_key(&dir, context)?;
        self.save_profile(dir, &signer, pod, kubectl, context).await.map(Some)
    }

    /// Pins the cluster key that the pod's admin socket reports. Kubernetes authenticates that channel.
    async fn save_profile(
        &self,
        dir: CredentialsDir,
        signer: &OperatorKey,
        pod: &str,
        kubectl: &Kubectl,
        context: &Context,
    ) -> Result<Config, Failure> {
        let document: wire::TrustDocument = decode(&kubectl.step(pod, "trust-document", &[]).await?)?;
        let cluster_key_hash = SpkiHash(crypto::hash::sha256(&document.cluster_spki));
        let document = TrustDocument::verify(document, cluster_key_hash).map_err(Error::from)?;
        dir.trust_cache().store(&document, cluster_key_hash).map_err(Error::from)?;
        let profile = Profile {
            name: format!("operators/{}", self.operator),
            cluster_id: document.statement().cluster_id,
            cluster_key_hash,
            endpoints: document.statement().nodes.iter().map(|node| node.api_address.clone()).collect(),
        };
        dir.write_profile(&profile)?;
        let identity = signer.identity(&profile.name, values::now())?;
        context.config(identity.into(), Some(&(dir, profile)))
    }
}
