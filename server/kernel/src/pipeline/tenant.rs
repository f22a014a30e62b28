//! Decides whose share of a node's queues, streams and memory a call uses (docs/operate/limits.md).

use audit::Tenant;
use state::State;
use types::{NamespaceName, Principal};

use super::authn::Caller;

impl Caller {
    /// Returns the tenant of a call. `namespace` is that of the resource, and must be `None` unless the call is
    /// authorized.
    ///
    /// This is the tenant of the audit log, with two exceptions. An admin is its own tenant, so that no namespace can
    /// lock it out. Outside a namespace, an identity provider's users are one tenant, because there can be any number
    /// of them.
    pub fn tenant(&self, state: &State, namespace: Option<&NamespaceName>) -> Tenant {
        // A role at cluster scope also authorizes calls in namespaces that do not exist, which must not each get a share.
        let namespace = namespace.filter(|name| state.namespace(name).is_some());
        match (&self.principal, namespace) {
            _ if self.is_admin(state) => None,
            (Principal::User(user), None) => {
                Some(Tenant::Principal(Principal::IdentityProvider(user.provider().clone())))
            }
            (principal, _) => Tenant::of_call(principal, namespace, state.path_prefixes()),
        }
        .unwrap_or_else(|| Tenant::Principal(self.principal.clone()))
    }

    /// Returns whether the caller holds the admin role, itself or through a group.
    pub fn is_admin(&self, state: &State) -> bool {
        matches!(self.principal, Principal::Operator(_) | Principal::User(_))
            && state.holds_admin(&self.principal, &self.authentication.external_groups, state.now())
    }
}
