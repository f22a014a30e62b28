//! Shows who can use a key, and what an identity can do.

use axum::response::Response;
use proto::access::v1::{Access, ListAccessRequest, ListAccessResponse};
use types::action::ActionKind;
use types::{Action, Member, Scope};

use super::context::{Context, url};
use super::failure::Failure;
use super::layout::Page;
use super::navigation::{POLICIES, parent};
use super::paging::Listing;
use super::view::{Cell, Field, Form, Link, Part, Section, Tone, capitalize};

pub(crate) const PATH: &str = "/console/policies/access";

/// A page ends after this many rows, or after this many calls.
const ROWS_MAX: i32 = 200;
const CALLS_MAX: usize = 20;
/// The number of actions that a row names on the page of a key or workload.
const ACTIONS_SHOWN: usize = 3;

/// The page for the key or the principal in the query.
pub(crate) async fn show(context: Context) -> Response {
    let key = context.param("resource");
    let principal = context.param("principal");
    let mut page = Page::detail(POLICIES, "Review access", "Through all roles, groups and policies, in every API.");
    if key.is_empty() {
        let field = Field::search("principal", "Operator, user or SPIFFE ID", principal).required();
        page = page.filters(
            Form::filters(PATH, "Review").field(POLICIES.switcher(&context, "Cluster-wide").await).field(field),
        );
        if principal.is_empty() {
            return page.render(&context);
        }
    }
    let request = request(key, principal, &POLICIES.namespace(&context));
    let parts =
        parts(&context, ListAccessRequest { page_token: context.param("page").to_owned(), ..request }, true).await;
    page.section(Section::new(title(key), parts).description(if key.is_empty() { principal } else { key }))
        .render(&context)
}

/// Returns the first results for `key`, or else for `principal`, if the user may review access in `namespace`.
pub(crate) async fn section(context: &Context, namespace: &str, key: &str, principal: &str) -> Option<Section> {
    if context.is_refresh || !context.access.allows(Action::ListAccess, namespace) {
        return None;
    }
    let scope = if context.access.allows(Action::ListAccess, "") { "" } else { namespace };
    let all = Link::new("Review access", url(PATH, &[("ns", scope), ("resource", key), ("principal", principal)]));
    Some(Section::new(title(key), parts(context, request(key, principal, scope), false).await).links([all]))
}

const fn title(key: &str) -> &'static str {
    if key.is_empty() { "What it can do" } else { "Who can use this key" }
}

fn request(key: &str, principal: &str, namespace: &str) -> ListAccessRequest {
    let request = ListAccessRequest { page_size: ROWS_MAX, ..Default::default() };
    if !key.is_empty() {
        return ListAccessRequest { key: key.to_owned(), ..request };
    }
    let parent = if namespace.is_empty() { Scope::Cluster.to_string() } else { parent(namespace) };
    ListAccessRequest { parent, principal: principal.to_owned(), ..request }
}

/// Fetches one page for the console. The API's pages also end at a time limit, so on a busy node this takes several.
async fn fetch(context: &Context, request: ListAccessRequest) -> Result<ListAccessResponse, Failure> {
    let mut all = context.call(request.clone()).await?;
    for _ in 1..CALLS_MAX {
        if all.next_page_token.is_empty() || all.accesses.len() >= ROWS_MAX as usize {
            break;
        }
        let page = context.call(ListAccessRequest { page_token: all.next_page_token, ..request.clone() }).await?;
        all.accesses.extend(page.accesses);
        all.next_page_token = page.next_page_token;
    }
    all.accesses.sort_by_key(|access| (access.effect == "blocked", access.effect == "indirect"));
    Ok(all)
}

async fn parts(context: &Context, request: ListAccessRequest, has_pager: bool) -> Vec<Part> {
    let is_for_key = !request.key.is_empty();
    let response = match fetch(context, request).await {
        Ok(response) => response,
        Err(failure) => return failure.parts(),
    };
    let listing = Listing { items: response.accesses, next: response.next_page_token };
    let draw = |accesses: &[Access]| table(context, accesses, is_for_key, has_pager);
    let empty = Part::empty("No access", "No role or policy gives any.", "");
    let mut parts = match (has_pager, listing.next.is_empty()) {
        (true, _) => listing.parts(context, draw, empty),
        (false, true) if listing.items.is_empty() => vec![empty],
        (false, true) => vec![draw(&listing.items)],
        (false, false) => {
            vec![
                Part::notice(Tone::Warning, "This list is not complete", "Select Review access to see all its pages."),
                draw(&listing.items),
            ]
        }
    };
    parts.extend(response.notes.iter().map(|note| Part::Text(format!("{}.", capitalize(note)))));
    parts
}

fn table(context: &Context, accesses: &[Access], is_for_key: bool, has_all_actions: bool) -> Part {
    let rows = accesses.iter().map(|access| {
        let name = if is_for_key {
            let is_linked = Member::parse(&access.principal).is_some() && context.access.allows(Action::ListAccess, "");
            let href = is_linked.then(|| url(PATH, &[("principal", access.principal.as_str())]));
            Cell::name(&access.principal).link(href.unwrap_or_default())
        } else {
            Cell::name(&access.resource)
        };
        let tone = match access.effect.as_str() {
            "allowed" => Tone::Good,
            "blocked" => Tone::Neutral,
            _ => Tone::Warning,
        };
        let conditions = access.conditions.join("; ");
        let effect = Cell::badge(tone, &access.effect).note(capitalize(&conditions));
        let actions = if has_all_actions { access.actions.join(", ") } else { summarize(&access.actions) };
        [name, effect, Cell::text(actions), Cell::text(access.through.join("; "))]
    });
    Part::table("Access", [if is_for_key { "Principal" } else { "Resource" }, "Access", "Actions", "Through"], rows)
}

/// Names a few actions, starting with those that use a key, and counts the others.
fn summarize(actions: &[String]) -> String {
    let is_use = |name: &str| Action::ALL.iter().any(|each| each.name() == name && each.kind() == ActionKind::Use);
    let mut names = actions.to_vec();
    names.sort_by_cached_key(|name| !is_use(name));
    names.truncate(ACTIONS_SHOWN);
    match actions.len() - names.len() {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}
