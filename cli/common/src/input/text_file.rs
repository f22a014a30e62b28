//! Reads manifests and other text files, or stdin, up to a size limit.

use std::io::Read as _;
use std::path::Path;

use serde::de::DeserializeOwned;

use crate::exit::Exit;
use crate::failure::Failure;

/// Maximum size of a manifest file, enough for tens of thousands of keys.
const FILE_BYTES_MAX: u64 = 16 * 1_024 * 1_024;

/// Reads a YAML or JSON manifest. The path `-` means stdin.
pub fn read_manifest<T: DeserializeOwned>(path: &Path) -> Result<T, Failure> {
    serde_saphyr::from_str(&read_text(path)?).map_err(|error| unreadable(path, &error.to_string()))
}

/// Reads a text file of limited size. The path `-` means stdin.
pub fn read_text(path: &Path) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    let read_result = match path.to_str() {
        Some("-") => std::io::stdin().take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes),
        _ => std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)),
    };
    let failed = |reason: String| unreadable(path, &reason);
    match read_result {
        Err(error) => Err(failed(error.to_string())),
        Ok(length) if length as u64 > FILE_BYTES_MAX => Err(failed("the file is larger than 16 MiB".to_owned())),
        Ok(_) => {
            let text = crypto::pki_file::to_utf8(&bytes);
            str::from_utf8(text.expose()).map(str::to_owned).map_err(|error| failed(error.to_string()))
        }
    }
}

/// Returns the failure for a file that cannot be read or parsed.
pub fn unreadable(path: &Path, reason: &dyn std::fmt::Display) -> Failure {
    Failure::new(Exit::Invalid, format!("cannot read `{}`: {reason}", path.display()))
}
