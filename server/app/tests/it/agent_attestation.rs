//! Tests for agents that join by attestation, with a platform JWT or a machine certificate.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_client::{Client, Error};
use crypto::sign::P256Signer;
use proto::ca::v1 as ca;
use proto::cluster::v1 as wire;
use serde_json::{Value, json};
use server::config::WebSettings;
use transport::tls::Identity;
use types::Reason;

use crate::federation::{start_cluster, start_web_server_at};
use crate::support::{Cluster, now, reason, wait_until};
use crate::svid_revocation::host_certificate;

/// A fake OIDC identity provider.
struct FakeIssuer {
    key: P256Signer,
    issuer: String,
}

impl FakeIssuer {
    fn new() -> Self {
        Self { key: P256Signer::generate(), issuer: "https://kubernetes.default.svc".to_owned() }
    }

    fn jwks(&self) -> String {
        let point = self.key.public_point();
        let (x, y) = point.get(1..).expect("point should be uncompressed").split_at(32);
        let [x, y] = [x, y].map(|half| URL_SAFE_NO_PAD.encode(half));
        json!({"keys": [{"kty": "EC", "use": "sig", "crv": "P-256", "kid": "k1", "x": x, "y": y}]}).to_string()
    }

    /// Issues a service account token like the one an agent receives on a Kubernetes node.
    fn token(&self, account: &str, node: &str) -> String {
        let claims = json!({
            "iss": self.issuer, "aud": ["chancery"], "iat": now().as_unix_seconds(), "exp": now().as_unix_seconds() + 600,
            "sub": format!("system:serviceaccount:chancery:{account}"), "kubernetes.io": {"node": {"uid": node}},
        });
        let encode = |part: &Value| URL_SAFE_NO_PAD.encode(part.to_string());
        let signed = format!("{}.{}", encode(&json!({"alg": "ES256", "kid": "k1"})), encode(&claims));
        let signature = URL_SAFE_NO_PAD.encode(crypto::jws::sign_es256(&self.key, signed.as_bytes()));
        format!("{signed}.{signature}")
    }
}

async fn unenrolled_client(nodes: &Cluster) -> Client {
    let identity =
        Identity::self_signed(&P256Signer::generate(), "attestors/k8s", now()).expect("build self-signed identity");
    nodes.client_as(identity).await
}

/// Returns an attestor that admits the `agent` service account of `platform` and derives the agent ID from the node
/// UID.
fn kubernetes_attestor(platform: &FakeIssuer) -> ca::Attestor {
    let issuer = ca::TokenIssuer {
        issuer: platform.issuer.clone(),
        audience: "chancery".to_owned(),
        jwks: platform.jwks(),
        ..Default::default()
    };
    ca::Attestor {
        name: "attestors/k8s".to_owned(),
        trust_source: Some(ca::attestor::TrustSource::Issuer(issuer)),
        conditions: vec![
            "sub=system:serviceaccount:chancery:agent".to_owned(),
            "kubernetes.io/node/uid={node}".to_owned(),
        ],
        agent_id: "k8s-{node}".to_owned(),
        allowed_namespaces: vec!["namespaces/default".to_owned()],
        ..Default::default()
    }
}

async fn set_attestor(client: &Client, attestor: ca::Attestor) -> Result<ca::Attestor, Error> {
    client.agents().set_attestor(ca::SetAttestorRequest { attestor: Some(attestor), ..Default::default() }).await
}

async fn join(caller: &Client, token: String) -> Result<ca::Agent, Error> {
    let request = ca::AttestRequest { attestor: "attestors/k8s".to_owned(), token, ..Default::default() };
    caller.agents().attest(request).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn jwt_attestation_enrolls_agents_and_respects_bans() {
    let nodes = Cluster::form(3).await;
    let client = nodes.client().await;
    let platform = FakeIssuer::new();
    let unconditional = ca::Attestor { conditions: Vec::new(), ..kubernetes_attestor(&platform) };
    assert_eq!(reason(set_attestor(&client, unconditional).await), Err(Some(Reason::InvalidArgument)));
    let source = ca::attestor::TrustSource::Kubernetes(ca::KubernetesTokens { audience: "chancery".to_owned() });
    let reviewing = ca::Attestor { trust_source: Some(source), ..kubernetes_attestor(&platform) };
    let without_api_server = set_attestor(&client, reviewing).await;
    assert_eq!(reason(without_api_server), Err(Some(Reason::PreconditionFailed)));
    let created = set_attestor(&client, kubernetes_attestor(&platform)).await.expect("set");

    let first = unenrolled_client(&nodes).await;
    let forged = FakeIssuer::new().token("agent", "n1");
    for token in [platform.token("default", "n1"), forged, String::new()] {
        assert_eq!(reason(join(&first, token).await), Err(Some(Reason::TokenRejected)));
    }
    let enrolled = join(&first, platform.token("agent", "n1")).await.expect("attestation should succeed");
    assert_eq!((enrolled.name.as_str(), enrolled.attestor.as_str()), ("agents/k8s-n1", "attestors/k8s"));
    let second = unenrolled_client(&nodes).await;
    let immediate = join(&second, platform.token("agent", "n1")).await;
    assert_eq!(
        reason(immediate),
        Err(Some(Reason::PreconditionFailed)),
        "an agent's key cannot be replaced within a minute"
    );
    let ban = ca::RevokeAgentRequest { name: "agents/k8s-n1".to_owned(), ..Default::default() };
    client.agents().revoke(ban).await.expect("banned");
    assert_eq!(reason(join(&second, platform.token("agent", "n1")).await), Err(Some(Reason::TokenRejected)));

    // Attestation cannot take over an agent that joined by another method.
    let token = wire::CreateJoinTokenRequest {
        kind: wire::JoinTokenKind::Agent.into(),
        agent_id: "k8s-n2".to_owned(),
        ..Default::default()
    };
    let token = client.cluster().create_join_token(token).await.expect("create token").token;
    let token_agent = unenrolled_client(&nodes).await;
    token_agent.agents().redeem_token(ca::RedeemTokenRequest { token, ..Default::default() }).await.expect("enrolls");
    assert_eq!(reason(join(&second, platform.token("agent", "n2")).await), Err(Some(Reason::AlreadyExists)));

    let with_etag = ca::Attestor { etag: created.etag, ..kubernetes_attestor(&platform) };
    let updated = set_attestor(&client, with_etag.clone()).await.expect("current etag should be accepted");
    assert_eq!(
        reason(set_attestor(&client, with_etag).await),
        Err(Some(Reason::PreconditionFailed)),
        "etag is outdated"
    );
    let list = ca::ListAttestorsRequest { filter: "issuer.audience = chancery".to_owned(), ..Default::default() };
    assert_eq!(client.agents().list_attestors(list).await.expect("lists").attestors, [updated]);

    let delete = || ca::DeleteAttestorRequest { name: "attestors/k8s".to_owned(), ..Default::default() };
    client.agents().delete_attestor(delete()).await.expect("deleted");
    assert_eq!(reason(client.agents().delete_attestor(delete()).await), Err(Some(Reason::NotFound)));
    assert_eq!(reason(join(&second, platform.token("agent", "n3")).await), Err(Some(Reason::TokenRejected)));
    nodes.stop_all().await;
}

/// Gets a client certificate for `key` from a new certificate issuer. Returns the issuer's root and the certificate.
async fn issue_ordinary_certificate(client: &Client, key: &P256Signer, name: &str) -> (Vec<Vec<u8>>, Vec<u8>) {
    let namespace = wire::Namespace {
        name: "namespaces/default".to_owned(),
        dns_suffixes: vec![name.to_owned()],
        ..Default::default()
    };
    let update_mask = Some(prost_types::FieldMask { paths: vec!["dns_suffixes".to_owned()] });
    let update = wire::UpdateNamespaceRequest { namespace: Some(namespace), update_mask, ..Default::default() };
    client.namespaces().update(update).await.expect("grant the suffix");
    let issuer_name = "certificateIssuers/corp";
    let profile_name = "namespaces/default/certificateProfiles/clients";
    let issuer =
        ca::CertificateIssuer { name: issuer_name.to_owned(), subject: "CN=Corp".to_owned(), ..Default::default() };
    let request = ca::CreateCertificateIssuerRequest { issuer: Some(issuer), self_signed: true, ..Default::default() };
    client.pki().create_issuer(request).await.expect("create issuer");
    let profile = ca::PkiProfile {
        name: profile_name.to_owned(),
        issuer: issuer_name.to_owned(),
        dns_suffixes: vec![name.to_owned()],
        usages: vec![i32::from(ca::CertificateUsage::Client)],
        ..Default::default()
    };
    let request = ca::SetCertificateProfileRequest { profile: Some(profile), ..Default::default() };
    client.pki().set_profile(request).await.expect("set profile");
    let request = ca::CreateCertificateRequest {
        profile: profile_name.to_owned(),
        csr: ::ca::certificate_request(key).expect("build CSR"),
        dns_names: vec![name.to_owned()],
        ..Default::default()
    };
    let issued = client.pki().create_certificate(request).await.expect("issue certificate");
    (issued.chain, issued.certificate)
}

/// The machine's certificate and signature are not secret: neither can be replayed to enroll a different agent key.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn certificate_attestation_binds_proof_to_agent_key() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let (machine, machine_root) = host_certificate("web-1.dc.example");
    let (mut roots, ordinary) = issue_ordinary_certificate(&client, &machine.key, "web-1.dc.example").await;
    roots.push(machine_root);
    let attestor = ca::Attestor {
        name: "attestors/machines".to_owned(),
        trust_source: Some(ca::attestor::TrustSource::Roots(ca::X509PopRoots { certificates: roots })),
        conditions: vec!["dns={host}.dc.example".to_owned()],
        agent_id: "{host}".to_owned(),
        allowed_namespaces: vec!["namespaces/default".to_owned()],
        ..Default::default()
    };
    set_attestor(&client, attestor).await.expect("set");

    let key = P256Signer::generate();
    let identity = Identity::self_signed(&key, "attestors/machines", now()).expect("build self-signed identity");
    let agent = nodes.client_as(identity.clone()).await;
    let attacker = unenrolled_client(&nodes).await;
    let proof = ::ca::attest::proof_bytes(client.trust_document().statement().cluster_id, identity.spki());
    let join = async |caller: &Client, signature: Vec<u8>| {
        let machine = Some(ca::X509Pop { chain: machine.chain.clone(), signature });
        let attestor = "attestors/machines".to_owned();
        caller.agents().attest(ca::AttestRequest { attestor, x509_pop: machine, ..Default::default() }).await
    };
    assert_eq!(
        reason(join(&agent, key.sign(&proof)).await),
        Err(Some(Reason::TokenRejected)),
        "proof is not signed by the machine key"
    );
    let signed = machine.key.sign(&proof);
    assert_eq!(
        reason(join(&attacker, signed.clone()).await),
        Err(Some(Reason::TokenRejected)),
        "proof is bound to a different agent key"
    );
    let x509_pop = Some(ca::X509Pop { chain: vec![ordinary], signature: signed.clone() });
    let request = ca::AttestRequest { attestor: "attestors/machines".to_owned(), x509_pop, ..Default::default() };
    assert_eq!(
        reason(agent.agents().attest(request).await),
        Err(Some(Reason::TokenRejected)),
        "certificate is from a certificate issuer"
    );
    let enrolled = join(&agent, signed).await.expect("attestation should succeed");
    assert_eq!((enrolled.name.as_str(), enrolled.attestor.as_str()), ("agents/web-1", "attestors/machines"));
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn issuer_keys_are_fetched_by_oidc_discovery() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let authorities = dir.path().join("roots.pem");
    let web = WebSettings { authorities: Some(authorities.clone()), ..WebSettings::default() };
    let (nodes, client) = start_cluster("here.example", web).await;
    let (website, root) = host_certificate("127.0.0.2");
    std::fs::write(&authorities, ::ca::certificate_pem(&root)).expect("writes");
    let mut platform = FakeIssuer::new();
    let jwks = platform.jwks();
    platform.issuer = format!(
        "https://127.0.0.2:{}",
        start_web_server_at("127.0.0.2", website, move || jwks.clone(), String::new()).await
    );

    let mut attestor = kubernetes_attestor(&platform);
    if let Some(ca::attestor::TrustSource::Issuer(issuer)) = &mut attestor.trust_source {
        issuer.jwks = String::new();
        issuer.use_discovery = true;
    }
    set_attestor(&client, attestor).await.expect("set");
    let machine = unenrolled_client(&nodes).await;
    wait_until("the issuer's keys to be discovered", || async {
        join(&machine, platform.token("agent", "n1")).await.is_ok()
    })
    .await;
    nodes.stop_all().await;
}

/// The server enforces node selectors itself, because it cannot trust the agent to do so.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn node_selectors_restrict_svid_issuance() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let platform = FakeIssuer::new();
    set_attestor(&client, kubernetes_attestor(&platform)).await.expect("set");
    let agent = unenrolled_client(&nodes).await;
    join(&agent, platform.token("agent", "n1")).await.expect("attestation should succeed");
    let mut stream =
        agent.agents().watch(ca::WatchRequest::default()).await.expect("attested agent should be able to watch");
    assert_eq!(
        stream.next().await.expect("stream should not fail").expect("initial snapshot").node_selectors,
        ["node:node:n1"]
    );

    let entry = async |name: &str, path: &str, machine: &str| {
        let entry = ca::Entry {
            path: path.to_owned(),
            parent_agent: "agents/-".to_owned(),
            selectors: vec!["unix:uid:0".to_owned(), format!("node:node:{machine}")],
            ..Default::default()
        };
        let parent = "namespaces/default".to_owned();
        let entry_id = name.to_owned();
        let request = ca::CreateEntryRequest { parent, entry_id, entry: Some(entry), ..Default::default() };
        client.entries().create(request).await.expect("registers").name
    };
    let issue = async |entry: &str, machine: Option<&str>| {
        let csr = ::ca::certificate_request(&P256Signer::generate()).expect("build CSR");
        let values = machine.map(|machine| ("node".to_owned(), machine.to_owned())).into_iter().collect();
        agent.svids().issue_x509(ca::IssueX509SvidRequest { entry: entry.to_owned(), csr, variables: values }).await
    };
    let this_node = entry("here", "/ns/default/here", "n1").await;
    let other_node = entry("elsewhere", "/ns/default/elsewhere", "n2").await;
    let templated = entry("each", "/ns/default/{node}/logs", "{node}").await;
    wait_until("the first SVID to be issued", async || issue(&this_node, None).await.is_ok()).await;
    assert_eq!(reason(issue(&other_node, None).await), Err(Some(Reason::PermissionDenied)));
    assert_eq!(
        issue(&templated, Some("n1")).await.expect("issue SVID for the agent's own node").spiffe_id,
        "spiffe://test.chancery/ns/default/n1/logs"
    );
    assert_eq!(reason(issue(&templated, Some("n2")).await), Err(Some(Reason::PermissionDenied)));
    nodes.stop_all().await;
}
