//! The areas of the console, which of them a user is offered, and the namespace that each shows.

use proto::cluster::v1::ListNamespacesRequest;
use types::{Action, SpiffeId};

use super::context::{Context, url};
use super::view::{Field, short_name};

/// The path of a workload's page.
pub(crate) const WORKLOAD_PATH: &str = "/console/identities/workload";
/// Maximum number of namespaces in the switcher. With more, the user types the name.
const SWITCHER_NAMESPACES_MAX: i32 = 200;

/// One entry of the sidebar, with the pages under it.
#[derive(Clone, Copy)]
pub(crate) struct Area {
    pub(crate) label: &'static str,
    pub(crate) path: &'static str,
    /// The key that opens the area after `g`.
    pub(crate) shortcut: char,
    /// The SVG path of a 24 by 24 icon.
    pub(crate) icon: &'static str,
    /// The call without which the area shows nothing.
    pub(crate) action: Action,
    pub(crate) extent: Extent,
}

/// What one page of an area covers.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Extent {
    Cluster,
    Namespace,
    ClusterOrNamespace,
}

pub(crate) const OVERVIEW: Area = Area {
    label: "Overview",
    path: "/console/",
    shortcut: 'o',
    icon: "M4 4h7v9H4zM15 4h5v5h-5zM15 13h5v7h-5zM4 17h7v3H4z",
    action: Action::WhoAmI,
    extent: Extent::Cluster,
};
pub(crate) const FINDINGS: Area = Area {
    label: "Findings",
    path: "/console/findings",
    shortcut: 'f',
    icon: "M12 4 3 20h18zM12 10v4M12 17v.1",
    action: Action::ListFindings,
    extent: Extent::ClusterOrNamespace,
};
pub(crate) const RESPONSES: Area = Area {
    label: "Responses",
    path: "/console/responses",
    shortcut: 'r',
    icon: "M12 3 5 6v6c0 4 3 7.5 7 9 4-1.5 7-5 7-9V6zM9 12l2 2 4-4",
    action: Action::ListResponses,
    extent: Extent::ClusterOrNamespace,
};
pub(crate) const RULES: Area = Area {
    label: "Detection rules",
    path: "/console/rules",
    shortcut: 'd',
    icon: "M4 5h16l-6 8v7l-4-2v-5z",
    action: Action::ListRules,
    extent: Extent::Cluster,
};
pub(crate) const METRICS: Area = Area {
    label: "Security metrics",
    path: "/console/metrics",
    shortcut: 'm',
    icon: "M4 4v16h16M9 16v-4M14 16V7M19 16v-6",
    action: Action::GetSecurityStatus,
    extent: Extent::Cluster,
};
pub(crate) const GRAPH: Area = Area {
    label: "Service graph",
    path: "/console/graph",
    shortcut: 's',
    icon: "M3 9.5h5v5H3zM16 3h5v5h-5zM16 16h5v5h-5zM8 12h4M16 5.5h-4v13h4",
    action: Action::GetServiceGraph,
    extent: Extent::ClusterOrNamespace,
};
pub(crate) const KEYS: Area = Area {
    label: "Keys",
    path: "/console/keys",
    shortcut: 'k',
    icon: "M12 16a4 4 0 1 1-8 0 4 4 0 0 1 8 0zM11 13l9-9M16 8l3 3",
    action: Action::ListKeys,
    extent: Extent::Namespace,
};
pub(crate) const SUBJECTS: Area = Area {
    label: "Subjects",
    path: "/console/subjects",
    shortcut: 'u',
    icon: "M16 8a4 4 0 1 1-8 0 4 4 0 0 1 8 0zM4 21c0-4 3.5-6 8-6s8 2 8 6",
    action: Action::ListSubjects,
    extent: Extent::Namespace,
};
pub(crate) const IDENTITIES: Area = Area {
    label: "Identities",
    path: "/console/identities",
    shortcut: 'i',
    icon: "M3 5h18v14H3zM7 10h4v4H7zM14 10h3M14 14h3",
    action: Action::ListEntries,
    extent: Extent::Namespace,
};
pub(crate) const AGENTS: Area = Area {
    label: "Agents",
    path: "/console/agents",
    shortcut: 'n',
    icon: "M4 4h16v6H4zM4 14h16v6H4zM8 7h.1M8 17h.1",
    action: Action::ListAgents,
    extent: Extent::Cluster,
};
pub(crate) const CERTIFICATES: Area = Area {
    label: "Certificates",
    path: "/console/certificates",
    shortcut: 'e',
    icon: "M17 9a5 5 0 1 1-10 0 5 5 0 0 1 10 0zM9 13l-1 8 4-2 4 2-1-8",
    action: Action::ListCertificates,
    extent: Extent::Namespace,
};
pub(crate) const CERTIFICATE_ISSUERS: Area = Area {
    label: "Certificate issuers",
    path: "/console/certificate-issuers",
    shortcut: 't',
    icon: "M3 9l9-5 9 5zM6 12v5M12 12v5M18 12v5M3 20h18",
    action: Action::ListCertificateIssuers,
    extent: Extent::Cluster,
};
/// The certificate profiles, which are below [`CERTIFICATES`].
pub(crate) const PROFILES: Area = Area {
    label: "Certificate profiles",
    path: "/console/certificates/profiles",
    action: Action::ListCertificateProfiles,
    ..CERTIFICATES
};
pub(crate) const RESOURCES: Area = Area {
    label: "All resources",
    path: "/console/resources",
    shortcut: 'b',
    icon: "M12 3 3 8l9 5 9-5zM3 12l9 5 9-5M3 16l9 5 9-5",
    action: Action::WhoAmI,
    extent: Extent::Cluster,
};
pub(crate) const ROLES: Area = Area {
    label: "Roles",
    path: "/console/roles",
    shortcut: 'l',
    icon: "M13 8a3.5 3.5 0 1 1-7 0 3.5 3.5 0 0 1 7 0zM3 20c0-3.5 3-5.5 6.5-5.5S16 16.5 16 20M16 10l2 2 3.5-4",
    action: Action::ListBindings,
    extent: Extent::ClusterOrNamespace,
};
/// The namespaces in which the user may grant roles. It is not in the sidebar.
pub(crate) const GRANTS: Area = Area { action: Action::GrantRole, extent: Extent::Namespace, ..ROLES };
pub(crate) const POLICIES: Area = Area {
    label: "Policies",
    path: "/console/policies",
    shortcut: 'p',
    icon: "M6 3h8l5 5v13H6zM14 3v5h5M9 13h7M9 17h5",
    action: Action::ListPolicies,
    extent: Extent::ClusterOrNamespace,
};
pub(crate) const APPROVALS: Area = Area {
    label: "Approvals",
    path: "/console/approvals",
    shortcut: 'v',
    icon: "M21 12a9 9 0 1 1-18 0 9 9 0 0 1 18 0zM8 12l3 3 5-6",
    action: Action::ListApprovals,
    extent: Extent::Cluster,
};
pub(crate) const COMPLIANCE: Area = Area {
    label: "Compliance",
    path: "/console/compliance",
    shortcut: 'c',
    icon: "M9 5H5v16h14V5h-4M9 3h6v4H9zM9 14l2 2 4-4",
    action: Action::GetComplianceStatus,
    extent: Extent::Cluster,
};
pub(crate) const AUDIT: Area = Area {
    label: "Audit log",
    path: "/console/audit",
    shortcut: 'a',
    icon: "M9 6h11M9 12h11M9 18h11M4 6h1M4 12h1M4 18h1",
    action: Action::SearchRecords,
    extent: Extent::ClusterOrNamespace,
};

/// Returns the `parent` of a request for `namespace`. It is empty for the whole cluster.
pub(crate) fn parent(namespace: &str) -> String {
    if namespace.is_empty() { String::new() } else { format!("namespaces/{namespace}") }
}

/// Returns the page of the key with this resource name, or an empty string if it does not name a key.
pub(crate) fn key_href(name: &str) -> String {
    match name.split('/').collect::<Vec<_>>().as_slice() {
        ["namespaces", namespace, "keys", key] => format!("{}/{namespace}/{key}", KEYS.path),
        _ => String::new(),
    }
}

/// Returns the page of the workload with this SPIFFE ID.
pub(crate) fn workload_href(namespace: &str, id: &str) -> String {
    url(WORKLOAD_PATH, &[("ns", namespace), ("workload", id)])
}

/// Returns the page of a principal if it is a workload whose entries the user may list, or else an empty string.
pub(crate) fn principal_href(context: &Context, principal: &str) -> String {
    let namespace = SpiffeId::parse(principal).ok().and_then(|id| id.namespace_in_path());
    let namespace = namespace.filter(|namespace| context.access.allows(Action::ListEntries, namespace.as_str()));
    namespace.map(|namespace| workload_href(namespace.as_str(), principal)).unwrap_or_default()
}

impl Area {
    /// Returns whether the user's roles give access to the area, in at least one namespace.
    pub(crate) fn is_offered(self, context: &Context) -> bool {
        self.action == Action::WhoAmI
            || context.access.allows(self.action, "")
            || (self.extent != Extent::Cluster && !context.access.namespaces(self.action).is_empty())
    }

    /// Returns the link to the area. It keeps the selected namespace only where one is required, so that a namespace
    /// selected for keys does not hide other namespaces' findings.
    pub(crate) fn href(self, context: &Context) -> String {
        let namespace = context.param("ns");
        let keeps = self.extent == Extent::Namespace && context.access.allows(self.action, namespace);
        url(self.path, &[("ns", if keeps { namespace } else { "" })])
    }

    /// Returns the namespace to show: the selected one, or else one that the user may read. Empty means the cluster.
    pub(crate) fn namespace(self, context: &Context) -> String {
        if !context.param("ns").is_empty() {
            return context.param("ns").to_owned();
        }
        let own = context.access.namespaces(self.action).into_iter().next();
        let fallback = if self.extent == Extent::Namespace { "default" } else { "" };
        own.filter(|_| !context.access.allows(self.action, "")).unwrap_or_else(|| fallback.to_owned())
    }

    /// Returns the namespace switcher. `whole_cluster` labels the choice of no namespace, if the area has it.
    pub(crate) async fn switcher(self, context: &Context, whole_cluster: &str) -> Field {
        let current = self.namespace(context);
        let is_cluster_wide = context.access.allows(self.action, "");
        let names =
            if is_cluster_wide { all_namespaces(context).await } else { Some(context.access.namespaces(self.action)) };
        let Some(names) = names.filter(|names| !names.is_empty()) else {
            return Field::text("ns", "Namespace", &current).placeholder(whole_cluster);
        };
        let offers_cluster = is_cluster_wide && self.extent == Extent::ClusterOrNamespace;
        let mut choices = if offers_cluster { vec![("", whole_cluster)] } else { Vec::new() };
        choices.extend(names.iter().map(|name| (name.as_str(), name.as_str())));
        Field::select("ns", "Namespace", &current, &choices)
    }
}

/// Returns the names of all namespaces, or `None` if they cannot be listed in one call.
async fn all_namespaces(context: &Context) -> Option<Vec<String>> {
    if context.is_refresh || !context.access.allows(Action::ListNamespaces, "") {
        return None;
    }
    let request = ListNamespacesRequest { page_size: SWITCHER_NAMESPACES_MAX, ..Default::default() };
    let list = context.call(request).await.ok()?;
    let names = list.namespaces.iter().map(|namespace| short_name(&namespace.name).to_owned()).collect();
    list.next_page_token.is_empty().then_some(names)
}
