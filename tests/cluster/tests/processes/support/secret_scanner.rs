//! Searches data for known secrets in all of their common encodings.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};

/// Minimum length of a secret, so that it does not match by chance.
const MIN_SECRET_BYTES: usize = 12;

/// The name and the bytes of a secret in one encoding.
type Pattern = (String, Vec<u8>);

/// A set of secrets that must not appear in the scanned data.
pub(crate) struct SecretScanner {
    /// The patterns, by their first two bytes.
    by_prefix: BTreeMap<[u8; 2], Vec<Pattern>>,
    /// For each pair of bytes, as a big-endian number, whether it is a key of `by_prefix`.
    is_prefix: Vec<bool>,
}

impl Default for SecretScanner {
    fn default() -> Self {
        Self { by_prefix: BTreeMap::new(), is_prefix: vec![false; 1 << 16] }
    }
}

impl SecretScanner {
    /// Adds a secret as raw bytes, hex, base64, a `Debug` byte list and an escaped byte string.
    pub(crate) fn add(&mut self, name: &str, secret: &[u8]) {
        assert!(secret.len() >= MIN_SECRET_BYTES, "{name} is too short to search for");
        self.add_pattern(name, "bytes", secret.to_vec());
        self.add_pattern(name, "hex", hex::encode(secret).into_bytes());
        self.add_pattern(name, "HEX", hex::encode_upper(secret).into_bytes());
        // Drop the end of the unpadded base64 text, because its last character also depends on the bytes that follow
        // the secret.
        let trim_end = |text: String| text.as_bytes()[..text.len() - 2].to_vec();
        self.add_pattern(name, "base64", trim_end(STANDARD_NO_PAD.encode(secret)));
        self.add_pattern(name, "base64url", trim_end(URL_SAFE_NO_PAD.encode(secret)));
        let decimal_bytes: Vec<String> = secret.iter().map(u8::to_string).collect();
        self.add_pattern(name, "list of bytes", decimal_bytes.join(", ").into_bytes());
        self.add_pattern(name, "escaped bytes", secret.escape_ascii().to_string().into_bytes());
    }

    fn add_pattern(&mut self, name: &str, encoding: &str, bytes: Vec<u8>) {
        let prefix = [bytes[0], bytes[1]];
        self.is_prefix[usize::from(u16::from_be_bytes(prefix))] = true;
        self.by_prefix.entry(prefix).or_default().push((format!("{name} as {encoding}"), bytes));
    }

    /// Returns the name and encoding of each secret that occurs in `haystack`.
    pub(crate) fn scan(&self, haystack: &[u8]) -> BTreeSet<&str> {
        // This searches hundreds of megabytes in a debug build, where an iterator costs several calls per byte. A plain
        // loop skips the positions whose first two bytes start no pattern.
        let is_prefix = self.is_prefix.as_slice();
        let mut matches = BTreeSet::new();
        let mut offset = 0;
        let end = haystack.len();
        while offset + 1 < end {
            if is_prefix[(haystack[offset] as usize) << 8 | haystack[offset + 1] as usize] {
                let candidates = &self.by_prefix[&[haystack[offset], haystack[offset + 1]]];
                let matching = candidates.iter().filter(|(_, needle)| haystack[offset..].starts_with(needle));
                matches.extend(matching.map(|(name, _)| name.as_str()));
            }
            offset += 1;
        }
        matches
    }
}

/// Returns every regular file under `dir`, recursively.
pub(crate) fn files_under(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut pending_dirs = vec![dir.to_owned()];
    while let Some(dir) = pending_dirs.pop() {
        for entry in std::fs::read_dir(&dir).expect("lists") {
            let entry = entry.expect("should read a directory entry");
            match entry.file_type().expect("should get the file type") {
                kind if kind.is_dir() => pending_dirs.push(entry.path()),
                kind if kind.is_file() => files.push(entry.path()),
                _ => {}
            }
        }
    }
    files
}
