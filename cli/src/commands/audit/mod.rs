//! `chancery audit`: reads the audit logs and verifies them without trusting the nodes that store them.

mod prove;
mod record_view;
mod search;
mod tail;
mod verify;

use std::time::Duration;

use audit::{Hash, Head as AuditHead, LogName};
use chancery_client::proto::audit::v1::TreeHead;
use clap::Subcommand;

use self::record_view::RecordView;
use crate::context::Context;
use crate::failure::Failure;

/// Delay between polls of a node that has not caught up.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Subcommands of `audit`.
#[derive(Subcommand, Debug)]
pub(crate) enum AuditCommand {
    /// Show the latest audit records of all nodes, oldest first
    ///
    /// With --namespace, shows only the records of that namespace.
    Tail(tail::TailArgs),
    /// Search the audit logs of all nodes, newest first
    ///
    /// With --namespace, searches only the records of that namespace.
    Search(search::SearchArgs),
    /// Show an audit record with an inclusion proof that can be verified independently
    ///
    /// With -o json, prints the record as it was hashed, the Merkle path from the record to the root, and the
    /// checkpoint for that root (docs/spec/audit.md).
    Prove {
        /// Record number as printed by `tail` and `search`: 431, or node-1/431
        #[arg(value_name = "RECORD", value_parser = prove::RecordId::parse)]
        record: prove::RecordId,
    },
    /// Verify all audit logs on all nodes against the tree heads committed through Raft
    Verify,
}

/// Runs an `audit` subcommand.
pub(crate) async fn run(command: AuditCommand, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    match command {
        AuditCommand::Tail(args) => tail::run(args, &client, context).await,
        AuditCommand::Search(args) => search::run(args, &client, context).await,
        AuditCommand::Prove { record } => prove::run(record, &client, context).await,
        AuditCommand::Verify => verify::run(&client, context).await,
    }
}

fn parse_head(wire: &TreeHead) -> Option<AuditHead> {
    let root = Hash(<[u8; 32]>::try_from(wire.root.as_slice()).ok()?);
    Some(AuditHead { log: LogName::parse(&wire.log)?, size: wire.size, root })
}
