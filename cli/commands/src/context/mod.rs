//! `chancery context`: manages named contexts. Only `context copy` and `context pin` contact a cluster.

mod copy;
mod pin;

use std::path::PathBuf;

use clap::Subcommand;
use cli_common::context::named::{self, NamedContext, NamedContexts};
use cli_common::output::fields::or_dash;
use cli_common::output::{Columns, note};
use cli_common::{Context, Exit, Failure};
use serde::Serialize;
use transport::credentials::CredentialsDir;

/// Subcommands of `context`.
#[derive(Subcommand, Debug)]
pub(crate) enum ContextCommand {
    #[command(flatten)]
    Named(NamedCommand),
    /// Create a context for a copy of the cluster, with the current operator's key
    ///
    /// Pass the `--addr` and `--cluster-key` that `backup copy` printed. The new context has its own credentials
    /// directory, so using it never changes the credentials for the original. It does not become the current context.
    Copy {
        /// Name of the new context
        #[arg(value_parser = parse_name)]
        name: String,
    },
    /// Trust a new cluster key after a compromise recovery
    #[command(subcommand)]
    Pin(pin::PinCommand),
}

/// Subcommands of `context` that show or change the named contexts.
#[derive(Subcommand, Debug)]
pub(crate) enum NamedCommand {
    /// Create a context, with `--namespace` as its default namespace
    ///
    /// Pass `--credentials` to use existing credentials. Otherwise the context gets its own credentials directory:
    /// select it with `context use`, and then run `auth login`, `init` or `auth operator key create`.
    Create {
        /// Name of the context
        #[arg(value_parser = parse_name)]
        name: String,
    },
    /// Change a context's `--namespace` or `--credentials`
    Update {
        /// Name of the context
        name: String,
    },
    /// Select the context that later commands use; CHANCERY_CONTEXT overrides it
    Use {
        /// Name of the context
        name: String,
    },
    /// List the contexts, and mark the current one
    List,
    /// Delete a context; its credentials are kept
    Delete {
        /// Name of the context
        name: String,
    },
}

/// Output form of a context. The principal and the addresses are empty until its credentials have a cluster.
#[derive(Serialize)]
struct ContextView {
    name: String,
    current: bool,
    namespace: String,
    principal: String,
    addresses: Vec<String>,
    credentials: PathBuf,
}

impl ContextView {
    fn new(name: &str, contexts: &NamedContexts) -> Result<Self, Failure> {
        let NamedContext { credentials, namespace } = contexts.get(name)?.clone();
        let profile = CredentialsDir::open(&credentials).and_then(|dir| dir.profile()).ok().flatten();
        Ok(Self {
            name: name.to_owned(),
            current: name == contexts.selected(),
            namespace: namespace.map_or_else(|| "default".to_owned(), |namespace| namespace.to_string()),
            addresses: profile.iter().flat_map(|profile| &profile.endpoints).map(ToString::to_string).collect(),
            principal: profile.map(|profile| profile.name).unwrap_or_default(),
            credentials,
        })
    }
}

const CONTEXT_COLUMNS: Columns<ContextView> = &[
    ("CURRENT", |context| if context.current { "*" } else { "" }.to_owned()),
    ("NAME", |context| context.name.clone()),
    ("NAMESPACE", |context| context.namespace.clone()),
    ("PRINCIPAL", |context| or_dash(&context.principal)),
    ("ADDRESSES", |context| or_dash(&context.addresses.join(","))),
];

/// Runs a `context` subcommand.
pub(crate) async fn run(command: ContextCommand, context: &Context) -> Result<(), Failure> {
    match command {
        ContextCommand::Named(command) => run_named(command, context),
        ContextCommand::Copy { name } => copy::run(name, context).await,
        ContextCommand::Pin(command) => pin::run(command, context).await,
    }
}

fn run_named(command: NamedCommand, context: &Context) -> Result<(), Failure> {
    let mut contexts = NamedContexts::load()?;
    let (view, text) = match command {
        NamedCommand::List => {
            let views = contexts.contexts.keys().map(|name| ContextView::new(name, &contexts));
            warn_if_overridden(&contexts);
            return context.print_list(views.collect::<Result<_, _>>()?, CONTEXT_COLUMNS);
        }
        NamedCommand::Create { name } => {
            if contexts.contexts.contains_key(&name) {
                let failure = Failure::new(Exit::Conflict, format!("context `{name}` already exists"));
                return Err(failure.hint(format!("chancery context update {name}")));
            }
            let new = NamedContext { credentials: named::config_dir()?.join(&name), namespace: None };
            contexts.contexts.insert(name.clone(), with_flags(new, context)?);
            let text = format!("created context {name}; select it with `chancery context use {name}`");
            (ContextView::new(&name, &contexts)?, text)
        }
        NamedCommand::Update { name } => {
            if !context.is_explicit("credentials") && !context.is_explicit("namespace") {
                return Err(Failure::new(Exit::Usage, "nothing to change: pass `--namespace` or `--credentials`"));
            }
            let updated = with_flags(contexts.get(&name)?.clone(), context)?;
            contexts.contexts.insert(name.clone(), updated);
            (ContextView::new(&name, &contexts)?, format!("updated context {name}"))
        }
        NamedCommand::Use { name } => {
            contexts.current.clone_from(&name);
            let view = ContextView::new(&name, &contexts)?;
            warn_if_overridden(&contexts);
            let text = match view.principal.as_str() {
                "" => format!("using context {name}, which has no credentials yet: run `chancery auth login`"),
                principal => format!("using context {name}: {principal} in namespace {}", view.namespace),
            };
            (view, text)
        }
        NamedCommand::Delete { name } => {
            let view = ContextView::new(&name, &contexts)?;
            if name == named::DEFAULT {
                return Err(Failure::new(Exit::Invalid, "the default context cannot be deleted"));
            }
            // Falling back to another context would send the next command to a cluster that the user did not choose.
            if name == contexts.current {
                let failure = Failure::new(Exit::Conflict, format!("`{name}` is the current context"));
                return Err(failure.hint("select another one first: chancery context use default"));
            }
            contexts.contexts.remove(&name);
            let text = format!("deleted context {name}; any credentials remain in {}", view.credentials.display());
            (view, text)
        }
    };
    if context.dry_run() {
        note("note: dry run: nothing was changed");
    } else {
        contexts.save()?;
    }
    context.print_as(&view, &text)
}

/// Applies `--credentials` and `--namespace`, if they were given on the command line.
fn with_flags(mut named: NamedContext, context: &Context) -> Result<NamedContext, Failure> {
    if context.is_explicit("credentials") {
        let dir = CredentialsDir::open(context.credentials_dir()?)?;
        named.credentials =
            std::path::absolute(dir.path()).map_err(|error| Failure::new(Exit::Failed, error.to_string()))?;
    }
    if let Some(namespace) = context.explicit_namespace() {
        named.namespace = Some(namespace.clone());
    }
    Ok(named)
}

fn warn_if_overridden(contexts: &NamedContexts) {
    for variable in ["CHANCERY_CREDENTIALS", "CHANCERY_ADDR", "CHANCERY_NAMESPACE", named::VARIABLE] {
        if std::env::var_os(variable).is_some() {
            note(&format!("note: {variable} is set in this shell, and overrides context `{}`", contexts.current));
        }
    }
}

/// Checks a new context's name, which also names its credentials directory.
fn parse_name(text: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-' || byte == b'_';
    if (1..=63).contains(&text.len()) && text.bytes().all(is_allowed) {
        return Ok(text.to_owned());
    }
    Err("use 1 to 63 lowercase letters, digits, hyphens and underscores".to_owned())
}
