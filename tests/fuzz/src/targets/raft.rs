//! Fuzz targets for Raft data that a node reads from its disk and from other nodes.

use std::path::PathBuf;
use std::sync::OnceLock;

use ::proto::raft::v1 as wire;
use ::raft::fuzzing as entry;
use prost::Message;

use crate::Target;

/// Raft log entry payloads and memberships, as encoded in the log and on the wire.
pub(super) const PAYLOAD: Target = Target::new("raft-payload", payload, || {
    let stored_membership = entry::sample_membership();
    // The third seed is a membership payload. A payload has no log ID, so skip the stored membership's first three
    // bytes (a presence marker and two numbers).
    vec![b"\x01".to_vec(), b"\x02order".to_vec(), [b"\x03", &stored_membership[3..]].concat(), stored_membership]
});

/// Raft messages received on the peer port.
pub(super) const MESSAGE: Target = Target::new("raft-message", message, || {
    let ballot = || Some(wire::Ballot { term: 3, node: 1, committed: true });
    let log_id = || Some(wire::LogId { term: 3, index: 17 });
    let entries = vec![wire::Entry { log_id: log_id(), payload: b"\x02order".to_vec() }];
    let append = wire::AppendRequest { ballot: ballot(), prev_log_id: log_id(), entries, leader_commit: log_id() };
    let offer = wire::OfferSnapshotRequest {
        ballot: ballot(),
        last_log_id: log_id(),
        membership: entry::sample_membership(),
        disk_bytes: 9,
    };
    let vote = wire::VoteRequest { ballot: ballot(), last_log_id: log_id(), leadership_transfer: true };
    let with_variant = |number: u8, bytes: Vec<u8>| [vec![number], bytes].concat();
    (0..7)
        .map(|number| with_variant(number, vote.encode_to_vec()))
        .chain([with_variant(0, append.encode_to_vec()), with_variant(4, offer.encode_to_vec())])
        .collect()
});

/// The on-disk snapshot, log records and durable watermark (the vote and last synced log position). They are
/// unencrypted here so that the fuzzer can mutate all of their contents.
pub(super) const FILES: Target = Target::new("raft-files", files, || {
    let path = scratch_file("seed");
    entry::write_snapshot(&path, &entry::sample_membership(), b"a state");
    let snapshot = std::fs::read(&path).unwrap();
    entry::write_watermark_file(&path);
    let watermark = std::fs::read(&path).unwrap();
    let records = [&[0; 16][..], &[0; 17], &[0, 0, 0, 3], b"xyz"].concat();
    [(0, snapshot), (1, watermark), (2, records)].map(|(variant, bytes)| [vec![variant], bytes].concat()).into()
})
.bytes_max(9_000)
.spare_bytes(24 << 20);

fn scratch_file(name: &str) -> PathBuf {
    static DIR: OnceLock<PathBuf> = OnceLock::new();
    DIR.get_or_init(super::scratch_dir).join(name)
}

fn payload(input: &[u8]) {
    for round_trip in [entry::payload as fn(&[u8]) -> Option<Vec<u8>>, entry::membership] {
        if let Some(encoded) = round_trip(input) {
            assert_eq!(encoded, input, "accepted a non-canonical payload or membership encoding");
        }
    }
}

fn message(input: &[u8]) {
    fn check<M: Message + Default + PartialEq + std::fmt::Debug + Clone>(
        bytes: &[u8],
        round_trip: impl Fn(M) -> Option<M>,
    ) {
        if let Some(decoded) = M::decode(bytes).ok().and_then(&round_trip) {
            assert_eq!(round_trip(decoded.clone()), Some(decoded));
        }
    }
    let Some((variant, bytes)) = input.split_first() else { return };
    match variant % 7 {
        0 => check(bytes, entry::append),
        1 => check(bytes, entry::append_response),
        2 => check(bytes, entry::vote),
        3 => check(bytes, entry::vote_reply),
        4 => check(bytes, entry::snapshot_offer),
        5 => check(bytes, entry::transfer),
        _ => check(bytes, entry::transfer_reply),
    }
}

fn files(input: &[u8]) {
    let Some((variant, bytes)) = input.split_first() else { return };
    if variant % 3 == 2 {
        assert!(bytes.starts_with(&entry::records(bytes)), "accepted a non-canonical log record encoding");
        return;
    }
    let path = scratch_file("input");
    std::fs::write(&path, bytes).unwrap();
    if variant % 3 == 1 {
        let _ = entry::watermark_file(&path);
    } else if let Some(state) = entry::snapshot(&path) {
        assert!(state.len() <= bytes.len());
    }
}
