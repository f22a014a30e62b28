//! The classification of a command: its audit fields, preconditions, actor, approval and impact.

use types::action::Oversight;
use types::{
    AcmeAccountId, Action, AgentName, IdentityProviderName, NamespaceName, NodeId, OperatorName, Principal, Revision,
    TokenId,
};

use crate::model::Proposal;
use crate::store::State;

/// Everything that the engine must know about a command without executing it.
///
/// Each area has one `describe` function that builds this in an exhaustive match, so a new command does not compile
/// until it is classified. Whether it needs approval follows from its action.
pub(crate) struct Description<'a> {
    /// The action in the audit record: the RPC that proposes the command.
    pub(crate) action: Action,
    pub(crate) target: Target<'a>,
    pub(crate) actor: Actor<'a>,
    pub(crate) impact: Impact,
    /// Whether a caller that holds a delegated role can make the change without approval.
    pub(crate) is_delegable: bool,
    exemption: Option<Exemption<'a>>,
}

type Exemption<'a> = Box<dyn Fn(&ApprovalContext<'_>) -> bool + 'a>;

impl<'a> Description<'a> {
    pub(crate) fn new(action: Action, target: Target<'a>, actor: Actor<'a>, impact: Impact) -> Self {
        let is_delegable = action.oversight() == Oversight::Delegable;
        Self { action, target, actor, impact, is_delegable, exemption: None }
    }

    /// Waives approval if `condition` holds when the command is applied. `docs/spec/approvals.md` §1 lists every use.
    pub(crate) fn exempt_if(self, condition: impl Fn(&ApprovalContext<'_>) -> bool + 'a) -> Self {
        Self { exemption: Some(Box::new(condition)), ..self }
    }

    /// Returns whether `proposal`, whose command this describes, needs approval (invariant 17).
    pub(crate) fn needs_approval(&self, state: &State, proposal: &Proposal) -> bool {
        if state.approval_rules().is_none() || !is_governed(&proposal.actor) || !self.action.needs_approval() {
            return false;
        }
        let namespace = self.target.namespace.and_then(|name| state.namespace(name));
        let is_delegated = self.is_delegable
            && proposal.origin.is_delegated
            && !state.weakens_budget(&proposal.command)
            && namespace.is_some_and(|row| !row.settings.require_approval);
        let ctx = ApprovalContext { state, actor: &proposal.actor };
        !is_delegated && !self.exemption.as_ref().is_some_and(|is_exempt| is_exempt(&ctx))
    }
}

/// The resource that a command affects, and the revisions that its preconditions cover besides the global one.
pub(crate) struct Target<'a> {
    /// The resource name in the audit record.
    pub(crate) name: String,
    namespace: Option<&'a NamespaceName>,
    revision: RevisionLookup<'a>,
}

type RevisionLookup<'a> = Box<dyn Fn(&State) -> Option<Revision> + 'a>;

impl<'a> Target<'a> {
    /// Returns a target that adds no preconditions.
    pub(crate) fn named(name: String) -> Self {
        Self { name, namespace: None, revision: Box::new(|_| None) }
    }

    pub(crate) fn cluster() -> Self {
        Self::named("cluster".to_owned())
    }

    pub(crate) fn node(node: NodeId) -> Self {
        Self::named(format!("nodes/{}", node.0))
    }

    pub(crate) fn namespace(name: &NamespaceName) -> Self {
        Self::named(format!("namespaces/{name}"))
    }

    pub(crate) fn join_token(id: &TokenId) -> Self {
        Self::named(format!("tokens/{id}"))
    }

    /// Adds the precondition that the namespace's settings and roles have not changed since authorization.
    pub(crate) fn in_namespace(self, namespace: &'a NamespaceName) -> Self {
        Self { namespace: Some(namespace), ..self }
    }

    /// Adds the precondition that the resource's revision, which `lookup` returns, has not changed since authorization.
    /// Etags are compared with the same revision.
    pub(crate) fn with_revision(self, lookup: impl Fn(&State) -> Option<Revision> + 'a) -> Self {
        Self { revision: Box::new(lookup), ..self }
    }

    pub(crate) fn namespace_revision(&self, state: &State) -> Revision {
        self.namespace.map_or(Revision::NONE, |name| state.namespace_revision(name))
    }

    pub(crate) fn resource_revision(&self, state: &State) -> Revision {
        (self.revision)(state).unwrap_or(Revision::NONE)
    }
}

/// The principals that may propose a command, independently of policy. This is defense in depth behind the `policy`
/// crate.
#[derive(Clone, Copy)]
pub(crate) enum Actor<'a> {
    /// An operator, user or workload, with the preconditions of an authorization decision.
    Caller,
    /// A [`Caller`](Self::Caller), or the node with the given ID.
    CallerOrNode(NodeId),
    /// A [`Caller`](Self::Caller), or any node.
    CallerOrAnyNode,
    /// Any node. The leader proposes such a command when it is due, and the handler verifies that.
    AnyNode,
    /// Only this node.
    Node(NodeId),
    /// Only this agent.
    Agent(&'a AgentName),
    /// Only this identity provider.
    IdentityProvider(&'a IdentityProviderName),
    /// Only this ACME account.
    AcmeAccount(&'a NamespaceName, AcmeAccountId),
    /// The holder of the key of one of this namespace's certificates.
    CertificateHolder(&'a NamespaceName),
    /// A node or agent that is not enrolled yet.
    Joiner,
    /// A user of a node's local socket.
    LocalAdmin,
    /// The holder of a node's seal. A request ID is required, because every retry presents the seal again and must not
    /// make a second change.
    SealHolder,
}

impl Actor<'_> {
    pub(crate) fn permits(self, proposal: &Proposal) -> bool {
        let Proposal { actor, preconditions, request, .. } = proposal;
        let is_caller = is_governed(actor) && preconditions.is_some();
        let is_node = matches!(actor, Principal::Node(_));
        match self {
            Self::Caller => is_caller,
            Self::CallerOrNode(node) => is_caller || *actor == Principal::Node(node),
            Self::CallerOrAnyNode => is_caller || is_node,
            Self::AnyNode => is_node,
            Self::Node(node) => *actor == Principal::Node(node),
            Self::Agent(name) => matches!(actor, Principal::Agent(agent) if agent == name),
            Self::IdentityProvider(name) => matches!(actor, Principal::IdentityProvider(provider) if provider == name),
            Self::AcmeAccount(namespace, id) => *actor == Principal::AcmeAccount(namespace.clone(), id),
            Self::CertificateHolder(namespace) => *actor == Principal::CertificateHolder(namespace.clone()),
            Self::Joiner => *actor == Principal::JoinToken,
            Self::LocalAdmin => *actor == Principal::LocalAdmin,
            Self::SealHolder => *actor == Principal::Seal && request.is_some(),
        }
    }
}

/// Returns whether roles, policies and approval rules govern the changes of `actor`.
const fn is_governed(actor: &Principal) -> bool {
    matches!(actor, Principal::Operator(_) | Principal::Workload(_) | Principal::User(_))
}

/// The inputs of an exemption from approval.
pub(crate) struct ApprovalContext<'a> {
    pub(crate) state: &'a State,
    pub(crate) actor: &'a Principal,
}

impl ApprovalContext<'_> {
    pub(crate) fn is_approver(&self, name: &OperatorName) -> bool {
        self.state.is_admin(name)
            && self.state.check_credential(&Principal::Operator(name.clone()), self.state.now()).is_ok()
    }
}

/// The consequences of a command that the leader must allow for.
#[derive(Clone, Copy)]
pub(crate) struct Impact {
    /// See [`Command::requires_fence`](crate::model::Command::requires_fence).
    pub(crate) revokes_access: bool,
    /// See [`Command::grows_state`](crate::model::Command::grows_state).
    pub(crate) grows_state: bool,
}

impl Impact {
    pub(crate) const NONE: Self = Self { revokes_access: false, grows_state: false };
    pub(crate) const REVOKES: Self = Self { revokes_access: true, grows_state: false };
    pub(crate) const GROWS: Self = Self { revokes_access: false, grows_state: true };
    pub(crate) const REVOKES_AND_GROWS: Self = Self { revokes_access: true, grows_state: true };
}
