//! Compares a node's state with the newest object of the backup log (docs/spec/continuous-backup.md §5).

use std::cmp::Ordering;

use state::rows::Cluster;
use state::{State, StoredSegment};
use types::Generation;

use super::segment::{Header, Segment};

/// The highest sequence number after which the log continues. No cluster reaches it in a thousand years.
const SEQUENCE_MAX: u64 = 1 << 40;

/// Where the log in the destination ends, if the node may continue it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LogEnd {
    /// At the state's head. Also if both the state and the destination have no segment.
    AtHead,
    /// At the state's pending cut.
    AtCut(StoredSegment),
    /// Before the state's head: the destination is new, or has lost objects.
    HeadMissing,
    /// At an object that the next segment must skip: a cut that a replaced key signed, or an abandoned marker.
    Occupied(LogObject),
}

/// An object in the destination.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LogObject {
    pub(crate) sequence: u64,
    pub(crate) sha256: [u8; 32],
}

/// Why the node must not continue the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Contradiction {
    /// A restore or a recovery has written this marker after the node's last segment, and has not been started.
    Claimed(LogObject),
    /// A later generation has taken over a log with everything that the node has acknowledged.
    Superseded(Generation),
    /// The node's generation has written nothing, and the cluster that it was to replace has continued the log.
    TakenBack,
    /// A leader that the node followed went on without it, so the node's disk was rolled back or cloned.
    RolledBack,
    /// Another process has continued the node's history: the cluster before a rollback, or a clone of its disks.
    Continued,
    /// The log has another history, which lacks something that the node has.
    Forked(Generation),
    /// The object is forged or foreign, for this reason.
    Invalid(String),
}

impl LogEnd {
    /// Classifies the log by the result of `LogStore::read_end`. An invalid newest object does not hide that the node is
    /// out of date: a later generation may have replaced the cluster key since it wrote its marker.
    pub(crate) fn find(state: &State, objects: &[(u64, Vec<u8>)]) -> Result<Self, Contradiction> {
        let head = state.protection().head;
        let Some((((sequence, bytes), earlier), cluster)) = objects.split_last().zip(state.cluster()) else {
            return Ok(if head.is_some() { Self::HeadMissing } else { Self::AtHead });
        };
        let newest = LogObject { sequence: *sequence, sha256: crypto::hash::sha256(bytes) };
        if head.is_some_and(|head| head.segment.sha256 == newest.sha256 && head.sequence == newest.sequence) {
            return Ok(Self::AtHead);
        }
        let earlier: Vec<Header> = earlier
            .iter()
            .filter_map(|(sequence, bytes)| Some(Segment::parse(bytes, cluster.id, *sequence).ok()?.header))
            .filter(|header| header.cluster_spki == cluster.spki)
            .collect();
        let was_claimed = earlier.iter().any(|header| is_claim(state, cluster, header));
        let reason = match Segment::parse(bytes, cluster.id, newest.sequence) {
            Ok(_) if newest.sequence > SEQUENCE_MAX => "its number is too high".to_owned(),
            Ok(segment) if segment.header.cluster_spki == cluster.spki => {
                return Self::classify(state, cluster, &segment, newest, was_claimed);
            }
            // An attacker may have the replaced key, so it counts only where the cluster itself could have used it.
            Ok(segment)
                if state.is_previous_cluster_key(segment.signer) && is_ancestor(state, cluster, &segment.header) =>
            {
                return Ok(if is_after_head(state, newest) { Self::Occupied(newest) } else { Self::HeadMissing });
            }
            Ok(_) => "another cluster key signed it".to_owned(),
            Err(_) if !is_after_head(state, newest) => return Ok(Self::HeadMissing),
            Err(error) => error.to_string(),
        };
        let foreign = earlier.iter().find(|header| !is_ancestor(state, cluster, header));
        Err(foreign.map_or(Contradiction::Invalid(reason), |header| compare(state, cluster, header, was_claimed)))
    }

    /// Classifies a newest object that the cluster key signed, and that is not the head.
    fn classify(
        state: &State,
        cluster: &Cluster,
        segment: &Segment<'_>,
        object: LogObject,
        was_claimed: bool,
    ) -> Result<Self, Contradiction> {
        let header = &segment.header;
        if let Some(stored) = state.protection().cut.and_then(|cut| segment.stored_for(cut.id)) {
            return Ok(Self::AtCut(stored));
        }
        if is_ancestor(state, cluster, header) {
            // After the head, only a copy of this process's memory could have made another cut under the same name.
            return if is_after_head(state, object) { Err(Contradiction::RolledBack) } else { Ok(Self::HeadMissing) };
        }
        if is_claim(state, cluster, header) {
            return Err(Contradiction::Claimed(object));
        }
        Err(compare(state, cluster, header, was_claimed))
    }
}

fn is_after_head(state: &State, object: LogObject) -> bool {
    state.protection().head.is_none_or(|head| object.sequence > head.sequence)
}

/// Whether the state descends from the object, in the same generation. Only a restore or a recovery continues the log of
/// another generation, because the original of a copy may merely be stopped.
fn is_ancestor(state: &State, cluster: &Cluster, header: &Header) -> bool {
    header.generation == cluster.generation && header.position().is_some_and(|position| state.descends_from(position))
}

/// Whether the object is the marker of a later generation, and follows the state's last segment.
fn is_claim(state: &State, cluster: &Cluster, header: &Header) -> bool {
    let follows_own_log = header
        .follows
        .zip(state.protection().head)
        .is_some_and(|(previous, head)| previous.sequence >= head.sequence && state.descends_from(previous));
    follows_own_log && header.generation > cluster.generation
}

/// Compares the state with the history of an object that the node may not continue. `was_claimed` says whether a marker
/// follows the state's last segment.
fn compare(state: &State, cluster: &Cluster, header: &Header, was_claimed: bool) -> Contradiction {
    let protection = state.protection();
    let own = state.log_history().ancestry;
    let other = &header.ancestry;
    let is_contained = state.is_contained_in(other);
    // A restore to an earlier time does not contain the state, but it has kept the log that does.
    let is_replaced = was_claimed && protection.acknowledged_after_head().is_none();
    // The disk may be older than every writer that the object lists, or than the first segment with an ancestry.
    let is_comparable =
        protection.head.is_some_and(|head| own.contains(head.position()) && other.reaches_back_to(head.index));
    let is_longer = protection.head.is_none_or(|head| header.sequence > head.sequence);
    match header.generation.cmp(&cluster.generation) {
        Ordering::Greater if is_contained || is_replaced => Contradiction::Superseded(header.generation),
        Ordering::Greater if !is_comparable => Contradiction::Continued,
        Ordering::Equal if is_contained && other.has_later_cuts_than(&own) => Contradiction::RolledBack,
        Ordering::Equal if is_longer && (is_contained || !is_comparable) => Contradiction::Continued,
        Ordering::Less if is_longer && is_contained => Contradiction::TakenBack,
        _ => Contradiction::Forked(header.generation),
    }
}
