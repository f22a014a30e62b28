//! Enrolment: the agent draws a key, proves it holds it, and a one-time join token, or what its platform vouches for, makes the cluster remember
//! it. From then on the key alone says who the agent is.

use std::fs::File;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use chancery_client::identity::{Folder, Profile, Protection};
use chancery_client::tls::Identity;
use chancery_client::token::{JoinToken, TokenKind};
use chancery_client::{Address, Client, Config as ClientConfig, Error};
use crypto::SecretBytes;
use proto::ca::v1::RedeemAgentTokenRequest;
use proto::cluster::v1::WhoAmIRequest;
use rustix::fs::FlockOperation;
use types::{AgentName, ClusterId, Reason};

use crate::cache::Cache;
use crate::clock;
use crate::config::{Attestation, Config};
use crate::error::AgentError;
use crate::evidence;

const LOCK_FILE: &str = "agent.lock";
const CACHE_FILE: &str = "cache.sealed";
/// A call of the agent ends within this time, retries over all nodes included.
const CALL_DEADLINE: Duration = Duration::from_secs(10);

/// An agent that its cluster knows.
#[derive(Debug)]
pub(crate) struct Enrolled {
    folder: Folder,
    /// The agent's key and a client that presents it. Replaced when the cluster no longer accepts the key.
    credentials: Mutex<(Identity, Client)>,
    profile: Profile,
    /// Addresses to try first.
    preferred: Vec<Address>,
    /// What it shows when the cluster does not know it any more.
    attestation: Option<Attestation>,
    /// For its own name, and perhaps not spent yet.
    join_token: Option<JoinToken>,
    cache: Arc<Cache>,
    /// Held for as long as the agent runs: two agents in one folder would be one agent to the cluster.
    _lock: File,
}

impl Enrolled {
    /// `agents/{id}`.
    pub(crate) fn name(&self) -> &str {
        &self.profile.name
    }

    /// Where it keeps what it knows for its next start.
    pub(crate) fn cache(&self) -> &Arc<Cache> {
        &self.cache
    }

    /// The connection that enrolment used.
    pub(crate) fn client(&self) -> Client {
        self.credentials.lock().unwrap_or_else(PoisonError::into_inner).1.clone()
    }

    /// The agent's current key.
    pub(crate) fn identity(&self) -> Identity {
        self.credentials.lock().unwrap_or_else(PoisonError::into_inner).0.clone()
    }

    /// A connection over these addresses.
    ///
    /// # Errors
    /// When no address is given, or the trust document cannot be had.
    pub(crate) async fn connect(&self, endpoints: Vec<Address>) -> Result<Client, Error> {
        connect(&self.folder, &self.identity(), &self.profile, endpoints).await
    }

    /// Joins again, by what it can show or with a token that was made since: it was removed, or its enrolment has ended.
    ///
    /// # Errors
    /// When it has nothing to show, or is not believed, or would be somebody else.
    pub(crate) async fn join_again(&self) -> Result<(), AgentError> {
        match self.join_with_current_key().await {
            Err(error) if is_key_refused(&error) => {
                tracing::warn!(agent = self.name(), %error, "the cluster refuses this agent's key; joining with a new key");
                self.replace_key().await?;
                self.join_with_current_key().await
            }
            joined => joined,
        }
    }

    /// Stores a new key before it is used, so that a crash cannot lose a key that the cluster has enrolled.
    async fn replace_key(&self) -> Result<(), AgentError> {
        let signer = self.folder.replace_key(&Protection::DangerousUnencrypted)?;
        let identity = Identity::self_signed(&signer, &self.profile.name, clock::now())?;
        self.cache.set_agent_key(&signer.to_pkcs8());
        let client = connect(&self.folder, &identity, &self.profile, self.endpoints()).await?;
        *self.credentials.lock().unwrap_or_else(PoisonError::into_inner) = (identity, client);
        Ok(())
    }

    async fn join_with_current_key(&self) -> Result<(), AgentError> {
        let Some(attestation) = &self.attestation else {
            let token = self.join_token.as_ref().ok_or(AgentError::NotEnrolled)?;
            return redeem(&self.client(), token, &self.profile.name).await;
        };
        let name = attest(&self.client(), attestation, &self.identity()).await?;
        if name == self.profile.name {
            return Ok(());
        }
        Err(AgentError::EnrolledAsOther { wanted: self.profile.name.clone(), got: name })
    }

    /// Where the cluster is, as far as is known: what was configured, what the trust document lists, what the
    /// enrolment remembers.
    pub(crate) fn endpoints(&self) -> Vec<Address> {
        let trust = self.client().trust();
        let listed = trust.statement().nodes.iter().map(|node| node.api_address.clone());
        let mut known: Vec<Address> = Vec::new();
        for address in self.preferred.iter().cloned().chain(listed).chain(self.profile.endpoints.iter().cloned()) {
            if !known.contains(&address) {
                known.push(address);
            }
        }
        known
    }
}

/// Opens the agent's folder, and redeems the join token when the agent is not enrolled yet.
///
/// # Errors
/// When the folder cannot be used, there is no token, or the cluster refuses it.
pub(crate) async fn enrol(config: &Config, join_token: Option<JoinToken>) -> Result<Enrolled, AgentError> {
    let folder = Folder::create(&config.data_dir)?;
    let lock = lock(&folder)?;
    let signer = if folder.has_key() {
        folder.read_key(&no_passphrase)?
    } else {
        folder.create_key(&Protection::DangerousUnencrypted)?
    };
    let attestation = config.attestation.clone();
    let before = folder.profile()?;
    if before.is_none() {
        // Of a join that was refused, perhaps by another cluster.
        folder.trust_cache().remove()?;
    }
    let (mut profile, joins) = match (before, &join_token, &attestation) {
        (Some(profile), token, shows) => {
            let shown = shows.as_ref().map(|attestation| attestation.cluster_id);
            (check_same_cluster(profile, token.as_ref(), shown)?, None)
        }
        (None, Some(token), _) => (profile_of(token, &config.endpoints)?, Some(Joins::ByToken(token))),
        (None, None, Some(attestation)) => {
            (stranger(attestation, &config.endpoints), Some(Joins::ByEvidence(attestation)))
        }
        (None, None, None) => return Err(AgentError::NotEnrolled),
    };
    let mut identity = Identity::self_signed(&signer, &profile.name, clock::now())?;
    let preferred = config.endpoints.clone();
    let endpoints = if preferred.is_empty() { profile.endpoints.clone() } else { preferred.clone() };
    let client = connect(&folder, &identity, &profile, endpoints).await?;
    match joins {
        None => {}
        Some(Joins::ByToken(token)) => {
            redeem(&client, token, &profile.name).await?;
            folder.write_profile(&profile)?;
        }
        Some(Joins::ByEvidence(attestation)) => {
            profile.name = attest(&client, attestation, &identity).await?;
            folder.write_profile(&profile)?;
            identity = Identity::self_signed(&signer, &profile.name, clock::now())?;
        }
    }
    let cache = Arc::new(Cache::at(folder.path().join(CACHE_FILE), &signer.to_pkcs8()));
    let is_own =
        |token: &JoinToken| matches!(&token.kind, TokenKind::Agent(name) if resource_name(name) == profile.name);
    let join_token = join_token.filter(is_own);
    let credentials = Mutex::new((identity, client));
    Ok(Enrolled { folder, credentials, profile, preferred, attestation, join_token, cache, _lock: lock })
}

/// Whether the cluster may have refused the agent's key, for example because another key has replaced it.
/// An enrolled key never gets this error, so it is safe to generate a new one.
fn is_key_refused(error: &AgentError) -> bool {
    matches!(error, AgentError::Cluster(error) if error.reason() == Some(Reason::PreconditionFailed))
}

/// How an agent that no cluster knows becomes one.
enum Joins<'a> {
    ByToken(&'a JoinToken),
    ByEvidence(&'a Attestation),
}

/// An agent that does not know its name yet.
fn stranger(attestation: &Attestation, endpoints: &[Address]) -> Profile {
    Profile {
        name: format!("attestors/{}", attestation.attestor),
        cluster_id: attestation.cluster_id,
        cluster_key_hash: attestation.cluster_key_hash,
        endpoints: endpoints.to_vec(),
    }
}

/// Shows what there is to be shown, and learns who that is.
async fn attest(client: &Client, attestation: &Attestation, identity: &Identity) -> Result<String, AgentError> {
    let request = evidence::request(attestation, identity.spki())?;
    match client.agents().attest(request).await {
        Ok(agent) => Ok(agent.name),
        Err(error) if error.reason() == Some(Reason::TokenRejected) => {
            Err(AgentError::NotBelieved { attestor: attestation.attestor.clone() })
        }
        Err(error) => Err(error.into()),
    }
}

fn lock(folder: &Folder) -> Result<File, AgentError> {
    let path = folder.path().join(LOCK_FILE);
    let failed = |source: std::io::Error| AgentError::Lock { path: path.clone(), source };
    let file = File::create(&path).map_err(failed)?;
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(AgentError::AlreadyRunning { folder: folder.path().to_owned() }),
        Err(error) => Err(failed(error.into())),
    }
}

/// An agent starts without anybody at hand, so its key is stored as it is, in a file that only it may read.
fn no_passphrase() -> Result<SecretBytes, String> {
    Err("the agent's key must not be encrypted".to_owned())
}

fn check_same_cluster(
    profile: Profile,
    token: Option<&JoinToken>,
    shown: Option<ClusterId>,
) -> Result<Profile, AgentError> {
    if let Some(other) = shown.filter(|shown| *shown != profile.cluster_id) {
        return Err(AgentError::OtherCluster { enrolled: profile.cluster_id, token: other });
    }
    match token {
        Some(token) if token.cluster_id != profile.cluster_id => {
            Err(AgentError::OtherCluster { enrolled: profile.cluster_id, token: token.cluster_id })
        }
        Some(_) => {
            tracing::info!(agent = %profile.name, "enrolled already: the join token is used only if the cluster does not know this agent any more");
            Ok(profile)
        }
        None => Ok(profile),
    }
}

fn profile_of(token: &JoinToken, preferred: &[Address]) -> Result<Profile, AgentError> {
    let TokenKind::Agent(name) = &token.kind else {
        return Err(AgentError::TokenForNode);
    };
    let endpoints = if preferred.is_empty() { token.endpoints.clone() } else { preferred.to_vec() };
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
    folder: &Folder,
    identity: &Identity,
    profile: &Profile,
    endpoints: Vec<Address>,
) -> Result<Client, Error> {
    Client::connect(ClientConfig {
        endpoints,
        identity: identity.clone(),
        cluster_key_hash: profile.cluster_key_hash,
        trust_cache: Some(folder.trust_cache()),
        deadline: CALL_DEADLINE,
    })
    .await
}

async fn redeem(client: &Client, token: &JoinToken, name: &str) -> Result<(), AgentError> {
    let text = token.encode()?;
    let request = RedeemAgentTokenRequest { token: text.to_string(), request_id: String::new() };
    match client.agents().redeem_token(request).await {
        Ok(agent) if agent.name == name => Ok(()),
        Ok(agent) => Err(AgentError::EnrolledAsOther { wanted: name.to_owned(), got: agent.name }),
        // A crash after the cluster enrolled us and before we wrote it down: the token is spent, and on us.
        Err(error) if error.reason() == Some(Reason::TokenRejected) && is_known_as(client, name).await => Ok(()),
        Err(error) if error.reason() == Some(Reason::TokenRejected) => {
            Err(AgentError::TokenRejected { name: name.to_owned() })
        }
        Err(error) => Err(error.into()),
    }
}

async fn is_known_as(client: &Client, name: &str) -> bool {
    client.cluster().who_am_i(WhoAmIRequest {}).await.is_ok_and(|answer| answer.principal == name)
}
