//! The certificate issuers, with their versions and expiry warnings.

use axum::response::Response;
use proto::ca::v1::{
    CertificateIssuer, CertificateIssuerStatus, CertificateIssuerVersionState, ListCertificateIssuersRequest,
};
use types::Action;

use crate::pages::context::Context;
use crate::pages::failure::Failure;
use crate::pages::layout::Page;
use crate::pages::navigation::CERTIFICATE_ISSUERS;
use crate::pages::resources;
use crate::pages::view::{Cell, Link, Part, Section, Tone, capitalize, duration, enum_name, short_name};

pub(crate) async fn list(context: Context) -> Response {
    let page =
        Page::main(CERTIFICATE_ISSUERS, "The CAs that sign ordinary certificates, usually under a company's root.");
    let page = match fetch(&context).await {
        Ok(issuers) if issuers.is_empty() => {
            let command = "chancery ca issuer create corp --subject \"CN=Example Issuing CA\" --out corp.csr";
            let text = "Create one, and have your company's CA sign its CSR.";
            page.section(Section::plain(vec![Part::empty("No certificate issuers yet", text, command)]))
        }
        Ok(issuers) => page.sections(issuers.iter().map(|issuer| section(&context, issuer))),
        Err(failure) => page.section(Section::plain(failure.parts())),
    };
    page.render(&context)
}

/// Returns all issuers. Their maximum number fits in one page of the default size.
pub(crate) async fn fetch(context: &Context) -> Result<Vec<CertificateIssuer>, Failure> {
    let request = ListCertificateIssuersRequest::default();
    Ok(context.call(request).await?.issuers)
}

fn section(context: &Context, issuer: &CertificateIssuer) -> Section {
    let name = short_name(&issuer.name);
    let (tone, status) = match issuer.status() {
        CertificateIssuerStatus::Active => (Tone::Good, "active"),
        CertificateIssuerStatus::Expiring => (Tone::Warning, "expiring"),
        CertificateIssuerStatus::Expired => (Tone::Bad, "expired"),
        CertificateIssuerStatus::Pending | CertificateIssuerStatus::Unspecified => (Tone::Info, "pending"),
    };
    let mut parts = Vec::new();
    if !issuer.warning.is_empty() {
        let title = format!("Issuer {name} needs attention");
        parts.push(Part::notice(tone, &title, format!("{}.", capitalize(&issuer.warning))));
    }
    let url =
        if issuer.url.is_empty() { Cell::text("None: certificates name no CRL") } else { Cell::name(&issuer.url) };
    parts.push(Part::facts([
        ("Status", Cell::badge(tone, status)),
        ("Expiry", Cell::time(issuer.expire_time)),
        ("URL", url),
        ("CRL lifetime", Cell::text(duration(issuer.crl_lifetime))),
    ]));
    let rows = issuer.versions.iter().rev().map(|version| {
        let (state, subject) = match version.state() {
            CertificateIssuerVersionState::Active => (Cell::badge(Tone::Good, "active"), &version.subject),
            CertificateIssuerVersionState::Retired => (Cell::badge(Tone::Neutral, "retired"), &version.subject),
            _ => (Cell::badge(Tone::Info, "pending"), &issuer.subject),
        };
        [
            Cell::number(u64::from(version.version)),
            state,
            Cell::name(enum_name(version.key_type().as_str_name(), "ISSUER_KEY_TYPE_")),
            Cell::text(&version.hsm_key),
            Cell::text(subject),
            Cell::text(&version.root_subject),
            Cell::time(version.expire_time),
        ]
    });
    let headers = ["Version", "State", "Key", "HSM key", "Subject", "Root", "Expiry"];
    parts.push(Part::table(&format!("Versions of {name}"), headers, rows));
    let edit = Link::new("Edit", resources::href(Action::ListCertificateIssuers, "edit", &[&issuer.name]));
    let may_edit = context.access.allows(Action::UpdateCertificateIssuer, "");
    Section::new(&format!("Issuer {name}"), parts).links(may_edit.then_some(edit))
}
