//! Converts the cluster's protobuf messages to the agent's types.
//!
//! A registration entry that cannot be parsed, for example because it uses a selector from a later Chancery version, is
//! skipped with a warning. Ignoring only the selector would make the entry match too many processes.
//!
//! A revocation that cannot be parsed does not fail the snapshot, because that would also block every later revocation.
//! Instead, the agent stops validating and reusing the JWT-SVIDs of that revocation's namespace. It serves the
//! X.509-SVIDs that it already has until their renewal, which the cluster can refuse.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ca::federation::parse_bundle;
use ca::{
    Bundle, EntrySpec, JwtKey, Parent, Pattern, Revocation, RevocationSet, RevocationTarget, Selector, Serial, Template,
};
use prost_types::Timestamp;
use proto::ca::v1::{self as wire, IssueJwtSvidResponse, IssueX509SvidResponse, WatchResponse};
use types::{Labels, MeshMode, Millis, NamespaceName, Refusal, Time, TrustDomain};

use crate::common::clock::ClusterClock;
use crate::limits::{BUNDLE_REFRESH_HINT, SVID_TTL_DEFAULT};
use crate::upstream::{IssuedCertificate, IssuedJwt, Registration, Snapshot, Trust, TrustPolicy, UpstreamError};

/// Assembles snapshots from the messages of a watch stream.
#[derive(Default)]
pub(crate) struct SnapshotBuilder {
    entries: BTreeMap<String, Arc<Registration>>,
    local_trust: Option<Arc<Trust>>,
    trust_policy: Arc<TrustPolicy>,
    /// The part of a replacement trust policy that has been received so far.
    pending_trust_policy: Option<PendingTrustPolicy>,
    /// Selectors that apply to every process on this host.
    node_selectors: BTreeSet<Selector>,
    /// Whether more messages of the current snapshot will follow.
    is_partial: bool,
    clock: Arc<ClusterClock>,
}

#[derive(Default)]
struct PendingTrustPolicy {
    revocations: Vec<Revocation>,
    unparsed_revocations: Vec<Option<NamespaceName>>,
    federated: BTreeMap<TrustDomain, Bundle>,
    path_prefixes: BTreeMap<String, NamespaceName>,
}

impl SnapshotBuilder {
    /// Applies a message, and returns the snapshot if the message completes one.
    ///
    /// # Errors
    /// Fails if the bundle is missing or invalid, because nothing can be served without it. Also fails if the
    /// cluster's time has jumped back, which only a new stream can tell from a delay.
    pub(crate) fn apply(&mut self, message: WatchResponse) -> Result<Option<Snapshot>, UpstreamError> {
        if let Some(time) = message.current_time.and_then(|time| to_time(time.seconds, time.nanos))
            && !self.clock.follow(time)
        {
            return Err(UpstreamError::Unavailable(format!("its time has jumped back to {time}")));
        }
        let revision = message.revision;
        let current_time = message.current_time;
        let time_only = WatchResponse { revision, current_time, incremental: true, ..WatchResponse::default() };
        if !self.is_partial && message == time_only {
            return Ok(None);
        }
        if !self.is_partial && !message.incremental {
            self.entries.clear();
        }
        self.is_partial = message.has_more;
        for name in &message.removed_entries {
            self.entries.remove(name);
        }
        for entry in message.entries {
            let name = entry.name.clone();
            match parse_entry(entry) {
                Ok(entry) => drop(self.entries.insert(name, Arc::new(entry))),
                Err(reason) => {
                    tracing::warn!(entry = %name, %reason, "skipping an entry that cannot be parsed");
                    self.entries.remove(&name);
                }
            }
        }
        if message.trust_replaced {
            let pending = self.pending_trust_policy.get_or_insert_default();
            for revocation in message.revocations {
                match parse_revocation(revocation) {
                    Ok(revocation) => pending.revocations.push(revocation),
                    Err(namespace) => pending.unparsed_revocations.push(namespace),
                }
            }
            for (prefix, namespace) in message.path_prefixes {
                match NamespaceName::parse(&namespace) {
                    Ok(namespace) => drop(pending.path_prefixes.insert(prefix, namespace)),
                    Err(_) => pending.unparsed_revocations.push(None),
                }
            }
            pending.federated.extend(message.federated_bundles.into_iter().filter_map(parse_federated_bundle));
        }
        if let Some(bundle) = message.bundle {
            self.local_trust = Some(Arc::new(parse_local_trust(bundle)?));
        }
        if self.is_partial {
            return Ok(None);
        }
        if let Some(PendingTrustPolicy { revocations, unparsed_revocations, federated, path_prefixes }) =
            self.pending_trust_policy.take()
        {
            let revocations = RevocationSet::from_iter(revocations).with_path_prefixes(path_prefixes.into());
            self.trust_policy = Arc::new(TrustPolicy { revocations, unparsed_revocations, federated });
        }
        if !message.incremental {
            self.node_selectors.clear();
        }
        self.node_selectors.extend(message.node_selectors.iter().filter_map(|text| Selector::parse(text).ok()));
        let local_trust = self.local_trust.clone().ok_or_else(|| invalid_response("the snapshot has no bundle"))?;
        let snapshot = Snapshot::new(self.entries.values().cloned().collect(), local_trust).with_shared(message.shared);
        let snapshot = snapshot.with_node_selectors(self.node_selectors.clone()).with_clock(Arc::clone(&self.clock));
        Ok(Some(snapshot.with_trust_policy(Arc::clone(&self.trust_policy))))
    }
}

/// Parses a revocation. On failure, returns its namespace if that can be parsed.
fn parse_revocation(message: wire::Revocation) -> Result<Revocation, Option<NamespaceName>> {
    let target = match message.serial.as_str() {
        "" => RevocationTarget::parse(&message.spiffe_id).ok(),
        serial => Serial::from_hex(serial).map(RevocationTarget::Serial),
    };
    let namespace = message.parent.strip_prefix("namespaces/").and_then(|name| NamespaceName::parse(name).ok());
    let max_sequence = (!message.quarantined).then_some(message.sequence);
    match (namespace, target) {
        (Some(namespace), Some(target)) => Ok(Revocation { namespace, target, max_sequence }),
        (namespace, _) => {
            tracing::error!(
                parent = message.parent,
                spiffe_id = message.spiffe_id,
                serial = message.serial,
                "cannot parse a revocation, so JWT-SVIDs of its namespace cannot be validated; upgrade this agent"
            );
            Err(namespace)
        }
    }
}

/// Parses a federated bundle. An invalid bundle is skipped, so its trust domain is not trusted.
fn parse_federated_bundle(message: wire::FederatedBundle) -> Option<(TrustDomain, Bundle)> {
    let trust_domain = TrustDomain::parse(&message.trust_domain).ok()?;
    let bundle = parse_bundle(&trust_domain, &message.document);
    let bundle = bundle.inspect_err(
        |reason| tracing::warn!(%trust_domain, %reason, "skipping a federated bundle that cannot be parsed"),
    );
    Some((trust_domain, bundle.ok()?))
}

/// Converts an X.509-SVID response.
///
/// # Errors
/// Fails if the expiry time is missing or invalid.
pub(crate) fn parse_x509_response(response: IssueX509SvidResponse) -> Result<IssuedCertificate, UpstreamError> {
    Ok(IssuedCertificate { chain: response.chain, expires: parse_expiry(response.expire_time)? })
}

/// Converts a certificate from a profile, and leaves out its root.
///
/// # Errors
/// Fails if the expiry time is missing or invalid.
pub(crate) fn parse_certificate(mut response: wire::Certificate) -> Result<IssuedCertificate, UpstreamError> {
    response.chain.pop();
    response.chain.insert(0, response.certificate);
    Ok(IssuedCertificate { chain: response.chain, expires: parse_expiry(response.expire_time)? })
}

/// Converts a JWT-SVID response.
///
/// # Errors
/// Fails if the expiry time is missing or invalid.
pub(crate) fn parse_jwt_response(response: IssueJwtSvidResponse) -> Result<IssuedJwt, UpstreamError> {
    Ok(IssuedJwt { token: response.token, expires: parse_expiry(response.expire_time)? })
}

fn parse_expiry(expire_time: Option<Timestamp>) -> Result<Time, UpstreamError> {
    let timestamp = expire_time.ok_or_else(|| invalid_response("the SVID has no expiry time"))?;
    to_time(timestamp.seconds, timestamp.nanos).ok_or_else(|| invalid_response("the SVID's expiry time is before 1970"))
}

pub(super) fn invalid_response(reason: &str) -> UpstreamError {
    UpstreamError::InvalidResponse(reason.to_owned())
}

fn parse_local_trust(message: wire::Bundle) -> Result<Trust, UpstreamError> {
    let trust_domain = TrustDomain::parse(&message.trust_domain)
        .map_err(|reason| invalid_response(&format!("the bundle has an invalid trust domain: {reason}")))?;
    let refresh_hint = message.refresh_hint.and_then(|hint| to_millis(hint.seconds, hint.nanos));
    let bundle = |roots, points: Vec<Vec<u8>>| Bundle {
        trust_domain: trust_domain.clone(),
        sequence: message.sequence,
        refresh_hint: refresh_hint.unwrap_or(BUNDLE_REFRESH_HINT),
        roots,
        jwt_keys: points.into_iter().map(JwtKey::from_point).collect(),
    };
    let tainted = bundle(message.tainted_x509_authorities, message.tainted_jwt_authorities);
    let trust = Trust::new(bundle(message.x509_authorities, message.jwt_authorities), tainted);
    let trust = trust.with_lasting_root(Some(message.lasting_root).filter(|root| !root.is_empty()));
    if message.external_document.is_empty() {
        return Ok(trust);
    }
    let external = Bundle::from_json(trust_domain, &message.external_document);
    Ok(trust.with_external(external.map_err(|error| invalid_response(&format!("external authorities: {error}")))?))
}

fn parse_entry(entry: wire::Entry) -> Result<Registration, Refusal> {
    let from_timestamp = |timestamp: Timestamp| to_time(timestamp.seconds, timestamp.nanos);
    let ttl = entry.svid_ttl.and_then(|ttl| to_millis(ttl.seconds, ttl.nanos));
    let mesh = match wire::MeshMode::try_from(entry.mesh) {
        Ok(wire::MeshMode::Unspecified) => None,
        Ok(wire::MeshMode::Monitor) => Some(MeshMode::Monitor),
        Ok(wire::MeshMode::EnforceExtendedPaths) => Some(MeshMode::EnforceExtendedPaths),
        // A mode from a later Chancery version must not weaken enforcement.
        Ok(wire::MeshMode::Enforce) | Err(_) => Some(MeshMode::Enforce),
    };
    let spec = EntrySpec {
        mesh,
        spiffe_id: Template::parse(&entry.spiffe_id)?,
        // The cluster sends only registration entries that this agent may serve, so the entry's parent agent is
        // irrelevant here.
        parent: Parent::AnyAgent,
        selectors: entry.selectors.iter().map(|text| Pattern::parse(text)).collect::<Result<_, _>>()?,
        svid_ttl: ttl.unwrap_or(SVID_TTL_DEFAULT),
        jwt_svid_ttl: entry.jwt_svid_ttl.and_then(|ttl| to_millis(ttl.seconds, ttl.nanos)),
        dns_names: entry.dns_names.iter().map(|name| Template::parse(name)).collect::<Result<_, _>>()?,
        hint: entry.hint,
        expires: entry.expire_time.and_then(from_timestamp),
        labels: Labels::default(),
        federates_with: entry
            .federates_with
            .iter()
            .filter_map(|trust_domain| TrustDomain::parse(trust_domain).ok())
            .collect(),
    };
    let created = entry.create_time.and_then(from_timestamp).unwrap_or(Time::EPOCH);
    Ok(Registration { name: entry.name.into(), created, spec })
}

fn to_time(seconds: i64, nanos: i32) -> Option<Time> {
    to_millis(seconds, nanos).map(|millis| Time(millis.0))
}

pub(super) fn to_millis(seconds: i64, nanos: i32) -> Option<Millis> {
    let seconds = u64::try_from(seconds).ok()?;
    let nanos = u64::try_from(nanos).ok()?;
    Some(Millis(seconds.saturating_mul(1_000).saturating_add(nanos / 1_000_000)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(selector: &str) -> wire::Entry {
        wire::Entry {
            name: format!("namespaces/default/entries/{}", selector.len()),
            spiffe_id: "spiffe://td/ns/default/x".to_owned(),
            selectors: vec!["unix:uid:1".to_owned(), selector.to_owned()],
            ..wire::Entry::default()
        }
    }

    fn full_snapshot(entries: Vec<wire::Entry>) -> WatchResponse {
        let bundle = wire::Bundle { trust_domain: "td".to_owned(), sequence: 7, ..wire::Bundle::default() };
        WatchResponse { entries, bundle: Some(bundle), ..WatchResponse::default() }
    }

    /// Applies `message` and returns the entry names if it completes a snapshot.
    fn names(builder: &mut SnapshotBuilder, message: WatchResponse) -> Option<Vec<String>> {
        let state = builder.apply(message).expect("the message should be valid")?;
        assert_eq!(state.bundle().sequence, 7);
        let names =
            state.registrations().iter().map(|entry| entry.name.rsplit('/').next().unwrap_or_default().to_owned());
        Some(names.collect())
    }

    #[test]
    fn skips_entry_with_unknown_selector() {
        let mut builder = SnapshotBuilder::default();
        let state = full_snapshot(vec![entry("unix:gid:1"), entry("selinux:type:x")]);
        assert_eq!(names(&mut builder, state), Some(vec!["10".to_owned()]));
        // A valid entry is removed when an update makes it unparsable.
        let changed = wire::Entry { selectors: vec!["selinux:type:x".to_owned()], ..entry("unix:gid:1") };
        let change = WatchResponse { entries: vec![changed], incremental: true, ..WatchResponse::default() };
        assert_eq!(names(&mut builder, change), Some(Vec::new()));
    }

    #[test]
    fn assembles_partial_snapshots_and_applies_deltas() {
        let mut builder = SnapshotBuilder::default();
        let first = WatchResponse { entries: vec![entry("unix:gid:1")], has_more: true, ..WatchResponse::default() };
        assert_eq!(names(&mut builder, first.clone()), None);
        let both = Some(vec!["10".to_owned(), "11".to_owned()]);
        assert_eq!(names(&mut builder, full_snapshot(vec![entry("unix:gid:22")])), both);
        let name = |entry: wire::Entry| entry.name;
        let removal = WatchResponse {
            removed_entries: vec![name(entry("unix:gid:1"))],
            incremental: true,
            ..WatchResponse::default()
        };
        assert_eq!(names(&mut builder, removal), Some(vec!["11".to_owned()]));
        // Entries that are absent from a full snapshot are removed.
        assert_eq!(names(&mut builder, full_snapshot(vec![entry("unix:gid:333")])), Some(vec!["12".to_owned()]));
    }

    #[test]
    fn full_snapshot_replaces_the_node_selectors() {
        let mut builder = SnapshotBuilder::default();
        for (incremental, sent, expected) in [
            (false, &["node:zone:a", "agent:group:web"][..], &["agent:group:web", "node:zone:a"][..]),
            (true, &[], &["agent:group:web", "node:zone:a"]),
            (false, &["node:zone:b"], &["node:zone:b"]),
        ] {
            let node_selectors = sent.iter().map(|text| (*text).to_owned()).collect();
            let message = WatchResponse { incremental, node_selectors, ..full_snapshot(Vec::new()) };
            let snapshot = builder.apply(message).expect("valid message").expect("complete snapshot");
            assert_eq!(snapshot.node_selectors().iter().map(ToString::to_string).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn time_alone_is_no_snapshot_and_a_jump_back_ends_the_stream() {
        let mut builder = SnapshotBuilder::default();
        let time = |seconds| Some(Timestamp { seconds, nanos: 0 });
        let first = WatchResponse { current_time: time(9_000), ..full_snapshot(Vec::new()) };
        let snapshot = builder.apply(first).expect("valid message").expect("complete snapshot");
        let update = |seconds| WatchResponse { current_time: time(seconds), incremental: true, ..Default::default() };
        assert_eq!(names(&mut builder, update(9_020)), None);
        assert!(builder.apply(update(1_000)).is_err());
        assert!((9_020..12_000).contains(&snapshot.clock().now().cluster.as_unix_seconds()));
    }

    #[test]
    fn rejects_snapshot_without_valid_bundle() {
        assert!(SnapshotBuilder::default().apply(WatchResponse::default()).is_err());
        let invalid = wire::Bundle { trust_domain: "UPPER/x".to_owned(), ..wire::Bundle::default() };
        let state = WatchResponse { bundle: Some(invalid), ..WatchResponse::default() };
        assert!(SnapshotBuilder::default().apply(state).is_err());
    }

    #[test]
    fn converts_timestamps_to_milliseconds() {
        assert_eq!(to_time(1, 500_000_000), Some(Time(1_500)));
        assert_eq!(to_time(-1, 0), None);
        assert_eq!(to_time(0, -1), None);
    }

    #[test]
    fn records_namespace_of_unparsable_revocation() {
        let mut builder = SnapshotBuilder::default();
        for (parent, expected) in
            [(Some("namespaces/pay"), [true, false]), (Some("tenants/pay"), [true, true]), (None, [false, false])]
        {
            let revocation = |parent: &str| wire::Revocation {
                parent: parent.to_owned(),
                serial: "v2:1".to_owned(),
                ..wire::Revocation::default()
            };
            let revocations = parent.map(revocation).into_iter().collect();
            let message = WatchResponse { trust_replaced: true, revocations, ..full_snapshot(Vec::new()) };
            let snapshot = builder.apply(message).expect("valid message").expect("complete snapshot");
            let is_affected =
                |id| snapshot.trust_policy().has_unparsed_revocation(&types::SpiffeId::parse(id).expect("valid ID"));
            assert_eq!(["spiffe://td/ns/pay/api", "spiffe://td/ns/web/api"].map(is_affected), expected, "{parent:?}");
        }
    }
}
