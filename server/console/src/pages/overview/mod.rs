//! The overview page. It has only the sections that the user's roles allow, so a tenant sees its own namespaces.

mod attention;
mod expiry;
mod external_authorities;
mod first_steps;
mod lasting_root;
mod usage;

use axum::response::Response;
use proto::cluster::v1::{ClusterStatus, GetStatusRequest, NodeStatus, SiteRecovery};
use proto::security::v1::{GetSecurityStatusRequest, SecurityStatus};
use types::Action;

use self::attention::Attention;
use super::context::{Context, url};
use super::failure::Failure;
use super::layout::Page;
use super::navigation::{FINDINGS, IDENTITIES, KEYS, OVERVIEW, key_href, parent};
use super::view::{Cell, Kind, Part, Section, Tone, budget, capitalize, enum_name, grouped};

/// Maximum number of namespaces for which one section makes a call each.
const NAMESPACES_MAX: usize = 5;

pub(crate) async fn show(context: Context) -> Response {
    let (first_steps, status, security, attention, expiring) = futures::join!(
        first_steps::section(&context),
        cluster_status(&context),
        security_status(&context),
        Attention::fetch(&context),
        expiry::section(&context)
    );
    let cluster = status.as_ref().and_then(|status| status.as_ref().ok());
    let detection = security.as_ref().and_then(|status| status.as_ref().ok());
    let external = external_authorities::section(&context).await;
    let lasting_root = lasting_root::section(&context).await;
    let description = match cluster {
        Some(cluster) => format!("Trust domain {}", cluster.trust_domain),
        None => format!("What {} has access to.", context.session.principal),
    };
    Page::main(OVERVIEW, &description)
        .sections(status.as_ref().map(|status| summary(status, detection)))
        .sections(first_steps)
        .sections((status.is_some() || FINDINGS.is_offered(&context)).then(|| attention.section(cluster, detection)))
        .sections(security.iter().flat_map(|security| usage::sections(&context, security)))
        .sections(status.is_none().then(|| roles(&context)))
        .sections(expiring)
        .sections(status.as_ref().map(nodes))
        .sections(lasting_root)
        .sections(external)
        .render(&context)
}

/// Returns the `parent` of each call that covers what the user may see with `action`, and whether any were left out.
fn parents(context: &Context, action: Action) -> (Vec<String>, bool) {
    let is_cluster_wide = context.access.allows(action, "");
    let namespaces = if is_cluster_wide { vec![String::new()] } else { context.access.namespaces(action) };
    (namespaces.iter().take(NAMESPACES_MAX).map(|name| parent(name)).collect(), namespaces.len() > NAMESPACES_MAX)
}

async fn cluster_status(context: &Context) -> Option<Result<ClusterStatus, Failure>> {
    if !context.access.allows(Action::GetClusterStatus, "") {
        return None;
    }
    Some(context.call(GetStatusRequest {}).await)
}

async fn security_status(context: &Context) -> Option<Result<SecurityStatus, Failure>> {
    if !context.access.allows(Action::GetSecurityStatus, "") {
        return None;
    }
    Some(context.call(GetSecurityStatusRequest { include_usage: true }).await)
}

/// Returns the tiles that say whether the cluster is healthy, and which losses it would survive.
fn summary(status: &Result<ClusterStatus, Failure>, security: Option<&SecurityStatus>) -> Section {
    let parts = match status {
        Ok(status) => vec![Part::facts([
            ("Cluster", health(status)),
            ("If a node fails", node_loss(status)),
            ("If a site is lost", site_loss(status)),
            ("Findings", security.map_or(Cell::text(""), open_findings)),
        ])],
        Err(failure) => failure.parts(),
    };
    Section { id: "health".to_owned(), class: "plain tiles", ..Section::plain(parts) }.live()
}

fn nodes(status: &Result<ClusterStatus, Failure>) -> Section {
    let part = match status {
        Ok(status) => Part::table("Nodes", ["Node", "State", "Role", "Site", "Lag"], status.nodes.iter().map(node_row)),
        Err(_) => Part::Text("The nodes cannot be loaded.".to_owned()),
    };
    Section::new("Nodes", vec![part]).live()
}

fn health(status: &ClusterStatus) -> Cell {
    let healthy = status.nodes.iter().filter(|node| node.healthy).count();
    let total = status.nodes.len();
    if status.leader == 0 {
        Cell::badge(Tone::Bad, "no leader").note("Changes fail until a majority of the voters is reachable.")
    } else if healthy < total {
        Cell::badge(Tone::Warning, "degraded").note(format!("{healthy} of {total} nodes are healthy."))
    } else {
        Cell::badge(Tone::Good, "healthy").note(format!("All nodes are healthy, and node-{} leads.", status.leader))
    }
}

fn node_loss(status: &ClusterStatus) -> Cell {
    let voters = status.nodes.iter().filter(|node| node.voting).count();
    match status.failures_tolerated {
        0 if voters < 3 => Cell::badge(Tone::Warning, "would stop").note("Surviving a failure takes three voters."),
        0 => Cell::badge(Tone::Warning, "would stop").note("No more voters can fail."),
        count => Cell::badge(Tone::Good, "keeps serving").note(format!("Any {count} of the {voters} voters can fail.")),
    }
}

fn site_loss(status: &ClusterStatus) -> Cell {
    let Some(survival) = &status.survival else { return Cell::text("") };
    let (tone, outcome) = match survival.site() {
        SiteRecovery::Automatic => (Tone::Good, "keeps serving"),
        SiteRecovery::Promotion => (Tone::Info, "manual failover"),
        SiteRecovery::Restore => (Tone::Info, "needs a restore"),
        SiteRecovery::None | SiteRecovery::Unspecified => (Tone::Warning, "could lose keys"),
    };
    Cell::badge(tone, outcome).note(format!("It {}.", survival.site_summary.replace('`', "\"")))
}

fn open_findings(status: &SecurityStatus) -> Cell {
    let badge = match status.open_finding_count {
        0 => Cell::badge(Tone::Good, "none open"),
        count => Cell::badge(Tone::Warning, &format!("{} open", grouped(count))),
    };
    badge.note(match status.contained_count {
        0 => "No identity is contained.".to_owned(),
        1 => "1 identity is contained.".to_owned(),
        count => format!("{} identities are contained.", grouped(count)),
    })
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
    let lag =
        if node.reachable { Cell::number(node.lag) } else { Cell { kind: Kind::Number, ..Cell::text("Unknown") } };
    [name, state, Cell::text(capitalize(&role)), Cell::text(&node.site), lag]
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
            scope.link(key_href(&binding.scope)),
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
