//! Counts the whole cluster's key operations and issued credentials in each minute of the last day.

use serde::{Deserialize, Serialize};
use types::{Millis, Time};

use crate::{Event, Outcome};

const MINUTE: Millis = Millis::from_secs(60);
const DAY_MINUTES: usize = 24 * 60;

/// The counts of one minute. Each item of a batch counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UsageCounts {
    /// The start of the minute.
    pub start: Time,
    /// Ciphertexts, data keys, masked values, signatures and MACs that were produced.
    pub protected: u64,
    /// Decryptions, verifications, unmasked values and reads of a KMIP object's secret.
    pub processed: u64,
    /// Key operations that were denied or failed.
    pub refused: u64,
    /// X.509-SVIDs that were issued.
    pub x509_svids: u64,
    /// JWT-SVIDs that were issued.
    pub jwt_svids: u64,
    /// Certificates that were issued under a profile.
    pub certificates: u64,
}

/// A ring with a slot for each minute of a day.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Usage(Vec<UsageCounts>);

impl Usage {
    pub(super) fn add(&mut self, event: &Event) {
        let index = (event.at.0 / MINUTE.0) as usize % DAY_MINUTES;
        if self.0.is_empty() {
            self.0.resize(DAY_MINUTES, UsageCounts::default());
        }
        let start = Time(event.at.0 - event.at.0 % MINUTE.0);
        let Some(counts) = self.0.get_mut(index).filter(|counts| counts.start <= start) else { return };
        if counts.start < start {
            *counts = UsageCounts { start, ..UsageCounts::default() };
        }
        counts.add(event);
    }

    /// Returns the minutes of the day before `now` in which anything was counted, oldest first.
    pub(super) fn last_day(&self, now: Time) -> Vec<UsageCounts> {
        let is_recent = |counts: &UsageCounts| counts.start <= now && now.since(counts.start) < Millis::from_days(1);
        let is_used = |counts: &UsageCounts| *counts != UsageCounts { start: counts.start, ..UsageCounts::default() };
        let mut minutes: Vec<_> = self.0.iter().copied().filter(is_recent).filter(is_used).collect();
        minutes.sort_by_key(|counts| counts.start);
        minutes
    }
}

impl UsageCounts {
    fn add(&mut self, event: &Event) {
        let method = event.method();
        let is_allowed = event.outcome == Outcome::Allow;
        let (counter, is_key_operation) = match method.strip_prefix("Batch").unwrap_or(method) {
            // A stream has a second record for its end.
            "EncryptStream" | "DecryptStream" if event.text("stream").is_some_and(|stage| stage != "started") => return,
            "Encrypt" | "EncryptStream" | "ReEncrypt" | "GenerateDataKey" | "GenerateDataKeys" | "Sign"
            | "GenerateMac" | "GenerateMacs" | "Mask" | "Remask" => (&mut self.protected, true),
            "EncryptForSubject" | "EncryptWithKmipObject" => (&mut self.protected, true),
            "Decrypt" | "DecryptStream" | "AsymmetricDecrypt" | "Verify" | "VerifyMac" | "VerifyMacs" | "Unmask" => {
                (&mut self.processed, true)
            }
            "DecryptForSubject" | "DecryptWithKmipObject" | "ExportKmipObject" => (&mut self.processed, true),
            "IssueX509Svid" => (&mut self.x509_svids, false),
            "IssueJwtSvid" => (&mut self.jwt_svids, false),
            "CreateCertificate" | "FinalizeAcmeOrder" if event.has("serial") && !event.changed_nothing() => {
                (&mut self.certificates, false)
            }
            _ => return,
        };
        let successes = if is_allowed { event.successes() } else { 0 };
        *counter = counter.saturating_add(successes);
        if is_key_operation {
            self.refused = self.refused.saturating_add(event.count.saturating_sub(successes));
        }
    }
}
