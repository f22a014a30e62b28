//! Agent enrollment.
//!
//! The agent generates a key, proves possession of it, and registers it with the cluster by presenting a single-use
//! join token or attestation evidence. From then on the key alone authenticates the agent.

use std::sync::Arc;
use std::time::Duration;

use chancery_client::{Address, Client, Config as ClientConfig, Error, KeepAlive};
use crypto::SecretBytes;
use parking_lot::Mutex;
use proto::ca::v1::RedeemTokenRequest;
use proto::cluster::v1::WhoAmIRequest;
use transport::credentials::{CredentialsDir, Profile, Protection};
use transport::join_token::{JoinToken, TokenKind};
use transport::private_file::FileLock;
use transport::tls::Identity;
use types::{AgentName, ClusterId, Reason, SpkiHash};

use crate::common::backoff::Backoff;
use crate::common::cache_file::Cache;
use crate::common::clock;
use crate::config::{Attestation, Config};
use crate::error::AgentError;
use crate::upstream::node_attestation;

const LOCK_FILE: &str = "agent.lock";
const CACHE_FILE: &str = "cache.sealed";
/// Timeout for one call to the cluster, including retries across all nodes.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The credentials and settings of an enrolled agent.
#[derive(Debug)]
pub(crate) struct Enrollment {
    dir: CredentialsDir,
    /// The agent's key and a client that presents it. Replaced when the cluster no longer accepts the key.
    credentials: Mutex<(Identity, Client)>,
    profile: Profile,
    /// Addresses to try first.
    preferred_endpoints: Vec<Address>,
    /// The agent's site. The client does not have it, because the agent moves its streams itself.
    site: Option<String>,
    /// Used to enroll again if the cluster no longer recognizes this agent.
    attestation: Option<Attestation>,
    /// A join token issued for this agent's name. If it is still unused, the agent can enroll again with it.
    join_token: Option<JoinToken>,
    cache: Arc<Cache>,
    /// The lock on the data directory, held while the agent runs. Two agents that shared the directory would look like
    /// one to the cluster.
    _lock: FileLock,
}

impl Enrollment {
    /// Returns the agent's resource name, `agents/{id}`.
    pub(crate) fn name(&self) -> &str {
        &self.profile.name
    }

    /// Returns the cache that preserves state across restarts.
    pub(crate) fn cache(&self) -> &Arc<Cache> {
        &self.cache
    }

    /// Returns the client that presents the current key.
    pub(crate) fn client(&self) -> Client {
        self.credentials.lock().1.clone()
    }

    /// Returns a new client that presents `identity` instead of the agent's key.
    pub(crate) async fn client_as(&self, identity: &Identity) -> Result<Client, Error> {
        connect(&self.dir, identity, &self.profile, self.endpoints()).await
    }

    /// Returns the TLS identity for the current key.
    pub(crate) fn identity(&self) -> Identity {
        self.credentials.lock().0.clone()
    }

    /// Enrolls again by attestation or with a new join token, after the agent was removed or its enrollment expired.
    ///
    /// # Errors
    /// Fails if there is no evidence or join token, if the cluster rejects it, or if it yields a different agent name.
    pub(crate) async fn reenroll(&self) -> Result<(), AgentError> {
        match self.join_with_current_key().await {
            Err(error) if is_key_refused(&error) => {
                tracing::warn!(agent = self.name(), %error, "the cluster refuses this agent's key; joining with a new key");
                self.replace_key().await?;
                self.join_with_current_key().await
            }
            result => result,
        }
    }

    /// Replaces the agent's private key. The new key is written to disk before it is used, so that a crash cannot lose
    /// a key that the cluster has enrolled.
    async fn replace_key(&self) -> Result<(), AgentError> {
        let signer = self.dir.replace_key(&Protection::DangerousUnencrypted)?;
        let identity = Identity::self_signed(&signer, &self.profile.name, clock::wall())?;
        self.cache.set_agent_key(&signer.to_pkcs8());
        let client = connect(&self.dir, &identity, &self.profile, self.endpoints()).await?;
        *self.credentials.lock() = (identity, client);
        Ok(())
    }

    async fn join_with_current_key(&self) -> Result<(), AgentError> {
        let Some(attestation) = &self.attestation else {
            let lost = || AgentError::EnrollmentLost { name: self.name().trim_start_matches("agents/").to_owned() };
            let result = redeem(&self.client(), self.join_token.as_ref().ok_or_else(lost)?, self.name()).await;
            return if matches!(result, Err(AgentError::TokenRejected { .. })) { Err(lost()) } else { result };
        };
        let name = attest(&self.client(), attestation, &self.identity()).await?;
        if name == self.profile.name {
            return Ok(());
        }
        Err(AgentError::NameMismatch { expected: self.profile.name.clone(), actual: name })
    }

    /// Returns all known node addresses without duplicates: first the configured ones, then those in the trust
    /// document, then those saved at enrollment. Each group is [`shuffled`]. The nodes of the agent's site come before
    /// all others.
    pub(crate) fn endpoints(&self) -> Vec<Address> {
        let trust = self.client().trust_document();
        let listed: Vec<Address> = trust.statement().nodes.iter().map(|node| node.api_address.clone()).collect();
        let agent_key = self.identity().spki();
        let groups = [&self.preferred_endpoints, &listed, &self.profile.endpoints];
        let mut addresses: Vec<Address> = Vec::new();
        for address in groups.into_iter().flat_map(|group| shuffled(group, agent_key)) {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        if let Some(site) = &self.site {
            addresses.sort_by_key(|address| !trust.statement().is_in_site(address, site));
        }
        addresses
    }

    /// Logs a warning if the agent has a site and no node is in it.
    pub(crate) fn warn_if_site_is_unknown(&self) {
        if let Some(site) = &self.site
            && let Err(warning) = self.client().trust_document().statement().check_site(site, &self.endpoints())
        {
            tracing::warn!("{warning}");
        }
    }
}

/// Opens the agent's data directory and enrolls the agent if it is not enrolled yet. Waits while the cluster is
/// unreachable or sealed, because hosts and nodes start in any order.
///
/// # Errors
/// Fails if the directory is unusable, if there is no join token or evidence, or if the cluster rejects it.
pub(crate) async fn enroll(config: &Config, mut join_token: Option<JoinToken>) -> Result<Enrollment, AgentError> {
    let mut backoff = Backoff::default();
    loop {
        match try_enroll(config, &mut join_token).await {
            Err(AgentError::Cluster(error)) if error.is_outage() => {
                tracing::warn!(%error, "cannot enroll yet; waiting for the cluster");
            }
            result => return result,
        }
        backoff.wait().await;
    }
}

/// Makes one attempt to enroll. Takes the join token only if it succeeds.
async fn try_enroll(config: &Config, join_token: &mut Option<JoinToken>) -> Result<Enrollment, AgentError> {
    let dir = CredentialsDir::create(&config.data_dir)?;
    let lock = lock(&dir)?;
    let signer =
        if dir.has_key() { dir.read_key(&no_passphrase)? } else { dir.create_key(&Protection::DangerousUnencrypted)? };
    let attestation = config.attestation.clone();
    let saved_profile = dir.profile()?;
    if saved_profile.is_none() {
        // A rejected enrollment may have left a trust document, possibly from another cluster.
        dir.trust_cache().remove()?;
    }
    let (mut profile, method) = match (saved_profile, &*join_token, &attestation) {
        (Some(profile), token, evidence_config) => {
            let attestation_cluster = evidence_config.as_ref().map(|attestation| attestation.cluster_id);
            (check_same_cluster(profile, token.as_ref(), attestation_cluster)?, None)
        }
        (None, Some(token), _) => (profile_from_token(token, &config.endpoints)?, Some(JoinMethod::Token(token))),
        (None, None, Some(attestation)) => {
            (provisional_profile(attestation, &config.endpoints), Some(JoinMethod::Attestation(attestation)))
        }
        (None, None, None) => return Err(AgentError::NotEnrolled),
    };
    let mut identity = Identity::self_signed(&signer, &profile.name, clock::wall())?;
    let preferred_endpoints = config.endpoints.clone();
    let endpoints = if preferred_endpoints.is_empty() { &profile.endpoints } else { &preferred_endpoints };
    let endpoints = shuffled(endpoints, identity.spki());
    // A join token never changes the pin, because the token's file may be older than the current cluster key.
    let configured_key = config.cluster_key_hash.or_else(|| attestation.as_ref().map(|config| config.cluster_key_hash));
    match configured_key.filter(|key| *key != profile.cluster_key_hash) {
        Some(configured) if matches!(method, Some(JoinMethod::Token(_))) => {
            return Err(AgentError::ClusterKeyMismatch { token: profile.cluster_key_hash, configured });
        }
        Some(key) if method.is_some() => profile.cluster_key_hash = key,
        Some(key) => profile = Box::pin(change_pin(&dir, &identity, &profile, &endpoints, key)).await?,
        None => {}
    }
    let client = connect(&dir, &identity, &profile, endpoints).await?;
    match method {
        None => {}
        Some(JoinMethod::Token(token)) => {
            redeem(&client, token, &profile.name).await?;
            dir.write_profile(&profile)?;
        }
        Some(JoinMethod::Attestation(attestation)) => {
            profile.name = attest(&client, attestation, &identity).await?;
            dir.write_profile(&profile)?;
            identity = Identity::self_signed(&signer, &profile.name, clock::wall())?;
        }
    }
    let cache = Arc::new(Cache::new(dir.path().join(CACHE_FILE), &signer.to_pkcs8()));
    let is_for_this_agent =
        |token: &JoinToken| matches!(&token.kind, TokenKind::Agent(name) if resource_name(name) == profile.name);
    let join_token = join_token.take().filter(is_for_this_agent);
    let credentials = Mutex::new((identity, client));
    let site = config.site.clone();
    Ok(Enrollment { dir, credentials, profile, preferred_endpoints, site, attestation, join_token, cache, _lock: lock })
}

/// Orders addresses by a hash with the agent's key, so that agents with the same configuration spread over the nodes.
/// One agent always gets the same order, and a new address comes first for an equal share of each other's agents.
fn shuffled(addresses: &[Address], agent_key: SpkiHash) -> Vec<Address> {
    let mut addresses = addresses.to_vec();
    addresses
        .sort_by_key(|address| crypto::hash::sha256(&[agent_key.0.as_slice(), address.as_str().as_bytes()].concat()));
    addresses
}

/// Pins `key` once a node of the same cluster proves that it has that key. The agent's own key and its cached SVIDs
/// stay. On failure the agent must not start, because it would trust a key that its configuration has replaced.
async fn change_pin(
    dir: &CredentialsDir,
    identity: &Identity,
    profile: &Profile,
    preferred_endpoints: &[Address],
    key: SpkiHash,
) -> Result<Profile, Error> {
    tracing::warn!(previous = %profile.cluster_key_hash, new = %key, "verifying the changed `cluster_key`");
    let mut endpoints = preferred_endpoints.to_vec();
    endpoints.extend(dir.endpoints(profile).into_iter().filter(|address| !preferred_endpoints.contains(address)));
    let config = ClientConfig { timeout: CALL_TIMEOUT, ..ClientConfig::new(endpoints, identity.clone(), key) };
    let client = Client::connect(config).await?;
    Ok(dir.set_pin(profile, &client.trust_document())?)
}

/// Returns whether the cluster may have refused to enroll the agent's key, for example because the agent has since
/// enrolled with another key. The currently enrolled key never gets this error, so it is safe to generate a new key.
fn is_key_refused(error: &AgentError) -> bool {
    matches!(error, AgentError::Cluster(error) if error.reason() == Some(Reason::PreconditionFailed))
}

/// The method by which a new agent enrolls.
enum JoinMethod<'a> {
    Token(&'a JoinToken),
    Attestation(&'a Attestation),
}

/// Returns a temporary client profile, for use until attestation tells the agent its name.
fn provisional_profile(attestation: &Attestation, endpoints: &[Address]) -> Profile {
    Profile {
        name: format!("attestors/{}", attestation.attestor),
        cluster_id: attestation.cluster_id,
        cluster_key_hash: attestation.cluster_key_hash,
        endpoints: endpoints.to_vec(),
    }
}

/// Presents the evidence and returns the agent name that the cluster assigns.
async fn attest(client: &Client, attestation: &Attestation, identity: &Identity) -> Result<String, AgentError> {
    let request = node_attestation::build_request(attestation, identity.spki()).await?;
    match client.agents().attest(request).await {
        Ok(agent) => Ok(agent.name),
        Err(error) if error.reason() == Some(Reason::TokenRejected) => {
            Err(AgentError::AttestationRejected { attestor: attestation.attestor.clone() })
        }
        Err(error) => Err(error.into()),
    }
}

fn lock(dir: &CredentialsDir) -> Result<FileLock, AgentError> {
    let path = dir.path().join(LOCK_FILE);
    let lock = FileLock::try_acquire(&path).map_err(|source| AgentError::Lock { path: path.clone(), source })?;
    lock.ok_or_else(|| AgentError::AlreadyRunning { dir: dir.path().to_owned() })
}

/// The agent starts unattended, so its key is stored unencrypted in a file that only the agent can read.
fn no_passphrase() -> Result<SecretBytes, String> {
    Err("the agent's key must not be encrypted".to_owned())
}

fn check_same_cluster(
    profile: Profile,
    token: Option<&JoinToken>,
    attestation_cluster: Option<ClusterId>,
) -> Result<Profile, AgentError> {
    let mut clusters = attestation_cluster.into_iter().chain(token.map(|token| token.cluster_id));
    if let Some(configured) = clusters.find(|cluster| *cluster != profile.cluster_id) {
        return Err(AgentError::ClusterMismatch { enrolled: profile.cluster_id, configured });
    }
    if token.is_some() {
        tracing::info!(agent = %profile.name, "already enrolled; the join token will be used only if the cluster no longer recognizes this agent");
    }
    Ok(profile)
}

fn profile_from_token(token: &JoinToken, preferred_endpoints: &[Address]) -> Result<Profile, AgentError> {
    let TokenKind::Agent(name) = &token.kind else {
        return Err(AgentError::TokenForNode);
    };
    let endpoints = if preferred_endpoints.is_empty() { token.endpoints.clone() } else { preferred_endpoints.to_vec() };
    Ok(Profile {
        name: resource_name(name),
        cluster_id: token.cluster_id,
        cluster_key_hash: token.cluster_key_hash,
        endpoints,
    })
}

fn resource_name(name: &AgentName) -> String {
    format!("agents/{name}")
}

async fn connect(
    dir: &CredentialsDir,
    identity: &Identity,
    profile: &Profile,
    endpoints: Vec<Address>,
) -> Result<Client, Error> {
    let config = ClientConfig {
        trust_cache: Some(dir.trust_cache()),
        timeout: CALL_TIMEOUT,
        keep_alive: KeepAlive::Probes,
        ..ClientConfig::new(endpoints, identity.clone(), profile.cluster_key_hash)
    };
    Client::connect(config).await
}

async fn redeem(client: &Client, token: &JoinToken, name: &str) -> Result<(), AgentError> {
    let text = token.encode()?;
    let request = RedeemTokenRequest { token: text.to_string(), request_id: String::new() };
    match client.agents().redeem_token(request).await {
        Ok(agent) if agent.name == name => Ok(()),
        Ok(agent) => Err(AgentError::NameMismatch { expected: name.to_owned(), actual: agent.name }),
        // If the agent crashed between enrolling and saving its profile, the join token is used up but its key is
        // already enrolled.
        Err(error) if error.reason() == Some(Reason::TokenRejected) && is_enrolled_as(client, name).await => Ok(()),
        Err(error) if error.reason() == Some(Reason::TokenRejected) => {
            Err(AgentError::TokenRejected { name: name.to_owned() })
        }
        Err(error) => Err(error.into()),
    }
}

async fn is_enrolled_as(client: &Client, name: &str) -> bool {
    client.cluster().who_am_i(WhoAmIRequest {}).await.is_ok_and(|response| response.principal == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agents_with_the_same_addresses_spread_over_the_nodes() {
        let nodes = Address::parse_list("a:7443,b:7443,c:7443").expect("valid addresses");
        let orders: Vec<_> = (0..=u8::MAX).map(|byte| shuffled(&nodes, SpkiHash([byte; 32]))).collect();
        for node in &nodes {
            let agents = orders.iter().filter(|order| order[0] == *node).count();
            assert!((60..110).contains(&agents), "{node} gets {agents} of 256 agents");
            assert!(orders.iter().all(|order| order.contains(node)));
        }
    }
}
