//! Lets the tests of one crate reuse the build of the whole workspace.
//!
//! Cargo enables only the features that the selected packages need, so `cargo test -p NAME` compiles many libraries a
//! second time. This package's dependencies enable all features that the workspace does, and `make test` selects it
//! beside the crate under test. `tests/tidy` checks that none is missing.

use {cli as _, serde_json as _, tidy as _, tokio as _};
