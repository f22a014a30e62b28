//! Compares two states row by row. It reads their snapshots, so it sees every table and field without naming any.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::LazyLock;

use serde_json::{Value, json};
use state::State;

/// The name of each table by its number, from the lines `NUMBER NAME: …` of the schema.
static TABLES: LazyLock<BTreeMap<u8, &str>> = LazyLock::new(|| {
    let lines = include_str!("../../../../state/src/store/schema.rs").lines();
    let tables = lines.filter_map(|line| {
        let (number, name) = line.trim_start().split_once(':')?.0.split_once(' ')?;
        Some((number.parse().ok()?, name))
    });
    tables.chain([(2, "progress")]).collect()
});

/// The encoded rows of a state. Each starts with the number of its table.
#[derive(Clone)]
pub(super) struct Rows(BTreeSet<Vec<u8>>);

/// A row that differs. `old` or `new` is null if the row was added or removed. Bytes are in hexadecimal.
pub(super) struct Change {
    pub(super) table: &'static str,
    pub(super) key: Value,
    pub(super) old: Value,
    pub(super) new: Value,
}

impl Rows {
    pub(super) fn of(state: &State) -> Self {
        let mut snapshot = Vec::new();
        let mut append = |bytes: &[u8]| {
            snapshot.extend_from_slice(bytes);
            Ok(())
        };
        state::write_snapshot(state, &mut append).expect("writes the snapshot");
        // After eight magic bytes, each row has a length. A length of zero ends the rows.
        let mut rest = &snapshot[8..];
        let mut rows = BTreeSet::new();
        while let length @ 1.. = take_length(&mut rest, 4) {
            rows.insert(take(&mut rest, length).to_vec());
        }
        Self(rows)
    }

    /// Returns what differs in `later`.
    pub(super) fn changes(&self, later: &Self) -> Vec<Change> {
        let mut changes = BTreeMap::new();
        for row in self.0.symmetric_difference(&later.0) {
            let pair = decode(&mut &row[1..]);
            let table = TABLES[&row[0]];
            let key = pair[0].clone();
            let unchanged = Change { table, key, old: Value::Null, new: Value::Null };
            let change = changes.entry((table, pair[0].to_string())).or_insert(unchanged);
            let side = if self.0.contains(row) { &mut change.old } else { &mut change.new };
            *side = pair[1].clone();
        }
        changes.into_values().collect()
    }
}

impl Change {
    /// Returns whether the row existed before and after, and differs at most in `allowed` and in its revision.
    pub(super) fn is_only(&self, allowed: &[&str]) -> bool {
        self.old.is_object()
            && self.new.is_object()
            && self.fields().all(|name| name == "revision" || allowed.contains(&name))
    }

    fn fields(&self) -> impl Iterator<Item = &str> {
        let rows = [&self.old, &self.new].into_iter().filter_map(Value::as_object);
        let names: BTreeSet<&str> = rows.flat_map(|row| row.keys().map(String::as_str)).collect();
        names.into_iter().filter(|name| self.old[*name] != self.new[*name])
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.key)?;
        match (&self.old, &self.new) {
            (Value::Null, new) => write!(f, " was added: {new}"),
            (_, Value::Null) => write!(f, " was removed"),
            (old @ Value::Object(_), new) => {
                self.fields().try_for_each(|name| write!(f, ", {name}: {} -> {}", old[name], new[name]))
            }
            (old, new) => write!(f, ": {old} -> {new}"),
        }
    }
}

/// Decodes one MessagePack value. The state's own decoder needs the type of the value.
fn decode(input: &mut &[u8]) -> Value {
    let marker = take(input, 1)[0];
    // Within a family of markers, each has twice as many bytes for its length or value as the one before.
    let width = |first: u8, bytes: usize| bytes << (marker - first);
    let length = match marker {
        0x80..=0x9f => usize::from(marker & 0x0f),
        0xa0..=0xbf => usize::from(marker & 0x1f),
        0xc4..=0xc6 => take_length(input, width(0xc4, 1)),
        0xd9..=0xdb => take_length(input, width(0xd9, 1)),
        0xdc | 0xdd => take_length(input, width(0xdc, 2)),
        0xde | 0xdf => take_length(input, width(0xde, 2)),
        _ => 0,
    };
    match marker {
        0x00..=0x7f => json!(marker),
        0xc0 => Value::Null,
        0xc2 | 0xc3 => json!(marker == 0xc3),
        0xcc..=0xcf => json!(take_number(input, width(0xcc, 1))),
        0xc4..=0xc6 => json!(hex::encode(take(input, length))),
        0xa0..=0xbf | 0xd9..=0xdb => json!(String::from_utf8_lossy(take(input, length))),
        0x90..=0x9f | 0xdc | 0xdd => (0..length).map(|_| decode(input)).collect(),
        0x80..=0x8f | 0xde | 0xdf => {
            let members = (0..length).map(|_| {
                let key = decode(input);
                (key.as_str().map_or_else(|| key.to_string(), str::to_owned), decode(input))
            });
            Value::Object(members.collect())
        }
        // Negative and floating-point numbers only have to be comparable.
        0xe0..=0xff => json!(hex::encode([marker])),
        0xd0..=0xd3 => json!(hex::encode(take(input, width(0xd0, 1)))),
        0xca | 0xcb => json!(hex::encode(take(input, width(0xca, 4)))),
        _ => unreachable!("the state stores no extension types"),
    }
}

fn take<'a>(input: &mut &'a [u8], length: usize) -> &'a [u8] {
    let (taken, rest) = input.split_at(length);
    *input = rest;
    taken
}

fn take_number(input: &mut &[u8], width: usize) -> u64 {
    take(input, width).iter().fold(0, |number, byte| (number << 8) | u64::from(*byte))
}

fn take_length(input: &mut &[u8], width: usize) -> usize {
    usize::try_from(take_number(input, width)).expect("fits")
}
