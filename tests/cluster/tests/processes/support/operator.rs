//! A test operator, whose credentials directory is used by both in-process clients and the CLI.

use std::path::{Path, PathBuf};

use crypto::sign::P256Signer;
use transport::credentials::{CredentialsDir, Profile, Protection};
use transport::tls::Identity;
use types::{ClusterId, SpkiHash};

use super::{Node, now};

/// An operator's name and key. The key may or may not be enrolled.
pub(crate) struct Operator {
    name: String,
    credentials_dir: CredentialsDir,
    signer: P256Signer,
}

impl Operator {
    /// Generates a key and stores it in a new credentials directory at `path`.
    pub(crate) fn new(path: &Path, name: &str) -> Self {
        let credentials_dir = CredentialsDir::create(path).expect("should create the credentials directory");
        let signer = credentials_dir.create_key(&Protection::DangerousUnencrypted).expect("should generate a key");
        Self { name: name.to_owned(), credentials_dir, signer }
    }

    /// Returns the resource name, for example `operators/root`.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the credentials directory to pass to the CLI.
    pub(crate) fn credentials_dir(&self) -> PathBuf {
        self.credentials_dir.path().to_owned()
    }

    /// Returns the private key.
    pub(crate) const fn signer(&self) -> &P256Signer {
        &self.signer
    }

    /// Returns the DER-encoded public key.
    pub(crate) fn spki(&self) -> Vec<u8> {
        self.signer.spki_der()
    }

    /// Returns the TLS client certificate and key.
    pub(crate) fn identity(&self) -> Identity {
        Identity::self_signed(&self.signer, &self.name, now()).expect("should create a self-signed certificate")
    }

    /// Writes the cluster's ID, key hash and endpoints to the credentials directory.
    pub(crate) fn save_profile(&mut self, cluster_id: ClusterId, cluster_key_hash: SpkiHash, nodes: &[Node]) {
        let endpoints = nodes.iter().map(Node::api_address).collect();
        let profile = Profile { name: self.name.clone(), cluster_id, cluster_key_hash, endpoints };
        self.credentials_dir.write_profile(&profile).expect("writes");
    }
}
