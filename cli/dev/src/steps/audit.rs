//! Step 21: reads every audit log and verifies it locally against Merkle tree heads: those that each node reports, and
//! those committed to Raft.

use std::collections::BTreeMap;

use audit::verify::Verifier;
use audit::{Hash, Head, LogName, Report};
use chancery_client::Client;
use chancery_client::proto::audit::v1 as wire;
use chancery_client::proto::audit::v1::GetHeadsRequest;
use cli_common::output::counted;

use super::super::dev_cluster::DevCluster;
use super::super::records;
use super::super::report::StepOutcome;
use super::super::step_error::StepError;
use super::super::wait::{PollResult, WAIT_TIMEOUT, poll_until};
use super::KEY;
use super::failover::format_thousands;

pub(crate) async fn run(cluster: &mut DevCluster) -> Result<StepOutcome, StepError> {
    let heads = collect_heads(cluster).await?;
    let mut count = 0;
    let mut gaps = 0;
    let mut logs = 0;
    let mut rotations = Rotations::default();
    // Every node has a copy of every log. Reading one copy is enough, because it is checked against the tree heads of
    // all nodes.
    let client = cluster.first_node_client()?;
    for copy in wait_for_copies(&client, &heads).await? {
        let report = verify(&client, copy.log, &heads, &mut rotations).await?;
        count += report.head.size;
        gaps += report.gaps;
        logs += 1;
    }
    StepError::ensure(logs == cluster.nodes.len() + 1, || {
        format!("expected one log per node plus the cluster log, found {logs}")
    })?;
    rotations.check()?;
    let gaps = counted(gaps, "gap");
    Ok(StepOutcome::Passed(format!("{} records, {logs} logs verified, {gaps}", format_thousands(count))))
}

/// Waits until each node's audit log has a tree head committed to Raft, then returns the local and committed tree heads
/// of all nodes.
async fn collect_heads(cluster: &mut DevCluster) -> Result<Vec<Head>, StepError> {
    poll_until(WAIT_TIMEOUT, async || {
        cluster.check_running()?;
        let mut heads = Vec::new();
        for node in &cluster.nodes {
            let response = cluster.node_client(node)?.audit().get_heads(GetHeadsRequest::default()).await?;
            let node_heads = response.local.iter().filter(|head| head.log != records::CLUSTER_LOG);
            let is_committed = |log: &str| response.committed.iter().any(|head| head.log == log && head.size > 0);
            if let Some(head) = node_heads.into_iter().find(|head| !is_committed(&head.log)) {
                return Ok(PollResult::Pending(format!("log {} has no committed head", head.log)));
            }
            for head in response.local.iter().chain(&response.committed) {
                heads.push(parse_head(head)?);
            }
        }
        Ok(PollResult::Ready(heads))
    })
    .await
}

/// Waits until the node's copies reach all of `heads`, then returns their tree heads.
async fn wait_for_copies(client: &Client, heads: &[Head]) -> Result<Vec<Head>, StepError> {
    poll_until(WAIT_TIMEOUT, async || {
        let response = client.audit().get_heads(GetHeadsRequest { catch_up: true }).await?;
        let copies = response.local.iter().map(parse_head).collect::<Result<Vec<Head>, StepError>>()?;
        let behind =
            heads.iter().find(|head| !copies.iter().any(|copy| copy.log == head.log && copy.size >= head.size));
        Ok(match behind {
            Some(head) => PollResult::Pending(format!("the first node lacks records of log {}", head.log)),
            None => PollResult::Ready(copies),
        })
    })
    .await
}

fn parse_head(head: &wire::TreeHead) -> Result<Head, StepError> {
    let malformed = || StepError::new(format!("a head of log `{}` is malformed", head.log));
    let root = <[u8; 32]>::try_from(head.root.as_slice()).map_err(|_| malformed())?;
    Ok(Head { log: LogName::parse(&head.log).ok_or_else(malformed)?, size: head.size, root: Hash(root) })
}

/// Verifies a log by hashing its raw leaves, without trusting any hash that the node reports for them.
async fn verify(client: &Client, log: LogName, heads: &[Head], rotations: &mut Rotations) -> Result<Report, StepError> {
    let name = log.to_string();
    let mut verifier = Verifier::new(log, heads);
    records::read(client, &name, 0, |record| {
        verifier.push(&record.leaf);
        rotations.observe(&record);
        Ok(())
    })
    .await?;
    let report = verifier.finish();
    let first = report.findings.first().map(ToString::to_string).unwrap_or_default();
    StepError::ensure(report.is_valid() && report.gaps == 0, || format!("log {name}: {first}"))?;
    Ok(report)
}

/// Number of rotation records for each version of the tour's key.
#[derive(Debug, Default)]
struct Rotations(BTreeMap<u32, u32>);

impl Rotations {
    fn observe(&mut self, record: &wire::Record) {
        if let Some(version) = records::added_version(record, KEY) {
            *self.0.entry(version).or_default() += 1;
        }
    }

    /// Checks that each version has exactly one record, and that the versions are consecutive.
    fn check(&self) -> Result<(), StepError> {
        if let Some((version, times)) = self.0.iter().find(|(_, times)| **times != 1) {
            return Err(StepError::new(format!("v{version} of the key was added {times} times")));
        }
        let first = self.0.keys().next();
        let last = self.0.keys().last();
        let span = first.zip(last).map_or(0, |(first, last)| (last - first + 1) as usize);
        StepError::ensure(span == self.0.len(), || format!("{} of {span} versions have a record", self.0.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_or_missing_rotation_is_detected() {
        let rotations = |versions: &[u32]| {
            let mut rotations = Rotations::default();
            for version in versions {
                rotations.observe(&wire::Record {
                    action: "KeyService.RotateKey".to_owned(),
                    outcome: "allow".to_owned(),
                    resource: KEY.to_owned(),
                    detail: [("version".to_owned(), version.to_string())].into(),
                    ..wire::Record::default()
                });
            }
            rotations.check().map_err(|error| error.to_string())
        };
        assert_eq!(rotations(&[]), Ok(()));
        assert_eq!(rotations(&[2, 3, 4]), Ok(()));
        assert_eq!(rotations(&[2, 3, 3]), Err("v3 of the key was added 2 times".to_owned()));
        assert_eq!(rotations(&[2, 4]), Err("2 of 3 versions have a record".to_owned()));
    }

    #[test]
    fn heads_are_parsed_strictly() {
        let head = wire::TreeHead { log: "node-2".to_owned(), size: 1, root: vec![0; 32] };
        assert_eq!(parse_head(&head).expect("valid head").size, 1);
        assert!(parse_head(&wire::TreeHead { root: vec![0; 31], ..head.clone() }).is_err());
        assert!(parse_head(&wire::TreeHead { log: "node-02".to_owned(), ..head }).is_err());
    }
}
