//! `chancery cluster recovery`: follows and finishes the recovery from a compromised node.

use std::path::PathBuf;

use chancery_client::Error;
use chancery_client::proto::cluster::v1::{
    CompromiseRecovery, ExposedResource, FinishRecoveryRequest, GetPinsRequest, GetRecoveryRequest, Pins, RecoveryStep,
    StartRecoveryRequest,
};
use clap::Subcommand;
use cli_common::admin_socket::admin_channel;
use cli_common::output::fields::{format_fields, format_nodes, rfc3339, to_pem};
use cli_common::output::{Show, Table, api_json, counted, note, printable};
use cli_common::{Context, Failure};
use proto::rpc::RpcChannel as _;
use serde::Serialize;
use serde_json::json;

/// What to tell an admin who has started a recovery.
pub(super) const STARTED_NOTE: &str = "the cluster is replacing its secrets, and has revoked all logins, access \
    tokens, secret IDs, SCIM tokens, join tokens and ACME keys; before you pin clients again, follow \
    `chancery cluster recovery status`";

/// How to keep the attacker from getting the new keys, in order. The cluster cannot tell whether this was done.
const TO_LOCK_OUT: [&str; 4] = [
    "once `cluster-keys` is done, save what `chancery cluster recovery show-pins` prints, and pin your own credentials",
    "undo the attacker's changes, above all unknown nodes, seals, operators and role bindings",
    "replace every seal that the node shared with others (shares, passphrase, HSM or KMS key), and revoke its cloud \
     credentials",
    "if step 2 or 3 changed anything, run `chancery cluster recovery start` to replace the keys once more",
];

/// What the cluster cannot deliver or replace itself.
const TO_REDISTRIBUTE: [&str; 7] = [
    "the cluster key hash, to every client and agent: `chancery context pin set`, and the agents' `cluster_key` \
     setting",
    "the new API root, to every CA file; delete the old root from them after `chancery cluster recovery finish`",
    "the audit verifier key, to auditors; keep the old one for earlier checkpoints, receipts and reports",
    "the new chain of each certificate issuer, to those who trust it; have them distrust the old one",
    "the new public keys of signing and asymmetric encryption keys",
    "new SCIM tokens, secret IDs, access tokens, join tokens and ACME keys",
    "new TLS keys, credentials for buckets and audit sinks, and other secrets in the node's configuration",
];

const DATA_WARNING: &str = "Existing data stays exposed until it is re-encrypted under new key versions, and the old \
    versions can forge signatures and MACs until verifiers reject them.";

/// Subcommands of `cluster recovery`.
#[derive(Subcommand, Debug)]
pub(crate) enum RecoveryCommand {
    /// Show each step of the recovery, and what you must redistribute or rotate
    Status,
    /// Show the cluster key hash, API root and audit verifier key that clients must trust
    ///
    /// Run this on a node's host, as the node's user. These values are not offered over the network, where the holder
    /// of the previous keys could supply its own.
    ShowPins {
        /// Data directory of an unsealed node on this machine, which contains its admin.sock
        #[arg(long, value_name = "DIR", required_unless_present = "socket")]
        data_dir: Option<PathBuf>,
        /// Path of the admin socket, instead of --data-dir
        #[arg(long, value_name = "PATH", conflicts_with = "data_dir")]
        socket: Option<PathBuf>,
    },
    /// Stop using the previous cluster key and API root permanently
    ///
    /// Clients and agents that still pin the previous key can then connect only to the nodes that they already know,
    /// and the attacker can still impersonate the cluster to them.
    Finish {
        /// Finish even if certificate issuers or keys still use exposed material, or a tainted root is in the bundle
        #[arg(long)]
        force: bool,
    },
    /// Replace the cluster's secrets without removing a node
    ///
    /// `cluster remove --compromised` also starts a recovery. Use this command if the node was already removed, if a
    /// backup and its key were stolen, or after you replace a shared seal or undo an attacker's changes. It revokes all
    /// logins and tokens, and every client must be pinned again.
    Start,
}

/// A recovery, and the advice that goes with it.
#[derive(Serialize)]
struct RecoveryView {
    #[serde(flatten, serialize_with = "api_json::serialize")]
    recovery: CompromiseRecovery,
    /// `none`, `in_progress` or `finished`.
    state: &'static str,

    /// What to do, in order, before clients are pinned again.
    lock_out: Vec<&'static str>,

    redistribute: Vec<&'static str>,
    warning: Option<&'static str>,
}

/// Runs a `cluster recovery` subcommand.
pub(crate) async fn run(command: RecoveryCommand, context: &Context) -> Result<(), Failure> {
    let validate_only = context.dry_run();
    let request_id = String::new();
    match command {
        RecoveryCommand::Status => {
            let response = context.client().await?.recovery().get(GetRecoveryRequest {}).await?;
            context.print(&RecoveryView::from(response))
        }
        RecoveryCommand::ShowPins { data_dir, socket } => {
            let socket = socket.or_else(|| data_dir.map(|dir| dir.join("admin.sock"))).unwrap_or_default();
            let response = admin_channel(&socket).await?.unary(GetPinsRequest {}).await;
            print_pins(response.map_err(|status| Error::from_status(&status))?.into_inner(), context)
        }
        RecoveryCommand::Finish { force } => {
            let request = FinishRecoveryRequest { force, request_id, validate_only };
            let response = context.client().await?.recovery().finish(request).await?;
            let text = "finished the recovery: the previous cluster key and API root are no longer used";
            context.print_as(&json!({ "finish_time": rfc3339(response.finish_time.as_ref()) }), text)
        }
        RecoveryCommand::Start => {
            let request = StartRecoveryRequest { request_id, validate_only };
            let response = context.client().await?.recovery().start(request).await?;
            let started = json!({ "start_time": rfc3339(response.start_time.as_ref()) });
            context.print_as(&started, "started a recovery")?;
            if !validate_only {
                note(STARTED_NOTE);
            }
            Ok(())
        }
    }
}

impl From<CompromiseRecovery> for RecoveryView {
    fn from(wire: CompromiseRecovery) -> Self {
        let is_started = wire.start_time.is_some();
        Self {
            state: match (is_started, wire.finish_time.is_some()) {
                (false, _) => "none",
                (true, false) => "in_progress",
                (true, true) => "finished",
            },
            lock_out: if is_started && wire.finish_time.is_none() { TO_LOCK_OUT.to_vec() } else { Vec::new() },
            redistribute: if is_started { TO_REDISTRIBUTE.to_vec() } else { Vec::new() },
            warning: is_started.then_some(DATA_WARNING),
            recovery: wire,
        }
    }
}

impl Show for RecoveryView {
    fn text(&self) -> String {
        let recovery = &self.recovery;
        let Some(started) = rfc3339(recovery.start_time.as_ref()) else {
            return "the cluster has never had a recovery".to_owned();
        };
        let cause =
            if recovery.nodes.is_empty() { String::new() } else { format!(" of {}", format_nodes(&recovery.nodes)) };
        let end =
            rfc3339(recovery.finish_time.as_ref()).map_or("in progress".to_owned(), |time| format!("finished {time}"));
        let mut table = Table::new(["STEP", "STATE", "DETAIL"]);
        for RecoveryStep { id, done, detail } in &recovery.steps {
            table.row([id.clone(), if *done { "done" } else { "pending" }.to_owned(), detail.clone()]);
        }
        let mut lines = vec![format!("recovery from the compromise{cause}: started {started}, {end}"), table.text()];
        if !self.lock_out.is_empty() {
            lines.push("\nFirst lock the attacker out, or it can get the new keys too:".to_owned());
            lines.extend(self.lock_out.iter().zip(1_u32..).map(|(item, number)| format!("{number}. {item}")));
        }
        if recovery.exposed_key_count > 0
            || recovery.exposed_subject_count > 0
            || !recovery.exposed_resources.is_empty()
        {
            lines.push("\nStill exposed:".to_owned());
        }
        if recovery.exposed_key_count > 0 {
            lines.push(format!("- the primary version of {}", counted(recovery.exposed_key_count, "key")));
        }
        for ExposedResource { name, action } in &recovery.exposed_resources {
            lines.push(printable(&format!("- {name}: {action}")));
        }
        if recovery.exposed_subject_count > 0 {
            let subjects = counted(recovery.exposed_subject_count, "data subject");
            lines.push(format!("- up to {subjects}: their keys cannot rotate, so move their data to new subject IDs"));
        }
        lines
            .push("\nRedistribute (`chancery cluster recovery show-pins` on a node shows the first three):".to_owned());
        lines.extend(self.redistribute.iter().map(|item| format!("- {item}")));
        lines.push(format!("\n{DATA_WARNING}"));
        lines.join("\n")
    }
}

fn print_pins(pins: Pins, context: &Context) -> Result<(), Failure> {
    let Pins { cluster_id, cluster_key_hash, api_root_certificate, audit_verifier_key } = pins;
    let api_root = to_pem("CERTIFICATE", [&api_root_certificate]);
    let view = json!({
        "cluster_id": cluster_id,
        "cluster_key_hash": cluster_key_hash,
        "audit_verifier_key": audit_verifier_key,
        "api_root": api_root,
    });
    let fields =
        [("cluster", cluster_id), ("cluster key", cluster_key_hash), ("audit verifier key", audit_verifier_key)];
    context.print_as(&view, &format!("{}\nAPI root:\n{api_root}", format_fields(&fields)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_says_what_remains_exposed() {
        assert_eq!(RecoveryView::from(CompromiseRecovery::default()).text(), "the cluster has never had a recovery");
        let recovery = CompromiseRecovery {
            nodes: vec![3],
            start_time: Some(prost_types::Timestamp::default()),
            steps: vec![RecoveryStep { id: "finish".into(), done: false, detail: "stop".into() }],
            exposed_resources: vec![ExposedResource { name: "namespaces/a/keys/b".into(), action: "rotate it".into() }],
            exposed_key_count: 1,
            exposed_subject_count: 2,
            finish_time: None,
        };
        let text = RecoveryView::from(recovery).text();
        for part in
            ["of node-3", "pending", "keys/b: rotate it", "2 data subjects", "pin set", "until it is re-encrypted"]
        {
            assert!(text.contains(part), "{part}: {text}");
        }
        let position = |part: &str| text.find(part).expect("is in the status");
        assert!(position("3. replace every seal") < position("recovery start"));
        assert!(position("recovery start") < position("Redistribute"));
    }
}
