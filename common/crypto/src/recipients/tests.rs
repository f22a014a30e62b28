//! Tests of the age format, including files that the `age` tool wrote.

use std::io::Read as _;
use std::process::Command;

use base64ct::{Base64Unpadded as Base64, Encoding as _};

use super::*;

fn encrypt_bytes(recipients: &[Recipient], plain: &[u8]) -> Vec<u8> {
    let mut encryptor = encrypt(recipients, Vec::new()).expect("encrypt should succeed");
    encryptor.write_all(plain).expect("writes");
    encryptor.finish().expect("should finish")
}

fn decrypt_bytes(ciphertext: &[u8], identity: &Identity) -> Result<Vec<u8>, AgeDecryptError> {
    let identity = Identity::parse_all(std::str::from_utf8(identity.to_line().expose()).expect("text"));
    let mut plain = Vec::new();
    decrypt(ciphertext, &identity.expect("parses"))?.read_to_end(&mut plain)?;
    Ok(plain)
}

#[test]
fn only_recipients_can_decrypt() {
    let [one, two, other] = [Identity::generate(), Identity::generate(), Identity::generate()];
    let plain = vec![7; 200_000];
    let bytes = encrypt_bytes(&[one.recipient(), two.recipient()], &plain);
    assert_eq!(decrypt_bytes(&bytes, &one).expect("opens"), plain);
    assert_eq!(decrypt_bytes(&bytes, &two).expect("opens"), plain);
    assert!(matches!(decrypt_bytes(&bytes, &other), Err(AgeDecryptError::NoMatchingIdentity)));
}

#[test]
fn detects_truncation_reordering_and_bit_flips() {
    let identity = Identity::generate();
    let bytes = encrypt_bytes(&[identity.recipient()], &vec![7; 200_000]);
    let payload = bytes.len() - 200_000 - 4 * 16;
    let segment = 64 * 1_024 + 16;
    assert!(decrypt_bytes(&bytes[..bytes.len() - 1], &identity).is_err());
    // Truncation at a segment boundary is detectable only by the missing last-segment flag.
    assert!(decrypt_bytes(&bytes[..payload + 2 * segment], &identity).is_err());
    let mut swapped = bytes.clone();
    swapped[payload..payload + segment].copy_from_slice(&bytes[payload + segment..payload + 2 * segment]);
    swapped[payload + segment..payload + 2 * segment].copy_from_slice(&bytes[payload..payload + segment]);
    assert!(decrypt_bytes(&swapped, &identity).is_err());
    for at in (0..bytes.len()).step_by(997) {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        assert!(decrypt_bytes(&changed, &identity).is_err(), "byte {at}");
    }
}

#[test]
fn lengths_around_a_segment_round_trip_and_refuse_trailing_data() {
    let identity = Identity::generate();
    for (len, segments) in [(0, 1), (1, 1), (65_535, 1), (65_536, 1), (65_537, 2), (131_072, 2)] {
        let mut bytes = encrypt_bytes(&[identity.recipient()], &vec![7; len]);
        assert_eq!(bytes.len(), 168 + 16 + len + 16 * segments);
        assert_eq!(decrypt_bytes(&bytes, &identity).expect("opens"), vec![7; len]);
        bytes.push(0);
        let mut reader = decrypt(bytes.as_slice(), std::slice::from_ref(&identity)).expect("valid header");
        assert!(reader.read_to_end(&mut Vec::new()).is_err(), "{len}");
        assert!(reader.read(&mut [0]).is_err(), "reading again must not report the end of the stream");
    }
}

#[test]
fn empty_last_segment_is_refused_after_data() {
    let key = || aead::Key::new(&[7; 32]);
    let mut bytes = Vec::new();
    key().seal_into([0; 12], &[], &vec![7; 65_536], &mut bytes).expect("seals");
    key().seal_into([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1], &[], &[], &mut bytes).expect("seals");
    let mut plain = Vec::new();
    assert!(DecryptingReader::new(key(), bytes.as_slice()).read_to_end(&mut plain).is_err());
    assert_eq!(plain.len(), 65_536);
}

#[test]
fn decrypts_files_from_the_age_tool() {
    let fixture = |name: &str| std::fs::read(format!("../../tests/fixtures/age/{name}")).expect("fixture exists");
    let text = String::from_utf8(fixture("identity.txt")).expect("text");
    let identity = &Identity::parse_all(&text).expect("parses")[0];
    assert!(text.contains(&format!("# public key: {}\n", identity.recipient())));
    assert!(text.trim_end().as_bytes().ends_with(identity.to_line().expose()));
    assert_eq!(decrypt_bytes(&fixture("empty.age"), identity).expect("opens"), b"");
    assert_eq!(decrypt_bytes(&fixture("two-segments.age"), identity).expect("opens"), vec![0; 65_537]);
}

#[test]
#[ignore = "needs the `age` tool"]
fn age_tool_decrypts_our_files_and_encrypts_to_our_keys() {
    let (dir, identity) = (tempfile::tempdir().expect("create temp dir"), Identity::generate());
    std::fs::write(dir.path().join("key"), identity.to_line().expose()).expect("writes");
    let age = |args: &[&str], input: &[u8]| {
        std::fs::write(dir.path().join("in"), input).expect("writes");
        let output = Command::new("age").args(args).arg("in").current_dir(&dir).output().expect("age is installed");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    };
    let mut recipients: Vec<_> = (1..RECIPIENTS_MAX).map(|_| Identity::generate().recipient()).collect();
    recipients.push(identity.recipient());
    // The last length needs a second byte of the segment counter.
    for len in [0, 1, 65_535, 65_536, 65_537, 131_072, 258 * 65_536 + 1] {
        let plain: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
        assert!(age(&["-d", "-i", "key"], &encrypt_bytes(&recipients, &plain)) == plain, "{len}");
        let theirs = age(&["-r", &identity.recipient().to_string()], &plain);
        assert!(decrypt_bytes(&theirs, &identity).expect("opens") == plain, "{len}");
    }
}

/// Each header has a valid MAC, so only its syntax decides.
#[test]
fn unknown_stanzas_are_skipped_and_malformed_ones_refused() {
    let (identity, file_key) = (Identity::generate(), entropy::secret());
    let valid = header::encode(&[identity.recipient()], &file_key).expect("encodes");
    let (start, mac_key) =
        (valid.split_once("---").expect("has a MAC").0, hkdf_sha256(file_key.expose(), &[], b"header"));
    let (key, full_line) = (Base64::encode_string(&identity.recipient().0), "A".repeat(64));
    for (stanza, is_valid) in [
        ("-> other a b\nAAAA\n".to_owned(), true),
        (format!("-> other\n{full_line}\n\n"), true),
        (format!("-> other\n{full_line}\n"), false),
        (format!("-> other\n{full_line}AAAA\n\n"), false),
        ("-> other  a\n\n".to_owned(), false),
        ("-> other\r\n\n".to_owned(), false),
        ("-> other\nAA==\n".to_owned(), false),
        ("-> other\nAB\n".to_owned(), false),
        ("-> scrypt AAAA 10\nAAAA\n".to_owned(), false),
        (format!("-> X25519 {key} extra\n{key}\n"), false),
        (format!("-> X25519 {key}\n{key}A\n"), false),
    ] {
        let text = format!("{start}{stanza}---");
        let mac = Base64::encode_string(&crate::mac::hmac_sha256(mac_key.expose(), &[text.as_bytes()]));
        let read = header::read_file_key(&mut format!("{text} {mac}\n").as_bytes(), std::slice::from_ref(&identity));
        assert_eq!(read.is_ok(), is_valid, "{stanza}");
    }
}

#[test]
fn modified_header_and_small_order_points_are_refused() {
    let identity = Identity::generate();
    let bytes = encrypt_bytes(&[Identity::generate().recipient(), identity.recipient()], b"data");
    for at in 0..bytes.len() {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        assert!(decrypt_bytes(&changed, &identity).is_err(), "byte {at}");
        assert!(decrypt_bytes(&bytes[..at], &identity).is_err(), "truncated at {at}");
    }
    assert!(encrypt(&[Recipient([0; 32])], Vec::new()).is_err());
    let zero = Base64::encode_string(&[0; 32]);
    let header = format!("age-encryption.org/v1\n-> X25519 {zero}\n{zero}\n--- {zero}\n");
    assert!(matches!(decrypt_bytes(header.as_bytes(), &identity), Err(AgeDecryptError::Header)));
}

#[test]
fn oversized_header_is_rejected_early() {
    let identity = Identity::generate();
    let line = format!("-> X25519 {}\n{}\n", "A".repeat(43), "A".repeat(43));
    let endless = format!("age-encryption.org/v1\n{}", line.repeat(1_000_000));
    let mut input = io::BufReader::new(endless.as_bytes());
    assert!(matches!(decrypt(&mut input, &[identity]), Err(AgeDecryptError::Header)));
    let mut rest = Vec::new();
    input.read_to_end(&mut rest).expect("reads");
    assert!(rest.len() > endless.len() - 64 * 1_024, "{} of {} bytes remain unread", rest.len(), endless.len());
}

#[test]
fn key_encodings_match_age() {
    let identity = Identity::generate();
    let text = identity.recipient().to_string();
    assert!(text.starts_with("age1"));
    assert_eq!(Recipient::parse(&text), Ok(identity.recipient()));
    assert_eq!(Recipient::parse("age1nothing"), Err(AgeKeyError::Recipient));
    assert_eq!(Identity::parse_all("# a comment\n").map(|identities| identities.len()), Err(AgeKeyError::Identity));
    assert_eq!(format!("{identity:?}"), "Identity(redacted)");
    assert!(encrypt(&[], Vec::new()).is_err());
    assert!(encrypt(&vec![identity.recipient(); RECIPIENTS_MAX + 1], Vec::new()).is_err());
}
