//! Builds the command that adds new key material to a key as its next version.

use std::sync::Arc;

use kernel::keystore::keyring::{Keyring, WrappedKek, namespace_kek};
use kernel::node::key_generation::generate_material;
use kernel::node::unsealed::UnsealedNode;
use kms::WrappedMaterial;
use kms::wrapping::MaterialWrapContext;
use state::{Command, KeyCommand, State};
use types::{KeyName, NamespaceName, Refusal, ResourceKind};

/// Generates material for a key's next version if its algorithm is slow to generate. Otherwise returns `None`.
///
/// # Errors
/// Fails if key generation fails or the node is sealed.
pub(crate) async fn pregenerate_next_version(
    unsealed: &UnsealedNode,
    namespace: &NamespaceName,
    name: &KeyName,
) -> Result<Option<Arc<kms::NewMaterial>>, Refusal> {
    let algorithm = {
        let state = unsealed.state();
        let key = state.key(namespace, name).filter(|key| key.check_usable().is_ok() && key.next_version().is_ok());
        key.map(|key| key.algorithm).filter(|algorithm| algorithm.is_slow_to_generate())
    };
    match algorithm {
        Some(algorithm) => generate_material(unsealed, Some(namespace), algorithm).await.map(Some),
        None => Ok(None),
    }
}

/// Builds the command that adds a key's next version. It wraps `pregenerated`, or else newly generated material, and
/// applies only if no other version has been added since `state`.
///
/// # Errors
/// Fails if the key does not exist, is not usable or has reached the version limit.
pub(crate) fn next_version_command(
    state: &State,
    keyring: &Keyring,
    (namespace, name): (&NamespaceName, &KeyName),
    cause: kms::RotationCause,
    pregenerated: Option<&kms::NewMaterial>,
) -> Result<Command, Refusal> {
    add_version_command(state, (namespace, name), cause, |kek, binding| {
        keyring.wrap_material(kek, binding, pregenerated)
    })
}

/// Like [`next_version_command`], with the wrapped material supplied by `wrap_material`.
pub(crate) fn add_version_command(
    state: &State,
    (namespace, name): (&NamespaceName, &KeyName),
    cause: kms::RotationCause,
    wrap_material: impl FnOnce(WrappedKek<'_>, MaterialWrapContext<'_>) -> Result<WrappedMaterial, Refusal>,
) -> Result<Command, Refusal> {
    let key = state.key(namespace, name).ok_or_else(|| Refusal::not_found(ResourceKind::Key, name))?;
    key.check_usable()?;
    let row = state.namespace(namespace).ok_or_else(|| Refusal::not_found(ResourceKind::Key, name))?;
    state.check_not_closed(namespace)?;
    let binding =
        MaterialWrapContext { namespace, key_id: key.id, version: key.next_version()?, algorithm: key.algorithm };
    Ok(Command::Key(KeyCommand::AddVersion {
        namespace: namespace.clone(),
        name: name.clone(),
        expected_last_version: key.last_version,
        cause,
        material: wrap_material(namespace_kek(state, row), binding)?,
    }))
}
