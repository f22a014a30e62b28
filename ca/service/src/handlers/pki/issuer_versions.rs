//! The `PkiService` methods that generate the keys of certificate issuers and import their chains.

use std::sync::Arc;

use ca::Serial;
use ca::pki::{Chain, IssuerKey, IssuerKeyType, Subject};
use kernel::common::clock;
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
use proto::ca::v1 as wire;
use state::rows::{
    CertificateIssuer, CertificateIssuerKey, CertificateIssuerSettings, CertificateIssuerState,
    CertificateIssuerVersion,
};
use state::{CertificateIssuerCommand, Command, PlanCheck, Proposal, Reply, State};
use types::{Action, CertificateIssuerName, Millis, Reason, Refusal, SpkiHash, Time};

use super::issuers::{describe, find, parse_settings, required, target};
use super::{issuer_import, prepare_command, prepared_command};
use crate::CaFeature;
use crate::limits::{CHAIN_CANDIDATES_MAX, ISSUER_ROOT_TTL_DEFAULT, RSA_GENERATION_COST};
use crate::wire::pki::{parse_issuer_key_type, parse_path_length};

impl Mutation<CaFeature> for wire::CreateCertificateIssuerRequest {
    request_fields!(dry);

    fn trim(&mut self) {
        self.imported.iter_mut().for_each(|imported| trim(&mut imported.files, CHAIN_CANDIDATES_MAX));
    }

    /// A wrapped key could be replayed in another import, and a packed CRL may be too large for an approval.
    fn redacted(mut self) -> Self {
        if let Some(packed) = self.imported.as_mut().and_then(|imported| imported.packed_crl.as_mut()) {
            *packed = crypto::hash::sha256(packed).to_vec();
        }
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

    fn placeholder_prepared(&self) -> Option<Prepared> {
        let issuer = self.issuer.as_ref().filter(|_| self.imported.is_none())?;
        (!issuer.hsm_key.is_empty()).then(|| Prepared::new(DryRun))
    }

    async fn prepare(&self, _node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ProposalError> {
        match &self.imported {
            Some(imported) => {
                prepare_command(unsealed, None, issuer_import::builder(self, imported, unsealed).await?).await
            }
            None => Ok(NewVersion::first(self)?.prepare(unsealed, self.validate_only).await?),
        }
    }

    /// An import cannot be a step of a plan. It is left unprepared, so `command` refuses it.
    async fn prepare_step(&self, _unsealed: &UnsealedNode, _state: &State) -> Result<Prepared, Refusal> {
        Ok(if self.imported.is_none() { Prepared::new(DryRun) } else { Prepared::default() })
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        match context.prepared.get::<DryRun>() {
            Some(DryRun) => NewVersion::first(self)?.dry_run(context, Action::CreateCertificateIssuer),
            None => prepared_command(context),
        }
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

    fn placeholder_prepared(&self) -> Option<Prepared> {
        (!self.hsm_key.is_empty()).then(|| Prepared::new(DryRun))
    }

    async fn prepare(&self, _node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ProposalError> {
        let state = unsealed.fresh_state().await?;
        Ok(NewVersion::next(self, &state)?.prepare(unsealed, self.validate_only).await?)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let command = match context.prepared.get::<DryRun>() {
            Some(DryRun) => NewVersion::next(self, context.state)?.dry_run(context, Action::RenewCertificateIssuer),
            None => prepared_command(context),
        };
        context.require_etag(&self.etag, command?)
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
        let name = self.name.clone();
        let files = self.files.clone();
        let now = unsealed.now();
        let import = move |_: &Keyring, state: &State| {
            let (key, chain) = validate_chain(state, &name, &files, now)?;
            let name = resource_name::certificate_issuer(&name)?;
            Ok(Command::CertificateIssuer(CertificateIssuerCommand::Import { name, key, chain }))
        };
        prepare_command(unsealed, None, Box::new(import)).await
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        context.require_etag(&self.etag, prepared_command(context)?)
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        describe(context.state, &self.name)
    }
}

/// Marks a dry run, which uses a temporary key. Every change with an HSM key has a dry run first, so that a refused
/// request generates no key in the HSM.
struct DryRun;

/// A request for a new version of an issuer.
struct NewVersion {
    name: CertificateIssuerName,
    subject: Subject,
    /// The settings, if the issuer is new.
    settings: Option<CertificateIssuerSettings>,
    key_type: IssuerKeyType,
    hsm_key: Option<String>,
    path_length: u8,
    /// The lifetime of the root, if the version is self-signed.
    root_ttl: Option<Millis>,
}

impl NewVersion {
    fn first(request: &wire::CreateCertificateIssuerRequest) -> Result<Self, Refusal> {
        let issuer = required(request.issuer.as_ref())?;
        Ok(Self {
            name: resource_name::certificate_issuer(&issuer.name)?,
            subject: Subject::parse(&issuer.subject)?,
            settings: Some(parse_settings(issuer)?),
            key_type: parse_issuer_key_type(issuer.key_type)?.unwrap_or_default(),
            path_length: parse_path_length(issuer.path_length)?,
            hsm_key: Some(issuer.hsm_key.clone()).filter(|label| !label.is_empty()),
            root_ttl: root_ttl(request.self_signed, request.ttl.as_ref())?,
        })
    }

    fn next(request: &wire::RenewCertificateIssuerRequest, state: &State) -> Result<Self, Refusal> {
        let (name, row) = find(state, &request.name)?;
        // The active version would be retired for good, and no client would trust the next certificates.
        if request.self_signed && row.active_chain().is_some_and(|chain| chain.certificates().len() > 1) {
            let message = format!(
                "certificate issuer `{name}` is under an upstream CA, so it cannot become self-signed: renew it \
                 without that option, or create another issuer"
            );
            return Err(Refusal::new(Reason::PreconditionFailed, message));
        }
        Ok(Self {
            name,
            subject: row.subject.clone(),
            settings: None,
            key_type: parse_issuer_key_type(request.key_type)?.or(newest_key_type(row)).unwrap_or_default(),
            path_length: request.path_length.map_or_else(|| Ok(row.path_length()), parse_path_length)?,
            hsm_key: Some(request.hsm_key.clone()).filter(|label| !label.is_empty()),
            root_ttl: root_ttl(request.self_signed, request.ttl.as_ref())?,
        })
    }

    /// Generates the key, or finds it in the HSM, and builds the command.
    async fn prepare(self, unsealed: &UnsealedNode, is_dry_run: bool) -> Result<Prepared, Refusal> {
        // RSA keys share the bounded queue of the key service, which keeps the key of a call that timed out.
        let rsa = match self.key_type.rsa_bits().filter(|_| self.hsm_key.is_none()) {
            Some(_) => Some(generate_material(unsealed, None, certificate_issuers::algorithm(self.key_type)).await?),
            None => None,
        };
        // A refusal from here is final, so a new leader must not base it on a stale state.
        let state = unsealed.fresh_state().await?;
        let keyring = Arc::clone(&unsealed.keyring);
        let now = if self.root_ttl.is_some() { unsealed.checked_time()? } else { unsealed.now() };
        let uses_hsm = self.hsm_key.is_some();
        let build = move || {
            let key = match (&self.hsm_key, rsa) {
                (Some(label), _) => match keyring.hsm.find_key(label, self.key_type, !is_dry_run)? {
                    Some(key) if !is_dry_run => key,
                    _ => return Ok(Prepared::new(DryRun)),
                },
                (None, Some(rsa)) => IssuerKey::from_pkcs8(self.key_type, rsa.secret.expose()).map_err(internal)?,
                (None, None) => IssuerKey::generate(self.key_type).map_err(internal)?,
            };
            self.into_command(&key, &keyring, &state, now).map(Prepared::new)
        };
        unsealed.keyring.run_signing(uses_hsm, None, build).await
    }

    /// Builds the command with a temporary key that is fast to generate, and checks that `apply` would accept it.
    fn dry_run(self, context: &MutationContext<'_>, action: Action) -> Result<Command, Refusal> {
        let key = IssuerKey::generate(IssuerKeyType::EcdsaP256);
        let now = clock::now(context.state).wall;
        let command = self.into_command(&key.map_err(internal)?, context.keyring, context.state, now)?;
        let proposal = Proposal::new(context.caller.principal.clone(), now, command);
        PlanCheck::new(context.state, 1).run(action, Vec::new(), &proposal)?;
        Ok(proposal.command)
    }

    /// Wraps the key, and signs its certificate request and any root.
    fn into_command(self, key: &IssuerKey, keyring: &Keyring, state: &State, now: Time) -> Result<Command, Refusal> {
        let Self { name, subject, settings, key_type, hsm_key, path_length, root_ttl } = self;
        let serial = Serial::from_random(crypto::entropy::array());
        let chain = root_ttl.map(|ttl| key.self_signed(&subject, path_length, serial, ttl, now));
        let chain = chain.transpose().map_err(issue_error_to_refusal)?.map(Box::new);
        let wrapped = certificate_issuers::wrap(keyring, state, key, &subject, path_length)?;
        let key = Box::new(CertificateIssuerKey { key_type, hsm_key, ..wrapped });
        Ok(Command::CertificateIssuer(match settings {
            Some(settings) => {
                CertificateIssuerCommand::Create { name, subject, settings, key, chain, imported_crl: None }
            }
            None => CertificateIssuerCommand::Renew { name, key, chain },
        }))
    }
}

fn root_ttl(self_signed: bool, ttl: Option<&prost_types::Duration>) -> Result<Option<Millis>, Refusal> {
    match (self_signed, ttl.map(|ttl| parse_duration("ttl", ttl)).transpose()?) {
        (false, Some(_)) => Err(Refusal::invalid("`ttl` requires `self_signed`: otherwise the upstream CA sets it")),
        (_, ttl) => Ok(self_signed.then(|| ttl.unwrap_or(ISSUER_ROOT_TTL_DEFAULT))),
    }
}

fn newest_key_type(issuer: &CertificateIssuer) -> Option<IssuerKeyType> {
    issuer.versions.last_key_value().map(|(_, version)| version.key.key_type)
}

fn generation_cost(key_type: Option<IssuerKeyType>) -> Cost {
    Cost {
        rsa_operations: key_type.and_then(IssuerKeyType::rsa_bits).map_or(0, |_| RSA_GENERATION_COST),
        ..Cost::default()
    }
}

/// Validates a chain for the newest version whose key it certifies, and checks that it suits the issuer's profiles.
/// Returns it with the ID of that key.
pub(super) fn validate_chain(
    state: &State,
    name: &str,
    files: &[Vec<u8>],
    now: Time,
) -> Result<(SpkiHash, Box<Chain>), Refusal> {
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
            "the chain is for version {number}, which is retired: have the request from `chancery ca issuer csr \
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
    Ok((version.key.id, Box::new(chain)))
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
