//! Step 11: the two workloads fetch their SVIDs and connect over mutual TLS. Each verifies the other's SPIFFE ID.

use super::super::dev_cluster::DevCluster;
use super::super::report::StepOutcome;
use super::super::step_error::StepError;
use super::super::workload::WorkloadEvent;
use super::super::workload_process::Workload;
use super::register::{WORKLOADS, program, spiffe_id};

pub(crate) async fn run(cluster: &mut DevCluster) -> Result<StepOutcome, StepError> {
    let [frontend, backend] = WORKLOADS;
    let front_id = spiffe_id(frontend);
    let back_id = spiffe_id(backend);
    let socket = cluster.agent_socket();
    let mut server = Workload::start(&program(cluster, backend), &socket, &["serve", &front_id])?;
    expect_event(&mut server, WorkloadEvent::Identity { spiffe_id: back_id.clone() }).await?;
    let address = match server.next_event().await? {
        WorkloadEvent::Listening { address } => address.to_string(),
        other => return Err(StepError::new(format!("expected {backend} to listen, got {other:?}"))),
    };
    let mut client = Workload::start(&program(cluster, frontend), &socket, &["call", &back_id, &address])?;
    expect_event(&mut client, WorkloadEvent::Identity { spiffe_id: front_id.clone() }).await?;
    expect_event(&mut client, exchange_with(&back_id)).await?;
    expect_event(&mut server, exchange_with(&front_id)).await?;
    client.wait().await?;
    server.wait().await?;
    Ok(StepOutcome::Passed(format!("{frontend} ⇄ {backend}, each verified the other's SPIFFE ID")))
}

/// Returns the event expected after talking to `peer`: its ID from the certificate, and the same ID in its message.
fn exchange_with(peer: &str) -> WorkloadEvent {
    WorkloadEvent::Exchanged { peer: peer.to_owned(), message: format!("this is {peer}") }
}

async fn expect_event(workload: &mut Workload, expected: WorkloadEvent) -> Result<(), StepError> {
    let event = workload.next_event().await?;
    StepError::ensure(event == expected, || format!("expected {expected:?}, got {event:?}"))
}
