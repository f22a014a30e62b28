//! Creates and updates namespaces. Each namespace has its own key-encryption key and settings.

use types::limits::{NAMESPACES_MAX, ROTATION_PERIOD_MAX, ROTATION_PERIOD_MIN, SELECTORS_MAX, WAITING_PERIOD_MAX};
use types::{KeyId, NamespaceName, Profile, Reason, Refusal};

use super::checks;
use crate::command::Reply;
use crate::context::{ApplyContext, HandlerResult, refuse};
use crate::outcome::Effect;
use crate::rows::{Namespace, NamespaceSettings, RevokedItem};

/// Maximum number of DNS suffixes per namespace.
const SUFFIXES_MAX: usize = types::limits::DNS_NAMES_MAX;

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
    let row = Namespace::new(id, settings.clone(), kek_wrapped.to_vec(), ctx.now, ctx.revision);
    ctx.state.put_namespace(name.clone(), row);
    ctx.push_effect(Effect::NamespaceChanged(name.clone()));
    audit_settings(ctx, settings);
    Ok(Reply::Done)
}

pub(crate) fn update(ctx: &mut ApplyContext<'_>, name: &NamespaceName, settings: &NamespaceSettings) -> HandlerResult {
    let Some(row) = ctx.state.namespace_table().get(name) else {
        return Err(Refusal::not_found("namespace", name));
    };
    ctx.state.check_not_destroyed(name)?;
    check_settings(settings)?;
    let removed_suffixes = row.settings.dns_suffixes.iter().filter(|suffix| !settings.dns_suffixes.contains(suffix));
    let removed_suffixes: Vec<String> = removed_suffixes.cloned().collect();
    let added_selectors = settings.selectors.iter().filter(|selector| !row.settings.selectors.contains(selector));
    let added_selectors: Vec<String> = added_selectors.cloned().collect();
    let denied: Vec<Profile> = settings.denied_profiles.difference(&row.settings.denied_profiles).copied().collect();
    let row = Namespace { settings: settings.clone(), revision: ctx.revision, ..row.clone() };
    ctx.state.put_namespace(name.clone(), row);
    removed_suffixes
        .into_iter()
        .for_each(|suffix| ctx.add_to_journal(RevokedItem::SuffixRemoved(name.clone(), suffix)));
    added_selectors
        .into_iter()
        .for_each(|selector| ctx.add_to_journal(RevokedItem::SelectorRequired(name.clone(), selector)));
    denied.into_iter().for_each(|profile| ctx.add_to_journal(RevokedItem::ProfileDenied(name.clone(), profile)));
    ctx.push_effect(Effect::NamespaceChanged(name.clone()));
    audit_settings(ctx, settings);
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

fn audit_settings(ctx: &mut ApplyContext<'_>, settings: &NamespaceSettings) {
    ctx.audit_count("min_rotation_period_ms", settings.min_rotation_period.0);
    ctx.audit_count("min_waiting_period_ms", settings.min_waiting_period.0);
    for (name, max) in [("keys_max", settings.keys_max), ("entries_max", settings.entries_max)] {
        if let Some(max) = max {
            ctx.audit_count(name, u64::from(max));
        }
    }
    if !settings.dns_suffixes.is_empty() {
        ctx.audit_text("dns_suffixes", &settings.dns_suffixes.join(" "));
    }
    if !settings.selectors.is_empty() {
        ctx.audit_text("selectors", &settings.selectors.join(" "));
    }
    if !settings.denied_profiles.is_empty() {
        let denied: Vec<_> = settings.denied_profiles.iter().copied().map(Profile::as_str).collect();
        ctx.audit_text("denied_profiles", &denied.join(" "));
    }
}
