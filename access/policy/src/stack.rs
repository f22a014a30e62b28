//! Gives Cedar's recursive functions enough stack on any thread. The limits in [`crate::source`] bound the recursion.
//!
//! A new stack is only address space until it is used.

const MIB: usize = 1_024 * 1_024;

/// Runs Cedar's parser or validator.
pub(crate) fn for_parsing<T>(parse: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(32 * MIB, 64 * MIB, parse)
}

/// Runs Cedar's evaluator. An optimized build has much smaller frames, and can normally stay on the thread's stack.
pub(crate) fn for_evaluation<T>(evaluate: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(if cfg!(debug_assertions) { 16 * MIB } else { MIB }, 32 * MIB, evaluate)
}

/// Drops a value that contains Cedar expressions.
pub(crate) fn drop_expressions<T>(value: T) {
    stacker::maybe_grow(MIB / 4, 2 * MIB, || drop(value));
}
