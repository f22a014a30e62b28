//! Tests of the mapping from SPIRE's entries.

use serde_json::{Value, json};

use super::*;

const AGENT: &str = "spiffe://example.org/spire/agent/x509pop/0f";

#[test]
fn selectors_keep_their_meaning() {
    for (spire, expected) in [
        ("unix:uid:1000", Ok("unix:uid:1000")),
        ("unix:path:/opt/a:b/run", Ok("unix:path:/opt/a:b/run")),
        ("systemd:id:api.service", Ok("systemd:unit:api.service")),
        ("k8s:ns:pay", Ok("k8s:ns:pay")),
        ("k8s:sa:api", Ok("k8s:sa:api")),
        ("k8s:pod-name:api-0", Ok("k8s:pod:api-0")),
        ("k8s:container-name:app", Ok("k8s:container:app")),
        ("k8s:pod-label:app.kubernetes.io/name:api", Ok("k8s:label:app.kubernetes.io/name:api")),
        ("k8s:pod-uid:1a", Ok("k8s:pod-uid:1a")),
        ("k8s:container-image:api:1", Ok("k8s:container-image:api:1")),
        ("docker:label:app:api", Ok("docker:label:app:api")),
        ("unix:user:api", Ok("unix:user:api")),
        ("unix:supplementary_gid:100", Ok("unix:supplementary_gid:100")),
        // These are valid in Chancery too, but would match more processes.
        ("unix:gid:100", Ok("unix:primary_gid:100")),
        ("unix:sha256:0F", Err("lowercase")),
        ("unix:path:/srv/{name}/run", Err("variable")),
        ("k8s:label:app:api", Err("no equivalent")),
        ("agent:group:web", Err("no equivalent")),
        ("systemd:fragment_path:/lib/api.service", Err("`systemd:id`")),
        ("k8s:pod-label:empty:", Err("use another")),
        ("docker:image-signature:verified", Err("no equivalent")),
    ] {
        let (plugin, value) = spire.split_once(':').expect("has a type");
        // A selector that can be mapped does not make up for one that cannot.
        let selectors = json!([{"type": "unix", "value": "uid:7"}, {"type": plugin, "value": value}]);
        match (import(json!({ "selectors": selectors })), expected) {
            (Ok((entry, _)), Ok(selector)) => {
                assert_eq!(BTreeSet::from_iter(entry.selectors), [selector, "unix:uid:7"].map(str::to_owned).into())
            }
            (Err(problems), Err(text)) => assert!(problems.contains(text), "{spire}: {problems}"),
            (result, _) => panic!("{spire}: {result:?}"),
        }
    }
}

#[test]
fn entries_go_to_the_owner_of_their_id() {
    for (path, expected) in [
        ("/billing", "namespaces/pay/"),
        ("/prod/web/a", "namespaces/web/"),
        ("/ns/web/sa/billing", "namespaces/web/"),
        ("/ns/shop/sa/api", "chancery namespace create shop;"),
        ("/billing-eu/api", "--path-prefix /billing-eu;"),
        ("/prod/db/a", "--path-prefix /prod/db;"),
        ("/prod", "overlaps"),
        ("/ns/Shop/api", "reserved"),
        ("/chancery/server", "reserved"),
        ("/billing/{name}", "may contain only"),
        ("", "needs a path"),
    ] {
        let result = import(json!({"spiffe_id": {"trust_domain": "example.org", "path": path}}));
        let text = result.map_or_else(|problems| problems, |(entry, _)| entry.name);
        assert!(text.contains(expected), "{path}: {text}");
    }
}

#[test]
fn differences_are_reported() {
    let server = json!({"trust_domain": "example.org", "path": "/spire/server"});
    for (fields, is_imported, expected) in [
        (json!({"spiffe_id": {"trust_domain": "other.org", "path": "/billing"}}), false, "--trust-domain other.org"),
        (json!({"parent_id": {"trust_domain": "a", "path": "/b"}}), false, "--parent spiffe://a/b=agents/NAME"),
        (json!({ "parent_id": server }), false, "node alias"),
        (json!({"selectors": [{"type": "spiffe_id", "value": AGENT}]}), false, "node alias"),
        (json!({"selectors": []}), false, "no selectors"),
        (json!({"id": ""}), false, "`id` is missing"),
        (json!({"expires_at": "1000"}), false, "expired"),
        (json!({"x509_svid_ttl": 59}), false, "set it to 60"),
        (json!({"jwt_svid_ttl": 59}), false, "set it to 60"),
        (json!({"downstream": true}), false, "`downstream`"),
        (json!({"store_svid": true}), false, "`store_svid`"),
        (json!({"audiences": ["a"]}), false, "`audiences` is unknown"),
        (json!({"additional_attributes": {"single_use": true}}), false, "`single_use` is unknown"),
        (json!({"admin": true}), true, "`admin` is not imported"),
        (json!({"x509_svid_ttl": 200_000}), true, "`x509_svid_ttl` is shortened"),
        (json!({"jwt_svid_ttl": 90_000}), true, "`jwt_svid_ttl` is shortened"),
        (json!({"additional_attributes": {"jwt_svid_include_jti": true}}), true, "same token"),
    ] {
        let result = import(fields.clone());
        assert_eq!(result.is_ok(), is_imported, "{fields}: {result:?}");
        let text = result.map_or_else(|problems| problems, |(_, warnings)| warnings.concat());
        assert!(text.contains(expected), "{fields}: {text}");
    }
    let (entry, _) = import(json!({"x509_svid_ttl": 200_000})).expect("is imported");
    assert_eq!(entry.svid_ttl.map(|ttl| ttl.seconds), Some(28 * 3_600));
}

#[test]
fn second_import_changes_only_what_changed_in_spire() {
    let fields = json!({
        "x509_svid_ttl": 600, "jwt_svid_ttl": 900, "expires_at": "2000", "hint": "internal", "audiences": [],
        "dns_names": ["API.example.org", "a.example.org"], "federates_with": ["partner.example"],
    });
    let (mut entry, warnings) = import(fields.clone()).expect("is imported");
    assert!(warnings.is_empty(), "{warnings:?}");
    assert_eq!(entry.name, "namespaces/pay/entries/spire-0a1b");
    assert_eq!([&entry.path, &entry.parent_agent, &entry.hint], ["/billing/api", "agents/web-1", "internal"]);
    assert_eq!(entry.dns_names, ["api.example.org", "a.example.org"]);
    assert_eq!(entry.federates_with, ["partner.example"]);
    assert_eq!(entry.svid_ttl.map(|ttl| ttl.seconds), Some(600));
    assert_eq!(entry.jwt_svid_ttl.map(|ttl| ttl.seconds), Some(900));
    assert_eq!(entry.expire_time.map(|time| time.seconds), Some(2_000));

    entry.labels.insert("env".to_owned(), "prod".to_owned());
    let plan = |fields: Value| match mappings(&[fields]).pop() {
        Some(Mapping::Entry(mapped)) => mapped.plan(Some(entry.clone())).expect("has the same owner"),
        other => panic!("{other:?}"),
    };
    assert!(plan(fields).is_none());
    let Some(EntryWrite::Update(_, changes)) = plan(json!({})) else { panic!("expected an update") };
    let changed: Vec<&str> = changes.iter().map(|change| change.field).collect();
    assert_eq!(changed, ["svid_ttl", "jwt_svid_ttl", "dns_names", "hint", "federates_with", "expire_time"]);
}

#[test]
fn names_are_valid_and_distinct() {
    let long = "a".repeat(255);
    let ids = ["a-b", "a.b", "A-b", "a-", "é", long.as_str()];
    let names: BTreeSet<_> = ids.iter().map(|id| EntryName::parse(&entry_name(id)).expect("valid name")).collect();
    assert_eq!(names.len(), ids.len());
    assert!(matches!(mappings(&[json!({}), json!({})]).as_slice(), [Mapping::Skipped(_), Mapping::Skipped(_)]));
}

#[test]
fn replaced_alias_is_not_a_problem() {
    let id = |path: &str| json!({"trust_domain": "example.org", "path": path});
    let alias = json!({"spiffe_id": id("/nodes"), "parent_id": id("/spire/server")});
    assert!(matches!(mappings(&[alias]).as_slice(), [Mapping::ReplacedAlias]));
}

#[test]
fn other_documents_are_rejected() {
    for text in [
        "Found 1 entry",
        "{}",
        r#"{"entries": [], "next_page_token": "2"}"#,
        r#"{"entries": [{"expires_at": "-1"}]}"#,
        r#"{"entries": [{"selectors": [{"type": "unix", "value": "uid:0", "negate": true}]}]}"#,
    ] {
        assert!(Export::parse(text).is_err(), "{text}");
    }
}

/// Maps entries that differ from a typical one in the given fields.
fn mappings(changes: &[Value]) -> Vec<Mapping> {
    let entry = |fields: &Value| {
        let mut entry = json!({
            "id": "0a1b",
            "spiffe_id": {"trust_domain": "example.org", "path": "/billing/api"},
            "parent_id": {"trust_domain": "example.org", "path": "/spire/agent/x509pop/0f"},
            "selectors": [{"type": "unix", "value": "uid:1000"}],
            "x509_svid_ttl": 0, "jwt_svid_ttl": 0, "federates_with": [], "dns_names": [], "hint": "",
            "admin": false, "downstream": false, "store_svid": false,
            "expires_at": "0", "created_at": "900", "revision_number": "3",
        });
        entry.as_object_mut().expect("an object").extend(fields.as_object().expect("an object").clone());
        entry
    };
    let entries: Vec<Value> = changes.iter().map(entry).collect();
    let export = Export::parse(&json!({"entries": entries, "next_page_token": ""}).to_string()).expect("parses");
    let [pay, web] = ["pay", "web"].map(|name| NamespaceName::parse(name).expect("valid name"));
    let parents = [(AGENT, "agents/web-1"), ("spiffe://example.org/nodes", "agents/-")];
    let destination = Destination {
        trust_domain: TrustDomain::parse("example.org").expect("valid trust domain"),
        prefixes: [("/billing".to_owned(), pay.clone()), ("/prod/web".to_owned(), web.clone())].into_iter().collect(),
        namespaces: [pay, web].into(),
        has_all_namespaces: true,
        parents: parents.map(|(id, agent)| (id.to_owned(), agent.to_owned())).into(),
        groups: BTreeMap::new(),
        is_live: false,
        now: Time(1_000_000),
    };
    map(&export.entries, &destination).into_iter().map(|item| item.mapping).collect()
}

/// Returns the entry that is created and its warnings, or else the problems.
fn import(fields: Value) -> Result<(Entry, Vec<String>), String> {
    match mappings(&[fields]).pop() {
        Some(Mapping::Entry(mapped)) => {
            let Ok(Some(EntryWrite::Create(request))) = mapped.plan(None) else { panic!("expected a create") };
            let name = format!("{}/entries/{}", request.parent, request.entry_id);
            Ok((Entry { name, ..request.entry.expect("has an entry") }, mapped.warnings))
        }
        Some(Mapping::Skipped(problems)) => {
            let texts = problems.into_iter().flat_map(|problem| [problem.reason, problem.fix.unwrap_or_default()]);
            Err(texts.map(|text| text + ";").collect())
        }
        other => panic!("{other:?}"),
    }
}
