//! What admins configure for detection and response: rules, indicator lists, canary keys, windows and settings.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use types::detection::{CANARY_RULE, Window};
use types::{
    EarlierDeadline, IndicatorListName, KeyName, Millis, Moment, NamespaceName, Principal, Revision, RuleName,
    WindowName,
};

use crate::limits::LEARNING_PERIOD_DEFAULT;

/// A change to the configuration of detection and response.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DetectionCommand {
    /// Creates or replaces a Sigma rule that the leader has validated.
    SetRule {
        /// The rule.
        name: RuleName,
        /// The Sigma YAML.
        text: String,
    },
    /// Deletes a Sigma rule.
    DeleteRule(RuleName),
    /// Creates or replaces an indicator list that the leader has validated.
    SetIndicatorList {
        /// The list.
        name: IndicatorListName,
        /// IP addresses, CIDR ranges and SHA-256 hashes of certificates, in canonical form.
        indicators: Vec<String>,
    },
    /// Deletes an indicator list.
    DeleteIndicatorList(IndicatorListName),
    /// Marks an existing key as a canary.
    CreateCanary(NamespaceName, KeyName),
    /// Stops treating a key as a canary.
    DeleteCanary(NamespaceName, KeyName),
    /// Creates a maintenance window or a drill.
    CreateWindow {
        /// The window's name.
        name: WindowName,
        /// The window.
        window: Window,
    },
    /// Deletes a maintenance window or a drill.
    DeleteWindow(WindowName),
    /// Replaces the settings. The responses of a rule end when its enforcement does.
    SetSettings(SecuritySettings),
}

/// A configured item, with who last changed it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Authored<T> {
    /// The item.
    pub value: T,
    /// The principal that last changed it.
    pub actor: Principal,
    /// When it was last changed.
    pub updated: Moment,
    /// The entry that last changed it.
    pub revision: Revision,
}

impl Authored<Window> {
    /// Returns when the window ends.
    #[must_use]
    pub const fn end(&self) -> EarlierDeadline {
        self.updated.until(self.value.end)
    }

    /// Returns the window with its dates as they appear at `now`. They move back if the clocks have been set back.
    #[must_use]
    pub fn at(&self, now: Moment) -> Window {
        let start = self.updated.until(self.value.start).time(now);
        Window { start, end: self.end().time(now), ..self.value.clone() }
    }
}

/// The settings of auditing, detection and response.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SecuritySettings {
    /// The rules whose findings get a response. The others only report.
    pub enforced_rules: BTreeSet<RuleName>,
    /// How many identities can be contained at once.
    pub contained_max: u32,
    /// How long a response lasts.
    pub response_duration: Millis,
    /// How long a new identity is observed before deviations from its baseline are reported.
    pub learning_period: Millis,
    /// The rules that do not run.
    pub disabled_rules: BTreeSet<RuleName>,
    /// Whether reads and key operations are answered before their audit records are synced.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deferred_audit_sync: bool,
}

impl Default for SecuritySettings {
    fn default() -> Self {
        Self {
            enforced_rules: RuleName::parse(CANARY_RULE).into_iter().collect(),
            contained_max: 10,
            response_duration: Millis::from_hours(1),
            learning_period: LEARNING_PERIOD_DEFAULT,
            disabled_rules: BTreeSet::new(),
            deferred_audit_sync: false,
        }
    }
}
