//! Checks of the commands for users, groups, identity providers and policies. Taking access away must invalidate the
//! decisions in flight (invariant 5), and must require a fence, which also makes the response wait for protection.

use std::collections::BTreeSet;

use state::{AccessTokenCommand, Command, RoleCommand, State};
use types::{Authentication, Principal};

type CheckResult = Result<(), String>;

/// The name of the only identity provider.
pub(crate) const PROVIDER: &str = "corp";
/// The names of its users.
pub(crate) const USER_NAMES: [&str; 3] = ["alice", "bob", "carol"];

pub(crate) fn user(name: &str) -> Principal {
    Principal::parse(&format!("users/{PROVIDER}/{name}")).unwrap_or_else(|| unreachable!("valid user name"))
}

/// Whether [`check`] is responsible for the command.
pub(crate) const fn is_access_command(command: &Command) -> bool {
    match command {
        Command::Role(
            RoleCommand::Grant(binding)
            | RoleCommand::GrantUntil(binding, _)
            | RoleCommand::GrantWithBudget { binding, .. }
            | RoleCommand::Revoke(binding)
            | RoleCommand::Prune(binding),
        ) => matches!(binding.principal, Principal::User(_) | Principal::Group(_)),
        Command::Policy(_)
        | Command::Group(_)
        | Command::IdentityProvider(_)
        | Command::AccessToken(_)
        | Command::Scim(_)
        | Command::Signal(_)
        | Command::Posture(_) => true,
        _ => false,
    }
}

/// Checks an accepted command.
pub(crate) fn check(command: &Command, before: &State, after: &State) -> CheckResult {
    let is_invalidated = after.global_revision() > before.global_revision();
    if matches!(command, Command::AccessToken(AccessTokenCommand::Create { .. })) {
        ensure!(!is_invalidated, "creating a token invalidated the decisions in flight");
    }
    if let Some(loss) = lost_access(before, after) {
        ensure!(command.requires_fence(), "{loss} without a fence");
        ensure!(is_invalidated, "{loss} without a new global revision");
    }
    Ok(())
}

/// Describes something that a user has in `old` but not in `new`.
fn lost_access(old: &State, new: &State) -> Option<String> {
    let authentication = Authentication::default();
    let claims = BTreeSet::new();
    USER_NAMES.into_iter().map(user).find_map(|user| {
        let [was, is] = [old, new].map(|state| state.signals_of(&user, &authentication));
        let loss = if was.rejects(&authentication).is_none() && is.rejects(&authentication).is_some() {
            "is rejected"
        } else if was.risk < is.risk {
            "has a higher risk"
        } else if was.device_compliant != Some(false) && is.device_compliant == Some(false) {
            "has a noncompliant device"
        } else if !old.groups_of(&user, &claims).is_subset(&new.groups_of(&user, &claims)) {
            "left a group"
        } else {
            return None;
        };
        Some(format!("{user} {loss}"))
    })
}
