//! `chancery audit prove`: that a record is in its log, for whoever has to be shown.

use std::time::Instant;

use audit::proof::verify_inclusion;
use audit::{Hash, Head as AuditHead, LogName, leaf_hash};
use chancery_client::Client;
use chancery_client::proto::audit::v1::{GetHeadsRequest, GetHeadsResponse, GetInclusionProofRequest, InclusionProof};
use serde::Serialize;
use types::Reason;

use super::{CATCH_UP_PAUSE, RecordView, head};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::nodes::{MISSING_HINT, Nodes};
use crate::output::Show;

/// A record, as `tail` and `search` print it: `#431` of the cluster's log, `#node-1/431` of a node's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Place {
    log: LogName,
    index: u64,
}

impl Place {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let plain = text.strip_prefix('#').unwrap_or(text);
        let (log, index) = plain.split_once('/').unwrap_or(("cluster", plain));
        match (LogName::parse(log), index.parse()) {
            (Some(log), Ok(index)) => Ok(Self { log, index }),
            _ => Err("not a record: use 431, or node-1/431, as `audit search` prints them".to_owned()),
        }
    }
}

#[derive(Serialize)]
struct ProofView {
    record: RecordView,
    /// What was hashed, one line of JSON.
    leaf: String,
    /// Three lines: log, size, root.
    checkpoint: String,
    /// From the sibling of the leaf up, base64.
    hashes: Vec<String>,
    #[serde(skip)]
    proven: String,
}

impl Show for ProofView {
    fn text(&self) -> String {
        format!("{}\n{}", self.record.text(), self.proven)
    }
}

/// Has the record proven for the newest head that Raft has anchored, by whoever holds its log, and checks that proof here.
pub(super) async fn run(place: Place, client: &Client, context: &Context) -> Result<(), Failure> {
    let members: Vec<_> = Nodes::connect(client, context).await.reached.into_iter().map(|node| node.client).collect();
    let started = Instant::now();
    let (anchored, said) = loop {
        let mut said = Vec::new();
        for member in &members {
            said.extend(member.audit().heads(GetHeadsRequest {}).await.ok().map(|heads| (member, heads)));
        }
        match newest(place, &said) {
            Some(anchored) => break (anchored, said),
            // A record is anchored within a second or so.
            None if started.elapsed() < context.timeout() => tokio::time::sleep(CATCH_UP_PAUSE).await,
            None => return Err(missing(place)),
        }
    };
    let request = GetInclusionProofRequest { log: place.log.to_string(), index: place.index, log_size: anchored.size };
    for (member, heads) in &said {
        if !heads.held.iter().filter_map(head).any(|held| held.log == place.log) {
            continue;
        }
        match member.audit().prove(request.clone()).await {
            Ok(proof) => return context.print(&checked(place, anchored, proof, client)?),
            // It is a moment behind.
            Err(error) if error.reason() == Some(Reason::NotFound) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let message = format!("no node that answers holds the log `{}`", place.log);
    Err(Failure::new(Exit::Unavailable, message).hint(MISSING_HINT))
}

/// The newest anchored head that holds the record.
fn newest(place: Place, said: &[(&Client, GetHeadsResponse)]) -> Option<AuditHead> {
    let anchored = said.iter().flat_map(|(_, heads)| &heads.anchored).filter_map(head);
    anchored.filter(|head| head.log == place.log && head.size > place.index).max_by_key(|head| head.size)
}

fn missing(place: Place) -> Failure {
    let message = format!("`{}` has no record {} that Raft has anchored", place.log, place.index);
    Failure::new(Exit::NotFound, message).hint("chancery audit search")
}

fn checked(place: Place, anchored: AuditHead, proof: InclusionProof, client: &Client) -> Result<ProofView, Failure> {
    let hashes = proof.hashes.iter().map(|hash| <[u8; 32]>::try_from(hash.as_slice()).map(Hash));
    let hashes = hashes.collect::<Result<Vec<_>, _>>().unwrap_or_default();
    let record = proof.record.unwrap_or_default();
    if !verify_inclusion(leaf_hash(&record.leaf), place.index, &anchored, &hashes) {
        let message = format!("the node that holds `{}` cannot prove record {}", place.log, place.index);
        return Err(Failure::new(Exit::Unverified, message).hint("chancery audit verify"));
    }
    let proven = format!(
        "is record {} of the first {} of `{}`, whose root Raft has anchored: {}",
        place.index,
        anchored.size,
        place.log,
        anchored.root.to_base64()
    );
    Ok(ProofView {
        leaf: String::from_utf8_lossy(&record.leaf).into_owned(),
        checkpoint: anchored.checkpoint(client.trust().statement().cluster_id).to_string(),
        hashes: hashes.iter().map(|hash| hash.to_base64()).collect(),
        record: RecordView::from(record),
        proven,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_named_as_it_is_printed() {
        let parse = |text| Place::parse(text).map(|place| (place.log.to_string(), place.index)).ok();
        assert_eq!(parse("#431"), Some(("cluster".to_owned(), 431)));
        assert_eq!(parse("#node-2/0"), Some(("node-2".to_owned(), 0)));
        assert_eq!(parse("node-2/7"), Some(("node-2".to_owned(), 7)));
        for wrong in ["", "#", "node-2", "node-x/1", "node-2/-1", "a/b/1"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
