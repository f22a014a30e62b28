//! Writes the files of a compliance report, and the manifest that lists their hashes (docs/spec/compliance-report.md).

mod algorithms;
mod html;
mod inventory;
mod manifest;
mod oscal;
#[cfg(test)]
mod tests;

use std::io::{self, Write};

use crypto::hash::{Sha256, sha256};
use serde_json::Value;
use types::{ClusterId, NodeId};

pub use self::algorithms::Algorithm;
pub use self::inventory::{Asset, CertificateAsset, KeyAsset, KeyState};
pub use self::manifest::{Manifest, ManifestError};
use crate::{Assessment, CheckResult, Framework};

/// The files that a manifest covers, in the order in which they are written.
pub const FILE_NAMES: [&str; 3] = ["report.html", "assessment-results.json", "inventory.cdx.json"];
/// The name of the file that holds the signed manifest.
pub const MANIFEST_NAME: &str = "manifest";
/// Maximum size of one chunk of a file, in bytes.
pub const CHUNK_BYTES_MAX: usize = 256 * 1_024;
/// The statement that every file of a report contains.
pub const DISCLAIMER: &str = "This report covers Chancery's technical controls only. It is not a certification, and \
    it does not show that an organization complies with any standard or law.";

/// The contents of a report, apart from its inventory.
#[derive(Clone, Debug)]
pub struct Report {
    /// The cluster that was assessed.
    pub cluster: ClusterId,
    /// The cluster's SPIFFE trust domain.
    pub trust_domain: String,
    /// The node that generated the report.
    pub node: NodeId,
    /// The Raft log index of the state that the inventory lists.
    pub index: u64,
    /// The public key that verifies the manifest, as `chancery audit public-key` prints it.
    pub public_key: String,
    /// The frameworks to report on. There must be at least one.
    pub frameworks: Vec<&'static Framework>,
    /// The results of the checks.
    pub assessment: Assessment,
}

impl Report {
    /// Generates the files of [`FILE_NAMES`], and returns their manifest for the caller to sign.
    ///
    /// `send` receives a file's name and its next chunk. Only one chunk and one asset are in memory at a time.
    ///
    /// # Errors
    /// Stops at the first error of `send`.
    pub fn write(
        &self,
        assets: impl Iterator<Item = Asset>,
        mut send: impl FnMut(&'static str, Vec<u8>) -> io::Result<()>,
    ) -> io::Result<Manifest> {
        let [html_name, oscal_name, inventory_name] = FILE_NAMES;
        let digests = [
            write_file(html_name, &mut send, |out| html::write(self, out))?,
            write_file(oscal_name, &mut send, |out| oscal::write(self, out))?,
            write_file(inventory_name, &mut send, |out| inventory::write(self, assets, out))?,
        ];
        Ok(Manifest { cluster: self.cluster, time: self.assessment.time, digests })
    }

    /// Returns the results of the checks that the report's frameworks cite.
    pub fn results(&self) -> impl Iterator<Item = &CheckResult> {
        let is_cited = |id: &str| self.frameworks.iter().any(|framework| framework.covers(id));
        self.assessment.results.iter().filter(move |result| is_cited(result.check.id))
    }

    /// Returns the UUID of the object with this name. It is derived from a hash, and differs between reports.
    fn uuid(&self, name: &str) -> String {
        let frameworks: Vec<&str> = self.frameworks.iter().map(|framework| framework.id.as_str()).collect();
        let time = self.assessment.time.0;
        let frameworks = frameworks.join(",");
        let input = format!("{} {} {} {time} {frameworks} {name}", self.cluster, self.node, self.index);
        let bytes = sha256(input.as_bytes()).first_chunk::<16>().copied().unwrap_or_default();
        uuid::Builder::from_random_bytes(bytes).into_uuid().to_string()
    }
}

/// The Chancery version that reports name as their generator.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Splits a file into chunks, and hashes it.
struct ChunkWriter<'a> {
    name: &'static str,
    send: &'a mut dyn FnMut(&'static str, Vec<u8>) -> io::Result<()>,
    chunk: Vec<u8>,
    hash: Sha256,
}

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = CHUNK_BYTES_MAX.saturating_sub(self.chunk.len()).min(bytes.len());
        self.chunk.extend_from_slice(bytes.get(..len).unwrap_or_default());
        if self.chunk.len() >= CHUNK_BYTES_MAX {
            self.flush()?;
        }
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        self.hash.update(&self.chunk);
        (self.send)(self.name, std::mem::take(&mut self.chunk))
    }
}

/// Sends what `generate` writes, and returns its SHA-256.
fn write_file(
    name: &'static str,
    send: &mut dyn FnMut(&'static str, Vec<u8>) -> io::Result<()>,
    generate: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<[u8; 32]> {
    let mut out = ChunkWriter { name, send, chunk: Vec::new(), hash: Sha256::new() };
    generate(&mut out)?;
    out.flush()?;
    Ok(out.hash.finish())
}

/// Removes nulls and empty arrays. Both schemas require an absent value to be omitted.
fn remove_empty(value: &mut Value) {
    let is_present = |value: &mut Value| {
        remove_empty(value);
        !value.is_null() && !value.as_array().is_some_and(Vec::is_empty)
    };
    match value {
        Value::Array(items) => items.retain_mut(is_present),
        Value::Object(fields) => fields.retain(|_, value| is_present(value)),
        _ => {}
    }
}
