//! Converts keys and key versions to and from protobuf messages.

use kernel::common::clock;
use kernel::common::etag::etag;
use kernel::wire::budget::{budget, parse_budget};
use kernel::wire::time::{duration, parse_duration, timestamp};
use kms::kmip::attribute::INITIAL_DATE;
use kms::masking::{MaskingSettings, Template};
use kms::vault::{Derivation, VaultSettings};
use kms::{
    Algorithm, CheckValue, Key, KeyChange, KeyFormat, KeySettings, KeyVersion, LimitsChange, Origin, Purpose,
    RotationCause, UsageLimits, UsagePolicy, VersionState,
};
use proto::kms::v1 as wire;
use state::rows::NamespaceLifecycle;
use state::{State, rows};
use types::{AliasName, KeyId, KeyName, Labels, Millis, NamespaceName, Refusal};

use crate::limits;

/// Formats the resource name `namespaces/{ns}/keys/{key}`.
#[must_use]
pub(crate) fn key_name(ns: &NamespaceName, name: &KeyName) -> String {
    format!("namespaces/{ns}/keys/{name}")
}

/// Converts an alias to wire form.
#[must_use]
pub(crate) fn alias(state: &State, ns: &NamespaceName, name: &AliasName, row: &rows::Alias) -> wire::Alias {
    wire::Alias {
        name: format!("namespaces/{ns}/aliases/{name}"),
        key: key_name(ns, &row.key),
        create_time: timestamp(row.created),
        update_time: timestamp(row.updated.unwrap_or(row.created)),
        etag: etag(state, row.revision),
    }
}

/// Converts a key to wire form.
#[must_use]
pub(crate) fn key(state: &State, ns: &NamespaceName, name: &KeyName, key: &Key) -> wire::Key {
    // A key in a destroyed namespace is reported as destroyed.
    let destroyed = match state.namespace(ns).map(|row| row.lifecycle) {
        Some(NamespaceLifecycle::Destroyed { at, .. }) => Some(at),
        _ => key.destroyed,
    };
    let primary = state.key_version(&key.id, key.primary);
    let now = state.now();
    wire::Key {
        name: key_name(ns, name),
        algorithm: algorithm_to_wire(key.algorithm).into(),
        create_time: timestamp(key.created),
        rotation_period: key.rotation.as_ref().map(|rotation| duration(rotation.period)),
        next_rotation_time: key.rotation.as_ref().and_then(|rotation| timestamp(rotation.next_due.time(now))),
        primary_version: key.primary,
        protection_pending: state.check_protected(state::MaterialId::KeyVersion(key.id, key.primary)).is_err(),
        enabled: key.enabled && destroyed.is_none(),
        etag: etag(state, key.revision),
        key_id: key.id.to_hex(),
        destroy_time: destroyed.and_then(|at| timestamp(at.wall)),
        receipts: Vec::new(),
        purpose: purpose(key.algorithm.purpose()).into(),
        labels: key.labels.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
        deletion_protection: key.deletion_protection,
        waiting_period: Some(duration(key.waiting_period)),
        scheduled_destroy_time: key.scheduled_destruction.and_then(|scheduled| timestamp(scheduled.due.time(now))),
        min_version: key.min_version,
        destroy_scheduled_versions: Vec::new(),
        rotation_jitter: key
            .rotation
            .map(|rotation| duration(rotation.jitter))
            .filter(|jitter| *jitter != duration(Millis::ZERO)),
        rotate_after: limits_to_wire(key.usage.rotate_after),
        usage_limit: limits_to_wire(key.usage.usage_limit),
        usage: usage_to_wire(state, key, key.primary),
        rotation_forecast: forecast(state, ns, key),
        exportable: key.exportable,
        masking: key.masking.as_ref().map(masking_to_wire),
        vault_name: state.vault_path(key).unwrap_or_default().to_owned(),
        derivation: match key.derivation() {
            Derivation::None => wire::Derivation::Unspecified.into(),
            Derivation::Derived => wire::Derivation::Derived.into(),
            Derivation::Convergent => wire::Derivation::Convergent.into(),
        },
        min_encryption_version: key.min_encryption_version(),
        rotation_paused: key.is_rotation_paused(),
        aws_arn: state.namespace(ns).and_then(|row| kms::aws::key_arn(row.id, key)).unwrap_or_default(),
        aws_key_policy: key.aws_key_policy.clone(),
        kmip: kmip_object(state, key),
        description: key.description.clone(),
        budget: key.budget.map(budget),
        shared_budget: key.shared_budget.map(budget),
        check_value: primary.map(check_value).unwrap_or_default(),
        primary_state: primary
            .map_or(wire::VersionState::Destroyed, |row| effective_version_state(state, ns, row))
            .into(),
    }
}

/// Converts a key's KMIP object to wire form, without its attributes.
pub(crate) fn kmip_object(state: &State, key: &Key) -> Option<wire::KmipObject> {
    let object = key.kmip.as_ref()?;
    let wrapped = state.key_version(&key.id, key.primary).map_or(&[][..], |row| &row.wrapped);
    let bytes = kms::wrapping::split_key_set(wrapped).1.len().saturating_sub(crypto::wrap::OVERHEAD_BYTES);
    // An imported date can be any number.
    let initial_seconds = object.date(INITIAL_DATE).and_then(|seconds| u64::try_from(seconds).ok());
    Some(wire::KmipObject {
        owner: object.owner.to_string(),
        identifier: object.identifier.clone(),
        names: object.names().collect(),
        state: object.state(clock::now(state).wall).to_string(),
        length_bits: u32::try_from(bytes * 8).unwrap_or(u32::MAX),
        attributes: Vec::new(),
        initial_time: initial_seconds.and_then(|seconds| timestamp(types::Time(seconds.saturating_mul(1_000)))),
    })
}

/// Returns the key's next automatic rotation, if it can be predicted.
fn forecast(state: &State, ns: &NamespaceName, key: &Key) -> Option<wire::RotationForecast> {
    let forecast = state.rotation_forecast(ns, key)?;
    Some(wire::RotationForecast {
        time: forecast.time.and_then(timestamp),
        cause: cause(forecast.cause).into(),
        estimated: forecast.estimated,
        blocked_reason: forecast.blocked_by.unwrap_or_default(),
    })
}

fn masking_to_wire(settings: &MaskingSettings) -> wire::MaskingSettings {
    let (template, alphabet, separators) = match &settings.template {
        None => (wire::MaskingTemplate::Unspecified, "", ""),
        Some(Template::CardNumber) => (wire::MaskingTemplate::CardNumber, "", ""),
        Some(Template::UsSsn) => (wire::MaskingTemplate::UsSsn, "", ""),
        Some(Template::NationalId) => (wire::MaskingTemplate::NationalId, "", ""),
        Some(Template::PhoneNumber) => (wire::MaskingTemplate::PhoneNumber, "", ""),
        Some(Template::Custom { alphabet, separators }) => {
            (wire::MaskingTemplate::Custom, alphabet.as_str(), separators.as_str())
        }
    };
    wire::MaskingSettings {
        template: template.into(),
        alphabet: alphabet.to_owned(),
        separators: separators.to_owned(),
        reveal_first: settings.reveal_first,
        reveal_last: Some(settings.reveal_last),
    }
}

fn limits_to_wire(limits: UsageLimits) -> Option<wire::UsageLimits> {
    let wire = wire::UsageLimits { uses: limits.uses.unwrap_or_default(), bytes: limits.bytes.unwrap_or_default() };
    (!limits.is_unlimited()).then_some(wire)
}

fn usage_to_wire(state: &State, key: &Key, version: u32) -> Option<wire::Usage> {
    let used = state.usage(&key.id, version).filter(|_| key.usage.is_counted())?;
    Some(wire::Usage { uses: used.granted.uses, bytes: used.granted.bytes, start_time: timestamp(used.since.wall) })
}

const fn cause(cause: RotationCause) -> wire::RotationCause {
    match cause {
        RotationCause::Created => wire::RotationCause::Created,
        RotationCause::Operator => wire::RotationCause::Operator,
        RotationCause::Schedule => wire::RotationCause::Schedule,
        RotationCause::Count => wire::RotationCause::Count,
        RotationCause::Compromise => wire::RotationCause::Compromise,
    }
}

/// Converts a key version to wire form.
#[must_use]
pub(crate) fn version(
    state: &State,
    ns: &NamespaceName,
    name: &KeyName,
    number: u32,
    version: &KeyVersion,
) -> wire::KeyVersion {
    let now = state.now();
    wire::KeyVersion {
        name: version_name(ns, name, number),
        version: number,
        state: effective_version_state(state, ns, version).into(),
        create_time: timestamp(version.created.wall),
        cause: cause(version.cause).into(),
        activate_time: version.activated.and_then(|at| timestamp(at.wall)),
        scheduled_destroy_time: version
            .scheduled_destruction()
            .and_then(|scheduled| timestamp(scheduled.due.time(now))),
        usage: state.key(ns, name).and_then(|key| usage_to_wire(state, key, number)),
        activity: state.key(ns, name).map(|key| activity(state, &key.id, number, version)),
        origin: match version.origin {
            Origin::Generated => wire::Origin::Generated.into(),
            Origin::Imported { .. } | Origin::Registered => wire::Origin::Imported.into(),
        },
        check_value: check_value(version),
        wrapping_key: wrapping_key(state, version.origin),
    }
}

fn activity(state: &State, key: &KeyId, number: u32, version: &KeyVersion) -> wire::VersionActivity {
    let counted = state.activity(key, number).copied().unwrap_or_default();
    let idle = state.idle_period(key, number, version);
    wire::VersionActivity {
        protect_count: counted.protect_count,
        process_count: counted.process_count,
        rewrap_count: counted.rewrap_count,
        refused_count: counted.refusal_count,
        last_protect_time: counted.last_protect_time.and_then(|at| timestamp(at.time(state.now()))),
        last_process_time: counted.last_needed_time.and_then(|at| timestamp(at.time(state.now()))),
        idle_start_time: timestamp(idle.since),
        idle_end_time: timestamp(idle.through.max(idle.since)),
    }
}

/// Returns a version's key check value in hex, or an empty string if it has none.
pub(crate) fn check_value(version: &KeyVersion) -> String {
    version.check_value().map(CheckValue::to_hex).unwrap_or_default()
}

fn wrapping_key(state: &State, origin: Origin) -> String {
    let Origin::Imported { wrapping_key, wrapping_version } = origin else { return String::new() };
    let key = state.key_by_id(&wrapping_key);
    // Fall back to the ID, because a destroyed key's name is eventually deleted.
    let name_from_id = || format!("{}/versions/{wrapping_version}", wrapping_key.to_hex());
    key.map_or_else(name_from_id, |(ns, name, _)| version_name(ns, name, wrapping_version))
}

/// Formats the resource name `namespaces/{ns}/keys/{key}/versions/{n}`.
#[must_use]
pub(crate) fn version_name(ns: &NamespaceName, name: &KeyName, number: u32) -> String {
    format!("{}/versions/{number}", key_name(ns, name))
}

/// Returns a version's state. A version in a destroyed namespace is reported as destroyed.
pub(crate) fn effective_version_state(state: &State, ns: &NamespaceName, version: &KeyVersion) -> wire::VersionState {
    if state.check_not_destroyed(ns).is_err() {
        return wire::VersionState::Destroyed;
    }
    match version.state {
        VersionState::Enabled => wire::VersionState::Enabled,
        VersionState::Disabled => wire::VersionState::Disabled,
        VersionState::Destroyed => wire::VersionState::Destroyed,
        VersionState::PreActive => wire::VersionState::PreActive,
        VersionState::DestroyScheduled(_) => wire::VersionState::DestroyScheduled,
    }
}

const fn purpose(purpose: Purpose) -> wire::Purpose {
    match purpose {
        Purpose::EncryptDecrypt => wire::Purpose::EncryptDecrypt,
        Purpose::Mac => wire::Purpose::Mac,
        Purpose::SignVerify => wire::Purpose::SignVerify,
        Purpose::AsymmetricDecrypt => wire::Purpose::AsymmetricDecrypt,
        Purpose::Import => wire::Purpose::Import,
        Purpose::FormatPreservingEncryption => wire::Purpose::FormatPreservingEncryption,
        Purpose::DeterministicEncryption => wire::Purpose::DeterministicEncryption,
        Purpose::Tokenization => wire::Purpose::Tokenization,
        Purpose::Kmip => wire::Purpose::Kmip,
    }
}

/// Converts an algorithm to wire form. Wire values are offset by one, because 0 means unspecified.
#[must_use]
pub(crate) fn algorithm_to_wire(algorithm: Algorithm) -> wire::Algorithm {
    let number = i32::from(algorithm.number()).saturating_add(1);
    wire::Algorithm::try_from(number).unwrap_or(wire::Algorithm::Unspecified)
}

/// Parses an algorithm. The default is AES-256-GCM.
///
/// # Errors
/// Returns `InvalidArgument` if this build does not support the algorithm.
pub(crate) fn parse_algorithm(wire: i32) -> Result<Algorithm, Refusal> {
    if wire == 0 {
        return Ok(Algorithm::Aes256Gcm);
    }
    let known =
        Algorithm::ALL.iter().copied().find(|algorithm| i32::from(algorithm.number()).saturating_add(1) == wire);
    known.ok_or_else(|| Refusal::invalid(format!("unknown algorithm {wire}")))
}

/// Parses the format of a wrapped key. The default depends on `algorithm`.
///
/// # Errors
/// Returns `InvalidArgument` if this build does not support the format.
pub(crate) fn parse_format(wire: i32, algorithm: Algorithm) -> Result<KeyFormat, Refusal> {
    match wire::KeyFormat::try_from(wire) {
        Ok(wire::KeyFormat::Unspecified) => Ok(KeyFormat::default_for(algorithm)),
        Ok(wire::KeyFormat::Raw) => Ok(KeyFormat::Raw),
        Ok(wire::KeyFormat::Pkcs8) => Ok(KeyFormat::Pkcs8),
        Ok(wire::KeyFormat::Jwk) => Ok(KeyFormat::Jwk),
        Ok(wire::KeyFormat::VaultVersions) | Err(_) => Err(Refusal::invalid(format!("unknown key format {wire}"))),
    }
}

/// Converts a key format to wire form.
pub(crate) const fn format_to_wire(format: KeyFormat) -> wire::KeyFormat {
    match format {
        KeyFormat::Raw => wire::KeyFormat::Raw,
        KeyFormat::Pkcs8 => wire::KeyFormat::Pkcs8,
        KeyFormat::Jwk => wire::KeyFormat::Jwk,
    }
}

/// Parses a duration that may be unset. `kms` checks its limits later.
fn optional_duration(field: &str, wire: Option<prost_types::Duration>) -> Result<Option<Millis>, Refusal> {
    wire.map(|length| parse_duration(field, &length)).transpose()
}

/// Parses usage limits. Zero means unlimited.
fn parse_usage_limits(wire: Option<&wire::UsageLimits>) -> UsageLimits {
    let wire::UsageLimits { uses, bytes } = wire.copied().unwrap_or_default();
    let limit = |limit: u64| (limit != 0).then_some(limit);
    UsageLimits { uses: limit(uses), bytes: limit(bytes) }
}

/// Parses masking settings. `kms` checks them against the algorithm later.
fn parse_masking(settings: &wire::MaskingSettings) -> Result<MaskingSettings, Refusal> {
    let wire::MaskingSettings { template, alphabet, separators, reveal_first, reveal_last } = settings.clone();
    let template = match wire::MaskingTemplate::try_from(template) {
        Ok(wire::MaskingTemplate::Custom) => Some(Template::Custom { alphabet, separators }),
        Ok(_) if !alphabet.is_empty() || !separators.is_empty() => {
            let message = "only the custom template takes an alphabet and separators: omit them, or use that template";
            return Err(Refusal::invalid(message));
        }
        Ok(wire::MaskingTemplate::Unspecified) => None,
        Ok(wire::MaskingTemplate::CardNumber) => Some(Template::CardNumber),
        Ok(wire::MaskingTemplate::UsSsn) => Some(Template::UsSsn),
        Ok(wire::MaskingTemplate::NationalId) => Some(Template::NationalId),
        Ok(wire::MaskingTemplate::PhoneNumber) => Some(Template::PhoneNumber),
        Err(_) => return Err(Refusal::invalid(format!("unknown masking template {template}"))),
    };
    let reveal_last = reveal_last.unwrap_or(MaskingSettings::default().reveal_last);
    Ok(MaskingSettings { template, reveal_first, reveal_last })
}

/// Parses the settings of a new key, except for its Vault name, which depends on the state.
///
/// # Errors
/// Fails if a field is malformed or out of range.
pub fn parse_key_settings(request: &wire::CreateKeyRequest) -> Result<KeySettings, Refusal> {
    let derivation = match wire::Derivation::try_from(request.derivation) {
        Ok(wire::Derivation::Unspecified) => Derivation::None,
        Ok(wire::Derivation::Derived) => Derivation::Derived,
        Ok(wire::Derivation::Convergent) => Derivation::Convergent,
        Err(_) => {
            return Err(Refusal::invalid(format!("unknown derivation {}", request.derivation)));
        }
    };
    Ok(KeySettings {
        vault: VaultSettings { derivation, rotation_paused: request.rotation_paused, ..VaultSettings::default() }
            .into_stored(),
        rotation_period: optional_duration("rotation_period", request.rotation_period)?,
        labels: Labels::new(&request.labels)?,
        deletion_protection: request.deletion_protection,
        waiting_period: optional_duration("waiting_period", request.waiting_period)?,
        rotation_jitter: optional_duration("rotation_jitter", request.rotation_jitter)?.unwrap_or_default(),
        usage: UsagePolicy {
            rotate_after: parse_usage_limits(request.rotate_after.as_ref()),
            usage_limit: parse_usage_limits(request.usage_limit.as_ref()),
        },
        exportable: request.exportable,
        masking: request.masking.as_ref().map(parse_masking).transpose()?,
        description: request.description.clone(),
        aws_key_policy: request.aws_key_policy.clone(),
        kmip: None,
        budget: parse_budget(&request.budget.unwrap_or_default())?,
        shared_budget: parse_budget(&request.shared_budget.unwrap_or_default())?,
    })
}

/// Parses a key update according to its update mask. A new Vault name depends on the state, and is left empty.
///
/// # Errors
/// Fails if the mask is empty or names an unsupported field, or if a field is malformed or out of range.
pub fn change(request: &wire::UpdateKeyRequest) -> Result<KeyChange, Refusal> {
    let mask = request.update_mask.as_ref().map(|mask| mask.paths.as_slice()).unwrap_or_default();
    let mut change = KeyChange { force: request.force, ..KeyChange::default() };
    let rotate_after = parse_usage_limits(request.rotate_after.as_ref());
    let usage_limit = parse_usage_limits(request.usage_limit.as_ref());
    for path in mask {
        match path.as_str() {
            "rotation_jitter" => {
                change.rotation_jitter =
                    Some(optional_duration("rotation_jitter", request.rotation_jitter)?.unwrap_or_default());
            }
            "rotation_period" => {
                change.rotation_period = Some(optional_duration("rotation_period", request.rotation_period)?)
            }
            path @ ("rotate_after" | "rotate_after.uses" | "rotate_after.bytes") => {
                apply_limits_path(&mut change.usage.rotate_after, path, rotate_after);
            }
            path @ ("usage_limit" | "usage_limit.uses" | "usage_limit.bytes") => {
                apply_limits_path(&mut change.usage.usage_limit, path, usage_limit);
            }
            "labels" => change.labels = Some(Labels::new(&request.labels)?),
            "waiting_period" => {
                let period = optional_duration("waiting_period", request.waiting_period)?;
                change.waiting_period = Some(period.unwrap_or(limits::WAITING_PERIOD_DEFAULT));
            }
            "min_version" => change.min_version = Some(request.min_version),
            "vault_name" => change.vault_name = Some(None),
            "min_encryption_version" => change.min_encryption_version = Some(request.min_encryption_version),
            "rotation_paused" => change.rotation_paused = Some(request.rotation_paused),
            "description" => change.description = Some(request.description.clone()),
            "aws_key_policy" => change.aws_key_policy = Some(request.aws_key_policy.clone()),
            "shared_budget" => change.shared_budget = Some(parse_budget(&request.shared_budget.unwrap_or_default())?),
            "budget" => change.budget = Some(parse_budget(&request.budget.unwrap_or_default())?),
            "deletion_protection" => change.deletion_protection = Some(request.deletion_protection),
            other => {
                let text =
                    format!("`update_mask` cannot include `{other}`: the supported fields are {UPDATABLE_FIELDS}");
                return Err(Refusal::invalid(text));
            }
        }
    }
    if mask.is_empty() {
        let text = format!("`update_mask` is missing: list one or more of {UPDATABLE_FIELDS}");
        return Err(Refusal::invalid(text));
    }
    Ok(change)
}

const UPDATABLE_FIELDS: &str = "`rotation_period`, `rotation_jitter`, `rotate_after[.uses|.bytes]`, `usage_limit[.uses|.bytes]`, `labels`, `deletion_protection`, `waiting_period`, `min_version`, `vault_name`, `min_encryption_version`, `rotation_paused`, `description`, `aws_key_policy`, `budget` and `shared_budget`";

/// Sets the limit that `path` names, or both limits if it names the parent field.
fn apply_limits_path(change: &mut LimitsChange, path: &str, limits: UsageLimits) {
    if !path.ends_with(".bytes") {
        change.uses = Some(limits.uses);
    }
    if !path.ends_with(".uses") {
        change.bytes = Some(limits.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_update_changes_only_masked_fields() {
        let limits = |uses, bytes| Some(wire::UsageLimits { uses, bytes });
        let parse_with_mask = |path: &str| {
            change(&wire::UpdateKeyRequest {
                update_mask: Some(prost_types::FieldMask { paths: vec![path.to_owned()] }),
                rotation_jitter: Some(prost_types::Duration { seconds: 60, nanos: 0 }),
                rotate_after: limits(5_000, 0),
                usage_limit: limits(0, 7),
                ..wire::UpdateKeyRequest::default()
            })
            .map_err(|refusal| refusal.reason)
        };
        let to_pair = |change: LimitsChange| (change.uses, change.bytes);
        let usage = |path: &str| {
            parse_with_mask(path).map(|change| (to_pair(change.usage.rotate_after), to_pair(change.usage.usage_limit)))
        };
        let none = (None, None);
        assert_eq!(usage("rotate_after"), Ok(((Some(Some(5_000)), Some(None)), none)));
        assert_eq!(usage("rotate_after.uses"), Ok(((Some(Some(5_000)), None), none)));
        assert_eq!(usage("rotate_after.bytes"), Ok(((None, Some(None)), none)));
        assert_eq!(usage("usage_limit"), Ok((none, (Some(None), Some(Some(7))))));
        assert_eq!(usage("usage_limit.uses"), Ok((none, (Some(None), None))));
        assert_eq!(usage("usage_limit.bytes"), Ok((none, (None, Some(Some(7))))));
        let jitter = KeyChange { rotation_jitter: Some(Millis::from_secs(60)), ..KeyChange::default() };
        assert_eq!(parse_with_mask("rotation_jitter"), Ok(jitter));
        for wrong in ["usage_limit.years", "usage", ""] {
            assert_eq!(parse_with_mask(wrong), Err(types::Reason::InvalidArgument), "{wrong}");
        }
    }

    #[test]
    fn masking_settings_round_trip() {
        let request = |template: i32, alphabet: &str| wire::MaskingSettings {
            template,
            alphabet: alphabet.to_owned(),
            reveal_first: 2,
            ..wire::MaskingSettings::default()
        };
        for request in
            [request(0, ""), request(1, ""), request(2, ""), request(3, ""), request(4, ""), request(5, "ab")]
        {
            let settings = parse_masking(&request).expect("valid settings");
            assert_eq!(masking_to_wire(&settings), wire::MaskingSettings { reveal_last: Some(4), ..request });
        }
        assert!(parse_masking(&request(1, "ab")).is_err() && parse_masking(&request(6, "")).is_err());
    }

    #[test]
    fn algorithm_names_match_wire_enum() {
        for algorithm in Algorithm::ALL {
            let wire = algorithm_to_wire(*algorithm);
            assert_eq!(wire.as_str_name(), format!("ALGORITHM_{algorithm}"));
            assert_eq!(parse_algorithm(wire.into()), Ok(*algorithm));
            let name = purpose(algorithm.purpose()).as_str_name();
            assert_eq!(name, format!("PURPOSE_{}", algorithm.purpose()));
        }
        assert_eq!(parse_algorithm(0), Ok(Algorithm::Aes256Gcm));
        assert!(parse_algorithm(Algorithm::ALL.len() as i32 + 1).is_err() && parse_algorithm(-1).is_err());
    }

    /// Nodes identify a retry and an approved change by the hash of these bytes.
    #[test]
    fn encoded_request_does_not_depend_on_label_order() {
        let encode = |names: &mut dyn Iterator<Item = char>| {
            let labels = names.map(|name| (name.to_string(), String::new())).collect();
            let request = proto::kms::v1::CreateKeyRequest { labels, ..Default::default() };
            kernel::pipeline::mutation::encode_for_approval::<crate::KmsFeature, _>(request)
        };
        assert_eq!(encode(&mut ('a'..='z')), encode(&mut ('a'..='z').rev()));
    }
}
