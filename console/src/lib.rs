//! The web console: pages over the API, called as the logged-in user (docs/adr/0029-console.md).

mod pages;
mod session;

use std::sync::Arc;

/// The state that all of the console's routes share. Clones are cheap.
#[derive(Clone)]
pub struct Console(Arc<()>);
