//! Detects disks whose writes neither finish nor fail, and their recovery.
//!
//! It counts ticks, not time, so that a process that was paused during a write does not blame its disk.

use std::fs::{File, FileTimes};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use daemon::DiskWrites;
use tokio::time::sleep;

use crate::node::Node;
use crate::node::disks::Disk;
use crate::node::unsealed::UnsealedNode;

const TICK: Duration = Duration::from_millis(250);
/// Delay between two test writes to a disk that may otherwise be idle. Raft needs none, because nodes commit a report
/// every second.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the node is sealed or stopped.
pub(crate) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    let probed = |path: PathBuf| {
        let writes = DiskWrites::default();
        let stop = unsealed.stop.clone();
        let probing = probe_repeatedly(path, writes.clone());
        unsealed.spawn_finite("disk probe", async move {
            stop.run_until_cancelled(probing).await;
        });
        writes
    };
    let data_dir = node.data_dir.path().to_owned();
    let audit_dir = node.data_dir.join("audit");
    let audit = unsealed.audit.disk_writes().into_iter().chain([probed(audit_dir.clone())]);
    let mut disks = [
        (Disk::Raft, data_dir, Watchdog::new(unsealed.raft.disk_writes())),
        (Disk::Audit, audit_dir, Watchdog::new(audit)),
    ];
    let timeout = node.config.raft.disk_timeout;
    while unsealed.stop.run_until_cancelled(sleep(TICK)).await.is_some() {
        for (disk, path, watchdog) in &mut disks {
            let is_hung = watchdog.tick(timeout);
            if is_hung == unsealed.hung_disks.contains(*disk) {
                continue;
            }
            unsealed.hung_disks.set(*disk, is_hung);
            let contents = disk.contents();
            let path = path.display();
            if is_hung {
                tracing::error!(%path, "the disk of the {contents} is hung: no write has finished for {timeout:?}");
            } else {
                tracing::info!(%path, "the disk of the {contents} works again");
            }
        }
    }
}

/// Decides whether one disk is hung.
struct Watchdog {
    writers: Vec<Writer>,
    /// While the disk counts as hung, how long its writes have been prompt.
    prompt_for: Option<Duration>,
}

struct Writer {
    writes: DiskWrites,
    /// The number of finished writes at the last tick.
    finished: u64,
    /// How long writes have been pending without one finishing.
    stalled_for: Duration,
}

impl Watchdog {
    fn new(writes: impl IntoIterator<Item = DiskWrites>) -> Self {
        let writer = |writes: DiskWrites| Writer { finished: writes.finished(), writes, stalled_for: Duration::ZERO };
        Self { writers: writes.into_iter().map(writer).collect(), prompt_for: None }
    }

    /// Advances by one tick, and returns whether the disk is hung.
    ///
    /// It is hung once a writer has stalled for `timeout`. It recovers when none has stalled for half as long during
    /// another `timeout`, so that a disk whose writes take about `timeout` does not alternate.
    fn tick(&mut self, timeout: Duration) -> bool {
        let stalled_for = self.writers.iter_mut().map(Writer::tick).max().unwrap_or_default();
        self.prompt_for = match self.prompt_for {
            None => (stalled_for >= timeout).then_some(Duration::ZERO),
            Some(_) if stalled_for >= timeout / 2 => Some(Duration::ZERO),
            Some(prompt_for) => Some(prompt_for + TICK).filter(|prompt_for| *prompt_for < timeout),
        };
        self.prompt_for.is_some()
    }
}

impl Writer {
    fn tick(&mut self) -> Duration {
        let finished = self.writes.finished();
        let is_stalled = finished == self.finished && self.writes.pending() > 0;
        self.finished = finished;
        self.stalled_for = if is_stalled { self.stalled_for + TICK } else { Duration::ZERO };
        self.stalled_for
    }
}

async fn probe_repeatedly(path: PathBuf, writes: DiskWrites) {
    loop {
        sleep(PROBE_INTERVAL).await;
        let path = path.clone();
        let writes = writes.clone();
        // A disk that returns an error is not hung, and the real writes report that error.
        let _ = tokio::task::spawn_blocking(move || probe(&path, &writes)).await;
    }
}

/// Makes the file system write to its device without changing any data: sets the access time of `path`, and syncs it.
fn probe(path: &Path, writes: &DiskWrites) -> std::io::Result<()> {
    let _write = writes.start();
    let file = File::open(path)?;
    file.set_times(FileTimes::new().set_accessed(SystemTime::now()))?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    /// Makes writes that take these numbers of ticks, beside a writer that never stalls. Returns the ticks at which the
    /// disk became hung or recovered.
    fn transitions(write_ticks: &[u32]) -> Vec<u32> {
        let writes = DiskWrites::default();
        let other = DiskWrites::default();
        let mut watchdog = Watchdog::new([writes.clone(), other.clone()]);
        let mut now = 0;
        let mut was_hung = false;
        let mut changes = Vec::new();
        for ticks in write_ticks {
            let _write = writes.start();
            for _ in 0..*ticks {
                drop(other.start());
                now += 1;
                if watchdog.tick(TIMEOUT) != was_hung {
                    was_hung = !was_hung;
                    changes.push(now);
                }
            }
        }
        changes
    }

    #[test]
    fn hung_disk_is_detected_and_recovers() {
        assert_eq!(transitions(&[[100].as_slice(), &[1; 100]].concat()), [20, 120]);
    }

    #[test]
    fn busy_slow_disk_is_not_hung() {
        assert!(transitions(&[18; 50]).is_empty());
    }

    #[test]
    fn disk_near_the_timeout_does_not_alternate() {
        assert_eq!(transitions(&[22, 18, 22, 15, 22, 18]), [20]);
    }

    #[test]
    fn idle_disk_is_not_hung() {
        let mut watchdog = Watchdog::new([DiskWrites::default()]);
        assert!((0..100).all(|_| !watchdog.tick(TIMEOUT)));
    }
}
