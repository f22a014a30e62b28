//! Step 13: lets `backend` only decrypt, and only with one key. Checks that it is denied another key.

use chancery_client::proto::cluster::v1::{Binding, GrantRoleRequest};
use chancery_client::proto::kms::v1::{EncryptRequest, GetKeyRequest};

use super::super::dev_cluster::DevCluster;
use super::super::report::StepOutcome;
use super::super::step_error::StepError;
use super::super::workload::WorkloadEvent;
use super::super::workload_process::Workload;
use super::register::{WORKLOADS, program, spiffe_id};
use super::{KEY, ensure_key};

const OTHER_KEY_ID: &str = "payroll";
const GRANT_TTL_SECS: i64 = 8 * 3_600;

pub(crate) async fn run(cluster: &mut DevCluster) -> Result<StepOutcome, StepError> {
    let [_, backend] = WORKLOADS;
    let other_key = ensure_key(cluster, OTHER_KEY_ID).await?;
    grant_decrypter(cluster, backend).await?;

    let mut arguments =
        vec!["decrypt".to_owned(), cluster.first_node_address()?.to_string(), cluster.cluster_key_hash()?.to_hex()];
    for name in [KEY.to_owned(), other_key] {
        let request = EncryptRequest { name, plaintext: b"4111".to_vec(), ..Default::default() };
        // This linearizable read waits until the node that the workload uses has the grant.
        let node = cluster.first_node_client()?;
        node.keys().get(GetKeyRequest { name: request.name.clone() }).await?;
        arguments.push(hex::encode(node.crypto().encrypt(request).await?.ciphertext));
    }
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let mut app = Workload::start(&program(cluster, backend), &cluster.agent_socket(), &arguments)?;
    let events = [app.next_event().await?, app.next_event().await?, app.next_event().await?];
    app.wait().await?;
    match events {
        [WorkloadEvent::Identity { .. }, WorkloadEvent::Allowed, WorkloadEvent::Denied { reason }] => {
            // The rest of the message is advice.
            let reason = reason.split(';').next().unwrap_or_default().trim_start_matches("permission denied: ");
            Ok(StepOutcome::Passed(format!("{backend} decrypts with orders; {OTHER_KEY_ID} denied:\n{reason}")))
        }
        events => Err(StepError::new(format!("expected one allowed and one denied decryption, got {events:?}"))),
    }
}

/// Lets a workload decrypt with the tour's key for some hours.
pub(super) async fn grant_decrypter(cluster: &DevCluster, workload: &str) -> Result<(), StepError> {
    let role = "key-decrypter".to_owned();
    let scope = KEY.to_owned();
    let binding = Some(Binding { principal: spiffe_id(workload), role, scope, ..Binding::default() });
    let ttl = Some(prost_types::Duration { seconds: GRANT_TTL_SECS, nanos: 0 });
    cluster.client()?.operators().grant_role(GrantRoleRequest { binding, ttl, ..Default::default() }).await?;
    Ok(())
}
