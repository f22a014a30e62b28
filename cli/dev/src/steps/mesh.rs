//! Step 14: applies a policy for calls between the two workloads. Each asks the agent about its caller, as Envoy does.

use chancery_client::proto::access::v1::{ApplyPoliciesRequest, PolicyChanges};
use chancery_client::proto::audit::v1::SearchRequest;
use cli_common::input::values;
use types::Action;

use super::super::dev_cluster::DevCluster;
use super::super::report::StepOutcome;
use super::super::step_error::StepError;
use super::super::wait::{PollResult, WAIT_TIMEOUT, poll_until};
use super::super::workload::WorkloadEvent;
use super::super::workload_process::Workload;
use super::PARENT;
use super::register::{WORKLOADS, program, spiffe_id};

pub(crate) async fn run(cluster: &mut DevCluster) -> Result<StepOutcome, StepError> {
    let [frontend, backend] = WORKLOADS;
    let started = values::now();
    let front_id = spiffe_id(frontend);
    let back_id = spiffe_id(backend);
    let text = format!(
        r#"@id("frontend-calls-backend")
permit (principal == Workload::"{front_id}", action in Action::"mesh", resource == Service::"{back_id}");

@id("no-callbacks")
forbid (principal == Workload::"{back_id}", action in Action::"mesh", resource == Service::"{front_id}");
"#
    );
    let changes = Some(PolicyChanges { set: [("tour".to_owned(), text)].into(), delete: Vec::new() });
    let request = ApplyPoliciesRequest { parent: PARENT.to_owned(), changes, ..Default::default() };
    cluster.client()?.policies().apply(request).await?;

    poll_until(WAIT_TIMEOUT, async || {
        Ok(match call(cluster, frontend, backend).await? {
            WorkloadEvent::Allowed => PollResult::Ready(()),
            other => PollResult::Pending(format!("{frontend} → {backend}: {other:?}")),
        })
    })
    .await?;
    let event = call(cluster, backend, frontend).await?;
    StepError::ensure(matches!(event, WorkloadEvent::Denied { .. }), || format!("expected a denial, got {event:?}"))?;

    // The caller is not told which policy denied it, but the audit log is.
    let search = SearchRequest {
        action: Action::TcpConnect.as_str().to_owned(),
        outcome: "deny".to_owned(),
        start_time: Some(prost_types::Timestamp {
            seconds: i64::try_from(started.as_unix_seconds()).unwrap_or_default(),
            nanos: 0,
        }),
        ..Default::default()
    };
    let policy = poll_until(WAIT_TIMEOUT, async || {
        let records = cluster.client()?.audit().search(search.clone()).await?.records;
        let denial = records.iter().find(|record| record.detail.get("peer") == Some(&back_id));
        let policy = denial.and_then(|record| record.detail.get("policy")).cloned();
        Ok(policy
            .map_or_else(|| PollResult::Pending("the denial is not in the audit log".to_owned()), PollResult::Ready))
    })
    .await?;
    let policy = policy.strip_prefix(PARENT).unwrap_or(&policy).trim_start_matches('/');
    Ok(StepOutcome::Passed(format!("{frontend} → {backend} allowed; {backend} → {frontend} denied by\n{policy}")))
}

/// Connects two workloads over mutual TLS, and returns what the agent told the server about its caller.
async fn call(cluster: &DevCluster, caller: &str, service: &str) -> Result<WorkloadEvent, StepError> {
    let socket = cluster.agent_socket();
    let mut server = Workload::start(&program(cluster, service), &socket, &["authorize", &spiffe_id(caller)])?;
    let address = match [server.next_event().await?, server.next_event().await?] {
        [_, WorkloadEvent::Listening { address }] => address.to_string(),
        other => return Err(StepError::new(format!("expected {service} to listen, got {other:?}"))),
    };
    let _client = Workload::start(&program(cluster, caller), &socket, &["call", &spiffe_id(service), &address])?;
    let event = server.next_event().await?;
    server.wait().await?;
    Ok(event)
}
