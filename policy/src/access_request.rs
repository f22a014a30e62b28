//! The input to authorization: principal, action, resource and the principal's attributes. These types only borrow and
//! are never stored.

use types::{Action, AgentName, Binding, NamespaceName, NodeId, Principal};

/// A request to evaluate with [`crate::authorize()`].
#[derive(Clone, Copy, Debug)]
pub struct AccessRequest<'a> {
    /// The authenticated caller, whose credential is valid.
    pub principal: &'a Principal,
    /// The requested action.
    pub action: Action,
    /// The target of the action.
    pub resource: Resource<'a>,
    /// The principal's role bindings.
    pub attributes: PrincipalAttributes<'a>,
}

/// The properties of an action's target that authorization depends on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Resource<'a> {
    /// The resource's namespace, or `None` for a cluster-level resource.
    pub namespace: Option<&'a NamespaceName>,
    /// The agent that owns the resource. For an SVID request, it is the registration entry's parent agent. For a watch
    /// or a bundle acknowledgment, it is the agent that the call is for.
    pub agent: Option<&'a AgentName>,
    /// The node that the action targets.
    pub node: Option<NodeId>,
}

/// Attributes of the principal, read from applied state.
#[derive(Clone, Copy, Debug, Default)]
pub struct PrincipalAttributes<'a> {
    /// Role bindings. Bindings of other principals are ignored.
    pub bindings: &'a [&'a Binding],
}

impl<'a> Resource<'a> {
    /// Returns a cluster-level resource.
    #[must_use]
    pub const fn cluster() -> Self {
        Self { namespace: None, agent: None, node: None }
    }

    /// Returns a resource that is a namespace or is in one.
    #[must_use]
    pub const fn in_namespace(namespace: &'a NamespaceName) -> Self {
        Self { namespace: Some(namespace), agent: None, node: None }
    }

    /// Returns a registration entry, or its SVID, with the given parent agent.
    #[must_use]
    pub const fn entry(namespace: &'a NamespaceName, parent: &'a AgentName) -> Self {
        Self { namespace: Some(namespace), agent: Some(parent), node: None }
    }

    /// Returns a resource that belongs to an agent.
    #[must_use]
    pub const fn agent(name: &'a AgentName) -> Self {
        Self { namespace: None, agent: Some(name), node: None }
    }

    /// Returns a resource that belongs to a node.
    #[must_use]
    pub const fn node(id: NodeId) -> Self {
        Self { namespace: None, agent: None, node: Some(id) }
    }
}
