//! The approval rules and the pending requests.
//!
//! An approval is a signature by an admin's own key, which the console never has. The page shows the command instead.

use axum::response::Response;
use proto::cluster::v1::{
    Approval, DeleteApprovalRequest, GetApprovalRequest, GetApprovalRulesRequest, ListApprovalsRequest,
};
use proto::descriptors::{comment, method, request_to_json};
use serde_json::Value;
use types::Action;

use super::context::Context;
use super::layout::Page;
use super::navigation::APPROVALS;
use super::paging::{Listing, PAGE_SIZE};
use super::view::{Cell, Link, Pager, Part, Section, Tone, short_name};

/// The number of lines of a diff on one page.
const DIFF_PAGE_LINES: usize = 1_000;

pub(crate) async fn list(context: Context) -> Response {
    let page_token = context.param("page").to_owned();
    let request = ListApprovalsRequest { page_size: PAGE_SIZE, page_token, filter: String::new() };
    let (list, rules) = futures::join!(context.call(request), rules(&context));
    let empty = Part::empty("No pending requests", "A protected change waits here until enough admins approve it.", "");
    let pending = match list {
        Ok(list) => Listing { items: list.approvals, next: list.next_page_token }.parts(&context, table, empty),
        Err(failure) => failure.parts(),
    };
    Page::main(APPROVALS, "Changes that need the signatures of other admins.")
        .section(Section::new("Pending requests", pending).live())
        .sections(rules)
        .render(&context)
}

/// Shows what one request would do, and how to approve it.
pub(crate) async fn show(context: Context) -> Response {
    let id = context.param("id");
    let title = format!("Request {id}");
    let name = format!("approvals/{id}");
    let approval = match context.call(GetApprovalRequest { name }).await {
        Ok(approval) => approval,
        Err(failure) => return Page::failed(APPROVALS, &title, &failure).render(&context),
    };
    let signers: Vec<String> = approval.signatures.iter().map(|signature| signature.operator.clone()).collect();
    let facts = Part::facts([
        ("Action", action(&approval)),
        ("Requester", Cell::name(&approval.requester)),
        ("Approvals", progress(&approval)),
        ("Approved by", Cell::tags(&signers)),
        ("Requested", Cell::time(approval.create_time)),
        ("Expires", Cell::time(approval.expire_time)),
        ("Change hash", Cell::name(hex::encode(&approval.change_sha256))),
    ]);
    let change = change_parts(&context, &approval).await.unwrap_or_else(|| {
        vec![Part::notice(Tone::Bad, "Do not approve it", "This node cannot show the whole request.")]
    });
    let text = "An admin approves by signing with their own key, which the console does not have. This command signs \
                only the change with this hash. Once the request has all its approvals, repeat the change.";
    let command = format!("chancery auth approval approve {id} --change {}", hex::encode(&approval.change_sha256));
    let approve = vec![Part::Text(text.to_owned()), Part::Command(command)];
    // Only an admin's enrolled key, or a token that was created with it, may delete a request.
    let may_delete = context.session.who.credential == "key" && context.access.allows(Action::DeleteApproval, "");
    let delete = Link::new("Delete request", format!("{}/{id}/delete", APPROVALS.path));
    Page::detail(APPROVALS, &title, "")
        .actions(may_delete.then_some(delete))
        .section(Section::new("Details", vec![facts]))
        .section(Section::new("What it would do", change))
        .section(Section::new("Approve", approve))
        .render(&context)
}

pub(crate) async fn delete(context: Context) -> Response {
    let id = context.param("id");
    let mut failure = None;
    if context.is_post {
        let name = format!("approvals/{id}");
        let request_id = context.request_id();
        let request = DeleteApprovalRequest { name, request_id, validate_only: false };
        match context.call(request).await {
            Ok(response) if response.signature_withdrawn => {
                return context.redirect(APPROVALS.path, &format!("Withdrew your signature from request {id}."));
            }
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

/// Returns the request of a single call, or one page of a plan's diff. Returns `None` if a step has a part that this
/// build does not know.
async fn change_parts(context: &Context, approval: &Approval) -> Option<Vec<Part>> {
    if let Some(request) = single_request(approval) {
        return Some(vec![effect(&approval.steps.first()?.action)?, Part::Code(format!("{request:#}"))]);
    }
    let mut steps = Vec::new();
    for step in &approval.steps {
        request_to_json(&step.action, &step.request)?;
        steps.push(manifest::Step { action: Action::parse(&step.action)?, request: step.request.clone() });
    }
    let changes = manifest::review(&context.session, &steps).await;
    let diff: String = changes.iter().map(|change| change.to_string() + "\n").collect();
    let lines: Vec<&str> = diff.lines().collect();
    let count = lines.len().div_ceil(DIFF_PAGE_LINES);
    let number = context.param("page").parse::<usize>().unwrap_or(1).min(count).max(1);
    let page = lines.chunks(DIFF_PAGE_LINES).nth(number - 1)?.join("\n");
    let mut parts = vec![Part::Text(format!("In all: {}.", manifest::summary(&changes))), Part::Code(page)];
    if count > 1 {
        let text = format!("This is page {number} of {count}. An approval covers all of them.");
        parts.insert(1, Part::notice(Tone::Warning, "The diff has several pages", text));
        let link = |other: usize| {
            (other != number && (1..=count).contains(&other)).then(|| context.url_with(&[("page", &other.to_string())]))
        };
        let first = link(1);
        let previous = link(number - 1);
        let next = link(number + 1);
        parts.push(Part::Pager(Pager { number: u32::try_from(number).ok()?, first, previous, next }));
    }
    Some(parts)
}

/// Describes an RPC with its API documentation, without the errors and references.
fn effect(rpc: &str) -> Option<Part> {
    let descriptor = method(rpc)?;
    let sentences = comment(descriptor.full_name()).split_inclusive(". ");
    let text: String = sentences.filter(|it| !it.starts_with("Fails ") && !it.starts_with("See ")).collect();
    Some(Part::notice(Tone::Info, descriptor.name(), text))
}

/// Returns the decoded request of an approval that is not a plan.
fn single_request(approval: &Approval) -> Option<Value> {
    match approval.steps.as_slice() {
        [step] if !approval.plan => request_to_json(&step.action, &step.request),
        _ => None,
    }
}

fn action(approval: &Approval) -> Cell {
    match approval.plan {
        true if approval.completed_steps == 0 => Cell::name("chancery apply"),
        true => Cell::name("chancery apply")
            .note(format!("{} of {} steps done", approval.completed_steps, approval.step_count)),
        false => Cell::name(&approval.action),
    }
}

async fn rules(context: &Context) -> Option<Section> {
    if context.is_refresh || !context.access.allows(Action::GetApprovalRules, "") {
        return None;
    }
    let parts = match context.call(GetApprovalRulesRequest {}).await {
        Ok(rules) if rules.required_approvals > 0 => {
            vec![Part::facts([("Other admins who must approve", Cell::text(rules.required_approvals.to_string()))])]
        }
        Ok(_) => {
            let text = "One admin alone can use, export or destroy any key. To require a second admin:";
            vec![Part::empty("Approvals are off", text, "chancery auth approval set-rules --required 1")]
        }
        Err(failure) => failure.parts(),
    };
    Some(Section::new("Rules", parts))
}

fn table(approvals: &[Approval]) -> Part {
    let rows = approvals.iter().map(|approval| {
        let id = short_name(&approval.name);
        let request = single_request(approval).unwrap_or_default();
        // `ImportKey` nests the request that creates the key.
        let creation = request.get("key").filter(|key| key.get("keyId").is_some());
        let target = manifest::request_target(creation.unwrap_or(&request));
        [
            Cell::text(format!("Request {id}")).link(format!("{}/{id}", APPROVALS.path)),
            target.map_or_else(|| action(approval), |target| action(approval).note(target)),
            Cell::name(&approval.requester),
            progress(approval),
            Cell::time(approval.expire_time),
        ]
    });
    Part::table("Pending requests", ["Request", "Change", "Requester", "Approvals", "Expires"], rows)
}

fn progress(approval: &Approval) -> Cell {
    let given = approval.signatures.len();
    let required = approval.required_approvals as usize;
    let badge = Cell::badge(if given >= required { Tone::Good } else { Tone::Info }, &format!("{given} of {required}"));
    if approval.reset_index > 0 && given < required { badge.note("reset by another change") } else { badge }
}
