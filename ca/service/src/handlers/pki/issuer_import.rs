//! Creates a certificate issuer from the key, the chain and the CRL of an existing CA (`docs/spec/pki.md`).

use std::sync::Arc;

use ca::pki::{Chain, IssuerKey, IssuerKeyType, RevocationList, Subject, read_crl};
use kernel::common::errors::internal;
use kernel::common::resource_name;
use kernel::keystore::certificate_issuers;
use kernel::keystore::keyring::Keyring;
use kernel::node::unsealed::UnsealedNode;
use kms::wrapping::MaterialWrapContext;
use kms::{KeyFormat, KeyMaterial};
use proto::ca::v1 as wire;
use proto::kms::v1::{KeyFormat as WireFormat, WrappedKey};
use state::{CertificateIssuerCommand, Command, State};
use types::{Refusal, ResourceKind};

use super::CommandBuilder;
use super::issuers::{parse_settings, required};
use crate::limits::CHAIN_CANDIDATES_MAX;
use crate::wire::pki::{parse_issuer_key_type, parse_path_length};

/// Returns the function that unwraps the key, verifies the chain and the CRL, and builds the command.
pub(super) async fn builder(
    request: &wire::CreateCertificateIssuerRequest,
    imported: &wire::ImportedCa,
    unsealed: &UnsealedNode,
) -> Result<CommandBuilder, Refusal> {
    let issuer = required(request.issuer.as_ref())?;
    let name = resource_name::certificate_issuer(&issuer.name)?;
    let settings = parse_settings(issuer)?;
    if request.self_signed || request.ttl.is_some() || !issuer.subject.is_empty() || !issuer.hsm_key.is_empty() {
        return Err(Refusal::invalid(
            "an imported CA already has a key and a certificate: omit `subject`, `hsm_key`, `self_signed` and `ttl`",
        ));
    }
    let wire::ImportedCa { private_key, files, crl, packed_crl } = imported.clone();
    let (Some(wrapped), Some(key_type)) = (private_key, parse_issuer_key_type(issuer.key_type)?) else {
        return Err(Refusal::invalid("an imported CA needs `private_key`, and its type in `issuer.key_type`"));
    };
    if !(1..=CHAIN_CANDIDATES_MAX).contains(&files.len()) {
        return Err(Refusal::invalid(format!("`files` must have from 1 to {CHAIN_CANDIDATES_MAX} items")));
    }
    // The wrapping key may just have been created through another node. Using it needs the lease.
    unsealed.fresh_state().await?;
    unsealed.check_serving()?;
    let now = unsealed.now();
    let path_length = parse_path_length(issuer.path_length)?;
    let build = move |keyring: &Keyring, state: &State| -> Result<Command, Refusal> {
        let key = unwrap_key(keyring, state, &wrapped, key_type)?;
        if !Chain::certifies(&files, key.spki_der())? {
            return Err(Refusal::invalid(
                "none of the certificates is for the private key: pass the CA's own key and chain",
            ));
        }
        let chain = Chain::validate(&files, key.spki_der(), now)?;
        let entries = match packed_crl {
            Some(packed) if crl.is_empty() => RevocationList::from_bytes(packed)?,
            Some(_) => return Err(Refusal::invalid("set either `crl` or `packed_crl`")),
            None => RevocationList::new(&read_crl(&crl, &chain, now)?)?,
        };
        let subject = Subject::from_certificate(chain.certificate());
        let subject = subject.map_or_else(|| Subject::parse(&format!("CN={name}")), Ok)?;
        let key = Box::new(certificate_issuers::wrap(keyring, state, &key, &subject, path_length)?);
        let chain = Some(Box::new(chain));
        let imported_crl = Some(entries);
        Ok(Command::CertificateIssuer(CertificateIssuerCommand::Create {
            name,
            subject,
            settings,
            key,
            chain,
            imported_crl,
        }))
    };
    Ok(Box::new(build))
}

fn unwrap_key(
    keyring: &Keyring,
    state: &State,
    wrapped: &WrappedKey,
    key_type: IssuerKeyType,
) -> Result<IssuerKey, Refusal> {
    let format = match WireFormat::try_from(wrapped.format) {
        Ok(WireFormat::Unspecified | WireFormat::Pkcs8) => KeyFormat::Pkcs8,
        Ok(WireFormat::Jwk) => KeyFormat::Jwk,
        _ => return Err(Refusal::invalid("the format of `private_key` must be PKCS8 or JWK")),
    };
    let wrapping = wrapping_material(keyring, state, wrapped)?;
    let algorithm = certificate_issuers::algorithm(key_type);
    let material = kms::unwrap_import(&wrapping, &wrapped.wrapped_key, algorithm, format)?;
    IssuerKey::from_pkcs8(key_type, material.secret.expose()).map_err(internal)
}

/// Returns the version of the wrapping key, if it is usable.
fn wrapping_material(keyring: &Keyring, state: &State, wrapped: &WrappedKey) -> Result<Arc<KeyMaterial>, Refusal> {
    let (namespace, name) = resource_name::key(&wrapped.wrapping_key)?;
    let version = wrapped.wrapping_version;
    let key = state.key(&namespace, &name).ok_or_else(|| Refusal::not_found(ResourceKind::Key, &name))?;
    let row =
        state.key_version(&key.id, version).ok_or_else(|| Refusal::not_found(ResourceKind::KeyVersion, &version))?;
    state.check_usable(&namespace)?;
    key.check_version_usable(version, row)?;
    let binding = MaterialWrapContext { namespace: &namespace, key_id: key.id, version, algorithm: key.algorithm };
    keyring.material(state, binding, &row.wrapped)
}
