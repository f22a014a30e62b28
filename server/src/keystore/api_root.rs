//! Generates API roots and signs with the active one. The private key is unwrapped for each use.

use ca::{ApiRootIssuer, IssueError, IssuedCertificate, NodeSigningRequest, Serial};
use crypto::Secret;
use crypto::sign::P256Signer;
use state::State;
use state::rows::ApiRoot;
use types::{Refusal, SpkiHash, Time};

use crate::common::errors::internal;
use crate::keystore::keyring::Keyring;

/// Generates a root and wraps its private key.
///
/// # Errors
/// Fails if the cluster key cannot be unwrapped or the certificate cannot be encoded.
pub(crate) fn generate(keyring: &Keyring, state: &State, now: Time) -> Result<ApiRoot, Refusal> {
    let signer = P256Signer::generate();
    let id = ca::spki_hash(&signer.spki_der());
    let serial = Serial::from_random(crypto::entropy::array());
    let (certificate, not_after) = ca::generate_api_root(&signer, serial, now).map_err(internal)?;
    let (wrapping_key, salt) = (wrapping_key(keyring, state)?, crypto::entropy::array());
    let wrapped = crypto::wrap::wrap(wrapping_key.expose(), salt, &associated_data(id), signer.to_pkcs8().expose());
    Ok(ApiRoot { id, certificate, key_wrapped: wrapped.map_err(internal)?, not_after })
}

/// Issues a node's serving certificate under `root`.
///
/// # Errors
/// Fails if the root's key cannot be unwrapped or [`ApiRootIssuer::issue_node`] fails.
pub(crate) fn issue(
    keyring: &Keyring,
    state: &State,
    root: &ApiRoot,
    request: &NodeSigningRequest<'_>,
) -> Result<IssuedCertificate, Refusal> {
    let wrapping_key = wrapping_key(keyring, state)?;
    let pkcs8 = crypto::wrap::unwrap(wrapping_key.expose(), &associated_data(root.id), &root.key_wrapped);
    let signer = P256Signer::from_pkcs8(pkcs8.map_err(internal)?.expose()).map_err(internal)?;
    let issuer = ApiRootIssuer::new(&root.certificate, &signer).map_err(internal)?;
    issuer.issue_node(request).map_err(|error| match error {
        IssueError::Refused(refusal) => refusal,
        IssueError::Internal(fault) => internal(fault),
    })
}

fn wrapping_key(keyring: &Keyring, state: &State) -> Result<Secret<32>, Refusal> {
    let cluster = state.cluster().ok_or_else(|| internal("the cluster is not initialized"))?;
    keyring.api_root_wrapping_key(state.root_epoch(), &cluster.key_wrapped)
}

fn associated_data(id: SpkiHash) -> Vec<u8> {
    [b"chancery api root key v1".as_slice(), &id.0].concat()
}
