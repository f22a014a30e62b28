//! Fuzz targets for offline audit verification: records, checkpoints, proofs and receipts.

use ::audit::archive::{ArchiveObject, LEAF_BYTES_MAX, object_name, parse_object_name};
use ::audit::manifest::Manifest;
use ::audit::note::{NoteSigner, NoteVerifier};
use ::audit::proof::{consistency_proof, inclusion_proof, verify_consistency, verify_inclusion};
use ::audit::receipt::Receipt;
use ::audit::tiles;
use ::audit::{Checkpoint, Event, Frontier, Hash, Head, LogName, Record, leaf_hash, verify_log};
use ::types::{Action, ClusterId, NodeId, Principal, Time};

use super::{text, text_seeds};
use crate::Target;

/// One audit record as a JSON line.
pub(super) const LEAF: Target = Target::new("audit-leaf", leaf, || {
    let event = |principal: &str| Event::allowed(Time(1_795_358_000_000), Principal::parse(principal).unwrap(), Action::ALL[0]);
    let record = |principal, log| event(principal).into_record(log, 7).to_leaf();
    let full_record = br#"{"v":1,"log":"node-1","index":0,"at_ms":1,"principal":"seal","action":"key.create","resource":"namespaces/a","outcome":"deny","reason":"PERMISSION_DENIED","request_id":"0192d3c4-5e6f-7a8b-9c0d-1e2f3a4b5c6d","source":"[::1]:1","front_end":"grpc","credential":"key:0123456789abcdef","detail":{"a":{"count":1},"b":{"text":"c"}}}"#;
    vec![record("operators/root", LogName::Cluster), record("spiffe://example.org/ns/a/b", LogName::Node(NodeId(1))), full_record.to_vec()]
})
.tokens(&[b"\"reason\":\"", b"\"source\":\"", b"\"credential\":\"", b"\"request_id\":\"", b"{\"count\":", b"{\"sha256\":\"", b"{\"hmac\":\"", b"{\"text\":\"", b"\"fail\"", b"\\u0061", b"null", b"issuers/a", b"IssuerService.SetIssuer"]);

/// The body of a signed tree head.
pub(super) const CHECKPOINT: Target = Target::new("audit-checkpoint", checkpoint, || {
    text_seeds(&[
        "chancery/000102030405060708090a0b0c0d0e0f/node-1\n88\n47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=\n",
    ])
})
.tokens(&[b"\n", b"chancery/", b"=", b"+"]);

/// A signed note, or the text form of its public key.
pub(super) const NOTE: Target = Target::new("audit-note", note, || {
    vec![note_signer().sign(MANIFEST_TEXT).into_bytes(), note_signer().verifier().to_string().into_bytes()]
})
.tokens(&[b"\n\n", b"\xe2\x80\x94 ", b"=", b"+"]);

/// The text of a manifest.
pub(super) const MANIFEST: Target = Target::new("audit-manifest", manifest, || text_seeds(&[MANIFEST_TEXT])).tokens(&[
    b"\nlog ",
    b"\ngap ",
    b"node-",
    b" lost",
    b" unknown_tail",
]);

/// The text of an erasure receipt.
pub(super) const RECEIPT: Target = Target::new("audit-receipt", receipt, || text_seeds(&[RECEIPT_TEXT])).tokens(&[
    b"\nnode ",
    b"\nbackup ",
    b"\nsubject-id ",
    b" removed",
    b" none",
    b" incomplete",
]);

const RECEIPT_TEXT: &str = "chancery erasure receipt v1\ncluster 000102030405060708090a0b0c0d0e0f\n\
                            subject namespaces/shop/subjects/101112131415161718191a1b1c1d1e1f\ncreated 1 4 1\n\
                            erased 1 9 2\nissued 4\nprotected yes\nnode 1 erased 3\nbackup-records complete\n\
                            backup 1 1 5 1\n";

/// An export's entry bundle or `start` file.
pub(super) const BUNDLE: Target = Target::new("audit-bundle", bundle, || {
    text_seeds(&["\0\x02ab\0\0", "4\n47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=\n"])
});

const MANIFEST_TEXT: &str = "chancery audit manifest v1\ncluster 000102030405060708090a0b0c0d0e0f\ntime 1\n\
                             log node-1 88 47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=\ngap node-1 0 40 pruned\n";

/// Inclusion and consistency proofs for a known log. Only the correct proofs may verify.
pub(super) const PROOF: Target = Target::new("audit-proof", proof, || {
    let inclusion_seed = |size: u8, index: u8| {
        let path = inclusion_proof(&leaves(size)[..], u64::from(index), u64::from(size)).unwrap();
        [vec![size, index, index], path.iter().flat_map(|hash| hash.0).collect()].concat()
    };
    let consistency_path = consistency_proof(&leaves(11)[..], 6, 11).unwrap();
    vec![
        inclusion_seed(1, 0),
        inclusion_seed(7, 3),
        inclusion_seed(12, 11),
        [vec![11, 6, 6], consistency_path.iter().flat_map(|hash| hash.0).collect()].concat(),
    ]
});

/// An object of the audit archive, or its name.
pub(super) const ARCHIVE: Target = Target::new("audit-archive", archive, || {
    let earlier = ::audit::Chunk { start: Frontier::new(), leaves: vec![b"{}".to_vec(); 3] };
    let chunk = ::audit::Chunk { start: earlier.end_frontier(), leaves: (LEAF.seeds)() };
    let checkpoint = chunk.end_frontier().head(LogName::Cluster).checkpoint(ClusterId([4; 16])).to_string();
    vec![ArchiveObject { checkpoint, chunk }.encode().unwrap(), object_name(3, 6).into_bytes()]
})
.spare_bytes(6 * LEAF_BYTES_MAX);

fn archive(input: &[u8]) {
    if let Some((start, end)) = text(input).and_then(parse_object_name) {
        assert_eq!(object_name(start, end).as_bytes(), input, "accepted a non-canonical object name");
    }
    let Ok(object) = ArchiveObject::decode(input) else { return };
    let encoded = object.encode().expect("a decoded object is within the limits");
    assert_eq!(ArchiveObject::decode(&encoded), Ok(object));
}

fn leaf(input: &[u8]) {
    if let Ok(record) = Record::from_leaf(input) {
        assert_eq!(record.to_leaf(), input, "accepted a non-canonical record encoding");
        let head = [(record.log, input)].map(|(log, leaf)| {
            let mut frontier = Frontier::new();
            frontier.push(leaf);
            frontier.head(log)
        });
        assert_eq!(verify_log(record.log, [input], &head).is_valid(), record.index == 0);
    }
    verify_log(LogName::Cluster, input.split(|byte| *byte == b'\n'), &[]);
}

fn note_signer() -> NoteSigner {
    NoteSigner::for_cluster(ClusterId([1; 16]), &::crypto::Secret::from_bytes([1; 32])).unwrap()
}

fn note(input: &[u8]) {
    let Some(text) = text(input) else { return };
    if let Ok(opened) = note_signer().verifier().open(text) {
        assert_eq!(opened, MANIFEST_TEXT, "opened a text that was never signed");
    }
    if let Ok(key) = text.parse::<NoteVerifier>() {
        assert_eq!(key.to_string(), text);
    }
}

fn manifest(input: &[u8]) {
    let Some(text) = text(input) else { return };
    let Ok(manifest) = Manifest::parse(text) else { return };
    assert_eq!(manifest.to_string(), text);
    assert!(Checkpoint::parse(text).is_err(), "a manifest is also a checkpoint");
}

fn receipt(input: &[u8]) {
    let Some(text) = text(input) else { return };
    let Ok(receipt) = Receipt::parse(text) else { return };
    assert_eq!(receipt.to_string(), text);
    assert!(Manifest::parse(text).is_err() && Checkpoint::parse(text).is_err(), "a receipt is also another note");
}

fn bundle(input: &[u8]) {
    if let Some(leaves) = tiles::decode_bundle(input) {
        assert_eq!(tiles::encode_bundle(&leaves).as_deref(), Some(input));
    }
    if let Some(start) = text(input).and_then(tiles::parse_start) {
        assert_eq!(tiles::format_start(&start).as_bytes(), input);
    }
}

fn checkpoint(input: &[u8]) {
    let Some(text) = text(input) else { return };
    let Ok(checkpoint) = Checkpoint::parse(text) else { return };
    assert_eq!(checkpoint.to_string(), text, "accepted a non-canonical checkpoint encoding");
    let cluster = ClusterId(std::array::from_fn(|index| index as u8));
    if let Some(head) = checkpoint.head(cluster) {
        assert_eq!(head.checkpoint(cluster), checkpoint);
    }
}

fn leaves(size: u8) -> Vec<Hash> {
    (0..size).map(|number| leaf_hash(&[number])).collect()
}

fn head(size: u8) -> Head {
    let mut frontier = Frontier::new();
    for leaf in leaves(size) {
        frontier.append(leaf);
    }
    frontier.head(LogName::Cluster)
}

/// Input layout: log size, leaf number and claimed index (one byte each), followed by the proof path.
fn proof(input: &[u8]) {
    let [size, leaf_number, claimed_index, path @ ..] = input else { return };
    let path: Vec<Hash> = path.chunks_exact(32).map(|hash| Hash(hash.try_into().unwrap())).collect();
    let size = size % 65;
    if size > 0 {
        let expected = inclusion_proof(&leaves(size)[..], u64::from(*claimed_index), u64::from(size));
        let is_accepted = verify_inclusion(leaf_hash(&[*leaf_number]), u64::from(*claimed_index), &head(size), &path);
        assert_eq!(
            is_accepted,
            leaf_number == claimed_index && expected.is_some_and(|expected| expected == path),
            "inclusion proof was wrongly accepted or rejected"
        );
    }
    let old = leaf_number % 65;
    let mut new = head(size);
    let expected = consistency_proof(&leaves(size)[..], u64::from(old), u64::from(size));
    let is_accepted = verify_consistency(&head(old), &new, &path);
    assert_eq!(
        is_accepted,
        old <= size && expected.is_some_and(|expected| expected == path),
        "consistency proof was wrongly accepted or rejected"
    );
    if is_accepted && old != size && old != 0 {
        new.root.0[0] ^= 1;
        assert!(!verify_consistency(&head(old), &new, &path));
    }
}
