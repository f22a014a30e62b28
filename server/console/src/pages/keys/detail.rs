//! The page of one key: its settings, usage and versions, who used it, and who can.

use axum::response::Response;
use proto::kms::v1::{
    Derivation, GetKeyRequest, Key, KeyVersion, ListKeyVersionsRequest, MaskingTemplate, VersionState,
};
use proto::security::v1::GetBudgetUsageRequest;
use types::Action;

use super::{algorithm_name, requested_name, state, trial};
use crate::pages::context::{Context, url};
use crate::pages::graph;
use crate::pages::layout::Page;
use crate::pages::navigation::{AUDIT, KEYS, key_href};
use crate::pages::paging::{Listing, PAGE_SIZE};
use crate::pages::resources;
use crate::pages::review;
use crate::pages::view::{Cell, Chart, Link, Part, Section, Tone, budget, capitalize, duration, enum_name, grouped};

/// The number of versions in the usage chart.
const CHART_VERSIONS: usize = 6;

pub(crate) async fn show(context: Context) -> Response {
    let namespace = context.param("ns");
    let title = context.param("key");
    let name = requested_name(&context);
    let key = match context.call(GetKeyRequest { name: name.clone() }).await {
        Ok(key) => key,
        Err(failure) => return Page::failed(KEYS, title, &failure).render(&context),
    };
    let allows = |action: Action| context.access.allows_on_key(action, namespace, &key);
    let change = |action: Action, label: &'static str, path: &str| {
        (key.destroy_time.is_none() && allows(action)).then(|| Link::new(label, format!("{}/{path}", key_href(&name))))
    };
    let is_scheduled = key.scheduled_destroy_time.is_some();
    let form = |action: Action, label: &'static str| {
        let href = resources::href(Action::ListKeys, &label.to_lowercase(), &[&name]);
        let applies = key.destroy_time.is_none() && is_scheduled == (action == Action::RestoreKey);
        (applies && allows(action)).then(|| Link::new(label, href))
    };
    let audit = Link::new("View audit records", url(AUDIT.path, &[("ns", namespace), ("resource", name.as_str())]));
    let may_try = key.enabled && trial::actions(&key).is_some_and(|actions| actions.into_iter().any(allows));
    let may_rotate = !key.rotation_paused && key.kmip.is_none() && !is_scheduled;
    let page = Page::detail(KEYS, title, &name)
        .actions(may_try.then(|| Link::new("Try it", format!("{}/try", key_href(&name)))))
        .actions(context.access.allows(Action::SearchRecords, namespace).then_some(audit))
        .actions(form(Action::UpdateKey, "Edit").filter(|_| key.kmip.is_none()))
        .actions(form(Action::DestroyKey, "Destroy").filter(|_| !key.enabled))
        .actions(form(Action::RestoreKey, "Restore"))
        .actions(change(Action::DisableKey, "Disable", "disable").filter(|_| key.enabled))
        .actions(change(Action::EnableKey, "Enable", "enable").filter(|_| !key.enabled && !is_scheduled))
        .actions(change(Action::RotateKey, "Rotate", "rotate").filter(|_| may_rotate).map(Link::primary))
        .section(Section { class: "card grid", ..Section::new("Details", details(&key)) }.live());
    let (access, callers, budgets) = futures::join!(
        review::section(&context, namespace, &name, ""),
        graph::key_callers(&context, namespace, &name),
        budgets(&context, name.clone())
    );
    let (usage, versions) = if allows(Action::ListKeyVersions) {
        usage_and_versions(&context, &key).await
    } else {
        let text = "Usage and versions need the permission ListKeyVersions, which your roles do not include.";
        (vec![Part::notice(Tone::Neutral, "Not available", text)], None)
    };
    page.sections(callers)
        .sections(access)
        .sections(budgets.map(|parts| Section::new("Budgets in use", parts).live()))
        .section(Section::new("Usage", usage).description("Operations by version, on all nodes.").live())
        .sections(versions.map(|parts| Section::new("Versions", parts).live()))
        .render(&context)
}

fn details(key: &Key) -> Vec<Part> {
    let forecast = key.rotation_forecast.clone().unwrap_or_default();
    let period = duration(key.rotation_period);
    let limit = key.usage_limit.as_ref().map(|limit| limit.uses).filter(|uses| *uses > 0);
    let reserved = grouped(key.usage.as_ref().map_or(0, |usage| usage.uses));
    let limit = limit.map(|limit| format!("{reserved} of {} operations reserved", grouped(limit)));
    let yes_or_no = |value: bool| Cell::text(if value { "Yes" } else { "No" });
    let masking = key.masking.clone().unwrap_or_default();
    let template = match masking.template() {
        MaskingTemplate::Unspecified => String::new(),
        template => enum_name(template.as_str_name(), "MASKING_TEMPLATE_"),
    };
    let partial_view = match (masking.reveal_first, masking.reveal_last()) {
        (0, 0) => String::new(),
        (first, last) => format!("First {first} and last {last} characters"),
    };
    let derivation = match key.derivation() {
        Derivation::Unspecified => "",
        Derivation::Derived => "A key for each context",
        Derivation::Convergent => "A key for each context, with convergent encryption",
    };
    let kmip = key.kmip.clone().unwrap_or_default();
    let length = if kmip.length_bits > 0 { format!("{} bits", kmip.length_bits) } else { String::new() };
    let mut parts = vec![Part::facts([
        ("State", state(key)),
        ("Algorithm", Cell::text(algorithm_name(key.algorithm()))),
        ("Length", Cell::text(length)),
        ("KMIP client", Cell::name(kmip.owner)),
        ("KMIP identifier", Cell::name(kmip.identifier)),
        ("KMIP names", Cell::name(kmip.names.join(", "))),
        ("KMIP state", Cell::text(capitalize(&kmip.state))),
        ("Description", Cell::text(&key.description)),
        ("Vault name", Cell::name(&key.vault_name)),
        ("Derivation", Cell::text(derivation)),
        ("Template", Cell::name(template)),
        ("Alphabet", Cell::name(masking.alphabet)),
        ("Separators", Cell::name(masking.separators)),
        ("Partial view", Cell::text(partial_view)),
        ("Primary version", Cell::number(u64::from(key.primary_version))),
        ("Minimum version", Cell::number(u64::from(key.min_version))),
        ("Rotation period", Cell::text(if period.is_empty() { "None" } else { period.as_str() })),
        ("Next rotation", Cell::time(forecast.time).note(if forecast.estimated { "Estimated from usage" } else { "" })),
        ("Usage limit", Cell::text(limit.unwrap_or_default())),
        ("Budget per caller", Cell::text(budget(key.budget))),
        ("Shared budget", Cell::text(budget(key.shared_budget))),
        ("Labels", Cell::labels(&key.labels)),
        ("Created", Cell::time(key.create_time)),
        ("Destruction", Cell::time(key.destroy_time.or(key.scheduled_destroy_time))),
        ("Deletion protection", yes_or_no(key.deletion_protection)),
        ("Exportable", if key.kmip.is_some() { Cell::text("Only through KMIP") } else { yes_or_no(key.exportable) }),
        ("Key ID", Cell::name(&key.key_id)),
        ("AWS ARN", Cell::name(&key.aws_arn)),
    ])];
    if key.rotation_paused {
        let text = "The key gets new versions only by import, so that Vault can still decrypt what it encrypts. \
                    Finishing the migration resumes rotation.";
        parts.push(Part::notice(Tone::Info, "Rotation is paused", text));
    } else if !forecast.blocked_reason.is_empty() {
        parts.push(Part::notice(Tone::Warning, "Rotation is blocked", capitalize(&forecast.blocked_reason)));
    }
    parts
}

/// Returns what is left of the budgets that cover the key, or `None` if no caller is using one.
async fn budgets(context: &Context, name: String) -> Option<Vec<Part>> {
    let counts = match context.call(GetBudgetUsageRequest { name }).await {
        Ok(usage) => Some(usage.counts).filter(|counts| !counts.is_empty())?,
        Err(failure) => return Some(failure.parts()),
    };
    let rows = counts.iter().map(|count| {
        [
            if count.caller.is_empty() { Cell::text("All callers") } else { Cell::name(&count.caller) },
            Cell::number(count.remaining_items),
            Cell::text(budget(count.budget)).note(&count.source),
            Cell::time(count.renew_time),
        ]
    });
    Some(vec![Part::table("Budgets in use", ["Caller", "Items left", "Budget", "Renews"], rows)])
}

async fn usage_and_versions(context: &Context, key: &Key) -> (Vec<Part>, Option<Vec<Part>>) {
    let parent = requested_name(context);
    let page_token = context.param("page").to_owned();
    let request = ListKeyVersionsRequest { parent, page_size: PAGE_SIZE, page_token, filter: String::new() };
    let list = match context.call(request).await {
        Ok(list) => list,
        Err(failure) => return (failure.parts(), None),
    };
    let counts = list.versions.iter().map(|version| (format!("v{}", version.version), operation_counts(version)));
    let used: Vec<_> = counts.filter(|(_, counts)| *counts != [0; 3]).take(CHART_VERSIONS).collect();
    let usage = if used.is_empty() {
        Part::empty("No usage yet", "Operations with these versions appear here after a few seconds.", "")
    } else {
        let label = "Operations of the newest used versions. The table of versions has the same numbers.";
        Part::Chart(Chart::new(label, ["Encrypted or signed", "Decrypted or verified", "Refused"], &used))
    };
    let listing = Listing { items: list.versions, next: list.next_page_token };
    let table = |versions: &[KeyVersion]| table(key, versions);
    (vec![usage], Some(listing.parts(context, table, Part::empty("No versions", "The key has no versions.", ""))))
}

fn operation_counts(version: &KeyVersion) -> [u64; 3] {
    version
        .activity
        .as_ref()
        .map_or([0; 3], |counts| [counts.protect_count, counts.process_count, counts.refused_count])
}

fn table(key: &Key, versions: &[KeyVersion]) -> Part {
    let rows = versions.iter().map(|version| {
        let state = match version.state() {
            VersionState::Enabled if key.scheduled_destroy_time.is_some() || !key.enabled => {
                state(key).note("Applies to the whole key")
            }
            VersionState::Enabled if version.version < key.min_version => {
                Cell::badge(Tone::Neutral, "below minimum").note("Cannot be used")
            }
            VersionState::Enabled if version.version == key.primary_version => state(key).note("Primary"),
            VersionState::Enabled => Cell::badge(Tone::Good, "enabled"),
            VersionState::Disabled => Cell::badge(Tone::Warning, "disabled"),
            VersionState::PreActive => Cell::badge(Tone::Info, "pre-active"),
            VersionState::DestroyScheduled => Cell::badge(Tone::Bad, "destruction scheduled"),
            VersionState::Destroyed => Cell::badge(Tone::Neutral, "destroyed"),
            VersionState::Unspecified => Cell::badge(Tone::Neutral, "unknown"),
        };
        let [protected, processed, refused] = operation_counts(version).map(Cell::number);
        let cause = Cell::text(capitalize(&enum_name(version.cause().as_str_name(), "ROTATION_CAUSE_")));
        let name = Cell::text(format!("v{}", version.version));
        let created = Cell::time(version.create_time);
        [name, state, created, cause, protected, processed, refused]
    });
    let headers = ["Version", "State", "Created", "Cause", "Encrypted or signed", "Decrypted or verified", "Refused"];
    Part::table("Versions", headers, rows)
}
