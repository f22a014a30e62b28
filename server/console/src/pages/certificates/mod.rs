//! A namespace's certificate inventory, and what the pages about certificates share.

pub(crate) mod detail;
pub(crate) mod issue;
pub(crate) mod issuers;
pub(crate) mod profiles;

use axum::response::Response;
use futures::TryFutureExt as _;
use proto::ca::v1::{Certificate, CertificateState, ListCertificatesRequest};
use types::limits::CERTIFICATE_EXPIRY_WARNING;
use types::{Action, Time};

use super::context::{Context, url};
use super::layout::Page;
use super::navigation::{CERTIFICATES, PROFILES, parent};
use super::paging::{Listing, PAGE_SIZE, no_matches, quote};
use super::view::{Cell, Field, Form, Link, Part, Section, Tone, short_name, time};

/// The values of the `show` parameter, with their labels.
const SELECTIONS: [(&str, &str); 4] =
    [("", "Not expired"), ("expiring", "Expiring, not renewed"), ("revoked", "Revoked"), ("all", "All")];

pub(crate) async fn list(context: Context) -> Response {
    let context = &context;
    let namespace = CERTIFICATES.namespace(context);
    let search = context.param("q");
    let show = context.param("show");
    let now = context.session.now;
    let fetch = Listing::fetch(context, |page_token| {
        let request = ListCertificatesRequest {
            parent: parent(&namespace),
            page_size: PAGE_SIZE,
            page_token,
            filter: filter(search, show, now),
            expires_within: CERTIFICATE_EXPIRY_WARNING.to_std().try_into().ok().filter(|_| show == "expiring"),
        };
        context.call(request).map_ok(|list| Listing { items: list.certificates, next: list.next_page_token })
    });
    let (switcher, listing) = futures::join!(CERTIFICATES.switcher(context, ""), fetch);
    let is_unfiltered = search.is_empty() && show.is_empty();
    let empty = if is_unfiltered {
        let command = format!("chancery ca issue --profile PROFILE --dns NAME --out tls --namespace {namespace}");
        Part::empty(
            "No current certificates",
            "Certificates are issued under a profile. SVIDs are not listed.",
            &command,
        )
    } else {
        no_matches()
    };
    let table = |certificates: &[Certificate]| table(certificates, now);
    let parts = listing.map_or_else(|failure| failure.parts(), |listing| listing.parts(context, table, empty));
    let link = |label: &'static str, path: &str, action: Action| {
        context.access.allows(action, &namespace).then(|| Link::new(label, url(path, &[("ns", namespace.as_str())])))
    };
    let search_field = Field::search("q", "Search", search).placeholder("Name or serial number, or a filter");
    let form = Form::filters(CERTIFICATES.path, "Apply").field(switcher).field(search_field);
    Page::main(CERTIFICATES, "Certificates from the certificate issuers. Those that expire first are at the top.")
        .actions(link("Profiles", PROFILES.path, Action::ListCertificateProfiles))
        .actions(link("ACME accounts", "/console/resources/acme-accounts", Action::ListAcmeAccounts))
        .actions(link("Issue certificate", issue::PATH, Action::CreateCertificate).map(Link::primary))
        .filters(form.field(Field::select("show", "Show", show, &SELECTIONS)))
        .section(Section::new(&format!("In namespace {namespace}"), parts).live_if(is_unfiltered))
        .render(context)
}

/// Returns the list filter for a search and a selection. A search with an operator is already a filter.
fn filter(search: &str, show: &str, now: Time) -> String {
    let search = if search.is_empty() {
        None
    } else if search.contains(['=', '<', '>']) {
        Some(format!("({search})"))
    } else {
        // OpenSSL prints serial numbers in capitals, and sometimes with colons.
        let text = search.to_lowercase();
        Some(format!("(names:{} OR serial:{})", quote(&text), quote(&text.replace(':', ""))))
    };
    let selection = match show {
        "all" => None,
        "expiring" => Some("renewed = false".to_owned()),
        "revoked" => Some("state = revoked".to_owned()),
        _ => Some(format!("expire_time > {now}")),
    };
    search.into_iter().chain(selection).collect::<Vec<_>>().join(" AND ")
}

fn table(certificates: &[Certificate], now: Time) -> Part {
    let rows = certificates.iter().map(|certificate| {
        let others = certificate.names.len().saturating_sub(1);
        let note = if others == 0 { String::new() } else { format!("and {others} more") };
        [
            Cell::text(title(certificate)).link(href(&certificate.name)).note(note),
            state(certificate, now),
            Cell::time(certificate.expire_time),
            Cell::text(short_name(&certificate.profile)),
            Cell::name(&certificate.serial),
        ]
    });
    Part::table("Certificates", ["Name", "State", "Expiry", "Profile", "Serial number"], rows)
}

/// Returns the first name, or the serial number of a certificate that is known only from its revocation.
fn title(certificate: &Certificate) -> &str {
    certificate.names.first().unwrap_or(&certificate.serial)
}

fn state(certificate: &Certificate, now: Time) -> Cell {
    let is_expiring = certificate.expire_time.is_some_and(|at| time(at) <= now.after(CERTIFICATE_EXPIRY_WARNING));
    match certificate.state() {
        CertificateState::Revoked => Cell::badge(Tone::Bad, "revoked"),
        CertificateState::Expired if certificate.renewed => Cell::badge(Tone::Neutral, "expired, renewed"),
        CertificateState::Expired => Cell::badge(Tone::Neutral, "expired"),
        _ if certificate.renewed => Cell::badge(Tone::Info, "renewed"),
        _ if is_expiring => Cell::badge(Tone::Warning, "expiring"),
        _ => Cell::badge(Tone::Good, "valid"),
    }
}

/// Returns the page of the certificate with this resource name, or an empty string if it does not name one.
fn href(name: &str) -> String {
    match name.split('/').collect::<Vec<_>>().as_slice() {
        ["namespaces", namespace, "certificates", serial] => format!("{}/{namespace}/{serial}", CERTIFICATES.path),
        _ => String::new(),
    }
}
