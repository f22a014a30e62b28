//! The `PkiService` methods that generate the keys of certificate issuers and import their chains.

use std::sync::Arc;

use ca::Serial;
use ca::pki::{Chain, IssuerKey, IssuerKeyType, Subject};
use kernel::common::errors::internal;
use kernel::common::resource_name;
use kernel::keystore::certificate_issuers;
use kernel::keystore::keyring::Keyring;
use kernel::node::Node;
use kernel::node::authority::issue_error_to_refusal;
use kernel::node::key_generation::generate_material;
use kernel::node::rate_limits::Cost;
use kernel::node::unsealed::{ProposalError, UnsealedNode};
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext, Prepared};
use kernel::pipeline::query::trim;
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::time::parse_duration;
use kms::Algorithm;
use proto::ca::v1 as wire;
use state::rows::{CertificateIssuer, CertificateIssuerKey, CertificateIssuerState, CertificateIssuerVersion};
use state::{CertificateIssuerCommand, Command, Reply, State};
use types::limits::{CHAIN_CANDIDATES_MAX, ISSUER_ROOT_TTL_DEFAULT, RSA_GENERATION_COST};
use types::{Millis, Reason, Refusal, Time};

use super::issuers::{describe, find, parse_settings, required, target};
use super::{CommandBuilder, issuer_import, prepare_command, prepared_command};
use crate::CaFeature;
use crate::wire::pki::parse_issuer_key_type;

impl Mutation<CaFeature> for wire::CreateCertificateIssuerRequest {
    request_fields!(dry);

    fn trim(&mut self) {
        self.imported.iter_mut().for_each(|imported| trim(&mut imported.files, CHAIN_CANDIDATES_MAX));
    }

    /// A wrapped key could be replayed in another import.
    fn redacted(mut self) -> Self {
        if let Some(key) = self.imported.as_mut().and_then(|imported| imported.private_key.as_mut()) {
            key.wrapped_key = crypto::hash::sha256(&key.wrapped_key).to_vec();
        }
        self
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&required(self.issuer.as_ref())?.name)
    }

    fn cost(&self, _state: &State) -> Cost {
        generation_cost(self.issuer.as_ref().and_then(|issuer| parse_issuer_key_type(issuer.key_type).ok()?))
    }

    async fn prepare(&self, _node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ProposalError> {
        prepare_command(unsealed, None, create(self, unsealed).await?).await
    }

    /// Generates a key of the default type, which is fast. An import is left unprepared, and so is refused.
    async fn prepare_step(&self, unsealed: &UnsealedNode, state: &State) -> Result<Prepared, Refusal> {
        let mut request = self.clone();
        let (Some(issuer), None) = (&mut request.issuer, &self.imported) else { return Ok(Prepared::default()) };
        parse_issuer_key_type(std::mem::take(&mut issuer.key_type))?;
        let build = create(&request, unsealed).await?;
        build(&unsealed.keyring, state).map(Prepared::new)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        prepared_command(context)
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        describe_new_version(context.state, &required(self.issuer.as_ref())?.name, self.validate_only)
    }
}

impl Mutation<CaFeature> for wire::RenewCertificateIssuerRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    fn cost(&self, state: &State) -> Cost {
        let newest = || find(state, &self.name).ok().and_then(|(_, row)| newest_key_type(row));
        generation_cost(parse_issuer_key_type(self.key_type).ok().flatten().or_else(newest))
    }

    async fn prepare(&self, _node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ProposalError> {
        prepare_command(unsealed, None, renew(self, unsealed).await?).await
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        context.require_etag(&self.etag, prepared_command(context)?)
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        describe_new_version(context.state, &self.name, self.validate_only)
    }
}

impl Mutation<CaFeature> for wire::ImportCertificateChainRequest {
    request_fields!(dry);

    fn trim(&mut self) {
        trim(&mut self.files, CHAIN_CANDIDATES_MAX);
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    async fn prepare(&self, _node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ProposalError> {
        let (name, files, now) = (self.name.clone(), self.files.clone(), unsealed.now());
        prepare_command(unsealed, None, Box::new(move |_, state| import(state, &name, &files, now))).await
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        context.require_etag(&self.etag, prepared_command(context)?)
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        describe(context.state, &self.name)
    }
}

/// A generated key that is not wrapped yet.
struct NewVersion {
    key: IssuerKey,
    /// The lifetime and the signing time of the root, if the version is self-signed.
    root: Option<(Millis, Time)>,
}

impl NewVersion {
    async fn generate(
        unsealed: &UnsealedNode,
        key_type: IssuerKeyType,
        self_signed: bool,
        ttl: Option<&prost_types::Duration>,
    ) -> Result<Self, Refusal> {
        let root = match (self_signed, ttl.map(|ttl| parse_duration("ttl", ttl)).transpose()?) {
            (true, ttl) => Some((ttl.unwrap_or(ISSUER_ROOT_TTL_DEFAULT), unsealed.signing_time()?)),
            (false, None) => None,
            (false, Some(_)) => {
                return Err(Refusal::invalid("`ttl` requires `self_signed`: otherwise the upstream CA sets it"));
            }
        };
        // RSA keys share the bounded queue of the key service, which keeps the key of a call that timed out.
        let key = match rsa_algorithm(key_type) {
            Some(algorithm) => {
                let material = generate_material(unsealed, None, algorithm).await?;
                IssuerKey::from_pkcs8(key_type, material.secret.expose())
            }
            None => IssuerKey::generate(key_type),
        };
        Ok(Self { key: key.map_err(internal)?, root })
    }

    /// Wraps the key, and signs its certificate request and any root.
    fn finish(
        &self,
        keyring: &Keyring,
        state: &State,
        subject: &Subject,
    ) -> Result<(Box<CertificateIssuerKey>, Option<Box<Chain>>), Refusal> {
        let serial = Serial::from_random(crypto::entropy::array());
        let chain = self.root.map(|(ttl, now)| self.key.self_signed(subject, serial, ttl, now));
        let chain = chain.transpose().map_err(issue_error_to_refusal)?;
        Ok((Box::new(certificate_issuers::wrap(keyring, state, &self.key, subject)?), chain.map(Box::new)))
    }
}

async fn create(
    request: &wire::CreateCertificateIssuerRequest,
    unsealed: &UnsealedNode,
) -> Result<CommandBuilder, Refusal> {
    if let Some(imported) = &request.imported {
        return issuer_import::builder(request, imported, unsealed).await;
    }
    let issuer = required(request.issuer.as_ref())?;
    let name = resource_name::certificate_issuer(&issuer.name)?;
    let (subject, settings) = (Subject::parse(&issuer.subject)?, parse_settings(issuer)?);
    let key_type = parse_issuer_key_type(issuer.key_type)?.unwrap_or_default();
    let version = NewVersion::generate(unsealed, key_type, request.self_signed, request.ttl.as_ref()).await?;
    let build = move |keyring: &Keyring, state: &State| -> Result<Command, Refusal> {
        let (key, chain) = version.finish(keyring, state, &subject)?;
        Ok(Command::CertificateIssuer(CertificateIssuerCommand::Create {
            name,
            subject,
            settings,
            key,
            chain,
            imported_crl: None,
        }))
    };
    Ok(Box::new(build))
}

async fn renew(
    request: &wire::RenewCertificateIssuerRequest,
    unsealed: &UnsealedNode,
) -> Result<CommandBuilder, Refusal> {
    let (name, subject, newest_type) = {
        let state = unsealed.fresh_state().await?;
        let (name, row) = find(&state, &request.name)?;
        let chain = row.active().and_then(|(_, version)| version.chain.as_ref());
        // The active version would be retired for good, and no client would trust the next certificates.
        if request.self_signed && chain.is_some_and(|chain| chain.certificates().len() > 1) {
            let message = format!(
                "certificate issuer `{name}` is under an upstream CA, so it cannot become self-signed: renew it \
                 without that option, or create another issuer"
            );
            return Err(Refusal::new(Reason::PreconditionFailed, message));
        }
        (name, row.subject.clone(), newest_key_type(row))
    };
    let key_type = parse_issuer_key_type(request.key_type)?.or(newest_type).unwrap_or_default();
    let version = NewVersion::generate(unsealed, key_type, request.self_signed, request.ttl.as_ref()).await?;
    let build = move |keyring: &Keyring, state: &State| -> Result<Command, Refusal> {
        let (key, chain) = version.finish(keyring, state, &subject)?;
        Ok(Command::CertificateIssuer(CertificateIssuerCommand::Renew { name, key, chain }))
    };
    Ok(Box::new(build))
}

fn newest_key_type(issuer: &CertificateIssuer) -> Option<IssuerKeyType> {
    issuer.versions.last_key_value().map(|(_, version)| version.key.key_type)
}

/// Returns the key service's algorithm for an RSA key of the same size.
pub(super) const fn rsa_algorithm(key_type: IssuerKeyType) -> Option<Algorithm> {
    match key_type {
        IssuerKeyType::EcdsaP256 | IssuerKeyType::EcdsaP384 => None,
        IssuerKeyType::Rsa2048 => Some(Algorithm::RsaPkcs12048Sha256),
        IssuerKeyType::Rsa3072 => Some(Algorithm::RsaPkcs13072Sha256),
        IssuerKeyType::Rsa4096 => Some(Algorithm::RsaPkcs14096Sha256),
    }
}

fn generation_cost(key_type: Option<IssuerKeyType>) -> Cost {
    Cost { rsa_operations: key_type.and_then(rsa_algorithm).map_or(0, |_| RSA_GENERATION_COST), ..Cost::default() }
}

/// Validates a chain for the newest version whose key it certifies, and checks that it suits the issuer's profiles.
fn import(state: &State, name: &str, files: &[Vec<u8>], now: Time) -> Result<Command, Refusal> {
    if !(1..=CHAIN_CANDIDATES_MAX).contains(&files.len()) {
        return Err(Refusal::invalid(format!("`files` must have from 1 to {CHAIN_CANDIDATES_MAX} items")));
    }
    let (name, row) = find(state, name)?;
    let mut certified: Option<(u32, &CertificateIssuerVersion)> = None;
    for (number, version) in row.versions.iter().rev() {
        if Chain::certifies(files, &version.key.spki)? {
            certified = Some((*number, version));
            break;
        }
    }
    // If the files certify none of the keys, validation reports the wrong key.
    let version = certified.or_else(|| row.pending()).or_else(|| row.active());
    let (number, version) = version.ok_or_else(|| internal("the certificate issuer has no version"))?;
    if version.state == CertificateIssuerState::Retired {
        let message = format!(
            "the chain is for version {number}, which is retired: have the request from `chancery pki issuer csr \
             {name}` signed"
        );
        return Err(Refusal::new(Reason::PreconditionFailed, message));
    }
    let chain = Chain::validate(files, &version.key.spki, now)?;
    if let Some(current) = &version.chain {
        chain.check_replaces(current)?;
    }
    for (namespace, profile, rules) in state.profiles_of_issuer(&name) {
        chain.check_profile(&rules.spec).map_err(|refusal| {
            let profile = format!("namespaces/{namespace}/certificateProfiles/{profile}");
            Refusal::new(refusal.reason, format!("the chain does not allow `{profile}`: {}", refusal.message))
        })?;
    }
    let (key, chain) = (version.key.id, Box::new(chain));
    Ok(Command::CertificateIssuer(CertificateIssuerCommand::Import { name, key, chain }))
}

/// Describes an issuer that has a new version. A dry run discards that version's key, so its certificate request must
/// not be sent to a CA, and its root must not be trusted.
fn describe_new_version(state: &State, name: &str, is_dry_run: bool) -> Result<wire::CertificateIssuer, Refusal> {
    let mut issuer = describe(state, name)?;
    if let Some(version) = issuer.versions.last_mut().filter(|_| is_dry_run) {
        version.csr.clear();
        version.chain.clear();
    }
    Ok(issuer)
}
