//! Network partition scenarios, implemented with packet filters in the nodes' network namespaces.
//!
//! Clients can always reach every node, so the checks catch a partitioned node that serves stale state.

use std::time::{Duration, Instant};

use launcher::Listen;

use crate::BoxError;
use crate::cluster::sleep_for;
use crate::netns::{Network, address};
use crate::probes::{Outage, ProbeKind};
use crate::report::ScenarioReport;
use crate::stats::SeededRng;

use super::ScenarioConfig;
use super::harness::{Harness, loopback_configs};

/// Duration of a partition: long enough for an election, and much shorter than a lease.
const PARTITION_DURATION: Duration = Duration::from_secs(5);
/// Time that a flapping link stays up or down.
const FLAP_INTERVAL: Duration = Duration::from_millis(400);
/// Duration of a node lease (docs/spec/lease.md). `ISOLATION_DURATION` must exceed it.
const LEASE_DURATION: Duration = Duration::from_secs(30);
const ISOLATION_DURATION: Duration = Duration::from_secs(38);
/// Allowance for the client's clock, scheduling and the renewal interval when lease expiry is observed from outside.
const LEASE_MARGIN: Duration = Duration::from_secs(2);

struct PartitionHarness {
    harness: Harness,
    network: Network,
    nodes: usize,
}

/// Cycles through four one-way partitions: the leader cannot receive, the leader cannot send, a follower cannot
/// receive, a follower cannot send.
pub(super) async fn one_way(config: &ScenarioConfig, report: &mut ScenarioReport) -> Result<(), BoxError> {
    let mut partitioned = PartitionHarness::start(config).await?;
    let mut rng = SeededRng::new(config.seed);
    for round in 0..config.rounds {
        let targets_leader = round % 4 < 2;
        let block_inbound = round % 2 == 0;
        let leader = partitioned.harness.cluster.leader().await?;
        let victim =
            if targets_leader { leader } else { partitioned.harness.cluster.follower(rng.below(config.nodes)).await? };
        let from = Instant::now();
        for other in (0..config.nodes).filter(|other| *other != victim) {
            let (receiver, sender) = if block_inbound { (victim, other) } else { (other, victim) };
            partitioned.network.block_incoming(receiver, sender)?;
        }
        if targets_leader {
            partitioned.harness.measure_write_gap(from).await?;
        } else {
            partitioned.harness.create_keys(20).await?;
        }
        sleep_for(PARTITION_DURATION.saturating_sub(from.elapsed())).await;
        partitioned.heal().await?;
    }
    partitioned.harness.finish(report).await?;
    Ok(())
}

/// Arranges the nodes in a ring in which each node reaches just enough neighbors to form a majority. With five nodes,
/// the two opposite nodes are blocked. No two nodes see the same majority.
pub(super) async fn ring(config: &ScenarioConfig, report: &mut ScenarioReport) -> Result<(), BoxError> {
    let mut partitioned = PartitionHarness::start(config).await?;
    let count = config.nodes;
    let majority = count / 2 + 1;
    for round in 0..config.rounds {
        let round_index = usize::try_from(round)?;
        let from = Instant::now();
        // Odd rounds use a different order around the ring.
        let position = |node: usize| (node * (1 + round_index % 2)) % count;
        for node in 0..count {
            for other in 0..count {
                let distance = (position(node) + count - position(other)) % count;
                if node != other && distance.min(count - distance) > (majority - 1) / 2 {
                    partitioned.network.block_incoming(node, other)?;
                }
            }
        }
        partitioned.harness.measure_write_gap(from).await?;
        sleep_for(PARTITION_DURATION.saturating_sub(from.elapsed())).await;
        partitioned.heal().await?;
    }
    partitioned.harness.finish(report).await?;
    Ok(())
}

/// Repeatedly blocks and unblocks the leader's incoming traffic from all other nodes.
pub(super) async fn flap(config: &ScenarioConfig, report: &mut ScenarioReport) -> Result<(), BoxError> {
    let mut partitioned = PartitionHarness::start(config).await?;
    for _ in 0..config.rounds {
        let leader = partitioned.harness.cluster.leader().await?;
        let from = Instant::now();
        while from.elapsed() < 2 * PARTITION_DURATION {
            for other in (0..config.nodes).filter(|other| *other != leader) {
                partitioned.network.block_incoming(leader, other)?;
            }
            sleep_for(FLAP_INTERVAL).await;
            partitioned.network.heal(config.nodes)?;
            sleep_for(FLAP_INTERVAL).await;
        }
        partitioned.heal().await?;
        partitioned.harness.measure_write_gap(Instant::now()).await?;
    }
    partitioned.harness.finish(report).await?;
    Ok(())
}

/// Isolates one node for longer than its lease. The node must serve until the lease expires, and not afterward.
pub(super) async fn alone(config: &ScenarioConfig, report: &mut ScenarioReport) -> Result<(), BoxError> {
    let mut partitioned = PartitionHarness::start(config).await?;
    let mut outage = Vec::new();
    for round in 0..config.rounds {
        let leader = partitioned.harness.cluster.leader().await?;
        let victim =
            if round % 2 == 0 { leader } else { partitioned.harness.cluster.follower(usize::try_from(round)?).await? };
        let from = Instant::now();
        for other in (0..config.nodes).filter(|other| *other != victim) {
            partitioned.network.block_incoming(victim, other)?;
            partitioned.network.block_incoming(other, victim)?;
        }
        if victim == leader {
            partitioned.harness.measure_write_gap(from).await?;
        }
        sleep_for(ISOLATION_DURATION.saturating_sub(from.elapsed())).await;
        let until = Instant::now();
        partitioned.network.heal(config.nodes)?;
        partitioned.harness.wait_recovered(victim, from).await?;
        outage.push(Outage { node: victim, from, until });
    }
    let results = partitioned.harness.finish(report).await?;
    let mut served = 0;
    let mut too_early = 0;
    let mut too_late = 0;
    for result in &results {
        let Some(outage) = outage
            .iter()
            .find(|outage| outage.node == result.node && result.start > outage.from && result.end < outage.until)
        else {
            continue;
        };
        // The lease was last renewed at most a third of its duration before the partition.
        let earliest = outage.from + LEASE_DURATION * 2 / 3 - LEASE_MARGIN;
        let latest = outage.from + LEASE_DURATION + LEASE_MARGIN;
        match &result.error {
            None if result.start > latest => too_late += 1,
            None => served += u32::from(result.kind == ProbeKind::Decrypt),
            Some(_) if result.end < earliest => too_early += 1,
            Some(_) => {}
        }
    }
    report.record("decryptions served by the isolated node", served);
    if too_early > 0 || served == 0 {
        report.fail(format!("isolated node refused {too_early} calls while its lease was valid"));
    }
    if too_late > 0 {
        report.fail(format!("isolated node served {too_late} calls after its lease expired"));
    }
    Ok(())
}

impl PartitionHarness {
    async fn start(config: &ScenarioConfig) -> Result<Self, BoxError> {
        let network = Network::new(
            config.hosts.clone().ok_or("this scenario needs network namespaces: start it with `chaos run`")?,
        );
        let mut node_configs = loopback_configs(config)?;
        for (node_config, number) in node_configs.iter_mut().zip(1..) {
            let ip = address(number)?;
            let [api, peer, health] = [7443, 7444, 7445].map(|port| (ip, port).into());
            node_config.listen = Listen { api, peer, health };
            node_config.command_prefix = network.command_prefix(number);
        }
        Ok(Self { harness: Harness::start(config, node_configs).await?, network, nodes: config.nodes })
    }

    /// Checks that every node still serves probes, heals the partition, and waits until every node serves reads too.
    /// No outage is recorded, because nodes must keep serving through such a short partition.
    async fn heal(&mut self) -> Result<(), BoxError> {
        self.wait_all_serving().await?;
        self.network.heal(self.nodes)?;
        self.harness.cluster.wait_all_caught_up().await?;
        self.wait_all_serving().await?;
        self.harness.wait_for_writes(20).await
    }

    async fn wait_all_serving(&self) -> Result<(), BoxError> {
        let since = Instant::now();
        for node in 0..self.nodes {
            self.harness.probes.wait_serving(node, since).await?;
        }
        Ok(())
    }
}
