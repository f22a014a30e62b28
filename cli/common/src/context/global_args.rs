//! The options that all commands share.

use std::path::PathBuf;

use chancery_client::{Address, IndexToken};
use clap::Args;
use types::{Millis, NamespaceName, SpkiHash};

use super::named::{self, NamedContexts};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::values;
use crate::output::Format;

/// The former name of `CHANCERY_CREDENTIALS`.
const FORMER_VARIABLE: &str = "CHANCERY_IDENTITY";

/// Options shared by all commands.
#[derive(Args, Debug, Clone)]
#[command(next_help_heading = "Global options")]
pub struct GlobalArgs {
    /// Comma-separated API addresses of nodes [default: the addresses saved with the credentials]
    #[arg(long, global = true, env = "CHANCERY_ADDR", value_name = "HOST:PORT", value_delimiter = ',')]
    pub addr: Vec<Address>,
    /// Directory of the credentials to authenticate with [default: that of the current context]
    #[arg(long, global = true, env = "CHANCERY_CREDENTIALS", value_name = "DIR")]
    pub credentials: Option<PathBuf>,
    /// Authenticate with the bearer token in this file: an access token, a JWT-SVID or an identity provider's JWT;
    /// CHANCERY_TOKEN can hold the token instead
    #[arg(long, global = true, env = "CHANCERY_TOKEN_FILE", value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Authenticate with this process's X.509-SVID, from the agent at SPIFFE_ENDPOINT_SOCKET
    #[arg(long, global = true, env = "CHANCERY_SVID")]
    pub svid: bool,
    /// Hash of the key of the cluster to trust, in hexadecimal; to verify or restore files from before the key was
    /// replaced, repeat it with the newest key last [default: the hash saved with the credentials]
    #[arg(long, global = true, env = "CHANCERY_CLUSTER_KEY", value_name = "HEX", value_parser = values::parse_key_hash)]
    pub cluster_key: Vec<SpkiHash>,
    /// Long names of the flags that were given on the command line, rather than taken from the environment.
    #[arg(skip)]
    pub explicit: Vec<String>,
    /// Whether the command takes `--credentials` or `--namespace`, so that the named context applies to it.
    #[arg(skip)]
    pub uses_context: bool,
    /// Whether no flag, environment variable or context set the namespace.
    #[arg(skip)]
    pub has_default_namespace: bool,
    /// Namespace in which short names are resolved; a context can change the default
    #[arg(long, global = true, env = "CHANCERY_NAMESPACE", value_name = "NAME", default_value = "default")]
    pub namespace: NamespaceName,
    /// Output format
    #[arg(short, long, global = true, env = "CHANCERY_OUTPUT", value_name = "FORMAT", default_value = "table")]
    pub output: Format,
    /// Time limit for a request, including retries [default: 10s, or 1m to create an RSA key]
    #[arg(long, global = true, env = "CHANCERY_TIMEOUT", value_name = "DURATION", value_parser = values::parse_duration)]
    pub timeout: Option<Millis>,
    /// Validate a change without applying it
    #[arg(long, global = true)]
    pub dry_run: bool,
    /// Allow reads from a node's local state without contacting the leader; the maximum staleness is printed to stderr
    #[arg(long, global = true, env = "CHANCERY_STALE")]
    pub stale: bool,
    /// Read from a state that includes the change at this log index (see `--show-index`)
    #[arg(long, global = true, value_name = "INDEX")]
    pub after: Option<IndexToken>,
    /// Print to stderr the log index of a change, or the index that a read observed
    #[arg(long, global = true)]
    pub(crate) show_index: bool,
    /// File whose first line is the passphrase of the credentials' private key; must have mode 0600
    #[arg(long, global = true, env = "CHANCERY_PASSPHRASE_FILE", value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

impl GlobalArgs {
    /// Takes the credentials directory and the default namespace from the selected context. If a directory was given,
    /// no context applies.
    pub fn with_named_context(mut self) -> Result<Self, Failure> {
        // Ignoring the variable would select the current context, which may be another cluster's.
        if self.uses_context && std::env::var_os(FORMER_VARIABLE).is_some() {
            let message = format!("{FORMER_VARIABLE} is now called CHANCERY_CREDENTIALS");
            return Err(
                Failure::new(Exit::Usage, message).hint(format!("unset {FORMER_VARIABLE}, and set the new one"))
            );
        }
        if !self.uses_context || self.explicit.iter().any(|flag| flag == "credentials") {
            return Ok(self);
        }
        match (&self.credentials, named::from_environment()) {
            (Some(_), Some(_)) => {
                let message = format!("CHANCERY_CREDENTIALS and {} are both set", named::VARIABLE);
                return Err(Failure::new(Exit::Usage, message).hint("unset one of them"));
            }
            (Some(_), None) => return Ok(self),
            // A job that has a token needs no home directory.
            (None, None) if !named::config_dir().is_ok_and(|dir| dir.exists()) => return Ok(self),
            (None, _) => {}
        }
        let contexts = NamedContexts::load()?;
        let context = contexts.get(&contexts.selected())?.clone();
        self.credentials = Some(context.credentials);
        if let Some(namespace) = context.namespace.filter(|_| self.has_default_namespace) {
            self.namespace = namespace;
            self.has_default_namespace = false;
        }
        Ok(self)
    }
}
