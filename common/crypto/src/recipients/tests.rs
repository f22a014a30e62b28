//! Tests of the age format, including files that the `age` tool wrote.

use std::io::Read as _;
use std::process::Command;

use base64ct::{Base64Unpadded as Base64, Encoding as _};

use super::*;

/// A key generator for each type.
const GENERATORS: [fn() -> Identity; 2] = [Identity::generate, generate_x25519];

fn generate_x25519() -> Identity {
    Identity::X25519(entropy::secret())
}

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
    for generate in GENERATORS {
        let identities: Vec<_> = (0..RECIPIENTS_MAX).map(|_| generate()).collect();
        let bytes = encrypt_bytes(&identities.iter().map(Identity::recipient).collect::<Vec<_>>(), b"data");
        assert_eq!(decrypt_bytes(&bytes, &identities[0]).expect("opens"), b"data");
        assert_eq!(decrypt_bytes(&bytes, &identities[RECIPIENTS_MAX - 1]).expect("opens"), b"data");
        for other in GENERATORS {
            assert!(matches!(decrypt_bytes(&bytes, &other()), Err(AgeDecryptError::NoMatchingIdentity)));
        }
    }
}

#[test]
fn recipient_types_cannot_be_mixed_but_identity_types_can() {
    let identities = GENERATORS.map(|generate| generate());
    let recipients = identities.each_ref().map(Identity::recipient);
    assert_eq!(check_same_type(&recipients), Err(AgeKeyError::MixedRecipients));
    assert!(encrypt(&recipients, Vec::new()).is_err());
    for recipient in recipients {
        assert!(decrypt(encrypt_bytes(&[recipient], b"").as_slice(), &identities).is_ok());
    }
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
        assert_eq!(bytes.len(), 1_627 + 16 + len + 16 * segments);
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
    for (identity_file, file, plain) in [
        ("identity.txt", "empty.age", Vec::new()),
        ("identity.txt", "two-segments.age", vec![0; 65_537]),
        ("hybrid-identity.txt", "hybrid.age", b"post-quantum\n".to_vec()),
    ] {
        let text = String::from_utf8(fixture(identity_file)).expect("text");
        let identity = &Identity::parse_all(&text).expect("parses")[0];
        assert!(text.contains(&format!("# public key: {}\n", identity.recipient())));
        assert!(text.trim_end().as_bytes().ends_with(identity.to_line().expose()));
        assert_eq!(decrypt_bytes(&fixture(file), identity).expect("opens"), plain);
    }
}

#[test]
#[ignore = "needs age 1.3 or later"]
fn age_tool_decrypts_our_files_and_encrypts_to_our_keys() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let run = |program: &str, args: &[&str]| {
        let output = Command::new(program).args(args).current_dir(&dir).output().expect("age is installed");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    };
    let age = |args: &[&str], input: &[u8]| {
        std::fs::write(dir.path().join("in"), input).expect("writes");
        run("age", &[args, &["in"]].concat())
    };
    let theirs = String::from_utf8(run("age-keygen", &["-pq"])).expect("text");
    let theirs = Identity::parse_all(&theirs).expect("parses").remove(0);
    let [hybrid, x25519] = GENERATORS;
    for (identity, generate) in [(theirs, hybrid), (hybrid(), hybrid), (x25519(), x25519)] {
        std::fs::write(dir.path().join("key"), identity.to_line().expose()).expect("writes");
        assert_eq!(run("age-keygen", &["-y", "key"]), format!("{}\n", identity.recipient()).into_bytes());
        let mut recipients: Vec<_> = (1..RECIPIENTS_MAX).map(|_| generate().recipient()).collect();
        recipients.push(identity.recipient());
        let lines: Vec<_> = recipients.iter().map(ToString::to_string).collect();
        std::fs::write(dir.path().join("recipients"), lines.join("\n")).expect("writes");
        // The last length needs a second byte of the segment counter.
        for len in [0, 1, 65_535, 65_536, 65_537, 131_072, 258 * 65_536 + 1] {
            let plain: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
            assert!(age(&["-d", "-i", "key"], &encrypt_bytes(&recipients, &plain)) == plain, "{len}");
            assert!(decrypt_bytes(&age(&["-R", "recipients"], &plain), &identity).expect("opens") == plain, "{len}");
        }
    }
}

/// Each header has a valid MAC, so only its syntax decides.
#[test]
fn unknown_stanzas_are_skipped_and_malformed_ones_refused() {
    let identity = Identity::generate();
    let file_key = entropy::secret();
    let valid = header::encode(&[identity.recipient()], &file_key).expect("encodes");
    let start = valid.split_once("---").expect("has a MAC").0;
    let mac_key = hkdf_sha256(file_key.expose(), &[], b"header");
    let key = Base64::encode_string(&[9; 32]);
    let full_line = "A".repeat(64);
    let enc = Base64::encode_string(&[9; xwing::ENC_BYTES]);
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
        (format!("-> mlkem768x25519 {enc}\n{key}\n"), true),
        (format!("-> mlkem768x25519 {enc} extra\n{key}\n"), false),
        (format!("-> mlkem768x25519 {key}\n{key}\n"), false),
        (format!("-> mlkem768x25519 {enc}\n{key}A\n"), false),
        (format!("-> X25519 {key}\n{key}\n"), true),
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
    // A hybrid header is 12 times as long, so only a sample of its bytes is changed.
    for (generate, step) in GENERATORS.into_iter().zip([29, 1]) {
        let identity = generate();
        let bytes = encrypt_bytes(&[generate().recipient(), identity.recipient()], b"data");
        for at in (0..bytes.len()).step_by(step) {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert!(decrypt_bytes(&changed, &identity).is_err(), "byte {at}");
            assert!(decrypt_bytes(&bytes[..at], &identity).is_err(), "truncated at {at}");
        }
    }
    assert!(encrypt(&[Recipient::X25519([0; 32])], Vec::new()).is_err());
    assert!(encrypt(&[Recipient::Hybrid(Box::new([0; xwing::PUBLIC_KEY_BYTES]))], Vec::new()).is_err());
    let zero = Base64::encode_string(&[0; 32]);
    let enc = Base64::encode_string(&[0; xwing::ENC_BYTES]);
    let header =
        format!("age-encryption.org/v1\n-> X25519 {zero}\n{zero}\n-> mlkem768x25519 {enc}\n{zero}\n--- {zero}\n");
    for generate in GENERATORS {
        assert!(matches!(decrypt_bytes(header.as_bytes(), &generate()), Err(AgeDecryptError::Header)));
    }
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
    assert!(text.starts_with("age1pq1") && text.len() == 1_959);
    assert_eq!(abbreviate(&text), format!("{}…{}", &text[..24], &text[1_951..]));
    let short = generate_x25519().recipient().to_string();
    assert_eq!(abbreviate(&short), short);
    assert_eq!(Recipient::parse(&text), Ok(identity.recipient()));
    assert_eq!(Recipient::parse("age1nothing"), Err(AgeKeyError::Recipient));
    assert_eq!(Identity::parse_all("# a comment\n").map(|identities| identities.len()), Err(AgeKeyError::Identity));
    assert_eq!(format!("{identity:?}"), "Identity(redacted)");
    assert!(encrypt(&[], Vec::new()).is_err());
    assert!(encrypt(&vec![identity.recipient(); RECIPIENTS_MAX + 1], Vec::new()).is_err());
}
