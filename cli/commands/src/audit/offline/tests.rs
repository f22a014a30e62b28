//! Tampers with exports and archives, and checks that verification says what happened.

use std::fs;

use audit::note::NoteSigner;
use audit::{Event, Gap};
use crypto::Secret;
use tempfile::TempDir;
use types::{Action, ClusterId, NodeId, Principal, Time};

use super::super::export::LogWriter;
use super::*;
use crate::shared::signed_notes::read_saved;

const CLUSTER: ClusterId = ClusterId([1; 16]);
const LOG: LogName = LogName::Node(NodeId(1));
const SIZE: u64 = 530;

type Leaves = Vec<Vec<u8>>;
/// A name, a change to the directory, and text that a reported problem must contain.
type Attack = (&'static str, fn(&Path), &'static str);

fn signer(seed: u8) -> NoteSigner {
    NoteSigner::for_cluster(CLUSTER, &Secret::from_bytes([seed; 32])).expect("valid key")
}

fn leaf(index: u64, action: Action) -> Vec<u8> {
    Event::allowed(Time(index), Principal::parse("seal").expect("principal"), action).into_record(LOG, index).to_leaf()
}

fn leaves(size: u64) -> Leaves {
    (0..size).map(|index| leaf(index, Action::Decrypt)).collect()
}

/// Returns a log whose record 5 differs from that of [`leaves`].
fn forked(size: u64) -> Leaves {
    let mut leaves = leaves(size);
    leaves[5] = leaf(5, Action::Encrypt);
    leaves
}

fn frontier(leaves: &[Vec<u8>]) -> Frontier {
    Chunk { start: Frontier::new(), leaves: leaves.to_vec() }.end_frontier()
}

fn checkpoint(head: Head) -> String {
    signer(1).sign(&head.checkpoint(CLUSTER).to_string())
}

fn write(path: PathBuf, bytes: impl AsRef<[u8]>) {
    fs::create_dir_all(path.parent().expect("has a parent")).expect("creates");
    fs::write(path, bytes).expect("writes");
}

/// Returns the signed manifest of an empty cluster log and `leaves`, whose first `gap_end` records are in a gap.
fn manifest(leaves: &[Vec<u8>], gap_end: usize, cause: GapCause) -> String {
    let heads = vec![Head::empty(LogName::Cluster), frontier(leaves).head(LOG)];
    let gaps = (gap_end > 0).then_some(Gap { log: LOG, start: 0, end: gap_end as u64, cause }).into_iter().collect();
    signer(1).sign(&Manifest { cluster: CLUSTER, at: Time(1), heads, gaps, before_gaps: Vec::new() }.to_string())
}

fn export(leaves: &[Vec<u8>], pruned: usize) -> TempDir {
    let dir = tempfile::tempdir().expect("creates");
    let mut writer = LogWriter::create(dir.path().join("node-1"), &frontier(&leaves[..pruned])).expect("creates");
    writer.append(leaves[pruned..].to_vec()).expect("appends");
    writer.finish().expect("finishes");
    write(dir.path().join("node-1/checkpoint"), checkpoint(frontier(leaves).head(LOG)));
    write(dir.path().join("cluster/checkpoint"), checkpoint(Head::empty(LogName::Cluster)));
    write(dir.path().join("manifest"), manifest(leaves, pruned, GapCause::Pruned));
    dir
}

fn object_path(dir: &Path, start: usize, end: usize) -> PathBuf {
    dir.join(CLUSTER.to_string()).join("node-1").join(object_name(start as u64, end as u64))
}

fn write_object(dir: &Path, leaves: &[Vec<u8>], start: usize, end: usize) {
    let chunk = Chunk { start: frontier(&leaves[..start]), leaves: leaves[start..end].to_vec() };
    let object = ArchiveObject { checkpoint: checkpoint(chunk.end_frontier().head(LOG)), chunk };
    write(object_path(dir, start, end), object.encode().expect("encodes"));
}

/// Returns an archive of 30 records, with objects that overlap as they can after a crash.
fn archive() -> TempDir {
    let dir = tempfile::tempdir().expect("creates");
    let leaves = leaves(30);
    for (start, end) in [(0, 4), (0, 10), (4, 8), (10, 20), (20, 30)] {
        write_object(dir.path(), &leaves, start, end);
    }
    write(dir.path().join(CLUSTER.to_string()).join("manifest"), manifest(&leaves, 0, GapCause::Pruned));
    dir
}

fn change_bundle(dir: &Path, change: fn(&mut Leaves)) {
    let path = dir.join("node-1/tile/entries/001");
    let mut leaves = tiles::decode_bundle(&fs::read(&path).expect("reads")).expect("decodes");
    change(&mut leaves);
    write(path, tiles::encode_bundle(&leaves).expect("encodes"));
}

fn change_object(dir: &Path, change: fn(&mut Leaves)) {
    let path = object_path(dir, 10, 20);
    let mut object = ArchiveObject::decode(&fs::read(&path).expect("reads")).expect("decodes");
    change(&mut object.chunk.leaves);
    write(path, object.encode().expect("encodes"));
}

fn remove(path: PathBuf) {
    if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }.expect("removes");
}

/// Verifies `dir` against an earlier signed note, if any.
fn verify(dir: &Path, saved_note: Option<String>) -> Report {
    let key = signer(1).verifier();
    let file = tempfile::NamedTempFile::new().expect("creates");
    let saved = saved_note.map(|note| {
        fs::write(file.path(), note).expect("writes");
        read_saved(file.path(), &key, &[]).expect("valid note")
    });
    verify_dir(dir, &key, &[], &saved.unwrap_or_default()).expect("reads the directory")
}

fn assert_fails(name: &str, report: &Report, expected: &str) {
    assert!(!report.ok && report.problems().iter().any(|problem| problem.contains(expected)), "{name}: {report:?}");
}

#[test]
fn intact_export_verifies_from_any_start() {
    let leaves = leaves(SIZE);
    for pruned in [0, 10, 256, 300, 520] {
        let report = verify(export(&leaves, pruned).path(), None);
        assert!(report.ok, "{pruned}: {report:?}");
        assert_eq!((report.records, report.gaps.len()), (SIZE - pruned as u64, usize::from(pruned > 0)));
    }
}

#[test]
fn tampered_export_fails() {
    let attacks: [Attack; 12] = [
        (
            "hide a bundle behind a link",
            |dir| {
                fs::rename(dir.join("node-1/tile"), dir.join("moved")).expect("renames");
                std::os::unix::fs::symlink("../moved", dir.join("node-1/tile")).expect("links");
                write(dir.join("moved/entries/009"), "x");
            },
            "is a symbolic link",
        ),
        ("edit", |dir| change_bundle(dir, |leaves| leaves[3] = leaf(259, Action::Encrypt)), "was changed: the root"),
        ("delete a record", |dir| change_bundle(dir, |leaves| drop(leaves.remove(3))), "`tile/entries/001` was"),
        ("reorder", |dir| change_bundle(dir, |leaves| leaves.swap(3, 4)), "position 259 contains record 260"),
        ("truncate", |dir| remove(dir.join("node-1/tile/entries/002.p")), "records 512 to 529 of node-1 are missing"),
        ("delete a log", |dir| remove(dir.join("node-1")), "records 10 to 529 of node-1 are missing"),
        ("delete the manifest", |dir| remove(dir.join("manifest")), "cannot verify"),
        ("edit a tile", |dir| write(dir.join("node-1/tile/1/000.p/2"), [0_u8; 64]), "`tile/1/000.p/2` does not match"),
        ("add a bundle", |dir| write(dir.join("node-1/tile/entries/009"), "x"), "1 files are not part of the export"),
        ("add a log", |dir| write(dir.join("node-7/checkpoint"), "x"), "node-7: the log is not in the manifest"),
        (
            "forge the frontier",
            |dir| write(dir.join("node-1/start"), tiles::format_start(&frontier(&forked(10)))),
            "was changed: the root",
        ),
        (
            "older checkpoint",
            |dir| write(dir.join("node-1/checkpoint"), checkpoint(frontier(&leaves(20)).head(LOG))),
            "`checkpoint` differs from the manifest",
        ),
    ];
    let leaves = leaves(SIZE);
    for (name, tamper, expected) in attacks {
        let dir = export(&leaves, 10);
        tamper(dir.path());
        assert_fails(name, &verify(dir.path(), None), expected);
    }
    // Deleting a prefix is not pruning, unless the manifest says so.
    let dir = export(&leaves, 300);
    write(dir.path().join("manifest"), manifest(&leaves, 10, GapCause::Pruned));
    assert_fails("delete a prefix", &verify(dir.path(), None), "records 10 to 299 of node-1 are missing");
}

#[test]
fn intact_archive_verifies_from_prefix_or_cluster_directory() {
    let dir = archive();
    for path in [dir.path().to_owned(), dir.path().join(CLUSTER.to_string())] {
        let report = verify(&path, None);
        assert!(report.ok && report.records == 30, "{report:?}");
    }
    // An upload can precede the manifest that lists it.
    write_object(dir.path(), &leaves(40), 30, 40);
    let report = verify(dir.path(), None);
    assert!(report.ok && report.records == 40, "{report:?}");
}

#[test]
fn tampered_archive_fails() {
    let changed = "its records were changed";
    let attacks: [Attack; 10] = [
        ("add a file", |dir| write(dir.join(format!("{CLUSTER}/node-1/5-6_.jsonl.zst")), "x"), "not an archive object"),
        ("edit", |dir| change_object(dir, |leaves| leaves[3] = leaf(13, Action::Encrypt)), changed),
        ("delete a record", |dir| change_object(dir, |leaves| drop(leaves.remove(3))), changed),
        ("reorder", |dir| change_object(dir, |leaves| leaves.swap(3, 4)), changed),
        ("delete an object", |dir| remove(object_path(dir, 10, 20)), "records 10 to 19 of node-1 are missing"),
        ("truncate", |dir| remove(object_path(dir, 20, 30)), "records 20 to 29 of node-1 are missing"),
        ("delete a log", |dir| remove(dir.join(format!("{CLUSTER}/node-1"))), "records 0 to 29 of node-1 are missing"),
        (
            "rename an object",
            |dir| fs::rename(object_path(dir, 4, 8), object_path(dir, 10, 20)).expect("renames"),
            "does not contain the records that its name says",
        ),
        ("signed fork in an overlap", |dir| write_object(dir, &forked(8), 4, 8), "the log was forked"),
        (
            "substitute the cluster's manifest",
            |dir| {
                write(dir.join(format!("{CLUSTER}/manifest")), manifest(&leaves(30), 20, GapCause::Archived));
                remove(object_path(dir, 10, 20));
            },
            "records 10 to 19 of node-1 are missing",
        ),
    ];
    for (name, tamper, expected) in attacks {
        let dir = archive();
        tamper(dir.path());
        assert_fails(name, &verify(dir.path(), None), expected);
    }
}

#[test]
fn wrong_key_fails() {
    for dir in [export(&leaves(30), 0), archive()] {
        let report = verify_dir(dir.path(), &signer(2).verifier(), &[], &[]).expect("reads the directory");
        assert_fails("wrong key", &report, "not signed by this key");
    }
}

#[test]
fn earlier_checkpoint_detects_rollback_and_rewritten_history() {
    for (dir, rollback) in [(export(&leaves(30), 0), "the export is older"), (archive(), "has not caught up")] {
        let check = |leaves: Leaves| verify(dir.path(), Some(manifest(&leaves, 0, GapCause::Pruned)));
        let report = check(leaves(15));
        assert!(report.ok && report.logs[1].checkpoints_matched == 1, "{report:?}");
        assert_fails("rollback", &check(leaves(31)), rollback);
        assert_fails("fork", &check(forked(15)), "history was rewritten");
        let other_log = checkpoint(frontier(&leaves(3)).head(LogName::Node(NodeId(2))));
        assert_fails("log left out of the manifest", &verify(dir.path(), Some(other_log)), "node-2: rollback");
    }
}

#[test]
fn checkpoint_in_pruned_range_is_reported_as_unchecked() {
    let dir = export(&leaves(30), 10);
    let report = verify(dir.path(), Some(checkpoint(frontier(&leaves(9)).head(LOG))));
    assert!(report.ok && report.notes[0].contains("could not be checked"), "{report:?}");
    let at_boundary = verify(dir.path(), Some(checkpoint(frontier(&forked(10)).head(LOG))));
    assert_fails("fork at the first retained record", &at_boundary, "history was rewritten");
}

#[test]
fn intact_copy_does_not_hide_changed_files_next_to_it() {
    for name in ["node-1/tile/entries/000", "manifest"] {
        let dir = archive();
        write(dir.path().join(name), "forged");
        let result = verify_dir(dir.path(), &signer(1).verifier(), &[], &[]);
        assert_eq!(result.err().map(|failure| failure.exit()), Some(Exit::Unverified), "{name}");
    }
}

#[test]
fn accepted_loss_is_not_a_rollback() {
    let dir = export(&leaves(30), 0);
    let heads = vec![Head::empty(LogName::Cluster), frontier(&leaves(30)).head(LOG)];
    let gaps = vec![Gap { log: LOG, start: 30, end: 35, cause: GapCause::Lost }];
    let manifest = Manifest { cluster: CLUSTER, at: Time(1), heads, gaps, before_gaps: Vec::new() };
    write(dir.path().join("manifest"), signer(1).sign(&manifest.to_string()));
    for (saved_size, is_ok) in [(35, true), (36, false)] {
        let mut report = verify(dir.path(), Some(checkpoint(frontier(&leaves(saved_size)).head(LOG))));
        assert_fails("lost", &report, "were lost");
        assert!(report.accept_lost(&[LOG]).is_ok());
        assert_eq!(report.ok, is_ok, "{report:?}");
    }
}

#[test]
fn archive_of_another_cluster_names_both_clusters() {
    let dir = TempDir::new().expect("directory");
    let other = ClusterId([2; 16]).to_string();
    fs::create_dir(dir.path().join(&other)).expect("create");
    fs::write(dir.path().join(&other).join(MANIFEST_NAME), "").expect("write");
    let failure = find_cluster_dir(dir.path(), &signer(1).verifier()).expect_err("wrong cluster");
    assert!(failure.message().ends_with(&format!("{other}, but the key is for cluster {CLUSTER}")));
}

#[test]
fn replaced_key_verifies_only_objects_that_the_new_manifest_covers() {
    let dir = archive();
    let old = [signer(1).verifier()];
    let new = signer(2).verifier();
    let check = |earlier: &[NoteVerifier]| verify_dir(dir.path(), &new, earlier, &[]).expect("reads the directory");
    assert_fails("manifest of the old key", &check(&old), "not signed by this key");
    let text = old[0].open(&manifest(&leaves(30), 0, GapCause::Pruned)).expect("valid note");
    write(dir.path().join(CLUSTER.to_string()).join("manifest"), signer(2).sign(&text));
    assert!(check(&old).ok, "{:?}", check(&old));
    assert_fails("old key not given", &check(&[]), "not signed by this key");
    write_object(dir.path(), &leaves(31), 30, 31);
    assert_fails("appended with the old key", &check(&old), "not signed by this key");
}
