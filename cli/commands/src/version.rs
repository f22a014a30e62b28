//! `chancery version`: prints the version of this program.

use serde_json::json;

use crate::context::Context;
use crate::failure::Failure;

/// Prints the version.
pub(crate) fn run(context: &Context) -> Result<(), Failure> {
    let version = env!("CARGO_PKG_VERSION");
    context.print_as(&json!({ "version": version }), &format!("chancery {version}"))
}
