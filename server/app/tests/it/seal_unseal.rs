//! Tests for init, sealing and unsealing under failures such as disconnected callers, damaged files and passphrase
//! guessing. Also checks that a restarted node does not serve stale state.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use crate::support::keys::{create_key, decrypt_request};
use crate::support::{Cluster, PASSPHRASE, wait_until};
use crypto::sign::P256Signer;
use proto::cluster::v1 as wire;
use proto::kms::v1 as kms;
use proto::rpc::RpcChannel as _;
use server::config::SealKind;
use tokio_util::sync::CancellationToken;
use transport::tls::{Identity, unix_channel};
use types::Reason;

const KEY: &str = "namespaces/default/keys/orders";

async fn seal(cluster: &Cluster, index: usize) {
    let client = cluster.client_with_cached_trust(index).await;
    client.seal().seal(wire::SealRequest::default()).await.expect("seals");
    wait_until("the node to be sealed", || async { is_sealed(cluster, index).await }).await;
}

async fn is_sealed(cluster: &Cluster, index: usize) -> bool {
    let status = cluster.local_seal_client(index).await.unary(wire::SealServiceGetStatusRequest {}).await;
    status.expect("get status").into_inner().sealed
}

/// Regression test: a second `init` mistook the audit directory of a failed `init` for that of a cluster that had lost
/// its `node.json`.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn failed_init_can_be_retried() {
    let (_slot, config) = Cluster::reserve_slot(Default::default());
    let dir = config.data_dir.clone();
    let stop = CancellationToken::new();
    let running = tokio::spawn(server::run(config, None, Default::default(), stop.clone()));
    let socket = dir.join("admin.sock");
    wait_until("the admin socket", || async { unix_channel(&socket).await.is_ok() }).await;
    let admin = unix_channel(&socket).await.expect("connects");
    let init = wire::InitRequest {
        trust_domain: "test.chancery".into(),
        operator_spki: P256Signer::generate().spki_der(),
        ..Default::default()
    };
    // Make the last step fail by putting a directory where the file belongs.
    let obstacle = dir.join("node.json");
    std::fs::create_dir(&obstacle).expect("create_dir should succeed");
    admin.unary(init.clone()).await.expect_err("fails");
    std::fs::remove_dir(&obstacle).expect("removes");
    admin.unary(init).await.expect("forms");
    stop.cancel();
    running.await.expect("should finish").expect("server should exit cleanly");
}

/// Regression test: an interrupted unseal kept the Raft log locked and served nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn unseal_completes_after_caller_disconnects() {
    let cluster = Cluster::form_with_seal(1, SealKind::Passphrase).await;
    seal(&cluster, 0).await;
    // Every call times out on purpose: Argon2id alone takes longer than the timeout.
    wait_until("the node to unseal", || async {
        let local = cluster.local_seal_client(0).await;
        let call = local.unary(wire::UnsealRequest { passphrase: PASSPHRASE.to_vec(), ..Default::default() });
        let outcome = tokio::time::timeout(Duration::from_millis(10), call).await;
        !is_sealed(&cluster, 0).await || outcome.is_ok_and(|result| result.is_ok())
    })
    .await;
    create_key(&cluster.client().await, "orders").await;
    cluster.stop_all().await;
}

/// Flips one bit of a file, or of the first `.wal` or `.log` file in a directory. A second call undoes that.
fn flip_bit(path: &Path, offset: u64) {
    let mut files: Vec<_> = std::fs::read_dir(path).into_iter().flatten().flatten().map(|file| file.path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "wal" || extension == "log"));
    let path = files.into_iter().min().unwrap_or_else(|| path.to_owned());
    let file = File::options().read(true).write(true).open(path).expect("opens");
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("reads");
    file.write_all_at(&[byte[0] ^ 1], offset).expect("writes");
}

/// Regression test: a damaged node asked to be unsealed. Each attempt also shows that the previous one left nothing
/// running: Raft once kept voting on the sealed node, and kept the log locked.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn flipped_bit_in_any_file_is_reported_or_repaired() {
    let mut cluster = Cluster::form(1).await;
    let dir = cluster.dir(0);
    let client = cluster.client().await;
    create_key(&client, "orders").await;
    let is_healthy = async || {
        let status = client.cluster().status(wire::GetStatusRequest {}).await;
        status.is_ok_and(|status| status.nodes[0].healthy)
    };
    wait_until("an authority that signs", is_healthy).await;
    seal(&cluster, 0).await;
    let local = cluster.local_seal_client(0).await;
    for (path, offset, problem) in [
        ("raft/log", 20, "its Raft log is corrupt"),
        ("audit/node-1", 20, "its audit log `node-1` is corrupt"),
        ("audit/cluster", 20, "its audit log `cluster` is corrupt"),
        // This byte is in a public key, which unsealing does not need.
        ("seal.json", 1_000, "its file `seal.json` is corrupt"),
        ("seal.key", 20, "its file `seal.key` is corrupt"),
        ("members.json", 60, "its file `members.json` is corrupt"),
    ] {
        flip_bit(&dir.join(path), offset);
        let error = local.unary(wire::UnsealRequest::default()).await.expect_err(path);
        let status = local.unary(wire::SealServiceGetStatusRequest {}).await.expect("responds").into_inner();
        let public = [cluster.get_from_health_port(0, "/readyz").await, status.failure];
        let found = server::find_damage(&dir).expect(path).to_string();
        for text in public.iter().chain([&error.message().to_owned(), &found]) {
            assert!(text.contains(problem) && text.contains("cluster replace") && !text.contains("unseal"), "{text}");
        }
        assert!(public.iter().all(|text| !text.contains(dir.to_str().expect("text"))), "{public:?}");
        assert!(cluster.metrics(0).await.contains("\nchancery_damaged 1"));
        // A repair shows in a file's change time, whose resolution can be 10 ms.
        tokio::time::sleep(Duration::from_millis(20)).await;
        flip_bit(&dir.join(path), offset);
        assert_eq!(server::find_damage(&dir), None, "{path}");
    }

    // The node is healthy only if it can sign, which needs a new authority.
    flip_bit(&dir.join("authority.sealed"), 20);
    local.unary(wire::UnsealRequest::default()).await.expect("unseals");
    wait_until("a new authority that signs", is_healthy).await;
    assert!(cluster.metrics(0).await.contains("\nchancery_damaged 0"));

    cluster.stop(0).await;
    for name in ["identity.key", "node.json"] {
        cluster.release(0).await;
        flip_bit(&dir.join(name), 60);
        let error = cluster.start_and_wait_for_failure(0).await;
        assert!(error.contains(&format!("damaged: its file `{name}`")), "{error}");
        flip_bit(&dir.join(name), 60);
    }
}

/// Regression test: passphrase guesses queued up ahead of the operator's own attempt.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn passphrase_guesses_do_not_block_operator() {
    let cluster = Cluster::form_with_seal(1, SealKind::Passphrase).await;
    let remote = cluster.client().await;
    seal(&cluster, 0).await;
    let guesses = (0..16).map(|_| {
        let seal = remote.seal();
        async move {
            let guess =
                wire::UnsealRequest { passphrase: b"a guess that is long enough".to_vec(), ..Default::default() };
            seal.unseal(guess).await.expect_err("refuses").reason()
        }
    });
    let guesses = guesses.map(tokio::spawn).collect::<Vec<_>>();
    let mut reasons = Vec::new();
    for guess in guesses {
        reasons.push(guess.await.expect("should finish").expect("error should have a reason"));
    }
    let failed = reasons.iter().filter(|reason| **reason == Reason::UnsealFailed).count();
    let rate_limited = reasons.iter().filter(|reason| **reason == Reason::LimitExceeded).count();
    assert_eq!(failed + rate_limited, 16, "{reasons:?}");
    assert!(failed >= 1 && rate_limited >= 8, "{reasons:?}");
    cluster.unseal_locally(0, PASSPHRASE).await;
    assert!(!is_sealed(&cluster, 0).await);
    cluster.stop_all().await;
}

/// Regression test: a remote attempt was rejected while any other one was in progress.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn anonymous_guesses_do_not_make_a_remote_unseal_fail() {
    for kind in [SealKind::Passphrase, SealKind::Shamir] {
        let cluster = Cluster::form_with_seal(1, kind).await;
        seal(&cluster, 0).await;
        let passphrase = |text: &[u8]| wire::UnsealRequest { passphrase: text.to_vec(), ..Default::default() };
        let share = |text: &str| wire::UnsealRequest { share: text.to_owned(), ..Default::default() };
        let (guess, secrets) = match kind {
            SealKind::Shamir => (share("chs1.AAAA"), cluster.shares.iter().take(3).map(|text| share(text)).collect()),
            _ => (passphrase(b"a guess that is long enough"), vec![passphrase(PASSPHRASE)]),
        };
        // The guesses even come from the operator's own address.
        let mut guessers = tokio::task::JoinSet::new();
        let (failed, mut failures) = tokio::sync::watch::channel(0);
        for _ in 0..3 {
            let channel = cluster.channel_as(0, &Identity::anonymous());
            let guess = guess.clone();
            let failed = failed.clone();
            guessers.spawn(async move {
                while channel.unary(guess.clone()).await.is_err() {
                    failed.send_modify(|count| *count += 1);
                }
            });
        }
        failures.wait_for(|count| *count >= 5).await.expect("guesses fail");
        for secret in secrets {
            cluster.channel(0).unary(secret).await.expect("the operator's attempt gets its turn");
        }
        assert!(!is_sealed(&cluster, 0).await);
        guessers.shutdown().await;
        cluster.stop_all().await;
    }
}

/// Regression test: the first remote caller could choose the passphrase of a node that had just joined.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn joining_node_passphrase_must_be_set_locally() {
    let mut cluster = Cluster::form_with_seal(1, SealKind::Passphrase).await;
    let joined = cluster.add_node(SealKind::Passphrase).await;
    wait_until("the node to be admitted", || async {
        let client = cluster.client().await;
        let status = client.cluster().status(wire::GetStatusRequest {}).await.expect("get status");
        status.nodes.iter().any(|node| node.node == 2 && node.sealed && node.reachable)
    })
    .await;
    let remote = cluster.client_with_cached_trust(joined).await;
    let chosen = wire::UnsealRequest { passphrase: b"chosen by an attacker".to_vec(), ..Default::default() };
    let error = remote.seal().unseal(chosen).await.expect_err("refuses");
    assert_eq!(error.reason(), Some(Reason::PermissionDenied));
    assert!(!cluster.dir(joined).join("seal.json").exists(), "the remote caller's passphrase should not be used");
    cluster.unseal_locally(joined, PASSPHRASE).await;
    cluster.wait_caught_up(joined).await;
    cluster.stop_all().await;
}

/// Regression test: a restarted node could obtain a lease before catching up, and did not know the versions created
/// while it was down.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn restarted_node_does_not_serve_stale_state() {
    let mut cluster = Cluster::form(3).await;
    let leader = cluster.leader().await;
    let client = cluster.node_client(leader).await;
    for key in ["orders", "stopped"] {
        create_key(&client, key).await;
    }
    let encrypt = |name: &str| kms::EncryptRequest { name: name.into(), plaintext: vec![7; 32], ..Default::default() };
    let stopped = client.crypto().encrypt(encrypt("namespaces/default/keys/stopped")).await.expect("encrypts");
    let restarted = (leader + 1) % 3;
    cluster.stop(restarted).await;
    let disable = kms::DisableKeyRequest { name: "namespaces/default/keys/stopped".into(), ..Default::default() };
    client.keys().disable(disable).await.expect("disables");
    // Create a large backlog, so that the node lags for a while after it restarts.
    for n in 0..300 {
        create_key(&client, &format!("key-{n}")).await;
    }
    client.keys().rotate(kms::RotateKeyRequest { name: KEY.into(), ..Default::default() }).await.expect("rotates");
    let newest = client.crypto().encrypt(encrypt(KEY)).await.expect("encrypts");
    assert_eq!(newest.version, 2);

    cluster.start(restarted).await;
    let restarted_client = cluster.client_with_cached_trust(restarted).await;
    let error = restarted_client.crypto().decrypt(decrypt_request(&stopped.ciphertext)).await.expect_err("refuses");
    assert_eq!(error.reason(), Some(Reason::KeyDisabled));
    let decrypted = restarted_client.crypto().decrypt(decrypt_request(&newest.ciphertext)).await.expect("decrypts");
    assert_eq!(decrypted.version, 2);
    cluster.stop_all().await;
}

/// With the Shamir seal, a node joins without any shares. After it is sealed, it needs three of the five shares to
/// unseal.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn three_of_five_shares_unseal_every_node() {
    let mut cluster = Cluster::form_with_seal(2, SealKind::Shamir).await;
    let other = Cluster::form_with_seal(1, SealKind::Shamir).await;
    assert_eq!(cluster.shares.len(), 5);
    let submit_share = |index: usize, share: String| {
        let local = cluster.local_seal_client(index);
        async move { local.await.unary(wire::UnsealRequest { share, ..Default::default() }).await }
    };
    let share = |share_index: usize| cluster.shares[share_index].clone();
    for index in [1, 0] {
        seal(&cluster, index).await;
        for (share_index, given) in [(0, 1), (3, 2), (3, 2)] {
            let status = submit_share(index, share(share_index)).await.expect("share should be accepted").into_inner();
            assert_eq!((status.sealed, status.progress, status.threshold), (true, given, 3));
        }
        // A foreign or corrupted share gets a specific error, and does not discard the shares already submitted.
        let damaged = share(1).replace(|c: char| c.is_ascii_digit(), "a").replacen("chsa.", "chs1.", 1);
        for (wrong, expected_text) in [(other.shares[0].clone(), "another cluster"), (damaged, "share")] {
            let error = submit_share(index, wrong).await.expect_err("refuses");
            assert!(error.message().contains(expected_text), "{error}");
        }
        let no_share_error =
            cluster.local_seal_client(index).await.unary(wire::UnsealRequest::default()).await.expect_err("refuses");
        assert!(no_share_error.message().contains("needs 3 shares"), "{no_share_error}");
        let status = submit_share(index, share(4)).await.expect("opens").into_inner();
        assert_eq!((status.sealed, status.threshold), (false, 0));
    }
    create_key(&cluster.client().await, "orders").await;
    // After a restart, the node needs the shares again.
    cluster.stop(1).await;
    cluster.start(1).await;
    wait_until("the node to be sealed", || async { cluster.is_listening(1).await && is_sealed(&cluster, 1).await })
        .await;
    for share_index in 0..3 {
        let request = wire::UnsealRequest { share: cluster.shares[share_index].clone(), ..Default::default() };
        cluster.local_seal_client(1).await.unary(request).await.expect("share should be accepted");
    }
    cluster.wait_caught_up(1).await;
    cluster.stop_all().await;
    other.stop_all().await;
}
