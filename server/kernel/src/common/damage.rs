//! Describes damage to the files in a node's data directory, and remembers it across restarts.
//!
//! Most files can be checked only with the root key, so their damage is found while the node unseals. The functions
//! that take a path need no lock on the directory, and also serve `chancery doctor`.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crypto::SecretBytes;
use crypto::sign::P256Signer;
use serde::{Deserialize, Serialize};

use crate::common::data_dir::{DataDir, parse_json};
use crate::common::node_file::{
    HALTED_FILE, IDENTITY_FILE, MEMBERS_FILE, NODE_FILE, REMOVED_FILE, belongs_to_a_cluster,
};

const DAMAGE_FILE: &str = "damage.json";

/// Damage that keeps a node from serving. Its text has no path or file content, so that anyone may read it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("this node is damaged: {problem}; {}", Self::REPAIR)]
pub struct Damage {
    /// What is wrong, such as "its Raft log is corrupt".
    pub problem: String,
    /// The affected files and directories, relative to the data directory.
    paths: Vec<String>,
}

/// The contents of `damage.json`.
#[derive(Serialize, Deserialize)]
struct DamageFile {
    damage: Damage,
    /// The [`Damage::fingerprint`] at the time when the damage was found.
    fingerprint: i64,
}

impl Damage {
    /// What to do about any damage.
    pub const REPAIR: &'static str = "replace the node with `chancery cluster replace`, or if no node is intact, move \
                                      its data directory aside and run `chancery backup restore` \
                                      (docs/runbooks/README.md#node-damaged)";

    /// Describes a `problem` with `paths`, which are relative to the data directory.
    #[must_use]
    pub fn new(problem: &str, paths: &[&str]) -> Self {
        Self { problem: problem.to_owned(), paths: paths.iter().map(|&path| path.to_owned()).collect() }
    }

    /// Describes damage to the file `name`.
    #[must_use]
    pub fn of_file(name: &str) -> Self {
        Self::new(&format!("its file `{name}` is corrupt or missing"), &[name])
    }

    /// Checks the files that a node reads before it opens its ports.
    #[must_use]
    pub fn in_node_files(dir: &Path) -> Option<Self> {
        let has_lost_key = match fs::read(dir.join(IDENTITY_FILE)) {
            Ok(pkcs8) => P256Signer::from_pkcs8(SecretBytes::from_vec(pkcs8).expose()).is_err(),
            Err(error) => error.kind() == std::io::ErrorKind::NotFound && belongs_to_a_cluster(dir),
        };
        if has_lost_key {
            return Some(Self::of_file(IDENTITY_FILE));
        }
        [NODE_FILE, MEMBERS_FILE, REMOVED_FILE, HALTED_FILE].into_iter().find_map(|name| Self::in_json_file(dir, name))
    }

    /// Checks the syntax and the checksum of a JSON file, if it can be read.
    #[must_use]
    pub fn in_json_file(dir: &Path, name: &str) -> Option<Self> {
        let bytes = fs::read(dir.join(name)).ok()?;
        parse_json::<serde_json::Value>(&bytes).is_err().then(|| Self::of_file(name))
    }

    /// Returns the damage that was saved last, unless the affected files have changed since.
    #[must_use]
    pub fn load(dir: &Path) -> Option<Self> {
        let DamageFile { damage, fingerprint } = parse_json(&fs::read(dir.join(DAMAGE_FILE)).ok()?).ok()?;
        (damage.fingerprint(dir) == fingerprint).then_some(damage)
    }

    /// Saves the damage for [`Damage::load`]. A failure is only logged.
    pub fn save(&self, dir: &DataDir) {
        let file = DamageFile { damage: self.clone(), fingerprint: self.fingerprint(dir.path()) };
        if let Err(error) = dir.write_json(DAMAGE_FILE, &file) {
            tracing::warn!(%error, "cannot record that this node is damaged");
        }
    }

    /// Deletes the saved damage. A failure is only logged.
    pub fn forget(dir: &DataDir) {
        if let Err(error) = dir.remove(DAMAGE_FILE) {
            tracing::warn!(%error, "cannot record that this node was repaired");
        }
    }

    /// Returns a number that changes when an affected file is written, added or removed.
    fn fingerprint(&self, dir: &Path) -> i64 {
        self.paths.iter().map(|path| sum_change_times(&dir.join(path))).fold(0, i64::wrapping_add)
    }
}

/// Adds up the change times of `path` and of everything below it.
fn sum_change_times(path: &Path) -> i64 {
    let Ok(metadata) = fs::metadata(path) else { return 0 };
    let children = fs::read_dir(path).into_iter().flatten().flatten();
    let times = children.map(|child| sum_change_times(&child.path()));
    times.chain([metadata.ctime(), metadata.ctime_nsec()]).fold(0, i64::wrapping_add)
}
