//! Creates and updates namespaces. Each namespace has its own key-encryption key and settings.

pub(crate) mod destruction;
mod path_prefixes;

use types::{Action, KeyId, NamespaceName, Reason, Refusal};

use super::checks;
use super::context::{ApplyContext, HandlerResult, refuse};
use super::description::{Actor, Description, Impact, Target};
use crate::areas::values::Values;
use crate::limits::{NAMESPACES_MAX, ROTATION_PERIOD_MAX, ROTATION_PERIOD_MIN, SELECTORS_MAX, WAITING_PERIOD_MAX};
use crate::model::{Namespace, NamespaceCommand, NamespaceSettings, Quarantine, Reply};

/// Maximum number of DNS suffixes per namespace.
const SUFFIXES_MAX: usize = crate::limits::DNS_NAMES_MAX;

pub(crate) fn describe(command: &NamespaceCommand) -> Description<'_> {
    let existing = |name| target(name).in_namespace(name);
    let (action, target, actor, impact) = match command {
        NamespaceCommand::Create { name, .. } => (Action::CreateNamespace, target(name), Actor::Caller, Impact::GROWS),
        // An update may remove a DNS suffix or deny a profile. It adds no row, and an admin must be able to lower a
        // rate limit on a nearly full disk.
        NamespaceCommand::Update { name, .. } => {
            (Action::UpdateNamespace, existing(name), Actor::Caller, Impact::REVOKES)
        }
        NamespaceCommand::Release { name } => (Action::ReleaseNamespace, existing(name), Actor::Caller, Impact::NONE),
        NamespaceCommand::Destroy { name, .. } => {
            (Action::DestroyNamespace, existing(name), Actor::Caller, Impact::REVOKES)
        }
        NamespaceCommand::Restore { name } => (Action::RestoreNamespace, existing(name), Actor::Caller, Impact::NONE),
        // Access was revoked when the destruction was scheduled.
        NamespaceCommand::ExecuteDestruction { name } => {
            (Action::DestroyNamespace, Target::namespace(name), Actor::AnyNode, Impact::NONE)
        }
    };
    Description::new(action, target, actor, impact)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &NamespaceCommand) -> HandlerResult {
    match command {
        NamespaceCommand::Create { name, id, settings, kek_wrapped } => create(ctx, name, *id, settings, kek_wrapped),
        NamespaceCommand::Update { name, settings } => update(ctx, name, settings),
        NamespaceCommand::Release { name } => release(ctx, name),
        NamespaceCommand::Destroy { name, waiting_period, urgent, force } => {
            destruction::destroy(ctx, name, *waiting_period, *urgent, *force)
        }
        NamespaceCommand::Restore { name } => destruction::restore(ctx, name),
        NamespaceCommand::ExecuteDestruction { name } => destruction::execute_due(ctx, name),
    }
}

pub(crate) fn create(
    ctx: &mut ApplyContext<'_>,
    name: &NamespaceName,
    id: KeyId,
    settings: &NamespaceSettings,
    kek_wrapped: &[u8],
) -> HandlerResult {
    if ctx.state.namespace_table().contains(name) {
        return refuse(Reason::AlreadyExists, format!("namespace `{name}` already exists: choose another name"));
    }
    checks::capacity("namespaces", ctx.state.namespace_table().len(), NAMESPACES_MAX)?;
    check_settings(settings)?;
    checks::wrapped(kek_wrapped)?;
    // Ciphertexts are bound to the ID. It is 16 random bytes, so a collision indicates a bug.
    if ctx.state.namespaces().any(|(_, other)| other.id == id) {
        return refuse(Reason::AlreadyExists, "the namespace ID is already in use: generate another");
    }
    path_prefixes::change(ctx, name, &settings.path_prefixes)?;
    let row = Namespace::new(id, settings.clone(), kek_wrapped.to_vec(), ctx.now, ctx.revision);
    ctx.state.put_namespace(name.clone(), row);
    ctx.audit_changes(&Values::new(), &values(settings));
    Ok(Reply::Done)
}

pub(crate) fn update(ctx: &mut ApplyContext<'_>, name: &NamespaceName, settings: &NamespaceSettings) -> HandlerResult {
    let row = ctx.state.find_namespace(name)?;
    ctx.state.check_not_destroyed(name)?;
    check_settings(settings)?;
    let old_values = values(&row.settings);
    let row = Namespace { settings: settings.clone(), ..row.clone() };
    let removed_path_prefixes = path_prefixes::change(ctx, name, &settings.path_prefixes)?;
    put(ctx, name, Namespace { removed_path_prefixes, ..row });
    ctx.audit_changes(&old_values, &values(settings));
    Ok(Reply::Done)
}

/// Checks that the settings are within their limits.
pub(crate) fn check_settings(settings: &NamespaceSettings) -> Result<(), Refusal> {
    // Quotas need no check: a quota below the current count deletes nothing.
    let NamespaceSettings { min_rotation_period, dns_suffixes, min_waiting_period, selectors, .. } = settings;
    if !(ROTATION_PERIOD_MIN..=ROTATION_PERIOD_MAX).contains(min_rotation_period) {
        return refuse(
            Reason::InvalidArgument,
            format!(
                "the minimum rotation period must be between {ROTATION_PERIOD_MIN} and {ROTATION_PERIOD_MAX}, got `{min_rotation_period}`"
            ),
        );
    }
    if *min_waiting_period > WAITING_PERIOD_MAX {
        let message =
            format!("the minimum waiting period can be at most {WAITING_PERIOD_MAX}, got `{min_waiting_period}`");
        return refuse(Reason::InvalidArgument, message);
    }
    if dns_suffixes.len() > SUFFIXES_MAX {
        return refuse(Reason::LimitExceeded, format!("a namespace can have at most {SUFFIXES_MAX} DNS suffixes"));
    }
    if selectors.len() > SELECTORS_MAX {
        return refuse(Reason::LimitExceeded, format!("a namespace can have at most {SELECTORS_MAX} selectors"));
    }
    dns_suffixes.iter().try_for_each(|suffix| ca::DnsName::parse_canonical(suffix).map(drop))?;
    selectors.iter().try_for_each(|selector| ca::Selector::parse(selector).map(drop))
}

/// Releases a namespace from restore quarantine.
pub(crate) fn release(ctx: &mut ApplyContext<'_>, name: &NamespaceName) -> HandlerResult {
    let row = ctx.state.find_namespace(name)?.clone();
    let Some(Quarantine { reason, since, .. }) = ctx.state.quarantine(name).cloned() else {
        return refuse(Reason::PreconditionFailed, format!("namespace `{name}` is not in restore quarantine"));
    };
    ctx.state.remove_quarantine(name);
    put(ctx, name, row);
    ctx.audit_text("quarantined_since", &since.to_rfc3339());
    ctx.audit_text("quarantine_reason", reason.as_str());
    Ok(Reply::Done)
}

/// Stores a change to a namespace's settings or lifecycle.
fn put(ctx: &mut ApplyContext<'_>, name: &NamespaceName, row: Namespace) {
    let revision = ctx.revision;
    ctx.state.put_namespace(name.clone(), Namespace { revision, settings_revision: Some(revision), ..row });
}

fn target(name: &NamespaceName) -> Target<'_> {
    Target::namespace(name).with_revision(move |state| state.namespace(name)?.settings_revision)
}

/// Returns a namespace's settings for its audit records.
fn values(settings: &NamespaceSettings) -> Values {
    let NamespaceSettings {
        min_rotation_period,
        dns_suffixes,
        min_waiting_period,
        keys_max,
        entries_max,
        selectors,
        denied_profiles,
        versions_max,
        limits,
        subjects_max,
        path_prefixes,
        memory_max_mib,
        trusted_on_shared_agents,
        require_approval,
    } = settings;
    Values::new()
        .count("min_rotation_period_ms", min_rotation_period.0)
        .count("min_waiting_period_ms", min_waiting_period.0)
        .count("keys_max", keys_max.map(u64::from))
        .count("entries_max", entries_max.map(u64::from))
        .count("versions_max", versions_max.map(u64::from))
        .count("subjects_max", subjects_max.map(u64::from))
        .count("memory_max_mib", memory_max_mib.map(u64::from))
        .list("limits", limits.iter().map(|(limit, value)| format!("{limit}={value}")))
        .list("dns_suffixes", dns_suffixes)
        .list("path_prefixes", path_prefixes)
        .list("selectors", selectors)
        .count("trusted", trusted_on_shared_agents.then_some(1_u64))
        .count("require_approval", require_approval.then_some(1_u64))
        .list("denied_profiles", denied_profiles)
}
