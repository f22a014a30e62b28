//! The page of one workload: why it has no identity, and why its calls were denied.
//!
//! Each check is a call that the user's roles allow. The page says which checks it had to skip.

use axum::response::Response;
use ca::Template;
use futures::future::join_all;
use proto::access::v1::{ListLoginRolesRequest, LoginRole};
use proto::audit::v1::{Record, SearchRequest};
use proto::ca::v1::{
    Entry, EntryState, GetBundleRequest, ListAgentsRequest, ListEntriesRequest, ListRevocationsRequest,
};
use proto::security::v1::ListResponsesRequest;
use types::shell::shell_quote;
use types::{Action, Millis, Reason, Role, SpiffeId, Time};

use super::{agent_state, entry_table, register};
use crate::pages::access::roles_with;
use crate::pages::audit::record_href;
use crate::pages::context::{Context, url};
use crate::pages::failure::Failure;
use crate::pages::layout::Page;
use crate::pages::navigation::{IDENTITIES, WORKLOAD_PATH, parent, workload_href};
use crate::pages::paging::{Listing, quote};
use crate::pages::roles::GRANT_PATH;
use crate::pages::view::{Cell, Field, Form, Link, Part, Section, Tone, short_name, time};
use crate::pages::{resources, review};

/// The silence after which an agent may be disconnected. It reports its posture every 5 minutes by default.
const AGENT_SILENCE_MAX: Millis = Millis::from_secs(11 * 60);
/// Maximum number of entries for which the page makes further calls.
const ENTRIES_CHECKED: usize = 3;
/// The number of denials, of any caller, that are searched for the workload's traffic.
const DENIALS_SEARCHED: i32 = 200;
const DENIALS_SHOWN: usize = 10;

/// A SPIFFE ID or a template of one, and the namespace that owns it.
struct Workload<'a> {
    context: &'a Context,
    id: String,
    namespace: String,
}

pub(crate) async fn show(context: Context) -> Response {
    let namespace = IDENTITIES.namespace(&context);
    let name = context.param("workload");
    let field = Field::search("workload", "Name or SPIFFE ID", name).required();
    let form = Form::filters(WORKLOAD_PATH, "Check").field(IDENTITIES.switcher(&context, "").await).field(field);
    let page = Page::detail(IDENTITIES, "Check a workload", "Why a workload has no identity, or was denied.");
    let page = page.filters(form);
    if name.is_empty() {
        return page.render(&context);
    }
    let sections = async {
        let mut workload = Workload::resolve(&context, namespace, name).await?;
        // A name that no entry has may be that of a login role, which can be in any namespace.
        if let Some(role) = login_role(&context, "name", &format!("loginRoles/{name}")).await?
            && workload.entries().await?.items.is_empty()
        {
            workload = Workload::resolve(&context, String::new(), &role.spiffe_id).await?;
        }
        workload.sections().await
    };
    match sections.await {
        Ok(sections) => page.sections(sections),
        Err(failure) => page.section(Section::plain(failure.parts())).status_of(Some(&failure)),
    }
    .render(&context)
}

/// Returns the page of a principal if it is a SPIFFE ID that no entry has, as far as the user can see.
pub(crate) async fn href_if_unregistered(context: &Context, namespace: &str, principal: &str) -> Option<String> {
    // The workload of a login role has no entry.
    if !principal.starts_with("spiffe://") || principal.contains("/login/") {
        return None;
    }
    let workload = Workload::resolve(context, namespace.to_owned(), principal).await.ok()?;
    let is_unregistered = workload.allows(Action::ListEntries) && workload.entries().await.ok()?.items.is_empty();
    is_unregistered.then(|| workload_href(&workload.namespace, principal))
}

/// Expands a name to a path in the namespace, as the CLI does.
pub(super) fn path(namespace: &str, name: &str) -> String {
    if name.starts_with('/') { name.to_owned() } else { format!("/ns/{namespace}/{name}") }
}

impl<'a> Workload<'a> {
    async fn resolve(context: &'a Context, namespace: String, name: &str) -> Result<Self, Failure> {
        let id = if name.starts_with("spiffe://") {
            name.to_owned()
        } else {
            let bundle = context.call(GetBundleRequest {}).await?;
            format!("spiffe://{}{}", bundle.trust_domain, path(&namespace, name))
        };
        let parsed = SpiffeId::parse(&id.replace(['{', '}'], ""));
        let parsed = parsed.map_err(|error| Failure::invalid(Action::ListEntries, error.to_string()))?;
        Ok(Self { context, id, namespace: parsed.namespace_in_path().map_or(namespace, |owner| owner.to_string()) })
    }

    async fn entries(&self) -> Result<Listing<Entry>, Failure> {
        let Self { context, namespace, .. } = self;
        let mut entries = Listing::fetch_all(|page_token| async move {
            let parent = parent(namespace);
            let filter = self.filter();
            let request = ListEntriesRequest { parent, page_size: 1_000, page_token, filter };
            let list = context.call(request).await?;
            Ok(Listing { items: list.entries, next: list.next_page_token })
        })
        .await?;
        entries.items.retain(|entry| self.is_covered_by(&entry.spiffe_id));
        Ok(entries)
    }

    async fn sections(&self) -> Result<Vec<Section>, Failure> {
        let Self { id, namespace, .. } = self;
        let entries = self.entries().await?;
        let checks = join_all(entries.items.iter().take(ENTRIES_CHECKED).map(|entry| self.check_entry(entry)));
        let (revocations, responses, checks, denials) =
            futures::join!(self.revocations(), self.responses(), checks, self.denials());
        let mut parts: Vec<Part> = [revocations, responses].into_iter().chain(checks).flat_map(or_failure).collect();
        let is_login_role = SpiffeId::parse(id).is_ok_and(|id| id.login_role().is_some());
        let sees_login_roles = self.context.access.allows(Action::ListLoginRoles, "");
        let role = if is_login_role { login_role(self.context, "spiffe_id", id).await? } else { None };
        if let Some(role) = &role {
            let title = format!("Registered as login role {}", short_name(&role.name));
            parts.push(Part::notice(Tone::Info, &title, "It logs in by itself, and needs no entry or agent."));
        } else if is_login_role && sees_login_roles {
            parts.push(Part::notice(Tone::Bad, "Not registered", "No login role has this ID. Check the spelling."));
        } else if is_login_role {
            parts.push(Part::Text("This ID is reserved for a login role, which needs no entry.".to_owned()));
        } else if !entries.next.is_empty() {
            parts.push(Part::notice(Tone::Neutral, "Not all entries were searched", "The namespace has too many."));
        } else if entries.items.is_empty() && !sees_login_roles {
            let text = format!("No agent delivers this ID. If it is a login role, check login/{}.", short_name(id));
            parts.push(Part::notice(Tone::Warning, "No registration entry", text));
        } else if entries.items.is_empty() {
            let text = format!("No entry in {namespace} has this ID, so no agent delivers it. Check the spelling.");
            parts.push(Part::notice(Tone::Bad, "Not registered", text));
        }
        parts.extend(self.skipped_checks());
        if parts.is_empty() {
            parts.push(Part::Text("The entry's state is shown below. An admin can see its cause.".to_owned()));
        }
        let link = |action: Action, label: &'static str, path: &str, field: (&str, &str)| {
            self.allows(action).then(|| Link::new(label, url(path, &[("ns", namespace.as_str()), field])))
        };
        let own_path = id.splitn(4, '/').nth(3).unwrap_or_default();
        let register =
            link(Action::CreateEntry, "Register workload", register::PATH, ("name", &format!("/{own_path}")));
        let grant = link(Action::GrantRole, "Grant role", GRANT_PATH, ("principal", id));
        let role = role.map(|role| resources::href(Action::ListLoginRoles, "view", &[&role.name]));
        let status = Section::new("Identity", parts).description(id).links(role.map(|to| Link::new("Login role", to)));
        let mut sections = vec![status.links(register.filter(|_| entries.items.is_empty() && !is_login_role))];
        if !entries.items.is_empty() {
            sections.push(Section::new("Registration entries", vec![entry_table(&entries.items, |_| String::new())]));
        }
        if !id.contains('{') {
            sections.extend(review::section(self.context, namespace, "", id).await);
        }
        sections.extend(denials.map(|parts| Section::new("Recent denials", or_failure(parts)).links(grant)));
        Ok(sections)
    }

    /// Says why an entry gives no identity, or when it last did.
    async fn check_entry(&self, entry: &Entry) -> Result<Vec<Part>, Failure> {
        let name = short_name(&entry.name);
        let namespace = &self.namespace;
        let now = self.context.session.now;
        if entry.state() == EntryState::Expired {
            return Ok(vec![
                Part::notice(
                    Tone::Bad,
                    &format!("Entry {name} has expired"),
                    "It is deleted one day after its expiry.",
                ),
                Part::Command(format!("chancery entry update {name} --expires 30d --namespace {namespace}")),
            ]);
        }
        let mut parts = self.check_agent(entry).await?;
        if entry.state() != EntryState::Active || !self.allows(Action::SearchRecords) {
            return Ok(parts);
        }
        let resource = entry.name.clone();
        let action = Action::IssueSvid.as_str().to_owned();
        let records = self.search(SearchRequest { resource, action, page_size: 50, ..Default::default() }).await?;
        // An entry with variables also has the records of other IDs.
        let is_own = |id: &String| self.id == *id || self.id == entry.spiffe_id;
        let latest = records.iter().find(|record| record.detail.get("spiffe_id").is_none_or(is_own));
        let expiry = latest.and_then(|record| record.detail.get("not_after_ms")?.parse().ok()).map(Time);
        parts.push(match (latest, expiry) {
            (Some(record), Some(expiry)) if expiry > now => {
                let agent = &record.principal;
                let until = expiry.to_rfc3339();
                let text = format!(
                    "{agent} received an X.509-SVID at {}, valid until {until}. It gives it only to processes that \
                     match every selector.",
                    rfc3339(record.time)
                );
                Part::notice(Tone::Info, &format!("An SVID was issued for entry {name}"), text)
            }
            (Some(record), None) => {
                let text = format!("{} got {} at {}.", record.principal, record.reason, rfc3339(record.time));
                Part::notice(Tone::Bad, &format!("The last SVID for entry {name} was refused"), text)
            }
            _ => {
                let text = "The agent is not connected, or no process that matches every selector has asked for one. \
                            Run `chancery agent health` on the host.";
                Part::notice(Tone::Warning, &format!("No current X.509-SVID was found for entry {name}"), text)
            }
        });
        Ok(parts)
    }

    /// Says why no agent delivers an entry, or that its agent is silent.
    async fn check_agent(&self, entry: &Entry) -> Result<Vec<Part>, Failure> {
        let context = self.context;
        let namespace = &self.namespace;
        let name = &entry.parent_agent;
        let is_orphaned = entry.state() == EntryState::Orphaned;
        let title = format!("No agent delivers entry {}", short_name(&entry.name));
        let orphaned = |text: String| Vec::from_iter(is_orphaned.then(|| Part::notice(Tone::Bad, &title, text)));
        if name == "agents/-" {
            return Ok(orphaned(format!("No enrolled agent has the role deliverer in {namespace}.")));
        }
        if !context.access.allows(Action::ListAgents, "") {
            return Ok(orphaned(format!("{name} is not enrolled, or lacks the role deliverer in {namespace}.")));
        }
        let agents = Listing::fetch_all(|page_token| async move {
            let request = ListAgentsRequest { page_size: 1_000, page_token, filter: format!("name = {}", quote(name)) };
            let list = context.call(request).await?;
            Ok(Listing { items: list.agents, next: list.next_page_token })
        })
        .await?;
        let Some(agent) = agents.items.first() else {
            let mut parts = orphaned(format!("{name} is not enrolled. Start it with a join token."));
            let agent = short_name(name);
            let command =
                format!("chancery cluster token create --for agent --agent {agent} --allowed-namespace {namespace}");
            parts.extend(is_orphaned.then_some(Part::Command(command)));
            return Ok(parts);
        };
        let heard = [agent.posture_time, agent.acknowledge_time].into_iter().flatten().map(time).max();
        Ok(match (agent_state(agent, context.session.now), heard) {
            ((Tone::Good, _), _) if is_orphaned => {
                let mut parts = orphaned(format!("{name} lacks the role deliverer in {namespace}."));
                parts.push(Part::Command(format!("chancery role grant {name} deliverer --namespace {namespace}")));
                parts
            }
            ((Tone::Good, _), Some(heard)) if heard.after(AGENT_SILENCE_MAX) < context.session.now => {
                let text =
                    format!("It last reported at {}. Agents report every 5 minutes by default.", heard.to_rfc3339());
                vec![Part::notice(Tone::Warning, &format!("{name} does not seem to be connected"), text)]
            }
            ((_, state), _) => orphaned(format!("{name} is {state}.")),
        })
    }

    async fn revocations(&self) -> Result<Vec<Part>, Failure> {
        if !self.allows(Action::ListRevocations) {
            return Ok(Vec::new());
        }
        let listing = Listing::fetch_all(|page_token| async move {
            let parent = parent(&self.namespace);
            let filter = self.filter();
            let request = ListRevocationsRequest { parent, page_size: 1_000, page_token, filter };
            let list = self.context.call(request).await?;
            Ok(Listing { items: list.revocations, next: list.next_page_token })
        })
        .await?;
        let mut parts = Vec::new();
        for row in listing.items.iter().filter(|row| self.is_covered_by(&row.spiffe_id)) {
            let reason = if row.reason.is_empty() { String::new() } else { format!(" Reason: {}", row.reason) };
            let origin = format!("By {} at {}.{reason}", row.principal, rfc3339(row.create_time));
            if row.quarantined {
                let id = shell_quote(&row.spiffe_id);
                let namespace = &self.namespace;
                parts.push(Part::notice(Tone::Bad, "Quarantined: it gets no SVIDs, and its calls are denied", origin));
                parts.push(Part::Command(format!("chancery security identity release {id} --namespace {namespace}")));
            } else {
                parts.push(Part::notice(Tone::Warning, "Revoked: only SVIDs issued since then are accepted", origin));
            }
        }
        Ok(parts)
    }

    async fn responses(&self) -> Result<Vec<Part>, Failure> {
        if !self.allows(Action::ListResponses) {
            return Ok(Vec::new());
        }
        let listing = Listing::fetch_all(|page_token| async move {
            let parent = parent(self.scope(Action::ListResponses));
            let filter = format!("state = active AND subject = {}", quote(&self.id));
            let request = ListResponsesRequest { parent, page_size: 1_000, page_token, filter };
            let list = self.context.call(request).await?;
            Ok(Listing { items: list.responses, next: list.next_page_token })
        })
        .await?;
        let notices = listing.items.iter().map(|response| {
            let id = short_name(&response.name);
            let steps = response.steps.join(", ");
            let end = rfc3339(response.expire_time);
            let text = format!("Its steps are {steps}. It ends at {end}, or when it is undone under Responses.");
            Part::notice(Tone::Bad, &format!("Contained by automated response {id}"), text)
        });
        Ok(notices.collect())
    }

    /// Lists the workload's denied API calls and mesh traffic. An agent is the principal of the latter.
    async fn denials(&self) -> Option<Result<Vec<Part>, Failure>> {
        if !self.allows(Action::SearchRecords) || self.id.contains('{') {
            return None;
        }
        let any = SearchRequest { outcome: "deny".to_owned(), page_size: DENIALS_SEARCHED, ..Default::default() };
        let own = SearchRequest { principal: self.id.clone(), ..any.clone() };
        Some(futures::try_join!(self.search(own), self.search(any)).map(|(mut records, others)| {
            records.extend(others.into_iter().filter(|record| record.detail.get("peer") == Some(&self.id)));
            records.sort_by_key(|record| std::cmp::Reverse(record.time.map(time)));
            let rows = records.iter().take(DENIALS_SHOWN).map(|record| {
                let href = record_href(self.context, &format!("{}/{}", record.log, record.index));
                let action = record.action.rsplit('.').next().unwrap_or_default();
                let action = record.detail.get("denied_action").map_or(action, String::as_str);
                let resource = record.detail.get("denied_resource").unwrap_or(&record.resource);
                [Cell::text(action).link(href), cause(record, action), Cell::name(resource), Cell::time(record.time)]
            });
            vec![if records.is_empty() {
                Part::empty("No denials found", "A denial appears here after a few seconds.", "")
            } else {
                Part::table("Recent denials", ["Action", "Why", "Resource", "Time"], rows)
            }]
        }))
    }

    fn skipped_checks(&self) -> Option<Part> {
        let checks = [
            (self.allows(Action::ListRevocations), "quarantines"),
            (self.allows(Action::ListResponses), "automated responses"),
            (self.allows(Action::SearchRecords), "issued SVIDs and denials"),
            (self.context.access.allows(Action::ListAgents, ""), "the state of agents"),
        ];
        let skipped: Vec<&str> = checks.into_iter().filter(|(allowed, _)| !allowed).map(|(_, name)| name).collect();
        let text = format!("Your roles do not let you read {}.", skipped.join(", or "));
        (!skipped.is_empty()).then(|| Part::notice(Tone::Neutral, "Some checks were skipped", text))
    }

    async fn search(&self, request: SearchRequest) -> Result<Vec<Record>, Failure> {
        let request = SearchRequest { namespace: self.scope(Action::SearchRecords).to_owned(), ..request };
        Ok(self.context.call(request).await?.records)
    }

    fn allows(&self, action: Action) -> bool {
        self.context.access.allows(action, &self.namespace)
    }

    /// Returns the namespace to which the user's calls of `action` are limited, or an empty string.
    fn scope(&self, action: Action) -> &str {
        if self.context.access.allows(action, "") { "" } else { &self.namespace }
    }

    /// Returns the list filter for this ID, and for all templates.
    fn filter(&self) -> String {
        format!("spiffe_id = {} OR spiffe_id:\"{{\"", quote(&self.id))
    }

    fn is_covered_by(&self, template: &str) -> bool {
        template == self.id || Template::parse(template).is_ok_and(|template| template.matches_id(&self.id))
    }
}

/// Returns the login role whose `field` is `value`, if the user may list login roles.
async fn login_role(context: &Context, field: &str, value: &str) -> Result<Option<LoginRole>, Failure> {
    if !context.access.allows(Action::ListLoginRoles, "") {
        return Ok(None);
    }
    let roles = Listing::fetch_all(|page_token| async move {
        let request = ListLoginRolesRequest { page_size: 1, page_token, filter: format!("{field} = {}", quote(value)) };
        let list = context.call(request).await?;
        Ok(Listing { items: list.login_roles, next: list.next_page_token })
    });
    Ok(roles.await?.items.pop())
}

/// Explains a denial from its audit record (docs/spec/audit.md). `NOT_FOUND` also hides what the caller may not see.
fn cause(record: &Record, action: &str) -> Cell {
    let detail = |name: &str| record.detail.get(name).map_or("", String::as_str);
    let policy = detail("policy");
    let is_hidden = record.reason == Reason::NotFound.as_str();
    // A role only permits, so it is not the cause.
    if !(is_hidden || record.reason == Reason::PermissionDenied.as_str()) || policy.starts_with("roles/") {
        Cell::name(&record.reason).note(detail("cause"))
    } else if detail("cause") == "raised_risk" {
        Cell::text("An automated response raised its risk").note(policy)
    } else if !detail("policy_error").is_empty() {
        Cell::text("A policy could not be evaluated").note(policy)
    } else if !policy.is_empty() {
        Cell::text(if is_hidden { "A policy forbids it, or it does not exist" } else { "A policy forbids it" })
            .note(policy)
    } else if !matches!(detail("reason"), "" | "no_permit") {
        Cell::text("The agent refused it").note(detail("reason"))
    } else {
        let roles = Action::ALL.iter().filter(|each| each.name() == action).flat_map(|action| roles_with(*action));
        let roles: Vec<&str> = roles.filter(|role| *role != Role::Admin).map(Role::as_str).collect();
        let note = if roles.is_empty() { String::new() } else { format!("Roles that do: {}", roles.join(", ")) };
        Cell::text("No role or policy allows it").note(note)
    }
}

fn or_failure(result: Result<Vec<Part>, Failure>) -> Vec<Part> {
    result.unwrap_or_else(|failure| failure.parts())
}

fn rfc3339(timestamp: Option<prost_types::Timestamp>) -> String {
    timestamp.map(|timestamp| time(timestamp).to_rfc3339()).unwrap_or_default()
}
