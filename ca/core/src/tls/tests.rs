//! Tests real in-memory rustls handshakes in which both sides present SVIDs.

use crypto::sign::P256Signer;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};

use super::*;
use crate::testkit::{NOW, TestCa};

#[derive(Debug)]
struct FixedClock(Time);

impl TimeProvider for FixedClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(std::time::Duration::from_secs(self.0.as_unix_seconds())))
    }
}

type Identity = Arc<SingleCertAndKey>;

fn identity(test_ca: &TestCa) -> Identity {
    let key = P256Signer::generate();
    unchecked_identity(test_ca.issue(&key).certificate.into_der(), &key)
}

/// Pairs a certificate with a key without checking that they match.
fn unchecked_identity(certificate: Vec<u8>, key: &P256Signer) -> Identity {
    let pkcs8 = PrivatePkcs8KeyDer::from(key.to_pkcs8().expose().to_vec());
    let key =
        crypto::tls::provider().key_provider.load_private_key(PrivateKeyDer::from(pkcs8)).expect("valid private key");
    Arc::new(SingleCertAndKey::from(CertifiedKey::new(vec![certificate.into()], key)))
}

fn bundles(test_ca: &TestCa) -> Arc<Bundles> {
    Arc::new(test_ca.bundle().into())
}

/// Performs a handshake and returns the client's SPIFFE ID, or the error of the side that rejected its peer.
fn handshake(
    client: Identity,
    server: Identity,
    client_side_verifier: Arc<SpiffeVerifier>,
    server_side_verifier: Arc<SpiffeVerifier>,
    now: Time,
) -> Result<SpiffeId, rustls::Error> {
    let config = ClientConfig::builder_with_details(crypto::tls::provider(), Arc::new(FixedClock(now)))
        .with_safe_default_protocol_versions()
        .expect("versions")
        .dangerous()
        .with_custom_certificate_verifier(client_side_verifier)
        .with_client_cert_resolver(client);
    let name = ServerName::try_from("not-looked-at.example").expect("valid server name");
    let mut client = ClientConnection::new(Arc::new(config), name).expect("client is created");
    let config = ServerConfig::builder_with_details(crypto::tls::provider(), Arc::new(FixedClock(now)))
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_client_cert_verifier(server_side_verifier.clone())
        .with_cert_resolver(server);
    let mut server = ServerConnection::new(Arc::new(config)).expect("server is created");
    while client.is_handshaking() || server.is_handshaking() {
        let mut wire = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut wire).expect("memory");
        }
        server.read_tls(&mut wire.as_slice()).expect("memory");
        server.process_new_packets()?;
        wire.clear();
        while server.wants_write() {
            server.write_tls(&mut wire).expect("memory");
        }
        client.read_tls(&mut wire.as_slice()).expect("memory");
        client.process_new_packets()?;
    }
    server_side_verifier.verify(server.peer_certificates().expect("client presented a chain"), now)
}

#[test]
fn handshake_succeeds_within_trust_domain() {
    let test_ca = TestCa::new("example.org");
    let verifier = SpiffeVerifier::new(bundles(&test_ca), AcceptedPeers::Ids([test_ca.id()].into()));
    let id = handshake(identity(&test_ca), identity(&test_ca), Arc::clone(&verifier), verifier, NOW);
    assert_eq!(id, Ok(test_ca.id()));
}

#[test]
fn either_side_rejects_unaccepted_peer() {
    let test_ca = TestCa::new("example.org");
    let any = || SpiffeVerifier::new(bundles(&test_ca), AcceptedPeers::Any);
    let other = test_ca.trust_domain.workload("/ns/pay/other").expect("valid SPIFFE ID");
    let only_other = || SpiffeVerifier::new(bundles(&test_ca), AcceptedPeers::Ids([other.clone()].into()));
    let refused = Err(CertificateError::ApplicationVerificationFailure.into());
    assert_eq!(handshake(identity(&test_ca), identity(&test_ca), only_other(), any(), NOW), refused);
    assert_eq!(handshake(identity(&test_ca), identity(&test_ca), any(), only_other(), NOW), refused);
}

#[test]
fn either_side_rejects_foreign_or_expired_peer() {
    let test_ca = TestCa::new("example.org");
    let foreign = TestCa::new("foreign.org");
    let any = || SpiffeVerifier::new(bundles(&test_ca), AcceptedPeers::Any);
    let unknown = Err(CertificateError::UnknownIssuer.into());
    assert_eq!(handshake(identity(&foreign), identity(&test_ca), any(), any(), NOW), unknown);
    assert_eq!(handshake(identity(&test_ca), identity(&foreign), any(), any(), NOW), unknown);
    let late = NOW.after(crate::limits::SVID_TTL_DEFAULT).after(types::Millis(1_000));
    let expired = Err(CertificateError::Expired.into());
    assert_eq!(handshake(identity(&test_ca), identity(&test_ca), any(), any(), late), expired);
}

#[test]
fn certificate_without_its_key_is_rejected() {
    let test_ca = TestCa::new("example.org");
    let any = || SpiffeVerifier::new(bundles(&test_ca), AcceptedPeers::Any);
    let stolen = || test_ca.issue(&P256Signer::generate()).certificate.into_der();
    let thief = || unchecked_identity(stolen(), &P256Signer::generate());
    let refused = Err(CertificateError::BadSignature.into());
    assert_eq!(handshake(thief(), identity(&test_ca), any(), any(), NOW), refused);
    assert_eq!(handshake(identity(&test_ca), thief(), any(), any(), NOW), refused);
}
