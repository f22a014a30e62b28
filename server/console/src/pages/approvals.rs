//! The approval rules and the pending requests.
//!
//! An approval is a signature by an admin's own key, which the console never has. The page shows the command instead.

use axum::response::Response;
use proto::cluster::v1::{
    Approval, DeleteApprovalRequest, GetApprovalRequest, GetApprovalRulesRequest, ListApprovalsRequest,
};
use types::Action;
use types::approvals::ApprovalKind;

use super::context::Context;
use super::layout::Page;
use super::navigation::APPROVALS;
use super::paging::{Listing, PAGE_SIZE};
use super::view::{Cell, Link, Part, Section, Tone, short_name};

pub(crate) async fn list(context: Context) -> Response {
    let page_token = context.param("page").to_owned();
    let request = ListApprovalsRequest { page_size: PAGE_SIZE, page_token, filter: String::new() };
    let (list, rules) = futures::join!(context.call(request), rules(&context));
    let empty = Part::empty("No pending requests", "A protected change waits here until enough admins approve it.", "");
    let pending = match list {
        Ok(list) => Listing { items: list.approvals, next: list.next_page_token }.parts(&context, table, empty),
        Err(failure) => failure.parts(),
    };
    Page::main(APPROVALS, "Sensitive changes that need the signatures of other admins.")
        .section(Section::new("Pending requests", pending).live())
        .sections(rules)
        .render(&context)
}

/// Shows what one request would do, and how to approve it.
pub(crate) async fn show(context: Context) -> Response {
    let id = context.param("id");
    let (title, name) = (format!("Request {id}"), format!("approvals/{id}"));
    let approval = match context.call(GetApprovalRequest { name }).await {
        Ok(approval) => approval,
        Err(failure) => return Page::failed(APPROVALS, &title, &failure).render(&context),
    };
    let signers: Vec<String> = approval.signatures.iter().map(|signature| signature.operator.clone()).collect();
    let facts = Part::facts([
        ("Action", Cell::name(&approval.action)),
        ("Requester", Cell::name(&approval.requester)),
        ("Approvals", progress(&approval)),
        ("Approved by", Cell::tags(&signers)),
        ("Requested", Cell::time(approval.create_time)),
        ("Expires", Cell::time(approval.expire_time)),
        ("Change hash", Cell::name(hex::encode(&approval.change_sha256))),
    ]);
    let change = match proto::descriptors::request_to_json(&approval.action, &approval.request)
        .and_then(|json| serde_json::to_string_pretty(&json).ok())
    {
        Some(json) => Part::Code(json),
        None => Part::notice(Tone::Bad, "Do not approve it", "This node cannot show the whole request."),
    };
    let text = "An admin other than the requester approves by signing with their own key, which the console does not \
                have. The requester then repeats the change.";
    let approve = vec![Part::Text(text.to_owned()), Part::Command(format!("chancery auth approval approve {id}"))];
    // Only an admin's enrolled key, or a token that was created with it, may delete a request.
    let may_delete = context.session.who.credential == "key" && context.access.allows(Action::DeleteApproval, "");
    let delete = Link::new("Delete request", format!("{}/{id}/delete", APPROVALS.path));
    Page::detail(APPROVALS, &title, "")
        .actions(may_delete.then_some(delete))
        .section(Section::new("Details", vec![facts]).half())
        .section(Section::new("What it would do", vec![change]).half())
        .section(Section::new("Approve", approve))
        .render(&context)
}

pub(crate) async fn delete(context: Context) -> Response {
    let id = context.param("id");
    let mut failure = None;
    if context.is_post {
        let (name, request_id) = (format!("approvals/{id}"), context.request_id());
        let request = DeleteApprovalRequest { name, request_id, validate_only: false };
        match context.call(request).await {
            Ok(_) => return context.redirect(APPROVALS.path, &format!("Deleted request {id}.")),
            Err(error) => failure = Some(error),
        }
    }
    let text = Part::Text("The change is not executed, and the signatures given so far are discarded.".to_owned());
    let command = format!("chancery auth approval delete {id}");
    let form = context.change_form("Delete request", &command, failure.as_ref()).dangerous().cancel(APPROVALS.path);
    Page::detail(APPROVALS, &format!("Delete request {id}?"), "")
        .change(vec![text], form, failure.as_ref())
        .render(&context)
}

async fn rules(context: &Context) -> Option<Section> {
    if context.is_refresh || !context.access.allows(Action::GetApprovalRules, "") {
        return None;
    }
    let parts = match context.call(GetApprovalRulesRequest {}).await {
        Ok(rules) if rules.enabled => {
            let rows = ApprovalKind::ALL.map(|kind| {
                let required = match rules.thresholds.get(kind.as_str()) {
                    None | Some(0) => Cell::badge(Tone::Bad, "always denied"),
                    Some(count) => Cell::text(count.to_string()),
                };
                [Cell::name(kind.as_str()), required]
            });
            vec![Part::table("Approval rules", ["Kind of operation", "Other admins who must approve"], rows)]
        }
        Ok(_) => {
            let text = "One admin alone can destroy or export a key. To require a second admin:";
            vec![Part::empty("Approvals are off", text, "chancery auth approval set-rules --all 1")]
        }
        Err(failure) => failure.parts(),
    };
    Some(Section::new("Rules", parts))
}

fn table(approvals: &[Approval]) -> Part {
    let rows = approvals.iter().map(|approval| {
        let id = short_name(&approval.name);
        let request = proto::descriptors::request_to_json(&approval.action, &approval.request).unwrap_or_default();
        let target = ["name", "operatorId", "groupId", "parent"].iter().find_map(|field| request.get(field)?.as_str());
        [
            Cell::text(format!("Request {id}")).link(format!("{}/{id}", APPROVALS.path)),
            Cell::name(&approval.action).note(target.unwrap_or_default()),
            Cell::name(&approval.requester),
            progress(approval),
            Cell::time(approval.expire_time),
        ]
    });
    Part::table("Pending requests", ["Request", "Change", "Requester", "Approvals", "Expires"], rows)
}

fn progress(approval: &Approval) -> Cell {
    let (given, required) = (approval.signatures.len(), approval.required_approvals as usize);
    Cell::badge(if given >= required { Tone::Good } else { Tone::Info }, &format!("{given} of {required}"))
}
