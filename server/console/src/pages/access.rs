//! Predicts from the user's roles which calls the API will allow.
//!
//! The prediction only selects what the console offers and loads, so that browsing causes no denials, which would look
//! like probing. The API still authorizes every call, and custom policies can make it decide differently.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use proto::cluster::v1::WhoAmIResponse;
use proto::kms::v1::Key;
use types::{Action, Labels, Role, Scope};

/// The role bindings of one user.
pub(crate) struct Access(Vec<(Role, Scope)>);

impl Access {
    pub(crate) fn new(who: &WhoAmIResponse) -> Self {
        let bindings = who.bindings.iter();
        Self(bindings.filter_map(|binding| Role::parse(&binding.role).zip(Scope::parse(&binding.scope))).collect())
    }

    /// Returns whether a role allows `action` in all of `namespace`, or in the whole cluster if `namespace` is empty.
    pub(crate) fn allows(&self, action: Action, namespace: &str) -> bool {
        self.scopes(action).any(|scope| match scope {
            Scope::Cluster => true,
            Scope::Namespace(name) => name.as_str() == namespace,
            Scope::Key(..) | Scope::Labels(..) => false,
        })
    }

    /// Returns whether a role allows `action` on `key`, which is in `namespace`.
    pub(crate) fn allows_on_key(&self, action: Action, namespace: &str, key: &Key) -> bool {
        let labels = Labels::new(key.labels.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        self.scopes(action).any(|scope| match scope {
            Scope::Cluster => true,
            Scope::Namespace(name) => name.as_str() == namespace,
            Scope::Key(..) => scope.to_string() == key.name,
            Scope::Labels(name, selector) => {
                name.as_str() == namespace && labels.as_ref().is_ok_and(|labels| labels.matches(selector))
            }
        })
    }

    /// Returns the sorted names of the namespaces in which a binding for that namespace allows `action`.
    pub(crate) fn namespaces(&self, action: Action) -> Vec<String> {
        let names = self.scopes(action).filter_map(|scope| match scope {
            Scope::Namespace(name) => Some(name.to_string()),
            _ => None,
        });
        names.collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn scopes(&self, action: Action) -> impl Iterator<Item = &Scope> {
        self.0.iter().filter(move |(role, _)| role_allows(*role, action)).map(|(_, scope)| scope)
    }
}

/// Returns the built-in roles that include `action`.
pub(crate) fn roles_with(action: Action) -> impl Iterator<Item = Role> {
    Role::ALL.into_iter().filter(move |role| role_allows(*role, action))
}

fn role_allows(role: Role, action: Action) -> bool {
    static ACTIONS: LazyLock<BTreeMap<Role, BTreeSet<Action>>> =
        LazyLock::new(|| Role::ALL.into_iter().map(|role| (role, policy::roles::actions(role))).collect());
    ACTIONS.get(&role).is_some_and(|actions| actions.contains(&action))
}
