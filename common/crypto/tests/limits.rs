//! Tests which keys, salts and costs are accepted, on both sides of each limit.

use bech32::{Bech32, Hrp};
use crypto::LockedBytes;
use crypto::asymmetric::{KeyType, MlDsaParameters, PssSalt, SignatureInput, SignatureScheme};
use crypto::hash::HashFunction;
use crypto::jws::PublicKey;
use crypto::password::Params;
use crypto::recipients::{Identity, Recipient};

#[test]
fn jws_rsa_key_needs_a_supported_modulus_and_exponent() {
    let key = |modulus_bytes: usize, exponent_bytes: usize| PublicKey::Rsa {
        modulus: vec![0xff; modulus_bytes],
        exponent: vec![1; exponent_bytes],
    };
    for (modulus_bytes, expected) in [(128, false), (255, false), (256, true), (1_024, true), (1_025, false)] {
        let key = key(modulus_bytes, 3);
        assert_eq!((key.has_supported_size(), key.is_valid()), (expected, expected), "{modulus_bytes}");
    }
    assert_eq!([0, 1, 4, 5].map(|exponent_bytes| key(256, exponent_bytes).is_valid()), [false, true, true, false]);
}

#[test]
fn jws_ecdsa_key_must_be_on_its_curve() {
    for (key_type, point_bytes, key) in [
        (KeyType::P256, 65, PublicKey::P256 as fn(Vec<u8>) -> PublicKey),
        (KeyType::P384, 97, PublicKey::P384),
        (KeyType::P521, 133, PublicKey::P521),
    ] {
        let spki = key_type.generate().expect("generates").public;
        let mut point = spki[spki.len() - point_bytes..].to_vec();
        assert!(key(point.clone()).is_valid(), "{key_type:?}");
        point[point_bytes - 1] ^= 1;
        assert!(!key(point).is_valid(), "{key_type:?}");
    }
}

#[test]
fn pss_signature_verifies_only_with_its_salt_length() {
    let pair = KeyType::Rsa2048.generate().expect("generates");
    let hash = HashFunction::Sha256;
    let message = SignatureInput::Message(b"message");
    let sign = |salt: PssSalt| salt.sign(hash, pair.private.expose(), message);
    let salts = [PssSalt::Bytes(0), PssSalt::Bytes(1), PssSalt::Bytes(32), PssSalt::Longest];
    for salt in salts {
        let signature = sign(salt).expect("signs");
        for other in salts {
            let is_valid = other.verify(hash, &pair.public, message, &signature).is_ok();
            assert_eq!(is_valid, other == salt, "{salt:?} verified as {other:?}");
        }
        let scheme = SignatureScheme::RsaPss(hash);
        let is_standard = salt == PssSalt::Bytes(32);
        assert_eq!(scheme.verify(&pair.public, message, &signature).is_ok(), is_standard, "{salt:?}");
        let is_interoperable = scheme.verify_interoperable(&pair.public, message, &signature).is_ok();
        assert_eq!(is_interoperable, is_standard || salt == PssSalt::Longest, "{salt:?}");
    }
    // 256 bytes hold the hash, two more bytes and the salt (RFC 8017 §9.1.1).
    assert_eq!([222, 223, u16::MAX].map(|bytes| sign(PssSalt::Bytes(bytes)).is_ok()), [true, false, false]);
}

#[test]
fn ml_dsa_raw_public_key_has_the_length_of_its_parameter_set() {
    // FIPS 204, table 2.
    let sets =
        [(MlDsaParameters::MlDsa44, 1_312), (MlDsaParameters::MlDsa65, 1_952), (MlDsaParameters::MlDsa87, 2_592)];
    for (parameters, key_bytes) in sets {
        let spki = KeyType::MlDsa(parameters).generate().expect("generates").public;
        for (other, _) in sets {
            let expected = (other == parameters).then_some(&spki[spki.len() - key_bytes..]);
            assert_eq!(other.raw_public_key(&spki), expected, "{parameters:?} as {other:?}");
        }
    }
}

#[test]
fn age_key_needs_its_own_prefix_and_32_bytes() {
    let encode = |prefix: &str, bytes: usize| {
        let prefix = Hrp::parse(prefix).expect("valid prefix");
        let mut text = String::new();
        bech32::encode_lower_to_fmt::<Bech32, _>(&mut text, prefix, &vec![9; bytes]).expect("encodes");
        text
    };
    for (bytes, expected) in [(31, false), (32, true), (33, false)] {
        assert_eq!(Recipient::parse(&encode("age", bytes)).is_ok(), expected, "{bytes}");
        assert_eq!(Identity::parse_all(&encode("age-secret-key-", bytes).to_uppercase()).is_ok(), expected, "{bytes}");
        let hybrid = encode("age-secret-key-pq-", bytes).to_uppercase();
        assert_eq!(Identity::parse_all(&hybrid).is_ok(), expected, "{bytes}");
    }
    assert!(Recipient::parse(&encode("age1pq", 32)).is_err(), "a hybrid recipient has two keys");
    assert!(Recipient::parse(&encode("age-secret-key-", 32)).is_err(), "a private key is not a recipient");
}

#[test]
fn argon2_costs_are_accepted_up_to_their_limits() {
    let memory_kib = [8_191, 8_192, 2_097_152, 2_097_153];
    assert_eq!(memory_kib.map(|memory_kib| Params::new(memory_kib, 1, 1).is_ok()), [false, true, true, false]);
    for (count, expected) in [(0, false), (1, true), (16, true), (17, false)] {
        assert_eq!(Params::new(8_192, count, 1).is_ok(), expected, "{count} iterations");
        assert_eq!(Params::new(8_192, 1, count).is_ok(), expected, "{count} lanes");
    }
}

#[test]
fn locked_secret_occupies_whole_slots_or_a_whole_block() {
    let footprint = |bytes: usize| LockedBytes::new(&vec![1; bytes]).expect("locks").footprint();
    assert_eq!([1, 32, 33, 2_048, 2_049, 4_096].map(footprint), [32, 32, 64, 2_048, 4_096, 4_096]);
}
