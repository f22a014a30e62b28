//! `chancery audit`: reads the audit logs and verifies them without trusting the nodes that store them.

mod prove;
mod search;
mod verify;

use std::collections::BTreeMap;
use std::time::Duration;

use audit::{Hash, Head as AuditHead, LogName};
use chancery_client::Client;
use chancery_client::proto::audit::v1::{Record, TailRequest, TreeHead};
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::context::Context;
use crate::failure::Failure;
use crate::output;
use crate::output::fields::rfc3339;
use crate::output::{Show, printable};

/// Delay between polls of a node that has not caught up.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Subcommands of `audit`.
#[derive(Subcommand, Debug)]
pub(crate) enum AuditCommand {
    /// Show the latest audit records of the connected node
    Tail(TailArgs),
    /// Search the audit logs of all nodes, newest first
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

/// Arguments of `audit tail`.
#[derive(Args, Debug)]
pub(crate) struct TailArgs {
    /// Number of existing records to show
    #[arg(long, value_name = "N", default_value_t = 10)]
    limit: u32,
    /// Keep printing new records as they arrive
    #[arg(short, long)]
    follow: bool,
}

#[derive(Serialize)]
struct RecordView {
    log: String,
    index: u64,
    time: Option<String>,
    principal: String,
    action: String,
    resource: String,
    outcome: String,
    reason: String,
    request_id: String,
    detail: BTreeMap<String, String>,
}

impl From<Record> for RecordView {
    fn from(wire: Record) -> Self {
        Self {
            time: rfc3339(wire.time.as_ref()),
            log: wire.log,
            index: wire.index,
            principal: wire.principal,
            action: wire.action,
            resource: wire.resource,
            outcome: wire.outcome,
            reason: wire.reason,
            request_id: wire.request_id,
            detail: wire.detail.into_iter().collect(),
        }
    }
}

impl Show for RecordView {
    /// Formats the record as one line: `14:53:09 allow operators/root KeyService.RotateKey keys/invoices #431`.
    fn text(&self) -> String {
        let time_of_day = self.time.as_deref().and_then(|time| time.get(11..19)).unwrap_or("-");
        let number = match self.log.as_str() {
            "cluster" => format!("#{}", self.index),
            log => format!("#{log}/{}", self.index),
        };
        let resource = self.resource.strip_prefix("namespaces/").and_then(|rest| rest.split_once('/'));
        let resource = resource.map_or(self.resource.as_str(), |(_, rest)| rest);
        let parts = [time_of_day, &self.outcome, &self.principal, &self.action, resource, &self.reason, &number];
        let parts: Vec<&str> = parts.into_iter().filter(|part| !part.is_empty()).collect();
        printable(&parts.join(" "))
    }
}

/// Runs an `audit` subcommand.
pub(crate) async fn run(command: AuditCommand, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    match command {
        AuditCommand::Tail(args) => tail(&args, &client, context).await,
        AuditCommand::Search(args) => search::run(args, &client, context).await,
        AuditCommand::Prove { record } => prove::run(record, &client, context).await,
        AuditCommand::Verify => verify::run(&client, context).await,
    }
}

async fn tail(args: &TailArgs, client: &Client, context: &Context) -> Result<(), Failure> {
    let mut records = client.audit().tail(TailRequest { limit: args.limit, follow: args.follow }).await?;
    while let Some(record) = records.next().await? {
        output::print_item(context.format(), &RecordView::from(record))?;
    }
    Ok(())
}

fn parse_head(wire: &TreeHead) -> Option<AuditHead> {
    let root = Hash(<[u8; 32]>::try_from(wire.root.as_slice()).ok()?);
    Some(AuditHead { log: LogName::parse(&wire.log)?, size: wire.size, root })
}

#[cfg(test)]
mod tests {
    use types::Time;

    use super::*;
    use crate::input::values::to_wire_time;

    #[test]
    fn record_formats_as_one_line() {
        let record = Record {
            log: "cluster".to_owned(),
            index: 431,
            time: Some(to_wire_time(Time(1_795_358_000_000))),
            principal: "operators/root".to_owned(),
            action: "KeyService.RotateKey".to_owned(),
            resource: "namespaces/default/keys/invoices".to_owned(),
            outcome: "allow".to_owned(),
            ..Record::default()
        };
        let text = |record: Record| RecordView::from(record).text();
        assert_eq!(text(record.clone()), "14:33:20 allow operators/root KeyService.RotateKey keys/invoices #431");
        let denied = Record {
            log: "node-1".to_owned(),
            outcome: "deny".to_owned(),
            reason: "NOT_FOUND".to_owned(),
            resource: "a\nb".to_owned(),
            ..record
        };
        assert_eq!(text(denied), "14:33:20 deny operators/root KeyService.RotateKey a\u{fffd}b NOT_FOUND #node-1/431");
    }
}
