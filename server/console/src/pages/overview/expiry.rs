//! The overview's list of what expires or is due next.
//!
//! It makes one filtered call for each list, and says so if that did not cover everything. Live updates skip it.

use futures::future::join_all;
use prost_types::Timestamp;
use proto::ca::v1::ListAgentsRequest;
use proto::cluster::v1::{ClusterStatus, ListNamespacesRequest, ListOperatorsRequest};
use proto::kms::v1::ListKeysRequest;
use types::{Action, Millis, Time};

use super::NAMESPACES_MAX;
use crate::pages::certificates::issuers;
use crate::pages::context::Context;
use crate::pages::failure::Failure;
use crate::pages::keys;
use crate::pages::navigation::{AGENTS, CERTIFICATE_ISSUERS, KEYS, parent};
use crate::pages::view::{Cell, Part, Section, Tone, short_name, time};

/// How far ahead keys, operators and agents are listed.
const HORIZON: Millis = Millis::from_days(90);
const ROWS_SHOWN: usize = 8;

/// Deadlines from one or more lists.
#[derive(Default)]
pub(super) struct Deadlines {
    rows: Vec<(Timestamp, &'static str, Cell)>,
    /// The lists that were not read to their end.
    partial: Vec<String>,
    failures: Vec<Failure>,
}

pub(super) async fn fetch(context: &Context) -> Option<Deadlines> {
    if context.is_refresh || !(KEYS.is_offered(context) || AGENTS.is_offered(context)) {
        return None;
    }
    let horizon = context.session.now.after(HORIZON);
    let (keys, operators, agents, issuers) = futures::join!(
        all_keys(context, horizon),
        operators(context, horizon),
        agents(context, horizon),
        certificate_issuers(context)
    );
    let mut all = Deadlines::default();
    for result in [keys, operators, agents, issuers] {
        all.merge(result);
    }
    Some(all)
}

impl Deadlines {
    /// Returns the section, with the CAs from the cluster's status if the user may read it.
    pub(super) fn section(mut self, cluster: Option<&ClusterStatus>) -> Section {
        for node in cluster.iter().flat_map(|cluster| &cluster.nodes) {
            let event = if node.authority_state == "active" { "CA stops signing" } else { "CA expires" };
            self.add(node.authority_expire_time, event, Cell::name(format!("node-{}", node.node)));
        }
        self.rows.sort_by_key(|(at, _, _)| time(*at));
        let mut parts: Vec<Part> = self.failures.iter().take(1).flat_map(Failure::parts).collect();
        if !self.rows.is_empty() {
            let rows = self.rows.into_iter().take(ROWS_SHOWN);
            let rows = rows.map(|(at, event, subject)| [Cell::time(Some(at)), Cell::text(event), subject]);
            parts.push(Part::table("Expiring next", ["When", "Event", "Resource"], rows));
        } else if parts.is_empty() {
            parts.push(Part::empty("Nothing is due", "No rotation or expiry was found in the next 90 days.", ""));
        }
        if !self.partial.is_empty() {
            let text = format!("Earlier deadlines may exist among {}.", self.partial.join(", "));
            parts.push(Part::notice(Tone::Info, "Large lists were checked only in part", text));
        }
        Section::new("Expiring next", parts).description("Rotations, destructions, certificates and credentials.")
    }

    fn add(&mut self, at: Option<Timestamp>, event: &'static str, subject: Cell) {
        self.rows.extend(at.map(|at| (at, event, subject)));
    }

    fn merge(&mut self, other: Result<Self, Failure>) {
        match other {
            Ok(other) => {
                self.rows.extend(other.rows);
                self.partial.extend(other.partial);
                self.failures.extend(other.failures);
            }
            Err(failure) => self.failures.push(failure),
        }
    }

    /// Starts the deadlines of one page of the list that `label` describes.
    fn of_page(label: &str, next_page_token: &str) -> Self {
        let partial = if next_page_token.is_empty() { Vec::new() } else { vec![label.to_owned()] };
        Self { partial, ..Self::default() }
    }
}

async fn all_keys(context: &Context, horizon: Time) -> Result<Deadlines, Failure> {
    let mut namespaces = context.access.namespaces(Action::ListKeys);
    // A cluster-wide role can allow listing keys without allowing to list the namespaces.
    let mut has_more = context.access.allows(Action::ListKeys, "");
    if has_more && context.access.allows(Action::ListNamespaces, "") {
        let request = ListNamespacesRequest { filter: "key_count > 0".to_owned(), ..Default::default() };
        let list = context.call(request).await?;
        namespaces = list.namespaces.iter().map(|namespace| short_name(&namespace.name).to_owned()).collect();
        has_more = !list.next_page_token.is_empty();
    } else if has_more && namespaces.is_empty() {
        namespaces.push("default".to_owned());
    }
    let mut all = Deadlines::default();
    if has_more || namespaces.len() > NAMESPACES_MAX {
        all.partial.push("the keys of other namespaces".to_owned());
    }
    let mut calls = Vec::new();
    for namespace in namespaces.iter().take(NAMESPACES_MAX) {
        calls.push(namespace_keys(context, namespace, horizon));
    }
    for result in join_all(calls).await {
        all.merge(result);
    }
    Ok(all)
}

async fn namespace_keys(context: &Context, namespace: &str, horizon: Time) -> Result<Deadlines, Failure> {
    let filter = format!("next_rotation_time < {horizon} OR scheduled_destroy_time < {horizon}");
    let request = ListKeysRequest { parent: parent(namespace), filter, ..Default::default() };
    let list = context.call(request).await?;
    let mut deadlines = Deadlines::of_page(&format!("the keys of {namespace}"), &list.next_page_token);
    for key in list.keys {
        let subject = || Cell::name(&key.name).link(keys::href(&key.name));
        deadlines.add(key.next_rotation_time, "Key rotates", subject());
        deadlines.add(key.scheduled_destroy_time, "Key is destroyed", subject());
    }
    Ok(deadlines)
}

async fn operators(context: &Context, horizon: Time) -> Result<Deadlines, Failure> {
    if !context.access.allows(Action::ListOperators, "") {
        return Ok(Deadlines::default());
    }
    let request = ListOperatorsRequest { filter: credential_filter(context, horizon), ..Default::default() };
    let list = context.call(request).await?;
    let mut deadlines = Deadlines::of_page("the operators", &list.next_page_token);
    for operator in list.operators {
        deadlines.add(operator.expire_time, "Operator's credential expires", Cell::name(operator.name));
    }
    Ok(deadlines)
}

async fn agents(context: &Context, horizon: Time) -> Result<Deadlines, Failure> {
    if !context.access.allows(Action::ListAgents, "") {
        return Ok(Deadlines::default());
    }
    let request = ListAgentsRequest { filter: credential_filter(context, horizon), ..Default::default() };
    let list = context.call(request).await?;
    let mut deadlines = Deadlines::of_page("the agents", &list.next_page_token);
    for agent in list.agents {
        deadlines.add(agent.expire_time, "Agent's enrollment expires", Cell::name(agent.name));
    }
    Ok(deadlines)
}

async fn certificate_issuers(context: &Context) -> Result<Deadlines, Failure> {
    let mut deadlines = Deadlines::default();
    if CERTIFICATE_ISSUERS.is_offered(context) {
        for issuer in issuers::fetch(context).await? {
            let subject = Cell::name(&issuer.name).link(CERTIFICATE_ISSUERS.path.to_owned());
            deadlines.add(issuer.expire_time, "Certificate issuer expires", subject);
        }
    }
    Ok(deadlines)
}

/// Returns the filter for credentials that are valid now and expire before `horizon`.
fn credential_filter(context: &Context, horizon: Time) -> String {
    format!("revoked = false AND expire_time > {} AND expire_time < {horizon}", context.session.now)
}
