//! The automated responses, the form that undoes one, and the response mode.

use axum::response::Response;
use proto::security::v1::{
    self as wire, GetSecuritySettingsRequest, ListResponsesRequest, SecuritySettings, UndoResponseRequest,
    UpdateSecuritySettingsRequest,
};
use types::Action;

use super::context::Context;
use super::failure::Failure;
use super::findings;
use super::layout::Page;
use super::navigation::{RESPONSES, parent};
use super::paging::{Listing, PAGE_SIZE};
use super::view::{Cell, Field, Form, Link, Part, Section, Tone, capitalize, duration, short_name};

/// Each response mode and its effect.
const MODES: [(&str, &str); 3] = [
    ("off", "Findings are reported, and no responses are recorded."),
    ("monitor", "Responses show what would have happened, but contain no identity."),
    ("enforce", "Responses contain identities automatically."),
];

pub(crate) async fn list(context: Context) -> Response {
    let (namespace, page_token) = (RESPONSES.namespace(&context), context.param("page").to_owned());
    let request =
        ListResponsesRequest { parent: parent(&namespace), page_size: PAGE_SIZE, page_token, filter: String::new() };
    let (switcher, settings, list) = futures::join!(
        RESPONSES.switcher(&context, "All namespaces"),
        settings_section(&context),
        context.call(request)
    );
    let may_undo = context.access.allows(Action::UndoResponse, &namespace);
    let empty = Part::empty("No responses yet", "A response starts when a finding has strong enough evidence.", "");
    let parts = match list {
        Ok(list) => {
            let listing = Listing { items: list.responses, next: list.next_page_token };
            listing.parts(&context, |responses| table(responses, may_undo), empty)
        }
        Err(failure) => failure.parts(),
    };
    Page::main(RESPONSES, "Automated containment. Every response expires and can be undone.")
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
    let text = "The containment ends at once. Logins that the response ended stay ended.";
    let form = context
        .change_form("Undo response", &format!("chancery security response undo {id}"), failure.as_ref())
        .field(context.field("reason", "Reason").hint("Optional.").flag("--reason"))
        .dangerous()
        .cancel(&findings::href(id));
    Page::detail(RESPONSES, &format!("Undo response {id}?"), "")
        .change(vec![Part::notice(Tone::Warning, "The identity regains its access", text)], form, failure.as_ref())
        .render(&context)
}

pub(crate) async fn change_mode(context: Context) -> Response {
    const TITLE: &str = "Change the response mode";
    let mut failure = None;
    let mode = if context.is_post {
        let mode = context.param("mode").to_owned();
        let request = UpdateSecuritySettingsRequest {
            mode: Some(mode.clone()),
            request_id: context.request_id(),
            ..Default::default()
        };
        match context.call(request).await {
            Ok(settings) => {
                return context.redirect(RESPONSES.path, &format!("The response mode is now {}.", settings.mode));
            }
            Err(error) => failure = Some(error),
        }
        mode
    } else {
        match settings(&context).await {
            Ok(settings) => settings.mode,
            Err(error) => return Page::failed(RESPONSES, TITLE, &error).render(&context),
        }
    };
    let consequences = vec![
        Part::Facts(MODES.iter().map(|(name, effect)| (capitalize(name), Cell::text(*effect))).collect()),
        Part::notice(Tone::Warning, "Leaving enforce mode ends all active responses", "This takes effect at once."),
    ];
    let choices = [("off", "Off"), ("monitor", "Monitor"), ("enforce", "Enforce")];
    let form = context
        .change_form("Change mode", "chancery security response mode", failure.as_ref())
        .field(Field::select("mode", "Mode", &mode, &choices).argument())
        .cancel(RESPONSES.path);
    Page::detail(RESPONSES, TITLE, "The mode applies to the whole cluster.")
        .change(consequences, form, failure.as_ref())
        .render(&context)
}

/// Returns the section about the response on the page of a finding in `namespace`.
pub(crate) fn section(context: &Context, response: Option<&wire::Response>, namespace: &str) -> Section {
    let Some(response) = response else {
        let text = "The rule has no response steps, the evidence is too weak for them, or the response mode is off.";
        return Section::new("Response", vec![Part::empty("No automated response", text, "")]);
    };
    let is_active = response.state == "active";
    let facts = Part::facts([
        ("State", state(response)),
        ("Steps", Cell::tags(&response.steps)),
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
        "monitored" => Tone::Info,
        "skipped" => Tone::Warning,
        _ => Tone::Neutral,
    };
    Cell::badge(tone, &response.state)
}

/// Returns a badge for a response mode, with its effect.
pub(crate) fn mode(mode: &str) -> Cell {
    let tone = match mode {
        "enforce" => Tone::Good,
        "monitor" => Tone::Info,
        _ => Tone::Warning,
    };
    Cell::badge(tone, mode).note(MODES.iter().find(|(name, _)| *name == mode).map_or("", |(_, effect)| *effect))
}

async fn settings(context: &Context) -> Result<SecuritySettings, Failure> {
    context.call(GetSecuritySettingsRequest {}).await
}

async fn settings_section(context: &Context) -> Option<Section> {
    if !context.access.allows(Action::GetSecuritySettings, "") {
        return None;
    }
    let parts = match settings(context).await {
        Ok(settings) => vec![Part::facts([
            ("Mode", mode(&settings.mode)),
            ("Contained at once", Cell::text(format!("At most {}", settings.max_contained))),
            ("Duration", Cell::text(duration(settings.response_duration))),
        ])],
        Err(failure) => failure.parts(),
    };
    let change = Link::new("Change mode", "/console/responses/mode");
    let may_change = context.access.allows(Action::UpdateSecuritySettings, "");
    Some(Section::new("Settings", parts).links(may_change.then_some(change)).live())
}

fn table(responses: &[wire::Response], may_undo: bool) -> Part {
    let rows = responses.iter().map(|response| {
        let (id, is_active) = (short_name(&response.finding), response.state == "active");
        let rule = format!("{}{}", short_name(&response.rule), if response.drill { " (drill)" } else { "" });
        let agents = response.agents.join(", ");
        [
            Cell::text(format!("Finding {id}")).link(findings::href(id)).note(rule),
            Cell::name(&response.subject),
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
