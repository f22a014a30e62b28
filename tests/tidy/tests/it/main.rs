//! Runs the repository checks on this workspace.

mod architecture;
mod shared_build;
