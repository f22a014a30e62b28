//! Summarizes the items of a batch call for its audit record (`docs/spec/audit.md` §2.1). The summary always fits in
//! one record, whatever the items' outcomes.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use types::detection::format_sketch;
use types::limits::{AUDIT_TEXT_BYTES_MAX, BATCH_ITEMS_MAX, KEY_VERSIONS_MAX};
use types::{Reason, Refusal};

use crate::{Detail, DetailValue};

/// Accumulates the outcomes of one batch call's items, in order.
#[derive(Clone, Debug, Default)]
pub struct BatchSummary {
    items: u64,
    /// Run-length encoded outcomes: the refusal reason (`None` for success) and the number of consecutive items.
    runs: Vec<(Option<Reason>, u64)>,
    versions: BTreeMap<u32, u64>,
    source_versions: BTreeMap<u32, u64>,
    pseudonyms: Vec<[u8; PSEUDONYM_PREFIX_BYTES]>,
    source_pseudonyms: Vec<[u8; PSEUDONYM_PREFIX_BYTES]>,
    fingerprints: Vec<u64>,
}

/// The audited properties of a batch item that succeeded.
#[derive(Clone, Copy, Debug, Default)]
pub struct BatchItem {
    /// The key version that was used.
    pub version: u32,
    /// For re-encryption, the key version that decrypted the input.
    pub source_version: Option<u32>,
    /// HMAC of the item's encryption context or message. The audit record of a non-batch call would contain the same
    /// value.
    pub pseudonym: Option<[u8; 32]>,
    /// For re-encryption, the HMAC of the source context, if it differs from the new context.
    pub source_pseudonym: Option<[u8; 32]>,
    /// A keyed hash of the ciphertext or masked value that was decrypted. See [`format_sketch`].
    pub fingerprint: Option<u64>,
}

/// Number of leading bytes of each pseudonym (an HMAC) that the audit record stores. With 40 bits, the chance of an
/// accidental match is 1 in 10^12.
const PSEUDONYM_PREFIX_BYTES: usize = 5;
/// Names of the detail fields that hold pseudonyms (HMACs) of encryption contexts, for single calls and for batches.
const CONTEXT_FIELDS: [&str; 4] = ["context", "contexts", "source_context", "source_contexts"];
/// Codes for refusal reasons, assigned in order of first occurrence.
const REASON_CODES: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

const _: () = assert!(Reason::ALL.len() <= REASON_CODES.len());
const _: () = assert!(2 * PSEUDONYM_PREFIX_BYTES * BATCH_ITEMS_MAX <= AUDIT_TEXT_BYTES_MAX);
// The worst case is `1000000:1 ` for each item. Repeated versions make the text shorter.
const _: () = assert!(KEY_VERSIONS_MAX <= 9_999_999 && 10 * BATCH_ITEMS_MAX <= AUDIT_TEXT_BYTES_MAX);

impl BatchSummary {
    /// Records the outcome of the next item.
    pub fn add(&mut self, outcome: Result<BatchItem, &Refusal>) {
        self.items += 1;
        let reason = outcome.err().map(|refusal| refusal.reason);
        match self.runs.last_mut() {
            Some((last, count)) if *last == reason => *count += 1,
            _ => self.runs.push((reason, 1)),
        }
        let Ok(BatchItem { version, source_version, pseudonym, source_pseudonym, fingerprint }) = outcome else {
            return;
        };
        self.fingerprints.extend(fingerprint);
        *self.versions.entry(version).or_default() += 1;
        if let Some(source) = source_version {
            *self.source_versions.entry(source).or_default() += 1;
        }
        for (prefixes, pseudonym) in
            [(&mut self.pseudonyms, pseudonym), (&mut self.source_pseudonyms, source_pseudonym)]
        {
            if let Some(prefix) = pseudonym.and_then(|pseudonym| pseudonym.first_chunk().copied())
                && !prefixes.contains(&prefix)
            {
                prefixes.push(prefix);
            }
        }
    }

    /// Adds the summary to `detail`, with the pseudonym prefixes in the field named `pseudonym_field`.
    #[must_use]
    pub fn add_to_detail(&self, detail: Detail, pseudonym_field: &'static str) -> Detail {
        let (outcomes, reasons) = self.format_outcomes();
        let texts = [
            ("outcomes", outcomes),
            ("reasons", reasons),
            ("versions", format_version_counts(&self.versions)),
            ("source_versions", format_version_counts(&self.source_versions)),
            (pseudonym_field, hex::encode(self.pseudonyms.concat())),
            ("source_contexts", hex::encode(self.source_pseudonyms.concat())),
            ("sketch", format_sketch(&self.fingerprints)),
        ];
        let present = texts.iter().filter(|(_, text)| !text.is_empty());
        present.fold(detail.count("items", self.items), |detail, (name, text)| detail.text(name, text))
    }

    fn format_outcomes(&self) -> (String, String) {
        let mut outcomes = String::new();
        let mut seen = Vec::new();
        for (reason, count) in &self.runs {
            let code = reason.map_or(b'.', |reason| {
                let at = seen.iter().position(|known| *known == reason).unwrap_or_else(|| {
                    seen.push(reason);
                    seen.len() - 1
                });
                REASON_CODES.get(at).copied().unwrap_or(b'?')
            });
            outcomes.push(char::from(code));
            if *count > 1 {
                // Writing to a String cannot fail.
                let _ = write!(outcomes, "{count}");
            }
        }
        let legend = REASON_CODES
            .iter()
            .zip(seen)
            .map(|(letter, reason)| format!("{}:{}", char::from(*letter), reason.as_str()));
        (outcomes, legend.collect::<Vec<_>>().join(" "))
    }
}

/// Returns whether `detail` refers to the encryption context whose HMAC is `pseudonym`. Batch records store only a
/// prefix of each HMAC, so they are matched by prefix.
#[must_use]
pub fn has_context(detail: &Detail, pseudonym: &[u8; 32]) -> bool {
    let mut context_fields = detail.iter().filter(|(name, _)| CONTEXT_FIELDS.contains(&name.as_str()));
    context_fields.any(|(_, value)| match value {
        DetailValue::Hmac(full) => full == pseudonym,
        DetailValue::Text(prefixes) => {
            let full = hex::encode(pseudonym);
            let mut prefixes = prefixes.as_str().as_bytes().chunks_exact(2 * PSEUDONYM_PREFIX_BYTES);
            prefixes.any(|prefix| full.as_bytes().starts_with(prefix))
        }
        DetailValue::Count(_) | DetailValue::Digest(_) => false,
    })
}

/// Returns how many items of a batch succeeded, or `None` if `detail` is not the summary of a batch.
#[must_use]
pub fn succeeded_items(detail: &Detail) -> Option<u64> {
    let Some(DetailValue::Text(outcomes)) = detail.get("outcomes") else {
        return (detail.get("items") == Some(&DetailValue::Count(0))).then_some(0);
    };
    let length = |run: &str| run.split(|c: char| !c.is_ascii_digit()).next().and_then(|digits| digits.parse().ok());
    Some(outcomes.as_str().split('.').skip(1).map(|run| length(run).unwrap_or(1_u64)).sum())
}

/// Formats item counts per key version in ascending version order, for example `3:40 12:1`.
#[must_use]
pub fn format_version_counts(versions: &BTreeMap<u32, u64>) -> String {
    versions.iter().map(|(version, count)| format!("{version}:{count}")).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Text;

    fn succeeded(version: u32) -> Result<BatchItem, Reason> {
        Ok(BatchItem { version, ..BatchItem::default() })
    }

    fn facts(outcomes: impl IntoIterator<Item = Result<BatchItem, Reason>>) -> Vec<(String, DetailValue)> {
        let mut batch = BatchSummary::default();
        for outcome in outcomes {
            let outcome = outcome.map_err(|reason| Refusal::new(reason, "no"));
            batch.add(outcome.as_ref().copied());
        }
        let detail = batch.add_to_detail(Detail::new(), "contexts");
        detail.iter().map(|(name, value)| (name.as_str().to_owned(), value.clone())).collect()
    }

    fn text(facts: &[(String, DetailValue)], name: &str) -> String {
        match facts.iter().find(|(known, _)| known == name) {
            Some((_, DetailValue::Text(text))) => text.as_str().to_owned(),
            other => panic!("`{name}` is {other:?}"),
        }
    }

    #[test]
    fn successes_are_read_back_from_a_summary() {
        let failure = Refusal::new(Reason::InvalidCiphertext, "no");
        let item = succeeded(1).expect("a success");
        for pattern in ["", "x", ".", "xx.x..xxx............x."] {
            let mut batch = BatchSummary::default();
            pattern.chars().for_each(|outcome| batch.add(if outcome == '.' { Ok(item) } else { Err(&failure) }));
            let detail = batch.add_to_detail(Detail::new(), "contexts");
            assert_eq!(succeeded_items(&detail), Some(pattern.matches('.').count() as u64), "{pattern}");
        }
        assert_eq!(succeeded_items(&Detail::new().count("items", 3)), None);
    }

    #[test]
    fn summarizes_outcome_runs_and_version_counts() {
        let bad = Err(Reason::InvalidCiphertext);
        let mut outcomes = vec![succeeded(3); 40];
        outcomes.extend([bad, bad, succeeded(12), Err(Reason::KeyDisabled), bad, succeeded(3)]);
        let facts = facts(outcomes);
        assert_eq!(facts[0], ("items".to_owned(), DetailValue::Count(46)));
        assert_eq!(text(&facts, "outcomes"), ".40a2.ba.");
        assert_eq!(text(&facts, "reasons"), "a:INVALID_CIPHERTEXT b:KEY_DISABLED");
        assert_eq!(text(&facts, "versions"), "3:41 12:1");
        assert_eq!(facts.len(), 4);
    }

    #[test]
    fn empty_fields_are_omitted() {
        assert_eq!(facts([]), [("items".to_owned(), DetailValue::Count(0))]);
        let refused = facts([Err(Reason::UsageExhausted); 7]);
        assert_eq!(text(&refused, "outcomes"), "a7");
        assert!(!refused.iter().any(|(name, _)| name == "versions"));
    }

    #[test]
    fn pseudonym_prefixes_are_deduplicated() {
        let with = |byte: u8| {
            let pseudonym = Some([byte; 32]);
            let source_pseudonym = Some([0xcd; 32]);
            Ok(BatchItem { version: 1, source_version: Some(2), pseudonym, source_pseudonym, fingerprint: None })
        };
        let facts = facts([with(0xab), with(0x01), with(0xab)]);
        assert_eq!(text(&facts, "contexts"), "ababababab0101010101");
        assert_eq!(text(&facts, "source_contexts"), "cdcdcdcdcd");
        assert_eq!(text(&facts, "source_versions"), "2:3");
    }

    #[test]
    fn context_matches_full_hmac_or_aligned_prefix() {
        let pseudonym = |start: [u8; PSEUDONYM_PREFIX_BYTES]| {
            let mut full = [0xee; 32];
            full[..PSEUDONYM_PREFIX_BYTES].copy_from_slice(&start);
            full
        };
        let [one, two, source] = [[1, 2, 3, 4, 5], [6, 7, 8, 9, 10], [11, 12, 13, 14, 15]].map(pseudonym);
        let mut batch = BatchSummary::default();
        for (own, source_pseudonym) in [(one, None), (two, Some(source))] {
            batch.add(Ok(BatchItem {
                version: 1,
                source_version: None,
                pseudonym: Some(own),
                source_pseudonym,
                fingerprint: None,
            }));
        }
        let many = batch.add_to_detail(Detail::new(), "contexts");
        assert!([one, two, source].iter().all(|present| has_context(&many, present)), "{many:?}");
        assert!(!has_context(&many, &pseudonym([4, 5, 6, 7, 8])), "must not match across two adjacent prefixes");
        let single = |name| Detail::new().with(name, DetailValue::Hmac(one));
        assert!(has_context(&single("context"), &one) && has_context(&single("source_context"), &one));
        assert!(!has_context(&single("signed"), &one), "a message HMAC must not match as a context");
        let mut other = one;
        other[31] ^= 1;
        assert!(!has_context(&single("context"), &other), "a single call's HMAC must match in full");
    }

    /// Truncating the summary would misreport the last key versions and batch items.
    #[test]
    fn largest_batch_is_not_truncated() {
        let items = u32::try_from(BATCH_ITEMS_MAX).expect("small");
        let pseudonym = |n: u32| {
            let mut bytes = [0; 32];
            bytes[..4].copy_from_slice(&n.to_be_bytes());
            Some(bytes)
        };
        let item = |n: u32| {
            Ok(BatchItem {
                fingerprint: Some(u64::MAX),
                version: KEY_VERSIONS_MAX - n,
                source_version: Some(KEY_VERSIONS_MAX - n),
                pseudonym: pseudonym(n),
                source_pseudonym: pseudonym(items + n),
            })
        };
        let reasons = Reason::ALL.iter().cycle().map(|reason| Err(*reason));
        for facts in [facts((0..items).map(item)), facts(reasons.take(BATCH_ITEMS_MAX))] {
            for (name, value) in facts {
                let DetailValue::Text(text) = value else { continue };
                assert!(!text.as_str().ends_with('~') && text.as_str().len() < AUDIT_TEXT_BYTES_MAX, "{name}: {text}");
                assert_eq!(Text::parse(text.as_str()), Ok(text.clone()), "{name}");
            }
        }
    }
}
