//! Tests of mounts, the names that keys have in them, and keys that are imported with numbered versions.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "tests should panic if setup fails")]

use kms::vault::VaultSettings;
use kms::{Algorithm, ImportedMaterial, KeyChange, KeySettings, Origin, RotationCause, WrappedMaterial};
use state::rows::{MountKind, MountSettings};
use state::{KeyCommand, MountCommand, NamespaceCommand, NamespaceSettings, Reply, read_snapshot};
use types::{KeyId, Millis, Moment, NodeId, Principal, Reason, Refusal, Time};

use crate::common::{Cluster, INIT_TIME, default_ns, key, ns, proposal, refusal_reason, root, snapshot_bytes};
use crate::detection::{detail, record};

fn mount(path: &str) -> MountCommand {
    let kind = MountKind::Transit;
    let settings = MountSettings::default();
    MountCommand::Create { id: None, path: path.to_owned(), namespace: default_ns(), kind, settings }
}

fn with_mount() -> Cluster {
    let mut cluster = Cluster::initialized();
    cluster.execute(mount("transit")).expect("mounts");
    cluster
}

fn versions(numbers: &[u32]) -> Vec<ImportedMaterial> {
    let origin = Origin::Imported { wrapping_key: KeyId([9; 16]), wrapping_version: 1 };
    let material = WrappedMaterial { origin, ..WrappedMaterial::symmetric(vec![1; 113]) };
    numbers
        .iter()
        .map(|&number| ImportedMaterial { number, active_since: Time(1), material: material.clone() })
        .collect()
}

/// Imports the key `name` as `transit/Orders_v1`, with a paused rotation that is overdue.
fn import(cluster: &mut Cluster, name: &str, numbers: &[u32]) -> Result<Reply, Refusal> {
    let vault_name = cluster.state.parse_vault_name(&default_ns(), "transit/Orders_v1")?;
    let vault = VaultSettings { name: Some(vault_name), rotation_paused: true, ..VaultSettings::default() };
    cluster.execute(KeyCommand::Import {
        namespace: default_ns(),
        name: key(name),
        id: KeyId([name.as_bytes()[0]; 16]),
        algorithm: Algorithm::VaultAes256Gcm,
        settings: KeySettings {
            vault: vault.into_stored(),
            ..KeySettings::with_rotation_period(Some(Millis::from_days(1)))
        },
        versions: versions(numbers),
    })
}

/// Returns the key that has the name `transit/Orders_v1`, after checking that a snapshot rebuilds the same index.
fn named(cluster: &Cluster) -> Option<String> {
    let state = read_snapshot(&mut snapshot_bytes(&cluster.state).as_slice()).expect("reads");
    state.check().and(cluster.state.check()).expect("consistent");
    let name = state.parse_vault_name(&default_ns(), "transit/Orders_v1").expect("has the mount");
    state.key_by_vault_name(&name).map(|(name, _)| name.to_string())
}

#[test]
fn mounts_cannot_overlap_or_hide_system_routes() {
    let mut cluster = with_mount();
    cluster.execute(mount("team/transit")).expect("mounts");
    for path in ["transit", "transit/eu", "team"] {
        assert_eq!(refusal_reason(cluster.execute(mount(path))), Some(Reason::AlreadyExists), "{path}");
    }
    for path in ["", "sys", "a/auth", "a//b", "a b", ".."] {
        assert_eq!(refusal_reason(cluster.execute(mount(path))), Some(Reason::InvalidArgument), "{path}");
    }
    let split = |path| cluster.state.mount_of(path).map(|(own, _, rest)| (own, rest));
    assert_eq!(split("team/transit/keys/a"), Some(("team/transit", "keys/a")));
    assert_eq!(split("transit2/keys"), None);
}

#[test]
fn a_namespace_cannot_name_keys_in_the_mount_of_another() {
    let mut cluster = with_mount();
    let settings = NamespaceSettings::default();
    let kek_wrapped = vec![6; 64];
    cluster
        .execute(NamespaceCommand::Create { name: ns("pay"), id: KeyId([9; 16]), settings, kek_wrapped })
        .expect("creates");
    let name = cluster.state.parse_vault_name(&default_ns(), "transit/a").ok();
    let create = KeyCommand::Create {
        namespace: ns("pay"),
        name: key("a"),
        id: KeyId([1; 16]),
        algorithm: Algorithm::VaultAes256Gcm,
        settings: KeySettings {
            vault: VaultSettings { name, ..Default::default() }.into_stored(),
            ..Default::default()
        },
        material: WrappedMaterial::symmetric(vec![1; 113]),
    };
    assert_eq!(refusal_reason(cluster.execute(create)), Some(Reason::InvalidArgument));
}

#[test]
fn imports_keep_version_numbers_and_are_atomic() {
    let mut cluster = with_mount();
    for numbers in [&[][..], &[0], &[3, 3], &[4, 3], &[3, u32::MAX]] {
        assert!(import(&mut cluster, "a", numbers).is_err(), "{numbers:?}");
        assert_eq!(cluster.state.all_versions(&KeyId([b'a'; 16])).count(), 0);
        assert_eq!(named(&cluster), None);
    }
    assert_eq!(import(&mut cluster, "a", &[3, 4]), Ok(Reply::Version(4)));
    let more =
        |numbers| KeyCommand::ImportVersions { namespace: default_ns(), name: key("a"), versions: versions(numbers) };
    assert_eq!(refusal_reason(cluster.execute(more(&[4, 5]))), Some(Reason::PreconditionFailed));
    assert_eq!(cluster.execute(more(&[6, 7])), Ok(Reply::Version(7)));
    let numbers: Vec<_> = cluster.state.all_versions(&KeyId([b'a'; 16])).map(|(number, _)| number).collect();
    assert_eq!((numbers, named(&cluster)), (vec![3, 4, 6, 7], Some("a".to_owned())));
    assert_eq!(refusal_reason(import(&mut cluster, "b", &[1])), Some(Reason::AlreadyExists));
}

#[test]
fn import_into_a_key_with_a_budget_is_marked_as_weakened() {
    let mut cluster = with_mount();
    import(&mut cluster, "a", &[1]).expect("imports");
    let is_weakened = |cluster: &mut Cluster, number| {
        let command =
            KeyCommand::ImportVersions { namespace: default_ns(), name: key("a"), versions: versions(&[number]) };
        detail(&record(cluster.execute_as(root(), command)), "weakened").is_some()
    };
    assert!(!is_weakened(&mut cluster, 2));
    let change = KeyChange { budget: Some("5/1d".parse().ok()), ..KeyChange::default() };
    cluster.execute(KeyCommand::Update { namespace: default_ns(), name: key("a"), change }).expect("updates");
    assert!(is_weakened(&mut cluster, 3));
}

#[test]
fn a_vault_name_cannot_take_over_a_native_name() {
    let mut cluster = with_mount();
    let mut create = |name: &str, vault_name: &str| {
        let vault = VaultSettings {
            name: cluster.state.parse_vault_name(&default_ns(), vault_name).ok(),
            ..Default::default()
        };
        cluster.execute(KeyCommand::Create {
            namespace: default_ns(),
            name: key(name),
            id: KeyId([name.as_bytes()[0]; 16]),
            algorithm: Algorithm::Aes256Gcm,
            settings: KeySettings { vault: vault.into_stored(), ..Default::default() },
            material: WrappedMaterial::symmetric(vec![1; 81]),
        })
    };
    create("orders", "").expect("creates");
    assert_eq!(refusal_reason(create("evil", "transit/orders")), Some(Reason::AlreadyExists));
    create("evil", "transit/evil").expect("creates");
}

#[test]
fn a_paused_key_rotates_only_after_it_is_resumed() {
    let mut cluster = with_mount();
    import(&mut cluster, "a", &[3]).expect("imports");
    let rotate = |cause| KeyCommand::AddVersion {
        namespace: default_ns(),
        name: key("a"),
        expected_last_version: 3,
        cause,
        material: WrappedMaterial::symmetric(vec![1; 113]),
    };
    assert_eq!(cluster.state.rotations_due(Moment::start(INIT_TIME)).count(), 0);
    let tick = || proposal(Principal::Node(NodeId(1)), rotate(RotationCause::Schedule).into());
    assert_eq!(refusal_reason(cluster.propose(tick()).reply), Some(Reason::NotDue));
    assert_eq!(refusal_reason(cluster.execute(rotate(RotationCause::Operator))), Some(Reason::PreconditionFailed));

    let change = KeyChange { rotation_paused: Some(false), ..KeyChange::default() };
    cluster.execute(KeyCommand::Update { namespace: default_ns(), name: key("a"), change }).expect("resumes");
    assert_eq!(cluster.state.rotations_due(Moment::start(INIT_TIME)).count(), 1);
    assert_eq!(cluster.propose(tick()).reply, Ok(Reply::Version(4)));
}

#[test]
fn deleting_a_key_or_its_mount_frees_the_name() {
    let mut cluster = with_mount();
    let delete = |name| KeyCommand::DisableAndDestroy { namespace: default_ns(), name: key(name) };
    let restore = |name| KeyCommand::Restore { namespace: default_ns(), name: key(name), version: None };
    import(&mut cluster, "a", &[1]).expect("imports");
    cluster.execute(delete("a")).expect("deletes");
    assert_eq!(named(&cluster), None);
    cluster.execute(restore("a")).expect("restores");
    assert_eq!(named(&cluster).as_deref(), Some("a"));

    cluster.execute(delete("a")).expect("deletes");
    import(&mut cluster, "b", &[1]).expect("takes the name");
    cluster.execute(restore("a")).expect("restores without the name");
    assert_eq!(named(&cluster).as_deref(), Some("b"));

    cluster.execute(MountCommand::Delete { path: "transit".to_owned() }).expect("unmounts");
    cluster.execute(mount("transit")).expect("mounts again");
    assert_eq!(named(&cluster), None);
    assert!(cluster.state.key(&default_ns(), &key("b")).is_some_and(|key| key.enabled));
}
