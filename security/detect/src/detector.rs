//! The [`Detector`], which passes each event to the rules, the baselines and the activity counters.

use serde::Serialize;
use serde::de::DeserializeOwned;
use types::detection::Alert;
use types::limits::{ALERT_TEXT_BYTES_MAX, EVIDENCE_TEXT_BYTES_MAX};
use types::{RuleName, Time};

use crate::activity::Activity;
use crate::baselines::{Baselines, UsualDecryptions};
use crate::event::WAS_ALLOWED;
use crate::rules::{RuleError, Rules, is_enabled, is_suppressed};
use crate::{Config, Event, Outcome};

/// The start of a checkpoint. Its last byte is the format version (docs/spec/detection.md §1).
const CHECKPOINT_MAGIC: &[u8] = b"CHYDET02";

/// All detectors and what they have learned. Its memory use is bounded, whatever the events.
#[derive(Debug, Default)]
pub struct Detector {
    rules: Rules,
    baselines: Baselines,
    activity: Activity,
    config: Config,
    lost_parts: Vec<&'static str>,
}

/// An error from saving or loading a checkpoint.
#[derive(Debug, thiserror::Error)]
#[error("invalid detector checkpoint: {0}")]
pub struct CheckpointError(String);

impl Detector {
    /// Replaces the configuration and keeps what was learned. Returns the rules that are invalid and do not run. Call
    /// it once before [`Self::observe`], also after [`Self::load`].
    pub fn configure(&mut self, config: Config) -> Vec<(RuleName, RuleError)> {
        let errors = self.rules.configure(&config, &self.config);
        self.activity.set_path_prefixes(config.path_prefixes.clone());
        self.config = config;
        errors
    }

    /// Evaluates one event, and appends any alerts.
    pub fn observe(&mut self, event: &Event, alerts: &mut Vec<Alert>) {
        let was_allowed = event.outcome == Outcome::Deny && self.activity.was_allowed(event);
        self.activity.observe(event);
        if event.is_caused_by_containment() || event.is_detector_output() {
            return;
        }
        let mut found = Vec::new();
        self.baselines.accept(event);
        let learned = self.baselines.observe(event, &self.config, &mut found);
        let annotation = was_allowed.then_some((WAS_ALLOWED, "1")).or(learned);
        let annotated = annotation.map(|(name, value)| {
            let mut annotated = event.annotated(name, value);
            let tight = self.baselines.tight_budget(event);
            annotated.details.extend(tight.map(|budget| ("tight_budget".to_owned(), budget.to_string().into())));
            annotated
        });
        self.rules.observe(annotated.as_ref().unwrap_or(event), &self.config, &mut found);
        // The credential that finds a budget used up need not be the one that used it.
        for alert in found.iter_mut().filter(|alert| alert.rule.as_str() == "budget") {
            if !self.baselines.has_main_credential(event, &self.config) {
                alert.credential.clear();
            }
        }
        // A tenant could otherwise change its own key, and get the shared job that restores the manifest contained.
        for alert in found.iter_mut().filter(|alert| matches!(alert.rule.as_str(), "ransomware" | "sensitive-key")) {
            if self.baselines.may_revert_drift(event, &self.config) {
                alert.steps.clear();
            }
        }
        self.report(found, alerts);
    }

    /// Tells the detector that it has seen every event of every log up to `complete_until`, and appends any alerts.
    /// Alerts about something that did not happen, such as an issuance, come only from here.
    pub fn advance(&mut self, complete_until: Time, alerts: &mut Vec<Alert>) {
        let mut found = Vec::new();
        self.baselines.advance(complete_until, &self.config, &mut found);
        self.report(found, alerts);
        self.send_delayed(complete_until, alerts);
    }

    /// Appends the repeated alerts and the totals that are still waiting. Call it after the last event of a replay.
    pub fn finish(&mut self, alerts: &mut Vec<Alert>) {
        self.send_delayed(Time::NEVER, alerts);
    }

    /// Tells the detector that some events before `at` were pruned or lost, so that their absence proves nothing.
    pub fn note_gap(&mut self, at: Time) {
        self.baselines.note_gap(at);
    }

    /// Tells the detector whether [`Self::advance`] leaves out a log that may still arrive. Until it has arrived, or
    /// [`Self::note_gap`] gives it up, no certificate is judged.
    pub const fn set_awaiting_log(&mut self, is_awaiting: bool) {
        self.baselines.is_awaiting_log = is_awaiting;
    }

    /// Returns the service graph and the event counters.
    #[must_use]
    pub const fn activity(&self) -> &Activity {
        &self.activity
    }

    /// Returns the number of identities that have a baseline, and how many of them are still in their learning period.
    #[must_use]
    pub fn baseline_counts(&self) -> (usize, usize) {
        self.baselines.counts(&self.config)
    }

    /// Returns a warning for each full table, which says what did not fit recently and which checks that affects.
    #[must_use]
    pub fn capacity_warnings(&self) -> Vec<String> {
        let uncovered = self.baselines.uncovered().into_iter().chain([self.rules.uncovered()]);
        let describe =
            |(count, rows, checks)| format!("not covered by {checks}, because a table is full: about {count} {rows}");
        uncovered.filter(|(count, ..)| *count > 0).map(describe).collect()
    }

    /// Returns how many items are usually taken from a key, such as `namespaces/pay/keys/cards`. Returns `None` if
    /// none has been.
    #[must_use]
    pub fn usual_decryptions(&self, key: &str) -> Option<UsualDecryptions> {
        self.baselines.usual_decryptions(key)
    }

    /// Encodes everything that was learned, without the configuration.
    ///
    /// # Errors
    /// Does not fail in practice.
    pub fn save(&self) -> Result<Vec<u8>, CheckpointError> {
        let mut bytes = CHECKPOINT_MAGIC.to_vec();
        write_part(&mut bytes, &self.rules)?;
        write_part(&mut bytes, &self.baselines)?;
        write_part(&mut bytes, &self.activity)?;
        Ok(bytes)
    }

    /// Decodes the result of [`Self::save`]. A part that cannot be decoded starts empty: see [`Self::lost_parts`].
    ///
    /// # Errors
    /// Fails if the bytes are truncated or have an unsupported format.
    pub fn load(bytes: &[u8]) -> Result<Self, CheckpointError> {
        let mut rest = bytes
            .strip_prefix(CHECKPOINT_MAGIC)
            .ok_or_else(|| CheckpointError("its format version is not supported".to_owned()))?;
        let mut lost_parts = Vec::new();
        Ok(Self {
            rules: read_part(&mut rest, "rules", &mut lost_parts)?,
            baselines: read_part(&mut rest, "baselines", &mut lost_parts)?,
            activity: read_part(&mut rest, "activity", &mut lost_parts)?,
            config: Config::default(),
            lost_parts,
        })
    }

    /// Returns the parts that [`Self::load`] could not decode: `rules`, `baselines` or `activity`.
    #[must_use]
    pub fn lost_parts(&self) -> &[&'static str] {
        &self.lost_parts
    }

    /// Applies the checks and the rate limit that hold for every new alert, whichever rule raised it.
    fn report(&mut self, mut found: Vec<Alert>, alerts: &mut Vec<Alert>) {
        found.retain(|alert| is_wanted(&self.config, alert));
        // If several documents of a file match, the most severe one is sent first, and those that add nothing are not.
        found.sort_by(|a, b| (&a.rule, b.severity, b.steps.len()).cmp(&(&b.rule, a.severity, a.steps.len())));
        found.dedup_by(|weaker, first| {
            (&weaker.rule, &weaker.subject, &weaker.source) == (&first.rule, &first.subject, &first.source)
                && weaker.steps.is_subset(&first.steps)
        });
        for mut alert in found {
            alert.title.truncate(alert.title.floor_char_boundary(EVIDENCE_TEXT_BYTES_MAX));
            alert.summary.truncate(alert.summary.floor_char_boundary(ALERT_TEXT_BYTES_MAX));
            alert.subject.truncate(alert.subject.floor_char_boundary(ALERT_TEXT_BYTES_MAX));
            if let Some(alert) = self.rules.rate_limit.admit(alert, &self.config.path_prefixes) {
                alerts.push(self.baselines.with_total(alert, &self.config));
            }
        }
    }

    /// Appends the delayed alerts and the updates of totals that are due at `now`.
    fn send_delayed(&mut self, now: Time, alerts: &mut Vec<Alert>) {
        let mut due = Vec::new();
        self.rules.advance(now, &mut due);
        due.retain(|alert| is_wanted(&self.config, alert));
        alerts.extend(due.into_iter().map(|alert| self.baselines.with_total(alert, &self.config)));
        self.baselines.totals.send_updates(now, alerts);
    }
}

/// Returns whether the alert's rule is enabled, and no maintenance window covers it.
fn is_wanted(config: &Config, alert: &Alert) -> bool {
    is_enabled(config, &alert.rule) && !is_suppressed(config, &alert.rule, &alert.subject, alert.last_event)
}

fn write_part(bytes: &mut Vec<u8>, part: &impl Serialize) -> Result<(), CheckpointError> {
    let start = bytes.len();
    bytes.extend([0; 4]);
    rmp_serde::encode::write(bytes, part).map_err(|error| CheckpointError(error.to_string()))?;
    let length = u32::try_from(bytes.len() - start - 4).map_err(|error| CheckpointError(error.to_string()))?;
    bytes.splice(start..start + 4, length.to_be_bytes());
    Ok(())
}

fn read_part<T: DeserializeOwned + Default>(
    rest: &mut &[u8],
    name: &'static str,
    lost: &mut Vec<&'static str>,
) -> Result<T, CheckpointError> {
    let (part, after) = rest
        .split_first_chunk::<4>()
        .and_then(|(length, body)| body.split_at_checked(u32::from_be_bytes(*length) as usize))
        .ok_or_else(|| CheckpointError(format!("it ends inside the part `{name}`")))?;
    *rest = after;
    Ok(rmp_serde::from_slice(part).unwrap_or_else(|_| {
        lost.push(name);
        T::default()
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{WEB, at, record};

    #[test]
    fn full_table_is_a_warning_until_everything_fits_again() {
        let mut detector = Detector::default();
        detector.configure(Config::default());
        let mut issue = |seconds: u64, profiles: std::ops::Range<u64>| {
            for profile in profiles {
                let details = json!({"serial": "01", "certificate_profile": profile.to_string(), "names": "a"});
                let event = record(seconds, WEB, "PkiService.CreateCertificate", "namespaces/pay", "", details);
                detector.observe(&event, &mut Vec::new());
            }
            detector.capacity_warnings()
        };
        assert_eq!(issue(0, 0..1_000), [""; 0]);
        issue(0, 1_000..1_002);
        let expected =
            "not covered by `unusual-names`, because a table is full: about 2 certificate profiles and names";
        assert_eq!(issue(0, 1_000..1_002), [expected]);
        assert_eq!(issue(3_600, 0..1), [expected]);
        assert_eq!(issue(7_200, 0..1), [""; 0]);
    }

    #[test]
    fn damaged_part_does_not_lose_the_others() {
        let mut detector = Detector::default();
        detector.configure(Config::default());
        detector.observe(&Event::call(at(0), WEB, "CryptoService.Decrypt", "namespaces/pay/keys/a"), &mut Vec::new());
        let mut bytes = detector.save().unwrap();
        assert!(Detector::load(&bytes).unwrap().lost_parts().is_empty());

        bytes[CHECKPOINT_MAGIC.len() + 4] = 0xc1;
        let loaded = Detector::load(&bytes).unwrap();
        assert_eq!(loaded.lost_parts(), ["rules"]);
        assert_eq!(loaded.baseline_counts().0, detector.baseline_counts().0);

        assert!(Detector::load(&bytes[..bytes.len() - 1]).unwrap_err().to_string().contains("ends inside"));
        bytes[CHECKPOINT_MAGIC.len() - 1] = b'1';
        assert!(Detector::load(&bytes).unwrap_err().to_string().contains("format version"));
    }
}
