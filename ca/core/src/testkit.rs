//! Shared test helpers: a small CA at a fixed time, which can also forge the invalid certificates that the issuing code
//! cannot produce.

use std::ops::Range;

use crypto::sign::P256Signer;
use rcgen::{
    CertificateParams, CustomExtension, DistinguishedName, DnType, DnValue, ExtendedKeyUsagePurpose, IsCa, KeyIdMethod,
    KeyUsagePurpose, SanType,
};
use time::OffsetDateTime;
use types::{Millis, Moment, NamespaceName, NodeId, Revision, SpiffeId, Time, TrustDomain};

use crate::der::encode_tlv;
use crate::keys::RcgenKey;
use crate::limits::{SVID_BACKDATE, SVID_TTL_DEFAULT};
use crate::parsed::ParsedCertificate;
use crate::{
    Authority, Bundle, DnsName, Entry, EntrySpec, Identity, IssuedCertificate, Issuer, NamespaceGrant, Parent,
    RequestedKey, Selector, Serial, Step, SvidSigningRequest, Template, TemplateValues, certificate_request,
    generate_authority,
};

/// 2026-11-22T14:33:20Z.
pub(crate) const NOW: Time = Time(1_795_358_000_000);
/// The first moment of a cluster that starts at [`NOW`].
pub(crate) const START: Moment = Moment::start(NOW);

/// A trust domain with one active authority and one namespace, `pay`.
pub(crate) struct TestCa {
    pub(crate) trust_domain: TrustDomain,
    pub(crate) namespace: NamespaceName,
    pub(crate) suffixes: Vec<DnsName>,
    pub(crate) signer: P256Signer,
    pub(crate) jwt_signer: P256Signer,
    pub(crate) authority: Authority,
}

impl TestCa {
    pub(crate) fn new(trust_domain: &str) -> Self {
        let trust_domain = TrustDomain::parse(trust_domain).expect("valid trust domain");
        let signer = P256Signer::generate();
        let jwt_signer = P256Signer::generate();
        let certificate =
            generate_authority(NodeId(1), &trust_domain, &signer, serial(), NOW).expect("certificate is created");
        let mut authority =
            Authority::generated(NodeId(1), certificate.into_der(), jwt_signer.public_point(), &trust_domain, NOW)
                .expect("valid authority");
        authority.advance(Step::Publish, START, 1).expect("publishes");
        authority.advance(Step::Activate, START, 1).expect("activates");
        let namespace = NamespaceName::parse("pay").expect("valid namespace");
        Self { trust_domain, namespace, suffixes: vec![dns("pay.example")], signer, jwt_signer, authority }
    }

    pub(crate) fn grant(&self) -> NamespaceGrant<'_> {
        let Self { trust_domain, namespace, suffixes, .. } = self;
        NamespaceGrant { trust_domain, namespace, path_prefixes: &[], dns_suffixes: suffixes }
    }

    pub(crate) fn id(&self) -> SpiffeId {
        self.trust_domain.workload("/ns/pay/api").expect("valid SPIFFE ID")
    }

    pub(crate) fn entry(&self, dns_names: &[&str], svid_ttl: Millis) -> Entry {
        let spec = EntrySpec::new(&self.id(), Parent::AnyAgent, [Selector::UnixUid(1000).into()]);
        let dns_names = dns_names.iter().map(|name| Template::parse(name).expect("valid template")).collect();
        let spec = EntrySpec { svid_ttl, dns_names, ..spec };
        Entry::new(spec, self.grant(), START, Revision(1)).expect("valid entry")
    }

    pub(crate) fn issuer(&self, now: Time) -> Issuer<&P256Signer> {
        Issuer::new(&self.authority, &self.signer, now).expect("authority can sign")
    }

    pub(crate) fn issue(&self, workload: &P256Signer) -> IssuedCertificate {
        let identity = &sole_identity(&self.entry(&[], SVID_TTL_DEFAULT));
        let key = &requested_key(workload);
        let request =
            SvidSigningRequest { identity, agent: None, grant: self.grant(), key, serial: serial(), now: NOW };
        self.issuer(NOW).issue_svid(&request).expect("SVID is issued")
    }

    pub(crate) fn parsed_root(&self) -> ParsedCertificate {
        ParsedCertificate::parse(&self.authority.certificate).expect("reads")
    }

    pub(crate) fn bundle(&self) -> Bundle {
        Bundle::from_authorities(self.trust_domain.clone(), 7, [&self.authority])
    }

    /// Signs a valid SVID for the workload's key after applying `modify` to its parameters. The lint is bypassed.
    pub(crate) fn forge(&self, workload: &P256Signer, modify: impl FnOnce(&mut CertificateParams)) -> Vec<u8> {
        let key = RcgenKey::new(&self.signer);
        let mut issuer = CertificateParams::default();
        issuer.distinguished_name = authority_name(&key.key_identifier());
        issuer.key_identifier_method = KeyIdMethod::PreSpecified(key.key_identifier());
        let mut params = self.svid_params(workload);
        modify(&mut params);
        let issuer = rcgen::Issuer::new(issuer, key);
        params.signed_by(&RcgenKey::new(workload), &issuer).expect("encodes").der().to_vec()
    }

    fn svid_params(&self, workload: &P256Signer) -> CertificateParams {
        let mut params = leaf_params(NOW.before(SVID_BACKDATE)..NOW.after(SVID_TTL_DEFAULT));
        params.key_identifier_method = KeyIdMethod::PreSpecified(RcgenKey::new(workload).key_identifier());
        params.use_authority_key_identifier_extension = true;
        params.subject_alt_names.push(uri(&self.id().to_string()));
        params
    }
}

/// Returns the `rcgen` parameters of a TLS leaf. Tests use `rcgen` as an independent encoder.
pub(crate) fn leaf_params(validity: Range<Time>) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.serial_number = Some(serial().as_bytes().to_vec().into());
    params.distinguished_name = DistinguishedName::new();
    params.not_before = x509_time(validity.start);
    params.not_after = x509_time(validity.end);
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.key_identifier_method = KeyIdMethod::PreSpecified(Vec::new());
    params
}

/// Returns the subject of an authority of node 1.
pub(crate) fn authority_name(key_identifier: &[u8]) -> DistinguishedName {
    let key_id: String = key_identifier.iter().map(|byte| format!("{byte:02x}")).collect();
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, "Chancery");
    name.push(DnType::CommonName, "node-1 authority");
    name.push(DnType::CustomDnType(vec![2, 5, 4, 5]), DnValue::PrintableString(key_id.try_into().expect("printable")));
    name
}

pub(crate) fn x509_time(time: Time) -> OffsetDateTime {
    OffsetDateTime::UNIX_EPOCH + std::time::Duration::from_secs(time.as_unix_seconds())
}

/// Returns the only identity of an entry without variables.
pub(crate) fn sole_identity(entry: &Entry) -> Identity {
    entry.identity(&TemplateValues::default()).expect("entry has no variables")
}

pub(crate) fn dns(name: &str) -> DnsName {
    DnsName::parse(name).expect("valid DNS name")
}

pub(crate) fn uri(text: &str) -> SanType {
    SanType::URI(text.to_owned().try_into().expect("ASCII"))
}

pub(crate) fn serial() -> Serial {
    Serial::from_random(crypto::entropy::array())
}

pub(crate) fn requested_key(workload: &P256Signer) -> RequestedKey {
    RequestedKey::from_csr(&certificate_request(workload).expect("encodes")).expect("valid CSR")
}

/// Builds an extension with a criticality that `rcgen` would not use.
pub(crate) fn extension(id: u64, critical: bool, content: &[u8]) -> CustomExtension {
    let mut extension = CustomExtension::from_oid_content(&[2, 5, 29, id], content.to_vec());
    extension.set_criticality(critical);
    extension
}

/// Encodes URIs as DER subject alternative names (RFC 5280 §4.2.1.6).
pub(crate) fn uris_der(uris: &[&str]) -> Vec<u8> {
    let names: Vec<u8> = uris.iter().flat_map(|uri| encode_tlv(0x86, uri.as_bytes())).collect();
    encode_tlv(0x30, &names)
}
