//! The console's pages. A handler calls the API as the user and arranges the results as [`view`] values, which the
//! templates escape and render.

mod access;
mod approvals;
mod audit;
mod certificates;
mod compliance;
mod context;
mod failure;
mod findings;
mod graph;
mod identities;
mod keys;
mod kinds;
mod layout;
mod metrics;
mod navigation;
mod overview;
mod paging;
mod policies;
mod resources;
mod responses;
mod review;
mod roles;
mod rules;
mod sidebar;
mod subjects;
mod view;

use axum::Router;
use axum::routing::get;

use self::certificates::{detail, issue, issuers, profiles};
use self::compliance::exceptions;
use self::identities::{register, workload};
use crate::Console;
use crate::public::{assets, not_found};

/// Returns the routes of all pages and assets. A page with a form also handles its submission.
pub(crate) fn routes() -> Router<Console> {
    Router::new()
        .route("/console", get(overview::show))
        .route("/console/", get(overview::show))
        .route("/console/keys", get(keys::list))
        .route("/console/keys/new", get(keys::change::create).post(keys::change::create))
        .route("/console/keys/{ns}/{key}", get(keys::detail::show))
        .route("/console/keys/{ns}/{key}/try", get(keys::trial::show).post(keys::trial::show))
        .route("/console/keys/{ns}/{key}/{change}", get(keys::change::confirm).post(keys::change::confirm))
        .route("/console/identities", get(identities::list_entries))
        .route(register::PATH, get(register::show).post(register::show))
        .route(navigation::WORKLOAD_PATH, get(workload::show))
        .route("/console/agents", get(identities::list_agents))
        .route("/console/certificates", get(certificates::list))
        .route(issue::PATH, get(issue::show).post(issue::show))
        .route("/console/certificates/profiles", get(profiles::list))
        .route("/console/certificates/{ns}/{serial}", get(detail::show))
        .route("/console/certificates/{ns}/{serial}/revoke", get(detail::revoke).post(detail::revoke))
        .route("/console/certificate-issuers", get(issuers::list))
        .route("/console/graph", get(graph::show))
        .route("/console/roles", get(roles::list))
        .route(roles::GRANT_PATH, get(roles::grant).post(roles::grant))
        .route("/console/policies", get(policies::list))
        .route("/console/policies/explain", get(policies::explain))
        .route(review::PATH, get(review::show))
        .route("/console/approvals", get(approvals::list))
        .route("/console/approvals/{id}", get(approvals::show))
        .route("/console/approvals/{id}/delete", get(approvals::delete).post(approvals::delete))
        .route("/console/audit", get(audit::search))
        .route("/console/audit/{log}/{id}", get(audit::record::show))
        .route("/console/findings", get(findings::list))
        .route("/console/findings/{id}", get(findings::show).post(findings::show))
        .route("/console/responses", get(responses::list))
        .route("/console/responses/{id}/undo", get(responses::undo).post(responses::undo))
        .route("/console/metrics", get(metrics::show))
        .route("/console/rules", get(rules::list))
        .route("/console/subjects", get(subjects::list))
        .route("/console/compliance", get(compliance::list))
        .route("/console/compliance/checks/{check}", get(compliance::show))
        .route("/console/compliance/exceptions/new", get(exceptions::create).post(exceptions::create))
        .route("/console/compliance/exceptions/{exception}/delete", get(exceptions::delete).post(exceptions::delete))
        .route("/console/resources", get(resources::index))
        .route("/console/resources/{kind}", get(resources::list))
        .route("/console/resources/{kind}/view", get(resources::show))
        .route("/console/resources/{kind}/edit", get(resources::change::edit).post(resources::change::edit))
        .route("/console/resources/{kind}/{verb}", get(resources::change::confirm).post(resources::change::confirm))
        .route("/console/assets/{name}", get(assets::serve))
        .route("/console/{*rest}", get(|| async { not_found() }))
}

#[cfg(test)]
mod tests;
