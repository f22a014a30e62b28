//! Runs the Project Wycheproof test vectors, which target known bugs in cryptographic libraries, against this crate.
#![expect(clippy::expect_used, reason = "test helpers may panic")]

use crypto::asymmetric::{self, KeyType, MlDsaParameters, PrivateKeyComponents, SignatureInput, SignatureScheme};
use crypto::ff1::{Direction, Ff1};
use crypto::hash::HashFunction;
use crypto::mac;
use crypto::{Secret, aead, kdf, key_wrap, sign, siv};
use wycheproof::TestResult;

#[test]
fn aes_256_gcm() {
    check_aead(wycheproof::aead::TestName::AesGcm, aead::Cipher::Aes256Gcm, (30, 15));
}

#[test]
fn chacha20_poly1305() {
    check_aead(wycheproof::aead::TestName::ChaCha20Poly1305, aead::Cipher::ChaCha20Poly1305, (200, 50));
}

fn check_aead(name: wycheproof::aead::TestName, cipher: aead::Cipher, min: (usize, usize)) {
    let set = wycheproof::aead::TestSet::load(name).expect("loads");
    let mut valid = 0;
    let mut invalid = 0;
    for group in set.test_groups.iter().filter(|group| group.key_size == 256 && group.nonce_size == 96) {
        for test in &group.tests {
            let key = aead::Key::with_cipher(cipher, test.key.as_ref().try_into().expect("256 bits"));
            let nonce: [u8; 12] = test.nonce.as_ref().try_into().expect("96 bits");
            let sealed = [test.ct.as_ref(), test.tag.as_ref()].concat();
            let mut opened = Vec::new();
            let result = key.open_into(nonce, &test.aad, &sealed, &mut opened);
            if test.result == TestResult::Valid {
                valid += 1;
                assert_eq!(result, Ok(()), "test {}", test.tc_id);
                assert_eq!(opened, test.pt.as_ref(), "test {}", test.tc_id);
                let mut resealed = Vec::new();
                key.seal_into(nonce, &test.aad, &test.pt, &mut resealed).expect("seals");
                assert_eq!(resealed, sealed, "test {}", test.tc_id);
            } else {
                invalid += 1;
                assert!(result.is_err() && opened.is_empty(), "test {}", test.tc_id);
            }
        }
    }
    assert_min_counts((valid, invalid), min);
}

/// Asserts minimum numbers of valid and invalid vectors, so that a test set cannot be skipped unnoticed.
#[track_caller]
fn assert_min_counts(counts: (usize, usize), min: (usize, usize)) {
    assert!(counts.0 >= min.0 && counts.1 >= min.1, "too few vectors: (valid, invalid) = {counts:?}");
}

#[test]
fn aes_256_siv() {
    let set = wycheproof::aead::TestSet::load(wycheproof::aead::TestName::AesSivCmac).expect("loads");
    let mut valid = 0;
    let mut invalid = 0;
    for test in set.test_groups.iter().filter(|group| group.key_size == 512).flat_map(|group| &group.tests) {
        // RFC 5297 §3: the nonce is the last element of the associated data.
        let associated_data: [&[u8]; 2] = [test.aad.as_ref(), test.nonce.as_ref()];
        let sealed = [test.tag.as_ref(), test.ct.as_ref()].concat();
        let opened = siv::decrypt(&test.key, &associated_data, &sealed);
        if test.result == TestResult::Valid {
            valid += 1;
            assert_eq!(opened, Ok(test.pt.to_vec()), "test {}", test.tc_id);
            assert_eq!(siv::encrypt(&test.key, &associated_data, &test.pt), Ok(sealed), "test {}", test.tc_id);
        } else {
            invalid += 1;
            assert!(opened.is_err(), "test {}", test.tc_id);
        }
    }
    assert_min_counts((valid, invalid), (84, 216));
}

#[test]
fn ff1_aes_256_decimal() {
    check_ff1(wycheproof::fpe_list::TestName::AesFf1Radix10, (1_102, 180));
}

#[test]
fn ff1_aes_256_alphanumeric() {
    check_ff1(wycheproof::fpe_list::TestName::AesFf1Radix62, (711, 112));
}

#[test]
fn ff1_aes_256_largest_alphabet() {
    check_ff1(wycheproof::fpe_list::TestName::AesFf1Radix256, (585, 87));
}

/// Vectors with fewer than a million possible values predate SP 800-38G revision 1, and must be refused too.
fn check_ff1(name: wycheproof::fpe_list::TestName, min: (usize, usize)) {
    let set = wycheproof::fpe_list::TestSet::load(name).expect("loads");
    let mut valid = 0;
    let mut invalid = 0;
    for group in set.test_groups.iter().filter(|group| group.key_size == 256) {
        let is_large_enough = group.radix.saturating_pow(group.msg_size as u32) >= 1_000_000;
        for test in &group.tests {
            let cipher = Ff1::new(test.key.as_ref().try_into().expect("256 bits"), group.radix as u32).expect("radix");
            let plaintext: Vec<u16> =
                test.pt.iter().map(|numeral| u16::try_from(*numeral).unwrap_or(u16::MAX)).collect();
            let ciphertext: Vec<u16> = test.ct.iter().map(|numeral| *numeral as u16).collect();
            let encrypted = cipher.apply(Direction::Encrypt, &test.tweak, plaintext.clone());
            if test.result == TestResult::Valid && is_large_enough {
                valid += 1;
                assert_eq!(encrypted.as_ref(), Ok(&ciphertext), "test {}", test.tc_id);
                assert_eq!(
                    cipher.apply(Direction::Decrypt, &test.tweak, ciphertext),
                    Ok(plaintext),
                    "test {}",
                    test.tc_id
                );
            } else {
                invalid += 1;
                assert!(encrypted.is_err(), "test {}", test.tc_id);
            }
        }
    }
    assert_min_counts((valid, invalid), min);
}

#[test]
fn hkdf_sha_512() {
    let set = wycheproof::hkdf::TestSet::load(wycheproof::hkdf::TestName::HkdfSha512).expect("loads");
    // The invalid vectors ask for too much output, which `expand` cannot do.
    let tests = set.test_groups.iter().flat_map(|group| &group.tests).filter(|test| test.result == TestResult::Valid);
    assert!(tests.clone().count() >= 50, "too few vectors");
    for test in tests {
        let key = kdf::extract_sha512(&test.salt, &test.ikm).expand(&[&test.info]);
        let length = test.size.min(32);
        assert_eq!(key.expose()[..length], test.okm[..length], "test {}", test.tc_id);
    }
}

#[test]
fn hmac() {
    for (name, hash) in [
        (wycheproof::mac::TestName::HmacSha256, HashFunction::Sha256),
        (wycheproof::mac::TestName::HmacSha384, HashFunction::Sha384),
        (wycheproof::mac::TestName::HmacSha512, HashFunction::Sha512),
    ] {
        let set = wycheproof::mac::TestSet::load(name).expect("loads");
        let mut valid = 0;
        let mut invalid = 0;
        let full_tag_groups = set.test_groups.iter().filter(|group| group.tag_size == hash.output_len() * 8);
        for test in full_tag_groups.flat_map(|group| &group.tests) {
            let is_valid = test.result == TestResult::Valid;
            assert_eq!(
                hash.verify(&test.key, &[&test.msg], &test.tag).is_ok(),
                is_valid,
                "{hash:?} test {}",
                test.tc_id
            );
            assert_eq!(
                hash.tag(&test.key, &[&test.msg]) == test.tag.as_ref(),
                is_valid,
                "{hash:?} test {}",
                test.tc_id
            );
            if is_valid { valid += 1 } else { invalid += 1 }
        }
        assert_min_counts((valid, invalid), (33, 54));
    }
}

#[test]
fn aes_256_cmac() {
    let set = wycheproof::mac::TestSet::load(wycheproof::mac::TestName::AesCmac).expect("loads");
    let mut valid = 0;
    let mut invalid = 0;
    let full_tag_groups = set.test_groups.iter().filter(|group| group.key_size == 256 && group.tag_size == 128);
    for test in full_tag_groups.flat_map(|group| &group.tests) {
        let tag =
            mac::aes_cmac(test.key.as_ref().try_into().expect("256 bits"), &test.msg).expect("aes_cmac should succeed");
        let is_valid = test.result == TestResult::Valid;
        assert_eq!(tag == test.tag.as_ref(), is_valid, "test {}", test.tc_id);
        if is_valid { valid += 1 } else { invalid += 1 }
    }
    assert_min_counts((valid, invalid), (20, 20));
}

#[test]
fn hmac_helpers_match_generic_hmac() {
    assert_eq!(mac::hmac_sha256(b"k", &[b"m"]), HashFunction::Sha256.tag(b"k", &[b"m"]).as_slice());
    assert_eq!(mac::hmac_sha512(b"k", &[b"m"]), HashFunction::Sha512.tag(b"k", &[b"m"]).as_slice());
}

#[test]
fn ecdsa_application_keys() {
    for (name, scheme) in [
        (wycheproof::ecdsa::TestName::EcdsaSecp256r1Sha256, SignatureScheme::EcdsaP256),
        (wycheproof::ecdsa::TestName::EcdsaSecp384r1Sha384, SignatureScheme::EcdsaP384),
    ] {
        let set = wycheproof::ecdsa::TestSet::load(name).expect("loads");
        let tests = set.test_groups.iter().flat_map(|group| group.tests.iter().map(|test| (&group.der, test)));
        let tests =
            tests.map(|(key, test)| (key.as_ref(), test.msg.as_ref(), test.sig.as_ref(), test.result, test.tc_id));
        assert_min_counts(check_signatures(scheme, tests), (100, 200));
    }
}

#[test]
fn ed25519() {
    let set = wycheproof::eddsa::TestSet::load(wycheproof::eddsa::TestName::Ed25519).expect("loads");
    let tests = set.test_groups.iter().flat_map(|group| group.tests.iter().map(|test| (&group.der, test)));
    let tests = tests.map(|(key, test)| (key.as_ref(), test.msg.as_ref(), test.sig.as_ref(), test.result, test.tc_id));
    assert_min_counts(check_signatures(SignatureScheme::Ed25519, tests), (80, 50));
}

/// The API has no context string, so the vectors that use one are skipped.
#[test]
fn ml_dsa_verification() {
    use wycheproof::mldsa_verify::{TestName, TestSet};
    for (name, parameters, counts) in [
        (TestName::MlDsa44Verify, MlDsaParameters::MlDsa44, (75, 98)),
        (TestName::MlDsa65Verify, MlDsaParameters::MlDsa65, (77, 126)),
        (TestName::MlDsa87Verify, MlDsaParameters::MlDsa87, (69, 165)),
    ] {
        let set = TestSet::load(name).expect("loads");
        let tests = set.test_groups.iter().flat_map(|group| group.tests.iter().map(|test| (&group.der, test)));
        let tests = tests.filter(|(_, test)| test.ctx.as_ref().is_none_or(|context| context.is_empty()));
        let tests =
            tests.map(|(key, test)| (key.as_ref(), test.msg.as_ref(), test.sig.as_ref(), test.result, test.tc_id));
        assert_min_counts(check_signatures(SignatureScheme::MlDsa(parameters), tests), counts);
    }
}

/// Signing is hedged, so this checks key derivation and encoding against the vectors, and verifies a new signature.
#[test]
fn ml_dsa_keys() {
    use wycheproof::mldsa_sign::{TestName, TestSet};
    for (name, parameters, counts) in [
        (TestName::MlDsa44SignSeed, MlDsaParameters::MlDsa44, (25, 3)),
        (TestName::MlDsa65SignSeed, MlDsaParameters::MlDsa65, (39, 3)),
        (TestName::MlDsa87SignSeed, MlDsaParameters::MlDsa87, (39, 3)),
    ] {
        let kind = KeyType::MlDsa(parameters);
        let scheme = SignatureScheme::MlDsa(parameters);
        let mut valid = 0;
        let mut invalid = 0;
        for group in TestSet::load(name).expect("loads").test_groups {
            let [seed, public] =
                [group.privseed, group.pubkey].map(|bytes| bytes.map(|bytes| bytes.to_vec()).unwrap_or_default());
            let imported = kind.import_components(PrivateKeyComponents::MlDsa { seed: &seed, public: &public });
            assert_eq!(imported.is_ok(), group.tests.iter().any(|test| test.result == TestResult::Valid));
            let Ok(pair) = imported else {
                invalid += 1;
                continue;
            };
            valid += 1;
            assert!(group.privkey_pkcs8.is_none_or(|pkcs8| pkcs8.to_vec() == pair.private.expose()));
            let signature = scheme.sign(pair.private.expose(), SignatureInput::Message(b"m")).expect("signs");
            assert_eq!(scheme.verify(&pair.public, SignatureInput::Message(b"m"), &signature), Ok(()));
        }
        assert_min_counts((valid, invalid), counts);
    }
}

#[test]
fn rsa_pss() {
    use wycheproof::rsa_pss_verify::{TestName, TestSet};
    for (name, hash) in [
        (TestName::RsaPss2048Sha256Mgf1SaltLen32, HashFunction::Sha256),
        (TestName::RsaPss3072Sha256Mgf1SaltLen32, HashFunction::Sha256),
        (TestName::RsaPss4096Sha384Mgf1SaltLen48, HashFunction::Sha384),
        (TestName::RsaPss4096Sha512Mgf1SaltLen64, HashFunction::Sha512),
    ] {
        let set = TestSet::load(name).expect("loads");
        let tests = set.test_groups.iter().flat_map(|group| group.tests.iter().map(|test| (&group.der, test)));
        let tests =
            tests.map(|(key, test)| (key.as_ref(), test.msg.as_ref(), test.sig.as_ref(), test.result, test.tc_id));
        assert_min_counts(check_signatures(SignatureScheme::RsaPss(hash), tests), (30, 30));
    }
    // `verify` accepts only a salt as long as the hash.
    let set = TestSet::load(TestName::RsaPss2048Sha256Mgf1SaltLen0).expect("loads");
    let group = set.test_groups.first().expect("a test group");
    let test = group.tests.iter().find(|test| test.result == TestResult::Valid).expect("a valid vector");
    let scheme = SignatureScheme::RsaPss(HashFunction::Sha256);
    assert!(scheme.verify(&group.der, SignatureInput::Message(&test.msg), &test.sig).is_err());
}

#[test]
fn rsa_pkcs1() {
    use wycheproof::rsa_pkcs1_verify::{TestName, TestSet};
    for (name, hash) in [
        (TestName::Rsa2048Sha256, HashFunction::Sha256),
        (TestName::Rsa3072Sha256, HashFunction::Sha256),
        (TestName::Rsa4096Sha384, HashFunction::Sha384),
        (TestName::Rsa2048Sha512, HashFunction::Sha512),
        (TestName::Rsa4096Sha512, HashFunction::Sha512),
    ] {
        let set = TestSet::load(name).expect("loads");
        let tests = set.test_groups.iter().flat_map(|group| group.tests.iter().map(|test| (&group.der, test)));
        let tests =
            tests.map(|(key, test)| (key.as_ref(), test.msg.as_ref(), test.sig.as_ref(), test.result, test.tc_id));
        assert_min_counts(check_signatures(SignatureScheme::RsaPkcs1(hash), tests), (5, 200));
    }
}

/// Checks each signature against its expected result, and returns the valid and invalid counts. Vectors marked
/// "acceptable" (a missing NULL in the padding) must be rejected.
fn check_signatures<'a>(
    scheme: SignatureScheme,
    tests: impl Iterator<Item = (&'a [u8], &'a [u8], &'a [u8], TestResult, usize)>,
) -> (usize, usize) {
    let mut valid = 0;
    let mut invalid = 0;
    for (key, message, signature, verdict, id) in tests {
        let result = scheme.verify(key, SignatureInput::Message(message), signature);
        let is_valid = verdict == TestResult::Valid;
        assert_eq!(result.is_ok(), is_valid, "{scheme:?} test {id}");
        if is_valid { valid += 1 } else { invalid += 1 }
    }
    (valid, invalid)
}

#[test]
fn rsa_oaep() {
    use wycheproof::rsa_oaep::{TestName, TestSet};
    for name in
        [TestName::Rsa2048Sha256Mgf1Sha256, TestName::Rsa3072Sha256Mgf1Sha256, TestName::Rsa4096Sha256Mgf1Sha256]
    {
        let set = TestSet::load(name).expect("loads");
        let mut valid = 0;
        let mut invalid = 0;
        for group in &set.test_groups {
            for test in &group.tests {
                let opened = asymmetric::oaep_decrypt(&group.pkcs8, &test.label, &test.ct);
                if test.result == TestResult::Valid {
                    valid += 1;
                    let opened = opened.expect("opens");
                    assert_eq!(opened.expose(), test.pt.as_ref(), "test {}", test.tc_id);
                } else {
                    invalid += 1;
                    assert!(opened.is_err(), "test {}: {:?}", test.tc_id, test.comment);
                }
            }
        }
        assert_min_counts((valid, invalid), (10, 10));
    }
}

#[test]
fn aes_256_kwp() {
    let set = wycheproof::keywrap::TestSet::load(wycheproof::keywrap::TestName::AesKeyWrapWithPadding).expect("loads");
    let mut valid = 0;
    let mut invalid = 0;
    for test in set.test_groups.iter().filter(|group| group.key_size == 256).flat_map(|group| &group.tests) {
        let key = Secret::from_slice(&test.key).expect("256 bits");
        let opened = key_wrap::kwp_unwrap(&key, &test.ct);
        if test.result == TestResult::Valid {
            valid += 1;
            assert_eq!(opened.expect("opens").expose(), test.pt.as_ref(), "test {}", test.tc_id);
            assert_eq!(key_wrap::kwp_wrap(&key, &test.pt).as_deref(), Ok(test.ct.as_ref()), "test {}", test.tc_id);
        } else {
            invalid += 1;
            assert!(opened.is_err(), "test {}: {:?}", test.tc_id, test.comment);
        }
    }
    assert_min_counts((valid, invalid), (25, 69));
}

#[test]
fn ecdsa_p_256() {
    let set = wycheproof::ecdsa::TestSet::load(wycheproof::ecdsa::TestName::EcdsaSecp256r1Sha256).expect("loads");
    let mut valid = 0;
    let mut invalid = 0;
    for group in &set.test_groups {
        for test in &group.tests {
            let result = sign::verify_p256_spki(&group.der, &test.msg, &test.sig);
            let is_valid = test.result == TestResult::Valid;
            assert_eq!(result.is_ok(), is_valid, "test {}: {:?}", test.tc_id, test.comment);
            if is_valid { valid += 1 } else { invalid += 1 }
        }
    }
    assert!(valid >= 100 && invalid >= 200, "too few vectors: {valid} valid, {invalid} invalid");
}
