//! Reference model that checks every log entry. It tracks accepted commands in plain maps, independently of the state's
//! tables.

use std::collections::{BTreeMap, BTreeSet};

use ca::Parent;
use kms::RotationCause;
use state::limits::{EXPIRED_ENTRY_RETENTION, IDEMPOTENCY_RETENTION};
use state::{
    AgentCommand, AliasCommand, AttestorCommand, AuthorityCommand, ClusterCommand, Command, Entry, EntryCommand,
    JoinKind, JoinTokenCommand, KeyCommand, NamespaceCommand, NewCluster, NodeCommand, NodeInfo, OperatorCommand,
    Outcome, PolicyCommand, PostureCommand, Reply, RoleCommand, RootKeyCommand, State, UsageCommand,
};
use types::{
    AgentName, Binding, Moment, NamespaceName, NodeId, OperatorName, Principal, Reason, Refusal, RequestId, Role,
    RunningTime, Scope, SpkiHash, Time, TokenId,
};

use crate::access;
use crate::activity::ActivityModel;
use crate::aliases::AliasModel;
use crate::clock::ClockModel;
use crate::data_subjects;
use crate::keys::{CheckContext, KeysModel};
use crate::pki;
use crate::responses;
use crate::revocations::check_svids_still_trusted;
use crate::root_keys::RootKeyModel;
use crate::unseal::UnsealModel;
use crate::usage::UsageModel;
use crate::world::RunStats;

/// Result of a check. The error describes the violation.
type CheckResult = Result<(), String>;

/// Hash of a request body, the response to that request, and the running time of the response.
type StoredResponse = ([u8; 32], Result<Reply, Refusal>, RunningTime);

/// Reference model of the state machine.
#[derive(Debug, Default)]
pub struct Model {
    initialized: bool,
    global_revision: u64,
    namespace_revisions: BTreeMap<NamespaceName, u64>,
    keys: KeysModel,
    responses: BTreeMap<(Principal, RequestId), StoredResponse>,
    tokens: BTreeMap<TokenId, ([u8; 32], JoinKind, Time)>,
    bindings: BTreeSet<Binding>,
    /// Public keys of operators, agents and nodes that were revoked, replaced or removed.
    revoked_keys: BTreeSet<SpkiHash>,
    principal_keys: BTreeMap<Principal, SpkiHash>,
    last_node: u64,
    audit_leaves: u64,
    root_keys: RootKeyModel,
    trust: UnsealModel,
    aliases: AliasModel,
    usage: UsageModel,
    activity: ActivityModel,
    clock: ClockModel,
    /// True if the last admin's enrollment has expired.
    admins_expired: bool,
}

impl Model {
    /// Creates the model of an empty log.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Checks one entry against the states before and after it, and updates the model.
    ///
    /// # Errors
    /// Returns a description of the violated invariant.
    pub fn check_entry(&mut self, before: &State, entry: &Entry, outcome: &Outcome, after: &State) -> CheckResult {
        let is_repeat = self.check_idempotency(entry, outcome, after)?;
        self.clock.apply(&entry.proposal, before, after)?;
        if outcome.reply.is_err() || is_repeat {
            // The hash covers the time, which even a refused report advances.
            let unchanged = entry.proposal.uptime.is_some() || before.content_hash() == after.content_hash();
            ensure!(unchanged, "a refused or repeated entry changed the state");
            ensure!(outcome.effects.is_empty(), "a refused or repeated entry has effects");
        }
        self.check_monotonicity(before, after)?;
        self.check_audit_record(before, entry, outcome, after)?;
        if outcome.reply.is_ok() && !is_repeat {
            self.check_preconditions(before, entry)?;
            data_subjects::check(&entry.proposal.command, before, after)?;
            pki::check(&entry.proposal.command, before, after)?;
            crate::svid_root::check(before, after)?;
            if access::is_access_command(&entry.proposal.command) {
                access::check(&entry.proposal.command, before, after)?;
                // Whether these commands change a revision depends on rows that the model does not track.
                self.global_revision = after.global_revision().0;
                self.namespace_revisions.extend(after.namespaces().map(|(name, row)| (name.clone(), row.revision.0)));
            } else if responses::is_security_command(&entry.proposal.command) {
                responses::check(&entry.proposal.command, before, after)?;
                self.global_revision = after.global_revision().0;
            } else if !matches!(entry.proposal.command, Command::Subject(_) | Command::Hold(_))
                && !pki::is_pki_command(&entry.proposal.command)
            {
                self.apply(before, entry, outcome, after)?;
            }
            self.activity.apply(&entry.proposal.command, before, after)?;
        }
        if outcome.reply.is_ok() && !entry.proposal.command.requires_fence() {
            check_no_access_removed(before, after, &entry.proposal.command)?;
        }
        self.check_principals(after, after.now() != before.now())
    }

    /// Checks the entire state: nothing that was created is lost or modified.
    ///
    /// # Errors
    /// Returns a description of the first difference from the model.
    pub fn check_state(&self, state: &State) -> CheckResult {
        self.keys.check(state)?;
        self.usage.check(state)?;
        self.activity.check(state)?;
        self.aliases.check(state)
    }

    /// Adds an entry to the run statistics.
    pub(crate) fn update_stats(&self, entry: &Entry, outcome: &Outcome, stats: &mut RunStats) {
        stats.entries += 1;
        match &outcome.reply {
            Ok(_) => stats.accepted += 1,
            Err(refusal) if refusal.reason == Reason::Conflict => stats.stale += 1,
            Err(refusal) if refusal.reason == Reason::UsageExhausted => stats.exhausted += 1,
            Err(_) => {}
        }
        let is_repeat =
            outcome.record.as_ref().is_some_and(|leaf| String::from_utf8_lossy(&leaf.bytes).contains("repeats"));
        stats.repeated += u64::from(is_repeat);
        let by_schedule = matches!(
            entry.proposal.command,
            Command::Key(KeyCommand::AddVersion { cause: RotationCause::Schedule, .. })
        );
        let is_root_rotation = matches!(entry.proposal.command, Command::RootKey(RootKeyCommand::Activate { .. }));
        stats.root_rotations += u64::from(is_root_rotation && outcome.reply.is_ok());
        stats.scheduled_rotations += u64::from(by_schedule && outcome.reply.is_ok());
        let counter = match entry.proposal.command {
            Command::Response(state::ResponseCommand::Start(_)) => &mut stats.responses,
            Command::Key(KeyCommand::ActivateVersion { .. }) => &mut stats.activated,
            Command::Key(KeyCommand::AddVersion { cause: RotationCause::Count, .. }) => &mut stats.count_rotations,
            Command::Key(KeyCommand::ExecuteDestruction { .. })
            | Command::Namespace(NamespaceCommand::ExecuteDestruction { .. }) => &mut stats.destroyed,
            Command::Key(KeyCommand::Restore { .. }) | Command::Namespace(NamespaceCommand::Restore { .. }) => {
                &mut stats.restored
            }
            _ => return,
        };
        *counter += u64::from(outcome.reply.is_ok());
    }

    /// Checks idempotency: for a day, a repeated request ID gets the same response for the same body and is refused for a
    /// different body. The time in the ID does not matter. Returns true if the entry repeats an ID.
    fn check_idempotency(&mut self, entry: &Entry, outcome: &Outcome, after: &State) -> Result<bool, String> {
        let Some(request) = entry.proposal.request else { return Ok(false) };
        let key = (entry.proposal.actor.clone(), request.id);
        let reason = outcome.reply.as_ref().err().map(|refusal| refusal.reason);
        // The table is never full, so no record is evicted.
        ensure!(reason != Some(Reason::RequestIdExpired), "request ID was refused as expired");
        if let Some((body, reply, _)) = self.responses.get(&key) {
            if *body == request.body_hash {
                ensure!(*reply == outcome.reply, "retry got a different response, the first was {reply:?}");
            } else {
                ensure!(
                    reason == Some(Reason::RequestIdReused),
                    "request ID was reused with a different body and not refused as such"
                );
            }
            return Ok(true);
        }
        // No idempotency record is stored for failed preconditions, or for a refused join attempt.
        let is_refused_join = entry.proposal.actor == Principal::JoinToken && reason.is_some();
        if !is_refused_join && reason != Some(Reason::Conflict) {
            self.responses.insert(key, (request.body_hash, outcome.reply.clone(), after.now().running));
        }
        self.responses.retain(|(actor, id), (_, _, stored)| {
            after.now().running.since(*stored) < IDEMPOTENCY_RETENTION || after.idempotency_record(actor, *id).is_some()
        });
        Ok(false)
    }

    fn check_monotonicity(&self, before: &State, after: &State) -> CheckResult {
        ensure!(after.index() > before.index(), "index did not increase");
        ensure!(after.global_revision() >= before.global_revision(), "global revision decreased");
        ensure!(after.bundle_sequence() >= before.bundle_sequence(), "bundle sequence decreased");
        ensure!(after.trust_sequence() >= before.trust_sequence(), "trust document sequence decreased");
        // The order has no meaning.
        let roots = |state: &State| state.bundle().map(|bundle| BTreeSet::from_iter(bundle.roots));
        if roots(before) != roots(after) {
            ensure!(after.bundle_sequence() > before.bundle_sequence(), "roots changed without a new bundle sequence");
        }
        Ok(())
    }

    fn check_audit_record(&mut self, before: &State, entry: &Entry, outcome: &Outcome, after: &State) -> CheckResult {
        let size = before.audit_frontier().size();
        ensure!(size == self.audit_leaves, "audit frontier has size {size}, expected {}", self.audit_leaves);
        if let Some(leaf) = &outcome.record {
            self.audit_leaves += 1;
            ensure!(leaf.index == size, "audit leaf has index {}, expected {size}", leaf.index);
            let record = audit::Record::from_leaf(&leaf.bytes).map_err(|error| error.to_string())?;
            ensure!(record.event.principal == entry.proposal.actor, "audit record names the wrong principal");
            ensure!(
                record.event.outcome.reason() == outcome.reply.as_ref().err().map(|r| r.reason),
                "audit record has the wrong outcome"
            );
            let mut frontier = before.audit_frontier().clone();
            frontier.push(&leaf.bytes);
            ensure!(frontier == *after.audit_frontier(), "audit frontier does not match its leaves");
        } else {
            let unaudited = match &outcome.reply {
                Ok(_) => {
                    matches!(
                        entry.proposal.command,
                        Command::Node(NodeCommand::Report(_))
                            | Command::Usage(UsageCommand::Count { .. })
                            | Command::Posture(PostureCommand::Refresh { .. })
                    ) || (matches!(entry.proposal.command, Command::Audit(_))
                        && before
                            .audit_heads()
                            .iter()
                            .all(|head| before.audit_log(head.log).pruned == after.audit_log(head.log).pruned))
                }
                Err(refusal) => matches!(refusal.reason, Reason::Conflict | Reason::NotInitialized),
            };
            ensure!(unaudited, "response has no audit record");
        }
        ensure!(
            after.audit_frontier().size() == self.audit_leaves,
            "audit frontier size does not match the number of records"
        );
        Ok(())
    }

    /// Checks that the preconditions of an accepted command still held (invariant 5).
    fn check_preconditions(&self, before: &State, entry: &Entry) -> CheckResult {
        let Some(preconditions) = entry.proposal.preconditions else {
            let is_exempt = matches!(
                entry.proposal.actor,
                Principal::Node(_)
                    | Principal::Agent(_)
                    | Principal::IdentityProvider(_)
                    | Principal::JoinToken
                    | Principal::LocalAdmin
            );
            // A seal may only recover an operator.
            let by_seal = entry.proposal.actor == Principal::Seal
                && matches!(entry.proposal.command, Command::Operator(OperatorCommand::Recover { .. }));
            return if is_exempt || by_seal {
                Ok(())
            } else {
                Err("change was accepted without preconditions".to_owned())
            };
        };
        ensure!(before.time() < preconditions.valid_until, "change was accepted after its preconditions expired");
        ensure!(
            preconditions.global.0 == self.global_revision,
            "authorized at global revision {}, but principals changed at {}",
            preconditions.global.0,
            self.global_revision
        );
        if let Some(namespace) = command_namespace(&entry.proposal.command) {
            let revision = self.namespace_revisions.get(namespace).copied().unwrap_or(0);
            ensure!(
                preconditions.namespace.0 == revision,
                "accepted although the namespace changed at revision {revision}"
            );
        }
        Ok(())
    }

    /// Checks an accepted command and updates the model.
    fn apply(&mut self, before: &State, entry: &Entry, outcome: &Outcome, after: &State) -> CheckResult {
        let index = entry.index;
        self.trust.apply(before, &entry.proposal, after)?;
        self.aliases.apply(&entry.proposal.command, after)?;
        self.keys.apply(&entry.proposal.command, CheckContext { outcome, now: before.now(), after })?;
        self.usage.apply(&entry.proposal.command, outcome, before, after)?;
        match &entry.proposal.command {
            Command::Cluster(ClusterCommand::Init(NewCluster { node, operator, operator_spki, .. })) => {
                ensure!(!self.initialized, "cluster was initialized twice");
                self.initialized = true;
                self.global_revision = index;
                self.last_node = node.0;
                self.root_keys.initialize();
                self.namespace_revisions.insert(NamespaceName::default_namespace(), index);
                let principal = Principal::Operator(operator.clone());
                self.principal_keys.insert(principal.clone(), *operator_spki);
                self.bindings.insert(Binding { principal, role: Role::Admin, scope: Scope::Cluster });
            }
            Command::Namespace(NamespaceCommand::Create { name, .. })
            | Command::Namespace(NamespaceCommand::Update { name, .. })
            | Command::Namespace(NamespaceCommand::Destroy { name, .. })
            | Command::Namespace(NamespaceCommand::Restore { name })
            | Command::Namespace(NamespaceCommand::ExecuteDestruction { name }) => {
                // Read the revision from the state, because a repeated destroy request does not change it.
                self.namespace_revisions.insert(name.clone(), after.namespace(name).map_or(0, |row| row.revision.0));
            }
            Command::Role(RoleCommand::Grant(binding)) => {
                ensure!(self.bindings.insert(binding.clone()), "a role was granted twice");
                self.bump_scope_revision(binding, index);
            }
            Command::Role(RoleCommand::Revoke(binding)) => {
                ensure!(self.bindings.remove(binding), "revoked a role that was not granted");
                self.bump_scope_revision(binding, index);
            }
            command @ (Command::Operator(OperatorCommand::Enroll { .. })
            | Command::Operator(OperatorCommand::Revoke { .. })
            | Command::Agent(AgentCommand::Revoke { .. })
            | Command::Agent(AgentCommand::Prune { .. })) => self.apply_principal_change(command, index),
            Command::Operator(OperatorCommand::Recover { name, spki, .. }) => {
                self.apply_recovery(name, *spki, index, after)?
            }
            Command::Node(NodeCommand::RedeemToken { info, .. })
                if before.nodes().any(|(_, node)| node.info == *info) =>
            {
                check_join_retry(before, info, outcome, after)?;
            }
            Command::Attestor(change) => self.apply_attestor_change(change, before, index)?,
            Command::JoinToken(JoinTokenCommand::Create { .. })
            | Command::Node(NodeCommand::RedeemToken { .. })
            | Command::Agent(AgentCommand::RedeemToken { .. }) => {
                if let Command::Node(NodeCommand::RedeemToken { token, .. })
                | Command::Agent(AgentCommand::RedeemToken { token, .. }) = &entry.proposal.command
                {
                    let creator = before.token(token).map(|row| &row.created_by);
                    let by_admin =
                        |candidate: &Binding| candidate.role == Role::Admin && Some(&candidate.principal) == creator;
                    ensure!(self.bindings.iter().any(by_admin), "join token outlived its creator's admin role");
                }
                self.apply_join_token(&entry.proposal.command, outcome, index, before)?;
            }
            Command::JoinToken(JoinTokenCommand::Revoke { id }) => {
                ensure!(self.tokens.remove(id).is_some(), "revoked a nonexistent join token");
            }
            command @ (Command::Entry(EntryCommand::Create { .. })
            | Command::Entry(EntryCommand::Update { .. })
            | Command::Entry(EntryCommand::Prune { .. })) => {
                check_registration(command, before, after)?;
            }
            Command::Audit(_) => crate::audit_logs::check(before, after)?,
            Command::Node(NodeCommand::Remove { .. })
            | Command::Node(NodeCommand::Promote { .. })
            | Command::Cluster(ClusterCommand::RaiseVersion { .. }) => {
                self.apply_membership_change(&entry.proposal.command, before, index, after)?;
            }
            command @ (Command::RootKey(RootKeyCommand::Rotate { .. })
            | Command::RootKey(RootKeyCommand::CancelRotation)
            | Command::RootKey(RootKeyCommand::Stage { .. })
            | Command::RootKey(RootKeyCommand::Confirm { .. })
            | Command::RootKey(RootKeyCommand::Activate { .. })) => {
                self.apply_root_key_change(command, before, index)?
            }
            command @ (Command::Authority(AuthorityCommand::Taint { .. }) | Command::Node(NodeCommand::Report(_))) => {
                check_taint_or_report(command, before, after)?
            }
            _ => {}
        }
        Ok(())
    }

    fn apply_root_key_change(&mut self, command: &Command, before: &State, index: u64) -> CheckResult {
        if matches!(command, Command::RootKey(RootKeyCommand::Activate { .. })) {
            self.global_revision = index;
        }
        self.root_keys.apply(command, before)
    }

    /// Checks membership and version changes. A removed node loses its key, its report and its active authorities, and
    /// at least one voter remains.
    fn apply_membership_change(&mut self, command: &Command, before: &State, index: u64, after: &State) -> CheckResult {
        self.global_revision = index;
        match command {
            Command::Node(NodeCommand::Remove {
                node, final_audit_size: audit_closed, forced, compromised, ..
            }) => {
                let row = before.node(*node).ok_or("removed a nonexistent node")?;
                self.revoked_keys.insert(row.info.spki);
                ensure!(
                    after.node(*node).is_none() && after.report(*node).is_none(),
                    "removed node is still in the state"
                );
                ensure!(!after.voters().is_empty(), "the last voter was removed");
                let is_active = |authority: &&ca::Authority| {
                    authority.node == *node && matches!(authority.state, ca::AuthorityState::Active)
                };
                ensure!(after.authorities().find(is_active).is_none(), "authority of a removed node is still active");
                let is_draining = |authority: &&ca::Authority| {
                    authority.node == *node && matches!(authority.state, ca::AuthorityState::Draining)
                };
                ensure!(
                    !compromised || after.authorities().find(is_draining).is_none(),
                    "authority of a compromised node is not tainted"
                );
                ensure!(
                    after.removed_nodes().any(|(departed, _)| departed == *node),
                    "lease of a removed node is not tracked"
                );
                let committed = before.report(*node).map_or(0, |report| report.audit_size);
                let closed = after.audit_log(audit::LogName::Node(*node)).closed;
                ensure!(
                    closed.is_some_and(|closed| closed.committed_size == committed),
                    "audit log of a removed node is not closed"
                );
                let log_committed = audit_closed.is_some_and(|size| size <= committed);
                ensure!(
                    log_committed || *forced,
                    "node was removed without force before the end of its audit log was committed"
                );
            }
            Command::Node(NodeCommand::Promote { node }) => {
                ensure!(after.voters().contains(node), "promoted node is not a voter");
            }
            Command::Cluster(ClusterCommand::RaiseVersion { version }) => {
                ensure!(*version > before.version(), "cluster version did not increase");
                let all_support =
                    before.nodes().all(|(id, _)| before.report(id).is_some_and(|said| said.max_version >= *version));
                ensure!(all_support, "raised to a version that not every node supports");
            }
            _ => {}
        }
        Ok(())
    }

    fn bump_scope_revision(&mut self, binding: &Binding, index: u64) {
        match binding.scope.namespace() {
            None => self.global_revision = index,
            Some(name) => drop(self.namespace_revisions.insert(name.clone(), index)),
        }
    }

    /// Checks that recovering an admin with a seal does not modify an existing operator.
    fn apply_recovery(&mut self, name: &OperatorName, spki: SpkiHash, index: u64, after: &State) -> CheckResult {
        let principal = Principal::Operator(name.clone());
        // The operator may already exist only if it has the same key, as in a repeated recovery.
        let previous_key = self.principal_keys.insert(principal.clone(), spki);
        ensure!(
            previous_key.is_none_or(|previous_key| previous_key == spki),
            "recovery replaced the key of an existing operator"
        );
        ensure!(!self.revoked_keys.contains(&spki), "recovery enrolled a revoked key");
        ensure!(after.recovery(name).is_some(), "recovered operator is not marked for review");
        let binding = Binding { principal, role: Role::Admin, scope: Scope::Cluster };
        if previous_key.is_none() {
            ensure!(self.bindings.insert(binding.clone()), "new operator already had the admin role");
            self.bump_scope_revision(&binding, index);
            self.global_revision = index;
        }
        Ok(())
    }

    fn apply_principal_change(&mut self, command: &Command, index: u64) {
        self.global_revision = index;
        let principal = match command {
            Command::Operator(OperatorCommand::Enroll { name, spki, .. }) => {
                let principal = Principal::Operator(name.clone());
                let old = self.principal_keys.insert(principal, *spki);
                self.revoked_keys.extend(old.filter(|old| old != spki));
                return;
            }
            Command::Operator(OperatorCommand::Revoke { name }) => Principal::Operator(name.clone()),
            Command::Agent(AgentCommand::Revoke { name, .. }) | Command::Agent(AgentCommand::Prune { name }) => {
                Principal::Agent(name.clone())
            }
            _ => return,
        };
        self.revoked_keys.extend(self.principal_keys.get(&principal));
        let removed: Vec<Binding> =
            self.bindings.iter().filter(|candidate| candidate.principal == principal).cloned().collect();
        for binding in removed {
            self.bindings.remove(&binding);
            self.bump_scope_revision(&binding, index);
        }
        self.global_revision = index;
    }

    /// Grants an agent the deliverer role in `namespaces`. If that list is empty and the agent has no roles yet, grants
    /// the role in `default`.
    fn grant_deliverer_roles(&mut self, agent: &AgentName, namespaces: &[NamespaceName], index: u64) {
        let principal = Principal::Agent(agent.clone());
        let existing = self.bindings.iter().any(|existing| existing.principal == principal);
        let fallback = (namespaces.is_empty() && !existing).then(NamespaceName::default_namespace);
        for namespace in namespaces.iter().cloned().chain(fallback) {
            let scope = Scope::Namespace(namespace);
            let binding = Binding { principal: principal.clone(), role: Role::Deliverer, scope };
            if self.bindings.insert(binding.clone()) {
                self.bump_scope_revision(&binding, index);
            }
        }
    }

    fn apply_attestor_change(&mut self, change: &AttestorCommand, before: &State, index: u64) -> CheckResult {
        let AttestorCommand::Admit { name, agent, .. } = change else { return Ok(()) };
        let attestor = before.attestor(name).ok_or("agent was admitted by a nonexistent attestor")?;
        if before.agent(agent).is_some() {
            return Ok(());
        }
        let existing = attestor.attestor.allowed_namespaces.iter().filter(|name| before.namespace(name).is_some());
        self.grant_deliverer_roles(agent, &existing.cloned().collect::<Vec<_>>(), index);
        Ok(())
    }

    fn apply_join_token(&mut self, command: &Command, outcome: &Outcome, index: u64, before: &State) -> CheckResult {
        let now = before.time();
        let (token, secret) = match command {
            Command::JoinToken(JoinTokenCommand::Create {
                id,
                secret_hash,
                kind,
                expires,
                allowed_namespaces: delivers,
            }) => {
                ensure!(*expires > now, "join token was already expired when it was created");
                self.tokens.insert(*id, (*secret_hash, kind.clone(), *expires));
                if let JoinKind::Agent(name) = kind {
                    self.grant_deliverer_roles(name, delivers, index);
                }
                return Ok(());
            }
            Command::Node(NodeCommand::RedeemToken { token, secret_hash, .. })
            | Command::Agent(AgentCommand::RedeemToken { token, secret_hash, .. }) => (token, secret_hash),
            _ => return Ok(()),
        };
        let is_new_agent = matches!(&outcome.reply, Ok(state::Reply::Agent(name)) if before.agent(name).is_none());
        if before.version() < 2 || !is_new_agent {
            self.global_revision = index;
        }
        let Some((expected_secret, kind, expires)) = self.tokens.remove(token) else {
            return Err("a used or unknown join token was accepted".to_owned());
        };
        ensure!(expected_secret == *secret, "join token was accepted with the wrong secret");
        ensure!(now < expires, "an expired join token was accepted");
        match (command, kind, &outcome.reply) {
            (
                Command::Node(NodeCommand::RedeemToken { .. }),
                JoinKind::Node | JoinKind::Replacement(_),
                Ok(Reply::Node(NodeId(number))),
            ) => {
                ensure!(*number > self.last_node, "node ID {number} was reused");
                self.last_node = *number;
            }
            (
                Command::Agent(AgentCommand::RedeemToken { spki, .. }),
                JoinKind::Agent(name),
                Ok(Reply::Agent(enrolled)),
            ) => {
                ensure!(name == *enrolled, "enrolled agent differs from the one named in the join token");
                let old = self.principal_keys.insert(Principal::Agent(name), *spki);
                self.revoked_keys.extend(old.filter(|old| old != spki));
            }
            (_, kind, reply) => return Err(format!("join token for {kind:?} returned {reply:?}")),
        }
        Ok(())
    }

    /// Checks that revoked keys stay revoked (invariant 9) and that the cluster still has an admin.
    fn check_principals(&mut self, after: &State, has_time_changed: bool) -> CheckResult {
        for spki in &self.revoked_keys {
            let lookup = after.principal_by_spki(spki, Moment::default());
            ensure!(lookup.is_err(), "key {spki} was revoked or replaced but resolves to {lookup:?}");
        }
        let admins = self.bindings.iter().filter(|binding| binding.role == Role::Admin);
        let active = admins.filter(|binding| after.check_credential(&binding.principal, after.now()).is_ok()).count();
        // The last admin's enrollment may expire, but no command may remove the last admin.
        let admins_expired = active == 0 && self.initialized;
        ensure!(!admins_expired || self.admins_expired || has_time_changed, "the cluster has no admin left");
        self.admins_expired = admins_expired;
        self.root_keys.check(after)
    }
}

/// Checks a join that is retried because the node crashed before storing its ID. The node gets the same ID and the
/// state does not change.
fn check_join_retry(before: &State, info: &NodeInfo, outcome: &Outcome, after: &State) -> CheckResult {
    let admitted = before.nodes().find(|(_, node)| node.info == *info).map(|(number, _)| number);
    let expected = admitted.filter(|number| before.report(*number).is_none()).map(Reply::Node);
    ensure!(outcome.reply.as_ref().ok() == expected.as_ref(), "a node that has already reported was admitted again");
    ensure!(before.content_hash() == after.content_hash(), "a retried join changed the state");
    Ok(())
}

/// Checks that a command removes no access unless it requires a fence (a wait until no node can serve the earlier
/// state).
fn check_no_access_removed(before: &State, after: &State, command: &Command) -> CheckResult {
    if matches!(command, Command::Node(NodeCommand::Report(_))) {
        return Ok(());
    }
    check_svids_still_trusted(before, after)?;
    let now = before.now();
    for (name, _) in before.operators(None, usize::MAX).items {
        let principal = Principal::Operator(name.clone());
        let lost = before.check_credential(&principal, now).is_ok() && after.check_credential(&principal, now).is_err();
        ensure!(!lost, "operator {name} lost access without a fence");
    }
    for (name, agent) in before.agents(None, usize::MAX).items {
        // When an agent joins with a new key, its old key is replaced without waiting for all nodes (no fence). See
        // docs/spec/lease.md.
        let still_active = after.agent(name).is_some_and(|row| row.revoked.is_none());
        ensure!(agent.revoked.is_some() || still_active, "agent {name} was banned without a fence");
    }
    for (binding, row) in before.bindings(None, usize::MAX).items {
        let still_bound = after.bindings_of(&binding.principal).any(|other| other == binding);
        ensure!(still_bound || row.has_expired(now), "{binding:?} was revoked without a fence");
    }
    for (namespace, row) in before.namespaces() {
        let unchanged = after.namespace(namespace).is_some_and(|other| other.settings == row.settings);
        ensure!(unchanged, "the settings of {namespace} changed without a fence");
        for (name, entry) in before.entries(namespace, None, usize::MAX).items {
            let expired = entry.has_expired(now);
            ensure!(expired || after.entry(namespace, name) == Some(entry), "entry {name} changed without a fence");
        }
        for (name, alias) in before.aliases(namespace, None, usize::MAX).items {
            ensure!(after.alias(namespace, name) == Some(alias), "alias {name} changed without a fence");
        }
        for (name, key) in before.keys(namespace, None, usize::MAX).items {
            let usable = |state: &State, number| {
                let row = state.key_version(&key.id, number);
                let usable = |key: &kms::Key| row.is_some_and(|row| key.check_version_usable(number, row).is_ok());
                state.check_not_closed(namespace).is_ok() && state.key(namespace, name).is_some_and(usable)
            };
            let lost = (1..=key.last_version).find(|number| usable(before, *number) && !usable(after, *number));
            ensure!(lost.is_none(), "version {lost:?} of {name} was disabled without a fence");
        }
    }
    Ok(())
}

/// Checks that tainting an authority deactivates it immediately, and that a node's reported audit log never shrinks.
fn check_taint_or_report(command: &Command, before: &State, after: &State) -> CheckResult {
    match command {
        Command::Authority(AuthorityCommand::Taint { authority, .. }) => {
            let is_active = |stored: &ca::Authority| stored.state == ca::AuthorityState::Active;
            ensure!(!after.authority(authority).is_some_and(is_active), "tainted authority is still active");
            ensure!(after.bundle_sequence() > before.bundle_sequence(), "taint did not increase the bundle sequence");
        }
        Command::Node(NodeCommand::Report(report)) => {
            let shrunk = before.report(report.node).is_some_and(|stored| stored.audit_size > report.audit_size);
            ensure!(!shrunk, "audit log of a node shrank");
        }
        _ => {}
    }
    Ok(())
}

/// Checks that a registration entry stays within its namespace, reaches its agent, and is pruned no earlier than a day
/// after it expires.
fn check_registration(command: &Command, before: &State, after: &State) -> CheckResult {
    match command {
        Command::Entry(EntryCommand::Prune { namespace, name }) => {
            let expires = before.entry(namespace, name).and_then(ca::Entry::deadline);
            let retention_over =
                expires.is_some_and(|expires| before.now().running.since(expires.running()) >= EXPIRED_ENTRY_RETENTION);
            ensure!(retention_over, "entry was pruned too early");
        }
        Command::Entry(EntryCommand::Create { namespace, name, .. })
        | Command::Entry(EntryCommand::Update { namespace, name, .. }) => {
            let entry = after.entry(namespace, name).ok_or("written entry is missing")?;
            ensure!(
                entry.spec().path().starts_with(&format!("/ns/{namespace}/")),
                "entry path is outside its namespace"
            );
            if let Parent::Agent(agent) = entry.parent() {
                let delivered =
                    after.entries_delivered_by(agent).any(|(ns, entry, _)| ns == namespace && entry == name);
                ensure!(delivered || entry.has_expired(after.now()), "entry is not delivered to its agent");
            }
        }
        _ => {}
    }
    Ok(())
}

fn command_namespace(command: &Command) -> Option<&NamespaceName> {
    match command {
        Command::Namespace(NamespaceCommand::Update { name, .. })
        | Command::Namespace(NamespaceCommand::Destroy { name, .. })
        | Command::Namespace(NamespaceCommand::Restore { name }) => Some(name),
        Command::Key(KeyCommand::Create { namespace, .. })
        | Command::Key(KeyCommand::Destroy { namespace, .. })
        | Command::Key(KeyCommand::Restore { namespace, .. })
        | Command::Key(KeyCommand::AddPreActiveVersion { namespace, .. })
        | Command::Key(KeyCommand::ActivateVersion { namespace, .. })
        | Command::Key(KeyCommand::Update { namespace, .. })
        | Command::Key(KeyCommand::AddVersion { namespace, .. })
        | Command::Key(KeyCommand::SetEnabled { namespace, .. })
        | Command::Entry(EntryCommand::Create { namespace, .. })
        | Command::Entry(EntryCommand::Update { namespace, .. })
        | Command::Entry(EntryCommand::Delete { namespace, .. })
        | Command::Alias(AliasCommand::Create { namespace, .. })
        | Command::Alias(AliasCommand::Update { namespace, .. })
        | Command::Alias(AliasCommand::Delete { namespace, .. }) => Some(namespace),
        Command::Entry(EntryCommand::WriteBatch(batch)) => Some(&batch.namespace),
        Command::Role(
            RoleCommand::Grant(binding) | RoleCommand::GrantUntil(binding, _) | RoleCommand::Revoke(binding),
        ) => binding.scope.namespace(),
        Command::Policy(PolicyCommand::Apply { namespace, .. }) => namespace.as_ref(),
        _ => None,
    }
}
