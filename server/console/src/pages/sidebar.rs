//! The links in the sidebar.

use super::context::Context;
use super::kinds;
use super::navigation::{
    AGENTS, APPROVALS, AUDIT, Area, CERTIFICATE_ISSUERS, CERTIFICATES, COMPLIANCE, FINDINGS, GRAPH, IDENTITIES, KEYS,
    METRICS, OVERVIEW, POLICIES, RESOURCES, RESPONSES, ROLES, RULES, SUBJECTS,
};

/// The areas under one heading of the sidebar.
pub(crate) struct Group {
    pub(crate) label: &'static str,
    pub(crate) items: Vec<Item>,
}

/// A link in the sidebar.
pub(crate) struct Item {
    pub(crate) area: Area,
    pub(crate) href: String,
    pub(crate) is_current: bool,
}

/// Returns the areas that the user's roles give access to.
pub(crate) fn sidebar(context: &Context, current: Area) -> Vec<Group> {
    let group = |label: &'static str, areas: &[Area]| {
        let offered = areas.iter().filter(|area| is_listed(context, **area));
        let item =
            |area: &Area| Item { area: *area, href: area.href(context), is_current: area.shortcut == current.shortcut };
        Group { label, items: offered.map(item).collect() }
    };
    let groups = [
        group("", &[OVERVIEW]),
        group("Resources", &[KEYS, SUBJECTS, IDENTITIES, AGENTS, CERTIFICATES, CERTIFICATE_ISSUERS, RESOURCES]),
        group("Security", &[FINDINGS, RESPONSES, GRAPH, RULES, METRICS]),
        group("Governance", &[ROLES, POLICIES, APPROVALS, COMPLIANCE, AUDIT]),
    ];
    groups.into_iter().filter(|group| !group.items.is_empty()).collect()
}

/// Returns whether the user gets a link to the area. "All resources" needs a readable kind that has no link of its own.
fn is_listed(context: &Context, area: Area) -> bool {
    if area.path == RESOURCES.path {
        return kinds::all().any(|kind| kind.own_list.is_none() && kind.area().is_offered(context));
    }
    area.is_offered(context)
}
