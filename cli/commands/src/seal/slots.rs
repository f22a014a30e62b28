//! `chancery seal add` and `chancery seal delete`: manage a node's seals, any one of which can unseal it.

use std::path::PathBuf;

use chancery_client::Client;
use chancery_client::api::request_id;
use chancery_client::proto::cluster::v1::add_seal_request::Seal;
use chancery_client::proto::cluster::v1::{
    AddSealRequest, AwsKmsSeal, DeleteSealRequest, FileSeal, PassphraseSeal, Pkcs11Seal,
};
use clap::{Args, ValueEnum};
use cli_common::context::all_nodes::{Nodes, ReachedNode};
use cli_common::input::{passphrase, values};
use cli_common::output::{Format, note};
use cli_common::{Context, Exit, Failure};
use prost::Message as _;
use transport::private_file;
use types::NodeId;
use types::limits::SEAL_SHARES_MAX;

use super::root_key::generate_shares;
use super::{NodeSealView, print_results};

/// Arguments of `seal add`.
#[derive(Args, Debug)]
pub(crate) struct AddArgs {
    /// Type of seal to add
    #[arg(long = "type", value_name = "TYPE")]
    kind: SealTypeArg,
    /// File (mode 0600) whose first line is the new passphrase; prompts if omitted
    #[arg(long, value_name = "FILE")]
    seal_passphrase_file: Option<PathBuf>,
    /// New directory for the shares, one per file; give each file to a different person, then delete the directory
    #[arg(long, value_name = "DIR", required_if_eq("kind", "shamir"))]
    seal_shares_dir: Option<PathBuf>,
    /// Number of shares to generate [default: 5]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(2..=i64::from(SEAL_SHARES_MAX)))]
    seal_shares: Option<u8>,
    /// Number of shares needed to unseal a node [default: 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(2..=i64::from(SEAL_SHARES_MAX)))]
    seal_threshold: Option<u8>,
    /// Add the seal only to this node, for example node-2; may be repeated [default: every node]
    #[arg(long, value_name = "NODE", value_parser = values::parse_node_id)]
    node: Vec<NodeId>,
}

/// Types of seal that can be added.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum SealTypeArg {
    /// Shamir shares, a threshold of which is needed to unseal
    Shamir,
    /// A passphrase of at least 12 characters
    Passphrase,
    /// A key in the HSM that each node configures under `[seal.pkcs11]`
    Pkcs11,
    /// The AWS KMS key that each node configures under `[seal.awskms]`; needs a shamir seal for recovery
    #[value(name = "awskms")]
    AwsKms,
    /// A key file stored with the data; for development only
    File,
}

/// Arguments of `seal delete`.
#[derive(Args, Debug)]
pub(crate) struct DeleteArgs {
    /// Slot number of the seal on that node, as shown by `seal status`
    slot: u32,
}

/// Adds a seal to every node, or only to those named with `--node`.
pub(crate) async fn add(args: AddArgs, context: &Context) -> Result<(), Failure> {
    if args.kind != SealTypeArg::Shamir
        && (args.seal_shares_dir.is_some() || args.seal_shares.is_some() || args.seal_threshold.is_some())
    {
        return Err(Failure::new(
            Exit::Usage,
            "`--seal-shares-dir`, `--seal-shares` and `--seal-threshold` apply only to `--type shamir`",
        ));
    }
    if args.kind != SealTypeArg::Passphrase && args.seal_passphrase_file.is_some() {
        return Err(Failure::new(Exit::Usage, "`--seal-passphrase-file` applies only to `--type passphrase`"));
    }
    let client = context.client().await?;
    let nodes = nodes_to_change(&args.node, &client, context).await?;
    let mut pending = None;
    let seal = match args.kind {
        SealTypeArg::File => Seal::File(FileSeal {}),
        SealTypeArg::Pkcs11 => Seal::Pkcs11(Pkcs11Seal {}),
        SealTypeArg::AwsKms => Seal::AwsKms(AwsKmsSeal {}),
        SealTypeArg::Passphrase => {
            let secret = passphrase::read_new(
                args.seal_passphrase_file.as_deref(),
                "new seal passphrase: ",
                "--seal-passphrase-file",
            );
            let secret = secret.map_err(|reason| Failure::new(Exit::Denied, reason))?;
            Seal::Passphrase(PassphraseSeal { passphrase: secret.expose().to_vec() })
        }
        SealTypeArg::Shamir => {
            let threshold = args.seal_threshold.unwrap_or(3);
            let shares = args.seal_shares.unwrap_or(5);
            let cluster = client.trust_document().statement().cluster_id;
            let dir = args.seal_shares_dir.unwrap_or_default();
            let (public, file) = generate_shares(&dir, cluster, threshold, shares, context.dry_run())?;
            if !context.dry_run() {
                // Save the request before any node has it, so that a failed or interrupted command can be repeated.
                private_file::write(&file.0, &public.encode_to_vec())?;
                pending = Some(file);
            }
            if context.format() == Format::Table && !context.dry_run() {
                note(&format!(
                    "shares → {}: once the seal is added, give each to a different person and delete the directory",
                    dir.display()
                ));
            }
            Seal::Shamir(public)
        }
    };
    let request = AddSealRequest { seal: Some(seal), request_id: request_id(), validate_only: context.dry_run() };
    let mut addresses = Vec::new();
    let mut results = Vec::new();
    for ReachedNode { address, client: node, .. } in nodes {
        addresses.push(address.to_string());
        results.push(node.seal().add(request.clone()).await);
    }
    if let Some(file) = pending {
        if results.iter().all(Result::is_ok) {
            private_file::remove(&file.0)?;
        } else if context.format() == Format::Table {
            note("keep the shares in place: repeating the command adds the same seal to the nodes that lack it");
        }
    }
    print_results(
        context,
        addresses.into_iter().zip(results).map(|(address, result)| NodeSealView::new(address, result)).collect(),
    )
}

/// Returns the nodes in `selected`, or all nodes if it is empty. Fails before any change if one is unreachable or
/// sealed.
async fn nodes_to_change(selected: &[NodeId], client: &Client, context: &Context) -> Result<Vec<ReachedNode>, Failure> {
    let Nodes { mut reached, mut missing } = Nodes::connect(client, context).await;
    let exists = |id: &NodeId| reached.iter().any(|node| node.id == *id) || missing.iter().any(|node| node.id == *id);
    if let Some(unknown) = selected.iter().find(|id| !exists(id)) {
        let message = format!("{unknown} is not a node of this cluster");
        return Err(Failure::new(Exit::NotFound, message).hint("chancery cluster status"));
    }
    if !selected.is_empty() {
        reached.retain(|node| selected.contains(&node.id));
        missing.retain(|node| selected.contains(&node.id));
    }
    let sealed = reached.iter().filter(|node| node.sealed).map(|node| format!("{} is sealed", node.id));
    let unavailable: Vec<String> = missing.iter().map(ToString::to_string).chain(sealed).collect();
    if unavailable.is_empty() {
        return Ok(reached);
    }
    let message = format!("no seal was added, because not every node is available: {}", unavailable.join("; "));
    let hint = "pass one address per node with --addr HOST:PORT,HOST:PORT, or choose nodes with --node";
    Err(Failure::new(Exit::Unavailable, message).hint(hint))
}

/// Deletes a seal from one node.
pub(crate) async fn delete(args: DeleteArgs, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let clients = context.node_clients(&client).await;
    let [(address, node)] = clients.as_slice() else {
        let message = "seal slots are numbered per node, but several addresses are configured";
        return Err(Failure::new(Exit::Usage, message).hint("--addr HOST:PORT of the node"));
    };
    let request = DeleteSealRequest {
        slot: args.slot,
        request_id: request_id(),
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let status = node.seal().remove(request).await?;
    print_results(context, vec![NodeSealView::new(address.to_string(), Ok(status))])
}
