//! Generates API roots and signs with the active one. The private key is unwrapped for each use.

use ca::{ApiRootIssuer, IssueError, IssuedCertificate, NodeSigningRequest, Serial};
use crypto::sign::P256Signer;
use crypto::{Secret, SecretBytes};
use kms::wrapping::{split_key_set, with_key_set};
use state::State;
use state::rows::ApiRoot;
use types::{Refusal, SpkiHash};

use crate::common::errors::internal;
use crate::keystore::key_sets;
use crate::keystore::key_sets::ClusterKeys;
use crate::keystore::keyring::Keyring;

/// Generates a root and wraps its private key.
///
/// # Errors
/// Fails if the cluster key cannot be unwrapped or the certificate cannot be encoded.
pub fn generate(keyring: &Keyring, state: &State) -> Result<ApiRoot, Refusal> {
    generate_under(&keyring.cluster_key_of(ClusterKeys::of(state)?, state.key_set())?, state.key_set())
}

/// Like [`generate`], under the cluster key (PKCS#8) of `key_set`, which need not be in the state yet.
///
/// # Errors
/// Fails if the certificate cannot be encoded.
pub(super) fn generate_under(cluster_key: &SecretBytes, key_set: u32) -> Result<ApiRoot, Refusal> {
    let signer = P256Signer::generate();
    let id = ca::spki_hash(&signer.spki_der());
    let serial = Serial::from_random(crypto::entropy::array());
    let certificate = ca::generate_api_root(&signer, serial).map_err(internal)?;
    let not_after = ca::API_ROOT_NOT_AFTER;
    let wrapping_key = wrapping_key(cluster_key);
    let salt = crypto::entropy::array();
    let wrapped = crypto::wrap::wrap(wrapping_key.expose(), salt, &associated_data(id), signer.to_pkcs8().expose());
    Ok(ApiRoot { id, certificate, key_wrapped: with_key_set(key_set, wrapped.map_err(internal)?), not_after })
}

/// Issues a node's serving certificate under `root`.
///
/// # Errors
/// Fails if the root's key cannot be unwrapped or [`ApiRootIssuer::issue_node`] fails.
pub fn issue(
    keyring: &Keyring,
    state: &State,
    root: &ApiRoot,
    request: &NodeSigningRequest<'_>,
) -> Result<IssuedCertificate, Refusal> {
    let (key_set, wrapped) = split_key_set(&root.key_wrapped);
    let wrapping_key = wrapping_key(&keyring.cluster_key_of(ClusterKeys::of(state)?, key_set)?);
    let pkcs8 = crypto::wrap::unwrap(wrapping_key.expose(), &associated_data(root.id), wrapped);
    let signer = P256Signer::from_pkcs8(pkcs8.map_err(internal)?.expose()).map_err(internal)?;
    let issuer = ApiRootIssuer::new(&root.certificate, &signer).map_err(internal)?;
    issuer.issue_node(request).map_err(|error| match error {
        IssueError::Refused(refusal) => refusal,
        IssueError::Internal(fault) => internal(fault),
    })
}

/// The key derives from the cluster key rather than the root key, so that a root key rotation rewraps no API root.
fn wrapping_key(cluster_key: &SecretBytes) -> Secret<32> {
    key_sets::derive(cluster_key, &[b"api root"])
}

fn associated_data(id: SpkiHash) -> Vec<u8> {
    [b"chancery api root key v1".as_slice(), &id.0].concat()
}
