//! Encoding of entry payloads and memberships (docs/spec/raft-files.md).
//!
//! The same encoding is used in the log (encrypted) and on the peer port (inside TLS). Log positions and votes are
//! encoded elsewhere, because their disk and wire formats differ.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use openraft::EntryPayload as Kind;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::member::Member;
use crate::type_config::{EntryPayload, Membership, Payload, StoredMembership, log_id, log_id_parts};

/// First byte of an encoded payload, identifying version 1 of each kind. Existing values must never change.
const BLANK: u8 = 1;
const NORMAL: u8 = 2;
const MEMBERSHIP: u8 = 3;

/// Serialized form of a membership. It is encoded with postcard after a kind or version byte.
#[derive(Serialize, Deserialize)]
struct StoredMembers {
    configs: Vec<BTreeSet<u64>>,
    nodes: BTreeMap<u64, Member>,
}

/// Serialized form of a membership in a snapshot, with the term and index of the entry that created it.
#[derive(Serialize, Deserialize)]
struct MembersWithLogId {
    position: Option<(u64, u64)>,
    members: StoredMembers,
}

pub(crate) fn encode_payload(payload: &EntryPayload) -> io::Result<Vec<u8>> {
    Ok(match payload {
        Kind::Blank => vec![BLANK],
        Kind::Normal(Payload(bytes)) => {
            let mut out = Vec::with_capacity(1 + bytes.len());
            out.push(NORMAL);
            out.extend_from_slice(bytes);
            out
        }
        Kind::Membership(membership) => {
            postcard::to_extend(&StoredMembers::from(membership), vec![MEMBERSHIP]).map_err(io::Error::other)?
        }
    })
}

pub(crate) fn decode_payload(bytes: &[u8]) -> io::Result<EntryPayload> {
    let (kind, rest) = bytes.split_first().ok_or_else(|| encoding_error("empty payload"))?;
    match *kind {
        BLANK if rest.is_empty() => Ok(Kind::Blank),
        NORMAL => Ok(Kind::Normal(Payload(rest.to_vec()))),
        MEMBERSHIP => {
            let stored: StoredMembers = decode_canonical(rest)?;
            Ok(Kind::Membership(stored.into_membership()?))
        }
        other => Err(encoding_error(format!("unknown payload kind {other}"))),
    }
}

pub(crate) fn encode_membership(stored: &StoredMembership) -> io::Result<Vec<u8>> {
    let with_log_id = MembersWithLogId {
        position: stored.log_id().as_ref().map(log_id_parts),
        members: StoredMembers::from(stored.membership()),
    };
    postcard::to_stdvec(&with_log_id).map_err(io::Error::other)
}

pub(crate) fn decode_membership(bytes: &[u8]) -> io::Result<StoredMembership> {
    let with_log_id: MembersWithLogId = decode_canonical(bytes)?;
    let position = with_log_id.position.map(|(term, index)| log_id(term, index));
    Ok(StoredMembership::new(position, with_log_id.members.into_membership()?))
}

/// Decodes a value and rejects non-canonical encodings. Postcard alone ignores trailing bytes and accepts several
/// encodings of the same integer or set.
fn decode_canonical<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    let value: T = postcard::from_bytes(bytes).map_err(encoding_error)?;
    let reencoded = postcard::to_stdvec(&value).map_err(io::Error::other)?;
    if reencoded == bytes { Ok(value) } else { Err(encoding_error("non-canonical membership")) }
}

impl From<&Membership> for StoredMembers {
    fn from(membership: &Membership) -> Self {
        Self {
            configs: membership.get_joint_config().clone(),
            nodes: membership.nodes().map(|(id, member)| (*id, member.clone())).collect(),
        }
    }
}

impl StoredMembers {
    fn into_membership(self) -> io::Result<Membership> {
        Membership::new(self.configs, self.nodes).map_err(|error| encoding_error(format!("bad membership: {error}")))
    }
}

fn encoding_error(detail: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("invalid encoding: {detail}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::SpkiHash;

    fn membership() -> Membership {
        let member = Member { address: "127.0.0.1:7444".to_owned(), spki: SpkiHash([9; 32]) };
        Membership::new(vec![BTreeSet::from([1])], BTreeMap::from([(1, member.clone()), (2, member)])).unwrap()
    }

    #[test]
    fn payloads_round_trip_with_stable_tags() {
        for (payload, first) in [
            (Kind::Blank, 1),
            (Kind::Normal(Payload(b"order".to_vec())), 2),
            (Kind::Normal(Payload(Vec::new())), 2),
            (Kind::Membership(membership()), 3),
        ] {
            let bytes = encode_payload(&payload).unwrap();
            assert_eq!(bytes.first(), Some(&first));
            assert_eq!(decode_payload(&bytes).unwrap(), payload);
        }
    }

    #[test]
    fn memberships_round_trip_with_log_id() {
        for position in [None, Some(log_id(3, 17))] {
            let stored = StoredMembership::new(position, membership());
            assert_eq!(decode_membership(&encode_membership(&stored).unwrap()).unwrap(), stored);
        }
    }

    #[test]
    fn invalid_encodings_are_rejected() {
        for bad in [&b""[..], b"\x00", b"\x01x", b"\x04", b"\x03\xff\xff"] {
            assert!(decode_payload(bad).is_err(), "{bad:?}");
        }
        let good = encode_payload(&Kind::Membership(membership())).unwrap();
        // Both must be rejected: a trailing byte, and a configuration count encoded in two bytes instead of one.
        assert!(decode_payload(&[&good[..], &[0]].concat()).is_err());
        assert!(decode_payload(&[&[MEMBERSHIP, 0x81, 0x00], &good[2..]].concat()).is_err());
        let with_log_id = encode_membership(&StoredMembership::new(None, membership())).unwrap();
        assert!(decode_membership(&[&with_log_id[..], &[0]].concat()).is_err());
    }
}
