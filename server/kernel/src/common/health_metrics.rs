//! The Prometheus metrics of a node's health: its process, disk, backups, place in the cluster, and expiry times.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use types::Time;

use super::clock;

/// The gauges that most alerts use. Most of them are set on each scrape.
#[derive(Debug, Default)]
#[expect(missing_docs, reason = "`register` has the help texts")]
pub struct HealthMetrics {
    pub ready: Gauge,
    pub damaged: Gauge,
    pub cloned_nodes: Gauge,
    time: Gauge,
    pub restore_quarantined: Gauge,
    pub resident_bytes: Gauge,
    pub tenant_memory_bytes: Gauge,
    pub tenant_memory_limit_bytes: Gauge,
    pub disk_available_bytes: Gauge,
    pub disk_size_bytes: Gauge,
    pub backup_interval: Gauge,
    last_backup: Gauge,
    pub recovery_unfinished: Gauge,
    pub external_sync_stopped: Gauge,
    pub has_leader: Gauge,
    pub term: Gauge,
    pub voters: Gauge,
    pub replication_lag: Gauge,
    pub spans_exported: Counter,
    pub spans_dropped: Counter,
    pub failing_fetches: Family<[(&'static str, &'static str); 1], Gauge>,
    pub disk_hung: Family<[(&'static str, &'static str); 1], Gauge>,
    expiries: Family<[(&'static str, String); 2], Gauge>,
    /// The expiry of each operator-supplied certificate that is in use, by setting.
    pub supplied_certificates: Mutex<BTreeMap<&'static str, Time>>,
}

/// When something expires.
#[derive(PartialEq, Eq, Debug)]
pub struct Expiry {
    /// The `kind` label, such as `api_root`.
    pub kind: &'static str,
    /// Tells apart the things of one kind. Empty if there is only one.
    pub name: String,
    /// The expiry time.
    pub at: Time,
}

impl HealthMetrics {
    /// Creates the metrics and adds them to `registry`.
    pub fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        let started: Gauge = Gauge::default();
        started.set(unix_seconds(clock::wall()));
        for (name, help, gauge) in [
            ("start_timestamp_seconds", "When the process started", &started),
            ("ready", "1 while /readyz succeeds", &metrics.ready),
            ("damaged", "1 while damaged files keep the node from unsealing", &metrics.damaged),
            ("cloned_nodes", "Other nodes whose identity two processes claim", &metrics.cloned_nodes),
            ("time_seconds", "The Unix time that this node uses", &metrics.time),
            ("restore_quarantined", "Namespaces and identity providers in quarantine", &metrics.restore_quarantined),
            ("resident_memory_bytes", "Resident memory of the process", &metrics.resident_bytes),
            ("tenant_memory_bytes", "Estimated memory of keys, entries and subjects", &metrics.tenant_memory_bytes),
            ("tenant_memory_limit_bytes", "The cluster's limit on that memory", &metrics.tenant_memory_limit_bytes),
            ("disk_available_bytes", "Free space for the data directory", &metrics.disk_available_bytes),
            ("disk_size_bytes", "Size of the data directory's file system", &metrics.disk_size_bytes),
            ("backup_interval_seconds", "Interval between scheduled backups; 0 if none", &metrics.backup_interval),
            ("backup_last_success_timestamp_seconds", "When the newest backup was written", &metrics.last_backup),
            ("recovery_unfinished", "1 until a compromise recovery is finished", &metrics.recovery_unfinished),
            ("external_sync_stopped", "1 while the sync with SPIRE is overdue", &metrics.external_sync_stopped),
            ("raft_has_leader", "1 while this node has a leader with a quorum", &metrics.has_leader),
            ("raft_term", "The Raft term, which increases with each election", &metrics.term),
            ("raft_voters", "Voters in the cluster", &metrics.voters),
            ("raft_replication_lag_entries", "On the leader, the lag of the slowest node", &metrics.replication_lag),
        ] {
            registry.register(name, help, Gauge::clone(gauge));
        }
        let build = Family::<[(&'static str, &'static str); 1], Gauge>::default();
        build.get_or_create(&[("version", env!("CARGO_PKG_VERSION"))]).set(1);
        registry.register("build_info", "Always 1, with the program's version", build);
        registry.register("trace_spans_exported", "Spans that the receiver accepted", metrics.spans_exported.clone());
        registry.register("trace_spans_dropped", "Spans that were not delivered", metrics.spans_dropped.clone());
        let help = "Federated bundles and JWK sets whose last fetch failed, by kind";
        registry.register("failing_fetches", help, metrics.failing_fetches.clone());
        registry.register("disk_hung", "1 while writes to a disk do not finish", metrics.disk_hung.clone());
        let help = "When a certificate or credential expires, by kind and name";
        registry.register("expiry_timestamp_seconds", help, metrics.expiries.clone());
        metrics
    }

    /// Sets the time that this node uses.
    pub fn set_time(&self, now: Time) {
        self.time.set(unix_seconds(now));
    }

    /// Sets the time of the newest backup in the destination.
    pub fn set_last_backup(&self, at: Option<Time>) {
        self.last_backup.set(at.map_or(0, unix_seconds));
    }

    /// Replaces all expiry times. Of those with the same labels, the earliest counts.
    pub fn set_expiries(&self, mut expiries: Vec<Expiry>) {
        expiries.sort_by_key(|expiry| std::cmp::Reverse(expiry.at));
        self.expiries.clear();
        for Expiry { kind, name, at } in expiries {
            self.expiries.get_or_create(&[("kind", kind.to_owned()), ("name", name)]).set(unix_seconds(at));
        }
    }
}

fn unix_seconds(at: Time) -> i64 {
    i64::try_from(at.as_unix_seconds()).unwrap_or(i64::MAX)
}
