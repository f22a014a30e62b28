//! The checks that use a running node's metrics. Each is skipped if the node cannot report its value.

use server::Config;
use types::{Millis, Time, limits};

use super::metrics::Metrics;
use super::{CheckResult, Report};

const NEEDS_UNSEALED_NODE: &str = "needs an unsealed node";

pub(super) fn check_node(metrics: &Metrics, belongs_to_a_cluster: bool, report: &mut Report) {
    if metrics.is_set("ready") && metrics.value("raft_has_leader") == Some(0.0) {
        report.fail("node", "has no leader, and serves only until its lease expires", "chancery cluster status");
    } else if metrics.is_set("ready") {
        report.ok("node", "ready");
    } else if !belongs_to_a_cluster {
        report.warn("node", "belongs to no cluster", "run `chancery init`, or start it with a join token");
    } else {
        let fix = if metrics.is_set("sealed") {
            "chancery seal unseal"
        } else if metrics.text.lines().any(|line| line.starts_with("chancery_disk_hung{") && line.ends_with(" 1")) {
            "repair the disk, whose path is in the node's log; the node then recovers by itself"
        } else {
            "chancery cluster status"
        };
        report.fail("node", format!("not ready: {}", metrics.readiness), fix);
    }
}

pub(super) fn check_clock(metrics: Option<&Metrics>, report: &mut Report) {
    let Some(metrics) = unsealed(metrics) else { return report.skip("clock", NEEDS_UNSEALED_NODE) };
    if metrics.value("raft_voters").is_none_or(|voters| voters < 2.0) {
        return report.skip("clock", "no other voter to compare with");
    }
    let skew = Millis((metrics.value("clock_skew_seconds").unwrap_or_default().abs() * 1_000.0) as u64);
    let (detail, fix) = (format!("{skew} from the cluster's median"), "synchronize the clock with NTP");
    if skew > limits::CLOCK_SKEW_MAX {
        report.fail("clock", detail, fix);
    } else if skew > limits::CLOCK_SKEW_WARNING {
        report.warn("clock", detail, fix);
    } else {
        report.ok("clock", detail);
    }
}

pub(super) fn check_backups(config: &Config, metrics: Option<&Metrics>, now: Time, report: &mut Report) {
    let (Some(destination), Some(interval)) = (config.backup.destination(), config.backup.interval) else {
        return report.warn(
            "backups",
            "none are scheduled",
            "set `recipients`, `every` and `dir` or `url` in [backup]",
        );
    };
    let Some(metrics) = unsealed(metrics) else { return report.skip("backups", NEEDS_UNSEALED_NODE) };
    let fix = "look for `backup` in the node's log";
    let age_of = |name| metrics.value(name).filter(|at| *at > 0.0).map(|at| now.since(from_unix_seconds(at as u64)));
    match age_of("backup_last_success_timestamp_seconds") {
        Some(age) if metrics.is_set("backup_failing") => {
            report.fail("backups", format!("the latest attempt failed; the newest in {destination} is {age} old"), fix);
        }
        Some(age) if age > Millis::from_secs(2 * interval.as_secs()) => {
            report.fail("backups", format!("the newest in {destination} is {age} old"), fix);
        }
        Some(age) => report.ok("backups", format!("the newest in {destination} is {age} old")),
        None if metrics.is_set("backup_failures_total") => {
            report.fail("backups", format!("cannot write to {destination}"), fix);
        }
        None => report.warn("backups", format!("none in {destination} yet"), "run this command again in a minute"),
    }
}

pub(super) fn check_journal(config: &Config, metrics: Option<&Metrics>, report: &mut Report) {
    if config.journal.is_none() && config.journal_bucket.is_none() {
        return report.warn("journal", "none, so a restore would undo revocations", "set `file` or `url` in [journal]");
    }
    match unsealed(metrics) {
        None => report.skip("journal", NEEDS_UNSEALED_NODE),
        Some(metrics) if metrics.is_set("journal_behind") => {
            report.fail("journal", "cannot be written", "`chancery cluster status` shows the cause");
        }
        Some(_) => report.ok("journal", "no write is failing"),
    }
}

pub(super) fn check_expiry(metrics: Option<&Metrics>, now: Time, report: &mut Report) {
    let Some(metrics) = unsealed(metrics) else { return report.skip("expiry", NEEDS_UNSEALED_NODE) };
    for (kind, name, seconds) in metrics.expiries() {
        let (at, subject) = (from_unix_seconds(seconds), format!("{kind} {name}"));
        let (result, detail) = if at <= now {
            (CheckResult::Fail, format!("{} expired {} ago", subject.trim_end(), now.since(at)))
        } else if at.since(now) < warning_period(kind) {
            (CheckResult::Warn, format!("{} expires in {}", subject.trim_end(), at.since(now)))
        } else {
            continue;
        };
        report.problem("expiry", result, detail, "renew it as docs/runbooks/README.md#chanceryexpiressoon describes");
    }
    report.otherwise_ok("expiry", "no certificate or credential expires soon");
}

/// How long before its expiry a kind of certificate or credential needs attention. Some are renewed automatically.
/// The `chancery-expiry` alerts in deploy/monitoring/alerts.yaml have their own thresholds: review both together.
fn warning_period(kind: &str) -> Millis {
    match kind {
        "api_root" | "attestor_roots" | "certificate_issuer" | "last_admin" => Millis::from_days(30),
        "agent" | "operator" | "scim_token" | "supplied_certificate" => Millis::from_days(14),
        _ => Millis::from_secs(15 * 60),
    }
}

fn unsealed(metrics: Option<&Metrics>) -> Option<&Metrics> {
    metrics.filter(|metrics| !metrics.is_set("sealed"))
}

fn from_unix_seconds(seconds: u64) -> Time {
    Time::EPOCH.after(Millis::from_secs(seconds))
}

#[cfg(test)]
mod tests {
    use server::config::Settings;

    use super::*;
    use cli_common::output::Show as _;

    fn check(metrics: &str, expected: &expect_test::Expect) {
        let settings = "data_dir = '/data'\njournal.file = '/journal'\n[backup]\ndir = '/backups'\nevery = '1h'\n\
                        recipients = ['age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p']";
        let config = Config::resolve(toml::from_str::<Settings>(settings).unwrap()).unwrap();
        let text = metrics.lines().map(|line| format!("chancery_{}\n", line.trim())).collect();
        let metrics = Metrics { text, readiness: "the node is sealed".to_owned() };
        let (mut report, now) = (Report::default(), from_unix_seconds(1_000_000));
        check_node(&metrics, true, &mut report);
        check_clock(Some(&metrics), &mut report);
        check_backups(&config, Some(&metrics), now, &mut report);
        check_journal(&config, Some(&metrics), &mut report);
        check_expiry(Some(&metrics), now, &mut report);
        expected.assert_eq(&report.text());
    }

    #[test]
    fn healthy_node_passes() {
        let metrics = r#"ready 1
            raft_voters 3
            clock_skew_seconds -0.25
            backup_last_success_timestamp_seconds 999400
            expiry_timestamp_seconds{kind="ca",name=""} 1086400"#;
        check(
            metrics,
            &expect_test::expect![[r#"
            ok    node     ready
            ok    clock    250ms from the cluster's median
            ok    backups  the newest in /backups is 10m old
            ok    journal  no write is failing
            ok    expiry   no certificate or credential expires soon"#]],
        );
    }

    #[test]
    fn reports_skew_old_backups_journal_failures_and_expiry() {
        let metrics = r#"ready 1
            raft_voters 3
            clock_skew_seconds -600.0
            backup_last_success_timestamp_seconds 989200
            journal_behind 1
            expiry_timestamp_seconds{kind="last_admin",name=""} 1086400
            expiry_timestamp_seconds{kind="certificate_issuer",name="corp"} 996400"#;
        check(
            metrics,
            &expect_test::expect![[r#"
            ok    node     ready
            FAIL  clock    10m from the cluster's median
                           fix: synchronize the clock with NTP
            FAIL  backups  the newest in /backups is 3h old
                           fix: look for `backup` in the node's log
            FAIL  journal  cannot be written
                           fix: `chancery cluster status` shows the cause
            WARN  expiry   last_admin expires in 1d
                           fix: renew it as docs/runbooks/README.md#chanceryexpiressoon describes
            FAIL  expiry   certificate_issuer corp expired 1h ago
                           fix: renew it as docs/runbooks/README.md#chanceryexpiressoon describes"#]],
        );
    }

    #[test]
    fn failed_backup_fails_although_an_earlier_one_is_recent() {
        check(
            "ready 1\nbackup_last_success_timestamp_seconds 996340\nbackup_failing 1",
            &expect_test::expect![[r#"
                ok    node     ready
                skip  clock    no other voter to compare with
                FAIL  backups  the latest attempt failed; the newest in /backups is 1h 1m old
                               fix: look for `backup` in the node's log
                ok    journal  no write is failing
                ok    expiry   no certificate or credential expires soon"#]],
        );
    }

    #[test]
    fn sealed_node_fails_and_passes_nothing() {
        check(
            "sealed 1",
            &expect_test::expect![[r#"
            FAIL  node     not ready: the node is sealed
                           fix: chancery seal unseal
            skip  clock    needs an unsealed node
            skip  backups  needs an unsealed node
            skip  journal  needs an unsealed node
            skip  expiry   needs an unsealed node"#]],
        );
    }
}
