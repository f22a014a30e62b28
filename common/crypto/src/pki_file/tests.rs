//! Reads real OpenSSL output, as written and after typical editing and transport.

use super::*;
use crate::asymmetric::KeyType;

fn fixture(name: &str) -> Vec<u8> {
    std::fs::read(format!("{}/../../tests/fixtures/openssl/{name}", env!("CARGO_MANIFEST_DIR"))).expect(name)
}

fn text(name: &str) -> String {
    String::from_utf8(fixture(name)).expect("text")
}

/// The file itself and, if it is text, other encodings of it.
fn variants(file: Vec<u8>) -> Vec<Vec<u8>> {
    let Ok(text) = String::from_utf8(file.clone()) else { return vec![[&file[..], b"\r\n"].concat(), file] };
    let crlf = text.replace('\n', "\r\n");
    let marked = format!("\u{feff}{crlf}");
    vec![
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        crlf.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        marked.into_bytes(),
        crlf.into_bytes(),
        text.trim_end().into(),
        text.replace('\n', " \n    ").into(),
        [b"friendlyName: caf\xe9\n", &file[..], b"trailing text"].concat(),
        file,
    ]
}

#[test]
fn private_keys_are_read_in_every_format() {
    let p256 = ["p256.key", "p256-sec1.key", "p256-sec1.der", "p256-pkcs8.der"].as_slice();
    let rsa = ["rsa2048.key", "rsa2048-pkcs1.key", "rsa2048-pkcs1.der", "pkcs12-key.pem", "pkcs12-all.pem"].as_slice();
    for (kind, public, names) in [(KeyType::P256, "p256.pub", p256), (KeyType::Rsa2048, "rsa2048.pub", rsa)] {
        let public = public_key(&fixture(public)).expect("valid public key");
        for name in names {
            for file in variants(fixture(name)) {
                assert!(is_pem_or_der(&file), "{name}");
                let key = private_key(&file).expect(name);
                assert_eq!(kind.import(key.expose()).expect(name).public, public, "{name}");
            }
        }
    }
    assert!(KeyType::Ed25519.import(private_key(&fixture("ed25519.key")).expect("reads").expose()).is_ok());
    assert_eq!(public_key(&fixture("rsa2048-pkcs1.pub")), public_key(&fixture("rsa2048.pub")));
}

#[test]
fn unusable_private_keys_have_specific_errors() {
    let key = text("p256.key");
    for (file, error) in [
        (fixture("encrypted-pkcs8.key"), PkiFileError::Encrypted),
        (fixture("encrypted-pkcs8.der"), PkiFileError::Encrypted),
        (fixture("encrypted-sec1.key"), PkiFileError::Encrypted),
        (fixture("localhost.p12"), PkiFileError::Pkcs12),
        (key.replace("PRIVATE", "OPENSSH PRIVATE").into(), PkiFileError::OpenSsh),
        (fixture("ca.crt"), PkiFileError::Missing("private key")),
        (Vec::new(), PkiFileError::Missing("private key")),
        (key.repeat(2).into(), PkiFileError::Ambiguous("private key")),
        (key[..100].into(), PkiFileError::Malformed("private key")),
    ] {
        assert_eq!(private_key(&file).map(drop), Err(error));
    }
}

#[test]
fn request_is_extracted_from_mixed_file() {
    let key = text("rsa2048.key");
    let request = text("rsa2048.csr");
    let der = fixture("rsa2048-csr.der");
    for file in [
        format!("{key}{request}").into_bytes(),
        format!("{request}{key}").into_bytes(),
        format!("{}{request}", key.trim_end()).into_bytes(),
        format!("{key}\u{feff}{request}").into_bytes(),
        [fixture("rsa2048-pkcs1.der"), der.clone()].concat(),
    ] {
        for file in variants(file) {
            assert_eq!(certificate_request(&file).as_ref(), Ok(&der));
        }
    }
    assert!(certificate_request(&fixture("new-header.csr")).is_ok());
}

#[test]
fn private_key_is_never_returned_as_public() {
    let mislabeled = ["CERTIFICATE REQUEST", "CERTIFICATE", "PUBLIC KEY"]
        .map(|label| text("p256.key").replace("PRIVATE KEY", label).into_bytes());
    let keys = ["p256.key", "p256-sec1.der", "p256-pkcs8.der", "rsa2048-pkcs1.der", "localhost.p12"].map(fixture);
    for file in mislabeled.iter().chain(&keys) {
        assert!(certificate_request(file).is_err() && certificates(file).is_err() && public_key(file).is_err());
    }
}

#[test]
fn certificates_are_returned_in_order() {
    let ca = fixture("ca.der");
    let leaf = certificates(&fixture("localhost.crt")).expect("reads").remove(0);
    for file in variants(fixture("pkcs12-all.pem")).into_iter().chain([[&leaf[..], &ca].concat()]) {
        assert_eq!(certificates(&file), Ok(vec![leaf.clone(), ca.clone()]));
    }
    let commented_out = format!("# {}{}", text("localhost.crt"), text("ca.crt"));
    assert_eq!(certificates(commented_out.as_bytes()), Ok(vec![ca]));
    let truncated = format!("{}\n{}", &text("localhost.crt")[..200], text("ca.crt"));
    assert_eq!(certificates(truncated.as_bytes()), Err(PkiFileError::Malformed("certificate")));
}

#[test]
fn raw_secrets_are_not_mistaken_for_key_files() {
    for secret in [&[0x30; 50][..], &[0xff, 0xfe, 1, 2, 3], b"a shared secret\n", b""] {
        assert!(!is_pem_or_der(secret));
    }
}

/// Encodes a keystore with a chain of two certificates and one root.
fn keystore(password: &str) -> Vec<u8> {
    let key = private_key(&fixture("rsa2048.key")).expect("key");
    let chain = certificates(&fixture("pkcs12-all.pem")).expect("certificates");
    let store = Keystore { alias: "svid", key: key.expose(), chain: &chain, roots: &[fixture("ca.der")] };
    store.encode(password, &[7; 32]).expect("encodes")
}

/// Update the hash only if `openssl_and_keytool_read_the_keystore` passes.
#[test]
fn keystore_has_the_bytes_that_openssl_and_keytool_read() {
    assert_eq!(
        hex::encode(crate::hash::sha256(&keystore("changeit"))),
        "3de68b0cdfc4575d4d125d57175f3fae5a1d534414b97301ce927aa845f5b9a5"
    );
}

#[test]
#[ignore = "needs `openssl` and Java's `keytool`"]
fn openssl_and_keytool_read_the_keystore() {
    let file = tempfile::NamedTempFile::new().expect("create temp file");
    let run = |program: &str, args: &[&str]| {
        let output = std::process::Command::new(program).args(args).arg(file.path()).output().expect(program);
        output.status.success().then_some(output.stdout)
    };
    let openssl = |password: &str| run("openssl", &["pkcs12", "-nodes", "-passin", &format!("pass:{password}"), "-in"]);
    let chain = certificates(&fixture("pkcs12-all.pem")).expect("certificates");
    let key = private_key(&fixture("rsa2048.key")).expect("key");
    for password in ["", "contraseña 🔑", &"long".repeat(20), "changeit"] {
        std::fs::write(&file, keystore(password)).expect("writes");
        let pem = openssl(password).expect(password);
        assert_eq!(private_key(&pem).expect("key").expose(), key.expose());
        assert_eq!(certificates(&pem), Ok([&[fixture("ca.der")], chain.as_slice()].concat()));
        assert_eq!(openssl("wrong"), None);
    }
    let keytool = |args: &[&str]| {
        let output = run("keytool", &[args, &["-J-Duser.language=en", "-storepass", "changeit", "-keystore"]].concat());
        String::from_utf8(output.expect("keytool succeeds")).expect("text")
    };
    let list = keytool(&["-list", "-v"]);
    for line in ["contains 2 entries", "name: authority-0", "trustedCertEntry", "PrivateKeyEntry", "chain length: 2"] {
        assert!(list.contains(line), "{list}");
    }
    // Signing a request needs the private key.
    assert!(certificate_request(keytool(&["-certreq", "-alias", "svid"]).as_bytes()).is_ok());
}

#[test]
fn traditional_keys_equal_those_of_openssl() {
    for (pkcs8, traditional) in [("p256.key", "p256-sec1.der"), ("rsa2048.key", "rsa2048-pkcs1.der")] {
        let key = private_key(&fixture(pkcs8)).expect(pkcs8);
        assert_eq!(traditional_private_key(key.expose()).expect(pkcs8).expose(), fixture(traditional), "{pkcs8}");
    }
    assert!(traditional_private_key(private_key(&fixture("ed25519.key")).expect("reads").expose()).is_none());
}
