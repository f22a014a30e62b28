//! The result of `audit verify`, online and offline.

use std::collections::BTreeSet;

use audit::{Gap, GapCause, LogName};
use cli_common::context::all_nodes::MISSING_HINT;
use cli_common::output::{Show, Table, counted, printable};
use cli_common::{Context, Exit, Failure};
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

/// The result for one copy of one log.
#[derive(Serialize, Default, Debug)]
pub(super) struct LogReport {
    /// The node that stores the copy. Absent for an export or archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) address: Option<String>,
    pub(super) log: String,
    pub(super) records: u64,
    pub(super) uncommitted: u64,
    pub(super) root: String,
    pub(super) verified: bool,
    /// Number of earlier checkpoints with which the copy is consistent.
    pub(super) checkpoints_matched: u64,
    pub(super) findings: Vec<String>,
    /// The error, if the node stopped responding.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<String>,
    #[serde(skip)]
    pub(super) missing: Vec<Gap>,
    #[serde(skip)]
    pub(super) notes: Vec<String>,
}

/// The result for all logs.
#[derive(Serialize, Debug)]
pub(super) struct Report {
    pub(super) ok: bool,
    pub(super) records: u64,
    #[serde(serialize_with = "serialize_gaps")]
    pub(super) gaps: Vec<Gap>,
    /// The logs whose `lost` gap does not fail verification.
    accepted_lost: Vec<String>,
    /// Problems that do not belong to one log.
    pub(super) findings: Vec<String>,
    /// Checks that were skipped. They do not fail verification.
    pub(super) notes: Vec<String>,
    #[serde(rename = "unreachable_nodes")]
    pub(super) unreachable: Vec<String>,
    pub(super) logs: Vec<LogReport>,
}

/// Converts gaps to objects with `log`, `start`, `end` and `cause`.
pub(super) fn gaps_json(gaps: &[Gap]) -> Value {
    let to_json = |gap: &Gap| {
        let Gap { log, start, end, cause } = gap;
        json!({ "log": log.to_string(), "start": start, "end": end, "cause": cause.as_str() })
    };
    gaps.iter().map(to_json).collect()
}

fn serialize_gaps<S: Serializer>(gaps: &[Gap], serializer: S) -> Result<S::Ok, S::Error> {
    gaps_json(gaps).serialize(serializer)
}

impl Report {
    /// Combines the results of the logs with the signed gaps.
    pub(super) fn new(
        logs: Vec<LogReport>,
        mut gaps: Vec<Gap>,
        findings: Vec<String>,
        unreachable: Vec<String>,
    ) -> Self {
        gaps.extend(logs.iter().flat_map(|log| log.missing.iter().copied()));
        // Nodes report the same gaps, or longer ones if pruning has advanced. Keep the longest.
        gaps.sort_by_key(|gap| (gap.log, gap.start, gap.cause.as_str(), std::cmp::Reverse(gap.end)));
        gaps.dedup_by_key(|gap| (gap.log, gap.start, gap.cause));
        let mut notes: Vec<String> = logs.iter().flat_map(|log| log.notes.iter().cloned()).collect();
        notes.sort();
        notes.dedup();
        let records: u64 = logs.iter().map(|log| log.records).sum();
        let mut report =
            Self { ok: false, records, gaps, accepted_lost: Vec::new(), findings, notes, unreachable, logs };
        report.ok = report.problems().is_empty() && report.unread().is_empty();
        report
    }

    /// Stops the `lost` gaps of `logs` from failing verification. Fails if one of the logs has no such gap.
    pub(super) fn accept_lost(&mut self, logs: &[LogName]) -> Result<(), Failure> {
        let has_findings = !self.findings.is_empty() || self.logs.iter().any(|log| !log.findings.is_empty());
        for log in logs {
            if self.gaps.iter().any(|gap| gap.log == *log && gap.cause == GapCause::Lost) {
                self.accepted_lost.push(log.to_string());
                continue;
            }
            let message = format!("log `{log}` has no lost records: remove `--accept-lost {log}`");
            if !has_findings {
                return Err(Failure::new(Exit::Invalid, message));
            }
            // Tampering may be why the gap is absent, so the findings must still be printed.
            self.findings.push(message);
        }
        self.ok = self.problems().is_empty() && self.unread().is_empty();
        Ok(())
    }

    /// Returns everything that fails verification.
    pub(super) fn problems(&self) -> Vec<String> {
        let mut problems = self.findings.clone();
        for log in &self.logs {
            problems.extend(log.findings.iter().map(|finding| format!("{}: {finding}", log.name())));
        }
        // A gap that was found in a copy is already among that copy's findings.
        let is_listed = |gap: &Gap| self.logs.iter().any(|log| log.missing.contains(gap));
        let failures = self.gaps.iter().filter(|gap| self.is_failure(gap) && !is_listed(gap));
        problems.extend(failures.map(ToString::to_string));
        problems
    }

    /// Prints the report. Fails if a log is invalid or could not be read.
    pub(super) fn print(&self, context: &Context) -> Result<(), Failure> {
        context.print(self)?;
        if let Some(problem) = self.problems().first() {
            let message = format!("audit log verification failed: {}", printable(problem));
            let failure = Failure::new(Exit::Unverified, message);
            return Err(match self.lost_hint() {
                Some(hint) => failure.hint(hint),
                None => failure,
            });
        }
        if self.ok {
            return Ok(());
        }
        let message = format!("verification is incomplete: cannot read {}", printable(&self.unread().join("; ")));
        Err(Failure::new(Exit::Unavailable, message).hint(MISSING_HINT))
    }

    fn is_failure(&self, gap: &Gap) -> bool {
        let is_accepted = gap.cause == GapCause::Lost && self.accepted_lost.contains(&gap.log.to_string());
        gap.cause.is_failure() && !is_accepted
    }

    fn lost_hint(&self) -> Option<String> {
        let gap = self.gaps.iter().find(|gap| gap.cause == GapCause::Lost && self.is_failure(gap))?;
        Some(format!("once you have investigated the lost records, pass `--accept-lost {}`", gap.log))
    }

    /// Returns the nodes and logs that could not be read.
    fn unread(&self) -> Vec<String> {
        let logs = self.logs.iter().filter(|log| log.error.is_some()).map(LogReport::name);
        self.unreachable.iter().cloned().chain(logs).collect()
    }
}

impl Show for Report {
    fn text(&self) -> String {
        let is_online = self.logs.iter().any(|log| log.address.is_some());
        let mut table = if is_online {
            Table::new(["ADDRESS", "LOG", "RECORDS", "UNCOMMITTED", "STATE"])
        } else {
            Table::new(["LOG", "RECORDS", "STATE"])
        };
        for log in &self.logs {
            let name = log.log.clone();
            let records = log.records.to_string();
            match &log.address {
                Some(address) => table.row([address.clone(), name, records, log.uncommitted.to_string(), log.state()]),
                None => table.row([name, records, log.state()]),
            }
        }
        let verified = self.logs.iter().filter(|log| log.verified).count();
        let records = self.records;
        let logs = self.logs.len();
        let gaps = self.gaps.len();
        // Online, each row is one node's copy of a log.
        let distinct = self.logs.iter().map(|log| &log.log).collect::<BTreeSet<_>>().len();
        let copies = if is_online { format!("copies of {distinct} ") } else { String::new() };
        let incomplete = match self.unreachable.len() {
            0 => String::new(),
            nodes => format!("INCOMPLETE, {} unreachable: ", counted(nodes as u64, "node")),
        };
        let gaps = counted(gaps as u64, "gap");
        let mut lines =
            vec![format!("{incomplete}{records} records, {verified} of {logs} {copies}logs verified, {gaps}")];
        let matched = self.logs.iter().filter(|log| log.checkpoints_matched > 0 && log.verified).count();
        if matched > 0 {
            lines.push(format!("{matched} logs are consistent with earlier checkpoints"));
        }
        let expected = self.gaps.iter().filter(|gap| !self.is_failure(gap));
        lines.extend(expected.map(|gap| format!("gap: {gap}")));
        lines.extend(self.notes.iter().map(|note| format!("note: {note}")));
        lines.extend(self.unreachable.iter().map(|node| format!("unreachable: {node}")));
        lines.extend(self.problems().iter().map(|problem| format!("FAILED: {problem}")));
        let lines: Vec<String> = lines.iter().map(|line| printable(line)).collect();
        if self.logs.is_empty() { lines.join("\n") } else { format!("{}\n{}", table.text(), lines.join("\n")) }
    }
}

impl LogReport {
    fn name(&self) -> String {
        match &self.address {
            Some(address) => format!("{} at {address}", self.log),
            None => self.log.clone(),
        }
    }

    fn state(&self) -> String {
        match (&self.error, self.verified) {
            (Some(error), _) => format!("unreadable: {error}"),
            (None, true) => "verified".to_owned(),
            (None, false) => "FAILED".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use types::NodeId;

    use super::*;

    #[test]
    fn accepted_loss_is_printed_but_does_not_fail() {
        let [one, two] = [1, 2].map(|node| LogName::Node(NodeId(node)));
        let gaps = [one, two].map(|log| Gap { log, start: 3, end: 5, cause: GapCause::Lost });
        let mut report = Report::new(Vec::new(), gaps.to_vec(), Vec::new(), Vec::new());
        assert!(report.accept_lost(&[one]).is_ok() && !report.ok);
        assert!(report.lost_hint().is_some_and(|hint| hint.contains("--accept-lost node-2")));
        assert!(report.accept_lost(&[two]).is_ok() && report.ok);
        assert!(report.text().contains("gap: records 3 to 4 of node-1 were lost"), "{}", report.text());
        assert_eq!(report.accept_lost(&[LogName::Cluster]).map_err(|failure| failure.exit()), Err(Exit::Invalid));
        let mut forged = Report::new(Vec::new(), Vec::new(), vec!["bad signature".to_owned()], Vec::new());
        assert!(forged.accept_lost(&[one]).is_ok() && !forged.ok, "the error must not hide a finding");
    }

    #[test]
    fn only_lost_records_and_unreachable_nodes_fail_an_intact_log() {
        let report = |gaps: Vec<Gap>, unreachable: Vec<String>| {
            Report::new(vec![LogReport { verified: true, ..LogReport::default() }], gaps, Vec::new(), unreachable)
        };
        let gap = |end, cause| Gap { log: LogName::Cluster, start: 0, end, cause };
        let pruned = report(vec![gap(5, GapCause::Pruned), gap(9, GapCause::Pruned)], Vec::new());
        assert!(pruned.ok);
        assert_eq!(
            serde_json::to_value(&pruned).expect("serializes")["gaps"],
            serde_json::json!([{"log": "cluster", "start": 0, "end": 9, "cause": "pruned"}])
        );
        let lost = report(vec![gap(5, GapCause::Lost)], Vec::new());
        assert!(!lost.ok && lost.text().contains("FAILED: records 0 to 4 of cluster were lost"), "{}", lost.text());
        let down = report(Vec::new(), vec!["node-2".to_owned()]);
        assert!(!down.ok && down.problems().is_empty() && down.text().contains("unreachable: node-2"));
        assert!(down.text().contains("\nINCOMPLETE, 1 node unreachable: 0 records, 1 of 1 "), "{}", down.text());
    }
}
