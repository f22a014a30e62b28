//! The `fuzz` binary: runs targets, replays inputs and regenerates seeds. `make fuzz` builds it with coverage
//! instrumentation.

#![expect(clippy::print_stdout, reason = "a child process reports its summary to the parent on stdout")]

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use fuzz::engine::{Target, corpus, probe, run, supervise};
use fuzz::targets;

/// Maximum total size of the committed seeds of one target.
const SEED_BYTES_MAX: usize = 4_096;

#[derive(Parser)]
#[command(about = "Run coverage-guided fuzzing on the decoders of untrusted input")]
struct Arguments {
    #[command(subcommand)]
    command: FuzzCommand,
}

#[derive(Subcommand)]
enum FuzzCommand {
    /// List the fuzz targets.
    List,
    /// Run each target for a fixed time.
    Run {
        /// Seconds to run each target.
        #[arg(long, default_value_t = 60)]
        seconds: u64,
        /// Seed for the random number generator.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Name prefixes of the targets to run. Defaults to all targets.
        names: Vec<String>,
    },
    /// Run one target on one input file.
    Replay {
        /// Target name.
        name: String,
        /// Path of the input file.
        file: PathBuf,
    },
    /// Regenerate fuzz/corpus, keeping a few kilobytes of inputs per target that add coverage to the generated seeds.
    Seeds,
    /// Run one target as a child process of `run`.
    #[command(hide = true)]
    Child {
        /// Target name.
        name: String,
        /// Seconds to run the target.
        seconds: u64,
        /// Seed for the random number generator.
        seed: u64,
    },
}

fn main() -> ExitCode {
    match execute(Arguments::parse().command) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            supervise::say(&format!("fuzz: {error}"));
            ExitCode::FAILURE
        }
    }
}

fn execute(command: FuzzCommand) -> Result<bool, Box<dyn std::error::Error>> {
    // Format and discard log events, so that logging of untrusted input is fuzzed too.
    tracing_subscriber::fmt().with_writer(std::io::sink).init();
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let dirs = supervise::Folders { seeds: root.join("corpus"), work: root.with_file_name("target").join("fuzz") };
    match command {
        FuzzCommand::List => targets::ALL.iter().for_each(|target| println!("{}", target.name)),
        FuzzCommand::Run { seconds, seed, names } => {
            if probe::edges() == 0 {
                return Err("this build has no coverage instrumentation: run `make fuzz`".into());
            }
            let selected =
                |target: &&Target| names.is_empty() || names.iter().any(|name| target.name.starts_with(name));
            let selected: Vec<Target> = targets::ALL.iter().filter(selected).copied().collect();
            if selected.is_empty() {
                return Err(format!("no target matches {names:?}: run `fuzz list`").into());
            }
            return Ok(supervise::run(&selected, seconds, seed, &dirs)?);
        }
        FuzzCommand::Replay { name, file } => run::replay(find_target(&name)?, &std::fs::read(file)?),
        FuzzCommand::Seeds => {
            for target in targets::ALL {
                let dir = dirs.seeds.join(target.name);
                let inputs = corpus::read(&dir)?.into_iter().chain(corpus::read(&dirs.found(target.name))?);
                let minimized = run::distil(target, inputs.map(|(_, input)| input).collect(), SEED_BYTES_MAX);
                if dir.exists() {
                    std::fs::remove_dir_all(&dir)?;
                }
                minimized.iter().try_for_each(|input| corpus::write(&dir, input).map(drop))?;
            }
            std::fs::remove_dir_all(fuzz::engine::scratch(std::process::id()))?;
        }
        FuzzCommand::Child { name, seconds, seed } => {
            let options = run::Options {
                length: Duration::from_secs(seconds),
                seed,
                seeds: dirs.seeds.join(&name),
                found: dirs.found(&name),
                current: dirs.current(&name),
            };
            println!("{}", serde_json::to_string(&run::run(find_target(&name)?, &options)?)?);
        }
    }
    Ok(true)
}

fn find_target(name: &str) -> Result<&'static Target, String> {
    let matching = targets::ALL.iter().find(|target| target.name == name);
    matching.ok_or_else(|| format!("unknown target `{name}`: run `fuzz list`"))
}
