//! A namespace's certificate profiles.

use axum::response::Response;
use futures::TryFutureExt as _;
use proto::ca::v1::{ListCertificateProfilesRequest, PkiProfile};
use types::Action;

use crate::pages::context::Context;
use crate::pages::layout::Page;
use crate::pages::navigation::{CERTIFICATES, PROFILES, parent};
use crate::pages::paging::{Listing, PAGE_SIZE};
use crate::pages::resources;
use crate::pages::view::{Cell, Form, Part, Section, duration, enum_name, short_name};

pub(crate) async fn list(context: Context) -> Response {
    let context = &context;
    let namespace = CERTIFICATES.namespace(context);
    let fetch = Listing::fetch(context, |page_token| {
        let parent = parent(&namespace);
        let filter = String::new();
        let request = ListCertificateProfilesRequest { parent, page_size: PAGE_SIZE, page_token, filter };
        context.call(request).map_ok(|list| Listing { items: list.profiles, next: list.next_page_token })
    });
    let (switcher, listing) = futures::join!(CERTIFICATES.switcher(context, ""), fetch);
    let command = format!("chancery ca profile create web --issuer ISSUER --dns-suffix SUFFIX --namespace {namespace}");
    let empty = Part::empty("No profiles yet", "Only a cluster admin can create a profile.", &command);
    let parts = listing.map_or_else(|failure| failure.parts(), |listing| listing.parts(context, profile_table, empty));
    Page::detail(CERTIFICATES, "Certificate profiles", "The names, keys and lifetimes that certificates may have.")
        .filters(Form::filters(PROFILES.path, "Apply").field(switcher))
        .section(Section::new(&format!("In namespace {namespace}"), parts))
        .render(context)
}

/// Returns the suffixes, ranges and patterns by which a profile allows names.
pub(super) fn allowed_names(profile: &PkiProfile) -> Vec<String> {
    let lists =
        [&profile.dns_suffixes, &profile.short_names, &profile.ip_ranges, &profile.uris, &profile.email_addresses];
    profile.common_names.iter().map(|name| format!("CN={name}")).chain(lists.into_iter().flatten().cloned()).collect()
}

fn profile_table(profiles: &[PkiProfile]) -> Part {
    let rows = profiles.iter().map(|profile| {
        let patterns = (!profile.dns_patterns.is_empty()).then(|| format!("only {}", profile.dns_patterns.join(", ")));
        let caller = (!profile.caller.is_empty()).then(|| format!("for {}", profile.caller));
        let limits: Vec<_> = patterns
            .into_iter()
            .chain(profile.allow_wildcards.then(|| "with wildcards".to_owned()))
            .chain(caller)
            .collect();
        let outside = if profile.allow_any_common_name { "CAs for any common name" } else { "CAs" };
        let holder = if profile.for_issuer.is_empty() { outside } else { short_name(&profile.for_issuer) };
        let ca = profile.subordinate_ca.then(|| format!("Signs {holder}, with path length {}", profile.path_length));
        let role = Some(&profile.vault_name).filter(|role| !role.is_empty()).map(|role| format!("Vault role {role}"));
        let bits = (profile.min_key_bits > 0).then(|| format!("at least {} bits", profile.min_key_bits));
        let storage = if profile.skip_inventory { "; not stored if short-lived" } else { "" };
        let usages = profile.usages().map(|usage| enum_name(usage.as_str_name(), "CERTIFICATE_USAGE_"));
        let keys = profile.key_types().map(|key| enum_name(key.as_str_name(), "CERTIFICATE_KEY_TYPE_"));
        let href = resources::href(Action::ListCertificateProfiles, "view", &[&profile.name]);
        [
            Cell::text(short_name(&profile.name)).link(href).note(ca.or(role).unwrap_or_default()),
            Cell::text(short_name(&profile.issuer)).note(profile.subject.clone()),
            Cell::tags(&allowed_names(profile)).note(limits.join("; ")),
            Cell::tags(&usages.chain(profile.usage_oids.clone()).collect::<Vec<_>>())
                .note(profile.key_usages.join(", ")),
            Cell::tags(&keys.collect::<Vec<_>>()).note(bits.unwrap_or_default()),
            Cell::text(duration(profile.default_ttl)).note(format!("at most {}{storage}", duration(profile.max_ttl))),
            Cell::text(if profile.acme { "On" } else { "Off" }),
        ]
    });
    Part::table("Profiles", ["Profile", "Issuer", "Names", "Usages", "Keys", "Lifetime", "ACME"], rows)
}
