//! Agents that join by what their platform vouches for.
#![expect(clippy::expect_used, reason = "a test that cannot be set up has failed")]

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_client::tls::Identity;
use chancery_client::{Client, Error};
use crypto::sign::P256Signer;
use proto::ca::v1 as ca;
use proto::cluster::v1 as wire;
use serde_json::{Value, json};
use server::config::WebSettings;
use types::Reason;

use crate::federation::{cluster, own_bundle, web_server_at};
use crate::identities::certificate;
use crate::support::{Cluster, now, until};

fn reason<T>(answer: Result<T, Error>) -> Result<(), Option<Reason>> {
    answer.map(drop).map_err(|error| error.reason())
}

/// An identity provider.
struct Platform {
    key: P256Signer,
    issuer: String,
}

impl Platform {
    fn new() -> Self {
        Self { key: P256Signer::generate(), issuer: "https://kubernetes.default.svc".to_owned() }
    }

    fn jwks(&self) -> String {
        let point = self.key.public_point();
        let (x, y) = point.get(1..).expect("an uncompressed point").split_at(32);
        let [x, y] = [x, y].map(|half| URL_SAFE_NO_PAD.encode(half));
        json!({"keys": [{"kty": "EC", "use": "sig", "crv": "P-256", "kid": "k1", "x": x, "y": y}]}).to_string()
    }

    /// As a Kubernetes node's agent gets one.
    fn token(&self, account: &str, node: &str) -> String {
        let claims = json!({
            "iss": self.issuer, "aud": ["chancery"], "exp": now().as_unix_seconds() + 600,
            "sub": format!("system:serviceaccount:chancery:{account}"), "kubernetes.io": {"node": {"uid": node}},
        });
        let encode = |part: &Value| URL_SAFE_NO_PAD.encode(part.to_string());
        let signed = format!("{}.{}", encode(&json!({"alg": "ES256", "kid": "k1"})), encode(&claims));
        let signature = URL_SAFE_NO_PAD.encode(crypto::jws::sign_es256(&self.key, signed.as_bytes()));
        format!("{signed}.{signature}")
    }
}

async fn stranger(nodes: &Cluster) -> Client {
    let identity = Identity::self_signed(&P256Signer::generate(), "attestors/k8s", now()).expect("a certificate");
    nodes.client_as(identity).await
}

/// Whoever runs as the agent's account of that cluster may join, and is what its node is called.
fn kubernetes(platform: &Platform) -> ca::Attestor {
    let issuer = ca::TokenIssuer {
        issuer: platform.issuer.clone(),
        audience: "chancery".to_owned(),
        jwks: platform.jwks(),
        ..Default::default()
    };
    ca::Attestor {
        name: "attestors/k8s".to_owned(),
        trusted: Some(ca::attestor::Trusted::Issuer(issuer)),
        conditions: vec![
            "sub=system:serviceaccount:chancery:agent".to_owned(),
            "kubernetes.io/node/uid={node}".to_owned(),
        ],
        agent_id: "k8s-{node}".to_owned(),
        delivers: vec!["namespaces/default".to_owned()],
        ..Default::default()
    }
}

async fn set(client: &Client, attestor: ca::Attestor) -> Result<ca::Attestor, Error> {
    client.agents().set_attestor(ca::SetAttestorRequest { attestor: Some(attestor), ..Default::default() }).await
}

async fn join(who: &Client, token: String) -> Result<ca::Agent, Error> {
    let request = ca::AttestRequest { attestor: "attestors/k8s".to_owned(), token, ..Default::default() };
    who.agents().attest(request).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_platform_vouches_for_agents_and_a_ban_holds_all_the_same() {
    let nodes = Cluster::form(3).await;
    let client = nodes.client().await;
    let platform = Platform::new();
    let anybody = ca::Attestor { conditions: Vec::new(), ..kubernetes(&platform) };
    assert_eq!(reason(set(&client, anybody).await), Err(Some(Reason::InvalidArgument)));
    let seen = set(&client, kubernetes(&platform)).await.expect("set");

    let first = stranger(&nodes).await;
    let forged = Platform::new().token("agent", "n1");
    for token in [platform.token("default", "n1"), forged, String::new()] {
        assert_eq!(reason(join(&first, token).await), Err(Some(Reason::TokenRejected)));
    }
    let enrolled = join(&first, platform.token("agent", "n1")).await.expect("believed");
    assert_eq!((enrolled.name.as_str(), enrolled.attestor.as_str()), ("agents/k8s-n1", "attestors/k8s"));
    let second = stranger(&nodes).await;
    let at_once = join(&second, platform.token("agent", "n1")).await;
    assert_eq!(reason(at_once), Err(Some(Reason::PreconditionFailed)), "a machine has a key for a minute");
    let ban = ca::RevokeAgentRequest { name: "agents/k8s-n1".to_owned(), ..Default::default() };
    client.agents().revoke(ban).await.expect("banned");
    assert_eq!(reason(join(&second, platform.token("agent", "n1")).await), Err(Some(Reason::TokenRejected)));

    // Nobody takes the place of an agent that has joined in another way.
    let token = wire::CreateJoinTokenRequest {
        kind: wire::JoinTokenKind::Agent.into(),
        agent_id: "k8s-n2".to_owned(),
        ..Default::default()
    };
    let token = client.cluster().create_join_token(token).await.expect("a token").token;
    let own = stranger(&nodes).await;
    own.agents().redeem_token(ca::RedeemAgentTokenRequest { token, ..Default::default() }).await.expect("enrols");
    assert_eq!(reason(join(&second, platform.token("agent", "n2")).await), Err(Some(Reason::AlreadyExists)));

    let again = ca::Attestor { etag: seen.etag, ..kubernetes(&platform) };
    let newer = set(&client, again.clone()).await.expect("is as it was seen");
    assert_eq!(reason(set(&client, again).await), Err(Some(Reason::PreconditionFailed)), "somebody has set it since");
    let list = ca::ListAttestorsRequest { filter: "issuer.audience = chancery".to_owned(), ..Default::default() };
    assert_eq!(client.agents().list_attestors(list).await.expect("lists").attestors, [newer]);

    let delete = || ca::DeleteAttestorRequest { name: "attestors/k8s".to_owned(), ..Default::default() };
    client.agents().delete_attestor(delete()).await.expect("deleted");
    assert_eq!(reason(client.agents().delete_attestor(delete()).await), Err(Some(Reason::NotFound)));
    assert_eq!(reason(join(&second, platform.token("agent", "n3")).await), Err(Some(Reason::TokenRejected)));
    nodes.stop_all().await;
}

/// Its certificate and what it has signed may be seen by anybody: neither lets another key in.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_machine_proves_with_the_key_of_its_certificate_which_agent_is_its_own() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let machine = certificate(&client, ca::CertificateProfile::Client, "web-1.dc.example").await;
    let roots = client.bundles().get(ca::GetBundleRequest {}).await.expect("a bundle").x509_authorities;
    let attestor = ca::Attestor {
        name: "attestors/machines".to_owned(),
        trusted: Some(ca::attestor::Trusted::Roots(ca::MachineRoots { certificates: roots })),
        conditions: vec!["dns={host}.dc.example".to_owned()],
        agent_id: "{host}".to_owned(),
        delivers: vec!["namespaces/default".to_owned()],
        ..Default::default()
    };
    set(&client, attestor).await.expect("set");

    let key = P256Signer::generate();
    let identity = Identity::self_signed(&key, "attestors/machines", now()).expect("a certificate");
    let (agent, thief) = (nodes.client_as(identity.clone()).await, stranger(&nodes).await);
    let proof = ::ca::attest::proof_bytes(client.trust().statement().cluster_id, identity.spki());
    let join = async |who: &Client, signature: Vec<u8>| {
        let machine = Some(ca::MachineProof { chain: machine.chain.clone(), signature });
        let attestor = "attestors/machines".to_owned();
        who.agents().attest(ca::AttestRequest { attestor, machine, ..Default::default() }).await
    };
    assert_eq!(reason(join(&agent, key.sign(&proof)).await), Err(Some(Reason::TokenRejected)), "not the machine's key");
    let signed = machine.key.sign(&proof);
    assert_eq!(reason(join(&thief, signed.clone()).await), Err(Some(Reason::TokenRejected)), "signed for another");
    let enrolled = join(&agent, signed).await.expect("believed");
    assert_eq!((enrolled.name.as_str(), enrolled.attestor.as_str()), ("agents/web-1", "attestors/machines"));
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_issuer_is_asked_for_keys_that_nobody_has_given() {
    let folder = tempfile::tempdir().expect("a folder");
    let authorities = folder.path().join("roots.pem");
    let web = WebSettings { authorities: Some(authorities.clone()), ..WebSettings::default() };
    let (nodes, client) = cluster("here.example", web).await;
    // `localhost` and 127.0.0.1 are reserved for the node.
    let website = crate::identities::certificate(&client, ca::CertificateProfile::Server, "127.0.0.2").await;
    let roots = own_bundle(&client).await.x509_authorities;
    std::fs::write(&authorities, roots.iter().map(|root| ::ca::certificate_pem(root)).collect::<String>())
        .expect("writes");
    let mut platform = Platform::new();
    platform.issuer =
        format!("https://127.0.0.2:{}", web_server_at("127.0.0.2", website, platform.jwks(), String::new()).await);

    let mut attestor = kubernetes(&platform);
    if let Some(ca::attestor::Trusted::Issuer(issuer)) = &mut attestor.trusted {
        (issuer.jwks, issuer.discovered) = (String::new(), true);
    }
    set(&client, attestor).await.expect("set");
    let machine = stranger(&nodes).await;
    until("its keys to be known", Duration::from_secs(20), || async {
        join(&machine, platform.token("agent", "n1")).await.is_ok()
    })
    .await;
    nodes.stop_all().await;
}

/// The cluster judges that itself: the agent there could say anything.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_entry_for_other_machines_is_not_issued_to_this_one() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let platform = Platform::new();
    set(&client, kubernetes(&platform)).await.expect("set");
    let agent = stranger(&nodes).await;
    join(&agent, platform.token("agent", "n1")).await.expect("believed");
    let mut stream = agent.agents().watch(ca::WatchRequest {}).await.expect("it is an agent now");
    assert_eq!(stream.next().await.expect("no error").expect("a state").node_selectors, ["node:node:n1"]);

    let entry = async |name: &str, path: &str, machine: &str| {
        let entry = ca::Entry {
            path: path.to_owned(),
            parent_agent: "agents/-".to_owned(),
            selectors: vec!["unix:uid:0".to_owned(), format!("node:node:{machine}")],
            ..Default::default()
        };
        let (parent, entry_id) = ("namespaces/default".to_owned(), name.to_owned());
        let request = ca::CreateEntryRequest { parent, entry_id, entry: Some(entry), ..Default::default() };
        client.entries().create(request).await.expect("registers").name
    };
    let order = async |entry: &str, machine: Option<&str>| {
        let csr = ::ca::certificate_request(&P256Signer::generate()).expect("a request");
        let values = machine.map(|machine| ("node".to_owned(), machine.to_owned())).into_iter().collect();
        agent.svids().issue_x509(ca::IssueX509SvidRequest { entry: entry.to_owned(), csr, values }).await
    };
    let here = entry("here", "/ns/default/here", "n1").await;
    let elsewhere = entry("elsewhere", "/ns/default/elsewhere", "n2").await;
    let each = entry("each", "/ns/default/{node}/logs", "{node}").await;
    until("a certificate", Duration::from_secs(20), async || order(&here, None).await.is_ok()).await;
    assert_eq!(reason(order(&elsewhere, None).await), Err(Some(Reason::PermissionDenied)));
    assert_eq!(order(&each, Some("n1")).await.expect("its own").spiffe_id, "spiffe://test.chancery/ns/default/n1/logs");
    assert_eq!(reason(order(&each, Some("n2")).await), Err(Some(Reason::PermissionDenied)));
    nodes.stop_all().await;
}
