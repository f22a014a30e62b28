//! Fuzz targets for input that an agent receives from unprivileged processes, the kubelet, Docker and the cluster.

use prost::Message as _;
use serde_json::Value;

use super::{json_elements, json_field, text_seeds};
use crate::Target;

/// Raw HTTP/2 bytes sent to the agent's socket. The agent rewrites `:authority` and passes everything else through
/// unchanged.
pub(super) const AUTHORITY: Target = Target::new("agent-authority", authority, || {
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let frame = |flags: u8, payload: &[u8]| [&[0, 0, payload.len() as u8, 1, flags, 0, 0, 0, 1], payload].concat();
    let plain = frame(4, b"\x41\x0arun%2Fagent\x82\x86");
    let padded = frame(0x2c, b"\x02\0\0\0\0\x10\x00\x0a:authority\x03a%b\0\0");
    vec![
        [&[3], &preface[..], &plain, &padded].concat(),
        [&[200], &preface[..], &frame(0, b"\x40\x85\x01\x02\x03\x04\x05\x7f\xff\xff\xff\xff\x0f")].concat(),
    ]
})
.tokens(&[b"%", b":authority", b"\x00\x00\x20\x01\x2c\x00\x00\x00\x01", b"\x7f\xff\xff\xff\xff\x0f", b"\x41"]);

/// Cluster responses to an agent, and the process status reported by the kernel.
pub(super) const CLUSTER: Target = Target::new("agent-cluster", cluster, || {
    let entry = ::proto::ca::v1::Entry {
        name: "namespaces/pay/entries/api".into(),
        spiffe_id: "spiffe://example.org/ns/pay/api".into(),
        selectors: vec!["unix:uid:1000".into()],
        ..Default::default()
    };
    let bundle = ::proto::ca::v1::Bundle { trust_domain: "example.org".into(), sequence: 7, ..Default::default() };
    let watch = ::proto::ca::v1::WatchResponse { bundle: Some(bundle), entries: vec![entry], ..Default::default() };
    vec![
        [&[0][..], &watch.encode_to_vec()].concat(),
        b"\x01\x0a\x01\x00\x12\x06\x08\xff\xff\xff\xff\x0f".to_vec(),
        b"\x02Name:\ta\nUid:\t0\t1\t2\t3\nGid:\t0\t1\t2\t3\nGroups:\t4 5\n".to_vec(),
    ]
});

/// The changes in a `WatchMesh` update. Whatever decodes must survive another encoding.
pub(super) const MESH: Target = Target::new("agent-mesh", mesh, || {
    text_seeds(&[
        r#"[{"policies":["pay",{"revision":7,"documents":{"a":""}}]}]"#,
        r#"[{"revocations":["pay",[["spiffe://td/ns/pay/{a}",null]]]},{"banned_agents":[[[1,2,3,4],9]]}]"#,
        r#"[{"group":["sre",{"members":[{"External":{"issuer":"a","group":"b"}}],"provisioned":["a/c"]}]}]"#,
        r#"[{"posture":["edge",{"posture":{"os":"debian"},"reported_at":1}]},{"issuer":["corp",null]}]"#,
    ])
})
.tokens(&[b"null", b"{\"signals\":[", b"serial:", b"\\u0000"]);

/// The kubelet's pod list. Anyone who can create a pod controls its names and labels. Each container stores its own
/// copy of the labels, which needs extra memory.
pub(super) const PODS: Target = Target::new("agent-pods", pods, || text_seeds(&[POD_LIST, r#"{"items":[]}"#]))
    .tokens(&[b"://", b":", b"/", b"\"labels\":{", b"\"containerID\":", b"\\u003a", b"null", b"[[[["])
    .spare_bytes(4 << 20);

/// Docker's description of the container `0f`. Anyone who can create a container controls its labels and environment.
pub(super) const CONTAINER: Target = Target::new("agent-container", container, || {
    text_seeds(&[r#"{"Id":"0f","Config":{"Image":"api:1","Env":["A=b"],"Labels":{"app":"api","a:b":""}}}"#])
})
.tokens(&[b":", b"\"Labels\":{", b"\"Env\":[", b"{a}", b"\\u003a", b"\\n", b"null", b"[[[["]);

/// The target of an HTTP request between services, which the client chooses.
pub(super) const PATH: Target =
    Target::new("agent-path", path, || text_seeds(&["/a/./b/..//%63af%c3%a9/100%25/?q=/..", "/a/..;/%252e%2Fb"]))
        .tokens(&[b"/..", b"/.", b"//", b"%2e", b"%2F", b"%25", b"%5c", b"%00", b";", b"?", b"#", b"%c0%ae"]);

/// A process's cgroup file. The process can give any name to cgroups below its own.
pub(super) const CGROUP: Target = Target::new("agent-cgroup", cgroup, || {
    let id = "0f".repeat(32);
    vec![
        b"3:pids:/other.service\n0::/system.slice/nginx.service\n".to_vec(),
        b"0::/lxc.payload.c1/system.slice/nginx.service\n".to_vec(),
        format!("0::/kubepods/burstable/pod1a-2b/{id}\n").into_bytes(),
        format!("0::/../kubepods.slice/cri-containerd-{id}.scope/init\n").into_bytes(),
    ]
})
.tokens(&[b"0::", b"\n", b"/", b"/..", b".slice", b".scope", b".service", b"/docker", b"/pod"])
.bytes_max(600);

const POD_LIST: &str = r#"{"kind":"PodList","items":[
{"metadata":{"name":"api-7d4","namespace":"pay","labels":{"app.kubernetes.io/name":"api","a:b":"c"},
  "uid":"1a","ownerReferences":[{"kind":"ReplicaSet","name":"api","uid":"2b"}]},
 "spec":{"serviceAccountName":"api","nodeName":"n1"},
 "status":{"containerStatuses":[{"name":"app","containerID":"containerd://0f","image":"api:1"},{"name":"waiting"}],
  "initContainerStatuses":[{"name":"setup","containerID":"containerd://1e","imageID":"setup@sha256:3c"}]}},
{"metadata":{"name":"web","namespace":"shop"},"spec":{},
 "status":{"ephemeralContainerStatuses":[{"name":"debug","containerID":"cri-o://0e"}]}}]}"#;

fn authority(input: &[u8]) {
    let Some((chunk_len, bytes)) = input.split_first() else { return };
    let rewritten = ::agent::fuzzing::rewrite_connection(bytes, bytes.len());
    assert_eq!(
        rewritten,
        ::agent::fuzzing::rewrite_connection(bytes, usize::from(*chunk_len)),
        "output depends on how the input is chunked"
    );
    assert_eq!(
        ::agent::fuzzing::rewrite_connection(&rewritten, rewritten.len()),
        rewritten,
        "rewriting is not idempotent"
    );
    // An empty `:authority` header grows from two bytes to three when it is replaced, so the output grows by at most
    // half.
    assert!(rewritten.len() <= bytes.len() + bytes.len() / 2, "output grew by more than the placeholders");
}

fn cluster(input: &[u8]) {
    let Some((variant, bytes)) = input.split_first() else { return };
    match variant % 3 {
        0 => {
            let state = ::proto::ca::v1::WatchResponse::decode(bytes);
            let _ = state.ok().map(|state| {
                let entry_count = state.entries.len();
                assert!(
                    ::agent::fuzzing::decode_snapshot(state).is_none_or(|parsed_count| parsed_count <= entry_count)
                );
            });
        }
        1 => drop(
            ::proto::ca::v1::IssueX509SvidResponse::decode(bytes).ok().and_then(::agent::fuzzing::decode_svid_expiry),
        ),
        _ => drop(super::text(bytes).map(::agent::fuzzing::parse_credentials)),
    }
}

fn mesh(input: &[u8]) {
    let decode = |changes: Vec<u8>| {
        let stream_age = Some(Default::default());
        let trust_domain = "td".to_owned();
        let message =
            ::proto::access::v1::WatchMeshResponse { stream_age, trust_domain, changes, ..Default::default() };
        ::agent::fuzzing::decode_mesh_update(message)
    };
    let Some(changes) = decode(input.to_vec()) else { return };
    assert_eq!(serde_json::to_vec(&changes).ok().and_then(decode), Some(changes));
}

fn pods(input: &[u8]) {
    let Some(containers) = ::agent::fuzzing::parse_pods(input) else { return };
    // Fields that the decoder ignores may contain JSON that `Value` rejects.
    let Ok(list) = serde_json::from_slice::<Value>(input) else { return };
    for (id, selectors) in &containers {
        let mut candidates =
            json_elements(json_field(&list, "items", 0)).iter().flat_map(|pod| find_containers(pod, id));
        let is_match = candidates.any(|(pod, container)| {
            selectors.iter().all(|selector| selector_matches(&selector.to_string(), pod, container))
        });
        assert!(is_match, "selectors of container `{id}` match no single pod: {selectors:?}");
    }
}

/// Returns a `(pod, container)` pair for each container in `pod` with this ID.
fn find_containers<'a>(pod: &'a Value, id: &str) -> Vec<(&'a Value, &'a Value)> {
    let kinds = ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"];
    let status = json_field(pod, "status", 2);
    let statuses =
        kinds.into_iter().enumerate().flat_map(|(position, kind)| json_elements(json_field(status, kind, position)));
    let has_id = |container: &&Value| {
        let full_id = json_field(container, "containerID", 1).as_str().unwrap_or_default();
        full_id.split_once("://").is_some_and(|(_, short_id)| short_id == id)
    };
    statuses.filter(has_id).map(|container| (pod, container)).collect()
}

fn selector_matches(selector: &str, pod: &Value, container: &Value) -> bool {
    let metadata = json_field(pod, "metadata", 0);
    let has_image = |container: &Value, image: &str| {
        json_field(container, "image", 2) == image || json_field(container, "imageID", 3) == image
    };
    let statuses =
        |kind: &str, position| json_elements(json_field(json_field(pod, "status", 2), kind, position)).iter();
    let has_owner = |field: &str, position, pair: &str| {
        json_elements(json_field(metadata, "ownerReferences", 4)).iter().any(|owner| {
            let parts = [json_field(owner, "kind", 0), json_field(owner, field, position)];
            parts.map(|part| part.as_str().unwrap_or_default()).join(":") == pair
        })
    };
    match selector.splitn(3, ':').collect::<Vec<_>>()[..] {
        ["k8s", "container-image", image] => return has_image(container, image),
        ["k8s", "pod-image", image] => return statuses("containerStatuses", 0).any(|any| has_image(any, image)),
        ["k8s", "pod-init-image", image] => {
            return statuses("initContainerStatuses", 1).any(|any| has_image(any, image));
        }
        ["k8s", "pod-owner", pair] => return has_owner("name", 1, pair),
        ["k8s", "pod-owner-uid", pair] => return has_owner("uid", 2, pair),
        _ => {}
    }
    let parts: Vec<&str> = selector.split(':').collect();
    let (actual, value) = match parts[..] {
        ["k8s", "pod", value] => (json_field(metadata, "name", 0), value),
        ["k8s", "ns", value] => (json_field(metadata, "namespace", 1), value),
        ["k8s", "label", key, value] => (&json_field(metadata, "labels", 2)[key], value),
        ["k8s", "sa", value] => (json_field(json_field(pod, "spec", 1), "serviceAccountName", 0), value),
        ["k8s", "pod-uid", value] => (json_field(metadata, "uid", 3), value),
        ["k8s", "node-name", value] => (json_field(json_field(pod, "spec", 1), "nodeName", 1), value),
        ["k8s", "container", value] => (json_field(container, "name", 0), value),
        _ => return false,
    };
    actual.as_str() == Some(value)
}

fn container(input: &[u8]) {
    let Some(selectors) = ::agent::fuzzing::parse_container(input, "0f") else { return };
    let Ok(json) = serde_json::from_slice::<Value>(input) else { return };
    assert!(selectors.is_empty() || json_field(&json, "Id", 0) == "0f", "selectors of another container");
    let config = json_field(&json, "Config", 1);
    for selector in selectors.iter().map(ToString::to_string) {
        let is_match = match selector.splitn(3, ':').collect::<Vec<_>>()[..] {
            ["docker", "image_id", image] => json_field(config, "Image", 0) == image,
            ["docker", "env", variable] => {
                json_elements(json_field(config, "Env", 1)).iter().any(|any| any == variable)
            }
            // Each key has one value, because a variable can stand for it.
            ["docker", "label", pair] => {
                pair.split_once(':').is_some_and(|(key, value)| json_field(config, "Labels", 2)[key] == value)
            }
            _ => false,
        };
        assert!(is_match, "the container does not have `{selector}`");
    }
}

fn path(input: &[u8]) {
    if let Some(path) = super::text(input).and_then(::agent::fuzzing::normalize_extended_path) {
        assert_eq!(::agent::fuzzing::normalize_extended_path(&path).as_ref(), Some(&path));
        for reading in ::agent::fuzzing::other_readings(&path) {
            let is_normal = ::agent::fuzzing::normalize_extended_path(&reading).as_ref() == Some(&reading);
            assert!(is_normal, "{path} can be read as {reading}");
        }
    }
    let Some(path) = super::text(input).and_then(::agent::fuzzing::normalize_path) else { return };
    assert_eq!(::agent::fuzzing::normalize_path(&path).as_ref(), Some(&path), "normalizing again changed the path");
    assert!(path.starts_with('/') && path.bytes().all(|byte| byte.is_ascii_graphic()), "{path}");
    for ambiguous in ["//", "/./", "/../", "\\", ";", "?", "#", "%2E", "%2F", "%5C", "%3B", "%00", "%252E"] {
        let with_slash = format!("{}/", path.strip_suffix('/').unwrap_or(&path)).to_ascii_uppercase();
        assert!(!with_slash.contains(ambiguous), "{path} contains {ambiguous}");
    }
}

fn cgroup(input: &[u8]) {
    let Some(text) = super::text(input) else { return };
    let Some(manager) = ::agent::fuzzing::parse_cgroup(text) else { return };
    let line = text.lines().find(|line| line.starts_with("0::")).expect("only cgroup v2 is trusted");
    let selector = manager.to_string();
    let name = selector.strip_prefix("systemd:unit:").or_else(|| selector.strip_prefix("container:id:"));
    let name = name.expect("manager is a systemd service or a container");
    // A container ID is converted to lowercase.
    assert!(line.contains(name) || line.to_ascii_lowercase().contains(name), "manager is not in the cgroup path");
    for child in ["forged.service".to_owned(), format!("docker-{}.scope", "1e".repeat(32))] {
        let forged = ::agent::fuzzing::parse_cgroup(&format!("{line}/{child}\n"));
        assert_eq!(forged.as_ref(), Some(&manager), "a child cgroup changed the process's manager");
        let pods = [format!("{line}\n"), format!("{line}/pod1e/{child}\n")];
        let [pod, forged] = pods.map(|text| ::agent::fuzzing::parse_pod_uid(&text));
        assert_eq!(forged, pod, "a child cgroup changed the process's pod");
    }
}
