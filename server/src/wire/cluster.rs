//! Namespaces, operators, bindings and nodes, to and from the wire.

use proto::cluster::v1 as wire;
use state::{NamespaceSettings, State, rows};
use types::{
    Binding, Millis, NamespaceName, OperatorName, Principal, Profile, Reason, Refusal, Revision, Role, Scope, SpiffeId,
    limits,
};

use super::time::{duration, millis, timestamp};

/// An etag: the revision at which the caller saw a thing, in all of the cluster's lives.
#[must_use]
pub(crate) fn etag(state: &State, revision: Revision) -> String {
    format!("r{}", state.sequence_at(revision))
}

/// Refuses an etag that is not the thing's; an empty one matches everything (AIP-154).
///
/// # Errors
/// [`Reason::PreconditionFailed`] when the thing has changed.
pub(crate) fn check_etag(state: &State, given: &str, revision: Revision) -> Result<(), Refusal> {
    if given.is_empty() || given == etag(state, revision) {
        return Ok(());
    }
    Err(Refusal::new(
        Reason::PreconditionFailed,
        "it has changed since you read it: read it again and use the new etag",
    ))
}

/// `namespaces/{ns}`.
#[must_use]
pub(crate) fn namespace(state: &State, name: &NamespaceName, row: &rows::Namespace) -> wire::Namespace {
    let (keys, entries) = state.counts(name);
    let (scheduled_destroy_time, destroy_time) = match row.life {
        rows::NamespaceLife::Open => (None, None),
        rows::NamespaceLife::DestroyScheduled(scheduled) => (timestamp(scheduled.due), None),
        rows::NamespaceLife::Destroyed { at, .. } => (None, timestamp(at)),
    };
    wire::Namespace {
        name: format!("namespaces/{name}"),
        rotation_floor: Some(duration(row.settings.rotation_floor)),
        dns_suffixes: row.settings.dns_suffixes.clone(),
        create_time: timestamp(row.created),
        etag: etag(state, row.revision),
        restore_quarantine: state.quarantine(name).map(|quarantine| wire::RestoreQuarantine {
            since: timestamp(quarantine.since),
            reason: quarantine.reason.as_str().to_owned(),
        }),
        waiting_period_floor: Some(duration(row.settings.waiting_period_floor)),
        max_keys: row.settings.keys_max,
        max_entries: row.settings.entries_max,
        keys,
        entries,
        scheduled_destroy_time,
        destroy_time,
        receipt: None,
        selectors: row.settings.selectors.clone(),
        denied_profiles: row.settings.denied_profiles.iter().map(ToString::to_string).collect(),
    }
}

/// The settings that a request asks for.
///
/// # Errors
/// When a duration is malformed or there is no such profile; `state` checks the bounds.
pub(crate) fn namespace_settings(wire: &wire::Namespace) -> Result<NamespaceSettings, Refusal> {
    let floor = wire.rotation_floor.as_ref().map(|floor| millis("rotation_floor", floor)).transpose()?;
    let waiting = wire.waiting_period_floor.as_ref().map(|floor| millis("waiting_period_floor", floor)).transpose()?;
    Ok(NamespaceSettings {
        rotation_floor: floor.unwrap_or(limits::ROTATION_FLOOR_DEFAULT),
        dns_suffixes: wire.dns_suffixes.iter().map(|suffix| suffix.to_ascii_lowercase()).collect(),
        waiting_period_floor: waiting.unwrap_or(limits::WAITING_PERIOD_FLOOR_DEFAULT),
        keys_max: wire.max_keys,
        entries_max: wire.max_entries,
        selectors: wire.selectors.clone(),
        denied_profiles: wire.denied_profiles.iter().map(|name| profile(name)).collect::<Result<_, _>>()?,
    })
}

fn profile(name: &str) -> Result<Profile, Refusal> {
    Profile::parse(name).ok_or_else(|| {
        let known = Profile::ALL.map(Profile::as_str).join(", ");
        Refusal::new(Reason::InvalidArgument, format!("`{name}` is not a profile: use one of {known}"))
    })
}

/// The settings of a namespace once what an update names is changed, and nothing else.
///
/// # Errors
/// When the mask names nothing, or something else; as [`namespace_settings`].
pub(crate) fn changed_settings(
    request: &wire::UpdateNamespaceRequest,
    held: &NamespaceSettings,
) -> Result<NamespaceSettings, Refusal> {
    let invalid = |text: String| Refusal::new(Reason::InvalidArgument, text);
    let mask = request.update_mask.as_ref().map(|mask| mask.paths.as_slice()).unwrap_or_default();
    if mask.is_empty() {
        return Err(invalid(format!("`update_mask` is missing: name what is to be changed, of {CHANGEABLE}")));
    }
    let asked = namespace_settings(request.namespace.as_ref().unwrap_or(&wire::Namespace::default()))?;
    let mut changed = held.clone();
    for path in mask {
        match path.as_str() {
            "rotation_floor" => changed.rotation_floor = asked.rotation_floor,
            "dns_suffixes" => changed.dns_suffixes.clone_from(&asked.dns_suffixes),
            "waiting_period_floor" => changed.waiting_period_floor = asked.waiting_period_floor,
            "max_keys" => changed.keys_max = asked.keys_max,
            "max_entries" => changed.entries_max = asked.entries_max,
            "selectors" => changed.selectors.clone_from(&asked.selectors),
            "denied_profiles" => changed.denied_profiles.clone_from(&asked.denied_profiles),
            other => return Err(invalid(format!("`update_mask` names `{other}`: name {CHANGEABLE}"))),
        }
    }
    Ok(changed)
}

const CHANGEABLE: &str = "`rotation_floor`, `dns_suffixes`, `waiting_period_floor`, `max_keys`, `max_entries`, \
                          `selectors` and `denied_profiles`";

/// `operators/{name}`.
#[must_use]
pub(crate) fn operator(state: &State, name: &OperatorName, row: &rows::Operator) -> wire::Operator {
    wire::Operator {
        name: format!("operators/{name}"),
        spki_sha256: row.spki.to_hex(),
        enrol_time: timestamp(row.enrolled),
        expire_time: timestamp(row.expires),
        revoked: row.revoked.is_some(),
        etag: etag(state, row.revision),
        suspension_end_time: state.suspension_end(&Principal::Operator(name.clone()), state.time()).and_then(timestamp),
        recovery: state.recovery(name).map(|recovery| wire::Recovery {
            recover_time: timestamp(recovery.at),
            node: recovery.opened.node.0,
            slot: recovery.opened.slot,
            opened_by: recovery.opened.by.clone(),
            through: recovery.through.as_ref().map(|name| format!("operators/{name}")).unwrap_or_default(),
        }),
    }
}

/// A binding as it is shown.
#[must_use]
pub(crate) fn binding(binding: &Binding) -> wire::Binding {
    wire::Binding {
        principal: binding.principal.to_string(),
        role: binding.role.to_string(),
        scope: binding.scope.to_string(),
    }
}

/// A binding as it is asked for.
///
/// # Errors
/// When principal, role or scope are not what may be bound.
pub(crate) fn parse_binding(wire: Option<&wire::Binding>) -> Result<Binding, Refusal> {
    let refused = |text: String| Refusal::new(Reason::InvalidArgument, text);
    let wire = wire.ok_or_else(|| refused("`binding` is missing".to_owned()))?;
    let principal = if wire.principal.starts_with("operators/") {
        Principal::Operator(super::name::operator(&wire.principal)?)
    } else if wire.principal.starts_with("agents/") {
        Principal::Agent(super::name::agent(&wire.principal)?)
    } else {
        let id = SpiffeId::parse(&wire.principal).map_err(|error| {
            let text = "is neither operators/{name} nor agents/{name} nor a SPIFFE ID";
            refused(format!("`{}` {text}: {error}", wire.principal))
        })?;
        Principal::Workload(id)
    };
    let role = Role::parse(&wire.role).ok_or_else(|| {
        let known = Role::ALL.map(Role::as_str).join(", ");
        refused(format!("`{}` is not a role: use one of {known}", wire.role))
    })?;
    let scope = match wire.scope.as_str() {
        "cluster" => Scope::Cluster,
        scope => Scope::Namespace(super::name::namespace(scope)?),
    };
    Ok(Binding { principal, role, scope })
}

/// When an enrolment that is asked for now ends: within [`limits::ENROLMENT_MAX`], which is also the default.
///
/// # Errors
/// When it is longer or none at all.
pub(crate) fn enrolment(ttl: Option<&prost_types::Duration>) -> Result<Millis, Refusal> {
    match ttl.map(|ttl| millis("ttl", ttl)).transpose()? {
        None => Ok(limits::ENROLMENT_MAX),
        Some(ttl) if ttl > Millis::ZERO && ttl <= limits::ENROLMENT_MAX => Ok(ttl),
        Some(_) => Err(Refusal::new(
            Reason::InvalidArgument,
            format!("`ttl` of an enrolment must be more than zero and at most {}", limits::ENROLMENT_MAX),
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn an_update_of_a_namespace_changes_what_its_mask_names_and_nothing_else() {
        let held = NamespaceSettings {
            rotation_floor: Millis::from_hours(2),
            dns_suffixes: vec!["pay.example".to_owned()],
            waiting_period_floor: Millis::from_days(7),
            keys_max: Some(5),
            entries_max: Some(6),
            selectors: vec!["unix:uid:7".to_owned()],
            denied_profiles: BTreeSet::from([Profile::JwtSvid]),
        };
        let change = |paths: &[&str]| {
            let namespace = Some(wire::Namespace { max_keys: Some(9), ..wire::Namespace::default() });
            let update_mask = Some(prost_types::FieldMask { paths: paths.iter().map(|path| (*path).into()).collect() });
            let request = wire::UpdateNamespaceRequest { namespace, update_mask, ..Default::default() };
            changed_settings(&request, &held).map_err(|refusal| refusal.reason)
        };
        assert_eq!(change(&["max_keys"]), Ok(NamespaceSettings { keys_max: Some(9), ..held.clone() }));
        let fewer =
            NamespaceSettings { dns_suffixes: Vec::new(), entries_max: None, selectors: Vec::new(), ..held.clone() };
        assert_eq!(change(&["dns_suffixes", "max_entries", "selectors"]), Ok(fewer));
        let all = NamespaceSettings { denied_profiles: BTreeSet::new(), ..held.clone() };
        assert_eq!(change(&["denied_profiles"]), Ok(all));
        let usual = NamespaceSettings {
            rotation_floor: limits::ROTATION_FLOOR_DEFAULT,
            waiting_period_floor: limits::WAITING_PERIOD_FLOOR_DEFAULT,
            ..held.clone()
        };
        assert_eq!(change(&["rotation_floor", "waiting_period_floor"]), Ok(usual));
        for wrong in [&[][..], &["max_keys", "keys"]] {
            assert_eq!(change(wrong), Err(Reason::InvalidArgument), "{wrong:?}");
        }
    }

    #[test]
    fn bindings_go_there_and_back() {
        for (principal, scope) in [("operators/alice", "cluster"), ("spiffe://td/ns/a/b", "namespaces/pay")] {
            let given = wire::Binding { principal: principal.into(), role: "key-user".into(), scope: scope.into() };
            assert_eq!(binding(&parse_binding(Some(&given)).expect("parses")), given);
        }
    }

    #[test]
    fn a_binding_names_somebody_a_role_and_a_scope() {
        for (principal, role, scope) in [
            ("nodes/1", "admin", "cluster"),
            ("operators/alice", "root", "cluster"),
            ("operators/alice", "admin", "everywhere"),
        ] {
            let given = wire::Binding { principal: principal.into(), role: role.into(), scope: scope.into() };
            assert_eq!(parse_binding(Some(&given)).map_err(|r| r.reason), Err(Reason::InvalidArgument));
        }
        assert!(parse_binding(None).is_err());
    }

    #[test]
    fn an_etag_matches_its_revision_or_is_empty() {
        let state = State::new();
        assert!(check_etag(&state, "", Revision(7)).is_ok());
        assert!(check_etag(&state, &etag(&state, Revision(7)), Revision(7)).is_ok());
        let other = check_etag(&state, "r6", Revision(7));
        assert_eq!(other.map_err(|r| r.reason), Err(Reason::PreconditionFailed));
    }
}
