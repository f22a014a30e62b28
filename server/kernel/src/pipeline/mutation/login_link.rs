//! The limits of a login link's session that depend on the state (`docs/spec/authentication.md` §6.1).

use ca::Template;
use kms::{Key, KeyChange, LimitsChange, UsageChange, UsageLimits};
use policy::login_link::{ADVICE, allows_binding};
use state::{Command, EntryBody, EntryCommand, KeyCommand, State};
use types::{Labels, NamespaceName, Principal, Reason, Refusal};

use crate::node::policies::PolicyCache;

/// Refuses a command with which the session could get around the limits of [`policy::login_link`].
pub(super) fn check_command(state: &State, policies: &PolicyCache, command: &Command) -> Result<(), Refusal> {
    match command {
        Command::Entry(EntryCommand::Create { namespace, body, .. } | EntryCommand::Update { namespace, body, .. }) => {
            check_entry(state, policies, namespace, body)
        }
        Command::Entry(EntryCommand::WriteBatch(batch)) => {
            let mut entries = batch.updates.iter().chain(&batch.creates);
            entries.try_for_each(|(_, body)| check_entry(state, policies, &batch.namespace, body))
        }
        Command::Key(KeyCommand::Update { namespace, name, change }) => {
            match (state.key(namespace, name), &change.labels) {
                (Some(key), _) if weakens(key, change) => Err(denied("weaken a key's protective settings")),
                (Some(key), Some(labels)) if key.labels != *labels => check_relabeling(state, namespace, &key.labels),
                _ => Ok(()),
            }
        }
        _ => Ok(()),
    }
}

/// Checks that no role or policy lets a SPIFFE ID of the entry do what the session may not.
fn check_entry(state: &State, policies: &PolicyCache, owner: &NamespaceName, body: &EntryBody) -> Result<(), Refusal> {
    let trust_domain = state.trust_domain().ok_or_else(|| denied("register a workload"))?;
    let template = Template::parse(&format!("{}{}", trust_domain.id(), body.path))?;
    let can_act_as = |holder: &Principal| match holder {
        Principal::Group(name) => state
            .group(name)
            .is_some_and(|group| group.members.iter().any(|member| template.matches_id(&member.to_string()))),
        _ => template.matches_id(&holder.to_string()),
    };
    // Bindings are ordered by principal, so this reads a group's members once, however many roles the group has.
    let mut bindings = state.bindings(None, usize::MAX).items;
    bindings.retain(|(binding, _)| !allows_binding(binding.role, &binding.scope));
    bindings.dedup_by(|a, b| a.0.principal == b.0.principal);
    if bindings.iter().any(|(binding, _)| can_act_as(&binding.principal)) {
        return Err(denied("create or change an entry for a SPIFFE ID with a role that it cannot grant"));
    }
    // The policies of any namespace can name the workload. A link cannot change them, even in a plan's dry run, so only
    // committed policies reach the cache.
    let mut authorizers = state.policy_sets().map(|(scope, _)| policies.authorizer(state, scope.namespace()));
    if authorizers.any(|authorizer| authorizer.exceeds_login_link(owner, can_act_as)) {
        return Err(denied(
            "create or change an entry for a SPIFFE ID to which a policy may give administrative access",
        ));
    }
    Ok(())
}

/// Returns whether the change weakens a setting that protects the key or its data.
fn weakens(key: &Key, change: &KeyChange) -> bool {
    let KeyChange {
        deletion_protection,
        waiting_period,
        rotation_period,
        rotation_paused,
        min_version,
        min_encryption_version,
        usage: UsageChange { rotate_after, usage_limit },
        budget,
        shared_budget,
        // A policy can depend on the key's path in a mount.
        vault_name,
        // `check_relabeling` decides this.
        labels: _,
        // These can only restrict use or bring a rotation forward, or have no effect.
        force: _,
        rotation_jitter: _,
        description: _,
        aws_key_policy: _,
    } = change;
    let vault = key.vault.as_deref().cloned().unwrap_or_default();
    let raises_usage = |old: UsageLimits, LimitsChange { uses, bytes }: LimitsChange| {
        raises(old.uses, uses) || raises(old.bytes, bytes)
    };
    (key.deletion_protection && *deletion_protection == Some(false))
        || waiting_period.is_some_and(|new| new < key.waiting_period)
        || raises(key.rotation.map(|rotation| rotation.period), *rotation_period)
        || (!vault.rotation_paused && *rotation_paused == Some(true))
        || min_version.is_some_and(|new| new < key.min_version)
        || min_encryption_version.is_some_and(|new| new < vault.min_encryption_version)
        || raises_usage(key.usage.rotate_after, *rotate_after)
        || raises_usage(key.usage.usage_limit, *usage_limit)
        || key.budget.zip(*budget).is_some_and(|(old, new)| old.is_weakened_by(new))
        || key.shared_budget.zip(*shared_budget).is_some_and(|(old, new)| old.is_weakened_by(new))
        || vault_name.as_ref().is_some_and(|new| *new != vault.name)
}

/// Returns whether `change` raises or removes an upper limit.
fn raises<T: Ord>(limit: Option<T>, change: Option<Option<T>>) -> bool {
    limit.zip(change).is_some_and(|(old, new)| new.is_none_or(|new| new > old))
}

/// Checks that neither detection nor a policy can depend on a key's labels.
fn check_relabeling(state: &State, namespace: &NamespaceName, current: &Labels) -> Result<(), Refusal> {
    if current.is_sensitive() {
        return Err(denied("change the labels of a sensitive key"));
    }
    let sets = state.policy_set(None).into_iter().chain(state.policy_set(Some(namespace)));
    let mut documents = sets.flat_map(|set| set.documents.values());
    // Cedar has no other way to read a label.
    if documents.any(|document| document.text.contains("hasTag") || document.text.contains("getTag")) {
        return Err(denied("change a key's labels while a policy uses `hasTag` or `getTag`"));
    }
    Ok(())
}

fn denied(change: &str) -> Refusal {
    Refusal::new(Reason::PermissionDenied, format!("the session of a login link cannot {change}: {ADVICE}"))
}

#[cfg(test)]
mod tests {
    use kms::key::ChangeStamp;
    use kms::vault::VaultSettings;
    use kms::{Algorithm, KeySettings, MinPeriods, WrappedMaterial};
    use types::{Budget, KeyId, Millis, Revision, Time};

    use super::*;

    /// Checks whether the change that `update` builds weakens the key that `prepare` sets up.
    #[track_caller]
    fn check(prepare: impl FnOnce(&mut Key), update: impl FnOnce(&mut KeyChange), is_weaker: bool) {
        let periods = MinPeriods { rotation: Millis::ZERO, waiting_period: Millis::ZERO };
        let material = WrappedMaterial::symmetric(vec![1]);
        let stamp = ChangeStamp { now: types::Moment::start(Time(1)), revision: Revision(1) };
        let (mut key, _) =
            Key::create(KeyId([1; 16]), Algorithm::Aes256Gcm, KeySettings::default(), periods, material, stamp)
                .unwrap();
        prepare(&mut key);
        let mut change = KeyChange::default();
        assert!(!weakens(&key, &change));
        update(&mut change);
        assert_eq!(weakens(&key, &change), is_weaker, "{change:?}");
    }

    #[test]
    fn lowering_a_minimum_version_weakens_a_key() {
        for (new, is_weaker) in [(0, true), (2, true), (3, false), (4, false)] {
            let vault = Box::new(VaultSettings { min_encryption_version: 3, ..VaultSettings::default() });
            check(|key| key.min_version = 3, |to| to.min_version = Some(new), is_weaker);
            check(|key| key.vault = Some(vault), |to| to.min_encryption_version = Some(new), is_weaker);
        }
    }

    #[test]
    fn raising_or_removing_a_usage_limit_weakens_a_key() {
        for (old, new, is_weaker) in [
            (Some(100), None, true),
            (Some(100), Some(101), true),
            (Some(100), Some(100), false),
            (Some(100), Some(99), false),
            (None, Some(100), false),
        ] {
            check(|key| key.usage.usage_limit.uses = old, |to| to.usage.usage_limit.uses = Some(new), is_weaker);
            check(|key| key.usage.usage_limit.bytes = old, |to| to.usage.usage_limit.bytes = Some(new), is_weaker);
            check(|key| key.usage.rotate_after.uses = old, |to| to.usage.rotate_after.uses = Some(new), is_weaker);
            check(|key| key.usage.rotate_after.bytes = old, |to| to.usage.rotate_after.bytes = Some(new), is_weaker);
        }
    }

    #[test]
    fn raising_or_removing_a_budget_weakens_a_key() {
        let budget = |text: &str| Some(text.parse::<Budget>().unwrap());
        for (old, new, is_weaker) in [
            (budget("100/1h"), None, true),
            (budget("100/1h"), budget("101/1h"), true),
            (budget("100/1h"), budget("100/30m"), true),
            (budget("100/1h"), budget("100/1h"), false),
            (budget("100/30m"), budget("99/1h"), false),
            (None, budget("100/1h"), false),
        ] {
            check(|key| key.budget = old, |to| to.budget = Some(new), is_weaker);
            check(|key| key.shared_budget = old, |to| to.shared_budget = Some(new), is_weaker);
        }
    }
}
