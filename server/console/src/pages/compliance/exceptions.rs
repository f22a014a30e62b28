//! The list of compliance exceptions, and the forms that create and delete one.

use axum::response::Response;
use proto::compliance::v1::{CreateExceptionRequest, DeleteExceptionRequest, Exception, ListExceptionsRequest};
use types::Action;

use crate::pages::context::Context;
use crate::pages::failure::Failure;
use crate::pages::layout::Page;
use crate::pages::navigation::COMPLIANCE;
use crate::pages::paging::{Listing, PAGE_SIZE};
use crate::pages::view::{Cell, Link, Part, Section, Tone, short_name};

pub(super) const CREATE_PATH: &str = "/console/compliance/exceptions/new";

pub(crate) async fn create(context: Context) -> Response {
    let mut failure = None;
    if context.is_post {
        match submit(&context).await {
            Ok(created) => {
                return context.redirect(COMPLIANCE.path, &format!("Created exception {}.", short_name(&created.name)));
            }
            Err(error) => failure = Some(error),
        }
    }
    let required = |name: &'static str, label: &'static str| context.field(name, label).required();
    let resource = context.field("resource", "Resource").flag("--resource");
    let form = context
        .change_form("Create exception", "chancery security compliance exception create", failure.as_ref())
        .field(required("name", "Name").argument().hint("Lowercase letters, digits and hyphens."))
        .field(required("check_id", "Check").flag("--check").hint("The check's ID."))
        .field(resource.hint("As the evidence names it. If empty, all resources are covered."))
        .field(required("owner", "Owner").flag("--owner").hint("The person or team that is accountable."))
        .field(required("reason", "Reason").flag("--reason"))
        .field(required("duration", "Duration").flag("--duration").placeholder("90d").hint("At most 365d."))
        .cancel(COMPLIANCE.path);
    let text =
        "Until the exception expires, the failure raises no finding and does not fail CI. Reports still list it.";
    Page::detail(COMPLIANCE, "Create an exception", "")
        .change(vec![Part::notice(Tone::Warning, "This accepts a risk", text)], form, failure.as_ref())
        .render(&context)
}

pub(crate) async fn delete(context: Context) -> Response {
    let name = context.param("exception");
    let mut failure = None;
    if context.is_post {
        let request = DeleteExceptionRequest {
            name: format!("exceptions/{name}"),
            request_id: context.request_id(),
            validate_only: false,
        };
        match context.call(request).await {
            Ok(_) => return context.redirect(COMPLIANCE.path, &format!("Deleted exception {name}.")),
            Err(error) => failure = Some(error),
        }
    }
    let text = "If the check still fails, it raises a finding and fails CI.";
    let command = format!("chancery security compliance exception delete {name}");
    let form = context.change_form("Delete exception", &command, failure.as_ref()).dangerous().cancel(COMPLIANCE.path);
    Page::detail(COMPLIANCE, &format!("Delete exception {name}?"), "")
        .change(vec![Part::notice(Tone::Warning, "The failure counts again", text)], form, failure.as_ref())
        .render(&context)
}

/// Returns the list of exceptions, if the user may read it.
pub(super) async fn section(context: &Context) -> Option<Section> {
    if !context.access.allows(Action::ListExceptions, "") {
        return None;
    }
    let page_token = context.param("page").to_owned();
    let request = ListExceptionsRequest { page_size: PAGE_SIZE, page_token, filter: String::new() };
    let may_delete = context.access.allows(Action::DeleteException, "");
    let empty = Part::empty("No exceptions", "An exception accepts a failure for a limited time.", "");
    let parts = match context.call(request).await {
        Ok(list) => {
            let listing = Listing { items: list.exceptions, next: list.next_page_token };
            listing.parts(context, |exceptions| table(exceptions, may_delete), empty)
        }
        Err(failure) => failure.parts(),
    };
    let may_create = context.access.allows(Action::CreateException, "");
    Some(Section::new("Exceptions", parts).links(may_create.then(|| Link::new("Create exception", CREATE_PATH))))
}

async fn submit(context: &Context) -> Result<Exception, Failure> {
    let request = CreateExceptionRequest {
        name: format!("exceptions/{}", context.param("name")),
        check: context.param("check_id").to_owned(),
        resource: context.param("resource").to_owned(),
        owner: context.param("owner").to_owned(),
        reason: context.param("reason").to_owned(),
        duration: context.duration("duration", Action::CreateException)?,
        request_id: context.request_id(),
        validate_only: false,
    };
    context.call(request).await
}

fn table(exceptions: &[Exception], may_delete: bool) -> Part {
    let rows = exceptions.iter().map(|exception| {
        let name = short_name(&exception.name);
        let resource = if exception.resource.is_empty() { "All resources" } else { exception.resource.as_str() };
        let (tone, state) = if exception.expired { (Tone::Neutral, "expired") } else { (Tone::Warning, "active") };
        let delete = format!("{}/exceptions/{name}/delete", COMPLIANCE.path);
        [
            Cell::name(name).note(&exception.reason),
            Cell::name(&exception.check).link(super::href(&exception.check)).note(resource),
            Cell::text(&exception.owner),
            Cell::badge(tone, state),
            Cell::time(exception.expire_time),
            Cell::text(if may_delete { "Delete" } else { "" }).link(delete),
        ]
    });
    Part::table("Compliance exceptions", ["Exception", "Check", "Owner", "State", "Expiry", "Action"], rows)
}
