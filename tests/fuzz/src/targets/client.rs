//! Fuzz targets for input to the SDK, CLI and agent: join tokens, trust documents, key files and addresses.

use ::crypto::{Secret, SecretBytes};
use ::types::{ClusterId, NodeId, SpkiHash, Time, TokenId, TrustDomain};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_client::{Address, IndexToken};
use prost::Message as _;
use transport::credentials::{Protection, decode_key, encode_key};
use transport::join_token::{JoinToken, TokenKind};
use transport::ssh_agent;
use transport::trust::{self, TrustDocument, TrustStatement, TrustedNode};

use super::{test_signer, text, text_seeds};
use crate::Target;

/// A join token payload. The target appends a valid checksum.
pub(super) const TOKEN: Target = Target::new("client-token", token, || {
    let token = |kind, endpoint| JoinToken {
        cluster_id: ClusterId([1; 16]),
        kind,
        endpoints: vec![Address::parse(endpoint).unwrap()],
        cluster_key_hash: SpkiHash([2; 32]),
        id: TokenId([3; 16]),
        secret: Secret::from_bytes([4; 32]),
        expires: Time(1_795_358_000_000),
    };
    let payload = |token: JoinToken| {
        let bytes = URL_SAFE_NO_PAD.decode(&token.encode().unwrap().as_str()[5..]).unwrap();
        bytes[..bytes.len() - 4].to_vec()
    };
    vec![payload(token(TokenKind::Node, "127.0.0.1:7443")), payload(token(TokenKind::Node, "[::1]:7443"))]
})
.tokens(&[b"localhost:7443", b"[::1]", b"\x80\x00", b":443"]);

/// A trust document from a server that is not trusted yet.
pub(super) const TRUST: Target = Target::new("client-trust", trust_document, || {
    let document = trust::sign(&statement(), &test_signer());
    vec![document.encode_to_vec(), statement().encode()]
});

/// Private key files, up to the point where a passphrase is required.
pub(super) const KEY_FILE: Target = Target::new("client-key-file", key_file, || {
    let plain = encode_key(&test_signer(), &Protection::DangerousUnencrypted).unwrap();
    let cheap_params =
        ::crypto::password::Params::new(8, 1, 1).or_else(|_| ::crypto::password::Params::new(19_456, 2, 1)).unwrap();
    let encrypted =
        encode_key(&test_signer(), &Protection::Encrypted(&SecretBytes::from_vec(b"words".to_vec()), cheap_params))
            .unwrap();
    vec![plain.as_bytes().to_vec(), encrypted.as_bytes().to_vec()]
})
.tokens(&[
    b"-----BEGIN ",
    b"PRIVATE KEY-----",
    b"CHANCERY ENCRYPTED ",
    b"-----END ",
    b"\n",
    b"\r\n",
    b"Proc-Type: 4,ENCRYPTED\n\n",
]);

/// An OpenSSH public key line, or ssh-agent's reply to a signing request.
pub(super) const SSH_KEY: Target = Target::new("client-ssh-key", ssh_key, || {
    let line = "ecdsa-sha2-nistp256 AAAAE2VjZHNhLXNoYTItbmlzdHAyNTYAAAAIbmlzdHAyNTYAAABBBNeXUXktqeyiCKkTl8\
                O4hCteIrxD551OvTFjMo2laIMe9+RgybWH2VL6Tlot17A/oyf3Q3tUl+PfzHg2CA6er5s=";
    ssh_agent::parse_public_key(line).expect("seed should parse");
    let reply = b"\0\0\0\x25\0\0\0\x13ecdsa-sha2-nistp256\0\0\0\x0a\0\0\0\x01\x01\0\0\0\x01\x02";
    ssh_agent::parse_signature(reply).expect("seed should parse");
    vec![line.into(), reply.to_vec()]
});

/// Addresses, index tokens (read consistency positions) and socket paths.
pub(super) const TEXT: Target = Target::new("client-text", parse_text, || {
    text_seeds(&[
        "127.0.0.1:7443",
        "[::1]:7443,node.example",
        "node.example:443",
        "unix:///run/a.sock",
        "18446744073709551615",
        "[fe80::1%1]:1",
    ])
})
.tokens(&[b"[", b"]", b":", b",", b"::", b"unix:", b"//", b"+1", b"%"])
.bytes_max(600);

fn token(input: &[u8]) {
    let digest = ::crypto::hash::sha256(input);
    let with_checksum = [input, &digest[..4]].concat();
    for encoded in [URL_SAFE_NO_PAD.encode(with_checksum), String::from_utf8_lossy(input).into_owned()] {
        let text = format!("chy1.{encoded}");
        if let Ok(token) = JoinToken::parse(&text) {
            assert_eq!(token.encode().unwrap().as_str(), text.trim(), "accepted a non-canonical join token encoding");
        }
    }
}

fn statement() -> TrustStatement {
    TrustStatement {
        cluster_id: ClusterId([1; 16]),
        generation: 1,
        sequence: 7,
        nodes: vec![TrustedNode {
            node: NodeId(1),
            spki: SpkiHash([2; 32]),
            api_address: Address::parse("127.0.0.1:7443").unwrap(),
            site: "east".to_owned(),
        }],
        trust_domain: TrustDomain::parse("example.org").unwrap(),
        x509_authorities: vec![vec![3; 40]],
    }
}

fn trust_document(input: &[u8]) {
    if let Ok(statement) = TrustStatement::decode(input) {
        assert_eq!(TrustStatement::decode(&statement.encode()).as_ref().ok(), Some(&statement));
    }
    let Ok(wire) = ::proto::cluster::v1::TrustDocument::decode(input) else { return };
    let key_hash = ::ca::spki_hash(&test_signer().spki_der());
    if let Ok(document) = TrustDocument::verify(wire, key_hash) {
        assert_eq!(*document.statement(), statement(), "accepted a forged trust statement");
        assert!(TrustDocument::verify(document.wire().clone(), SpkiHash([0; 32])).is_err());
    }
}

fn key_file(input: &[u8]) {
    let was_prompted = std::cell::Cell::new(false);
    let prompt = || {
        was_prompted.set(true);
        Err("no passphrase available".to_owned())
    };
    if let Ok(key) = decode_key(input, &prompt) {
        assert!(!was_prompted.get());
        let encoded = encode_key(&key, &Protection::DangerousUnencrypted).unwrap();
        assert_eq!(decode_key(encoded.as_bytes(), &prompt).unwrap().spki_der(), key.spki_der());
    }
}

fn ssh_key(input: &[u8]) {
    if let Some(point) = text(input).and_then(|line| ssh_agent::parse_public_key(line).ok()) {
        assert!(::crypto::sign::point_from_spki(&::crypto::sign::p256_spki(&point)).is_some());
    }
    assert!(ssh_agent::parse_signature(input).is_none_or(|der| der.len() <= 72));
}

fn parse_text(input: &[u8]) {
    let Some(text) = text(input) else { return };
    if let Ok(address) = Address::parse(text) {
        assert_eq!(Address::parse(address.as_str()).as_ref(), Ok(&address));
        assert!(!address.host().is_empty());
    }
    if let Ok(list) = Address::parse_list(text) {
        let joined = list.iter().map(Address::as_str).collect::<Vec<_>>().join(",");
        assert_eq!(Address::parse_list(&joined), Ok(list));
    }
    if let Ok(token) = text.parse::<IndexToken>() {
        assert_eq!(token.to_string().parse(), Ok(token));
    }
    if let Ok(path) = chancery_client::workload::socket_path(text) {
        assert!(path.is_absolute());
    }
}
