//! Which pod a container belongs to, as the kubelet of this host says it: namespace, service account, names and labels.
//!
//! It is asked only while an entry asks for such things. Its answer is kept for a while, so that a stampede of processes costs one question.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ca::Selector;
use chancery_client::https::{self, Get};
use serde::Deserialize;
use tokio::sync::Mutex;
use types::limits::PODS_BYTES_MAX;
use zeroize::Zeroizing;

/// Labels may change under a running pod: this old they are read again.
const FRESH: Duration = Duration::from_secs(30);
/// A container that was not listed may have started since; nobody makes us ask more often than this.
const AGAIN: Duration = Duration::from_secs(1);

/// The kubelet of this host.
#[derive(Clone, Debug)]
pub struct Kubelet {
    /// `https://{name of the node}:10250`.
    pub url: String,
    /// PEM file of the authorities that its certificate is held against.
    pub authorities: PathBuf,
    /// File with the token that is shown to it, read again each time.
    pub token: PathBuf,
}

/// The pods of this host.
#[derive(Debug)]
pub(crate) struct Pods {
    kubelet: Kubelet,
    known: std::sync::Mutex<Known>,
    /// Held by whoever asks.
    asking: Mutex<()>,
}

/// By container id.
#[derive(Default, Debug)]
struct Known {
    asked: Option<Instant>,
    containers: BTreeMap<String, BTreeSet<Selector>>,
}

impl Pods {
    pub(crate) fn of(kubelet: Kubelet) -> Self {
        Self { kubelet, known: std::sync::Mutex::default(), asking: Mutex::default() }
    }

    /// What holds for the processes of a container; none when the kubelet does not know it yet, or cannot be asked.
    pub(crate) async fn of_container(&self, id: &str) -> Option<BTreeSet<Selector>> {
        if self.is_due(id) {
            // A container that is known does not wait for an answer about another.
            let is_known = self.known().containers.contains_key(id);
            let turn = if is_known { self.asking.try_lock().ok() } else { Some(self.asking.lock().await) };
            if turn.is_some() && self.is_due(id) {
                let answer = self.ask().await;
                let mut known = self.known();
                match answer {
                    Ok(containers) => known.containers = containers,
                    // What it said before still holds for the containers that it named.
                    Err(error) => tracing::warn!(%error, "the kubelet does not list its pods"),
                }
                // From the answer on: those who have waited for it do not ask a silent kubelet one after the other.
                known.asked = Some(Instant::now());
            }
        }
        self.known().containers.get(id).cloned()
    }

    fn is_due(&self, id: &str) -> bool {
        let known = self.known();
        let enough = if known.containers.contains_key(id) { FRESH } else { AGAIN };
        known.asked.is_none_or(|asked| asked.elapsed() >= enough)
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn ask(&self) -> Result<BTreeMap<String, BTreeSet<Selector>>, String> {
        let Kubelet { url, authorities, token } = &self.kubelet;
        let tls = https::tls_of_file(authorities)?;
        let read = std::fs::read_to_string(token).map_err(|error| format!("`{}`: {error}", token.display()));
        let token = Zeroizing::new(read?);
        let url = format!("{}/pods", url.trim_end_matches('/'));
        let request = Get { url: &url, tls, bearer: Some(token.trim()), bytes_max: PODS_BYTES_MAX };
        let answer = https::get_direct(request).await.map_err(|error| error.to_string())?;
        if answer.status != 200 {
            return Err(format!("`{url}` answers {}", answer.status));
        }
        containers(&answer.body).map_err(|error| error.to_string())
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
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    #[serde(default)]
    service_account_name: String,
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
    /// `containerd://{id}`; missing until it has started.
    #[serde(rename = "containerID", default)]
    id: String,
}

/// Reads a list of pods (Kubernetes API, core/v1 PodList). What no selector can say is left out.
fn containers(list: &[u8]) -> serde_json::Result<BTreeMap<String, BTreeSet<Selector>>> {
    let PodList { items } = serde_json::from_slice(list)?;
    let mut containers = BTreeMap::new();
    for Pod { metadata, spec, status } in items {
        let labels = metadata.labels.iter().map(|(key, value)| format!("k8s:label:{key}:{value}"));
        let of_pod: Vec<String> = [
            format!("k8s:ns:{}", metadata.namespace),
            format!("k8s:sa:{}", spec.service_account_name),
            format!("k8s:pod:{}", metadata.name),
        ]
        .into_iter()
        .chain(labels)
        .collect();
        let Status { container_statuses, init_container_statuses, ephemeral_container_statuses } = status;
        let all = container_statuses.into_iter().chain(init_container_statuses).chain(ephemeral_container_statuses);
        for Container { name, id } in all {
            let Some((_, id)) = id.split_once("://") else { continue };
            let own = format!("k8s:container:{name}");
            let facts = of_pod.iter().chain([&own]).filter_map(|text| Selector::parse(text).ok()).collect();
            containers.insert(id.to_owned(), facts);
        }
    }
    Ok(containers)
}

/// What a list of pods says of each container: a door for `fuzz/`.
#[cfg(fuzzing)]
#[must_use]
pub fn listed(list: &[u8]) -> Option<BTreeMap<String, BTreeSet<Selector>>> {
    containers(list).ok()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
    use tempfile::TempDir;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio::sync::watch;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::testkit::Host;

    const TOKEN: &str = "a-token";
    const NOTHING: &str = r#"{"items":[]}"#;
    const CONTAINER: &str = "0f";
    const LISTED: &str = r#"{"items":[{"metadata":{"name":"api-7d4","namespace":"pay"},"spec":{},
        "status":{"containerStatuses":[{"name":"app","containerID":"containerd://0f"}]}}]}"#;

    /// What each caller has shown.
    type Shown = Arc<std::sync::Mutex<Vec<String>>>;

    /// A kubelet with a certificate, which lists its pods to whoever has the token.
    struct Server {
        settings: Kubelet,
        pods: watch::Sender<&'static str>,
        shown: Shown,
        folder: TempDir,
    }

    impl Server {
        async fn start() -> Self {
            let (host, folder) = (Host::named("node.example"), tempfile::tempdir().expect("a folder"));
            let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(host.key.to_pkcs8().expose().to_vec()));
            let tls = rustls::ServerConfig::builder_with_provider(crypto::tls::provider())
                .with_protocol_versions(&[&rustls::version::TLS13])
                .expect("TLS 1.3")
                .with_no_client_auth()
                .with_single_cert(vec![host.certificate.into()], key)
                .expect("a certificate and its key");
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
            let url = format!("https://{}/", listener.local_addr().expect("bound"));
            let (authorities, token) = (folder.path().join("roots.pem"), folder.path().join("token"));
            std::fs::write(&authorities, ca::certificate_pem(&host.root)).expect("writes");
            std::fs::write(&token, format!("{TOKEN}\n")).expect("writes");
            let (pods, listed) = watch::channel(NOTHING);
            let shown = Shown::default();
            tokio::spawn(answer(listener, TlsAcceptor::from(Arc::new(tls)), listed, Arc::clone(&shown)));
            Self { settings: Kubelet { url, authorities, token }, pods, shown, folder }
        }

        fn shown(&self) -> Vec<String> {
            self.shown.lock().expect("not poisoned").clone()
        }
    }

    async fn answer(listener: TcpListener, tls: TlsAcceptor, listed: watch::Receiver<&'static str>, shown: Shown) {
        while let Ok((tcp, _)) = listener.accept().await {
            let Ok(mut stream) = tls.accept(tcp).await else { continue };
            let (mut request, mut part) = (Vec::new(), [0; 4_096]);
            while !request.ends_with(b"\r\n\r\n") {
                let Ok(bytes @ 1..) = stream.read(&mut part).await else { break };
                request.extend_from_slice(&part[..bytes]);
            }
            let request = String::from_utf8_lossy(&request);
            let token = request.lines().find_map(|line| line.strip_prefix("authorization: ")).unwrap_or_default();
            shown.lock().expect("not poisoned").push(token.to_owned());
            let is_good = request.starts_with("GET /pods HTTP/1.1\r\n") && token.strip_prefix("Bearer ") == Some(TOKEN);
            // Nothing but the status tells the two answers apart.
            let (status, body) = (if is_good { "200 OK" } else { "401 Unauthorized" }, *listed.borrow());
            let length = body.len();
            let answer = format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}");
            stream.write_all(answer.as_bytes()).await.ok();
            stream.shutdown().await.ok();
        }
    }

    #[tokio::test]
    async fn the_kubelet_is_asked_with_the_token_until_it_lists_the_container() {
        let server = Server::start().await;
        let pods = Pods::of(server.settings.clone());
        let was_asked = |ago: Duration| pods.known().asked = Instant::now().checked_sub(ago);
        let both = tokio::join!(pods.of_container(CONTAINER), pods.of_container(CONTAINER));
        assert_eq!((both, server.shown().len()), ((None, None), 1), "two processes, one question");
        server.pods.send_replace(LISTED);
        was_asked(AGAIN);
        let facts = pods.of_container(CONTAINER).await.expect("it is listed");
        assert!(facts.contains(&Selector::parse("k8s:ns:pay").expect("a selector")), "{facts:?}");
        was_asked(AGAIN);
        pods.of_container(CONTAINER).await.expect("it is known");
        assert_eq!(server.shown(), ["Bearer a-token"; 2], "what is known is not asked for so soon");

        // The token is read again each time, and this one is not good.
        std::fs::write(&server.settings.token, "expired").expect("writes");
        was_asked(FRESH);
        assert_eq!(pods.of_container(CONTAINER).await, Some(facts), "a container does not change pods");
        assert_eq!(server.shown().last().map(String::as_str), Some("Bearer expired"));
    }

    #[tokio::test]
    async fn without_a_good_answer_of_the_kubelet_itself_a_container_is_in_no_pod() {
        let server = Server::start().await;
        server.pods.send_replace(LISTED);
        let (token, authorities) = (server.folder.path().join("another"), server.folder.path().join("others.pem"));
        std::fs::write(&token, "another").expect("writes");
        std::fs::write(&authorities, ca::certificate_pem(&Host::named("node.example").root)).expect("writes");
        let settings = || server.settings.clone();
        for settings in [Kubelet { token, ..settings() }, Kubelet { authorities, ..settings() }] {
            assert_eq!(Pods::of(settings).of_container(CONTAINER).await, None);
        }
        assert_eq!(server.shown(), ["Bearer another"], "a server that nobody vouches for is shown no token");
        assert!(Pods::of(settings()).of_container(CONTAINER).await.is_some(), "nothing else was in the way");
    }

    #[test]
    fn each_container_is_what_its_pod_is() {
        let list = r#"{"kind":"PodList","items":[
            {"metadata":{"name":"api-7d4","namespace":"pay","labels":{"app.kubernetes.io/name":"api","note":""}},
             "spec":{"serviceAccountName":"api","nodeName":"n1"},
             "status":{"containerStatuses":[{"name":"app","containerID":"containerd://0f"},{"name":"waiting"}],
                       "initContainerStatuses":[{"name":"setup","containerID":"containerd://1e"}]}},
            {"metadata":{"name":"new","namespace":"pay"},"spec":{}}]}"#;
        let read = containers(list.as_bytes()).expect("a list");
        assert_eq!(read.keys().collect::<Vec<_>>(), ["0f", "1e"]);
        let facts: Vec<_> = read["0f"].iter().map(ToString::to_string).collect();
        let wanted = [
            "k8s:container:app",
            "k8s:label:app.kubernetes.io/name:api",
            "k8s:ns:pay",
            "k8s:pod:api-7d4",
            "k8s:sa:api",
        ];
        assert_eq!(facts, wanted);
        assert!(containers(b"{}").expect("none").is_empty() && containers(b"[").is_err());
    }
}
