//! Tests of stored policies. The state does not parse their text.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use state::{Command, NamespaceCommand, PolicyCommand};
use types::limits::{POLICY_BYTES_MAX, POLICY_SET_BYTES_MAX, POLICY_SET_FILES_MAX};
use types::{NamespaceName, PolicyName, Reason};

use crate::common::{Cluster, root};

pub(crate) fn apply_policies(namespace: Option<&str>, set: &[(&str, &str)], delete: &[&str]) -> Command {
    let parse = |name: &str| PolicyName::parse(name).expect("valid name");
    Command::Policy(PolicyCommand::Apply {
        namespace: namespace.map(|name| NamespaceName::parse(name).expect("valid name")),
        set: set.iter().map(|(name, text)| (parse(name), (*text).to_owned())).collect(),
        delete: delete.iter().copied().map(parse).collect(),
    })
}

/// Applies a command, and returns the details of its audit record.
fn audited(cluster: &mut Cluster, command: Command) -> audit::Detail {
    let outcome = cluster.execute_as(root(), command);
    outcome.reply.expect("applied");
    audit::Record::from_leaf(&outcome.record.expect("audit record").bytes).expect("valid leaf").event.detail
}

fn sha256(text: &str) -> String {
    crypto::hash::sha256(text.as_bytes()).iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn change_is_audited_with_hashes_and_text() {
    let mut cluster = Cluster::initialized();
    cluster.execute(apply_policies(None, &[("a", "old"), ("b", "same"), ("c", "gone")], &[])).expect("applied");
    let change = apply_policies(None, &[("a", "\"x\" || y\n"), ("d", "new")], &["c"]);
    assert!(change.requires_fence() && !change.grows_state(), "a policy change must work on a nearly full disk");
    let expected = audit::Detail::new()
        .text("old_policies", &format!("a={} c={}", sha256("old"), sha256("gone")))
        .text("new_policies", &format!("a={} d={}", sha256("\"x\" || y\n"), sha256("new")))
        .text("text", "a=%22x%22 %7C%7C y%0A|d=new");
    assert_eq!(audited(&mut cluster, change), expected);

    let revision = cluster.state.policy_set(None).expect("exists").revision;
    assert_eq!(cluster.state.global_revision(), revision);
    cluster.execute(apply_policies(None, &[("b", "same")], &[])).expect("applied again");
    let documents = &cluster.state.policy_set(None).expect("exists").documents;
    let newer = documents.iter().filter(|(_, row)| row.revision > revision).map(|(name, _)| name.as_str());
    assert_eq!(newer.collect::<Vec<_>>(), ["b"], "applying the same text should record a review");
}

#[test]
fn largest_change_is_audited_with_every_hash() {
    let mut cluster = Cluster::initialized();
    let names: Vec<String> = (0..POLICY_SET_FILES_MAX).map(|number| format!("p{number:062}")).collect();
    let texts = ["a".repeat(200), "b".repeat(200)];
    let details = texts.each_ref().map(|text| {
        let set: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), text.as_str())).collect();
        audited(&mut cluster, apply_policies(None, &set, &[]))
    });
    let listed = details[1].iter().filter_map(|(_, value)| match value {
        audit::DetailValue::Text(text) => Some(text.as_str()),
        _ => None,
    });
    let listed: String = listed.collect();
    assert_eq!(texts.map(|text| listed.matches(&sha256(&text)).count()), [POLICY_SET_FILES_MAX; 2]);
    let one_more = cluster.execute(apply_policies(None, &[("extra", "")], &[]));
    assert_eq!(one_more.map_err(|refusal| refusal.reason), Err(Reason::LimitExceeded));
}

#[test]
fn invalid_change_stores_nothing() {
    let mut cluster = Cluster::initialized();
    let full = "x".repeat(POLICY_BYTES_MAX);
    let oversized = "x".repeat(POLICY_BYTES_MAX + 1);
    let names: Vec<String> = (0..=POLICY_SET_BYTES_MAX / POLICY_BYTES_MAX).map(|number| format!("p{number}")).collect();
    let too_much: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), full.as_str())).collect();
    for (command, expected) in [
        (apply_policies(None, &[("a", "// harmless\rpermit")], &[]), Reason::InvalidArgument),
        (apply_policies(Some("missing"), &[("a", "")], &[]), Reason::NotFound),
        (apply_policies(None, &[("a", "")], &["b"]), Reason::NotFound),
        (apply_policies(None, &[("a", "")], &["a"]), Reason::InvalidArgument),
        (apply_policies(None, &[("a", ""), ("b", &oversized)], &[]), Reason::LimitExceeded),
        (apply_policies(Some("default"), &too_much, &[]), Reason::LimitExceeded),
    ] {
        assert_eq!(cluster.execute(command).map_err(|refusal| refusal.reason), Err(expected));
    }
    assert_eq!(cluster.state.policy_sets().count(), 0);
}

#[test]
fn destroyed_namespace_has_no_policies() {
    let mut cluster = Cluster::initialized();
    cluster.allow_immediate_destruction();
    cluster.execute(apply_policies(Some("default"), &[("a", "text")], &[])).expect("applied");
    assert_eq!(cluster.state.namespace_policy_usage(), (1, 4));
    let name = NamespaceName::default_namespace();
    let waiting_period = Some(types::Millis::ZERO);
    cluster
        .execute(NamespaceCommand::Destroy { name, waiting_period, urgent: false, force: false })
        .expect("destroyed");
    let late = cluster.execute(apply_policies(Some("default"), &[("a", "text")], &[]));
    assert_eq!(late.map_err(|refusal| refusal.reason), Err(Reason::NamespaceClosed));
    assert_eq!(cluster.state.policy_sets().count(), 0);
}
