//! How the AWS KMS API names namespaces and keys (`docs/operate/aws-api.md`).
//!
//! Clients store ARNs in their ciphertexts, so an ARN depends only on IDs, which survive a restore.

use crypto::asymmetric::{KeyType, MlDsaParameters};
use crypto::hash::HashFunction;
use serde_json::Value;
use types::{KeyId, Reason, Refusal};

use crate::limits::AWS_KEY_POLICY_BYTES_MAX;
use crate::vault::Derivation;
use crate::{Key, Primitive, refusals};

/// The region in every ARN. It has the form that clients validate, but AWS has no such region, so a client without our
/// endpoint fails instead of sending its plaintext there.
pub const REGION: &str = "xx-chancery-1";

/// Returns the 12-digit account number of the namespace with the ID `namespace`.
#[must_use]
pub fn account_id(namespace: KeyId) -> String {
    format!("{:012}", account_number(namespace))
}

/// Like [`account_id`], as a number.
#[must_use]
pub const fn account_number(namespace: KeyId) -> u128 {
    u128::from_be_bytes(namespace.0) % 1_000_000_000_000
}

/// Returns the ARN of `resource`, such as `alias/orders`, in the namespace with the ID `namespace`.
#[must_use]
pub fn arn(namespace: KeyId, resource: &str) -> String {
    format!("arn:aws:kms:{REGION}:{}:{resource}", account_id(namespace))
}

/// Returns a key's ARN, or `None` if it has no [`key_spec`].
#[must_use]
pub fn key_arn(namespace: KeyId, key: &Key) -> Option<String> {
    key_spec(key).map(|_| arn(namespace, &format!("key/{}", key_uuid(key.id))))
}

/// Formats a key ID as a UUID. It replaces six bits with the version and variant of a random UUID (RFC 9562 §5.4),
/// because clients such as Terraform check those.
#[must_use]
pub fn key_uuid(id: KeyId) -> String {
    let mut text = with_bits(id, 0b10_0100).to_hex();
    [20, 16, 12, 8].into_iter().for_each(|position| text.insert(position, '-'));
    text
}

/// Parses the result of [`key_uuid`]. The key's own ID is one of the [`uuid_candidates`] of the result.
#[must_use]
pub fn parse_key_uuid(text: &str) -> Option<KeyId> {
    KeyId::from_hex(&text.replace('-', "")).filter(|id| key_uuid(*id) == text)
}

/// Returns the 64 key IDs that have the same UUID as `id`.
pub fn uuid_candidates(id: KeyId) -> impl Iterator<Item = KeyId> {
    (0..64).map(move |bits| with_bits(id, bits))
}

/// Checks that a key policy in the namespace with the ID `namespace` is empty or restricts nothing.
///
/// Only roles and Cedar policies decide access. In AWS's terms, that is a key policy that denies nothing and delegates
/// every action to the account. Its other statements could only allow more, and they have no effect.
///
/// # Errors
/// Returns `LimitExceeded` if the policy is longer than 32 KiB, and `Unimplemented` for any other policy.
pub fn check_key_policy(namespace: KeyId, text: &str) -> Result<(), Refusal> {
    if text.len() > AWS_KEY_POLICY_BYTES_MAX {
        return Err(refusals::too_long("the key policy", AWS_KEY_POLICY_BYTES_MAX));
    }
    let account = account_id(namespace);
    let root = format!("arn:aws:iam::{account}:root");
    let includes = |statement: &Value, path: &str, names: &[&str]| {
        elements(statement, path).iter().filter_map(Value::as_str).any(|item| names.contains(&item))
    };
    let delegates_all = |statement: &Value| {
        let known = ["Sid", "Effect", "Principal", "Action", "Resource"];
        statement.as_object().is_some_and(|members| members.keys().all(|name| known.contains(&name.as_str())))
            && (includes(statement, "/Principal", &["*"])
                || includes(statement, "/Principal/AWS", &["*", &account, &root]))
            && includes(statement, "/Action", &["*", "kms:*"])
            && includes(statement, "/Resource", &["*"])
    };
    let policy: Value = serde_json::from_str(text).unwrap_or_default();
    let statements = elements(&policy, "/Statement");
    let only_allows =
        statements.iter().all(|statement| statement.get("Effect").is_some_and(|effect| effect == "Allow"));
    if text.is_empty() || (only_allows && statements.iter().any(delegates_all)) {
        return Ok(());
    }
    let message = format!(
        "key policies are not enforced, so one must allow `kms:*` on `*` to `{root}` without a condition, and deny \
         nothing: give access with `chancery role grant`, and restrict it with `chancery apply`"
    );
    Err(Refusal::new(Reason::Unimplemented, message))
}

/// Returns the items at the JSON pointer `path`, where a policy may have a list or a single item.
fn elements<'a>(parent: &'a Value, path: &str) -> &'a [Value] {
    let items = |value: &'a Value| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    parent.pointer(path).map(items).unwrap_or_default()
}

/// Puts the low four of `bits` in the place of a UUID's version, and the next two in that of its variant.
const fn with_bits(KeyId(mut bytes): KeyId, bits: u8) -> KeyId {
    bytes[6] = (bytes[6] & 0x0f) | (bits << 4);
    bytes[8] = (bytes[8] & 0x3f) | ((bits >> 4) << 6);
    KeyId(bytes)
}

/// Returns the `KeySpec` of a key, or `None` if AWS has no such kind of key.
#[must_use]
pub fn key_spec(key: &Key) -> Option<&'static str> {
    Some(match key.algorithm.primitive() {
        _ if key.derivation() != Derivation::None => return None,
        Primitive::Encrypt(_) => "SYMMETRIC_DEFAULT",
        Primitive::Mac(HashFunction::Sha256) => "HMAC_256",
        Primitive::Mac(HashFunction::Sha384) => "HMAC_384",
        Primitive::Mac(HashFunction::Sha512) => "HMAC_512",
        Primitive::Sign(key_type, _) | Primitive::Oaep(key_type) => match key_type {
            KeyType::Ed25519 => "ECC_NIST_EDWARDS25519",
            KeyType::P256 => "ECC_NIST_P256",
            KeyType::P384 => "ECC_NIST_P384",
            KeyType::P521 => "ECC_NIST_P521",
            KeyType::Rsa2048 => "RSA_2048",
            KeyType::Rsa3072 => "RSA_3072",
            KeyType::Rsa4096 => "RSA_4096",
            KeyType::MlDsa(MlDsaParameters::MlDsa44) => "ML_DSA_44",
            KeyType::MlDsa(MlDsaParameters::MlDsa65) => "ML_DSA_65",
            KeyType::MlDsa(MlDsaParameters::MlDsa87) => "ML_DSA_87",
        },
        Primitive::Kmip => return None,
        // Vault's ciphertexts neither identify their key nor bind an encryption context.
        Primitive::VaultEncrypt(_) | Primitive::KeyWrap(_) | Primitive::Ff1 | Primitive::Siv | Primitive::Token => {
            return None;
        }
    })
}

#[cfg(test)]
mod tests {
    use types::{Millis, Revision, Time};

    use super::*;
    use crate::key::ChangeStamp;
    use crate::{Algorithm, KeySettings, MinPeriods, WrappedMaterial};

    /// Clients have stored these values, so they must never change.
    #[test]
    fn arns_are_stable() {
        let id = |hex| KeyId::from_hex(hex).unwrap();
        let namespace = id("f0f1f2f3f4f5f6f7f8f9fafbfcfdfeff");
        let key_id = id("0011223344556677c899aabbccddeeff");
        let periods = MinPeriods { rotation: Millis::ZERO, waiting_period: Millis::ZERO };
        let material = WrappedMaterial::symmetric(vec![1]);
        let stamp = ChangeStamp { now: types::Moment::start(Time(1)), revision: Revision(1) };
        let (key, _) =
            Key::create(key_id, Algorithm::Aes256Gcm, KeySettings::default(), periods, material, stamp).unwrap();
        let expected = "arn:aws:kms:xx-chancery-1:155042619135:key/00112233-4455-4677-8899-aabbccddeeff";
        assert_eq!(key_arn(namespace, &key).as_deref(), Some(expected));
        let parsed = parse_key_uuid("00112233-4455-4677-8899-aabbccddeeff").unwrap();
        assert!(uuid_candidates(parsed).any(|candidate| candidate == key_id));
        assert_eq!(account_id(KeyId(7_u128.to_be_bytes())), "000000000007");
    }

    #[test]
    fn key_policies_must_restrict_nothing() {
        let check = |text: &str| check_key_policy(KeyId(7_u128.to_be_bytes()), text).map_err(|refusal| refusal.reason);
        let all = r#"{"Effect":"Allow","Principal":{"AWS":"arn:aws:iam::000000000007:root"},
            "Action":"kms:*","Resource":"*"}"#;
        let role = all.replace(":root", ":role/web");
        for (statements, is_accepted) in [
            (all.to_owned(), true),
            (format!("[{role}, {all}]"), true),
            (all.replace(r#""arn:aws:iam::000000000007:root""#, r#"["1", "000000000007"]"#), true),
            (all.replace(r#"{"AWS":"arn:aws:iam::000000000007:root"}"#, r#""*""#), true),
            ("[]".to_owned(), false),
            (role.clone(), false),
            (format!("[{all}, {}]", role.replace("Allow", "Deny")), false),
            (format!("[{all}, 1]"), false),
            (all.replace("7:root", "8:root"), false),
            (all.replace("kms:*", "kms:Decrypt"), false),
            (all.replace(r#""*""#, r#""arn:aws:s3:::bucket""#), false),
            (all.replace("Action", "NotAction"), false),
            (all.replace(r#""Effect""#, r#""Condition":{"Bool":{"aws:MultiFactorAuthPresent":true}},"Effect""#), false),
        ] {
            let expected = if is_accepted { Ok(()) } else { Err(Reason::Unimplemented) };
            assert_eq!(check(&format!(r#"{{"Statement":{statements}}}"#)), expected, "{statements}");
        }
        assert_eq!(check(""), Ok(()));
        assert_eq!(check("{"), Err(Reason::Unimplemented));
        assert_eq!(check(&" ".repeat(AWS_KEY_POLICY_BYTES_MAX + 1)), Err(Reason::LimitExceeded));
    }
}
