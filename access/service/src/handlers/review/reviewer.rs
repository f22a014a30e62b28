//! Decides all actions of one principal on one resource, and says why.
//!
//! A real call has a context, which a review lacks. Each action is therefore decided twice: with the context that is
//! the best for the principal, and with the worst. If the decisions differ, the access is conditional.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kernel::common::clock;
use kernel::node::unsealed::UnsealedNode;
use kernel::pipeline::access::Access;
use kernel::pipeline::authz;
use kernel::pipeline::target::Target;
use policy::{Assumption, Authorizer, Context, Decision, Request, Resource, Unknown, hypothetical};
use proto::access::v1 as wire;
use state::State;
use types::action::Oversight;
use types::{
    Action, Authentication, Binding, GroupName, Labels, Member, Moment, NamespaceName, Principal, Role, Scope,
};

const ALLOWED: &str = "allowed";
const CONDITIONAL: &str = "conditional";
pub(super) const BLOCKED: &str = "blocked";
/// The number of bindings, statements or namespaces that one answer names.
pub(super) const NAMED_MAX: usize = 8;

/// Reviews access in one state, for one caller.
pub(super) struct Reviewer<'a> {
    unsealed: &'a UnsealedNode,
    pub(super) state: &'a State,
    pub(super) now: Moment,
    /// The only namespace that the caller may learn about, if it has no cluster-wide permission.
    pub(super) confined_to: Option<NamespaceName>,
    /// The only action that the caller asks about.
    pub(super) action: Option<Action>,
    /// Stands for `*` in names. It is random, so that no policy can name it.
    placeholder: String,
    assumption: Assumption,
}

/// A principal, or a wildcard that matches many principals.
pub(super) struct Subject {
    name: String,
    pub(super) principal: Principal,
    pub(super) groups: BTreeSet<GroupName>,
    is_placeholder: bool,
}

/// A resource, or a wildcard that matches many resources.
pub(super) struct Object {
    pub(super) name: String,
    pub(super) resource: Resource,
    pub(super) is_placeholder: bool,
}

impl<'a> Reviewer<'a> {
    pub(super) fn new(
        unsealed: &'a UnsealedNode,
        state: &'a State,
        confined_to: Option<NamespaceName>,
        action: Option<Action>,
    ) -> Self {
        let placeholder = format!("x{}", hex::encode(crypto::entropy::array::<12>()));
        let now = clock::now(state);
        let assumption = Assumption::default();
        Self { unsealed, state, now, confined_to, action, placeholder, assumption }
    }

    pub(super) fn authorizer(&self, namespace: Option<&NamespaceName>) -> Arc<Authorizer> {
        self.unsealed.policies.authorizer(self.state, namespace)
    }

    /// Returns whom a name stands for: a group's member, a group, or a name that ends in `/*`.
    pub(super) fn subjects(&self, name: &str) -> Vec<Subject> {
        let placeholder = |wildcard: &str, groups: BTreeSet<GroupName>| {
            let principal = Principal::parse(&format!("{}/{}", wildcard.strip_suffix("/*")?, self.placeholder))?;
            hypothetical::is_governed(&principal).then(|| Subject {
                name: name.to_owned(),
                principal,
                groups,
                is_placeholder: true,
            })
        };
        let mut subjects = Vec::from_iter(placeholder(name, BTreeSet::new()));
        match (Member::parse(name), Principal::parse(name)) {
            (Some(Member::Principal(principal)), _) => {
                let groups = self.state.groups_of(&principal, &BTreeSet::new());
                subjects.push(Subject { name: name.to_owned(), principal, groups, is_placeholder: false });
            }
            (Some(member), _) => {
                let groups = self.state.groups().filter(|(_, row)| row.members.contains(&member));
                subjects.extend(placeholder(&wildcard_of(&member), groups.map(|(group, _)| group.clone()).collect()));
            }
            (None, Some(Principal::Group(group))) => {
                let members = self.state.group(&group).into_iter().flat_map(|row| &row.members);
                let kinds: BTreeSet<String> = members.map(wildcard_of).collect();
                subjects.extend(kinds.iter().filter_map(|kind| placeholder(kind, BTreeSet::from([group.clone()]))));
            }
            (None, _) if name == "users/*" => {
                let kinds = self.state.identity_providers().map(|(provider, _)| format!("users/{provider}/*"));
                subjects.extend(kinds.filter_map(|kind| placeholder(&kind, BTreeSet::new())));
            }
            (None, _) => {}
        }
        subjects
    }

    /// Returns placeholders for a collection of a namespace, such as `keys`: one without labels, and one for each of
    /// the label scopes in which the subject has a role.
    pub(super) fn collection(&self, subject: &Subject, namespace: &NamespaceName, collection: &str) -> Vec<Object> {
        let prefix = format!("namespaces/{namespace}/{collection}");
        let Some(plain) = hypothetical::parse_resource(&format!("{prefix}/{}", self.placeholder)) else {
            return Vec::new();
        };
        let bindings = self.state.active_bindings(&subject.principal, &subject.groups, self.now);
        let selectors = bindings.into_iter().filter_map(|binding| match &binding.scope {
            Scope::Labels(own, labels) if own == namespace => Some(labels),
            _ => None,
        });
        let labeled = selectors.collect::<BTreeSet<&Labels>>().into_iter().filter_map(|selector| {
            let mut resource = plain.clone();
            let (Resource::Key { labels, .. } | Resource::Entry { labels, .. }) = &mut resource else { return None };
            labels.clone_from(selector);
            let pairs: Vec<String> = selector.iter().map(|(key, value)| format!("{key}={value}")).collect();
            Some(Object { name: format!("{prefix}/* with {}", pairs.join(",")), resource, is_placeholder: true })
        });
        let any = Object { name: format!("{prefix}/*"), resource: plain.clone(), is_placeholder: true };
        std::iter::once(any).chain(labeled).collect()
    }

    /// Builds the policy request for any action. The policies are not shown its context.
    pub(super) fn request(&self, subject: &Subject, object: &Object) -> Request {
        let principal = &subject.principal;
        let context = Context { now: self.now.wall, ..Context::default() };
        let base = authz::request(
            self.state,
            principal,
            &Authentication::default(),
            Action::GetKey,
            &Target::Cluster,
            context,
        );
        let roles = match &object.resource {
            // Agents decide traffic, and they know no roles.
            Resource::Service(..) => BTreeSet::new(),
            resource => {
                let bindings = self.state.active_bindings(principal, &subject.groups, self.now);
                policy::roles_on(principal, bindings, resource, &base.context.settings)
            }
        };
        Request { groups: subject.groups.clone(), roles, resource: object.resource.clone(), ..base }
    }

    /// Returns the subject's access to the object, for the actions that `is_wanted` selects.
    pub(super) fn accesses(
        &self,
        subject: &Subject,
        object: &Object,
        is_wanted: impl Fn(&Action) -> bool,
    ) -> Vec<wire::Access> {
        let mut request = self.request(subject, object);
        let authorizer = self.authorizer(object.resource.namespace().as_ref());
        let unknown = Unknown {
            principal: subject.is_placeholder,
            groups: matches!(subject.principal, Principal::User(_)),
            resource: object.is_placeholder,
        };
        let [best, worst] = self.assumption.best_and_worst(unknown).map(|assumption| authorizer.assuming(assumption));
        let mut grouped = BTreeMap::<_, Vec<String>>::new();
        let restriction = LazyCell::new(|| self.restriction(subject));
        for action in authorizer.candidates(&request).actions.into_iter().filter(is_wanted) {
            request.action = action;
            let Some((mut effect, through, mut conditions)) = self.decide(&best, &worst, subject, &request) else {
                continue;
            };
            if let Some((restricted, reason)) = (*restriction).clone() {
                effect = if effect == BLOCKED || restricted == ALLOWED { effect } else { restricted };
                conditions.push(reason);
            }
            grouped.entry((effect, through, conditions)).or_default().push(action.name().to_owned());
        }
        let rows = grouped.into_iter().map(|((effect, through, conditions), actions)| {
            let principal = subject.name.clone();
            let resource = object.name.clone();
            wire::Access { principal, resource, effect: effect.to_owned(), actions, through, conditions }
        });
        rows.collect()
    }

    /// Returns the effect, its grounds and its conditions, or `None` if nothing that the caller may see permits it.
    fn decide(
        &self,
        best: &Authorizer,
        worst: &Authorizer,
        subject: &Subject,
        request: &Request,
    ) -> Option<(&'static str, Vec<String>, Vec<String>)> {
        let (effect, statements, mut conditions) = match authz::decide(best, self.state, request) {
            Decision::NoPermit | Decision::Forbid { would_permit: false, .. } => return None,
            Decision::Permit(_) if authz::decide(worst, self.state, request).is_allowed() => {
                (ALLOWED, worst.matching(request), Vec::new())
            }
            Decision::Permit(_) => {
                let possible = best.matching(request);
                let certain = worst.matching(request);
                let open = possible.symmetric_difference(&certain).take(NAMED_MAX);
                let describe = |(id, is_forbid): &(Arc<str>, bool)| match is_forbid {
                    true => format!("unless {id} forbids the request"),
                    false => format!("if {id} permits the request"),
                };
                let mut conditions: Vec<String> = open.map(describe).collect();
                let read = Vec::from_iter(best.context_read(request));
                if !read.is_empty() {
                    conditions.push(format!("depends on the request context: {}", read.join(", ")));
                }
                (CONDITIONAL, possible, conditions)
            }
            denial => (BLOCKED, best.matching(request), vec![denial.to_string()]),
        };
        // The oversight that applies to an allowed action.
        let has_rules = effect != BLOCKED && self.state.approval_rules().is_some();
        let oversight = if has_rules { request.action.oversight() } else { Oversight::Exempt };
        let is_delegated = || {
            let namespace = request.resource.namespace().and_then(|name| self.state.namespace(&name));
            namespace.is_some_and(|row| !row.settings.require_approval)
                && authz::is_delegated(best, self.state, request)
        };
        if oversight == Oversight::Approval || (oversight == Oversight::Delegable && !is_delegated()) {
            conditions.push("needs approval".to_owned());
        }
        let mut bindings = self.state.active_bindings(&request.principal, &request.groups, self.now);
        if self.confined_to.is_some() {
            let is_own = |holder: &Principal| *holder == subject.principal || holder.to_string() == subject.name;
            bindings.retain(|binding| binding.scope != Scope::Cluster && is_own(&binding.principal));
        }
        let mut through = BTreeSet::new();
        for (id, _) in statements.into_iter().filter(|(_, is_forbid)| !is_forbid) {
            match id.strip_prefix("roles/").and_then(Role::parse) {
                Some(Role::Admin) if oversight == Oversight::Grant => {}
                Some(role) => {
                    let Request { principal, resource, context, .. } = request;
                    let gives_role = |binding: &&Binding| {
                        policy::roles_on(principal, [*binding], resource, &context.settings).contains(&role)
                    };
                    through.extend(bindings.iter().copied().filter(gives_role).map(|binding| self.describe(binding)));
                }
                None => through.extend([id.to_string()]),
            }
        }
        let is_shown = self.confined_to.is_none() || !through.is_empty();
        is_shown.then(|| (effect, through.into_iter().take(NAMED_MAX).collect(), conditions))
    }

    fn describe(&self, binding: &Binding) -> String {
        let grant = self.state.role_grant(binding);
        let mut parts = vec![format!("role {} in {}", binding.role, binding.scope)];
        parts
            .extend(matches!(binding.principal, Principal::Group(_)).then(|| format!("through {}", binding.principal)));
        parts.extend((binding.role == Role::KmipClient).then(|| "for its own objects".to_owned()));
        parts.extend(
            grant.and_then(|row| row.expires).map(|expires| format!("until {}", expires.time(self.now).to_rfc3339())),
        );
        parts.extend(grant.and_then(|row| row.budget).map(|budget| format!("with the budget {budget}")));
        parts.join(" ")
    }

    /// Returns what limits a principal's authentication, and the best effect that this leaves.
    fn restriction(&self, subject: &Subject) -> Option<(&'static str, String)> {
        let state = self.state;
        let principal = &subject.principal;
        let owner = if let Principal::Workload(id) = principal { state.path_prefixes().owner(id) } else { None };
        if subject.is_placeholder || (self.confined_to.is_some() && self.confined_to != owner) {
            return None;
        }
        let is_closed = owner.as_ref().is_some_and(|owner| state.check_not_closed(owner).is_err());
        let (effect, reason) = match principal {
            _ if state.is_quarantined_by_response(principal) => (BLOCKED, "is quarantined by an automated response"),
            Principal::Workload(id) if state.is_quarantined(id) => (BLOCKED, "is quarantined"),
            Principal::Workload(_) if is_closed => (BLOCKED, "is in a closed namespace"),
            Principal::Workload(id) => match state.login_role_of(principal) {
                Some((_, role)) if role.settings.allowed_ip_ranges.is_empty() => return None,
                Some(_) => (CONDITIONAL, "works only from the addresses that its login role allows"),
                None if owner.as_ref().is_some_and(|owner| state.is_registered(owner, id)) => return None,
                None => (ALLOWED, "has no entry or login role yet"),
            },
            Principal::User(_) if state.signals_of(principal, &Authentication::default()).is_deactivated => {
                (BLOCKED, "is deactivated")
            }
            Principal::User(_) => return None,
            _ if state.suspension_end(principal, self.now).is_some() => (BLOCKED, "is suspended"),
            _ if state.check_credential(principal, self.now).is_err() => (BLOCKED, "has no valid enrollment"),
            Principal::Agent(_) => (ALLOWED, "acts only for the entries whose parent it is"),
            _ => return None,
        };
        Some((effect, format!("the identity {reason}")))
    }
}

impl Object {
    /// Returns a resource that exists, with its labels.
    pub(super) fn existing(state: &State, target: &Target) -> Self {
        let resource = Access::new(Action::GetKey, target).resource(state);
        Self { name: target.to_string(), resource, is_placeholder: false }
    }
}

/// Returns the name for all principals of a member's kind.
fn wildcard_of(member: &Member) -> String {
    match member {
        Member::External { provider, .. } => format!("users/{provider}/*"),
        Member::Principal(Principal::User(user)) => format!("users/{}/*", user.provider()),
        Member::Principal(Principal::Workload(id)) => format!("{}/*", id.trust_domain().id()),
        Member::Principal(Principal::Agent(_)) | Member::Attestor(_) => "agents/*".to_owned(),
        Member::Principal(_) => "operators/*".to_owned(),
    }
}
