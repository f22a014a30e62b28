//! The list of keys, and what the pages about keys share.

pub(crate) mod change;
pub(crate) mod detail;
pub(crate) mod trial;

use axum::response::Response;
use futures::TryFutureExt as _;
use proto::kms::v1::{Algorithm, Key, ListKeysRequest, VersionState};
use types::{Action, KeyName};

use super::context::{Context, url};
use super::layout::Page;
use super::navigation::{KEYS, key_href, parent};
use super::paging::{Listing, PAGE_SIZE, no_matches, quote, search_filter};
use super::view::{Cell, Field, Form, Link, Part, Section, Tone, enum_name, short_name};

pub(crate) async fn list(context: Context) -> Response {
    let context = &context;
    let namespace = KEYS.namespace(context);
    let search = context.param("q");
    let fetch = Listing::fetch(context, |page_token| {
        let mut filter = search_filter("name", &format!("namespaces/{namespace}/keys/"), search);
        if filter != search {
            filter = format!("{filter} OR kmip.names:{0} OR kmip.identifier = {0}", quote(search));
        }
        let request = ListKeysRequest { parent: parent(&namespace), page_size: PAGE_SIZE, page_token, filter };
        context.call(request).map_ok(|list| Listing { items: list.keys, next: list.next_page_token })
    });
    let (switcher, listing) = futures::join!(KEYS.switcher(context, ""), fetch);
    let empty = if search.is_empty() {
        let command = format!("chancery key create invoices --rotation-period 90d --namespace {namespace}");
        Part::empty("No keys yet", "A key encrypts or signs data without leaving the cluster.", &command)
    } else {
        no_matches()
    };
    // In a large namespace, a search takes several pages to reach a key. Its exact name leads there at once.
    let is_partial = listing.as_ref().is_ok_and(|listing| !listing.next.is_empty());
    let exact = (is_partial && KeyName::parse(search).is_ok())
        .then(|| Link::new("Open the key with this exact name", format!("{}/{namespace}/{search}", KEYS.path)));
    let account = listing.as_ref().ok().and_then(|listing| listing.items.iter().find_map(aws_account));
    let account = account.map(|id| format!("AWS KMS clients see this namespace as account {id}.")).unwrap_or_default();
    let parts = listing.map_or_else(|failure| failure.parts(), |listing| listing.parts(context, table, empty));
    let create = Link::new("Create key", url("/console/keys/new", &[("ns", namespace.as_str())])).primary();
    let search_field = Field::search("q", "Search", search).placeholder("Name, or a filter such as labels.env = prod");
    let section = Section::new(&format!("In namespace {namespace}"), parts).description(&account).links(exact);
    Page::main(KEYS, "Encryption and signing keys, with their versions and rotation.")
        .actions(context.access.allows(Action::CreateKey, &namespace).then_some(create))
        .filters(Form::filters(KEYS.path, "Apply").field(switcher).field(search_field))
        .section(section.live_if(search.is_empty()))
        .render(context)
}

/// Returns the account in the key's ARN, if it has one.
fn aws_account(key: &Key) -> Option<&str> {
    key.aws_arn.split(':').nth(4)
}

fn table(keys: &[Key]) -> Part {
    let rows = keys.iter().map(|key| {
        [
            Cell::text(short_name(&key.name)).link(key_href(&key.name)).note(other_name(key)),
            state(key),
            Cell::name(algorithm_name(key.algorithm())),
            Cell::number(u64::from(key.primary_version)),
            if key.rotation_paused { Cell::badge(Tone::Info, "paused") } else { Cell::time(key.next_rotation_time) },
            Cell::labels(&key.labels),
        ]
    });
    Part::table("Keys", ["Name", "State", "Algorithm", "Primary version", "Next rotation", "Labels"], rows)
}

/// Returns how the clients of Vault or KMIP know the key, or an empty string.
fn other_name(key: &Key) -> String {
    let Some(object) = &key.kmip else { return key.vault_name.clone() };
    let name = object.names.first().or(Some(&object.identifier).filter(|id| *id != short_name(&key.name)));
    format!("{} of {}", name.map_or("Unnamed object", String::as_str), short_name(&object.owner))
}

fn state(key: &Key) -> Cell {
    if key.destroy_time.is_some() {
        Cell::badge(Tone::Neutral, "destroyed")
    } else if key.scheduled_destroy_time.is_some() {
        Cell::badge(Tone::Bad, "destruction scheduled")
    } else if !key.enabled {
        Cell::badge(Tone::Warning, "disabled")
    } else if key.protection_pending {
        Cell::badge(Tone::Warning, "waiting for backup")
    } else if let Some(object) = key.kmip.as_ref().filter(|_| key.primary_state() == VersionState::Enabled) {
        let tone = match object.state.as_str() {
            "active" => Tone::Good,
            "pre-active" => Tone::Info,
            _ => Tone::Warning,
        };
        Cell::badge(tone, &object.state)
    } else if key.primary_state() == VersionState::Enabled {
        Cell::badge(Tone::Good, "enabled")
    } else {
        Cell::badge(Tone::Warning, "primary version unusable")
    }
}

fn algorithm_name(algorithm: Algorithm) -> String {
    enum_name(algorithm.as_str_name(), "ALGORITHM_")
}

/// Returns the resource name of the key in the URL's path.
fn requested_name(context: &Context) -> String {
    format!("namespaces/{}/keys/{}", context.param("ns"), context.param("key"))
}
