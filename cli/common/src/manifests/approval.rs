//! The one approval that covers all steps of a plan.

use std::collections::BTreeSet;

use chancery_client::Error;
use chancery_client::proto::cluster::v1::{
    Approval, CreateApprovalRequest, DeleteApprovalRequest, GetApprovalRequest, ListApprovalsRequest, Step,
    ValidatePlanResponse,
};
use manifest::Plan;
use types::approvals::RESET_NOTE;
use types::{Action, Reason};

use super::Connection;
use super::steps::to_wire;
use crate::failure::Failure;
use crate::input::pagination::fetch_all;
use crate::input::values::short_name;
use crate::output::{counted, note, printable};

/// Returns the steps of an approval, or `None` if this build does not know one of their actions.
pub fn parse_steps(approval: &Approval) -> Option<Vec<manifest::Step>> {
    let parse =
        |step: &Step| Some(manifest::Step { action: Action::parse(&step.action)?, request: step.request.clone() });
    approval.steps.iter().map(parse).collect()
}

/// Returns the approval of the steps, and requests it if there is none. Returns `None` if they need no approval.
pub async fn find_or_request(
    connection: &Connection,
    plan: &Plan,
    validated: ValidatePlanResponse,
) -> Result<Option<Approval>, Failure> {
    if !validated.requires_approval {
        return Ok(None);
    }
    if validated.approval.is_some() {
        return Ok(validated.approval);
    }
    for name in &validated.void_approvals {
        note(&format!("note: {name} is void: one of its resources has changed since it was requested"));
    }
    let request = CreateApprovalRequest { steps: to_wire(plan), plan: true, ..Default::default() };
    let approval = connection.client.approvals().create(request).await?;
    match report_replaced(connection, plan, &approval, &validated.void_approvals).await {
        // A namespace's roles cannot list approvals, and another admin may delete one at any time.
        Err(error) if !matches!(error.reason(), Some(Reason::PermissionDenied | Reason::NotFound)) => Err(error.into()),
        _ => Ok(Some(approval)),
    }
}

/// Says who must do what. Returns `None` if the approval has all its signatures.
pub fn instructions(approval: &Approval) -> Option<String> {
    let missing = u64::from(approval.required_approvals).saturating_sub(approval.signatures.len() as u64);
    let signers = approval.signatures.iter().map(|signature| signature.operator.as_str());
    let counted_already: Vec<&str> =
        approval.requester_counts.then_some(approval.requester.as_str()).into_iter().chain(signers).collect();
    let others = match counted_already.as_slice() {
        [] => String::new(),
        names => format!(" other than {}", names.join(" and ")),
    };
    let name = &approval.name;
    let admins = counted(missing, "admin");
    let command = format!("chancery auth approval approve {}", short_name(name));
    let reset = if approval.reset_index > 0 { format!("; {RESET_NOTE}") } else { String::new() };
    (missing > 0)
        .then(|| format!("nothing was changed: {name} is waiting for {admins}{others} to run `{command}`{reset}"))
}

/// Reports the earlier plans that change one of the same resources, and deletes the caller's own, so that they can no
/// longer be approved or applied. `known` are the names of those that were already reported.
async fn report_replaced(connection: &Connection, plan: &Plan, new: &Approval, known: &[String]) -> Result<(), Error> {
    let approvals = connection.client.approvals();
    let resources: BTreeSet<_> = plan.changes.iter().map(|change| (&change.kind, &change.name)).collect();
    let pending = fetch_all(ListApprovalsRequest::default(), &approvals).await?;
    for Approval { name, requester, .. } in pending.into_iter().filter(|old| old.plan && old.name != new.name) {
        let old = approvals.get(GetApprovalRequest { name: name.clone() }).await?;
        let steps = parse_steps(&old).unwrap_or_default();
        let changes = manifest::review(connection, &steps).await;
        if !changes.iter().any(|change| resources.contains(&(&change.kind, &change.name))) {
            continue;
        }
        let is_own = requester == new.requester;
        if is_own {
            approvals.delete(DeleteApprovalRequest { name: name.clone(), ..Default::default() }).await?;
        }
        if known.contains(&name) {
            continue;
        }
        if is_own {
            note(&format!("note: {name} was deleted: the diff has changed"));
        } else if steps != plan.steps {
            note(&printable(&format!(
                "warning: {name} has another diff for these resources, and {requester} can still apply it once it is \
                 signed: if it is outdated, have its signers run `chancery auth approval delete {}`",
                short_name(&name)
            )));
        }
    }
    Ok(())
}
