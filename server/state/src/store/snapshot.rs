//! Serializes the state row by row, in the format of `docs/spec/state.md` §7. Besides the state itself, the writer
//! and the reader buffer only a few chunks. The caller handles encryption, files and chunk checksums. The hash over all
//! rows is verified here.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::sync::mpsc;
use std::thread;

use super::State;
use super::codec::{DecodeError, RowFormat, encode_row};
use super::row_sum::RowSum;
use super::schema::{DecodedRow, PROGRESS, RETIRED};
use super::table::AnyTable;

/// Prefix of every snapshot. The last byte is the format version.
const MAGIC: [u8; 8] = *b"CHYSTAT\x02";
/// Prefix of the snapshots of 0.2.0, whose backups must still restore.
const MAGIC_0_2_0: [u8; 8] = *b"CHYSTAT\x01";

/// Row length that marks the end of the rows.
const END: u32 = 0;

/// Maximum row size. Real rows are a few kilobytes at most, so a larger one indicates corruption.
const ROW_BYTES_MAX: u32 = 1 << 20;

/// Approximate size of the buffers in which rows are passed on.
const BUFFER_BYTES: usize = 64 * 1_024;

/// Number of buffers that are being decoded while the rows of an earlier one are inserted.
const BUFFERS_AHEAD: usize = 16;

/// The ends of a thread that decodes batches of rows, in order.
type Decoder = (mpsc::Sender<Vec<Vec<u8>>>, mpsc::Receiver<Result<Vec<DecodedRow>, RowError>>);

/// An error while reading a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The input could not be read, or was truncated.
    #[error("cannot read snapshot: {0}")]
    Io(#[from] io::Error),
    /// The magic bytes or the format version do not match.
    #[error("not a state snapshot of a version that this build reads")]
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
    let format = match read_array(reader)? {
        MAGIC => RowFormat::Current,
        MAGIC_0_2_0 => RowFormat::Release020,
        _ => return Err(SnapshotError::Magic),
    };
    let mut sum = RowSum::default();
    let (state, rows) = thread::scope(|scope| {
        read_rows(reader, format, &[spawn_decoder(scope, format)?, spawn_decoder(scope, format)?], &mut sum)
    })?;
    let expected_rows = u64::from_be_bytes(read_array(reader)?);
    let hash: [u8; 32] = read_array(reader)?;
    if format == RowFormat::Current {
        sum = state.sum_except(&[], &state.progress);
    }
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
}

/// Decodes and hashes one of the rows from [`State::encoded_rows`].
pub(super) fn decode_any_row(row: &[u8], format: RowFormat) -> Result<DecodedRow, RowError> {
    let (&table, bytes) = row.split_first().ok_or(RowError::Empty)?;
    let decode = State::row_decoder(table).ok_or(RowError::UnknownTable(table))?;
    decode(bytes, format, RowSum::from_row(row)).map_err(|error| RowError::Malformed(table, error))
}

fn encode_table(table: &dyn AnyTable) -> impl Iterator<Item = Vec<u8>> {
    table.rows().map(|(key, row)| encode_row(table.number(), key, row))
}

/// Reads all rows, and returns the state and the row count. The decoders take turns, and this thread inserts the rows
/// in their original order. Rows of 0.2.0 change when they are converted, so their hashes are added to `old_sum`.
fn read_rows(
    reader: &mut dyn Read,
    format: RowFormat,
    decoders: &[Decoder],
    old_sum: &mut RowSum,
) -> Result<(State, u64), SnapshotError> {
    let mut state = State::new();
    let mut rows = 0_u64;
    let mut pending = VecDeque::new();
    for (batches, results) in decoders.iter().cycle() {
        let (mut batch, is_last) = read_batch(reader)?;
        rows = rows.saturating_add(batch.len() as u64);
        if format == RowFormat::Release020 {
            batch.iter().for_each(|row| old_sum.merge(&RowSum::from_row(row)));
            batch.retain(|row| row.first() != Some(&RETIRED));
        }
        // A decoder stops early only if it panics. Receiving its result then fails.
        let _ = batches.send(batch);
        pending.push_back(results);
        for results in pending.drain(..pending.len().saturating_sub(if is_last { 0 } else { BUFFERS_AHEAD })) {
            results.recv().map_err(io::Error::other)??.into_iter().for_each(|insert| insert(&mut state));
        }
        if is_last {
            break;
        }
    }
    Ok((state, rows))
}

/// Reads about one buffer of rows. Also returns whether they are the last.
fn read_batch(reader: &mut dyn Read) -> Result<(Vec<Vec<u8>>, bool), SnapshotError> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while bytes < BUFFER_BYTES {
        let mut row = match u32::from_be_bytes(read_array(reader)?) {
            END => return Ok((batch, true)),
            length if length > ROW_BYTES_MAX => return Err(SnapshotError::RowTooLong(length)),
            length => vec![0; length as usize],
        };
        reader.read_exact(&mut row)?;
        bytes += row.len();
        batch.push(row);
    }
    Ok((batch, false))
}

/// Starts a thread that runs until the result is dropped.
fn spawn_decoder<'scope>(scope: &'scope thread::Scope<'scope, '_>, format: RowFormat) -> io::Result<Decoder> {
    let (batches, inputs) = mpsc::channel::<Vec<Vec<u8>>>();
    let (outputs, results) = mpsc::channel();
    thread::Builder::new().name("snapshot-rows".to_owned()).spawn_scoped(scope, move || {
        for batch in inputs {
            let _ = outputs.send(batch.iter().map(|row| decode_any_row(row, format)).collect());
        }
    })?;
    Ok((batches, results))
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
        let state = State::new();
        let last = state.tables().last().expect("has tables").number();
        for number in 0..=u8::MAX {
            let error = decode_any_row(&[number], RowFormat::Current).map(drop).expect_err("the row has no contents");
            let is_declared = (1..=last).contains(&number) && number != RETIRED;
            assert_eq!(error == RowError::UnknownTable(number), !is_declared, "{error}");
        }
    }
}
