//! The overview's section about the external authorities. Live updates skip it.

use proto::ca::v1::{ExternalAuthorities, GetExternalAuthoritiesRequest};
use types::Action;

use crate::pages::context::Context;
use crate::pages::view::{Cell, Part, Section, Tone, time};

/// Returns the section if the bundle has external authorities, or a sync that will add them.
pub(super) async fn section(context: &Context) -> Option<Section> {
    let action = Action::GetExternalAuthorities;
    if context.is_refresh || !context.access.allows(action, "") {
        return None;
    }
    let parts = match context.call(GetExternalAuthoritiesRequest {}).await {
        Err(failure) => failure.parts(),
        Ok(external) if external.etag.is_empty() => return None,
        Ok(external) => parts(&external),
    };
    let description = "Another issuer in this trust domain, such as SPIRE, whose SVIDs workloads accept.";
    Some(Section::new("External authorities", parts).description(description))
}

fn parts(external: &ExternalAuthorities) -> Vec<Part> {
    let roots = external.authorities.iter().filter(|name| name.starts_with("x509:")).count();
    let reported = external.sync_time.map(|at| time(at).to_rfc3339()).unwrap_or_default();
    let facts = Part::facts([
        ("X.509 roots", Cell::text(roots.to_string())),
        ("JWT keys", Cell::text((external.authorities.len() - roots).to_string())),
        ("Last root expires", Cell::time(external.expire_time)),
        ("API access", Cell::text(if external.api_access { "Allowed" } else { "Not allowed" })),
        ("Synchronized by", Cell::name(&external.synchronized_by)),
        // Not a relative time, which would keep growing while the page is open.
        ("Last report", Cell::text(reported)),
    ]);
    if !external.sync_stopped {
        return vec![facts];
    }
    let text = "No new CA of this cluster can sign, and the other issuer's next CA is not trusted. Restart \
                `chancery migrate spire apply --watch`.";
    vec![Part::notice(Tone::Bad, "The sync has stopped", text), facts]
}
