//! The overview page. It has only the sections that the user's roles allow, so a tenant sees its own namespaces.

mod expiry;
mod external_authorities;
mod first_steps;
mod lasting_root;
mod metrics;

use std::cmp::Reverse;

use axum::response::Response;
use futures::future::join_all;
use proto::cluster::v1::{ClusterStatus, GetStatusRequest, NodeStatus, SiteRecovery, Survival};
use proto::security::v1::{Finding, ListFindingsRequest};
use types::Action;

use super::context::{Context, url};
use super::failure::Failure;
use super::layout::Page;
use super::navigation::{FINDINGS, IDENTITIES, KEYS, OVERVIEW, parent};
use super::view::{Cell, Link, Part, Section, Tone, budget, capitalize, enum_name};
use super::{findings, keys};

/// Maximum number of namespaces for which one section makes a call each.
const NAMESPACES_MAX: usize = 5;
const FINDINGS_SHOWN: usize = 5;

pub(crate) async fn show(context: Context) -> Response {
    let (first_steps, status, security, findings, expiring) = futures::join!(
        first_steps::section(&context),
        cluster_status(&context),
        metrics::sections(&context),
        open_findings(&context),
        expiry::fetch(&context)
    );
    let cluster = status.as_ref().and_then(|status| status.as_ref().ok());
    let external = external_authorities::section(&context).await;
    let lasting_root = lasting_root::section(&context).await;
    let description = match cluster {
        Some(cluster) => format!("Trust domain {}", cluster.trust_domain),
        None => format!("What {} has access to.", context.session.principal),
    };
    Page::main(OVERVIEW, &description)
        .sections(status.as_ref().map(health))
        .sections(first_steps)
        .sections(security.details)
        .sections(findings)
        .sections(status.is_none().then(|| roles(&context)))
        .sections(status.as_ref().map(nodes))
        .sections(security.summary)
        .sections(lasting_root)
        .sections(external)
        .sections(expiring.map(|expiring| expiring.section(cluster)))
        .render(&context)
}

async fn cluster_status(context: &Context) -> Option<Result<ClusterStatus, Failure>> {
    if !context.access.allows(Action::GetClusterStatus, "") {
        return None;
    }
    Some(context.call(GetStatusRequest {}).await)
}

fn health(status: &Result<ClusterStatus, Failure>) -> Section {
    let parts = match status {
        Ok(status) => {
            let mut parts = vec![health_notice(status)];
            parts.extend(status.survival.as_ref().map(survival_notice));
            if status.clock_time.is_some() {
                let text = "Certificates and logins can fail. Run `chancery cluster status` for the next steps.";
                parts.push(Part::notice(Tone::Warning, "The nodes' clocks differ from cluster time", text));
            }
            if status.unconfirmed_clock_jump.is_some() {
                let text = "Scheduled destructions are paused. Run `chancery cluster status` for the next steps.";
                parts.push(Part::notice(Tone::Warning, "Cluster time has jumped", text));
            }
            if status.recovery_start_time.is_some() {
                let text = "Clients may still trust exposed keys. Run `chancery cluster recovery status` for details.";
                parts.push(Part::notice(Tone::Warning, "The recovery from a compromise is not finished", text));
            }
            if !status.recovered_operators.is_empty() {
                let text = "No other admin has confirmed it. Run `chancery cluster status` for details.";
                parts.push(Part::notice(Tone::Warning, "Admin access was recovered with a seal", text));
            }
            if !status.expiry_warnings.is_empty() {
                parts.push(Part::warnings("Renewal is due", &status.expiry_warnings));
            }
            parts
        }
        Err(failure) => failure.parts(),
    };
    Section { id: "health".to_owned(), ..Section::plain(parts) }.live()
}

fn nodes(status: &Result<ClusterStatus, Failure>) -> Section {
    let part = match status {
        Ok(status) => Part::table("Nodes", ["Node", "State", "Role", "Site", "Lag"], status.nodes.iter().map(node_row)),
        Err(_) => Part::Text("The nodes cannot be loaded.".to_owned()),
    };
    Section::new("Nodes", vec![part]).half().live()
}

fn health_notice(status: &ClusterStatus) -> Part {
    let (healthy, total) = (status.nodes.iter().filter(|node| node.healthy).count(), status.nodes.len());
    let tolerance = match status.failures_tolerated {
        0 => "The cluster tolerates no failure.".to_owned(),
        1 => "The cluster tolerates the failure of 1 voter.".to_owned(),
        count => format!("The cluster tolerates the failure of {count} voters."),
    };
    if status.leader == 0 {
        Part::notice(Tone::Bad, "No leader", "Changes fail until a majority of the voters is reachable.")
    } else if healthy < total {
        Part::notice(Tone::Warning, &format!("Degraded: {healthy} of {total} nodes are healthy"), tolerance)
    } else {
        Part::notice(Tone::Good, "All nodes are healthy", tolerance)
    }
}

fn survival_notice(survival: &Survival) -> Part {
    let is_safe = survival.site() != SiteRecovery::None && survival.risks.is_empty();
    let risks: Vec<_> = survival.risks.iter().map(|risk| format!("{}.", capitalize(risk))).collect();
    let title = format!("The cluster {}", survival.site_summary);
    Part::notice(if is_safe { Tone::Good } else { Tone::Warning }, &title, risks.join(" "))
}

fn node_row(node: &NodeStatus) -> [Cell; 5] {
    let state = if !node.reachable {
        Cell::badge(Tone::Bad, "unreachable")
    } else if node.damaged {
        Cell::badge(Tone::Bad, "damaged").note(&node.unhealthy_reason)
    } else if node.sealed {
        Cell::badge(Tone::Warning, "sealed")
    } else if node.draining {
        Cell::badge(Tone::Info, "draining")
    } else if node.healthy {
        Cell::badge(Tone::Good, "healthy")
    } else {
        Cell::badge(Tone::Bad, "unhealthy").note(&node.unhealthy_reason)
    };
    let role = enum_name(node.role().as_str_name(), "NODE_ROLE_").replace("unspecified", "unknown");
    let name = Cell::text(format!("node-{}", node.node)).note(&node.api_address);
    [name, state, Cell::text(capitalize(&role)), Cell::text(&node.site), Cell::number(node.lag)]
}

async fn open_findings(context: &Context) -> Option<Section> {
    if !FINDINGS.is_offered(context) {
        return None;
    }
    let is_cluster_wide = context.access.allows(Action::ListFindings, "");
    let namespaces =
        if is_cluster_wide { vec![String::new()] } else { context.access.namespaces(Action::ListFindings) };
    let mut calls = Vec::new();
    for namespace in namespaces.iter().take(NAMESPACES_MAX) {
        let filter = "state = open".to_owned();
        let request = ListFindingsRequest { parent: parent(namespace), filter, ..Default::default() };
        calls.push(context.call(request));
    }
    let (mut open, mut parts) = (Vec::<Finding>::new(), Vec::<Part>::new());
    let mut has_more = namespaces.len() > NAMESPACES_MAX;
    for result in join_all(calls).await {
        match result {
            Ok(list) => {
                has_more |= !list.next_page_token.is_empty();
                open.extend(list.findings);
            }
            Err(failure) => parts.extend(failure.parts()),
        }
    }
    open.sort_by_key(|finding| Reverse(finding.create_time.map(|time| time.seconds)));
    has_more |= open.len() > FINDINGS_SHOWN;
    open.truncate(FINDINGS_SHOWN);
    if !open.is_empty() {
        parts.push(findings::table(&open));
    }
    if has_more {
        parts.push(Part::Text("This list is not complete. The Findings page has all of them.".to_owned()));
    } else if parts.is_empty() {
        parts.push(findings::none_open());
    }
    Some(Section::new("Open findings", parts).links([Link::new("View all", FINDINGS.path)]).live())
}

/// Lists the user's roles, with a link to what each gives access to.
fn roles(context: &Context) -> Section {
    let bindings = &context.session.who.bindings;
    if bindings.is_empty() {
        let empty = Part::empty("You have no roles", "Ask an admin to grant you one with `chancery role grant`.", "");
        return Section::new("Your access", vec![empty]);
    }
    let rows = bindings.iter().map(|binding| {
        let namespace = binding.scope.split('/').nth(1).unwrap_or_default();
        let link = |action: Action, label: &str, path: &str| {
            let label = if context.access.allows(action, namespace) { label } else { "" };
            Cell::text(label).link(url(path, &[("ns", namespace)]))
        };
        let scope = Cell::name(&binding.scope);
        [
            Cell::text(&binding.role),
            scope.link(keys::href(&binding.scope)),
            Cell::time(binding.expire_time),
            Cell::text(budget(binding.budget)),
            link(Action::ListKeys, "View keys", KEYS.path),
            link(Action::ListEntries, "View identities", IDENTITIES.path),
        ]
    });
    Section::new(
        "Your access",
        vec![Part::table("Roles", ["Role", "Scope", "Expires", "Budget", "Keys", "Identities"], rows)],
    )
}
