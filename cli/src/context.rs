//! What the global options come to: an identity, a client, a way to print.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use chancery_client::identity::{Folder, Profile};
use chancery_client::proto::cluster::v1::GetNamespaceRequest;
use chancery_client::tls::Identity;
use chancery_client::{Address, Client, Config};
use crypto::SecretBytes;
use crypto::sign::P256Signer;
use etcetera::BaseStrategy as _;
use types::{AgentName, EntryName, KeyName, Millis, NameError, NamespaceName, NodeId, Reason};

use crate::args::Globals;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{self, Format, Show};
use crate::{passphrase, values};

/// What `--timeout` is when it is not given.
const TIMEOUT: Millis = Millis::from_secs(10);
const RSA_TIMEOUT: Millis = Millis::from_secs(60);
/// How long a command waits for a newer list of members before it goes by the one it has.
const REFRESH_PATIENCE: std::time::Duration = std::time::Duration::from_secs(3);

/// The global options, ready for a command.
#[derive(Debug)]
pub(crate) struct Context {
    globals: Globals,
    /// What would be changed is checked, and nothing is.
    only_checks: bool,
    /// The client that was made, if any: it knows how new the answers were.
    client: OnceLock<Client>,
}

impl Context {
    pub(crate) fn new(globals: Globals, only_checks: bool) -> Self {
        Self { globals, only_checks, client: OnceLock::new() }
    }

    /// What every request says that would change something.
    pub(crate) fn only_checks(&self) -> bool {
        self.only_checks
    }

    /// How answers are printed.
    pub(crate) fn format(&self) -> Format {
        self.globals.output
    }

    /// The namespace of short names.
    pub(crate) fn namespace(&self) -> &NamespaceName {
        &self.globals.namespace
    }

    /// `namespaces/{ns}`.
    pub(crate) fn parent(&self) -> String {
        format!("namespaces/{}", self.globals.namespace)
    }

    /// The time a call may take.
    pub(crate) fn timeout(&self) -> std::time::Duration {
        self.globals.timeout.unwrap_or(TIMEOUT).to_std()
    }

    /// The time that making an RSA key may take: seconds as a rule, and by bad luck several times that.
    pub(crate) fn timeout_of_rsa(&self) -> std::time::Duration {
        self.globals.timeout.unwrap_or(RSA_TIMEOUT).to_std()
    }

    /// Addresses given by flag or variable.
    pub(crate) fn addresses(&self) -> &[Address] {
        &self.globals.addr
    }

    /// The file that holds the passphrase, if one was named.
    pub(crate) fn passphrase_file(&self) -> Option<&Path> {
        self.globals.passphrase_file.as_deref()
    }

    /// Prints an answer.
    pub(crate) fn print(&self, answer: &impl Show) -> Result<(), Failure> {
        output::print(self.format(), answer)
    }

    /// The resource name of a key.
    pub(crate) fn key(&self, text: &str) -> Result<String, Failure> {
        self.in_namespace(text, "keys", KeyName::parse)
    }

    /// The resource name of a key, or of an alias that stands for one.
    pub(crate) fn key_or_alias(&self, text: &str) -> Result<String, Failure> {
        self.check_namespace(values::key_or_alias(text, self.namespace()))
    }

    /// The resource name of an alias.
    pub(crate) fn alias(&self, text: &str) -> Result<String, Failure> {
        self.check_namespace(values::alias(text, self.namespace()))
    }

    /// The resource name of an entry.
    pub(crate) fn entry(&self, text: &str) -> Result<String, Failure> {
        self.in_namespace(text, "entries", EntryName::parse)
    }

    /// The resource name of an agent.
    pub(crate) fn agent(text: &str) -> Result<String, Failure> {
        values::in_cluster(text, "agents", AgentName::parse).map_err(|why| Failure::new(Exit::Invalid, why))
    }

    /// The resource name of an agent that delivers; `agents/-` for every one that does.
    pub(crate) fn parent_agent(text: &str) -> Result<String, Failure> {
        values::parent_agent(text).map_err(|why| Failure::new(Exit::Invalid, why))
    }

    /// The identity's folder: the flag, the variable, or the default one.
    pub(crate) fn identity_folder(&self) -> Result<PathBuf, Failure> {
        if let Some(folder) = &self.globals.identity {
            return Ok(folder.clone());
        }
        let base = etcetera::choose_base_strategy().map_err(|error| {
            Failure::new(Exit::Usage, format!("there is no home folder ({error})")).hint("--identity DIR")
        })?;
        Ok(base.config_dir().join("chancery").join("default"))
    }

    /// A client of the cluster that the identity belongs to.
    pub(crate) async fn client(&self) -> Result<Client, Failure> {
        self.client_and_key().await.map(|(client, _)| client)
    }

    /// The same, with the identity's own key.
    pub(crate) async fn client_and_key(&self) -> Result<(Client, P256Signer), Failure> {
        let path = self.identity_folder()?;
        let folder = Folder::open(&path).map_err(|error| {
            if error.is_missing() {
                Failure::new(Exit::Usage, format!("there is no identity in `{}`", path.display()))
                    .hint("set CHANCERY_IDENTITY, or make one with `chancery operator key new`")
            } else {
                error.into()
            }
        })?;
        let Some(profile) = folder.profile()? else {
            let message = format!("the identity in `{}` belongs to no cluster yet", path.display());
            return Err(Failure::new(Exit::Usage, message).hint("chancery operator key join"));
        };
        let signer = folder.read_key(&|| self.identity_passphrase())?;
        let identity = Identity::self_signed(&signer, &profile.name, values::now())
            .map_err(|error| Failure::new(Exit::Failed, error.to_string()))?;
        let config = Config {
            endpoints: self.endpoints(&folder, &profile),
            identity,
            cluster_key_hash: profile.cluster_key_hash,
            trust_cache: Some(folder.trust_cache()),
            deadline: self.timeout(),
        };
        let mut client = Client::connect(config).await?;
        if self.globals.stale {
            client = client.stale();
        }
        if let Some(token) = self.globals.after {
            client = client.after(token);
        }
        // A command makes one client; of several, the first speaks.
        let _ = self.client.set(client.clone());
        Ok((client, signer))
    }

    /// Keeps the cluster's newest trust document, so that the next command knows the members of now: it may be they who are left.
    pub(crate) async fn learn_members(&self) {
        let Some(client) = self.client.get().filter(|client| client.is_trust_behind()) else { return };
        // The command is done; whoever could not be asked now is asked after the next one.
        let _ = tokio::time::timeout(REFRESH_PATIENCE, client.refresh_trust()).await;
    }

    /// Says how new the answers were, for whoever asked about it.
    pub(crate) fn footnotes(&self) {
        let Some(client) = self.client.get() else { return };
        if self.only_checks {
            output::note("note: this was only checked: nothing was changed");
        }
        if let Some(age) = client.age().filter(|_| self.globals.stale) {
            output::note(&format!("note: the answer may be {:.1} s old", age.as_secs_f32()));
        }
        if let Some(expiry) = client.credential_expiry() {
            output::note(&format!(
                "warning: your credential expires at {expiry}: extend it with `chancery operator renew`, which needs the \
                 admin role"
            ));
        }
        if client.unledgered() {
            output::note(
                "note: no ledger tells of this, so a restore of an older backup would undo it: set `ledger.file` \
                 (docs/operate/ledger.md)",
            );
        }
        if let Some(index) = client.seen().filter(|_| self.globals.show_index) {
            output::note(&format!("index: {index}"));
        }
    }

    /// Every member, each with a client of its own: the addresses that were typed, else those that the cluster vouches
    /// for now, so that a member which has been added since the last command is not left out.
    pub(crate) async fn members(&self, client: &Client) -> Vec<(Address, Client)> {
        let mut addresses: Vec<Address> = self.addresses().to_vec();
        if addresses.is_empty() {
            self.refresh_members(client).await;
            let trust = client.trust();
            addresses = trust.statement().nodes.iter().map(|node| node.api_address.clone()).collect();
        }
        let one = |address: Address| client.at(&address).ok().map(|client| (address, client));
        addresses.into_iter().filter_map(one).collect()
    }

    /// The nodes in the trust document of this command's client. Empty if the command has made no client.
    pub(crate) fn known_nodes(&self) -> Vec<NodeId> {
        let trust = self.client.get().map(Client::trust);
        trust.iter().flat_map(|trust| &trust.statement().nodes).map(|member| member.node).collect()
    }

    /// Updates the client's list of nodes, and prints a note if that fails.
    pub(crate) async fn refresh_members(&self, client: &Client) {
        // Fall back to the cached trust document: sealing and verifying must also work on an unhealthy cluster.
        let refreshed = tokio::time::timeout(REFRESH_PATIENCE, client.refresh_trust()).await;
        if !matches!(refreshed, Ok(Ok(()))) {
            output::note("note: the list of members could not be refreshed; members added lately may be missing");
        }
    }

    /// Says so when there is no such namespace: an empty list looks the same.
    pub(crate) async fn doubt_namespace(&self) -> Result<(), Failure> {
        let request = GetNamespaceRequest { name: self.parent() };
        if self
            .client()
            .await?
            .namespaces()
            .get(request)
            .await
            .is_err_and(|error| error.reason() == Some(Reason::NotFound))
        {
            let name = self.namespace();
            output::note(&format!(
                "note: there is no namespace `{name}`, or nothing in it that you may see: chancery namespace list"
            ));
        }
        Ok(())
    }

    /// The passphrase of the identity's key.
    pub(crate) fn identity_passphrase(&self) -> Result<SecretBytes, String> {
        passphrase::existing(self.passphrase_file(), "passphrase of the identity: ")
    }

    /// What was typed; else every node that the cluster vouches for, then what the identity was made with.
    fn endpoints(&self, folder: &Folder, profile: &Profile) -> Vec<Address> {
        if self.globals.addr.is_empty() { folder.endpoints(profile) } else { self.globals.addr.clone() }
    }

    fn in_namespace<N: std::fmt::Display>(
        &self,
        text: &str,
        collection: &'static str,
        parse: impl Fn(&str) -> Result<N, NameError>,
    ) -> Result<String, Failure> {
        self.check_namespace(values::in_namespace(text, self.namespace(), collection, parse))
    }

    /// Rejects a full resource name that contradicts a typed `--namespace`.
    fn check_namespace(&self, parsed: Result<String, String>) -> Result<String, Failure> {
        let name = parsed.map_err(|why| Failure::new(Exit::Invalid, why))?;
        if self.globals.namespace_is_explicit && values::namespace_of(&name).as_ref() != Some(self.namespace()) {
            let message = format!("`{name}` is not in namespace `{}`", self.namespace());
            return Err(Failure::new(Exit::Usage, message).hint("remove `--namespace`, or use a short name"));
        }
        Ok(name)
    }
}
