//! Reports what a restore, a quorum recovery or a drill applied from the backup log, and what its state lacks.

use cli_common::output::printable;
use serde::Serialize;
use server::backup::{MissingChange, ReplayReport};

/// The output for a [`ReplayReport`].
#[derive(Serialize)]
pub(crate) struct ReplayView {
    /// Whether the state is known to have every acknowledged key and revocation.
    pub(crate) complete: bool,
    /// `None` if the state comes from a surviving node.
    backup: Option<String>,
    entries_replayed: u64,
    last_entry_time: String,
    key_count: u64,
    /// Whether a node was compromised later, so that a restore starts a compromise recovery.
    secrets_exposed: bool,
    rejected_objects: Vec<RejectedView>,
    missing_changes: Vec<MissingView>,
    /// Includes the changes that the list has no room for.
    missing_change_count: u64,
    /// The changes that a surviving node lacks, if the state comes from the destination instead.
    missing_on_node: Vec<MissingView>,
    missing_on_node_count: u64,
    /// Why a recovery went ahead without the destination, if it did.
    #[serde(skip_serializing_if = "Option::is_none")]
    destination_error: Option<String>,
}

#[derive(Serialize)]
struct RejectedView {
    path: String,
    reason: String,
}

#[derive(Serialize)]
struct MissingView {
    /// `key` or `change`.
    kind: &'static str,
    time: String,
    action: &'static str,
    resource: String,
}

impl ReplayView {
    pub(crate) fn new(report: &ReplayReport) -> Self {
        let rejected = report
            .rejected
            .iter()
            .map(|object| RejectedView { path: object.path.display().to_string(), reason: object.reason.clone() });
        Self {
            complete: report.quarantine.is_none() && report.missing_count == 0,
            backup: report.backup.as_ref().map(|path| path.display().to_string()),
            entries_replayed: report.entries,
            last_entry_time: report.as_of.to_rfc3339(),
            key_count: report.keys,
            secrets_exposed: report.is_exposed,
            rejected_objects: rejected.collect(),
            missing_changes: report.missing.iter().map(MissingView::new).collect(),
            missing_change_count: report.missing_count,
            missing_on_node: report.missing_on_node.iter().map(MissingView::new).collect(),
            missing_on_node_count: report.missing_on_node_count,
            destination_error: report.destination_error.clone(),
        }
    }

    /// Returns the time of the last entry, then each rejected object and each missing change.
    pub(crate) fn lines(&self) -> Vec<String> {
        let source = match &self.backup {
            Some(backup) => format!("`{backup}` and {} of the log's entries", self.entries_replayed),
            None => "this node's own log".to_owned(),
        };
        let mut lines = vec![format!("last entry: {}, from {source}", self.last_entry_time)];
        if let Some(error) = &self.destination_error {
            lines.push(format!("the backup destination is unreachable, and was not needed: {error}"));
            lines.push("new keys and revocations wait until you configure a new, empty destination".to_owned());
        }
        for RejectedView { path, reason } in &self.rejected_objects {
            lines.push(format!("rejected `{path}`: {reason}"));
        }
        lines.extend(list("missing", &self.missing_changes, self.missing_change_count));
        lines.extend(list("destination-only", &self.missing_on_node, self.missing_on_node_count));
        // Any writer of the destination can choose the names of its objects.
        lines.iter().map(|line| printable(line)).collect()
    }
}

/// Prints a warning if this machine's clock, from which the new generation takes its time, is before the last entry.
pub(crate) fn warn_if_clock_is_behind(report: &ReplayReport) {
    let now = cli_common::input::values::now();
    if now.after(types::limits::CLOCK_SKEW_MAX) < report.as_of {
        let text =
            format!("warning: this machine's clock shows {now}, which is before the last entry: check the clock");
        cli_common::output::note(&text);
    }
}

impl MissingView {
    fn new(MissingChange { time, adds_key_material, action, resource }: &MissingChange) -> Self {
        Self {
            kind: if *adds_key_material { "key" } else { "change" },
            time: time.to_rfc3339(),
            action: action.as_str(),
            resource: resource.clone(),
        }
    }
}

/// Returns a line for each of `changes`, which are the first of `count`.
fn list(label: &str, changes: &[MissingView], count: u64) -> Vec<String> {
    let line = |MissingView { kind, time, action, resource }: &MissingView| {
        format!("{label} {kind}: {time} {action} {resource}")
    };
    let unlisted = count.saturating_sub(changes.len() as u64);
    changes.iter().map(line).chain((unlisted > 0).then(|| format!("and {unlisted} more"))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use server::backup::{QuarantineReason, RejectedObject};
    use types::{Action, Time};

    use super::*;

    #[test]
    fn incomplete_replay_names_what_it_lacks() {
        let change = |adds_key_material, action, resource: &str| MissingChange {
            time: Time(0),
            adds_key_material,
            action,
            resource: resource.to_owned(),
        };
        let view = ReplayView::new(&ReplayReport {
            quarantine: Some(QuarantineReason::LogIncomplete),
            rejected: vec![RejectedObject { path: "/b/\n7.chylog".into(), reason: "it is missing".to_owned() }],
            missing: vec![change(true, Action::CreateKey, "keys/a"), change(false, Action::DeleteAlias, "aliases/b")],
            missing_count: 5,
            ..ReplayReport::default()
        });
        let expected = [
            "rejected `/b/\u{fffd}7.chylog`: it is missing",
            "missing key: 1970-01-01T00:00:00Z KeyService.CreateKey keys/a",
            "missing change: 1970-01-01T00:00:00Z KeyService.DeleteAlias aliases/b",
            "and 3 more",
        ];
        assert_eq!(view.lines()[1..], expected);
        let json = json!(view);
        assert!(json["complete"] == false && json["missing_changes"][0]["resource"] == "keys/a", "{json}");
    }
}
