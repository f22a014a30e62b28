//! Connects the `manifest` crate to files and to a cluster, for `apply`, `cluster export`, `auth approval` and
//! `migrate vault`.

pub mod approval;
pub mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, OnceLock};
use std::time::Duration;

use chancery_client::{Client, Error};
use futures::future::BoxFuture;
use types::action::ActionKind;
use types::{Action, Reason, Refusal};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;

/// The default time limit of each call. A large plan takes long to validate, and the client waits this long for a rate
/// limit or a new leader.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// The gRPC path of each action that has an RPC.
static PATHS: LazyLock<BTreeMap<Action, String>> = LazyLock::new(|| {
    let path = |action: &Action| {
        let method = proto::descriptors::method(action.as_str())?;
        Some((*action, format!("/{}/{}", method.parent_service().full_name(), method.name())))
    };
    Action::ALL.iter().filter_map(path).collect()
});

/// A client that sends encoded requests.
#[derive(Debug)]
pub struct Connection {
    /// The client, with a time limit that suits large plans.
    pub client: Client,
    /// The first failure of a read that was not a refusal, which `manifest` cannot pass on.
    outage: OnceLock<Error>,
}

impl Connection {
    /// Wraps a command's client.
    pub fn new(client: &Client, context: &Context) -> Self {
        let timeout =
            if context.is_explicit("timeout") { context.timeout() } else { context.timeout().max(CALL_TIMEOUT) };
        Self { client: client.with_timeout(timeout), outage: OnceLock::new() }
    }

    /// Sends an encoded request, and returns the encoded response. A mutation must have a request ID.
    pub async fn send(&self, action: Action, request: Vec<u8>) -> Result<Vec<u8>, Error> {
        let path = PATHS.get(&action).ok_or_else(|| Error::Setup(format!("`{}` is not an RPC", action.as_str())))?;
        self.client.call_bytes(path, action.kind() == ActionKind::Mutate, request).await
    }

    /// Converts an error of `manifest`, which may come from a read on this connection.
    pub fn explain(&mut self, error: manifest::Error) -> Failure {
        match error {
            manifest::Error::Invalid(problems) => Failure::new(Exit::Invalid, problems.join("\n  ")),
            manifest::Error::Cluster(refusal) => {
                self.outage.take().unwrap_or(Error::Refused { refusal, code: tonic::Code::Unknown }).into()
            }
        }
    }
}

impl manifest::Cluster for Connection {
    fn call(&self, action: Action, request: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>, Refusal>> {
        Box::pin(async move {
            self.send(action, request).await.map_err(|error| match error {
                Error::Refused { refusal, .. } => refusal,
                error => Refusal::new(Reason::NodeNotReady, self.outage.get_or_init(|| error).to_string()),
            })
        })
    }
}

/// Returns the manifest files in `dir` and its subdirectories, except hidden ones.
///
/// # Errors
/// Fails on a link to a directory. Following it could loop, and skipping it would let `--prune` delete what its
/// files declare.
pub fn find_files(dir: &Path) -> Result<BTreeSet<PathBuf>, Failure> {
    let mut files = BTreeSet::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(dir) = pending.pop() {
        let unreadable = |error| Failure::from_file_error("read", &dir, &error);
        for entry in std::fs::read_dir(&dir).map_err(unreadable)? {
            let entry = entry.map_err(unreadable)?;
            let path = entry.path();
            if entry.file_name().as_encoded_bytes().starts_with(b".") {
                continue;
            }
            if path.is_dir() && path.is_symlink() {
                let message = format!("`{}` is a link to a directory", path.display());
                return Err(Failure::new(Exit::Invalid, message).hint("replace the link with the directory"));
            }
            if path.is_dir() {
                pending.push(path);
            } else if manifest::is_manifest(&path.to_string_lossy()) {
                files.insert(path);
            }
        }
    }
    Ok(files)
}
