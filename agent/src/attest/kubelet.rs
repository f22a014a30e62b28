//! Derives `k8s` selectors (namespace, service account, names, labels, owners and images) from the local kubelet.
//!
//! The kubelet's pod list is cached, so a burst of processes causes one request. It is also fetched periodically, so
//! that the agent's health shows whether new pods can be identified.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ca::Selector;
use serde::Deserialize;
use tokio::sync::{Mutex, watch};
use transport::https;
use transport::https::GetRequest;
use zeroize::Zeroizing;

use crate::config::KubeletConfig;
use crate::limits::PODS_BYTES_MAX;

/// Maximum age of the pod list for a listed container. Labels can change while a pod runs.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// Minimum interval between requests for an unlisted container, which may have just started.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between periodic requests while they fail.
const FAILURE_INTERVAL: Duration = Duration::from_secs(5);

/// A cache of the pods on this host.
#[derive(Debug)]
pub(crate) struct PodCache {
    kubelet: KubeletConfig,
    cached: parking_lot::Mutex<CachedPods>,
    /// Held during a request to the kubelet.
    fetch_lock: Mutex<()>,
}

/// The last pod list.
#[derive(Default, Debug)]
struct CachedPods {
    fetched_at: Option<Instant>,
    selectors: PodSelectors,
}

/// The selectors in a pod list.
#[derive(Default, Debug)]
struct PodSelectors {
    /// The selectors of each container's pod, and its own.
    containers_by_id: BTreeMap<String, (Arc<BTreeSet<Selector>>, BTreeSet<Selector>)>,
    /// The selectors that all containers of a pod have.
    pods_by_uid: BTreeMap<String, Arc<BTreeSet<Selector>>>,
}

impl PodSelectors {
    fn of_container(&self, id: &str) -> Option<BTreeSet<Selector>> {
        self.containers_by_id.get(id).map(|(of_pod, own)| of_pod.union(own).cloned().collect())
    }
}

impl PodCache {
    pub(crate) fn new(kubelet: KubeletConfig) -> Self {
        Self { kubelet, cached: parking_lot::Mutex::default(), fetch_lock: Mutex::default() }
    }

    /// Returns the pod selectors of a container, or `None` if the kubelet has not listed it or cannot be queried.
    pub(crate) async fn container_selectors(&self, id: &str) -> Option<BTreeSet<Selector>> {
        if self.needs_refresh(id) {
            // If the container is in the cached pod list, use its cached selectors instead of waiting for a request in
            // progress.
            let is_listed = self.cached.lock().selectors.containers_by_id.contains_key(id);
            let guard = if is_listed { self.fetch_lock.try_lock().ok() } else { Some(self.fetch_lock.lock().await) };
            if guard.is_some() && self.needs_refresh(id) {
                self.refresh().await;
            }
        }
        self.cached.lock().selectors.of_container(id)
    }

    /// Returns the selectors of a pod in the cached list. The kubelet lists a pod before it starts, but a container
    /// only once its `postStart` hook has finished and its siblings have started.
    pub(crate) fn pod_selectors(&self, uid: &str) -> Option<BTreeSet<Selector>> {
        self.cached.lock().selectors.pods_by_uid.get(uid).map(|selectors| BTreeSet::clone(selectors))
    }

    /// Fetches the pod list periodically, and reports whether the last of these requests succeeded.
    pub(crate) async fn monitor(self: Arc<Self>, is_available: watch::Sender<bool>) {
        loop {
            let guard = self.fetch_lock.lock().await;
            let succeeded = self.refresh().await;
            drop(guard);
            is_available.send_replace(succeeded);
            tokio::time::sleep(if succeeded { REFRESH_INTERVAL } else { FAILURE_INTERVAL }).await;
        }
    }

    /// Replaces the cached list, and returns whether that succeeded. The caller must hold `fetch_lock`.
    async fn refresh(&self) -> bool {
        let result = self.fetch().await;
        let mut cached = self.cached.lock();
        // Set `fetched_at` after the request ends, so that waiting callers do not each retry an unresponsive kubelet.
        cached.fetched_at = Some(Instant::now());
        match result {
            Ok(fetched) => {
                cached.selectors = fetched;
                true
            }
            // Keep the previous list, which still applies to the containers in it.
            Err(error) => {
                tracing::warn!(%error, "cannot list pods from the kubelet");
                false
            }
        }
    }

    fn needs_refresh(&self, id: &str) -> bool {
        let cached = self.cached.lock();
        let max_age =
            if cached.selectors.containers_by_id.contains_key(id) { REFRESH_INTERVAL } else { RETRY_INTERVAL };
        cached.fetched_at.is_none_or(|fetched_at| fetched_at.elapsed() >= max_age)
    }

    async fn fetch(&self) -> Result<PodSelectors, String> {
        let KubeletConfig { url, ca_file, token_file: token } = &self.kubelet;
        let tls = https::tls_from_file(ca_file)?;
        let token_text = std::fs::read_to_string(token).map_err(|error| format!("`{}`: {error}", token.display()));
        let token = Zeroizing::new(token_text?);
        let url = format!("{}/pods", url.trim_end_matches('/'));
        let request = GetRequest { url: &url, tls, bearer_token: Some(token.trim()), max_bytes: PODS_BYTES_MAX };
        let response = https::get_direct(request).await.map_err(|error| error.to_string())?;
        if response.status != 200 {
            return Err(format!("`{url}` returned HTTP status {}", response.status));
        }
        parse_pod_list(&response.body).map_err(|error| error.to_string())
    }
}

#[derive(Deserialize)]
struct PodList {
    #[serde(default)]
    items: Vec<Pod>,
}

#[derive(Deserialize)]
struct Pod {
    metadata: Metadata,
    spec: Spec,
    #[serde(default)]
    status: Status,
}

#[derive(Deserialize)]
struct Metadata {
    name: String,
    namespace: String,
    #[serde(default)]
    labels: BTreeMap<String, String>,
    #[serde(default)]
    uid: String,
    #[serde(default, rename = "ownerReferences")]
    owners: Vec<Owner>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Owner {
    kind: String,
    name: String,
    uid: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    #[serde(default)]
    service_account_name: String,
    #[serde(default)]
    node_name: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Status {
    container_statuses: Vec<Container>,
    init_container_statuses: Vec<Container>,
    ephemeral_container_statuses: Vec<Container>,
}

#[derive(Deserialize)]
struct Container {
    name: String,
    /// `containerd://{id}`. Empty until the container has started.
    #[serde(rename = "containerID", default)]
    id: String,
    #[serde(default)]
    image: String,
    #[serde(rename = "imageID", default)]
    image_id: String,
}

impl Container {
    /// Returns a selector of the kind `kind` for the name of the image, and one for its ID.
    fn images(&self, kind: &str) -> [String; 2] {
        [&self.image, &self.image_id].map(|image| format!("k8s:{kind}:{image}"))
    }
}

/// Parses a Kubernetes core/v1 PodList into selectors. Values that are not valid in a selector are omitted.
fn parse_pod_list(list: &[u8]) -> serde_json::Result<PodSelectors> {
    let PodList { items } = serde_json::from_slice(list)?;
    let mut parsed = PodSelectors::default();
    for Pod { metadata, spec, status } in items {
        let labels = metadata.labels.iter().map(|(key, value)| format!("k8s:label:{key}:{value}"));
        let owners = metadata.owners.iter().flat_map(|Owner { kind, name, uid }| {
            [format!("k8s:pod-owner:{kind}:{name}"), format!("k8s:pod-owner-uid:{kind}:{uid}")]
        });
        let Status { container_statuses, init_container_statuses, ephemeral_container_statuses } = status;
        let images = container_statuses.iter().flat_map(|container| container.images("pod-image"));
        let init_images = init_container_statuses.iter().flat_map(|container| container.images("pod-init-image"));
        let names = [
            format!("k8s:ns:{}", metadata.namespace),
            format!("k8s:sa:{}", spec.service_account_name),
            format!("k8s:pod:{}", metadata.name),
            format!("k8s:pod-uid:{}", metadata.uid),
            format!("k8s:node-name:{}", spec.node_name),
        ];
        let texts = names.into_iter().chain(labels).chain(owners).chain(images).chain(init_images);
        let pod_selectors = Arc::new(valid_selectors(texts));
        for container in container_statuses.iter().chain(&init_container_statuses).chain(&ephemeral_container_statuses)
        {
            let Some((_, id)) = container.id.split_once("://") else { continue };
            let own =
                container.images("container-image").into_iter().chain([format!("k8s:container:{}", container.name)]);
            parsed.containers_by_id.insert(id.to_owned(), (Arc::clone(&pod_selectors), valid_selectors(own)));
        }
        parsed.pods_by_uid.insert(metadata.uid, pod_selectors);
    }
    Ok(parsed)
}

fn valid_selectors(texts: impl Iterator<Item = String>) -> BTreeSet<Selector> {
    texts.filter_map(|text| Selector::parse(&text).ok()).collect()
}

/// Fuzzing entry point: parses a pod list into selectors by container ID.
#[must_use]
pub fn parse_pods(list: &[u8]) -> Option<BTreeMap<String, BTreeSet<Selector>>> {
    let parsed = parse_pod_list(list).ok()?;
    parsed.containers_by_id.keys().map(|id| Some((id.clone(), parsed.of_container(id)?))).collect()
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
    use tempfile::TempDir;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::testkit::Host;

    const TOKEN: &str = "a-token";
    const EMPTY_POD_LIST: &str = r#"{"items":[]}"#;
    const CONTAINER: &str = "0f";
    const POD_LIST: &str = r#"{"items":[{"metadata":{"name":"api-7d4","namespace":"pay"},"spec":{},
        "status":{"containerStatuses":[{"name":"app","containerID":"containerd://0f"}]}}]}"#;

    /// The `authorization` header of each request received.
    type AuthHeaders = Arc<parking_lot::Mutex<Vec<String>>>;

    /// A fake kubelet that serves its pod list over TLS and requires the token.
    struct FakeKubelet {
        settings: KubeletConfig,
        pods: watch::Sender<&'static str>,
        auth_headers: AuthHeaders,
        dir: TempDir,
    }

    impl FakeKubelet {
        async fn start() -> Self {
            let host = Host::new("node.example");
            let dir = tempfile::tempdir().expect("create temp dir");
            let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(host.key.to_pkcs8().expose().to_vec()));
            let tls = rustls::ServerConfig::builder_with_provider(crypto::tls::provider())
                .with_protocol_versions(&[&rustls::version::TLS13])
                .expect("TLS 1.3")
                .with_no_client_auth()
                .with_single_cert(vec![host.certificate.into()], key)
                .expect("certificate should match key");
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
            let url = format!("https://{}/", listener.local_addr().expect("bound"));
            let ca_file = dir.path().join("roots.pem");
            let token = dir.path().join("token");
            std::fs::write(&ca_file, ca::certificate_pem(&host.root)).expect("writes");
            std::fs::write(&token, format!("{TOKEN}\n")).expect("writes");
            let (pods, pods_rx) = watch::channel(EMPTY_POD_LIST);
            let auth_headers = AuthHeaders::default();
            tokio::spawn(serve_pods(listener, TlsAcceptor::from(Arc::new(tls)), pods_rx, Arc::clone(&auth_headers)));
            Self { settings: KubeletConfig { url, ca_file, token_file: token }, pods, auth_headers, dir }
        }

        fn auth_headers(&self) -> Vec<String> {
            self.auth_headers.lock().clone()
        }
    }

    async fn serve_pods(
        listener: TcpListener,
        tls: TlsAcceptor,
        pods_rx: watch::Receiver<&'static str>,
        auth_headers: AuthHeaders,
    ) {
        while let Ok((tcp, _)) = listener.accept().await {
            let Ok(mut stream) = tls.accept(tcp).await else { continue };
            let mut request = Vec::new();
            let mut chunk = [0; 4_096];
            while !request.ends_with(b"\r\n\r\n") {
                let Ok(bytes @ 1..) = stream.read(&mut chunk).await else { break };
                request.extend_from_slice(&chunk[..bytes]);
            }
            let request = String::from_utf8_lossy(&request);
            let token = request.lines().find_map(|line| line.strip_prefix("authorization: ")).unwrap_or_default();
            auth_headers.lock().push(token.to_owned());
            let is_authorized =
                request.starts_with("GET /pods HTTP/1.1\r\n") && token.strip_prefix("Bearer ") == Some(TOKEN);
            // The success and failure responses differ only in their status.
            let status = if is_authorized { "200 OK" } else { "401 Unauthorized" };
            let body = *pods_rx.borrow();
            let length = body.len();
            let response = format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}");
            stream.write_all(response.as_bytes()).await.ok();
            stream.shutdown().await.ok();
        }
    }

    #[tokio::test]
    async fn retries_until_kubelet_lists_container() {
        let server = FakeKubelet::start().await;
        let pods = PodCache::new(server.settings.clone());
        let set_cache_age = |ago: Duration| pods.cached.lock().fetched_at = Instant::now().checked_sub(ago);
        let both = tokio::join!(pods.container_selectors(CONTAINER), pods.container_selectors(CONTAINER));
        assert_eq!(
            (both, server.auth_headers().len()),
            ((None, None), 1),
            "concurrent lookups should share one request"
        );
        server.pods.send_replace(POD_LIST);
        set_cache_age(RETRY_INTERVAL);
        let selectors = pods.container_selectors(CONTAINER).await.expect("the container should be listed");
        assert!(selectors.contains(&Selector::parse("k8s:ns:pay").expect("valid selector")), "{selectors:?}");
        set_cache_age(RETRY_INTERVAL);
        pods.container_selectors(CONTAINER).await.expect("the container should be cached");
        assert_eq!(
            server.auth_headers(),
            ["Bearer a-token"; 2],
            "a listed container should not trigger another request yet"
        );

        // The token file is read for each request, so this invalid token is sent next.
        std::fs::write(&server.settings.token_file, "expired").expect("writes");
        set_cache_age(REFRESH_INTERVAL);
        assert_eq!(
            pods.container_selectors(CONTAINER).await,
            Some(selectors),
            "cached selectors should survive a failed refresh"
        );
        assert_eq!(server.auth_headers().last().map(String::as_str), Some("Bearer expired"));
    }

    #[tokio::test]
    async fn no_selectors_with_wrong_token_or_ca() {
        let server = FakeKubelet::start().await;
        server.pods.send_replace(POD_LIST);
        let token = server.dir.path().join("another");
        let ca_file = server.dir.path().join("others.pem");
        std::fs::write(&token, "another").expect("writes");
        std::fs::write(&ca_file, ca::certificate_pem(&Host::new("node.example").root)).expect("writes");
        let settings = || server.settings.clone();
        for settings in [KubeletConfig { token_file: token, ..settings() }, KubeletConfig { ca_file, ..settings() }] {
            assert_eq!(PodCache::new(settings).container_selectors(CONTAINER).await, None);
        }
        assert_eq!(server.auth_headers(), ["Bearer another"], "the token should not be sent to an untrusted server");
        assert!(
            PodCache::new(settings()).container_selectors(CONTAINER).await.is_some(),
            "the valid settings should work"
        );
    }

    #[tokio::test]
    async fn monitor_reports_whether_pods_can_be_listed() {
        let server = FakeKubelet::start().await;
        let token_file = server.dir.path().join("another");
        std::fs::write(&token_file, "another").expect("writes");
        let rejected = KubeletConfig { token_file, ..server.settings.clone() };
        for (settings, expected) in [(server.settings.clone(), true), (rejected, false)] {
            let (sender, mut is_available) = watch::channel(!expected);
            let task = tokio::spawn(Arc::new(PodCache::new(settings)).monitor(sender));
            is_available.changed().await.expect("the monitor runs");
            assert_eq!(*is_available.borrow(), expected);
            task.abort();
        }
    }

    #[tokio::test]
    async fn pod_is_known_before_its_containers() {
        let server = FakeKubelet::start().await;
        server.pods.send_replace(
            r#"{"items":[{"metadata":{"name":"api-7d4","namespace":"pay","uid":"1a-2b"},
                "spec":{"serviceAccountName":"api"},"status":{"containerStatuses":[{"name":"app"}]}}]}"#,
        );
        let pods = PodCache::new(server.settings.clone());
        assert_eq!((pods.container_selectors(CONTAINER).await, pods.pod_selectors("3c-4d")), (None, None));
        let selectors: Vec<_> = pods.pod_selectors("1a-2b").expect("listed").iter().map(ToString::to_string).collect();
        assert_eq!(selectors, ["k8s:ns:pay", "k8s:pod-uid:1a-2b", "k8s:pod:api-7d4", "k8s:sa:api"]);
    }

    #[test]
    fn containers_inherit_pod_selectors() {
        let list = r#"{"kind":"PodList","items":[
            {"metadata":{"name":"api-7d4","namespace":"pay","labels":{"app.kubernetes.io/name":"api","note":""},
                         "ownerReferences":[{"kind":"ReplicaSet","name":"api","uid":"3c"}]},
             "spec":{"serviceAccountName":"api","nodeName":"n1"},
             "status":{"containerStatuses":[{"name":"waiting","image":"proxy:2"},
                         {"name":"app","containerID":"containerd://0f","image":"api:1","imageID":"api@sha256:5e"}],
                       "initContainerStatuses":[{"name":"setup","containerID":"containerd://1e","image":"setup:3"}]}},
            {"metadata":{"name":"new","namespace":"pay"},"spec":{}}]}"#;
        let parsed = parse_pods(list.as_bytes()).expect("parse pod list");
        assert_eq!(parsed.keys().collect::<Vec<_>>(), ["0f", "1e"]);
        let selectors: Vec<_> = parsed["0f"].iter().map(ToString::to_string).collect();
        let expected = [
            "k8s:container-image:api:1",
            "k8s:container-image:api@sha256:5e",
            "k8s:container:app",
            "k8s:label:app.kubernetes.io/name:api",
            "k8s:node-name:n1",
            "k8s:ns:pay",
            "k8s:pod-image:api:1",
            "k8s:pod-image:api@sha256:5e",
            "k8s:pod-image:proxy:2",
            "k8s:pod-init-image:setup:3",
            "k8s:pod-owner-uid:ReplicaSet:3c",
            "k8s:pod-owner:ReplicaSet:api",
            "k8s:pod:api-7d4",
            "k8s:sa:api",
        ];
        assert_eq!(selectors, expected);
        assert!(parse_pods(b"{}").expect("should parse").is_empty() && parse_pod_list(b"[").is_err());
    }
}
