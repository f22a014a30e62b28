//! `chancery key identify`: by which key something was encrypted. Its header has the key's id, the cluster its name.

use std::path::{Path, PathBuf};

use chancery_client::Client;
use chancery_client::envelope::{HEADER_BYTES, Header, Suite};
use chancery_client::proto::cluster::v1::{GetNamespaceRequest, ListNamespacesRequest, Namespace};
use chancery_client::proto::kms::v1::{
    Algorithm, Key, KeyVersion, ListKeyVersionsRequest, ListKeysRequest, VersionState,
};
use clap::Args;
use serde::Serialize;
use tokio::io::AsyncReadExt as _;
use types::Reason;

use crate::algorithms::algorithm_name;
use crate::commands::encrypt::{open, read_failure};
use crate::commands::pages::{PAGE_SIZE, all};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::Show;
use crate::views::fields;

/// Arguments of `key identify`.
#[derive(Args, Debug)]
pub(crate) struct IdentifyArgs {
    /// Read this file instead of stdin; its first 90 bytes do
    #[arg(id = "in", long = "in", value_name = "FILE")]
    input: Option<PathBuf>,
}

/// What a ciphertext says of itself, and the cluster of its key.
#[derive(Serialize)]
struct IdentifiedView {
    /// `namespaces/{ns}/keys/{key}`
    key: String,
    version: u32,
    suite: String,
    key_id: String,
    decrypts: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    why_not: Option<&'static str>,
}

impl Show for IdentifiedView {
    fn text(&self) -> String {
        fields(&[
            ("key", self.key.clone()),
            ("version", format!("v{}", self.version)),
            ("suite", self.suite.replace('_', "-")),
            ("decrypts", self.why_not.map_or_else(|| "yes".to_owned(), |why| format!("no: {why}"))),
            ("key id", self.key_id.clone()),
        ])
    }
}

/// Says which key and version it was, and whether they still decrypt.
pub(super) async fn run(args: IdentifyArgs, context: &Context) -> Result<(), Failure> {
    let header = header(&start(args.input.as_deref()).await?)?;
    let (client, key_id) = (context.client().await?, header.key_id.to_hex());
    let key = find(&client, context.parent(), &key_id).await?.ok_or_else(|| {
        let message = format!("there is no key with the id {key_id}, which it names, or you may not see it");
        Failure::new(Exit::NotFound, message).hint("--namespace NAME, if you may not list all namespaces")
    })?;
    let name = key.name.split("/keys/").next().unwrap_or_default().to_owned();
    let namespace = client.namespaces().get(GetNamespaceRequest { name }).await?;
    let version = version(&client, &key.name, header.version).await?;
    let why_not = obstacle(&namespace, &key, version.as_ref());
    let suite = algorithm_name(match header.suite {
        Suite::Aes256Gcm => Algorithm::Aes256Gcm,
        Suite::ChaCha20Poly1305 => Algorithm::Chacha20Poly1305,
    });
    let (version, decrypts) = (header.version, why_not.is_none());
    context.print(&IdentifiedView { key: key.name, version, suite, key_id, decrypts, why_not })
}

/// As much as a header has.
async fn start(input: Option<&Path>) -> Result<Vec<u8>, Failure> {
    let (mut start, limit) = (Vec::with_capacity(HEADER_BYTES), HEADER_BYTES as u64);
    let read = match input {
        Some(path) => open(path).await?.0.take(limit).read_to_end(&mut start).await,
        None => tokio::io::stdin().take(limit).read_to_end(&mut start).await,
    };
    read.map_err(|error| read_failure(input, &error))?;
    Ok(start)
}

fn header(start: &[u8]) -> Result<Header, Failure> {
    let header = start.first_chunk::<HEADER_BYTES>().and_then(|start| Header::parse(start).ok());
    header.ok_or_else(|| {
        let message = "this is no ciphertext that names its key; what was encrypted to an RSA key never does";
        Failure::new(Exit::Unverified, message)
    })
}

/// The key of that id. A ciphertext does not say of which namespace it is: first `own` is looked through, then all.
async fn find(client: &Client, own: String, id: &str) -> Result<Option<Key>, Failure> {
    if let Some(key) = find_in(client, &own, id).await? {
        return Ok(Some(key));
    }
    let namespaces = client.namespaces();
    let fetch = async |page_token| {
        let request = ListNamespacesRequest { page_size: PAGE_SIZE, page_token, ..ListNamespacesRequest::default() };
        namespaces.list(request).await.map(|page| (page.namespaces, page.next_page_token))
    };
    let others = match all(fetch).await {
        // Whoever may see one namespace alone says which.
        Err(error) if matches!(error.reason(), Some(Reason::NotFound | Reason::PermissionDenied)) => return Ok(None),
        listed => listed?,
    };
    for other in others.iter().filter(|other| other.name != own) {
        if let Some(key) = find_in(client, &other.name, id).await? {
            return Ok(Some(key));
        }
    }
    Ok(None)
}

async fn find_in(client: &Client, parent: &str, id: &str) -> Result<Option<Key>, Failure> {
    let keys = client.keys();
    let fetch = async |page_token| {
        let (parent, filter) = (parent.to_owned(), format!("key_id = {id}"));
        let request = ListKeysRequest { parent, page_size: PAGE_SIZE, page_token, filter };
        keys.list(request).await.map(|page| (page.keys, page.next_page_token))
    };
    Ok(all(fetch).await?.into_iter().next())
}

async fn version(client: &Client, key: &str, number: u32) -> Result<Option<KeyVersion>, Failure> {
    let keys = client.keys();
    let fetch = async |page_token| {
        let (parent, filter) = (key.to_owned(), format!("version = {number}"));
        let request = ListKeyVersionsRequest { parent, page_size: PAGE_SIZE, page_token, filter };
        keys.versions(request).await.map(|page| (page.versions, page.next_page_token))
    };
    Ok(all(fetch).await?.into_iter().next())
}

/// Why nothing that this version has encrypted can be decrypted now.
fn obstacle(namespace: &Namespace, key: &Key, version: Option<&KeyVersion>) -> Option<&'static str> {
    if namespace.destroy_time.is_some() || namespace.scheduled_destroy_time.is_some() {
        return Some("its namespace was destroyed, or is about to be");
    }
    if namespace.restore_quarantine.is_some() {
        return Some("its namespace is in restore quarantine");
    }
    if key.destroy_time.is_some() || key.scheduled_destroy_time.is_some() {
        return Some("the key was destroyed, or is about to be");
    }
    if !key.enabled {
        return Some("the key is disabled");
    }
    let Some(version) = version else { return Some("the key has no such version") };
    match version.state() {
        VersionState::Enabled if version.version < key.min_version => {
            Some("the version is below the lowest that may be used")
        }
        VersionState::Enabled => None,
        VersionState::Disabled => Some("the version is disabled"),
        VersionState::Destroyed => Some("the version was destroyed"),
        VersionState::DestroyScheduled => Some("the version is about to be destroyed"),
        VersionState::PreActive | VersionState::Unspecified => Some("the version is not in use yet"),
    }
}

#[cfg(test)]
mod tests {
    use prost_types::Timestamp;

    use super::*;

    #[test]
    fn every_kind_of_ciphertext_names_its_key_and_nothing_else_does() {
        let start = |suite: u8, kind: u8| [&b"CHCY"[..], &[suite, kind], &[0xab; 16], &[0, 0, 0, 7], &[0; 64]].concat();
        for (what, kind) in [("unary", 0), ("stream", 1), ("envelope file", 3)] {
            let header = header(&start(2, kind)).expect(what);
            assert_eq!((header.key_id.to_hex(), header.version), ("ab".repeat(16), 7), "{what}");
            assert_eq!(header.suite, Suite::ChaCha20Poly1305, "{what}");
        }
        for other in [Vec::new(), vec![7; 384], start(1, 0)[..89].to_vec()] {
            assert_eq!(header(&other).expect_err("names none").exit(), Exit::Unverified);
        }
    }

    #[test]
    fn whatever_keeps_a_version_from_decrypting_is_told() {
        let (open, key) = (Namespace::default(), Key { enabled: true, min_version: 2, ..Key::default() });
        let version = |version, state: VersionState| KeyVersion { version, state: state.into(), ..Default::default() };
        let good = version(2, VersionState::Enabled);
        assert_eq!(obstacle(&open, &key, Some(&good)), None);

        let soon = Some(Timestamp::default());
        let closed = Namespace { scheduled_destroy_time: soon, ..Namespace::default() };
        let ending = Key { scheduled_destroy_time: soon, ..key.clone() };
        let disabled = Key { enabled: false, ..key.clone() };
        for (namespace, key, version, part) in [
            (&closed, &key, Some(&good), "namespace"),
            (&open, &ending, Some(&good), "the key was destroyed"),
            (&open, &disabled, Some(&good), "the key is disabled"),
            (&open, &key, None, "no such version"),
            (&open, &key, Some(&version(1, VersionState::Enabled)), "below the lowest"),
            (&open, &key, Some(&version(2, VersionState::Disabled)), "the version is disabled"),
            (&open, &key, Some(&version(2, VersionState::DestroyScheduled)), "about to be destroyed"),
        ] {
            let why = obstacle(namespace, key, version);
            assert!(why.is_some_and(|why| why.contains(part)), "{part}: {why:?}");
        }
    }
}
