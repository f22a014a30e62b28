//! Verifies an export or an archive with only the public key (docs/spec/audit.md §6).

#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use audit::archive::{ArchiveObject, MANIFEST_NAME, OBJECT_BYTES_MAX, object_name, parse_object_name};
use audit::manifest::Manifest;
use audit::note::NoteVerifier;
use audit::tiles::{self, Tile, TileBuilder};
use audit::{Chunk, Frontier, GapCause, Head, LogName};
use cli_common::output::printable;
use cli_common::{Exit, Failure};

use super::log_check::{LogCheck, Source, expected_logs};
use super::report::Report;
use crate::shared::signed_notes::{
    SavedHead, find_signer, open_checkpoint, open_manifest, read_file, read_note, skip_gaps,
};

/// Verifies an export, a cluster's directory in an archive, or the archive directory above it.
///
/// `key` must have signed the manifest. The `earlier` keys, which a compromise recovery replaced, are accepted only for
/// archive objects that the manifest covers.
pub(super) fn verify_dir(
    dir: &Path,
    key: &NoteVerifier,
    earlier: &[NoteVerifier],
    saved: &[SavedHead],
) -> Result<Report, Failure> {
    let dir = find_cluster_dir(dir, key)?;
    let path = dir.join(MANIFEST_NAME);
    let manifest = read_note(&path).map_err(|error| error.to_string()).and_then(|note| open_manifest(&note, key));
    let (parts, Manifest { heads, mut gaps, .. }) = match manifest {
        Ok(manifest) => (manifest.parts(), manifest),
        Err(reason) => {
            let finding = format!("cannot verify `{}`: {reason}", path.display());
            return Ok(Report::new(Vec::new(), Vec::new(), vec![finding], Vec::new()));
        }
    };
    let mut logs = expected_logs(&heads, saved);
    logs.extend(list(&dir)?.iter().filter_map(|name| LogName::parse(name)));
    let is_export = logs.iter().any(|log| dir.join(log.to_string()).join(tiles::CHECKPOINT_NAME).exists());
    let source = if is_export { Source::Export } else { Source::Archive };
    if source == Source::Archive {
        // An `archived` gap explains why a node lacks records, but the archive must have them.
        gaps.retain(|gap| gap.cause != GapCause::Archived);
    }
    let mut reports = Vec::new();
    let mut notes = Vec::new();
    if source == Source::Export && gaps.iter().any(|gap| gap.cause == GapCause::Archived) {
        notes.push("this directory is an export, not an archive: the archived records were not checked".to_owned());
    }
    let all_heads: Vec<Head> = parts.iter().map(|part| part.head).collect();
    for log in logs {
        let mut check = LogCheck::new(log, &all_heads, saved);
        let log_dir = dir.join(log.to_string());
        match (source, heads.iter().find(|head| head.log == log), log_dir.is_dir()) {
            (Source::Archive, head, true) => {
                let head = head.copied().unwrap_or_else(|| Head::empty(log));
                notes.extend(verify_archived_log(&log_dir, head, key, earlier, &mut check)?);
            }
            (Source::Export, Some(_), true) => {
                for part in parts.iter().filter(|part| part.head.log == log) {
                    let mut exported = ExportedLog { dir: &dir.join(&part.name), check: &mut check, files_read: 0 };
                    exported.verify(part.head, key, skip_gaps(&gaps, log, part.start));
                }
            }
            (Source::Export, Some(_), false) => check.fail("the log's directory was deleted".to_owned()),
            (Source::Export, None, true) => check.fail("the log is not in the manifest".to_owned()),
            _ => {}
        }
        reports.push(check.finish(&gaps, source));
    }
    let mut report = Report::new(reports, gaps, Vec::new(), Vec::new());
    report.notes.extend(notes);
    Ok(report)
}

/// Returns the directory that should contain the manifest: `dir`, or its subdirectory for the key's cluster.
fn find_cluster_dir(dir: &Path, key: &NoteVerifier) -> Result<PathBuf, Failure> {
    let mut names = list(dir)?;
    let cluster = key.cluster().map(|cluster| cluster.to_string());
    let has_logs = names.iter().any(|name| name.as_str() == MANIFEST_NAME || LogName::parse(name).is_some());
    let held: Vec<String> = names.iter().filter(|name| dir.join(name).join(MANIFEST_NAME).is_file()).cloned().collect();
    names.retain(|name| cluster.as_ref().is_some_and(|cluster| name.starts_with(cluster.as_str())));
    match names.as_slice() {
        [] if !has_logs && !held.is_empty() => {
            let held = printable(&held.join(", "));
            let cluster = cluster.as_deref().unwrap_or("(unknown)");
            let message = format!("`{}` holds the logs of {held}, but the key is for cluster {cluster}", dir.display());
            Err(Failure::new(Exit::Unverified, message)
                .hint("pass the `audit public-key` of the cluster that wrote the logs"))
        }
        [] => Ok(dir.to_owned()),
        // Verifying only one of the two would let an intact copy hide a changed one.
        [name, ..] if has_logs => {
            let message =
                format!("`{}` has both audit logs and the archive directory `{}`", dir.display(), printable(name));
            Err(Failure::new(Exit::Unverified, message).hint("move one of them elsewhere, and verify each separately"))
        }
        [name] => Ok(dir.join(name)),
        _ => {
            let message =
                format!("`{}` has several generations of the cluster: {}", dir.display(), printable(&names.join(", ")));
            Err(Failure::new(Exit::Invalid, message).hint("pass one of these directories as `--dir`"))
        }
    }
}

/// Returns the sorted names in a directory.
fn list(dir: &Path) -> Result<Vec<String>, Failure> {
    let failure = |error: io::Error| Failure::from_file_error("read", dir, &error);
    let mut names = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(failure)? {
        names.push(entry.map_err(failure)?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

/// Verifies the objects of one log. Returns a note if the directory has other files, such as an interrupted upload.
fn verify_archived_log(
    dir: &Path,
    manifest_head: Head,
    key: &NoteVerifier,
    earlier: &[NoteVerifier],
    check: &mut LogCheck<'_>,
) -> Result<Option<String>, Failure> {
    let log = manifest_head.log;
    let names = list(dir)?;
    let ranges: Vec<(u64, u64)> = names.iter().filter_map(|name| parse_object_name(name)).collect();
    for (_, end) in &ranges {
        check.watch(*end);
    }
    for &(start, end) in &ranges {
        let name = object_name(start, end);
        // An attacker who has an earlier key could otherwise append records.
        let earlier: &[NoteVerifier] = if end <= manifest_head.size { earlier } else { &[] };
        match read_object(&dir.join(&name), key, earlier) {
            Ok((head, chunk)) if (head.log, chunk.start.size(), head.size) == (log, start, end) => {
                check.add(&chunk);
                if check.root_at(end) != Some(head.root) {
                    check.fail(format!("`{name}` is not consistent with the objects before it: the log was forked"));
                }
            }
            Ok(_) => check.fail(format!("`{name}` does not contain the records that its name says")),
            Err(reason) => check.fail(format!("cannot verify `{name}`: {reason}")),
        }
    }
    // Readers find objects with the pattern `*.zst`, so they would take such a file for a verified one.
    for name in names.iter().filter(|name| name.ends_with(".zst") && parse_object_name(name).is_none()) {
        check.fail(format!("`{name}` is not an archive object"));
    }
    let ignored = names.len() - ranges.len();
    Ok((ignored > 0).then(|| format!("ignored {ignored} files in `{}` that are not archive objects", dir.display())))
}

/// Reads an object and verifies it against its own checkpoint.
fn read_object(path: &Path, key: &NoteVerifier, earlier: &[NoteVerifier]) -> Result<(Head, Chunk), String> {
    let bytes = read_file(path, OBJECT_BYTES_MAX as u64).map_err(|error| error.to_string())?;
    let ArchiveObject { checkpoint, chunk } = ArchiveObject::decode(&bytes).map_err(|error| error.to_string())?;
    let head = open_checkpoint(&checkpoint, find_signer(&checkpoint, key, earlier))?;
    if chunk.end_frontier().head(head.log) != head {
        return Err("its records were changed: they do not match its signed checkpoint".to_owned());
    }
    Ok((head, chunk))
}

/// Reads one log of an export.
struct ExportedLog<'a, 'b> {
    dir: &'a Path,
    check: &'a mut LogCheck<'b>,
    files_read: u64,
}

impl ExportedLog<'_, '_> {
    /// Verifies every file. `first` is the first record that the manifest requires.
    fn verify(&mut self, head: Head, key: &NoteVerifier, first: u64) {
        if let Some(note) = self.read(tiles::CHECKPOINT_NAME) {
            match open_checkpoint(&String::from_utf8_lossy(&note), key) {
                Ok(signed) if signed == head => {}
                Ok(_) => self.check.fail("`checkpoint` differs from the manifest".to_owned()),
                Err(reason) => self.check.fail(format!("cannot verify `checkpoint`: {reason}")),
            }
        }
        if first < head.size && self.verify_records(head.size).is_none() {
            return;
        }
        // A reader of the export could mistake an added bundle for verified records.
        match count_files(self.dir) {
            Ok(count) if count <= self.files_read => {}
            Ok(count) => self.check.fail(format!("{} files are not part of the export", count - self.files_read)),
            Err(error) => self.check.fail(format!("cannot list the log's files: {error}")),
        }
    }

    /// Verifies the bundles and hash tiles. Returns `None` if a finding prevents reading them all.
    fn verify_records(&mut self, size: u64) -> Option<()> {
        let Some(start) = self.read_start().filter(|start| start.size() < size) else {
            self.check.fail("`start` is not a valid frontier of this log".to_owned());
            self.check.stop(0);
            return None;
        };
        self.check.seek(&start);
        let mut builder = TileBuilder::new(start);
        while builder.size() < size {
            let first = builder.size();
            let (path, end) = tiles::bundle_at(first, size);
            let leaves = self.read(&path).and_then(|bytes| tiles::decode_bundle(&bytes));
            let Some(leaves) = leaves.filter(|leaves| leaves.len() as u64 == end - first) else {
                self.check.fail(format!("`{path}` was deleted, truncated or changed: verification stops at {first}"));
                self.check.stop(end);
                return None;
            };
            for leaf in &leaves {
                self.check.push(leaf);
                self.compare(builder.push(leaf));
            }
        }
        self.compare(builder.finish());
        Some(())
    }

    fn read_start(&mut self) -> Option<Frontier> {
        if !self.dir.join(tiles::START_NAME).exists() {
            return Some(Frontier::new());
        }
        tiles::parse_start(&String::from_utf8_lossy(&self.read(tiles::START_NAME)?))
    }

    fn compare(&mut self, computed: Vec<Tile>) {
        for tile in computed {
            if self.read(&tile.path).is_some_and(|bytes| bytes != tile.bytes) {
                self.check.fail(format!("`{}` does not match the records: one of them was changed", tile.path));
            }
        }
    }

    /// Reads a file, or reports a finding.
    fn read(&mut self, path: &str) -> Option<Vec<u8>> {
        match read_file(&self.dir.join(path), tiles::BUNDLE_BYTES_MAX) {
            Ok(bytes) => {
                self.files_read += 1;
                Some(bytes)
            }
            Err(error) => {
                self.check.fail(format!("cannot read `{path}`: {error}"));
                None
            }
        }
    }
}

/// Counts the files below `dir`. Fails on a symbolic link, because a link to a directory would hide files.
fn count_files(dir: &Path) -> io::Result<u64> {
    let mut count = 0;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_symlink() {
            return Err(io::Error::other(format!("`{}` is a symbolic link", entry.path().display())));
        }
        count += if entry.file_type()?.is_dir() { count_files(&entry.path())? } else { 1 };
    }
    Ok(count)
}
