//! `chancery seal peer-unseal` and `chancery seal approve`: control whether the leader may unseal other nodes.

use chancery_client::proto::cluster::v1::{
    ApproveUnsealRequest, CancelUnsealGrantRequest, GetStatusRequest, SetPeerUnsealRequest,
};
use clap::{Args, Subcommand};
use cli_common::input::values::parse_node_id;

use cli_common::output::fields::{NodeName, rfc3339};
use cli_common::{Context, Failure, ResultExt as _};
use serde_json::json;
use types::{NodeId, Reason};

/// Subcommands of `seal peer-unseal`.
#[derive(Subcommand, Clone, Copy, Debug)]
pub(crate) enum PeerUnsealCommand {
    /// Show whether peer unseal is on
    Show,
    /// Turn peer unseal on
    On,
    /// Turn peer unseal off, so that a restarted voter is no longer unsealed by the leader
    Off,
}

/// Arguments of `seal approve`.
#[derive(Args, Debug)]
pub(crate) struct ApproveArgs {
    /// Voter to approve, for example node-2
    #[arg(value_parser = parse_node_id)]
    node: NodeId,
    /// Cancel an approval that the voter has not used yet
    #[arg(long)]
    cancel: bool,
}

/// Runs a `seal peer-unseal` subcommand.
pub(crate) async fn peer_unseal(command: PeerUnsealCommand, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let set = async |on| {
        let request = SetPeerUnsealRequest { enabled: on, validate_only: context.dry_run(), ..Default::default() };
        client.seal().set_peer_unseal(request).await.map(|set| set.enabled)
    };
    let enabled = match command {
        PeerUnsealCommand::Show => client.cluster().status(GetStatusRequest {}).await?.peer_unseal_enabled,
        PeerUnsealCommand::On => set(true).await?,
        PeerUnsealCommand::Off => set(false).await?,
    };
    context.print_as(&json!({ "enabled": enabled }), if enabled { "peer unseal: on" } else { "peer unseal: off" })
}

/// Runs `seal approve`.
pub(crate) async fn approve(args: ApproveArgs, context: &Context) -> Result<(), Failure> {
    if args.cancel {
        return cancel(args.node.0, context).await;
    }
    let request = ApproveUnsealRequest { node: args.node.0, validate_only: context.dry_run(), ..Default::default() };
    let approved = context.client().await?.seal().approve_unseal(request).await;
    let approved = approved.hint_for(Reason::NotFound, "chancery cluster status")?;
    let node = NodeName(args.node.0);
    let expire_time = rfc3339(approved.expire_time.as_ref());
    let text = match &expire_time {
        Some(expires) => format!("{node} may fetch the root key once before {expires}"),
        None => format!("{node} has already used its approval"),
    };
    context.print_as(&json!({ "node": node, "expire_time": expire_time }), &text)
}

async fn cancel(node: u64, context: &Context) -> Result<(), Failure> {
    let request = CancelUnsealGrantRequest { node, validate_only: context.dry_run(), ..Default::default() };
    context.client().await?.seal().cancel_unseal_grant(request).await?;
    let node = NodeName(node);
    let text = format!("{node} has no unseal approval and must be unsealed manually");
    context.print_as(&json!({ "node": node, "approved": false }), &text)
}
