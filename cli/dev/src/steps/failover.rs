//! Step 19: kills the leader under load. Checks that no acknowledged write is lost, clients see no errors, a new leader
//! is elected, and the killed node catches up after a restart.

use std::time::Instant;

use chancery_client::envelope::{KeyProvider as _, KmsKeyProvider};
use chancery_client::proto::cluster::v1::ClusterStatus;
use chancery_client::proto::kms::v1::{ListKeyVersionsRequest, UpdateKeyRequest};

use super::super::dev_cluster::DevCluster;
use super::super::report::StepOutcome;
use super::super::sample::sample_binding;
use super::super::status;
use super::super::step_error::StepError;
use super::super::wait::{PollResult, WAIT_TIMEOUT, poll_until};
use super::load::{Counts, Load};
use super::{KEY, ROTATION_PERIOD_SECS, rotate};

/// Minimum numbers of successful requests before and after the kill, so that zero errors is a meaningful result.
const DECRYPTS_MIN: u64 = 20;
const SVIDS_MIN: u64 = 3;

pub(crate) async fn run(cluster: &mut DevCluster) -> Result<StepOutcome, StepError> {
    if cluster.nodes.len() == 1 {
        return Ok(StepOutcome::Skipped("a single node cannot fail over".to_owned()));
    }
    let load = Load::start(cluster).await?;
    wait_for_traffic(cluster, &load, &Counts::default()).await?;
    let acknowledged = rotate::rotate(cluster).await?.after;

    // On a busy machine, starting the load can cause an election, so look up the leader last.
    let before = wait_for_leader(cluster).await?;
    let old_leader = status::leader_index(cluster, &before)?;
    kill(cluster, old_leader).await?;
    let killed_at = Instant::now();
    let counts_at_kill = load.counts();
    wait_for_write(cluster).await?;
    let elapsed = killed_at.elapsed();
    let after = wait_for_new_leader(cluster, before.leader).await?;
    wait_for_traffic(cluster, &load, &counts_at_kill).await?;
    check_version_exists(cluster, acknowledged).await?;

    cluster.start_node(old_leader, None)?;
    wait_for_catch_up(cluster, old_leader).await?;
    let counts = load.stop().await?;
    counts.check()?;
    wait_for_decrypt(cluster, old_leader).await?;
    Ok(StepOutcome::Passed(format!(
        "killed node-{}; node-{} took over, writes resumed in {:.1} s;\n{} decryptions, {} SVIDs, 0 errors; node-{} rejoined",
        before.leader,
        after.leader,
        elapsed.as_secs_f64(),
        format_thousands(counts.decrypts),
        format_thousands(counts.svids),
        before.leader
    )))
}

async fn wait_for_leader(cluster: &mut DevCluster) -> Result<ClusterStatus, StepError> {
    status::wait_until(cluster, |status, _| (status.leader == 0).then(|| "there is no leader".to_owned())).await
}

async fn kill(cluster: &mut DevCluster, old_leader: usize) -> Result<(), StepError> {
    let process = cluster.nodes.get_mut(old_leader).and_then(|node| node.process.take());
    let mut process = process.ok_or_else(|| StepError::new("the leader's process is not running"))?;
    Ok(process.kill().await?)
}

/// Waits until enough requests have succeeded since the counts in `since`.
async fn wait_for_traffic(cluster: &mut DevCluster, load: &Load, since: &Counts) -> Result<(), StepError> {
    poll_until(WAIT_TIMEOUT, async || {
        cluster.check_running()?;
        let now = load.counts();
        now.check()?;
        let decryptions = now.decrypts - since.decrypts;
        let svids = now.svids - since.svids;
        let enough = decryptions >= DECRYPTS_MIN && svids >= SVIDS_MIN;
        Ok(if enough {
            PollResult::Ready(())
        } else {
            PollResult::Pending(format!("only {decryptions} decryptions and {svids} SVIDs"))
        })
    })
    .await
}

/// Retries a no-op key update until it succeeds. All attempts share one request ID, so it is applied once.
async fn wait_for_write(cluster: &mut DevCluster) -> Result<(), StepError> {
    let request = UpdateKeyRequest {
        name: KEY.to_owned(),
        rotation_period: Some(prost_types::Duration { seconds: ROTATION_PERIOD_SECS, nanos: 0 }),
        update_mask: Some(prost_types::FieldMask { paths: vec!["rotation_period".to_owned()] }),
        request_id: chancery_client::api::request_id(),
        ..Default::default()
    };
    poll_until(WAIT_TIMEOUT, async || {
        cluster.check_running()?;
        Ok(match cluster.client()?.keys().update(request.clone()).await {
            Ok(_) => PollResult::Ready(()),
            Err(error) => PollResult::Pending(error.to_string()),
        })
    })
    .await
}

async fn wait_for_new_leader(cluster: &mut DevCluster, old: u64) -> Result<ClusterStatus, StepError> {
    status::wait_until(cluster, |status, _| {
        let leader = status.leader;
        (leader == 0 || leader == old).then(|| format!("no new leader (status reports node-{leader})"))
    })
    .await
}

/// Checks that the key version acknowledged just before the kill still exists.
async fn check_version_exists(cluster: &DevCluster, acknowledged: u32) -> Result<(), StepError> {
    let request = ListKeyVersionsRequest { parent: KEY.to_owned(), page_size: 100, ..Default::default() };
    let versions = cluster.client()?.keys().list_versions(request).await?.versions;
    StepError::ensure(versions.iter().any(|version| version.version == acknowledged), || {
        format!("v{acknowledged} was acknowledged before the leader was killed, but is missing")
    })
}

/// Waits until the restarted node has applied every Raft log entry that was committed when this function was called.
async fn wait_for_catch_up(cluster: &mut DevCluster, index: usize) -> Result<(), StepError> {
    let committed = wait_for_leader(cluster).await?.commit_index;
    status::wait_until(cluster, |status, nodes| {
        let node = nodes.get(index).and_then(|node| status::find_node(status, node));
        let applied = node.map_or(0, |node| node.applied_index);
        let lag =
            (applied < committed).then(|| format!("the restarted node has applied {applied} of {committed} entries"));
        status::not_ready_reason(status, nodes.len()).or(lag)
    })
    .await?;
    Ok(())
}

/// Waits until the restarted node decrypts the sample from its own state.
async fn wait_for_decrypt(cluster: &mut DevCluster, index: usize) -> Result<(), StepError> {
    poll_until(WAIT_TIMEOUT, async || {
        cluster.check_running()?;
        let node = cluster.nodes.get(index).ok_or_else(|| StepError::new("the killed node is not in the node list"))?;
        let keys = KmsKeyProvider::decrypt_only(cluster.node_client(node)?);
        let sample = cluster.sample()?;
        Ok(match keys.decrypt(&sample.unary_ciphertext, &sample_binding()?).await {
            Ok(decrypted) if decrypted.plaintext.expose() == sample.prefix.as_slice() => PollResult::Ready(()),
            Ok(_) => return Err(StepError::new(format!("{} returned the wrong plaintext", node.name))),
            Err(error) => PollResult::Pending(format!("{}: {error}", node.name)),
        })
    })
    .await
}

/// Formats a number with thousands separators: `1,204`.
pub(crate) fn format_thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (position, digit) in digits.chars().enumerate() {
        if position > 0 && (digits.len() - position).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_thousands_separators() {
        for (number, text) in [(0, "0"), (999, "999"), (1_204, "1,204"), (12_345_678, "12,345,678")] {
            assert_eq!(format_thousands(number), text);
        }
    }
}
