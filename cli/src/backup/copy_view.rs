//! The output of `chancery backup copy`: how the copy differs from the original, and how to use it.

use std::path::Path;

use cli_common::output::fields::NodeName;
use cli_common::output::{counted, note, printable, with_fields};
use cli_common::{Context, Failure};
use serde_json::json;
use server::backup::CopyReport;
use server::config::Config;
use server::restore::RestoreOutcome;

use crate::shared::backups::ReviewView;
use crate::shared::replay_view::ReplayView;

/// Prints what was copied and replaced, and what the admin has to do next.
pub(super) fn print(
    restored: &RestoreOutcome,
    copy: &CopyReport,
    config: &Config,
    shares_dir: Option<&Path>,
    context: &Context,
) -> Result<(), Failure> {
    let RestoreOutcome { node, replay, .. } = restored;
    let CopyReport { original, cluster, cluster_key, warnings, .. } = copy;
    let data_dir = config.data_dir.display().to_string();
    let address = config.api.advertise.clone().unwrap_or_else(|| config.api.listen.to_string());
    let issuers: Vec<String> = copy.issuers.iter().map(|name| format!("certificateIssuers/{name}")).collect();
    let review = ReviewView::new(restored.quarantined, &restored.review, replay);
    let log = ReplayView::new(replay);

    let keys = counted(replay.keys, "key");
    let mut lines = vec![format!("copied cluster {original} as cluster {cluster}: {keys}, {node} → {data_dir}")];
    lines.extend(log.lines());
    lines.extend(log.complete.then(|| "the backup log is complete".to_owned()));
    lines.push(format!("the copy's cluster key hash: {cluster_key}"));
    lines.push("replaced: the cluster ID, the root key, the cluster key, the API root and the CAs of SVIDs".to_owned());
    if !issuers.is_empty() {
        lines.push(format!("replaced by a new self-signed root, without a URL: {}", issuers.join(", ")));
    }
    lines.push("removed: all agents, logins, tokens, secret IDs, ACME keys and external authorities".to_owned());
    lines.push("off in a copy: audit sinks, and polling for security events".to_owned());
    lines.push("kept: the original's keys, so protect the copy like the original".to_owned());
    if let Some(dir) = shares_dir.map(Path::display) {
        lines.push(format!("seal shares → {dir}: unseal the copy with `chancery seal unseal`"));
    }
    lines.push("next: chancery server, with the same settings".to_owned());
    lines
        .push(format!("then, for each admin: chancery context copy NAME --addr {address} --cluster-key {cluster_key}"));
    if !restored.has_admin {
        let command = "chancery auth operator recover NAME --data-dir DATA_DIR";
        lines.push(format!("the copy has no admin: start it, then run `{command}`"));
    }
    lines.extend(review.lines());
    for warning in warnings {
        note(&format!("warning: {}", printable(warning)));
    }
    let view = json!({
        "cluster_id": cluster.to_hex(),
        "cluster_key_hash": cluster_key.to_hex(),
        "original_cluster_id": original.to_hex(),
        "node": NodeName(node.0),
        "data_dir": data_dir,
        "replaced_issuers": issuers,
        "has_admin": restored.has_admin,
        "warnings": warnings,
    });
    context.print_as(&with_fields(with_fields(view, json!(log)), json!(review)), &lines.join("\n"))
}
