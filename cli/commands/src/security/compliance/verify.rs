//! `chancery security compliance verify`: checks a report's directory against its signed manifest, without the cluster.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use audit::note::NoteVerifier;
use clap::Args;
use cli_common::output::printable;
use cli_common::{Context, Exit, Failure};
use compliance::report::{FILE_NAMES, MANIFEST_NAME, Manifest};
use crypto::hash::Sha256;
use serde_json::json;

use crate::shared::signed_notes::{read_key, read_note};

/// Arguments of `security compliance verify`.
#[derive(Args, Debug)]
pub(crate) struct VerifyArgs {
    /// The directory that `security compliance report` wrote
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// The output of `audit public-key`, or a file that contains it
    #[arg(long, value_name = "KEY_OR_FILE")]
    key: String,
}

/// Describes the verified report in `dir`. The text starts with `verb`.
pub(super) fn print_report(
    verb: &str,
    dir: &Path,
    manifest: &Manifest,
    key: &NoteVerifier,
    context: &Context,
) -> Result<(), Failure> {
    let dir = dir.display().to_string();
    let cluster = manifest.cluster.to_string();
    let time = manifest.time.to_rfc3339();
    let files = manifest.files().map(|(name, digest)| json!({ "name": name, "sha256": hex::encode(digest) }));
    let key = key.to_string();
    let files = files.collect::<Vec<_>>();
    let view = json!({ "dir": dir, "cluster": cluster, "assess_time": time, "public_key": key, "files": files });
    context.print_as(&view, &format!("{verb} {dir}: {}\ncluster {cluster}, assessed at {time}", FILE_NAMES.join(", ")))
}

/// Runs `security compliance verify`.
pub(super) fn run(args: &VerifyArgs, context: &Context) -> Result<(), Failure> {
    let key = read_key(&args.key)?;
    let manifest = verify_dir(&args.dir, &key)?;
    print_report("verified", &args.dir, &manifest, &key, context)
}

/// Checks that `dir` has exactly the files of a report that `key` signed, and returns its manifest.
pub(super) fn verify_dir(dir: &Path, key: &NoteVerifier) -> Result<Manifest, Failure> {
    let unverified =
        |reason: String| Failure::new(Exit::Unverified, format!("the report failed verification: {reason}"));
    let unreadable = |error: io::Error| Failure::from_file_error("read", dir, &error);
    let mut missing: BTreeSet<&str> = FILE_NAMES.into_iter().chain([MANIFEST_NAME]).collect();
    for entry in fs::read_dir(dir).map_err(unreadable)? {
        let entry = entry.map_err(unreadable)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !missing.remove(name.as_str()) {
            return Err(unverified(format!("`{}` is not part of a report", printable(&name))));
        }
        // This also rejects symbolic links, and pipes or devices that would never end.
        if !entry.file_type().map_err(unreadable)?.is_file() {
            return Err(unverified(format!("`{name}` is not a regular file")));
        }
    }
    if let Some(name) = missing.first() {
        return Err(unverified(format!("`{name}` is missing")));
    }
    let path = dir.join(MANIFEST_NAME);
    let note = read_note(&path).map_err(|error| Failure::from_file_error("read", &path, &error))?;
    let manifest = open_manifest(&note, key).map_err(|reason| unverified(format!("`{MANIFEST_NAME}`: {reason}")))?;
    for (name, digest) in manifest.files() {
        let path = dir.join(name);
        if hash_file(&path).map_err(|error| Failure::from_file_error("read", &path, &error))? != digest {
            return Err(unverified(format!("`{name}` was changed after it was signed")));
        }
    }
    Ok(manifest)
}

fn open_manifest(note: &str, key: &NoteVerifier) -> Result<Manifest, String> {
    let text = key.open(note).map_err(|error| error.to_string())?;
    let manifest = Manifest::parse(&text).map_err(|error| error.to_string())?;
    if key.cluster() == Some(manifest.cluster) { Ok(manifest) } else { Err("it is from another cluster".to_owned()) }
}

fn hash_file(path: &Path) -> io::Result<[u8; 32]> {
    let mut file = File::open(path)?;
    let mut hash = Sha256::new();
    let mut buffer = vec![0; 64 * 1_024];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hash.finish()),
            len => hash.update(buffer.get(..len).unwrap_or_default()),
        }
    }
}

#[cfg(test)]
mod tests {
    use ::audit::note::NoteSigner;
    use ::crypto::Secret;
    use ::crypto::hash::sha256;
    use types::{ClusterId, Time};

    use super::*;

    const CLUSTER: ClusterId = ClusterId([1; 16]);

    fn signer(seed: u8) -> NoteSigner {
        NoteSigner::for_cluster(CLUSTER, &Secret::from_bytes([seed; 32])).expect("valid name")
    }

    /// Returns the manifest of a report whose files each contain their own name.
    fn manifest() -> Manifest {
        Manifest { cluster: CLUSTER, time: Time(1), digests: FILE_NAMES.map(|name| sha256(name.as_bytes())) }
    }

    /// Writes a valid report, applies `change` to its directory, and verifies it.
    fn verify(change: impl FnOnce(&Path) -> io::Result<()>) -> Result<Manifest, Failure> {
        let dir = tempfile::tempdir().expect("temp dir");
        for name in FILE_NAMES {
            fs::write(dir.path().join(name), name).expect("writes");
        }
        fs::write(dir.path().join(MANIFEST_NAME), signer(1).sign(&manifest().to_string())).expect("writes");
        change(dir.path()).expect("changes");
        verify_dir(dir.path(), &signer(1).verifier())
    }

    #[track_caller]
    fn check_fails(expected: &str, change: impl FnOnce(&Path) -> io::Result<()>) {
        let failure = verify(change).expect_err(expected);
        assert_eq!(failure.exit(), Exit::Unverified);
        assert!(failure.message().contains(expected), "{failure}");
    }

    #[test]
    fn altered_missing_or_extra_file_fails() {
        assert_eq!(verify(|_| Ok(())).ok(), Some(manifest()));
        for name in FILE_NAMES {
            check_fails(&format!("`{name}` was changed"), |dir| fs::write(dir.join(name), "altered"));
        }
        for name in FILE_NAMES.into_iter().chain([MANIFEST_NAME]) {
            check_fails(&format!("`{name}` is missing"), |dir| fs::remove_file(dir.join(name)));
        }
        check_fails("`notes.html` is not part", |dir| fs::write(dir.join("notes.html"), ""));
        check_fails("not a regular file", |dir| {
            fs::remove_file(dir.join("report.html"))?;
            std::os::unix::fs::symlink("/dev/zero", dir.join("report.html"))
        });
    }

    #[test]
    fn only_a_report_manifest_signed_by_the_key_is_accepted() {
        let text = manifest().to_string();
        let audit_manifest = ::audit::manifest::Manifest {
            cluster: CLUSTER,
            at: Time(1),
            heads: Vec::new(),
            gaps: Vec::new(),
            before_gaps: Vec::new(),
        };
        for (expected, note) in [
            ("not a signed note", text.clone()),
            ("not signed by this key", signer(2).sign(&text)),
            ("the signature is invalid", signer(1).sign(&text).replace("time 1", "time 2")),
            ("not a report manifest", signer(1).sign(&audit_manifest.to_string())),
            ("not a report manifest", signer(1).sign(&text.replace("report.html", "../report.html"))),
            ("another cluster", signer(1).sign(&Manifest { cluster: ClusterId([2; 16]), ..manifest() }.to_string())),
        ] {
            check_fails(expected, |dir| fs::write(dir.join(MANIFEST_NAME), note));
        }
    }
}
