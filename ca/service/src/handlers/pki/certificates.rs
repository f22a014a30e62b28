//! The `PkiService` methods that issue, read and revoke certificates.

use std::net::IpAddr;
use std::sync::Arc;

use audit::Detail;
use ca::Serial;
use ca::pki::{CertificateName, CertificateRequest, RevocationReason};
use kernel::common::errors::internal;
use kernel::common::{clock, resource_name};
use kernel::keystore::certificate_issuers::{SigningRequest, check_certificate, sign_certificate};
use kernel::keystore::keyring::Keyring;
use kernel::node::Node;
use kernel::node::rate_limits::Cost;
use kernel::node::unsealed::{StateView, UnsealedNode};
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{ExecuteError, Mutation, MutationContext, Prepared};
use kernel::pipeline::query::{Query, QueryContext, trim};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::page;
use kernel::wire::time::parse_duration;
use proto::ca::v1 as wire;
use state::{CertificateCommand, Command, Page, Reply, SignedCertificate, State};
use types::limits::{CERTIFICATE_FILE_BYTES_MAX, CERTIFICATE_NAMES_MAX};
use types::{Action, Millis, NamespaceName, Reason, Refusal, Time};

use super::{invalid, prepare_command, prepared_command};
use crate::CaFeature;
use crate::wire::pki::certificate_summary;

impl Mutation<CaFeature> for wire::CreateCertificateRequest {
    const ACTION: Action = Action::CreateCertificate;
    type Output = wire::Certificate;
    request_fields!(dry);

    fn trim(&mut self) {
        trim(&mut self.csr, CERTIFICATE_FILE_BYTES_MAX);
        trim(&mut self.dns_names, CERTIFICATE_NAMES_MAX);
        trim(&mut self.ip_addresses, CERTIFICATE_NAMES_MAX);
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::certificate_profile(&self.profile).map(|(namespace, _)| Target::Namespace(namespace))
    }

    /// Policies see the names and the lifetime that the certificate would get, even if the request leaves them to the
    /// CSR and the profile. This runs before the rate limits, so it verifies no signature.
    fn settings(&self, state: &State) -> policy::Settings {
        let Ok((namespace, profile)) = resource_name::certificate_profile(&self.profile) else {
            return policy::Settings::default();
        };
        let names = match requested_names(self) {
            Ok(names) if names.is_empty() => {
                decode_csr(&self.csr).and_then(|der| CertificateRequest::unverified_names(&der))
            }
            other => other,
        };
        let default_ttl = || state.certificate_profile(&namespace, &profile).map(|row| row.spec.default_ttl);
        policy::Settings {
            ttl: requested_ttl(self).ok().flatten().or_else(default_ttl),
            profile: Some(profile.to_string()),
            names: names.unwrap_or_default().iter().map(ToString::to_string).collect(),
            ..policy::Settings::default()
        }
    }

    /// Each certificate counts as an RSA operation, whatever the issuer's key: it also verifies a CSR and adds a row.
    fn cost(&self, _state: &State) -> Cost {
        Cost { rsa_operations: 1, ..Cost::default() }
    }

    async fn prepare(&self, _node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ExecuteError> {
        let (request, now) = (self.clone(), unsealed.clock_monitor.signing_time().map_err(ExecuteError::Refused)?);
        let (namespace, _) = resource_name::certificate_profile(&self.profile).map_err(ExecuteError::Refused)?;
        prepare_command(
            unsealed,
            Some(&namespace),
            Box::new(move |keyring, state| create(keyring, state, &request, now)),
        )
        .await
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        // A certificate that `apply` refuses would still be in the Raft log.
        let (namespace, _) = resource_name::certificate_profile(&self.profile)?;
        context.state.check_requester_share(&namespace, &context.caller.principal, 0)?;
        prepared_command(context)
    }

    fn response(&self, context: &MutationContext<'_>, reply: &Reply) -> Result<Self::Output, Refusal> {
        let (namespace, _) = resource_name::certificate_profile(&self.profile)?;
        let mut certificate = describe(context.state, &namespace, replied_serial(reply)?)?;
        if self.validate_only {
            certificate.name.clear();
            certificate.serial.clear();
        }
        Ok(certificate)
    }
}

impl Mutation<CaFeature> for wire::RevokeCertificateRequest {
    const ACTION: Action = Action::RevokeCertificate;
    type Output = wire::Certificate;
    request_fields!(dry);

    fn trim(&mut self) {
        trim(&mut self.certificate, CERTIFICATE_FILE_BYTES_MAX);
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::namespace(&self.parent).map(Target::Namespace)
    }

    /// A presented certificate is verified on the threads that RSA operations use.
    fn cost(&self, _state: &State) -> Cost {
        Cost { rsa_operations: u64::from(!self.certificate.is_empty()), ..Cost::default() }
    }

    async fn prepare(&self, _node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ExecuteError> {
        // A revocation by serial number verifies nothing, so it does not queue behind signatures.
        if self.certificate.is_empty() {
            return Ok(Prepared::default());
        }
        let request = self.clone();
        let namespace = resource_name::namespace(&self.parent).map_err(ExecuteError::Refused)?;
        prepare_command(unsealed, Some(&namespace), Box::new(move |_, state| revoke(state, &request))).await
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        if self.certificate.is_empty() { revoke(context.state, self) } else { prepared_command(context) }
    }

    fn response(&self, context: &MutationContext<'_>, reply: &Reply) -> Result<Self::Output, Refusal> {
        describe(context.state, &resource_name::namespace(&self.parent)?, replied_serial(reply)?)
    }
}

impl Query<CaFeature> for wire::GetCertificateRequest {
    const ACTION: Action = Action::GetCertificate;
    type Output = wire::Certificate;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::certificate(&self.name).map(|(namespace, _)| Target::Namespace(namespace))
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let (namespace, serial) = resource_name::certificate(&self.name)?;
        Ok((describe(&context.state, &namespace, serial)?, Detail::new().text("serial", &serial.to_hex())))
    }
}

impl Query<CaFeature> for wire::ListCertificatesRequest {
    const ACTION: Action = Action::ListCertificates;
    type Output = wire::ListCertificatesResponse;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::namespace(&self.parent).map(Target::Namespace)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let (state, namespace): (&State, _) = (&context.state, context.target.namespace()?);
        state.namespace(namespace).ok_or_else(|| Refusal::not_found("namespace", namespace))?;
        let within = self.expires_within.as_ref().map(|within| parse_duration("expires_within", within)).transpose()?;
        let now = clock::now();
        let after = page::parse_token(&self.page_token, parse_cursor)?.max(within.map(|_| (now, Serial::MIN)));
        let end = within.map_or(Time::NEVER, |within| now.after(within));
        let filter = (self.filter.as_str(), "chancery.ca.v1.Certificate");
        let page = list_page(filter, page::size(self.page_size)?, after, |after, size| {
            let mut rows = state
                .certificates_by_expiry(Some(namespace), after.copied())
                .take_while(|(_, row)| row.not_after <= end)
                .filter(|(_, row)| within.is_none() || row.revocation.is_none());
            let items: Vec<_> = rows.by_ref().take(size).collect();
            let next = rows.next().and(items.last()).map(|(serial, row)| (row.not_after, *serial));
            Page { items, next }.map(|(serial, row)| certificate_summary(state, serial, row, now))
        })?;
        let detail = Detail::new().count("items", page.items.len() as u64);
        let next_page_token = page::token(page.next.map(|(time, serial)| format!("{}/{}", time.0, serial.to_hex())));
        Ok((wire::ListCertificatesResponse { certificates: page.items, next_page_token }, detail))
    }
}

/// Builds the command that adds a certificate. A dry run signs nothing.
fn create(
    keyring: &Keyring,
    state: &State,
    request: &wire::CreateCertificateRequest,
    now: Time,
) -> Result<Command, Refusal> {
    let (namespace, profile) = resource_name::certificate_profile(&request.profile)?;
    let (requested, ttl) = (requested_names(request)?, requested_ttl(request)?);
    let der = decode_csr(&request.csr)?;
    let csr = if requested.is_empty() {
        CertificateRequest::from_csr(&der)
    } else {
        CertificateRequest::with_names(&der, requested)
    }?;
    let names = &csr.names;
    let signing = SigningRequest { namespace: &namespace, profile: &profile, key: &csr.key, names, ttl, now };
    let certificate = if request.validate_only {
        check_certificate(state, &signing)?
    } else {
        sign_certificate(keyring, state, &signing)?
    };
    Ok(Command::Certificate(CertificateCommand::Create { namespace, profile, certificate: Box::new(certificate) }))
}

/// Returns the names in the request itself, in order and without duplicates.
fn requested_names(request: &wire::CreateCertificateRequest) -> Result<Vec<CertificateName>, Refusal> {
    if request.dns_names.len() + request.ip_addresses.len() > CERTIFICATE_NAMES_MAX {
        return Err(invalid(format!("a certificate can have at most {CERTIFICATE_NAMES_MAX} names")));
    }
    let parse_address = |text: &String| match text.parse::<IpAddr>() {
        Ok(address) => Ok(CertificateName::Ip(address.to_canonical())),
        Err(_) => Err(invalid("`ip_addresses` must contain only IPv4 and IPv6 addresses")),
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
    crypto::pki_file::certificate_request(file).map_err(|error| invalid(format!("cannot use `csr`: {error}")))
}

fn revoke(state: &State, request: &wire::RevokeCertificateRequest) -> Result<Command, Refusal> {
    let namespace = resource_name::namespace(&request.parent)?;
    let reason = u8::try_from(request.reason).ok().and_then(RevocationReason::from_code);
    let reason = reason.ok_or_else(|| invalid("`reason` is not a supported revocation reason"))?;
    let (serial, presented) = match (request.serial.is_empty(), request.certificate.is_empty()) {
        (false, true) => (resource_name::serial(&request.serial)?, None),
        (true, false) => {
            let presented = verify_presented(state, &request.certificate)?;
            (presented.serial, Some(Box::new(presented)))
        }
        _ => return Err(invalid("set either `serial` or `certificate`")),
    };
    Ok(Command::Certificate(CertificateCommand::Revoke { namespace, serial, reason, presented }))
}

/// Returns the first certificate in `file`, if one of the cluster's issuers signed it.
fn verify_presented(state: &State, file: &[u8]) -> Result<SignedCertificate, Refusal> {
    check_size("certificate", file)?;
    let certificates = crypto::pki_file::certificates(file);
    let certificates = certificates.map_err(|error| invalid(format!("cannot use `certificate`: {error}")))?;
    let der = certificates.into_iter().next().unwrap_or_default();
    let info = ca::pki::inspect(&der)?;
    let mut versions = state.certificate_issuers().flat_map(|(_, issuer)| issuer.versions.values());
    let signer = versions.find(|version| version.chain.as_ref().is_some_and(|chain| chain.has_issued(&der)));
    let (Some(signer), Some(serial)) = (signer, info.serial) else {
        return Err(Refusal::new(
            Reason::NotFound,
            "none of this cluster's certificate issuers signed the certificate",
        ));
    };
    Ok(SignedCertificate {
        serial,
        issuer_key: signer.key.id,
        names: info.names,
        not_before: info.not_before,
        not_after: info.not_after,
        der,
    })
}

fn check_size(field: &str, file: &[u8]) -> Result<(), Refusal> {
    if file.len() > CERTIFICATE_FILE_BYTES_MAX {
        return Err(invalid(format!("`{field}` must have at most {CERTIFICATE_FILE_BYTES_MAX} bytes")));
    }
    Ok(())
}

fn replied_serial(reply: &Reply) -> Result<Serial, Refusal> {
    match reply {
        Reply::Certificate(serial) => Ok(*serial),
        _ => Err(internal("the reply has no serial number")),
    }
}

/// Returns a certificate with its DER and its chain.
fn describe(state: &State, namespace: &NamespaceName, serial: Serial) -> Result<wire::Certificate, Refusal> {
    let row =
        state.certificate(namespace, &serial).ok_or_else(|| Refusal::not_found("certificate", &serial.to_hex()))?;
    Ok(wire::Certificate {
        certificate: row.der.clone(),
        chain: state.certificate_chain(row).map(|chain| chain.certificates().to_vec()).unwrap_or_default(),
        ..certificate_summary(state, serial, row, clock::now())
    })
}

/// Parses the position in a list: an expiry time and a serial number.
fn parse_cursor(text: &str) -> Option<(Time, Serial)> {
    let (time, serial) = text.split_once('/')?;
    Some((Time(time.parse().ok()?), Serial::from_hex(serial)?))
}
