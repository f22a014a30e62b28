//! Validation and limit checks shared by several handlers.

use kms::{Algorithm, RotationCause, WrappedMaterial};
use types::{EarlierDeadline, Millis, Moment, NamespaceName, Principal, Reason, Refusal, SpkiHash, Time};

use crate::limits::{
    DESTROYED_KEY_RETENTION, ENROLLMENT_TTL_MAX, ENTRIES_QUOTA_DEFAULT, FETCH_ERROR_BYTES_MAX, KEYS_QUOTA_DEFAULT,
    SHARE_TO_FREE_RATIO, VERSIONS_QUOTA_DEFAULT,
};
use crate::store::State;

/// Tolerance added to the maximum TTL when a deadline is validated. Wall time can lag the clock that computed the
/// deadline by one node report interval, and clocks are slightly skewed.
pub(crate) const CLOCK_SLACK: Millis = Millis::from_secs(300);

/// Maximum length of `host:port`: a DNS name, a colon and five digits.
const ADDRESS_BYTES_MAX: usize = crate::limits::DNS_NAME_BYTES_MAX + 6;

/// Maximum size of a wrapped secret. A wrapped P-256 key in PKCS#8 is under 300 bytes.
const WRAPPED_BYTES_MAX: usize = 1_024;

/// Maximum size of a key version's wrapped material, which must fit in locked memory.
const MATERIAL_BYTES_MAX: usize =
    crypto::LockedBytes::BYTES_MAX + crypto::wrap::OVERHEAD_BYTES + kms::wrapping::KEY_SET_PREFIX_BYTES;

/// Checks that `expires` is in the future, and at most `max_ttl` (plus slack) from now. Returns the deadline to store.
pub(crate) fn deadline(what: &str, expires: Time, now: Moment, max_ttl: Millis) -> Result<EarlierDeadline, Refusal> {
    if expires <= now.wall {
        let message = format!("{what} cannot expire at {expires}, which is in the past: choose a later time");
        return Err(Refusal::new(Reason::InvalidArgument, message));
    }
    if expires > now.wall.after(max_ttl).after(CLOCK_SLACK) {
        return Err(Refusal::new(
            Reason::LimitExceeded,
            format!("{what} can last at most {max_ttl}: choose an earlier time"),
        ));
    }
    Ok(now.until(expires))
}

/// Checks the expiry of an operator's or agent's enrollment.
pub(crate) fn enrollment_expiry(expires: Time, now: Moment) -> Result<EarlierDeadline, Refusal> {
    deadline("an enrollment", expires, now, ENROLLMENT_TTL_MAX)
}

/// Checks that a public key was never revoked or replaced, and is not enrolled for another principal.
pub(crate) fn spki_available(state: &State, spki: &SpkiHash, holder: &Principal) -> Result<(), Refusal> {
    if state.revoked_spki_table().contains(spki) {
        let message = format!("key `{spki}` was revoked or replaced and cannot be enrolled again: generate a new key");
        return Err(Refusal::new(Reason::PreconditionFailed, message));
    }
    match state.indexes().spkis.get(spki) {
        Some(other) if other != holder => {
            Err(Refusal::new(Reason::AlreadyExists, format!("key `{spki}` is already enrolled: generate a new key")))
        }
        _ => Ok(()),
    }
}

/// Checks that `text` is a valid `host:port` to advertise to other nodes.
pub(crate) fn address(what: &str, text: &str) -> Result<(), Refusal> {
    let is_valid = text.len() <= ADDRESS_BYTES_MAX
        && text.rsplit_once(':').is_some_and(|(host, port)| {
            !host.is_empty()
                && host
                    .bytes()
                    .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_' | b':' | b'[' | b']'))
                && port.parse::<u16>().is_ok_and(|port| port != 0)
        });
    if is_valid {
        return Ok(());
    }
    let truncated: String = text.chars().take(80).collect();
    Err(Refusal::new(Reason::InvalidArgument, format!("`{truncated}` is not a valid {what} address: use host:port")))
}

/// Checks the size of a version's wrapped secret, and that a public key is present exactly if the algorithm has one.
pub(crate) fn material(algorithm: Algorithm, material: &WrappedMaterial) -> Result<(), Refusal> {
    // The origin and check value are informational and not validated.
    let WrappedMaterial { wrapped, public, origin: _, check_value: _ } = material;
    let public_bytes_max = kms::public_key::max_bytes(algorithm);
    match wrapped.len() {
        0 => Err(Refusal::new(Reason::InvalidArgument, "the wrapped key is empty")),
        1..=MATERIAL_BYTES_MAX if algorithm.key_type().is_some() == public.is_empty() => Err(Refusal::new(
            Reason::InvalidArgument,
            format!("the public key is missing or not expected for {algorithm}"),
        )),
        1..=MATERIAL_BYTES_MAX if public.len() <= public_bytes_max => Ok(()),
        _ => Err(Refusal::new(
            Reason::LimitExceeded,
            format!(
                "wrapped material can be at most {MATERIAL_BYTES_MAX} bytes, and a public key at most {public_bytes_max} bytes"
            ),
        )),
    }
}

/// Checks the size of a wrapped key. Its contents cannot be verified without the root key.
pub(crate) fn wrapped(bytes: &[u8]) -> Result<(), Refusal> {
    wrapped_within(bytes, WRAPPED_BYTES_MAX)
}

/// Like [`wrapped`], for a key that may be as large as an RSA private key.
pub(crate) fn wrapped_material(bytes: &[u8]) -> Result<(), Refusal> {
    wrapped_within(bytes, MATERIAL_BYTES_MAX)
}

fn wrapped_within(bytes: &[u8], max: usize) -> Result<(), Refusal> {
    match bytes.len() {
        0 => Err(Refusal::new(Reason::InvalidArgument, "the wrapped key is empty")),
        size if size <= max => Ok(()),
        _ => Err(Refusal::new(Reason::LimitExceeded, format!("a wrapped key can be at most {max} bytes"))),
    }
}

/// Checks the length of the description of a failed fetch.
pub(crate) fn fetch_error(error: Option<&str>) -> Result<Option<String>, Refusal> {
    if error.is_some_and(|error| error.len() > FETCH_ERROR_BYTES_MAX) {
        let message = format!("a fetch error can be at most {FETCH_ERROR_BYTES_MAX} bytes");
        return Err(Refusal::new(Reason::LimitExceeded, message));
    }
    Ok(error.map(str::to_owned))
}

/// Checks that one more item fits under a cluster-wide limit.
pub(crate) fn capacity(what: &str, count: usize, max: usize) -> Result<(), Refusal> {
    if count < max {
        return Ok(());
    }
    Err(Refusal::new(
        Reason::LimitExceeded,
        format!("the cluster has reached its limit of {max} {what}: remove some first"),
    ))
}

/// Like [`capacity`], for a limit that an admin can change.
pub(crate) fn cluster_limit(what: &str, count: usize, max: u32) -> Result<(), Refusal> {
    capacity(what, count, max as usize).map_err(|refusal| {
        let message = format!("{}, or ask an admin to raise it with `chancery cluster limits set`", refusal.message);
        Refusal::new(refusal.reason, message)
    })
}

/// Checks that a tenant that has `used` of a cluster-wide limit, of which `free` is left, leaves enough to the others.
pub(crate) fn fair_share(what: &str, used: usize, free: usize) -> Result<(), Refusal> {
    if (used as u64) < (free as u64).saturating_mul(SHARE_TO_FREE_RATIO) {
        return Ok(());
    }
    let message =
        format!("the cluster is near its limit on {what}, and keeps the rest for tenants that have fewer: remove some");
    Err(Refusal::new(Reason::LimitExceeded, message))
}

/// Checks that one more key fits. `max` limits keys that are not destroyed, and `max_with_tombstones` limits all key
/// rows.
pub(crate) fn key_capacity(state: &State, max: usize, max_with_tombstones: usize) -> Result<(), Refusal> {
    let rows = state.key_table().len();
    // Live keys never outnumber rows, so count them only near the limit.
    if rows < max {
        return Ok(());
    }
    let live_keys = state.live_key_count();
    let message = if live_keys >= max as u64 {
        format!(
            "the cluster has reached its limit of {live_keys} keys: destroy some unused keys, which frees capacity once their \
                 waiting periods end"
        )
    } else if rows >= max_with_tombstones {
        format!(
            "the cluster has reached its limit with {live_keys} keys and {} destroyed keys: a destroyed key is removed \
             {DESTROYED_KEY_RETENTION} after its destruction, once every node has erased it (see `chancery key describe`)",
            (rows as u64).saturating_sub(live_keys)
        )
    } else {
        return Ok(());
    };
    Err(Refusal::new(Reason::LimitExceeded, message))
}

/// Checks that one more version of an existing key fits. Automatic rotations are exempt.
pub(crate) fn version_capacity(state: &State, cause: RotationCause, max: usize) -> Result<(), Refusal> {
    let count = state.indexes().later_versions.len();
    if count < max || cause.is_automatic() {
        return Ok(());
    }
    let message = format!(
        "the cluster has reached its limit with {count} key versions (not counting first versions) and allows only automatic \
         rotations: destroy old versions; `chancery key rewrap-status` lists the unused ones"
    );
    Err(Refusal::new(Reason::LimitExceeded, message))
}

/// A resource with a per-namespace quota.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Quota {
    Keys,
    Versions,
    Entries,
}

/// Checks that the namespace's quotas on items and on memory allow one more item.
pub(crate) fn quota(state: &State, namespace: &NamespaceName, kind: Quota) -> Result<(), Refusal> {
    let Some(row) = state.namespace(namespace) else { return Ok(()) };
    let indexes = state.indexes();
    let (what, max, count) = match kind {
        Quota::Keys => {
            let max = row.settings.keys_max.unwrap_or(KEYS_QUOTA_DEFAULT);
            ("keys", max, indexes.key_count(namespace).all)
        }
        Quota::Versions => {
            ("versions", row.settings.versions_max.unwrap_or(VERSIONS_QUOTA_DEFAULT), state.version_count(namespace))
        }
        Quota::Entries => {
            let max = row.settings.entries_max.unwrap_or(ENTRIES_QUOTA_DEFAULT);
            ("entries", max, indexes.entry_counts.get(namespace).copied().unwrap_or(0))
        }
    };
    if count < u64::from(max) {
        return state.check_memory(namespace);
    }
    let message = format!(
        "namespace `{namespace}` has reached its quota of {what} ({count} of {max}): a cluster admin can raise it with \
         `chancery namespace update {namespace} --max-{what}`"
    );
    Err(Refusal::new(Reason::LimitExceeded, message))
}

#[cfg(test)]
mod tests {
    use kms::key::ChangeStamp;
    use kms::{Key, KeySettings};
    use types::{KeyId, KeyName, Revision};

    use super::*;
    use crate::model::{Namespace, NamespaceLifecycle, NamespaceSettings};

    const AT: ChangeStamp = ChangeStamp { now: Moment::start(Time(1)), revision: Revision(1) };

    /// Returns a state with the named keys, each with three versions.
    fn state_with_keys(keys: &[&str]) -> State {
        let mut state = State::new();
        let namespace = NamespaceName::default_namespace();
        let settings = NamespaceSettings::default();
        let secret = || WrappedMaterial::symmetric(vec![1; 81]);
        let floors = settings.min_periods();
        state.put_namespace(namespace.clone(), Namespace::new(KeyId([7; 16]), settings, vec![1], AT.now, AT.revision));
        for (number, name) in (1..).zip(keys) {
            let id = KeyId([number; 16]);
            let settings = KeySettings::default();
            let result = Key::create(id, Algorithm::Aes256Gcm, settings, floors, secret(), AT);
            let (mut key, first) = result.expect("key is created");
            state.put_version((id, 1), first);
            for last in 1..3 {
                let result = key.add_version(last, RotationCause::Operator, None, secret(), AT);
                let (version, row) = result.expect("version is added");
                state.put_version((id, version), row);
            }
            state.put_key(namespace.clone(), KeyName::parse(name).expect("valid name"), key);
        }
        state
    }

    fn destroy_key(state: &mut State, name: &str) {
        let namespace = NamespaceName::default_namespace();
        let name = KeyName::parse(name).expect("valid name");
        let mut key = state.key(&namespace, &name).expect("key exists").clone();
        key.destroy(AT);
        state.put_key(namespace, name, key);
    }

    #[test]
    fn destroyed_key_frees_capacity_until_tombstone_limit() {
        let mut state = state_with_keys(&["orders", "bills"]);
        assert_eq!(key_capacity(&state, 3, 3), Ok(()));
        let full = key_capacity(&state, 2, 3).expect_err("both keys are live");
        assert!(full.reason == Reason::LimitExceeded && full.message.contains("destroy some"), "{full}");
        destroy_key(&mut state, "bills");
        assert_eq!(key_capacity(&state, 2, 3), Ok(()));
        let full = key_capacity(&state, 2, 2).expect_err("one live key and one tombstone");
        assert!(full.reason == Reason::LimitExceeded && full.message.contains("removed 90d after"), "{full}");
    }

    #[test]
    fn destroyed_namespace_frees_key_capacity() {
        let mut state = state_with_keys(&["orders", "bills"]);
        assert!(key_capacity(&state, 2, 3).is_err());
        let name = NamespaceName::default_namespace();
        let row = state.namespace(&name).expect("namespace exists").clone();
        let life = NamespaceLifecycle::Destroyed { at: AT.now, revision: AT.revision };
        state.put_namespace(name, Namespace { lifecycle: life, ..row });
        assert_eq!(key_capacity(&state, 2, 3), Ok(()));
    }

    #[test]
    fn version_limit_exempts_automatic_rotations() {
        let mut state = state_with_keys(&["orders", "bills"]);
        let check = |state: &State, cause| version_capacity(state, cause, 4).map_err(|refusal| refusal.reason);
        assert_eq!(
            check(&state, RotationCause::Operator),
            Err(Reason::LimitExceeded),
            "each key has two later versions"
        );
        assert_eq!([RotationCause::Schedule, RotationCause::Count].map(|cause| check(&state, cause)), [Ok(()), Ok(())]);
        let mut second = state.key_version(&KeyId([1; 16]), 2).expect("version exists").clone();
        second.destroy(AT);
        state.put_version((KeyId([1; 16]), 2), second);
        assert_eq!(check(&state, RotationCause::Operator), Ok(()), "destroying a version frees capacity");
    }

    #[test]
    fn addresses_are_host_and_port() {
        for good in ["127.0.0.1:7444", "[::1]:1", "node-1.example:65535", "a_b:7"] {
            assert!(address("peer", good).is_ok(), "{good}");
        }
        let long = format!("{}:1", "a".repeat(ADDRESS_BYTES_MAX));
        for bad in ["", ":", "a", "a:", ":1", "a:0", "a:65536", "a b:1", "a/b:1", "ä:1", "a:1\n", &long] {
            assert_eq!(address("peer", bad).expect_err(bad).reason, Reason::InvalidArgument, "{bad}");
        }
    }

    #[test]
    fn material_must_match_algorithm() {
        let check = |algorithm, wrapped: usize, public: usize| {
            let input = WrappedMaterial { public: vec![2; public], ..WrappedMaterial::symmetric(vec![1; wrapped]) };
            material(algorithm, &input).map_err(|refusal| refusal.reason)
        };
        let secret = Algorithm::HmacSha512;
        let pair = Algorithm::RsaPss4096Sha512;
        for (algorithm, wrapped, public) in
            [(secret, 1, 0), (secret, MATERIAL_BYTES_MAX, 0), (pair, 2_424, 550), (Algorithm::MlDsa87, 103, 2_614)]
        {
            assert_eq!(check(algorithm, wrapped, public), Ok(()), "{algorithm} {wrapped} {public}");
        }
        for (algorithm, wrapped, public, reason) in [
            (secret, 0, 0, Reason::InvalidArgument),
            (secret, 81, 1, Reason::InvalidArgument),
            (pair, 81, 0, Reason::InvalidArgument),
            (pair, 81, kms::public_key::PUBLIC_BYTES_MAX + 1, Reason::LimitExceeded),
            (Algorithm::MlDsa87, 103, 2_615, Reason::LimitExceeded),
            (pair, MATERIAL_BYTES_MAX + 1, 91, Reason::LimitExceeded),
            (secret, MATERIAL_BYTES_MAX + 1, 0, Reason::LimitExceeded),
        ] {
            assert_eq!(check(algorithm, wrapped, public), Err(reason), "{algorithm} {wrapped} {public}");
        }
    }

    #[test]
    fn deadline_must_be_in_future_within_limit() {
        let now = Time(1_000_000);
        let max_ttl = Millis(5_000);
        let check = |expires| {
            deadline("it", Time(expires), Moment::start(now), max_ttl).map(drop).map_err(|refusal| refusal.reason)
        };
        assert_eq!(check(1_000_000), Err(Reason::InvalidArgument));
        assert_eq!(check(1_000_001), Ok(()));
        assert_eq!(check(1_005_000 + CLOCK_SLACK.0), Ok(()));
        assert_eq!(check(1_005_001 + CLOCK_SLACK.0), Err(Reason::LimitExceeded));
    }
}
