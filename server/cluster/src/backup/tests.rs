//! Tests backup, verification and restore with a small in-memory cluster.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use audit::{Frontier, LogName};
use config::{Config, SealKind, Settings};
use crypto::recipients::{Identity, Recipient};
use crypto::sign::P256Signer;
use crypto::{LockedSecret, SecretBytes};
use kernel::keystore::keyring::{Keyring, WrappedKek};
use kernel::keystore::root_key::{FIRST_EPOCH as EPOCH, Root};
use kernel::node::log_tail::EncodedEntry;
use kms::wrapping::MaterialWrapContext;
use state::{
    AuditCommand, ClusterCommand, Command, Entry, KeyCommand, NamespaceCommand, NamespaceSettings, NewCluster,
    NodeInfo, Proposal, ProtectionCommand, PruneCause, Reply, State,
};
use types::{
    ClusterId, Generation, KeyId, KeyName, Millis, NamespaceName, NodeId, OperatorName, Principal, SpkiHash, Time,
    TrustDomain, limits,
};

use super::destination::Destination;
use super::inventory::Inventory;
use super::log_store::LogStore;
use super::manifest::BackupOrigin;
use super::probe::Probe;
use super::replay::{Replay, ReplayOptions, ReplayReport, TakeoverOptions};
use super::segment::{self, EntryRange, Header, Segment, SegmentError};
use super::verifier::{Expected, Verifier};
use super::write::{BackupContent, write};
use super::{BackupError, END_MAGIC, MAGIC, Manifest, RootKey, inspect, probe, store, verify};
use crate::lifecycle::restore;
use crate::lifecycle::restore::{RestoreOptions, Step};

const CLUSTER: ClusterId = ClusterId([4; 16]);
const START: Time = Time(1_800_000_000_000);
const ROOT: [u8; 32] = [0xa5; 32];

/// An in-memory single-node cluster.
pub(super) struct TestCluster {
    pub(super) state: State,
    keyring: Keyring,
    pub(super) signer: P256Signer,
    leaves: Vec<Vec<u8>>,
    identity: Identity,
}

impl TestCluster {
    /// Creates two namespaces: one with a key that has two versions, and an empty one.
    pub(super) fn new() -> Self {
        let signer = P256Signer::generate();
        let keyring = Keyring::new(CLUSTER, [Root::from_locked(EPOCH, LockedSecret::new(&ROOT).expect("locks"))]);
        let mut cluster =
            Self { state: State::new(), keyring, signer, leaves: Vec::new(), identity: Identity::generate() };
        let default = NamespaceName::default_namespace();
        cluster.apply(
            Principal::LocalAdmin,
            Command::Cluster(ClusterCommand::Init(NewCluster {
                cluster: CLUSTER,
                trust_domain: TrustDomain::parse("test.chancery").expect("parses"),
                cluster_spki: cluster.signer.spki_der(),
                cluster_key_wrapped: cluster
                    .keyring
                    .wrap_cluster_key(EPOCH, &cluster.signer.to_pkcs8())
                    .expect("wraps"),
                node: NodeId(1),
                info: NodeInfo {
                    spki: SpkiHash([1; 32]),
                    peer_address: "127.0.0.1:1".into(),
                    api_address: "127.0.0.1:2".into(),
                    seals: [state::SealKind::File].into(),
                },
                operator: OperatorName::parse("root").expect("parses"),
                operator_spki: SpkiHash([2; 32]),
                operator_expires: START.after(limits::ENROLLMENT_TTL_MAX),
                namespace_kek_wrapped: cluster.keyring.generate_namespace_key(EPOCH, &default).expect("generates key"),
                namespace_id: KeyId([3; 16]),
                version: state::VERSION_NEWEST,
            })),
        );
        let pay = NamespaceName::parse("pay").expect("parses");
        let settings = NamespaceSettings::default();
        let kek_wrapped = cluster.keyring.generate_namespace_key(EPOCH, &pay).expect("generates key");
        cluster.apply_as_admin(Command::Namespace(NamespaceCommand::Create {
            name: pay,
            id: KeyId([4; 16]),
            settings,
            kek_wrapped,
        }));
        let name = KeyName::parse("invoices").expect("parses");
        let id = KeyId([5; 16]);
        cluster.apply_as_admin(Command::Key(KeyCommand::Create {
            namespace: default.clone(),
            name: name.clone(),
            id,
            algorithm: kms::Algorithm::Aes256Gcm,
            settings: kms::KeySettings::with_rotation_period(None),
            material: cluster.material(&default, id, 1),
        }));
        cluster.apply_as_admin(Command::Key(KeyCommand::AddVersion {
            namespace: default.clone(),
            name,
            expected_last_version: 1,
            cause: kms::RotationCause::Operator,
            material: cluster.material(&default, id, 2),
        }));
        cluster
    }

    /// Adds a key to `default`, applying `change` to its material first.
    fn with_key(
        mut self,
        (number, algorithm): (u8, kms::Algorithm),
        change: impl FnOnce(&mut kms::WrappedMaterial),
    ) -> Self {
        let namespace = NamespaceName::default_namespace();
        let id = KeyId([number; 16]);
        let bytes = &self.state.namespace(&namespace).expect("namespace exists").kek_wrapped;
        let wrap_context = MaterialWrapContext { namespace: &namespace, key_id: id, version: 1, algorithm };
        let mut material = self
            .keyring
            .wrap_material(WrappedKek { epoch: EPOCH, bytes, key_set: 0, previous: &[] }, wrap_context, None)
            .expect("generates material");
        change(&mut material);
        let name = KeyName::parse(&format!("key-{number}")).expect("parses");
        self.apply_as_admin(Command::Key(KeyCommand::Create {
            namespace,
            name,
            id,
            algorithm,
            settings: kms::KeySettings::default(),
            material,
        }));
        self
    }

    fn material(&self, namespace: &NamespaceName, key_id: KeyId, version: u32) -> kms::WrappedMaterial {
        let bytes = &self.state.namespace(namespace).expect("namespace exists").kek_wrapped;
        let kek = WrappedKek { epoch: EPOCH, bytes, key_set: 0, previous: &[] };
        let wrap_context = MaterialWrapContext { namespace, key_id, version, algorithm: kms::Algorithm::Aes256Gcm };
        self.keyring.wrap_material(kek, wrap_context, None).expect("generates material")
    }

    fn apply_as_admin(&mut self, command: Command) {
        self.apply(Principal::Operator(OperatorName::parse("root").expect("parses")), command);
    }

    fn apply(&mut self, actor: Principal, command: Command) -> Reply {
        let preconditions = matches!(actor, Principal::Operator(_))
            .then(|| self.state.preconditions(&command, self.state.time().after(limits::DECISION_TTL)));
        let proposal = Proposal {
            actor,
            at: START,
            uptime: None,
            request: None,
            preconditions,
            command,
            origin: state::RequestOrigin::default(),
        };
        let outcome = self.state.apply(&Entry { index: self.state.index() + 1, proposal });
        self.leaves.extend(outcome.record.map(|leaf| leaf.bytes));
        outcome.reply.expect("command applies")
    }

    fn recipients(&self) -> Vec<Recipient> {
        vec![self.identity.recipient()]
    }

    fn manifest(&self) -> Manifest {
        let origin = BackupOrigin { node: NodeId(1), term: 1, now: START };
        Manifest::from_state(&self.state, origin, vec![EPOCH], &self.recipients()).expect("cluster is initialized")
    }

    fn probes(&self) -> Vec<Probe> {
        probe::create_all(&self.state, &self.keyring).expect("create_all should succeed")
    }

    /// Writes a correctly structured backup. `change` can tamper with its contents.
    fn backup(&self, change: impl FnOnce(&mut BackupParts)) -> Vec<u8> {
        let mut parts = BackupParts {
            manifest: self.manifest(),
            leaves: self.leaves.clone(),
            probes: self.probes(),
            root: ROOT,
            signer: P256Signer::from_pkcs8(self.signer.to_pkcs8().expose()).expect("reads"),
        };
        change(&mut parts);
        let BackupParts { manifest, leaves, probes, root, signer } = parts;
        let roots = [RootKey { epoch: EPOCH, key: LockedSecret::new(&root).expect("locks") }];
        let content = BackupContent {
            manifest: &manifest,
            recipients: &self.recipients(),
            signer: &signer,
            roots: &roots,
            probes: &probes,
            state: &self.state,
        };
        let mut out = Vec::new();
        write(&mut out, &content, &mut |take| leaves.iter().try_for_each(|leaf| take(leaf))).expect("writes");
        out
    }

    fn identities(&self) -> Vec<Identity> {
        reparse_identity(&self.identity)
    }

    fn verify(&self, bytes: &[u8]) -> Result<super::VerifiedBackup, BackupError> {
        let (_dir, path) = write_temp_file(bytes);
        verify(&path, &self.identities(), &[ca::spki_hash(&self.signer.spki_der())], &mut |_| {})
    }
}

/// The parts of a backup that tests can tamper with.
struct BackupParts {
    manifest: Manifest,
    leaves: Vec<Vec<u8>>,
    probes: Vec<Probe>,
    root: [u8; 32],
    signer: P256Signer,
}

fn reparse_identity(identity: &Identity) -> Vec<Identity> {
    let line: SecretBytes = identity.to_line();
    Identity::parse_all(std::str::from_utf8(line.expose()).expect("text")).expect("parses")
}

fn write_temp_file(bytes: &[u8]) -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().expect("temp dir");
    let path = dir.path().join("one.chybackup");
    std::fs::write(&path, bytes).expect("writes");
    (dir, path)
}

fn inspect_bytes(bytes: &[u8]) -> Result<super::InspectedBackup, BackupError> {
    let (_dir, path) = write_temp_file(bytes);
    inspect(&path, &mut |_| {})
}

#[test]
fn backup_round_trips_state_and_keys() {
    let cluster = TestCluster::new();
    let bytes = cluster.backup(|_| {});
    let verified = cluster.verify(&bytes).expect("verify should succeed");
    assert_eq!((verified.keys, verified.versions, verified.probes), (1, 2, 2));
    assert_eq!(verified.audit_leaves, cluster.leaves.len() as u64);
    let (_dir, path) = write_temp_file(&bytes);
    let opened = super::verify::decrypt_and_verify(&path, &cluster.identities(), &[], &mut |_| {}).expect("opens");
    assert_eq!(opened.state.hash(), cluster.state.hash());
    let mut leaves = Vec::new();
    let read = opened.verified.inspected.read_audit_leaves(&cluster.identities(), &mut |leaf| {
        leaves.push(leaf.to_vec());
        Ok(())
    });
    read.expect("reads");
    assert_eq!(leaves, cluster.leaves);
}

#[test]
fn verify_checks_private_key_against_public_key() {
    let pair = kms::Algorithm::EcdsaP256Sha256;
    let valid = TestCluster::new().with_key((6, pair), |_| {}).with_key((7, kms::Algorithm::HmacSha512), |_| {});
    let verified = valid.verify(&valid.backup(|_| {})).expect("verify should succeed");
    assert_eq!((verified.keys, verified.versions, verified.probes), (3, 4, 2));
    let other = kms::NewMaterial::generate(pair).expect("generates material").public;
    let invalid = TestCluster::new().with_key((6, pair), |material| material.public = other);
    let error = invalid.verify(&invalid.backup(|_| {})).expect_err("mismatched public key");
    assert!(error.to_string().contains("private and public keys do not match"), "{error}");
}

#[test]
fn root_key_never_appears_in_plaintext() {
    let cluster = TestCluster::new();
    let bytes = cluster.backup(|_| {});
    assert!(!bytes.windows(16).any(|window| window == &ROOT[..16]), "the root key appears in plaintext");
    let pkcs8 = cluster.signer.to_pkcs8();
    assert!(!bytes.windows(32).any(|window| pkcs8.expose().windows(32).any(|secret| secret == window)));
}

#[test]
fn inspect_detects_corruption_without_backup_key() {
    let bytes = TestCluster::new().backup(|_| {});
    inspect_bytes(&bytes).expect("backup is intact");
    for at in (0..bytes.len()).step_by(61).chain(bytes.len() - 200..bytes.len()) {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        assert!(inspect_bytes(&changed).is_err(), "byte {at} of {}", bytes.len());
    }
    for length in (0..bytes.len()).step_by(97).chain(bytes.len() - 170..bytes.len()) {
        assert!(inspect_bytes(&bytes[..length]).is_err(), "truncated at {length}");
    }
    assert!(inspect_bytes(&[&bytes[..], &[0]].concat()).is_err());
    assert!(inspect_bytes(&[&bytes[..], &bytes[..]].concat()).is_err());
}

#[test]
fn rejects_invalid_manifest_length_before_allocating() {
    let bytes = TestCluster::new().backup(|_| {});
    for length in [0, u32::MAX, 1 << 20] {
        let mut changed = bytes.clone();
        changed[MAGIC.len()..MAGIC.len() + 4].copy_from_slice(&u32::to_be_bytes(length));
        let refused = inspect_bytes(&changed).expect_err("length is rejected");
        assert!(refused.to_string().contains("impossible length"), "{refused}");
    }
    assert!(matches!(inspect_bytes(&END_MAGIC), Err(BackupError::NotABackup { .. })));
    assert!(matches!(inspect_bytes(&[7; 4_096]), Err(BackupError::NotABackup { .. })));
}

#[test]
fn verify_detects_inconsistent_contents() {
    let cluster = TestCluster::new();
    type Change = fn(&mut BackupParts);
    let cases: [(&str, Change); 10] = [
        ("generation", |parts| parts.manifest.generation += 1),
        ("index", |parts| parts.manifest.index += 1),
        ("time", |parts| parts.manifest.state_time_ms += 1),
        ("time", |parts| parts.manifest.running_time_ms = Some(1)),
        ("number of keys", |parts| parts.manifest.keys += 1),
        ("audit records", |parts| drop(parts.leaves.pop())),
        ("audit records", |parts| parts.leaves[0].push(0)),
        ("more audit records", |parts| parts.leaves.push(vec![7])),
        ("the probe for namespace `pay` is missing", |parts| {
            parts.probes.retain(|probe| probe.namespace.as_str() != "pay")
        }),
        ("cannot unwrap", |parts| parts.root = [9; 32]),
    ];
    for (what, change) in cases {
        let bytes = cluster.backup(change);
        inspect_bytes(&bytes).expect("structure is valid");
        let error = cluster.verify(&bytes).expect_err(what);
        assert!(error.is_damage() && error.to_string().contains(what), "{what}: {error}");
    }
}

#[test]
fn rejects_probe_from_other_namespace_or_index() {
    let mut cluster = TestCluster::new();
    let before = cluster.probes();
    let swapped = cluster.backup(|parts| {
        let first = parts.probes[0].namespace.clone();
        let second = parts.probes[1].namespace.clone();
        parts.probes[0].namespace = second;
        parts.probes[1].namespace = first;
    });
    assert!(cluster.verify(&swapped).is_err());
    let pay = NamespaceName::parse("pay").expect("parses");
    let settings = NamespaceSettings { min_rotation_period: Millis::from_hours(2), ..NamespaceSettings::default() };
    cluster.apply_as_admin(Command::Namespace(NamespaceCommand::Update { name: pay, settings }));
    assert!(cluster.verify(&cluster.backup(|parts| parts.probes = before)).is_err(), "probes from another log index");
}

#[test]
fn rejects_other_cluster_and_wrong_backup_key() {
    let cluster = TestCluster::new();
    let other = TestCluster::new();
    let bytes = other.backup(|_| {});
    assert!(matches!(cluster.verify(&bytes), Err(BackupError::OtherCluster { .. })));
    // A forger encrypts to our recipient and signs with its own key, while the manifest names our cluster key.
    let forged = cluster.backup(|parts| parts.signer = P256Signer::generate());
    assert!(matches!(cluster.verify(&forged), Err(BackupError::Damaged(_))));
    let (_dir, path) = write_temp_file(&cluster.backup(|_| {}));
    let refused = verify(&path, &reparse_identity(&Identity::generate()), &[], &mut |_| {});
    assert!(matches!(refused, Err(BackupError::NoIdentity { .. })));
}

#[test]
fn rejects_unsupported_cluster_versions() {
    let cluster = TestCluster::new();
    for (version, advice) in
        [(state::VERSION_OLDEST - 1, "use the build that wrote it"), (state::VERSION_NEWEST + 1, "use a newer build")]
    {
        let bytes = cluster.backup(|parts| parts.manifest.state_version = version);
        let Err(error) = cluster.verify(&bytes) else { panic!("version {version} was accepted") };
        assert!(error.to_string().contains(advice), "{error}");
    }
}

/// Saves a backup dated `day` days after the first.
fn save_backup(cluster: &TestCluster, dir: &Path, day: u64) -> String {
    let mut manifest = None;
    let bytes = cluster.backup(|parts| {
        parts.manifest.created_time_ms += day * 86_400_000;
        parts.manifest.index += day;
        manifest = Some(parts.manifest.clone());
    });
    store::save(dir, &manifest.expect("manifest was captured"), |out| out.write_all(&bytes)).expect("backup is saved")
}

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<_> = std::fs::read_dir(dir)
        .expect("lists")
        .map(|entry| entry.expect("dir entry").file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    names
}

#[test]
fn list_follows_the_log_and_not_the_clock() {
    let cluster = TestCluster::new();
    let dir = tempfile::tempdir().expect("temp dir");
    let manifest = Manifest { created_time_ms: 2 * START.0, ..cluster.manifest() };
    let bytes = cluster.backup(|parts| parts.manifest = manifest.clone());
    let from_the_future = store::save(dir.path(), &manifest, |out| out.write_all(&bytes)).expect("backup is saved");
    let later = save_backup(&cluster, dir.path(), 1);
    let listed: Vec<_> = super::list(dir.path()).expect("lists").into_iter().map(|backup| backup.name).collect();
    assert_eq!(listed, [later, from_the_future]);
}

#[test]
fn inventory_has_the_backups_of_the_cluster_in_log_order() {
    let cluster = TestCluster::new();
    let dir = tempfile::tempdir().expect("temp dir");
    let data_dir = tempfile::tempdir().expect("temp dir");
    let bucket = kernel::common::bucket::Bucket::in_memory();
    bucket.create("a.chybackup", b"no backup".to_vec()).expect("creates");
    std::fs::write(dir.path().join("a.chybackup"), "no backup").expect("writes");
    for destination in [Destination::Directory(dir.path().into()), Destination::Bucket { bucket, url: "s3://a".into() }]
    {
        let save = |manifest: &Manifest| {
            let bytes = cluster.backup(|parts| parts.manifest = manifest.clone());
            destination.save(data_dir.path(), manifest, |out| out.write_all(&bytes)).expect("saves")
        };
        // Different nodes write them, and each has a clock that is further behind.
        let manifests = [1, 2, 3, 4].map(|number| Manifest {
            index: 10 * number,
            log_sequence: number,
            node: number,
            created_time_ms: START.0 - number * 1_000,
            ..cluster.manifest()
        });
        save(&Manifest { cluster_id: "07".repeat(16), ..cluster.manifest() });
        let [first, second, third, fourth] = manifests.each_ref().map(save);
        let log = LogStore::open(&destination, CLUSTER);
        assert!((1..=5).all(|sequence| log.create(sequence, vec![1]).expect("creates")));
        assert!(!log.create(5, vec![2]).expect("finds the name taken"));
        destination.save(data_dir.path(), &cluster.manifest(), |out| out.write_all(b"torn")).expect_err("is not kept");

        destination.delete(&first).expect("deletes");
        let inventory = Inventory::new(destination.latest_first().expect("lists"), CLUSTER, (1, 30));
        let own: Vec<_> = inventory.backups.into_iter().map(|backup| backup.name).collect();
        assert_eq!((own, inventory.ahead), (vec![second, third], vec![fourth]));
        assert_eq!(inventory.invalid, ["a.chybackup"]);
        assert_eq!(log.read_newest(4).expect("reads"), Some((5, vec![1])), "a segment was replaced");
        assert!(names(data_dir.path()).is_empty(), "nothing stays on the local disk");
    }
}

#[test]
fn backups_with_the_same_time_are_both_kept() {
    let cluster = TestCluster::new();
    let dir = tempfile::tempdir().expect("temp dir");
    let saved = [9, 10].map(|index| {
        let manifest = Manifest { index, ..cluster.manifest() };
        let bytes = cluster.backup(|parts| parts.manifest = manifest.clone());
        store::save(dir.path(), &manifest, |out| out.write_all(&bytes)).expect("saves")
    });
    assert_eq!(names(dir.path()), saved);
}

#[test]
fn streamed_backup_is_inspected_like_a_file() {
    let cluster = TestCluster::new();
    let small = cluster.backup(|_| {});
    let large = cluster.backup(|parts| parts.leaves.extend(vec![vec![0; 1_000]; 200]));
    for bytes in [small, large] {
        let inspect_stream = |bytes: &[u8]| {
            let mut inspector = super::read::StreamInspector::new(Path::new("b"));
            bytes.chunks(1_000).try_for_each(|chunk| io::Write::write_all(&mut inspector, chunk)).expect("writes");
            inspector.finish()
        };
        assert_eq!(inspect_stream(&bytes).expect("verifies"), cluster.manifest());
        for at in [0, 20, bytes.len() - 200, bytes.len() - 100, bytes.len() - 1] {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(inspect_stream(&changed).is_err() && inspect_stream(&bytes[..at]).is_err(), "byte {at}");
        }
    }
}

#[test]
fn verifier_finds_damage_in_the_newest_backup_and_its_log() {
    let cluster = TestCluster::new();
    let dir = tempfile::tempdir().expect("temp dir");
    let saved = [0, 1].map(|day| save_backup(&cluster, dir.path(), day));
    let destination = Destination::Directory(dir.path().into());
    let backups = Inventory::new(destination.latest_first().expect("lists"), CLUSTER, (1, 100)).backups;
    let log = LogStore::open(&destination, CLUSTER);
    let write_segment = |sequence: u64, previous_sha256: [u8; 32], start_index: u64| {
        let entries =
            Some(EntryRange { start_index, end_index: 100 * sequence, cut_id: [7; 16], keys_sha256: [8; 32] });
        let header = Header { sequence, previous_sha256, entries, ..segment_header(&cluster.signer) };
        let bytes = segment::sign(&header, &[], &cluster.signer).expect("signs");
        std::fs::write(log.locate(sequence), &bytes).expect("writes");
        crypto::hash::sha256(&bytes)
    };
    assert!(log.create(1, Vec::new()).expect("creates the directory"));
    let first = write_segment(1, [0; 32], 0);
    let stored = state::StoredSegment { cut_id: [7; 16], sha256: write_segment(2, first, 100), keys_sha256: [8; 32] };
    let head = state::rows::SegmentHead { sequence: 2, index: 200, segment: stored };
    let expected = Expected { cluster: CLUSTER, cluster_key: ca::spki_hash(&cluster.signer.spki_der()), head };
    let mut verifier = Verifier::default();
    let mut now = Instant::now();
    let mut check = |seconds: u64, intact: &str, problem: Option<&str>| {
        now += Duration::from_secs(seconds);
        let verdict = verifier.check(&destination, &backups, expected, now, &Default::default());
        assert_eq!(verdict.intact.as_ref().map(|backup| backup.name.as_str()), Some(intact), "{verdict:?}");
        assert_eq!(verdict.problem.is_some(), problem.is_some(), "{verdict:?}");
        assert!(verdict.problem.iter().zip(problem).all(|(found, text)| found.contains(text)), "{verdict:?}");
    };
    check(0, &saved[1], None);
    write_segment(2, first, 99);
    // What has verified is not read again at once.
    check(1, &saved[1], None);
    check(60, &saved[1], Some("not the segment that the cluster wrote"));
    write_segment(2, [9; 32], 100);
    check(60, &saved[1], Some("does not follow"));
    write_segment(2, first, 101);
    check(60, &saved[1], Some("continues a backup that is missing"));
    log.delete(1).expect("deletes");
    check(60, &saved[1], Some("01.chylog` does not verify: it is missing"));

    let newest = dir.path().join(&saved[1]);
    let mut bytes = std::fs::read(&newest).expect("reads");
    let last_of_body = bytes.len() - super::TRAILER_BYTES - 1;
    bytes[last_of_body] ^= 1;
    std::fs::write(&newest, bytes).expect("writes");
    check(60, &saved[0], Some("do not match the hashes"));
}

#[test]
fn failed_write_keeps_existing_backups() {
    let cluster = TestCluster::new();
    let dir = tempfile::tempdir().expect("temp dir");
    let before = save_backup(&cluster, dir.path(), 0);
    let bytes = cluster.backup(|parts| parts.manifest.created_time_ms += 86_400_000);
    let mut manifest = cluster.manifest();
    manifest.created_time_ms += 86_400_000;
    let full = store::save(dir.path(), &manifest, |out| {
        out.write_all(&bytes[..bytes.len() / 2])?;
        Err(io::ErrorKind::StorageFull.into())
    });
    assert!(matches!(full, Err(BackupError::Io { .. })));
    let short = store::save(dir.path(), &manifest, |out| out.write_all(&bytes[..bytes.len() - 1]));
    assert!(short.is_err(), "reading back detects the short write");
    assert_eq!(names(dir.path()), [before.as_str()]);
    // The next attempt removes a partial file left by a crash.
    let partial = dir.path().join("chancery-20200101T000000.000Z-node-1.chybackup-partial");
    std::fs::write(&partial, "half").expect("writes");
    // It also removes an old one of a node that may no longer exist.
    let other = std::fs::File::create(dir.path().join("chancery-20200101T000000.000Z-node-9.chybackup-partial"));
    other.and_then(|file| file.set_modified(std::time::UNIX_EPOCH)).expect("writes");
    let next = store::save(dir.path(), &manifest, |out| out.write_all(&bytes)).expect("backup is saved");
    assert_eq!(names(dir.path()), [before, next]);
}

/// Returns the header of segment 7, which has the entries 11 to 13.
pub(super) fn segment_header(signer: &P256Signer) -> Header {
    Header {
        cluster_id: CLUSTER.0,
        generation: Generation::FIRST,
        sequence: 7,
        cluster_spki: signer.spki_der(),
        previous_sha256: [6; 32],
        time_ms: START,
        entries: Some(EntryRange { start_index: 10, end_index: 13, cut_id: [7; 16], keys_sha256: [8; 32] }),
        ancestry: state::Ancestry::default(),
        follows: None,
    }
}

#[test]
fn segment_round_trips_ordered_entries_for_its_recipients() {
    let signer = P256Signer::generate();
    let identities = [Identity::generate()];
    let header = segment_header(&signer);
    let root = Root::from_locked(3, LockedSecret::new(&ROOT).expect("locks"));
    let proposal =
        Proposal::new(Principal::Node(NodeId(1)), START, ProtectionCommand::Cut { sequence: 7, id: [7; 16] }.into());
    let payload = state::codec::encode_proposal(&proposal);
    let write = |indexes: [u64; 2], payload: &[u8]| {
        let entries = indexes.map(|index| EncodedEntry { index, payload: payload.into() });
        let body = segment::encrypt(&[identities[0].recipient()], &root, &entries).expect("encrypts");
        segment::sign(&header, &body, &signer).expect("signs")
    };
    let bytes = write([11, 13], &payload);
    assert!(!bytes.windows(16).any(|window| window == &ROOT[..16]), "the root key appears in plaintext");
    let parsed = Segment::parse(&bytes, CLUSTER, 7).expect("parses");
    assert_eq!((&parsed.header, parsed.signer), (&header, ca::spki_hash(&signer.spki_der())));
    let contents = parsed.decrypt(&identities).expect("decrypts");
    assert_eq!((contents.root.epoch, contents.root.dangerous_bytes()), (3, &ROOT));
    let entries: Vec<_> = contents.entries.iter().map(|entry| (entry.index, &entry.proposal)).collect();
    assert_eq!(entries, [(11, &proposal), (13, &proposal)]);

    assert_eq!(parsed.decrypt(&[Identity::generate()]).err(), Some(SegmentError::NoIdentity));
    assert_eq!(Segment::parse(&bytes, CLUSTER, 8).err(), Some(SegmentError::Misplaced(7)));
    assert_eq!(Segment::parse(&bytes, ClusterId([5; 16]), 7).err(), Some(SegmentError::OtherCluster));
    for invalid in [write([13, 11], &payload), write([11, 11], &payload), write([11, 13], &payload[..3])] {
        let parsed = Segment::parse(&invalid, CLUSTER, 7).expect("is signed");
        assert_eq!(parsed.decrypt(&identities).err(), Some(SegmentError::Body));
    }
}

#[test]
fn segment_with_any_truncation_or_flipped_bit_is_refused() {
    let signer = P256Signer::generate();
    let bytes = segment::sign(&segment_header(&signer), b"body", &signer).expect("signs");
    let is_accepted = |bytes: &[u8]| Segment::parse(bytes, CLUSTER, 7).is_ok();
    assert!(is_accepted(&bytes) && !is_accepted(&[&bytes[..], &[0]].concat()));
    for at in 0..bytes.len() {
        assert!(!is_accepted(&bytes[..at]), "truncated at {at}");
        for bit in 0..8 {
            let mut changed = bytes.clone();
            changed[at] ^= 1 << bit;
            assert!(!is_accepted(&changed), "bit {bit} of byte {at}");
        }
    }
}

/// Writes a backup into `dir` and returns options to restore it there.
fn restore_options(cluster: &TestCluster, dir: &Path) -> RestoreOptions {
    let backup = dir.join("one.chybackup");
    std::fs::write(&backup, cluster.backup(|_| {})).expect("writes");
    let mut settings = Settings { data_dir: Some(dir.join("data")), ..Settings::default() };
    settings.api.advertise = Some("kms.example.org:7443".into());
    settings.peer.advertise = Some("kms.example.org:7444".into());
    settings.audit.reserve_bytes = Some(4_096);
    settings.seal.kind = Some(SealKind::File);
    let config = Config::resolve(settings).expect("resolves");
    let pinned = vec![ca::spki_hash(&cluster.signer.spki_der())];
    let identities = cluster.identities();
    RestoreOptions {
        config,
        source: Some(backup),
        until: None,
        force: false,
        accepts_loss: false,
        identities,
        pinned,
        compromised: false,
        latest_generation: Generation::NONE,
        shares: None,
        passphrase: None,
        is_copy: false,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_starts_the_cluster_log_after_its_pruned_records() {
    let mut cluster = TestCluster::new();
    let dir = tempfile::tempdir().expect("temp dir");
    let node = Principal::Node(NodeId(1));
    let log = LogName::Cluster;
    let mut start = Frontier::new();
    for leaf in cluster.leaves.drain(..3) {
        start.push(&leaf);
    }
    cluster.apply(node.clone(), AuditCommand::Archived { log, start: 0, end: 3 }.into());
    cluster.apply(node, AuditCommand::Prune { log, start, cause: PruneCause::Age }.into());
    let edited = cluster.backup(|parts| parts.leaves.reverse());
    let error = cluster.verify(&edited).expect_err("records are out of order");
    assert!(error.to_string().contains("do not match the audit head"), "{error}");

    let options = restore_options(&cluster, dir.path());
    let task = tokio::task::spawn_blocking(move || {
        let restored = restore::restore(&options, &mut |_| Ok(())).expect("restores");
        assert_eq!(restored.verified.audit_leaves, 2);
        let data = kernel::common::data_dir::DataDir::open(&options.config.data_dir).expect("opens");
        restore::open_audit_store(&data, restored.node, &options.config).expect("opens")
    });
    let store = task.await.expect("restores");
    assert_eq!(store.head(log).map(|head| head.size), Some(6), "the restore should add its own record");
    assert_eq!(store.leaves(log, 3, 2).await.expect("reads"), cluster.leaves);
    store.close();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_restore_commits_nothing_and_retry_succeeds() {
    let cluster = TestCluster::new();
    let dir = tempfile::tempdir().expect("temp dir");
    let options = restore_options(&cluster, dir.path());
    let data = options.config.data_dir.clone();
    let task = tokio::task::spawn_blocking(move || {
        let temporary = data.join(crate::lifecycle::staging::INCOMPLETE);
        let stops = [Step::Verified, Step::SealWritten, Step::AuditWritten, Step::StateWritten, Step::Staged];
        for stop in stops {
            let dir = restore::open_empty(&data).expect("opens");
            let result = restore::restore_into(&options, &dir, &mut |step| {
                if step == stop { Err(BackupError::Failed("died".into())) } else { Ok(()) }
            });
            assert_eq!(result.expect_err("should fail").to_string(), "died");
            assert!(!data.join("node.json").exists(), "nothing is committed after {stop:?}");
        }
        assert!(temporary.join("node.json").exists(), "the last attempt was fully staged but not committed");
        let first = std::fs::read(temporary.join("identity.key")).expect("reads");
        let restored = restore::restore(&options, &mut |_| Ok(())).expect("restores");
        assert!(!temporary.exists(), "the staging directory is removed");
        let second = std::fs::read(data.join("identity.key")).expect("reads");
        assert_ne!(first, second, "no file of the failed attempt is reused");
        let again = restore::restore(&options, &mut |_| Ok(()));
        assert!(matches!(again, Err(BackupError::NotEmpty { .. })), "an existing node is not overwritten");
        assert_eq!(std::fs::read(data.join("identity.key")).expect("reads"), second);
        restored
    });
    let restored = task.await.expect("should finish");
    assert_eq!((restored.generation.get(), restored.quarantined), (2, 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_restore_cleans_up() {
    let cluster = TestCluster::new();
    let dir = tempfile::tempdir().expect("temp dir");
    let options = restore_options(&cluster, dir.path());
    let task = tokio::task::spawn_blocking(move || {
        let full = restore::restore(&options, &mut |step| match step {
            Step::AuditWritten => Err(BackupError::io(Path::new("disk"))(io::ErrorKind::StorageFull.into())),
            _ => Ok(()),
        });
        assert!(matches!(full, Err(BackupError::Io { .. })));
        let backup = options.source.as_ref().expect("is set");
        let mut bytes = std::fs::read(backup).expect("reads");
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(backup, bytes).expect("writes");
        let damaged = restore::restore(&options, &mut |_| Ok(()));
        assert!(damaged.expect_err("damaged backup is rejected").is_damage());
    });
    task.await.expect("should finish");
    assert_eq!(names(dir.path()), ["one.chybackup"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_rejects_invalid_settings_before_reading() {
    let cluster = TestCluster::new();
    let dir = tempfile::tempdir().expect("temp dir");
    let mut options = restore_options(&cluster, dir.path());
    let mut assert_rejected = |change: fn(&mut RestoreOptions)| {
        change(&mut options);
        let steps: restore::StepCallback<'_> = &mut |step| panic!("{step:?}");
        assert!(matches!(restore::restore(&options, steps), Err(BackupError::Settings(_))));
    };
    assert_rejected(|options| options.config.seal = None);
    assert_rejected(|options| options.config.seal = Some(SealKind::Shamir));
    assert_rejected(|options| options.config.seal = Some(SealKind::Passphrase));
    assert_rejected(|options| options.passphrase = Some(crypto::SecretBytes::from_vec(b"short".to_vec())));
    assert_rejected(|options| {
        options.config.seal = Some(SealKind::File);
        options.shares = Some((5, 3));
    });
    assert_rejected(|options| {
        options.config.peer.advertise = None;
        options.shares = None;
    });
}

#[test]
fn damaged_last_segment_also_quarantines_a_repeated_restore() {
    let mut cluster = TestCluster::new();
    let node = Principal::Node(NodeId(1));
    let cut_id = [7; 16];
    cluster.apply(node.clone(), ProtectionCommand::Cut { sequence: 1, id: cut_id }.into());
    let stored = Some(state::StoredSegment { cut_id, sha256: crypto::hash::sha256(b"intact"), keys_sha256: [0; 32] });
    let protected = types::Revision(cluster.state.index());
    cluster.apply(node, ProtectionCommand::Advance { stored, protected }.into());

    for (segment, expected) in [("intact", None), ("damaged", Some(super::QuarantineReason::LogIncomplete))] {
        let dir = crate::tests::temporary();
        let log = LogStore::open(&Destination::at(dir.path()).expect("opens"), CLUSTER);
        assert!(log.create(1, segment.into()).expect("writes"));
        for attempt in 1..=3_u8 {
            let report = ReplayReport { backup: Some(dir.path().to_owned()), ..ReplayReport::default() };
            let options = ReplayOptions::default();
            let mut replay =
                Replay::new(cluster.state.clone(), cluster.keyring.roots(), report, options).expect("starts");
            replay.follow_destination(&log).expect("reads the log");
            let takeover = TakeoverOptions { force: true, accepts_loss: true, latest_generation: Generation::NONE };
            assert!(replay.take_over(&log, takeover).expect("writes a marker").marker.is_some());
            assert_eq!(replay.report().quarantine, expected, "{segment}, attempt {attempt}");
        }
    }
}

#[test]
fn takeover_stops_if_the_log_gains_an_object_that_it_cannot_apply() {
    let mut cluster = TestCluster::new();
    cluster.apply(Principal::Node(NodeId(1)), ProtectionCommand::Cut { sequence: 7, id: [7; 16] }.into());
    let dir = crate::tests::temporary();
    let log = LogStore::open(&Destination::at(dir.path()).expect("opens"), CLUSTER);
    let pending = segment::sign(&segment_header(&cluster.signer), &[], &cluster.signer).expect("signs");
    assert!(log.create(7, pending).expect("writes"));
    let options = ReplayOptions::default();
    let mut replay =
        Replay::new(cluster.state.clone(), cluster.keyring.roots(), ReplayReport::default(), options).expect("starts");
    replay.follow_destination(&log).expect("reads the log");
    assert_eq!(replay.report().quarantine, None);

    assert!(log.create(8, "damaged".into()).expect("writes"));
    let takeover = TakeoverOptions { force: true, accepts_loss: false, latest_generation: Generation::NONE };
    assert!(matches!(replay.take_over(&log, takeover), Err(BackupError::WouldLose(_))));
    assert_eq!(log.list(0).expect("lists"), [7, 8]);
}

#[test]
fn takeover_without_force_stops_if_the_log_grows() {
    let mut cluster = TestCluster::new();
    cluster.apply(Principal::Node(NodeId(1)), ProtectionCommand::Cut { sequence: 7, id: [7; 16] }.into());
    let dir = crate::tests::temporary();
    let log = LogStore::open(&Destination::at(dir.path()).expect("opens"), CLUSTER);
    let pending = segment::sign(&segment_header(&cluster.signer), &[], &cluster.signer).expect("signs");
    assert!(log.create(7, pending).expect("writes"));
    let options = ReplayOptions::default();
    let mut replay =
        Replay::new(cluster.state.clone(), cluster.keyring.roots(), ReplayReport::default(), options).expect("starts");
    replay.follow_destination(&log).expect("reads the log");

    let takeover = TakeoverOptions { force: false, accepts_loss: false, latest_generation: Generation::NONE };
    let result = std::thread::scope(|scope| {
        let task = scope.spawn(|| replay.take_over(&log, takeover));
        for sequence in (8..).take_while(|_| !task.is_finished()) {
            assert!(log.create(sequence, "segment".into()).expect("writes"));
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
        task.join().expect("should not panic")
    });
    assert!(matches!(result, Err(BackupError::StillRunning(_))));
}
