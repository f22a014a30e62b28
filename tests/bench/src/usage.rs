//! Resource usage of a process as reported by the kernel: CPU time of all threads and peak resident memory.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use crate::BoxError;

/// A sample of resource usage. Subtract two samples to get the usage over an interval.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Usage {
    /// User plus kernel CPU time. getrusage(2) reports the two separately and in ticks; this total has nanosecond
    /// resolution.
    cpu: Duration,
    /// Peak resident memory since the process started, in KiB (VmHWM).
    pub(crate) peak_kib: u64,
}

impl Usage {
    /// Samples this process, including threads that have exited.
    pub(crate) fn now() -> Result<Self, BoxError> {
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        let status = std::fs::read_to_string("/proc/self/status")?;
        let peak = status
            .lines()
            .find_map(|line| line.strip_prefix("VmHWM:"))
            .ok_or("/proc/self/status has no VmHWM; the benchmarks require Linux")?;
        Ok(Self {
            cpu: Duration::new(u64::try_from(cpu.tv_sec)?, u32::try_from(cpu.tv_nsec)?),
            peak_kib: peak.trim().trim_end_matches(" kB").parse()?,
        })
    }

    /// Returns the CPU time used since `before`.
    pub(crate) fn cpu_since(&self, before: &Self) -> Duration {
        self.cpu.saturating_sub(before.cpu)
    }
}
