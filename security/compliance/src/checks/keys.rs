//! Checks of keys: rotation, algorithms and protection.

use types::Millis;

use super::{Check, DAY, Outcome, YEAR};
use crate::facts::{Facts, Key, KeyKind};

/// The longest time for which one version of a key may be primary.
const KEY_AGE_MAX: Millis = Millis::from_days(730);
const WAITING_PERIOD_MIN: Millis = Millis::from_days(7);

pub(super) static CHECKS: &[Check] = &[
    Check {
        id: "key-rotation",
        title: "Encryption keys rotate at least yearly",
        description: "Fails for an enabled symmetric encryption key that has no rotation period, or one over 365 \
                      days, or whose rotation is paused. Masking keys and KMIP objects never rotate by themselves and \
                      are not examined. Neither are convergent keys, because rotation breaks lookups by ciphertext.",
        remediation: "chancery key update KEY --rotation-period 365d --namespace NAMESPACE",
        rule: key_rotation,
    },
    Check {
        id: "key-rotation-on-time",
        title: "Scheduled rotations happen on time",
        description: "Fails for an enabled key whose scheduled rotation is more than a day late. `chancery key \
                      forecast` shows what blocks it.",
        remediation: "chancery key rotate KEY --namespace NAMESPACE",
        rule: key_rotation_on_time,
    },
    Check {
        id: "key-age",
        title: "No key version is primary for over two years",
        description: "Fails for an enabled key whose primary version has been primary for more than 730 days. Masking \
                      keys, convergent keys and KMIP objects are not examined.",
        remediation: "chancery key rotate KEY --namespace NAMESPACE",
        rule: key_age,
    },
    Check {
        id: "key-algorithm",
        title: "Keys use algorithms that NIST specifies",
        description: "Fails for an enabled ChaCha20-Poly1305 or AES-SIV key. Both are sound, but no NIST publication \
                      specifies them. Move the data to a new key, then disable the old one. Passing does not mean \
                      FIPS 140 validation.",
        remediation: "chancery key create NEW_KEY --algorithm aes-256-gcm --namespace NAMESPACE && chancery key \
                      disable KEY --namespace NAMESPACE",
        rule: key_algorithm,
    },
    Check {
        id: "key-strength",
        title: "Keys have at least 128 bits of security",
        description: "Fails for an enabled 2,048-bit RSA key. Move its users to a new key with at least 3,072 bits, \
                      then disable the old one.",
        remediation: "chancery key create NEW_KEY --algorithm rsa-pss-3072-sha-256 --namespace NAMESPACE && chancery \
                      key disable KEY --namespace NAMESPACE",
        rule: key_strength,
    },
    Check {
        id: "key-export",
        title: "Keys cannot be exported",
        description: "Fails for a key that was created as exportable. The setting is permanent, so move the data to a \
                      new key and destroy the old one. KMIP objects, which their clients read, are not examined.",
        remediation: "chancery key create NEW_KEY --namespace NAMESPACE && chancery key disable KEY --namespace \
                      NAMESPACE && chancery key destroy KEY --namespace NAMESPACE",
        rule: key_export,
    },
    Check {
        id: "key-destruction-delay",
        title: "A mistaken key destruction can be undone",
        description: "Fails for a key that has no deletion protection and a waiting period of less than 7 days.",
        remediation: "chancery key update KEY --waiting-period 30d --namespace NAMESPACE",
        rule: key_destruction_delay,
    },
    Check {
        id: "root-key-age",
        title: "The root key is less than two years old",
        description: "Fails if the root key has been active for more than 730 days. With Shamir seals, use `chancery \
                      seal rekey` instead.",
        remediation: "chancery seal rotate-root-key",
        rule: root_key_age,
    },
];

fn key_rotation(facts: &Facts) -> Outcome {
    let keys = enabled(facts).filter(|key| key.kind == KeyKind::Encryption);
    Outcome::each("enabled encryption keys", keys, |key| match key.rotation_period {
        _ if key.is_rotation_paused => {
            Some((&key.resource, "does not rotate until `chancery migrate vault finish`".to_owned()))
        }
        None => Some((&key.resource, "has no rotation period".to_owned())),
        Some(period) => (period > YEAR).then(|| (&key.resource, format!("rotates every {period}"))),
    })
}

fn key_rotation_on_time(facts: &Facts) -> Outcome {
    let keys = enabled(facts).filter_map(|key| Some((key, facts.time.since(key.rotation_due?))));
    Outcome::each("enabled keys with a rotation period", keys, |(key, delay)| {
        (delay > DAY).then(|| (&key.resource, format!("its rotation is {delay} late")))
    })
}

fn key_age(facts: &Facts) -> Outcome {
    let keys = enabled(facts).filter(|key| !matches!(key.kind, KeyKind::Masking | KeyKind::Convergent | KeyKind::Kmip));
    Outcome::each("enabled keys other than masking keys, convergent keys and KMIP objects", keys, |key| {
        let age = facts.time.since(key.primary_since);
        (age > KEY_AGE_MAX).then(|| (&key.resource, format!("has had the same primary version for {age}")))
    })
}

fn key_algorithm(facts: &Facts) -> Outcome {
    Outcome::each("enabled keys", enabled(facts), |key| {
        (!key.is_nist_algorithm).then(|| (&key.resource, format!("uses {}", key.algorithm)))
    })
}

fn key_strength(facts: &Facts) -> Outcome {
    Outcome::each("enabled keys", enabled(facts), |key| {
        key.is_short.then(|| (&key.resource, format!("uses {}", key.algorithm)))
    })
}

fn key_export(facts: &Facts) -> Outcome {
    let keys = facts.keys.iter().filter(|key| key.kind != KeyKind::Kmip);
    Outcome::each("keys", keys, |key| key.is_exportable.then(|| (&key.resource, "is exportable".to_owned())))
}

fn key_destruction_delay(facts: &Facts) -> Outcome {
    Outcome::each("keys", &facts.keys, |key| {
        let period = key.waiting_period.filter(|period| *period < WAITING_PERIOD_MIN)?;
        Some((&key.resource, format!("has a waiting period of {period}")))
    })
}

fn root_key_age(facts: &Facts) -> Outcome {
    let evidence = format!("The root key has been active since {}.", facts.root_key_since);
    Outcome::cluster(facts.time.since(facts.root_key_since) <= KEY_AGE_MAX, evidence)
}

fn enabled(facts: &Facts) -> impl Iterator<Item = &Key> {
    facts.keys.iter().filter(|key| key.is_enabled)
}
