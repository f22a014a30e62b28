//! `SubjectService`: per-subject encryption, erasure and legal holds (`docs/operate/masking.md`).
//!
//! Only queries carry subject IDs, and they hash them at once. No ID may reach an error, a log or an audit record.

mod encryption;
mod holds;
mod keys;
mod lifecycle;
mod receipt;

use std::collections::BTreeMap;

use kernel::common::resource_name;
use kernel::pipeline::target::Target;
use kernel::wire::time::timestamp;
use proto::kms::v1 as wire;
use state::State;
use state::rows::{Subject, SubjectState};
use types::{HoldName, NamespaceName, Reason, Refusal, SubjectHash};

use crate::limits::{BATCH_ITEMS_MAX, HOLDS_PER_NAMESPACE_MAX};

/// Maximum number of holds that a `Subject` message names.
const HOLDS_SHOWN_MAX: usize = 10;

/// Converts the subjects of one namespace to wire form. It reads the namespace's holds only once.
struct SubjectFormatter<'a> {
    state: &'a State,
    namespace: &'a NamespaceName,
    /// The holds on each subject. `None` stands for the whole namespace.
    holds: BTreeMap<Option<SubjectHash>, Vec<&'a HoldName>>,
}

impl<'a> SubjectFormatter<'a> {
    fn new(state: &'a State, namespace: &'a NamespaceName) -> Self {
        let mut holds = BTreeMap::<_, Vec<_>>::new();
        for (name, hold) in state.holds(namespace, None, HOLDS_PER_NAMESPACE_MAX).items {
            holds.entry(hold.subject).or_default().push(name);
        }
        Self { state, namespace, holds }
    }

    fn all(&self, subjects: &[SubjectHash]) -> Vec<wire::Subject> {
        subjects.iter().map(|subject| self.one(*subject, self.state.subject(self.namespace, *subject))).collect()
    }

    fn one(&self, subject: SubjectHash, row: Option<&Subject>) -> wire::Subject {
        let mut message = wire::Subject { name: subject_name(self.namespace, subject), ..Default::default() };
        let state = match row {
            None => "absent",
            Some(Subject { state: SubjectState::Erased { at, .. }, .. }) => {
                message.erase_time = timestamp(*at);
                "erased"
            }
            Some(Subject { created, .. }) => {
                let holds = self.holds.get(&Some(subject)).into_iter().chain(self.holds.get(&None)).flatten();
                message.holds = holds.take(HOLDS_SHOWN_MAX).map(|hold| hold_name(self.namespace, hold)).collect();
                message.create_time = timestamp(*created);
                "active"
            }
        };
        wire::Subject { state: state.to_owned(), ..message }
    }
}

fn subject_name(namespace: &NamespaceName, subject: SubjectHash) -> String {
    format!("namespaces/{namespace}/subjects/{}", subject.to_hex())
}

fn hold_name(namespace: &NamespaceName, hold: &HoldName) -> String {
    format!("namespaces/{namespace}/holds/{hold}")
}

fn namespace_target(parent: &str) -> Result<Target, Refusal> {
    resource_name::namespace(parent).map(Target::Namespace)
}

/// Parses the name of a subject, which must be in the namespace for which the caller was authorized.
fn parse_subject_in(namespace: &NamespaceName, name: &str) -> Result<SubjectHash, Refusal> {
    match resource_name::subject(name)? {
        (actual, subject) if actual == *namespace => Ok(subject),
        _ => Err(Refusal::invalid(format!("`{name}` is not in namespace `{namespace}`"))),
    }
}

fn check_item_count(count: usize) -> Result<(), Refusal> {
    if count <= BATCH_ITEMS_MAX {
        return Ok(());
    }
    Err(Refusal::new(Reason::LimitExceeded, format!("a request can have at most {BATCH_ITEMS_MAX} items: split it")))
}
