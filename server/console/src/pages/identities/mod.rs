//! The lists of workload identities and of agents.

pub(crate) mod register;
pub(crate) mod workload;

use axum::response::Response;
use futures::TryFutureExt as _;
use proto::ca::v1::{
    Agent, Entry, EntryState, ListAgentsRequest, ListEntriesRequest, ListRevocationsRequest, Revocation,
};
use proto::cluster::v1::GetNamespaceRequest;
use types::{Action, Time};

use super::context::{Context, url};
use super::layout::Page;
use super::navigation::{AGENTS, IDENTITIES, parent, workload_href};
use super::paging::{Listing, PAGE_SIZE, no_matches, search_filter};
use super::resources;
use super::view::{Cell, Field, Form, Link, Part, Section, Tone, duration, short_name, time};

pub(crate) async fn list_entries(context: Context) -> Response {
    let context = &context;
    let namespace = IDENTITIES.namespace(context);
    let search = context.param("q");
    let fetch = Listing::fetch(context, |page_token| {
        let filter = search_filter("spiffe_id", "", search);
        let request = ListEntriesRequest { parent: parent(&namespace), page_size: PAGE_SIZE, page_token, filter };
        context.call(request).map_ok(|list| Listing { items: list.entries, next: list.next_page_token })
    });
    let (switcher, listing, revocations, prefixes) = futures::join!(
        IDENTITIES.switcher(context, ""),
        fetch,
        revocations(context, &namespace),
        path_prefixes(context, &namespace)
    );
    let empty = if search.is_empty() {
        let command = format!(
            "chancery entry create billing --parent agents/web-1 --selector unix:uid:1000 --namespace {namespace}"
        );
        Part::empty("No identities yet", "A registration entry gives a SPIFFE ID to matching workloads.", &command)
    } else {
        no_matches()
    };
    let table = |entries: &[Entry]| entry_table(entries, |entry| workload_href(&namespace, &entry.spiffe_id));
    let parts = listing.map_or_else(|failure| failure.parts(), |listing| listing.parts(context, table, empty));
    let register = Link::new("Register workload", url(register::PATH, &[("ns", namespace.as_str())])).primary();
    let search_field = Field::search("q", "Search", search).placeholder("Part of a SPIFFE ID, or a filter");
    Page::main(IDENTITIES, "The SPIFFE IDs that agents deliver to workloads.")
        .actions([Link::new("Check a workload", workload_href(&namespace, ""))])
        .actions(context.access.allows(Action::CreateEntry, &namespace).then_some(register))
        .filters(Form::filters(IDENTITIES.path, "Apply").field(switcher).field(search_field))
        .section(Section::new("Registration entries", parts).live_if(search.is_empty()))
        .sections(revocations.map(|section| section.live_if(search.is_empty())))
        .sections(prefixes)
        .render(context)
}

pub(crate) async fn list_agents(context: Context) -> Response {
    let context = &context;
    let search = context.param("q");
    let fetch = Listing::fetch(context, |page_token| {
        let filter = search_filter("name", "agents/", search);
        let request = ListAgentsRequest { page_size: PAGE_SIZE, page_token, filter };
        context.call(request).map_ok(|list| Listing { items: list.agents, next: list.next_page_token })
    });
    let empty = if search.is_empty() {
        let command = "chancery cluster token create --for agent --agent web-1 --out web-1.token";
        Part::empty("No agents yet", "Create a join token, and run the agent with it on a host.", command)
    } else {
        no_matches()
    };
    let parts = match fetch.await {
        Ok(listing) => listing.parts(context, |agents| agent_table(agents, context.session.now), empty),
        Err(failure) => failure.parts(),
    };
    let search_field = Field::search("q", "Search", search).placeholder("Name, or a filter such as banned = true");
    Page::main(AGENTS, "The agents that attest workloads and enforce policies on each host.")
        .filters(Form::filters(AGENTS.path, "Apply").field(search_field))
        .section(Section::new("Enrolled hosts", parts).live_if(search.is_empty()))
        .render(context)
}

async fn revocations(context: &Context, namespace: &str) -> Option<Section> {
    if !context.access.allows(Action::ListRevocations, namespace) {
        return None;
    }
    let request = ListRevocationsRequest { parent: parent(namespace), page_size: PAGE_SIZE, ..Default::default() };
    let parts = match context.call(request).await {
        Err(failure) => failure.parts(),
        Ok(list) if list.revocations.is_empty() => vec![Part::Text("There are none in this namespace.".to_owned())],
        Ok(list) => {
            let headers = ["Identity", "State", "Reason", "By", "Since"];
            let mut parts = vec![Part::table("Quarantines", headers, list.revocations.iter().map(revocation_row))];
            if !list.next_page_token.is_empty() {
                parts.push(Part::Text("There are more. To list them all:".to_owned()));
                parts.push(Part::Command(format!("chancery security identity list --namespace {namespace}")));
            }
            parts
        }
    };
    let description = "Set by admins. Automated containment is listed under Responses.";
    Some(Section::new("Quarantines and revocations", parts).description(description))
}

/// Lists the namespace's path prefixes, if it has any.
async fn path_prefixes(context: &Context, namespace: &str) -> Option<Section> {
    if context.is_refresh || !context.access.allows(Action::GetNamespace, namespace) {
        return None;
    }
    let request = GetNamespaceRequest { name: parent(namespace) };
    let parts = match context.call(request).await {
        Err(failure) => failure.parts(),
        Ok(row) if row.path_prefixes.is_empty() && row.removed_path_prefixes.is_empty() => return None,
        Ok(row) => {
            let assigned = row.path_prefixes.iter().map(|path| [Cell::name(path), Cell::badge(Tone::Good, "assigned")]);
            let removed = row.removed_path_prefixes.iter().map(|path| {
                [Cell::name(path), Cell::badge(Tone::Neutral, "removed").note("No SVIDs are issued under it")]
            });
            vec![Part::table("Path prefixes", ["Prefix", "State"], assigned.chain(removed))]
        }
    };
    let description = format!("The namespace owns the SPIFFE IDs under these paths, and under /ns/{namespace}/.");
    Some(Section::new("Path prefixes", parts).description(&description))
}

fn revocation_row(revocation: &Revocation) -> [Cell; 5] {
    let (tone, state) = if revocation.quarantined { (Tone::Bad, "quarantined") } else { (Tone::Warning, "revoked") };
    [
        Cell::name(if revocation.spiffe_id.is_empty() { &revocation.serial } else { &revocation.spiffe_id }),
        Cell::badge(tone, state),
        Cell::text(&revocation.reason),
        Cell::name(&revocation.principal),
        Cell::time(revocation.create_time),
    ]
}

fn entry_table(entries: &[Entry], href: impl Fn(&Entry) -> String) -> Part {
    let rows = entries.iter().map(|entry| {
        let state = match entry.state() {
            EntryState::Active => Cell::badge(Tone::Good, "active"),
            EntryState::Orphaned => Cell::badge(Tone::Warning, "orphaned").note("No agent serves it"),
            EntryState::Expired => Cell::badge(Tone::Neutral, "expired"),
            EntryState::Quarantined => Cell::badge(Tone::Bad, "quarantined"),
            EntryState::Contained => Cell::badge(Tone::Bad, "contained"),
            EntryState::Unspecified => Cell::badge(Tone::Neutral, "unknown"),
        };
        [
            Cell::name(&entry.spiffe_id).link(href(entry)),
            Cell::text(short_name(&entry.name)).link(resources::href(Action::ListEntries, "view", &[&entry.name])),
            state,
            Cell::text(if entry.parent_agent == "agents/-" { "Any" } else { short_name(&entry.parent_agent) }),
            Cell::tags(&entry.selectors).note(&entry.hint),
            Cell::text(duration(entry.svid_ttl))
                .note(entry.jwt_svid_ttl.map(|ttl| format!("JWT {}", duration(Some(ttl)))).unwrap_or_default()),
            Cell::labels(&entry.labels),
        ]
    });
    let headers = ["SPIFFE ID", "Entry", "State", "Agent", "Selectors", "SVID lifetime", "Labels"];
    Part::table("Registration entries", headers, rows)
}

fn agent_state(agent: &Agent, now: Time) -> (Tone, &'static str) {
    if agent.banned {
        (Tone::Bad, "banned")
    } else if agent.revoked {
        (Tone::Warning, "evicted")
    } else if agent.expire_time.is_some_and(|expires| time(expires) <= now) {
        (Tone::Neutral, "expired")
    } else {
        (Tone::Good, "enrolled")
    }
}

fn agent_table(agents: &[Agent], now: Time) -> Part {
    let rows = agents.iter().map(|agent| {
        let (tone, state) = agent_state(agent, now);
        let host = agent.posture.as_ref().map_or(Cell::text(""), |posture| {
            Cell::text(format!("{} {}", posture.os, posture.os_version)).note(&posture.kernel_version)
        });
        [
            Cell::text(short_name(&agent.name)).link(resources::href(Action::ListAgents, "view", &[&agent.name])),
            Cell::badge(tone, state),
            Cell::text(if agent.attestor.is_empty() { "Join token" } else { agent.attestor.as_str() }),
            host,
            Cell::time(agent.acknowledge_time),
            Cell::time(agent.expire_time),
        ]
    });
    Part::table("Agents", ["Name", "State", "Joined with", "Reported system", "Bundle acknowledged", "Expires"], rows)
}
