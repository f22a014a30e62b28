//! Sigma rules, canary keys and indicator lists (docs/reference/detection-rules.md).

mod canary;
#[cfg(test)]
mod coverage_tests;
mod indicators;
#[cfg(test)]
mod key_usage_tests;
mod rate_limit;
mod sigma;
mod subject;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use serde::{Deserialize, Serialize};
use types::detection::{Alert, COMPLIANCE_RULE, Severity, WindowKind};
use types::{Millis, RuleName, Time};

use self::indicators::Indicators;
pub use self::indicators::parse_indicators;
pub(crate) use self::rate_limit::RateLimit;
use self::sigma::{Correlations, SigmaFile};
pub use crate::rule_info::{RuleError, RuleInfo};
use crate::{Config, Event, baselines};

const SHIPPED_FILES: &[(&str, &str)] = &[
    ("brute-force", include_str!("../../rules/brute-force.yml")),
    ("budget", include_str!("../../rules/budget.yml")),
    ("first-use", include_str!("../../rules/first-use.yml")),
    ("key-exfiltration", include_str!("../../rules/key-exfiltration.yml")),
    ("lateral-movement", include_str!("../../rules/lateral-movement.yml")),
    ("persistence", include_str!("../../rules/persistence.yml")),
    ("privilege-escalation", include_str!("../../rules/privilege-escalation.yml")),
    ("probing", include_str!("../../rules/probing.yml")),
    ("ransomware", include_str!("../../rules/ransomware.yml")),
    ("sensitive-key", include_str!("../../rules/sensitive-key.yml")),
    ("sensitive-key-denied", include_str!("../../rules/sensitive-key-denied.yml")),
    ("tampering", include_str!("../../rules/tampering.yml")),
    ("unusual-names", include_str!("../../rules/unusual-names.yml")),
];

/// How often expired state is removed and delayed alerts are sent.
const SWEEP_INTERVAL: Millis = Millis::from_secs(5);

/// The compiled [`SHIPPED_FILES`]. A test checks that all of them compile.
static SHIPPED: LazyLock<Vec<Arc<SigmaFile>>> = LazyLock::new(|| {
    let compile = |(name, text): &(&str, &str)| SigmaFile::compile(&RuleName::parse(name).ok()?, text).ok();
    SHIPPED_FILES.iter().filter_map(compile).map(Arc::new).collect()
});

/// Returns every shipped rule, sorted by name: Sigma, built-in and learned.
#[must_use]
pub fn catalog() -> Vec<RuleInfo> {
    let mut rules: Vec<RuleInfo> = SHIPPED.iter().map(|file| file.info.clone()).collect();
    rules.extend(canary::RULE.clone());
    rules.extend(indicators::RULE.clone());
    rules.extend(compliance_rule());
    rules.extend(baselines::catalog());
    rules.sort_by(|a, b| a.name.cmp(&b.name));
    rules
}

/// Checks a user-written Sigma file, and describes it.
///
/// # Errors
/// Returns the first problem, with its line.
pub fn validate(name: &RuleName, text: &str) -> Result<RuleInfo, RuleError> {
    Ok(compile_user_rule(name, text)?.info)
}

/// Returns whether the rule can be neither disabled nor suppressed by a maintenance window.
#[must_use]
pub fn is_mandatory(name: &RuleName) -> bool {
    name.as_str() == "tampering" || name.as_str() == COMPLIANCE_RULE
}

pub(crate) fn is_enabled(config: &Config, rule: &RuleName) -> bool {
    is_mandatory(rule) || !config.disabled_rules.contains(rule)
}

/// Returns whether a maintenance window covers the rule and the subject at the given time.
pub(crate) fn is_suppressed(config: &Config, rule: &RuleName, subject: &str, at: Time) -> bool {
    let mut windows = config.windows.iter().filter(|window| window.kind == WindowKind::Maintenance);
    !is_mandatory(rule) && windows.any(|window| window.applies_to(rule, subject, at))
}

/// Describes the rule of the findings that the leader's compliance checks raise. The detector never matches it.
fn compliance_rule() -> Option<RuleInfo> {
    Some(RuleInfo {
        name: RuleName::parse(COMPLIANCE_RULE).ok()?,
        title: "Compliance check failed".to_owned(),
        description: "A compliance check starts failing, and no exception covers the failure.".to_owned(),
        severity: Severity::Medium,
        technique: String::new(),
        steps: BTreeSet::new(),
        text: String::new(),
    })
}

/// The running rules and their state.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Rules {
    correlations: Correlations,
    indicators: Indicators,
    /// It limits the alerts of the learned rules too.
    pub(crate) rate_limit: RateLimit,
    #[serde(skip)]
    files: Vec<Arc<SigmaFile>>,
    #[serde(skip)]
    last_sweep: Time,
}

impl Rules {
    /// Compiles what has changed since `old`. Returns the rules that are invalid.
    pub(crate) fn configure(&mut self, config: &Config, old: &Config) -> Vec<(RuleName, RuleError)> {
        let mut files = SHIPPED.clone();
        let mut errors = Vec::new();
        for (name, text) in &config.rules {
            let is_same = |file: &&Arc<SigmaFile>| file.info.name == *name && file.info.text == *text;
            let unchanged = self.files.iter().find(is_same).filter(|_| !SHIPPED.iter().any(|file| is_same(&file)));
            match unchanged.cloned().map_or_else(|| compile_user_rule(name, text).map(Arc::new), Ok) {
                Ok(file) => files.push(file),
                Err(error) => errors.push((name.clone(), error)),
            }
        }
        files.retain(|file| is_enabled(config, &file.info.name));
        self.correlations.retain_unchanged(files.iter().map(Arc::as_ref));
        self.files = files;
        self.correlations.path_prefixes = config.path_prefixes.clone();
        self.indicators.path_prefixes = config.path_prefixes.clone();
        if config.indicators != old.indicators {
            self.indicators.set_lists(&config.indicators);
        }
        errors
    }

    /// Appends an alert for each match.
    pub(crate) fn observe(&mut self, event: &Event, config: &Config, alerts: &mut Vec<Alert>) {
        alerts.extend(canary::check(event, config));
        alerts.extend(self.indicators.observe(event));
        if event.changed_nothing() {
            return;
        }
        let routine = sigma::routine_action(event);
        for file in &self.files {
            // Planned work must not count toward a correlation that completes after its window.
            let is_planned = || is_suppressed(config, &file.info.name, &subject::name(event), event.at);
            file.observe(event, routine, is_planned, &mut self.correlations, alerts);
        }
    }

    /// Like [`baselines::Baselines::uncovered`].
    pub(crate) const fn uncovered(&self) -> (u64, &'static str, &'static str) {
        (self.correlations.evicted(), "groups of events", "the Sigma correlations")
    }

    /// Appends the delayed alerts that are due, and removes expired state.
    pub(crate) fn advance(&mut self, now: Time, alerts: &mut Vec<Alert>) {
        if now.0.abs_diff(self.last_sweep.0) >= SWEEP_INTERVAL.0 {
            self.last_sweep = now;
            self.rate_limit.advance(now, alerts);
            self.correlations.expire(now);
            self.indicators.expire(now);
        }
    }
}

fn compile_user_rule(name: &RuleName, text: &str) -> Result<SigmaFile, RuleError> {
    if catalog().iter().any(|rule| rule.name == *name) {
        return Err(RuleError::new(1, format!("`{name}` is the name of a shipped rule: choose another name")));
    }
    SigmaFile::compile(name, text)
}
