//! The automated responses, their settings, and the form that undoes one.

use axum::response::Response;
use proto::security::v1::{
    self as wire, GetFindingRequest, GetSecuritySettingsRequest, ListResponsesRequest, UndoResponseRequest,
};
use types::Action;

use super::context::Context;
use super::findings;
use super::layout::Page;
use super::navigation::{RESPONSES, parent};
use super::paging::{Listing, PAGE_SIZE};
use super::view::{Cell, Form, Link, Part, Section, Tone, duration, short_name};

pub(crate) async fn list(context: Context) -> Response {
    let namespace = RESPONSES.namespace(&context);
    let page_token = context.param("page").to_owned();
    let request =
        ListResponsesRequest { parent: parent(&namespace), page_size: PAGE_SIZE, page_token, filter: String::new() };
    let (switcher, settings, list) = futures::join!(
        RESPONSES.switcher(&context, "All namespaces"),
        settings_section(&context),
        context.call(request)
    );
    let may_undo = context.access.allows(Action::UndoResponse, &namespace);
    let empty = Part::empty("No responses yet", "A response starts when an enforced rule has a finding.", "");
    let parts = match list {
        Ok(list) => {
            let listing = Listing { items: list.responses, next: list.next_page_token };
            listing.parts(&context, |responses| table(responses, may_undo), empty)
        }
        Err(failure) => failure.parts(),
    };
    Page::main(
        RESPONSES,
        "Automated containment. A response revokes one credential, or contains an identity for a time.",
    )
    .sections(settings)
    .filters(Form::filters(RESPONSES.path, "Apply").field(switcher))
    .section(Section::new("Newest first", parts).live())
    .render(&context)
}

pub(crate) async fn undo(context: Context) -> Response {
    let id = context.param("id");
    let mut failure = None;
    if context.is_post {
        let request = UndoResponseRequest {
            name: format!("responses/{id}"),
            reason: context.param("reason").to_owned(),
            request_id: context.request_id(),
            validate_only: false,
        };
        match context.call(request).await {
            Ok(_) => return context.redirect(&findings::href(id), &format!("Undid response {id}.")),
            Err(error) => failure = Some(error),
        }
    }
    let subject = contained_subject(&context, id).await;
    let title = format!("{} regains its access", subject.as_deref().unwrap_or("The identity"));
    let text = "The containment ends at once. A login or token that the response revoked stays revoked.";
    let form = context
        .change_form("Undo response", &format!("chancery security response undo {id}"), failure.as_ref())
        .field(context.field("reason", "Reason").hint("Optional.").flag("--reason"))
        .dangerous()
        .cancel(&findings::href(id));
    Page::detail(RESPONSES, &format!("Undo response {id}?"), "")
        .change(vec![Part::notice(Tone::Warning, &title, text)], form, failure.as_ref())
        .render(&context)
}

/// Returns the section about the response on the page of a finding in `namespace`.
pub(crate) fn section(context: &Context, response: Option<&wire::Response>, namespace: &str) -> Section {
    let Some(response) = response else {
        let text = "The rule is not enforced, or the evidence is too weak for its steps.";
        return Section::new("Response", vec![Part::empty("No automated response", text, "")]);
    };
    let is_active = response.state == "active";
    let facts = Part::facts([
        ("State", state(response)),
        ("Steps", Cell::tags(&response.steps)),
        ("Revoked credential", Cell::name(&response.credential)),
        ("Only at agents", Cell::tags(&response.agents)),
        ("Reason", Cell::text(&response.reason)),
        ("Started", Cell::time(response.create_time)),
        ("Enforced everywhere", Cell::time(response.effective_time)),
        ("Expires", Cell::time(response.expire_time.filter(|_| is_active))),
        ("Ended", Cell::time(response.end_time)),
        ("Undone by", Cell::name(&response.undone_by)),
    ]);
    let may_undo = is_active && context.access.allows(Action::UndoResponse, namespace);
    Section::new("Response", vec![facts]).links(may_undo.then(|| Link::new("Undo response", undo_href(response))))
}

pub(crate) fn state(response: &wire::Response) -> Cell {
    let tone = match response.state.as_str() {
        "active" => Tone::Bad,
        "skipped" => Tone::Warning,
        _ => Tone::Neutral,
    };
    Cell::badge(tone, &response.state)
}

/// Returns the short names of the enforced rules.
pub(crate) fn enforced_rules(rules: &[String]) -> Cell {
    let names: Vec<&str> = rules.iter().map(|rule| short_name(rule)).collect();
    Cell::text(if names.is_empty() { "None".to_owned() } else { names.join(", ") }).note("All other rules only report.")
}

/// Returns the identity that a response applies to. Only a cluster-wide role is certain to see its finding.
async fn contained_subject(context: &Context, id: &str) -> Option<String> {
    if !context.access.allows(Action::GetFinding, "") {
        return None;
    }
    let finding = context.call(GetFindingRequest { name: format!("findings/{id}") }).await.ok()?;
    finding.response.map(|response| response.subject)
}

async fn settings_section(context: &Context) -> Option<Section> {
    if !context.access.allows(Action::GetSecuritySettings, "") {
        return None;
    }
    let parts = match context.call(GetSecuritySettingsRequest {}).await {
        Ok(settings) => vec![
            Part::facts([
                ("Enforced rules", enforced_rules(&settings.enforced_rules)),
                ("Contained at once", Cell::text(format!("At most {}", settings.max_contained))),
                ("Duration", Cell::text(duration(settings.response_duration))),
                ("Deferred audit sync", Cell::text(if settings.deferred_audit_sync { "On" } else { "Off" })),
            ]),
            Part::Command("chancery security rule enforce RULE".to_owned()),
        ],
        Err(failure) => failure.parts(),
    };
    Some(Section::new("Settings", parts).live())
}

fn table(responses: &[wire::Response], may_undo: bool) -> Part {
    let rows = responses.iter().map(|response| {
        let id = short_name(&response.finding);
        let is_active = response.state == "active";
        let rule = format!("{}{}", short_name(&response.rule), if response.drill { " (drill)" } else { "" });
        let agents = response.agents.join(", ");
        [
            Cell::text(format!("Finding {id}")).link(findings::href(id)).note(rule),
            Cell::name(&response.subject).note(&response.credential),
            state(response).note(&response.reason),
            Cell::tags(&response.steps).note(if agents.is_empty() { agents } else { format!("Only at {agents}") }),
            Cell::time(response.create_time),
            Cell::time(if is_active { response.expire_time } else { response.end_time }),
            Cell::text(if is_active && may_undo { "Undo" } else { "" }).link(undo_href(response)),
        ]
    });
    Part::table("Responses", ["Finding", "Subject", "State", "Steps", "Started", "End", "Action"], rows)
}

fn undo_href(response: &wire::Response) -> String {
    format!("{}/{}/undo", RESPONSES.path, short_name(&response.name))
}
