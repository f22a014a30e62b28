//! Turns the global options into what a command needs: credentials, a client and an output format.

pub mod all_nodes;
mod credentials;
mod global_args;
pub mod named;

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use chancery_client::proto::cluster::v1::GetNamespaceRequest;
use chancery_client::{Address, Client, Config};
use crypto::SecretBytes;
use serde::Serialize;
use transport::credentials::OperatorKey;
use types::{AgentName, EntryName, KeyName, Millis, NameError, NamespaceName, NodeId, Reason, SpkiHash};

use self::credentials::Credential;
pub use self::credentials::DEFAULT_SOCKET;
pub use self::global_args::GlobalArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::{passphrase, values};
use crate::output::api_json::ApiJson;
use crate::output::{self, Columns, Format, Show, Table, ToValue};

/// Default for `--timeout`.
const DEFAULT_TIMEOUT: Millis = Millis::from_secs(10);
const RSA_TIMEOUT: Millis = Millis::from_secs(60);
/// How long a command waits for a fresh node list before it falls back to the cached one.
const REFRESH_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);

/// The global options and the API client of one command.
#[derive(Debug)]
pub struct Context {
    globals: GlobalArgs,
    /// The command's client, once created. It tracks how fresh the responses were.
    client: OnceLock<Client>,
    /// The client of a key in ssh-agent. It is reused, because each new connection may need a touch.
    ssh_agent_client: OnceLock<(Client, OperatorKey)>,
    /// The operator key, so that a command asks for its passphrase only once.
    operator_key: OnceLock<OperatorKey>,
    /// What to try if the cluster rejects the command's credential.
    rejection_hint: OnceLock<&'static str>,
}

impl Context {
    /// Creates the context of a command. It connects only when the command asks for a client.
    pub fn new(globals: GlobalArgs) -> Self {
        Self {
            globals,
            client: OnceLock::new(),
            ssh_agent_client: OnceLock::new(),
            operator_key: OnceLock::new(),
            rejection_hint: OnceLock::new(),
        }
    }

    /// Returns the value for the `validate_only` field of mutating requests.
    pub fn dry_run(&self) -> bool {
        self.globals.dry_run
    }

    /// Returns the output format.
    pub fn format(&self) -> Format {
        self.globals.output
    }

    /// Returns the namespace in which short names are resolved.
    pub fn namespace(&self) -> &NamespaceName {
        &self.globals.namespace
    }

    /// Returns the namespace if `--namespace` was given on the command line.
    pub fn explicit_namespace(&self) -> Option<&NamespaceName> {
        self.is_explicit("namespace").then_some(&self.globals.namespace)
    }

    /// Returns ` --namespace NAME` if that was given on the command line, for a command that the output suggests. Those
    /// in failures get it from `dispatch`.
    pub fn namespace_flag(&self) -> String {
        self.explicit_namespace().map(|name| format!(" --namespace {name}")).unwrap_or_default()
    }

    /// Returns the namespace's resource name, `namespaces/{ns}`.
    pub fn parent(&self) -> String {
        format!("namespaces/{}", self.globals.namespace)
    }

    /// Returns the resource name of the `--namespace` on the command line, or an empty name for the whole cluster.
    pub fn explicit_parent(&self) -> String {
        if self.is_explicit("namespace") { self.parent() } else { String::new() }
    }

    /// Returns the resource name of the namespace that a flag, the environment or a context chose, or an empty name.
    pub fn chosen_parent(&self) -> String {
        if self.globals.has_default_namespace { String::new() } else { self.parent() }
    }

    /// Returns the time limit for a request.
    pub fn timeout(&self) -> std::time::Duration {
        self.globals.timeout.unwrap_or(DEFAULT_TIMEOUT).to_std()
    }

    /// Returns the time limit for generating an RSA key, which usually takes seconds but sometimes several times as
    /// long.
    pub fn rsa_timeout(&self) -> std::time::Duration {
        self.globals.timeout.unwrap_or(RSA_TIMEOUT).to_std()
    }

    /// Returns the addresses from `--addr` or `CHANCERY_ADDR`.
    pub fn addresses(&self) -> &[Address] {
        &self.globals.addr
    }

    /// Returns the hash from `--cluster-key` or `CHANCERY_CLUSTER_KEY`.
    pub fn cluster_key(&self) -> Option<SpkiHash> {
        self.globals.cluster_key.last().copied()
    }

    /// Returns every `--cluster-key`, for the commands that accept several.
    pub fn cluster_keys(&self) -> &[SpkiHash] {
        &self.globals.cluster_key
    }

    /// Returns whether the flag with this long name was given on the command line.
    pub fn is_explicit(&self, flag: &str) -> bool {
        self.globals.explicit.iter().any(|name| name == flag)
    }

    /// Returns the passphrase file, if one was given.
    pub fn passphrase_file(&self) -> Option<&Path> {
        self.globals.passphrase_file.as_deref()
    }

    /// Prints a view in the selected output format.
    pub fn print(&self, view: &(impl Show + ToValue)) -> Result<(), Failure> {
        output::print(self.format(), &|| view.to_value(), &|| view.text())
    }

    /// Prints `text` in the table format, and otherwise `value` as JSON or YAML.
    pub fn print_as(&self, value: &dyn ToValue, text: &str) -> Result<(), Failure> {
        output::print(self.format(), &|| value.to_value(), &|| text.to_owned())
    }

    /// Prints views as a table or an array.
    pub fn print_list<V: Serialize + 'static>(&self, views: Vec<V>, columns: Columns<V>) -> Result<(), Failure> {
        output::print(self.format(), &|| views.to_value(), &|| Table::of(columns, &views).text())
    }

    /// Prints an API message as `text` formats it, or as JSON or YAML.
    pub fn print_message<M: ApiJson>(&self, message: &M, text: fn(&M) -> String) -> Result<(), Failure> {
        output::print(self.format(), &|| message.to_json(), &|| text(message))
    }

    /// Prints `text` in the table format, and otherwise `message` as JSON or YAML.
    pub fn print_message_as(&self, message: &dyn ApiJson, text: &str) -> Result<(), Failure> {
        output::print(self.format(), &|| message.to_json(), &|| text.to_owned())
    }

    /// Prints API messages as a table or an array.
    pub fn print_messages<M: ApiJson + 'static>(&self, messages: Vec<M>, columns: Columns<M>) -> Result<(), Failure> {
        output::print(self.format(), &|| messages.to_json(), &|| Table::of(columns, &messages).text())
    }

    /// Prints `text` in the table format, and otherwise an object with the name of a resource that was removed.
    pub fn print_removed(&self, name: &str, text: &str) -> Result<(), Failure> {
        self.print_as(&serde_json::json!({ "name": name }), text)
    }

    /// Parses a key name into its full resource name.
    pub fn key_name(&self, text: &str) -> Result<String, Failure> {
        self.namespaced_name(text, "keys", KeyName::parse)
    }

    /// Parses a key name or an alias into its full resource name.
    pub fn key_or_alias_name(&self, text: &str) -> Result<String, Failure> {
        let parsed = values::parse_key_or_alias(text, self.namespace());
        // A key from Vault may have another name here, and the list shows both.
        let parsed = parsed.map_err(|reason| Failure::new(Exit::Invalid, reason).hint("chancery key list"))?;
        self.check_namespace(Ok(parsed))
    }

    /// Parses an alias into its full resource name.
    pub fn alias_name(&self, text: &str) -> Result<String, Failure> {
        self.check_namespace(values::parse_alias(text, self.namespace()))
    }

    /// Parses an entry name into its full resource name.
    pub fn entry_name(&self, text: &str) -> Result<String, Failure> {
        self.namespaced_name(text, "entries", EntryName::parse)
    }

    /// Parses an agent name into its full resource name.
    pub fn agent_name(text: &str) -> Result<String, Failure> {
        values::parse_cluster_scoped_name(text, "agents", AgentName::parse)
            .map_err(|message| Failure::new(Exit::Invalid, message))
    }

    /// Parses an entry's parent agent into its full resource name. `agents/-` means every agent that serves the
    /// namespace.
    pub fn parent_agent_name(text: &str) -> Result<String, Failure> {
        values::parse_parent_agent(text).map_err(|message| Failure::new(Exit::Invalid, message))
    }

    /// Returns the credentials directory: `--credentials`, `CHANCERY_CREDENTIALS` or that of the named context.
    pub fn credentials_dir(&self) -> Result<PathBuf, Failure> {
        if let Some(dir) = &self.globals.credentials {
            return Ok(dir.clone());
        }
        Ok(named::config_dir()?.join(named::DEFAULT))
    }

    /// Connects to the cluster with the credential that the options select.
    pub async fn client(&self) -> Result<Client, Failure> {
        Ok(self.connect_with_credential().await?.0)
    }

    /// Returns the client, and the private key if the credential is an enrolled key.
    async fn connect_with_credential(&self) -> Result<(Client, Option<OperatorKey>), Failure> {
        if let Some((client, key)) = self.ssh_agent_client.get() {
            return Ok((client.clone(), Some(key.clone())));
        }
        let Credential { config, signer, rejection_hint } = self.credential().await?;
        if let Some(hint) = rejection_hint {
            let _ = self.rejection_hint.set(hint);
        }
        let client = self.connect(config).await?;
        if let Some(key @ OperatorKey::SshAgent(_)) = &signer {
            let _ = self.ssh_agent_client.set((client.clone(), key.clone()));
        }
        Ok((client, signer))
    }

    /// Returns the configuration that [`Self::client`] would connect with.
    pub async fn client_config(&self) -> Result<Config, Failure> {
        Ok(self.credential().await?.config)
    }

    /// Like [`Self::client`], but also returns the private key. Fails unless the credential is an enrolled key.
    pub async fn client_and_key(&self) -> Result<(Client, OperatorKey), Failure> {
        let (client, signer) = self.connect_with_credential().await?;
        let signer = signer.ok_or_else(|| {
            Failure::new(Exit::Usage, "this command signs with an enrolled key; a login, token or SVID cannot run it")
                .hint("--credentials DIR, with the directory of your operator key")
        })?;
        Ok((client, signer))
    }

    /// If the cluster rejected the command's credential, sets the hint for that kind of credential.
    pub fn explain_rejection(&self, failure: Failure) -> Failure {
        match self.rejection_hint.get() {
            Some(hint) => failure.hint_for(Reason::CredentialRejected, *hint),
            None => failure,
        }
    }

    /// Connects with `config`, and applies the options for reads.
    pub async fn connect(&self, config: Config) -> Result<Client, Failure> {
        let site = config.site.clone();
        let endpoints = config.endpoints.clone();
        let mut client = Client::connect(config).await?;
        if let Some(site) = site.filter(|_| self.client.get().is_none())
            && let Err(warning) = client.trust_document().statement().check_site(&site, &endpoints)
        {
            output::note(&format!("warning: CHANCERY_SITE: {}", output::printable(&warning)));
        }
        if self.globals.stale {
            client = client.with_stale_reads();
        }
        if let Some(token) = self.globals.after {
            client = client.with_min_index(token);
        }
        // If a command creates several clients, only the first is remembered.
        let _ = self.client.set(client.clone());
        Ok(client)
    }

    /// Refreshes the cached trust document if it is out of date. The next command needs the current node list, because
    /// all nodes in the cached list may have been replaced.
    pub async fn update_trust_cache(&self) {
        let Some(client) = self.client.get().filter(|client| client.is_trust_outdated()) else { return };
        // The command has already finished, so ignore a failure. The next command tries again.
        let refreshed = tokio::time::timeout(REFRESH_TIMEOUT, client.refresh_trust()).await;
        // A replaced cluster key is the exception, because the user has to act.
        if let Ok(Err(error)) = refreshed
            && error.reason() == Some(Reason::PreconditionFailed)
        {
            output::note(&format!("warning: {}", output::printable(&error.to_string())));
        }
    }

    /// Prints trailing notes to stderr: dry run, staleness, credential expiry and log index.
    pub fn print_notes(&self) {
        let Some(client) = self.client.get() else { return };
        if self.globals.dry_run {
            output::note("note: dry run: nothing was changed");
        }
        if let Some(age) = client.staleness().filter(|_| self.globals.stale) {
            output::note(&format!("note: the response may be up to {:.1} s old", age.as_secs_f32()));
        }
        if let Some(expiry) = client.credential_expiry() {
            output::note(&format!(
                "warning: your credential expires at {expiry}: extend it with `chancery auth operator renew`, which \
                 needs the admin role"
            ));
        }
        if let Some(index) = client.last_index().filter(|_| self.globals.show_index) {
            output::note(&format!("index: {index}"));
        }
    }

    /// Returns a separate client for each node. Uses the `--addr` addresses if there are any. Otherwise refreshes the
    /// trust document first, so that a node added since the last command is included.
    pub async fn node_clients(&self, client: &Client) -> Vec<(Address, Client)> {
        let mut addresses: Vec<Address> = self.addresses().to_vec();
        if addresses.is_empty() {
            self.refresh_nodes(client).await;
            let trust = client.trust_document();
            addresses = trust.statement().nodes.iter().map(|node| node.api_address.clone()).collect();
        }
        let connect = |address: Address| client.for_address(&address).ok().map(|client| (address, client));
        addresses.into_iter().filter_map(connect).collect()
    }

    /// Returns the nodes in the trust document of this command's client. Empty if the command has not created a client.
    pub fn known_nodes(&self) -> Vec<NodeId> {
        let trust = self.client.get().map(Client::trust_document);
        trust.iter().flat_map(|trust| &trust.statement().nodes).map(|node| node.node).collect()
    }

    /// Updates the client's list of nodes, and prints a note if that fails.
    pub(crate) async fn refresh_nodes(&self, client: &Client) {
        // Fall back to the cached trust document: sealing and verifying must also work on an unhealthy cluster.
        let refreshed = tokio::time::timeout(REFRESH_TIMEOUT, client.refresh_trust()).await;
        if !matches!(refreshed, Ok(Ok(()))) {
            output::note("note: cannot refresh the node list; recently added nodes may be missing");
        }
    }

    /// Prints a note if the namespace does not exist, which an empty list would not reveal.
    pub async fn warn_if_namespace_missing(&self) -> Result<(), Failure> {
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
                "note: namespace `{name}` does not exist, or you have no access to it: chancery namespace list"
            ));
        }
        Ok(())
    }

    /// Reads or prompts for the passphrase of the credentials' private key.
    pub fn key_passphrase(&self) -> Result<SecretBytes, String> {
        passphrase::read_existing(self.passphrase_file(), "private key passphrase: ", "CHANCERY_PASSPHRASE_FILE")
    }

    /// Parses the short or full name of a resource in `collection` into its full resource name.
    pub fn namespaced_name<N: std::fmt::Display>(
        &self,
        text: &str,
        collection: &'static str,
        parse: impl Fn(&str) -> Result<N, NameError>,
    ) -> Result<String, Failure> {
        self.check_namespace(values::parse_namespaced_name(text, self.namespace(), collection, parse))
    }

    /// Rejects a full resource name that contradicts an explicit `--namespace`.
    fn check_namespace(&self, parsed: Result<String, String>) -> Result<String, Failure> {
        let name = parsed.map_err(|reason| Failure::new(Exit::Invalid, reason))?;
        if self.is_explicit("namespace") && values::namespace_of(&name).as_ref() != Some(self.namespace()) {
            let message = format!("`{name}` is not in namespace `{}`", self.namespace());
            return Err(Failure::new(Exit::Usage, message).hint("remove `--namespace`, or use a short name"));
        }
        Ok(name)
    }
}
