//! Generates commands for policies, groups, identity providers, tokens, provisioned users, signals and posture.

use std::collections::BTreeSet;

use access::provider::ProviderConfig;
use state::{
    AccessTokenCommand, Command, GroupCommand, IdentityProviderCommand, PolicyCommand, PostureCommand, RoleCommand,
    ScimCommand, ScimGroupChange, ScimUserChange, SecurityEvent, SignalChange, SignalCommand, State, TokenGrant,
    TokenOrigin,
};
use types::{
    Authentication, Binding, CredentialKind, Labels, Member, Millis, NodeId, Posture, Principal, Revision, RiskLevel,
    Role, Scope, Time, TokenId,
};

use super::{agent, group, key, namespace, operator, policy, provider};
use crate::access::{USER_NAMES, user};
use crate::rng::Rng;

const EXTERNAL_GROUPS: [&str; 2] = ["Engineering", "Sales"];

/// Generates a command. `clock` is the leader's clock.
pub(super) fn command(rng: &mut Rng, view: &State, clock: Time) -> Command {
    if view.identity_providers().next().is_none() && rng.chance(70) {
        return set_provider(rng).into();
    }
    match rng.below(30) {
        0..=1 => policy_command(rng, view).into(),
        2..=5 => group_command(rng, view).into(),
        6..=8 => role_command(rng, view).into(),
        9..=11 => provider_command(rng, view).into(),
        12..=15 => token_command(rng, view, clock).into(),
        16..=19 => scim_user_command(rng).into(),
        20..=23 => scim_group_command(rng).into(),
        24..=27 => signal_command(rng, clock).into(),
        _ => posture_command(rng, view).into(),
    }
}

/// Returns the principal that proposes `command`, unless that is an operator.
pub(super) fn actor(view: &State, command: &Command) -> Option<Principal> {
    match command {
        Command::Role(RoleCommand::Prune(_))
        | Command::Signal(SignalCommand::Prune)
        | Command::IdentityProvider(
            IdentityProviderCommand::UpdateKeys { .. } | IdentityProviderCommand::SetFetchError { .. },
        ) => Some(Principal::Node(NodeId(1))),
        Command::Scim(_) | Command::Signal(SignalCommand::Receive { .. }) => {
            Principal::parse(&format!("identityProviders/{}", crate::access::PROVIDER))
        }
        Command::AccessToken(AccessTokenCommand::Create { token, .. }) if token.origin != TokenOrigin::Scim => {
            Some(token.principal.clone())
        }
        Command::AccessToken(AccessTokenCommand::Logout { id }) => {
            view.access_token(id).map(|row| row.grant.principal.clone())
        }
        Command::Posture(PostureCommand::Change { agent, .. } | PostureCommand::Refresh { agent }) => {
            Some(Principal::Agent(agent.clone()))
        }
        _ => None,
    }
}

fn any_user(rng: &mut Rng) -> Principal {
    user(rng.pick::<&str>(&USER_NAMES))
}

fn text(rng: &mut Rng, choices: &[&str]) -> String {
    (*rng.pick(choices)).to_owned()
}

fn policy_command(rng: &mut Rng, view: &State) -> PolicyCommand {
    let namespace = rng.chance(60).then(|| namespace(rng));
    let name = policy(rng);
    let exists = view.policy_set(namespace.as_ref()).is_some_and(|set| set.documents.contains_key(&name));
    if exists && rng.chance(40) {
        return PolicyCommand::Apply { namespace, set: [].into(), delete: [name].into() };
    }
    let effect = text(rng, &["permit", "forbid"]);
    let cedar = format!("{effect} (principal in Group::\"{}\", action, resource);", group(rng));
    PolicyCommand::Apply { namespace, set: [(name, cedar)].into(), delete: BTreeSet::new() }
}

fn member(rng: &mut Rng) -> Member {
    match rng.below(5) {
        0 => Member::Principal(Principal::Operator(operator(rng))),
        1..=2 => Member::Principal(any_user(rng)),
        _ => Member::External { provider: provider(rng), group: text(rng, &EXTERNAL_GROUPS) },
    }
}

fn group_command(rng: &mut Rng, view: &State) -> GroupCommand {
    let name = group(rng);
    let members = BTreeSet::from([member(rng), member(rng)]);
    let Some(row) = view.group(&name) else {
        return GroupCommand::Create { name, members, description: text(rng, &["", "on call"]) };
    };
    if rng.chance(20) {
        return GroupCommand::Delete { name };
    }
    let (remove, add) = members.into_iter().partition(|member| row.members.contains(member));
    GroupCommand::Update { name, add, remove, description: rng.chance(20).then(|| "changed".to_owned()) }
}

/// Only users and groups get these bindings, so they are independent of those that the model tracks.
fn role_command(rng: &mut Rng, view: &State) -> RoleCommand {
    if let Some(due) = view.bindings_due().next() {
        return RoleCommand::Prune(due.clone());
    }
    let principal = if rng.chance(50) { any_user(rng) } else { Principal::Group(group(rng)) };
    let scope = match rng.below(3) {
        0 => Scope::Namespace(namespace(rng)),
        1 => Scope::Key(namespace(rng), key(rng)),
        _ => Scope::Labels(namespace(rng), Labels::new([("Cost center", "pay/EU")]).unwrap_or_default()),
    };
    let binding = Binding { principal, role: Role::KeyDecrypter, scope };
    match rng.below(8) {
        0..=1 => RoleCommand::Prune(binding),
        2 => RoleCommand::Grant(binding),
        3 => RoleCommand::Revoke(binding),
        _ => RoleCommand::GrantUntil(binding, view.time().after(Millis::from_secs(60 + rng.below(3_600)))),
    }
}

fn set_provider(rng: &mut Rng) -> IdentityProviderCommand {
    let trusted = ProviderConfig {
        uses_discovery: true,
        username_claim: text(rng, &["sub", "sub", "email"]),
        ..ProviderConfig::new("https://idp.example", "")
    };
    IdentityProviderCommand::Set { name: provider(rng), provider: Box::new(trusted) }
}

fn provider_command(rng: &mut Rng, view: &State) -> IdentityProviderCommand {
    let name = provider(rng);
    let revision = view.identity_provider(&name).map_or(Revision::NONE, |row| row.set_revision);
    match rng.below(7) {
        0 => IdentityProviderCommand::Delete { name },
        1..=2 => set_provider(rng),
        3..=4 => IdentityProviderCommand::SetFetchError {
            name,
            revision,
            error: rng.chance(70).then(|| "timeout".to_owned()),
        },
        _ => {
            let keys = format!(r#"{{"keys":[{{"kty":"RSA","kid":"{}","n":"AQAB","e":"AQAB"}}]}}"#, rng.below(3));
            IdentityProviderCommand::UpdateKeys { name, revision, keys }
        }
    }
}

fn token_command(rng: &mut Rng, view: &State, clock: Time) -> AccessTokenCommand {
    let active = view.listed_access_tokens(view.now(), None, usize::MAX).items;
    let existing = active.get(rng.index(active.len())).map_or(TokenId([0; 16]), |(id, _)| **id);
    let (principal, origin) = match rng.below(8) {
        0 => return AccessTokenCommand::Logout { id: existing },
        1 => return AccessTokenCommand::Revoke { id: existing },
        2 => return AccessTokenCommand::RevokeAll { principal: any_user(rng) },
        3 => (Principal::IdentityProvider(provider(rng)), TokenOrigin::Scim),
        4 => (any_user(rng), TokenOrigin::Jwt { key_id: "1".to_owned() }),
        _ => (any_user(rng), TokenOrigin::IdToken),
    };
    let kind = if origin == TokenOrigin::IdToken { CredentialKind::Login } else { CredentialKind::Jwt };
    let authentication = Authentication { kind, authenticated_at: Some(clock), ..Authentication::default() };
    let expires = view.now().at_most(Millis::from_hours(1));
    let token = TokenGrant { secret_hash: rng.bytes(), principal, authentication, origin, expires };
    AccessTokenCommand::Create { id: TokenId(rng.bytes()), token: Box::new(token) }
}

fn scim_id(rng: &mut Rng) -> String {
    text(rng, &["1", "2"])
}

fn scim_user_command(rng: &mut Rng) -> ScimCommand {
    let provider = provider(rng);
    let id = scim_id(rng);
    let user_name = Some(text(rng, &USER_NAMES));
    let change = ScimUserChange { user_name, ..ScimUserChange::default() };
    match rng.below(8) {
        0..=2 => ScimCommand::CreateUser { provider, id, change },
        3 => ScimCommand::DeleteUser { provider, id },
        4 => ScimCommand::UpdateUser { provider, id, change },
        _ => {
            let change = ScimUserChange { active: Some(rng.chance(50)), ..ScimUserChange::default() };
            ScimCommand::UpdateUser { provider, id, change }
        }
    }
}

fn scim_group_command(rng: &mut Rng) -> ScimCommand {
    let provider = provider(rng);
    let id = scim_id(rng);
    let display_name = Some(text(rng, &EXTERNAL_GROUPS));
    let change = ScimGroupChange { display_name, add: [scim_id(rng)].into(), ..ScimGroupChange::default() };
    match rng.below(8) {
        0..=2 => ScimCommand::CreateGroup { provider, id, change },
        3 => ScimCommand::DeleteGroup { provider, id },
        4..=5 => ScimCommand::UpdateGroup { provider, id, change },
        _ => {
            let change = ScimGroupChange { remove: [scim_id(rng)].into(), ..ScimGroupChange::default() };
            ScimCommand::UpdateGroup { provider, id, change }
        }
    }
}

fn signal_command(rng: &mut Rng, clock: Time) -> SignalCommand {
    let risk = *rng.pick(&[RiskLevel::Low, RiskLevel::Medium, RiskLevel::High]);
    let change = match rng.below(6) {
        0 => return SignalCommand::Prune,
        1 => return SignalCommand::SetRisk { principal: any_user(rng), risk },
        2 => SignalChange::Risk(risk),
        3 => SignalChange::DeviceCompliant(rng.chance(50)),
        _ => SignalChange::RevokeSessions,
    };
    let id = rng.below(20).to_string();
    let kind = "test".to_owned();
    let subjects = [any_user(rng)].into();
    let time = clock.before(Millis::from_secs(rng.below(600)));
    SignalCommand::Receive {
        provider: provider(rng),
        event: SecurityEvent { id, kind, time, subjects, change: Some(change) },
    }
}

fn posture_command(rng: &mut Rng, view: &State) -> PostureCommand {
    let enrolled = view.agents(None, usize::MAX).items.into_iter().find(|(_, row)| row.revoked.is_none());
    let agent = enrolled.map_or_else(|| agent(rng), |(name, _)| name.clone());
    if rng.chance(40) {
        return PostureCommand::Refresh { agent };
    }
    let posture = Posture {
        os: "debian".to_owned(),
        os_version: "13".to_owned(),
        kernel_version: "6.12.0".to_owned(),
        disk_encrypted: rng.chance(50),
        secure_boot: rng.chance(50),
    };
    PostureCommand::Change { agent, posture }
}
