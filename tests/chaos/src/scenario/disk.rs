//! Disk fault scenarios: one node at a time has a full disk, a hung disk, failing syncs or slow syncs.
//!
//! Only durable writes may be acknowledged, the other nodes must keep working, and the node must recover once its disk
//! does.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use launcher::{status, wait_until};
use rustix::process::{Pid, Signal, kill_process};

use crate::BoxError;
use crate::cluster::sleep_for;
use crate::report::ScenarioReport;
use crate::tools::run_command;

use super::ScenarioConfig;
use super::harness::{Harness, loopback_configs, node_config, node_dir};
use super::power::LoopDisk;

/// Size of each disk: large enough to run a node, and small enough to fill quickly.
const DISK_BYTES: usize = 192 << 20;
const FAULT_DURATION: Duration = Duration::from_secs(5);
/// Time allowed for a node to recover on its own after the fault ends. After that, it is restarted.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Part of what a node logs and reports about a hung disk.
const HUNG: &str = "is hung";

/// Fills a node's disk completely, alternating between a follower and the leader.
pub(super) async fn full(config: &ScenarioConfig, report: &mut ScenarioReport) -> Result<(), BoxError> {
    let disks =
        (1..=config.nodes).map(|number| TmpfsDisk::mount(&config.dir, number)).collect::<Result<Vec<_>, _>>()?;
    let node_configs = disks.iter().map(|disk| node_config(disk.mount_point.join("data")));
    let mut harness = Harness::start(config, node_configs.collect::<Result<_, _>>()?).await?;
    let mut recoveries = Vec::new();
    for round in 0..config.rounds {
        let victim = victim(&harness, round).await?;
        let disk = disks.get(victim).ok_or("node index out of range")?;
        let from = Instant::now();
        disk.fill()?;
        if !config.is_single_node() {
            harness.measure_write_gap(from).await?;
        }
        while from.elapsed() < FAULT_DURATION {
            // Also consume any space that the node has freed in the meantime.
            disk.fill()?;
            sleep_for(Duration::from_millis(200)).await;
        }
        if !config.is_single_node() {
            harness.create_keys(20).await?;
        }
        disk.clear()?;
        recoveries.push(recover_node(&mut harness, victim, from).await?);
        harness.wait_for_writes(20).await?;
    }
    report.record("node recovery", recoveries.join(", "));
    harness.finish(report).await?;
    Ok(())
}

/// Makes `fdatasync` and `fsync` fail with EIO, alternating between a follower and the leader.
pub(super) async fn eio(config: &ScenarioConfig, report: &mut ScenarioReport) -> Result<(), BoxError> {
    let mut harness = Harness::start(config, loopback_configs(config)?).await?;
    let mut recoveries = Vec::new();
    for round in 0..config.rounds {
        let victim = victim(&harness, round).await?;
        let from = Instant::now();
        let injector = SyncFaultInjector::attach(harness.cluster.node(victim)?.pid()?, "error=EIO")?;
        if !config.is_single_node() {
            harness.measure_write_gap(from).await?;
        }
        sleep_for(FAULT_DURATION.saturating_sub(from.elapsed())).await;
        if !config.is_single_node() {
            harness.create_keys(20).await?;
        }
        drop(injector);
        recoveries.push(recover_node(&mut harness, victim, from).await?);
        harness.wait_for_writes(20).await?;
    }
    report.record("node recovery", recoveries.join(", "));
    harness.finish(report).await?;
    Ok(())
}

/// Blocks every write to a node's disk, alternating between the leader and a follower. The node must say so, refuse
/// calls, give up leadership, and recover without a restart.
pub(super) async fn hung(config: &ScenarioConfig, report: &mut ScenarioReport) -> Result<(), BoxError> {
    let disks =
        (1..=config.nodes).map(|number| LoopDisk::create(&config.dir, number)).collect::<Result<Vec<_>, _>>()?;
    let node_configs = disks.iter().map(|disk| node_config(disk.mount_point.join("data")));
    let mut harness = Harness::start(config, node_configs.collect::<Result<_, _>>()?).await?;
    let mut handovers = Vec::new();
    for round in 0..config.rounds {
        let victim = victim(&harness, round + 1).await?;
        let clients = harness.cluster.clients.clone();
        let victim_id = u64::try_from(victim)? + 1;
        let other = clients.node_client((victim + 1) % config.nodes)?;
        let from = Instant::now();
        let freeze = Freeze::start(&disks.get(victim).ok_or("node index out of range")?.mount_point)?;
        wait_until("another leader to report the node as unhealthy", async || {
            status(other).await.is_some_and(|status| {
                let is_unhealthy = status.nodes.iter().any(|node| node.node == victim_id && !node.healthy);
                is_unhealthy && status.leader != 0 && status.leader != victim_id
            })
        })
        .await?;
        handovers.push(from.elapsed());
        wait_until("the node to refuse calls", async || {
            harness.probes.last_error(victim).is_some_and(|error| error.contains(HUNG))
        })
        .await?;
        if !harness.cluster.node(victim)?.log().contains(HUNG) {
            report.fail(format!("node {victim_id} did not log that its disk is hung"));
        }
        harness.measure_write_gap(Instant::now()).await?;
        drop(freeze);
        harness.wait_recovered(victim, from).await?;
    }
    report.record("time until unhealthy and not the leader", crate::stats::format_percentiles(&handovers));
    harness.finish(report).await?;
    Ok(())
}

/// Delays every sync by 300 ms, alternating between a follower and the leader. A slow disk must not cause any errors,
/// nor count as hung.
pub(super) async fn stall(config: &ScenarioConfig, report: &mut ScenarioReport) -> Result<(), BoxError> {
    let mut harness = Harness::start(config, loopback_configs(config)?).await?;
    for round in 0..config.rounds {
        let victim = victim(&harness, round).await?;
        let from = Instant::now();
        let injector = SyncFaultInjector::attach(harness.cluster.node(victim)?.pid()?, "delay_enter=300000")?;
        harness.measure_write_gap(from).await?;
        sleep_for(FAULT_DURATION.saturating_sub(from.elapsed())).await;
        // Outlast the time after which a node considers its disk hung.
        sleep_for(Duration::from_secs(1)).await;
        harness.wait_for_writes(20).await?;
        drop(injector);
        harness.wait_for_writes(20).await?;
        if harness.cluster.node(victim)?.log().contains(HUNG) {
            report.fail(format!("node {} considered its slow disk hung", victim + 1));
        }
    }
    harness.finish(report).await?;
    Ok(())
}

async fn victim(harness: &Harness, round: u32) -> Result<usize, BoxError> {
    if round.is_multiple_of(2) {
        harness.cluster.follower(usize::try_from(round)?).await
    } else {
        harness.cluster.leader().await
    }
}

/// Waits for the node to recover, restarting it if it exited or does not recover in time. Returns which of these
/// happened.
async fn recover_node(harness: &mut Harness, victim: usize, from: Instant) -> Result<String, BoxError> {
    let healed = Instant::now();
    let mut recovery = "recovered without a restart";
    while healed.elapsed() < RECOVERY_TIMEOUT {
        if !harness.cluster.node(victim)?.is_running()? {
            recovery = "restarted after it exited";
            harness.cluster.node(victim)?.start()?;
        }
        let client = harness.cluster.clients.node_client(victim)?.clone();
        if crate::workload::versions(&client, "namespaces/default/keys/probed").await.is_ok() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    if healed.elapsed() >= RECOVERY_TIMEOUT {
        recovery = "restarted after it failed to recover";
        harness.cluster.node(victim)?.kill()?;
        harness.cluster.node(victim)?.start()?;
    }
    harness.wait_recovered(victim, from).await?;
    Ok(recovery.to_owned())
}

/// A small tmpfs mount that can be filled completely.
struct TmpfsDisk {
    mount_point: PathBuf,
}

impl TmpfsDisk {
    fn mount(parent_dir: &Path, number: usize) -> Result<Self, BoxError> {
        let mount_point = node_dir(parent_dir, number);
        std::fs::create_dir_all(&mount_point)?;
        let size = format!("size={DISK_BYTES},mode=0700");
        run_command(
            "mount",
            ["-t".as_ref(), "tmpfs".as_ref(), "-o".as_ref(), size.as_ref(), "none".as_ref(), mount_point.as_os_str()],
        )?;
        Ok(Self { mount_point })
    }

    /// Writes to a filler file until no space is left.
    fn fill(&self) -> Result<(), BoxError> {
        let mut file = std::fs::File::options().create(true).append(true).open(self.mount_point.join("filler"))?;
        for block in [1 << 20, 4_096, 1] {
            while file.write_all(&vec![0; block]).is_ok() {}
        }
        Ok(())
    }

    fn clear(&self) -> Result<(), BoxError> {
        Ok(std::fs::remove_file(self.mount_point.join("filler"))?)
    }
}

impl Drop for TmpfsDisk {
    fn drop(&mut self) {
        // Unmount lazily, because a node that is still running would keep the mount busy.
        let _ = run_command("umount", ["-l".as_ref(), self.mount_point.as_os_str()]);
    }
}

/// A frozen file system, on which every write blocks. It is thawed on drop.
struct Freeze<'a>(&'a Path);

impl<'a> Freeze<'a> {
    fn start(mount_point: &'a Path) -> Result<Self, BoxError> {
        run_command("fsfreeze", ["--freeze".as_ref(), mount_point.as_os_str()])?;
        Ok(Self(mount_point))
    }
}

impl Drop for Freeze<'_> {
    fn drop(&mut self) {
        let _ = run_command("fsfreeze", ["--unfreeze".as_ref(), self.0.as_os_str()]);
    }
}

/// An strace process that injects a fault into every sync of all threads of a process. It detaches on drop.
pub(super) struct SyncFaultInjector(Child);

impl SyncFaultInjector {
    pub(super) fn attach(pid: Pid, injection: &str) -> Result<Self, BoxError> {
        let mut command = Command::new("strace");
        command.args(["-qq", "-f", "-o", "/dev/null", "-p", &pid.to_string()]);
        command.args(["-e", "trace=fdatasync,fsync", "-e", &format!("inject=fdatasync,fsync:{injection}")]);
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Self(child))
    }
}

impl Drop for SyncFaultInjector {
    fn drop(&mut self) {
        // SIGTERM lets strace detach cleanly. After SIGKILL, the kernel would resume the traced process instead.
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}
