//! Mutual TLS between workloads. Each side presents its X.509-SVID and accepts exactly one peer SPIFFE ID.
//!
//! Each function handles one connection with the given SVID. A server that outlives its SVID should watch for renewals
//! ([`crate::workload::watch_x509`]) and use the newest SVID for each connection.

use std::io;
use std::sync::Arc;

use ca::{AcceptedPeers, Bundle, Bundles, SpiffeVerifier};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, CommonState, ServerConfig};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};
use types::SpiffeId;

use crate::clock;
use crate::workload::X509Svid;

/// A mutually authenticated TLS connection.
#[derive(Debug)]
pub struct MtlsConnection<S> {
    /// The TLS stream.
    pub stream: S,
    /// The SPIFFE ID in the peer's certificate.
    pub peer: SpiffeId,
}

/// An error from establishing a mutual TLS connection.
#[derive(Debug, thiserror::Error)]
pub enum MtlsError {
    /// The local SVID is invalid.
    #[error("invalid local SVID: {0}")]
    InvalidSvid(String),
    /// The handshake failed, for example because either side rejected the other's certificate.
    #[error("TLS handshake failed: {0}")]
    Handshake(#[from] io::Error),
}

/// Performs the client side of the handshake. In TLS 1.3 the client finishes first, so a server's rejection of the
/// client certificate shows only on the first read.
///
/// # Errors
/// Fails if the server does not authenticate as `peer`, or `svid` is invalid.
pub async fn connect(
    svid: &X509Svid,
    peer: &SpiffeId,
    tcp: TcpStream,
) -> Result<MtlsConnection<client::TlsStream<TcpStream>>, MtlsError> {
    let verifier = verifier(svid, peer)?;
    let mut config = ClientConfig::builder_with_provider(crypto::tls::provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(invalid_svid)?
        .dangerous() // Required for any custom verifier. Ours checks SPIFFE IDs, which rustls cannot.
        .with_custom_certificate_verifier(Arc::clone(&verifier) as _)
        .with_client_cert_resolver(Arc::new(cert_resolver(svid)?));
    config.resumption = rustls::client::Resumption::disabled();
    // The server name is ignored: SPIFFE checks only the certificate's URI SAN (X509-SVID §5).
    let name = ServerName::IpAddress(tcp.peer_addr()?.ip().into());
    let stream = TlsConnector::from(Arc::new(config)).connect(name, tcp).await?;
    let peer = peer_id(stream.get_ref().1, &verifier)?;
    Ok(MtlsConnection { stream, peer })
}

/// Performs the server side of the handshake.
///
/// # Errors
/// Fails if the client does not authenticate as `peer`, or `svid` is invalid.
pub async fn accept(
    svid: &X509Svid,
    peer: &SpiffeId,
    tcp: TcpStream,
) -> Result<MtlsConnection<server::TlsStream<TcpStream>>, MtlsError> {
    let verifier = verifier(svid, peer)?;
    let mut config = ServerConfig::builder_with_provider(crypto::tls::provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(invalid_svid)?
        .with_client_cert_verifier(Arc::clone(&verifier) as _)
        .with_cert_resolver(Arc::new(cert_resolver(svid)?));
    // Disable resumption, because a resumed session would skip the verifier.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    let stream = TlsAcceptor::from(Arc::new(config)).accept(tcp).await?;
    let peer = peer_id(stream.get_ref().1, &verifier)?;
    Ok(MtlsConnection { stream, peer })
}

fn verifier(svid: &X509Svid, peer: &SpiffeId) -> Result<Arc<SpiffeVerifier>, MtlsError> {
    let id = SpiffeId::parse(&svid.spiffe_id).map_err(invalid_svid)?;
    let bundle = Bundle { roots: svid.bundle.clone(), ..Bundle::empty(id.trust_domain().clone()) };
    let accepted_ids = AcceptedPeers::Ids([peer.clone()].into());
    Ok(SpiffeVerifier::new(Arc::new(Bundles::from(bundle)), accepted_ids))
}

fn cert_resolver(svid: &X509Svid) -> Result<SingleCertAndKey, MtlsError> {
    let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(svid.key.expose().to_vec()));
    let key = crypto::tls::provider().key_provider.load_private_key(key).map_err(invalid_svid)?;
    let chain = svid.chain.iter().cloned().map(CertificateDer::from).collect();
    let certified_key = CertifiedKey::new(chain, key);
    certified_key.keys_match().map_err(invalid_svid)?;
    Ok(SingleCertAndKey::from(certified_key))
}

/// Extracts the peer's SPIFFE ID by verifying its chain again, with the same rules as the handshake.
fn peer_id(connection: &CommonState, verifier: &SpiffeVerifier) -> Result<SpiffeId, MtlsError> {
    let chain = connection.peer_certificates().unwrap_or_default();
    Ok(verifier.verify(chain, clock::now()).map_err(io::Error::other)?)
}

fn invalid_svid(error: impl std::fmt::Display) -> MtlsError {
    MtlsError::InvalidSvid(error.to_string())
}

#[cfg(test)]
mod tests {
    use ca::{
        Authority, Entry, EntrySpec, Issuer, NamespaceGrant, Parent, RequestedKey, Selector, Serial, Step,
        SvidSigningRequest, TemplateValues,
    };
    use crypto::SecretBytes;
    use crypto::sign::P256Signer;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use types::{Moment, NamespaceName, NodeId, Revision, TrustDomain};

    use super::*;

    /// An active test CA.
    struct TestCa(TrustDomain, Authority, P256Signer);

    fn serial() -> Serial {
        Serial::from_random(crypto::entropy::array())
    }

    impl TestCa {
        fn new() -> Self {
            let domain = TrustDomain::parse("test.chancery").expect("valid trust domain");
            let signer = P256Signer::generate();
            let linted =
                ca::generate_authority(NodeId(1), &domain, &signer, serial(), clock::now()).expect("generates");
            let jwt_key = P256Signer::generate().public_point();
            let mut authority =
                Authority::generated(NodeId(1), linted.into_der(), jwt_key, &domain, clock::now()).expect("lints");
            authority.advance(Step::Publish, Moment::start(clock::now()), 1).expect("published");
            authority.advance(Step::Activate, Moment::start(clock::now()), 1).expect("active");
            Self(domain, authority, signer)
        }

        fn svid(&self, name: &str) -> X509Svid {
            let Self(domain, authority, signer) = self;
            let namespace = NamespaceName::default_namespace();
            let grant =
                NamespaceGrant { trust_domain: domain, namespace: &namespace, path_prefixes: &[], dns_suffixes: &[] };
            let spec = EntrySpec::new(&id(name), Parent::AnyAgent, [Selector::UnixUid(1).into()]);
            let entry = Entry::new(spec, grant, Moment::start(clock::now()), Revision(1)).expect("valid entry");
            let key = P256Signer::generate();
            let request = ca::certificate_request(&key).expect("create CSR");
            let requested = RequestedKey::from_csr(&request).expect("valid CSR");
            let identity = entry.identity(&TemplateValues::default()).expect("should be present");
            let request_to_sign = SvidSigningRequest {
                identity: &identity,
                agent: None,
                grant,
                key: &requested,
                serial: serial(),
                now: clock::now(),
            };
            let issued = Issuer::new(authority, signer, clock::now())
                .expect("signs")
                .issue_svid(&request_to_sign)
                .expect("issued");
            X509Svid {
                spiffe_id: id(name).to_string(),
                expires: issued.not_after,
                chain: vec![issued.certificate.into_der()],
                key: SecretBytes::from_vec(key.to_pkcs8().expose().to_vec()),
                bundle: vec![authority.certificate.clone()],
                hint: String::new(),
            }
        }
    }

    fn id(name: &str) -> SpiffeId {
        SpiffeId::parse(&format!("spiffe://test.chancery/ns/default/{name}")).expect("valid SPIFFE ID")
    }

    /// Connects a client and a server, each with its expected peer, and returns the peer or error that each sees. One
    /// byte is sent each way, so that both sides notice a rejection.
    async fn handshake(
        (client_svid, expected_server): (X509Svid, &str),
        (server_svid, expected_client): (X509Svid, &str),
    ) -> (Result<SpiffeId, String>, Result<SpiffeId, String>) {
        let socket = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let address = socket.local_addr().expect("bound");
        let server_side = async {
            let (tcp, _) = socket.accept().await.map_err(|error| error.to_string())?;
            let mut connection =
                accept(&server_svid, &id(expected_client), tcp).await.map_err(|error| error.to_string())?;
            connection.stream.write_u8(1).await.map_err(|error| error.to_string())?;
            connection.stream.read_u8().await.map_err(|error| error.to_string())?;
            Ok(connection.peer)
        };
        let client_side = async {
            let tcp = TcpStream::connect(address).await.map_err(|error| error.to_string())?;
            let mut connection =
                connect(&client_svid, &id(expected_server), tcp).await.map_err(|error| error.to_string())?;
            connection.stream.write_u8(1).await.map_err(|error| error.to_string())?;
            connection.stream.read_u8().await.map_err(|error| error.to_string())?;
            Ok(connection.peer)
        };
        tokio::join!(client_side, server_side)
    }

    #[tokio::test]
    async fn both_sides_learn_peer_id() {
        let ca = TestCa::new();
        let (client_side, server_side) = handshake((ca.svid("front"), "back"), (ca.svid("back"), "front")).await;
        assert_eq!((client_side, server_side), (Ok(id("back")), Ok(id("front"))));
    }

    #[tokio::test]
    async fn unexpected_peer_id_is_rejected() {
        let ca = TestCa::new();
        let (client_side, server_side) = handshake((ca.svid("front"), "other"), (ca.svid("back"), "front")).await;
        assert!(client_side.is_err() && server_side.is_err());
        let (client_side, server_side) = handshake((ca.svid("intruder"), "back"), (ca.svid("back"), "front")).await;
        assert!(client_side.is_err() && server_side.is_err());
    }

    #[tokio::test]
    async fn expected_id_from_untrusted_ca_is_rejected() {
        let ours = TestCa::new();
        let theirs = TestCa::new();
        let (client_side, server_side) = handshake((theirs.svid("front"), "back"), (ours.svid("back"), "front")).await;
        assert!(client_side.is_err() && server_side.is_err());
    }

    #[tokio::test]
    async fn mismatched_private_key_fails_locally() {
        let ca = TestCa::new();
        let mismatched = X509Svid { key: ca.svid("front").key, ..ca.svid("front") };
        let (client_side, _) = handshake((mismatched, "back"), (ca.svid("back"), "front")).await;
        assert!(client_side.expect_err("refused").starts_with("invalid local SVID"));
    }
}
