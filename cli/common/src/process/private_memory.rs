//! Protects the memory of a process that holds keys: it is not written to core dumps, and on Linux other processes of
//! the same user cannot read it or attach to it.

#[cfg(target_os = "linux")]
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use rustix::process::{Resource, Rlimit, setrlimit};

use crate::exit::Exit;
use crate::failure::Failure;

/// Disables core dumps and, on Linux, tracing for this process, so that a crash cannot write keys to disk.
pub fn protect() -> Result<(), Failure> {
    let failed = |error| Failure::new(Exit::Failed, format!("cannot disable core dumps: {error}"));
    setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) }).map_err(failed)?;
    // The kernel ignores the core size limit when dumps are piped to a program (core(5)), so also clear the dumpable
    // flag. That also blocks debuggers and `/proc/PID/mem` for all users except root (ptrace(2)).
    #[cfg(target_os = "linux")]
    set_dumpable_behavior(DumpableBehavior::NotDumpable).map_err(failed)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use rustix::process::{dumpable_behavior, getrlimit};

    use super::*;

    #[test]
    fn protect_disables_core_dumps() {
        protect().expect("protect should succeed");
        assert_eq!(dumpable_behavior().expect("dumpable_behavior should succeed"), DumpableBehavior::NotDumpable);
        assert_eq!(getrlimit(Resource::Core), Rlimit { current: Some(0), maximum: Some(0) });
    }
}
