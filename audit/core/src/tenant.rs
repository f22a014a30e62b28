//! Attribution of calls and their audit records, for rate limits and for shares of the audit log's disk budget.

use types::{Action, NamespaceName, PathPrefixes, Principal};

use crate::{Event, Outcome};

/// The namespace or principal that is charged for a call.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Tenant {
    /// A namespace: its workloads, the SVIDs that agents obtain for it, and allowed calls on its resources.
    Namespace(NamespaceName),
    /// A principal, for calls that no namespace is charged for.
    Principal(Principal),
}

impl Tenant {
    /// Returns the tenant that is charged for a record, or `None` for nodes, the local admin and the seal.
    #[must_use]
    pub fn of(event: &Event, prefixes: &PathPrefixes) -> Option<Self> {
        // A failure does not show that the call was authorized, unless it is an agent's issuance.
        let is_authorized = match event.outcome {
            Outcome::Allow => true,
            Outcome::Fail(_) => Self::is_delegated(&event.principal, event.action),
            // An agent reports traffic only to the services that it delivers.
            Outcome::Deny(_) => matches!(event.action, Action::TcpConnect | Action::HttpRequest),
        };
        let name = event.resource.as_str().strip_prefix("namespaces/").filter(|_| is_authorized);
        let namespace = name.and_then(|name| NamespaceName::parse(name.split('/').next()?).ok());
        Self::of_call(&event.principal, namespace.as_ref(), prefixes)
    }

    /// Returns the tenant that is charged for a call. `namespace` is that of the resource, and must be `None` unless
    /// the call is authorized, so that no caller can spend the budget of a namespace in which it has no role.
    #[must_use]
    pub fn of_call(principal: &Principal, namespace: Option<&NamespaceName>, prefixes: &PathPrefixes) -> Option<Self> {
        let namespace = match principal {
            Principal::Node(_) | Principal::LocalAdmin | Principal::Seal => return None,
            Principal::Workload(id) => prefixes.owner(id),
            Principal::AcmeAccount(own, _) | Principal::CertificateHolder(own) => Some(own.clone()),
            Principal::Operator(_)
            | Principal::User(_)
            | Principal::Group(_)
            | Principal::IdentityProvider(_)
            | Principal::Agent(_)
            | Principal::JoinToken
            | Principal::Unauthenticated => namespace.cloned(),
        };
        Some(namespace.map_or_else(|| Self::Principal(principal.clone()), Self::Namespace))
    }

    /// Parses the `Display` form.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let namespace = text.strip_prefix("namespaces/").and_then(|name| NamespaceName::parse(name).ok());
        namespace.map(Self::Namespace).or_else(|| Principal::parse(text).map(Self::Principal))
    }

    /// Returns whether the call is an agent's issuance on behalf of a workload.
    #[must_use]
    pub fn is_delegated(principal: &Principal, action: Action) -> bool {
        matches!(principal, Principal::Agent(_)) && action.is_issuance()
    }
}

impl std::fmt::Display for Tenant {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Namespace(namespace) => write!(f, "namespaces/{namespace}"),
            Self::Principal(principal) => write!(f, "{principal}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use types::{Reason, Time};

    use super::*;
    use crate::Text;

    #[test]
    fn only_authorized_calls_are_charged_to_the_resource() {
        let denied = Outcome::Deny(Reason::NotFound);
        let failed = Outcome::Fail(Reason::InvalidArgument);
        let prefixes: PathPrefixes =
            [("/billing".to_owned(), NamespaceName::default_namespace())].into_iter().collect();
        for (principal, action, outcome, expected) in [
            ("operators/ann", Action::Encrypt, Outcome::Allow, Some("namespaces/pay")),
            ("operators/ann", Action::Encrypt, denied, Some("operators/ann")),
            ("operators/ann", Action::Encrypt, failed, Some("operators/ann")),
            ("spiffe://td/ns/web/api", Action::Encrypt, Outcome::Allow, Some("namespaces/web")),
            ("spiffe://td/ns/web/api", Action::Encrypt, denied, Some("namespaces/web")),
            ("spiffe://td/billing/api", Action::Encrypt, denied, Some("namespaces/default")),
            ("users/corp/ann", Action::Encrypt, Outcome::Allow, Some("namespaces/pay")),
            ("users/corp/ann", Action::Encrypt, denied, Some("users/corp/ann")),
            ("agents/host", Action::IssueJwtSvid, failed, Some("namespaces/pay")),
            ("agents/host", Action::IssueJwtSvid, denied, Some("agents/host")),
            ("agents/host", Action::HttpRequest, denied, Some("namespaces/pay")),
            ("nodes/1", Action::RotateKey, Outcome::Allow, None),
        ] {
            let mut event = Event::allowed(Time(1), Principal::parse(principal).expect("valid principal"), action);
            event.resource = Text::sanitize("namespaces/pay/keys/card");
            event.outcome = outcome;
            assert_eq!(
                Tenant::of(&event, &prefixes).map(|tenant| tenant.to_string()).as_deref(),
                expected,
                "{event:?}"
            );
        }
    }
}
