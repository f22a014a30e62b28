//! Chooses the credential of a command, and the cluster that may receive it.

use std::os::unix::ffi::OsStringExt as _;
use std::path::Path;

use chancery_client::workload::socket_path;
use chancery_client::{BearerToken, Config, Credentials};
use crypto::SecretBytes;
use transport::credentials::{CredentialsDir, OperatorKey, Profile};
use types::limits::CLIENT_SIGNATURE_TIMEOUT;

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::{passphrase, values};

/// The agent's socket, unless `SPIFFE_ENDPOINT_SOCKET` is set.
pub const DEFAULT_SOCKET: &str = "unix:///run/chancery/agent.sock";
const TOKEN_VARIABLE: &str = "CHANCERY_TOKEN";
const UNLOCK: &str = "`chancery auth operator key unlock`";

/// A loaded credential.
pub(super) struct Credential {
    pub(super) config: Config,
    /// The private key, if the credential is an enrolled key.
    pub(super) signer: Option<OperatorKey>,
    /// What to try if the cluster rejects the credential. `None` keeps the default hint, which is for keys.
    pub(super) rejection_hint: Option<&'static str>,
}

/// A credential that is not stored in the credentials directory.
enum External<'a> {
    Token(SecretBytes),
    TokenFile(&'a Path),
    Svid,
}

impl External<'_> {
    fn option(&self) -> &'static str {
        match self {
            Self::Token(_) => TOKEN_VARIABLE,
            Self::TokenFile(_) => "--token-file",
            Self::Svid => "--svid",
        }
    }
}

impl Context {
    /// Loads the credential that the options select.
    pub(super) async fn credential(&self) -> Result<Credential, Failure> {
        let (credentials, hint) = match self.external_credential()? {
            None => return self.saved_credential(),
            Some(External::Token(token)) => {
                let token = BearerToken::new(token.expose());
                let token = token.map_err(|error| Failure::from(error).with_prefix(TOKEN_VARIABLE))?;
                (Credentials::bearer(token), "set CHANCERY_TOKEN to a current token for this cluster, or unset it")
            }
            Some(External::TokenFile(path)) => (
                Credentials::bearer(BearerToken::from_file(path)?),
                "check that `--token-file` holds a current token for this cluster",
            ),
            Some(External::Svid) => {
                let socket = std::env::var("SPIFFE_ENDPOINT_SOCKET").unwrap_or_else(|_| DEFAULT_SOCKET.to_owned());
                let credentials = Credentials::from_workload_api(&socket_path(&socket)?, None).await?;
                (credentials, "check `chancery agent svid fetch`, and that the agent belongs to this cluster")
            }
        };
        // With both options, do not depend on a home directory.
        let is_complete = self.cluster_key().is_some() && !self.addresses().is_empty();
        let saved = if is_complete { None } else { self.saved_cluster()? };
        let config = self.config(credentials, saved.as_ref())?;
        Ok(Credential { config, signer: None, rejection_hint: Some(hint) })
    }

    /// Fails if a token or `--svid` takes the place of the credentials directory, on which `command` works.
    pub fn require_saved_credential(&self, command: &str) -> Result<(), Failure> {
        let Some(external) = self.external_credential()? else { return Ok(()) };
        let message = format!("`chancery {command}` cannot be used with `{}`", external.option());
        Err(Failure::new(Exit::Usage, message).hint("unset CHANCERY_TOKEN, CHANCERY_TOKEN_FILE and CHANCERY_SVID"))
    }

    /// Returns the credentials directory and its cluster, or `None` if there is no directory or it names no cluster.
    pub fn saved_cluster(&self) -> Result<Option<(CredentialsDir, Profile)>, Failure> {
        match CredentialsDir::open(self.credentials_dir()?) {
            Ok(dir) => Ok(dir.profile()?.map(|profile| (dir, profile))),
            Err(error) if error.is_missing() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the configuration for the `saved` cluster, or else for that of `--addr` and `--cluster-key`.
    pub fn config(
        &self,
        credentials: Credentials,
        saved: Option<&(CredentialsDir, Profile)>,
    ) -> Result<Config, Failure> {
        let addresses = self.addresses().to_vec();
        let (endpoints, cluster_key_hash, trust_cache) = match (saved, self.cluster_key()) {
            (Some((dir, profile)), Some(key)) if key != profile.cluster_key_hash => {
                let path = dir.path().display();
                let saved_key = profile.cluster_key_hash;
                let message = format!("`--cluster-key` is {key}, but `{path}` is for the cluster with key {saved_key}");
                return Err(Failure::new(Exit::Untrusted, message).hint(
                    "use one `--credentials` directory per cluster; if its key was replaced, run `chancery context pin \
                     set`",
                ));
            }
            (Some((dir, profile)), _) => {
                let endpoints = if addresses.is_empty() { dir.endpoints(profile) } else { addresses };
                (endpoints, profile.cluster_key_hash, Some(dir.trust_cache()))
            }
            (None, Some(key)) => (addresses, key, None),
            (None, None) => {
                return Err(Failure::new(Exit::Usage, "cannot verify the cluster: its key is not known").hint(
                    "pass `--addr` and `--cluster-key`, or set CHANCERY_ADDR and CHANCERY_CLUSTER_KEY; an operator \
                     finds the key with `chancery auth whoami`",
                ));
            }
        };
        // There is no global flag for this, because `--site` of `server` is the node's own.
        let site = std::env::var_os("CHANCERY_SITE").filter(|site| !site.is_empty());
        let site = site.map(|site| site.to_string_lossy().into_owned());
        Ok(Config {
            site,
            trust_cache,
            timeout: self.timeout(),
            ..Config::new(endpoints, credentials, cluster_key_hash)
        })
    }

    /// Returns the token or SVID that the options select, and rejects conflicting options.
    fn external_credential(&self) -> Result<Option<External<'_>>, Failure> {
        // An empty variable counts as set. A failed `$(chancery auth token create)` must not fall back to a stronger
        // key.
        let token = std::env::var_os(TOKEN_VARIABLE).map(|token| SecretBytes::from_vec(token.into_vec()));
        let choices = [
            token.map(External::Token),
            self.globals.token_file.as_deref().map(External::TokenFile),
            self.globals.svid.then_some(External::Svid),
        ];
        let mut choices = choices.into_iter().flatten();
        let Some(choice) = choices.next() else { return Ok(None) };
        let key_flag = ["credentials", "passphrase-file"].into_iter().find(|flag| self.is_explicit(flag));
        let other = choices.next().map(|other| other.option().to_owned());
        match other.or_else(|| key_flag.map(|flag| format!("--{flag}"))) {
            None => Ok(Some(choice)),
            Some(other) => {
                let message = format!("`{}` and `{other}` select different credentials", choice.option());
                Err(Failure::new(Exit::Usage, message).hint("remove one of them, or unset its environment variable"))
            }
        }
    }

    /// Loads the enrolled key once, and explains how to avoid typing its passphrase for every command.
    fn load_operator_key(&self, dir: &CredentialsDir) -> Result<OperatorKey, Failure> {
        if let Some(key) = self.operator_key.get() {
            return Ok(key.clone());
        }
        let ask = || {
            let prompt =
                format!("note: to type the passphrase only once an hour, run {UNLOCK}\nprivate key passphrase: ");
            let result = passphrase::read_existing(self.passphrase_file(), &prompt, "CHANCERY_PASSPHRASE_FILE");
            result.map_err(|reason| format!("{reason}; a person needs no file after {UNLOCK}"))
        };
        let key = dir.operator_key(&ask)?;
        Ok(self.operator_key.get_or_init(|| key).clone())
    }

    /// Loads the enrolled key or the login in the credentials directory.
    fn saved_credential(&self) -> Result<Credential, Failure> {
        let path = self.credentials_dir()?;
        let Some(saved) = self.saved_cluster()? else {
            let shown = path.display();
            return Err(if path.exists() {
                let message = format!("the credentials in `{shown}` are not associated with a cluster yet");
                Failure::new(Exit::Usage, message).hint("chancery auth operator key join")
            } else {
                Failure::new(Exit::Usage, format!("no credentials found: `{shown}` does not exist")).hint(
                    "`chancery init` for a new cluster; otherwise check CHANCERY_CREDENTIALS, run `chancery auth \
                     login`, or create a key with `chancery auth operator key create`",
                )
            });
        };
        let (dir, profile) = &saved;
        if dir.has_key() {
            let signer = self.load_operator_key(dir)?;
            let mut config = self.config(signer.identity(&profile.name, values::now())?.into(), Some(&saved))?;
            // Leave time to touch a smart card.
            if !dir.has_key_file() && self.globals.timeout.is_none() {
                config.timeout += CLIENT_SIGNATURE_TIMEOUT.to_std();
            }
            return Ok(Credential { config, signer: Some(signer), rejection_hint: None });
        }
        let Some(token) = dir.read_login(BearerToken::new)? else {
            let message = format!("you are not logged in: `{}` holds no login and no key", path.display());
            return Err(Failure::new(Exit::Denied, message).hint("chancery auth login"));
        };
        let config = self.config(Credentials::bearer(token), Some(&saved))?;
        Ok(Credential { config, signer: None, rejection_hint: Some("chancery auth login") })
    }
}
