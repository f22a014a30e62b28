//! Interoperability tests with third-party software: rust-spiffe, py-spiffe, OpenSSL, grpcio, Envoy, nginx, HAProxy,
//! PyJWT and pkilint.
//!
//! The same checks run against an agent backed by an in-process CA (`tests/it/in_process.rs`) and against a real
//! cluster (`tests/it/dev_cluster.rs`). The latter also runs the Rust client's examples, because users copy them.
//!
//! `cargo test` ignores the tests that need other programs. `make test-ignored` installs the packages of
//! `requirements.txt`, puts them on the `PATH`, and runs those tests.
#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stderr,
    clippy::indexing_slicing,
    reason = "tests fail by panicking and print their progress"
)]

pub mod aliases;
pub mod byok;
pub mod debian;
pub mod dev;
pub mod examples;
pub mod exec;
pub mod federation;
pub mod key_lifecycle;
pub mod openssl;
pub mod pki;
pub mod proxies;
pub mod quarantine;
pub mod verifiers;
pub mod workload;

/// Returns the root directory of the workspace.
#[must_use]
pub fn workspace_root() -> std::path::PathBuf {
    std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().expect("workspace root should exist")
}

/// Returns the `sh` code blocks in one section of a page in docs/operate.
fn shell_blocks(page: &str, section: &str) -> Vec<String> {
    let page = std::fs::read_to_string(workspace_root().join("docs/operate").join(page)).expect("reads");
    let section = page.split("\n## ").find(|text| text.starts_with(section)).expect("page should contain the section");
    let blocks = section.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    blocks.map(str::to_owned).collect()
}
