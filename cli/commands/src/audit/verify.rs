//! `chancery audit verify`: checks every node's copy of every log against the committed heads, or a directory offline.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use audit::note::NoteVerifier;
use audit::{Gap, Head, LogName};
use chancery_client::Client;
use clap::Args;
use cli_common::context::all_nodes::{MISSING_HINT, Nodes, ReachedNode};
use cli_common::failure::{is_request_error, node_error_message};
use cli_common::{Context, Exit, Failure};
use types::NodeId;
use types::limits::AUDIT_HOLDERS_MIN;

use super::log_check::{LogCheck, Source, expected_logs};
use super::report::{LogReport, Report};
use super::{CATCH_UP_POLL_INTERVAL, offline, parse_head, parse_log};
use crate::shared::signed_notes::{Heads, SavedHead, read_key, read_leaves, read_saved, skip_gaps};

/// Arguments of `audit verify`.
#[derive(Args, Debug)]
pub(crate) struct VerifyArgs {
    /// Verify this export or archive directory, without contacting the cluster
    #[arg(long, value_name = "DIR", requires = "key")]
    dir: Option<PathBuf>,
    /// The output of `audit public-key`, or a file that contains it; required with --dir. If a compromise recovery
    /// replaced the key, repeat it with the newest key last
    #[arg(long, value_name = "KEY_OR_FILE")]
    key: Vec<String>,
    /// Also check that the logs extend this earlier output of `audit checkpoint`; can be repeated
    #[arg(long, value_name = "FILE")]
    checkpoint: Vec<PathBuf>,
    /// Do not fail because records of this log were lost with its node or with a deleted file; can be repeated
    #[arg(long, value_name = "LOG", value_parser = parse_log)]
    accept_lost: Vec<LogName>,
}

impl VerifyArgs {
    fn saved_heads(&self, key: &NoteVerifier, earlier: &[NoteVerifier]) -> Result<Vec<SavedHead>, Failure> {
        let mut saved = Vec::new();
        for path in &self.checkpoint {
            saved.extend(read_saved(path, key, earlier)?);
        }
        Ok(saved)
    }
}

/// Runs `audit verify`.
pub(super) async fn run(args: VerifyArgs, context: &Context) -> Result<(), Failure> {
    let mut earlier = args.key.iter().map(|key| read_key(key)).collect::<Result<Vec<_>, _>>()?;
    let key = earlier.pop();
    let mut report = match (&args.dir, key) {
        (Some(dir), Some(key)) => offline::verify_dir(dir, &key, &earlier, &args.saved_heads(&key, &earlier)?)?,
        (_, key) => verify_cluster(&args, key, &earlier, context).await?,
    };
    report.accept_lost(&args.accept_lost)?;
    report.print(context)
}

async fn verify_cluster(
    args: &VerifyArgs,
    key: Option<NoteVerifier>,
    earlier: &[NoteVerifier],
    context: &Context,
) -> Result<Report, Failure> {
    let client = context.client().await?;
    let Nodes { reached, missing } = Nodes::connect(&client, context).await;
    let mut unreachable: Vec<String> = missing.iter().map(ToString::to_string).collect();
    let mut nodes: Vec<(ReachedNode, Heads)> = Vec::new();
    for node in reached {
        match Heads::request(&node.client).await {
            Ok(response) => nodes.push((node, Heads::open(response)?)),
            Err(error) if is_request_error(&error) => return Err(error.into()),
            Err(error) => unreachable.push(format!("{} ({}): {}", node.id, node.address, node_error_message(&error))),
        }
    }
    let Some((_, first)) = nodes.first() else {
        let message = format!("verification is incomplete: cannot read {}", unreachable.join("; "));
        return Err(Failure::new(Exit::Unavailable, message).hint(MISSING_HINT));
    };
    let key = key.unwrap_or_else(|| first.key.clone());
    let saved = args.saved_heads(&key, earlier)?;
    // Check every copy against the heads reported by all nodes, so that a single lying node is detected.
    let committed: Vec<Head> =
        nodes.iter().flat_map(|(_, heads)| heads.manifest.parts()).map(|part| part.head).collect();
    let mut logs = Vec::new();
    let mut gaps = Vec::new();
    let mut findings = Vec::new();
    // A node says itself that it keeps no copies, so check that enough others do.
    let holders = nodes.iter().filter(|(_, heads)| !heads.response.keeps_no_copies).count() + unreachable.len();
    if holders < AUDIT_HOLDERS_MIN.min(nodes.len() + unreachable.len()) {
        findings.push(format!("too few nodes keep copies of all logs: {holders}"));
    }
    for (node, heads) in nodes {
        let has_key = heads.key == key;
        if !has_key {
            findings.push(format!("{} signs with the key {}, not with {key}", node.id, heads.key));
        }
        let heads = wait_for_copies(&node.client, heads, &committed, context.timeout()).await;
        let (node_logs, node_gaps) = verify_node(&node, heads, &committed, &saved).await;
        logs.extend(node_logs.into_iter().map(|log| LogReport { verified: log.verified && has_key, ..log }));
        gaps.extend(node_gaps);
    }
    Ok(Report::new(logs, gaps, findings, unreachable))
}

/// Polls a node until its copies reach the committed heads or `timeout` expires, and returns its latest heads.
///
/// Nodes are queried one at a time while the logs grow. Records count as missing only if the node stays behind.
async fn wait_for_copies(node: &Client, mut heads: Heads, committed: &[Head], timeout: Duration) -> Heads {
    let start = Instant::now();
    let mut delay = Duration::ZERO;
    while committed.iter().any(|head| is_behind(&heads, head)) && start.elapsed() < timeout {
        tokio::time::sleep(std::mem::replace(&mut delay, CATCH_UP_POLL_INTERVAL)).await;
        let Ok(newer) = Heads::fetch(node).await else { break };
        heads = newer;
    }
    heads
}

fn is_behind(heads: &Heads, committed: &Head) -> bool {
    let size = local_head(heads, committed.log).map_or(0, |head| head.size);
    keeps(heads, committed.log) && skip_gaps(&heads.manifest.gaps, committed.log, size) < committed.size
}

/// Returns whether the node is meant to have `log`.
fn keeps(heads: &Heads, log: LogName) -> bool {
    !heads.response.keeps_no_copies || log == LogName::Cluster || log == LogName::Node(NodeId(heads.response.node))
}

fn local_head(heads: &Heads, log: LogName) -> Option<Head> {
    heads.response.local.iter().filter_map(parse_head).find(|head| head.log == log)
}

/// Verifies each log of one node, and returns the results with the node's signed gaps.
async fn verify_node(
    node: &ReachedNode,
    heads: Heads,
    committed: &[Head],
    saved: &[SavedHead],
) -> (Vec<LogReport>, Vec<Gap>) {
    let mut logs = expected_logs(committed, saved);
    logs.retain(|log| keeps(&heads, *log));
    logs.insert(LogName::Node(node.id));
    let mut checks = Vec::new();
    for log in logs {
        tracing::debug!(address = %node.address, %log, "verifying");
        let mut check = LogCheck::new(log, committed, saved);
        let local = local_head(&heads, log).unwrap_or_else(|| Head::empty(log));
        let mut error = None;
        if let Err(failure) = read_log(&node.client, local, &mut check).await {
            check.stop(0);
            // A node answers with an internal error if its files are damaged.
            match failure.exit() {
                Exit::Failed | Exit::Unverified => check.fail(failure.message().to_owned()),
                _ => error = Some(failure.message().to_owned()),
            }
        }
        checks.push((check, error));
    }
    // The node may have pruned records while they were being read.
    let gaps = Heads::fetch(&node.client).await.unwrap_or(heads).manifest.gaps;
    let mut reports = Vec::new();
    for (check, error) in checks {
        let report = check.finish(&gaps, Source::Node);
        let verified = report.verified && error.is_none();
        reports.push(LogReport { address: Some(node.address.to_string()), verified, error, ..report });
    }
    (reports, gaps)
}

/// Reads a node's copy up to the head that the node reported. Each read adds a record, so the log never stops growing.
async fn read_log(node: &Client, local: Head, check: &mut LogCheck<'_>) -> Result<(), Failure> {
    check.watch(local.size);
    while check.end() < local.size {
        let Some(chunk) = read_leaves(node, local.log, check.end(), local.size).await? else { break };
        check.add(&chunk);
    }
    if check.root_at(local.size).is_some_and(|root| root != local.root) {
        check.fail(format!("the root of its {} records does not match the root that the node reports", local.size));
    }
    Ok(())
}
