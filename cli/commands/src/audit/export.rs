//! `chancery audit export`: downloads all logs into a directory in the C2SP tlog-tiles format.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use audit::archive::MANIFEST_NAME;
use audit::manifest::Part;
use audit::tiles::{self, TileBuilder};
use audit::{Chunk, Frontier, Gap, GapCause, LogName};
use chancery_client::Client;
use cli_common::context::all_nodes::Nodes;
use cli_common::output::printable;
use cli_common::{Context, Exit, Failure};
use serde_json::json;

use super::report::gaps_json;
use super::{CATCH_UP_POLL_INTERVAL, offline};
use crate::shared::signed_notes::{Heads, read_leaves, skip_gaps, warn_unreachable};
use crate::shared::staged_directory::{publish, resolve_target};

/// How often to start again from a new manifest, because records were pruned before they were read. Each attempt keeps
/// the logs that the previous ones downloaded.
const ATTEMPTS_MAX: u32 = 5;

/// Writes the bundles and hash tiles of one log. It holds at most one bundle in memory.
pub(super) struct LogWriter {
    dir: PathBuf,
    start: u64,
    builder: TileBuilder,
    bundle: Vec<Vec<u8>>,
}

/// Runs `audit export`. The files are written to a temporary directory, verified, and then renamed to `out`.
pub(super) async fn run(out: &Path, client: &Client, context: &Context) -> Result<(), Failure> {
    let target = resolve_target(out)?;
    let parent = target.parent().unwrap_or(&target);
    let staging = tempfile::Builder::new().prefix(".chancery-export-").tempdir_in(parent);
    let staging = staging.map_err(|error| Failure::from_file_error("create a directory in", parent, &error))?;
    let reached = Nodes::connect(client, context).await.reached;
    let mut nodes: Vec<Client> = reached.into_iter().filter(|node| !node.sealed).map(|node| node.client).collect();
    if nodes.is_empty() {
        nodes.push(client.clone());
    }
    let (heads, writers) = download(client, &mut nodes, staging.path()).await?;
    for writer in writers.into_values() {
        writer.finish()?;
    }
    for part in heads.manifest.parts() {
        let note = heads.signed_checkpoint(&part)?;
        write(&staging.path().join(&part.name).join(tiles::CHECKPOINT_NAME), note.as_bytes())?;
    }
    write(&staging.path().join(MANIFEST_NAME), heads.response.manifest.as_bytes())?;

    // Gaps that the manifest lists do not prevent an export, even if they fail `audit verify`.
    let report = offline::verify_dir(staging.path(), &heads.key, &[], &[])?;
    if !report.findings.is_empty() || report.logs.iter().any(|log| !log.verified) {
        let problem = printable(&report.problems().into_iter().next().unwrap_or_default());
        let message = format!("the downloaded records failed verification: {problem}");
        return Err(Failure::new(Exit::Unverified, message).hint("chancery audit verify"));
    }
    publish(staging.path(), &target).map_err(|error| Failure::from_file_error("create", out, &error))?;
    warn_unreachable(&heads);
    let dir = out.display().to_string();
    let logs = report.logs.len();
    let records = report.records;
    let key = heads.key.to_string();
    let gaps = gaps_json(&report.gaps);
    let view = json!({ "dir": dir, "logs": logs, "records": records, "public_key": key, "gaps": gaps });
    let mut lines = vec![format!("exported {records} records of {logs} logs to {dir}")];
    lines.extend(report.gaps.iter().map(|gap| format!("gap: {gap}")));
    context.print_as(&view, &lines.join("\n"))
}

impl LogWriter {
    /// Starts a log in `dir`. The next record is `start.size()`.
    pub(super) fn create(dir: PathBuf, start: &Frontier) -> Result<Self, Failure> {
        if start.size() > 0 {
            write(&dir.join(tiles::START_NAME), tiles::format_start(start).as_bytes())?;
        }
        Ok(Self { dir, start: start.size(), builder: TileBuilder::new(start.clone()), bundle: Vec::new() })
    }

    /// Appends the next records.
    pub(super) fn append(&mut self, leaves: Vec<Vec<u8>>) -> Result<(), Failure> {
        for leaf in leaves {
            for tile in self.builder.push(&leaf) {
                write(&self.dir.join(&tile.path), &tile.bytes)?;
            }
            self.bundle.push(leaf);
            if self.builder.size().is_multiple_of(tiles::WIDTH) {
                self.write_bundle()?;
            }
        }
        Ok(())
    }

    /// Writes the partial bundle and tiles.
    pub(super) fn finish(mut self) -> Result<(), Failure> {
        self.write_bundle()?;
        for tile in self.builder.finish() {
            write(&self.dir.join(&tile.path), &tile.bytes)?;
        }
        Ok(())
    }

    fn write_bundle(&mut self) -> Result<(), Failure> {
        let leaves = std::mem::take(&mut self.bundle);
        if leaves.is_empty() {
            return Ok(());
        }
        let size = self.builder.size();
        let (path, _) = tiles::bundle_at(size.saturating_sub(leaves.len() as u64), size);
        let bytes = tiles::encode_bundle(&leaves);
        let bytes = bytes.ok_or_else(|| Failure::new(Exit::Unverified, "a node sent a record that is too long"))?;
        write(&self.dir.join(path), &bytes)
    }

    /// Returns whether the records written so far can be continued to cover `first..size`.
    fn can_cover(&self, first: u64, size: u64) -> bool {
        first < size && (self.start..=self.builder.size()).contains(&first) && self.builder.size() <= size
    }

    fn discard(self) -> Result<(), Failure> {
        match fs::remove_dir_all(&self.dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(Failure::from_file_error("remove", &self.dir, &error))
            }
            _ => Ok(()),
        }
    }
}

/// Downloads all records that one manifest covers. Returns that manifest and the unfinished writers.
async fn download(
    client: &Client,
    nodes: &mut [Client],
    dir: &Path,
) -> Result<(Heads, BTreeMap<String, LogWriter>), Failure> {
    let mut writers: BTreeMap<String, LogWriter> = BTreeMap::new();
    let mut attempts = 0;
    loop {
        let heads = Heads::fetch(client).await?;
        let parts = heads.manifest.parts();
        let first = |part: &Part| skip_gaps(&heads.manifest.gaps, part.head.log, part.start);
        for (name, writer) in std::mem::take(&mut writers) {
            if parts.iter().any(|part| part.name == name && writer.can_cover(first(part), part.head.size)) {
                writers.insert(name, writer);
            } else {
                writer.discard()?;
            }
        }
        let mut missing = Vec::new();
        for part in &parts {
            missing.extend(download_part(nodes, dir, part, first(part), &mut writers).await?);
        }
        attempts += 1;
        if missing.is_empty() {
            return Ok((heads, writers));
        }
        if attempts == ATTEMPTS_MAX {
            let ranges: Vec<String> = missing.iter().map(Gap::to_string).collect();
            let message = format!("cannot export: on every reachable node, {}", ranges.join(", and "));
            let hint = "start the node that has the records, or remove it if it is permanently lost; if their file was \
                        deleted, see `chancery audit accept-gap --help`";
            return Err(Failure::new(Exit::Unavailable, message).hint(hint));
        }
        tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
    }
}

/// Downloads records `first..head.size`, except those already written. Stops at a range that no node has, and returns
/// it.
async fn download_part(
    nodes: &mut [Client],
    dir: &Path,
    Part { name, head, .. }: &Part,
    first: u64,
    writers: &mut BTreeMap<String, LogWriter>,
) -> Result<Option<Gap>, Failure> {
    let log = head.log;
    let mut next = writers.get(name).map_or(first, |writer| writer.builder.size());
    while next < head.size {
        let chunk = match read_from_any(nodes, log, next, head.size).await? {
            Ok(chunk) => chunk,
            Err(gap) => return Ok(Some(gap)),
        };
        next = chunk.end();
        let mut writer = match writers.remove(name) {
            Some(writer) => writer,
            None => LogWriter::create(dir.join(name), &chunk.start)?,
        };
        writer.append(chunk.leaves)?;
        writers.insert(name.clone(), writer);
    }
    Ok(None)
}

/// Reads a chunk that starts exactly at `from`, or returns the range that all responding nodes lack. The node that had
/// the chunk is asked first next time.
async fn read_from_any(
    nodes: &mut [Client],
    log: LogName,
    from: u64,
    until: u64,
) -> Result<Result<Chunk, Gap>, Failure> {
    let mut end = until;
    let mut failures = Vec::new();
    for _ in 0..nodes.len() {
        let Some(node) = nodes.first() else { break };
        match read_leaves(node, log, from, until).await {
            Ok(Some(chunk)) if chunk.start.size() == from => return Ok(Ok(chunk)),
            Ok(Some(chunk)) => end = end.min(chunk.start.size()),
            Ok(None) => {}
            Err(failure) if failure.exit() == Exit::NotFound => {}
            Err(failure) => failures.push(failure),
        }
        nodes.rotate_left(1);
    }
    let all_failed = failures.len() == nodes.len();
    match failures.pop() {
        Some(failure) if all_failed => Err(failure),
        _ => Ok(Err(Gap { log, start: from, end, cause: GapCause::Missing })),
    }
}

fn write(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    let created = path.parent().map_or(Ok(()), fs::create_dir_all);
    created.and_then(|()| fs::write(path, bytes)).map_err(|error| Failure::from_file_error("write", path, &error))
}
