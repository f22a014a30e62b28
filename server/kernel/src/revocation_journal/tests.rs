//! Tests the revocation journal with crashes, tampering and multiple writers.

use state::{
    ClusterCommand, Command, Entry, NewCluster, NewGeneration, NodeInfo, OperatorCommand, Proposal, RoleCommand,
};
use types::{ClusterId, KeyId, NodeId, OperatorName, Principal, TrustDomain, limits};

use super::*;

const INIT_TIME: Time = Time(1_795_305_600_000);

/// An in-memory cluster that produces journal facts by revoking operators.
struct Cluster {
    state: State,
    signer: P256Signer,
    operators: u8,
}

impl Cluster {
    fn initialized() -> Self {
        let signer = P256Signer::generate();
        let init = Command::Cluster(ClusterCommand::Init(NewCluster {
            cluster: ClusterId([1; 16]),
            trust_domain: TrustDomain::parse("example.org").expect("valid name"),
            cluster_spki: signer.spki_der(),
            cluster_key_wrapped: vec![3; 64],
            node: NodeId(1),
            info: NodeInfo {
                spki: SpkiHash([4; 32]),
                peer_address: "a:1".to_owned(),
                api_address: "a:2".to_owned(),
                seals: [state::SealKind::File].into(),
            },
            operator: OperatorName::parse("root").expect("valid name"),
            operator_spki: SpkiHash([5; 32]),
            operator_expires: INIT_TIME.after(limits::ENROLLMENT_TTL_MAX),
            namespace_kek_wrapped: vec![6; 64],
            namespace_id: KeyId([7; 16]),
            version: state::VERSION_NEWEST,
        }));
        let mut cluster = Self { state: State::new(), signer, operators: 0 };
        cluster.apply(Principal::LocalAdmin, init);
        cluster
    }

    fn apply(&mut self, actor: Principal, command: Command) {
        let preconditions = (actor != Principal::LocalAdmin).then(|| self.state.preconditions(&command, Time::NEVER));
        let proposal = Proposal {
            actor,
            at: INIT_TIME,
            request: None,
            preconditions,
            command,
            origin: state::RequestOrigin::default(),
        };
        let index = self.state.index() + 1;
        self.state.apply(&Entry { index, proposal }).reply.expect("applied");
    }

    fn apply_as_admin(&mut self, command: Command) {
        self.apply(Principal::Operator(OperatorName::parse("root").expect("valid name")), command);
    }

    /// Enrolls and revokes an operator that has a role, which produces two journal facts from one entry.
    fn revoke(&mut self) {
        self.operators += 1;
        let name = OperatorName::parse(&format!("op-{}", self.operators)).expect("valid name");
        let (spki, expires) = (SpkiHash([0x80 | self.operators; 32]), INIT_TIME.after(limits::ENROLLMENT_TTL_MAX));
        self.apply_as_admin(Command::Operator(OperatorCommand::Enroll { name: name.clone(), spki, expires }));
        let (principal, role) = (Principal::Operator(name.clone()), types::Role::Auditor);
        self.apply_as_admin(Command::Role(RoleCommand::Grant(types::Binding {
            principal,
            role,
            scope: types::Scope::Cluster,
        })));
        self.apply_as_admin(Command::Operator(OperatorCommand::Revoke { name }));
    }

    /// Runs a compromise recovery up to the replacement of the cluster key. Returns the previous key.
    fn replace_cluster_key(&mut self) -> P256Signer {
        use state::{CompromiseCommand, RootKeyCommand};

        self.apply_as_admin(Command::Compromise(CompromiseCommand::Start));
        let recovery = self.state.compromise_recovery().expect("started").revision;
        let (node, epoch, id) = (NodeId(1), self.state.root_epoch() + 1, types::RootId([8; 16]));
        let (namespace, signer) = (types::NamespaceName::default_namespace(), P256Signer::generate());
        let key = || state::ReplacedKey { wrapped: vec![9; 64], previous_wrapped: vec![9; 64] };
        let replacement = state::KeyReplacement {
            recovery,
            root_epoch: epoch,
            cluster_spki: signer.spki_der(),
            cluster_key: key(),
            namespace_keys: vec![(namespace.clone(), key())],
            api_root: state::rows::ApiRoot {
                id: SpkiHash([9; 32]),
                certificate: vec![9; 64],
                key_wrapped: vec![9; 64],
                not_after: Time::NEVER,
            },
        };
        let (keks_wrapped, cluster_key_wrapped) = (vec![(namespace, vec![8; 64])], vec![8; 64]);
        for command in [
            Command::Compromise(CompromiseCommand::RotateRootKey { recovery }),
            Command::RootKey(RootKeyCommand::Stage { epoch, id }),
            Command::RootKey(RootKeyCommand::Confirm { node, epoch, id }),
            Command::RootKey(RootKeyCommand::Activate { epoch, id, keks_wrapped, cluster_key_wrapped }),
            Command::Compromise(CompromiseCommand::ReplaceKeys(Box::new(replacement))),
        ] {
            self.apply(Principal::Node(node), command);
        }
        std::mem::replace(&mut self.signer, signer)
    }

    fn append_to(&self, file: &mut JournalFile, mark: MarkPolicy) -> Result<JournalPosition, JournalWriteError> {
        file.append(&self.state, &self.signer, mark)
    }
}

fn facts(path: &Path) -> Vec<JournalEvent> {
    let bytes = std::fs::read(path).expect("reads");
    audit::verify_journal(&bytes, None).expect("verifies").lines.into_iter().map(|line| line.event).collect()
}

fn revoked_count(path: &Path) -> usize {
    facts(path).iter().filter(|fact| matches!(fact, JournalEvent::OperatorRevoked { .. })).count()
}

#[test]
fn facts_are_written_once_across_restarts() {
    let (temp, mut cluster) = (tempfile::tempdir().expect("temp dir"), Cluster::initialized());
    let path = temp.path().join("journal");
    let mut file = JournalFile::new(path.clone());
    cluster.append_to(&mut file, MarkPolicy::WithFacts).expect("append_to should succeed");
    assert!(matches!(facts(&path).as_slice(), [JournalEvent::Start(_), JournalEvent::Mark]));
    cluster.revoke();
    let end = cluster.append_to(&mut file, MarkPolicy::WithFacts).expect("append_to should succeed");
    assert_eq!(end.last_mark, (Generation::FIRST, cluster.state.index()));
    let length = std::fs::metadata(&path).expect("file exists").len();
    assert_eq!(length, end.bytes);
    for mark in [MarkPolicy::WithFacts, MarkPolicy::WhenOld, MarkPolicy::Always] {
        assert_eq!(cluster.append_to(&mut file, mark).expect("nothing to append"), end, "{mark:?}");
    }
    let mut restarted = JournalFile::new(path.clone());
    assert_eq!(cluster.append_to(&mut restarted, MarkPolicy::WithFacts).expect("nothing to append"), end);
    cluster.revoke();
    cluster.append_to(&mut restarted, MarkPolicy::WithFacts).expect("append_to should succeed");
    assert_eq!(revoked_count(&path), 2);
    // The first writer, which could be another node on a shared directory, picks up the new lines.
    let end = cluster.append_to(&mut file, MarkPolicy::Always).expect("nothing to append");
    assert_eq!((revoked_count(&path), end.bytes), (2, std::fs::metadata(&path).expect("file exists").len()));
}

#[test]
fn append_fails_when_journal_is_ahead() {
    let (temp, mut cluster) = (tempfile::tempdir().expect("temp dir"), Cluster::initialized());
    let path = temp.path().join("journal");
    let mut file = JournalFile::new(path.clone());
    let mut rolled_back = Cluster { state: cluster.state.clone(), signer: copy(&cluster.signer), operators: 8 };
    cluster.revoke();
    cluster.revoke();
    let end = cluster.append_to(&mut file, MarkPolicy::WithFacts).expect("append_to should succeed");
    // The node's disks were rolled back and it continues from there. Its new revocation has a lower log index than the
    // journal's last mark, but is not in the journal.
    rolled_back.revoke();
    assert!(rolled_back.state.index() < cluster.state.index());
    for file in [&mut file, &mut JournalFile::new(path.clone())] {
        for mark in [MarkPolicy::WithFacts, MarkPolicy::Always] {
            let result = rolled_back.append_to(file, mark);
            assert!(matches!(result, Err(JournalWriteError::Ahead { .. })), "{mark:?}: {result:?}");
        }
        // The periodic write appends nothing and reports no error, because a lagging node usually catches up.
        assert_eq!(rolled_back.append_to(file, MarkPolicy::WhenOld).expect("waits"), end);
    }
    assert_eq!(revoked_count(&path), 2);
}

#[test]
fn new_cluster_key_overrides_forged_lines_and_restore_starts_a_recovery() {
    let (temp, mut cluster) = (tempfile::tempdir().expect("temp dir"), Cluster::initialized());
    let (path, fork, backup) = (temp.path().join("journal"), temp.path().join("fork"), cluster.state.clone());
    let mut file = JournalFile::new(path.clone());
    let end = cluster.append_to(&mut file, MarkPolicy::WithFacts).expect("append_to should succeed");

    // The attacker revokes the admin, and claims that the journal is complete far into the future.
    let name = OperatorName::parse("root").expect("valid name");
    let facts = [JournalEvent::OperatorRevoked { name, spki: SpkiHash([5; 32]) }, JournalEvent::Mark];
    let facts =
        facts.map(|fact| PendingJournalRecord { generation: Generation::FIRST, index: 9_999, at: INIT_TIME, fact });
    let forged = encode_lines(&cluster.state, &cluster.signer, end, facts.to_vec(), false, false);
    OpenOptions::new().append(true).open(&path).expect("opens").write_all(forged.as_bytes()).expect("appends");
    std::fs::copy(&path, &fork).expect("copies");
    cluster.revoke();
    assert!(matches!(cluster.append_to(&mut file, MarkPolicy::WithFacts), Err(JournalWriteError::Ahead { .. })));

    let old = cluster.replace_cluster_key();
    let end = cluster.append_to(&mut file, MarkPolicy::WithFacts).expect("starts over");
    assert_eq!(cluster.append_to(&mut JournalFile::new(path.clone()), MarkPolicy::Always).expect("reads"), end);
    let stale = JournalFile::new(path.clone()).append(&backup, &old, MarkPolicy::Always);
    assert!(matches!(stale, Err(JournalWriteError::UnknownKey { .. })), "{stale:?}");

    let pins = [key_hash(&old), key_hash(&cluster.signer)];
    let restore = |state: &State, path: &PathBuf, pins: &[SpkiHash]| {
        replay::reconcile(state, std::slice::from_ref(path), pins).map(|(reconciled, _)| reconciled)
    };
    let restored = restore(&backup, &path, &pins).expect("replays");
    assert_eq!((restored.is_exposed, restored.quarantine), (true, None));
    assert!(restored.state.is_spki_revoked(&SpkiHash([0x81; 32])), "the hidden revocation is replayed");
    assert!(restored.state.has_admin(INIT_TIME), "the forged revocation is not");
    assert!(restore(&backup, &path, &pins[..1]).is_err(), "the old pin does not verify the rest");
    assert!(restore(&backup, &fork, &pins).is_err(), "the fork never reaches the new key");
    assert!(!restore(&cluster.state, &path, &pins).expect("replays").is_exposed, "a later backup is not exposed");
}

fn copy(signer: &P256Signer) -> P256Signer {
    P256Signer::from_pkcs8(signer.to_pkcs8().expose()).expect("valid key")
}

#[test]
fn torn_write_is_rewritten() {
    let (temp, mut cluster) = (tempfile::tempdir().expect("temp dir"), Cluster::initialized());
    let path = temp.path().join("journal");
    let mut file = JournalFile::new(path.clone());
    cluster.revoke();
    let before = cluster.append_to(&mut file, MarkPolicy::WithFacts).expect("append_to should succeed").bytes;
    cluster.revoke();
    let after = cluster.append_to(&mut file, MarkPolicy::WithFacts).expect("append_to should succeed").bytes;
    let complete = std::fs::read(&path).expect("reads");
    // Also truncate at line boundaries. One log entry produces two lines, and the first must not be taken as proof that
    // the second was written.
    let lines = complete.iter().enumerate().filter(|(_, byte)| **byte == b'\n').map(|(at, _)| at as u64 + 1);
    let cuts = lines.filter(|at| *at > before && *at < after).chain((before + 1..after).step_by(97));
    for cut in cuts {
        std::fs::write(&path, complete.get(..usize::try_from(cut).expect("small")).expect("offset in range"))
            .expect("cut");
        let mut again = JournalFile::new(path.clone());
        cluster.append_to(&mut again, MarkPolicy::WithFacts).expect("append succeeds");
        let facts = facts(&path);
        let second = SpkiHash([0x82; 32]);
        let key = |fact: &JournalEvent| matches!(fact, JournalEvent::OperatorRevoked { spki, .. } if *spki == second);
        assert!(facts.iter().any(key), "truncated at {cut}");
        let name = Principal::Operator(OperatorName::parse("op-2").expect("valid name"));
        let role =
            |fact: &JournalEvent| matches!(fact, JournalEvent::RoleRevoked(binding) if binding.principal == name);
        assert!(facts.iter().any(role), "truncated at {cut}");
        assert_eq!(facts.last(), Some(&JournalEvent::Mark));
    }
}

#[test]
fn refuses_truncated_replaced_or_modified_journal() {
    let (temp, mut cluster) = (tempfile::tempdir().expect("temp dir"), Cluster::initialized());
    let path = temp.path().join("journal");
    let mut file = JournalFile::new(path.clone());
    cluster.append_to(&mut file, MarkPolicy::WithFacts).expect("append_to should succeed");
    let copy = std::fs::read(&path).expect("reads");
    cluster.revoke();
    cluster.append_to(&mut file, MarkPolicy::WithFacts).expect("append_to should succeed");
    let complete = std::fs::read(&path).expect("reads");
    cluster.revoke();
    let replace_and_append = |bytes: Option<&[u8]>, file: &mut JournalFile| {
        match bytes {
            Some(bytes) => std::fs::write(&path, bytes).expect("replaced"),
            None => std::fs::remove_file(&path).expect("removed"),
        }
        let fault = cluster.append_to(file, MarkPolicy::WithFacts).expect_err("refused");
        assert_eq!(std::fs::read(&path).ok().as_deref(), bytes, "the file is unchanged");
        fault
    };
    let older = replace_and_append(Some(&copy), &mut file);
    assert!(matches!(older, JournalWriteError::Truncated { .. }), "an older copy: {older}");
    let gone = replace_and_append(None, &mut file);
    assert!(matches!(gone, JournalWriteError::Truncated { .. }), "{gone}");
    let mut changed = complete.clone();
    *changed.get_mut(200).expect("offset in range") ^= 1;
    let damaged = replace_and_append(Some(&changed), &mut JournalFile::new(path.clone()));
    assert!(matches!(damaged, JournalWriteError::Corrupt { .. }), "{damaged}");
    let mut other = Cluster::initialized();
    other.state = cluster.state.clone();
    let foreign =
        other.append_to(&mut JournalFile::new(path.clone()), MarkPolicy::WithFacts).expect_err("append_to should fail");
    assert!(
        matches!(
            foreign,
            JournalWriteError::Corrupt {
                source: JournalError::Malformed(_)
                    | JournalError::BadSignature(_)
                    | JournalError::WrongClusterKey { .. },
                ..
            }
        ),
        "{foreign}"
    );
    std::fs::write(&path, &complete).expect("restores file");
    cluster.append_to(&mut file, MarkPolicy::WithFacts).expect("append succeeds again");
    assert_eq!(revoked_count(&path), 2);
}

#[test]
fn superseded_generation_cannot_append() {
    let (temp, mut cluster) = (tempfile::tempdir().expect("temp dir"), Cluster::initialized());
    let path = temp.path().join("journal");
    let mut superseded = JournalFile::new(path.clone());
    cluster.append_to(&mut superseded, MarkPolicy::WithFacts).expect("append_to should succeed");
    let mut restored = Cluster {
        state: cluster.state.clone(),
        signer: P256Signer::from_pkcs8(cluster.signer.to_pkcs8().expose()).expect("valid key"),
        operators: 9,
    };
    let journal = audit::verify_journal(&std::fs::read(&path).expect("reads"), None).expect("verifies");
    let reconciled =
        restored.state.reconcile_with_journals(&[(journal, None)]).expect("journal belongs to this cluster");
    restored.state = reconciled.state;
    let open = Command::Cluster(ClusterCommand::OpenGeneration(NewGeneration {
        generation: restored.state.next_generation(reconciled.latest_generation).expect("in range"),
        backup_hash: Some([1; 32]),
        info: NodeInfo {
            spki: SpkiHash([0xee; 32]),
            peer_address: "b:1".to_owned(),
            api_address: "b:2".to_owned(),
            seals: [state::SealKind::File].into(),
        },
        compromised: false,
        quarantine: None,
        replayed_count: 0,
        audit_copies: Vec::new(),
    }));
    restored.apply(Principal::LocalAdmin, open);
    restored.append_to(&mut JournalFile::new(path.clone()), MarkPolicy::WithFacts).expect("append succeeds");
    assert!(matches!(
        facts(&path).as_slice(),
        [JournalEvent::Start(_), JournalEvent::Mark, JournalEvent::Generation(_), JournalEvent::Mark]
    ));
    cluster.revoke();
    let fault = cluster.append_to(&mut superseded, MarkPolicy::WithFacts).expect_err("refused");
    assert!(matches!(fault, JournalWriteError::NewerGeneration { .. }), "{fault}");
    assert_eq!(revoked_count(&path), 0);
}

fn journal_in(bucket: &crate::common::bucket::Bucket) -> JournalFile {
    JournalFile { objects: Some(JournalObjects::with_bucket(bucket.clone())), ..JournalFile::new("s3://test".into()) }
}

#[test]
fn nodes_share_a_journal_in_s3() {
    let (bucket, mut cluster) = (crate::common::bucket::Bucket::in_memory(), Cluster::initialized());
    let mut writers = [journal_in(&bucket), journal_in(&bucket)];
    for turn in 0..20 {
        cluster.revoke();
        cluster.append_to(&mut writers[turn % 2], MarkPolicy::WithFacts).expect("appends");
    }
    cluster.append_to(&mut writers[0], MarkPolicy::Always).expect("has nothing to append");
    let names = bucket.list(".journal", None).expect("lists");
    assert_eq!(names.len(), 20);
    let refused = JournalObjects::with_bucket(bucket.clone()).create(0, "other\n").expect_err("never overwrites");
    assert_eq!(refused.kind(), io::ErrorKind::AlreadyExists);

    // A restarted node continues without the objects in the middle.
    let mut middle = Vec::new();
    bucket.download(&names[9], &mut middle).expect("downloads");
    bucket.delete(&names[9]).expect("deletes");
    let mut restarted = journal_in(&bucket);
    cluster.revoke();
    cluster.append_to(&mut restarted, MarkPolicy::WithFacts).expect("appends");
    let verify = || audit::verify_journal(&objects::concatenate(&bucket).expect("reads"), None);
    assert!(matches!(verify(), Err(JournalError::BrokenChain(_))));
    bucket.create(&names[9], middle).expect("restores");
    let lines = verify().expect("verifies").lines;
    assert_eq!(lines.iter().filter(|line| matches!(line.event, JournalEvent::OperatorRevoked { .. })).count(), 21);

    let foreign = Cluster::initialized().append_to(&mut journal_in(&bucket), MarkPolicy::WithFacts);
    assert!(matches!(foreign, Err(JournalWriteError::Corrupt { .. })), "{foreign:?}");
    cluster.revoke();
    bucket.delete(bucket.list(".journal", None).expect("lists").last().expect("has objects")).expect("deletes");
    let truncated = cluster.append_to(&mut restarted, MarkPolicy::WithFacts);
    assert!(matches!(truncated, Err(JournalWriteError::Truncated { .. })), "{truncated:?}");
    bucket.delete(&objects::object_name(0)).expect("deletes");
    let expired = cluster.append_to(&mut journal_in(&bucket), MarkPolicy::WithFacts);
    assert!(matches!(expired, Err(JournalWriteError::Corrupt { .. })), "{expired:?}");
}

#[test]
fn restart_reads_only_the_end_of_a_long_journal() {
    let (temp, mut cluster) = (tempfile::tempdir().expect("temp dir"), Cluster::initialized());
    let path = temp.path().join("journal");
    while std::fs::metadata(&path).map_or(0, |file| file.len()) < 2 * STARTUP_TAIL_BYTES {
        let end = cluster.append_to(&mut JournalFile::new(path.clone()), MarkPolicy::WithFacts).expect("appends");
        let fact = JournalEvent::SuffixWithdrawn { namespace: ns(), suffix: "a".repeat(100_000) };
        let facts = vec![PendingJournalRecord { generation: Generation::FIRST, index: 1, at: INIT_TIME, fact }; 3];
        let text = encode_lines(&cluster.state, &cluster.signer, end, facts, false, false);
        OpenOptions::new().append(true).open(&path).expect("opens").write_all(text.as_bytes()).expect("appends");
    }
    let overwrite_start = |byte| {
        OpenOptions::new().write(true).open(&path).expect("opens").write_all_at(&[byte], 0).expect("writes");
    };
    let first = *std::fs::read(&path).expect("reads").first().expect("not empty");
    overwrite_start(b'!');
    cluster.revoke();
    let end = cluster.append_to(&mut JournalFile::new(path.clone()), MarkPolicy::WithFacts).expect("skips the start");
    overwrite_start(first);
    assert_eq!((revoked_count(&path), end.bytes), (1, std::fs::metadata(&path).expect("exists").len()));
}

fn ns() -> types::NamespaceName {
    types::NamespaceName::default_namespace()
}

/// Compacts a journal while a node writes to it, and restores a backup from before and one from after the cut.
fn check_compaction(mut writer: JournalFile, compact: impl Fn(OldestBackup) -> u64, read: impl Fn() -> Vec<u8>) {
    let mut cluster = Cluster::initialized();
    let mut revoke = |cluster: &mut Cluster| {
        cluster.revoke();
        cluster.append_to(&mut writer, MarkPolicy::WithFacts).expect("appends");
        cluster.state.clone()
    };
    let oldest = |state: &State| OldestBackup { cluster: ClusterId([1; 16]), end: (state.generation(), state.index()) };
    let restore = |cluster: &Cluster, backup: &State| {
        let journal = audit::verify_journal(&read(), Some(key_hash(&cluster.signer))).expect("verifies");
        backup.reconcile_with_journals(&[(journal, None)]).expect("replays")
    };
    for replaces_key in [false, true] {
        if replaces_key {
            cluster.replace_cluster_key();
        }
        let [deleted, _, kept, _] = [(); 4].map(|()| revoke(&mut cluster));
        let (before, removed) = (read().len() as u64, compact(oldest(&kept)));
        assert!(removed > 0);
        assert_eq!((read().len() as u64, compact(oldest(&kept))), (before - removed, 0));
        revoke(&mut cluster);
        let restored = restore(&cluster, &kept);
        assert_eq!(restored.quarantine, None);
        for operator in [cluster.operators - 1, cluster.operators] {
            assert!(restored.state.is_spki_revoked(&SpkiHash([0x80 | operator; 32])));
        }
        assert_eq!(restore(&cluster, &deleted).quarantine, Some(state::rows::QuarantineReason::JournalGap));
    }
    // The node's last line can be the only one that is kept.
    compact(oldest(&cluster.state));
    let backup = cluster.state.clone();
    revoke(&mut cluster);
    assert_eq!(restore(&cluster, &backup).quarantine, None);
}

#[test]
fn compacted_file_covers_only_newer_backups() {
    let temp = tempfile::tempdir().expect("temp dir");
    let path = temp.path().join("journal");
    let compact = |backup| {
        let foreign = OldestBackup { cluster: ClusterId([2; 16]), ..backup };
        compact_journal(&path, foreign, false).expect_err("the backup is of another cluster");
        let planned = compact_journal(&path, backup, true).expect("plans");
        assert_eq!(compact_journal(&path, backup, false).expect("compacts"), planned);
        planned
    };
    check_compaction(JournalFile::new(path.clone()), compact, || std::fs::read(&path).expect("reads"));
}

#[test]
fn compacted_objects_cover_only_newer_backups() {
    for is_interrupted in [false, true] {
        let bucket = crate::common::bucket::Bucket::in_memory();
        let compact = |backup| {
            let names = bucket.list(".journal", None).expect("lists");
            let objects = bucket.read_each(&names, 1 << 20).expect("reads");
            let removed = compaction::compact_objects(&bucket, backup, false).expect("compacts");
            assert!(removed == 0 || bucket.list(".journal", None).expect("lists").len() < names.len());
            for (name, object) in names.iter().zip(objects).skip(1).filter(|_| is_interrupted) {
                bucket.replace(name, object.expect("reads").bytes.to_vec()).expect("puts back");
            }
            removed
        };
        check_compaction(journal_in(&bucket), compact, || objects::concatenate(&bucket).expect("reads"));
    }
}
