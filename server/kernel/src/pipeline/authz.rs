//! Authorization: builds policy requests from the applied state, and decides them.

use std::sync::{Arc, LazyLock, OnceLock};

use audit::Detail;
use policy::roles::{
    ACME_ACCOUNT, ADMIN_SEPARATION, AGENT, ANY_AUTHENTICATED, BREAK_GLASS, CERTIFICATE_HOLDER, IDENTITY_PROVIDER,
    JOIN_TOKEN, LOCAL_ADMIN, NODE, SEAL, SUSPENDED_APPROVER,
};
use policy::{Authorizer, Context, Decision, RecordedContext, Request, login_link};
use state::State;
use types::action::Oversight;
use types::{Action, Authentication, CredentialKind, Moment, Principal, Reason, Refusal, Role, Scope, Time};

use super::access::Access;
use super::authn::{Caller, bearer_rejected};
use super::authorization::Authorization;
use super::denial;
use super::policy_time::DecisionTimer;
use super::target::Target;
use crate::common::clock;
use crate::limits::{POLICY_REQUEST_WORK_MAX, POLICY_TEXT_BYTES_MAX};
use crate::node::unsealed::{StateView, UnsealedNode};

/// The policy name in audit records for a call that a fixed table allows.
static BUILT_IN: LazyLock<Arc<str>> = LazyLock::new(|| "built-in".into());

/// Checks that the caller is allowed every one of `accesses`, and stores the result in `caller`.
///
/// # Errors
/// Returns `PERMISSION_DENIED`, or `NOT_FOUND` if the caller may not learn whether the target exists.
pub(super) fn authorize_request(
    unsealed: &UnsealedNode,
    state: &StateView,
    caller: &mut Caller,
    action: Action,
    accesses: Vec<Access>,
) -> Result<(), Refusal> {
    // The record of a batch of entries has the namespace as its resource, so it does not imply the first access.
    let (result, detail) = check_all(unsealed, state, caller, &accesses, action == Action::BatchWriteEntries);
    let is_delegated = result.as_ref().is_ok_and(|is_delegated| *is_delegated);
    caller.authorization = Authorization {
        accesses: result.is_ok().then(|| Arc::new(accesses)),
        detail,
        is_delegated,
        denied_step: OnceLock::new(),
    };
    result.map(drop)
}

/// Returns whether the caller of a denied request is allowed the weaker `access`. If so, that decision replaces the
/// denial in `caller`.
pub(super) fn authorize_fallback(
    unsealed: &UnsealedNode,
    state: &StateView,
    caller: &mut Caller,
    access: Access,
) -> bool {
    let accesses = vec![access];
    let (result, detail) = check_all(unsealed, state, caller, &accesses, false);
    if result.is_ok() {
        caller.authorization = Authorization { accesses: Some(Arc::new(accesses)), detail, ..Authorization::default() };
    }
    result.is_ok()
}

/// Checks a permission that a handler needs in addition to those of its request.
///
/// # Errors
/// Fails like [`authorize_request`].
pub fn authorize(
    unsealed: &UnsealedNode,
    state: &StateView,
    caller: &Caller,
    action: Action,
    target: &Target,
) -> Result<(), Refusal> {
    check_all(unsealed, state, caller, &[Access::new(action, target)], false).0.map(drop)
}

/// Authenticates the caller and authorizes its request again. A stream calls this before each message, and other
/// handlers after they have waited.
///
/// # Errors
/// Returns [`Reason::CredentialRejected`] if the credential is no longer valid. Otherwise fails like
/// [`authorize_request`].
pub fn reauthorize(unsealed: &UnsealedNode, state: &StateView, caller: &Caller) -> Result<(), Refusal> {
    let accesses = caller.authorization.accesses.as_deref().map_or(&[][..], Vec::as_slice);
    check_all(unsealed, state, &caller.reauthenticate(state)?, accesses, false).0.map(drop)
}

/// Builds the policy request for a hypothetical call. `context` supplies the time, address, encryption context and
/// settings; everything else comes from `authentication` and the state.
pub fn request(
    state: &State,
    principal: &Principal,
    authentication: &Authentication,
    action: Action,
    target: &Target,
    context: Context,
) -> Request {
    let resource = Access::new(action, target).with_settings(context.settings.clone()).resource(state);
    build_request(state, principal, authentication, action, resource, context)
}

/// Decides a request. Cedar governs operators, users, workloads, the delivery of SVIDs and the certificates of ACME
/// accounts. Fixed tables govern the calls of nodes, identity providers and joining machines, an ACME client's other
/// calls, and an agent's calls about itself, so that no policy can break them.
pub fn decide(authorizer: &Authorizer, state: &State, request: &Request) -> Decision {
    let built_in = |actions: &[Action]| match actions.contains(&request.action) {
        true => Decision::Permit(Arc::clone(&BUILT_IN)),
        false => Decision::NoPermit,
    };
    match &request.principal {
        Principal::LocalAdmin => built_in(LOCAL_ADMIN),
        Principal::JoinToken => built_in(JOIN_TOKEN),
        Principal::Seal => built_in(SEAL),
        Principal::AcmeAccount(..) if request.action == Action::CreateCertificate => authorizer.decide(request),
        Principal::AcmeAccount(..) => built_in(ACME_ACCOUNT),
        Principal::CertificateHolder(_) => built_in(CERTIFICATE_HOLDER),
        Principal::Unauthenticated | Principal::Group(_) => Decision::NoPermit,
        _ if ANY_AUTHENTICATED.contains(&request.action) => built_in(ANY_AUTHENTICATED),
        // Only a verified ID token authenticates the caller of this action.
        Principal::User(_) if request.action == Action::Login => built_in(&[Action::Login]),
        // Only a login role's secret ID or JWT authenticates the caller of this action.
        Principal::Workload(_) if request.action == Action::LoginWithRole => built_in(&[Action::LoginWithRole]),
        // Only a valid code authenticates the caller of this action, and creating the link was authorized.
        _ if request.action == Action::RedeemLoginLink => built_in(&[Action::RedeemLoginLink]),
        Principal::Node(_) => built_in(NODE),
        Principal::IdentityProvider(_) => built_in(IDENTITY_PROVIDER),
        Principal::Agent(_) if AGENT.contains(&request.action) => built_in(AGENT),
        Principal::Agent(_) | Principal::Operator(_) | Principal::User(_) | Principal::Workload(_) => {
            match decide_by_policy(authorizer, request) {
                denial if !denial.is_allowed() && is_break_glass(state, request) => {
                    Decision::Permit("break-glass".into())
                }
                permit if permit.is_allowed() && excludes_admin_role(state, request) => {
                    decide_without_admin_role(authorizer, request)
                }
                decision => decision,
            }
        }
    }
}

fn decide_by_policy(authorizer: &Authorizer, request: &Request) -> Decision {
    match authorizer.decide(request) {
        permit if permit.is_allowed() && request.action == Action::CreateAcmeKey => {
            authorizer.deny_delegation(request).unwrap_or(permit)
        }
        decision => decision,
    }
}

/// Returns whether an admin wants to use a key or obtain a certificate while approval rules are on (invariant 17).
fn excludes_admin_role(state: &State, request: &Request) -> bool {
    request.roles.contains(&Role::Admin)
        && request.action.oversight() == Oversight::Grant
        && state.approval_rules().is_some()
}

/// Decides a request again that was allowed with the `admin` role. Both decisions are needed, because a policy can
/// forbid that role.
fn decide_without_admin_role(authorizer: &Authorizer, request: &Request) -> Decision {
    let mut request = request.clone();
    request.roles.remove(&Role::Admin);
    match authorizer.decide(&request) {
        Decision::NoPermit => Decision::Forbid { policy: ADMIN_SEPARATION.into(), would_permit: true },
        decision => decision,
    }
}

/// Returns whether an allowed request is also allowed without the caller's cluster-wide administrative roles.
pub fn is_delegated(authorizer: &Authorizer, state: &State, request: &Request) -> bool {
    let Request { principal, groups, resource, context, .. } = request;
    let now = moment_at(state, context.now);
    let bindings = state.active_bindings(principal, groups, now).into_iter().filter(|binding| {
        binding.scope != Scope::Cluster || !matches!(binding.role, Role::Admin | Role::Deployer | Role::PolicyAdmin)
    });
    let roles = policy::roles_on(principal, bindings, resource, &context.settings);
    // Not `decide`, which lets a break-glass admin change every namespace's policies.
    decide_by_policy(authorizer, &Request { roles, ..request.clone() }).is_allowed()
}

/// Returns the moment at which the state will reach the time of a request, which may be hypothetical.
#[must_use]
pub fn moment_at(state: &State, wall: Time) -> Moment {
    Moment { wall, ..state.now().after(wall.since(state.time())) }
}

/// Returns whether an admin with an enrolled key is administering policy, which no policy can deny.
fn is_break_glass(state: &State, request: &Request) -> bool {
    BREAK_GLASS.contains(&request.action)
        && matches!(request.principal, Principal::Operator(_))
        && request.context.credential == CredentialKind::Key
        && !request.context.is_token
        && state.bindings_of(&request.principal).any(|binding| binding.role == Role::Admin)
}

/// Decides `accesses` in order. Returns whether all of them are delegated, and the audit details of the denied one, or
/// else of the first. They name a denied access if it differs from the first, or if `names_first` is set.
fn check_all(
    unsealed: &UnsealedNode,
    state: &StateView,
    caller: &Caller,
    accesses: &[Access],
    names_first: bool,
) -> (Result<bool, Refusal>, Detail) {
    let Some(first) = accesses.first() else {
        return (Err(Refusal::new(Reason::Internal, "the request was not authorized")), Detail::new());
    };
    // `authenticate` does not see a credential that is in the request message.
    if caller.is_revoked_by_response(state) {
        return (Err(bearer_rejected()), Detail::new());
    }
    let usable = check_not_suspended(state, &caller.principal, first.action);
    let check_token = |access: &Access| check_token_restrictions(caller, access.action);
    if let Err(refusal) = usable.and_then(|()| accesses.iter().try_for_each(check_token)) {
        return (Err(refusal), Detail::new());
    }
    let now = clock::now(state).wall;
    let source_ip = caller.source.map(|source| source.ip().to_canonical());
    let mut first_detail = None;
    let mut allowed = Vec::<&Access>::new();
    let mut work = 0_usize;
    let mut all_delegated = first.action.oversight() == Oversight::Delegable && state.approval_rules().is_some();
    for access in accesses {
        // Accesses that differ only in their encryption context are decided once, unless a policy reads it.
        if allowed.iter().any(|other| {
            (other.action, &other.target, &other.settings, other.recipient)
                == (access.action, &access.target, &access.settings, access.recipient)
        }) {
            continue;
        }
        // A tenant chooses both its policies and its batches, and this thread serves other tenants too. The caller was
        // allowed the earlier accesses, so it may know that the namespace exists.
        if work > POLICY_REQUEST_WORK_MAX {
            let text = "the namespace's policies are too complex to check every item of this request: send smaller \
                        batches, or narrow the scopes of the policies";
            return (Err(Refusal::new(Reason::LimitExceeded, text)), Detail::new());
        }
        let _timer = match DecisionTimer::start(unsealed, state, caller, access.target.containing_namespace()) {
            Ok(timer) => timer,
            Err(refusal) => return (Err(refusal), Detail::new()),
        };
        let authorizer = unsealed.policies.authorizer(state, access.target.containing_namespace());
        let reads_context = authorizer.reads("encryption_context");
        let mut encryption_context = if reads_context { access.encryption_context.clone() } else { Default::default() };
        encryption_context.retain(|key, value| key.len().max(value.len()) <= POLICY_TEXT_BYTES_MAX);
        let recipient = access.recipient.map(kms::RecipientPublicKey::fingerprint);
        let settings = access.settings.clone();
        let vault = caller.vault_request();
        let context = Context { now, source_ip, encryption_context, recipient, settings, vault, ..Context::default() };
        let resource = access.resource(state);
        let request = build_request(state, &caller.principal, &caller.authentication, access.action, resource, context);
        let may_reach_target = is_within_reach(state, &caller.principal, access);
        let decision = if may_reach_target { decide(&authorizer, state, &request) } else { Decision::NoPermit };
        if !decision.is_allowed() {
            let mut detail = audit_detail(&request, &decision);
            if names_first || access.action != first.action || access.target != first.target {
                detail = detail
                    .text("denied_action", access.action.name())
                    .text("denied_resource", &access.target.to_string());
            }
            let knows_target = (may_reach_target && matches!(caller.principal, Principal::Agent(_)))
                || (access.action != first.action && access.target == first.target);
            return (
                Err(denial::refusal(state, &request, caller.front_end, &access.target, &decision, knows_target)),
                detail,
            );
        }
        // A policy might forbid a pair that it did not see. Only a caller that was allowed may learn that one exists.
        if reads_context && request.context.encryption_context.len() < access.encryption_context.len() {
            let text =
                format!("policies read the context: shorten each key and value to {POLICY_TEXT_BYTES_MAX} bytes");
            return (Err(Refusal::new(Reason::LimitExceeded, text)), Detail::new());
        }
        all_delegated = all_delegated && is_delegated(&authorizer, state, &request);
        first_detail.get_or_insert_with(|| audit_detail(&request, &decision));
        if accesses.len() > 1 {
            work = work.saturating_add(authorizer.namespace_work(&request));
            if !reads_context {
                allowed.push(access);
            }
        }
    }
    (Ok(all_delegated), first_detail.unwrap_or_default())
}

fn build_request(
    state: &State,
    principal: &Principal,
    authentication: &Authentication,
    action: Action,
    resource: policy::Resource,
    context: Context,
) -> Request {
    let groups = state.groups_of(principal, &authentication.external_groups);
    let bindings = state.active_bindings(principal, &groups, moment_at(state, context.now));
    let roles = policy::roles_on(principal, bindings, &resource, &context.settings);
    let signals = state.signals_of(principal, authentication);
    let host_agent = match principal {
        Principal::Agent(name) => Some(name),
        _ => authentication.agent.as_ref(),
    };
    let context = Context {
        credential: authentication.kind,
        is_token: authentication.is_token,
        mfa: authentication.mfa,
        authenticated_at: authentication.authenticated_at,
        risk: signals.risk,
        device_compliant: signals.device_compliant,
        posture: host_agent.and_then(|agent| state.posture(agent)),
        ..context
    };
    Request { principal: principal.clone(), groups, roles, action, resource, context }
}

/// Confines an agent to itself and the entries that it delivers (invariant 13), an identity provider to itself, and an
/// ACME client to its namespace.
pub fn is_within_reach(state: &State, principal: &Principal, access: &Access) -> bool {
    match (principal, &access.target) {
        (Principal::Agent(agent), Target::Agent(name)) => agent == name,
        (Principal::Agent(agent), Target::Entry(ns, name)) => {
            state.entry(ns, name).is_some_and(|entry| state.is_parent(agent, ns, entry))
        }
        (Principal::IdentityProvider(provider), Target::IdentityProvider(name)) => provider == name,
        (Principal::AcmeAccount(own, _) | Principal::CertificateHolder(own), target) => {
            target.containing_namespace() == Some(own)
        }
        (Principal::Agent(_) | Principal::IdentityProvider(_), _) => ANY_AUTHENTICATED.contains(&access.action),
        _ => true,
    }
}

fn audit_detail(request: &Request, decision: &Decision) -> Detail {
    let mut detail = Detail::new();
    if matches!(&request.resource, policy::Resource::Key { labels, .. } if labels.is_sensitive()) {
        detail = detail.count("sensitive", 1);
    }
    // The detector must know when a change to a key may only restore what a manifest says.
    if matches!(request.action, Action::UpdateKey | Action::UpdateAlias | Action::DeleteAlias)
        && request.roles.contains(&Role::Deployer)
        && !request.roles.contains(&Role::Admin)
    {
        detail = detail.count("deployer", 1);
    }
    if let Some(policy) = decision.policy() {
        detail = detail.text("policy", policy);
    }
    if matches!(decision, Decision::Error { .. }) {
        detail = detail.count("policy_error", 1);
    }
    match RecordedContext::encode(request) {
        Some(context) => detail.text("policy_context", &context),
        None => detail,
    }
}

/// Keeps a created access token from obtaining a credential that would outlive it, and limits login links further.
fn check_token_restrictions(caller: &Caller, action: Action) -> Result<(), Refusal> {
    if caller.is_from_login_link() && !login_link::allows(action) {
        let text = format!("the session of a login link cannot call {}: {}", action.name(), login_link::ADVICE);
        return Err(Refusal::new(Reason::PermissionDenied, text));
    }
    if caller.authentication.is_token
        && matches!(
            action,
            Action::EnrollOperator
                | Action::RenewOperator
                | Action::CreateJoinToken
                | Action::CreateAcmeKey
                | Action::CreateLoginSecret
        )
    {
        let text = "an access token cannot create or extend other credentials: use the credential that created it";
        return Err(Refusal::new(Reason::PermissionDenied, text));
    }
    Ok(())
}

fn check_not_suspended(state: &StateView, principal: &Principal, action: Action) -> Result<(), Refusal> {
    let Some(until) = state.suspension_end(principal, state.now()) else { return Ok(()) };
    if ANY_AUTHENTICATED.contains(&action) || (state.approval_rules().is_some() && SUSPENDED_APPROVER.contains(&action))
    {
        return Ok(());
    }
    let text =
        format!("`{principal}` is suspended until {until}: another admin can run `chancery auth operator resume`");
    Err(Refusal::new(Reason::PermissionDenied, text))
}
