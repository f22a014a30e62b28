//! The conditions of a search, and the fields of a leaf that they can be checked against without decoding it.

use std::borrow::Cow;

use audit::former_names::{current_action, current_principal};
use audit::{LogName, Record, has_context, has_subject};
use types::{Action, Principal, SubjectHash, Time, named_enum};

/// Search criteria. A record must match all fields that are set.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Query {
    /// The log to search. If `None`, all logs on this node are searched.
    pub log: Option<LogName>,
    /// Matches records of exactly this caller.
    pub principal: Option<Principal>,
    /// Matches records of this action.
    pub action: Option<Action>,
    /// Matches this resource and the resources below it. With a trailing `/`, matches only those below it.
    pub resource_prefix: Option<String>,
    /// Start of the time range, inclusive.
    pub from: Option<Time>,
    /// End of the time range, exclusive.
    pub until: Option<Time>,
    /// Matches records with this outcome.
    pub outcome: Option<OutcomeKind>,
    /// Matches operations whose encryption context has this HMAC. Contexts are not indexed, so this does not narrow the
    /// scan.
    pub context: Option<[u8; 32]>,
    /// Matches records that name this data subject. Subjects are not indexed either.
    pub subject: Option<SubjectHash>,
}

named_enum! {
    /// The outcome of a call, without its reason.
    pub enum OutcomeKind {
        /// The call succeeded.
        Allow = "allow",
        /// The call was denied.
        Deny = "deny",
        /// The call failed.
        Fail = "fail",
    }
}

impl Query {
    /// Returns whether `record` meets all criteria.
    pub fn matches(&self, record: &Record) -> bool {
        let event = &record.event;
        let fields = LeafFields {
            at: event.at,
            principal: audit::LeafPrincipal(&event.principal).to_string().into(),
            action: event.action.as_str(),
            resource: event.resource.as_str(),
            outcome: event.outcome.as_str(),
        };
        self.log.is_none_or(|log| log == record.log)
            && self.matches_fields(self.leaf_principal().as_deref(), &fields)
            && self.matches_details(record)
    }

    /// Returns the principal to search for, as leaves spell it.
    pub(super) fn leaf_principal(&self) -> Option<String> {
        self.principal.as_ref().map(|principal| audit::LeafPrincipal(principal).to_string())
    }

    pub(super) fn matches_details(&self, record: &Record) -> bool {
        self.context.as_ref().is_none_or(|context| has_context(&record.event.detail, context))
            && self.subject.is_none_or(|subject| has_subject(&record.event.detail, subject))
    }

    /// Returns whether a leaf matches all criteria except the log and the details. `principal` is
    /// [`Self::leaf_principal`].
    pub(super) fn matches_fields(&self, principal: Option<&str>, fields: &LeafFields<'_>) -> bool {
        principal.is_none_or(|principal| fields.principal == principal)
            && self.action.is_none_or(|action| action.as_str() == fields.action)
            && self.resource_prefix.as_ref().is_none_or(|prefix| is_under(fields.resource, prefix))
            && self.from.is_none_or(|from| fields.at >= from)
            && self.until.is_none_or(|until| fields.at < until)
            && self.outcome.is_none_or(|outcome| outcome.as_str() == fields.outcome)
    }

    /// Returns a digest that binds a page token to this query.
    pub(super) fn digest(&self) -> [u8; 8] {
        let Self { log, principal, action, resource_prefix, from, until, outcome, context, subject } = self;
        let parts = (log, principal, action, resource_prefix, from, until, outcome.map(OutcomeKind::as_str), context);
        let mut encoded = postcard::to_stdvec(&parts).unwrap_or_default();
        encoded.extend(subject.iter().flat_map(|subject| subject.0));
        let digest = crypto::hash::sha256(&encoded);
        digest.first_chunk().copied().unwrap_or_default()
    }
}

/// The fields of a leaf that a search filters on, with the names that the decoded record has.
pub(super) struct LeafFields<'a> {
    pub(super) at: Time,
    pub(super) principal: Cow<'a, str>,
    pub(super) action: &'a str,
    pub(super) resource: &'a str,
    pub(super) outcome: &'a str,
}

impl<'a> LeafFields<'a> {
    /// Extracts the fields without parsing JSON, which is several times faster. This works because a leaf's fields have
    /// a fixed order and its strings contain no quotes (docs/spec/audit.md §2).
    pub(super) fn scan(leaf: &'a [u8]) -> Option<Self> {
        let mut parts = leaf.split(|byte| *byte == b'"');
        let mut skip_and_read = |skipped| std::str::from_utf8(parts.nth(skipped)?).ok();
        let at = Time(skip_and_read(10)?.strip_prefix(':')?.strip_suffix(',')?.parse().ok()?);
        let principal = current_principal(skip_and_read(2)?);
        let action = current_action(skip_and_read(3)?);
        Some(Self { at, principal, action, resource: skip_and_read(3)?, outcome: skip_and_read(3)? })
    }
}

/// Returns true if `resource` equals `prefix` or is below it. A prefix with a trailing slash matches only resources
/// below it.
fn is_under(resource: &str, prefix: &str) -> bool {
    let rest = resource.strip_prefix(prefix);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/') || prefix.is_empty() || prefix.ends_with('/'))
}
