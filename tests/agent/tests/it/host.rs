//! Tests of the agent's features other than the Workload API: file delivery, Envoy SDS, health reporting and the cache.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use agent::upstream::UpstreamError;
use agent::{Cache, FileDelivery, HealthStatus, ServeConfig, check_health};
use agent_tests::{Cluster, RunningAgent, UnreachableUpstream, eventually, now, own_uid, soon};
use ca::{Bundles, Revocation, RevocationTarget};
use chancery_client::workload::{WorkloadError, X509Svid, watch_x509};
use crypto::SecretBytes;
use crypto::pki_file::{self, Keystore};
use prost::Message as _;
use proto::envoy as wire;
use proto::rpc::RpcChannel as _;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use tokio::sync::mpsc;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use types::{Millis, NamespaceName, TrustDomain};

/// Waits for the first message of an X.509-SVID stream and returns its SVIDs.
async fn svids(agent: &RunningAgent) -> Vec<X509Svid> {
    let socket = agent.socket();
    eventually("the agent serves an SVID", || async { watch_x509(&socket).await.ok()?.next().await.ok().flatten() })
        .await
}

fn ids(svids: &[X509Svid]) -> Vec<&str> {
    svids.iter().map(|svid| svid.spiffe_id.as_str()).collect()
}

#[tokio::test]
async fn serves_cache_when_cluster_is_unreachable() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let cache = |key: u8| {
        let cache = Cache::new(dir.path().join("cache"), &SecretBytes::from_vec(vec![key; 32]));
        |config: ServeConfig| ServeConfig { cache: Some(Arc::new(cache)), ..config }
    };
    let cluster = Cluster::new();
    let other = TrustDomain::parse("other.example").expect("valid name");
    cluster.register_federated("api", own_uid(), &other);
    cluster.set_trust_policy([], [ca::Bundle { trust_domain: other, ..cluster.bundle() }]);
    let agent = RunningAgent::start_with(cluster.clone(), cache(1)).await;
    let before = svids(&agent).await;
    agent.stop().await;

    let agent = RunningAgent::start_with(UnreachableUpstream, cache(1)).await;
    let after = svids(&agent).await;
    assert_eq!((&after[0].chain, after[0].key.expose()), (&before[0].chain, before[0].key.expose()));
    assert_eq!(after[0].bundle, before[0].bundle);
    agent.stop().await;

    // The offline agent rewrote the cache. Now start with the cluster reachable again.
    cluster.register("second", &[own_uid()], 2, "");
    let agent = RunningAgent::start_with(cluster.clone(), cache(1)).await;
    let after_recovery = svids(&agent).await;
    assert_eq!(
        (after_recovery.len(), &after_recovery[0].chain),
        (2, &before[0].chain),
        "a cached SVID should not be reissued"
    );
    agent.stop().await;

    let cache_file = std::fs::read(dir.path().join("cache")).expect("should exist");
    let name = b"entries/api";
    assert!(!cache_file.windows(name.len()).any(|window| window == name), "the cache file should be encrypted");
    let other_agent = RunningAgent::start_with(UnreachableUpstream, cache(2)).await;
    let error = watch_x509(&other_agent.socket()).await.expect_err("an agent with another key should have no state");
    assert!(error.to_string().contains("not reached the cluster yet"), "{error}");
}

/// The health status changes while SVIDs are still valid, so that an operator has time to react.
#[tokio::test]
async fn health_fails_before_unrenewed_svid_expires() {
    let ttl = Millis::from_secs(8);
    let earliest_expiry = now().after(ttl);
    let cluster = Cluster::with_ttl(Some(ttl));
    cluster.register("api", &[own_uid()], 1, "");
    let agent = RunningAgent::start(cluster.clone()).await;
    svids(&agent).await;
    let mut health = HealthClient::new(crate::channel(&agent.socket()).await);
    let mut updates = health.watch(HealthCheckRequest::default()).await.expect("opens").into_inner();
    let mut next = async || {
        soon("a health update", updates.message())
            .await
            .expect("stream should not fail")
            .expect("should exist")
            .status()
    };
    while next().await != ServingStatus::Serving {}
    cluster.refuse(Some(UpstreamError::Unavailable("no leader".to_owned())));
    assert_eq!(next().await, ServingStatus::NotServing);
    // A stall can outlast the SVID. The unit tests of `SvidSlot` check the exact time at which it becomes overdue.
    let served = async { watch_x509(&agent.socket()).await.ok()?.next().await.ok().flatten() }.await;
    assert!(served.is_some() || now() >= earliest_expiry, "the existing SVID should still be served");
    let api = HealthCheckRequest { service: "SpiffeWorkloadAPI".to_owned() };
    let response = health.check(api).await.expect("should respond").into_inner();
    assert_eq!(response.status(), ServingStatus::Serving, "the Workload API service should stay healthy");
    assert_eq!(check_health(&agent.socket()).await.expect("should respond"), HealthStatus::RenewalOverdue);
    cluster.refuse(None);
    assert_eq!(next().await, ServingStatus::Serving);
}

#[tokio::test]
async fn health_check_reports_readiness() {
    let offline = RunningAgent::start(UnreachableUpstream).await;
    assert_eq!(check_health(&offline.socket()).await.expect("should respond"), HealthStatus::NotReady);
    let agent = RunningAgent::start(Cluster::new()).await;
    let socket = agent.socket();
    eventually("the agent is healthy", || async {
        (check_health(&socket).await.ok()? == HealthStatus::Healthy).then_some(())
    })
    .await;
    agent.stop().await;
    let error = check_health(&socket).await.expect_err("the agent has stopped");
    assert!(matches!(error, WorkloadError::AgentUnreachable { .. }), "{error}");
}

#[tokio::test]
async fn quarantine_removes_svid_and_revocation_replaces_it() {
    let cluster = Cluster::new();
    cluster.register("a", &[own_uid()], 1, "");
    cluster.register("b", &[own_uid()], 2, "");
    let agent = RunningAgent::start(cluster.clone()).await;
    let mut stream = eventually("the stream opens", || async { watch_x509(&agent.socket()).await.ok() }).await;
    let mut next =
        async || soon("an update", stream.next()).await.expect("stream should not fail").expect("should exist");
    let a = cluster.id("a").to_string();
    let b = cluster.id("b").to_string();
    let first = next().await;
    assert_eq!(ids(&first), [&a, &b]);

    let revocation = |target, max_sequence| Revocation {
        namespace: NamespaceName::parse("default").expect("valid name"),
        target,
        max_sequence,
    };
    cluster.set_trust_policy([revocation(RevocationTarget::parse(&a).expect("valid SPIFFE ID"), None)], []);
    assert_eq!(ids(&next().await), [&b]);
    cluster.set_trust_policy([], []);
    assert_eq!(ids(&next().await), [&a, &b], "released");

    let serial = ca::Serial::from_certificate(&first[1].chain[0]).expect("parse serial number");
    cluster.set_trust_policy([revocation(RevocationTarget::Serial(serial), Some(0))], []);
    let replaced = next().await;
    assert_eq!(ids(&replaced), [&a, &b]);
    assert_ne!(replaced[1].chain, first[1].chain);
    agent.stop().await;
}

/// Returns settings that make the agent write the current user's SVID to `dir/files`. After each update, the agent runs
/// a command that appends a line to `dir/reloaded`, so that a test can count the updates.
fn delivery(dir: &Path) -> FileDelivery {
    let log_path = dir.join("reloaded").display().to_string();
    FileDelivery {
        directory: dir.join("files"),
        user: format!("{}:{}", rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw()),
        spiffe_id: None,
        hint: None,
        profile: None,
        pkcs12_password_file: None,
        signal: None,
        pid_file: None,
        command: vec!["sh".to_owned(), "-c".to_owned(), format!("echo reloaded >> {log_path}")],
    }
}

/// Checks that `pem` contains a certificate for `api` and its matching key.
fn check_pair(cluster: &Cluster, pem: &[u8]) {
    let leaf = CertificateDer::from_pem_slice(pem).expect("parse certificate");
    let key = PrivatePkcs8KeyDer::from_pem_slice(pem).expect("private key should be present");
    let key = crypto::sign::P256Signer::from_pkcs8(key.secret_pkcs8_der()).expect("reads");
    assert_eq!(ca::spki_hash_of_cert(&leaf).expect("parses"), ca::spki_hash(&key.spki_der()));
    let id = ca::verify_peer(&[leaf], &Bundles::new([cluster.bundle()]), now()).expect("verifies");
    assert_eq!(id, cluster.id("api"), "an entry with a path selector should not match a file delivery");
}

/// Checks that the keystore has the contents of the PEM files, under the password without its trailing newline.
fn check_keystore(cluster: &Cluster, files: &Path, password: &str) {
    let read = |name: &str| std::fs::read(files.join(name)).expect("should exist");
    let key = pki_file::private_key(&read("key.pem")).expect("private key should be present");
    let chain = pki_file::certificates(&read("svid.pem")).expect("chain should be present");
    let expected = Keystore { alias: "svid", key: key.expose(), chain: &chain, roots: &cluster.bundle().roots };
    let written = read("identity.p12");
    // A keystore ends with its salt and a 4-byte iteration count.
    let salt = written[..written.len() - 4].last_chunk().expect("has a salt");
    assert!(written == expected.encode(password, salt).expect("encodes"));
}

#[tokio::test]
async fn files_are_consistent_and_track_entry() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let cluster = Cluster::new();
    cluster.register("api", &[own_uid()], 1, "");
    cluster.register("program", &[own_uid(), agent_tests::own_path()], 0, "");
    let password = dir.path().join("password");
    std::fs::write(&password, "changeit\n").expect("writes");
    std::fs::set_permissions(&password, std::fs::Permissions::from_mode(0o600)).expect("changes");
    let delivery = FileDelivery { pkcs12_password_file: Some(password.clone()), ..delivery(dir.path()) };
    let agent =
        RunningAgent::start_with(cluster.clone(), |config| ServeConfig { deliveries: vec![delivery], ..config }).await;
    let notifications = || std::fs::read_to_string(dir.path().join("reloaded")).map_or(0, |text| text.lines().count());
    let notified_times = |expected: usize| std::future::ready((notifications() == expected).then_some(()));
    eventually("the program is notified", || notified_times(1)).await;

    let files = dir.path().join("files");
    let read = |name: &str| std::fs::read(files.join(name)).expect("should exist");
    let first = read("identity.pem");
    check_pair(&cluster, &first);
    check_keystore(&cluster, &files, "changeit");
    assert_eq!([read("key.pem"), read("svid.pem")].concat(), first);
    assert_eq!(read("bundle.pem"), cluster.bundle().roots_pem().into_bytes());
    let mode = |name: &str| std::fs::metadata(files.join(name)).expect("should exist").permissions().mode() & 0o777;
    let modes = ["key.pem", "identity.pem", "identity.p12", "svid.pem", "bundles.json"].map(mode);
    assert_eq!(modes, [0o600, 0o600, 0o600, 0o644, 0o644]);
    let acknowledged = || std::future::ready(cluster.acknowledged().contains(&cluster.sequence()).then_some(()));
    eventually("the bundle is acknowledged", acknowledged).await;

    let keystore = read("identity.p12");
    cluster.register_with("api", &[own_uid()], 1, "", &["api.test.example"]);
    eventually("the program is notified again", || notified_times(2)).await;
    assert!(read("identity.pem") != first && read("identity.p12") != keystore);
    std::fs::write(&password, "changed").expect("writes");
    cluster.repeat();
    eventually("the new password takes effect", || notified_times(3)).await;
    check_keystore(&cluster, &files, "changed");
    cluster.repeat();
    cluster.delete("api");
    eventually("the files are removed", || std::future::ready((!files.join("bundle.pem").exists()).then_some(())))
        .await;
    assert_eq!(
        (std::fs::read_dir(&files).expect("should exist").count(), notifications()),
        (0, 3),
        "expected no files and no extra notification"
    );
    agent.stop().await;
}

/// Regression test: the retry found the files unchanged, skipped the notification, and marked the bundle as delivered.
#[tokio::test]
async fn failed_reload_is_retried() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let cluster = Cluster::new();
    cluster.register("api", &[own_uid()], 1, "");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let script = format!("echo tried >> {}; test -e {} && touch {}", path("tries"), path("reads"), path("reloaded"));
    let delivery = FileDelivery { command: vec!["sh".to_owned(), "-c".to_owned(), script], ..delivery(dir.path()) };
    let agent =
        RunningAgent::start_with(cluster.clone(), |config| ServeConfig { deliveries: vec![delivery], ..config }).await;
    let exists = |name: &'static str| {
        let result = dir.path().join(name).exists().then_some(());
        std::future::ready(result)
    };
    eventually("the first notification attempt", || exists("tries")).await;
    std::fs::write(dir.path().join("reads"), "").expect("writes");
    eventually("the program is notified", || exists("reloaded")).await;
    agent.stop().await;
}

/// Regression test: the restarted agent loaded the same SVID from its cache, so the files were unchanged.
#[tokio::test]
async fn pending_reload_survives_restart() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let cluster = Cluster::new();
    cluster.register("api", &[own_uid()], 1, "");
    let exists = |name: &'static str| std::future::ready(dir.path().join(name).exists().then_some(()));
    let start = async |script: String| {
        let command = vec!["sh".to_owned(), "-c".to_owned(), script];
        let delivery = FileDelivery { command, ..delivery(dir.path()) };
        let cache = Cache::new(dir.path().join("cache"), &SecretBytes::from_vec(vec![1; 32]));
        let config =
            |config: ServeConfig| ServeConfig { deliveries: vec![delivery], cache: Some(Arc::new(cache)), ..config };
        RunningAgent::start_with(cluster.clone(), config).await
    };
    let path = |name: &str| dir.path().join(name).display().to_string();
    let agent = start(format!("touch {}; exit 1", path("tried"))).await;
    eventually("the first notification attempt", || exists("tried")).await;
    agent.stop().await;
    let read = || std::fs::read(dir.path().join("files/svid.pem")).expect("should exist");
    let before = read();
    let agent = start(format!("touch {}", path("reloaded"))).await;
    eventually("the program is notified", || exists("reloaded")).await;
    assert_eq!(read(), before);
    agent.stop().await;
}

#[tokio::test]
async fn invalid_delivery_fails_at_startup() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let valid = delivery(dir.path());
    for (expected, invalid) in [
        ("not absolute", FileDelivery { directory: "files".into(), ..valid.clone() }),
        ("no user", FileDelivery { user: "nonexistent-user".to_owned(), ..valid.clone() }),
        ("must be set together", FileDelivery { signal: Some("HUP".to_owned()), command: Vec::new(), ..valid.clone() }),
    ] {
        let config = ServeConfig { deliveries: vec![invalid], ..ServeConfig::new(dir.path().join("agent.sock")) };
        let error = agent::serve(UnreachableUpstream, config, std::future::pending()).await.expect_err("refused");
        assert!(error.to_string().contains(expected), "{error}");
    }
}

async fn sds(agent: &RunningAgent) -> tonic::transport::Channel {
    svids(agent).await;
    crate::channel(&agent.socket()).await
}

fn secret(any: &prost_types::Any) -> wire::Secret {
    wire::Secret::decode(any.value.as_slice()).expect("decode secret")
}

fn certificate(secret: &wire::Secret) -> Vec<u8> {
    secret
        .tls_certificate
        .as_ref()
        .and_then(|pair| pair.certificate_chain.clone())
        .expect("certificate chain should be set")
        .inline_bytes
}

/// Returns the roots in PEM of each trust domain in a secret for Envoy's SPIFFE validator.
fn validator_roots(secret: wire::Secret) -> Vec<(String, Vec<u8>)> {
    let config = secret.validation_context.and_then(|context| context.custom_validator_config?.typed_config);
    let config = config.expect("validator config should be set").value;
    let domains = wire::SpiffeCertValidatorConfig::decode(config.as_slice()).expect("decodes").trust_domains;
    domains.into_iter().map(|domain| (domain.name, domain.trust_bundle.expect("has roots").inline_bytes)).collect()
}

#[tokio::test]
async fn sds_and_files_deliver_external_roots_until_removed() {
    let cluster = Cluster::new();
    let dir = tempfile::tempdir().expect("create temp dir");
    cluster.register("api", &[own_uid()], 1, "");
    let deliveries = vec![delivery(dir.path())];
    let agent = RunningAgent::start_with(cluster.clone(), |config| ServeConfig { deliveries, ..config }).await;
    let client = sds(&agent).await;
    for external in [Some(Cluster::new().bundle()), None] {
        let expected = external.iter().fold(cluster.bundle(), ca::Bundle::with_external).roots_pem().into_bytes();
        cluster.set_external(external);
        let is_written = || std::fs::read(dir.path().join("files/bundle.pem")).ok().filter(|pem| *pem == expected);
        eventually("the new bundle file", || std::future::ready(is_written())).await;
        let request = wire::DiscoveryRequest { resource_names: vec!["ROOTCA".to_owned()], ..Default::default() };
        let resources = client.unary(request).await.expect("responds").into_inner().resources;
        assert_eq!(validator_roots(secret(&resources[0])), [("test.chancery".to_owned(), expected)]);
    }
    agent.stop().await;
}

#[tokio::test]
async fn profile_certificate_is_shared_survives_restart_and_is_replaced_once_revoked() {
    let cluster = Cluster::new();
    let dir = tempfile::tempdir().expect("create temp dir");
    cluster.register("api", &[own_uid()], 1, "");
    cluster.register("other", &[own_uid()], 2, "");
    let config = |config: ServeConfig| {
        let cache = Cache::new(dir.path().join("cache"), &SecretBytes::from_vec(vec![1; 32]));
        let delivery = FileDelivery { profile: Some("db".parse().expect("valid name")), ..delivery(dir.path()) };
        ServeConfig { deliveries: vec![delivery], cache: Some(Arc::new(cache)), ..config }
    };
    let file = |name: &str| dir.path().join("files").join(name);
    let delivered = |index: usize| {
        let expected = cluster.certificates().get(index).map(|der| ca::certificate_pem(der));
        let written = std::fs::read_to_string(file("fullchain.pem")).ok();
        std::future::ready(written.filter(|pem| Some(pem) == expected.as_ref() && !file(".owed").exists()))
    };
    let agent = RunningAgent::start_with(cluster.clone(), config).await;
    let first = eventually("the files", || delivered(0)).await;
    let root = ca::certificate_pem(agent_tests::PROFILE_ROOT);
    assert_eq!(std::fs::read_to_string(file("bundle.pem")).expect("should exist"), root);

    let client = sds(&agent).await;
    let request = |name: &str| wire::DiscoveryRequest { resource_names: vec![name.to_owned()], ..Default::default() };
    let resources = client.unary(request("default#db")).await.expect("responds").into_inner().resources;
    assert_eq!(certificate(&secret(&resources[0])), first.as_bytes());
    let resources = client.unary(request("ROOTCA#db")).await.expect("responds").into_inner().resources;
    let trusted = secret(&resources[0]).validation_context.and_then(|context| context.trusted_ca);
    assert_eq!(trusted.expect("has roots").inline_bytes, root.as_bytes());
    for (name, code) in [
        (format!("{}#db", cluster.id("other")), tonic::Code::PermissionDenied),
        (format!("{}#db", cluster.id("absent")), tonic::Code::InvalidArgument),
        ("default#../db".to_owned(), tonic::Code::InvalidArgument),
    ] {
        assert_eq!(client.unary(request(&name)).await.expect_err("refused").code(), code, "{name}");
    }
    agent.stop().await;

    std::fs::remove_file(file("fullchain.pem")).expect("removes");
    let agent = RunningAgent::start_with(cluster.clone(), config).await;
    eventually("the cached certificate", || delivered(0)).await;
    agent.stop().await;

    cluster.revoke_certificates();
    let agent = RunningAgent::start_with(cluster.clone(), config).await;
    eventually("a replacement for the revoked certificate", || delivered(1)).await;
    let serial = ca::Serial::from_certificate(&svids(&agent).await[0].chain[0]).expect("parse serial number");
    let namespace = NamespaceName::default_namespace();
    let target = RevocationTarget::Serial(serial);
    cluster.set_trust_policy([Revocation { namespace, target, max_sequence: Some(0) }], []);
    eventually("a replacement after the revocation of its SVID", || delivered(2)).await;
    cluster.delete("other");
    cluster.delete("api");
    eventually("the files are removed", || std::future::ready((!file("fullchain.pem").exists()).then_some(()))).await;
    assert_eq!(cluster.certificates().len(), 3);
    agent.stop().await;
}

#[tokio::test]
async fn sds_streams_requested_secrets_after_ack() {
    let cluster = Cluster::new();
    cluster.register("api", &[own_uid()], 1, "");
    let agent = RunningAgent::start(cluster.clone()).await;
    let (requests, stream) = mpsc::channel(8);
    let stream = tokio_stream::wrappers::ReceiverStream::new(stream);
    let request = |names: &[&str], nonce: &str| {
        let resource_names = names.iter().map(|name| (*name).to_owned()).collect();
        wire::DiscoveryRequest { resource_names, response_nonce: nonce.to_owned(), ..Default::default() }
    };
    let mut responses = sds(&agent).await.streaming(stream).await.expect("opens").into_inner();
    requests.send(request(&["default"], "")).await.expect("sent");
    let first =
        soon("the first response", responses.message()).await.expect("stream should not fail").expect("should exist");
    let [resource] = first.resources.as_slice() else { panic!("{} resources", first.resources.len()) };
    assert_eq!(secret(resource).name, "default");

    cluster.register_with("api", &[own_uid()], 1, "", &["api.test.example"]);
    requests.send(request(&["default"], "of another stream")).await.expect("sent");
    requests.send(request(&["default"], &first.nonce)).await.expect("sent");
    let second =
        soon("the second response", responses.message()).await.expect("stream should not fail").expect("should exist");
    assert_ne!(certificate(&secret(&second.resources[0])), certificate(&secret(resource)));
    assert_ne!(second.version_info, first.version_info);

    requests.send(request(&["ROOTCA", "spiffe://test.chancery"], &second.nonce)).await.expect("sent");
    let bundles =
        soon("bundles", responses.message()).await.expect("stream should not fail").expect("should exist").resources;
    let expected = ("test.chancery".to_owned(), cluster.bundle().roots_pem().into_bytes());
    assert_eq!(bundles.iter().map(secret).flat_map(validator_roots).collect::<Vec<_>>(), vec![expected; 2]);
    requests.send(request(&["ROOTCA", "default"], "3")).await.expect("sent");
    soon("the SVID", responses.message()).await.expect("stream should not fail");
    cluster.delete("api");
    requests.send(request(&["ROOTCA", "default"], "4")).await.expect("sent");
    assert_eq!(
        soon("the stream closes", responses.message()).await.expect_err("soon should fail").code(),
        tonic::Code::InvalidArgument
    );
    let without_identity = crate::channel(&agent.socket()).await.unary(request(&[], "")).await.expect("responds");
    let names: Vec<_> = without_identity.get_ref().resources.iter().map(|any| secret(any).name).collect();
    assert_eq!(names, ["spiffe://test.chancery"]);
    agent.stop().await;
}

#[tokio::test]
async fn sds_fetch_returns_svid_and_plain_bundle() {
    let cluster = Cluster::new();
    cluster.register("api", &[own_uid()], 1, "");
    let agent = RunningAgent::start(cluster.clone()).await;
    let resource_names = vec!["default".to_owned(), "ROOTCA".to_owned()];
    let fields = [("disable_spiffe_cert_validation".to_owned(), true.into())].into();
    let node = Some(wire::Node { metadata: Some(prost_types::Struct { fields }) });
    let fetch_request = wire::DiscoveryRequest { resource_names, node, ..wire::DiscoveryRequest::default() };
    let response = sds(&agent).await.unary(fetch_request).await.expect("should respond").into_inner();
    let secrets: Vec<_> = response.resources.iter().map(secret).collect();
    let [trust, svid] = secrets.as_slice() else { panic!("{} secrets", secrets.len()) };
    assert_eq!([&trust.name, &svid.name], ["ROOTCA", "default"]);
    let key = svid
        .tls_certificate
        .as_ref()
        .and_then(|pair| pair.private_key.clone())
        .expect("private key should be present")
        .inline_bytes;
    check_pair(&cluster, &[key, certificate(svid)].concat());
    let roots = trust.validation_context.as_ref().and_then(|context| context.trusted_ca.clone()).expect("roots");
    assert_eq!(roots.inline_bytes, cluster.bundle().roots_pem().into_bytes());
    agent.stop().await;
}

#[tokio::test]
async fn sds_delta_sends_only_changes() {
    let cluster = Cluster::new();
    let other = TrustDomain::parse("other.example").expect("valid name");
    cluster.register("api", &[own_uid()], 1, "");
    let agent = RunningAgent::start(cluster.clone()).await;
    let client = sds(&agent).await;
    let (requests, stream) = mpsc::channel(8);
    let stream = tokio_stream::wrappers::ReceiverStream::new(stream);
    let mut responses = client.streaming(stream).await.expect("opens").into_inner();
    let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    let id = cluster.id("api").to_string();
    let request = wire::DeltaDiscoveryRequest {
        resource_names_subscribe: names(&[&id, "ROOTCA", "ALL"]),
        ..wire::DeltaDiscoveryRequest::default()
    };
    requests.send(request).await.expect("sent");
    let mut next = async || {
        soon("a delta response", responses.message()).await.expect("stream should not fail").expect("should exist")
    };
    let resource_names = |response: &wire::DeltaDiscoveryResponse| {
        response.resources.iter().map(|resource| resource.name.clone()).collect::<Vec<_>>()
    };
    let first = next().await;
    assert_eq!(resource_names(&first), ["ROOTCA", "ALL", &id]);
    let ack = |response: &wire::DeltaDiscoveryResponse| wire::DeltaDiscoveryRequest {
        response_nonce: response.nonce.clone(),
        ..wire::DeltaDiscoveryRequest::default()
    };

    // Only the combined `ALL` secret changes.
    cluster.set_trust_policy([], [ca::Bundle { trust_domain: other.clone(), ..cluster.bundle() }]);
    cluster.register_federated("api", own_uid(), &other);
    requests.send(ack(&first)).await.expect("sent");
    let second = next().await;
    assert_eq!((resource_names(&second), second.removed_resources.len()), (names(&["ALL"]), 0));
    let all = validator_roots(secret(second.resources[0].resource.as_ref().expect("has a secret")));
    let domains: Vec<_> = all.iter().map(|(name, _)| name).collect();
    assert_eq!(domains, ["other.example", "test.chancery"]);

    let unsubscribe = wire::DeltaDiscoveryRequest {
        resource_names_subscribe: names(&["ROOTCA"]),
        resource_names_unsubscribe: names(&["ALL"]),
        ..ack(&second)
    };
    requests.send(unsubscribe).await.expect("sent");
    assert_eq!(resource_names(&next().await), ["ROOTCA"], "subscribing again should resend the resource");
    let fetch_request =
        wire::DiscoveryRequest { resource_names: names(&["nothing"]), ..wire::DiscoveryRequest::default() };
    assert_eq!(
        client.unary(fetch_request).await.expect_err("fetch_secrets should fail").code(),
        tonic::Code::InvalidArgument
    );
    agent.stop().await;
}
