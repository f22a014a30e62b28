//! `chancery completions man`: generates man pages from the command-line definitions.

use std::path::PathBuf;

use clap::Args;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::output;

/// Arguments of `man`.
#[derive(Args, Debug)]
pub(crate) struct ManArgs {
    /// Output directory; one page is written per command
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

/// Writes the man pages.
pub(crate) fn run(args: &ManArgs, root: clap::Command) -> Result<(), Failure> {
    let failed = |error: std::io::Error| {
        Failure::new(Exit::Failed, format!("cannot write to `{}`: {error}", args.out.display()))
    };
    std::fs::create_dir_all(&args.out).map_err(failed)?;
    clap_mangen::generate_to(root, &args.out).map_err(failed)?;
    output::note(&format!("man pages → {}", args.out.display()));
    Ok(())
}
