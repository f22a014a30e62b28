//! Restores a backup that was taken before a key was destroyed. With the revocation journal, the key stays destroyed
//! and all namespaces are usable immediately. Without it, all namespaces are quarantined.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_client::{BearerToken, Client, Config, Credentials};
use crypto::sign::P256Signer;
use proto::access::v1 as access;
use proto::cluster::v1 as wire;
use proto::kms::v1 as kms;
use serde_json::{Value, json};

use crate::backup_restore::{BackupFixture, parse_json, path_str};
use crate::support::{ClusterSpec, Node, WAIT_TIMEOUT, create_key, now, wait_until, write_private_file};

const PLAINTEXT: &[u8] = b"attack at dawn";
const ISSUER_URL: &str = "https://login.example.org";

async fn encrypt(fixture: &BackupFixture, name: &str) -> Vec<u8> {
    let client = fixture.cluster.client().await;
    let request = kms::EncryptRequest { name: name.into(), plaintext: PLAINTEXT.to_vec(), ..Default::default() };
    client.crypto().encrypt(request).await.expect("encrypts").ciphertext
}

fn restore(fixture: &BackupFixture, number: usize, journal: Option<&Path>) -> (Node, std::process::Output) {
    let restored_node = Node::new(fixture.cluster.scratch_dir(), number, ClusterSpec::with_nodes(1));
    let (listen_flags, identity) = (restored_node.listen_flags(), path_str(&fixture.identity));
    let mut arguments =
        vec!["backup", "restore", "--backup", path_str(&fixture.backup), "--backup-key", identity, "-o", "json"];
    arguments.extend(["--seal", "file", "--data-dir", path_str(restored_node.dir())]);
    arguments.extend(listen_flags.iter().map(String::as_str));
    if let Some(journal) = journal {
        arguments.extend(["--journal", path_str(journal)]);
    }
    let output = fixture.cli(&arguments);
    (restored_node, output)
}

/// Writes three damaged copies of a journal: one with a modified line, one that starts with a different public key, and
/// one with a torn last write.
fn write_damaged_journals(dir: &Path, contents: &str) -> [PathBuf; 3] {
    let modified = contents.replacen("\"whole\":true", "\"whole\":false", 1);
    let forged = contents.replacen("\"spki\":\"30", "\"spki\":\"31", 1);
    let torn = format!("{contents}half a line");
    [("changed", modified), ("forged", forged), ("torn", torn)].map(|(name, text)| {
        let path = dir.join(format!("{name}.journal"));
        std::fs::write(&path, text).expect("writes");
        path
    })
}

/// Destroys the key `orders` without a waiting period, and revokes the operator `carol`.
fn destroy_key_and_revoke_operator(fixture: &BackupFixture) {
    for command in [
        &["namespace", "update", "default", "--min-waiting-period", "0s"][..],
        &["key", "update", "orders", "--waiting-period", "0s"],
        &["key", "disable", "orders"],
        &["key", "destroy", "orders", "--force"],
        &["auth", "operator", "revoke", "carol"],
    ] {
        let output = fixture.cli(command);
        assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
        assert!(!String::from_utf8_lossy(&output.stderr).contains("not in a revocation journal"));
    }
}

/// Erases the subject `ann`, whose key is in the only backup, and verifies the receipt offline.
fn erase_subject_and_verify_receipt(fixture: &BackupFixture, dir: &Path) {
    let receipt = dir.join("ann.receipt");
    parse_json(&fixture.cli(&[
        "privacy",
        "subject",
        "erase",
        "ann",
        "--yes",
        "--out",
        path_str(&receipt),
        "-o",
        "json",
    ]));
    let key = String::from_utf8(fixture.cli(&["audit", "public-key"]).stdout).expect("is text");
    let verify = |id| {
        fixture.cli(&["privacy", "subject", "verify", path_str(&receipt), "--key", &key, "--subject", id, "-o", "json"])
    };
    let verified = parse_json(&verify("ann"));
    assert_eq!(verified["journaled"], json!(true), "{verified}");
    assert_eq!(verified["backups"].as_array().map(Vec::len), Some(1), "{verified}");
    assert_eq!(verify("bob").status.code(), Some(7));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_with_journal_replays_revocations_without_quarantine() {
    let dir = tempfile::tempdir().expect("should create a temporary directory");
    let journal = dir.path().join("chancery.journal");
    let mut fixture = BackupFixture::with_settings(&format!("journal.file = \"{}\"\n", path_str(&journal))).await;
    let client = fixture.cluster.client().await;
    let (destroyed_key, live_key) = ("namespaces/default/keys/orders".to_owned(), create_key(&client, "kept").await);
    let (destroyed_ciphertext, live_ciphertext) =
        (encrypt(&fixture, &destroyed_key).await, encrypt(&fixture, &live_key).await);
    let carol = fixture.cluster.enroll("carol", None).await;
    fixture.cluster.grant(&carol, "key-user", "namespaces/default").await;
    let subject_ciphertext = dir.path().join("subject.enc");
    let subject_ciphertext = path_str(&subject_ciphertext);
    let plaintext = write_private_file(dir.path().join("plaintext"), "12 Main Street");
    let arguments = [
        "privacy",
        "subject",
        "encrypt",
        "ann",
        "--in",
        path_str(&plaintext),
        "--out",
        subject_ciphertext,
        "-o",
        "json",
    ];
    parse_json(&fixture.cli(&arguments));
    wait_until("the revocation journal to be created", async || journal.exists()).await;
    let old_journal = dir.path().join("old.journal");
    std::fs::copy(&journal, &old_journal).expect("copies");
    let created = parse_json(&fixture.cli(&["backup", "create", "--out", path_str(&fixture.backup), "-o", "json"]));
    assert_eq!(created["generation"].as_u64(), Some(1));

    // These changes are in the journal but not in the backup.
    destroy_key_and_revoke_operator(&fixture);
    erase_subject_and_verify_receipt(&fixture, dir.path());
    let contents = std::fs::read_to_string(&journal).expect("reads");
    assert!(contents.contains("\"destroyed\"") && contents.contains("\"operator_revoked\""), "{contents}");
    let verify = |path: &Path, flags: &[&str]| {
        fixture.cli(&[&["backup", "journal", "verify", path_str(path)], flags].concat()).status.code()
    };
    assert_eq!(verify(&journal, &[]), Some(0));
    assert_eq!(verify(&journal, &["--cluster-key", &"07".repeat(32)]), Some(9));
    let [modified, forged, torn] = write_damaged_journals(dir.path(), &contents);
    assert_eq!(verify(&modified, &[]), Some(7));

    // Simulate the loss of the cluster.
    fixture.cluster.nodes[0].kill();
    std::fs::remove_dir_all(fixture.cluster.nodes[0].dir()).expect("removes");

    // The first key may be one that a recovery replaced, so a changed key is detected by its signature.
    let (restored_node, failure) = restore(&fixture, 5, Some(&forged));
    assert_eq!(failure.status.code(), Some(7), "{}", String::from_utf8_lossy(&failure.stderr));
    assert!(!restored_node.dir().exists(), "failed restore should leave no data directory");
    for (number, journal, reason) in [
        (6, None, "without a revocation journal"),
        (7, Some(&old_journal), "older than the backup"),
        (8, Some(&modified), "corrupt"),
    ] {
        let restored = parse_json(&restore(&fixture, number, journal.map(|path| path.as_path())).1);
        assert_eq!(restored["namespaces_quarantined"].as_u64(), Some(1), "{reason}");
        assert!(restored["quarantine_reason"].as_str().is_some_and(|text| text.contains(reason)), "{restored}");
    }
    let (mut restored_node, restored) = restore(&fixture, 9, Some(&torn));
    let restored = parse_json(&restored);
    assert_eq!(restored["namespaces_quarantined"].as_u64(), Some(0), "{restored}");
    assert!(restored["revocations_replayed"].as_u64().is_some_and(|live_key| live_key >= 3), "{restored}");

    restored_node.start(&[]);
    fixture.cluster.nodes = vec![restored_node];
    let client = fixture.cluster.client().await;
    let decrypt = async |ciphertext: &[u8]| {
        let (parent, ciphertext) = ("namespaces/default".into(), ciphertext.to_vec());
        client.crypto().decrypt(kms::DecryptRequest { parent, ciphertext, ..Default::default() }).await
    };
    wait_until("the remaining key to decrypt without a namespace release", async || {
        decrypt(&live_ciphertext).await.is_ok_and(|response| response.plaintext == PLAINTEXT)
    })
    .await;
    let failure = decrypt(&destroyed_ciphertext).await.expect_err("key should stay destroyed");
    assert_eq!(failure.reason(), Some(types::Reason::KeyDestroyed), "{failure}");
    let refused = fixture.cli(&["privacy", "subject", "decrypt", "ann", "--in", subject_ciphertext, "-o", "json"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("SUBJECT_ERASED"), "{refused:?}");
    let operators = client.operators().list(wire::ListOperatorsRequest::default()).await.expect("lists").operators;
    let carol =
        operators.iter().find(|operator| operator.name == "operators/carol").expect("operator should be listed");
    assert!(carol.revoked, "{carol:?}");
    fixture.cluster.nodes[0].stop();
}

/// Trusts the identity provider `corp`, and returns files with bearer JWTs for `alice` and `bob`.
fn trust_provider(fixture: &BackupFixture) -> [PathBuf; 2] {
    let (key, dir) = (P256Signer::generate(), fixture.cluster.scratch_dir());
    let point = key.public_point();
    let [x, y] = [&point[1..33], &point[33..]].map(|half| URL_SAFE_NO_PAD.encode(half));
    let jwks = json!({"keys": [{"kty": "EC", "use": "sig", "crv": "P-256", "kid": "k1", "x": x, "y": y}]});
    let jwks = write_private_file(dir.join("jwks.json"), &jwks.to_string());
    let create =
        ["auth", "identity-provider", "create", "corp", "--url", ISSUER_URL, "--jwks", path_str(&jwks), "-o", "json"];
    parse_json(&fixture.cli(&[&create[..], &["--accept-bearer-jwts", "--require-claim", "org=acme"]].concat()));
    let now = now().as_unix_seconds();
    let (audience, expires) = (fixture.cluster.id.audience(), now + 600);
    ["alice", "bob"].map(|name| {
        let claims =
            json!({"iss": ISSUER_URL, "aud": audience, "iat": now, "exp": expires, "sub": name, "org": "acme"});
        let encode = |part: &Value| URL_SAFE_NO_PAD.encode(part.to_string());
        let message = format!("{}.{}", encode(&json!({"alg": "ES256", "kid": "k1"})), encode(&claims));
        let signature = URL_SAFE_NO_PAD.encode(crypto::jws::sign_es256(&key, message.as_bytes()));
        write_private_file(dir.join(format!("{name}.jwt")), &format!("{message}.{signature}"))
    })
}

/// Creates a SCIM token for the identity provider `corp`, and connects with it.
async fn scim_client(fixture: &BackupFixture) -> Client {
    let created = parse_json(&fixture.cli(&["auth", "identity-provider", "create-scim-token", "corp", "-o", "json"]));
    let token = BearerToken::new(created["token"].as_str().expect("a token").as_bytes()).expect("valid token");
    let config = Config {
        timeout: WAIT_TIMEOUT,
        ..Config::new(
            vec![fixture.cluster.nodes[0].api_address()],
            Credentials::bearer(token),
            fixture.cluster.key_hash,
        )
    };
    Client::connect(config).await.expect("connects")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deactivated_user_stays_deactivated_after_restore() {
    let dir = tempfile::tempdir().expect("should create a temporary directory");
    let journal = dir.path().join("chancery.journal");
    let mut fixture = BackupFixture::with_settings(&format!("journal.file = \"{}\"\n", path_str(&journal))).await;
    let [alice, bob] = trust_provider(&fixture);
    let is_accepted = |fixture: &BackupFixture, jwt: &Path| {
        fixture.cli(&["auth", "whoami", "--token-file", path_str(jwt)]).status.success()
    };
    let scim = scim_client(&fixture).await;
    let put = access::PutUserRequest { parent: "identityProviders/corp".into(), ..Default::default() };
    let create = access::PutUserRequest { user_name: Some("alice".into()), ..put.clone() };
    let name = scim.scim().put_user(create).await.expect("creates").name;
    assert!(is_accepted(&fixture, &alice));
    parse_json(&fixture.cli(&["backup", "create", "--out", path_str(&fixture.backup), "-o", "json"]));

    let id = name.rsplit('/').next().expect("has an ID").to_owned();
    scim.scim().put_user(access::PutUserRequest { id, active: Some(false), ..put }).await.expect("deactivates");
    fixture.cluster.nodes[0].kill();

    let without_journal = parse_json(&restore(&fixture, 5, None).1);
    assert_eq!(
        without_journal["quarantined_identity_providers"],
        json!(["identityProviders/corp"]),
        "{without_journal}"
    );
    let (mut restored_node, restored) = restore(&fixture, 6, Some(&journal));
    assert_eq!(parse_json(&restored)["quarantined_identity_providers"], json!([]));
    restored_node.start(&[]);
    fixture.cluster.nodes = vec![restored_node];
    wait_until("the other user to be accepted", async || is_accepted(&fixture, &bob)).await;
    assert!(!is_accepted(&fixture, &alice), "the restore reactivated the user");
    fixture.cluster.nodes[0].stop();
}
