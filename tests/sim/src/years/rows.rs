//! Reads the state as the rows of its snapshot (`docs/spec/state.md` §7). Checks of these rows cover every table and
//! field, including those that are added later.

use state::{State, read_snapshot, write_snapshot};
use types::limits::{AUTHORITY_LIFETIME, ENROLLMENT_TTL_MAX, LOGIN_ROLE_TTL_MAX, SVID_TTL_MAX, WAITING_PERIOD_DEFAULT};
use types::{Millis, Time};

use super::CheckResult;

pub(super) const KEYS: u8 = 11;
pub(super) const AUTHORITIES: u8 = 14;
const OPERATORS: u8 = 4;
const AGENTS: u8 = 6;
const KEY_VERSIONS: u8 = 12;
const SVID_REVOCATIONS: u8 = 36;
const ACCESS_TOKENS: u8 = 45;

/// The only fields that may hold a future time, and how far in the future it may be.
const DEADLINES: [(u8, &str, Millis); 8] = [
    (OPERATORS, "expires", ENROLLMENT_TTL_MAX),
    (AGENTS, "expires", ENROLLMENT_TTL_MAX),
    // A reset keeps a deadline that is up to five minutes too far away, because clock skew can explain that much.
    (KEYS, "next_due", Millis::from_secs((24 * 60 + 5) * 60)),
    (KEYS, "due", WAITING_PERIOD_DEFAULT),
    (AUTHORITIES, "not_after", AUTHORITY_LIFETIME),
    (SVID_REVOCATIONS, "expires", SVID_TTL_MAX),
    (ACCESS_TOKENS, "expires", LOGIN_ROLE_TTL_MAX),
    (ACCESS_TOKENS, "max_expires", LOGIN_ROLE_TTL_MAX),
];

/// The start of every time before the year 10000 in MessagePack: the marker of a 64-bit integer, and two zero bytes.
const TIME_PREFIX: [u8; 3] = [0xcf, 0, 0];
const MAGIC_BYTES: usize = 8;

/// The encoded rows of a state. Each starts with its table number.
pub(super) struct Rows {
    magic: Vec<u8>,
    rows: Vec<Vec<u8>>,
}

impl Rows {
    pub(super) fn of(state: &State) -> Result<Self, String> {
        let mut bytes = Vec::new();
        let result = write_snapshot(state, &mut |chunk| {
            bytes.extend_from_slice(chunk);
            Ok(())
        });
        result.map_err(|error| error.to_string())?;
        let (magic, mut rest) = bytes.split_at(MAGIC_BYTES);
        let mut rows = Vec::new();
        while let Some((length, after)) = rest.split_first_chunk::<4>().filter(|(length, _)| **length != [0; 4]) {
            let (row, after) = after.split_at(u32::from_be_bytes(*length) as usize);
            rows.push(row.to_vec());
            rest = after;
        }
        Ok(Self { magic: magic.to_vec(), rows })
    }

    /// Checks that no event is dated after `now`, and that no deadline is further away than its kind allows.
    pub(super) fn check_nothing_in_future(&self, now: Time) -> CheckResult {
        for (table, row) in self.rows.iter().filter_map(|row| row.split_first()) {
            for start in std::iter::successors(Some(0), |start| Some(start + token_length(row.get(*start..)?)?)) {
                let (name, value) = row.split_at(start);
                let Some([_, number @ ..]) = value.first_chunk::<9>().filter(|_| value.starts_with(&TIME_PREFIX))
                else {
                    continue;
                };
                let time = Time(u64::from_be_bytes(*number));
                if time <= now {
                    continue;
                }
                // A field's name precedes its value, and starts with a marker byte that is not ASCII.
                let field = String::from_utf8_lossy(name.rsplit(|byte| !byte.is_ascii()).next().unwrap_or_default());
                let is_deadline = DEADLINES.iter().any(|(deadline_table, deadline_field, ahead_max)| {
                    deadline_table == table && field == *deadline_field && time <= now.after(*ahead_max)
                });
                ensure!(is_deadline, "`{field}` in table {table} is dated in the future, at {time}");
            }
        }
        Ok(())
    }

    /// Returns the size of all rows except key versions, which grow with each rotation and are never deleted.
    pub(super) fn bytes_without_key_versions(&self) -> usize {
        self.rows.iter().filter(|row| row.first() != Some(&KEY_VERSIONS)).map(Vec::len).sum()
    }

    /// Returns the state that has these rows, except that one table has the rows of `other`.
    pub(super) fn into_state_with(mut self, table: u8, other: Self) -> Result<State, String> {
        self.rows.retain(|row| row.first() != Some(&table));
        self.rows.extend(other.rows.into_iter().filter(|row| row.first() == Some(&table)));
        self.rows.sort_by_key(|row| row.first().copied());
        let mut bytes = self.magic;
        let mut sum = [0_u8; 32];
        for row in &self.rows {
            bytes.extend(u32::try_from(row.len()).unwrap_or(u32::MAX).to_be_bytes());
            bytes.extend(row);
            let mut carry = 0;
            for (digit, added) in sum.iter_mut().zip(crypto::hash::sha256(row)) {
                [*digit, carry] = (u16::from(*digit) + u16::from(added) + u16::from(carry)).to_le_bytes();
            }
        }
        bytes.extend([0; 4]);
        bytes.extend((self.rows.len() as u64).to_be_bytes());
        bytes.extend(sum);
        read_snapshot(&mut bytes.as_slice()).map_err(|error| error.to_string())
    }
}

/// Returns the length of the first MessagePack scalar, or header of an array or map, or `None` if `bytes` is empty.
fn token_length(bytes: &[u8]) -> Option<usize> {
    Some(match *bytes {
        [] => return None,
        // Strings and byte strings, whose contents can look like a time. None reaches 64 KiB in this scenario.
        [marker @ 0xa0..=0xbf, ..] => 1 + usize::from(marker & 0x1f),
        [0xc4 | 0xd9, length, ..] => 2 + usize::from(length),
        [0xc5 | 0xda, high, low, ..] => 3 + usize::from(u16::from_be_bytes([high, low])),
        // Numbers and headers with 8, 16, 32 and 64 bits.
        [0xcc | 0xd0, ..] => 2,
        [0xcd | 0xd1 | 0xdc | 0xde, ..] => 3,
        [0xca | 0xce | 0xd2 | 0xdd | 0xdf, ..] => 5,
        [0xcb | 0xcf | 0xd3, ..] => 9,
        _ => 1,
    })
}
