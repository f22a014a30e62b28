//! Tests the verifiers with real handshakes over loopback sockets.

use std::sync::Arc;

use crypto::sign::P256Signer;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use types::Time;

use super::*;
use crate::Address;

const NOW: Time = Time(1_795_358_000_000);

fn identity(name: &str) -> Identity {
    Identity::self_signed(&P256Signer::generate(), name, NOW).expect("create identity")
}

/// The outcome on each side: the client key that the server saw, and the client's failure, if any.
struct HandshakeOutcome {
    server_result: Result<Option<SpkiHash>, String>,
    client_result: Result<(), Option<ConnectFailureKind>>,
}

async fn handshake(
    certificate: Arc<CertificateSlot>,
    client_verifier: Arc<dyn ClientCertVerifier>,
    client: &Identity,
    server_verifier: Arc<dyn ServerCertVerifier>,
) -> HandshakeOutcome {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let address = Address::parse(&listener.local_addr().expect("local address").to_string()).expect("valid address");
    let acceptor = TlsAcceptor::from(Arc::new(server_config(certificate, client_verifier).expect("server config")));
    let server = tokio::spawn(async move {
        let (tcp, _) = listener.accept().await.expect("accepts");
        let mut stream = acceptor.accept(tcp).await.map_err(|error| error.to_string())?;
        let client_key = peer_spki_hash(stream.get_ref().1);
        tokio::io::AsyncWriteExt::write_all(&mut stream, b"!").await.map_err(|error| error.to_string())?;
        tokio::io::AsyncWriteExt::shutdown(&mut stream).await.map_err(|error| error.to_string())?;
        Ok(client_key)
    });
    let connector = Connector::new(address, Arc::new(client_config(client, server_verifier).expect("client config")));
    let client_result = async {
        let mut stream = connector.connect().await.map_err(|_| connector.last_failure().map(|failure| failure.kind))?;
        // In TLS 1.3, a client learns that its certificate was rejected only on its first read.
        let mut byte = [0; 1];
        tokio::io::AsyncReadExt::read_exact(&mut stream, &mut byte).await.map(|_| ()).map_err(|_| None)
    };
    let client_result = client_result.await;
    HandshakeOutcome { server_result: server.await.expect("server task"), client_result }
}

fn pins(keys: &[&Identity]) -> PinSet {
    PinSet::new(keys.iter().map(|identity| identity.spki()))
}

#[tokio::test]
async fn pinned_peers_authenticate_each_other() {
    let server = identity("nodes/1");
    let client = identity("nodes/2");
    let outcome = handshake(
        CertificateSlot::new(&server),
        PinnedClientVerifier::new(pins(&[&client])),
        &client,
        PinnedServerVerifier::new(pins(&[&server])),
    )
    .await;
    assert_eq!(outcome.server_result, Ok(Some(client.spki())));
    assert_eq!(outcome.client_result, Ok(()));
}

#[tokio::test]
async fn handshake_of_a_canceled_call_does_not_fail_a_later_call() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let address = Address::parse(&listener.local_addr().expect("local address").to_string()).expect("valid address");
    let config = client_config(&identity("agents/a"), PinnedServerVerifier::new(pins(&[]))).expect("client config");
    let channel = channel(Connector::new(address, Arc::new(config))).expect("valid address");
    let cancel_call_in_handshake = async || {
        let call = tower::ServiceExt::oneshot(channel.clone(), http::Request::default());
        tokio::select! {
            result = call => panic!("the call ended without a new connection: {result:?}"),
            accepted = listener.accept() => accepted.expect("accepts"),
        }
    };
    let _unanswered = cancel_call_in_handshake().await;
    tokio::time::pause();
    let idle = tokio::time::timeout(2 * types::limits::HANDSHAKE_TIMEOUT.to_std(), listener.accept()).await;
    assert!(idle.is_err(), "the channel connected without a call");
    tokio::time::resume();
    cancel_call_in_handshake().await;
}

#[tokio::test]
async fn unpinned_server_fails_with_untrusted_key() {
    let server = identity("nodes/1");
    let client = identity("operators/root");
    let outcome = handshake(
        CertificateSlot::new(&server),
        AnyKeyClientVerifier::required(),
        &client,
        PinnedServerVerifier::new(pins(&[&identity("nodes/1")])),
    )
    .await;
    assert_eq!(outcome.client_result, Err(Some(ConnectFailureKind::UntrustedKey)));
    assert!(outcome.server_result.is_err());
}

#[tokio::test]
async fn peer_port_rejects_removed_nodes() {
    let server = identity("nodes/1");
    let client = identity("nodes/2");
    let node_pins = pins(&[&client]);
    let handshake_with_pins = |node_pins: PinSet| {
        handshake(
            CertificateSlot::new(&server),
            PinnedClientVerifier::new(node_pins),
            &client,
            PinnedServerVerifier::new(pins(&[&server])),
        )
    };
    assert_eq!(handshake_with_pins(node_pins.clone()).await.client_result, Ok(()));
    node_pins.replace([]);
    let outcome = handshake_with_pins(node_pins).await;
    assert!(outcome.server_result.is_err());
    assert_eq!(outcome.client_result, Err(None), "the server, not the client, rejects the connection");
}

#[tokio::test]
async fn api_port_accepts_any_client_key() {
    let server = identity("nodes/1");
    let client = identity("unknown");
    let recorder = DangerousRecordingVerifier::new();
    let outcome = handshake(
        CertificateSlot::new(&server),
        AnyKeyClientVerifier::required(),
        &client,
        Arc::clone(&recorder) as Arc<dyn ServerCertVerifier>,
    )
    .await;
    assert_eq!(outcome.server_result, Ok(Some(client.spki())));
    assert_eq!(recorder.server_key(), Some(server.spki()));
}

#[tokio::test]
async fn certificate_without_its_private_key_is_rejected() {
    // The attacker has the victim's certificate but signs with a different key.
    let server = identity("nodes/1");
    let victim = identity("operators/root");
    let thief = identity("thief");
    let mut stolen = (*victim.certified_key()).clone();
    stolen.key = Arc::clone(&thief.certified_key().key);
    let forged = Identity { certified_key: Arc::new(stolen), ..victim.clone() };
    let outcome = handshake(
        CertificateSlot::new(&server),
        AnyKeyClientVerifier::required(),
        &forged,
        PinnedServerVerifier::new(pins(&[&server])),
    )
    .await;
    assert!(outcome.server_result.is_err());
    assert!(outcome.client_result.is_err());
}

#[tokio::test]
async fn replacement_certificate_must_match_key() {
    let server = identity("nodes/1");
    let other = identity("nodes/9");
    let foreign = other.certified_key().cert.iter().map(|der| der.to_vec()).collect();
    assert!(matches!(server.with_chain(foreign), Err(TlsIdentityError::KeyMismatch)));
    assert!(matches!(server.with_chain(Vec::new()), Err(TlsIdentityError::KeyMismatch)));
    let own: Vec<Vec<u8>> = server.certified_key().cert.iter().map(|der| der.to_vec()).collect();
    let slot = CertificateSlot::new(&server);
    slot.replace(server.with_chain(own).expect("matching key"));
    let outcome =
        handshake(slot, AnyKeyClientVerifier::optional(), &other, PinnedServerVerifier::new(pins(&[&server]))).await;
    assert_eq!(outcome.client_result, Ok(()));
}
