//! The `PkiService` methods that read and revoke certificates.

use std::sync::Arc;

use audit::Detail;
use ca::Serial;
use ca::pki::RevocationReason;
use kernel::common::clock;
use kernel::common::errors::internal;
use kernel::common::resource_name;
use kernel::node::Node;
use kernel::node::rate_limits::Cost;
use kernel::node::unsealed::{ProposalError, StateView, UnsealedNode};
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext, Prepared};
use kernel::pipeline::query::{Query, QueryContext, trim};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::page;
use kernel::wire::time::parse_duration;
use proto::ca::v1 as wire;
use state::{CertificateCommand, Command, Page, Reply, SignedCertificate, State};
use types::{NamespaceName, Reason, Refusal, ResourceKind, Time};

use super::{prepare_command, prepared_command};
use crate::CaFeature;
use crate::limits::CERTIFICATE_FILE_BYTES_MAX;
use crate::wire::pki::certificate_summary;

impl Mutation<CaFeature> for wire::RevokeCertificateRequest {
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

    async fn prepare(&self, _node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ProposalError> {
        // A revocation by serial number verifies nothing, so it does not queue behind signatures.
        if self.certificate.is_empty() {
            return Ok(Prepared::default());
        }
        let request = self.clone();
        let namespace = resource_name::namespace(&self.parent)?;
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
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::certificate(&self.name).map(|(namespace, _)| Target::Namespace(namespace))
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let (namespace, serial) = resource_name::certificate(&self.name)?;
        Ok((describe(&context.state, &namespace, serial)?, Detail::new().text("serial", &serial.to_hex())))
    }
}

impl Query<CaFeature> for wire::ListCertificatesRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::namespace(&self.parent).map(Target::Namespace)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let state: &State = &context.state;
        let namespace = context.target.namespace()?;
        state.namespace(namespace).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, namespace))?;
        let within = self.expires_within.as_ref().map(|within| parse_duration("expires_within", within)).transpose()?;
        let now = context.unsealed.now();
        let after = page::parse_token(&self.page_token, parse_cursor)?.max(within.map(|_| (now, Serial::MIN)));
        let end = within.map_or(Time::NEVER, |within| now.after(within));
        let size = page::size(self.page_size)?;
        let page = list_page(&self.filter, "chancery.ca.v1.Certificate", size, after, |after, size| {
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

fn revoke(state: &State, request: &wire::RevokeCertificateRequest) -> Result<Command, Refusal> {
    let namespace = resource_name::namespace(&request.parent)?;
    let reason = u8::try_from(request.reason).ok().and_then(RevocationReason::from_code);
    let reason = reason.ok_or_else(|| Refusal::invalid("`reason` is not a supported revocation reason"))?;
    let (serial, presented) = match (request.serial.is_empty(), request.certificate.is_empty()) {
        (false, true) => (resource_name::serial(&request.serial)?, None),
        (true, false) => {
            let presented = verify_presented(state, &request.certificate)?;
            (presented.serial, Some(Box::new(presented)))
        }
        _ => return Err(Refusal::invalid("set either `serial` or `certificate`")),
    };
    Ok(Command::Certificate(CertificateCommand::Revoke { namespace, serial, reason, presented }))
}

/// Returns the first certificate in `file`, if one of the cluster's issuers signed it.
fn verify_presented(state: &State, file: &[u8]) -> Result<SignedCertificate, Refusal> {
    check_size("certificate", file)?;
    let certificates = crypto::pki_file::certificates(file);
    let certificates = certificates.map_err(|error| Refusal::invalid(format!("cannot use `certificate`: {error}")))?;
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
    let common_name = info.common_name.filter(|name| !name.repeats_alternative(&info.names));
    Ok(SignedCertificate {
        serial,
        issuer_key: signer.key.id,
        names: common_name.into_iter().chain(info.names).collect(),
        not_before: info.not_before,
        not_after: info.not_after,
        der,
        agent: None,
    })
}

pub(super) fn check_size(field: &str, file: &[u8]) -> Result<(), Refusal> {
    if file.len() > CERTIFICATE_FILE_BYTES_MAX {
        return Err(Refusal::invalid(format!("`{field}` must have at most {CERTIFICATE_FILE_BYTES_MAX} bytes")));
    }
    Ok(())
}

pub(super) fn replied_serial(reply: &Reply) -> Result<Serial, Refusal> {
    match reply {
        Reply::Certificate(serial) => Ok(*serial),
        _ => Err(internal("the reply has no serial number")),
    }
}

/// Returns a certificate with its DER and its chain.
pub(super) fn describe(state: &State, namespace: &NamespaceName, serial: Serial) -> Result<wire::Certificate, Refusal> {
    let row = state
        .certificate(namespace, &serial)
        .ok_or_else(|| Refusal::not_found(ResourceKind::Certificate, &serial.to_hex()))?;
    Ok(wire::Certificate {
        certificate: row.der.clone(),
        chain: state.certificate_chain(row).map(|chain| chain.certificates().to_vec()).unwrap_or_default(),
        ..certificate_summary(state, serial, row, clock::now(state).wall)
    })
}

/// Parses the position in a list: an expiry time and a serial number.
fn parse_cursor(text: &str) -> Option<(Time, Serial)> {
    let (time, serial) = text.split_once('/')?;
    Some((Time(time.parse().ok()?), Serial::from_hex(serial)?))
}
