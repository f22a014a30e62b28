//! The [`Call`]: an API call with the hashes by which the baselines find their rows, each computed once.

use std::borrow::Cow;

use types::{Action, PathPrefixes};

use super::kind::Kind;
use crate::hash::hash;
use crate::{Config, Event, Outcome, tenant};

/// The actions, other than uses, whose resource is a key or one of its versions.
const KEY_CHANGES: &[Action] = &[
    Action::CreateKey,
    Action::ImportKey,
    Action::UpdateKey,
    Action::DisableKey,
    Action::DestroyKey,
    Action::ImportKeyVersion,
    Action::ExportKeyVersion,
    Action::CreateKmipObject,
    Action::ImportKmipObject,
    Action::UpdateKmipObject,
    Action::DestroyKmipObject,
];

/// A call by an identity that a node has authenticated.
pub(super) struct Call<'a> {
    pub(super) event: &'a Event,
    /// The hash of the subject.
    pub(super) caller: u64,
    prefixes: &'a PathPrefixes,
    /// The key that the call has used or changed. The data subjects of a namespace count as one key.
    pub(super) key: Option<KeyRef<'a>>,
    /// Whether it has used that key.
    pub(super) is_use: bool,
    /// The kind of items that it has received, if any, and their number.
    pub(super) kind: Option<Kind>,
    pub(super) items: u64,
}

/// A key's resource name, and its hash.
pub(super) struct KeyRef<'a> {
    pub(super) name: Cow<'a, str>,
    pub(super) id: u64,
}

impl<'a> Call<'a> {
    /// Returns `None` for the cluster itself, and for the principals that unrelated callers share.
    pub(super) fn new(event: &'a Event, config: &'a Config) -> Option<Self> {
        let subject = event.subject.as_str();
        if subject.starts_with("nodes/")
            || matches!(subject, "" | "local-admin" | "join-token" | "seal" | "unauthenticated")
        {
            return None;
        }
        let is_done = event.outcome == Outcome::Allow && !event.has("validate_only");
        let kind = Kind::of(event).filter(|_| is_done);
        let is_use = kind.is_some()
            || (is_done && event.is_one_of(&[Action::EncryptForSubject]))
            || (is_done && event.is_key_operation() && !event.is_one_of(&[Action::GenerateRandom]));
        let key = if is_use || (is_done && event.is_one_of(KEY_CHANGES)) {
            Some(KeyRef::new(event.target().into()))
        } else if is_done && event.is_one_of(&[Action::UpdateAlias, Action::DeleteAlias]) {
            KeyRef::from_detail(event, "old_key")
        } else {
            None
        };
        let items = kind.map_or(0, |_| event.successes());
        Some(Self { event, caller: hash(&[subject]), prefixes: &config.path_prefixes, key, is_use, kind, items })
    }

    /// Returns the key at which the call has pointed an alias.
    pub(super) fn alias_target(&self) -> Option<KeyRef<'a>> {
        let event = self.event;
        let is_set = event.is_one_of(&[Action::CreateAlias, Action::UpdateAlias]) && !event.changed_nothing();
        if is_set { KeyRef::from_detail(event, "new_key") } else { None }
    }

    /// Returns the hash of the tenant that the caller's rows count against.
    pub(super) fn tenant(&self) -> u64 {
        hash(&tenant::of_subject(&self.event.subject, self.prefixes))
    }

    /// Returns whether the caller is a workload of another namespace than the key's.
    pub(super) fn is_foreign(&self) -> bool {
        let own = tenant::of_workload(&self.event.subject, self.prefixes);
        own.is_some() && own != tenant::of_resource(&self.event.resource)
    }
}

impl<'a> KeyRef<'a> {
    fn new(name: Cow<'a, str>) -> Self {
        Self { id: hash(&[&name]), name }
    }

    /// Returns the key that a detail names, in the namespace of the event's resource.
    fn from_detail(event: &Event, detail: &str) -> Option<Self> {
        let namespace = tenant::of_resource(&event.resource)?;
        let key = event.text(detail)?;
        Some(Self::new(format!("namespaces/{namespace}/keys/{key}").into()))
    }
}
