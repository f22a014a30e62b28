//! Lists the cluster's keys and CA certificates for the inventory of a compliance report.
//!
//! It reads neither labels nor use counts nor the list of canary keys, so a canary looks like any other key.

use ::ca::{Authority, AuthorityState};
use ::compliance::report::{Algorithm as Description, Asset, CertificateAsset, KeyAsset, KeyState};
use ::crypto::hash::sha256;
use ::crypto::wrap::OVERHEAD_BYTES;
use ::kms::kmip::KmipState;
use ::kms::wrapping::split_key_set;
use ::kms::{Algorithm, Key, Origin, Purpose, VersionState};
use kernel::common::clock;
use state::State;
use state::rows::{CertificateIssuerState, Namespace, NamespaceLifecycle};
use types::{KeyName, NamespaceName};

/// Returns every asset, one at a time.
pub(super) fn assets(state: &State) -> impl Iterator<Item = Asset> {
    let namespace_keys = state.namespaces().flat_map(move |(name, namespace)| {
        [namespace_key(name, namespace), subject_keys(state, name, namespace)].into_iter().flatten()
    });
    let keys = state.all_keys().filter_map(move |((namespace, name), key)| named_key(state, namespace, name, key));
    let keys = cluster_keys(state).into_iter().chain(issuer_keys(state)).chain(namespace_keys).chain(keys);
    keys.map(Asset::Key).chain(certificates(state).into_iter().map(Asset::Certificate))
}

/// Returns the keys that the cluster uses itself.
fn cluster_keys(state: &State) -> Vec<KeyAsset> {
    let create_time = state.cluster().map(|cluster| cluster.created);
    let properties = vec![("epoch", state.root_epoch().to_string())];
    let keys = [
        new_key("cluster/root-key".to_owned(), Algorithm::Aes256Gcm).map(|key| KeyAsset { properties, ..key }),
        new_key("cluster/cluster-key".to_owned(), Algorithm::EcdsaP256Sha256)
            .map(|key| KeyAsset { create_time, ..key }),
        new_key("cluster/audit-key".to_owned(), Algorithm::Ed25519).map(|key| KeyAsset { create_time, ..key }),
    ];
    keys.into_iter().flatten().chain(state.authorities().filter_map(jwt_key)).collect()
}

fn jwt_key(authority: &Authority) -> Option<KeyAsset> {
    Some(KeyAsset {
        state: authority_state(authority),
        create_time: Some(authority.generated),
        activate_time: authority.activated.map(|at| at.wall),
        ..new_key(format!("authorities/{}/jwt-key", authority.key.to_hex()), Algorithm::EcdsaP256Sha256)?
    })
}

/// Returns the key of each version of each certificate issuer.
fn issuer_keys(state: &State) -> Vec<KeyAsset> {
    let mut assets = Vec::new();
    for (name, issuer) in state.certificate_issuers() {
        for (number, version) in &issuer.versions {
            let algorithm = kernel::keystore::certificate_issuers::algorithm(version.key.key_type);
            let key_state = match version.state {
                CertificateIssuerState::Pending => KeyState::PreActivation,
                CertificateIssuerState::Active => KeyState::Active,
                CertificateIssuerState::Retired => KeyState::Deactivated,
            };
            let chain = version.chain.iter();
            let properties: Vec<_> = chain
                .flat_map(|chain| [("subject", chain.subject()), ("expire-time", chain.not_after().to_rfc3339())])
                .chain(version.key.hsm_key.clone().map(|label| ("hsm-key", label)))
                .collect();
            let key = new_key(format!("certificateIssuers/{name}/versions/{number}"), algorithm);
            assets.extend(key.map(|key| KeyAsset {
                state: key_state,
                create_time: Some(version.created.wall),
                properties,
                ..key
            }));
        }
    }
    assets
}

/// Returns the namespace's key-encryption key.
fn namespace_key(name: &NamespaceName, namespace: &Namespace) -> Option<KeyAsset> {
    let key = new_key(format!("namespaces/{name}/kek"), Algorithm::Aes256Gcm)?;
    Some(KeyAsset { state: namespace_state(namespace), create_time: Some(namespace.created.wall), ..key })
}

/// Returns one asset that counts the namespace's subject keys, or `None` if it has none.
fn subject_keys(state: &State, name: &NamespaceName, namespace: &Namespace) -> Option<KeyAsset> {
    let (active, erased) = state.subject_counts(name);
    if active == 0 && erased == 0 {
        return None;
    }
    let key = new_key(format!("namespaces/{name}/subjects"), Algorithm::Aes256Gcm)?;
    let properties = vec![("active-subjects", active.to_string()), ("erased-subjects", erased.to_string())];
    Some(KeyAsset { state: namespace_state(namespace), properties, ..key })
}

/// Describes a key by its primary version.
fn named_key(state: &State, namespace: &NamespaceName, name: &KeyName, key: &Key) -> Option<KeyAsset> {
    let mut asset = new_key(format!("namespaces/{namespace}/keys/{name}"), key.algorithm)?;
    let primary = state.key_version(&key.id, key.primary);
    let inherited = state.namespace(namespace).map_or(KeyState::Destroyed, namespace_state);
    asset.state = match (inherited, primary.map(|version| version.state)) {
        (KeyState::Destroyed, _) | (_, None | Some(VersionState::Destroyed)) => KeyState::Destroyed,
        _ if key.destroyed.is_some() => KeyState::Destroyed,
        (KeyState::Active, Some(VersionState::Enabled)) if key.enabled && key.scheduled_destruction.is_none() => {
            KeyState::Active
        }
        _ => KeyState::Suspended,
    };
    // An imported HMAC key and a KMIP object can have any length.
    if matches!(key.algorithm.purpose(), Purpose::Mac | Purpose::Kmip) {
        let bytes = primary.and_then(|version| split_key_set(&version.wrapped).1.len().checked_sub(OVERHEAD_BYTES));
        asset.bits = bytes.map(|bytes| bytes * 8);
    }
    asset.create_time = Some(key.created);
    asset.activate_time = primary.and_then(|version| version.activated).map(|at| at.wall);
    asset.properties = vec![
        ("primary-version", key.primary.to_string()),
        ("version-count", key.version_count.to_string()),
        ("exportable", (key.exportable || key.kmip.is_some()).to_string()),
    ];
    if let Some(object) = &key.kmip {
        asset.properties.push(("kmip-client", object.owner.to_string()));
        asset.state = match (asset.state, object.state(clock::now(state).wall)) {
            (KeyState::Active, KmipState::Deactivated) => KeyState::Deactivated,
            (KeyState::Active, KmipState::Compromised) => KeyState::Compromised,
            (other, _) => other,
        };
    }
    if primary.is_some_and(|version| version.origin != Origin::Generated) {
        asset.properties.push(("imported", true.to_string()));
    }
    asset.properties.extend(
        key.rotation.as_ref().map(|rotation| ("next-rotation", rotation.next_due.time(state.now()).to_rfc3339())),
    );
    asset.properties.extend(key.destroyed.map(|time| ("destroy-time", time.wall.to_rfc3339())));
    Some(asset)
}

/// Returns the certificates of the voters' CAs and of the API roots.
fn certificates(state: &State) -> Vec<CertificateAsset> {
    let mut assets = Vec::new();
    for authority in state.authorities() {
        let name = format!("authorities/{}", authority.key.to_hex());
        assets.extend(certificate(name, &authority.certificate, authority_state(authority)));
    }
    if let Some(tls) = state.api_tls() {
        let prepared = tls.prepared.iter().map(|root| (root, KeyState::PreActivation));
        for (root, key_state) in std::iter::once((&tls.active, KeyState::Active)).chain(prepared) {
            assets.extend(certificate(format!("api-roots/{}", root.id.to_hex()), &root.certificate, key_state));
        }
    }
    assets
}

/// Describes a certificate that a node generated, which therefore parses and has a P-256 key.
fn certificate(name: String, der: &[u8], state: KeyState) -> Option<CertificateAsset> {
    let subject = ::ca::keys::subject(der).ok()?;
    let validity = ::ca::keys::validity(der).ok()?;
    let algorithm = Description::find(Algorithm::EcdsaP256Sha256.as_str())?;
    Some(CertificateAsset { name, subject, sha256: sha256(der), validity, algorithm, state })
}

/// Never returns `None`, as `every_algorithm_is_described` checks.
fn new_key(name: String, algorithm: Algorithm) -> Option<KeyAsset> {
    Some(KeyAsset::new(name, Description::find(algorithm.as_str())?))
}

const fn namespace_state(namespace: &Namespace) -> KeyState {
    match namespace.lifecycle {
        NamespaceLifecycle::Active => KeyState::Active,
        NamespaceLifecycle::DestroyScheduled(_) => KeyState::Suspended,
        NamespaceLifecycle::Destroyed { .. } => KeyState::Destroyed,
    }
}

const fn authority_state(authority: &Authority) -> KeyState {
    match authority.state {
        AuthorityState::Generated | AuthorityState::Published => KeyState::PreActivation,
        AuthorityState::Active => KeyState::Active,
        AuthorityState::Draining | AuthorityState::Retired => KeyState::Deactivated,
        AuthorityState::Tainted => KeyState::Compromised,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_algorithm_is_described() {
        for algorithm in Algorithm::ALL {
            let description = Description::find(algorithm.as_str());
            let description = description.expect("security/compliance/src/report/algorithms.rs lacks an algorithm");
            let secret_bits = algorithm.secret_bytes().map(|bytes| bytes * 8);
            assert_eq!(description.is_symmetric().then_some(description.key_bits), secret_bits, "{algorithm}");
        }
    }
}
