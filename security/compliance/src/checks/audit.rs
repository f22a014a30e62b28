//! Checks of the audit logs: integrity, retention and delivery.

use types::Millis;

use super::{Check, DAY, HOUR, Outcome, YEAR};
use crate::facts::{Facts, Integrity, Sink};

/// How far behind a sink may be and still pass.
const SINK_DELAY_MAX: Millis = Millis::from_secs(600);

pub(super) static CHECKS: &[Check] = &[
    Check {
        id: "audit-integrity",
        title: "Stored audit records match the committed tree heads",
        description: "Each assessment rehashes the newest records of every log on the assessing node, and the next \
                      part of the older ones, against the Merkle root that the cluster committed. Fails for a log \
                      with altered records, or with records that have been unavailable for an hour. `chancery audit \
                      verify` checks all records at once.",
        remediation: "chancery cluster replace NODE --out FILE",
        rule: audit_integrity,
    },
    Check {
        id: "audit-completeness",
        title: "No audit records were lost in the last year",
        description: "Fails for a log that lost committed records in the last 365 days, because its node was removed \
                      or a file was deleted before another node had copied them, or that may have lost unsynced \
                      records. The records cannot be recovered, so document the loss in an exception.",
        remediation: "chancery security compliance exception create NAME --check audit-completeness --owner OWNER --reason \
                      REASON --duration 365d",
        rule: audit_completeness,
    },
    Check {
        id: "audit-durability",
        title: "Audit records are synced before calls are answered",
        description: "Fails if `deferred_audit_sync` is on, because a power cut can then lose the last records.",
        remediation: "chancery security settings --deferred-audit-sync off",
        rule: audit_durability,
    },
    Check {
        id: "audit-retention",
        title: "Audit records are kept for a year",
        description: "Fails if the assessing node has no archive and prunes records that are less than 365 days old. \
                      Pruning by size and the archive's own retention are not examined.",
        remediation: r#"In each node's configuration file: audit.max_age = "400d""#,
        rule: audit_retention,
    },
    Check {
        id: "audit-archive",
        title: "Audit records are archived",
        description: "Fails if the assessing node has no archive, or if a record is still not archived a day after \
                      the upload interval.",
        remediation: r#"In each node's configuration file: audit.archive.url = "s3://example-audit/chancery""#,
        rule: audit_archive,
    },
    Check {
        id: "audit-forwarding",
        title: "Audit records reach a central log system",
        description: "Fails unless the assessing node has a syslog or OTLP sink that has received every record that \
                      is more than an hour old. It is not assessed while the sink has received nothing, or is more \
                      than ten minutes behind.",
        remediation: "In each node's configuration file: audit.sinks = [{ name = \"siem\", type = \"syslog\", address \
                      = \"siem.example.org:6514\" }]",
        rule: audit_forwarding,
    },
];

fn audit_integrity(facts: &Facts) -> Outcome {
    let node = &facts.local.name;
    let mut records = 0;
    let mut unavailable = 0;
    let outcome = Outcome::each("audit logs", &facts.logs, |log| match log.integrity {
        Integrity::Verified(count) => {
            records += count;
            None
        }
        Integrity::Altered(index) => {
            Some((&log.resource, format!("the copy on {node} is altered or damaged at or after record {index}")))
        }
        Integrity::UnavailableSince(time) if facts.time.since(time) > HOUR => {
            Some((&log.resource, format!("{node} has been unable to read some of its records since {time}")))
        }
        Integrity::UnavailableSince(_) => {
            unavailable += 1;
            None
        }
    });
    outcome
        .with_note(&format!("Records verified on {node} in this assessment: {records}."))
        .with_unknown(unavailable, "Logs with records that are not available yet")
}

fn audit_completeness(facts: &Facts) -> Outcome {
    Outcome::each("audit logs", &facts.logs, |log| {
        let (count, time) = log.lost.filter(|(_, time)| facts.time.since(*time) <= YEAR)?;
        let count = if count == 0 { "an unknown number".to_owned() } else { count.to_string() };
        Some((&log.resource, format!("lost records from {time} or earlier: {count}")))
    })
}

fn audit_durability(facts: &Facts) -> Outcome {
    let value = if facts.defers_audit_sync { "on" } else { "off" };
    Outcome::cluster(!facts.defers_audit_sync, format!("The setting `deferred_audit_sync` is {value}."))
}

fn audit_retention(facts: &Facts) -> Outcome {
    let age = facts.local.audit_max_age;
    let has_archive = facts.local.archive_interval.is_some();
    let archive = if has_archive { "has an archive" } else { "has no archive" };
    Outcome::configuration(facts, has_archive || age >= YEAR, &format!("prunes records after {age} and {archive}"))
}

fn audit_archive(facts: &Facts) -> Outcome {
    let Some(interval) = facts.local.archive_interval else {
        return Outcome::configuration(facts, false, "has no audit archive");
    };
    let outcome = Outcome::each("audit logs", &facts.logs, |log| {
        let time = log.oldest_unarchived.filter(|time| facts.time.since(time.after(interval)) > DAY)?;
        Some((&log.resource, format!("its records since {time} are not archived")))
    });
    outcome.with_note(&format!("The configuration of {} has an archive.", facts.local.name))
}

fn audit_forwarding(facts: &Facts) -> Outcome {
    let delay = |sink: &Sink| facts.time.since(sink.oldest_undelivered.unwrap_or(facts.time));
    let Some(sink) = facts.local.remote_sinks.iter().min_by_key(|sink| (!sink.has_received, delay(sink))) else {
        return Outcome::configuration(facts, false, "has no syslog or OTLP sink");
    };
    let name = &sink.name;
    let delay = delay(sink);
    let outcome =
        Outcome::configuration(facts, delay <= HOUR, &format!("has the sink `{name}`, which is {delay} behind"));
    let is_unproven = !sink.has_received || delay > SINK_DELAY_MAX;
    outcome.with_unknown(usize::from(is_unproven), "Sinks that have received nothing, or have fallen behind")
}
