//! Tests of the keys that hold KMIP objects: their names, their index, their destruction and their limits.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use kms::kmip::attribute::{ALGORITHM, DIGEST, LENGTH, NAME, OBJECT_GROUP, REVOCATION_REASON};
use kms::kmip::{Attribute, KmipChange, KmipMaterial, KmipObject, Tag, key_name};
use kms::limits::{KMIP_SECRET_BYTES_MAX, WAITING_PERIOD_DEFAULT};
use kms::{Algorithm, KeyChange, KeySettings, RotationCause, WrappedMaterial};
use state::{KeyCommand, NamespaceCommand, NamespaceSettings, Reply, read_snapshot};
use types::{KeyId, KeyName, Millis, NodeId, Principal, Reason, Refusal};

use crate::common::{Cluster, INIT_TIME, default_ns, proposal, refusal_reason, root, snapshot_bytes};
use crate::detection::{detail, record};

/// The client whose objects the tests change.
const OWNER: &str = "db";

fn client(name: &str) -> Principal {
    Principal::parse(&format!("spiffe://example.org/ns/default/{name}")).expect("valid principal")
}

fn name(text: &str) -> Attribute {
    Attribute::new(NAME, vec![Tag::NAME_VALUE.with(text), Tag::NAME_TYPE.with(1_u32)])
}

fn key_of(identifier: &str) -> KeyName {
    key_name(&client(OWNER), identifier).expect("valid identifier")
}

fn object(owner: &str, identifier: &str, attributes: Vec<Attribute>) -> KmipObject {
    let material = KmipMaterial::generate(&[Attribute::new(ALGORITHM, 3_u32), Attribute::new(LENGTH, 256_i32)]);
    KmipObject::new(client(owner), identifier.to_owned(), &material.expect("generates"), attributes, INIT_TIME)
        .expect("valid attributes")
}

fn create_command(object: KmipObject, wrapped: Vec<u8>) -> KeyCommand {
    let name = key_name(&object.owner, &object.identifier).expect("valid identifier");
    let id = name.as_str().strip_prefix("kmip-").and_then(KeyId::from_hex).expect("ends with an ID");
    let settings = KeySettings { kmip: Some(Box::new(object)), ..KeySettings::default() };
    let material = WrappedMaterial::symmetric(wrapped);
    KeyCommand::Create { namespace: default_ns(), name, id, algorithm: Algorithm::KmipAes, settings, material }
}

fn store(cluster: &mut Cluster, object: KmipObject) -> Result<Reply, Refusal> {
    cluster.execute(create_command(object, vec![1; 81]))
}

fn create(cluster: &mut Cluster, identifier: &str, attributes: Vec<Attribute>) -> Result<Reply, Refusal> {
    store(cluster, object(OWNER, identifier, attributes))
}

fn replacement(identifier: &str, old: &str, attributes: Vec<Attribute>) -> KmipObject {
    let mut new = object(OWNER, identifier, attributes);
    new.replaces = Some(key_of(old));
    new
}

fn change_command(identifier: &str, change: KmipChange) -> KeyCommand {
    KeyCommand::ChangeKmip { namespace: default_ns(), name: key_of(identifier), change }
}

fn change(cluster: &mut Cluster, identifier: &str, change: KmipChange) -> Result<Reply, Refusal> {
    cluster.execute(change_command(identifier, change))
}

fn revoke() -> KmipChange {
    KmipChange::Revoke(vec![Attribute::new(REVOCATION_REASON, vec![Tag::REVOCATION_REASON_CODE.with(1_u32)])])
}

fn restore(identifier: &str) -> KeyCommand {
    KeyCommand::Restore { namespace: default_ns(), name: key_of(identifier), version: None }
}

fn set_enabled(cluster: &mut Cluster, identifier: &str, enabled: bool) {
    let command = KeyCommand::SetEnabled { namespace: default_ns(), name: key_of(identifier), version: None, enabled };
    cluster.execute(command).expect("changes");
}

fn update(cluster: &mut Cluster, identifier: &str, change: KeyChange) -> Result<Reply, Refusal> {
    cluster.execute(KeyCommand::Update { namespace: default_ns(), name: key_of(identifier), change })
}

fn set_quotas(cluster: &mut Cluster, keys_max: Option<u32>, memory_max_mib: Option<u32>) {
    let old = cluster.state.namespace(&default_ns()).expect("exists").settings.clone();
    let settings = NamespaceSettings { keys_max, memory_max_mib, ..old };
    cluster.execute(NamespaceCommand::Update { name: default_ns(), settings }).expect("updates");
}

/// Returns the identifiers that the index has for `criteria`, after checking that a snapshot rebuilds the same index.
fn candidates(cluster: &Cluster, owner: &str, criteria: &[Attribute]) -> String {
    let state = read_snapshot(&mut snapshot_bytes(&cluster.state).as_slice()).expect("reads");
    state.check().and(cluster.state.check()).expect("consistent");
    let namespace = default_ns();
    let owner = client(owner);
    let found = state.kmip_candidates(&namespace, &owner, criteria).map(|object| object.identifier.as_str());
    found.collect::<Vec<_>>().join(" ")
}

fn named(cluster: &Cluster, text: &str) -> String {
    candidates(cluster, OWNER, &[name(text)])
}

#[test]
fn index_has_only_the_matching_objects_of_one_client_newest_first() {
    let mut cluster = Cluster::initialized();
    let group = || Attribute::new(OBJECT_GROUP, "g");
    for (identifier, attributes) in [("1", vec![name("a"), group()]), ("2", vec![name("b")]), ("3", vec![group()])] {
        create(&mut cluster, identifier, attributes).expect("creates");
    }
    store(&mut cluster, object("other", "1", vec![name("a"), group()])).expect("identifiers and names are per client");
    assert_eq!([candidates(&cluster, OWNER, &[]), candidates(&cluster, "other", &[])], ["3 2 1", "1"]);
    assert_eq!([candidates(&cluster, OWNER, &[group()]), named(&cluster, "a")], ["3 1", "1"]);

    change(&mut cluster, "1", KmipChange::Modify(name("c"))).expect("renames");
    change(&mut cluster, "3", KmipChange::Delete(group())).expect("deletes");
    change(&mut cluster, "2", KmipChange::Add(group())).expect("adds");
    assert_eq!([candidates(&cluster, OWNER, &[group()]), named(&cluster, "a"), named(&cluster, "c")], ["2 1", "", "1"]);
}

#[test]
fn names_are_unique_unless_they_are_defaults_or_imported() {
    let mut cluster = Cluster::initialized();
    for (identifier, text) in [("1", "a"), ("2", "b"), ("3", "Symmetric Key"), ("4", "Symmetric Key")] {
        create(&mut cluster, identifier, vec![name(text)]).expect("creates");
    }
    for refused in [
        create(&mut cluster, "5", vec![name("a")]),
        create(&mut cluster, "1", Vec::new()),
        change(&mut cluster, "2", KmipChange::Add(name("a"))),
        change(&mut cluster, "2", KmipChange::Modify(name("a"))),
        store(&mut cluster, replacement("5", "2", vec![name("b"), name("a")])),
    ] {
        assert_eq!(refusal_reason(refused), Some(Reason::AlreadyExists));
    }
    let mut imported = object(OWNER, "5", vec![name("a")]);
    imported.is_imported = true;
    store(&mut cluster, imported).expect("keeps what the other server allowed");
    change(&mut cluster, "5", KmipChange::Activate).expect("a name that it already has does not stop a change");
    assert_eq!([named(&cluster, "a"), named(&cluster, "b")], ["5 1", "2"]);
}

#[test]
fn replacement_takes_the_names_unless_the_old_key_changed_meanwhile() {
    let mut cluster = Cluster::initialized();
    create(&mut cluster, "1", vec![name("a")]).expect("creates");
    let mut pending = proposal(root(), create_command(replacement("2", "1", vec![name("a")]), vec![1; 81]).into());
    assert!(pending.command.requires_fence(), "no node may still find the old key by its name");
    pending.preconditions = Some(cluster.state.preconditions(&pending.command, types::Time::NEVER));
    change(&mut cluster, "1", KmipChange::Add(name("b"))).expect("adds");
    assert_eq!(refusal_reason(cluster.propose(pending).reply), Some(Reason::Conflict));

    store(&mut cluster, replacement("2", "1", vec![name("a"), name("b")])).expect("replaces");
    assert_eq!([named(&cluster, "a"), named(&cluster, "b"), candidates(&cluster, OWNER, &[])], ["2", "2", "2 1"]);
}

#[test]
fn destroyed_object_is_hidden_at_once_and_can_be_restored_until_it_is_due() {
    let mut cluster = Cluster::initialized();
    create(&mut cluster, "1", vec![name("a"), name("b")]).expect("creates");
    change(&mut cluster, "1", KmipChange::Activate).expect("activates");
    assert_eq!(refusal_reason(change(&mut cluster, "1", KmipChange::Destroy)), Some(Reason::PreconditionFailed));
    for step in [revoke(), KmipChange::Destroy] {
        assert!(state::Command::from(change_command("1", step.clone())).requires_fence());
        change(&mut cluster, "1", step).expect("is allowed");
    }
    assert_eq!(candidates(&cluster, OWNER, &[]), "");
    assert_eq!(refusal_reason(change(&mut cluster, "1", KmipChange::Destroy)), Some(Reason::NotFound));

    // A client that finds two objects by one name can use neither.
    create(&mut cluster, "2", vec![name("a")]).expect("the name is free");
    let restored = record(cluster.execute_as(root(), restore("1")));
    assert_eq!(detail(&restored, "old_names"), Some("a"));
    assert_eq!([named(&cluster, "a"), named(&cluster, "b")], ["2", "1"]);

    set_enabled(&mut cluster, "1", true);
    change(&mut cluster, "1", KmipChange::Destroy).expect("schedules");
    cluster.advance_to(INIT_TIME.after(WAITING_PERIOD_DEFAULT));
    let execute = KeyCommand::ExecuteDestruction { namespace: default_ns(), name: key_of("1"), version: None };
    cluster.propose(proposal(Principal::Node(NodeId(1)), execute.into())).reply.expect("destroys");
    assert_eq!(refusal_reason(cluster.execute(restore("1"))), Some(Reason::KeyDestroyed));
    let tombstone = cluster.state.key(&default_ns(), &key_of("1")).and_then(|key| key.kmip.clone()).expect("stays");
    assert!(tombstone.stored_attributes().iter().all(|attribute| attribute.name != DIGEST));
    assert_eq!(candidates(&cluster, OWNER, &[]), "2");
}

#[test]
fn admin_can_stop_a_client_from_changing_or_destroying_an_object() {
    let mut cluster = Cluster::initialized();
    create(&mut cluster, "1", vec![name("a")]).expect("creates");
    set_enabled(&mut cluster, "1", false);
    for refused in [
        change(&mut cluster, "1", KmipChange::Delete(name("a"))),
        change(&mut cluster, "1", KmipChange::Destroy),
        store(&mut cluster, replacement("2", "1", vec![name("a")])),
    ] {
        assert_eq!(refusal_reason(refused), Some(Reason::KeyDisabled));
    }
    set_enabled(&mut cluster, "1", true);
    update(&mut cluster, "1", KeyChange { deletion_protection: Some(true), ..KeyChange::default() }).expect("protects");
    let destroyed = change(&mut cluster, "1", KmipChange::Destroy);
    assert_eq!(destroyed, Err(kms::destruction::deletion_protected()));
    let (key, _) = cluster.state.kmip_object(&default_ns(), &key_of("1")).expect("is still there");
    assert!(key.enabled && key.inherited_settings(key.waiting_period).deletion_protection);
}

#[test]
fn object_has_one_version_and_only_its_own_algorithms() {
    let mut cluster = Cluster::initialized();
    create(&mut cluster, "1", Vec::new()).expect("creates");
    let material = || WrappedMaterial::symmetric(vec![1; 81]);
    let rotate = KeyCommand::AddVersion {
        namespace: default_ns(),
        name: key_of("1"),
        expected_last_version: 1,
        cause: RotationCause::Operator,
        material: material(),
    };
    let schedule = KeyChange { rotation_period: Some(Some(Millis::from_days(30))), ..KeyChange::default() };
    for refused in [cluster.execute(rotate), update(&mut cluster, "1", schedule)] {
        assert_eq!(refusal_reason(refused), Some(Reason::WrongPurpose));
    }
    for (algorithm, kmip) in
        [(Algorithm::KmipAes, None), (Algorithm::Aes256Gcm, Some(Box::new(object(OWNER, "2", Vec::new()))))]
    {
        let settings = KeySettings { kmip, ..KeySettings::default() };
        let id = KeyId([2; 16]);
        let namespace = default_ns();
        let name = key_of("2");
        let command = KeyCommand::Create { namespace, name, id, algorithm, settings, material: material() };
        assert_eq!(refusal_reason(cluster.execute(command)), Some(Reason::InvalidArgument), "{algorithm}");
    }
}

#[test]
fn largest_secret_fits_after_a_compromise_recovery() {
    let wrapped = kms::wrapping::with_key_set(1, vec![1; KMIP_SECRET_BYTES_MAX + crypto::wrap::OVERHEAD_BYTES]);
    Cluster::initialized().execute(create_command(object(OWNER, "1", Vec::new()), wrapped)).expect("creates");
}

#[test]
fn quotas_stop_growth_but_not_revocation_or_destruction() {
    let mut cluster = Cluster::initialized();
    let large = |name: &str| Attribute::new(name, vec![7_u8; 2_000]);
    set_quotas(&mut cluster, Some(1), None);
    create(&mut cluster, "first", vec![large("x-a")]).expect("creates");
    for refused in [create(&mut cluster, "0", Vec::new()), store(&mut cluster, replacement("0", "first", Vec::new()))] {
        assert_eq!(refusal_reason(refused), Some(Reason::LimitExceeded));
    }

    // Without their attributes, 200 keys would take a third of this quota.
    set_quotas(&mut cluster, None, Some(1));
    let fits =
        |number: &u32| create(&mut cluster, &number.to_string(), ["x-a", "x-b", "x-c"].map(large).into()).is_ok();
    let count = (0..200).take_while(fits).count();
    assert!((100..150).contains(&count), "{count}");
    let refusal = change(&mut cluster, "first", KmipChange::Add(large("x-b"))).expect_err("the quota is reached");
    assert!(refusal.message.contains("--max-memory"), "{refusal}");
    for step in [KmipChange::Modify(large("x-a")), revoke(), KmipChange::Destroy] {
        change(&mut cluster, "first", step).expect("needs no room");
    }
}

#[test]
fn audit_records_have_names_and_states_but_no_other_values() {
    let mut cluster = Cluster::initialized();
    let mut audit = |command: KeyCommand, field: &str| {
        let event = record(cluster.execute_as(root(), command));
        assert!(!format!("{event:?}").contains("hunter2"), "{event:?}");
        (event.action.name(), detail(&event, field).unwrap_or_default().to_owned())
    };
    let custom = || Attribute::new("x-Password", "hunter2");
    let creation = create_command(object(OWNER, "1", vec![name("a"), custom()]), vec![1; 81]);
    for (command, field, action, value) in [
        (creation, "new_names", "CreateKmipObject", "a"),
        (change_command("1", KmipChange::Add(custom())), "attribute", "UpdateKmipObject", "x-Password"),
        (change_command("1", KmipChange::Modify(name("b"))), "old_names", "UpdateKmipObject", "a"),
        (change_command("1", revoke()), "new_state", "UpdateKmipObject", "deactivated"),
    ] {
        assert_eq!(audit(command, field), (action, value.to_owned()));
    }
}
