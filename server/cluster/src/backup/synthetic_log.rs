//! Extends the backup log of a stopped cluster, so that a benchmark gets hours of log without waiting for them.

use std::path::Path;

use crypto::recipients::Identity;
use kernel::node::log_tail::EncodedEntry;
use state::{Entry, Proposal, ProtectionCommand, State, WriterId};
use types::{Principal, Revision};

use super::BackupError;
use super::destination::Destination;
use super::log_store::LogStore;
use super::replay::ReplayOptions;
use super::segment::{self, EntryRange, Header, Segment};
use super::source::Source;
use super::verify::cluster_signer;

/// Appends `count` segments to the log in `dir`, as a leader would. `next_proposals` returns the entries of each.
///
/// # Errors
/// Fails if the log is incomplete or cannot be written, or if the state refuses an entry.
pub fn append_segments(
    dir: &Path,
    identities: &[Identity],
    count: u64,
    next_proposals: &dyn Fn(&State) -> Vec<Proposal>,
) -> Result<(), BackupError> {
    let incomplete = || BackupError::Damaged("the backup log is incomplete".to_owned());
    let options = ReplayOptions { identities, ..ReplayOptions::default() };
    let (_, replay) = Source::open(Some(dir), None)?.load(options, &mut |_| {})?;
    let keyring = replay.keyring()?;
    let cluster = replay.cluster();
    let mut state = replay.state;
    let signer = cluster_signer(&state, &keyring)?;
    let root = keyring.root(state.root_epoch())?;
    let recipients: Vec<_> = identities.iter().map(Identity::recipient).collect();
    let leader = Principal::Node(state.nodes().next().ok_or_else(incomplete)?.0);
    let log = LogStore::open(&Destination::at(dir)?, cluster);
    let (newest, mut bytes) = log.read_newest(0)?.ok_or_else(incomplete)?;
    for sequence in newest + 1..=newest + count {
        let last = Segment::parse(&bytes, cluster, sequence - 1).map_err(|_| incomplete())?;
        let range = last.header.entries.ok_or_else(incomplete)?;
        let cut_id = WriterId::of_cut(range.cut_id).cut_id(sequence);
        let advance =
            ProtectionCommand::Advance { stored: last.stored_for(range.cut_id), protected: Revision(range.end_index) };
        let [advance, cut] = [advance, ProtectionCommand::Cut { sequence, id: cut_id }]
            .map(|command| Proposal::new(leader.clone(), state.time(), command.into()));
        let mut entries = Vec::new();
        for proposal in [advance].into_iter().chain(next_proposals(&state)).chain([cut]) {
            let index = state.index() + 1;
            entries.push(EncodedEntry { index, payload: state::codec::encode_proposal(&proposal).into() });
            state.apply(&Entry { index, proposal }).reply?;
        }
        let range = EntryRange { start_index: range.end_index, end_index: state.index(), cut_id, ..range };
        let ancestry = state.log_history().ancestry;
        let header = Header { sequence, previous_sha256: last.sha256, entries: Some(range), ancestry, ..last.header };
        let signed =
            segment::encrypt(&recipients, &root, &entries).and_then(|body| segment::sign(&header, &body, &signer));
        bytes = signed.map_err(BackupError::io(dir))?;
        log.create(sequence, bytes.clone())?.then_some(()).ok_or_else(incomplete)?;
    }
    Ok(())
}
