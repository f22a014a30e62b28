//! A gRPC client that does not use the SDK. It uses rustls's WebPKI verifier with one CA file and host name checking,
//! and has no retries or failover.

use std::path::Path;
use std::sync::Arc;

use chancery_client::Address;
use hyper_util::rt::TokioIo;
use proto::ca::v1 as ca_wire;
use proto::kms::v1 as kms;
use proto::rpc::RpcChannel as _;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};
use transport::tls::{self, DangerousRecordingVerifier, Identity};
use types::TrustDomain;

use crate::support::{WAIT_TIMEOUT, now};

/// The address that test certificates are issued for (RFC 5737).
pub(super) const SUBJECT: &str = "192.0.2.1";
/// The TLS server name for which a node presents its SVID.
const SPIFFE_SERVER_NAME: &str = "spiffe.chancery.internal";
const TRUST_DOMAIN: &str = "test.chancery";

/// One connection to one node.
pub(super) struct TlsClient {
    channel: Channel,
    address: Address,
    identity: Identity,
}

impl TlsClient {
    /// Connects as `identity`, and verifies the node's certificate against `ca_file` and the host of `address`.
    pub(super) async fn connect(address: Address, ca_file: &Path, identity: Identity) -> Result<Self, String> {
        let roots =
            CertificateDer::pem_file_iter(ca_file).expect("should read the CA file").map(|root| root.expect("PEM"));
        let mut config = ClientConfig::builder_with_provider(crypto::tls::provider())
            .with_safe_default_protocol_versions()
            .expect("default protocol versions should be supported")
            .with_root_certificates(root_store(roots))
            .with_client_cert_resolver(Arc::new(identity.clone()));
        config.alpn_protocols = vec![b"h2".to_vec()];
        let config = Arc::new(config);
        let target = address.clone();
        let connector = tower::service_fn(move |_| {
            let config = Arc::clone(&config);
            let target = target.clone();
            async move { handshake(&target, target.host().into_owned(), config).await.map(TokioIo::new) }
        });
        let endpoint =
            Endpoint::from_shared(format!("http://{address}")).expect("URI should be valid").timeout(WAIT_TIMEOUT);
        let channel = endpoint.connect_with_connector(connector).await.map_err(|error| format!("{error:?}"))?;
        Ok(Self { channel, address, identity })
    }

    /// Decrypts a ciphertext in the `default` namespace.
    pub(super) async fn decrypt(&self, ciphertext: &[u8]) -> Result<Vec<u8>, Status> {
        let parent = "namespaces/default".to_owned();
        let request = kms::DecryptRequest { parent, ciphertext: ciphertext.to_vec(), ..Default::default() };
        Ok(self.channel.unary(request).await?.into_inner().plaintext)
    }

    /// Requests a server certificate, and verifies it against the root that the same node returns.
    pub(super) async fn issue(&self) -> Result<(), String> {
        let request = ca_wire::CreateCertificateRequest {
            profile: "namespaces/default/certificateProfiles/web".into(),
            csr: ca::certificate_request(&crypto::sign::P256Signer::generate()).expect("should create a CSR"),
            ip_addresses: vec![SUBJECT.into()],
            ..Default::default()
        };
        let issued = self.channel.unary(request).await.map_err(|status| status.to_string())?.into_inner();
        let roots = root_store(issued.chain.into_iter().map(CertificateDer::from));
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), crypto::tls::provider()).build();
        let name = ServerName::try_from(SUBJECT).expect("address should be a valid server name");
        let verified = verifier.expect("should build a verifier").verify_server_cert(
            &CertificateDer::from(issued.certificate),
            &[],
            &name,
            &[],
            UnixTime::now(),
        );
        verified.map(drop).map_err(|error| format!("the issued certificate does not verify: {error}"))
    }

    /// Checks that the node presents the server's SVID to a SPIFFE client, and that it verifies against the bundle.
    pub(super) async fn verify_svid(&self) -> Result<(), String> {
        // The handshake only collects the chain, which is verified below.
        let config =
            tls::client_config(&self.identity, DangerousRecordingVerifier::new()).expect("should build a TLS config");
        let stream = handshake(&self.address, SPIFFE_SERVER_NAME.to_owned(), Arc::new(config)).await;
        let stream = stream.map_err(|error| error.to_string())?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let trust_domain = TrustDomain::parse(TRUST_DOMAIN).expect("trust domain should be valid");
        let bundle = ca::Bundle::from_json(trust_domain, &self.bundle().await?.document).expect("bundle should parse");
        let id = ca::verify_peer(chain, &ca::Bundles::new([bundle]), now());
        let id = id.map_err(|refusal| refusal.to_string())?;
        assert_eq!(id.to_string(), format!("spiffe://{TRUST_DOMAIN}/chancery/server"));
        Ok(())
    }

    async fn bundle(&self) -> Result<ca_wire::Bundle, String> {
        let bundle = self.channel.unary(ca_wire::GetBundleRequest {}).await;
        bundle.map(tonic::Response::into_inner).map_err(|status| status.to_string())
    }
}

fn root_store(roots: impl Iterator<Item = CertificateDer<'static>>) -> RootCertStore {
    let mut store = RootCertStore::empty();
    roots.for_each(|root| store.add(root).expect("root certificate should be valid"));
    store
}

async fn handshake(
    address: &Address,
    name: String,
    config: Arc<ClientConfig>,
) -> std::io::Result<TlsStream<TcpStream>> {
    let tcp = TcpStream::connect(address.as_str()).await?;
    tcp.set_nodelay(true)?;
    TlsConnector::from(config).connect(ServerName::try_from(name).expect("server name should be valid"), tcp).await
}
