//! Findings: the alerts of one rule about one subject and credential, and what a person concluded about them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use types::detection::{
    Alert, CANARY_RULE, Chart, Evidence, EvidenceSource, ItemTotal, ResponseStep, SENSITIVE_DENIAL_RULE, Severity,
    Verdict,
};
use types::{Moment, NamespaceName, Principal, RuleName, Time, WindowName};

/// The ID in `findings/{id}` and `responses/{id}`. It is the index of the log entry that created the finding.
pub type FindingId = u64;

/// A change to the findings.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FindingCommand {
    /// Creates a finding, or merges the alert into an existing one. An alert that adds nothing is refused with
    /// `CONFLICT` and leaves no audit record. Text that is too long is truncated.
    Report(Box<Alert>),
    /// Closes a finding.
    Resolve {
        /// The finding.
        id: FindingId,
        /// The conclusion.
        verdict: Verdict,
        /// An explanation. May be empty.
        comment: String,
    },
    /// Removes old findings with their responses, old windows, and the canaries of destroyed keys.
    Prune,
}

/// One or more alerts of a rule about a subject.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Finding {
    /// The rule that matched.
    pub rule: RuleName,
    /// A short name for the behavior.
    pub title: String,
    /// One sentence that says what happened and why it is unusual.
    pub summary: String,
    /// The highest severity of its alerts.
    pub severity: Severity,
    /// The MITRE ATT&CK technique. May be empty.
    pub technique: String,
    /// The identity whose behavior is reported.
    pub subject: String,
    /// The [`Alert::credential`] of all its alerts.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub credential: String,
    /// The subject's namespace, if the subject is a workload of this trust domain. The namespace's readers can see the
    /// finding, so it is `None` for one about a canary, or about a denied call on a sensitive key.
    pub namespace: Option<NamespaceName>,
    /// What each source has reported.
    pub sources: BTreeMap<EvidenceSource, SourceReport>,
    /// A sample of the events, oldest first.
    pub evidence: Vec<Evidence>,
    /// The number of alerts that were merged into it.
    pub alert_count: u64,
    /// The time of the first event.
    pub first_event: Time,
    /// The time of the latest event.
    pub last_event: Time,
    /// When the finding was created.
    pub created: Moment,
    /// The drill during which it was created.
    pub drill: Option<WindowName>,
    /// Set once a person has closed it.
    pub resolution: Option<Resolution>,
    /// The chart of the alert that the summary comes from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chart: Option<Chart>,
    /// The latest [`Alert::taken`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub taken: Option<ItemTotal>,
}

/// What one source has contributed to a finding.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SourceReport {
    /// The response steps that this source's evidence justifies.
    pub steps: BTreeSet<ResponseStep>,
    /// The time of this source's latest event.
    pub last_event: Time,
}

/// How a finding was closed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Resolution {
    /// The conclusion.
    pub verdict: Verdict,
    /// An explanation. May be empty.
    pub comment: String,
    /// The principal that closed it.
    pub actor: Principal,
    /// When it was first closed.
    pub at: Moment,
}

impl Finding {
    /// Returns whether the finding reports the use of a canary key, and therefore names that key.
    #[must_use]
    pub fn is_about_canary(&self) -> bool {
        self.rule.as_str() == CANARY_RULE
    }

    /// Returns whether the finding would tell its subject's namespace which key is a canary, or which keys another
    /// namespace has (invariant 10).
    pub(crate) fn is_hidden_from_namespace(&self) -> bool {
        self.is_about_canary() || self.rule.as_str() == SENSITIVE_DENIAL_RULE
    }

    /// Returns whether a person has resolved the finding as a false positive.
    #[must_use]
    pub fn is_benign(&self) -> bool {
        self.resolution.as_ref().is_some_and(|resolution| resolution.verdict == Verdict::Benign)
    }

    /// Returns whether the finding belongs to an exercise.
    #[must_use]
    pub fn is_drill(&self) -> bool {
        self.drill.is_some() || self.resolution.as_ref().is_some_and(|resolution| resolution.verdict == Verdict::Drill)
    }
}
