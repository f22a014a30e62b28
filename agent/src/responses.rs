//! Matches a process against the entries and builds its Workload API responses. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ca::{Bundle, Identity, Pattern, Selector};
use crypto::hash::Sha256;
use proto::workload as wire;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};
use types::limits::IDENTITIES_PER_PROCESS_MAX;

use crate::svid::Svid;
use crate::upstream::{Registration, Snapshot, UpstreamError, Workload};
use crate::view::{SvidStatus, View};

/// The retry delay suggested to a workload in an `Unavailable` status.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Builds the messages of one streaming RPC.
pub(crate) trait ResponseBuilder: Send + 'static {
    /// The message type of the stream.
    type Message: Send + 'static;
    /// Whether the messages contain X.509-SVIDs, which the cluster must sign first.
    const NEEDS_CERTIFICATES: bool;

    /// Builds a message with the full state for a process. `matched` is never empty.
    ///
    /// # Errors
    /// Returns the status with which to close the stream.
    fn build(
        &self,
        matched: &[MatchedEntry<'_>],
        view: &View,
        snapshot: &Snapshot,
    ) -> Result<BuildResult<Self::Message>, Status>;
}

/// The result of [`ResponseBuilder::build`].
pub(crate) enum BuildResult<M> {
    /// An SVID is still being issued.
    Pending,
    /// The message, and a digest for detecting changes.
    Ready { message: M, digest: [u8; 32] },
}

/// Builds `FetchX509SVID` responses.
pub(crate) struct X509SvidBuilder;

/// Builds `FetchX509Bundles` responses.
pub(crate) struct X509BundlesBuilder;

/// Builds `FetchJWTBundles` responses.
pub(crate) struct JwtBundlesBuilder;

/// An entry that matches a process, and the resulting identity.
#[derive(Debug)]
pub(crate) struct MatchedEntry<'a> {
    pub(crate) entry: &'a Registration,
    pub(crate) workload: Workload,
    pub(crate) identity: Identity,
}

/// Returns the entries that match `selectors`, oldest first. Entries beyond the per-process limit are dropped newest
/// first, so adding an entry never takes an identity from a running workload.
///
/// # Errors
/// Returns `PermissionDenied` if no entry matches.
pub(crate) fn match_entries<'a>(
    snapshot: &'a Snapshot,
    selectors: &BTreeSet<Selector>,
) -> Result<Vec<MatchedEntry<'a>>, Status> {
    let mut matched: Vec<_> =
        snapshot.candidates(selectors).filter_map(|entry| match_entry(snapshot, entry, selectors)).collect();
    if matched.is_empty() {
        return Err(Status::permission_denied("no identity issued"));
    }
    for dropped in matched.drain(IDENTITIES_PER_PROCESS_MAX.min(matched.len())..) {
        tracing::warn!(entry = %dropped.entry.name, "ignoring an entry because the process matches too many; use narrower selectors");
    }
    Ok(matched)
}

fn match_entry<'a>(
    snapshot: &Snapshot,
    entry: &'a Registration,
    selectors: &BTreeSet<Selector>,
) -> Option<MatchedEntry<'a>> {
    let values = Pattern::match_all(&entry.spec.selectors, selectors)?;
    match entry.spec.identity(&values) {
        Ok(identity) if snapshot.trust_policy().revocations.is_quarantined(&identity.spiffe_id) => None,
        Ok(identity) => {
            Some(MatchedEntry { entry, workload: Workload { entry: Arc::clone(&entry.name), values }, identity })
        }
        Err(refusal) => {
            tracing::warn!(entry = %entry.name, reason = refusal.message, "the entry matches a process but does not yield a valid identity for it");
            None
        }
    }
}

/// Returns the bundles of the trust domains that the matched entries federate with, sorted by name.
pub(crate) fn federated_bundles<'a>(matched: &[MatchedEntry<'_>], snapshot: &'a Snapshot) -> Vec<&'a Bundle> {
    let trust_domains: BTreeSet<_> =
        matched.iter().flat_map(|entry_match| &entry_match.entry.spec.federates_with).collect();
    trust_domains.into_iter().filter_map(|trust_domain| snapshot.trust_policy().federated.get(trust_domain)).collect()
}

/// Returns the federated X.509 roots, keyed by the SPIFFE ID of the trust domain (Workload API §5.2.1). Trust domains
/// without a usable root are omitted.
fn federated_roots(matched: &[MatchedEntry<'_>], snapshot: &Snapshot) -> BTreeMap<String, Vec<u8>> {
    let roots = federated_bundles(matched, snapshot)
        .into_iter()
        .map(|bundle| (bundle.trust_domain.id().to_string(), bundle.roots_der()));
    roots.filter(|(_, roots)| !roots.is_empty()).collect()
}

impl ResponseBuilder for X509SvidBuilder {
    type Message = wire::X509svidResponse;
    const NEEDS_CERTIFICATES: bool = true;

    fn build(
        &self,
        matched: &[MatchedEntry<'_>],
        view: &View,
        snapshot: &Snapshot,
    ) -> Result<BuildResult<Self::Message>, Status> {
        let bundle = snapshot.bundle().roots_der();
        let federated_bundles = federated_roots(matched, snapshot);
        let mut digest = MessageDigest::new();
        digest.add_field(&bundle);
        digest.add_map(&federated_bundles);
        let mut hints = BTreeSet::new();
        let mut svids = Vec::new();
        let mut failure = None;
        for entry_match in matched {
            match view.svid_status(&entry_match.workload) {
                SvidStatus::Pending => return Ok(BuildResult::Pending),
                SvidStatus::Failed(error) => failure = Some(error),
                SvidStatus::Ready(svid) | SvidStatus::Replacing(svid) => {
                    // Non-empty hints must be unique (Workload API §5.2.1), so only the oldest entry keeps a duplicate.
                    let hint = &entry_match.entry.spec.hint;
                    let hint = if hints.insert(hint) { hint.clone() } else { String::new() };
                    let svid = x509_svid(svid, &bundle, hint);
                    digest.add_field(&svid.x509_svid);
                    digest.add_field(svid.hint.as_bytes());
                    svids.push(svid);
                }
            }
        }
        match failure {
            Some(error) if svids.is_empty() => Err(upstream_status(error)),
            // If only some entries failed, return the SVIDs of the others.
            _ => {
                let message = wire::X509svidResponse { svids, crl: Vec::new(), federated_bundles };
                Ok(BuildResult::Ready { message, digest: digest.finish() })
            }
        }
    }
}

impl ResponseBuilder for X509BundlesBuilder {
    type Message = wire::X509BundlesResponse;
    const NEEDS_CERTIFICATES: bool = false;

    fn build(
        &self,
        matched: &[MatchedEntry<'_>],
        _view: &View,
        snapshot: &Snapshot,
    ) -> Result<BuildResult<Self::Message>, Status> {
        let local = snapshot.bundle();
        let mut bundles = federated_roots(matched, snapshot);
        bundles.insert(local.trust_domain.id().to_string(), local.roots_der());
        let mut digest = MessageDigest::new();
        digest.add_map(&bundles);
        let message = wire::X509BundlesResponse { crl: Vec::new(), bundles };
        Ok(BuildResult::Ready { message, digest: digest.finish() })
    }
}

impl ResponseBuilder for JwtBundlesBuilder {
    type Message = wire::JwtBundlesResponse;
    const NEEDS_CERTIFICATES: bool = false;

    fn build(
        &self,
        matched: &[MatchedEntry<'_>],
        _view: &View,
        snapshot: &Snapshot,
    ) -> Result<BuildResult<Self::Message>, Status> {
        let all_bundles = std::iter::once(snapshot.bundle()).chain(federated_bundles(matched, snapshot));
        let bundles = all_bundles
            .map(|bundle| (bundle.trust_domain.id().to_string(), bundle.jwt_jwks_json().into_bytes()))
            .collect();
        let mut digest = MessageDigest::new();
        digest.add_map(&bundles);
        let message = wire::JwtBundlesResponse { bundles };
        Ok(BuildResult::Ready { message, digest: digest.finish() })
    }
}

fn x509_svid(svid: &Svid, bundle: &[u8], hint: String) -> wire::X509svid {
    wire::X509svid {
        spiffe_id: svid.identity().spiffe_id.to_string(),
        x509_svid: svid.chain_der(),
        // The message needs a plaintext copy of the key, which goes only to the workload that owns it.
        x509_svid_key: svid.key().expose().to_vec(),
        bundle: bundle.to_vec(),
        hint,
    }
}

pub(crate) fn upstream_status(error: &UpstreamError) -> Status {
    match error {
        UpstreamError::Refused(_) => Status::permission_denied(format!("no identity issued: {error}")),
        UpstreamError::Unavailable(_) | UpstreamError::InvalidResponse(_) => retry_later(error.to_string()),
    }
}

/// Returns an `Unavailable` status with a retry delay.
pub(crate) fn retry_later(message: impl Into<String>) -> Status {
    Status::with_error_details(Code::Unavailable, message, ErrorDetails::with_retry_info(Some(RETRY_DELAY)))
}

/// A hash of a message, used to detect changes. Private keys need not be hashed, because the certificate contains the
/// public key.
pub(crate) struct MessageDigest(Sha256);

impl MessageDigest {
    pub(crate) fn new() -> Self {
        Self(Sha256::new())
    }

    /// Adds a length-prefixed field, so that field boundaries are unambiguous.
    fn add_field(&mut self, bytes: &[u8]) {
        self.0.update(&u64::try_from(bytes.len()).unwrap_or(u64::MAX).to_be_bytes());
        self.0.update(bytes);
    }

    /// Adds every key and value of the map.
    pub(crate) fn add_map(&mut self, map: &BTreeMap<String, Vec<u8>>) {
        for (name, content) in map {
            self.add_field(name.as_bytes());
            self.add_field(content);
        }
    }

    pub(crate) fn finish(self) -> [u8; 32] {
        self.0.finish()
    }
}
