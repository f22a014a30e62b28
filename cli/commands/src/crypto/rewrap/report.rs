//! The output of `chancery crypto rewrap PATH`.

use std::collections::BTreeMap;
use std::path::Path;

use cli_common::Failure;
use cli_common::input::values::short_name;
use cli_common::output::{Show, counted, printable};
use serde::Serialize;

/// How many skipped paths, and how many failed ones, the table format lists.
const LISTED_MAX: usize = 10;

/// What happened to each path. A file with several names counts once for each.
#[derive(Serialize, Default, Debug)]
pub(super) struct Report {
    pub(super) dry_run: bool,
    /// The primary version of each destination key, by resource name. Empty if the caller may not look up keys.
    pub(super) primary_versions: BTreeMap<String, u32>,
    pub(super) rewrapped: u64,
    pub(super) current: u64,
    /// Files that were not tried, because the cluster stopped serving the caller.
    pub(super) remaining: u64,
    skipped: Vec<Skipped>,
    failed: Vec<Failed>,
}

#[derive(Serialize, Debug)]
struct Skipped {
    path: String,
    reason: &'static str,
}

#[derive(Serialize, Debug)]
struct Failed {
    path: String,
    error: Failure,
}

impl Report {
    /// Records a path that holds nothing to rewrap.
    pub(super) fn skip(&mut self, path: &Path, reason: &'static str) {
        self.skipped.push(Skipped { path: path.display().to_string(), reason });
    }

    /// Records a path that may still need an old key version.
    pub(super) fn fail(&mut self, path: &Path, error: Failure) {
        self.failed.push(Failed { path: path.display().to_string(), error });
    }

    /// Returns the last failure, which is the one that stopped the run if any did.
    pub(super) fn into_result(mut self) -> Result<(), Failure> {
        let count = counted(self.failed.len() as u64 + self.remaining, "path");
        let Some(Failed { path, error }) = self.failed.pop() else { return Ok(()) };
        Err(error.with_prefix(&format!("{count} may still need an old key version: {}", printable(&path))))
    }
}

impl Show for Report {
    fn text(&self) -> String {
        let skipped = self.skipped.iter().map(|Skipped { path, reason }| format!("skipped {path}: {reason}"));
        let failed = self.failed.iter().map(|Failed { path, error }| format!("failed  {path}: {}", error.message()));
        let mut lines: Vec<_> =
            skipped.take(LISTED_MAX).chain(failed.take(LISTED_MAX)).map(|l| printable(&l)).collect();
        if self.skipped.len().max(self.failed.len()) > LISTED_MAX {
            lines.push("… `-o json` lists all skipped and failed paths".to_owned());
        }
        let verb = if self.dry_run { "would be rewrapped" } else { "rewrapped" };
        let mut summary = vec![format!("{} {verb}", counted(self.rewrapped, "file"))];
        for (count, label) in [
            (self.current, "already current"),
            (self.skipped.len() as u64, "skipped"),
            (self.failed.len() as u64, "failed"),
            (self.remaining, "not tried"),
        ] {
            summary.extend((count > 0).then(|| format!("{count} {label}")));
        }
        lines.push(summary.join(", "));
        let keys = self.primary_versions.iter().map(|(key, version)| format!("{} v{version}", short_name(key)));
        lines.extend(
            (!self.primary_versions.is_empty()).then(|| format!("primary: {}", Vec::from_iter(keys).join(", "))),
        );
        lines.join("\n")
    }
}
