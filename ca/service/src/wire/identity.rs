//! Converts entries, agents, authorities and revocations to and from protobuf messages.

use ca::authority::{Authority, AuthorityState};
use kernel::common::etag::etag;
use kernel::wire::time::{duration, parse_duration, time, timestamp};
use proto::ca::v1 as wire;
use state::{EntryBody, State, rows};
use types::{
    AgentName, EntryName, Labels, MeshMode, Moment, NamespaceName, Posture, Principal, Refusal, SpiffeId, TrustDomain,
};

use crate::limits;

/// Maximum number of agents listed for an authority that is waiting for acknowledgments.
const MAX_AWAITED_AGENTS: usize = 20;

/// Converts a registration entry to wire form.
#[must_use]
pub(crate) fn entry(state: &State, ns: &NamespaceName, name: &EntryName, entry: &ca::Entry) -> wire::Entry {
    let spec = entry.spec();
    wire::Entry {
        name: format!("namespaces/{ns}/entries/{name}"),
        spiffe_id: spec.spiffe_id.to_string(),
        parent_agent: format!("agents/{}", spec.parent),
        selectors: spec.selectors.iter().map(ToString::to_string).collect(),
        svid_ttl: Some(duration(spec.svid_ttl)),
        jwt_svid_ttl: spec.jwt_svid_ttl.map(duration),
        dns_names: spec.dns_names.iter().map(|name| name.as_str().to_owned()).collect(),
        hint: spec.hint.clone(),
        create_time: timestamp(entry.created().wall),
        etag: etag(state, entry.revision()),
        path: spec.path().to_owned(),
        expire_time: spec.expires.and_then(timestamp),
        labels: spec.labels.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
        state: entry_state(state, ns, entry).into(),
        federates_with: spec.federates_with.iter().map(ToString::to_string).collect(),
        mesh: mesh_mode(spec.mesh).into(),
    }
}

const fn mesh_mode(mode: Option<MeshMode>) -> wire::MeshMode {
    match mode {
        None => wire::MeshMode::Unspecified,
        Some(MeshMode::Monitor) => wire::MeshMode::Monitor,
        Some(MeshMode::Enforce) => wire::MeshMode::Enforce,
        Some(MeshMode::EnforceExtendedPaths) => wire::MeshMode::EnforceExtendedPaths,
    }
}

fn parse_mesh_mode(mode: i32) -> Result<Option<MeshMode>, Refusal> {
    match wire::MeshMode::try_from(mode) {
        Ok(wire::MeshMode::Unspecified) => Ok(None),
        Ok(wire::MeshMode::Monitor) => Ok(Some(MeshMode::Monitor)),
        Ok(wire::MeshMode::Enforce) => Ok(Some(MeshMode::Enforce)),
        Ok(wire::MeshMode::EnforceExtendedPaths) => Ok(Some(MeshMode::EnforceExtendedPaths)),
        Err(_) => Err(Refusal::invalid("`mesh` must be MESH_MODE_MONITOR, MESH_MODE_ENFORCE or unset")),
    }
}

fn entry_state(state: &State, ns: &NamespaceName, entry: &ca::Entry) -> wire::EntryState {
    match state.is_delivered(ns, entry) {
        _ if entry.has_expired(state.now()) => wire::EntryState::Expired,
        true => restriction(state, ns, &entry.spec().spiffe_id).unwrap_or(wire::EntryState::Active),
        false => wire::EntryState::Orphaned,
    }
}

/// Returns the state of an entry if all of its workloads are quarantined or contained.
fn restriction(state: &State, ns: &NamespaceName, ids: &ca::Template) -> Option<wire::EntryState> {
    let Ok(id) = SpiffeId::parse(ids.as_str()) else {
        let target = ca::RevocationTarget::Workloads(ids.clone());
        let is_quarantined = state.revocations(ns).any(|(each, row)| *each == target && row.max_sequence.is_none());
        return is_quarantined.then_some(wire::EntryState::Quarantined);
    };
    if state.is_quarantined(&id) {
        return Some(wire::EntryState::Quarantined);
    }
    state.is_contained(&Principal::Workload(id)).then_some(wire::EntryState::Contained)
}

/// Parses the fields of a registration entry. `ca` later validates them against the namespace.
///
/// # Errors
/// Fails if a field, such as the parent agent or the TTL, is malformed.
pub fn parse_entry_body(wire: &wire::Entry) -> Result<EntryBody, Refusal> {
    let ttl = wire.svid_ttl.as_ref().map(|ttl| parse_duration("svid_ttl", ttl)).transpose()?;
    Ok(EntryBody {
        path: wire.path.clone(),
        parent: kernel::common::resource_name::parent_agent(&wire.parent_agent)?,
        selectors: wire.selectors.clone(),
        svid_ttl: ttl.unwrap_or(limits::SVID_TTL_DEFAULT),
        jwt_svid_ttl: wire.jwt_svid_ttl.as_ref().map(|ttl| parse_duration("jwt_svid_ttl", ttl)).transpose()?,
        dns_names: wire.dns_names.iter().map(|name| types::host_name::normalize(name)).collect(),
        hint: wire.hint.clone(),
        expires: wire.expire_time.as_ref().map(|expires| time("expire_time", expires)).transpose()?,
        labels: Labels::new(&wire.labels)?,
        federates_with: wire.federates_with.iter().map(|other| parse_trust_domain(other)).collect::<Result<_, _>>()?,
        mesh: parse_mesh_mode(wire.mesh)?,
    })
}

/// Parses a trust domain name.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed.
pub(crate) fn parse_trust_domain(text: &str) -> Result<TrustDomain, Refusal> {
    let truncated: String = text.chars().take(120).collect();
    let invalid = |error| Refusal::invalid(format!("`{truncated}` is not a valid trust domain: {error}"));
    TrustDomain::parse(text).map_err(invalid)
}

/// Converts a quarantine or revocation to wire form.
#[must_use]
pub(crate) fn revocation(
    state: &State,
    namespace: &NamespaceName,
    subject: &ca::RevocationTarget,
    row: &rows::SvidRevocation,
) -> wire::Revocation {
    let (spiffe_id, serial) = revocation_target(subject);
    wire::Revocation {
        spiffe_id,
        serial,
        quarantined: row.max_sequence.is_none(),
        create_time: timestamp(row.since),
        expire_time: row.expires.and_then(|expires| timestamp(expires.time(state.now()))),
        principal: row.actor.to_string(),
        reason: row.reason.clone(),
        sequence: row.max_sequence.unwrap_or_default(),
        parent: format!("namespaces/{namespace}"),
        revoked_token_count: 0,
    }
}

/// Returns the fields `spiffe_id` and `serial` of a revocation, of which one is empty.
pub(crate) fn revocation_target(target: &ca::RevocationTarget) -> (String, String) {
    match target {
        ca::RevocationTarget::Workloads(ids) => (ids.to_string(), String::new()),
        ca::RevocationTarget::Serial(serial) => (String::new(), serial.to_hex()),
    }
}

/// Returns the `current` entry with the fields in the request's update mask replaced.
///
/// # Errors
/// Fails if the mask is empty or names an unsupported field, or if [`parse_entry_body`] fails.
pub(crate) fn apply_entry_update(
    request: &wire::UpdateEntryRequest,
    current: wire::Entry,
) -> Result<EntryBody, Refusal> {
    let mask = request.update_mask.as_ref().map(|mask| mask.paths.as_slice()).unwrap_or_default();
    if mask.is_empty() {
        return Err(Refusal::invalid(format!("`update_mask` is missing: list one or more of {UPDATABLE_FIELDS}")));
    }
    let requested = request.entry.clone().unwrap_or_default();
    let mut updated = current;
    for path in mask {
        match path.as_str() {
            "path" => updated.path.clone_from(&requested.path),
            "parent_agent" => updated.parent_agent.clone_from(&requested.parent_agent),
            "selectors" => updated.selectors.clone_from(&requested.selectors),
            "svid_ttl" => updated.svid_ttl = requested.svid_ttl,
            "jwt_svid_ttl" => updated.jwt_svid_ttl = requested.jwt_svid_ttl,
            "dns_names" => updated.dns_names.clone_from(&requested.dns_names),
            "hint" => updated.hint.clone_from(&requested.hint),
            "expire_time" => updated.expire_time = requested.expire_time,
            "labels" => updated.labels.clone_from(&requested.labels),
            "federates_with" => updated.federates_with.clone_from(&requested.federates_with),
            "mesh" => updated.mesh = requested.mesh,
            other => {
                return Err(Refusal::invalid(format!(
                    "`update_mask` cannot include `{other}`: the supported fields are {UPDATABLE_FIELDS}"
                )));
            }
        }
    }
    parse_entry_body(&updated)
}

const UPDATABLE_FIELDS: &str = "`path`, `parent_agent`, `selectors`, `svid_ttl`, `jwt_svid_ttl`, `dns_names`, \
                                `hint`, `expire_time`, `labels`, `federates_with` and `mesh`";

/// Converts an agent to wire form.
#[must_use]
pub(crate) fn agent(state: &State, name: &AgentName, row: &rows::Agent) -> wire::Agent {
    wire::Agent {
        name: format!("agents/{name}"),
        spki_sha256: row.spki.to_hex(),
        enroll_time: timestamp(row.enrolled.time(state.now())),
        expire_time: timestamp(row.expires.time(state.now())),
        revoked: row.revoked.is_some(),
        banned: row.banned,
        expired: row.expires.has_passed(state.now()),
        acknowledged_sequence: row.acknowledged,
        acknowledge_time: timestamp(row.last_seen.time(state.now())),
        attestor: row
            .admission
            .as_ref()
            .map(|admission| format!("attestors/{}", admission.attestor))
            .unwrap_or_default(),
        variables: row.admission.as_ref().map(|admission| admission.values.clone()).unwrap_or_default(),
        etag: etag(state, row.revision),
        posture: state.posture(name).map(|report| posture(report.posture.clone())),
        posture_time: state.posture(name).and_then(|report| timestamp(report.reported_at)),
    }
}

fn posture(Posture { os, os_version, kernel_version, disk_encrypted, secure_boot }: Posture) -> wire::Posture {
    wire::Posture { os, os_version, kernel_version, disk_encrypted, secure_boot }
}

/// Converts a voter's authority to wire form, including what blocks its activation.
#[must_use]
pub(crate) fn authority(state: &State, authority: &Authority, now: Moment) -> wire::Authority {
    let blocked_reason = match authority.state {
        stored if stored != authority.state_at(now.wall) => {
            format!("can sign only from {} to {}", authority.not_before(), authority.signing_deadline())
        }
        AuthorityState::Published => {
            let refusal = state.check_activation(authority, now).err();
            refusal.map(|refusal| strip_authority_prefix(&refusal.message, authority)).unwrap_or_default()
        }
        _ => String::new(),
    };
    let awaited = state.awaited_agents(authority, now);
    let since = authority.deactivated.or(authority.activated).or(authority.published);
    wire::Authority {
        node: format!("nodes/{}", authority.node.0),
        id: authority.key.to_hex(),
        state: authority_state(authority.state_at(now.wall)).into(),
        generate_time: timestamp(authority.generated),
        state_change_time: timestamp(since.map_or(authority.generated, |at| at.time(now))),
        expire_time: timestamp(authority.not_after),
        name: format!("authorities/{}", authority.key),
        blocked_reason,
        pending_agent_count: awaited.len() as u64,
        pending_agents: awaited.into_iter().take(MAX_AWAITED_AGENTS).map(|agent| format!("agents/{agent}")).collect(),
        issuer: state
            .authority_issuer(&authority.key)
            .map(|name| format!("certificateIssuers/{name}"))
            .unwrap_or_default(),
    }
}

/// Removes the leading authority name from a message.
fn strip_authority_prefix(message: &str, authority: &Authority) -> String {
    let name = format!("authority `{}` ", authority.key);
    message.strip_prefix(&name).unwrap_or(message).to_owned()
}

const fn authority_state(state: AuthorityState) -> wire::AuthorityState {
    match state {
        AuthorityState::Generated => wire::AuthorityState::Generated,
        AuthorityState::Published => wire::AuthorityState::Published,
        AuthorityState::Active => wire::AuthorityState::Active,
        AuthorityState::Draining => wire::AuthorityState::Draining,
        AuthorityState::Retired => wire::AuthorityState::Retired,
        AuthorityState::Tainted => wire::AuthorityState::Tainted,
    }
}
