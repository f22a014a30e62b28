//! Handles `Init`, the first entry of every log. It creates the cluster, its first node, its first operator and the
//! `default` namespace.

use types::{Binding, Generation, NamespaceName, NodeId, Principal, Reason, Role, Scope};

use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::{checks, namespaces};
use crate::model::{Cluster, Namespace, NamespaceSettings, NewCluster, Node, Operator, Reply, RoleGrant, Version};

pub(crate) fn init(ctx: &mut ApplyContext<'_>, new: &NewCluster) -> HandlerResult {
    let NewCluster {
        cluster,
        trust_domain,
        cluster_spki,
        cluster_key_wrapped,
        node,
        info,
        operator,
        operator_spki,
        operator_expires,
        namespace_kek_wrapped,
        namespace_id,
        version,
    } = new;
    let now = ctx.now;
    checks::wrapped(cluster_key_wrapped)?;
    checks::wrapped(namespace_kek_wrapped)?;
    checks::address("peer", &info.peer_address)?;
    checks::address("API", &info.api_address)?;
    let expires = checks::enrollment_expiry(*operator_expires, now)?;
    if *node == NodeId::default() || info.spki == *operator_spki || cluster_spki.is_empty() {
        return refuse(
            Reason::InvalidArgument,
            "the first node needs an ID, and the node, the operator and the cluster each need their own key",
        );
    }
    let settings = NamespaceSettings::default();
    namespaces::check_settings(&settings)?;

    let revision = ctx.revision;
    ctx.state.progress_mut().time = now;
    ctx.state.progress_mut().last_node = *node;
    ctx.state.put_cluster(Cluster {
        id: *cluster,
        trust_domain: trust_domain.clone(),
        spki: cluster_spki.clone(),
        key_wrapped: cluster_key_wrapped.clone(),
        generation: Generation::FIRST,
        created: now.wall,
    });
    ctx.state.put_node(
        *node,
        Node { info: info.clone(), is_voter: true, replaces: None, placement: None, admitted: now, revision },
    );
    let principal = Principal::Operator(operator.clone());
    ctx.state.put_operator(
        operator.clone(),
        Operator { spki: *operator_spki, enrolled: now.wall, expires, revoked: None, suspended_until: None, revision },
    );
    ctx.state.put_binding(
        Binding { principal, role: Role::Admin, scope: Scope::Cluster },
        RoleGrant { at: now.wall, expires: None, revision, budget: None },
    );
    ctx.state.put_namespace(
        NamespaceName::default_namespace(),
        Namespace::new(*namespace_id, settings, namespace_kek_wrapped.clone(), now, revision),
    );
    ctx.state.put_version_number(Version { number: *version, since: now.wall, revision });
    ctx.bump_global_revision();
    ctx.bump_bundle_revision();
    ctx.audit_text("trust_domain", trust_domain.as_str());
    ctx.audit_text("operator", operator.as_str());
    ctx.audit_count("node", node.0);
    Ok(Reply::Node(*node))
}
