//! Writes a backup in one pass: manifest, encrypted body and signed trailer (docs/spec/backup.md §2). The caller
//! supplies the content.

use std::io::{self, Write};

use crypto::SecretBytes;
use crypto::hash::Sha256;
use crypto::recipients::{self, Recipient};
use crypto::sign::P256Signer;
use state::State;

use super::manifest::Manifest;
use super::probe::Probe;
use super::section::{SectionWriter, write_section};
use super::{END_MAGIC, MAGIC, MANIFEST_BYTES_MAX, RootKey, SIGNATURE_BYTES_MAX, TRAILER_BYTES, signed_message};

/// The content of a backup, except for the audit log leaves.
pub(crate) struct BackupContent<'a> {
    pub(crate) manifest: &'a Manifest,
    pub(crate) recipients: &'a [Recipient],
    /// The cluster key.
    pub(crate) signer: &'a P256Signer,
    pub(crate) roots: &'a [RootKey],
    pub(crate) probes: &'a [Probe],
    pub(crate) state: &'a State,
}

/// The size and hash of a written backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct WrittenBackup {
    /// File size in bytes.
    pub(crate) bytes: u64,
    /// SHA-256 of the encrypted body.
    pub(crate) body_sha256: [u8; 32],
}

/// A source of audit log leaves. It calls the given function for each leaf, in order.
pub(crate) type LeafSource<'a> = &'a mut dyn FnMut(&mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()>;

/// Writes the backup to `out`. Blocks.
pub(crate) fn write<W: Write>(
    out: &mut W,
    content: &BackupContent<'_>,
    leaves: LeafSource<'_>,
) -> io::Result<WrittenBackup> {
    let manifest = content.manifest.to_bytes()?;
    let length = u32::try_from(manifest.len()).ok().filter(|length| *length <= MANIFEST_BYTES_MAX);
    let length = length.ok_or_else(|| io::Error::other("the manifest is too long"))?;
    let front = [&MAGIC[..], &length.to_be_bytes(), &manifest].concat();
    out.write_all(&front)?;
    let front_sha256 = crypto::hash::sha256(&front);

    let mut body = recipients::encrypt(content.recipients, HashingWriter::new(out))?;
    write_head(&mut body, &front_sha256, content)?;
    let mut section = SectionWriter::new(&mut body);
    state::write_snapshot(content.state, &mut |bytes| section.append(bytes))?;
    section.finish()?;
    let mut section = SectionWriter::new(&mut body);
    leaves(&mut |leaf| {
        let length = u32::try_from(leaf.len()).map_err(io::Error::other)?;
        section.append(&length.to_be_bytes())?;
        section.append(leaf)
    })?;
    section.finish()?;
    let HashingWriter { out, hash, bytes } = body.finish()?;

    let body_sha256 = hash.finish();
    out.write_all(&build_trailer(content.signer, &front_sha256, &body_sha256, bytes)?)?;
    out.flush()?;
    let overhead = u64::try_from(front.len() + TRAILER_BYTES).map_err(io::Error::other)?;
    Ok(WrittenBackup { bytes: bytes.saturating_add(overhead), body_sha256 })
}

/// Writes the head section: the root keys and the probes. The plaintext keys are assembled in memory that is zeroized
/// on drop.
fn write_head(body: &mut dyn Write, front_sha256: &[u8; 32], content: &BackupContent<'_>) -> io::Result<()> {
    let probes = postcard::to_stdvec(content.probes).map_err(io::Error::other)?;
    let count = u8::try_from(content.roots.len()).map_err(io::Error::other)?;
    let mut section_bytes =
        SecretBytes::with_capacity(front_sha256.len() + 1 + content.roots.len() * 36 + probes.len());
    section_bytes.extend_from_slice(front_sha256);
    section_bytes.extend_from_slice(&[count]);
    for root in content.roots {
        section_bytes.extend_from_slice(&root.epoch.to_be_bytes());
        section_bytes.extend_from_slice(root.key.expose());
    }
    section_bytes.extend_from_slice(&probes);
    write_section(body, section_bytes.expose())
}

/// Builds the trailer: the hashes and body length, signed by the cluster key.
fn build_trailer(signer: &P256Signer, front: &[u8; 32], body: &[u8; 32], bytes: u64) -> io::Result<Vec<u8>> {
    let hashes = [&front[..], &body[..], &bytes.to_be_bytes()].concat();
    let mut signature = signer.sign(&signed_message(&hashes));
    let length = u8::try_from(signature.len()).map_err(io::Error::other)?;
    if signature.len() > SIGNATURE_BYTES_MAX {
        return Err(io::Error::other("the signature is too long"));
    }
    signature.resize(SIGNATURE_BYTES_MAX, 0);
    Ok([&hashes[..], &[length], &signature, &END_MAGIC].concat())
}

/// A writer that counts and hashes the bytes written through it.
pub(super) struct HashingWriter<W> {
    out: W,
    pub(super) hash: Sha256,
    bytes: u64,
}

impl<W> HashingWriter<W> {
    pub(super) fn new(out: W) -> Self {
        Self { out, hash: Sha256::new(), bytes: 0 }
    }
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.hash.update(bytes.get(..written).unwrap_or_default());
        self.bytes = self.bytes.saturating_add(written as u64);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
