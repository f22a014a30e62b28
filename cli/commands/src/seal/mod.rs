//! `chancery seal`: shows and changes the seal state of each node. Seals are per node, so nodes are contacted
//! individually.
//!
//! Root key rotation is in `root_key.rs`; adding and deleting seals is in `slots.rs`.

pub(crate) mod peer_unseal;
pub(crate) mod root_key;
pub(crate) mod slots;

use std::path::PathBuf;

use chancery_client::proto::cluster::v1::{
    GetRootKeyRequest, SealRequest, SealServiceGetStatusRequest, SealSlot, SealStatus, UnsealRequest,
};
use chancery_client::{Address, Client, Error};
use clap::{Args, Subcommand};
use cli_common::admin_socket::admin_channel;
use cli_common::failure::node_error_message;
use cli_common::input::passphrase;
use cli_common::output::fields::NodeName;
use cli_common::output::{Columns, Format, api_json, note};
use cli_common::{Context, Exit, Failure, ResultExt as _};
use proto::rpc::RpcChannel as _;
use serde::Serialize;
use types::{NodeId, Reason};

use self::root_key::{RekeyArgs, RotateRootKeyArgs};
use self::slots::{AddArgs, DeleteArgs};

/// The error for a sealed node that is missing from the cached trust document, and so cannot be unsealed remotely.
const UNVERIFIED_NODE_ERROR: &str = "sealed, and its key is not in the locally cached trust document: unseal another node first, or run \
                          `chancery seal unseal --socket DATA_DIR/admin.sock` on its machine";

/// Subcommands of `seal`.
#[derive(Subcommand, Debug)]
pub(crate) enum SealCommand {
    /// Show each node's seal state and seals, and the active root key
    Status(TargetArgs),
    /// Unseal all sealed nodes
    Unseal(UnsealArgs),
    /// Seal one node, which erases its keys from memory and takes it out of service
    Seal(TargetArgs),
    /// Add a seal to each node; any one of a node's seals can unseal it
    Add(AddArgs),
    /// Delete a seal from one node; the last seal cannot be deleted
    Delete(DeleteArgs),
    /// Let a restarted voter get the root key from the leader automatically; off by default
    ///
    /// When this is on, anyone who has a node's disk, including an attacker, can unseal it by starting it at the node's
    /// address within an hour of the node going offline. Nodes with a seal that unseals automatically do not need this.
    #[command(subcommand)]
    PeerUnseal(peer_unseal::PeerUnsealCommand),
    /// Allow a sealed voter to get the root key from the leader once within the next hour
    ///
    /// Use this for a voter that was offline for more than an hour or connects from a different address. Peer unseal
    /// must be on.
    Approve(peer_unseal::ApproveArgs),
    /// Rotate the cluster's root key without downtime
    RotateRootKey(RotateRootKeyArgs),
    /// Generate new shares and rotate the root key; the old shares cannot unlock the new key
    Rekey(RekeyArgs),
}

/// Options that select how to reach the nodes.
#[derive(Args, Debug)]
pub(crate) struct TargetArgs {
    /// Connect to this admin socket instead of the API
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
}

/// Arguments of `seal unseal`.
#[derive(Args, Debug)]
pub(crate) struct UnsealArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// File (mode 0600) whose first line is the seal passphrase; prompts if omitted
    #[arg(long, value_name = "FILE")]
    seal_passphrase_file: Option<PathBuf>,
    /// File (mode 0600) whose first line is one Shamir share; prompts if omitted. Run the command once for each share
    #[arg(long, value_name = "FILE", conflicts_with = "seal_passphrase_file")]
    share_file: Option<PathBuf>,
}

/// A node's seal status, or the reason why the request failed.
#[derive(Serialize)]
pub(crate) struct NodeSealView {
    address: String,
    #[serde(flatten, serialize_with = "api_json::serialize")]
    status: Option<SealStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(skip)]
    exit: Option<Exit>,
}

const SEAL_COLUMNS: Columns<NodeSealView> = &[
    ("ADDRESS", |view| view.address.clone()),
    ("NODE", |view| NodeName(view.node()).to_string()),
    ("STATE", |view| view.status.as_ref().map(state_text).or_else(|| view.error.clone()).unwrap_or_default()),
    ("SEALS", |view| view.status.as_ref().map(seals_text).unwrap_or_default()),
];

fn state_text(status: &SealStatus) -> String {
    // Shares are still counted, because the node may have been repaired.
    if !status.failure.is_empty() && status.progress == 0 {
        return status.failure.clone();
    }
    let state = match (status.initialized, status.sealed, status.threshold) {
        (false, ..) => "not initialized".to_owned(),
        (true, false, _) => "unsealed".to_owned(),
        (true, true, 0) => "sealed".to_owned(),
        (true, true, needed) => format!("sealed, {} of {needed} shares", status.progress),
    };
    if status.auto_unseal_error.is_empty() { state } else { format!("{state}; {}", status.auto_unseal_error) }
}

fn seals_text(status: &SealStatus) -> String {
    let describe = |SealSlot { slot, seal_type, threshold, share_count, kms_key_id }: &SealSlot| match share_count {
        0 if kms_key_id.is_empty() => format!("{slot} {seal_type}"),
        0 => format!("{slot} {seal_type} ({kms_key_id})"),
        _ => format!("{slot} {seal_type} ({threshold} of {share_count})"),
    };
    let seals: Vec<String> = status.slots.iter().map(describe).collect();
    // A node that has no seal yet reports its configured seal type instead.
    if seals.is_empty() { status.seal_type.clone() } else { seals.join(", ") }
}

/// A connection to one node, through its API or its admin socket.
enum NodeConnection {
    Api(Address, Client),
    Socket(PathBuf, tonic::transport::Channel),
}

/// Runs a `seal` subcommand.
pub(crate) async fn run(command: SealCommand, context: &Context) -> Result<(), Failure> {
    match command {
        SealCommand::Status(target) => {
            let mut rows = Vec::new();
            for node in &mut connect_nodes(&target, context).await? {
                let status = node.status().await;
                rows.push(NodeSealView::new(node.name(), status));
            }
            if target.socket.is_none()
                && context.format() == Format::Table
                && let Ok(client) = context.client().await
                && let Ok(key) = client.seal().get_root_key(GetRootKeyRequest {}).await
            {
                note(&root_key::root_key_text(&key));
            }
            note_other_nodes(&rows, context);
            print_results(context, rows)
        }
        SealCommand::Add(args) => slots::add(args, context).await,
        SealCommand::PeerUnseal(switch) => peer_unseal::peer_unseal(switch, context).await,
        SealCommand::Approve(args) => peer_unseal::approve(args, context).await,
        SealCommand::Delete(args) => slots::delete(args, context).await,
        SealCommand::RotateRootKey(args) => root_key::rotate_root_key(args, context).await,
        SealCommand::Rekey(args) => root_key::rekey(args, context).await,
        SealCommand::Unseal(args) => unseal(args, context).await,
        SealCommand::Seal(target) => seal(&target, context).await,
    }
}

async fn unseal(args: UnsealArgs, context: &Context) -> Result<(), Failure> {
    let mut rows = Vec::new();
    let mut passphrase = None;
    let mut share = None;
    let hint = "run `chancery seal unseal --socket DATA_DIR/admin.sock` on the node's machine: these credentials cannot verify a sealed node";
    for node in &mut connect_nodes(&args.target, context).await.hint_for(Reason::Sealed, hint)? {
        let status = match node.status().await {
            Ok(status) if status.sealed => status,
            // A sealed node does answer status requests. This error therefore comes from an earlier step: the client
            // could not fetch a newer trust document.
            Err(Error::AllSealed { .. }) => {
                let error = Some(UNVERIFIED_NODE_ERROR.to_owned());
                rows.push(NodeSealView { error, ..NodeSealView::new(node.name(), Err(Error::AllSealed { nodes: 1 })) });
                continue;
            }
            other => {
                rows.push(NodeSealView::new(node.name(), other));
                continue;
            }
        };
        // Always send a passphrase or share that was given as a file, because a node that has no seal yet may not know
        // its seal type. If the node has both a passphrase seal and a Shamir seal, prefer the passphrase unless
        // `--share-file` was given.
        let has_seal = |kind: &str| status.seal_type.split(", ").any(|seal_type| seal_type == kind);
        let use_passphrase =
            args.seal_passphrase_file.is_some() || (args.share_file.is_none() && has_seal("passphrase"));
        if use_passphrase && passphrase.is_none() {
            let secret = passphrase::read_existing(
                args.seal_passphrase_file.as_deref(),
                "seal passphrase: ",
                "--seal-passphrase-file",
            );
            passphrase = Some(secret.map_err(|reason| Failure::new(Exit::Denied, reason))?);
        }
        if (args.share_file.is_some() || (has_seal("shamir") && !use_passphrase)) && share.is_none() {
            let secret = passphrase::read_existing(args.share_file.as_deref(), "seal share: ", "--share-file");
            share = Some(secret.map_err(|reason| Failure::new(Exit::Denied, reason))?);
        }
        // Send only the secret (passphrase or share) that this node's seals use. The other secret may have been read
        // for an earlier node.
        let passphrase_bytes = passphrase
            .as_ref()
            .filter(|_| use_passphrase)
            .map(|passphrase_bytes| passphrase_bytes.expose().to_vec())
            .unwrap_or_default();
        let share_text =
            share.as_ref().filter(|_| !use_passphrase && (args.share_file.is_some() || has_seal("shamir")));
        let share_text =
            share_text.map(|share_text| String::from_utf8_lossy(share_text.expose()).into_owned()).unwrap_or_default();
        rows.push(NodeSealView::new(node.name(), node.unseal(passphrase_bytes, share_text).await));
    }
    note_other_nodes(&rows, context);
    print_results(context, rows)
}

/// Prints the nodes that `--addr` left out, so that the rows are not mistaken for the whole cluster.
fn note_other_nodes(rows: &[NodeSealView], context: &Context) {
    let is_shown = |id: &NodeId| rows.iter().any(|row| row.node() == id.0);
    let others: Vec<String> =
        context.known_nodes().iter().filter(|id| !is_shown(id)).map(ToString::to_string).collect();
    if !context.addresses().is_empty() && !others.is_empty() {
        note(&format!("note: not reached through the addresses of --addr: {}", others.join(", ")));
    }
}

async fn seal(target: &TargetArgs, context: &Context) -> Result<(), Failure> {
    let mut connections = connect_nodes(target, context).await?;
    let [node] = connections.as_mut_slice() else {
        let message = "only one node can be sealed at a time, but several addresses are configured";
        return Err(Failure::new(Exit::Usage, message).hint("--addr HOST:PORT of the node"));
    };
    let sealed = node.seal().await?;
    print_results(context, vec![NodeSealView::new(node.name(), Ok(sealed))])
}

async fn connect_nodes(target: &TargetArgs, context: &Context) -> Result<Vec<NodeConnection>, Failure> {
    if let Some(socket) = &target.socket {
        return Ok(vec![NodeConnection::Socket(socket.clone(), admin_channel(socket).await?)]);
    }
    let client = context.client().await.map_err(|failure| {
        // A share holder often has no credentials, and needs none on the node.
        let hint = "on the node's machine, add `--socket DATA_DIR/admin.sock`; elsewhere, check CHANCERY_CREDENTIALS";
        if failure.message().starts_with("no credentials found") { failure.hint(hint) } else { failure }
    })?;
    let clients = context.node_clients(&client).await;
    Ok(clients.into_iter().map(|(address, client)| NodeConnection::Api(address, client)).collect())
}

/// Prints the rows, and fails if the request to any node failed.
pub(crate) fn print_results(context: &Context, rows: Vec<NodeSealView>) -> Result<(), Failure> {
    let total = rows.len();
    let exits: Vec<Exit> = rows.iter().filter_map(|row| row.exit).collect();
    context.print_list(rows, SEAL_COLUMNS)?;
    let Some(exit) = combined_exit(&exits) else { return Ok(()) };

    Err(Failure::new(exit, format!("the command failed on {} of {total} nodes", exits.len())))
}

/// Combines the exit codes of the failed nodes: `Unavailable` if any node has that code, since a retry may help, and
/// otherwise the first code. Returns `None` if no node failed.
fn combined_exit(failed: &[Exit]) -> Option<Exit> {
    failed.iter().find(|exit| **exit == Exit::Unavailable).or(failed.first()).copied()
}

impl NodeSealView {
    pub(crate) fn new(address: String, result: Result<SealStatus, Error>) -> Self {
        match result {
            Ok(status) => Self { address, status: Some(status), error: None, exit: None },
            Err(error) => {
                let message = node_error_message(&error);
                Self { address, status: None, error: Some(message), exit: Some(Failure::from(error).exit()) }
            }
        }
    }

    /// Returns the node's number, or zero if it is not known.
    fn node(&self) -> u64 {
        self.status.as_ref().map_or(0, |status| status.node)
    }
}

impl NodeConnection {
    fn name(&self) -> String {
        match self {
            Self::Api(address, _) => address.to_string(),
            Self::Socket(path, _) => path.display().to_string(),
        }
    }

    async fn status(&mut self) -> Result<SealStatus, Error> {
        match self {
            Self::Api(_, client) => client.seal().status(SealServiceGetStatusRequest {}).await,
            Self::Socket(_, node) => unwrap_response(node.unary(SealServiceGetStatusRequest {}).await),
        }
    }

    async fn unseal(&mut self, passphrase: Vec<u8>, share: String) -> Result<SealStatus, Error> {
        let request = UnsealRequest { passphrase, share };
        match self {
            Self::Api(_, client) => client.seal().unseal(request).await,
            Self::Socket(_, node) => unwrap_response(node.unary(request).await),
        }
    }

    async fn seal(&mut self) -> Result<SealStatus, Error> {
        match self {
            Self::Api(_, client) => client.seal().seal(SealRequest::default()).await,
            Self::Socket(_, node) => unwrap_response(node.unary(SealRequest::default()).await),
        }
    }
}

fn unwrap_response<A>(response: Result<tonic::Response<A>, tonic::Status>) -> Result<A, Error> {
    response.map(tonic::Response::into_inner).map_err(|status| Error::from_status(&status))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unavailable_exit_code_takes_precedence() {
        assert_eq!(combined_exit(&[]), None);
        assert_eq!(combined_exit(&[Exit::Denied, Exit::Denied]), Some(Exit::Denied));
        assert_eq!(combined_exit(&[Exit::Denied, Exit::Invalid]), Some(Exit::Denied));
        assert_eq!(combined_exit(&[Exit::Denied, Exit::Unavailable]), Some(Exit::Unavailable));
    }
}
