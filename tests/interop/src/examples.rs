//! Runs the examples of the Rust client against a real cluster.

use std::path::Path;

use chancery_client::envelope::{
    AssociatedData, CacheLimits, CachingKeyProvider, EnvelopeError, KmsKeyProvider, decrypt_value, encrypt_value,
};
use chancery_client::proto::kms::v1::{CreateKeyRequest, DecryptStreamStart, DisableKeyRequest, EncryptStreamStart};
use chancery_client::workload::socket_path;
use chancery_client::{Client, Config, Credentials, Reason, SpiffeId};

use crate::dev::DevCluster;
use agent_tests::eventually;

macro_rules! examples {
    ($($name:ident in $file:literal;)*) => {$(
        #[path = $file]
        #[allow(dead_code, unreachable_pub, reason = "tests do not call an example's `main`")]
        mod $name;
    )*};
}

examples! {
    files in "../../../sdk/rust/examples/files.rs";
    many_values in "../../../sdk/rust/examples/many_values.rs";
    mutual_tls in "../../../sdk/rust/examples/mutual_tls.rs";
    values in "../../../sdk/rust/examples/values.rs";
    workload in "../../../sdk/rust/examples/workload.rs";
}

/// Runs all examples, either as the admin or as the workload `id` that this process is registered as.
pub async fn run_all(dev: &DevCluster, files: &Path, id: &str) {
    let admin_key = dev.admin_key();
    let credentials_dir = admin_key.parent().expect("admin key should have a parent directory");
    let config = Config::from_credentials_dir(credentials_dir, &|| Err("dev keys are not encrypted".to_owned()))
        .expect("admin credentials should be complete");
    let cluster_key = config.cluster_key_hash.to_hex();
    let client = Client::connect(config).await.expect("connects");
    dev.admin(&["key", "create", "examples"]);
    let key = "namespaces/default/keys/examples";
    values::run(client.clone(), key).await.expect("values");
    many_values::run(client.clone(), key).await.expect("many_values example failed");

    let plain = files.join("backup");
    let copy = files.join("backup.copy");
    let content: Vec<u8> = (0..300_000_u32).map(|n| (n % 251) as u8).collect();
    std::fs::write(&plain, &content).expect("writes");
    files::run(client.clone(), key, &plain).await.expect("files");
    assert!(std::fs::read(copy).expect("example should write a copy") == content);

    check_streaming(&client, key).await;
    check_data_key_cache(&client).await;
    mutual_tls::run(&socket_path(&dev.endpoint()).expect("endpoint should be a socket URL"))
        .await
        .expect("mutual_tls example failed");
    check_workload_client(dev, &cluster_key, id, key).await;
}

/// Checks that a workload's client keeps working after its SVID is revoked and after its Workload API stream ends.
async fn check_workload_client(dev: &DevCluster, cluster_key: &str, id: &str, key: &str) {
    let client = workload::connect(&dev.endpoint(), dev.address(), cluster_key).await.expect("connects");
    let try_call = || async { workload::run(client.clone(), key).await.ok() };
    let refusal = async || workload::run(client.clone(), key).await.err()?.downcast_ref::<EnvelopeError>()?.reason();
    assert_eq!(refusal().await, Some(Reason::NotFound), "workload has no role yet");
    let warns = |role| dev.shell(&format!("chancery role grant {id} {role} 2>&1"), Path::new("/")).contains("warning");
    assert_eq!(["key-user --namespace default", "key-verifier --cluster-wide"].map(warns), [false, true]);
    assert_eq!(try_call().await, Some(()));
    dev.admin(&["security", "identity", "revoke", id, "--reason", "a test"]);
    eventually("a call to succeed with the next SVID", try_call).await;
    dev.admin(&["security", "identity", "quarantine", id, "--reason", "a test"]);
    assert_eq!(refusal().await, Some(Reason::CredentialRejected));
    dev.admin(&["security", "identity", "release", id, "--reason", "a test"]);
    eventually("a call to succeed after the quarantine is released", try_call).await;

    let socket = dev.socket();
    let other = SpiffeId::parse(&format!("{id}/other")).expect("invalid SPIFFE ID");
    let error = Credentials::from_workload_api(&socket, Some(&other))
        .await
        .expect_err("workload should not get another SPIFFE ID");
    assert!(error.to_string().contains(&format!("no SVID for {other}")), "{error}");
}

/// Checks that disabling a key takes effect immediately without a data key cache, and only after the cache is cleared
/// with one.
async fn check_data_key_cache(client: &Client) {
    let created = CreateKeyRequest { parent: "namespaces/default".into(), key_id: "kept".into(), ..Default::default() };
    let key = client.keys().create(created).await.expect("failed to create key").name;
    let service = KmsKeyProvider::new(client.clone(), key.clone());
    let cached = CachingKeyProvider::new(service.clone(), CacheLimits::default()).expect("limits");
    let associated_data = AssociatedData::new("default", [("table", "customers")]).expect("invalid encryption context");
    let row = encrypt_value(&cached, &associated_data, b"a row").await.expect("seals");
    assert_eq!(decrypt_value(&cached, &associated_data, &row).await.expect("opens").expose(), b"a row");

    client.keys().disable(DisableKeyRequest { name: key.clone(), ..Default::default() }).await.expect("disabled");
    let assert_disabled = |error: EnvelopeError| assert!(error.to_string().contains("disabled"), "{error}");
    assert_disabled(
        encrypt_value(&service, &associated_data, b"a row")
            .await
            .expect_err("disabled key should not generate a data key"),
    );
    assert_disabled(
        decrypt_value(&service, &associated_data, &row).await.expect_err("disabled key should not decrypt a data key"),
    );
    let later = encrypt_value(&cached, &associated_data, b"another")
        .await
        .expect("cached data key should still work, as documented");
    assert_eq!(decrypt_value(&cached, &associated_data, &row).await.expect("opens").expose(), b"a row");
    cached.clear();
    assert_disabled(
        encrypt_value(&cached, &associated_data, b"a row")
            .await
            .expect_err("encryption should fail after the cache is cleared"),
    );
    assert_disabled(
        decrypt_value(&cached, &associated_data, &later)
            .await
            .expect_err("decryption should fail after the cache is cleared"),
    );
}

/// Checks that server-side streaming encryption round-trips, and that a truncated stream is rejected.
async fn check_streaming(client: &Client, key: &str) {
    let crypto = client.crypto();
    for bytes in [0, 1, 65_536, 131_072, 5_000_000] {
        let plaintext: Vec<u8> = (0..bytes).map(|n: u32| (n % 251) as u8).collect();
        let mut ciphertext = Vec::new();
        let mut decrypted = Vec::new();
        let start = EncryptStreamStart { name: key.to_owned(), ..Default::default() };
        let encrypt_summary = crypto.encrypt_stream(start, &plaintext[..], &mut ciphertext).await.expect("encrypts");
        assert_eq!((encrypt_summary.version, encrypt_summary.bytes), (1, u64::from(bytes)));
        let start = DecryptStreamStart { parent: "namespaces/default".to_owned(), ..Default::default() };
        let decrypt_summary =
            crypto.decrypt_stream(start.clone(), &ciphertext[..], &mut decrypted).await.expect("decrypts");
        assert_eq!(
            (decrypt_summary.key.as_str(), decrypt_summary.version, decrypt_summary.bytes),
            (key, 1, u64::from(bytes))
        );
        assert!(decrypted == plaintext, "{bytes} bytes");
        let truncated = &ciphertext[..ciphertext.len() - 1];
        let error = crypto
            .decrypt_stream(start, truncated, tokio::io::sink())
            .await
            .expect_err("truncated stream should be rejected");
        assert_eq!(error.reason(), Some(Reason::InvalidCiphertext), "{bytes} bytes: {error}");
    }
}
