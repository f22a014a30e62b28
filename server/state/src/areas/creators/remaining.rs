//! Lists what still gives access among the things that an operator is responsible for.

use std::collections::BTreeMap;

use types::{Moment, OperatorName};

use crate::limits::REMAINING_ACCESS_PER_KIND_MAX;
use crate::model::{AccessItem, AcmeAccountStatus};
use crate::store::State;

/// The result of [`State::remaining_access`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RemainingAccess {
    /// At most [`REMAINING_ACCESS_PER_KIND_MAX`] items of each kind.
    pub items: Vec<RemainingItem>,
    /// The number of further items, by kind.
    pub omitted: BTreeMap<&'static str, u64>,
}

/// One item of [`RemainingAccess`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RemainingItem {
    /// What gives access.
    pub item: AccessItem,
    /// The principal that created it. Empty if that is not known.
    pub creator: String,
    /// Whether the operator created or changed it itself, and not through another principal.
    pub is_direct: bool,
}

impl State {
    /// Returns the items that give access now, and that `operator` is responsible for. It reads every such
    /// item of the cluster.
    #[must_use]
    pub fn remaining_access(&self, operator: &OperatorName) -> RemainingAccess {
        let mut remaining = RemainingAccess::default();
        let mut listed = BTreeMap::new();
        let count = |counts: &mut BTreeMap<&'static str, u64>, item: &AccessItem| {
            let count = counts.entry(item.kind()).or_default();
            *count = count.saturating_add(1);
            *count
        };
        for item in live_items(self, self.now()) {
            let row = self.creators(&item);
            let is_direct = row.direct.contains(operator);
            // Any operator may be behind an item from before creators were recorded.
            if !is_direct && !row.indirect.contains(operator) && !row.creator.is_empty() {
                continue;
            }
            if count(&mut listed, &item) > REMAINING_ACCESS_PER_KIND_MAX as u64 {
                count(&mut remaining.omitted, &item);
            } else {
                remaining.items.push(RemainingItem { item, creator: row.creator, is_direct });
            }
        }
        remaining
    }
}

/// Returns the SCIM tokens, login secrets and ACME keys that are valid at `now`, or whose logins are.
pub(super) fn live_secrets(state: &State, now: Moment) -> impl Iterator<Item = AccessItem> {
    let tokens = state
        .access_token_table()
        .iter()
        .filter(move |(id, row)| row.is_active(now) || state.has_active_children(**id, now));
    let keys = state.acme_key_table().iter().filter(move |(_, row)| !row.expires().has_passed(now));
    tokens
        .filter_map(|(id, row)| AccessItem::of_token(*id, row.grant.kind()))
        .chain(keys.map(|((ns, id), _)| AccessItem::AcmeKey(ns.clone(), *id)))
}

/// Returns every item that is neither revoked nor expired at `now`, grouped by kind.
fn live_items(state: &State, now: Moment) -> impl Iterator<Item = AccessItem> {
    use AccessItem as Item;
    // An expired operator counts, because it keeps its roles if it is enrolled again.
    let operators = state.operator_table().iter().filter(|(_, row)| row.revoked.is_none());
    let join_tokens = state.token_table().iter().filter(move |(_, row)| state.is_token_usable(row, now));
    let members =
        state.group_table().iter().flat_map(|(group, row)| row.members.iter().map(move |member| (group, member)));
    let bindings = state.binding_table().iter().filter(move |(_, row)| !row.has_expired(now));
    let policies =
        state.policy_set_table().iter().flat_map(|(scope, row)| row.documents.keys().map(move |name| (scope, name)));
    let agents =
        state.agent_table().iter().filter(move |(_, row)| row.revoked.is_none() && !row.expires.has_passed(now));
    let entries = state.entry_table().iter().filter(move |(_, row)| !row.has_expired(now));
    let profiles = state.certificate_profile_table().iter();
    let accounts = state.acme_account_table().iter().filter(|(_, row)| row.status == AcmeAccountStatus::Valid);
    let certificates =
        state.certificate_table().iter().filter(move |(_, row)| row.revocation.is_none() && now.wall < row.not_after);
    let kinds: [Box<dyn Iterator<Item = AccessItem>>; 18] = [
        Box::new(operators.map(|(name, _)| Item::Operator(name.clone()))),
        Box::new(state.node_table().iter().map(|(id, _)| Item::Node(*id))),
        Box::new(state.identity_provider_table().iter().map(|(name, _)| Item::IdentityProvider(name.clone()))),
        Box::new(state.login_role_table().iter().map(|(name, _)| Item::LoginRole(name.clone()))),
        Box::new(live_secrets(state, now)),
        Box::new(join_tokens.map(|(id, _)| Item::JoinToken(*id))),
        Box::new(members.map(|(group, member)| Item::GroupMember(group.clone(), member.clone()))),
        Box::new(bindings.map(|(binding, _)| Item::Binding(Box::new(binding.clone())))),
        Box::new(policies.map(|(scope, name)| Item::Policy(scope.clone(), name.clone()))),
        Box::new(state.attestor_table().iter().map(|(name, _)| Item::Attestor(name.clone()))),
        Box::new(agents.map(|(name, _)| Item::Agent(name.clone()))),
        Box::new(state.federation_table().iter().map(|(name, _)| Item::Federation(name.clone()))),
        Box::new(state.external_authorities().into_iter().map(|_| Item::ExternalAuthorities)),
        Box::new(state.undestroyed_namespaces().map(|(name, _)| Item::Namespace(name.clone()))),
        Box::new(entries.map(|((ns, name), _)| Item::Entry(ns.clone(), name.clone()))),
        Box::new(profiles.map(|((ns, name), _)| Item::CertificateProfile(ns.clone(), name.clone()))),
        Box::new(accounts.map(|((ns, id), _)| Item::AcmeAccount(ns.clone(), *id))),
        Box::new(certificates.map(|(serial, _)| Item::Certificate(*serial))),
    ];
    kinds.into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use access::provider::ProviderConfig;
    use types::{IdentityProviderName, Revision, Time};

    use super::*;
    use crate::model::IdentityProvider;

    #[test]
    fn item_without_a_creator_is_listed_for_every_operator() {
        let mut state = State::new();
        let name = IdentityProviderName::parse("corp").expect("valid name");
        let config = ProviderConfig::new("https://corp.example", "");
        let revision = Revision(1);
        let row = IdentityProvider { config, revision, set_revision: revision, updated: Time(1), fetch_error: None };
        state.put_identity_provider(name.clone(), row);
        let expected =
            RemainingItem { item: AccessItem::IdentityProvider(name), creator: String::new(), is_direct: false };
        assert_eq!(state.remaining_access(&OperatorName::parse("anyone").expect("valid name")).items, [expected]);
    }
}
