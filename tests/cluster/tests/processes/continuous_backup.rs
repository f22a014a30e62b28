//! Restores a backup that was taken before access was revoked. With the backup log, the revocations hold and all
//! namespaces are usable immediately. Without it, all namespaces are quarantined.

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

/// Starts a cluster whose backup destination is `dir`. The fixture's backup file has no log beside it.
async fn start(dir: &Path) -> BackupFixture {
    BackupFixture::with_settings(&format!("backup.dir = \"{}\"\n", path_str(dir))).await
}

/// Restores a new node from `source`, and returns it with the command's output.
fn restore(fixture: &BackupFixture, number: usize, source: &Path) -> (Node, Value) {
    let restored_node = Node::new(fixture.cluster.scratch_dir(), number, ClusterSpec::with_nodes(1));
    let listen_flags = restored_node.listen_flags();
    let identity = path_str(&fixture.identity);
    let mut arguments = vec!["backup", "restore", "--backup", path_str(source), "--backup-key", identity, "-o", "json"];
    arguments.extend(["--seal", "file", "--data-dir", path_str(restored_node.dir())]);
    arguments.extend(listen_flags.iter().map(String::as_str));
    let output = parse_json(&fixture.cli(&arguments));
    (restored_node, output)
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
    }
}

/// Erases the subject `ann`, whose key is in one backup, and verifies the receipt offline.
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
    assert_eq!(verified["protected"], json!(true), "{verified}");
    assert_eq!(verified["backups"].as_array().map(Vec::len), Some(1), "{verified}");
    assert_eq!(verify("bob").status.code(), Some(7));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_with_log_keeps_revocations_without_quarantine() {
    let dir = tempfile::tempdir().expect("should create a temporary directory");
    let destination = dir.path().join("backups");
    std::fs::create_dir(&destination).expect("creates");
    let mut fixture = start(&destination).await;
    let client = fixture.cluster.client().await;
    let destroyed_key = "namespaces/default/keys/orders".to_owned();
    let live_key = create_key(&client, "kept").await;
    let destroyed_ciphertext = encrypt(&fixture, &destroyed_key).await;
    let live_ciphertext = encrypt(&fixture, &live_key).await;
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
    let created = parse_json(&fixture.cli(&["backup", "create", "--out", path_str(&fixture.backup), "-o", "json"]));
    assert_eq!(created["generation"].as_u64(), Some(1));

    // These changes are in the log but not in the backup.
    destroy_key_and_revoke_operator(&fixture);
    erase_subject_and_verify_receipt(&fixture, dir.path());

    // Simulate the loss of the cluster.
    fixture.cluster.nodes[0].kill();
    std::fs::remove_dir_all(fixture.cluster.nodes[0].dir()).expect("removes");

    for (number, source, exit_code, quarantined) in [(5, &fixture.backup, 7, 1), (6, &destination, 0, 0)] {
        let drill = ["backup", "drill", "--backup", path_str(source), "--backup-key", path_str(&fixture.identity)];
        assert_eq!(fixture.cli(&drill).status.code(), Some(exit_code), "{source:?}");
        let (_, restored) = restore(&fixture, number, source);
        assert_eq!(restored["namespaces_quarantined"], json!(quarantined), "{restored}");
    }
    let (mut restored_node, _) = restore(&fixture, 7, &destination);

    restored_node.start(&[]);
    fixture.cluster.nodes = vec![restored_node];
    let client = fixture.cluster.client().await;
    let decrypt = async |ciphertext: &[u8]| {
        let parent = "namespaces/default".into();
        let ciphertext = ciphertext.to_vec();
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
    let key = P256Signer::generate();
    let dir = fixture.cluster.scratch_dir();
    let point = key.public_point();
    let [x, y] = [&point[1..33], &point[33..]].map(|half| URL_SAFE_NO_PAD.encode(half));
    let jwks = json!({"keys": [{"kty": "EC", "use": "sig", "crv": "P-256", "kid": "k1", "x": x, "y": y}]});
    let jwks = write_private_file(dir.join("jwks.json"), &jwks.to_string());
    let create =
        ["auth", "identity-provider", "create", "corp", "--url", ISSUER_URL, "--jwks", path_str(&jwks), "-o", "json"];
    parse_json(&fixture.cli(&[&create[..], &["--accept-bearer-jwts", "--require-claim", "org=acme"]].concat()));
    let now = now().as_unix_seconds();
    let audience = fixture.cluster.id.audience();
    let expires = now + 600;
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
    let destination = dir.path().join("backups");
    std::fs::create_dir(&destination).expect("creates");
    let mut fixture = start(&destination).await;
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

    let (_, without_log) = restore(&fixture, 5, &fixture.backup);
    assert_eq!(without_log["quarantined_identity_providers"], json!(["identityProviders/corp"]), "{without_log}");
    let (mut restored_node, restored) = restore(&fixture, 6, &destination);
    assert_eq!(restored["quarantined_identity_providers"], json!([]));
    restored_node.start(&[]);
    fixture.cluster.nodes = vec![restored_node];
    wait_until("the other user to be accepted", async || is_accepted(&fixture, &bob)).await;
    assert!(!is_accepted(&fixture, &alice), "the restore reactivated the user");
    fixture.cluster.nodes[0].stop();
}
