//! The [`Detector`], which passes each event to the rules, the baselines and the activity counters.

use serde::Serialize;
use serde::de::DeserializeOwned;
use types::detection::{Alert, EvidenceSource};
use types::limits::{ALERT_TEXT_BYTES_MAX, EVIDENCE_TEXT_BYTES_MAX};
use types::{Action, RuleName, Time};

use crate::activity::Activity;
use crate::baselines::{Baselines, UsualDecryptions};
use crate::rules::{RuleError, Rules, is_enabled, is_suppressed};
use crate::{Config, Event, Outcome};

/// The start of a checkpoint. Its last byte is the format version (docs/spec/detection.md §1).
const CHECKPOINT_MAGIC: &[u8] = b"CHYDET01";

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
        if event.is_gap() {
            return self.note_gap(event.at);
        }
        let was_allowed = event.outcome == Outcome::Deny && self.activity.was_allowed(event);
        self.activity.observe(event);
        if event.is_caused_by_containment() || event.is_detector_output() {
            return;
        }
        let mut found = Vec::new();
        self.baselines.accept(event);
        let marked = if was_allowed {
            Some(event.marked_as_previously_allowed())
        } else if event.is_one_of(&[Action::DisableKey, Action::DestroyKey, Action::ImportKeyVersion]) {
            self.baselines.key_usage(event).map(|usage| event.with_key_usage(usage))
        } else {
            None
        };
        self.rules.observe(marked.as_ref().unwrap_or(event), &self.config, &mut found);
        self.baselines.observe(event, &self.config, &mut found);
        self.report(found, alerts);
    }

    /// Tells the detector that it has seen every event of every log up to `complete_until`, and appends any alerts.
    /// Alerts about something that did not happen, such as an issuance, come only from here.
    pub fn advance(&mut self, complete_until: Time, alerts: &mut Vec<Alert>) {
        let mut found = Vec::new();
        self.rules.advance(complete_until, &mut found);
        self.baselines.advance(complete_until, &self.config, &mut found);
        self.report(found, alerts);
    }

    /// Appends the repeated alerts that are still waiting for their rate limit. Call it after the last event of a file.
    pub fn finish(&mut self, alerts: &mut Vec<Alert>) {
        let mut found = Vec::new();
        self.rules.advance(Time::NEVER, &mut found);
        self.report(found, alerts);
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

    /// Returns how much plaintext is usually taken from a key, such as `namespaces/pay/keys/cards`. Returns `None` if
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

    /// Applies the checks that hold for every alert, whichever detector raised it.
    fn report(&mut self, found: Vec<Alert>, alerts: &mut Vec<Alert>) {
        for mut alert in found {
            if !is_enabled(&self.config, &alert.rule)
                || is_suppressed(&self.config, &alert.rule, &alert.subject, alert.last_event)
            {
                continue;
            }
            if alert.source == EvidenceSource::Unverified {
                alert.steps.clear();
            }
            self.baselines.complete(&mut alert, &self.config);
            alert.title.truncate(alert.title.floor_char_boundary(EVIDENCE_TEXT_BYTES_MAX));
            alert.summary.truncate(alert.summary.floor_char_boundary(ALERT_TEXT_BYTES_MAX));
            alert.subject.truncate(alert.subject.floor_char_boundary(ALERT_TEXT_BYTES_MAX));
            alerts.push(alert);
        }
    }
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
    use types::detection::{Window, WindowKind};

    use super::*;
    use crate::testing::{WEB, at, record};

    const KEY: &str = "namespaces/pay/keys/cards";
    const CI: &str = "users/ci/tests";

    /// Returns the rule, the steps and the usual rate of the last alert, after a routine of 600 calls a minute.
    fn last_alert(events: impl IntoIterator<Item = Event>) -> String {
        last_alert_with(Vec::new(), events)
    }

    fn last_alert_with(windows: Vec<Window>, events: impl IntoIterator<Item = Event>) -> String {
        let (mut detector, mut alerts) = (Detector::default(), Vec::new());
        detector.configure(Config { learning_period: types::Millis::from_secs(120), windows, ..Config::default() });
        let routine =
            (0..300).map(|second| record(second, WEB, "CryptoService.BatchEncrypt", KEY, "", json!({"items": 10})));
        routine.chain(events).for_each(|event| detector.observe(&event, &mut alerts));
        let steps = |alert: &Alert| Vec::from_iter(alert.steps.iter().map(|step| step.as_str())).join(" ");
        alerts
            .last()
            .map(|alert| format!("{}: {} {:?}", alert.rule, steps(alert), alert.usual_rate))
            .unwrap_or_default()
    }

    fn theft(second: u64) -> Event {
        record(second, WEB, "CryptoService.BatchDecrypt", KEY, "", json!({"items": 90_000}))
    }

    /// Returns denied calls of `operations` on 60 keys.
    fn denials(second: u64, operations: &'static [&'static str]) -> impl Iterator<Item = Event> {
        (0..60).zip(operations.iter().cycle()).map(move |(n, operation)| {
            record(second, WEB, operation, &format!("{KEY}{n}"), "PERMISSION_DENIED", json!({}))
        })
    }

    #[test]
    fn clients_that_choose_keys_and_volume_cannot_get_a_service_quarantined() {
        let operations = &["CryptoService.BatchDecrypt", "CryptoService.BatchEncrypt", "CryptoService.Sign"];
        let throttled = "raise-risk throttle Some(10)";
        assert_eq!(last_alert(denials(300, operations).chain([theft(400)])), format!("bulk-decryption: {throttled}"));
        assert_eq!(
            last_alert([theft(300)].into_iter().chain(denials(400, operations))),
            format!("probing: {throttled}")
        );
    }

    #[test]
    fn unreported_burst_at_most_doubles_the_rate_of_a_throttle() {
        let encrypt =
            |second, items| record(second, WEB, "CryptoService.BatchEncrypt", KEY, "", json!({"items": items}));
        let events = [encrypt(300, 60_000), encrypt(450, 1), encrypt(600, 1), theft(700)];
        assert_eq!(last_alert(events), "bulk-decryption: raise-risk throttle Some(20)");
    }

    #[test]
    fn drill_is_no_second_signal_for_a_real_alert() {
        let run = |end| {
            let (kind, subject, reason) = (WindowKind::Drill, WEB.to_owned(), String::new());
            let drill = Window { kind, subject, rules: [].into(), start: at(300), end: at(end), reason };
            let details = json!({"weakened": "canary"});
            let weakening = record(300, WEB, "DetectionService.DeleteCanary", "canaries", "", details);
            last_alert_with(vec![drill], [weakening, theft(400)]).contains("quarantine")
        };
        assert_eq!([run(350), run(450)], [false, true]);
    }

    #[test]
    fn quarantine_needs_a_second_signal() {
        let probes = |second| {
            denials(
                second,
                &["KeyService.GetKey", "KeyService.ExportKey", "KeyService.RotateKey", "CryptoService.Sign"],
            )
        };
        let weakening = |second| {
            record(second, WEB, "DetectionService.DeleteCanary", "canaries", "", json!({"weakened": "canary"}))
        };
        let (throttled, quarantined) =
            ("raise-risk throttle Some(10)", "raise-risk throttle end-logins quarantine Some(10)");
        assert_eq!(
            last_alert([theft(300), theft(360), theft(420), theft(480)]),
            format!("bulk-decryption: {throttled}")
        );
        assert_eq!(last_alert(probes(300)), format!("probing: {throttled}"));
        assert_eq!(last_alert(probes(300).chain([theft(400)])), format!("bulk-decryption: {quarantined}"));
        let signatures = (0..12).map(|n| record(400, WEB, "CryptoService.Sign", &format!("{KEY}{n}"), "", json!({})));
        assert_eq!(last_alert(probes(300).chain(signatures)), "new-keys: raise-risk Some(10)", "its role came late");
        assert_eq!(last_alert(probes(300).chain([theft(4_000)])), format!("bulk-decryption: {throttled}"));
        assert_eq!(last_alert([weakening(300), theft(400)]), format!("bulk-decryption: {quarantined}"));
        assert_eq!(last_alert([weakening(370), theft(375)]), format!("bulk-decryption: {quarantined}"));
        let raise = record(300, WEB, "KeyService.UpdateKey", KEY, "", json!({"weakened": "budget"}));
        assert_eq!(last_alert([raise.clone()]), "tampering:  None");
        assert_eq!(last_alert([raise, theft(400)]), format!("bulk-decryption: {throttled}"));
        assert_eq!(last_alert([theft(300), weakening(330), theft(400)]), format!("bulk-decryption: {throttled}"));
    }

    #[test]
    fn locking_keys_is_contained_only_if_others_use_them() {
        let run = |creator: &'static str, user: &'static str| {
            let steps =
                [(creator, "KeyService.CreateKey"), (user, "CryptoService.Encrypt"), (CI, "KeyService.DisableKey")];
            let calls = (0..12).flat_map(|n| steps.map(|(caller, action)| (caller, action, format!("{KEY}{n}"))));
            last_alert(calls.map(|(caller, action, key)| record(300, caller, action, &key, "", json!({}))))
        };
        assert_eq!(run(CI, CI), "");
        assert_eq!(run("operators/ann", CI), "ransomware: raise-risk throttle Some(0)");
        assert_eq!(run(CI, WEB), "ransomware: raise-risk throttle end-logins quarantine isolate Some(0)");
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
        bytes[CHECKPOINT_MAGIC.len() - 1] = b'2';
        assert!(Detector::load(&bytes).unwrap_err().to_string().contains("format version"));
    }
}
