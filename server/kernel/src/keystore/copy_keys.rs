//! Generates the ID and the keys that a copy of a cluster has in place of the original's (`docs/spec/copy.md`).

use std::sync::Arc;

use ca::pki::IssuerKey;
use ca::{IssueError, Serial};
use crypto::entropy;
use crypto::sign::P256Signer;
use state::{NewCopy, State};
use types::{ClusterId, Millis, Refusal, Time};

use crate::common::errors::internal;
use crate::keystore::keyring::{Keyring, namespace_kek};
use crate::keystore::root_key::Root;
use crate::keystore::{api_root, certificate_issuers, key_sets};

/// The lifetime of the roots of a copy's certificate issuers.
const ISSUER_ROOT_TTL: Millis = Millis::from_days(10 * 365);

/// Returns the parameters of the command that turns `state` into a copy, and the copy's root key. Blocks, because an
/// issuer may need an RSA key.
///
/// # Errors
/// Fails if `original` cannot unwrap a namespace's key, or a key or a certificate cannot be generated.
pub fn generate(original: &Keyring, state: &State, now: Time) -> Result<(NewCopy, Arc<Root>), Refusal> {
    let cluster = ClusterId(entropy::array());
    let epoch = state.root_epoch();
    let root = Arc::new(Root::generate(epoch).map_err(internal)?);
    let keyring = Keyring::new(cluster, []);
    keyring.add_root_key(Arc::clone(&root));

    let mut signer = P256Signer::generate();
    let mut previous_cluster_keys = Vec::new();
    for _ in state.previous_cluster_keys() {
        let previous = std::mem::replace(&mut signer, P256Signer::generate());
        let spki = previous.spki_der();
        let wrapped = key_sets::wrap_previous(&signer.to_pkcs8(), &spki, &previous.to_pkcs8())?;
        previous_cluster_keys.push((spki, wrapped));
    }
    let cluster_key = signer.to_pkcs8();

    let mut namespace_keys = Vec::new();
    for (name, row) in state.undestroyed_namespaces() {
        let kek = original.unwrap_namespace_key(name, namespace_kek(state, row))?;
        namespace_keys.push((name.clone(), keyring.wrap_namespace_key(epoch, name, kek.expose())?));
    }

    let mut issuers = Vec::new();
    for (name, issuer) in state.certificate_issuers() {
        let key_type = issuer.versions.last_key_value().map(|(_, version)| version.key.key_type).unwrap_or_default();
        let key = IssuerKey::generate(key_type).map_err(internal)?;
        // The issuer of the lasting root certifies the authorities.
        let path_length = issuer.path_length().max(u8::from(state.svid_issuer() == Some(name)));
        let serial = Serial::from_random(entropy::array());
        let chain = key.self_signed(&issuer.subject, path_length, serial, ISSUER_ROOT_TTL, now);
        let chain = chain.map_err(|error| match error {
            IssueError::Refused(refusal) => refusal,
            IssueError::Internal(fault) => internal(fault),
        })?;
        let key = certificate_issuers::wrap_under(&cluster_key, state.key_set(), &key, &issuer.subject, path_length)?;
        issuers.push((name.clone(), key, chain));
    }

    let copy = NewCopy {
        cluster,
        root_id: root.id,
        cluster_spki: signer.spki_der(),
        cluster_key_wrapped: keyring.wrap_cluster_key(epoch, &cluster_key)?,
        previous_cluster_keys,
        namespace_keys,
        api_root: api_root::generate_under(&cluster_key, state.key_set())?,
        issuers,
    };
    Ok((copy, root))
}
