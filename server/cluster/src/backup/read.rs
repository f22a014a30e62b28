//! Reads a backup: first its structure and signature, which need no key, then its encrypted body (docs/spec/backup.md
//! §4).

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use audit::{Frontier, LogName};
use crypto::hash::Sha256;
use crypto::recipients::{self, Identity};
use crypto::{LockedSecret, SecretBytes};
use rustix::fs::{Mode, OFlags};
use state::State;
use types::{SpkiHash, limits};
use zeroize::Zeroizing;

use super::manifest::Manifest;
use super::probe::Probe;
use super::section::{CHUNK_BYTES_MAX, SectionReader};
use super::{
    BackupError, END_MAGIC, MAGIC, MANIFEST_BYTES_MAX, RootKey, SIGNATURE_BYTES_MAX, TRAILER_BYTES, signed_message,
};

/// Maximum length of the head section. Probes for the maximum number of namespaces need far less.
const HEAD_BYTES_MAX: u64 = 16 << 20;
/// Length of the signed part of the trailer: two hashes and the body length.
const HASHES_BYTES: usize = 72;
/// Maximum length of the magic, the manifest's length and the manifest.
pub(super) const FRONT_BYTES_MAX: usize = 12 + MANIFEST_BYTES_MAX as usize;

/// A backup that is structurally complete and signed by the key that its manifest names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InspectedBackup {
    /// The backup's manifest.
    pub manifest: Manifest,
    /// File size in bytes.
    pub bytes: u64,
    /// SHA-256 of the encrypted body.
    pub body_sha256: [u8; 32],
    /// Hash of the cluster key that signed the backup.
    pub cluster_key_hash: SpkiHash,
    path: PathBuf,
    front_sha256: [u8; 32],
    body_start: u64,
    body_bytes: u64,
}

/// The decrypted contents of a backup.
pub(crate) struct BackupContents {
    pub(crate) roots: Vec<RootKey>,
    pub(crate) probes: Vec<Probe>,
    pub(crate) state: State,
    /// The tree of the state's pruned cluster audit records, followed by the records in the backup.
    pub(crate) audit: Frontier,
}

/// Checks the structure and signature of a backup. Blocks, and calls `on_progress` with the number of bytes read so
/// far.
///
/// # Errors
/// Fails if the file is truncated, modified or has trailing data.
pub fn inspect(path: &Path, on_progress: &mut dyn FnMut(u64)) -> Result<InspectedBackup, BackupError> {
    let file = open_nonblocking(path).map_err(BackupError::io(path))?;
    let bytes = file.metadata().map_err(BackupError::io(path))?.len();
    let trailer_offset = bytes.checked_sub(TRAILER_BYTES as u64);
    let trailer_offset = trailer_offset.ok_or_else(|| BackupError::NotABackup { path: path.to_owned() })?;
    let mut trailer = [0; TRAILER_BYTES];
    file.read_exact_at(&mut trailer, trailer_offset).map_err(BackupError::io(path))?;
    let mut input = BufReader::new(file);
    let (front, manifest) = front(&mut input, path)?;
    if trailer.last_chunk() != Some(&END_MAGIC) {
        return Err(damaged("the end marker is missing: the file is truncated or has trailing data"));
    }
    let cluster_key_hash =
        manifest.cluster_key_hash().ok_or_else(|| damaged("the manifest has an invalid cluster key"))?;
    let body_start = front.len() as u64;
    let body_bytes = trailer_offset.checked_sub(body_start).ok_or_else(|| damaged("the body is missing"))?;
    let body_sha256 = hash(&mut (&mut input).take(body_bytes), on_progress).map_err(BackupError::io(path))?;
    let front_sha256 = crypto::hash::sha256(&front);
    let hashes = [&front_sha256[..], &body_sha256[..], &body_bytes.to_be_bytes()].concat();
    check_trailer(&trailer, &hashes, &manifest)?;
    let path = path.to_owned();
    Ok(InspectedBackup { manifest, bytes, body_sha256, cluster_key_hash, path, front_sha256, body_start, body_bytes })
}

/// Opens a file of the destination for reading. Opening a named pipe in the usual way would block forever.
pub(super) fn open_nonblocking(path: &Path) -> io::Result<File> {
    Ok(rustix::fs::open(path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?.into())
}

/// Reads only the manifest, without verifying it. Blocks.
pub(crate) fn read_manifest(path: &Path) -> Result<Manifest, BackupError> {
    let file = open_nonblocking(path).map_err(BackupError::io(path))?;
    front(&mut BufReader::new(file), path).map(|(_, manifest)| manifest)
}

/// Reads the magic, length and manifest. Returns their raw bytes and the parsed manifest.
pub(super) fn front(input: &mut impl Read, path: &Path) -> Result<(Vec<u8>, Manifest), BackupError> {
    let not_a_backup = || BackupError::NotABackup { path: path.to_owned() };
    let mut start = [0; 12];
    input.read_exact(&mut start).map_err(|_| not_a_backup())?;
    let (magic, length) = start.split_at(MAGIC.len());
    let length = u32::from_be_bytes(length.try_into().map_err(|_| not_a_backup())?);
    if magic != MAGIC {
        return Err(not_a_backup());
    }
    if !(1..=MANIFEST_BYTES_MAX).contains(&length) {
        return Err(damaged("the manifest has an impossible length"));
    }
    let mut manifest = vec![0; usize::try_from(length).unwrap_or_default()];
    input.read_exact(&mut manifest).map_err(BackupError::from_read(path))?;
    let parsed = Manifest::parse(&manifest).map_err(BackupError::Damaged)?;
    Ok(([&start[..], &manifest].concat(), parsed))
}

fn check_trailer(trailer: &[u8; TRAILER_BYTES], hashes: &[u8], manifest: &Manifest) -> Result<(), BackupError> {
    let (stored_hashes, rest) = trailer.split_at(HASHES_BYTES);
    if stored_hashes != hashes {
        return Err(damaged("the contents do not match the hashes in the trailer"));
    }
    let (length, rest) = rest.split_at(1);
    let (signature, _) = rest.split_at(SIGNATURE_BYTES_MAX);
    let length = usize::from(length.first().copied().unwrap_or_default());
    let (signature, padding) = signature.split_at_checked(length).ok_or_else(|| damaged("invalid signature length"))?;
    let spki = manifest.spki().ok_or_else(|| damaged("the manifest has an invalid cluster key"))?;
    let is_valid = crypto::sign::verify_p256_spki(&spki, &signed_message(hashes), signature).is_ok();
    if !is_valid || padding.iter().any(|byte| *byte != 0) {
        return Err(damaged("invalid signature"));
    }
    Ok(())
}

impl InspectedBackup {
    /// Checks that the backup is signed by one of the pinned cluster keys. If there are none, any key is accepted.
    ///
    /// # Errors
    /// Returns [`BackupError::OtherCluster`] if another key signed it.
    pub fn check_pinned(&self, pinned: &[SpkiHash]) -> Result<(), BackupError> {
        match pinned.last() {
            Some(last) if !pinned.contains(&self.cluster_key_hash) => {
                Err(BackupError::OtherCluster { found: self.cluster_key_hash, pinned: *last })
            }
            _ => Ok(()),
        }
    }

    /// Decrypts and reads the whole backup. The audit records are only hashed. Blocks.
    pub(crate) fn decrypt(&self, identities: &[Identity]) -> Result<BackupContents, BackupError> {
        self.read_body(identities, |body| {
            let (roots, probes) = self.read_head(body)?;
            let state = state::read_snapshot(&mut SectionReader::new(body)).map_err(io::Error::other)?;
            let mut audit = state.audit_log(LogName::Cluster).pruned;
            let end = audit.size().saturating_add(self.manifest.audit_leaves);
            read_leaves(body, &mut |leaf| {
                if audit.size() >= end {
                    return Err(invalid("the body has more audit records than the manifest states"));
                }
                audit.push(leaf);
                Ok(())
            })?;
            Ok(BackupContents { roots, probes, state, audit })
        })
    }

    /// Reads only the audit records.
    pub(crate) fn read_audit_leaves(
        &self,
        identities: &[Identity],
        on_leaf: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(), BackupError> {
        self.read_body(identities, |body| {
            SectionReader::new(body).skip()?;
            SectionReader::new(body).skip()?;
            read_leaves(body, on_leaf)
        })
    }

    /// Runs `parse` on the decrypted body. Returns its result only if the body was fully read and still matches the
    /// inspected hash.
    fn read_body<T>(
        &self,
        identities: &[Identity],
        parse: impl FnOnce(&mut dyn Read) -> io::Result<T>,
    ) -> Result<T, BackupError> {
        let read_error = BackupError::from_read(&self.path);
        let mut file = open_nonblocking(&self.path).map_err(BackupError::io(&self.path))?;
        file.seek(SeekFrom::Start(self.body_start)).map_err(BackupError::io(&self.path))?;
        let input = BufReader::with_capacity(1 << 16, file.take(self.body_bytes));
        let mut input = HashingReader { input, hash: Sha256::new() };
        let parsed = {
            let decrypted = recipients::decrypt(&mut input, identities);
            let mut body =
                decrypted.map_err(|error| BackupError::from_decrypt(error, &self.manifest.recipients, &self.path))?;
            let parsed = parse(&mut body).map_err(&read_error)?;
            // Read to the end: only the marker on the last segment proves that the stream was not truncated.
            if body.read(&mut [0]).map_err(&read_error)? != 0 {
                return Err(damaged("the body has trailing data"));
            }
            parsed
        };
        if input.hash.finish() != self.body_sha256 {
            return Err(damaged("the file changed while it was being read"));
        }
        Ok(parsed)
    }

    fn read_head(&self, body: &mut dyn Read) -> io::Result<(Vec<RootKey>, Vec<Probe>)> {
        let mut section = SectionReader::new(body);
        let mut head = SecretBytes::with_capacity(CHUNK_BYTES_MAX);
        let mut chunk = Zeroizing::new(vec![0; 1 << 16]);
        loop {
            let read = section.read(&mut chunk)?;
            head.extend_from_slice(chunk.get(..read).unwrap_or_default());
            if read == 0 {
                break;
            }
            if head.len() as u64 > HEAD_BYTES_MAX {
                return Err(invalid("the head section is too long"));
            }
        }
        let decode_error = || invalid("cannot decode the head section");
        let (front, rest) = head.expose().split_first_chunk::<32>().ok_or_else(decode_error)?;
        if *front != self.front_sha256 {
            return Err(invalid("the manifest does not match the hash in the encrypted body"));
        }
        let (count, mut rest) = rest.split_first().ok_or_else(decode_error)?;
        let mut roots = Vec::new();
        for _ in 0..*count {
            let (epoch, after) = rest.split_first_chunk::<4>().ok_or_else(decode_error)?;
            let (key, after) = after.split_first_chunk::<32>().ok_or_else(decode_error)?;
            let key = LockedSecret::new(key).map_err(io::Error::other)?;
            roots.push(RootKey { epoch: u32::from_be_bytes(*epoch), key });
            rest = after;
        }
        let (probes, rest) = postcard::take_from_bytes(rest).map_err(|_| decode_error())?;
        if rest.is_empty() { Ok((roots, probes)) } else { Err(decode_error()) }
    }
}

/// Makes the checks of [`inspect`] on a backup that is written to it.
pub(super) struct StreamInspector<'a> {
    path: &'a Path,
    /// The bytes that are not hashed yet, because they may belong to the front or the trailer.
    pending: Vec<u8>,
    /// The hash of the front, and the manifest. `None` until enough bytes have arrived.
    front: Option<Result<([u8; 32], Manifest), BackupError>>,
    body: Sha256,
    body_bytes: u64,
}

impl<'a> StreamInspector<'a> {
    /// `path` names the backup in errors.
    pub(super) fn new(path: &'a Path) -> Self {
        Self { path, pending: Vec::new(), front: None, body: Sha256::new(), body_bytes: 0 }
    }

    /// Checks the trailer, and returns the manifest.
    pub(super) fn finish(mut self) -> Result<Manifest, BackupError> {
        let (front_sha256, manifest) = self.front.take().unwrap_or_else(|| self.take_front())?;
        self.hash_body();
        let trailer = self.pending.last_chunk::<TRAILER_BYTES>().filter(|trailer| trailer.ends_with(&END_MAGIC));
        let trailer =
            trailer.ok_or_else(|| damaged("the end marker is missing: the file is truncated or has trailing data"))?;
        let body_sha256 = self.body.finish();
        let hashes = [&front_sha256[..], &body_sha256[..], &self.body_bytes.to_be_bytes()].concat();
        check_trailer(trailer, &hashes, &manifest)?;
        Ok(manifest)
    }

    fn take_front(&mut self) -> Result<([u8; 32], Manifest), BackupError> {
        let (bytes, manifest) = front(&mut self.pending.as_slice(), self.path)?;
        self.pending.drain(..bytes.len());
        Ok((crypto::hash::sha256(&bytes), manifest))
    }

    fn hash_body(&mut self) {
        let length = self.pending.len().saturating_sub(TRAILER_BYTES);
        self.body.update(self.pending.drain(..length).as_slice());
        self.body_bytes = self.body_bytes.saturating_add(length as u64);
    }
}

impl Write for StreamInspector<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.pending.extend_from_slice(bytes);
        if self.front.is_none() && self.pending.len() >= FRONT_BYTES_MAX {
            self.front = Some(self.take_front());
        }
        if self.front.is_some() {
            self.hash_body();
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Passes each record of the audit section to `on_leaf`.
fn read_leaves(body: &mut dyn Read, on_leaf: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
    let mut section = BufReader::new(SectionReader::new(body));
    let mut bytes = Vec::new();
    while !section.fill_buf()?.is_empty() {
        let mut length = [0; 4];
        section.read_exact(&mut length)?;
        let length = usize::try_from(u32::from_be_bytes(length)).map_err(io::Error::other)?;
        if length > limits::AUDIT_LEAF_BYTES_MAX {
            return Err(invalid("an audit record is too long"));
        }
        bytes.resize(length, 0);
        section.read_exact(&mut bytes)?;
        on_leaf(&bytes)?;
    }
    Ok(())
}

fn hash(input: &mut impl Read, on_progress: &mut dyn FnMut(u64)) -> io::Result<[u8; 32]> {
    let mut hash = Sha256::new();
    let mut buffer = vec![0; 1 << 16];
    let mut total = 0_u64;
    loop {
        let read = input.read(&mut buffer)?;
        if read == 0 {
            return Ok(hash.finish());
        }
        hash.update(buffer.get(..read).unwrap_or_default());
        total = total.saturating_add(read as u64);
        on_progress(total);
    }
}

/// A reader that hashes the bytes it consumes.
struct HashingReader<R> {
    input: R,
    hash: Sha256,
}

impl<R: BufRead> Read for HashingReader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(out)?;
        self.hash.update(out.get(..read).unwrap_or_default());
        Ok(read)
    }
}

impl<R: BufRead> BufRead for HashingReader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.input.fill_buf()
    }

    fn consume(&mut self, count: usize) {
        // The bytes returned by the previous `fill_buf` are still buffered.
        if let Ok(buffered) = self.input.fill_buf() {
            self.hash.update(buffered.get(..count).unwrap_or_default());
        }
        self.input.consume(count);
    }
}

pub(super) fn damaged(reason: &str) -> BackupError {
    BackupError::Damaged(reason.to_owned())
}

fn invalid(reason: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
