//! The inputs of the test vectors, and the deterministic generator of the vector files.

use kms::{Algorithm, Binding, EncryptionContext, EnvelopeHeader, KeyMaterial, StreamEncryptor, UnaryCipher, envelope};
use types::{KeyId, NamespaceName};

use crate::{
    InvalidVector, Vector, VectorFiles, VectorSet, counting_plaintext,
    reference::{self, HeaderPrefix, SEGMENT_BYTES},
};

/// Longer ciphertexts are stored in separate files.
const INLINE_BYTES_MAX: usize = 1_024;

const KEY_ID: [u8; 16] = [0x11; 16];
const VERSION: u32 = 7;

struct Case {
    name: &'static str,
    algorithm: Algorithm,
    kind: Kind,
    /// Whether the unary ciphertext or the wrapped data key has the XAES derivation.
    is_xaes: bool,
    key_id: [u8; 16],
    version: u32,
    namespace: &'static str,
    context: &'static [(&'static str, &'static str)],
    aad: Vec<u8>,
    plaintext: Plaintext,
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Unary,
    Stream,
    StandardFile,
    /// A standard file, rewrapped under the next version of a ChaCha20-Poly1305 key.
    RewrappedFile,
    /// A legacy file that a development build converted under the next version of its key.
    ConvertedFile,
}

enum Plaintext {
    Inline(Vec<u8>),
    Counting(usize),
}

/// Generates all vector files. Valid ciphertexts come from `kms`; intermediate values, converted files and invalid
/// ciphertexts come from the reference implementation.
#[must_use]
pub fn generate() -> VectorFiles {
    let mut files = VectorFiles::new();
    let vectors = cases().iter().map(|case| vector(case, &mut files)).collect();
    let refused = invalid_vectors(&mut files);
    let set = VectorSet { specification: "docs/spec/ciphertext.md".to_owned(), vectors, refused };
    let mut json = serde_json::to_vec_pretty(&set).expect("failed to serialize vectors");
    json.push(b'\n');
    files.insert("vectors.json".to_owned(), json);
    files
}

fn cases() -> Vec<Case> {
    use Kind::{ConvertedFile, RewrappedFile, StandardFile, Stream, Unary};
    use Plaintext::{Counting, Inline};
    let case = |name, kind, context, aad: &[u8], plaintext| Case {
        name,
        algorithm: Algorithm::Aes256Gcm,
        kind,
        is_xaes: false,
        key_id: KEY_ID,
        version: VERSION,
        namespace: "default",
        context,
        aad: aad.to_vec(),
        plaintext,
    };
    let example = |name| Case {
        key_id: std::array::from_fn(|i| 0x10 + u8::try_from(i).expect("small")),
        version: 3,
        namespace: "payments",
        ..case(name, Unary, &[("tenant", "acme"), ("purpose", "card")], b"row 7", Inline(b"attack at dawn".to_vec()))
    };
    let chacha = |case| Case { algorithm: Algorithm::ChaCha20Poly1305, ..case };
    let file = |name, kind| case(name, kind, &[("path", "/etc/motd")], b"aad", Inline(b"a small file\n".to_vec()));
    vec![
        example("unary"),
        case("unary-empty", Unary, &[], b"", Inline(Vec::new())),
        Case { version: u32::MAX, ..case("unary-last-version", Unary, &[("a", "")], b"", Inline(vec![0; 32])) },
        // Keys sort bytewise: uppercase before lowercase, and a non-ASCII byte after every ASCII byte.
        case(
            "unary-utf-8-context",
            Unary,
            &[("\u{e9}", "composed"), ("b", "1"), ("B", "2"), ("e\u{301}", "decomposed")],
            &[0xff, 0x00],
            Inline("Grüße".as_bytes().to_vec()),
        ),
        case("stream-empty", Stream, &[("file", "a")], b"", Inline(Vec::new())),
        case("stream-short", Stream, &[("file", "a")], b"", Inline(b"one short segment".to_vec())),
        case("stream-one-full-segment", Stream, &[], b"aad", Counting(SEGMENT_BYTES)),
        case("stream-two-segments", Stream, &[], b"aad", Counting(SEGMENT_BYTES + 1)),
        chacha(case("unary-chacha20", Unary, &[("tenant", "acme")], b"row 7", Inline(b"attack at dawn".to_vec()))),
        chacha(case("stream-chacha20", Stream, &[("file", "a")], b"", Inline(b"one short segment".to_vec()))),
        file("envelope-standard", StandardFile),
        case("envelope-standard-empty", StandardFile, &[], b"", Inline(Vec::new())),
        case("envelope-standard-two-segments", StandardFile, &[], b"", Counting(SEGMENT_BYTES + 100)),
        chacha(file("envelope-standard-chacha20", StandardFile)),
        file("envelope-rewrapped", RewrappedFile),
        file("envelope-converted", ConvertedFile),
        Case { is_xaes: true, ..example("unary-xaes") },
        Case { is_xaes: true, ..case("unary-xaes-empty", Unary, &[], b"", Inline(Vec::new())) },
        Case { is_xaes: true, ..file("envelope-standard-xaes", StandardFile) },
        example("unary-hkdf-with-marker"),
    ]
}

fn vector(case: &Case, files: &mut VectorFiles) -> Vector {
    let Case { name, algorithm, kind, is_xaes, key_id, version, namespace, context, aad, plaintext } = case;
    let material = material();
    let salt = salt(name);
    let pairs: Vec<_> = context.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    let plaintext_bytes = match plaintext {
        Plaintext::Inline(bytes) => bytes.clone(),
        Plaintext::Counting(len) => counting_plaintext(*len),
    };
    let (encrypted, data_key) = encrypt_case(case, &plaintext_bytes, salt);

    let mut sorted = pairs.clone();
    sorted.sort();
    let d = reference::digest(namespace, &sorted, aad, None);
    let flags = match kind {
        Kind::Unary => 0,
        Kind::Stream => 1,
        Kind::StandardFile | Kind::RewrappedFile => 7,
        Kind::ConvertedFile => 15,
    };
    let input_key = data_key.unwrap_or(material);
    let version = if matches!(kind, Kind::RewrappedFile | Kind::ConvertedFile) { version + 1 } else { *version };
    let suite = if *algorithm == Algorithm::ChaCha20Poly1305 { 2 } else { 1 };
    let header = HeaderPrefix::new(flags, *key_id, version, salt).with_suite(suite);
    let values = match kind {
        Kind::Unary if *is_xaes => header.derive_xaes(&material, &reference::binding(namespace, &sorted, aad)),
        _ => header.derive(&input_key, &d),
    };
    let (ciphertext, ciphertext_file) = store_ciphertext(name, encrypted, files);
    Vector {
        name: (*name).to_owned(),
        namespace: (*namespace).to_owned(),
        context: pairs,
        aad: hex::encode(aad),
        material: hex::encode(material),
        key_id: hex::encode(key_id),
        version,
        salt: hex::encode(salt),
        data_key: data_key.map(hex::encode),
        plaintext: matches!(plaintext, Plaintext::Inline(_)).then(|| hex::encode(&plaintext_bytes)),
        plaintext_counting: matches!(plaintext, Plaintext::Counting(_)).then_some(plaintext_bytes.len()),
        d: if flags < 7 && !is_xaes { hex::encode(d) } else { String::new() },
        prk: hex::encode(values.prk),
        info_enc: hex::encode(values.info_enc),
        info_commit: hex::encode(values.info_commit),
        xaes_key: values.xaes_key.map(hex::encode),
        key: hex::encode(values.key),
        commitment: hex::encode(values.commitment),
        ciphertext,
        ciphertext_file,
    }
}

/// Encrypts a case. Returns the ciphertext and, for an envelope file, its data key.
fn encrypt_case(case: &Case, plaintext_bytes: &[u8], salt: [u8; 32]) -> (Vec<u8>, Option<[u8; 32]>) {
    let key =
        |version, algorithm| KeyMaterial::new(KeyId(case.key_id), version, algorithm, &material()).expect("locks");
    let material = key(case.version, case.algorithm);
    let namespace = NamespaceName::parse(case.namespace).expect("invalid namespace name");
    let context = EncryptionContext::new(case.context.iter().copied()).expect("invalid encryption context");
    let binding = Binding::new(&namespace, &context, &case.aad).expect("invalid binding");
    let encrypt = |material: &KeyMaterial, salt, plaintext: &[u8]| {
        let encrypted = if case.is_xaes {
            UnaryCipher::default().encrypt(material, &binding, salt, plaintext)
        } else {
            kms::encrypt(material, &binding, salt, plaintext)
        };
        encrypted.expect("short")
    };
    let wrap = |material: &KeyMaterial, key: &[u8; 32]| encrypt(material, wrapping_salt(), key);
    let finish = |mut encryptor: StreamEncryptor, mut out: Vec<u8>| {
        encryptor.update(plaintext_bytes, &mut out).expect("update should succeed");
        encryptor.finish(&mut out).expect("finish should succeed");
        out
    };
    let secret = crypto::Secret::from_bytes(data_key());
    let wrapped = wrap(&material, &data_key());
    let mut out = Vec::new();
    let file = match case.kind {
        Kind::Unary => return (encrypt(&material, salt, plaintext_bytes), None),
        Kind::Stream => {
            let encryptor = StreamEncryptor::new(&material, &binding, salt, &mut out).expect("encrypts");
            return (finish(encryptor, out), None);
        }
        Kind::ConvertedFile => {
            let pairs: Vec<_> = case.context.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
            let digest = reference::digest(case.namespace, &pairs, &case.aad, Some(&wrapped));
            let segment_key = HeaderPrefix::new(3, case.key_id, case.version, salt).derive(&data_key(), &digest).key;
            let header = HeaderPrefix::new(15, case.key_id, case.version + 1, salt);
            let wrapped = wrap(&key(case.version + 1, case.algorithm), &segment_key);
            let segments = reference::seal_segments(1, &segment_key, &reference::segments(plaintext_bytes));
            let body = [reference::length_prefixed(&wrapped), segments].concat();
            return (header.with_body(&header.derive(&segment_key, &digest).commitment, &body), Some(segment_key));
        }
        Kind::StandardFile | Kind::RewrappedFile => {
            let encryptor = envelope::encrypt_file(&secret, &wrapped, salt, &mut out).expect("wrapped");
            finish(encryptor, out)
        }
    };
    if case.kind != Kind::RewrappedFile {
        return (file, Some(data_key()));
    }
    let (header, segments) = file.split_at(envelope::ENVELOPE_HEADER_BYTES);
    let wrapped = wrap(&key(case.version + 1, Algorithm::ChaCha20Poly1305), &data_key());
    let header = EnvelopeHeader::parse(header).expect("parses").rewrap(&wrapped).expect("rewraps");
    ([&header.to_bytes()[..], segments].concat(), Some(data_key()))
}

/// Builds ciphertexts that a conforming writer never produces. Their commitments and tags verify unless `why` says
/// otherwise.
fn invalid_vectors(files: &mut VectorFiles) -> Vec<InvalidVector> {
    let mut list = Vec::new();
    let mut add = |name: &str, reason: &str, context: &[(&str, &str)], encrypted: Vec<u8>| {
        let (ciphertext, ciphertext_file) = store_ciphertext(name, encrypted, files);
        list.push(InvalidVector {
            name: name.to_owned(),
            why: reason.to_owned(),
            namespace: "default".to_owned(),
            context: context.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect(),
            aad: String::new(),
            material: hex::encode(material()),
            ciphertext,
            ciphertext_file,
        });
    };
    let header = |flags| HeaderPrefix::new(flags, KEY_ID, VERSION, salt("bad"));
    add("magic", "another magic", &[], unary(&HeaderPrefix { magic: *b"CHCX", ..header(0) }, &[], b"x"));
    add("suite-0", "an unknown suite", &[], unary(&HeaderPrefix { suite: 0, ..header(0) }, &[], b"x"));
    add("suite-3", "an unknown suite", &[], unary(&HeaderPrefix { suite: 3, ..header(0) }, &[], b"x"));
    add("flags-2", "bit 1 without bit 0", &[], unary(&header(2), &[], b"x"));
    add("flags-4", "an unknown flag", &[], unary(&header(4), &[], b"x"));
    add("flags-129", "an unknown flag beside a known one", &[], unary(&header(129), &[], b"x"));
    add("version-0", "versions start at 1", &[], unary(&HeaderPrefix { version: 0, ..header(0) }, &[], b"x"));
    add(
        "unary-too-long",
        "a unary plaintext has at most 65,536 bytes",
        &[],
        unary(&header(0), &[], &counting_plaintext(65_537)),
    );
    let pairs = [("a", "1"), ("a", "1")];
    add("context-twice", "a context key is given twice", &pairs, unary(&header(0), &pairs, b"x"));
    let pairs = [("b", "1"), ("a", "2")];
    add("context-unsorted", "D was made from unsorted pairs", &pairs, unary(&header(0), &pairs, b"x"));
    let pairs = [("", "1")];
    add("context-empty-key", "a context key is empty", &pairs, unary(&header(0), &pairs, b"x"));

    let d = reference::digest("default", &[], b"", None);
    let values = header(0).derive(&material(), &d);
    let body = reference::seal_unary(1, &values.key, b"x");
    add("commitment", "the commitment is to another key; the tag is right", &[], header(0).with_body(&[0; 32], &body));

    let full = counting_plaintext(SEGMENT_BYTES);
    let stream = |segments: &[&[u8]]| {
        let values = header(1).derive(&material(), &d);
        header(1).with_body(&values.commitment, &reference::seal_segments(1, &values.key, segments))
    };
    add("stream-empty-last", "an empty last segment after another", &[], stream(&[&full, b""]));
    add("stream-short-inner", "an inner segment that is not full", &[], stream(&[b"short", b"last"]));
    add("stream-no-segment", "there is no last segment", &[], stream(&[]));
    add_invalid_envelopes(&mut add);
    add_invalid_xaes(&mut add);
    list
}

fn add_invalid_xaes(add: &mut impl FnMut(&str, &str, &[(&str, &str)], Vec<u8>)) {
    let build = |header: &HeaderPrefix, commitment: Option<[u8; 32]>| {
        let values = header.derive_xaes(&material(), &reference::binding("default", &[], b""));
        let body = reference::seal_xaes(header.suite, &values.key, &header.salt, b"x");
        header.with_body(&commitment.unwrap_or(values.commitment), &body)
    };
    let header = HeaderPrefix::new(0, KEY_ID, VERSION, with_marker(salt("bad")));
    add("xaes-commitment", "the commitment is to another key; the tag is right", &[], build(&header, Some([0; 32])));
    let unmarked = HeaderPrefix { salt: salt("bad"), ..header };
    add("xaes-no-marker", "the XAES derivation without its marker", &[], build(&unmarked, None));
    add("xaes-suite-2", "the XAES derivation in suite 2", &[], build(&header.with_suite(2), None));
}

fn add_invalid_envelopes(add: &mut impl FnMut(&str, &str, &[(&str, &str)], Vec<u8>)) {
    let inner = |flags, version| HeaderPrefix::new(flags, KEY_ID, version, wrapping_salt());
    let file = |flags, wrapped: &[u8]| {
        let header = HeaderPrefix::new(flags, KEY_ID, VERSION, salt("bad"));
        let values = header.derive(&data_key(), &reference::digest("default", &[], b"", Some(wrapped)));
        let body = [reference::length_prefixed(wrapped), reference::seal_segments(1, &values.key, &[b"x"])].concat();
        header.with_body(&values.commitment, &body)
    };
    let other_version = unary(&inner(0, VERSION + 1), &[], &data_key());
    let other_key = unary(&HeaderPrefix { key_id: [0x22; 16], ..inner(0, VERSION) }, &[], &data_key());
    let wrapped = unary(&inner(0, VERSION), &[], &data_key());
    add("envelope-legacy", "only development builds wrote or read flags 03", &[], file(3, &wrapped));
    let long = unary(&inner(0, VERSION), &[], &counting_plaintext(64));
    add("envelope-long", "the wrapped data key is not 138 bytes long", &[], file(7, &long));
    add("envelope-none", "there is no wrapped data key", &[], file(7, b""));
    let d = reference::digest("default", &[], b"", None);
    let values = inner(1, VERSION).derive(&material(), &d);
    let body = reference::seal_segments(1, &values.key, &[&data_key()]);
    let as_stream = inner(1, VERSION).with_body(&values.commitment, &body);
    add("envelope-stream", "the wrapped data key is a stream, though of 138 bytes", &[], file(7, &as_stream));

    let file = |flags, committed_flags, wrapped: &[u8]| {
        let header = |flags| HeaderPrefix::new(flags, KEY_ID, VERSION, salt("bad"));
        let segments = reference::seal_segments(1, &header(flags).derive(&data_key(), &d).key, &[b"x"]);
        let commitment = header(committed_flags).derive(&data_key(), &d).commitment;
        header(flags).with_body(&commitment, &[reference::length_prefixed(wrapped), segments].concat())
    };
    add("envelope-standard-version", "the wrapped data key names another version", &[], file(7, 7, &other_version));
    add("envelope-standard-key", "the wrapped data key names another key", &[], file(7, 7, &other_key));
    add("commitment-standard", "the commitment is for other flags; the tag is right", &[], file(7, 15, &wrapped));
    add("commitment-converted", "the commitment is for other flags; the tag is right", &[], file(15, 7, &wrapped));
}

/// Builds a unary ciphertext from any header and context pairs, valid or not.
fn unary(header: &HeaderPrefix, pairs: &[(&str, &str)], plaintext: &[u8]) -> Vec<u8> {
    let pairs: Vec<_> = pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    let values = header.derive(&material(), &reference::digest("default", &pairs, b"", None));
    header.with_body(&values.commitment, &reference::seal_unary(header.suite, &values.key, plaintext))
}

/// Stores a ciphertext inline if it is short, or else in `files`. Returns the `ciphertext` and `ciphertext_file`
/// fields.
fn store_ciphertext(name: &str, encrypted: Vec<u8>, files: &mut VectorFiles) -> (Option<String>, Option<String>) {
    if encrypted.len() <= INLINE_BYTES_MAX {
        return (Some(hex::encode(encrypted)), None);
    }
    let file = format!("data/{name}.bin");
    files.insert(file.clone(), encrypted);
    (None, Some(file))
}

fn material() -> [u8; 32] {
    std::array::from_fn(|i| 0x40 + u8::try_from(i).expect("small"))
}

fn data_key() -> [u8; 32] {
    [0xda; 32]
}

fn wrapping_salt() -> [u8; 32] {
    [0x5a; 32]
}

/// Returns the salt of a vector. Most use the SHA-256 of their name.
fn salt(name: &str) -> [u8; 32] {
    match name {
        "unary" => std::array::from_fn(|i| 0x80 + u8::try_from(i).expect("small")),
        "unary-xaes" | "unary-xaes-empty" | "unary-hkdf-with-marker" => with_marker(salt("unary")),
        other => crypto::hash::sha256(other.as_bytes()),
    }
}

fn with_marker(mut salt: [u8; 32]) -> [u8; 32] {
    salt[..8].copy_from_slice(b"KC-XAES1");
    salt
}
