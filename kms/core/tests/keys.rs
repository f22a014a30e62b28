//! Tests the properties of algorithms, the rules for activating versions, and the names of Vault's keys.
#![expect(clippy::expect_used, reason = "test helpers may panic")]

use kms::key::ChangeStamp;
use kms::{
    Algorithm, Key, KeySettings, MinPeriods, Purpose, RotationCause, Usage, UsageLimits, UsagePolicy, WrappedMaterial,
    vault,
};
use types::limits::VAULT_NAME_BYTES_MAX;
use types::{KeyId, Millis, Moment, Reason, Revision, Time};

fn stamp(now: u64) -> ChangeStamp {
    ChangeStamp { now: Moment::start(Time(now)), revision: Revision(now) }
}

fn material() -> WrappedMaterial {
    WrappedMaterial::symmetric(vec![1])
}

fn new_key(rotation_period: Option<Millis>) -> Key {
    let settings = KeySettings::with_rotation_period(rotation_period);
    let periods = MinPeriods { rotation: Millis::ZERO, waiting_period: Millis::ZERO };
    Key::create(KeyId([7; 16]), Algorithm::Aes256Gcm, settings, periods, material(), stamp(1)).expect("valid key").0
}

#[test]
fn only_rsa_and_ml_dsa_are_slow() {
    for algorithm in Algorithm::ALL {
        let name = algorithm.as_str();
        let is_rsa = name.contains("RSA");
        let is_ml_dsa = name.contains("ML_DSA");
        assert_eq!(algorithm.is_slow_to_generate(), is_rsa, "{name}");
        assert_eq!(algorithm.is_slow_to_use(), is_rsa || is_ml_dsa, "{name}");
    }
}

#[test]
fn only_vault_algorithms_have_a_second_purpose() {
    let purposes = [Purpose::EncryptDecrypt, Purpose::Mac, Purpose::SignVerify];
    assert_eq!(purposes.map(Purpose::as_str), ["ENCRYPT_DECRYPT", "MAC", "SIGN_VERIFY"]);
    for (algorithm, expected) in [
        (Algorithm::Aes256Gcm, [true, false, false]),
        (Algorithm::VaultAes256Gcm, [true, true, false]),
        (Algorithm::VaultEd25519, [false, true, true]),
        (Algorithm::VaultRsa2048, [true, true, true]),
        (Algorithm::RsaSign2048, [false, false, true]),
    ] {
        assert_eq!(purposes.map(|purpose| algorithm.supports(purpose)), expected, "{algorithm}");
    }
}

#[test]
fn stream_refusal_says_whether_the_key_encrypts_at_all() {
    let encrypts_messages =
        |algorithm: Algorithm| algorithm.suite().expect_err("has no suite").message.contains("only single messages");
    assert_eq!([Algorithm::VaultAes256Gcm, Algorithm::VaultEd25519].map(encrypts_messages), [true, false]);
}

#[test]
fn version_older_than_the_primary_cannot_be_activated() {
    let mut key = new_key(None);
    let (number, mut version) = key.add_pre_active(1, material(), stamp(2)).expect("adds");
    key.add_version(number, RotationCause::Operator, None, material(), stamp(3)).expect("rotates");
    let refusal = key.activate(number, &mut version, stamp(4)).expect_err("is refused");
    assert_eq!((refusal.reason, key.primary), (Reason::PreconditionFailed, 3));
}

#[test]
fn automatic_rotation_is_refused_until_it_is_due() {
    for cause in [RotationCause::Schedule, RotationCause::Count, RotationCause::Compromise] {
        let refusal = new_key(Some(Millis::from_days(1))).add_version(1, cause, None, material(), stamp(2));
        assert_eq!(refusal.expect_err("is refused").reason, Reason::NotDue, "{cause:?}");
    }
}

#[test]
fn rotation_is_due_when_either_limit_is_exhausted() {
    let rotate_after = UsageLimits { uses: None, bytes: Some(1 << 40) };
    let policy = UsagePolicy { rotate_after, usage_limit: UsageLimits { uses: Some(5), bytes: None } };
    assert_eq!([4, 5].map(|uses| policy.is_rotation_due(Usage { uses, bytes: 0 })), [false, true]);
}

#[test]
fn scheduled_or_completed_destruction_frees_the_vault_name() {
    let name = vault::VaultName { mount: Revision(1), path: "transit/orders".to_owned() };
    let mut key = new_key(None);
    key.vault = Some(Box::new(vault::VaultSettings { name: Some(name.clone()), ..Default::default() }));
    key.schedule_destruction(kms::ScheduledDestruction::new(Millis(7), false, stamp(2).now), stamp(2));
    assert_eq!(key.active_vault_name(), None);
    key.restore(stamp(3)).expect("restores");
    assert_eq!(key.active_vault_name(), Some(&name));
    key.destroy(stamp(4));
    assert_eq!((key.active_vault_name(), key.vault_name()), (None, Some(&name)));
}

#[test]
fn vault_ciphertext_names_its_version() {
    for (ciphertext, expected) in
        [("vault:v7:AAAA", Some(7)), ("vault:v0:AAAA", Some(1)), ("vault:v:AAAA", None), ("v7:AAAA", None)]
    {
        assert_eq!(vault::ciphertext_version(ciphertext.as_bytes()), expected, "{ciphertext}");
    }
}

#[test]
fn vault_type_names_round_trip() {
    for &algorithm in Algorithm::ALL {
        let parsed = vault::type_name(algorithm).and_then(vault::parse_type);
        assert_eq!(parsed, algorithm.is_vault().then_some(algorithm));
    }
}

#[test]
fn vault_key_name_is_limited_in_length_and_characters() {
    for name in ["a", "_a.B-9_", &"a".repeat(VAULT_NAME_BYTES_MAX)] {
        assert_eq!(vault::check_key_name(name), Ok(()));
    }
    for name in ["", "-a", "a.", "a/b", "a b", &"a".repeat(VAULT_NAME_BYTES_MAX + 1)] {
        assert!(vault::check_key_name(name).is_err(), "{name}");
    }
}

/// Stored keys and roles have these names, so they must never change.
#[test]
fn texts_with_one_native_name_get_different_unique_names() {
    assert_eq!(["abc", "ABC"].map(vault::unique_name), ["abc", "abc-b5d4045c"]);
    // The SHA-256 of `abc` is an example in FIPS 180-4.
    assert_eq!(vault::short_hash("abc"), "ba7816bf");
}
