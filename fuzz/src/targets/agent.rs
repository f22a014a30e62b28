//! What unprivileged processes, the kubelet and the cluster send to an agent.

use prost::Message as _;
use serde_json::Value;

use super::{elements, field, texts};
use crate::engine::Target;

/// A connection to the agent's socket, before the HTTP/2 library sees it: `:authority` is mended, all else passes as it came.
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

/// What the cluster tells an agent, and what the kernel tells it of a process.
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

/// The kubelet's list, with names and labels by whoever may make a pod. Each container holds its own copy of the labels.
pub(super) const PODS: Target = Target::new("agent-pods", pods, || texts(&[POD_LIST, r#"{"items":[]}"#]))
    .tokens(&[b"://", b":", b"/", b"\"labels\":{", b"\"containerID\":", b"\\u003a", b"null", b"[[[["])
    .spare_bytes(4 << 20);

/// The control groups of a process, which names those below its own as it likes.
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
{"metadata":{"name":"api-7d4","namespace":"pay","labels":{"app.kubernetes.io/name":"api","a:b":"c"}},
 "spec":{"serviceAccountName":"api"},
 "status":{"containerStatuses":[{"name":"app","containerID":"containerd://0f"},{"name":"waiting"}],
  "initContainerStatuses":[{"name":"setup","containerID":"containerd://1e"}]}},
{"metadata":{"name":"web","namespace":"shop"},"spec":{},
 "status":{"ephemeralContainerStatuses":[{"name":"debug","containerID":"cri-o://0e"}]}}]}"#;

fn authority(input: &[u8]) {
    let Some((piece, bytes)) = input.split_first() else { return };
    let mended = ::agent::fuzzing::mended(bytes, bytes.len());
    assert_eq!(
        mended,
        ::agent::fuzzing::mended(bytes, usize::from(*piece)),
        "what arrives in pieces is another connection"
    );
    assert_eq!(::agent::fuzzing::mended(&mended, mended.len()), mended, "a second pass changed the connection");
    // An empty authority takes two bytes, and three once it is replaced.
    assert!(mended.len() <= bytes.len() + bytes.len() / 2, "the connection grew by more than its placeholders");
}

fn cluster(input: &[u8]) {
    let Some((which, bytes)) = input.split_first() else { return };
    match which % 3 {
        0 => {
            let state = ::proto::ca::v1::WatchResponse::decode(bytes);
            let _ = state.ok().map(|state| {
                let most = state.entries.len();
                assert!(::agent::fuzzing::snapshot(state).is_none_or(|read| read <= most));
            });
        }
        1 => drop(::proto::ca::v1::IssueX509SvidResponse::decode(bytes).ok().and_then(::agent::fuzzing::issued)),
        _ => drop(super::text(bytes).map(::agent::fuzzing::credentials)),
    }
}

fn pods(input: &[u8]) {
    let Some(containers) = ::agent::fuzzing::listed(input) else { return };
    // A field that is passed over may hold what no `Value` can.
    let Ok(list) = serde_json::from_slice::<Value>(input) else { return };
    for (id, facts) in &containers {
        let mut all = elements(field(&list, "items", 0)).iter().flat_map(|pod| containers_of(pod, id));
        let holds = all.any(|(pod, container)| facts.iter().all(|fact| is_said(&fact.to_string(), pod, container)));
        assert!(holds, "`{id}` is what no one pod says of it: {facts:?}");
    }
}

/// The containers of a pod that have this id, each beside the pod.
fn containers_of<'a>(pod: &'a Value, id: &str) -> Vec<(&'a Value, &'a Value)> {
    let kinds = ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"];
    let status = field(pod, "status", 2);
    let all = kinds.into_iter().enumerate().flat_map(|(place, kind)| elements(field(status, kind, place)));
    let has_id = |container: &&Value| {
        let whole = field(container, "containerID", 1).as_str().unwrap_or_default();
        whole.split_once("://").is_some_and(|(_, own)| own == id)
    };
    all.filter(has_id).map(|container| (pod, container)).collect()
}

fn is_said(fact: &str, pod: &Value, container: &Value) -> bool {
    let metadata = field(pod, "metadata", 0);
    let parts: Vec<&str> = fact.split(':').collect();
    let (said, value) = match parts[..] {
        ["k8s", "pod", value] => (field(metadata, "name", 0), value),
        ["k8s", "ns", value] => (field(metadata, "namespace", 1), value),
        ["k8s", "label", key, value] => (&field(metadata, "labels", 2)[key], value),
        ["k8s", "sa", value] => (field(field(pod, "spec", 1), "serviceAccountName", 0), value),
        ["k8s", "container", value] => (field(container, "name", 0), value),
        _ => return false,
    };
    said.as_str() == Some(value)
}

fn cgroup(input: &[u8]) {
    let Some(text) = super::text(input) else { return };
    let Some(manager) = ::agent::fuzzing::manager(text) else { return };
    let line = text.lines().find(|line| line.starts_with("0::")).expect("only cgroup v2 is believed");
    let written = manager.to_string();
    let name = written.strip_prefix("systemd:unit:").or_else(|| written.strip_prefix("container:id:"));
    assert!(line.contains(name.expect("a service or a container")), "a manager that is not in the path");
    for below in ["forged.service".to_owned(), format!("docker-{}.scope", "1e".repeat(32))] {
        let forged = ::agent::fuzzing::manager(&format!("{line}/{below}\n"));
        assert_eq!(forged.as_ref(), Some(&manager), "a group that the process made itself is believed");
    }
}
