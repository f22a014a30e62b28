//! `kill -9` of the leader at every step of an import, of a new version and of a new key: whatever it had done by then, each request is carried out
//! once, and the version is the one that was brought.

use chancery_client::{Client, Error, key_wrap};
use proto::kms::v1 as kms;

use crate::canary::search_nodes;
use crate::steps::{STEPS, kill_at_every_step, longest};
use crate::support::{Cluster, Needles, Node, Plan};

const PARENT: &str = "namespaces/default";
const WRAPPING: &str = "namespaces/default/keys/wrapping";

/// Makes a wrapping key; its public half.
pub(crate) async fn wrapping_key(client: &Client) -> Vec<u8> {
    let create = kms::CreateKeyRequest {
        parent: PARENT.into(),
        key_id: "wrapping".into(),
        algorithm: kms::Algorithm::RsaAesKeyWrap3072Sha256.into(),
        ..Default::default()
    };
    client.keys().create(create).await.expect("creates");
    let public = kms::GetPublicKeyRequest { name: WRAPPING.into(), version: 1 };
    client.keys().public_key(public).await.expect("has a public half").der
}

pub(crate) fn wrapped(to: &[u8], key: &[u8]) -> Option<kms::WrappedKey> {
    let wrapped = key_wrap::wrap_to(to, key).expect("wraps");
    Some(kms::WrappedKey { wrapping_key: WRAPPING.into(), wrapping_version: 1, wrapped, ..Default::default() })
}

/// A key of that material, which may leave again.
pub(crate) fn import(id: &str, algorithm: kms::Algorithm, material: Option<kms::WrappedKey>) -> kms::ImportKeyRequest {
    let (parent, key_id) = (PARENT.into(), id.into());
    let key =
        kms::CreateKeyRequest { parent, key_id, algorithm: algorithm.into(), exportable: true, ..Default::default() };
    kms::ImportKeyRequest { key: Some(key), material, ..Default::default() }
}

/// What is brought as that version.
fn secret(version: u32) -> [u8; 32] {
    crypto::hash::sha256(&version.to_be_bytes())
}

/// The same material twice: as that version of a key that there is, and as the first one of a key of its own.
fn both(to: &[u8], version: u32) -> (kms::ImportKeyVersionRequest, kms::ImportKeyRequest) {
    let material = || wrapped(to, &secret(version));
    let next = kms::ImportKeyVersionRequest {
        name: format!("{PARENT}/keys/brought"),
        material: material(),
        request_id: chancery_client::api::request_id(),
        ..Default::default()
    };
    let new = import(&format!("brought-{version}"), kms::Algorithm::HmacSha256, material());
    (next, kms::ImportKeyRequest { request_id: chancery_client::api::request_id(), ..new })
}

/// Imports both at the same time; the newest version of each key then.
async fn bring(
    client: &Client,
    (next, new): (kms::ImportKeyVersionRequest, kms::ImportKeyRequest),
) -> Result<(u32, u32), Error> {
    let keys = client.keys();
    let (next, new) = tokio::try_join!(keys.import_version(next), keys.import(new))?;
    Ok((next.primary_version, new.primary_version))
}

/// The key has a version for each of these secrets, oldest first, and no other.
async fn assert_holds(client: &Client, key: &str, secrets: &[u32]) {
    let name = format!("{PARENT}/keys/{key}");
    let list = kms::ListKeyVersionsRequest { parent: name.clone(), ..Default::default() };
    let rows = client.keys().versions(list).await.expect("lists").versions;
    let found: Vec<_> = rows.iter().rev().map(|row| row.version).collect();
    assert_eq!(found, (1..).take(secrets.len()).collect::<Vec<u32>>(), "the versions of {key}");
    for (version, brought) in found.into_iter().zip(secrets) {
        let mac = crypto::mac::hmac_sha256(&secret(*brought), &[b"m"]).to_vec();
        let (name, message) = (name.clone(), b"m".to_vec());
        let verify = kms::VerifyMacRequest { name, version, message, mac, ..Default::default() };
        client.crypto().verify_mac(verify).await.expect("is the key that was brought");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: run by `make test-slow`"]
async fn the_leader_killed_at_every_step_of_an_import_doubles_and_loses_nothing() {
    let mut cluster = Cluster::form(Plan::of(3)).await;
    let client = cluster.client().await;
    let to = wrapping_key(&client).await;
    let first = import("brought", kms::Algorithm::HmacSha256, wrapped(&to, &secret(1)));
    client.keys().import(first).await.expect("imports");
    let quick = (2..=6).map(async |version| {
        assert_eq!(bring(&client, both(&to, version)).await.expect("imports"), (version, 1));
    });
    let taken = longest(quick).await;
    let requests: Vec<_> = (7..7 + STEPS).map(|version| both(&to, version)).collect();
    let imported = kill_at_every_step(&mut cluster, &client, (taken, STEPS), |client, step| {
        let requests = requests[step as usize].clone();
        async move { bring(&client, requests).await }
    });
    assert_eq!(imported.await, (7..7 + STEPS).map(|version| (version, 1)).collect::<Vec<(u32, u32)>>());
    let all: Vec<u32> = (1..7 + STEPS).collect();
    for node in 0..3 {
        let own = cluster.client_of(node).await;
        assert_holds(&own, "brought", &all).await;
        for version in 2..7 + STEPS {
            assert_holds(&own, &format!("brought-{version}"), &[version]).await;
        }
    }
    // No death has left any of them for whoever reads the disk. What is inside entries is searched in `lives`.
    let mut needles = Needles::default();
    all.iter().for_each(|version| needles.add("a key that was brought", &secret(*version)));
    cluster.nodes.iter_mut().for_each(Node::stop);
    search_nodes(&needles, &cluster);
}
