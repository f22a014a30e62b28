//! Converts namespaces and role bindings to and from protobuf messages.

use kernel::common::etag::etag;
use kernel::wire::time::{duration, parse_duration, timestamp};
use proto::cluster::v1 as wire;
use state::{NamespaceSettings, State, rows};
use types::{Binding, Limit, NamespaceName, Principal, Profile, Refusal, Role, Scope, SpiffeId, UserId};

use crate::limits;

/// Converts a namespace to wire form.
#[must_use]
pub(crate) fn namespace(state: &State, name: &NamespaceName, row: &rows::Namespace) -> wire::Namespace {
    let (keys, entries) = state.key_and_entry_counts(name);
    let (scheduled_destroy_time, destroy_time) = match row.lifecycle {
        rows::NamespaceLifecycle::Active => (None, None),
        rows::NamespaceLifecycle::DestroyScheduled(scheduled) => (timestamp(scheduled.due.time(state.now())), None),
        rows::NamespaceLifecycle::Destroyed { at, .. } => (None, timestamp(at.wall)),
    };
    wire::Namespace {
        name: format!("namespaces/{name}"),
        min_rotation_period: Some(duration(row.settings.min_rotation_period)),
        aws_account_id: kms::aws::account_id(row.id),
        dns_suffixes: row.settings.dns_suffixes.clone(),
        path_prefixes: row.settings.path_prefixes.clone(),
        removed_path_prefixes: row.removed_path_prefixes.keys().cloned().collect(),
        create_time: timestamp(row.created.wall),
        etag: etag(state, row.settings_revision.unwrap_or_default()),
        restore_quarantine: state.quarantine(name).map(|quarantine| wire::RestoreQuarantine {
            start_time: timestamp(quarantine.since),
            reason: quarantine.reason.as_str().to_owned(),
        }),
        min_waiting_period: Some(duration(row.settings.min_waiting_period)),
        max_keys: row.settings.keys_max,
        max_entries: row.settings.entries_max,
        max_versions: row.settings.versions_max,
        max_subjects: row.settings.subjects_max,
        max_memory_mib: row.settings.memory_max_mib,
        memory_bytes: state.namespace_memory(name),
        subject_count: state.subject_counts(name).0,
        limits: row.settings.limits.iter().map(|(limit, value)| (limit.to_string(), *value)).collect(),
        version_count: state.version_count(name),
        key_count: keys,
        entry_count: entries,
        scheduled_destroy_time,
        destroy_time,
        receipt: None,
        selectors: row.settings.selectors.clone(),
        trusted_on_shared_agents: row.settings.trusted_on_shared_agents,
        require_approval: row.settings.require_approval,
        denied_profiles: row.settings.denied_profiles.iter().map(ToString::to_string).collect(),
    }
}

/// Parses namespace settings and fills in defaults. `state` checks the limits later.
///
/// # Errors
/// Fails if a duration is malformed or a profile or limit is unknown.
pub fn parse_namespace_settings(wire: &wire::Namespace) -> Result<NamespaceSettings, Refusal> {
    let minimum =
        wire.min_rotation_period.as_ref().map(|minimum| parse_duration("min_rotation_period", minimum)).transpose()?;
    let min_waiting_period =
        wire.min_waiting_period.as_ref().map(|minimum| parse_duration("min_waiting_period", minimum)).transpose()?;
    Ok(NamespaceSettings {
        min_rotation_period: minimum.unwrap_or(limits::MIN_ROTATION_PERIOD_DEFAULT),
        dns_suffixes: wire.dns_suffixes.iter().map(|suffix| types::host_name::normalize(suffix)).collect(),
        min_waiting_period: min_waiting_period.unwrap_or(limits::MIN_WAITING_PERIOD_DEFAULT),
        keys_max: wire.max_keys,
        entries_max: wire.max_entries,
        versions_max: wire.max_versions,
        subjects_max: wire.max_subjects,
        memory_max_mib: wire.max_memory_mib,
        path_prefixes: wire.path_prefixes.clone(),
        limits: wire
            .limits
            .iter()
            .map(|(name, value)| Limit::parse_name(name).map(|limit| (limit, *value)))
            .collect::<Result<_, _>>()?,
        selectors: wire.selectors.clone(),
        trusted_on_shared_agents: wire.trusted_on_shared_agents,
        require_approval: wire.require_approval,
        denied_profiles: wire.denied_profiles.iter().map(|name| parse_profile(name)).collect::<Result<_, _>>()?,
    })
}

fn parse_profile(name: &str) -> Result<Profile, Refusal> {
    Profile::parse(name).ok_or_else(|| {
        let known = Profile::ALL.map(Profile::as_str).join(", ");
        Refusal::invalid(format!("`{name}` is not a valid profile: use one of {known}"))
    })
}

/// Returns the `current` settings with the fields in the request's update mask replaced.
///
/// # Errors
/// Fails if the mask is empty or names an unsupported field, or if [`parse_namespace_settings`] fails.
pub(crate) fn apply_settings_update(
    request: &wire::UpdateNamespaceRequest,
    current: &NamespaceSettings,
) -> Result<NamespaceSettings, Refusal> {
    let mask = request.update_mask.as_ref().map(|mask| mask.paths.as_slice()).unwrap_or_default();
    if mask.is_empty() {
        return Err(Refusal::invalid(format!("`update_mask` is missing: list one or more of {UPDATABLE_FIELDS}")));
    }
    let requested = parse_namespace_settings(request.namespace.as_ref().unwrap_or(&wire::Namespace::default()))?;
    let mut updated = current.clone();
    for path in mask {
        match path.as_str() {
            "min_rotation_period" => updated.min_rotation_period = requested.min_rotation_period,
            "dns_suffixes" => updated.dns_suffixes.clone_from(&requested.dns_suffixes),
            "min_waiting_period" => updated.min_waiting_period = requested.min_waiting_period,
            "max_keys" => updated.keys_max = requested.keys_max,
            "max_entries" => updated.entries_max = requested.entries_max,
            "max_versions" => updated.versions_max = requested.versions_max,
            "max_subjects" => updated.subjects_max = requested.subjects_max,
            "max_memory_mib" => updated.memory_max_mib = requested.memory_max_mib,
            "path_prefixes" => updated.path_prefixes.clone_from(&requested.path_prefixes),
            "limits" => updated.limits.clone_from(&requested.limits),
            "selectors" => updated.selectors.clone_from(&requested.selectors),
            "trusted_on_shared_agents" => updated.trusted_on_shared_agents = requested.trusted_on_shared_agents,
            "require_approval" => updated.require_approval = requested.require_approval,
            "denied_profiles" => updated.denied_profiles.clone_from(&requested.denied_profiles),
            other => {
                return Err(Refusal::invalid(format!(
                    "`update_mask` cannot include `{other}`: the supported fields are {UPDATABLE_FIELDS}"
                )));
            }
        }
    }
    Ok(updated)
}

const UPDATABLE_FIELDS: &str = "`min_rotation_period`, `dns_suffixes`, `min_waiting_period`, `max_keys`, `max_entries`, \
                          `max_versions`, `max_subjects`, `max_memory_mib`, `limits`, `selectors`, \
                          `denied_profiles`, `trusted_on_shared_agents`, `require_approval` and `path_prefixes`";

/// Parses a role binding.
///
/// # Errors
/// Fails if the binding is missing or its principal, role or scope is invalid.
pub fn parse_binding(wire: Option<&wire::Binding>) -> Result<Binding, Refusal> {
    let wire = wire.ok_or_else(|| Refusal::invalid("`binding` is missing"))?;
    let principal = if wire.principal.starts_with("operators/") {
        Principal::Operator(kernel::common::resource_name::operator(&wire.principal)?)
    } else if wire.principal.starts_with("agents/") {
        Principal::Agent(kernel::common::resource_name::agent(&wire.principal)?)
    } else if wire.principal.starts_with("groups/") {
        Principal::Group(kernel::common::resource_name::group(&wire.principal)?)
    } else if let Some(user) = wire.principal.strip_prefix("users/") {
        let malformed =
            || Refusal::invalid(format!("`{}` is not of the form users/{{provider}}/{{name}}", wire.principal));
        Principal::User(UserId::parse(user).ok_or_else(malformed)?)
    } else {
        let id = SpiffeId::parse(&wire.principal).map_err(|error| {
            let text = "is not the name of an operator, user, group or agent, and is not a SPIFFE ID";
            Refusal::invalid(format!("`{}` {text}: {error}", wire.principal))
        })?;
        Principal::Workload(id)
    };
    let role = Role::parse(&wire.role).ok_or_else(|| {
        let known = Role::ALL.map(Role::as_str).join(", ");
        Refusal::invalid(format!("`{}` is not a valid role: use one of {known}", wire.role))
    })?;
    let scope = Scope::parse(&wire.scope).ok_or_else(|| {
        let forms = "cluster, namespaces/NAME, namespaces/NAME/keys/KEY or namespaces/NAME/labels/KEY=VALUE,…";
        Refusal::invalid(format!("`{}` is not a valid scope: use {forms}", wire.scope))
    })?;
    Ok(Binding { principal, role, scope })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kernel::wire::principals::binding;

    use types::Millis;

    use types::Reason;

    use super::*;

    #[test]
    fn namespace_update_changes_only_masked_fields() {
        let current = NamespaceSettings {
            trusted_on_shared_agents: false,
            require_approval: false,
            min_rotation_period: Millis::from_hours(2),
            dns_suffixes: vec!["pay.example".to_owned()],
            min_waiting_period: Millis::from_days(7),
            keys_max: Some(5),
            entries_max: Some(6),
            selectors: vec!["unix:uid:7".to_owned()],
            denied_profiles: BTreeSet::from([Profile::JwtSvid]),
            versions_max: Some(7),
            subjects_max: Some(3),
            memory_max_mib: Some(4),
            path_prefixes: vec!["/billing".to_owned()],
            limits: [(Limit::NamespaceCalls, 8)].into(),
        };
        let change = |paths: &[&str]| {
            let namespace = Some(wire::Namespace { max_keys: Some(9), ..wire::Namespace::default() });
            let update_mask = Some(prost_types::FieldMask { paths: paths.iter().map(|path| (*path).into()).collect() });
            let request = wire::UpdateNamespaceRequest { namespace, update_mask, ..Default::default() };
            apply_settings_update(&request, &current).map_err(|refusal| refusal.reason)
        };
        assert_eq!(change(&["max_keys"]), Ok(NamespaceSettings { keys_max: Some(9), ..current.clone() }));
        assert_eq!(change(&["max_subjects"]), Ok(NamespaceSettings { subjects_max: None, ..current.clone() }));
        let cleared =
            NamespaceSettings { dns_suffixes: Vec::new(), entries_max: None, selectors: Vec::new(), ..current.clone() };
        assert_eq!(change(&["dns_suffixes", "max_entries", "selectors"]), Ok(cleared));
        let all_profiles_allowed = NamespaceSettings { denied_profiles: BTreeSet::new(), ..current.clone() };
        assert_eq!(change(&["denied_profiles"]), Ok(all_profiles_allowed));
        let defaults = NamespaceSettings {
            min_rotation_period: limits::MIN_ROTATION_PERIOD_DEFAULT,
            min_waiting_period: limits::MIN_WAITING_PERIOD_DEFAULT,
            ..current.clone()
        };
        assert_eq!(change(&["min_rotation_period", "min_waiting_period"]), Ok(defaults));
        for wrong in [&[][..], &["max_keys", "keys"]] {
            assert_eq!(change(wrong), Err(Reason::InvalidArgument), "{wrong:?}");
        }
    }

    #[test]
    fn bindings_round_trip() {
        for (principal, scope) in [
            ("operators/alice", "cluster"),
            ("spiffe://td/ns/a/b", "namespaces/pay"),
            ("users/ci/repo:a/b", "namespaces/pay/keys/cards"),
            ("groups/sre", "namespaces/pay/labels/env=prod,team=a"),
        ] {
            let given = wire::Binding {
                principal: principal.into(),
                role: "key-user".into(),
                scope: scope.into(),
                ..Default::default()
            };
            assert_eq!(binding(&State::new(), &parse_binding(Some(&given)).expect("parses")), given);
        }
    }

    #[test]
    fn binding_requires_valid_principal_role_and_scope() {
        for (principal, role, scope) in [
            ("nodes/1", "admin", "cluster"),
            ("operators/alice", "root", "cluster"),
            ("operators/alice", "admin", "everywhere"),
            ("users/alice", "auditor", "cluster"),
            ("operators/alice", "key-user", "namespaces/pay/labels/"),
        ] {
            let given = wire::Binding {
                principal: principal.into(),
                role: role.into(),
                scope: scope.into(),
                ..Default::default()
            };
            assert_eq!(parse_binding(Some(&given)).map_err(|r| r.reason), Err(Reason::InvalidArgument));
        }
        assert!(parse_binding(None).is_err());
    }
}
