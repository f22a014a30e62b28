//! Tests against keys, ciphertexts and signatures that Vault made.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use crypto::SecretBytes;
use crypto::any_hash::AnyHash;
use crypto::asymmetric::PssSalt;
use crypto::hash::HashFunction;
use types::{KeyId, KeyName, Millis, Moment, Reason, Time};

use super::*;
use crate::key::ChangeStamp;
use crate::{
    EncryptionContext, ImportedMaterial, Key, KeyMaterial, KeySettings, MessageOrDigest, MinPeriods, Origin,
    SignatureFormat, SignatureOptions, WrappedMaterial,
};

const MESSAGE: &[u8] = b"message";
const CONTEXT: &[u8] = b"tenant-7";

/// A key of the recorded vectors.
struct Recorded {
    key: Key,
    material: KeyMaterial,
    public: Vec<u8>,
    /// The kind, parameters and text of each output.
    outputs: Vec<[&'static str; 3]>,
}

impl Recorded {
    fn all() -> Vec<Self> {
        let blocks = include_str!("../../testdata/vault-vectors.txt").split("\nkey ").skip(1);
        blocks.map(Self::parse).collect()
    }

    fn parse(block: &'static str) -> Self {
        let mut lines = block.lines().map(|line| line.split(' ').collect::<Vec<_>>());
        let header = lines.next().expect("has a key");
        let algorithm = parse_type(header[0]).expect("known type");
        let derivation =
            [Derivation::Derived, Derivation::Convergent].into_iter().find(|one| one.as_str() == header[1]);
        let secret = |index| SecretBytes::from_vec(STANDARD.decode(header.get(index).unwrap_or(&"")).expect("base64"));
        let version = ImportedVersion { number: 1, created: Time::EPOCH, secret: secret(2), hmac_key: secret(3) };
        let version = decode_versions(encode_versions(&[version]).expose()).expect("decodes").remove(0);
        let new = version.check(algorithm, Origin::Generated).and_then(|one| one.material()).expect("valid key");

        let vault = VaultSettings { derivation: derivation.unwrap_or_default(), ..VaultSettings::default() };
        let settings = KeySettings { vault: vault.into_stored(), ..KeySettings::default() };
        let periods = MinPeriods { rotation: Millis::ZERO, waiting_period: Millis::ZERO };
        let id = KeyId([1; 16]);
        let stamp = ChangeStamp { now: Moment::default(), revision: Revision::NONE };
        let wrapped = WrappedMaterial::symmetric(vec![0]);
        Self {
            key: Key::create(id, algorithm, settings, periods, wrapped, stamp).expect("valid settings").0,
            material: KeyMaterial::new(id, 1, algorithm, new.secret.expose()).expect("locks"),
            public: new.public,
            outputs: lines.map(|line| line.try_into().expect("three columns")).collect(),
        }
    }

    fn binding(&self, context: &[u8], aad: &[u8]) -> Result<Binding, Refusal> {
        let pair = (self.key.derivation() != Derivation::None).then(|| (CONTEXT_KEY, STANDARD.encode(context)));
        Binding::new(&self.key, &EncryptionContext::new(pair)?, aad)
    }

    fn outputs(&self, kind: &str) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.outputs.iter().filter(move |[other, ..]| *other == kind).map(|[_, parameters, text]| (*parameters, *text))
    }
}

fn hash(name: &str) -> Option<AnyHash> {
    Some(match name {
        "sha1" => AnyHash::Sha1,
        "sha2-256" => AnyHash::Sha2(HashFunction::Sha256),
        "sha2-384" => AnyHash::Sha2(HashFunction::Sha384),
        "sha2-512" => AnyHash::Sha2(HashFunction::Sha512),
        "sha3-384" => AnyHash::Sha3(HashFunction::Sha384),
        "sha3-512" => AnyHash::Sha3(HashFunction::Sha512),
        _ => return None,
    })
}

fn payload(text: &str) -> Vec<u8> {
    STANDARD.decode(parse(text).expect("has a prefix").1).expect("base64")
}

#[test]
fn recorded_ciphertexts_decrypt_only_with_their_binding() {
    let mut count = 0;
    for one in Recorded::all() {
        for (aad, text) in one.outputs("ciphertext") {
            let aad = aad.trim_matches('-').as_bytes();
            let open = |context, aad, text: &[u8]| decrypt(&one.material, &one.binding(context, aad)?, text);
            assert_eq!(open(CONTEXT, aad, text.as_bytes()).expect(text).expose(), MESSAGE);
            assert!(open(CONTEXT, b"other", text.as_bytes()).is_err(), "{text}");
            assert_eq!(open(b"other", aad, text.as_bytes()).is_ok(), one.key.derivation() == Derivation::None);

            let is_convergent = one.key.derivation() == Derivation::Convergent;
            let written =
                encrypt(&one.material, &one.public, &one.binding(CONTEXT, aad).expect("valid"), [7; 24], MESSAGE);
            if is_convergent && !aad.is_empty() {
                assert_eq!(written.expect_err("would reuse a nonce").reason, Reason::InvalidArgument);
            } else {
                let written = written.expect("encrypts");
                assert_eq!(written == text.as_bytes(), is_convergent, "{text}");
                assert_eq!(open(CONTEXT, aad, &written).expect("decrypts").expose(), MESSAGE);
            }
            count += 1;
        }
    }
    assert_eq!(count, 19);
}

#[test]
fn recorded_hmacs_are_reproduced() {
    let all = Recorded::all();
    assert_eq!(all.len(), 19);
    for one in all {
        for (name, text) in one.outputs("hmac") {
            assert_eq!(crate::generate_mac(&one.material, hash(name), MESSAGE), Ok(payload(text)), "{text}");
        }
    }
}

#[test]
fn recorded_signatures_verify_and_new_ones_too() {
    let mut count = 0;
    for one in Recorded::all() {
        for (parameters, text) in one.outputs("signature") {
            let mut parameters = parameters.split(',');
            let options = SignatureOptions {
                hash: parameters.next().and_then(hash),
                is_pss: parameters.next().map(|padding| padding == "pss"),
                salt: parameters.next().map(|bytes| PssSalt::Bytes(bytes.parse().expect("a number"))),
            };
            let is_derived = one.key.derivation() != Derivation::None;
            let derived = is_derived.then(|| derive_key_pair(&one.material, CONTEXT).expect("derives"));
            let (material, public) = derived.as_ref().map_or((&one.material, &one.public), |(a, b)| (a, b));
            let algorithm = one.key.algorithm;
            let verify =
                |message, bytes: &[u8]| options.verify(algorithm, public, MessageOrDigest::Message(message), bytes);
            assert_eq!(verify(MESSAGE, &payload(text)), Ok(()), "{algorithm} {options:?}");
            assert!(verify(b"massage", &payload(text)).is_err(), "{algorithm} {options:?}");
            match options.sign(material, MessageOrDigest::Message(MESSAGE)) {
                Ok(signature) => {
                    let raw = SignatureFormat::Raw.encode(algorithm, signature).expect("encodes");
                    assert_eq!(
                        verify(MESSAGE, &SignatureFormat::Raw.decode(algorithm, &raw).expect("decodes")),
                        Ok(())
                    );
                    assert_ne!(options.hash, Some(AnyHash::Sha1));
                }
                Err(_) => assert_eq!(options.hash, Some(AnyHash::Sha1)),
            }
            count += 1;
        }
    }
    assert_eq!(count, 18);
}

#[test]
fn a_context_that_is_not_bound_is_refused() {
    let all = Recorded::all();
    let check = |one: &Recorded, pairs: &[(&str, &str)]| {
        Binding::new(&one.key, &EncryptionContext::new(pairs.iter().copied()).expect("valid"), &[]).is_ok()
    };
    assert!(check(&all[0], &[]) && !check(&all[0], &[(CONTEXT_KEY, "YQ==")]));
    assert!(check(&all[1], &[(CONTEXT_KEY, "YQ==")]));
    // A policy must not be able to miss a context because of its spelling.
    for pairs in [&[][..], &[(CONTEXT_KEY, "YR==")], &[(CONTEXT_KEY, "YQ")], &[(CONTEXT_KEY, "YQ=="), ("x", "y")]] {
        assert!(!check(&all[1], pairs), "{pairs:?}");
    }
}

#[test]
fn truncated_or_mismatched_versions_are_refused() {
    let bytes = |len| SecretBytes::from_vec(vec![7; len]);
    let version = |secret, hmac_key| ImportedVersion {
        number: 3,
        created: Time(5),
        secret: bytes(secret),
        hmac_key: bytes(hmac_key),
    };
    let encoded = encode_versions(&[version(32, 32)]);
    assert!((0..encoded.len()).all(|len| decode_versions(&encoded.expose()[..len]).is_none()));
    for (secret, hmac_key, is_valid) in [(32, 32, true), (16, 32, false), (32, 0, false)] {
        assert_eq!(version(secret, hmac_key).check(Algorithm::VaultAes256Gcm, Origin::Generated).is_ok(), is_valid);
    }
}

#[test]
fn every_text_has_a_valid_native_name() {
    assert_eq!(native_name("Orders_v1"), "orders-v1");
    for text in ["", "_", "9a.b", "é", &"a-".repeat(200)] {
        assert!(KeyName::parse(&format!("{}-12345678", native_name(text))).is_ok(), "{text}");
        assert!(KeyName::parse(&native_name(text)).is_ok(), "{text}");
    }
}

#[test]
fn a_restore_does_not_block_the_versions_of_a_migration() {
    let stamp = ChangeStamp { now: Moment::default(), revision: Revision::NONE };
    for rotation_paused in [true, false] {
        let mut key = Recorded::all().remove(0).key;
        key.vault = VaultSettings { rotation_paused, ..VaultSettings::default() }.into_stored();
        key.skip_lost_versions(1, Revision::NONE);
        let mut import = |number| {
            let material = WrappedMaterial::symmetric(vec![0]);
            key.import_version(ImportedMaterial { number, active_since: Time::EPOCH, material }, 1, stamp)
        };
        assert!(import(1).is_err());
        assert_eq!(import(2).is_ok(), rotation_paused);
        assert_eq!(key.next_version(), Ok(crate::limits::KEY_VERSION_STEP));
    }
}

#[test]
fn random_nonces_are_limited_whatever_the_settings() {
    let mut key = Recorded::all().remove(0).key;
    let version = crate::KeyVersion::new(
        crate::RotationCause::Created,
        WrappedMaterial::symmetric(vec![0]),
        Moment::default(),
        Revision::NONE,
    );
    assert_eq!(key.usage.rotate_after.uses, Some(ROTATE_AFTER_USES));
    let periods = MinPeriods { rotation: Millis::ZERO, waiting_period: Millis::ZERO };
    let mut unlimited = crate::UsageChange::default();
    unlimited.rotate_after.uses = Some(None);
    assert!(
        key.update(crate::KeyChange { usage: unlimited, ..Default::default() }, periods, &version, Revision::NONE)
            .is_err()
    );
    for (uses, is_granted) in [(RANDOM_NONCES_MAX - 1, true), (RANDOM_NONCES_MAX, false)] {
        let granted = crate::Usage { uses, bytes: 0 };
        let mut used =
            crate::VersionUsage { granted, since: Moment::default(), last_grant_time: Time::EPOCH, blocks: 1 };
        let one = crate::Usage { uses: 1, bytes: 1 };
        assert_eq!(key.grant_quota(1, &version, &mut used, one, 1, Moment::default()).is_ok(), is_granted);
    }
}
