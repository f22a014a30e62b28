//! The `cluster` commands that work on the data directory of a stopped node: `set-addresses` and `recover`.

use std::path::PathBuf;

use clap::Args;
use cli_common::input::{passphrase, values};
use cli_common::output::fields::NodeName;
use cli_common::output::{Columns, Show};
use cli_common::process::private_memory;
use cli_common::{Context, Exit, Failure};
use serde::Serialize;
use server::config::{Config, SealKind, Settings, apply_flag};
use server::quorum_recovery::{RecoverOptions, RecoverOutcome};
use types::{Generation, NodeId};

use crate::shared::backups::{ReviewView, backup_failure, read_identities, run_blocking};
use crate::shared::node_args::config_file;
use crate::shared::replay_view::{ReplayView, warn_if_clock_is_behind};

/// Arguments of `cluster set-addresses`.
#[derive(Args, Debug)]
pub(crate) struct SetAddressesArgs {
    #[command(flatten)]
    node: StoppedNodeArgs,
    /// New peer address of a node, for example node-2=10.0.1.2:7444; repeat for each node
    #[arg(long, value_name = "NODE=HOST:PORT", required = true, value_parser = parse_node_address)]
    peer: Vec<(NodeId, String)>,
}

/// Arguments of `cluster recover`.
#[derive(Args, Debug)]
pub(crate) struct RecoverArgs {
    #[command(flatten)]
    node: StoppedNodeArgs,
    /// File (mode 0600) with the node's seal passphrase
    #[arg(long, value_name = "FILE")]
    seal_passphrase_file: Option<PathBuf>,
    /// File (mode 0600) with one share of the node's Shamir seal; repeat for each share
    #[arg(long, value_name = "FILE", conflicts_with = "seal_passphrase_file")]
    share_file: Vec<PathBuf>,
    /// File (mode 0600) with the backup key, or `-` for stdin; needed if the backup destination has changes that this
    /// node lacks. If the cluster key was replaced after this node last ran, also pass the new one as `--cluster-key`
    #[arg(long, value_name = "FILE")]
    backup_key: Option<PathBuf>,
    /// Take over the backup destination without checking that the old cluster has stopped writing to it. That cluster
    /// halts once this node starts
    #[arg(long)]
    force: bool,
    /// Go ahead although the result may lack changes or undo revocations, after the command has stopped and said why
    #[arg(long)]
    accept_loss: bool,
    /// Do not quarantine the namespaces. Use this only if this node was in contact with the other nodes until they were
    /// lost: otherwise it may not know that a key was disabled or an operator revoked
    #[arg(long)]
    no_quarantine: bool,
    /// Treat the lost nodes as compromised: taint the old authorities, so that the SVIDs they signed are replaced
    /// instead of trusted until they expire, and start a recovery that replaces the cluster's secrets
    #[arg(long)]
    compromised: bool,
    /// The latest generation of the cluster, if it was restored or recovered elsewhere since this node last ran
    #[arg(long, value_name = "N", default_value_t = 0)]
    latest_generation: u64,
}

/// Options that locate a stopped node's data directory.
#[derive(Args, Debug)]
struct StoppedNodeArgs {
    /// The node's configuration file (TOML) [default: without a data directory, the one that `chancery init` wrote]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The node's data directory
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

#[derive(Serialize)]
struct AddressView {
    node: NodeName,
    peer_address: String,
}

#[derive(Serialize)]
struct RecoveredView {
    dry_run: bool,
    generation: u64,
    node: NodeName,
    #[serde(flatten)]
    log: ReplayView,
    #[serde(flatten)]
    review: ReviewView,
}

/// Runs `cluster set-addresses`.
pub(crate) fn set_addresses(args: SetAddressesArgs, context: &Context) -> Result<(), Failure> {
    let config = args.node.load(None)?;
    let addresses = server::set_peer_addresses(&config.data_dir, &args.peer)
        .map_err(|refusal| Failure::new(Exit::from_reason(refusal.reason), refusal.message))?;
    let rows = addresses.into_iter().map(|(node, peer_address)| AddressView { node: NodeName(node.0), peer_address });
    context.print_list(rows.collect(), ADDRESS_COLUMNS)
}

/// Runs `cluster recover`.
pub(crate) async fn recover(args: RecoverArgs, context: &Context) -> Result<(), Failure> {
    private_memory::protect()?;
    let shares = args.share_file.iter().map(|file| passphrase::from_file(file));
    let options = RecoverOptions {
        shares: shares.collect::<Result<_, _>>().map_err(|reason| Failure::new(Exit::Denied, reason))?,
        config: args.node.load(args.seal_passphrase_file)?,
        identities: match &args.backup_key {
            Some(file) => read_identities(file).await?,
            None => Vec::new(),
        },
        cluster_key: context.cluster_key().filter(|_| context.is_explicit("cluster-key")),
        up_to_date: args.no_quarantine,
        force: args.force,
        accepts_loss: args.accept_loss,
        dry_run: context.dry_run(),
        compromised: args.compromised,
        latest_generation: Generation::try_from(args.latest_generation)
            .map_err(|error| Failure::new(Exit::Invalid, error.to_string()))?,
    };
    let RecoverOutcome { node, generation, quarantined, review, replay } =
        run_blocking(move || server::quorum_recovery::recover(options).map_err(backup_failure)).await?;
    warn_if_clock_is_behind(&replay);
    let mut log = ReplayView::new(&replay);
    let review = ReviewView::new(quarantined, &review, &replay);
    // That flag is the operator's claim, which proves nothing.
    log.complete &= !args.no_quarantine;
    let dry_run = context.dry_run();
    context.print(&RecoveredView { dry_run, generation: generation.get(), node: NodeName(node.0), log, review })
}

impl StoppedNodeArgs {
    fn load(self, passphrase_file: Option<PathBuf>) -> Result<Config, Failure> {
        let file = config_file(self.config.as_deref(), self.data_dir.as_deref());
        let kind = passphrase_file.as_ref().map(|_| SealKind::Passphrase);
        let flags = |settings: &mut Settings| {
            apply_flag(&mut settings.data_dir, self.data_dir);
            apply_flag(&mut settings.seal.kind, kind);
            apply_flag(&mut settings.seal.passphrase_file, passphrase_file);
        };
        Config::load(file.as_deref(), flags).map_err(|error| Failure::new(Exit::Usage, error.to_string()))
    }
}

const ADDRESS_COLUMNS: Columns<AddressView> =
    &[("NODE", |address| address.node.to_string()), ("PEER ADDRESS", |address| address.peer_address.clone())];

impl Show for RecoveredView {
    fn text(&self) -> String {
        let Self { dry_run, generation, node, log, review } = self;
        let verb = if *dry_run { "would recover" } else { "recovered" };
        let mut lines = vec![format!("{verb} the cluster as generation {generation}, with {node} as its only node")];
        lines.extend(log.lines());
        lines.extend(log.complete.then(|| "no key or revocation is missing: nothing needs to be repeated".to_owned()));
        if *dry_run {
            lines.extend(review.is_quarantined().then(|| "the namespaces would be quarantined".to_owned()));
            return lines.join("\n");
        }
        lines.push(
            "next: start and unseal this node as usual, then join new nodes with `chancery cluster token create --for \
             node`; never start the other old nodes again"
                .to_owned(),
        );
        lines.extend(review.lines());
        lines.join("\n")
    }
}

fn parse_node_address(text: &str) -> Result<(NodeId, String), String> {
    let (node, address) = text.split_once('=').ok_or("expected NODE=HOST:PORT, for example node-2=10.0.1.2:7444")?;
    Ok((values::parse_node_id(node)?, address.to_owned()))
}

#[cfg(test)]
mod tests {
    use server::backup::{PendingReview, QuarantineReason, ReplayReport};

    use super::*;

    #[test]
    fn recovery_reports_quarantine_reason() {
        let reason = QuarantineReason::LogIncomplete;
        let review = PendingReview { quarantine_reason: Some(reason), ..PendingReview::default() };
        let replay = ReplayReport { quarantine: Some(reason), ..ReplayReport::default() };
        let view = RecoveredView {
            dry_run: false,
            generation: 2,
            node: NodeName(1_000),
            log: ReplayView::new(&replay),
            review: ReviewView::new(1, &review, &replay),
        };
        assert!(view.text().contains(reason.as_str()), "{}", view.text());
        assert!(!view.text().contains("nothing needs"), "{}", view.text());
        assert_eq!(serde_json::json!(view)["quarantine_reason"], reason.as_str());
    }
}
