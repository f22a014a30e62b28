//! Joins the findings about one credential into an incident (docs/spec/detection.md §4).
//!
//! This happens when they are read, from the findings that the reader may see. An incident therefore does not reveal a
//! finding about a canary to a namespace.

use std::collections::BTreeMap;

use state::rows::Finding;
use state::{FindingId, State};
use types::credential::CredentialType::{self, Certificate, FixedToken, Key, Login, SecretId, Svid, Token};
use types::detection::{EvidenceSource, ItemTotal};
use types::shell::shell_quote;
use types::{NamespaceName, Principal, Time};

use crate::limits::INCIDENT_QUIET_PERIOD;

/// Returns, for each finding that the reader may see, the first finding of its incident.
pub(super) fn first_findings(state: &State, reader: Option<&NamespaceName>) -> BTreeMap<FindingId, FindingId> {
    let mut latest = BTreeMap::<_, (FindingId, Time)>::new();
    let visible = state.findings().filter(|(_, row)| reader.is_none() || row.namespace.as_ref() == reader);
    let mut firsts = BTreeMap::new();
    for (&id, row) in visible {
        if row.is_benign() {
            firsts.insert(id, id);
            continue;
        }
        let (first, end) =
            latest.entry((&row.subject, &row.credential, row.is_drill())).or_insert((id, row.last_event));
        if row.created.wall.since(*end) > INCIDENT_QUIET_PERIOD {
            *first = id;
        }
        *end = row.last_event.max(*end);
        firsts.insert(id, *first);
    }
    firsts
}

/// Returns the total of an incident. Of two counts that overlap, only the larger is added.
pub(super) fn total<'a>(counts: impl Iterator<Item = &'a ItemTotal>) -> Option<ItemTotal> {
    let mut counts: Vec<&ItemTotal> = counts.collect();
    counts.sort_by_key(|taken| (taken.since, taken.until));
    counts.dedup_by(|later, kept| {
        let overlaps = later.since == kept.since || later.since < kept.until;
        if overlaps && later.items >= kept.items {
            *kept = *later;
        }
        overlaps
    });
    counts.into_iter().cloned().reduce(|mut total, later| {
        total.until = later.until;
        total.items = total.items.saturating_add(later.items);
        for (key, items) in later.keys {
            let sum = total.keys.entry(key).or_default();
            *sum = sum.saturating_add(items);
        }
        total
    })
}

/// Returns the command that revokes a finding's credential. If that cannot be revoked alone, or is not known, the
/// command revokes all that the subject has been issued. There is none unless a node has authenticated the subject.
pub(super) fn revoke_command(state: &State, row: &Finding) -> Option<String> {
    let subject = Principal::parse(&row.subject).filter(|_| row.sources.contains_key(&EvidenceSource::Node))?;
    // A user chooses its own name, and the command is meant to be pasted into a shell.
    let quoted = shell_quote(&row.subject);
    // AWS credentials end with the token that created them.
    let arguments = match (CredentialType::split_parent(&row.credential), subject) {
        _ if row.is_benign() => return None,
        // Another caller may have used up the budget.
        _ if row.rule.as_str() == "budget" && row.credential.is_empty() => return None,
        (Some((Token | Login | FixedToken | SecretId | Certificate, id)), _) => format!("auth token revoke {id}"),
        (Some((Key, _)), Principal::Operator(name)) => format!("auth operator revoke {name}"),
        (_, Principal::Agent(name)) => format!("agent ban {name}"),
        (_, Principal::AcmeAccount(namespace, account)) => {
            format!("ca acme-account deactivate {} --namespace {namespace}", account.to_hex())
        }
        (Some((Svid, id)), Principal::Workload(workload)) => {
            format!("security identity revoke --serial {id} --namespace {}", state.path_prefixes().owner(&workload)?)
        }
        (_, Principal::Workload(workload)) => {
            format!("security identity revoke {quoted} --namespace {}", state.path_prefixes().owner(&workload)?)
        }
        (_, Principal::Operator(_) | Principal::User(_) | Principal::IdentityProvider(_)) => {
            format!("security identity revoke {quoted}")
        }
        _ => return None,
    };
    Some(format!("chancery {arguments}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_counts_are_added_once() {
        let sum = |counts: &[(u64, u64, u64)]| {
            let count = |&(since, until, items)| ItemTotal {
                since: Time(since),
                until: Time(until),
                items,
                ..ItemTotal::default()
            };
            total(counts.iter().map(count).collect::<Vec<_>>().iter()).map(|total| total.items)
        };
        assert_eq!(sum(&[(0, 5, 10), (0, 9, 30), (20, 30, 7)]), Some(37));
        assert_eq!(sum(&[(0, 9, 30), (4, 9, 20)]), Some(30));
    }
}
