//! Compares each feature's `tests/approvals.txt` with the code, so that no new call skips the approval decision.
//!
//! A row has the call, the kind of approval that it needs when approval rules are enabled or `none`, and then the
//! condition or the reason. Reads and CryptoService calls change nothing and are not listed.
//!
//! A call needs approval if one admin could use it to destroy data, obtain or choose key material, control unsealing,
//! or remove the other approvers.

use std::collections::BTreeMap;

use types::Action;
use types::action::ActionKind;
use types::approvals::ApprovalKind;

const REVIEWED: &str = concat!(
    include_str!("../../../../kms/service/tests/approvals.txt"),
    include_str!("../../../../ca/service/tests/approvals.txt"),
    include_str!("../../../../access/service/tests/approvals.txt"),
    include_str!("../../../../audit/service/tests/approvals.txt"),
    include_str!("../../../../security/service/tests/approvals.txt"),
    include_str!("../../../../server/cluster/tests/approvals.txt"),
    include_str!("../../../../compat/vault/tests/approvals.txt"),
);

/// `every_endpoint_has_an_action` checks that the actions match the RPCs.
#[test]
fn every_mutation_has_reviewed_approval_kind() {
    let mut reviewed = BTreeMap::new();
    for row in REVIEWED.lines().filter(|row| !row.is_empty() && !row.starts_with('#')) {
        let mut words = row.split_whitespace();
        let (call, kind) = (words.next().unwrap(), words.next().unwrap());
        assert!(words.next().is_some(), "{call}: the row needs a condition or a reason");
        assert!(reviewed.insert(call, kind).is_none(), "{call} has two rows");
    }
    let is_listed = |action: &&Action| match action.kind() {
        ActionKind::Mutate => true,
        ActionKind::Use => !action.as_str().starts_with("CryptoService."),
        ActionKind::Read => false,
    };
    for action in Action::ALL.iter().filter(is_listed) {
        let (call, in_code) = (action.as_str(), ApprovalKind::for_action(*action).map_or("none", ApprovalKind::as_str));
        assert_eq!(
            reviewed.remove(call),
            Some(in_code),
            "{call}: add or correct its row in its feature's tests/approvals.txt"
        );
    }
    assert!(reviewed.is_empty(), "rows for unknown calls: {reviewed:?}");
}
