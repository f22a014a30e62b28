//! Builds the messages of the Workload API's streaming calls. Performs no I/O.

use std::collections::BTreeMap;

use proto::workload as wire;
use tonic::Status;

use crate::endpoints::matching::{MatchedEntry, federated_bundles, with_unique_hints};
use crate::endpoints::response_builder::{BuildResult, MessageDigest, ResponseBuilder};
use crate::endpoints::status::upstream_status;
use crate::manager::svid::Svid;
use crate::manager::view::{SvidStatus, View};
use crate::upstream::Snapshot;

/// Builds `FetchX509SVID` responses.
pub(crate) struct X509SvidBuilder;

/// Builds `FetchX509Bundles` responses.
pub(crate) struct X509BundlesBuilder;

/// Builds `FetchJWTBundles` responses.
pub(crate) struct JwtBundlesBuilder;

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
        let mut svids = Vec::new();
        let mut failure = None;
        for (entry_match, hint) in with_unique_hints(matched) {
            match view.deliverable(&entry_match.workload) {
                SvidStatus::Pending => return Ok(BuildResult::Pending),
                SvidStatus::Failed(error) => failure = Some(error),
                SvidStatus::Ready(svid) | SvidStatus::Replacing(svid) => {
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
        x509_svid: svid.chain().concat(),
        // The message needs a plaintext copy of the key, which goes only to the workload that owns it.
        x509_svid_key: svid.key().expose().to_vec(),
        bundle: bundle.to_vec(),
        hint,
    }
}
