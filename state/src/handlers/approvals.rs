//! What one admin alone may not do (`docs/spec/approvals.md`): others sign the exact change, and are counted here, in the entry that
//! makes it.

use std::collections::BTreeMap;

use kms::{Floors, Origin};
use types::approvals::{Guarded, change_bytes, signed_bytes};
use types::limits::{
    APPROVAL_REQUEST_BYTES_MAX, APPROVAL_TTL, APPROVALS_MAX, APPROVALS_OF_ONE_MAX, OPERATOR_SUSPENSION_COOLDOWN,
};
use types::{Action, OperatorName, Principal, Reason, Refusal, Revision, Role, Time};

use crate::State;
use crate::command::{Command, JoinKind, Proposal, Reply};
use crate::rows::{ApprovalRules, PendingChange, Signature};
use crate::turn::{Handled, Turn, hex, refuse};

/// What concerns approvals, one command each.
pub(crate) fn handle(turn: &mut Turn<'_>, command: &Command) -> Handled {
    match command {
        Command::RequestApproval { action, request } => ask(turn, *action, request),
        Command::Approve { approval, spki, signature } => approve(turn, *approval, spki, signature),
        Command::DeleteApproval { approval, by } => delete(turn, *approval, *by),
        Command::SetApprovalRules { required } => set_rules(turn, required.as_ref()),
        _ => refuse(Reason::Internal, "nothing about approvals"),
    }
}

/// Whether enough others have agreed to what is proposed; which approval says so, when one is needed. Others are asked about what would be
/// done: not about what is refused all the same, nor about what is so already, which is how a repeated command finds what it did before.
///
/// # Errors
/// `ApprovalRequired`; `PermissionDenied` for what nobody may do; what the command itself would be refused for, if others have not agreed.
pub(crate) fn check(state: &State, proposal: &Proposal, reading: Time) -> Result<Option<Revision>, Refusal> {
    match agreed(state, proposal, reading) {
        Err(lacking) if lacking.reason == Reason::ApprovalRequired => {
            if state.would_change(proposal, reading)? {
                Err(lacking)
            } else {
                Ok(None)
            }
        }
        agreed => agreed,
    }
}

fn agreed(state: &State, proposal: &Proposal, reading: Time) -> Result<Option<Revision>, Refusal> {
    let Some(kind) = guarded(state, proposal, reading) else { return Ok(None) };
    // Without a request there is nothing that anybody could have read.
    let change = proposal.request.map_or([0; 32], |request| request.body);
    let approval = state.check_agreed(kind, &proposal.actor, &change, reading)?;
    if let (Some(asked), Command::GrantRole(binding)) = (approval, &proposal.command)
        && let Principal::Operator(name) = &binding.principal
        && state.operator(name).is_none_or(|row| row.revision > asked)
    {
        // Others have agreed to whoever had the name then.
        let text = format!(
            "`{name}` was not enrolled yet, or was enrolled again, since approvals/{} was asked for: end that, and ask again",
            asked.0
        );
        return refuse(Reason::ApprovalRequired, text);
    }
    Ok(approval)
}

/// The change was made: nobody makes it a second time on the same word.
pub(crate) fn spend(turn: &mut Turn<'_>, approval: Option<Revision>) {
    let row = approval.and_then(|asked| Some((asked, turn.state.remove_approval(asked)?)));
    let Some((asked, row)) = row else { return };
    turn.fact_text("approval", &format!("approvals/{}", asked.0));
    turn.fact_text("approved_by", &names(&row));
}

/// What kind of change a command is that others may have to agree to. Every command stands here: whoever adds one decides.
fn guarded(state: &State, proposal: &Proposal, reading: Time) -> Option<Guarded> {
    use Command as C;
    let Proposal { actor, command, .. } = proposal;
    let is_self = |name: &OperatorName| matches!(actor, Principal::Operator(own) if own == name);
    let is_approver = |name: &OperatorName| {
        state.is_admin(name) && state.check_standing(&Principal::Operator(name.clone()), reading).is_ok()
    };
    let actor_is_suspended = || state.suspension_end(actor, reading).is_some();
    match command {
        C::DestroyKey { .. } | C::DestroyNamespace { .. } => Some(Guarded::Destroy),
        C::UpdateNamespace { name, settings } => {
            let Floors { rotation, waiting_period } = state.namespace(name)?.settings.floors();
            let lower = settings.rotation_floor < rotation || settings.waiting_period_floor < waiting_period;
            lower.then_some(Guarded::Loosen)
        }
        C::ReleaseNamespace { .. } => Some(Guarded::Release),
        C::ResetTime => Some(Guarded::ResetTime),
        C::BeginRekey { .. } => Some(Guarded::Rekey),
        C::ApiTls(change) => matches!(change, crate::ApiTlsChange::Activate(_)).then_some(Guarded::Rekey),
        C::SetApprovalRules { .. } => Some(Guarded::Govern),
        C::GrantRole(binding) => (binding.role == Role::Admin).then_some(Guarded::Govern),
        // Whoever has the new key, or a key that had ended, could agree in that admin's name.
        C::EnrolOperator { name, spki, expires } => {
            let stands = state.check_standing(&Principal::Operator(name.clone()), reading).is_ok();
            let same = stands && state.operator(name).is_some_and(|row| row.spki == *spki);
            // An earlier expiry removes an approver, and a later one extends a term that the others agreed to.
            let is_harmless = |old: Time| *expires == old || (*expires < old && is_self(name));
            let keeps_term = state.operator(name).is_some_and(|row| is_harmless(row.expires));
            (state.is_admin(name) && !(same && keeps_term)).then_some(Guarded::Govern)
        }
        // Admins may always give up their own access, for example after their key was stolen.
        C::RevokeOperator { name } => {
            (!is_self(name) && (is_approver(name) || actor_is_suspended())).then_some(Guarded::Govern)
        }
        C::RevokeRole(binding) => {
            let of_approver =
                matches!(&binding.principal, Principal::Operator(name) if !is_self(name) && is_approver(name));
            (binding.role == Role::Admin && of_approver).then_some(Guarded::Govern)
        }
        // The cooldown keeps one admin from locking another out with repeated suspensions.
        C::SuspendOperator { name } if is_approver(name) => {
            let last_end = state.operator(name)?.suspended_until?;
            (reading < last_end.after(OPERATOR_SUSPENSION_COOLDOWN)).then_some(Guarded::Govern)
        }
        C::SuspendOperator { .. } | C::ResumeOperator { .. } => actor_is_suspended().then_some(Guarded::Govern),
        C::RenewOperator { name, .. } => state.is_admin(name).then_some(Guarded::Govern),
        C::CreateKey { material, .. } | C::AddKeyVersion { material, .. } | C::AddPreActiveVersion { material, .. } => {
            matches!(material.origin, Origin::Imported { .. }).then_some(Guarded::Import)
        }
        // The leader removes a replaced node by itself; the replacement's join token was approved.
        C::RemoveNode { .. } => (!matches!(actor, Principal::Node(_))).then_some(Guarded::RemoveNode),
        C::SetPeerUnseal { on } => (*on && !state.peer_unseal().is_some_and(|row| row.on)).then_some(Guarded::Seal),
        C::ApproveUnseal { .. } => Some(Guarded::Seal),
        // A node gets the root key, and whoever is on its machine can enrol admins.
        C::CreateJoinToken { kind, .. } => {
            matches!(kind, JoinKind::Node | JoinKind::Replacement(_)).then_some(Guarded::Govern)
        }
        // What is agreed to and changes nothing else, an export, is done after this entry.
        C::DeleteApproval { by, .. } => Guarded::of(*by),
        // The rest needs no approval. `tests/authz/approvals.txt` gives the reason for each.
        C::Init { .. }
        | C::CreateNamespace { .. }
        | C::RestoreNamespace { .. }
        | C::CarryOutNamespaceDestruction { .. } => None,
        C::RecoverOperator { .. } | C::RevokeAgent { .. } => None,
        C::RedeemNodeToken { .. } | C::RedeemAgentToken { .. } | C::AckBundle { .. } | C::ReportNode(_) => None,
        C::UpdateKey { .. } => None,
        C::ActivateVersion { .. } | C::SetKeyEnabled { .. } | C::RestoreKey { .. } | C::CarryOutDestruction { .. } => {
            None
        }
        C::CreateAlias { .. } | C::UpdateAlias { .. } | C::DeleteAlias { .. } => None,
        C::CreateEntry { .. } | C::UpdateEntry { .. } | C::DeleteEntry { .. } | C::PruneEntry { .. } => None,
        C::PruneAgent { .. } | C::TaintAuthority { .. } | C::RotateAuthorities | C::Attestors(_) => None,
        C::Beliefs(_) | C::WriteEntries(_) => None,
        C::PublishAuthority { .. } | C::AdvanceAuthority { .. } | C::PromoteNode { .. } => None,
        C::SettleDeparture { .. } | C::ReportErasure { .. } | C::RaiseVersion { .. } | C::OpenGeneration { .. } => None,
        C::SetLease { .. }
        | C::SettleLease { .. }
        | C::ConfirmTime { .. }
        | C::LeaseUsage { .. }
        | C::CountUses { .. } => None,
        C::CancelRekey | C::StageRoot { .. } | C::ConfirmRoot { .. } | C::ActivateRoot { .. } => None,
        C::CancelApproval { .. } | C::ReleaseRoot(_) => None,
        C::RevokeJoinToken { .. } | C::UpdateNode { .. } => None,
        C::RequestApproval { .. } | C::Approve { .. } => None,
    }
}

fn ask(turn: &mut Turn<'_>, action: Action, request: &[u8]) -> Handled {
    if turn.state.approval_rules().is_none() {
        return refuse(Reason::PreconditionFailed, "nothing needs approvals in this cluster: send the change itself");
    }
    if Guarded::of(action).is_none() {
        return refuse(Reason::InvalidArgument, format!("`{}` never needs approvals: send it", action.as_str()));
    }
    if request.len() > APPROVAL_REQUEST_BYTES_MAX {
        let text = format!("a request that waits for approvals is at most {APPROVAL_REQUEST_BYTES_MAX} bytes long");
        return refuse(Reason::LimitExceeded, text);
    }
    let change = crypto::hash::sha256(&change_bytes(action, request));
    turn.fact_text("of", action.as_str());
    turn.fact_text("change", &hex(&change));
    if let Some((asked, _)) = turn.state.approval_of(turn.actor, &change, turn.reading) {
        return Ok(Reply::Approval(asked));
    }
    let is_open = |row: &PendingChange| is_open(row, turn.now, turn.reading);
    let open = || turn.state.approval_table().iter().filter(|(_, row)| is_open(row));
    let own = open().filter(|(_, row)| row.by == *turn.actor).count();
    if open().count() >= APPROVALS_MAX || own >= APPROVALS_OF_ONE_MAX {
        let text = "too many changes wait for approvals already: `chancery approval delete` ends one";
        return refuse(Reason::LimitExceeded, text);
    }
    // By state time alone: a leader whose clock is ahead ends nobody's.
    let is_over = |row: &PendingChange| turn.now >= row.asked.after(APPROVAL_TTL);
    let over: Vec<_> = turn.state.approval_table().iter().filter(|(_, row)| is_over(row)).map(|(at, _)| *at).collect();
    for asked in over {
        turn.state.remove_approval(asked);
    }
    let (by, signed) = (turn.actor.clone(), BTreeMap::new());
    turn.state.put_approval(
        turn.revision,
        PendingChange { action, request: request.to_vec(), change, by, asked: turn.now, seen: turn.reading, signed },
    );
    Ok(Reply::Approval(turn.revision))
}

fn approve(turn: &mut Turn<'_>, asked: Revision, spki: &[u8], signature: &[u8]) -> Handled {
    let mut row = open_row(turn, asked)?;
    turn.fact_text("change", &hex(&row.change));
    if row.by == *turn.actor {
        return refuse(
            Reason::PermissionDenied,
            "nobody agrees to what they have asked for themselves: ask another admin",
        );
    }
    let Principal::Operator(name) = turn.actor else {
        return refuse(Reason::PermissionDenied, "only operators agree to changes");
    };
    if turn.state.operator(name).is_none_or(|operator| operator.spki != ca::spki_hash(spki)) {
        return refuse(Reason::InvalidArgument, "`spki` is not the key with which you are enrolled");
    }
    let Some(cluster) = turn.state.cluster() else {
        return refuse(Reason::NotInitialized, "there is no cluster");
    };
    let signed = signed_bytes(cluster.id, asked, &row.change);
    if crypto::sign::verify_p256_spki(spki, &signed, signature).is_err() {
        return refuse(Reason::InvalidSignature, "the signature is not one of this change by your key");
    }
    let signature = Signature { at: turn.now, spki: spki.to_vec(), signature: signature.to_vec() };
    row.signed.insert(name.clone(), signature);
    turn.fact_text("of", row.action.as_str());
    turn.fact_text("asked_by", &row.by.to_string());
    turn.state.put_approval(asked, row);
    Ok(Reply::Done)
}

fn delete(turn: &mut Turn<'_>, asked: Revision, by: Action) -> Handled {
    let row = open_row(turn, asked)?;
    turn.fact_text("change", &hex(&row.change));
    turn.fact_text("asked_by", &row.by.to_string());
    if by != Action::DeleteApproval {
        turn.fact_text("approved_by", &names(&row));
    } else if row.by != *turn.actor && Guarded::of(row.action) == Some(Guarded::Govern) {
        // Otherwise an admin could block their own removal by deleting every request for it.
        let text = format!("only `{}` can delete this request: to reject it, do not approve it", row.by);
        return refuse(Reason::PermissionDenied, text);
    }
    if by == Action::DropSeal {
        // Ends the reuse of an earlier `AddSeal` approval, which could otherwise bring the dropped seal back.
        turn.bump_global();
    }
    turn.state.remove_approval(asked);
    Ok(Reply::Approval(asked))
}

/// Deletes the open requests of an operator that loses its key or its admin role, so that a successor with the same
/// name does not inherit their approvals.
pub(crate) fn delete_requests_of(turn: &mut Turn<'_>, requester: &Principal) {
    let requests = turn.state.approval_table().iter().filter(|(_, row)| row.by == *requester);
    for request in requests.map(|(request, _)| *request).collect::<Vec<_>>() {
        turn.state.remove_approval(request);
    }
}

fn set_rules(turn: &mut Turn<'_>, required: Option<&BTreeMap<Guarded, u32>>) -> Handled {
    let Some(required) = required else {
        turn.state.remove_approval_rules();
        turn.fact_text("rules", "none");
        return Ok(Reply::Done);
    };
    let required: BTreeMap<_, _> =
        required.iter().filter(|(_, count)| **count > 0).map(|(kind, n)| (*kind, *n)).collect();
    if !required.contains_key(&Guarded::Govern) {
        let text = "`govern` must be at least 1: with nobody to agree to it, the rules could never change again";
        return refuse(Reason::InvalidArgument, text);
    }
    let others =
        turn.state.admins(turn.reading).filter(|name| Principal::Operator((*name).clone()) != *turn.actor).count();
    if let Some((kind, count)) = required.iter().find(|(_, count)| usize::try_from(**count).is_ok_and(|n| n > others)) {
        let text = format!(
            "`{}` asks for {count} other admins, and beside you there are {others}: enrol more first",
            kind.as_str()
        );
        return refuse(Reason::PreconditionFailed, text);
    }
    if turn.state.approval_rules().is_some_and(|rules| rules.required == required) {
        return Ok(Reply::Done);
    }
    // Whoever has one of an hour ago would be asked by nobody.
    let admits = |kind: &JoinKind| matches!(kind, JoinKind::Node | JoinKind::Replacement(_));
    let tokens: Vec<_> =
        turn.state.token_table().iter().filter(|(_, row)| admits(&row.kind)).map(|(id, _)| *id).collect();
    tokens.iter().for_each(|id| turn.state.remove_token(id));
    let words: Vec<_> = required.iter().map(|(kind, count)| format!("{}={count}", kind.as_str())).collect();
    turn.fact_text("rules", &words.join(" "));
    turn.state.put_approval_rules(ApprovalRules { required, revision: turn.revision });
    turn.bump_global();
    Ok(Reply::Done)
}

/// In the next life of the cluster nobody has asked for anything yet. The rules stay.
pub(crate) fn end(turn: &mut Turn<'_>) {
    let all: Vec<_> = turn.state.approval_table().iter().map(|(asked, _)| *asked).collect();
    for asked in all {
        turn.state.remove_approval(asked);
    }
}

fn open_row(turn: &Turn<'_>, asked: Revision) -> Result<PendingChange, Refusal> {
    let row = turn.state.approval(asked).filter(|row| is_open(row, turn.now, turn.reading)).cloned();
    row.ok_or_else(|| Refusal::not_found("approval", &asked.0))
}

/// Whether it can still be agreed to and carried out: for a day by both times, and not before it was asked for, as after state time was set back.
pub(crate) fn is_open(row: &PendingChange, now: Time, reading: Time) -> bool {
    row.asked <= now && now < row.asked.after(APPROVAL_TTL) && reading.since(row.seen) < APPROVAL_TTL
}

fn names(row: &PendingChange) -> String {
    row.signed.keys().map(OperatorName::as_str).collect::<Vec<_>>().join(" ")
}
