//! `chancery version`: prints the version of this program.

use cli_common::{Context, Failure};
use serde_json::json;

/// Prints the version.
pub(crate) fn run(context: &Context) -> Result<(), Failure> {
    let version = env!("CARGO_PKG_VERSION");
    context.print_as(&json!({ "version": version }), &format!("chancery {version}"))
}
