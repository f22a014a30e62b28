//! `chancery completions`: prints a shell completion script, or writes the man pages.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use cli_common::{Failure, output};

/// Arguments of `completions`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct CompletionsArgs {
    /// Shell to generate completions for
    #[arg(required = true)]
    shell: Option<clap_complete::Shell>,
    #[command(subcommand)]
    command: Option<CompletionsCommand>,
}

#[derive(Subcommand, Debug)]
enum CompletionsCommand {
    /// Generate man pages
    Man {
        /// Output directory; one page is written per command
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
}

/// Runs `completions`.
pub(crate) fn run(args: &CompletionsArgs, mut root: clap::Command) -> Result<(), Failure> {
    if let Some(CompletionsCommand::Man { out }) = &args.command {
        return write_man_pages(out, root);
    }
    let mut script = Vec::new();
    if let Some(shell) = args.shell {
        clap_complete::generate(shell, &mut root, "chancery", &mut script);
    }
    output::print_line(String::from_utf8_lossy(&script).trim_end())
}

fn write_man_pages(out: &Path, root: clap::Command) -> Result<(), Failure> {
    let failed = |error: std::io::Error| Failure::from_file_error("write to", out, &error);
    std::fs::create_dir_all(out).map_err(failed)?;
    clap_mangen::generate_to(root, out).map_err(failed)?;
    output::note(&format!("man pages → {}", out.display()));
    Ok(())
}
