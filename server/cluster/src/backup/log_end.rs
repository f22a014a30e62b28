//! Compares a node's state with the newest object of the backup log (docs/spec/continuous-backup.md §5).

use state::{State, StoredSegment};
use types::Generation;

use super::segment::Segment;

/// The highest sequence number after which the log continues. No cluster reaches it in a thousand years.
const SEQUENCE_MAX: u64 = 1 << 40;

/// Where the log in the destination ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LogEnd {
    /// At the state's head. Also if both the state and the destination have no segment.
    AtHead,
    /// At the state's pending cut.
    AtCut(StoredSegment),
    /// Before the state's head: the destination is new, or has lost objects.
    HeadMissing,
    /// At the object with this sequence number, which belongs to an earlier generation or cluster key, or marks this
    /// generation.
    Occupied(u64),
}

/// Why the node must not continue the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Contradiction {
    /// A later generation exists.
    Superseded(Generation),
    /// The cluster has written a segment that the state does not know.
    RolledBack,
    /// The object is forged or foreign, for this reason.
    Invalid(String),
}

impl LogEnd {
    /// Classifies the log by the result of `LogStore::read_end`. An invalid newest object does not hide a contradiction
    /// in the others: a later generation may have replaced the cluster key since it wrote its marker.
    pub(crate) fn find(state: &State, objects: &[(u64, Vec<u8>)]) -> Result<Self, Contradiction> {
        let mut results = objects.iter().rev().map(|(sequence, bytes)| Self::classify(state, Some((*sequence, bytes))));
        match results.next().unwrap_or_else(|| Self::classify(state, None)) {
            Err(invalid @ Contradiction::Invalid(_)) => {
                let mut contradictions = results.filter_map(Result::err);
                Err(contradictions.find(|other| !matches!(other, Contradiction::Invalid(_))).unwrap_or(invalid))
            }
            result => result,
        }
    }

    fn classify(state: &State, object: Option<(u64, &[u8])>) -> Result<Self, Contradiction> {
        let protection = state.protection();
        let Some(((sequence, bytes), cluster)) = object.zip(state.cluster()) else {
            return Ok(if protection.head.is_some() { Self::HeadMissing } else { Self::AtHead });
        };
        let segment = Segment::parse(bytes, cluster.id, sequence);
        let current = segment.as_ref().ok().filter(|segment| segment.header.cluster_spki == cluster.spki);
        if let Some(later) =
            current.map(|segment| segment.header.generation).filter(|later| *later > cluster.generation)
        {
            return Err(Contradiction::Superseded(later));
        }
        if let Some(head) = protection.head.filter(|head| sequence <= head.sequence) {
            let is_head = crypto::hash::sha256(bytes) == head.segment.sha256;
            return Ok(if is_head { Self::AtHead } else { Self::HeadMissing });
        }
        match (current, &segment) {
            (Some(segment), _)
                if segment.header.generation == cluster.generation && segment.header.entries.is_some() =>
            {
                let stored = protection.cut.and_then(|cut| segment.stored_for(cut.id));
                stored.map(Self::AtCut).ok_or(Contradiction::RolledBack)
            }
            _ if sequence > SEQUENCE_MAX => Err(Contradiction::Invalid("its number is too high".to_owned())),
            (Some(_), _) => Ok(Self::Occupied(sequence)),
            // An attacker may have the replaced key, so it counts only where the cluster itself could have used it.
            (None, Ok(segment))
                if state.is_previous_cluster_key(segment.signer)
                    && (protection.head.is_none() || protection.cut.is_some_and(|cut| sequence <= cut.sequence)) =>
            {
                Ok(Self::Occupied(sequence))
            }
            (None, Ok(_)) => Err(Contradiction::Invalid("the cluster key did not sign it".to_owned())),
            (None, Err(error)) => Err(Contradiction::Invalid(error.to_string())),
        }
    }
}
