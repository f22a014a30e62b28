//! Tests of parsing, planning and review against fixed responses. `server/app/tests` applies every kind to a real node.

use std::collections::BTreeSet;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use prost::Message as _;
use proto::access::v1 as access;
use proto::cluster::v1 as cluster;
use proto::kms::v1 as keys;
use serde_json::{Value, json};
use types::action::ActionKind;
use types::{Action, NamespaceName, Refusal, Scope};

use crate::{
    Cluster, Document, Error, File, Manifest, Operation, Plan, Step, actions, codec, export, plan, review, schema, yaml,
};

/// The response to each read, by its action. Any other response is empty.
struct Responses(Value);

impl Cluster for Responses {
    fn call(&self, action: Action, _request: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>, Refusal>> {
        let output = proto::descriptors::method(action.as_str()).expect("an RPC").output();
        let response = codec::to_message(&output, &codec::object(self.0[action.name()].clone()));
        std::future::ready(Ok(response.expect("valid response").encode_to_vec())).boxed()
    }
}

fn parse(files: &[(&str, &str)]) -> Result<Manifest, Error> {
    let files: Vec<_> = files.iter().map(|(path, text)| File { path: (*path).into(), text: (*text).into() }).collect();
    Manifest::parse(&files, &Scope::Namespace(NamespaceName::parse("pay").expect("valid name")))
}

fn plan_for(text: &str, cluster: &Responses) -> Result<Plan, Error> {
    let prune = text.contains("kind: Scope");
    plan(cluster, &parse(&[("a.yaml", text)])?, prune).now_or_never().expect("no read waits")
}

fn lines<T: ToString>(items: &[T]) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

fn key(name: &str, more: Value) -> Value {
    let mut key = json!({"name": format!("namespaces/pay/keys/{name}"), "algorithm": "aes-256-gcm", "enabled": true,
        "waiting_period": "30d", "etag": "r1"});
    key.as_object_mut().expect("an object").extend(codec::object(more));
    key
}

fn binding(principal: &str, role: &str) -> Value {
    json!({"principal": principal, "role": role, "scope": "namespaces/pay"})
}

#[test]
fn every_change_has_a_manifest_or_a_reason() {
    let paragraphs = include_str!("no-manifest.txt").split("\n\n");
    assert!(paragraphs.clone().all(|paragraph| paragraph.starts_with("# ")), "each paragraph starts with a reason");
    let listed = paragraphs.flat_map(str::lines).filter(|line| !line.starts_with('#'));
    let listed: BTreeSet<&str> = listed.flat_map(str::split_whitespace).collect();
    let managed = actions();
    let others = Action::ALL.iter().filter(|action| action.kind() == ActionKind::Mutate && !managed.contains(action));
    let others: BTreeSet<&str> = others.map(|action| action.name()).collect();
    let missing: Vec<_> = others.difference(&listed).collect();
    let stale: Vec<_> = listed.difference(&others).collect();
    assert!(missing.is_empty(), "add a row to kinds.rs, or a reason to no-manifest.txt, for {missing:?}");
    assert!(stale.is_empty(), "remove {stale:?} from no-manifest.txt");
}

/// Without an etag, an update through the RPC that also creates could bring back a resource that was just deleted.
#[test]
fn every_upsert_of_a_deletable_kind_has_an_etag() {
    let upserts = crate::kinds::KINDS.iter().filter(|kind| kind.update.action == kind.create.action);
    for kind in upserts.filter(|kind| kind.delete.is_some()) {
        let is_in_body = kind.update.body(&kind.message).is_some() && kind.message.get_field_by_name("etag").is_some();
        assert!(is_in_body || kind.update.has_field("etag"), "{}", kind.name);
    }
}

#[test]
fn budget_edit_sends_the_etag_of_the_binding() {
    let mut old = binding("operators/app", "key-user");
    old["etag"] = "r7".into();
    let responses = Responses(json!({"ListBindings": {"bindings": [old]}}));
    let read = crate::Item::read(&responses, Action::ListBindings, json!({}));
    let (items, _) = read.now_or_never().expect("no read waits").expect("reads");
    let edit = items[0].update(|_| Some("items: 5\nperiod: 1h".to_owned()));
    let (step, _) = edit.expect("is valid").expect("changes the budget");
    let request = cluster::GrantRoleRequest::decode(step.request.as_slice()).expect("decodes");
    assert_eq!(request.binding.expect("is set").etag, "r7");
}

#[test]
fn errors_name_the_line_and_the_fix() {
    let cluster = Responses(json!({
        "ListKeys": {"keys": [key("old", json!({})), key("gone", json!({"destroy_time": "2020-01-01T00:00:00Z"}))]},
        "ListIdentityProviders": {"identity_providers": [
            {"name": "identityProviders/corp", "url": "a", "status": "quarantined", "ignore_username_case": true},
        ]},
    }));
    for (text, expected) in [
        ("kind: Kye", "a.yaml:1: unknown kind `Kye`: did you mean `Key`?"),
        ("title: Sigma", "a.yaml:1: `kind` is missing"),
        ("kind: Key\nname: a\nlabel: {}", "a.yaml:3: unknown field `label`: did you mean `labels`?"),
        ("kind: Key\nname: a\nenabled: true", "a.yaml:3: unknown field `enabled`: use one of name, namespace, "),
        ("kind: Key\nname: a\nbudget: {item: 1}", "a.yaml:3: `budget`: unknown field `item`: did you mean `items`?"),
        ("kind: Key\nname: a\nalgorithm: ed2551", "a.yaml:3: `algorithm`: unknown value `ed2551`: did you mean"),
        ("kind: Key\nname: a\nrotation_period: 1y", "a.yaml:3: `rotation_period`: "),
        ("kind: Key\nname: a\nname: b", "a.yaml:3: `name` appears twice"),
        ("kind: Key\nname: a\n---\nkind: Key\nname: a", "a.yaml:4: Key `namespaces/pay/keys/a` is also declared at"),
        ("kind: Key\nname: &x a\ndescription: *x", "a.yaml:3: YAML aliases and tags are not supported"),
        ("kind: \"\\e[2J\"", "a.yaml:1: unknown kind `\\u{1b}[2J`"),
        ("kind: Entry\nname: a\nselectors: [unix:uid:1]", "a.yaml:1: `parent_agent` is missing"),
        ("kind: IdentityProvider\npublic_client_secret: x", "a.yaml:2: `public_client_secret` holds a secret"),
        ("kind: Key\ndescription: \"PRIVATE KEY-----\\r\\nMII\"", "a.yaml:2: `description` holds a secret"),
        ("kind: Key\ndescription: BEGIN PRIVATE KEY-----\n  MII", "a.yaml:2: `description` holds a secret"),
        ("kind: Scope\ncluster: true\n---\nkind: Key\nname: a", "a.yaml:4: `namespace` is missing"),
        ("kind: Scope\ncluster: true\nkinds: [Key]", "a.yaml:1: unknown kind `Key`"),
        ("kind: Scope\ncluster: true\nkinds:\n# - Group", "a.yaml:1: `kinds` is empty"),
        ("kind: Key\nname: old\nalgorithm: ed25519", "a.yaml:1: Key `namespaces/pay/keys/old`: `algorithm` is \"aes"),
        ("kind: Key\nname: gone", "a.yaml:1: Key `namespaces/pay/keys/gone`: it is destroyed"),
        (
            "{kind: IdentityProvider, name: corp, url: b}",
            "a.yaml:1: IdentityProvider `identityProviders/corp`: a change",
        ),
        ("{kind: Group, name: g, members: [users/corp/Al]}", "the identity provider of `users/corp/Al` ignores case"),
    ] {
        let error = plan_for(text, &cluster).expect_err(text).to_string();
        assert!(error.starts_with(expected), "{text}\n{error}");
    }
    let unscoped = parse(&[("a.yaml", "kind: Key\nname: old")]).expect("valid");
    let error = plan(&cluster, &unscoped, true).now_or_never().expect("no read waits").expect_err("has no scope");
    assert!(error.to_string().starts_with("cannot prune"), "{error}");
}

#[test]
fn nearest_scope_gives_the_namespace() {
    let manifest = parse(&[
        ("a/b/c/deep.cedar", ""),
        ("a/scope.yaml", "kind: Scope\ncluster: true"),
        ("a/b/scope.json", r#"[{"kind": "Scope", "namespace": "shop"}]"#),
        ("a/bb/top.cedar", ""),
        ("a/b/own.yaml", "{kind: Policy, name: own, namespace: other}"),
        ("loose.cedar", ""),
    ]);
    let manifest = manifest.expect("valid");
    let ids: Vec<_> =
        manifest.resources["Policy"].keys().map(|id| (id.namespace.as_deref(), id.name.as_str())).collect();
    assert_eq!(ids, [(None, "top"), (Some("other"), "own"), (Some("pay"), "loose"), (Some("shop"), "deep")]);
}

#[test]
fn plan_resets_omitted_fields_and_prunes_safely() {
    let temporary = json!({"principal": "groups/oncall", "role": "auditor", "scope": "namespaces/pay",
        "expire_time": "2099-01-01T00:00:00Z"});
    let cluster = Responses(json!({
        "ListKeys": {"keys": [
            key("cards", json!({"enabled": false, "rotation_period": "90d", "labels": {"a": "1", "b": "2"}})),
            key("undeclared", json!({})),
        ]},
        "ListBindings": {"bindings": [
            binding("operators/ann", "key-admin"), binding("operators/bob", "key-user"),
            binding("agents/web", "deliverer"), temporary,
        ]},
        "ListEntries": {"entries": [{"name": "namespaces/pay/entries/synced", "labels": {"managed-by": "spire"}}]},
    }));
    let text = "kind: Scope\nnamespace: pay\n---\nkind: Key\nname: cards\nlabels: {a: 1, b: 1.10}\n";
    let plan = plan_for(text, &cluster).expect("plans");
    let expected = "\
- RoleBinding key-user@namespaces/pay (operators/bob)
    - principal: operators/bob
    - role: key-user
    - scope: namespaces/pay
~ Key namespaces/pay/keys/cards
      labels:
        a: '1'
    -   b: '2'
    +   b: '1.10'
    - rotation_period: 90d
- RoleBinding key-admin@namespaces/pay (operators/ann)
    - principal: operators/ann
    - role: key-admin
    - scope: namespaces/pay";
    assert_eq!(lines(&plan.changes), expected);
    assert_eq!(plan.notes, ["Key `namespaces/pay/keys/cards` remains disabled"]);
    let kept: Vec<_> = plan.kept.iter().filter_map(|sentence| sentence.split('`').nth(1)).collect();
    assert_eq!(kept, ["namespaces/pay/keys/undeclared", "namespaces/pay/entries/synced"]);
}

#[test]
fn prune_keeps_admins_and_what_documents_refer_to() {
    let cluster = Responses(json!({
        "ListNamespaces": {"namespaces": [{"name": "namespaces/default"}]},
        "ListBindings": {"bindings": [
            {"principal": "operators/root", "role": "admin", "scope": "cluster"}, binding("groups/tenants", "auditor"),
        ]},
        "ListRules": {"rules": [{"name": "rules/probing", "shipped": true}]},
        "ListIdentityProviders": {"identity_providers": [{"name": "identityProviders/corp"}]},
        "ListGroups": {"groups": [{"name": "groups/sre", "members": ["users/corp/al"]}]},
    }));
    let plan =
        plan_for("kind: Scope\ncluster: true\n---\n{kind: Group, name: sre, members: [users/corp/al]}", &cluster);
    let plan = plan.expect("plans");
    assert_eq!((lines(&plan.changes), plan.unchanged), (String::new(), 1));
    assert!(matches!(&plan.kept[..], [kept] if kept.ends_with("a document refers to it")), "{:?}", plan.kept);
}

#[test]
fn kmip_objects_are_not_configuration_but_their_clients_are() {
    let object = key("kmip-01", json!({"algorithm": "kmip-aes", "kmip": {"identifier": "1"}}));
    let cluster = Responses(json!({
        "ListKeys": {"keys": [object]},
        "ListLoginRoles": {"login_roles": [{"name": "loginRoles/ceph", "namespace": "namespaces/pay"}]},
    }));
    let plan = plan_for("kind: Scope\nnamespace: pay", &cluster).expect("plans");
    assert!(plan.steps.is_empty() && plan.kept.is_empty(), "{plan:?}");

    let namespace = NamespaceName::parse("pay").expect("valid name");
    let exported = export(&cluster, Some(&namespace)).now_or_never().expect("no read waits").expect("exports");
    assert!(exported.files.iter().all(|file| !file.text.contains("kmip")), "{:?}", exported.files);
    assert!(matches!(&exported.notes[..], [note] if note.starts_with("KMIP objects")), "{:?}", exported.notes);

    let diff = lines(&plan_for("kind: Scope\ncluster: true", &cluster).expect("plans").changes);
    assert!(diff.starts_with("- LoginRole") && diff.ends_with("KMIP certificates stop working."), "{diff}");
}

#[test]
fn member_is_removed_before_a_key_is_created() {
    let cluster = Responses(json!({"ListGroups": {"groups": [{"name": "groups/g", "members": ["operators/eve"]}]}}));
    let plan = plan_for("[{kind: Key, name: new}, {kind: Group, name: g}]", &cluster).expect("plans");
    let actions: Vec<_> = plan.steps.iter().map(|step| step.action).collect();
    assert_eq!(actions, [Action::UpdateGroup, Action::CreateKey]);
}

#[test]
fn export_has_only_the_permanent_bindings_of_parent_agents() {
    let mut temporary = binding("agents/spare", "deliverer");
    temporary["expire_time"] = "2099-01-01T00:00:00Z".into();
    let entry = |id| json!({"name": format!("namespaces/pay/entries/{id}"), "parent_agent": format!("agents/{id}")});
    let cluster = Responses(json!({
        "ListBindings": {"bindings": [binding("agents/web", "deliverer"), temporary]},
        "ListEntries": {"entries": [entry("web"), entry("spare")]},
    }));
    let namespace = NamespaceName::parse("pay").expect("valid name");
    let files = export(&cluster, Some(&namespace)).now_or_never().expect("no read waits").expect("exports").files;
    let text = &files.iter().find(|file| file.path.ends_with("role-bindings.yaml")).expect("has bindings").text;
    assert!(text.contains("agents/web") && !text.contains("agents/spare"), "{text}");
}

#[test]
fn update_keeps_the_client_secret() {
    let provider = json!({"name": "identityProviders/corp", "client_id": "cli", "public_client_secret": "hush"});
    let cluster = Responses(json!({"ListIdentityProviders": {"identity_providers": [provider]}}));
    let plan = plan_for("{kind: IdentityProvider, name: corp, url: b, client_id: cli}", &cluster).expect("plans");
    let request = access::SetIdentityProviderRequest::decode(plan.steps[0].request.as_slice()).expect("decodes");
    assert_eq!(request.identity_provider.expect("is set").public_client_secret, "hush");
    assert!(!lines(&plan.changes).contains("hush"));
}

#[test]
fn entries_are_batched_with_the_same_bytes_every_time() {
    let entry =
        |n| format!("- {{kind: Entry, name: e{n}, parent_agent: a, selectors: [s], labels: {{a: 1, b: 2, c: 3}}}}\n");
    let text = (0..1_001).map(entry).collect::<String>();
    let cluster = Responses(json!({}));
    let first = plan_for(&text, &cluster).expect("plans");
    let second = plan_for(&text, &cluster).expect("plans");
    assert_eq!((first.steps.len(), first.changes.len()), (2, 1_001));
    assert!(first.steps == second.steps);
}

#[test]
fn carriage_return_hides_no_statement_in_a_comment() {
    let shown = |text: &str| yaml::lines("text", &json!(text), true);
    assert_eq!(shown("// harmless\rpermit"), ["text: |-", r"  // harmless\r", "  permit"]);
    assert_eq!(shown("a\r\n\nb\n"), ["text: |", r"  a\r", "  ", "  b"]);
}

#[test]
fn review_shows_the_whole_request_unless_the_diff_says_everything() {
    let cluster = Responses(json!({"ListKeys": {"keys": [key("cards", json!({}))]}}));
    let plan = plan_for("{kind: Key, name: cards, description: \"a\\u202eb\"}", &cluster).expect("plans");
    let planned = plan.steps[0].clone();
    let update = keys::UpdateKeyRequest::decode(planned.request.as_slice()).expect("decodes");
    let step = |request: Vec<u8>| Step { action: Action::UpdateKey, request };
    let mut masked = update.clone();
    masked.update_mask.as_mut().expect("has a mask").paths.push("min_version".into());
    let binding = cluster::Binding { role: "auditor".into(), scope: "cluster".into(), ..Default::default() };
    let ttl = Some(prost_reflect::prost_types::Duration { seconds: 60, nanos: 0 });
    let grant = cluster::GrantRoleRequest { binding: Some(binding), ttl, ..Default::default() };
    let destroy = keys::DestroyKeyRequest { name: update.name.clone(), ..Default::default() };
    for (steps, operation, expected) in [
        (vec![planned.clone()], Operation::Update, "+ description: \"a\\U0000202eb\""),
        (vec![planned.clone(), planned.clone()], Operation::Call, "+ updateMask: description"),
        (vec![step(masked.encode_to_vec())], Operation::Call, "+ updateMask: description,minVersion"),
        (
            vec![step(keys::UpdateKeyRequest { force: true, ..update }.encode_to_vec())],
            Operation::Call,
            "+ force: true",
        ),
        (vec![step([planned.request.as_slice(), &[0xf8, 0x07, 1]].concat())], Operation::Call, "+ undecodable_request"),
        (vec![Step { action: Action::GrantRole, request: grant.encode_to_vec() }], Operation::Call, "+ ttl: 60s"),
        (vec![Step { action: Action::DestroyKey, request: destroy.encode_to_vec() }], Operation::Call, "+ name: name"),
    ] {
        let changes = review(&cluster, &steps).now_or_never().expect("no read waits");
        let last = changes.last().expect("a change");
        assert!(last.operation == operation && last.diff.iter().any(|line| line.starts_with(expected)), "{last}");
    }
}

#[test]
fn exported_text_reads_back_unchanged() {
    for text in
        ["", "null", "~", "1.10", "a: b", "a #b", "it's", "*", "{x}", "a,b", " a", "a\n\"b\"\\\t\r\u{85}\u{feff}é"]
    {
        let value = json!({"a": text, "b": [text], "c": {text: text}});
        let written: Vec<_> = codec::object(value.clone()).iter().flat_map(|(k, v)| yaml::lines(k, v, false)).collect();
        let documents = yaml::parse(&written.join("\n")).expect(text);
        assert_eq!(Value::from(documents[0].fields.clone()), value);
    }
}

#[test]
fn schema_has_the_fields_that_documents_accept() {
    let schema = schema();
    let cases = schema["definitions"]["document"]["allOf"].as_array().expect("a list");
    let of =
        |kind: &str| &cases.iter().find(|case| case["if"]["properties"]["kind"]["const"] == kind).expect(kind)["then"];
    assert_eq!(of("Key")["properties"]["algorithm"]["enum"][0], "aes-256-gcm");
    assert_eq!(of("Entry")["required"], json!(["name", "parent_agent", "selectors"]));
    for (kind, field) in [("Key", "enabled"), ("Entry", "spiffe_id"), ("IdentityProvider", "public_client_secret")] {
        assert!(of(kind)["properties"].get(field).is_none(), "{kind}.{field}");
    }
}

#[test]
fn request_target_names_the_resource() {
    let binding = json!({"principal": "operators/bob", "role": "auditor", "scope": "cluster"});
    for (request, expected) in [
        (json!({"parent": "namespaces/pay", "keyId": "cards"}), "namespaces/pay/keys/cards"),
        (json!({"parent": "namespaces/pay", "spiffeId": "spiffe://a/ns/pay/b"}), "spiffe://a/ns/pay/b"),
        (json!({"issuer": {"name": "certificateIssuers/corp"}}), "certificateIssuers/corp"),
        (json!({"path": "transit"}), "transit"),
        (json!({"kind": "JOIN_TOKEN_KIND_NODE"}), "a new node"),
        (json!({"binding": binding}), "auditor for operators/bob in cluster"),
    ] {
        assert_eq!(crate::request_target(&request).as_deref(), Some(expected));
    }
}

#[test]
fn declared_messages_are_planned_with_their_source() {
    let policy = |name: &str| access::Policy {
        name: format!("namespaces/pay/policies/{name}"),
        text: "// a\n// b\n".to_owned(),
        ..Default::default()
    };
    let mut manifest = Manifest::default();
    let documents = [Document::new("Policy", &policy("new")), Document::new("Policy", &policy("old"))];
    documents.iter().for_each(|document| manifest.declare(document, "role a").expect("valid"));
    let repeated = manifest.declare(&documents[0], "role b").expect_err("is declared twice");
    assert!(repeated.to_string().starts_with("role b: "), "{repeated}");

    let cluster = Responses(json!({"ListPolicies": {"policies": [{"name": policy("old").name, "text": "// c"}]}}));
    let changes = plan(&cluster, &manifest, false).now_or_never().expect("no read waits").expect("plans").changes;
    let summary: Vec<_> = changes.iter().map(|change| (change.operation, change.file.as_str())).collect();
    assert_eq!(summary, [(Operation::Update, "role a"), (Operation::Create, "role a")]);
}

#[test]
fn diff_warns_about_a_rotating_convergent_key() {
    for (fields, expected) in [
        ("derivation: convergent, rotation_period: 90d", true),
        ("derivation: convergent, rotate_after: {uses: 1000000}", true),
        ("derivation: convergent", false),
        ("rotation_period: 90d", false),
    ] {
        let document = format!("[{{kind: Key, name: cards, algorithm: vault-aes-256-gcm, {fields}}}]");
        let diff = lines(&plan_for(&document, &Responses(json!({}))).expect("plans").changes);
        assert_eq!(diff.contains("lookups by ciphertext"), expected, "{diff}");
    }
}
