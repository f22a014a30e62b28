//! Finds the items that a command created, updated or removed.

use std::collections::BTreeSet;

use ca::Serial;
use types::{
    AcmeAccountId, AcmeKeyId, AgentName, AttestorName, Binding, CertificateProfileName, EntryName, GroupName,
    IdentityProviderName, LoginRoleName, NamespaceName, NodeId, OperatorName, Principal, Scope, TokenId, TrustDomain,
};

use crate::model::{
    AccessItem, AccessToken, AcmeAccount, AcmeKey, Agent, Attestor, Certificate, CertificateProfile,
    ExternalAuthorities, Federation, Group, IdentityProvider, LoginRole, Namespace, Node, Operator, PolicySet,
    RoleGrant, Token,
};
use crate::store::State;
use crate::store::table::{HotTable, Row, StoredKey, Table};

/// What happened to an item.
#[derive(Clone, Copy)]
pub(super) enum Change {
    Created,
    /// It may give other access than before, so the actor is responsible for it too.
    Updated,
    Removed,
}

/// The tables whose rows give access, as they were before a command. Cloning a table is O(1).
pub(crate) struct AccessTables {
    operators: HotTable<OperatorName, Operator>,
    nodes: Table<NodeId, Node>,
    providers: Table<IdentityProviderName, IdentityProvider>,
    login_roles: Table<LoginRoleName, LoginRole>,
    access_tokens: HotTable<TokenId, AccessToken>,
    join_tokens: HotTable<TokenId, Token>,
    groups: Table<GroupName, Group>,
    bindings: HotTable<Binding, RoleGrant>,
    policies: Table<Scope, PolicySet>,
    attestors: Table<AttestorName, Attestor>,
    agents: HotTable<AgentName, Agent>,
    federations: Table<TrustDomain, Federation>,
    external_authorities: Table<(), ExternalAuthorities>,
    entries: HotTable<(NamespaceName, EntryName), ca::Entry>,
    profiles: Table<(NamespaceName, CertificateProfileName), CertificateProfile>,
    acme_keys: Table<(NamespaceName, AcmeKeyId), AcmeKey>,
    acme_accounts: Table<(NamespaceName, AcmeAccountId), AcmeAccount>,
    certificates: HotTable<Serial, Certificate>,
    namespaces: HotTable<NamespaceName, Namespace>,
}

#[derive(Default)]
struct Changes(Vec<(AccessItem, Change)>);

impl AccessTables {
    pub(crate) fn of(state: &State) -> Self {
        Self {
            operators: state.operator_table().clone(),
            nodes: state.node_table().clone(),
            providers: state.identity_provider_table().clone(),
            login_roles: state.login_role_table().clone(),
            access_tokens: state.access_token_table().clone(),
            join_tokens: state.token_table().clone(),
            groups: state.group_table().clone(),
            bindings: state.binding_table().clone(),
            policies: state.policy_set_table().clone(),
            attestors: state.attestor_table().clone(),
            agents: state.agent_table().clone(),
            federations: state.federation_table().clone(),
            external_authorities: state.external_authorities_row().clone(),
            entries: state.entry_table().clone(),
            profiles: state.certificate_profile_table().clone(),
            acme_keys: state.acme_key_table().clone(),
            acme_accounts: state.acme_account_table().clone(),
            certificates: state.certificate_table().clone(),
            namespaces: state.namespace_table().clone(),
        }
    }

    pub(super) fn join_token_creator(&self, id: &TokenId) -> Option<&Principal> {
        self.join_tokens.get(id).map(|token| &token.created_by)
    }

    /// Returns how `state` differs from these tables. The cost depends on the number of changed rows.
    pub(super) fn changes(&self, state: &State) -> Vec<(AccessItem, Change)> {
        use AccessItem as Item;
        let mut changes = Changes::default();
        // The holder of a new key has nothing from the holder of the old one.
        let new_key = |is_new: bool| is_new.then_some(Change::Created);
        let updated = |is_updated: bool| is_updated.then_some(Change::Updated);
        changes.add(&self.operators, state.operator_table(), Item::Operator, |old, new| new_key(old.spki != new.spki));
        changes.add(&self.nodes, state.node_table(), Item::Node, |_, _| None);
        changes.add(&self.providers, state.identity_provider_table(), Item::IdentityProvider, |old, new| {
            updated(old.set_revision != new.set_revision)
        });
        changes.add(&self.login_roles, state.login_role_table(), Item::LoginRole, |_, _| updated(true));
        changes.add(&self.join_tokens, state.token_table(), Item::JoinToken, |_, _| None);
        let binding = |binding| Item::Binding(Box::new(binding));
        changes.add(&self.bindings, state.binding_table(), binding, |_, _| updated(true));
        changes.add(&self.attestors, state.attestor_table(), Item::Attestor, |old, new| {
            updated(old.revision != new.revision)
        });
        changes.add(&self.agents, state.agent_table(), Item::Agent, |old, new| new_key(old.spki != new.spki));
        changes.add(&self.federations, state.federation_table(), Item::Federation, |old, new| {
            updated(old.revision != new.revision)
        });
        let external = |()| Item::ExternalAuthorities;
        changes.add(&self.external_authorities, state.external_authorities_row(), external, |old, new| {
            updated(old.revision != new.revision)
        });
        changes.add(
            &self.entries,
            state.entry_table(),
            |(ns, name)| Item::Entry(ns, name),
            |old, new| updated(old.spec() != new.spec()),
        );
        let profile = |(ns, name)| Item::CertificateProfile(ns, name);
        changes.add(&self.profiles, state.certificate_profile_table(), profile, |_, _| updated(true));
        changes.add(&self.acme_keys, state.acme_key_table(), |(ns, id)| Item::AcmeKey(ns, id), |_, _| None);
        changes.add(&self.acme_accounts, state.acme_account_table(), |(ns, id)| Item::AcmeAccount(ns, id), |_, _| None);
        changes.add(&self.certificates, state.certificate_table(), Item::Certificate, |_, _| None);
        changes.add(&self.namespaces, state.namespace_table(), Item::Namespace, |old, new| {
            let old = &old.settings;
            let new = &new.settings;
            updated(
                old.dns_suffixes != new.dns_suffixes
                    || old.path_prefixes != new.path_prefixes
                    || old.selectors != new.selectors
                    || old.denied_profiles != new.denied_profiles
                    || old.trusted_on_shared_agents != new.trusted_on_shared_agents,
            )
        });
        for (id, old, new) in state.access_token_table().changes_since(&self.access_tokens) {
            if let Some(item) = old.or(new).and_then(|row| Item::of_token(*id, row.grant.kind())) {
                // An expired secret ID can be imported again.
                changes.add_row(|| item, old, new, |old, new| updated(old.created != new.created));
            }
        }
        for (group, old, new) in state.group_table().changes_since(&self.groups) {
            let members: BTreeSet<_> = old.into_iter().chain(new).flat_map(|row| &row.members).collect();
            for member in members {
                let old = old.and_then(|row| row.members.get(member));
                let new = new.and_then(|row| row.members.get(member));
                changes.add_row(|| Item::GroupMember(group.clone(), member.clone()), old, new, |_, _| None);
            }
        }
        for (scope, old, new) in state.policy_set_table().changes_since(&self.policies) {
            let names: BTreeSet<_> = old.into_iter().chain(new).flat_map(|row| row.documents.keys()).collect();
            for name in names {
                let old = old.and_then(|row| row.documents.get(name));
                let new = new.and_then(|row| row.documents.get(name));
                let item = || Item::Policy(scope.clone(), name.clone());
                changes.add_row(item, old, new, |old, new| updated(old.text != new.text));
            }
        }
        changes.0
    }
}

impl Changes {
    /// Adds the rows that differ between two clones of a table. `compare` classifies a row that is in both.
    fn add<K: Clone + 'static, V: Row + PartialEq, S: StoredKey<K>>(
        &mut self,
        old: &Table<K, V, S>,
        new: &Table<K, V, S>,
        item: impl Fn(K) -> AccessItem,
        compare: impl Fn(&V, &V) -> Option<Change>,
    ) {
        for (key, old, new) in new.changes_since(old) {
            self.add_row(|| item(key.clone()), old, new, &compare);
        }
    }

    /// Adds a row, given its value before and after the command. `None` means that it does not exist.
    fn add_row<V>(
        &mut self,
        item: impl FnOnce() -> AccessItem,
        old: Option<&V>,
        new: Option<&V>,
        compare: impl FnOnce(&V, &V) -> Option<Change>,
    ) {
        let change = match (old, new) {
            (None, _) => Some(Change::Created),
            (_, None) => Some(Change::Removed),
            (Some(old), Some(new)) => compare(old, new),
        };
        self.0.extend(change.map(|change| (item(), change)));
    }
}
