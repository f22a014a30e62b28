//! The sample file that the tour encrypts, and a unary (single-request) ciphertext of it that a node can re-encrypt.

use std::path::{Path, PathBuf};

use chancery_client::envelope::AssociatedData;
use types::limits::UNARY_PLAINTEXT_BYTES_MAX;

use crate::step_error::StepError;

/// Fallback content, used if no file was given and the working directory has no README.md.
const BUILT_IN_README: &str = include_str!("../../../README.md");

/// The sample file and its ciphertexts.
#[derive(Clone, Debug)]
pub(crate) struct Sample {
    /// File name shown in the report.
    pub(crate) name: String,
    /// Path of the plaintext file.
    pub(crate) plaintext_path: PathBuf,
    pub(crate) bytes: u64,
    pub(crate) sha256: [u8; 32],
    /// Path of the encrypted file.
    pub(crate) ciphertext_path: PathBuf,
    /// Key version that encrypted the file.
    pub(crate) version: u32,
    /// As much of the plaintext as fits in one request. For a small file, this is all of it.
    pub(crate) prefix: Vec<u8>,
    /// A unary ciphertext of `prefix`.
    pub(crate) unary_ciphertext: Vec<u8>,
}

/// The sample file before it is encrypted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PlaintextFile {
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
    pub(crate) sha256: [u8; 32],
    pub(crate) prefix: Vec<u8>,
}

/// Returns the namespace and encryption context that the sample's ciphertexts are bound to.
pub(crate) fn sample_binding() -> Result<AssociatedData, StepError> {
    Ok(AssociatedData::new("default", [("tenant", "acme")])?)
}

impl PlaintextFile {
    /// Reads the given file, or else README.md in the working directory. If there is neither, writes the built-in
    /// README.md to `work_dir` and reads that.
    pub(crate) fn find(requested: Option<&Path>, work_dir: &Path) -> Result<Self, StepError> {
        let default_path = Path::new("README.md");
        match requested {
            Some(path) => Self::read(path),
            None if default_path.is_file() => Self::read(default_path),
            None => {
                let path = work_dir.join("README.md");
                std::fs::write(&path, BUILT_IN_README).map_err(StepError::io(&path))?;
                Self::read(&path)
            }
        }
    }

    /// Reads and hashes the file in one pass, in constant memory.
    fn read(path: &Path) -> Result<Self, StepError> {
        use std::io::Read as _;
        let unreadable = |error: std::io::Error| StepError::new(format!("cannot read `{}`: {error}", path.display()));
        let mut file = std::fs::File::open(path).map_err(unreadable)?;
        let mut prefix = Vec::new();
        file.by_ref().take(UNARY_PLAINTEXT_BYTES_MAX as u64).read_to_end(&mut prefix).map_err(unreadable)?;
        let mut hash = crypto::hash::Sha256::new();
        hash.update(&prefix);
        let mut bytes = prefix.len() as u64;
        let mut buffer = vec![0; 1_024 * 1_024];
        loop {
            let count = file.read(&mut buffer).map_err(unreadable)?;
            let Some(read) = buffer.get(..count).filter(|read| !read.is_empty()) else { break };
            hash.update(read);
            bytes += count as u64;
        }
        let name = path.file_name().unwrap_or(path.as_os_str()).to_string_lossy().into_owned();
        Ok(Self { name, path: path.to_owned(), bytes, sha256: hash.finish(), prefix })
    }
}

/// Returns the SHA-256 hash of a file.
pub(crate) fn file_sha256(path: &Path) -> Result<[u8; 32], StepError> {
    PlaintextFile::read(path).map(|plain| plain.sha256)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_any_size_are_fully_hashed() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("large.bin");
        for size in [0, 1, UNARY_PLAINTEXT_BYTES_MAX, UNARY_PLAINTEXT_BYTES_MAX + 1, 3 * 1_024 * 1_024 + 7] {
            let content: Vec<u8> = (0..size).map(|n| u8::try_from(n % 251).expect("small")).collect();
            std::fs::write(&path, &content).expect("writes");
            let plain = PlaintextFile::find(Some(&path), dir.path()).expect("reads");
            assert_eq!((plain.bytes, plain.sha256), (size as u64, crypto::hash::sha256(&content)), "{size}");
            assert_eq!(plain.prefix, content[..size.min(UNARY_PLAINTEXT_BYTES_MAX)], "{size}");
            assert_eq!(plain.name, "large.bin");
        }
    }

    #[test]
    fn missing_file_error_includes_path() {
        let dir = tempfile::tempdir().expect("temp dir");
        let missing = dir.path().join("none.txt");
        let message = PlaintextFile::find(Some(&missing), dir.path()).expect_err("missing").to_string();
        assert!(message.contains("none.txt") && message.contains("cannot read"), "{message}");
    }
}
