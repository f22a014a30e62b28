//! Tests for a node on a full or read-only disk: which calls fail, which keep working, and automatic recovery. Each
//! test mounts a small tmpfs.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use crate::support::keys::{create_request, encrypt_request};
use crate::support::{Cluster, WAIT_TIMEOUT, reason, wait_until};
use chancery_client::Client;
use proto::kms::v1 as kms;
use server::config::SealKind;
use types::Reason;

const MIB: u64 = 1_024 * 1_024;

/// A small tmpfs that is unmounted on drop.
struct SmallDisk {
    mount: tempfile::TempDir,
}

impl SmallDisk {
    fn new(mib: u64) -> Self {
        let mount = tempfile::tempdir().expect("create temp dir");
        let size = format!("size={mib}m");
        assert!(run_mount(&["-t", "tmpfs", "-o", &size, "tmpfs"], mount.path()), "cannot mount a tmpfs; run as root");
        Self { mount }
    }

    fn path(&self) -> &Path {
        self.mount.path()
    }

    /// Fills the disk until about `free_bytes` remain, accurate to a few pages.
    fn fill_until_free(&self, free_bytes: u64) {
        let stat = rustix::fs::statvfs(self.path()).expect("statvfs should succeed");
        let free = stat.f_bavail * stat.f_frsize;
        let mut filler = File::options().create(true).append(true).open(self.path().join("filler")).expect("opens");
        // The write may run out of space earlier than calculated.
        let _ = filler.write_all(&vec![1; usize::try_from(free.saturating_sub(free_bytes)).expect("fits")]);
    }

    fn free_space(&self) {
        std::fs::remove_file(self.path().join("filler")).expect("removes");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.path()).status();
    }
}

fn run_mount(arguments: &[&str], mount_point: &Path) -> bool {
    let mounted = Command::new("mount").args(arguments).arg(mount_point).stderr(Stdio::null()).status();
    mounted.is_ok_and(|status| status.success())
}

async fn create_key(client: &Client, key: &str) -> Result<(), Option<Reason>> {
    reason(client.keys().create(create_request(key)).await)
}

async fn encrypt(client: &Client, key: &str) -> Result<(), Option<Reason>> {
    reason(client.crypto().encrypt(encrypt_request(&format!("namespaces/default/keys/{key}"))).await)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs root, to mount a tmpfs"]
async fn full_disk_refuses_writes_and_uses_audit_reserve() {
    let disk = SmallDisk::new(320);
    let dir = tempfile::tempdir_in(disk.path()).expect("create temp dir");
    let mut cluster = Cluster::form_in_dir(dir, 1, SealKind::File).await;
    let client = cluster.client().await;
    // The short deadline is for the calls that are retried until it ends.
    let short_deadline = cluster.short_deadline_client().await;
    for key in ["orders", "stolen", "leaked"] {
        create_key(&client, key).await.expect("creates");
    }

    disk.fill_until_free(40 * MIB);
    wait_until("writes to be refused", || async {
        create_key(&short_deadline, "more").await == Err(Some(Reason::DiskFull))
    })
    .await;
    encrypt(&client, "orders").await.expect("encryption should keep working");
    let disable = kms::DisableKeyRequest { name: "namespaces/default/keys/stolen".into(), ..Default::default() };
    client.keys().disable(disable).await.expect("a revocation should succeed even when space is low");
    assert_eq!(encrypt(&client, "stolen").await, Err(Some(Reason::KeyDisabled)));

    // With no free space, audit records use the reserve. Keys stop working while an admin can still revoke access.
    disk.fill_until_free(0);
    let mut served = 0;
    let started = Instant::now();
    let refusal_reason = loop {
        match encrypt(&short_deadline, "orders").await {
            Ok(()) => served += 1,
            // A slow call has missed the short deadline.
            Err(None) if started.elapsed() < WAIT_TIMEOUT => {}
            Err(reason) => break reason,
        }
        assert!(served < 100_000, "the reserve should run low");
    };
    assert!(served > 100, "only {served} requests were served from the reserve");
    assert_eq!(refusal_reason, Some(Reason::AuditUnavailable));
    let disable = kms::DisableKeyRequest { name: "namespaces/default/keys/leaked".into(), ..Default::default() };
    client.keys().disable(disable).await.expect("the rest of the reserve is for admins");

    // When the admins' part is used up too, the node gives up its lease.
    let get = kms::GetKeyRequest { name: "namespaces/default/keys/orders".into() };
    disk.fill_until_free(0);
    let started = Instant::now();
    loop {
        match reason(short_deadline.keys().get(get.clone()).await) {
            Ok(()) => served += 1,
            Err(None) if started.elapsed() < WAIT_TIMEOUT => {}
            Err(_) => break,
        }
        assert!(served < 100_000, "the reserve should run out");
        if served % 500 == 0 {
            // Refill space that the search index and others have freed, so that audit records cannot use it.
            disk.fill_until_free(0);
        }
    }
    // An API call would need an audit record, so read the lease state from the metrics endpoint.
    wait_until("the node to give up its lease", || async {
        cluster.metrics(0).await.contains("chancery_node_lease 0")
    })
    .await;

    disk.free_space();
    wait_until("encryption to resume", || async { encrypt(&client, "orders").await.is_ok() }).await;
    wait_until("writes to resume", || async { create_key(&client, "after").await.is_ok() }).await;
    cluster.stop(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs root, to mount a tmpfs"]
async fn read_only_data_dir_is_reported_at_startup() {
    let disk = SmallDisk::new(320);
    let dir = tempfile::tempdir_in(disk.path()).expect("create temp dir");
    let mut cluster = Cluster::form_in_dir(dir, 1, SealKind::File).await;
    cluster.stop(0).await;
    // The remount fails while any process has a file open for writing. That includes a child process of another test
    // between fork and exec.
    wait_until("the disk to be read-only", || async { run_mount(&["-o", "remount,ro"], disk.path()) }).await;
    let error = cluster.start_and_wait_for_failure(0).await;
    assert!(error.contains("read-only file system") && error.contains("mount it read-write"), "{error}");
    assert!(run_mount(&["-o", "remount,rw"], disk.path()), "remounts");
    cluster.start(0).await;
    cluster.wait_caught_up(0).await;
    cluster.stop(0).await;
}
