//! What the tests of this crate share: a host with a certificate that somebody else's authority has signed.

use std::net::Ipv4Addr;

use ca::{Authority, DnsName, Issuer, NodeOrder, Serial, Step};
use crypto::sign::P256Signer;
use types::{Millis, NodeId, TrustDomain};

use crate::clock;

/// A host, as its platform vouches for it.
pub(crate) struct Host {
    /// The certificate of the authority, DER.
    pub(crate) root: Vec<u8>,
    /// Its own, DER; for both sides of a connection.
    pub(crate) certificate: Vec<u8>,
    pub(crate) key: P256Signer,
}

impl Host {
    /// One that goes by that name and by 127.0.0.1, under an authority of its own.
    pub(crate) fn named(name: &str) -> Self {
        let (signer, key, now) = (P256Signer::generate(), P256Signer::generate(), clock::now());
        let trust_domain = TrustDomain::parse("platform").expect("a name");
        let serial = || Serial::from_random(crypto::entropy::array());
        let root = ca::generate_authority(NodeId(1), &trust_domain, &signer, serial(), now).expect("an authority");
        let (root, point) = (root.into_der(), P256Signer::generate().public_point());
        let mut authority = Authority::generated(NodeId(1), root.clone(), point, &trust_domain, now).expect("lints");
        authority.advance(Step::Publish, now, 1).expect("published");
        authority.advance(Step::Activate, now, 1).expect("active");
        let order = NodeOrder {
            node: NodeId(1),
            key: &ca::RequestedKey::from_csr(&ca::certificate_request(&key).expect("a CSR")).expect("is valid"),
            dns_names: &[DnsName::parse(name).expect("a name")],
            addresses: &[Ipv4Addr::LOCALHOST.into()],
            spiffe_id: None,
            ttl: Millis::from_hours(1),
            serial: serial(),
            now,
        };
        let issued = Issuer::new(&authority, &signer, now).expect("may sign").node(&order).expect("signs");
        Self { root, certificate: issued.certificate.into_der(), key }
    }
}
