//! Splits the updates of watch streams into messages.

use prost::Message as _;
use proto::ca::v1 as wire;

use crate::limits;

/// Splits an update of any size into messages of about `WATCH_PART_BYTES` each.
#[derive(Default)]
pub(crate) struct UpdateBuilder {
    completed: Vec<wire::WatchResponse>,
    current: wire::WatchResponse,
    bytes: usize,
}

impl UpdateBuilder {
    pub(crate) fn push_entry(&mut self, entry: wire::Entry) {
        self.reserve(entry.encoded_len()).entries.push(entry);
    }

    pub(crate) fn push_removed(&mut self, name: String) {
        self.reserve(name.len()).removed_entries.push(name);
    }

    pub(crate) fn push_revocation(&mut self, revocation: wire::Revocation) {
        self.reserve(revocation.encoded_len()).revocations.push(revocation);
    }

    pub(crate) fn push_foreign_bundle(&mut self, bundle: wire::FederatedBundle) {
        self.reserve(bundle.encoded_len()).federated_bundles.push(bundle);
    }

    fn reserve(&mut self, length: usize) -> &mut wire::WatchResponse {
        if self.bytes > 0 && self.bytes + length > limits::WATCH_PART_BYTES {
            self.completed.push(wire::WatchResponse { has_more: true, ..std::mem::take(&mut self.current) });
            self.bytes = 0;
        }
        self.bytes += length;
        &mut self.current
    }

    /// Returns the messages. There is always at least one, and the last marks the end of the update.
    pub(crate) fn finish(mut self) -> Vec<wire::WatchResponse> {
        self.completed.push(self.current);
        self.completed
    }
}
