//! Predicts from the user's roles and kind of session which calls the API will allow.
//!
//! The prediction only selects what the console offers and loads, so that browsing causes no denials, which would look
//! like probing. The API still authorizes every call, and custom policies can make it decide differently.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use policy::login_link;
use proto::cluster::v1::WhoAmIResponse;
use proto::kms::v1::Key;
use types::{Action, Labels, Role, Scope};

use super::view::{Part, Section, Tone};

/// The role bindings of one user.
pub(crate) struct Access {
    bindings: Vec<(Role, Scope)>,
    is_login_link: bool,
}

impl Access {
    pub(crate) fn new(who: &WhoAmIResponse) -> Self {
        let bindings = who.bindings.iter().filter_map(|it| Role::parse(&it.role).zip(Scope::parse(&it.scope)));
        Self { bindings: bindings.collect(), is_login_link: who.is_token }
    }

    /// Returns whether one of the user's roles includes `action`, even if this session may not take it.
    pub(crate) fn has_role_with(&self, action: Action) -> bool {
        self.bindings.iter().any(|(role, _)| role_allows(*role, action))
    }

    /// Returns whether this kind of session may grant and revoke `role` in `scope`.
    pub(crate) fn session_allows_binding(&self, role: &str, scope: &str) -> bool {
        let binding = Role::parse(role).zip(Scope::parse(scope));
        !self.is_login_link || binding.is_some_and(|(role, scope)| login_link::allows_binding(role, &scope))
    }

    /// Explains why a page does not offer one of `actions` although the user has a role for it. `goal` names the
    /// change, as in `change a policy`.
    pub(crate) fn session_notice(&self, actions: &[Action], goal: &str) -> Option<Section> {
        actions.iter().any(|action| !self.session_allows(*action) && self.has_role_with(*action)).then(|| {
            let text = format!("To {goal}, {}.", login_link::ADVICE);
            Section::plain(vec![Part::notice(Tone::Info, "Not available from a login link", text)])
        })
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

    const fn session_allows(&self, action: Action) -> bool {
        !self.is_login_link || login_link::allows(action)
    }

    fn scopes(&self, action: Action) -> impl Iterator<Item = &Scope> {
        let is_allowed = self.session_allows(action);
        self.bindings.iter().filter(move |(role, _)| is_allowed && role_allows(*role, action)).map(|(_, scope)| scope)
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
