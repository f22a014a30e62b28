//! Names data subjects in audit records by their keyed hashes, and finds the records that name one.

use types::SubjectHash;
use types::limits::{AUDIT_TEXT_BYTES_MAX, BATCH_ITEMS_MAX};

use crate::{Detail, DetailValue};

/// The field that holds the first bytes of each subject's hash, in hexadecimal and without separators.
const PREFIXES_FIELD: &str = "subject_prefixes";
const PREFIX_BYTES: usize = 5;
/// The fields in which changes list whole hashes. A long list continues in `erased_2` and so on.
const LIST_FIELDS: [&str; 3] = ["subject", "erased", "recreated"];

const _: () = assert!(2 * PREFIX_BYTES * BATCH_ITEMS_MAX <= AUDIT_TEXT_BYTES_MAX);

/// Adds the subjects of a call to its audit details. A full batch fits.
#[must_use]
pub fn add_subjects(detail: Detail, subjects: impl IntoIterator<Item = SubjectHash>) -> Detail {
    let prefixes: Vec<u8> = subjects.into_iter().flat_map(|subject| subject.0.into_iter().take(PREFIX_BYTES)).collect();
    if prefixes.is_empty() { detail } else { detail.text(PREFIXES_FIELD, &hex::encode(prefixes)) }
}

/// Returns whether `detail` names `subject`. Two subjects have the same prefix with a probability of 1 in 10^12.
#[must_use]
pub fn has_subject(detail: &Detail, subject: SubjectHash) -> bool {
    let text = |name: &str| match detail.get(name) {
        Some(DetailValue::Text(text)) => text.as_str(),
        _ => "",
    };
    // A hash can be split between two fields of a list.
    let list = |name: &&str| ["", "_2", "_3", "_4"].map(|suffix| text(&format!("{name}{suffix}"))).concat();
    let hash = subject.to_hex();
    text(PREFIXES_FIELD).as_bytes().chunks_exact(2 * PREFIX_BYTES).any(|prefix| hash.as_bytes().starts_with(prefix))
        || LIST_FIELDS.iter().map(list).any(|list| list.contains(&hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_each_subject_of_a_full_batch() {
        let subjects: Vec<SubjectHash> = (0..200).map(|byte| SubjectHash([byte; 16])).collect();
        let list = subjects.iter().map(|subject| subject.to_hex()).collect::<Vec<_>>().join(" ");
        let erased = Detail::new().long_text(&["erased", "erased_2", "erased_3", "erased_4"], &list);
        for detail in [add_subjects(Detail::new(), subjects.clone()), erased] {
            assert!(subjects.iter().all(|subject| has_subject(&detail, *subject)));
            assert!(!has_subject(&detail, SubjectHash([200; 16])));
        }
        assert!(!has_subject(&Detail::new().text("reason", &list), subjects[0]), "callers choose this text");
    }
}
