//! The context that a handler runs in: the state, the actor, and the details for the audit record.

use audit::Detail;
use types::{Moment, NamespaceName, Principal, Reason, Refusal, Revision};

use super::values::Values;
use crate::model::{Effect, Reply};
use crate::store::State;

/// The result of a handler. Handlers do all checks before they write, so a refusal leaves the state unchanged.
pub(crate) type HandlerResult = Result<Reply, Refusal>;

/// The context for applying one log entry.
pub(crate) struct ApplyContext<'a> {
    pub(crate) state: &'a mut State,
    pub(crate) actor: &'a Principal,
    /// The principal that asked for the change: the actor, or the requester of the plan that it executes.
    pub(crate) requester: &'a Principal,
    /// The time of this entry.
    pub(crate) now: Moment,
    /// The entry's log index, which becomes the revision of everything it changes.
    pub(crate) revision: Revision,
    pub(crate) effects: Vec<Effect>,
    /// Details for the audit record. Must never contain secrets or wrapped material.
    pub(crate) detail: Detail,
}

impl ApplyContext<'_> {
    pub(crate) fn audit_count(&mut self, name: &'static str, count: u64) {
        self.detail = std::mem::take(&mut self.detail).count(name, count);
    }

    /// Adds a count to the audit record, unless it is zero.
    pub(crate) fn audit_nonzero(&mut self, name: &'static str, count: u64) {
        if count > 0 {
            self.audit_count(name, count);
        }
    }

    pub(crate) fn audit_text(&mut self, name: &'static str, text: &str) {
        self.detail = std::mem::take(&mut self.detail).text(name, text);
    }

    /// Records text that may need several `fields`, unless it is empty.
    pub(crate) fn audit_long_text(&mut self, fields: &[&'static str], text: &str) {
        if !text.is_empty() {
            self.detail = std::mem::take(&mut self.detail).long_text(fields, text);
        }
    }

    /// Records the old and new value of each setting that differs.
    pub(crate) fn audit_changes(&mut self, old: &Values, new: &Values) {
        self.detail = std::mem::take(&mut self.detail).changes(&old.0, &new.0);
    }

    /// Records the old and new value of one setting if they differ. Empty text means that it is not set.
    pub(crate) fn audit_text_change(&mut self, name: &'static str, old: &str, new: &str) {
        self.audit_changes(&Values::new().text(name, old), &Values::new().text(name, new));
    }

    /// Records the old and new value of one number if they differ.
    pub(crate) fn audit_count_change(&mut self, name: &'static str, old: u64, new: u64) {
        self.audit_changes(&Values::new().count(name, old), &Values::new().count(name, new));
    }

    /// Records the old and new value of one switch if they differ.
    pub(crate) fn audit_flag_change(&mut self, name: &'static str, old: bool, new: bool) {
        self.audit_changes(&Values::new().flag(name, old), &Values::new().flag(name, new));
    }

    /// Invalidates all pending authorization decisions, after a change to a principal, a cluster-wide role or a node.
    pub(crate) fn bump_global_revision(&mut self) {
        self.state.progress_mut().global_revision = self.revision;
    }

    /// Invalidates pending authorization decisions about a namespace, after a change to its settings or role bindings.
    pub(crate) fn bump_namespace_revision(&mut self, name: &NamespaceName) {
        let Some(mut row) = self.state.namespace_table().get(name).cloned() else { return };
        row.revision = self.revision;
        self.state.put_namespace(name.clone(), row);
    }

    /// Records that the nodes or roots in the trust document changed.
    pub(crate) fn bump_trust_revision(&mut self) {
        self.state.progress_mut().trust_revision = self.revision;
    }

    /// Records that the roots in the bundle changed.
    pub(crate) fn bump_bundle_revision(&mut self) {
        self.state.progress_mut().bundle_revision = self.revision;
        self.bump_trust_revision();
    }
}

/// Returns a refusal as an `Err`.
pub(crate) fn refuse<T>(reason: Reason, message: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal::new(reason, message))
}

/// Formats a hash as lowercase hex, for audit records.
pub(crate) fn hex(bytes: &[u8; 32]) -> String {
    types::id::to_hex(bytes)
}
