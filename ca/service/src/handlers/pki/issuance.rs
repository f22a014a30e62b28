//! `PkiService.CreateCertificate`. It is a mutation that adds a row to the inventory or, if the profile skips the
//! inventory, a query that the receiving node serves under its lease. Both are authorized and audited alike.

use std::net::IpAddr;
use std::sync::Arc;

use audit::Detail;
use ca::pki::{CertificateName, CertificateRequest, Chain, IssuerKeyType, SubordinateCa};
use ca::{RequestedKey, Serial};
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
use types::{
    Action, AgentName, CertificateProfileName, Millis, NamespaceName, Principal, Reason, Refusal, ResourceKind, Time,
};

use super::certificates::{check_size, describe, replied_serial};
use super::generated_key::{GeneratedKey, GeneratedKeyType};
use super::issuer_versions::validate_chain;
use crate::CaFeature;
use crate::handlers::identity::svid::recheck_before_signing;
use crate::issuing::Signers;
use crate::limits::{AUDIT_TEXT_BYTES_MAX, CERTIFICATE_FILE_BYTES_MAX, CERTIFICATE_NAMES_MAX, RSA_GENERATION_COST};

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

    fn accesses(&self, state: &State, caller: &Caller, target: &Target) -> Vec<Access> {
        vec![Access::new(Action::CreateCertificate, target).with_settings(settings(state, self, &caller.principal))]
    }

    fn cost(&self, _state: &State) -> Cost {
        cost(self)
    }

    async fn prepare_for(
        &self,
        node: &Arc<Node>,
        unsealed: &UnsealedNode,
        caller: &Caller,
    ) -> Result<Prepared, ProposalError> {
        let prepared = async {
            // A refusal from here is final, so a new leader must not base it on a stale state.
            let state = unsealed.fresh_state().await?;
            let issuance = Issuance::new(node, unsealed, state, self.clone(), caller, true).await?;
            let keyring = Arc::clone(&unsealed.keyring);
            let state = unsealed.state();
            let now = unsealed.checked_time()?;
            let sign = move |issuance: Issuance| {
                let signed = issuance.sign(&keyring, &state, now)?;
                Ok((signed.serial, issuance.command(&state, signed, now)?, issuance))
            };
            issuance.run(node, unsealed, sign).await
        };
        Box::pin(prepared).await.map(Prepared::new).map_err(ProposalError::Refused)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (_, command, issuance) = prepared(context).ok_or_else(|| internal("the certificate was not signed"))?;
        // A certificate that `apply` refuses would still be in the Raft log.
        context.state.check_requester_share(&issuance.namespace, &context.caller.principal, 0)?;
        Ok(Command::Certificate(command.clone()))
    }

    fn response(&self, context: &MutationContext<'_>, reply: &Reply) -> Result<wire::Certificate, Refusal> {
        let (namespace, _) = resource_name::certificate_profile(&self.profile)?;
        let serial = replied_serial(reply)?;
        let mut certificate = describe(context.state, &namespace, serial)?;
        if self.validate_only {
            certificate.name.clear();
            certificate.serial.clear();
        } else if self.generated_key_type != 0 {
            let Some((.., issuance)) = prepared(context).filter(|(signed, ..)| *signed == serial) else {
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
    fn needs_newer_state(&self, state: &StateView, _target: &Target) -> bool {
        find_profile(state, self).and_then(|row| state.certificate_issuer(&row.issuer)?.active()).is_none()
    }

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        target(self)
    }

    fn accesses(&self, state: &StateView, caller: &Caller, target: &Target) -> Vec<Access> {
        vec![Access::new(Action::CreateCertificate, target).with_settings(settings(state, self, &caller.principal))]
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::Certificate, Detail), Refusal> {
        let issuance =
            Issuance::new(context.node, context.unsealed, context.state.clone(), self, context.caller, false).await?;
        let unsealed = context.node.unsealed()?;
        let caller = context.caller.clone();
        // Policies saw the default lifetime of this revision.
        let revision = find_profile(&context.state, &issuance.request).map(|row| row.revision);
        let sign = move |issuance: Issuance| {
            let state = recheck_before_signing(&unsealed, &caller)?;
            let is_unchanged = find_profile(&state, &issuance.request).map(|row| row.revision) == revision;
            if !is_unchanged || !skips_inventory(&state, &issuance.request) {
                return Err(Refusal::new(Reason::Conflict, "the profile changed during the request: try again"));
            }
            let now = unsealed.checked_time()?;
            let signed = issuance.sign(&unsealed.keyring, &state, now)?;
            describe_unstored(&state, &caller, &issuance, signed, now)
        };
        issuance.run(context.node, context.unsealed, sign).await
    }
}

/// An authorized request, with its key if the cluster generates that.
struct Issuance {
    request: wire::CreateCertificateRequest,
    namespace: NamespaceName,
    profile: CertificateProfileName,
    caller: Principal,
    /// The agent that delivered the caller's SVID.
    agent: Option<AgentName>,
    names: Vec<CertificateName>,
    generated_key: Option<GeneratedKey>,
    is_stored: bool,
}

impl Issuance {
    async fn new(
        node: &Node,
        unsealed: &UnsealedNode,
        state: StateView,
        request: wire::CreateCertificateRequest,
        caller: &Caller,
        is_stored: bool,
    ) -> Result<Self, Refusal> {
        let (namespace, profile) = resource_name::certificate_profile(&request.profile)?;
        let agent = caller.authentication.agent.clone();
        let caller = caller.principal.clone();
        let names = requested_names(&state, &request, &caller)?;
        if let Some(row) = find_profile(&state, &request)
            && let Some(chain) = state.signing_chain(&row.issuer)
        {
            node.certificates.check_not_supplied(chain, &row.spec, &names)?;
        }
        let mut generated_key = None;
        if let Some(key_type) = GeneratedKeyType::of(&request)? {
            // Generation is slow, so first refuse the most common mistakes.
            state.check_certificate_names(&namespace, &profile, &caller, &names)?;
            drop(state);
            generated_key = Some(key_type.generate(unsealed, &namespace).await?);
        }
        Ok(Self { request, namespace, profile, caller, agent, names, generated_key, is_stored })
    }

    /// Runs `work` off the async threads. A P-256 signature costs as much as an SVID's, so it shares their queue, which
    /// uses every core and wakes a thread once for several requests. Slower keys must not delay SVIDs.
    async fn run<T: Send + 'static>(
        self,
        node: &Node,
        unsealed: &UnsealedNode,
        work: impl FnOnce(Self) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<T, Refusal> {
        let state = unsealed.state();
        let namespace = self.namespace.clone();
        let caller = self.caller.clone();
        let uses_hsm = state.profile_uses_hsm(&namespace, &self.profile);
        let active =
            find_profile(&state, &self.request).and_then(|row| state.certificate_issuer(&row.issuer)?.active());
        let is_fast = !uses_hsm && active.is_some_and(|(_, version)| version.key.key_type == IssuerKeyType::EcdsaP256);
        drop(state);
        if is_fast {
            node.local::<Signers>().run(&caller, &namespace, move || work(self)).await
        } else {
            unsealed.keyring.run_signing(uses_hsm, Some(&namespace), move || work(self)).await
        }
    }

    /// Checks the request and signs its certificate. A dry run signs nothing.
    fn sign(&self, keyring: &Keyring, state: &State, now: Time) -> Result<SignedCertificate, Refusal> {
        let Self { namespace, profile, caller, names, is_stored, .. } = self;
        let ttl = requested_ttl(&self.request)?;
        let key = self.key(state)?;
        let signing = SigningRequest { namespace, profile, caller, key: &key, names, ttl, now, is_stored: *is_stored };
        if self.request.validate_only {
            check_certificate(state, &signing)
        } else {
            sign_certificate(keyring, state, &signing)
        }
    }

    fn key(&self, state: &State) -> Result<RequestedKey, Refusal> {
        let Some((_, rules)) = self.subordinate(state) else {
            return match &self.generated_key {
                Some(key) => Ok(key.public.clone()),
                None => CertificateRequest::leaf_key(&decode_csr(&self.request.csr)?),
            };
        };
        let key = CertificateRequest::ca_key(&decode_csr(&self.request.csr)?)?;
        let newest = |name| Some(state.certificate_issuer(name)?.versions.last_key_value()?.1.key.spki.as_slice());
        match rules.for_issuer.as_ref().filter(|name| newest(*name) != Some(key.spki_der())) {
            Some(name) => Err(Refusal::invalid(format!(
                "the profile certifies only the newest key of issuer `{name}`: send that issuer's request"
            ))),
            None => Ok(key),
        }
    }

    /// Returns the command that stores the certificate, which was signed under `state`.
    fn command(&self, state: &State, signed: SignedCertificate, now: Time) -> Result<CertificateCommand, Refusal> {
        let namespace = self.namespace.clone();
        let profile = self.profile.clone();
        let certificate = Box::new(SignedCertificate { agent: self.agent.clone(), ..signed });
        let Some((row, rules)) = self.subordinate(state) else {
            return Ok(CertificateCommand::Create { namespace, profile, certificate });
        };
        let chain = rules.for_issuer.as_ref().filter(|_| !self.request.validate_only).map(|issuer| {
            let above = state.signing_chain(&row.issuer);
            let files = [std::slice::from_ref(&certificate.der), above.map(Chain::certificates).unwrap_or_default()];
            validate_chain(state, &format!("certificateIssuers/{issuer}"), &files.concat(), now)
        });
        let revision = row.revision;
        let chain = chain.transpose()?;
        Ok(CertificateCommand::CreateSubordinate { namespace, profile, revision, certificate, chain })
    }

    fn subordinate<'a>(&self, state: &'a State) -> Option<(&'a CertificateProfile, &'a SubordinateCa)> {
        let row = state.certificate_profile(&self.namespace, &self.profile)?;
        Some((row, row.spec.subordinate.as_ref()?))
    }

    fn private_key(&self) -> Vec<u8> {
        self.generated_key.as_ref().map(|key| key.pkcs8.expose().to_vec()).unwrap_or_default()
    }
}

fn prepared<'a>(context: &'a MutationContext<'_>) -> Option<&'a (Serial, CertificateCommand, Issuance)> {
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
    let serial = signed.serial.to_hex();
    let names: Vec<String> = signed.names.iter().map(ToString::to_string).collect();
    let detail = Detail::new()
        .text("serial", &serial)
        .text("certificate_issuer", issuer.as_str())
        .count("issuer_version", u64::from(issuer_version))
        .text("certificate_profile", issuance.profile.as_str())
        .long_text(&NAME_AUDIT_FIELDS, &names.join(" "))
        .text("not_after", &signed.not_after.to_rfc3339())
        .text("certificate_sha256", &types::id::to_hex(&crypto::hash::sha256(&signed.der)))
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
    trim(&mut request.uris, CERTIFICATE_NAMES_MAX);
    trim(&mut request.email_addresses, CERTIFICATE_NAMES_MAX);
}

fn target(request: &wire::CreateCertificateRequest) -> Result<Target, Refusal> {
    resource_name::certificate_profile(&request.profile).map(|(namespace, _)| Target::Namespace(namespace))
}

/// Policies see the names and the lifetime that the certificate would get, even if the request leaves them to the CSR
/// and the profile. This runs before the rate limits, so it verifies no signature.
fn settings(state: &State, request: &wire::CreateCertificateRequest, caller: &Principal) -> policy::Settings {
    let Ok((_, profile)) = resource_name::certificate_profile(&request.profile) else {
        return policy::Settings::default();
    };
    let default_ttl = || find_profile(state, request).map(|row| row.spec.default_ttl);
    policy::Settings {
        ttl: requested_ttl(request).ok().flatten().or_else(default_ttl),
        profile: Some(profile.to_string()),
        names: requested_names(state, request, caller).unwrap_or_default().iter().map(ToString::to_string).collect(),
        ..policy::Settings::default()
    }
}

/// Each certificate counts as an RSA operation, whatever the issuer's key, and a generated RSA key as many.
fn cost(request: &wire::CreateCertificateRequest) -> Cost {
    let generates_rsa = matches!(GeneratedKeyType::of(request), Ok(Some(GeneratedKeyType::Rsa(_))));
    Cost { rsa_operations: if generates_rsa { RSA_GENERATION_COST } else { 1 }, ..Cost::default() }
}

/// Returns the distinct names of the request, or else those of its CSR, or else those that the profile fills in.
fn requested_names(
    state: &State,
    request: &wire::CreateCertificateRequest,
    caller: &Principal,
) -> Result<Vec<CertificateName>, Refusal> {
    let wire::CreateCertificateRequest { dns_names, ip_addresses, uris, email_addresses, common_name, csr, .. } =
        request;
    if dns_names.len() + ip_addresses.len() + uris.len() + email_addresses.len() > CERTIFICATE_NAMES_MAX {
        return Err(Refusal::invalid(format!("a certificate can have at most {CERTIFICATE_NAMES_MAX} names")));
    }
    let parse_address = |text: &String| match text.parse::<IpAddr>() {
        Ok(address) => Ok(CertificateName::Ip(address.to_canonical())),
        Err(_) => Err(Refusal::invalid("`ip_addresses` must contain only IPv4 and IPv6 addresses")),
    };
    let listed = dns_names.iter().map(|text| CertificateName::parse_dns(text));
    let listed = listed.chain(ip_addresses.iter().map(parse_address));
    let listed = listed.chain(uris.iter().map(|text| CertificateName::parse_uri(text)));
    let mut names = Vec::new();
    for name in listed.chain(email_addresses.iter().map(|text| CertificateName::parse_email(text))) {
        let name = name?;
        if !names.contains(&name) {
            names.push(name);
        }
    }
    let (namespace, name) = resource_name::certificate_profile(&request.profile)?;
    let row =
        find_profile(state, request).ok_or_else(|| Refusal::not_found(ResourceKind::CertificateProfile, &name))?;
    let profile = row.spec.for_caller(caller)?;
    if profile.subordinate.is_some() {
        if !names.is_empty() || !common_name.is_empty() || request.generated_key_type != 0 {
            return Err(Refusal::invalid("a CA profile sets all names and returns no private key: send only a CSR"));
        }
        return Ok(vec![SubordinateCa::name(&namespace, &name)]);
    }
    if !names.is_empty() || !common_name.is_empty() || csr.is_empty() {
        return profile.choose_names(Some(common_name.as_str()).filter(|text| !text.is_empty()), names);
    }
    // Many tools put a description in the common name of a CSR that has alternative names.
    let (names, common_name) = CertificateRequest::unverified_names(&decode_csr(csr)?)?;
    let common_name = common_name.filter(|text| names.is_empty() || profile.allows_common_name(text));
    profile.choose_names(common_name.as_deref(), names)
}

fn requested_ttl(request: &wire::CreateCertificateRequest) -> Result<Option<Millis>, Refusal> {
    request.ttl.as_ref().map(|ttl| parse_duration("ttl", ttl)).transpose()
}

fn decode_csr(file: &[u8]) -> Result<Vec<u8>, Refusal> {
    check_size("csr", file)?;
    crypto::pki_file::certificate_request(file).map_err(|error| Refusal::invalid(format!("cannot use `csr`: {error}")))
}
