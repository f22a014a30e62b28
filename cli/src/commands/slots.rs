//! `chancery seal add` and `chancery seal drop`: the seals of a node, any of which opens it.

use std::path::PathBuf;

use chancery_client::Client;
use chancery_client::api::request_id;
use chancery_client::proto::cluster::v1::add_seal_request::Seal;
use chancery_client::proto::cluster::v1::{AddSealRequest, DropSealRequest, FileSeal, PassphraseSeal, Pkcs11Seal};
use clap::{Args, ValueEnum};
use prost::Message as _;
use types::NodeId;
use types::limits::SEAL_SHARES_MAX;

use super::root_key::make_shares;
use super::seal::{NodeSeal, finish};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::nodes::{Nodes, ReachedNode};
use crate::output::{Format, note};
use crate::{passphrase, values};

/// Arguments of `seal add`.
#[derive(Args, Debug)]
pub(crate) struct AddArgs {
    /// What is to open the nodes as well
    #[arg(long = "type", value_name = "TYPE")]
    kind: Kind,
    /// File of mode 0600 whose first line is the new passphrase; asked for when left out
    #[arg(long, value_name = "FILE")]
    seal_passphrase_file: Option<PathBuf>,
    /// New folder for the shares, one file each: give every file to somebody else and delete it here
    #[arg(long, value_name = "DIR", required_if_eq("kind", "shamir"))]
    dir: Option<PathBuf>,
    /// Number of shares to generate [default: 5]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(2..=i64::from(SEAL_SHARES_MAX)))]
    shares: Option<u8>,
    /// Number of shares needed to unseal a node [default: 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(2..=i64::from(SEAL_SHARES_MAX)))]
    threshold: Option<u8>,
    /// Add the seal only to this node, for example 2 or node-2; may be repeated [default: every node]
    #[arg(long, value_name = "NODE", value_parser = values::node)]
    node: Vec<NodeId>,
}

/// The seals that can be added.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Kind {
    /// Shares, some of which have to meet
    Shamir,
    /// A passphrase of at least 12 characters
    Passphrase,
    /// A key in the token that each node's configuration names under `[seal.pkcs11]`
    Pkcs11,
    /// A key file beside the data: for development only
    File,
}

/// Arguments of `seal drop`.
#[derive(Args, Debug)]
pub(crate) struct DropArgs {
    /// The number of the seal on that node, as `seal status` lists it
    slot: u32,
}

/// Adds a seal to every node, or only to those named with `--node`.
pub(crate) async fn add(args: AddArgs, context: &Context) -> Result<(), Failure> {
    if args.kind != Kind::Shamir && (args.dir.is_some() || args.shares.is_some() || args.threshold.is_some()) {
        return Err(Failure::new(Exit::Usage, "`--dir`, `--shares` and `--threshold` apply only to `--type shamir`"));
    }
    if args.kind != Kind::Passphrase && args.seal_passphrase_file.is_some() {
        return Err(Failure::new(Exit::Usage, "`--seal-passphrase-file` applies only to `--type passphrase`"));
    }
    let client = context.client().await?;
    let nodes = nodes_to_change(&args.node, &client, context).await?;
    let mut pending = None;
    let seal = match args.kind {
        Kind::File => Seal::File(FileSeal {}),
        Kind::Pkcs11 => Seal::Pkcs11(Pkcs11Seal {}),
        Kind::Passphrase => {
            let words = passphrase::new(args.seal_passphrase_file.as_deref(), "new passphrase of the seal: ");
            let words = words.map_err(|why| Failure::new(Exit::Denied, why))?;
            Seal::Passphrase(PassphraseSeal { passphrase: words.expose().to_vec() })
        }
        Kind::Shamir => {
            let (threshold, shares) = (args.threshold.unwrap_or(3), args.shares.unwrap_or(5));
            if threshold > shares {
                let message = format!("{threshold} of {shares} shares can never meet");
                return Err(Failure::new(Exit::Usage, message).hint("--threshold no larger than --shares"));
            }
            let cluster = client.trust().statement().cluster_id;
            let dir = args.dir.unwrap_or_default();
            let (public, file) = make_shares(&dir, cluster, threshold, shares)?;
            pending = Some((file, public.encode_to_vec()));
            if context.format() == Format::Table {
                note(&format!(
                    "shares → {}: once the seal is added, give each to a different person and delete the directory",
                    dir.display()
                ));
            }
            Seal::Shamir(public)
        }
    };
    let request = AddSealRequest { seal: Some(seal), request_id: request_id(), ..AddSealRequest::default() };
    let (mut addresses, mut results) = (Vec::new(), Vec::new());
    for ReachedNode { address, client: node, .. } in nodes {
        addresses.push(address.to_string());
        results.push(node.seal().add(request.clone()).await);
    }
    if let Some((file, public)) = pending {
        file.update(&public, &results)?;
    }
    finish(
        context,
        addresses.into_iter().zip(results).map(|(address, result)| NodeSeal::new(address, result)).collect(),
    )
}

/// The nodes in `named`, or all nodes if it is empty. Fails before anything changes if one is unreachable or sealed.
async fn nodes_to_change(named: &[NodeId], client: &Client, context: &Context) -> Result<Vec<ReachedNode>, Failure> {
    let Nodes { mut reached, mut missing } = Nodes::connect(client, context).await;
    let exists = |id: &NodeId| reached.iter().any(|node| node.id == *id) || missing.iter().any(|node| node.id == *id);
    if let Some(unknown) = named.iter().find(|id| !exists(id)) {
        let message = format!("{unknown} is not a node of this cluster");
        return Err(Failure::new(Exit::NotFound, message).hint("chancery cluster status"));
    }
    if !named.is_empty() {
        reached.retain(|node| named.contains(&node.id));
        missing.retain(|node| named.contains(&node.id));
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

/// Drops a seal of one node.
pub(crate) async fn drop(args: DropArgs, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let members = context.members(&client).await;
    let [(address, node)] = members.as_slice() else {
        let message = "seals are numbered by each node for itself, and several addresses are known";
        return Err(Failure::new(Exit::Usage, message).hint("--addr HOST:PORT of the node"));
    };
    let request = DropSealRequest { slot: args.slot, request_id: request_id(), ..DropSealRequest::default() };
    let status = node.seal().drop(request).await?;
    finish(context, vec![NodeSeal::new(address.to_string(), Ok(status))])
}
