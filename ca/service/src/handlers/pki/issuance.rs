//! `PkiService.CreateCertificate`. It is a mutation that adds a row to the inventory or, if the profile skips the
//! inventory, a query that the receiving node serves under its lease. Both are authorized and audited alike.

use std::net::IpAddr;
use std::sync::Arc;

use audit::Detail;
use ca::RequestedKey;
use ca::pki::{CertificateName, CertificateRequest};
use kernel::common::errors::internal;
use kernel::common::resource_name;
use kernel::keystore::certificate_issuers::{SigningRequest, check_certificate, sign_certificate};
use kernel::keystore::keyring::Keyring;
use kernel::node::Node;
use kernel::node::rate_limits::Cost;
use kernel::node::unsealed::{ProposalError, StateView, UnsealedNode};
use kernel::pipeline::access::Access;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::context::{RequestContext, Response};
use kernel::pipeline::mutation::{self, Mutation, MutationContext, Prepared};
use kernel::pipeline::operation::CustomRequest;
use kernel::pipeline::query::{self, Consistency, Query, QueryContext, trim};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::time::{parse_duration, timestamp};
use proto::ca::v1 as wire;
use state::rows::CertificateProfile;
use state::{CertificateCommand, Command, Reply, SignedCertificate, State};
use types::limits::{AUDIT_TEXT_BYTES_MAX, CERTIFICATE_FILE_BYTES_MAX, CERTIFICATE_NAMES_MAX, RSA_GENERATION_COST};
use types::{Action, CertificateProfileName, Millis, NamespaceName, Reason, Refusal, Time};

use super::certificates::{check_size, describe, replied_serial};
use super::generated_key::{GeneratedKey, GeneratedKeyType};
use crate::CaFeature;
use crate::handlers::identity::svid::recheck_before_signing;

/// Audit record fields that hold the names of a certificate that is not stored, at up to 255 bytes each.
const NAME_AUDIT_FIELDS: [&str; (CERTIFICATE_NAMES_MAX * 256).div_ceil(AUDIT_TEXT_BYTES_MAX)] =
    ["names", "names_02", "names_03", "names_04"];

impl CustomRequest<CaFeature> for wire::CreateCertificateRequest {
    async fn handle(self, node: &Arc<Node>, context: RequestContext) -> Result<Response<wire::Certificate>, Refusal> {
        if node.unsealed().is_ok_and(|unsealed| skips_inventory(&unsealed.state(), &self)) {
            query::serve::<CaFeature, _>(node, context, self).await
        } else {
            mutation::serve::<CaFeature, _>(node, context, self).await
        }
    }
}

impl Mutation<CaFeature> for wire::CreateCertificateRequest {
    request_fields!(dry);

    fn trim(&mut self) {
        trim_request(self);
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(self)
    }

    fn settings(&self, state: &State) -> policy::Settings {
        settings(state, self)
    }

    fn cost(&self, _state: &State) -> Cost {
        cost(self)
    }

    async fn prepare(&self, _node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ProposalError> {
        let prepared = async {
            // A refusal from here is final, so a new leader must not base it on a stale state.
            let state = unsealed.fresh_state().await?;
            let issuance = Issuance::new(unsealed, state, self.clone(), true).await?;
            let (keyring, state, namespace) =
                (Arc::clone(&unsealed.keyring), unsealed.state(), issuance.namespace.clone());
            let now = unsealed.signing_time()?;
            let sign = move || Ok((issuance.sign(&keyring, &state, now)?, issuance));
            unsealed.keyring.run_blocking(Some(&namespace), sign).await
        };
        Box::pin(prepared).await.map(Prepared::new).map_err(ProposalError::Refused)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (certificate, issuance) = prepared(context).ok_or_else(|| internal("the certificate was not signed"))?;
        let (namespace, profile) = (issuance.namespace.clone(), issuance.profile.clone());
        // A certificate that `apply` refuses would still be in the Raft log.
        context.state.check_requester_share(&namespace, &context.caller.principal, 0)?;
        let certificate = Box::new(certificate.clone());
        Ok(Command::Certificate(CertificateCommand::Create { namespace, profile, certificate }))
    }

    fn response(&self, context: &MutationContext<'_>, reply: &Reply) -> Result<wire::Certificate, Refusal> {
        let ((namespace, _), serial) = (resource_name::certificate_profile(&self.profile)?, replied_serial(reply)?);
        let mut certificate = describe(context.state, &namespace, serial)?;
        if self.validate_only {
            certificate.name.clear();
            certificate.serial.clear();
        } else if self.generated_key_type != 0 {
            let Some((_, issuance)) = prepared(context).filter(|(signed, _)| signed.serial == serial) else {
                let message = "an earlier attempt issued the certificate, and its key was not kept: send a new request";
                return Err(Refusal::new(Reason::Conflict, message));
            };
            certificate.private_key = issuance.private_key();
        }
        Ok(certificate)
    }
}

impl Query<CaFeature> for wire::CreateCertificateRequest {
    const CONSISTENCY: Consistency = Consistency::Local;
    const REQUIRES_LEASE: bool = true;

    fn trim(&mut self) {
        trim_request(self);
    }

    fn cost(&self) -> Cost {
        cost(self)
    }

    /// The issuer's first chain may just have been imported through another node.
    fn needs_newer_state(&self, state: &StateView) -> bool {
        find_profile(state, self).and_then(|row| state.certificate_issuer(&row.issuer)?.active()).is_none()
    }

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        target(self)
    }

    fn accesses(&self, state: &StateView, target: &Target) -> Vec<Access> {
        vec![Access::new(Action::CreateCertificate, target).with_settings(settings(state, self))]
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::Certificate, Detail), Refusal> {
        let issuance = Issuance::new(context.unsealed, context.state.clone(), self, false).await?;
        let (unsealed, caller) = (context.node.unsealed()?, context.caller.clone());
        let namespace = issuance.namespace.clone();
        // Policies saw the default lifetime of this revision.
        let revision = find_profile(&context.state, &issuance.request).map(|row| row.revision);
        let sign = move || {
            let state = recheck_before_signing(&unsealed, &caller)?;
            let is_unchanged = find_profile(&state, &issuance.request).map(|row| row.revision) == revision;
            if !is_unchanged || !skips_inventory(&state, &issuance.request) {
                return Err(Refusal::new(Reason::Conflict, "the profile changed during the request: try again"));
            }
            let now = unsealed.signing_time()?;
            let signed = issuance.sign(&unsealed.keyring, &state, now)?;
            describe_unstored(&state, &caller, &issuance, signed, now)
        };
        context.unsealed.keyring.run_blocking(Some(&namespace), sign).await
    }
}

/// An authorized request, with its key if the cluster generates that.
struct Issuance {
    request: wire::CreateCertificateRequest,
    namespace: NamespaceName,
    profile: CertificateProfileName,
    generated_key: Option<GeneratedKey>,
    is_stored: bool,
}

impl Issuance {
    async fn new(
        unsealed: &UnsealedNode,
        state: StateView,
        request: wire::CreateCertificateRequest,
        is_stored: bool,
    ) -> Result<Self, Refusal> {
        let (namespace, profile) = resource_name::certificate_profile(&request.profile)?;
        let mut generated_key = None;
        if let Some(key_type) = GeneratedKeyType::of(&request)? {
            // Generation is slow, so first refuse the most common mistakes.
            state.check_certificate_names(&namespace, &profile, &requested_names(&request)?)?;
            drop(state);
            generated_key = Some(key_type.generate(unsealed, &namespace).await?);
        }
        Ok(Self { request, namespace, profile, generated_key, is_stored })
    }

    /// Checks the request and signs its certificate. A dry run signs nothing.
    fn sign(&self, keyring: &Keyring, state: &State, now: Time) -> Result<SignedCertificate, Refusal> {
        let Self { namespace, profile, is_stored, .. } = self;
        let (ttl, (key, names)) = (requested_ttl(&self.request)?, self.key_and_names()?);
        let signing = SigningRequest { namespace, profile, key: &key, names: &names, ttl, now, is_stored: *is_stored };
        if self.request.validate_only {
            check_certificate(state, &signing)
        } else {
            sign_certificate(keyring, state, &signing)
        }
    }

    fn key_and_names(&self) -> Result<(RequestedKey, Vec<CertificateName>), Refusal> {
        let names = requested_names(&self.request)?;
        let csr = match &self.generated_key {
            Some(key) => return Ok((key.public.clone(), names)),
            None if names.is_empty() => CertificateRequest::from_csr(&decode_csr(&self.request.csr)?)?,
            None => CertificateRequest::with_names(&decode_csr(&self.request.csr)?, names)?,
        };
        Ok((csr.key, csr.names))
    }

    fn private_key(&self) -> Vec<u8> {
        self.generated_key.as_ref().map(|key| key.pkcs8.expose().to_vec()).unwrap_or_default()
    }
}

fn prepared<'a>(context: &'a MutationContext<'_>) -> Option<&'a (SignedCertificate, Issuance)> {
    context.prepared.get()
}

/// Returns the response and the audit details of a certificate that has no row. It has no resource name either.
fn describe_unstored(
    state: &State,
    caller: &Caller,
    issuance: &Issuance,
    signed: SignedCertificate,
    now: Time,
) -> Result<(wire::Certificate, Detail), Refusal> {
    let signer = state.certificate_issuer_key(&signed.issuer_key);
    let (issuer, issuer_version, version) = signer.ok_or_else(|| internal("the issuer's key is missing"))?;
    let (serial, names): (_, Vec<String>) =
        (signed.serial.to_hex(), signed.names.iter().map(ToString::to_string).collect());
    let digest: String = crypto::hash::sha256(&signed.der).iter().map(|byte| format!("{byte:02x}")).collect();
    let detail = Detail::new()
        .text("serial", &serial)
        .text("certificate_issuer", issuer.as_str())
        .count("issuer_version", u64::from(issuer_version))
        .text("certificate_profile", issuance.profile.as_str())
        .long_text(&NAME_AUDIT_FIELDS, &names.join(" "))
        .text("not_after", &signed.not_after.to_rfc3339())
        .text("certificate_sha256", &digest)
        .text("inventory", "skipped");
    let certificate = wire::Certificate {
        serial,
        names,
        state: wire::CertificateState::Valid.into(),
        profile: issuance.request.profile.clone(),
        issuer: format!("certificateIssuers/{issuer}"),
        issuer_version,
        requester: caller.principal.to_string(),
        create_time: timestamp(now),
        expire_time: timestamp(signed.not_after),
        certificate: signed.der,
        chain: version.chain.as_ref().map(|chain| chain.certificates().to_vec()).unwrap_or_default(),
        private_key: issuance.private_key(),
        ..wire::Certificate::default()
    };
    Ok((certificate, detail))
}

fn find_profile<'a>(state: &'a State, request: &wire::CreateCertificateRequest) -> Option<&'a CertificateProfile> {
    let (namespace, profile) = resource_name::certificate_profile(&request.profile).ok()?;
    state.certificate_profile(&namespace, &profile)
}

fn skips_inventory(state: &State, request: &wire::CreateCertificateRequest) -> bool {
    let is_short = |row: &CertificateProfile| requested_ttl(request).is_ok_and(|ttl| row.spec.skips_inventory(ttl));
    !request.validate_only && find_profile(state, request).is_some_and(is_short)
}

fn trim_request(request: &mut wire::CreateCertificateRequest) {
    trim(&mut request.csr, CERTIFICATE_FILE_BYTES_MAX);
    trim(&mut request.dns_names, CERTIFICATE_NAMES_MAX);
    trim(&mut request.ip_addresses, CERTIFICATE_NAMES_MAX);
}

fn target(request: &wire::CreateCertificateRequest) -> Result<Target, Refusal> {
    resource_name::certificate_profile(&request.profile).map(|(namespace, _)| Target::Namespace(namespace))
}

/// Policies see the names and the lifetime that the certificate would get, even if the request leaves them to the CSR
/// and the profile. This runs before the rate limits, so it verifies no signature.
fn settings(state: &State, request: &wire::CreateCertificateRequest) -> policy::Settings {
    let Ok((_, profile)) = resource_name::certificate_profile(&request.profile) else {
        return policy::Settings::default();
    };
    let names = match requested_names(request) {
        Ok(names) if names.is_empty() => {
            decode_csr(&request.csr).and_then(|der| CertificateRequest::unverified_names(&der))
        }
        other => other,
    };
    let default_ttl = || find_profile(state, request).map(|row| row.spec.default_ttl);
    policy::Settings {
        ttl: requested_ttl(request).ok().flatten().or_else(default_ttl),
        profile: Some(profile.to_string()),
        names: names.unwrap_or_default().iter().map(ToString::to_string).collect(),
        ..policy::Settings::default()
    }
}

/// Each certificate counts as an RSA operation, whatever the issuer's key, and a generated RSA key as many.
fn cost(request: &wire::CreateCertificateRequest) -> Cost {
    let generates_rsa = matches!(GeneratedKeyType::of(request), Ok(Some(GeneratedKeyType::Rsa(_))));
    Cost { rsa_operations: if generates_rsa { RSA_GENERATION_COST } else { 1 }, ..Cost::default() }
}

/// Returns the names in the request itself, in order and without duplicates.
fn requested_names(request: &wire::CreateCertificateRequest) -> Result<Vec<CertificateName>, Refusal> {
    if request.dns_names.len() + request.ip_addresses.len() > CERTIFICATE_NAMES_MAX {
        return Err(Refusal::invalid(format!("a certificate can have at most {CERTIFICATE_NAMES_MAX} names")));
    }
    let parse_address = |text: &String| match text.parse::<IpAddr>() {
        Ok(address) => Ok(CertificateName::Ip(address.to_canonical())),
        Err(_) => Err(Refusal::invalid("`ip_addresses` must contain only IPv4 and IPv6 addresses")),
    };
    let dns_names = request.dns_names.iter().map(|text| CertificateName::parse_dns(text));
    let mut names = Vec::new();
    for name in dns_names.chain(request.ip_addresses.iter().map(parse_address)) {
        let name = name?;
        if !names.contains(&name) {
            names.push(name);
        }
    }
    Ok(names)
}

fn requested_ttl(request: &wire::CreateCertificateRequest) -> Result<Option<Millis>, Refusal> {
    request.ttl.as_ref().map(|ttl| parse_duration("ttl", ttl)).transpose()
}

fn decode_csr(file: &[u8]) -> Result<Vec<u8>, Refusal> {
    check_size("csr", file)?;
    crypto::pki_file::certificate_request(file).map_err(|error| Refusal::invalid(format!("cannot use `csr`: {error}")))
}
