//! The page of one audit record, with its verified inclusion proof (docs/spec/audit.md §3).

use audit::note::NoteVerifier;
use audit::proof::verify_inclusion;
use audit::{Checkpoint, Hash, Head, LogName, leaf_hash};
use axum::response::Response;
use proto::audit::v1::{GetHeadsRequest, GetInclusionProofRequest, InclusionProof, Record};
use types::{Action, Reason, Refusal};

use crate::pages::context::Context;
use crate::pages::failure::Failure;
use crate::pages::layout::Page;
use crate::pages::navigation::AUDIT;
use crate::pages::view::{Cell, Part, Section, Tone, grouped};
use crate::public::not_found;

pub(crate) async fn show(context: Context) -> Response {
    let (Some(log), Ok(index)) = (LogName::parse(context.param("log")), context.param("id").parse::<u64>()) else {
        return not_found();
    };
    let title = format!("Record {log}/{index}");
    let (head, proof) = match fetch_proof(&context, log, index).await {
        Ok(found) => found,
        Err(failure) => return Page::failed(AUDIT, &title, &failure).render(&context),
    };
    let record = proof.record.unwrap_or_default();
    let details = Part::facts(record.detail.iter().map(|(name, value)| (name.as_str(), Cell::name(value))));
    let leaf = Part::Code(String::from_utf8_lossy(&record.leaf).into_owned());
    Page::detail(AUDIT, &title, "")
        .section(Section::new("Event", vec![event(&record)]).half())
        .section(Section::new("Inclusion proof", verify(&record.leaf, index, &head, &proof.hashes)).half())
        .sections((!record.detail.is_empty()).then(|| Section::new("Details", vec![details])))
        .section(Section::new("Merkle leaf", vec![leaf]).description("The exact text that the proof covers."))
        .render(&context)
}

async fn fetch_proof(context: &Context, log: LogName, index: u64) -> Result<(Head, InclusionProof), Failure> {
    // Catching up makes every node commit its head, so it is requested only for a record that is not covered yet.
    for catch_up in [false, true] {
        let heads = context.call(GetHeadsRequest { catch_up }).await?;
        let Some(note) = heads.checkpoints.get(&log.to_string()) else { continue };
        let head = open_checkpoint(note, &heads.public_key).filter(|head| head.log == log).ok_or_else(|| {
            Failure::invalid(Action::GetHead, "the log's checkpoint is invalid: run `chancery audit verify`")
        })?;
        if index < head.size {
            let request = GetInclusionProofRequest { log: log.to_string(), index, log_size: head.size };
            return Ok((head, context.call(request).await?));
        }
    }
    let refusal = Refusal::new(Reason::NotFound, format!("log `{log}` has no committed record {index}"));
    Err(Failure { action: Action::GetInclusionProof, refusal })
}

/// Verifies the signature of a checkpoint, and returns its head.
fn open_checkpoint(note: &str, public_key: &str) -> Option<Head> {
    let key = public_key.parse::<NoteVerifier>().ok()?;
    Checkpoint::parse(&key.open(note).ok()?).ok()?.head(key.cluster()?)
}

fn verify(leaf: &[u8], index: u64, head: &Head, hashes: &[Vec<u8>]) -> Vec<Part> {
    let path: Option<Vec<Hash>> = hashes.iter().map(|hash| hash.as_slice().try_into().ok().map(Hash)).collect();
    let verdict = if path.is_some_and(|path| verify_inclusion(leaf_hash(leaf), index, head, &path)) {
        let text = format!("The record is in the signed tree of the log's first {} records.", grouped(head.size));
        Part::notice(Tone::Good, "Verified", text)
    } else {
        let text = "The record does not match the signed tree. Run `chancery audit verify`.";
        Part::alert(Tone::Bad, "The proof is invalid", text.to_owned())
    };
    vec![
        verdict,
        Part::facts([
            ("Leaf hash", Cell::name(leaf_hash(leaf).to_base64())),
            ("Hashes in the path", Cell::number(hashes.len() as u64)),
            ("Signed root", Cell::name(head.root.to_base64())),
        ]),
        Part::Text("This node checked the proof. To check it on your own machine:".to_owned()),
        Part::Command(format!("chancery audit prove {}/{index}", head.log)),
    ]
}

fn event(record: &Record) -> Part {
    Part::facts([
        ("Outcome", super::outcome(record)),
        ("Time", Cell::time(record.time).note(record.time.map(|time| time.to_string()).unwrap_or_default())),
        ("Principal", Cell::name(&record.principal)),
        ("Action", Cell::name(&record.action)),
        ("Resource", Cell::name(&record.resource)),
        ("Source", Cell::name(&record.source)),
        ("Front end", Cell::name(&record.front_end)),
        ("Credential", Cell::name(&record.credential)),
        ("Request ID", Cell::name(&record.request_id)),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_matching_proof_is_shown_as_verified() {
        let first = leaf_hash(b"first");
        let second = leaf_hash(b"second");
        let head = Head { log: LogName::Cluster, size: 2, root: Hash::node(first, second) };
        let is_verified = |leaf: &[u8], index: u64, hashes: &[Vec<u8>]| {
            let parts = verify(leaf, index, &head, hashes);
            matches!(&parts[0], Part::Notice(notice) if notice.title == "Verified")
        };
        assert!(is_verified(b"second", 1, &[first.0.to_vec()]));
        assert!(!is_verified(b"forged", 1, &[first.0.to_vec()]));
        assert!(!is_verified(b"second", 0, &[first.0.to_vec()]));
        assert!(!is_verified(b"second", 1, &[first.0.to_vec(), vec![0]]));
    }
}
