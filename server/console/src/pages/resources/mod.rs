//! The index of all kinds of resources, and the list and details of any kind.

pub(crate) mod change;
mod fields;
#[cfg(test)]
mod tests;

use axum::response::Response;
use manifest::Item;
use serde_json::{Value, json};
use types::{Action, Reason, Refusal};

use super::context::{Context, url};
use super::failure::Failure;
use super::kinds::{self, GROUPS, Kind};
use super::layout::Page;
use super::navigation::{Extent, RESOURCES, key_href, parent, principal_href};
use super::paging::{Listing, PAGE_SIZE, no_matches, quote, search_filter};
use super::view::{Cell, Field, Form, Link, Part, Section, capitalize, short_name};
use crate::public::not_found;

/// The resource that a request names.
struct Target<'a> {
    context: &'a Context,
    kind: &'static Kind,
    /// The values of the kind's identifying fields.
    ids: Vec<&'a str>,
}

pub(crate) async fn index(context: Context) -> Response {
    let sections = GROUPS.iter().filter_map(|(title, kinds)| {
        let offered = kinds.iter().filter(|&kind| kind.area().is_offered(&context));
        let row =
            |kind: &'static Kind| [Cell::text(kind.plural).link(kind.area().href(&context)), Cell::text(kind.about)];
        let rows: Vec<_> = offered.map(row).collect();
        (!rows.is_empty()).then(|| Section::new(title, vec![Part::table(title, ["Kind", "Contents"], rows)]).half())
    });
    Page::main(RESOURCES, "Every kind of resource that your roles let you read.").sections(sections).render(&context)
}

pub(crate) async fn list(context: Context) -> Response {
    let Some(kind) = requested_kind(&context).filter(|kind| kind.own_list.is_none()) else { return not_found() };
    let Some(&id) = kind.ids.first() else { return show(context).await };
    let context = &context;
    let area = kind.area();
    let namespace = if area.extent == Extent::Cluster { String::new() } else { area.namespace(context) };
    let search = context.param("q");
    let searched = if kind.columns.starts_with("principal") { "principal" } else { id };
    let filter = search_filter(searched, "", search);
    let fetch =
        Listing::fetch(context, |token| read(context, kind.read, list_request(kind, &namespace, &filter, &token)));
    let (advice, command) = match kind.command {
        "" if kind.read == Action::ListBackups => (
            "To set up backups, generate a backup key outside the cluster. Then set `recipients`, and `url` or `dir`, \
             under `[backup]` in every node's configuration, and restart the nodes one at a time.",
            "chancery backup keygen --out backup.key".to_owned(),
        ),
        "" => ("", String::new()),
        "ca acme-account" => ("A client registers with an ACME key.", "chancery ca acme-key --help".to_owned()),
        noun => ("You can add one on the command line.", format!("chancery {noun} --help")),
    };
    let empty = if search.is_empty() { Part::empty("There are none", advice, &command) } else { no_matches() };
    let parts = match fetch.await {
        Ok(listing) => listing.parts(context, |items| table(kind, items), empty),
        Err(failure) => failure.parts(),
    };
    let mut page = Page::detail(RESOURCES, kind.plural, kind.about);
    if has_filter(kind) {
        let mut form = Form::filters(&kind.path, "Apply");
        if !namespace.is_empty() {
            form = form.field(area.switcher(context, "").await);
        }
        page = page.filters(form.field(Field::search("q", "Search", search).placeholder(&fields::label(searched))));
    }
    let title = if namespace.is_empty() { "In the cluster".to_owned() } else { format!("In namespace {namespace}") };
    page.section(Section::new(&title, parts)).render(context)
}

pub(crate) async fn show(context: Context) -> Response {
    let Some(target) = Target::of(&context) else { return not_found() };
    let item = match target.fetch().await {
        Ok(item) => item,
        Err(failure) => return target.failed(&failure),
    };
    let kind = target.kind;
    let access = &context.access;
    let is_changeable =
        kind.read != Action::ListBindings || access.session_allows_binding(item.text("role"), item.text("scope"));
    let allows = |action: Action| is_changeable && access.allows(action, namespace_in(&target.ids));
    let verbs = kind.verbs.iter().filter(|(_, action)| applies(*action, &item));
    let changes: Vec<Action> = verbs.clone().map(|(_, action)| *action).chain(item.update_action()).collect();
    let verbs = verbs.filter(|(_, action)| allows(*action));
    let may_edit = item.update_action().is_some_and(allows);
    let principal = item.text(if kind.read == Action::ListOperators { "name" } else { "spiffe_id" });
    let has_tokens = matches!(kind.read, Action::ListOperators | Action::ListLoginRoles);
    let tokens = url("/console/resources/tokens", &[("q", format!("principal = {}", quote(principal)).as_str())]);
    let check = Some(principal_href(&context, principal)).filter(|href| !href.is_empty());
    Page::detail(kind.area(), &capitalize(&target.title()), &target.ids.join(" · "))
        .actions(check.map(|href| Link::new("Check workload", href)))
        .actions((has_tokens && allows(Action::ListAccessTokens)).then(|| Link::new("Tokens", tokens)))
        .actions(verbs.map(|&(label, _)| Link::new(label, target.href(&label.to_lowercase()))))
        .actions(may_edit.then(|| Link::new("Edit", target.href("edit")).primary()))
        .section(Section::new("Details", fields::details(&item)))
        .sections(access.session_notice(&changes, "change this resource"))
        .render(&context)
}

/// Returns a page of a resource that `list` returns: `view`, `edit`, or a verb such as `delete`.
pub(crate) fn href(list: Action, page: &str, ids: &[&str]) -> String {
    let Some(kind) = kinds::all().find(|kind| kind.read == list) else { return String::new() };
    let ids_by_param = kind.ids.iter().copied().map(param_name).zip(ids.iter().copied());
    let params: Vec<_> = [("ns", namespace_in(ids))].into_iter().chain(ids_by_param).collect();
    url(&format!("{}/{page}", kind.path), &params)
}

impl<'a> Target<'a> {
    fn of(context: &'a Context) -> Option<Self> {
        let kind = requested_kind(context)?;
        let ids: Vec<&str> = kind.ids.iter().map(|field| context.raw_param(param_name(field))).collect();
        (!ids.contains(&"")).then_some(Self { context, kind, ids })
    }

    async fn fetch(&self) -> Result<Item, Failure> {
        let context = self.context;
        let kind = self.kind;
        let namespace = namespace_in(&self.ids);
        let terms: Vec<_> = self.id_fields().iter().map(|(field, id)| format!("{field} = {}", quote(id))).collect();
        let filter = terms.join(" AND ");
        let page = |token: String| read(context, kind.read, list_request(kind, namespace, &filter, &token));
        let listing = match kind.get {
            Some(get) => read(context, get, json!({"name": self.ids.first()})).await?,
            None => Listing::fetch_all(page).await?,
        };
        let text = if listing.next.is_empty() { "it does not exist" } else { "the list is too long: use the CLI" };
        let found = listing.items.into_iter().find(|item| ids_of(kind, item) == self.ids);
        found.ok_or_else(|| Failure { action: kind.read, refusal: Refusal::new(Reason::NotFound, text) })
    }

    fn id_fields(&self) -> Vec<(&'static str, &'a str)> {
        self.kind.ids.iter().copied().zip(self.ids.iter().copied()).collect()
    }

    /// Names the resource within a sentence, as in `login role billing`.
    fn title(&self) -> String {
        format!("{} {}", self.kind.noun, display_name(self.kind, &self.ids)).trim_end().to_owned()
    }

    fn href(&self, page: &str) -> String {
        match (self.kind.read, page, self.ids.first()) {
            (Action::ListKeys, "view", Some(name)) => key_href(name),
            _ => href(self.kind.read, page, &self.ids),
        }
    }

    fn failed(&self, failure: &Failure) -> Response {
        Page::failed(self.kind.area(), &capitalize(self.kind.noun), failure).render(self.context)
    }
}

fn requested_kind(context: &Context) -> Option<&'static Kind> {
    kinds::all().find(|kind| short_name(&kind.path) == context.param("kind"))
}

/// Returns the parameter for an identifying field. Other pages use `key` for a key's short name.
fn param_name(field: &str) -> &str {
    if field == "key" { "name" } else { field }
}

fn ids_of<'a>(kind: &Kind, item: &'a Item) -> Vec<&'a str> {
    kind.ids.iter().map(|field| item.text(field)).collect()
}

/// Returns the namespace that a resource is in, or an empty string.
fn namespace_in<'a>(ids: &[&'a str]) -> &'a str {
    ids.last().and_then(|&id| id.strip_prefix("namespaces/")?.split('/').next()).unwrap_or_default()
}

fn display_name<'a>(kind: &Kind, ids: &[&'a str]) -> &'a str {
    match *ids {
        [name] if kind.ids == ["name"] => short_name(name),
        [id] | [_, id, _] => id,
        _ => "",
    }
}

/// Returns whether a change makes sense in the resource's current state.
fn applies(action: Action, item: &Item) -> bool {
    let has = |field: &str| item.fields.contains_key(field);
    match action {
        Action::SuspendOperator => !has("revoked") && !has("suspension_end_time"),
        Action::ResumeOperator => has("suspension_end_time"),
        Action::RevokeAgent => !has("banned"),
        Action::DeactivateAcmeAccount => item.text("status") == "valid",
        _ => !has("revoked") && !has("shipped"),
    }
}

fn is_scim(kind: &Kind) -> bool {
    matches!(kind.read, Action::ListUsers | Action::ListScimGroups)
}

fn has_filter(kind: &Kind) -> bool {
    let method = proto::descriptors::method(kind.read.as_str());
    !is_scim(kind) && method.is_some_and(|method| method.input().get_field_by_name("filter").is_some())
}

fn scope(namespace: &str) -> String {
    if namespace.is_empty() { "cluster".to_owned() } else { parent(namespace) }
}

fn list_request(kind: &Kind, namespace: &str, filter: &str, token: &str) -> Value {
    // SCIM has its own filters. A search for one of its resources reads large pages instead.
    if is_scim(kind) {
        let size = if filter.is_empty() { PAGE_SIZE } else { 1_000 };
        return json!({"parent": "identityProviders/-", "page_size": size, "page_token": token, "omit_members": true});
    }
    json!({"parent": scope(namespace), "filter": filter, "page_size": PAGE_SIZE, "page_token": token})
}

async fn read(context: &Context, action: Action, request: Value) -> Result<Listing<Item>, Failure> {
    let result = Item::read(&context.session, action, request).await;
    result.map(|(items, next)| Listing { items, next }).map_err(|refusal| Failure { action, refusal })
}

fn table(kind: &Kind, items: &[Item]) -> Part {
    let rows = items.iter().map(|item| {
        let ids = ids_of(kind, item);
        let name = Cell::name(display_name(kind, &ids)).link(href(kind.read, "view", &ids));
        [name].into_iter().chain(kind.columns.split(' ').map(|field| fields::column(item, field))).collect()
    });
    let headers = kind.ids.iter().copied().take(1).chain(kind.columns.split(' ')).map(fields::label);
    Part::table_of(kind.plural, headers.collect(), rows.collect())
}
