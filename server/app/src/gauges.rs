//! Samples a node's health and every expiry time for a scrape of `/metrics` (docs/reference/metrics.md).
//!
//! The values come from the state and the file system, not from events, so they are correct right after a restart.

use std::time::Instant;

use cluster_service::clones::CloneDetector;
use kernel::common::health_metrics::Expiry;
use kernel::common::metrics::{Metrics, set_gauge};
use kernel::node::Node;
use kernel::node::authority::active_authority;
use kernel::node::disks::Disk;
use kernel::node::unsealed::{StateView, UnsealedNode};
use state::{ExpiryKind, State};
use types::{Moment, NodeId};

use crate::features::FEATURES;

/// Updates all gauges and renders the metrics. Blocks. The caller must not run two scrapes at once, because one would
/// render gauges that the other is replacing.
///
/// # Errors
/// Does not fail in practice, because writing to a string cannot fail.
pub(crate) fn scrape(node: &Node) -> Result<String, std::fmt::Error> {
    let unsealed = node.unsealed().ok();
    for feature in FEATURES {
        feature.sample_metrics(node, unsealed.as_deref());
    }
    node.metrics.sealed.set(i64::from(unsealed.is_none()));
    let health = &node.metrics.health;
    health.ready.set(i64::from(node.check_ready().is_ok()));
    health.damaged.set(i64::from(node.is_damaged()));
    health.set_time(node.now());
    let clones = unsealed.as_ref().map(|unsealed| unsealed.local::<CloneDetector>().clones(Instant::now()));
    set_gauge(&health.cloned_nodes, clones.map_or(0, |clones| clones.len() as u64));
    set_gauge(&health.resident_bytes, resident_bytes().unwrap_or(0));
    let backup = &node.config.backup;
    set_gauge(&health.backup_interval, backup.destination().map_or(0, |_| backup.interval.as_secs()));
    // A file system that cannot be read counts as full.
    let disk = rustix::fs::statvfs(node.data_dir.path()).ok();
    set_gauge(&health.disk_available_bytes, disk.as_ref().map_or(0, |fs| fs.f_bavail.saturating_mul(fs.f_frsize)));
    set_gauge(&health.disk_size_bytes, disk.as_ref().map_or(0, |fs| fs.f_blocks.saturating_mul(fs.f_frsize)));

    let mut expiries = Vec::new();
    for (setting, at) in health.supplied_certificates.lock().iter() {
        expiries.push(Expiry { kind: ExpiryKind::SuppliedCertificate.as_str(), name: (*setting).to_owned(), at: *at });
    }
    for disk in Disk::ALL {
        let is_hung = unsealed.as_ref().is_some_and(|unsealed| unsealed.hung_disks.contains(disk));
        health.disk_hung.get_or_create(&[("disk", disk.label())]).set(i64::from(is_hung));
    }
    health.failing_fetches.clear();
    if let Some(unsealed) = unsealed {
        let state = unsealed.state();
        sample_cluster(&node.metrics, &unsealed, &state);
        expiries.extend(node.certificates.expiries());
        expiries.extend(state_expiries(&state, unsealed.node, state.now()));
    } else {
        let leader = &node.metrics.leader;
        let lease = &node.metrics.lease;
        for gauge in [leader, lease, &health.has_leader, &health.replication_lag, &health.external_sync_stopped] {
            gauge.set(0);
        }
    }
    health.set_expiries(expiries);
    node.metrics.render()
}

fn sample_cluster(metrics: &Metrics, unsealed: &UnsealedNode, state: &StateView) {
    let health = &metrics.health;
    let status = unsealed.raft.status();
    let leader = unsealed.active_leader();
    metrics.leader.set(i64::from(unsealed.is_leader() && leader.is_some()));
    set_gauge(&metrics.applied, status.applied.unwrap_or(0));
    metrics.lease.set(i64::from(unsealed.check_serving().is_ok()));
    set_gauge(&metrics.audit_records, unsealed.audit_head().size);
    metrics.audit_sync_deferred.set(i64::from(state.defers_audit_sync()));
    let comparisons = state.hash_comparisons();
    let matching = comparisons.values().filter(|result| **result == state::Comparison::Equal).count();
    set_gauge(&metrics.state_hash_matching, matching as u64);
    set_gauge(&metrics.state_hash_mismatched, (comparisons.len() - matching) as u64);
    health.has_leader.set(i64::from(leader.is_some()));
    set_gauge(&health.term, status.term);
    set_gauge(&health.voters, status.members.voters.len() as u64);
    set_gauge(&health.replication_lag, status.lag.values().flatten().copied().max().unwrap_or(0));
    set_gauge(&health.tenant_memory_bytes, state.total_memory());
    health.tenant_memory_limit_bytes.set(i64::from(state.limits().memory_mib) << 20);
    let (namespaces, providers) = state.quarantine_counts();
    set_gauge(&health.restore_quarantined, (namespaces + providers) as u64);
    health.recovery_unfinished.set(i64::from(state.unfinished_recovery().is_some()));
    health.external_sync_stopped.set(i64::from(state.external_sync_warning(state.now()).is_some()));
    for (kind, count) in [
        ("federation", state.federations().filter(|(_, row)| row.fetch_error.is_some()).count()),
        ("identity_provider", state.identity_providers().filter(|(_, row)| row.fetch_error.is_some()).count()),
        ("attestor", state.attestors().filter(|(_, row)| row.fetch_error.is_some()).count()),
    ] {
        set_gauge(&health.failing_fetches.get_or_create(&[("kind", kind)]), count as u64);
    }
}

/// Returns the expiry times in the state. The metrics port has no authentication, so the labels name no person, host
/// or workload.
fn state_expiries(state: &State, node: NodeId, now: Moment) -> impl Iterator<Item = Expiry> {
    let items = state.expiries(now).into_iter().map(|item| {
        let has_name = !matches!(
            item.kind,
            ExpiryKind::Operator
                | ExpiryKind::Agent
                | ExpiryKind::SecretId
                | ExpiryKind::FixedToken
                | ExpiryKind::KmipCertificate
        );
        Expiry { kind: item.kind.as_str(), name: if has_name { item.name } else { String::new() }, at: item.at }
    });
    let authority = active_authority(state, node).ok().map(|authority| authority.not_after);
    items.chain(authority.map(|at| Expiry { kind: "ca", name: String::new(), at }))
}

fn resident_bytes() -> Option<u64> {
    let pages: u64 = std::fs::read_to_string("/proc/self/statm").ok()?.split(' ').nth(1)?.parse().ok()?;
    Some(pages.saturating_mul(rustix::param::page_size() as u64))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ca_service::metrics::pki::{PkiMetrics, PkiSample};
    use kernel::common::locals::Locals;
    use kernel::common::metrics::Metrics;
    use kernel::node::App as _;
    use security_service::detection::status::sample_names;

    use crate::app::Chancery;

    /// Returns the name of every metric, without `chancery_` and `_total`.
    fn metric_names() -> BTreeSet<String> {
        let locals = Locals::default();
        let metrics = Metrics::new(|registry| Chancery.register_metrics(&locals, registry));
        let sample = PkiSample { certificates: [("valid", 0); 3], expiring: 0, lasting_root: Some((0, 0)) };
        locals.get::<PkiMetrics>().set_sample(Some(sample));
        let text = metrics.render().unwrap();
        let rendered = text.lines().filter_map(|line| line.strip_prefix("# TYPE chancery_")?.split(' ').next());
        let mut names: BTreeSet<String> = rendered.map(str::to_owned).collect();
        names.extend(sample_names().into_iter().map(str::to_owned));
        // A family without samples is not rendered, and a registry lists its contents only in its debug output.
        for descriptor in format!("{metrics:?}").split("Descriptor { name: \"").skip(1) {
            let (name, rest) = descriptor.split_once('"').unwrap();
            let has_unit = rest.split_once(", unit: ").unwrap().1.starts_with("Some(Seconds)");
            names.insert(format!("{name}{}", if has_unit { "_seconds" } else { "" }));
        }
        names
    }

    #[test]
    fn reference_lists_every_metric() {
        let page = include_str!("../../../docs/reference/metrics.md");
        let section = page.split("\n## ").find(|section| section.starts_with("Node\n")).unwrap();
        let listed = section.lines().filter_map(|line| line.strip_prefix("| `chancery_")?.split('`').next());
        let listed: BTreeSet<String> = listed.map(|name| name.trim_end_matches("_total").to_owned()).collect();
        let exported = metric_names();
        let different: Vec<_> = listed.symmetric_difference(&exported).collect();
        assert!(different.is_empty(), "add these to docs/reference/metrics.md, or remove them: {different:?}");
    }
}
