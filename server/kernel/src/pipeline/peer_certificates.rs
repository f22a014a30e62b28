//! The client certificate chain of a connection, with a cached verification result.
//!
//! Path building costs several times as much as an Encrypt call. Its result depends only on the chain, the roots and
//! the current second, so it is cached until one of them changes. Revocation status is not cached: `authn` checks it on
//! every call.

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;

use audit::Text;
use ca::{Bundle, Bundles, Serial};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use state::{State, TokenOrigin};
use types::{AgentName, SpiffeId, SpkiHash, Time};

use super::bearer::BearerCache;

/// A certificate chain, leaf first. Empty if the client presented none.
#[derive(Debug, Default)]
pub struct PeerCertificates {
    chain: Vec<CertificateDer<'static>>,
    cached: Mutex<Option<(CacheKey, Option<VerifiedSvid>)>>,
    /// The names of the leaf's key and of the leaf in audit records, formatted once per connection.
    key_credential: OnceLock<Text>,
    svid_credential: OnceLock<Text>,
    expired_svid: OnceLock<Option<VerifiedSvid>>,
    leaf_hash: OnceLock<Option<[u8; 32]>>,
    /// Whether the audit record of an allowed call has that hash.
    pub(super) is_leaf_recorded: AtomicBool,
    /// The bearer credential that was last sent over the same connection.
    pub(super) bearer_cache: BearerCache,
}

/// The identity in a leaf certificate that chains to a root in our bundle.
#[derive(Clone, Debug)]
pub struct VerifiedSvid {
    pub(crate) id: SpiffeId,
    pub(crate) serial: Option<Serial>,
    /// The agent that delivered the SVID.
    pub agent: Option<AgentName>,
    /// Whether an external authority issued it. It then has neither a serial number nor an agent.
    pub(crate) is_external: bool,
}

/// The inputs that a cached verification result depends on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct CacheKey {
    bundle_sequence: u64,
    unix_seconds: u64,
}

impl PeerCertificates {
    /// Stores a chain, leaf first. It is verified on first use.
    pub fn new(chain: impl IntoIterator<Item = CertificateDer<'static>>) -> Self {
        Self { chain: chain.into_iter().collect(), ..Self::default() }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.chain.is_empty()
    }

    /// Returns the chain in DER form, for forwarding to another node.
    pub(crate) fn to_der(&self) -> Vec<Vec<u8>> {
        self.chain.iter().map(|certificate| certificate.to_vec()).collect()
    }

    /// Returns the SHA-256 of the leaf.
    pub(super) fn leaf_hash(&self) -> Option<[u8; 32]> {
        *self.leaf_hash.get_or_init(|| self.chain.first().map(|leaf| crypto::hash::sha256(leaf)))
    }

    /// Returns the name of the leaf's key in audit records. `spki` must be the hash of that key.
    pub(crate) fn key_credential(&self, spki: SpkiHash) -> Text {
        self.key_credential.get_or_init(|| Text::sanitize(&format!("key:{:.16}", spki.to_hex()))).clone()
    }

    /// Returns the name of the leaf in audit records. `serial` must be its serial number.
    pub(crate) fn svid_credential(&self, serial: Serial) -> Text {
        self.svid_credential.get_or_init(|| Text::sanitize(&format!("svid:{}", serial.to_hex()))).clone()
    }

    /// Returns the `credential` field of audit records for an X.509-SVID from an external authority.
    pub(crate) fn external_credential(&self) -> Text {
        let hash = || hex::encode(self.chain.first().and_then(|leaf| ca::keys::content_hash(leaf)).unwrap_or_default());
        self.svid_credential.get_or_init(|| Text::sanitize(&format!("external-svid:{:.32}", hash()))).clone()
    }

    /// Verifies the chain at `now` and returns its SVID. `bundle_sequence` identifies our own `roots` and the `external`
    /// ones, which are called only on a cache miss.
    pub fn svid(
        &self,
        now: Time,
        bundle_sequence: u64,
        roots: impl FnOnce() -> Bundles,
        external: impl FnOnce() -> Option<Bundle>,
    ) -> Option<VerifiedSvid> {
        let cache_key = CacheKey { bundle_sequence, unix_seconds: now.as_unix_seconds() };
        let cached = || self.cached.lock();
        if let Some((_, svid)) = cached().as_ref().filter(|(cached_key, _)| *cached_key == cache_key) {
            return svid.clone();
        }
        let svid = ca::verify_peer(&self.chain, &roots(), now).ok().map(|id| self.with_serial(id));
        let svid = svid.or_else(|| {
            let (id, _) = external()?.verify_external_x509(&self.chain, now)?;
            Some(VerifiedSvid { id, serial: None, agent: None, is_external: true })
        });
        *cached() = Some((cache_key, svid.clone()));
        svid
    }

    /// Returns the SVID if it has expired but is otherwise valid. The first result is kept, so call this only after
    /// [`Self::svid`] has failed.
    pub(crate) fn expired_svid(&self, now: Time, roots: impl FnOnce() -> Bundles) -> Option<VerifiedSvid> {
        let identify = || ca::identify_expired_peer(&self.chain, &roots(), now).map(|id| self.with_serial(id));
        self.expired_svid.get_or_init(identify).clone()
    }

    /// Returns the SVID as the origin of an access token, and when it expires. This is slow: it finds the authority by
    /// verifying the chain against each one.
    pub(super) fn svid_origin(&self, state: &State, now: Time) -> Option<(TokenOrigin, Time)> {
        let leaf = self.chain.first()?;
        let trust_domain = state.trust_domain()?;
        let signer = state.authorities().find(|authority| {
            let roots = Bundles::new([Bundle::from_authorities(trust_domain.clone(), 0, [*authority])]);
            ca::verify_peer(&self.chain, &roots, now).is_ok()
        })?;
        let origin = TokenOrigin::Svid { serial: Serial::from_certificate(leaf), authority: signer.key };
        Some((origin, ca::keys::validity(leaf).ok()?.end))
    }

    fn with_serial(&self, id: SpiffeId) -> VerifiedSvid {
        let leaf = self.chain.first();
        let serial = leaf.and_then(|leaf| Serial::from_certificate(leaf));
        VerifiedSvid { id, serial, agent: leaf.and_then(|leaf| ca::delivering_agent(leaf)), is_external: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verification_is_cached_per_second_and_bundle() {
        let certificates = PeerCertificates::default();
        let is_verified = |(millis, sequence)| {
            let mut verified = false;
            let roots = || {
                verified = true;
                Bundles::new(None)
            };
            certificates.svid(Time(millis), sequence, roots, || None);
            verified
        };
        let calls = [(1_000, 7), (1_999, 7), (2_000, 7), (2_000, 8), (2_000, 7), (1_999, 7)];
        assert_eq!(calls.map(is_verified), [true, false, true, true, true, true]);
    }
}
