//! The only writers of tables: each keeps the indexes in step. `apply`'s handlers and the snapshot's reader both come
//! through here.

use ca::Whose;
use kms::key::At;
use serde::Serialize;
use serde::de::DeserializeOwned;
use types::{
    AgentName, AliasName, AttestorName, Binding, EntryName, KeyName, NamespaceName, NodeId, OperatorName, Principal,
    RequestId, Revision, SpkiHash, TokenId, TrustDomain,
};

use super::State;
use super::indexes::{count_in, count_out};
use crate::rows::{
    Agent, Alias, ApiTls, ApprovalRules, Attestor, Cluster, Counted, Departed, Destruction, Distrusted, Erased,
    Federation, Granted, Known, LastUse, Lives, Namespace, Node, Operator, PeerUnseal, PendingChange, Progress,
    Quarantine, Recovery, Report, Request, RootKeys, Settings, Token, Version, VersionKey, Withdrawal,
};
use crate::sum::encode_row;
use crate::table::{Table, TableId};

impl State {
    pub(crate) const fn progress_mut(&mut self) -> &mut Progress {
        &mut self.progress
    }

    pub(crate) fn put_cluster(&mut self, row: Cluster) {
        self.cluster.put((), row);
    }

    pub(crate) fn put_namespace(&mut self, name: NamespaceName, row: Namespace) {
        let life = row.life;
        let old = self.namespaces.put(name.clone(), row);
        self.indexes.swap_namespace(&name, old.map(|old| old.life), life);
    }

    pub(crate) fn put_operator(&mut self, name: OperatorName, row: Operator) {
        let spki = row.spki;
        let old = self.operators.put(name.clone(), row);
        self.indexes.swap_spki(old.map(|old| old.spki), spki, Principal::Operator(name));
    }

    pub(crate) fn put_binding(&mut self, binding: Binding, row: Granted) {
        self.indexes.set_binding(&binding, true);
        self.bindings.put(binding, row);
    }

    pub(crate) fn remove_binding(&mut self, binding: &Binding) -> bool {
        self.indexes.set_binding(binding, false);
        self.bindings.remove(binding).is_some()
    }

    pub(crate) fn put_agent(&mut self, name: AgentName, row: Agent) {
        let spki = row.spki;
        let old = self.agents.put(name.clone(), row);
        self.indexes.swap_spki(old.map(|old| old.spki), spki, Principal::Agent(name));
    }

    pub(crate) fn remove_agent(&mut self, name: &AgentName) {
        if let Some(old) = self.agents.remove(name) {
            self.indexes.spkis.remove(&old.spki);
        }
    }

    pub(crate) fn put_node(&mut self, id: NodeId, row: Node) {
        let spki = row.info.spki;
        let old = self.nodes.put(id, row);
        self.indexes.swap_spki(old.map(|old| old.info.spki), spki, Principal::Node(id));
    }

    pub(crate) fn remove_node(&mut self, id: NodeId) {
        self.reports.remove(&id);
        self.counted.remove(&id);
        if let Some(old) = self.nodes.remove(&id) {
            self.indexes.spkis.remove(&old.info.spki);
        }
    }

    pub(crate) fn put_version_number(&mut self, row: Version) {
        self.version.put((), row);
    }

    pub(crate) fn put_root_keys(&mut self, row: RootKeys) {
        self.root_keys.put((), row);
    }

    pub(crate) fn put_report(&mut self, id: NodeId, row: Report) {
        self.reports.put(id, row);
    }

    pub(crate) fn put_token(&mut self, id: TokenId, row: Token) {
        self.remove_token(&id);
        self.indexes.token_expiries.insert((row.expires, id));
        self.tokens.put(id, row);
    }

    pub(crate) fn remove_token(&mut self, id: &TokenId) {
        if let Some(old) = self.tokens.remove(id) {
            self.indexes.token_expiries.remove(&(old.expires, *id));
        }
    }

    /// A key's hash that never recognises anybody again.
    pub(crate) fn put_spent(&mut self, spki: SpkiHash, holder: Principal) {
        self.spent.put(spki, holder);
    }

    pub(crate) fn put_key(&mut self, namespace: NamespaceName, name: KeyName, row: kms::Key) {
        let place = (namespace, name);
        let old = self.keys.get(&place);
        let counted = row.usage.is_counted() || old.is_some_and(|old| old.usage.is_counted());
        self.indexes.swap_key((&place.0, &place.1), old, &row);
        if counted {
            self.indexes.set_usage((&place.0, &place.1), &row, self.usages.get(&(row.id, row.primary)));
        }
        self.keys.put(place, row);
    }

    /// Removes what is left of a key, of which no version is. One that went with its namespace is destroyed first: of a destroyed key nothing is
    /// due, counted or near a ceiling, so all that still names it is its id and its end.
    pub(crate) fn remove_key(&mut self, namespace: &NamespaceName, name: &KeyName, at: At) {
        let place = (namespace.clone(), name.clone());
        let Some(mut key) = self.keys.get(&place).cloned() else { return };
        key.destroy(at);
        let id = key.id;
        self.put_key(namespace.clone(), name.clone(), key);
        self.keys.remove(&place);
        self.indexes.key_ids.remove(&id);
        self.indexes.ended_keys.remove(&(at.now, id));
    }

    /// What was handed out of a version; its key is there, or comes later ([`State::take_keys`]).
    pub(crate) fn put_usage(&mut self, version: VersionKey, row: kms::VersionUsage) {
        self.usages.put(version, row);
        self.index_usage(version);
    }

    fn index_usage(&mut self, (id, number): VersionKey) {
        let place = self.indexes.key_ids.get(&id).cloned();
        let key = place.as_ref().and_then(|place| self.keys.get(place)).filter(|key| key.primary == number);
        if let Some(((namespace, name), key)) = place.as_ref().zip(key) {
            self.indexes.set_usage((namespace, name), key, self.usages.get(&(id, number)));
        }
    }

    /// Takes the keys of a state that holds nothing else, in place of its own.
    pub(crate) fn take_keys(&mut self, other: Self) {
        self.keys = other.keys;
        self.indexes.key_ids = other.indexes.key_ids;
        self.indexes.rotations = other.indexes.rotations;
        self.indexes.key_ends = other.indexes.key_ends;
        self.indexes.ended_keys = other.indexes.ended_keys;
        self.indexes.key_counts = other.indexes.key_counts;
        self.indexes.used_up = other.indexes.used_up;
        self.indexes.usage_levels = other.indexes.usage_levels;
        let counted: Vec<VersionKey> = self.usages.iter().map(|(version, _)| *version).collect();
        counted.into_iter().for_each(|version| self.index_usage(version));
    }

    pub(crate) fn put_version(&mut self, key: VersionKey, row: kms::KeyVersion) {
        let (scheduled, is_left) = (row.scheduled(), row.state != kms::VersionState::Destroyed);
        let old = self.versions.put(key, row);
        self.indexes.swap_version(key, old.and_then(|old| old.scheduled()), scheduled, is_left);
    }

    /// Removes a version, with what it did and what was handed out of it.
    pub(crate) fn remove_version(&mut self, key: VersionKey) {
        self.activities.remove(&key);
        if self.usages.remove(&key).is_some() {
            self.index_usage(key);
        }
        if let Some(old) = self.versions.remove(&key) {
            self.indexes.swap_version(key, old.scheduled(), None, false);
        }
    }

    pub(crate) fn put_activity(&mut self, version: VersionKey, row: kms::VersionActivity) {
        self.activities.put(version, row);
    }

    /// What was last used in a namespace. That never moves back, so the latest that was ever said is the latest of all.
    pub(crate) fn put_last_use(&mut self, namespace: NamespaceName, row: LastUse) {
        if self.last_uses.get(&namespace).is_none_or(|known| *known < row) {
            self.last_uses.put(namespace, row);
        }
    }

    pub(crate) fn put_counted(&mut self, node: NodeId, row: Counted) {
        self.counted.put(node, row);
    }

    pub(crate) fn put_known(&mut self, row: Known) {
        self.known.put((), row);
    }

    pub(crate) fn put_entry(&mut self, namespace: NamespaceName, name: EntryName, row: ca::Entry) {
        self.remove_entry(&namespace, &name);
        self.indexes.add_entry(&namespace, &name, &row);
        self.entries.put((namespace, name), row);
    }

    pub(crate) fn remove_entry(&mut self, namespace: &NamespaceName, name: &EntryName) {
        if let Some(old) = self.entries.remove(&(namespace.clone(), name.clone())) {
            self.indexes.remove_entry(namespace, name, &old);
        }
    }

    pub(crate) fn put_api_tls(&mut self, row: ApiTls) {
        self.api_tls.put((), row);
    }

    pub(crate) fn put_authority(&mut self, row: ca::Authority) {
        self.authorities.put(row.key, row);
    }

    pub(crate) fn remove_authority(&mut self, key: &SpkiHash) {
        self.authorities.remove(key);
    }

    pub(crate) fn put_request(&mut self, key: (RequestId, Principal), row: Request) {
        self.indexes.shares.add(&key.1, key.0);
        self.requests.put(key, row);
    }

    pub(crate) fn remove_request(&mut self, key: &(RequestId, Principal)) {
        if self.requests.remove(key).is_some() {
            self.indexes.shares.remove(&key.1, key.0);
        }
    }

    pub(crate) fn put_settings(&mut self, row: Settings) {
        self.settings.put((), row);
    }

    pub(crate) fn put_quarantine(&mut self, namespace: NamespaceName, row: Quarantine) {
        self.quarantines.put(namespace, row);
    }

    pub(crate) fn remove_quarantine(&mut self, namespace: &NamespaceName) -> bool {
        self.quarantines.remove(namespace).is_some()
    }

    pub(crate) fn put_destruction(&mut self, by: Revision, row: Destruction) {
        self.indexes.receipts.insert((row.key, by));
        self.destructions.put(by, row);
    }

    pub(crate) fn remove_destruction(&mut self, by: Revision) {
        if let Some(old) = self.destructions.remove(&by) {
            self.indexes.receipts.remove(&(old.key, by));
        }
    }

    pub(crate) fn put_erasure(&mut self, node: NodeId, upto: Revision, row: Erased) {
        self.erasures.put((node, upto), row);
    }

    pub(crate) fn remove_erasure(&mut self, node: NodeId, upto: Revision) {
        self.erasures.remove(&(node, upto));
    }

    pub(crate) fn put_departed(&mut self, node: NodeId, row: Departed) {
        self.departed.put(node, row);
    }

    pub(crate) fn remove_departed(&mut self, node: NodeId) {
        self.departed.remove(&node);
    }

    pub(crate) fn put_withdrawal(&mut self, key: (Revision, u32), row: Withdrawal) {
        self.withdrawals.put(key, row);
    }

    pub(crate) fn remove_withdrawal(&mut self, key: &(Revision, u32)) {
        self.withdrawals.remove(key);
    }

    pub(crate) fn put_recovery(&mut self, name: OperatorName, row: Recovery) {
        self.recoveries.put(name, row);
    }

    pub(crate) fn remove_recovery(&mut self, name: &OperatorName) {
        self.recoveries.remove(name);
    }

    pub(crate) fn put_peer_unseal(&mut self, row: PeerUnseal) {
        self.peer_unseal.put((), row);
    }

    pub(crate) fn put_alias(&mut self, namespace: NamespaceName, name: AliasName, row: Alias) {
        if self.aliases.put((namespace.clone(), name), row).is_none() {
            count_in(&mut self.indexes.alias_counts, &namespace);
        }
    }

    pub(crate) fn remove_alias(&mut self, namespace: &NamespaceName, name: &AliasName) {
        if self.aliases.remove(&(namespace.clone(), name.clone())).is_some() {
            count_out(&mut self.indexes.alias_counts, namespace);
        }
    }

    pub(crate) fn put_approval(&mut self, asked: Revision, row: PendingChange) {
        self.approvals.put(asked, row);
    }

    pub(crate) fn remove_approval(&mut self, asked: Revision) -> Option<PendingChange> {
        self.approvals.remove(&asked).map(|row| PendingChange::clone(&row))
    }

    pub(crate) fn put_approval_rules(&mut self, row: ApprovalRules) {
        self.approval_rules.put((), row);
    }

    pub(crate) fn remove_approval_rules(&mut self) {
        self.approval_rules.remove(&());
    }

    pub(crate) fn put_attestor(&mut self, name: AttestorName, row: Attestor) {
        self.attestors.put(name, row);
    }

    pub(crate) fn remove_attestor(&mut self, name: &AttestorName) -> bool {
        self.attestors.remove(name).is_some()
    }

    pub(crate) fn put_distrusted(&mut self, namespace: NamespaceName, whose: Whose, row: Distrusted) {
        self.distrusted.put((namespace, whose), row);
    }

    pub(crate) fn remove_distrusted(&mut self, namespace: NamespaceName, whose: Whose) {
        self.distrusted.remove(&(namespace, whose));
    }

    pub(crate) fn put_federation(&mut self, trust_domain: TrustDomain, row: Federation) {
        self.federations.put(trust_domain, row);
    }

    pub(crate) fn remove_federation(&mut self, trust_domain: &TrustDomain) -> bool {
        self.federations.remove(trust_domain).is_some()
    }

    pub(crate) fn put_lives(&mut self, row: Lives) {
        self.lives.put((), row);
    }

    pub(crate) fn put_horizon(&mut self, principal: Principal, id: RequestId) {
        self.remove_horizon(&principal);
        self.indexes.horizons.insert((id, principal.clone()));
        self.horizons.put(principal, id);
    }

    pub(crate) fn remove_horizon(&mut self, principal: &Principal) {
        if let Some(old) = self.horizons.remove(principal) {
            self.indexes.horizons.remove(&(*old, principal.clone()));
        }
    }
}

/// Why a stored row was not taken.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RowError {
    /// A newer build wrote it.
    #[error("a row of table {0}, which this build does not know")]
    UnknownTable(u8),
    /// The bytes are not a row of their table.
    #[error("a row of table {0} does not decode")]
    Malformed(u8),
    /// A row without even a table number.
    #[error("an empty row")]
    Empty,
}

impl State {
    /// Takes one row as [`write_rows`] gave it.
    pub(crate) fn read_row(&mut self, bytes: &[u8]) -> Result<(), RowError> {
        let (&table, bytes) = bytes.split_first().ok_or(RowError::Empty)?;
        let id = TableId::from_byte(table).ok_or(RowError::UnknownTable(table))?;
        match id {
            TableId::Cluster => row(table, bytes).map(|((), row)| self.put_cluster(row)),
            TableId::Progress => row(table, bytes).map(|((), row)| self.progress = row),
            TableId::Namespaces => row(table, bytes).map(|(key, row)| self.put_namespace(key, row)),
            TableId::Operators => row(table, bytes).map(|(key, row)| self.put_operator(key, row)),
            TableId::Bindings => row(table, bytes).map(|(key, row)| self.put_binding(key, row)),
            TableId::Agents => row(table, bytes).map(|(key, row)| self.put_agent(key, row)),
            TableId::Nodes => row(table, bytes).map(|(key, row)| self.put_node(key, row)),
            TableId::Reports => row(table, bytes).map(|(key, row)| self.put_report(key, row)),
            TableId::Tokens => row(table, bytes).map(|(key, row)| self.put_token(key, row)),
            TableId::Spent => row(table, bytes).map(|(key, row)| self.put_spent(key, row)),
            TableId::Keys => row(table, bytes).map(|((namespace, name), row)| self.put_key(namespace, name, row)),
            TableId::Versions => row(table, bytes).map(|(key, row)| self.put_version(key, row)),
            TableId::Entries => row(table, bytes).map(|((namespace, name), row)| self.put_entry(namespace, name, row)),
            TableId::Authorities => row(table, bytes).map(|(_key, row): (SpkiHash, _)| self.put_authority(row)),
            TableId::Requests => row(table, bytes).map(|(key, row)| self.put_request(key, row)),
            TableId::Horizons => row(table, bytes).map(|(principal, id)| self.put_horizon(principal, id)),
            TableId::Version => row(table, bytes).map(|((), row)| self.put_version_number(row)),
            TableId::Settings => row(table, bytes).map(|((), row)| self.put_settings(row)),
            TableId::Quarantines => row(table, bytes).map(|(namespace, row)| self.put_quarantine(namespace, row)),
            TableId::Destructions => row(table, bytes).map(|(by, row)| self.put_destruction(by, row)),
            TableId::Erasures => row(table, bytes).map(|((node, upto), row)| self.put_erasure(node, upto, row)),
            TableId::Departed => row(table, bytes).map(|(node, row)| self.put_departed(node, row)),
            TableId::RootKeys => row(table, bytes).map(|((), row)| self.put_root_keys(row)),
            TableId::Withdrawals => row(table, bytes).map(|(key, row)| self.put_withdrawal(key, row)),
            TableId::Lives => row(table, bytes).map(|((), row)| self.put_lives(row)),
            TableId::Recoveries => row(table, bytes).map(|(name, row)| self.put_recovery(name, row)),
            TableId::PeerUnseal => row(table, bytes).map(|((), row)| self.put_peer_unseal(row)),
            TableId::Aliases => row(table, bytes).map(|((namespace, name), row)| self.put_alias(namespace, name, row)),
            TableId::Usages => row(table, bytes).map(|(version, row)| self.put_usage(version, row)),
            TableId::Activities => row(table, bytes).map(|(version, row)| self.put_activity(version, row)),
            TableId::Counted => row(table, bytes).map(|(node, row)| self.put_counted(node, row)),
            TableId::Known => row(table, bytes).map(|((), row)| self.put_known(row)),
            TableId::Approvals => row(table, bytes).map(|(asked, row)| self.put_approval(asked, row)),
            TableId::ApprovalRules => row(table, bytes).map(|((), row)| self.put_approval_rules(row)),
            TableId::Attestors => row(table, bytes).map(|(name, row)| self.put_attestor(name, row)),
            TableId::Distrusted => row(table, bytes).map(|((ns, whose), row)| self.put_distrusted(ns, whose, row)),
            TableId::Federations => row(table, bytes).map(|(name, row)| self.put_federation(name, row)),
            TableId::LastUses => row(table, bytes).map(|(namespace, row)| self.put_last_use(namespace, row)),
            TableId::ApiTls => row(table, bytes).map(|((), row)| self.put_api_tls(row)),
        }
    }
}

/// Both halves of a row, and nothing after them.
fn row<K: DeserializeOwned, V: DeserializeOwned>(table: u8, bytes: &[u8]) -> Result<(K, V), RowError> {
    let whole = postcard::take_from_bytes::<K>(bytes).and_then(|(key, rest)| {
        let (row, rest) = postcard::take_from_bytes::<V>(rest)?;
        Ok((key, row, rest))
    });
    match whole {
        Ok((key, row, [])) => Ok((key, row)),
        _ => Err(RowError::Malformed(table)),
    }
}

/// Hands over every row, table by table in the order of their numbers, keys ascending.
///
/// # Errors
/// The first error of `take`.
pub(crate) fn write_rows<E>(state: &State, take: &mut impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
    let State {
        cluster,
        progress,
        namespaces,
        operators,
        bindings,
        agents,
        nodes,
        reports,
        tokens,
        spent,
        keys,
        versions,
        entries,
        authorities,
        requests,
        horizons,
        version,
        settings,
        quarantines,
        destructions,
        erasures,
        departed,
        root_keys,
        withdrawals,
        lives,
        recoveries,
        peer_unseal,
        aliases,
        usages,
        activities,
        counted,
        known,
        approvals,
        approval_rules,
        attestors,
        distrusted,
        federations,
        last_uses,
        api_tls,
        indexes: _,
    } = state;
    macro_rules! tables {
        ($($table:ident)*) => { $(write_table($table, take)?;)* };
    }
    tables!(cluster);
    take(&encode_row(TableId::Progress as u8, &(), progress))?;
    tables! {
        namespaces operators bindings agents nodes reports tokens spent keys versions entries authorities requests
        horizons version settings quarantines destructions erasures departed root_keys withdrawals lives recoveries
        peer_unseal aliases usages activities counted known approvals approval_rules attestors distrusted
        federations last_uses api_tls
    }
    Ok(())
}

fn write_table<K, V, E>(table: &Table<K, V>, take: &mut impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E>
where
    K: Ord + Clone + Serialize + DeserializeOwned,
    V: Serialize + DeserializeOwned,
{
    table.iter().try_for_each(|(key, row)| take(&encode_row(table.id() as u8, key, row)))
}
