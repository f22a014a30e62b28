//! Step 10: registers two workloads. Each is a copy of this binary with its name appended, so that its path and hash
//! are unique.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use chancery_client::proto::ca::v1::{CreateEntryRequest, Entry, GetEntryRequest, MeshMode, UpdateEntryRequest};
use prost_types::{Duration, FieldMask};
use types::Reason;

use super::super::dev_cluster::DevCluster;
use super::super::report::StepOutcome;
use super::super::sample::file_sha256;
use super::super::step_error::StepError;
use super::PARENT;
use super::cluster::AGENT;

/// Names of the two workloads.
pub(crate) const WORKLOADS: [&str; 2] = ["frontend", "backend"];
const SVID_TTL_SECS: i64 = 3_600;

pub(crate) async fn run(cluster: &mut DevCluster) -> Result<StepOutcome, StepError> {
    let mut changed = 0;
    for name in WORKLOADS {
        let program = program(cluster, name);
        let binary = cluster.program().clone();
        let copy = program.clone();
        let sha256 = tokio::task::spawn_blocking(move || copy_with_name(&binary, &copy, name)).await??;
        let selectors = vec![
            format!("unix:uid:{}", rustix::process::geteuid().as_raw()),
            format!("unix:sha256:{}", hex::encode(sha256)),
            format!("unix:path:{}", program.display()),
        ];
        changed += usize::from(register(cluster, name, name, selectors).await?);
    }
    let suffix = if changed == 0 { ", already registered" } else { "" };
    let names = WORKLOADS.join(", ");
    Ok(StepOutcome::Passed(format!("{names} by uid + sha256 and path of their binaries{suffix}")))
}

/// Returns the path of a workload's binary.
pub(crate) fn program(cluster: &DevCluster, name: &str) -> PathBuf {
    cluster.layout.path("bin").join(name)
}

/// Returns the SPIFFE ID of a workload.
pub(crate) fn spiffe_id(name: &str) -> String {
    format!("spiffe://dev.chancery/ns/default/{name}")
}

/// Copies the binary with `name` appended, and returns the copy's SHA-256 hash. The ELF loader ignores trailing bytes.
/// An older copy may be running, so it is replaced by renaming and not overwritten.
fn copy_with_name(binary: &Path, copy: &Path, name: &str) -> Result<[u8; 32], StepError> {
    let temporary = copy.with_extension("new");
    let _ = std::fs::remove_file(&temporary);
    let mut input = std::fs::File::open(binary).map_err(StepError::io(binary))?;
    let mut output = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o700)
        .open(&temporary)
        .map_err(StepError::io(&temporary))?;
    std::io::copy(&mut input, &mut output).map_err(StepError::io(&temporary))?;
    output.write_all(name.as_bytes()).map_err(StepError::io(&temporary))?;
    drop(output);
    std::fs::rename(&temporary, copy).map_err(StepError::io(copy))?;
    file_sha256(copy)
}

/// Creates an entry for the workload `name`, or updates one left by an earlier run. Returns true if anything changed.
pub(super) async fn register(
    cluster: &DevCluster,
    entry_id: &str,
    name: &str,
    selectors: Vec<String>,
) -> Result<bool, StepError> {
    let entries = cluster.client()?.entries();
    let full_name = format!("{PARENT}/entries/{entry_id}");
    let desired = Entry {
        parent_agent: format!("agents/{AGENT}"),
        path: format!("/ns/default/{name}"),
        selectors,
        svid_ttl: Some(Duration { seconds: SVID_TTL_SECS, nanos: 0 }),
        mesh: MeshMode::Enforce.into(),
        ..Entry::default()
    };
    let (entry, is_changed) = match entries.get(GetEntryRequest { name: full_name.clone() }).await {
        Ok(entry) if entry_matches(&entry, &desired) => (entry, false),
        Ok(entry) => {
            let entry = Some(Entry { name: full_name, etag: entry.etag, ..desired });
            let paths = ["parent_agent", "path", "selectors", "svid_ttl", "mesh"].map(str::to_owned).to_vec();
            let update_mask = Some(FieldMask { paths });
            (entries.update(UpdateEntryRequest { entry, update_mask, ..Default::default() }).await?, true)
        }
        Err(error) if error.reason() == Some(Reason::NotFound) => {
            let request = CreateEntryRequest {
                parent: PARENT.to_owned(),
                entry_id: entry_id.to_owned(),
                entry: Some(desired),
                ..Default::default()
            };
            (entries.create(request).await?, true)
        }
        Err(error) => return Err(error.into()),
    };
    StepError::ensure(entry.spiffe_id == spiffe_id(name), || {
        format!("{name} has the unexpected SPIFFE ID {}", entry.spiffe_id)
    })?;
    Ok(is_changed)
}

/// Returns true if the entry has the desired fields, ignoring the order of selectors.
fn entry_matches(entry: &Entry, desired: &Entry) -> bool {
    let sorted = |entry: &Entry| {
        let mut selectors = entry.selectors.clone();
        selectors.sort();
        selectors
    };
    sorted(entry) == sorted(desired)
        && (&entry.parent_agent, &entry.path, &entry.svid_ttl, entry.mesh)
            == (&desired.parent_agent, &desired.path, &desired.svid_ttl, desired.mesh)
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::CommandExt as _;

    use super::*;

    #[test]
    fn copies_have_distinct_hashes_and_run() {
        let dir = tempfile::tempdir().expect("temp dir");
        let original = Path::new("/bin/true").canonicalize().expect("/bin/true exists");
        let copies: Vec<_> = WORKLOADS
            .iter()
            .map(|name| {
                let copy = dir.path().join(name);
                let hash = copy_with_name(&original, &copy, name).expect("copies");
                assert_eq!(hash, copy_with_name(&original, &copy, name).expect("copies again"));
                (copy, hash)
            })
            .collect();
        let mut hashes: Vec<_> = copies.iter().map(|(_, hash)| *hash).collect();
        hashes.push(file_sha256(&original).expect("reads"));
        hashes.sort_unstable();
        hashes.dedup();
        assert_eq!(hashes.len(), 3);
        assert!(copies.iter().all(|(copy, _)| runs_successfully(copy)));
    }

    fn runs_successfully(program: &Path) -> bool {
        loop {
            let mut command = std::process::Command::new(program);
            command.arg0("true"); // on some systems, `true` is a multi-call binary
            match command.status() {
                // Another test has just forked and briefly holds the file open for writing (execve(2): ETXTBSY).
                Err(error) if error.kind() == std::io::ErrorKind::ExecutableFileBusy => std::thread::yield_now(),
                status => return status.expect("starts").success(),
            }
        }
    }

    #[test]
    fn entry_comparison_ignores_selector_order() {
        let desired = Entry { selectors: vec!["b".to_owned(), "a".to_owned()], ..Entry::default() };
        let current =
            Entry { selectors: vec!["a".to_owned(), "b".to_owned()], etag: "r1".to_owned(), ..desired.clone() };
        assert!(entry_matches(&current, &desired));
        assert!(!entry_matches(&Entry { selectors: vec!["a".to_owned()], ..current.clone() }, &desired));
        assert!(!entry_matches(&Entry { path: "/ns/default/x".to_owned(), ..current }, &desired));
    }
}
