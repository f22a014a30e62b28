//! Reference model of peer unseal grants and of admins that were recovered with a seal, tracked independently of the
//! state's tables.

use std::collections::{BTreeMap, BTreeSet};

use state::{Command, KeyTransfer, NodeCommand, OperatorCommand, PeerUnsealCommand, Proposal, RoleCommand, State};
use types::{Binding, Millis, Moment, NodeId, OperatorName, Principal, Role, RunningTime};

use crate::revocations;

type CheckResult = Result<(), String>;

const HOUR: Millis = Millis::from_hours(1);
const MIN_TRANSFER_INTERVAL: Millis = Millis::from_secs(10);

/// An admin's grant that allows one node to be unsealed by a peer.
#[derive(Clone, Debug)]
struct UnsealGrant {
    at: Moment,
    granted_by: Principal,
}

/// Expected unseal grants, root key transfers, and operators whose admin role derives from a seal recovery.
#[derive(Debug, Default)]
pub(crate) struct UnsealModel {
    grants: BTreeMap<NodeId, UnsealGrant>,
    last_transfers: BTreeMap<NodeId, RunningTime>,
    last_reports: BTreeMap<NodeId, Moment>,
    recovered_admins: BTreeSet<OperatorName>,
}

impl UnsealModel {
    /// Checks an accepted command and updates the model.
    pub(crate) fn apply(&mut self, before: &State, proposal: &Proposal, after: &State) -> CheckResult {
        let actor = &proposal.actor;
        match &proposal.command {
            Command::PeerUnseal(PeerUnsealCommand::SetEnabled { enabled: false }) => self.grants.clear(),
            Command::PeerUnseal(PeerUnsealCommand::Approve { node }) => {
                self.grants.insert(*node, UnsealGrant { at: before.now(), granted_by: actor.clone() });
            }
            Command::PeerUnseal(PeerUnsealCommand::CancelGrant { node }) => {
                ensure!(self.grants.remove(node).is_some(), "canceled a nonexistent unseal grant");
            }
            Command::PeerUnseal(PeerUnsealCommand::TransferRootKey(transfer)) => {
                self.check_key_transfer(before, transfer)?
            }
            Command::Node(NodeCommand::Remove { node, compromised, .. }) => {
                if *compromised && before.version() >= 2 {
                    self.grants.clear();
                }
                self.grants.remove(node);
                self.last_transfers.remove(node);
                self.last_reports.remove(node);
            }
            Command::Node(NodeCommand::Report(report)) => {
                self.grants.remove(&report.node);
                self.last_reports.insert(report.node, after.now());
            }
            Command::Role(RoleCommand::Revoke(Binding { principal, role: Role::Admin, .. })) => {
                self.remove_grants_by(principal)
            }
            Command::Operator(OperatorCommand::Revoke { name }) => {
                self.remove_grants_by(&Principal::Operator(name.clone()));
                self.recovered_admins.remove(name);
            }
            Command::Operator(OperatorCommand::Enroll { name, spki, .. }) => {
                self.apply_enrollment(before, actor, name, *spki)
            }
            Command::Role(RoleCommand::Grant(Binding {
                principal: Principal::Operator(name),
                role: Role::Admin,
                ..
            })) => {
                if self.is_recovered_admin(actor) {
                    self.recovered_admins.insert(name.clone());
                }
            }
            Command::Operator(OperatorCommand::Recover { name, root_epoch, .. }) => {
                ensure!(
                    *root_epoch == before.root_epoch(),
                    "admin was recovered with the seal of a different root key"
                );
                self.recovered_admins.insert(name.clone());
            }
            Command::Revocation(change) => revocations::check_revocation(change, before, after)?,
            _ => return Ok(()),
        }
        self.compare(after)
    }

    fn apply_enrollment(&mut self, before: &State, actor: &Principal, name: &OperatorName, spki: types::SpkiHash) {
        let principal = Principal::Operator(name.clone());
        let same_key = before.operator(name).is_some_and(|row| row.spki == spki);
        let was_valid = same_key && before.check_credential(&principal, before.now()).is_ok();
        if !was_valid {
            self.remove_grants_by(&principal);
        }
        if !self.is_recovered_admin(actor) {
            self.recovered_admins.remove(name);
        } else if !same_key && before.bindings_of(&principal).any(|binding| binding.role == Role::Admin) {
            self.recovered_admins.insert(name.clone());
        }
    }

    /// Checks a root key transfer. The recipient must be a voter that either reported recently and connects from its
    /// known address, or has an unused unseal grant.
    fn check_key_transfer(&mut self, before: &State, transfer: &KeyTransfer) -> CheckResult {
        let now = before.now();
        ensure!(
            before.peer_unseal().is_some_and(|row| row.enabled),
            "root key was transferred while peer unseal is off"
        );
        ensure!(
            before.node(transfer.node).is_some_and(|node| node.is_voter),
            "root key was transferred to a node that is not a voter"
        );
        let last = self.last_transfers.insert(transfer.node, now.running);
        ensure!(
            last.is_none_or(|last| now.running.since(last) >= MIN_TRANSFER_INTERVAL),
            "root key was transferred twice within the minimum interval"
        );
        let is_valid =
            |grant: &UnsealGrant| is_recent(grant.at, now) && before.check_credential(&grant.granted_by, now).is_ok();
        if self.grants.get(&transfer.node).is_some_and(is_valid) {
            self.grants.remove(&transfer.node);
            return Ok(());
        }
        let recent = self.last_reports.get(&transfer.node).is_some_and(|at| is_recent(*at, now));
        ensure!(
            transfer.address_verified && recent,
            "root key was transferred without a grant to a node that was offline or at another address"
        );
        Ok(())
    }

    fn remove_grants_by(&mut self, admin: &Principal) {
        self.grants.retain(|_, grant| grant.granted_by != *admin);
    }

    fn is_recovered_admin(&self, actor: &Principal) -> bool {
        matches!(actor, Principal::Operator(name) if self.recovered_admins.contains(name))
    }

    /// Compares the model with the state. An unseal grant may be missing from the state only if it has expired for good.
    fn compare(&self, after: &State) -> CheckResult {
        let row = after.peer_unseal();
        let has_grant = |node: &NodeId| row.is_some_and(|row| row.grants.contains_key(node));
        let unexpected = row.and_then(|row| row.grants.keys().find(|node| !self.grants.contains_key(node)));
        ensure!(unexpected.is_none(), "{unexpected:?} still has an unseal grant that should have been removed");
        let may_be_valid = |grant: &UnsealGrant| after.now().running.since(grant.at.running) < HOUR;
        let missing = self.grants.iter().find(|(node, grant)| may_be_valid(grant) && !has_grant(node));
        ensure!(missing.is_none(), "unseal grant {missing:?} is missing");
        for (name, _) in after.operators(None, usize::MAX).items {
            let marked = after.recovery(name).is_some();
            ensure!(
                marked == self.recovered_admins.contains(name),
                "operator {name} has the wrong recovery mark: {marked}"
            );
        }
        Ok(())
    }
}

/// Whether less than an hour has passed, in both wall time and running time.
fn is_recent(event: Moment, now: Moment) -> bool {
    now.wall.since(event.wall) < HOUR && now.running.since(event.running) < HOUR
}
