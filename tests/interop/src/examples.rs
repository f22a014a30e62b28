//! The examples of the Rust client, each run as a reader of them would.

use std::path::Path;

use chancery_client::envelope::{Bound, CacheLimits, CachedKeys, EnvelopeError, ServiceKeys, open_value, seal_value};
use chancery_client::identity::Folder;
use chancery_client::proto::kms::v1::{CreateKeyRequest, DecryptStreamStart, DisableKeyRequest, EncryptStreamStart};
use chancery_client::tls::Identity;
use chancery_client::workload::socket_path;
use chancery_client::{Client, Config, Reason, SpiffeId};

use crate::dev::Dev;
use crate::in_process::eventually;

macro_rules! examples {
    ($($name:ident in $file:literal;)*) => {$(
        #[path = $file]
        #[allow(dead_code, unreachable_pub, reason = "its `main` is for people, and its own page says what it is")]
        mod $name;
    )*};
}

examples! {
    files in "../../../client/examples/files.rs";
    many_values in "../../../client/examples/many_values.rs";
    mutual_tls in "../../../client/examples/mutual_tls.rs";
    values in "../../../client/examples/values.rs";
    workload in "../../../client/examples/workload.rs";
}

/// Runs all of them with the administrator's identity, or as the workload `id` that this process was registered as.
pub async fn all(dev: &Dev, files: &Path, id: &str) {
    let folder = Folder::open(dev.admin_key().parent().expect("a folder")).expect("opens");
    let config = Config::from_folder(&folder, &|| Err("dev encrypts no key".to_owned())).expect("is whole");
    let cluster_key = config.cluster_key_hash.to_hex();
    let client = Client::connect(config).await.expect("connects");
    dev.admin(&["key", "create", "examples"]);
    let key = "namespaces/default/keys/examples";
    values::run(client.clone(), key).await.expect("values");
    many_values::run(client.clone(), key).await.expect("many values");

    let (plain, copy) = (files.join("backup"), files.join("backup.copy"));
    let content: Vec<u8> = (0..300_000_u32).map(|n| (n % 251) as u8).collect();
    std::fs::write(&plain, &content).expect("writes");
    files::run(client.clone(), key, &plain).await.expect("files");
    assert!(std::fs::read(copy).expect("is there") == content);

    streams(&client, key).await;
    kept_keys(&client).await;
    mutual_tls::run(&socket_path(&dev.endpoint()).expect("a socket")).await.expect("mutual TLS");
    as_a_workload(dev, &cluster_key, id, key).await;
}

/// One client outlives its SVID, and the stream on which its agent gave it.
async fn as_a_workload(dev: &Dev, cluster_key: &str, id: &str, key: &str) {
    let client = workload::connect(&dev.endpoint(), dev.address(), cluster_key).await.expect("connects");
    let used = || async { workload::run(client.clone(), key).await.ok() };
    let refusal = async || workload::run(client.clone(), key).await.err()?.downcast_ref::<EnvelopeError>()?.reason();
    assert_eq!(refusal().await, Some(Reason::NotFound), "it has no role");
    let warns =
        |role| dev.shell(&format!("chancery operator grant {id} {role} 2>&1"), Path::new("/")).contains("warning");
    assert_eq!(["key-user --in default", "key-verifier --cluster-wide"].map(warns), [false, true]);
    assert_eq!(used().await, Some(()));
    dev.admin(&["identity", "revoke", id, "--reason", "a test"]);
    eventually("a call with the next SVID", used).await;
    dev.admin(&["identity", "quarantine", id, "--reason", "a test"]);
    assert_eq!(refusal().await, Some(Reason::CredentialRejected));
    dev.admin(&["identity", "release", id, "--reason", "a test"]);
    eventually("a call after the release", used).await;

    let (socket, other) = (dev.socket(), SpiffeId::parse(&format!("{id}/other")).expect("an id"));
    let error = Identity::of_workload(&socket, Some(&other)).await.expect_err("it is not that");
    assert!(error.to_string().contains(&format!("no SVID of {other}")), "{error}");
}

/// A disabled key is out of use at once where nothing is kept, and with `forget` where data keys are.
async fn kept_keys(client: &Client) {
    let created = CreateKeyRequest { parent: "namespaces/default".into(), key_id: "kept".into(), ..Default::default() };
    let key = client.keys().create(created).await.expect("a key").name;
    let service = ServiceKeys::of_key(client.clone(), key.clone());
    let kept = CachedKeys::new(service.clone(), CacheLimits::default()).expect("limits");
    let bound = Bound::new("default", [("table", "customers")]).expect("a context");
    let row = seal_value(&kept, &bound, b"a row").await.expect("seals");
    assert_eq!(open_value(&kept, &bound, &row).await.expect("opens").expose(), b"a row");

    client.keys().disable(DisableKeyRequest { name: key.clone(), ..Default::default() }).await.expect("disabled");
    let refused = |error: EnvelopeError| assert!(error.to_string().contains("disabled"), "{error}");
    refused(seal_value(&service, &bound, b"a row").await.expect_err("no new data key"));
    refused(open_value(&service, &bound, &row).await.expect_err("nor an old one"));
    let later = seal_value(&kept, &bound, b"another").await.expect("what is kept goes on, as its page says");
    assert_eq!(open_value(&kept, &bound, &row).await.expect("opens").expose(), b"a row");
    kept.forget();
    refused(seal_value(&kept, &bound, b"a row").await.expect_err("nothing is kept any more"));
    refused(open_value(&kept, &bound, &later).await.expect_err("nothing is kept any more"));
}

/// What a node encrypts as it comes, for those without a client of ours, comes back through ours, and is refused when it was cut.
async fn streams(client: &Client, key: &str) {
    let crypto = client.crypto();
    for bytes in [0, 1, 65_536, 131_072, 5_000_000] {
        let plaintext: Vec<u8> = (0..bytes).map(|n: u32| (n % 251) as u8).collect();
        let (mut sealed, mut opened) = (Vec::new(), Vec::new());
        let start = EncryptStreamStart { name: key.to_owned(), ..Default::default() };
        let made = crypto.encrypt_stream(start, &plaintext[..], &mut sealed).await.expect("encrypts");
        assert_eq!((made.version, made.bytes), (1, u64::from(bytes)));
        let start = DecryptStreamStart { parent: "namespaces/default".to_owned(), ..Default::default() };
        let told = crypto.decrypt_stream(start.clone(), &sealed[..], &mut opened).await.expect("decrypts");
        assert_eq!((told.key.as_str(), told.version, told.bytes), (key, 1, u64::from(bytes)));
        assert!(opened == plaintext, "{bytes} bytes");
        let cut = &sealed[..sealed.len() - 1];
        let error = crypto.decrypt_stream(start, cut, tokio::io::sink()).await.expect_err("is cut");
        assert_eq!(error.reason(), Some(Reason::InvalidCiphertext), "{bytes} bytes: {error}");
    }
}
