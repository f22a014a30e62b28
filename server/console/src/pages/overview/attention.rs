//! The overview's list of what needs attention: findings, approvals, and the warnings of the cluster and the detector.

use std::cmp::Reverse;

use futures::future::join_all;
use proto::cluster::v1::{ClusterStatus, ListApprovalsRequest};
use proto::security::v1::{Finding, ListFindingsRequest, SecurityStatus};
use types::Action;

use super::parents;
use crate::pages::context::Context;
use crate::pages::findings;
use crate::pages::navigation::{APPROVALS, FINDINGS};
use crate::pages::view::{Cell, Part, Section, Tone, time};

const FINDINGS_SHOWN: usize = 3;
const SEVERITIES: [&str; 4] = ["low", "medium", "high", "critical"];

/// The rows of the list, and the explanations of the calls that failed.
#[derive(Default)]
pub(super) struct Attention {
    rows: Vec<[Cell; 2]>,
    failures: Vec<Part>,
}

impl Attention {
    /// Loads the findings and approvals that the user may read.
    pub(super) async fn fetch(context: &Context) -> Self {
        let mut attention = Self::default();
        attention.add_findings(context).await;
        if APPROVALS.is_offered(context) {
            match context.call(ListApprovalsRequest { page_size: 1, ..Default::default() }).await {
                Ok(list) if list.approvals.is_empty() => {}
                Ok(_) => attention.add_link("approvals", "Review the pending requests", APPROVALS.path),
                Err(failure) => attention.failures.extend(failure.parts()),
            }
        }
        attention
    }

    pub(super) fn section(mut self, cluster: Option<&ClusterStatus>, security: Option<&SecurityStatus>) -> Section {
        if let Some(status) = cluster {
            self.add_cluster(status);
        }
        if let Some(detector) = security.and_then(|status| status.detector.as_ref()) {
            self.add_warnings("detector", &detector.warnings);
        }
        let mut parts = self.failures;
        if !self.rows.is_empty() {
            parts.push(Part::table("Needs attention", ["Kind", "Details"], self.rows));
        } else if parts.is_empty() {
            parts.push(Part::Text("There is nothing to report.".to_owned()));
        }
        Section { class: "card list", ..Section::new("Needs attention", parts) }.live()
    }

    async fn add_findings(&mut self, context: &Context) {
        let (parents, mut has_more) = parents(context, Action::ListFindings);
        let calls = parents.into_iter().map(|parent| {
            context.call(ListFindingsRequest { parent, filter: "state = open".to_owned(), ..Default::default() })
        });
        let mut open = Vec::<Finding>::new();
        for result in join_all(calls).await {
            match result {
                Ok(list) => {
                    has_more |= !list.next_page_token.is_empty();
                    open.extend(list.findings);
                }
                Err(failure) => self.failures.extend(failure.parts()),
            }
        }
        let rank = |finding: &Finding| SEVERITIES.iter().position(|severity| *severity == finding.severity);
        open.sort_by_key(|finding| Reverse((rank(finding), finding.create_time.map(time))));
        for finding in open.iter().take(FINDINGS_SHOWN) {
            let title = Cell::text(&finding.title).link(findings::href(&finding.name)).note(&finding.subject);
            self.rows.push([findings::severity(&finding.severity), title]);
        }
        if has_more || open.len() > FINDINGS_SHOWN {
            self.add_link("findings", "View the other open findings", FINDINGS.path);
        }
    }

    fn add_cluster(&mut self, status: &ClusterStatus) {
        let conditions = [
            (status.nodes.iter().any(|node| !node.healthy), "not every node is healthy"),
            (status.recovery_start_time.is_some(), "a recovery is unfinished, so clients may still trust exposed keys"),
            (!status.recovered_operators.is_empty(), "admin access was recovered, and no other admin has confirmed it"),
        ];
        for (_, text) in conditions.iter().filter(|(holds, _)| *holds) {
            self.add_warnings("cluster", &[format!("{text}: run `chancery cluster status` for details")]);
        }
        self.add_warnings("cluster", &status.warnings);
        self.add_warnings("renewal", &status.expiry_warnings);
        if let Some(survival) = &status.survival {
            self.add_warnings("resilience", &survival.risks);
        }
    }

    fn add_warnings(&mut self, kind: &str, warnings: &[String]) {
        self.rows.extend(warnings.iter().map(|warning| [Cell::badge(Tone::Warning, kind), Cell::prose(warning)]));
    }

    fn add_link(&mut self, kind: &str, text: &str, path: &str) {
        self.rows.push([Cell::badge(Tone::Info, kind), Cell::text(text).link(path.to_owned())]);
    }
}
