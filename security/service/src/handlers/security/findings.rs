//! The `FindingService` methods. The readers of a namespace see the findings about its workloads.

use std::collections::BTreeMap;

use audit::Detail;
use kernel::common::clock;
use kernel::common::resource_name;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::page;
use kernel::wire::time::{duration, timestamp};
use proto::security::v1 as wire;
use state::rows::Finding;
use state::{Command, FindingCommand, FindingId, Reply, State};
use types::detection::{Evidence, EvidenceSource, Verdict};
use types::{NamespaceName, Refusal, ResourceKind, Scope};

use super::{incidents, responses};
use crate::SecurityFeature;

/// Maximum number of findings that an incident lists.
const INCIDENT_FINDINGS_MAX: usize = 100;

impl Query<SecurityFeature> for wire::ListFindingsRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        list_target(&self.parent)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let reader = context.target.containing_namespace();
        let firsts = incidents::first_findings(&context.state, reader);
        let convert = |id, row: &Finding| Some(to_wire(&context.state, id, row, &firsts, reader));
        let (findings, next_page_token, detail) =
            list(context, &self.filter, "chancery.security.v1.Finding", self.page_size, &self.page_token, convert)?;
        Ok((wire::ListFindingsResponse { findings, next_page_token }, detail))
    }
}

impl Query<SecurityFeature> for wire::GetFindingRequest {
    /// A caller with a cluster-wide role is authorized for the cluster, so that a namespace's policies cannot hide its
    /// findings from an admin. `denial` gives the same error for both targets.
    fn target(&self, state: &StateView, caller: &Caller) -> Result<Target, Refusal> {
        let id = parse_id(&self.name, "findings")?;
        let groups = state.groups_of(&caller.principal, &caller.authentication.external_groups);
        let has_cluster_role =
            state.active_bindings(&caller.principal, &groups, clock::now(state)).iter().any(|binding| {
                binding.scope == Scope::Cluster && policy::roles::actions(binding.role).contains(&Self::ACTION)
            });
        Ok(match state.finding(id).and_then(|row| row.namespace.clone()) {
            Some(namespace) if !has_cluster_role => Target::Namespace(namespace),
            _ => Target::Named(format!("findings/{id}")),
        })
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let finding =
            describe(&context.state, parse_id(&self.name, "findings")?, context.target.containing_namespace())?;
        let detail = Detail::new().text("finding", &finding.name);
        Ok((finding, detail))
    }
}

impl Mutation<SecurityFeature> for wire::ResolveFindingRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        parse_id(&self.name, "findings").map(|id| Target::Named(format!("findings/{id}")))
    }

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let verdict = Verdict::parse(&self.verdict)
            .ok_or_else(|| Refusal::invalid("`verdict` must be `malicious`, `benign` or `drill`"))?;
        Ok(FindingCommand::Resolve { id: parse_id(&self.name, "findings")?, verdict, comment: self.comment.clone() }
            .into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        describe(context.state, parse_id(&self.name, "findings")?, None)
    }
}

/// Returns the target of a call that lists the findings or responses in `parent`, which is empty for the cluster.
pub(super) fn list_target(parent: &str) -> Result<Target, Refusal> {
    if parent.is_empty() { Ok(Target::Cluster) } else { resource_name::namespace(parent).map(Target::Namespace) }
}

/// Like [`page_by_name`](super::detection::page_by_name), for what `convert` returns for the findings that the call may
/// see, newest first.
pub(super) fn list<M: prost::Message + Clone>(
    context: &QueryContext<'_>,
    filter: &str,
    message: &'static str,
    page_size: i32,
    page_token: &str,
    convert: impl Fn(FindingId, &Finding) -> Option<M>,
) -> Result<(Vec<M>, String, Detail), Refusal> {
    let namespace = context.target.containing_namespace();
    if let Some(name) = namespace {
        context.state.namespace(name).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, name))?;
    }
    let after = page::parse_token(page_token, |text| text.parse::<FindingId>().ok())?;
    let result = list_page(filter, message, page::size(page_size)?, after, |after, size| {
        let older = context.state.findings().rev().skip_while(|(id, _)| after.is_some_and(|after| *id >= after));
        let visible = older.filter(|(_, row)| namespace.is_none() || row.namespace.as_ref() == namespace);
        let items = visible.filter_map(|(id, row)| Some((*id, convert(*id, row)?)));
        state::page(items, size, |(id, _)| *id).map(|(_, item)| item)
    })?;
    let detail = Detail::new().count("items", result.items.len() as u64);
    Ok((result.items, page::token(result.next), detail))
}

/// Parses `findings/{id}` or `responses/{id}`.
pub(super) fn parse_id(name: &str, collection: &str) -> Result<FindingId, Refusal> {
    let id = name.strip_prefix(collection).and_then(|rest| rest.strip_prefix('/')?.parse().ok());
    id.ok_or_else(|| Refusal::invalid(format!("`name` must be `{collection}/ID`, such as `{collection}/42`")))
}

/// Returns a finding with its evidence, chart and incident. `reader` is the namespace that the call is limited to.
fn describe(state: &State, id: FindingId, reader: Option<&NamespaceName>) -> Result<wire::Finding, Refusal> {
    let row = state.finding(id).ok_or_else(|| Refusal::not_found(ResourceKind::Finding, &id))?;
    let item = |item: &Evidence| wire::Evidence {
        record: item.record.clone(),
        event_time: timestamp(item.at),
        description: redact(&item.description, reader),
    };
    let chart = row.chart.as_ref().map(|chart| wire::Chart {
        unit: redact(&chart.unit, reader),
        interval: Some(duration(chart.interval)),
        end_time: timestamp(chart.end),
        values: chart.values.clone(),
        usual: chart.usual,
    });
    let firsts = incidents::first_findings(state, reader);
    let members: Vec<_> = state
        .findings()
        .filter(|(other, _)| firsts.get(other).is_some_and(|first| firsts.get(&id) == Some(first)))
        .collect();
    let newest = members.iter().skip(members.len().saturating_sub(INCIDENT_FINDINGS_MAX));
    let mut incident = wire::Incident {
        findings: newest.map(|(id, row)| to_wire(state, **id, row, &firsts, reader)).collect(),
        revoke_command: incidents::revoke_command(state, row).unwrap_or_default(),
        ..Default::default()
    };
    if let Some(taken) = incidents::total(members.iter().filter_map(|(_, row)| row.taken.as_ref())) {
        incident.start_time = timestamp(taken.since);
        incident.end_time = timestamp(taken.until);
        incident.taken_count = taken.items;
        for (key, items) in taken.keys {
            *incident.keys.entry(redact(&key, reader)).or_default() += items;
        }
    }
    let evidence = row.evidence.iter().map(item).collect();
    Ok(wire::Finding { evidence, chart, incident: Some(incident), ..to_wire(state, id, row, &firsts, reader) })
}

/// Converts a finding without its evidence, chart and incident. `firsts` has the first finding of each one's incident.
fn to_wire(
    state: &State,
    id: FindingId,
    row: &Finding,
    firsts: &BTreeMap<FindingId, FindingId>,
    reader: Option<&NamespaceName>,
) -> wire::Finding {
    let resolution = row.resolution.as_ref();
    wire::Finding {
        name: format!("findings/{id}"),
        rule: format!("rules/{}", row.rule),
        title: row.title.clone(),
        summary: redact(&row.summary, reader),
        severity: row.severity.to_string(),
        technique: row.technique.clone(),
        subject: row.subject.clone(),
        namespace: row.namespace.as_ref().map(|name| format!("namespaces/{name}")).unwrap_or_default(),
        state: if resolution.is_some() { "resolved" } else { "open" }.to_owned(),
        sources: row.sources.keys().map(|source| source_name(source, reader)).collect(),
        evidence: Vec::new(),
        chart: None,
        incident: None,
        credential: row.credential.clone(),
        first_finding: format!("findings/{}", firsts.get(&id).unwrap_or(&id)),
        alert_count: row.alert_count,
        first_event_time: timestamp(row.first_event),
        last_event_time: timestamp(row.last_event),
        create_time: timestamp(row.created.wall),
        drill: row.is_drill(),
        verdict: resolution.map(|resolution| resolution.verdict.to_string()).unwrap_or_default(),
        comment: resolution.map(|resolution| resolution.comment.clone()).unwrap_or_default(),
        resolved_by: resolution.map(|resolution| resolution.actor.to_string()).unwrap_or_default(),
        resolve_time: resolution.and_then(|resolution| timestamp(resolution.at.wall)),
        response: state.response(id).map(|response| responses::to_wire(state, id, response, row, reader)),
    }
}

/// Names a source of evidence, without showing a namespace's reader which other namespaces exist.
pub(super) fn source_name(source: &EvidenceSource, reader: Option<&NamespaceName>) -> String {
    match source {
        EvidenceSource::Proxy(agent, namespace) if reader.is_some_and(|own| own != namespace) => {
            format!("agents/{agent}/namespaces/-")
        }
        _ => source.to_string(),
    }
}

/// Hides the resources of other namespaces from a namespace's reader. A denied call's record names the key behind an
/// alias or a ciphertext, which the caller may not learn (invariant 10).
fn redact(text: &str, reader: Option<&NamespaceName>) -> String {
    let Some(own) = reader else { return text.to_owned() };
    let is_foreign = |word: &str| {
        let resource = word.split_once("namespaces/").and_then(|(_, rest)| rest.split_once('/'));
        resource.is_some_and(|(namespace, _)| namespace != own.as_str())
    };
    let words = text.split(' ').map(|word| if is_foreign(word) { "(another namespace)" } else { word });
    words.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenant_does_not_see_resources_of_other_namespaces() {
        let text = "Decrypt `namespaces/payroll/keys/b` and namespaces/pay/keys/a: denied";
        let pay = NamespaceName::parse("pay").unwrap();
        assert_eq!(redact(text, Some(&pay)), "Decrypt (another namespace) and namespaces/pay/keys/a: denied");
        assert_eq!(redact(text, None), text);
    }
}
