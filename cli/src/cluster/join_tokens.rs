//! `chancery cluster token` and `chancery cluster replace`: create, list and revoke join tokens.

use std::path::PathBuf;

use chancery_client::proto::cluster::v1::{
    CreateJoinTokenRequest, JoinToken, JoinTokenKind, ListJoinTokensRequest, RevokeJoinTokenRequest,
};
use clap::{Args, Subcommand, ValueEnum};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::{parse_duration, parse_node_id, to_wire_duration};
use cli_common::output::fields::{NodeName, or_dash, rfc3339, table_time};
use cli_common::output::{Columns, with_fields};
use cli_common::{Context, Exit, Failure, ResultExt as _};
use serde_json::json;
use transport::private_file;
use types::{AgentName, Millis, NamespaceName, NodeId, Reason};
use zeroize::Zeroizing;

/// The subcommands of `cluster token`.
#[derive(Subcommand, Debug)]
pub(crate) enum TokenCommand {
    /// Create a one-time join token for a node or an agent
    Create(CreateArgs),
    /// List the unused, unexpired join tokens, without their secrets
    List(FilterArgs),
    /// Revoke an unused join token
    Revoke {
        /// Token ID, as shown by `cluster token list`
        #[arg(value_name = "ID")]
        id: String,
    },
}

/// Arguments of `cluster token create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Whether the token is for a node or an agent
    #[arg(long = "for", value_name = "KIND")]
    kind: TokenKind,
    /// Name of the agent that will join
    #[arg(long, value_name = "NAME", required_if_eq("kind", "agent"))]
    agent: Option<AgentName>,
    /// Namespace whose identities the agent may serve; may be repeated [default: the agent's current namespaces, or
    /// `default`]
    #[arg(long = "allowed-namespace", value_name = "NAMESPACE", requires = "agent")]
    allowed_namespaces: Vec<NamespaceName>,
    /// Lifetime of the token, at most 24h
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_duration)]
    ttl: Millis,
    /// Write the token to this file (mode 0600) instead of stdout
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// Arguments of `cluster replace`.
#[derive(Args, Debug)]
pub(crate) struct ReplaceArgs {
    /// Node to replace, for example node-3
    #[arg(value_name = "NODE", value_parser = parse_node_id)]
    old: NodeId,
    /// Lifetime of the token, at most 24h
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_duration)]
    ttl: Millis,
    /// Write the token to this file (mode 0600) instead of stdout
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// The kind of client that a join token admits.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum TokenKind {
    /// A cluster node
    Node,
    /// A workload agent
    Agent,
}

/// Runs a `cluster token` subcommand.
pub(crate) async fn run(command: TokenCommand, context: &Context) -> Result<(), Failure> {
    match command {
        TokenCommand::Create(args) => create(args, context).await,
        TokenCommand::List(FilterArgs { filter }) => {
            let cluster = context.client().await?.cluster();
            let request = ListJoinTokensRequest { filter, ..Default::default() };
            context.print_messages(fetch_all(request, &cluster).await?, TOKEN_COLUMNS)
        }
        TokenCommand::Revoke { id } => {
            let name = format!("tokens/{}", id.strip_prefix("tokens/").unwrap_or(&id));
            let request =
                RevokeJoinTokenRequest { name: name.clone(), validate_only: context.dry_run(), ..Default::default() };
            let revoked = context.client().await?.cluster().revoke_join_token(request).await;
            revoked.hint_for(Reason::NotFound, "chancery cluster token list")?;
            context.print_removed(&name, &format!("revoked {name}"))
        }
    }
}

async fn create(args: CreateArgs, context: &Context) -> Result<(), Failure> {
    let kind = match args.kind {
        TokenKind::Node if args.agent.is_some() => {
            return Err(Failure::new(Exit::Usage, "`--agent` applies only to `--for agent`"));
        }
        TokenKind::Node => JoinTokenKind::Node,
        TokenKind::Agent => JoinTokenKind::Agent,
    };
    let request = CreateJoinTokenRequest {
        kind: kind.into(),
        agent_id: args.agent.map(|name| name.to_string()).unwrap_or_default(),
        allowed_namespaces: args.allowed_namespaces.iter().map(|name| format!("namespaces/{name}")).collect(),
        ttl: Some(to_wire_duration(args.ttl)),
        ..Default::default()
    };
    create_token(request, args.out, context).await
}

/// Runs `cluster replace`.
pub(crate) async fn replace(args: ReplaceArgs, context: &Context) -> Result<(), Failure> {
    let request = CreateJoinTokenRequest {
        kind: JoinTokenKind::Node.into(),
        replaces: args.old.0,
        ttl: Some(to_wire_duration(args.ttl)),
        ..Default::default()
    };
    create_token(request, args.out, context).await
}

async fn create_token(request: CreateJoinTokenRequest, out: Option<PathBuf>, context: &Context) -> Result<(), Failure> {
    if let Some(path) = &out {
        private_file::check_writable(path)?; // fail before creating a token that could not be saved
    }
    let request = CreateJoinTokenRequest { validate_only: context.dry_run(), ..request };
    let response = context.client().await?.cluster().create_join_token(request).await?;
    let token = Zeroizing::new(response.token);
    let expire_time = response.expire_time.as_ref();
    let view = json!({ "name": response.name, "expire_time": rfc3339(expire_time) });
    if context.dry_run() {
        return context.print_as(&view, "the join token can be created");
    }
    let Some(path) = out else {
        return context.print_as(&with_fields(view, json!({ "token": token.as_str() })), &token);
    };
    private_file::write(&path, format!("{}\n", token.as_str()).as_bytes())?;
    let file = path.display().to_string();
    let text = format!("join token → {file} (0600), valid for one use until {}", table_time(expire_time));
    context.print_as(&with_fields(view, json!({ "written_to": file })), &text)
}

const TOKEN_COLUMNS: Columns<JoinToken> = &[
    ("ID", |token| token.name.strip_prefix("tokens/").unwrap_or(&token.name).to_owned()),
    ("KIND", |token| token.kind.clone()),
    ("AGENT", |token| or_dash(&token.agent)),
    ("REPLACES", |token| NodeName(token.replaces).to_string()),
    ("CREATOR", |token| token.creator.clone()),
    ("EXPIRES", |token| table_time(token.expire_time.as_ref())),
];
