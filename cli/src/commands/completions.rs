//! `chancery completions`: prints a shell completion script.

use clap::Args;

use crate::failure::Failure;
use crate::output;

/// Arguments of `completions`.
#[derive(Args, Debug)]
pub(crate) struct CompletionsArgs {
    /// Shell to generate completions for
    shell: clap_complete::Shell,
}

/// Prints a completion script.
pub(crate) fn run(args: &CompletionsArgs, mut root: clap::Command) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut root, "chancery", &mut script);
    output::print_line(String::from_utf8_lossy(&script).trim_end())
}
