//! CA compromise drill: taints an authority and measures how long it takes to replace every SVID that it signed.
//!
//! The agents are simulated in this process, but their streams, calls and certificates are real.

use std::time::Instant;

use chancery_client::Client;
use futures::StreamExt;
use proto::ca::v1::{
    AckBundleRequest, AuthorityState, IssueX509SvidRequest, ListAuthoritiesRequest, TaintAuthorityRequest, WatchRequest,
};

use crate::cluster::Cluster;
use crate::cluster::create_entry;
use crate::identities::{limit_row, svid_request};
use crate::load::{self, as_f64};
use crate::report::Row;
use crate::{BenchConfig, BoxError};

/// Number of SVIDs per agent, one for each workload.
const SVIDS_PER_AGENT: usize = 10;
/// Number of agents that enroll, or request their first SVIDs, concurrently.
const CONCURRENCY: usize = 64;

struct SimulatedAgent {
    client: Client,
    requests: Vec<IssueX509SvidRequest>,
}

impl SimulatedAgent {
    /// Requests all of the agent's SVIDs sequentially.
    async fn renew(&self) -> Result<(), BoxError> {
        for request in &self.requests {
            self.client.svids().issue_x509(request.clone()).await?;
        }
        Ok(())
    }

    /// Watches for bundle updates like a real agent. Returns after it has seen a tainted authority and replaced its
    /// SVIDs.
    async fn watch_until_replaced(&self, attached_tx: tokio::sync::mpsc::Sender<()>) -> Result<(), BoxError> {
        let mut stream = self.client.agents().watch(WatchRequest::default()).await?;
        loop {
            let message = stream.next().await?.ok_or("the node closed the watch stream")?;
            let Some(bundle) = message.bundle else { continue };
            let sequence = bundle.sequence;
            let tainted = !bundle.tainted_x509_authorities.is_empty();
            if tainted {
                self.renew().await?;
            }
            self.client.agents().ack_bundle(AckBundleRequest { sequence, ..Default::default() }).await?;
            if tainted {
                return Ok(());
            }
            attached_tx.try_send(()).ok();
        }
    }
}

/// Measures the time from `ca taint` until the last SVID is replaced.
pub(crate) async fn compare(cluster: &Cluster, bench_config: BenchConfig) -> Result<Vec<Row>, BoxError> {
    let names: Vec<_> = (0..SVIDS_PER_AGENT).map(|n| format!("drilled-{n}")).collect();
    for name in &names {
        create_entry(cluster, name, "unix:uid:1999998").await?;
    }
    // Generate the keys up front, so that only the cluster's work is measured.
    let requests = names.iter().map(|name| svid_request(name)).collect::<Result<Vec<_>, _>>()?;
    let enrollments = (0..bench_config.agents).map(|n| {
        let requests = requests.clone();
        async move {
            // Use one connection per agent: they all come from one address, which is limited to 2,000 connections.
            let (client, _) = cluster.enroll_agent(&format!("drill-{n}")).await?;
            Ok::<_, BoxError>(SimulatedAgent { client, requests })
        }
    });
    let agents: Vec<_> = futures::stream::iter(enrollments).buffer_unordered(CONCURRENCY).collect().await;
    let agents = agents.into_iter().collect::<Result<Vec<_>, _>>()?;

    if let Some(SimulatedAgent { client, requests, .. }) = agents.first() {
        // The client retries this call until an authority is active.
        client.svids().issue_x509(requests.first().cloned().unwrap_or_default()).await?;
    }
    let start = Instant::now();
    load::run_all(CONCURRENCY, agents.iter().map(SimulatedAgent::renew)).await?;
    let rate = as_f64((agents.len() * SVIDS_PER_AGENT) as u64) / start.elapsed().as_secs_f64();

    let (attached_tx, mut attached_rx) = tokio::sync::mpsc::channel(agents.len() * 2);
    let watchers =
        futures::future::try_join_all(agents.iter().map(|agent| agent.watch_until_replaced(attached_tx.clone())));
    let drill = async {
        for _ in 0..agents.len() {
            attached_rx.recv().await.ok_or("an agent stopped before it attached")?;
        }
        let authorities = cluster.client.authorities().list(ListAuthoritiesRequest {}).await?.authorities;
        let active = authorities
            .into_iter()
            .find(|authority| authority.node == "nodes/1" && authority.state() == AuthorityState::Active);
        let name = active.ok_or("the first node has no active authority")?.name;
        let start = Instant::now();
        cluster.client.authorities().taint(TaintAuthorityRequest { name, ..Default::default() }).await?;
        Ok::<_, BoxError>(start)
    };
    let (_, start) = tokio::try_join!(watchers, drill)?;
    let elapsed = start.elapsed().as_secs_f64();
    let count = as_f64((agents.len() * SVIDS_PER_AGENT) as u64);
    let name = format!(
        "time from taint until {} SVIDs are replaced, {} agents, 3 nodes",
        agents.len() * SVIDS_PER_AGENT,
        agents.len()
    );
    Ok(vec![limit_row(&name, elapsed, "s", 2.0 * count / rate + 5.0)])
}
