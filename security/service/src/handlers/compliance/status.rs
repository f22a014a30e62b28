//! `GetComplianceStatus`: runs the compliance checks on this node, and returns the selected results.

use std::time::Duration;

use audit::Detail;
use compliance::{Check, CheckResult, Framework};
use kernel::node::audit_placement;
use kernel::node::unsealed::UnsealedNode;
use kernel::pipeline::query::{Query, QueryContext, trim};
use kernel::pipeline::relay::{RelayedQuery, SLOW_RELAY_TIMEOUT};
use kernel::wire::time::timestamp;
use proto::compliance::v1 as wire;
use types::{NodeId, Refusal};

use crate::SecurityFeature;
use crate::assessment::assess;

const DISCLAIMER: &str = "These results cover only Chancery's technical controls. They are not a certification, and do \
                          not show that an organization complies with a framework.";

impl RelayedQuery<SecurityFeature> for wire::GetComplianceStatusRequest {
    const HAS_SIDE_EFFECTS: bool = false;
    const TIMEOUT: Duration = SLOW_RELAY_TIMEOUT;

    fn candidate_nodes(&self, unsealed: &UnsealedNode) -> Vec<NodeId> {
        audit_placement::relays_for_all(unsealed)
    }
}

impl Query<SecurityFeature> for wire::GetComplianceStatusRequest {
    fn trim(&mut self) {
        trim(&mut self.checks, Check::all().count());
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let framework = selected_framework(&self)?;
        let assessment = assess(context.node, context.unsealed).await?;
        let is_selected = |id: &str| {
            framework.is_none_or(|framework| framework.covers(id))
                && (self.checks.is_empty() || self.checks.iter().any(|check| check == id))
        };
        let results: Vec<_> = assessment.results.iter().filter(|result| is_selected(result.check.id)).collect();
        let failures = results.iter().filter(|result| result.is_unexcepted_failure()).count();
        let detail = Detail::new().count("checks", results.len() as u64).count("failures", failures as u64);
        let cited = framework.map_or(Framework::all(), std::slice::from_ref);
        let summary = |known: &Framework| wire::Framework { id: known.id.clone(), title: known.title.clone() };
        let status = wire::ComplianceStatus {
            assess_time: timestamp(assessment.time),
            results: results.into_iter().map(|result| to_wire(result, cited)).collect(),
            frameworks: Framework::all().iter().map(summary).collect(),
            disclaimer: DISCLAIMER.to_owned(),
        };
        Ok((status, detail))
    }
}

/// Returns the check with this ID.
pub(super) fn find_check(id: &str) -> Result<&'static Check, Refusal> {
    Check::find(id).ok_or_else(|| {
        let id: String = id.chars().take(64).collect();
        Refusal::invalid(format!("unknown check `{id}`: `chancery security compliance check` lists the checks"))
    })
}

/// Returns the framework with this ID, or `None` if `id` is empty.
pub(super) fn find_framework(id: &str) -> Result<Option<&'static Framework>, Refusal> {
    let framework = Framework::find(id);
    if framework.is_none() && !id.is_empty() {
        let known: Vec<&str> = Framework::all().iter().map(|known| known.id.as_str()).collect();
        return Err(Refusal::invalid(format!("unknown framework: choose one of {}", known.join(", "))));
    }
    Ok(framework)
}

/// Validates the request, and returns its framework. An empty selection is an error, because it would pass in CI.
fn selected_framework(request: &wire::GetComplianceStatusRequest) -> Result<Option<&'static Framework>, Refusal> {
    let framework = find_framework(&request.framework)?;
    if request.checks.len() > Check::all().count() {
        return Err(Refusal::invalid("`checks` has more items than there are checks: remove the duplicates"));
    }
    for id in &request.checks {
        find_check(id)?;
        if let Some(framework) = framework.filter(|framework| !framework.covers(id)) {
            return Err(Refusal::invalid(format!(
                "framework `{}` does not cite check `{id}`: omit one of them",
                framework.id
            )));
        }
    }
    Ok(framework)
}

fn to_wire(result: &CheckResult, frameworks: &[Framework]) -> wire::CheckResult {
    let check = result.check;
    let evidence = result.violations.iter().map(|violation| wire::CheckEvidence {
        resource: violation.resource.clone(),
        detail: violation.detail.clone(),
        excepted: violation.exception.is_some(),
    });
    let clauses = frameworks.iter().flat_map(|framework| {
        framework.controls_for(check.id).map(move |control| wire::Clause {
            framework: framework.id.clone(),
            id: control.id.clone(),
            title: control.title.clone(),
        })
    });
    wire::CheckResult {
        check: check.id.to_owned(),
        title: check.title.to_owned(),
        status: result.status.as_str().to_owned(),
        excepted: result.excepted,
        summary: result.evidence.clone(),
        evidence: evidence.collect(),
        evidence_count: result.violation_count,
        fix: check.remediation.to_owned(),
        clauses: clauses.collect(),
        exceptions: result.exceptions.iter().map(|name| format!("exceptions/{name}")).collect(),
    }
}
