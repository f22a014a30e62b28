//! Turns off transparent huge pages for a node.
//!
//! mimalloc asks for them, so a small allocation in a new region makes 2 MiB resident. That more than doubled the heap
//! of an idle node.

/// Stops the kernel from backing new memory of this process with huge pages (PR_SET_THP_DISABLE in prctl(2)).
pub(crate) fn disable() {
    // A sandbox may forbid the call. The process then only uses more memory.
    let _ignored = nix::sys::prctl::set_thp_disable(true);
}
