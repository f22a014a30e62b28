//! A full backup of 0.2.0 must restore with all its keys, configuration and credentials. The fixture and its files are
//! described in `tests/baseline/backup-0.2.0/README.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Read, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use crypto::recipients::{self, Identity};
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use serde_json::{Value, json};
use transport::pki_file;
use transport::tls::DangerousRecordingVerifier;

use crate::baseline::Baseline;
use crate::support::{WAIT_TIMEOUT, files_under, must, now};

const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../baseline/backup-0.2.0");

/// The highest table number of 0.2.0, in `server/state/src/store/schema.rs`.
const LAST_TABLE: u8 = 78;

/// The tables that have no rows in the fixture.
const EMPTY_TABLES: &[u8] = &[
    16, // Horizons appear only after the idempotency table has overflowed, which would take megabytes.
    24, // This table was retired before 0.2.0.
    76, // Key material is unprotected only until the next segment of the backup log is written.
];

/// The recorded fields that must still exist after a restore, but may have another value.
const CHANGING_FIELDS: &[&str] = &[
    "etag",          // It includes the generation.
    "revision",      // It includes the generation.
    "idleStartTime", // Uses after the backup are unknown, so the idle period starts again.
    "idleEndTime",   // It follows the clock.
    "chainEndTime",  // It follows the active authority, which a restore replaces.
    "versionCount",  // A restore rotates the keys that have a usage limit.
    "memoryBytes",   // It is an estimate, and counts those versions.
];

/// The recorded dates that a restore may postpone, and by how many seconds. Each is named by the start and the end of its
/// path. All others, such as the expiries of credentials and rotations, must stay the same.
const POSTPONED_FIELDS: &[(&str, &str, i64)] = &[
    // A restore starts every waiting period again. A namespace gets the default of 30 days.
    ("/v1/namespaces.", "scheduledDestroyTime", 30 * 86_400),
    ("", "scheduledDestroyTime", DOWNTIME_SECONDS_MAX),
    // Downtime does not count toward a restriction.
    ("", "suspensionEndTime", DOWNTIME_SECONDS_MAX),
    ("", "endTime", DOWNTIME_SECONDS_MAX),
    ("/v1/responses.", "expireTime", DOWNTIME_SECONDS_MAX),
    ("/v1/namespaces/default/revocations.", "expireTime", DOWNTIME_SECONDS_MAX),
];

/// The recording and the restore together take less than this.
const DOWNTIME_SECONDS_MAX: i64 = 600;

#[test]
fn backup_has_rows_in_every_table() {
    let tables = tables_with_rows(&state_section());
    let empty: Vec<u8> = (1..=LAST_TABLE).filter(|table| !tables.contains(table)).collect();
    assert_eq!(empty, EMPTY_TABLES);
}

#[test]
fn backup_restores_keys_configuration_and_credentials() {
    let baseline = restore();
    // This command waits until the node serves. `/readyz` fails for longer, because the new authority waits for the
    // fixture's agents, which are not running.
    baseline.run("cluster export --out exported --credentials root");
    assert_eq!(read_manifests(&baseline, "exported"), read_manifests(&baseline, "manifests"));
    // The reports come first, because the calls add logins and certificates.
    let mut differences = check_reports(&baseline);
    differences.extend(check_calls(&baseline));
    assert!(differences.is_empty(), "the restored cluster differs:\n{}", differences.join("\n"));
    check_kmip(&baseline);
}

/// Restores the backup and its log, and starts the node at the time of the recording.
fn restore() -> Baseline {
    let mut baseline = Baseline::copy(Path::new(FIXTURE));
    shift_clock(&mut baseline);
    let keys = format!("--backup-key backup-identity.txt --cluster-key {}", baseline.read("cluster-key.txt"));
    let node = format!("--data-dir node-1 --seal file {}", baseline.node.listen_flags().join(" "));
    baseline.run(&format!("backup restore --backup destination/backup.chybackup {keys} {node}"));
    baseline.node.start(&["--kmip-listen", "127.0.0.1:0"]);
    baseline
}

/// Sets the clock of the node and of the command line to the end of the recording, so that no credential has expired.
fn shift_clock(baseline: &mut Baseline) {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/shifted_clock.c");
    let library = baseline.dir.path().join("shifted_clock.so");
    let compiled = Command::new("cc").args(["-shared", "-fPIC", source, "-o"]).arg(&library).status();
    assert!(compiled.expect("should run the C compiler").success());
    let recorded: i64 = baseline.read("time.txt").trim().parse().expect("is a number");
    let shift = recorded - (now().0 / 1_000).cast_signed();
    baseline.node.config.set_env("LD_PRELOAD", library.to_string_lossy());
    baseline.node.config.set_env("CLOCK_SHIFT", shift.to_string());
}

/// Returns the manifests in a directory by their relative paths.
fn read_manifests(baseline: &Baseline, name: &str) -> BTreeMap<PathBuf, String> {
    let dir = baseline.dir.path().join(name);
    let mut manifests = BTreeMap::new();
    // The schema describes the build, and not the cluster.
    for file in files_under(&dir).iter().filter(|file| !file.ends_with("chancery.schema.json")) {
        let path = file.strip_prefix(&dir).expect("is in the directory");
        manifests.insert(path.to_owned(), std::fs::read_to_string(file).expect("reads"));
    }
    manifests
}

/// Compares the lists of resources with those that 0.2.0 reported, and returns the differences.
fn check_reports(baseline: &Baseline) -> Vec<String> {
    let mut differences = Vec::new();
    for (path, recorded) in read_json(baseline, "reports.json").as_object().expect("is an object") {
        let (_, response) = send(baseline, &json!({"path": path, "certificate": "credentials/root.pem"}));
        compare(path, recorded, &response, &mut differences);
    }
    differences
}

/// Repeats the calls that use each key and credential, and returns the differences.
fn check_calls(baseline: &Baseline) -> Vec<String> {
    let mut differences = Vec::new();
    for call in read_json(baseline, "calls.json").as_array().expect("is a list") {
        let name = text(&call["name"]);
        let (status, response) = send(baseline, call);
        if call["status"] == status {
            compare(name, &call["response"], &response, &mut differences);
        } else {
            differences.push(format!("{name}: status {status} with {response}"));
        }
    }
    differences
}

/// Gets each kind of KMIP object with the client's certificate.
fn check_kmip(baseline: &Baseline) {
    let address = must(launcher::Node::bound_address(baseline.node.dir(), "kmip"));
    let mut stream = connect(baseline, address, Some("credentials/kmip.pem"));
    for call in read_json(baseline, "kmip.json").as_array().expect("is a list") {
        stream.write_all(&hex::decode(text(&call["request"])).expect("is hexadecimal")).expect("writes");
        // A message is a tag and a type in four bytes, a length, and the value.
        read_bytes(&mut stream, 4);
        let response = hex::encode(read_frame(&mut stream));
        assert!(response.contains(text(&call["secret"])), "{}: {response}", call["name"]);
    }
}

/// Adds a difference for each recorded value that `actual` lacks. Later builds may add fields.
fn compare(path: &str, recorded: &Value, actual: &Value, differences: &mut Vec<String>) {
    match (recorded, actual) {
        (Value::Object(fields), Value::Object(_)) => {
            for (name, field) in fields {
                let actual_field = &actual[name];
                let path = format!("{path}.{name}");
                let is_expected_change =
                    CHANGING_FIELDS.contains(&name.as_str()) || is_postponed(&path, field, actual_field);
                if actual_field.is_null() || !is_expected_change {
                    compare(&path, field, actual_field, differences);
                }
            }
        }
        (Value::Array(items), Value::Array(actual_items)) if items.len() == actual_items.len() => {
            for (index, (item, actual_item)) in items.iter().zip(actual_items).enumerate() {
                compare(&format!("{path}[{index}]"), item, actual_item, differences);
            }
        }
        _ if recorded == actual => {}
        _ => differences.push(format!("{path}: recorded {recorded}, but got {actual}")),
    }
}

fn is_postponed(path: &str, recorded: &Value, actual: &Value) -> bool {
    let seconds = |date: &Value| Some(date.as_str()?.parse::<prost_types::Timestamp>().ok()?.seconds);
    let delay = seconds(actual).zip(seconds(recorded)).map(|(actual, recorded)| actual - recorded);
    let mut rules = POSTPONED_FIELDS.iter().filter(|(start, end, _)| path.starts_with(start) && path.ends_with(end));
    delay.is_some_and(|delay| rules.any(|(.., delay_max)| (0..*delay_max).contains(&delay)))
}

/// Sends a call in the format of `calls.json` to the HTTP API, and returns the status and the response.
fn send(baseline: &Baseline, call: &Value) -> (u16, Value) {
    let (method, body) = match &call["body"] {
        Value::Null => ("GET", String::new()),
        body => ("POST", body.to_string()),
    };
    let mut head = format!("{method} {} HTTP/1.1\r\nhost: localhost\r\n", text(&call["path"]));
    if let Some(token) = call["token"].as_str() {
        head.push_str(&format!("authorization: Bearer {token}\r\n"));
    }
    let request = format!("{head}content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let mut stream = connect(baseline, baseline.node.config.listen.api, call["certificate"].as_str());
    stream.write_all(request.as_bytes()).expect("writes");

    let mut reader = BufReader::new(stream);
    let lines = (&mut reader).lines().map(|line| line.expect("reads").to_lowercase());
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let status = head[0].split(' ').nth(1).expect("has a status");
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")).expect("has a length");
    let body = read_bytes(&mut reader, length.parse().expect("is a number"));
    (status.parse().expect("is a number"), serde_json::from_slice(&body).expect("is JSON"))
}

/// Connects with the client certificate in a file, if any. The node's certificate is not verified, because it is valid
/// only by the shifted clock.
fn connect(
    baseline: &Baseline,
    address: SocketAddr,
    certificate: Option<&str>,
) -> StreamOwned<ClientConnection, TcpStream> {
    let builder = ClientConfig::builder_with_provider(crypto::tls::provider())
        .with_safe_default_protocol_versions()
        .expect("default protocol versions should be supported")
        .dangerous()
        .with_custom_certificate_verifier(DangerousRecordingVerifier::new());
    let config = match certificate {
        Some(name) => {
            let file = baseline.dir.path().join(name);
            let key = pki_file::certified_key(&file, &file).expect("loads");
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)))
        }
        None => builder.with_no_client_auth(),
    };
    let connection = ClientConnection::new(Arc::new(config), ServerName::from(address.ip()));
    let tcp = TcpStream::connect(address).expect("connects");
    tcp.set_nodelay(true).expect("sets the option");
    tcp.set_read_timeout(Some(WAIT_TIMEOUT)).expect("sets the timeout");
    StreamOwned::new(connection.expect("should create a TLS connection"), tcp)
}

/// Returns the snapshot in the backup (`docs/spec/backup.md` §2).
fn state_section() -> Vec<u8> {
    let bytes = std::fs::read(Path::new(FIXTURE).join("destination/backup.chybackup")).expect("reads");
    let identity = std::fs::read_to_string(Path::new(FIXTURE).join("backup-identity.txt")).expect("reads");
    let identities = Identity::parse_all(&identity).expect("has a backup key");
    // The body follows the magic bytes and the manifest, and precedes the trailer.
    let mut rest = &bytes[8..bytes.len() - 161];
    read_frame(&mut rest);
    let mut body = recipients::decrypt(rest, &identities).expect("decrypts");
    let _head = read_frames(&mut body);
    read_frames(&mut body).concat()
}

/// Returns the table numbers of the rows in a snapshot (`docs/spec/state.md` §7).
fn tables_with_rows(snapshot: &[u8]) -> BTreeSet<u8> {
    let mut rows = &snapshot[8..];
    read_frames(&mut rows).iter().map(|row| row[0]).collect()
}

/// Reads frames until an empty one.
fn read_frames(reader: &mut impl Read) -> Vec<Vec<u8>> {
    std::iter::repeat_with(|| read_frame(reader)).take_while(|frame| !frame.is_empty()).collect()
}

/// Reads a big-endian length of four bytes, and returns that many bytes.
fn read_frame(reader: &mut impl Read) -> Vec<u8> {
    let mut length = [0; 4];
    reader.read_exact(&mut length).expect("reads");
    read_bytes(reader, u32::from_be_bytes(length) as usize)
}

fn read_bytes(reader: &mut impl Read, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    reader.read_exact(&mut bytes).expect("reads");
    bytes
}

fn read_json(baseline: &Baseline, name: &str) -> Value {
    serde_json::from_str(&baseline.read(name)).expect("is JSON")
}

fn text(value: &Value) -> &str {
    value.as_str().expect("is text")
}
