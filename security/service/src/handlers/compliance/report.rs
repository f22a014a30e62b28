//! `ComplianceService.GenerateComplianceReport`: streams a signed report (docs/spec/compliance-report.md).

use std::io;
use std::sync::Arc;

use ::audit::note::NoteSigner;
use ::audit::{Detail, DetailValue, Outcome};
use ::compliance::Framework;
use ::compliance::report::{MANIFEST_NAME, Manifest, Report};
use ::crypto::hash::sha256;
use kernel::common::limiter::{ConcurrencyLimiter, Permit};
use kernel::node::unsealed::{StateView, UnsealedNode};
use kernel::node::{audit_placement, audit_signer};
use kernel::pipeline::authn::Caller;
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::relay::RelayedStream;
use proto::compliance::v1::{GenerateComplianceReportRequest, GenerateComplianceReportResponse as Chunk};
use proto::rpc::ServerStreaming;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use types::{Action, NodeId, Reason, Refusal};

use super::inventory;
use super::status::find_framework;
use crate::SecurityFeature;
use crate::assessment::assess;
use crate::limits::COMPLIANCE_REPORT_IDLE_TIMEOUT;

/// Maximum number of chunks buffered for a slow client.
const MAX_BUFFERED_CHUNKS: usize = 4;

impl RelayedStream<SecurityFeature> for GenerateComplianceReportRequest {
    fn candidate_nodes(unsealed: &UnsealedNode) -> Vec<NodeId> {
        audit_placement::relays_for_all(unsealed)
    }
}

impl Query<SecurityFeature, ServerStreaming> for GenerateComplianceReportRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let frameworks = match find_framework(&self.framework)? {
            Some(framework) => vec![framework],
            None => Framework::all().iter().collect(),
        };
        let permit = context.node.local::<RunningReports>().0.try_acquire(&context.caller.principal)?;
        let unsealed = context.node.unsealed()?;
        let signer = audit_signer::signer(&unsealed)?;
        let assessment = assess(context.node, &unsealed).await?;
        let state = context.state.clone();
        let cluster =
            state.cluster().ok_or_else(|| Refusal::new(Reason::NotInitialized, "the cluster is not initialized"))?;
        let report = Report {
            cluster: cluster.id,
            trust_domain: cluster.trust_domain.to_string(),
            node: unsealed.node,
            index: state.index(),
            public_key: signer.verifier().to_string(),
            frameworks,
            assessment,
        };
        let framework = if self.framework.is_empty() { "all" } else { self.framework.as_str() };
        let detail = Detail::new().text("framework", framework).count("index", report.index);
        let (sender, receiver) = mpsc::channel(MAX_BUFFERED_CHUNKS);
        let output = Output { unsealed: Arc::clone(&unsealed), sender };
        let task = ReportTask { output, caller: context.caller.clone(), signer, detail: detail.clone() };
        unsealed.tasks.spawn(task.run(report, state, permit));
        Ok((Box::pin(ReceiverStream::new(receiver)), detail))
    }
}

/// A task that streams one report to a caller.
struct ReportTask {
    output: Output,
    caller: Caller,
    signer: NoteSigner,
    detail: Detail,
}

impl ReportTask {
    /// Streams the files, writes an audit record with the signed manifest's hash, and then sends the manifest.
    async fn run(self, report: Report, state: StateView, permit: Permit) {
        let Self { output, caller, signer, detail } = self;
        let files = output.clone();
        let written = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            files.write_files(&report, &state)
        });
        let written = written.await.map_err(io::Error::other).and_then(|written| written);
        let note = written.map(|manifest| signer.sign(&manifest.to_string()));
        let mut event = caller.event(Action::GenerateComplianceReport);
        event.detail = match &note {
            Ok(note) => detail.with("manifest_sha256", DetailValue::Digest(sha256(note.as_bytes()))),
            Err(error) => {
                tracing::warn!(%error, "compliance report did not complete");
                event.outcome = Outcome::Fail(Reason::Internal);
                detail
            }
        };
        let recorded = output.unsealed.record_audit(event).await;
        let note = note.map_err(|error| Refusal::new(Reason::Internal, format!("cannot send the report: {error}")));
        let last = recorded.and(note).map(|note| Chunk {
            file: MANIFEST_NAME.to_owned(),
            data: note.into_bytes(),
            public_key: signer.verifier().to_string(),
        });
        // If this fails, the client sees a stream without a manifest, which is an incomplete report.
        let _ = output.send(last).await;
    }
}

/// The sending end of the response stream.
#[derive(Clone)]
struct Output {
    unsealed: Arc<UnsealedNode>,
    sender: mpsc::Sender<Result<Chunk, Refusal>>,
}

impl Output {
    /// Generates and sends every file but the manifest. Blocks.
    fn write_files(&self, report: &Report, state: &StateView) -> io::Result<Manifest> {
        let runtime = Handle::current();
        report.write(inventory::assets(state), |file, data| {
            runtime.block_on(self.send(Ok(Chunk { file: file.to_owned(), data, public_key: String::new() })))
        })
    }

    /// Sends one message. A stalled client can neither keep its permit nor delay a shutdown.
    async fn send(&self, message: Result<Chunk, Refusal>) -> io::Result<()> {
        tokio::select! {
            () = self.unsealed.stop.cancelled() => Err(io::Error::other("the node is stopping")),
            sent = self.sender.send_timeout(message, COMPLIANCE_REPORT_IDLE_TIMEOUT.to_std()) => {
                sent.map_err(|_| io::Error::other("the client stopped reading"))
            }
        }
    }
}

/// Limits concurrent compliance reports.
struct RunningReports(ConcurrencyLimiter);

impl Default for RunningReports {
    fn default() -> Self {
        Self(ConcurrencyLimiter::new(
            "compliance reports",
            crate::limits::COMPLIANCE_REPORTS_MAX,
            crate::limits::COMPLIANCE_REPORTS_PER_CALLER_MAX,
        ))
    }
}
