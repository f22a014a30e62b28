//! The page of one certificate, and the form that revokes it.

use axum::response::Response;
use proto::ca::v1::{Certificate, CertificateState, GetCertificateRequest, RevocationReason, RevokeCertificateRequest};
use types::Action;

use super::{href, state, title};
use crate::pages::context::Context;
use crate::pages::failure::Failure;
use crate::pages::layout::Page;
use crate::pages::navigation::{CERTIFICATES, parent};
use crate::pages::view::{Cell, Field, Link, Part, Section, Tone, enum_name, short_name};

pub(crate) async fn show(context: Context) -> Response {
    let namespace = context.param("ns");
    let serial = context.param("serial");
    let certificate = match fetch(&context).await {
        Ok(certificate) => certificate,
        Err(failure) => return Page::failed(CERTIFICATES, "Certificate", &failure).render(&context),
    };
    let is_revoked = certificate.state() == CertificateState::Revoked;
    let reason = if is_revoked { reason_name(certificate.revocation_reason()) } else { String::new() };
    let facts = Part::facts([
        ("State", state(&certificate, context.session.now)),
        ("Names", Cell::tags(&certificate.names)),
        ("Serial number", Cell::name(serial)),
        ("Profile", Cell::text(short_name(&certificate.profile))),
        ("Issuer", Cell::text(short_name(&certificate.issuer)).note(format!("version {}", certificate.issuer_version))),
        ("Requester", Cell::name(&certificate.requester)),
        ("Issued", Cell::time(certificate.create_time)),
        ("Expiry", Cell::time(certificate.expire_time)),
        ("Revoked", Cell::time(certificate.revoke_time)),
        ("Reason", Cell::text(reason)),
    ]);
    let export = format!("chancery ca certificate export {serial} --namespace {namespace}");
    let may_revoke =
        certificate.state() == CertificateState::Valid && context.access.allows(Action::RevokeCertificate, namespace);
    Page::detail(CERTIFICATES, title(&certificate), &format!("In namespace {namespace}."))
        .actions(may_revoke.then(|| Link::new("Revoke", format!("{}/revoke", href(&requested_name(&context))))))
        .section(Section::new("Details", vec![facts]))
        .section(Section::new("Export", vec![Part::Command(export)]))
        .render(&context)
}

/// Asks to confirm a revocation, and executes it.
pub(crate) async fn revoke(context: Context) -> Response {
    let page = href(&requested_name(&context));
    let serial = context.param("serial");
    let mut failure = None;
    if context.is_post {
        match submit(&context).await {
            Ok(_) => return context.redirect(&page, &format!("Revoked certificate {serial}.")),
            Err(error) => failure = Some(error),
        }
    }
    let names: Vec<String> = reasons().map(reason_name).collect();
    let reason = Field::names("reason", "Reason", context.param("reason"), &names).hint("The CRL publishes it.");
    let command = format!("chancery ca certificate revoke {serial} --namespace {}", context.param("ns"));
    let form = context.change_form("Revoke certificate", &command, failure.as_ref());
    let form = form.field(reason.flag("--reason")).dangerous().cancel(&page);
    let text = "Clients that check the CRL reject the certificate once they fetch a new CRL. Other clients accept it \
                until it expires.";
    let mut parts = vec![Part::notice(Tone::Warning, "A revocation cannot be undone", text)];
    // The names only help to confirm. The form also works for a user who may revoke but not read.
    let names = fetch(&context).await.map(|certificate| certificate.names).unwrap_or_default();
    parts.push(Part::facts([("Names", Cell::tags(&names)), ("Serial number", Cell::name(serial))]));
    Page::detail(CERTIFICATES, "Revoke this certificate?", &format!("In namespace {}.", context.param("ns")))
        .change(parts, form, failure.as_ref())
        .render(&context)
}

async fn fetch(context: &Context) -> Result<Certificate, Failure> {
    context.call(GetCertificateRequest { name: requested_name(context) }).await
}

async fn submit(context: &Context) -> Result<Certificate, Failure> {
    let reason = reasons().find(|reason| reason_name(*reason) == context.param("reason"));
    let request = RevokeCertificateRequest {
        parent: parent(context.param("ns")),
        serial: context.param("serial").to_owned(),
        reason: reason.ok_or_else(|| Failure::invalid(Action::RevokeCertificate, "select a reason"))?.into(),
        request_id: context.request_id(),
        ..Default::default()
    };
    context.call(request).await
}

/// Returns the resource name of the certificate in the URL's path.
fn requested_name(context: &Context) -> String {
    format!("namespaces/{}/certificates/{}", context.param("ns"), context.param("serial"))
}

/// Returns the supported reasons. RFC 5280 §5.3.1 defines the codes up to 10.
fn reasons() -> impl Iterator<Item = RevocationReason> {
    (0..=10_i32).filter_map(|code| RevocationReason::try_from(code).ok())
}

fn reason_name(reason: RevocationReason) -> String {
    enum_name(reason.as_str_name(), "REVOCATION_REASON_")
}
