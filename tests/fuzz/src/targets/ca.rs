//! Fuzz targets for untrusted DER and JSON: certificate requests, certificates, JWT-SVIDs and bundles.

use std::sync::OnceLock;

use ::ca::pki::{IssuerKey, IssuerKeyType, Subject};
use ::ca::{
    Authority, Bundle, Bundles, DnsName, Entry, EntrySpec, Issuer, JwtKey, NamespaceGrant, Parent, Pattern,
    RequestedKey, Selector, Serial, Step, SvidSigningRequest, TemplateValues, certificate_request, generate_authority,
    self_signed, verify_peer,
};
use ::types::{Millis, Moment, NamespaceName, NodeId, Revision, Time, TrustDomain};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::{test_signer, text, text_seeds};
use crate::Target;

/// A PKCS#10 certificate request from a workload's agent.
pub(super) const REQUEST: Target =
    Target::new("ca-request", request, || vec![certificate_request(&test_signer()).unwrap()]).tokens(DER_TOKENS);

/// One or more concatenated node, authority or agent certificates.
pub(super) const CERTIFICATE: Target = Target::new("ca-certificate", certificate, || {
    let cert = self_signed(&test_signer(), "operators/root", Time(60_000), Time(120_000)).unwrap();
    vec![cert.clone(), ca_fixture().authority.certificate.clone(), [cert.clone(), cert].concat()]
})
.tokens(DER_TOKENS);

/// An X509-SVID chain presented by a peer. Chain verification is the only check that the peer must pass.
pub(super) const PEER: Target =
    Target::new("ca-peer", peer, || vec![ca_fixture().svid.clone(), ca_fixture().authority.certificate.clone()])
        .tokens(DER_TOKENS);

/// The SPIFFE bundle of a federated trust domain.
pub(super) const BUNDLE: Target = Target::new("ca-bundle", bundle, || {
    vec![ca_fixture().bundle.to_json().unwrap().into_bytes(), br#"{"keys":[]}"#.to_vec(), br#"{"keys":[{"kty":"EC","use":"x509-svid","x5c":[""]}],"spiffe_sequence":18446744073709551615,"spiffe_refresh_hint":18446744073709551615}"#.to_vec()]
})
.tokens(&[b"\"spiffe_refresh_hint\":", b"\"spiffe_sequence\":", b"\"x5c\":[", b"\"use\":\"x509-svid\"", b"\"kty\":\"EC\"", b"[[[[", b"{\"a\":"]);

/// The bundle of another issuer in our trust domain, which also has our authorities.
pub(super) const EXTERNAL_BUNDLE: Target = Target::new("ca-external-bundle", external_bundle, || {
    let key = IssuerKey::from_pkcs8(IssuerKeyType::EcdsaP256, test_signer().to_pkcs8().expose()).unwrap();
    let subject = Subject::parse("CN=Other").unwrap();
    let serial = Serial::from_random([3; 32]);
    let roots = key.self_signed(&subject, 0, serial, Millis::from_days(365), NOW).unwrap().certificates().to_vec();
    let jwt_keys = vec![JwtKey::from_spki("other", key.spki_der()).unwrap()];
    let own = Bundle { roots: ca_fixture().bundle.roots.clone(), ..jwt_bundle() };
    let document = own.with_external(&Bundle { roots, jwt_keys, ..jwt_bundle() }).to_json().unwrap();
    Bundle::parse_external(&jwt_bundle().trust_domain, &document).expect("seed should be accepted");
    vec![document.into_bytes()]
})
.tokens(&[b"\"x5c\":[", b"\"use\":\"x509-svid\"", b"\"use\":\"jwt-svid\"", b"\"kid\":", b"\"kty\":\"RSA\"", b"P-384"]);

/// A JWT-SVID presented by a caller.
pub(super) const JWT: Target = Target::new("ca-jwt", jwt, || {
    let claims = r#"{"sub":"spiffe://example.org/ns/pay/api","aud":["db"],"exp":1795358300}"#;
    let header = format!(r#"{{"alg":"ES256","kid":"{}","typ":"JWT"}}"#, jwt_bundle().jwt_keys[0].key_id);
    let signed = [header.as_str(), claims].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    let signature = URL_SAFE_NO_PAD.encode(::crypto::jws::sign_es256(&test_signer(), signed.as_bytes()));
    vec![format!("{signed}.{signature}").into_bytes(), b"e30.e30.".to_vec()]
})
.tokens(&[b".", b"eyJ", b"e30", b"ImFsZyI6", b"==", b"bm9uZQ"]);

/// DNS names, selectors and paths of registration entries.
pub(super) const TEXT: Target = Target::new("ca-text", registration, || {
    text_seeds(&[
        "pay.example",
        "*.pay.example",
        "unix:uid:1000",
        "unix:path:/usr/bin/api",
        "unix:sha256:00",
        "/ns/pay/api",
        "/ns/pay/{a}",
        "unix:path:/srv/{a}/run",
        "xn--bcher-kva.example",
    ])
})
.tokens(&[b"unix:uid:", b"unix:gid:", b"unix:path:", b"unix:sha256:", b"*.", b".", b"-", b"xn--", b"/ns/pay/", b"{a}"])
.bytes_max(600);

pub(super) const DER_TOKENS: &[&[u8]] = &[
    b"\x30\x82",
    b"\x30\x80",
    b"\x02\x01",
    b"\x03\x02\x05\xa0",
    b"\x06\x03\x55\x1d\x11",
    b"\xa3\x82",
    b"\x86\x10spiffe://a/ns/b",
    b"\x01\x01\xff",
    b"\x04\x00",
];

pub(super) struct CaFixture {
    bundle: Bundle,
    pub(super) authority: Authority,
    pub(super) svid: Vec<u8>,
}

pub(super) const NOW: Time = Time(1_795_358_000_000);

/// Returns a placeholder JWT public key that has no known private key.
fn jwt_point() -> Vec<u8> {
    [&[4_u8][..], &[7; 64]].concat()
}

/// Returns a shared authority, its bundle and one SVID that it issued.
pub(super) fn ca_fixture() -> &'static CaFixture {
    static FIXTURE: OnceLock<CaFixture> = OnceLock::new();
    FIXTURE.get_or_init(|| {
        let domain = TrustDomain::parse("example.org").unwrap();
        let namespace = NamespaceName::parse("pay").unwrap();
        let key = test_signer();
        let serial = |byte| Serial::from_random([byte; 32]);
        let certificate = generate_authority(NodeId(1), &domain, &key, serial(1), NOW).unwrap().into_der();
        let mut authority = Authority::generated(NodeId(1), certificate, jwt_point(), &domain, NOW).unwrap();
        authority.advance(Step::Publish, Moment::start(NOW), 1).unwrap();
        authority.advance(Step::Activate, Moment::start(NOW), 1).unwrap();
        let grant =
            NamespaceGrant { trust_domain: &domain, namespace: &namespace, path_prefixes: &[], dns_suffixes: &[] };
        let id = domain.workload("/ns/pay/api").unwrap();
        let spec = EntrySpec::new(&id, Parent::AnyAgent, [Selector::UnixUid(1000).into()]);
        let entry = Entry::new(spec, grant, Moment::start(NOW), Revision(1)).unwrap();
        let requested = RequestedKey::from_csr(&certificate_request(&key).unwrap()).unwrap();
        let identity = entry.identity(&TemplateValues::default()).unwrap();
        let order = SvidSigningRequest {
            identity: &identity,
            agent: None,
            grant,
            key: &requested,
            serial: serial(2),
            now: NOW,
        };
        let svid = Issuer::new(&authority, &key, NOW).unwrap().issue_svid(&order).unwrap().certificate.der().to_vec();
        CaFixture { bundle: Bundle::from_authorities(domain, 7, [&authority]), authority, svid }
    })
}

fn request(input: &[u8]) {
    let Ok(key) = RequestedKey::from_csr(input) else { return };
    let spki = key.spki_der();
    assert!(input.windows(spki.len()).any(|part| part == spki), "parsed key is not in the request");
    assert!(RequestedKey::from_csr(&[input, &[0]].concat()).is_err(), "accepted trailing data");
}

fn certificate(input: &[u8]) {
    let spki_hash = ::ca::spki_hash_of_cert(input);
    if let Ok(split) = ::ca::keys::split_certificates(input) {
        let joined: Vec<u8> = split.iter().flat_map(|(der, _)| der.clone()).collect();
        assert_eq!(joined, input, "split certificates differ from the input");
        assert_eq!(spki_hash.is_ok(), split.len() == 1);
    }
    let domain = TrustDomain::parse("example.org").unwrap();
    if let Ok(facts) = ::ca::lint::check_authority(input, &domain) {
        assert_eq!(spki_hash.ok(), Some(facts.key));
        // Authority certificates are self-signed and the fuzzer cannot forge signatures, so only the fixture can pass.
        assert_eq!(facts.key, ca_fixture().authority.key, "accepted a forged authority certificate");
    }
    if let Ok(authority) = Authority::generated(NodeId(1), input.to_vec(), jwt_point(), &domain, NOW) {
        assert_eq!(authority.certificate, input);
    }
}

fn peer(input: &[u8]) {
    let bundles = Bundles::new([ca_fixture().bundle.clone()]);
    let (leaf, rest) = ::ca::keys::split_certificates(input)
        .ok()
        .filter(|certs| !certs.is_empty())
        .map_or((input, &[][..]), |certs| input.split_at(certs[0].0.len()));
    let chain = [leaf.to_vec().into(), rest.to_vec().into()];
    let chain = if rest.is_empty() { &chain[..1] } else { &chain[..] };
    if let Ok(id) = verify_peer(chain, &bundles, NOW) {
        assert_eq!(id.to_string(), "spiffe://example.org/ns/pay/api", "accepted a forged X509-SVID");
        assert!(verify_peer(chain, &bundles, Time(0)).is_err() && verify_peer(chain, &bundles, Time::NEVER).is_err());
        assert!(verify_peer(chain, &Bundles::new([]), NOW).is_err());
    }
}

/// Returns a bundle whose only JWT key is the test key that signs the seeds.
pub(super) fn jwt_bundle() -> Bundle {
    let mut bundle = Bundle::from_authorities(TrustDomain::parse("example.org").unwrap(), 7, []);
    bundle.jwt_keys = vec![JwtKey::from_point(test_signer().public_point())];
    bundle
}

fn jwt(input: &[u8]) {
    let Some(text) = text(input) else { return };
    let keys = jwt_bundle();
    if let Ok(svid) = ::ca::jwt::verify(text, "db", &[&keys], NOW) {
        assert_eq!(svid.spiffe_id.to_string(), "spiffe://example.org/ns/pay/api", "accepted a forged JWT-SVID");
        for (audience, bundles, now) in [("api", &[&keys][..], NOW), ("db", &[], NOW), ("db", &[&keys], Time::NEVER)] {
            assert!(::ca::jwt::verify(text, audience, bundles, now).is_err());
        }
    }
}

fn bundle(input: &[u8]) {
    let Some(text) = text(input) else { return };
    let domain = TrustDomain::parse("example.org").unwrap();
    let Ok(bundle) = Bundle::from_json(domain.clone(), text) else { return };
    let _ = Bundles::new([bundle.clone()]);
    assert_eq!(bundle.trust_domain, domain);
    // An encodable bundle must round-trip with the same roots in the same order.
    if let Ok(json) = bundle.to_json() {
        let reparsed = Bundle::from_json(domain, &json).unwrap();
        assert_eq!((reparsed.roots, reparsed.sequence), (bundle.roots, bundle.sequence));
    }
}

fn external_bundle(input: &[u8]) {
    let own = jwt_bundle();
    let Some(Ok(bundle)) = text(input).map(|text| Bundle::parse_external(&own.trust_domain, text)) else { return };
    assert!(!bundle.roots.is_empty() && !bundle.roots.contains(&ca_fixture().authority.certificate));
    assert!(!bundle.jwt_keys.contains(&own.jwt_keys[0]), "our JWT key came back");
    assert_eq!(bundle.authority_names().len(), bundle.roots.len() + bundle.jwt_keys.len(), "a name is ambiguous");
    // The state stores the encoded form.
    assert_eq!(Bundle::parse_external(&own.trust_domain, &bundle.to_json().unwrap()), Ok(bundle));
}

fn registration(input: &[u8]) {
    let Some(text) = text(input) else { return };
    if let Ok(name) = DnsName::parse(text) {
        assert_eq!(DnsName::parse(&name.to_string()).as_ref(), Ok(&name));
    }
    if let Ok(selector) = Selector::parse(text) {
        assert_eq!(Selector::parse(&selector.to_string()).as_ref(), Ok(&selector));
    }
    if let Ok(pattern) = Pattern::parse(text) {
        assert_eq!(Pattern::parse(&pattern.to_string()).as_ref(), Ok(&pattern));
    }
    let domain = TrustDomain::parse("example.org").unwrap();
    let namespace = NamespaceName::parse("pay").unwrap();
    let list = [text.to_owned()];
    let grant = NamespaceGrant { trust_domain: &domain, namespace: &namespace, path_prefixes: &[], dns_suffixes: &[] };
    for (selector, values) in [("unix:uid:1", vec![]), ("unix:path:/{a}", vec![("a".to_owned(), "x.y".to_owned())])] {
        let spec = EntrySpec::parse(&domain, text, Parent::AnyAgent, &[selector.to_owned()], &[]);
        let Ok(entry) = spec.and_then(|spec| Entry::new(spec, grant, Moment::start(NOW), Revision(1))) else {
            continue;
        };
        // Invariant 13: the SPIFFE ID stays in the registration entry's namespace, whatever values the template
        // variables have.
        if let Ok(identity) = entry.identity(&TemplateValues::new(values.into_iter().collect()).unwrap()) {
            assert!(identity.spiffe_id.is_under_namespace_path(&namespace));
        }
    }
    let _ = EntrySpec::parse(&domain, "/ns/pay/api", Parent::AnyAgent, &list, &list);
}
