//! Resource usage of a process as reported by the kernel: CPU time of all threads and peak resident memory.

use std::time::Duration;

use nix::time::{clock_getcpuclockid, clock_gettime};
use rustix::process::Pid;
use serde::{Deserialize, Serialize};

use crate::BoxError;

/// A sample of resource usage. Subtract two samples to get the usage over an interval.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Usage {
    /// User plus kernel CPU time. getrusage(2) reports the two separately and in ticks; this total has nanosecond
    /// resolution.
    pub(crate) cpu: Duration,
    /// Peak resident memory since the process started, in KiB (VmHWM).
    pub(crate) peak_kib: u64,
    /// Resident memory, in KiB (VmRSS).
    pub(crate) resident_kib: u64,
}

impl Usage {
    /// Samples this process.
    pub(crate) fn now() -> Result<Self, BoxError> {
        Self::of(rustix::process::getpid())
    }

    /// Samples a running process, including its threads that have exited.
    pub(crate) fn of(pid: Pid) -> Result<Self, BoxError> {
        let cpu = clock_gettime(clock_getcpuclockid(nix::unistd::Pid::from_raw(pid.as_raw_pid()))?)?.into();
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let kib = |field: &str| -> Result<u64, BoxError> {
            let size = status.lines().find_map(|line| line.strip_prefix(field)).ok_or("the process has exited")?;
            Ok(size.trim().trim_end_matches(" kB").parse()?)
        };
        Ok(Self { cpu, peak_kib: kib("VmHWM:")?, resident_kib: kib("VmRSS:")? })
    }

    /// Returns the CPU time used since `before`.
    pub(crate) fn cpu_since(&self, before: &Self) -> Duration {
        self.cpu.saturating_sub(before.cpu)
    }
}
