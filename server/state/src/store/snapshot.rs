//! Serializes the state row by row, in the format of `docs/spec/state.md` §7. Besides the state itself, the writer
//! buffers only one chunk, and the reader at most the rows of the key table. The caller handles encryption, files and
//! chunk checksums. The hash over all rows is verified here.

use std::io::{self, Read};
use std::sync::mpsc;
use std::thread;

use super::State;
use super::codec::{DecodeError, encode_row};
use super::row_sum::RowSum;
use super::schema::{PROGRESS, RETIRED};
use super::table::AnyTable;

/// Prefix of every snapshot. The last byte is the format version.
const MAGIC: [u8; 8] = *b"CHYSTAT\x01";

/// Row length that marks the end of the rows.
const END: u32 = 0;

/// Maximum row size. Real rows are a few kilobytes at most, so a larger one indicates corruption.
const ROW_BYTES_MAX: u32 = 1 << 20;

/// Approximate size of the buffers in which rows are passed on.
const BUFFER_BYTES: usize = 64 * 1_024;

/// An error while reading a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The input could not be read, or was truncated.
    #[error("cannot read snapshot: {0}")]
    Io(#[from] io::Error),
    /// The magic bytes or the format version do not match.
    #[error("not a version 1 state snapshot")]
    Magic,
    /// A row is invalid.
    #[error("invalid snapshot: {0}")]
    Row(#[from] RowError),
    /// A row's length exceeds the maximum.
    #[error("snapshot row is too long: {0} bytes")]
    RowTooLong(u32),
    /// Rows are missing, duplicated or modified.
    #[error("snapshot rows do not match the trailing hash")]
    Hash,
    /// There is data after the end of the snapshot.
    #[error("unexpected data after the end of the snapshot")]
    Trailing,
}

/// An error while decoding a stored row.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RowError {
    /// The table is unknown, so a newer build wrote the row.
    #[error("row of table {0}, which this build does not support: if a newer build wrote it, upgrade this node")]
    UnknownTable(u8),
    /// The bytes are not a valid row of their table.
    #[error("cannot decode a row of table {0} ({1}): if a newer build wrote it, upgrade this node")]
    Malformed(u8, DecodeError),
    /// The row has no bytes, not even a table number.
    #[error("empty row")]
    Empty,
}

/// Serializes `state`, passing buffers of arbitrary size to `sink` in order. The caller splits them into chunks.
///
/// # Errors
/// Returns the first error from `sink`.
pub fn write_snapshot(state: &State, sink: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES * 2);
    buffer.extend_from_slice(&MAGIC);
    let mut rows: u64 = 0;
    for row in state.encoded_rows() {
        let length = u32::try_from(row.len()).ok().filter(|length| (1..=ROW_BYTES_MAX).contains(length));
        let length = length.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "row is empty or too long"))?;
        buffer.extend_from_slice(&length.to_be_bytes());
        buffer.extend_from_slice(&row);
        rows = rows.saturating_add(1);
        if buffer.len() >= BUFFER_BYTES {
            sink(&buffer)?;
            buffer.clear();
        }
    }
    buffer.extend_from_slice(&END.to_be_bytes());
    buffer.extend_from_slice(&rows.to_be_bytes());
    buffer.extend_from_slice(&state.hash());
    sink(&buffer)
}

/// Reads the complete output of [`write_snapshot`] and verifies the hash over all rows.
///
/// # Errors
/// Returns an error if the input is not exactly one valid snapshot.
pub fn read_snapshot(reader: &mut dyn Read) -> Result<State, SnapshotError> {
    if read_array::<8>(reader)? != MAGIC {
        return Err(SnapshotError::Magic);
    }
    let mut sum = RowSum::default();
    let (state, rows) = thread::scope(|scope| {
        let (key_sender, buffers) = mpsc::channel();
        let key_state =
            thread::Builder::new().name("snapshot-keys".to_owned()).spawn_scoped(scope, || read_key_rows(buffers))?;
        let result = read_rows(reader, key_sender, &mut sum);
        let key_state = key_state.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let (mut state, rows) = result?;
        state.take_keys(key_state?);
        Ok::<_, SnapshotError>((state, rows))
    })?;
    let expected_rows = u64::from_be_bytes(read_array(reader)?);
    let hash: [u8; 32] = read_array(reader)?;
    sum.merge(&state.sum_except(&[], &state.progress));
    if expected_rows != rows || hash != sum.to_bytes() {
        return Err(SnapshotError::Hash);
    }
    match reader.read(&mut [0; 1])? {
        0 => Ok(state),
        _ => Err(SnapshotError::Trailing),
    }
}

impl State {
    /// Encodes every row, ordered by table number and then by key.
    pub(super) fn encoded_rows(&self) -> impl Iterator<Item = Vec<u8>> {
        let tables = self.tables().into_iter();
        let (earlier, later): (Vec<_>, Vec<_>) = tables.partition(|table| table.number() < PROGRESS);
        let progress = encode_row(PROGRESS, &(), &self.progress);
        earlier.into_iter().flat_map(encode_table).chain([progress]).chain(later.into_iter().flat_map(encode_table))
    }

    /// Decodes and inserts one of the rows from [`State::encoded_rows`].
    pub(super) fn read_row(&mut self, bytes: &[u8]) -> Result<(), RowError> {
        let (&table, bytes) = bytes.split_first().ok_or(RowError::Empty)?;
        let read = Self::row_reader(table).ok_or(RowError::UnknownTable(table))?;
        read(self, bytes).map_err(|error| RowError::Malformed(table, error))
    }
}

fn encode_table(table: &dyn AnyTable) -> impl Iterator<Item = Vec<u8>> {
    table.rows().map(|(key, row)| encode_row(table.number(), key, row))
}

/// Reads all rows, and returns the state and the row count. Key rows are sent to a second thread. That splits the work
/// about evenly, because key rows are short but are inserted into three trees. Rows of the retired table are only added
/// to `skipped`.
fn read_rows(
    reader: &mut dyn Read,
    key_sender: mpsc::Sender<Vec<u8>>,
    skipped: &mut RowSum,
) -> Result<(State, u64), SnapshotError> {
    let mut state = State::new();
    let (mut rows, mut row, mut buffer) = (0_u64, Vec::new(), Vec::with_capacity(BUFFER_BYTES * 2));
    loop {
        let length = u32::from_be_bytes(read_array(reader)?);
        if length == END {
            break;
        }
        if length > ROW_BYTES_MAX {
            return Err(SnapshotError::RowTooLong(length));
        }
        row.resize(usize::try_from(length).unwrap_or(0), 0);
        reader.read_exact(&mut row)?;
        rows = rows.saturating_add(1);
        if row.first() == Some(&RETIRED) {
            skipped.merge(&RowSum::from_row(&row));
            continue;
        }
        if row.first() != Some(&state.key_table.number()) {
            state.read_row(&row)?;
            continue;
        }
        buffer.extend_from_slice(&length.to_be_bytes());
        buffer.extend_from_slice(&row);
        if buffer.len() >= BUFFER_BYTES {
            // If the send fails, the other thread has hit an invalid row and reports that error itself.
            let _ = key_sender.send(std::mem::replace(&mut buffer, Vec::with_capacity(BUFFER_BYTES * 2)));
        }
    }
    let _ = key_sender.send(buffer);
    Ok((state, rows))
}

/// Decodes the key rows that [`read_rows`] sends.
fn read_key_rows(buffers: mpsc::Receiver<Vec<u8>>) -> Result<State, RowError> {
    let mut state = State::new();
    for buffer in buffers {
        let mut rest = buffer.as_slice();
        while let Some((length, rows)) = rest.split_first_chunk() {
            let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
            let (row, rows) = rows.split_at_checked(length).unwrap_or((rows, &[]));
            state.read_row(row)?;
            rest = rows;
        }
    }
    Ok(state)
}

fn read_array<const N: usize>(reader: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    reader.read_exact(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_declared_table_numbers_are_read() {
        let mut state = State::new();
        let last = state.tables().last().expect("has tables").number();
        for number in 0..=u8::MAX {
            let error = state.read_row(&[number]).expect_err("the row has no contents");
            let is_declared = (1..=last).contains(&number) && number != RETIRED;
            assert_eq!(error == RowError::UnknownTable(number), !is_declared, "{error}");
        }
    }
}
