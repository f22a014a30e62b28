//! The checks of the node itself. Those that use its metrics are skipped if the node cannot report their values.

use std::path::Path;

use server::{Config, Damage};
use types::{Millis, Time, limits};

use super::metrics::Metrics;
use super::{CheckResult, Report};

const NEEDS_UNSEALED_NODE: &str = "needs an unsealed node";
const STARTING: &str = "not known until the node has caught up";
const SURVIVES_SITE: &str = "survives{loss=\"site\"}";
const SEE_STATUS: &str = "`chancery cluster status` shows the cause";
const RESTORE_QUORUM: &str = "start and unseal the other voters, and check that this node reaches their peer ports";
const SYNCHRONIZE_CLOCK: &str = "synchronize this host's clock with NTP";

pub(super) fn check_node(metrics: &Metrics, data_dir: &Path, belongs_to_a_cluster: bool, report: &mut Report) {
    let lacks_leader = metrics.value("raft_has_leader") == Some(0.0);
    if metrics.is_set("ready") && lacks_leader {
        report.fail("node", "has no leader, and serves only until its lease expires", RESTORE_QUORUM);
    } else if metrics.is_set("ready") {
        report.ok("node", "ready");
    } else if metrics.is_set("damaged") {
        report.fail("node", "not ready, because it is damaged", "see the check `files`");
    } else if !belongs_to_a_cluster {
        report.warn("node", "belongs to no cluster", "run `chancery init`, or start it with a join token");
    } else {
        let unseal = format!("chancery seal unseal --socket {}", data_dir.join("admin.sock").display());
        let fix = if metrics.is_set("sealed") {
            &unseal
        } else if metrics.text.lines().any(|line| line.starts_with("chancery_disk_hung{") && line.ends_with(" 1")) {
            "repair the disk, whose path is in the node's log; the node then recovers by itself"
        } else if lacks_leader {
            RESTORE_QUORUM
        } else {
            "follow the row for this reason in docs/runbooks/README.md#chancerynodenotready"
        };
        report.fail("node", format!("not ready: {}", metrics.readiness), fix);
    }
    if metrics.is_set("cloned_nodes") {
        let fix = "stop the copy, whose address `chancery cluster status` shows";
        report.fail("node", "hears two processes that claim to be one other node", fix);
    }
}

pub(super) fn check_stopped_node(data_dir: &Path, report: &mut Report) {
    if server::has_halted(data_dir) {
        report.fail("node", "halted", "follow the reason in `halted.json` in its data directory");
    } else if server::find_damage(data_dir).is_some() {
        report.fail("node", "not running, and damaged", "see the check `files`");
    } else {
        report.warn("node", "not running", "start the node, and run this command again for the skipped checks");
    }
}

/// Names any known damage. A running node may not have noticed it yet.
pub(super) fn check_files(data_dir: &Path, metrics: Option<&Metrics>, report: &mut Report) {
    if let Some(damage) = server::find_damage(data_dir) {
        report.fail("files", format!("the node is damaged: {}", damage.problem), Damage::REPAIR);
    } else if metrics.is_some_and(|metrics| metrics.is_set("damaged")) {
        report.fail("files", "changed since the damage was found", "if you have repaired its files, restart the node");
    } else if unsealed(metrics).is_none() {
        report.skip("files", "the Raft log, snapshots and audit logs are checked only when the node is unsealed");
    }
}

pub(super) fn check_quarantine(metrics: Option<&Metrics>, report: &mut Report) {
    if unsealed(metrics).is_some_and(|metrics| metrics.is_set("restore_quarantined")) {
        let fix = "review and release what is in quarantine, as docs/operate/backup.md describes";
        report.warn("restore", "namespaces or identity providers are still in restore quarantine", fix);
    }
}

pub(super) fn check_hsm(metrics: Option<&Metrics>, report: &mut Report) {
    if unsealed(metrics).is_some_and(|metrics| metrics.is_set("issuer_hsm_unavailable")) {
        report.fail("hsm", "cannot use the key of a certificate issuer", SEE_STATUS);
    }
}

/// Checks this host's clock, which shows `now`. Prints the time, because only a person can see that most clocks are
/// wrong together.
pub(super) fn check_clock(metrics: Option<&Metrics>, now: Time, is_unset: bool, report: &mut Report) {
    if is_unset {
        let detail = format!("this host's clock shows {now}, which is before the date of this build");
        return report.fail("clock", detail, SYNCHRONIZE_CLOCK);
    }
    let Some(metrics) = unsealed(metrics) else { return report.skip("clock", NEEDS_UNSEALED_NODE) };
    let seconds = metrics.value("clock_skew_seconds").unwrap_or_default();
    let skew = Millis((seconds.abs() * 1_000.0) as u64);
    let direction = if seconds < 0.0 { "behind" } else { "ahead of" };
    if skew <= limits::CLOCK_SKEW_WARNING {
        return report.ok("clock", format!("{now}, which agrees with the cluster"));
    }
    let result = if skew > limits::CLOCK_SKEW_MAX { CheckResult::Fail } else { CheckResult::Warn };
    let detail = format!("this host's clock shows {now}, which is {skew} {direction} the cluster's time");
    let fix = format!("{SYNCHRONIZE_CLOCK}, or if it is right, the other voters' clocks");
    report.problem("clock", result, detail, &fix);
}

pub(super) fn check_backups(config: &Config, metrics: Option<&Metrics>, now: Time, report: &mut Report) {
    let Some(destination) = config.backup.destination() else {
        return report.warn("backups", "none are written", "set `recipients`, and `dir` or `url` in [backup]");
    };
    let Some(metrics) = unsealed(metrics) else { return report.skip("backups", NEEDS_UNSEALED_NODE) };
    if metrics.is_set("backup_destination_failing") {
        return report.fail("backups", format!("cannot use {destination}"), SEE_STATUS);
    }
    let fix = "look for `backup` in the leader's log";
    let newest = metrics.value("backup_last_success_timestamp_seconds").filter(|at| *at > 0.0);
    match newest.map(|at| now.since(from_unix_seconds(at as u64))) {
        Some(age) if metrics.is_set("backup_failing") => {
            report.fail("backups", format!("the latest attempt failed; the newest in {destination} is {age} old"), fix);
        }
        Some(age) if age > Millis::from_secs(2 * config.backup.interval.as_secs()) => {
            report.fail("backups", format!("the newest in {destination} is {age} old"), fix);
        }
        Some(age) => report.ok("backups", format!("the newest in {destination} is {age} old")),
        None if metrics.is_set("backup_failing") => {
            report.fail("backups", format!("cannot write to {destination}"), fix);
        }
        // A node reads the destination and assesses the sites only once it has caught up.
        None if metrics.value(SURVIVES_SITE).is_none() => report.skip("backups", STARTING),
        None => report.warn("backups", format!("none in {destination} yet"), "run this command again in a minute"),
    }
}

pub(super) fn check_sites(metrics: Option<&Metrics>, report: &mut Report) {
    let Some(metrics) = unsealed(metrics) else { return report.skip("sites", NEEDS_UNSEALED_NODE) };
    if metrics.is_set("protection_stalled") {
        return report.fail("sites", "new keys and revocations cannot be protected", SEE_STATUS);
    }
    match metrics.value(SURVIVES_SITE) {
        None => report.skip("sites", STARTING),
        Some(recovery) if recovery > 0.0 => {
            let text = match recovery {
                3.0.. => "the cluster survives the loss of a site without an operator",
                2.0.. => "the cluster survives the loss of a site after `chancery cluster recover`",
                _ => "the cluster survives the loss of a site only by `chancery backup restore`",
            };
            report.ok("sites", text);
        }
        Some(_) => report.warn("sites", "the cluster cannot survive the loss of a site", SEE_STATUS),
    }
}

pub(super) fn check_expiry(metrics: Option<&Metrics>, now: Time, report: &mut Report) {
    let Some(metrics) = unsealed(metrics) else { return report.skip("expiry", NEEDS_UNSEALED_NODE) };
    for (kind, name, seconds) in metrics.expiries() {
        let at = from_unix_seconds(seconds);
        let subject = format!("{kind} {name}");
        let (result, detail) = if at <= now {
            (CheckResult::Fail, format!("{} expired {} ago", subject.trim_end(), now.since(at)))
        } else if at.since(now) < warning_period(kind) {
            (CheckResult::Warn, format!("{} expires in {}", subject.trim_end(), at.since(now)))
        } else {
            continue;
        };
        // The metrics port has no authentication, so it does not name these.
        let fix = match kind {
            "operator" | "agent" | "secret_id" | "fixed_token" | "kmip_certificate" => {
                "run `chancery cluster status`, which names the credential and how to renew it"
            }
            _ => "renew it as docs/runbooks/README.md#chanceryexpiressoon describes",
        };
        // Clocks that are all ahead look the same.
        let condition =
            if at <= now { format!("correct the clocks if the time is not {now}; otherwise ") } else { String::new() };
        report.problem("expiry", result, detail, &format!("{condition}{fix}"));
    }
    report.otherwise_ok("expiry", "no certificate or credential expires soon");
}

/// How long before its expiry a kind of certificate or credential needs attention. Some are renewed automatically.
/// The `chancery-expiry` alerts in deploy/monitoring/alerts.yaml have their own thresholds: review both together.
fn warning_period(kind: &str) -> Millis {
    match kind {
        "ca" | "node_certificate" | "node_svid" => Millis::from_secs(15 * 60),
        _ => limits::CREDENTIAL_EXPIRY_WARNING,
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
        let settings = "data_dir = '/data'\n[backup]\ndir = '/backups'\nevery = '1h'\n\
                        recipients = ['age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p']";
        let config = Config::resolve(toml::from_str::<Settings>(settings).unwrap()).unwrap();
        let text = metrics.lines().map(|line| format!("chancery_{}\n", line.trim())).collect();
        let metrics = Metrics { text, readiness: "REASON".to_owned() };
        let mut report = Report::default();
        let now = from_unix_seconds(1_000_000);
        check_node(&metrics, &config.data_dir, true, &mut report);
        check_clock(Some(&metrics), now, false, &mut report);
        check_backups(&config, Some(&metrics), now, &mut report);
        check_sites(Some(&metrics), &mut report);
        check_quarantine(Some(&metrics), &mut report);
        check_expiry(Some(&metrics), now, &mut report);
        expected.assert_eq(&report.text());
    }

    #[test]
    fn healthy_node_passes() {
        let metrics = r#"ready 1
            raft_voters 3
            clock_skew_seconds -0.25
            backup_last_success_timestamp_seconds 999400
            survives{loss="site"} 1
            expiry_timestamp_seconds{kind="ca",name=""} 1086400"#;
        check(
            metrics,
            &expect_test::expect![[r#"
            ok    node     ready
            ok    clock    1970-01-12T13:46:40Z, which agrees with the cluster
            ok    backups  the newest in /backups is 10m old
            ok    sites    the cluster survives the loss of a site only by `chancery backup restore`
            ok    expiry   no certificate or credential expires soon
            Next step: none"#]],
        );
    }

    #[test]
    fn reports_skew_old_backups_site_risk_and_expiry() {
        let metrics = r#"ready 1
            raft_voters 3
            clock_skew_seconds -6.0
            backup_last_success_timestamp_seconds 989200
            survives{loss="site"} 0
            expiry_timestamp_seconds{kind="last_admin",name=""} 1086400
            expiry_timestamp_seconds{kind="certificate_issuer",name="corp"} 996400"#;
        check(
            metrics,
            &expect_test::expect![[r#"
            ok    node     ready
            WARN  clock    this host's clock shows 1970-01-12T13:46:40Z, which is 6s behind the cluster's time
                           fix: synchronize this host's clock with NTP, or if it is right, the other voters' clocks
            FAIL  backups  the newest in /backups is 3h old
                           fix: look for `backup` in the leader's log
            WARN  sites    the cluster cannot survive the loss of a site
                           fix: `chancery cluster status` shows the cause
            WARN  expiry   last_admin expires in 1d
                           fix: renew it as docs/runbooks/README.md#chanceryexpiressoon describes
            FAIL  expiry   certificate_issuer corp expired 1h ago
                           fix: correct the clocks if the time is not 1970-01-12T13:46:40Z; otherwise renew it as docs/runbooks/README.md#chanceryexpiressoon describes
            Next step: look for `backup` in the leader's log"#]],
        );
    }

    #[test]
    fn wrong_clock_comes_before_its_effects() {
        check(
            "ready 0\nclock_skew_seconds -86400\nbackup_last_success_timestamp_seconds 1086400",
            &expect_test::expect![[r#"
                FAIL  node     not ready: REASON
                               fix: follow the row for this reason in docs/runbooks/README.md#chancerynodenotready
                FAIL  clock    this host's clock shows 1970-01-12T13:46:40Z, which is 1d behind the cluster's time
                               fix: synchronize this host's clock with NTP, or if it is right, the other voters' clocks
                ok    backups  the newest in /backups is 0ms old
                skip  sites    not known until the node has caught up
                ok    expiry   no certificate or credential expires soon
                Next step: synchronize this host's clock with NTP, or if it is right, the other voters' clocks"#]],
        );
    }

    #[test]
    fn unset_clock_fails_without_a_running_node() {
        let mut report = Report::default();
        check_clock(None, Time::EPOCH, true, &mut report);
        assert_eq!((report.rows[0].result, report.next_step()), (CheckResult::Fail, Some(SYNCHRONIZE_CLOCK)));
    }

    #[test]
    fn next_step_of_an_unready_node_follows_its_cause() {
        for (text, step) in [
            ("chancery_sealed 1\nchancery_raft_has_leader 0", "chancery seal unseal --socket /data/admin.sock"),
            ("chancery_disk_hung{disk=\"raft\"} 1\nchancery_raft_has_leader 0", "repair the disk"),
            ("chancery_raft_has_leader 0", RESTORE_QUORUM),
            ("chancery_ready 1\nchancery_raft_has_leader 0", RESTORE_QUORUM),
        ] {
            let mut report = Report::default();
            check_node(
                &Metrics { text: text.to_owned(), readiness: String::new() },
                Path::new("/data"),
                true,
                &mut report,
            );
            assert!(report.next_step().unwrap().starts_with(step), "{text}");
        }
    }

    #[test]
    fn failed_backup_fails_although_an_earlier_one_is_recent() {
        check(
            "ready 1\nbackup_last_success_timestamp_seconds 996340\nbackup_failing 1",
            &expect_test::expect![[r#"
                ok    node     ready
                ok    clock    1970-01-12T13:46:40Z, which agrees with the cluster
                FAIL  backups  the latest attempt failed; the newest in /backups is 1h 1m old
                               fix: look for `backup` in the leader's log
                skip  sites    not known until the node has caught up
                ok    expiry   no certificate or credential expires soon
                Next step: look for `backup` in the leader's log"#]],
        );
    }

    #[test]
    fn failing_destination_and_stalled_protection_fail() {
        check(
            "ready 1\nbackup_last_success_timestamp_seconds 999400\nbackup_destination_failing 1\nprotection_stalled 1",
            &expect_test::expect![[r#"
                ok    node     ready
                ok    clock    1970-01-12T13:46:40Z, which agrees with the cluster
                FAIL  backups  cannot use /backups
                               fix: `chancery cluster status` shows the cause
                FAIL  sites    new keys and revocations cannot be protected
                               fix: `chancery cluster status` shows the cause
                ok    expiry   no certificate or credential expires soon
                Next step: `chancery cluster status` shows the cause"#]],
        );
    }

    #[test]
    fn joining_node_does_not_report_missing_backups() {
        check(
            "ready 1\nbackup_last_success_timestamp_seconds 0",
            &expect_test::expect![[r#"
                ok    node     ready
                ok    clock    1970-01-12T13:46:40Z, which agrees with the cluster
                skip  backups  not known until the node has caught up
                skip  sites    not known until the node has caught up
                ok    expiry   no certificate or credential expires soon
                Next step: none"#]],
        );
    }

    #[test]
    fn reports_clones_and_quarantine() {
        check(
            "ready 1\nbackup_last_success_timestamp_seconds 999400\ncloned_nodes 1\nrestore_quarantined 2",
            &expect_test::expect![[r#"
                ok    node     ready
                FAIL  node     hears two processes that claim to be one other node
                               fix: stop the copy, whose address `chancery cluster status` shows
                ok    clock    1970-01-12T13:46:40Z, which agrees with the cluster
                ok    backups  the newest in /backups is 10m old
                skip  sites    not known until the node has caught up
                WARN  restore  namespaces or identity providers are still in restore quarantine
                               fix: review and release what is in quarantine, as docs/operate/backup.md describes
                ok    expiry   no certificate or credential expires soon
                Next step: stop the copy, whose address `chancery cluster status` shows"#]],
        );
    }

    #[test]
    fn stopped_node_fails_if_halted_or_damaged() {
        for (file, content, result, detail) in [
            ("members.json", "{}", CheckResult::Warn, "not running"),
            ("members.json", r#"{"checksum": "00"}"#, CheckResult::Fail, "not running, and damaged"),
            ("halted.json", "{}", CheckResult::Fail, "halted"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let mut report = Report::default();
            std::fs::write(dir.path().join(file), content).unwrap();
            check_stopped_node(dir.path(), &mut report);
            assert_eq!((report.rows[0].result, report.rows[0].detail.as_str()), (result, detail));
        }
    }

    #[test]
    fn sealed_node_fails_and_passes_nothing() {
        check(
            "sealed 1",
            &expect_test::expect![[r#"
                FAIL  node     not ready: REASON
                               fix: chancery seal unseal --socket /data/admin.sock
                skip  clock    needs an unsealed node
                skip  backups  needs an unsealed node
                skip  sites    needs an unsealed node
                skip  expiry   needs an unsealed node
                Next step: chancery seal unseal --socket /data/admin.sock"#]],
        );
    }
}
