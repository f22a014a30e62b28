//! `chancery dev`: runs a cluster of real processes in one directory, and a tour of its features.
//!
//! The command starts this binary as nodes, an agent and workloads, and uses the same APIs as any other client. It is
//! for development only, because it uses unencrypted keys and the file seal.

mod console;
mod dev_cluster;
mod instructions;
mod layout;
mod ports;
mod process;
mod records;
mod report;
mod sample;
mod status;
mod step_error;
mod steps;
mod tour;
mod traffic;
mod wait;
mod workload;
mod workload_process;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use cli_common::output::{Format, note};
use cli_common::{CommandFuture, Exit, Failure};
use tokio::signal::unix::{SignalKind, signal};

use self::dev_cluster::DevCluster;
use self::layout::{Layout, SavedState};
use self::ports::Ports;
use self::report::{ReportFormat, Reporter, TourReport, print_line};
pub use self::workload::WorkloadArgs;

/// Default number of nodes.
const DEFAULT_NODES: u8 = 3;
/// Interval between checks, after the tour, that every process is still running.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Arguments of `dev`.
#[derive(Args, Debug)]
pub struct DevArgs {
    /// Store the cluster in this directory and reuse it on later runs [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Keep the temporary directory on exit
    #[arg(long, conflicts_with = "data_dir")]
    keep: bool,
    /// Exit after the tour; the exit code is 0 only if no step failed
    #[arg(long)]
    once: bool,
    /// Skip the tour. With `-o json`, print the address, the CA file and a token on one line when ready
    #[arg(long, conflicts_with_all = ["once", "file"])]
    no_tour: bool,
    /// API port of the first node, or 0 for any; it also uses the next six ports if they are free
    /// [default: 7443 if it is free]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// Number of nodes: 1, 3 or 5; with 1, the failover step is skipped [default: 3, or 1 with --no-tour]
    #[arg(long, value_name = "N", value_parser = parse_node_count)]
    nodes: Option<u8>,
    /// File to encrypt during the tour [default: README.md]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

/// Runs the tour, then waits for a signal unless `--once` is given. All child processes have exited when this returns.
pub fn start(args: DevArgs, format: Format) -> CommandFuture<'static> {
    Box::pin(run(args, format))
}

/// Returns the future that runs one of the tour's workloads.
pub fn start_workload(args: WorkloadArgs) -> CommandFuture<'static> {
    Box::pin(workload::run(args))
}

async fn run(args: DevArgs, format: Format) -> Result<(), Failure> {
    let shutdown = shutdown_signal()
        .map_err(|error| Failure::new(Exit::Failed, format!("cannot install signal handlers: {error}")))?;
    tokio::pin!(shutdown);
    if let Some(file) = &args.file {
        check_readable(file)?;
    }
    let mut cluster = open_cluster(&args)?;
    let report_format = if format == Format::Table { ReportFormat::Lines } else { ReportFormat::Json };
    if format == Format::Table {
        print_banner(&cluster, &args);
    }
    let mut reporter = Reporter::new(report_format);
    let start = async {
        if args.no_tour {
            return tour::skip(&mut cluster, &mut reporter).await;
        }
        tour::run(&mut cluster, &mut reporter, args.file.as_deref()).await;
        !args.once && cluster.client().is_ok()
    };
    let stays_up = tokio::select! {
        stays_up = start => Some(stays_up),
        () = &mut shutdown => None,
    };
    let outcome = match stays_up {
        None => Err(Failure::new(Exit::Failed, "interrupted during startup")),
        Some(true) => match instructions::prepare(&cluster).await {
            Ok(environment) => {
                let tour = reporter.finish(Some(&environment));
                if !args.no_tour
                    && let Err(error) = traffic::start(&mut cluster).await
                {
                    note(&format!("warning: cannot start the background traffic: {error}"));
                }
                // A test reads the JSON document, and its log should not get the tokens.
                if !(args.no_tour && report_format == ReportFormat::Json) {
                    print_instructions(&cluster, &environment, report_format).await;
                }
                run_until_shutdown(&mut cluster, &mut shutdown).await.and_then(|()| check_tour(&tour, &cluster))
            }
            Err(error) => Err(Failure::new(Exit::Failed, error.to_string())),
        },
        Some(false) => check_tour(&reporter.finish(None), &cluster),
    };
    cluster.stop().await;
    outcome
}

fn parse_node_count(text: &str) -> Result<u8, String> {
    match text {
        "1" => Ok(1),
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("a development cluster must have 1, 3 or 5 nodes".to_owned()),
    }
}

/// Checks that the file is readable, so that the error is reported before any process starts.
fn check_readable(file: &Path) -> Result<(), Failure> {
    let unreadable = |reason: &dyn std::fmt::Display| {
        Failure::new(Exit::Usage, format!("cannot read `{}`: {reason}", file.display()))
            .hint("--file with another file")
    };
    let metadata = std::fs::File::open(file).and_then(|file| file.metadata()).map_err(|error| unreadable(&error))?;
    if metadata.is_file() { Ok(()) } else { Err(unreadable(&"it is not a file")) }
}

/// Opens the cluster's directory and loads the state of an earlier run, if there is one.
fn open_cluster(args: &DevArgs) -> Result<DevCluster, Failure> {
    let layout = Layout::open(args.data_dir.as_deref(), args.keep)?;
    let saved_state = match layout.load_state()? {
        Some(saved_state) => check_port(check_node_count(saved_state, args.nodes)?, args.port)?,
        None => {
            let count = args.nodes.unwrap_or(if args.no_tour { 1 } else { DEFAULT_NODES });
            let ports = args.port.map_or_else(|| Ports::choose(count), |port| Ports::with_api_port(port, count));
            let ports = ports.map_err(|error| {
                Failure::new(Exit::Failed, format!("cannot reserve the ports: {error}")).hint("--port 0")
            })?;
            let saved_state = SavedState::new(ports);
            layout.save_state(&saved_state)?;
            saved_state
        }
    };
    let program = std::env::current_exe()
        .map_err(|error| Failure::new(Exit::Failed, format!("cannot locate the current executable: {error}")))?;
    DevCluster::new(layout, saved_state, program)
        .map_err(|error| Failure::new(Exit::Failed, format!("cannot find free ports: {error}")))
}

fn check_node_count(saved_state: SavedState, requested: Option<u8>) -> Result<SavedState, Failure> {
    let existing = saved_state.ports.len();
    match requested {
        Some(requested) if usize::from(requested) != existing => {
            let message = format!("the cluster in this directory was created with `--nodes {existing}`");
            Err(Failure::new(Exit::Conflict, message).hint("omit `--nodes`, or use another --data-dir"))
        }
        _ => Ok(saved_state),
    }
}

fn check_port(saved_state: SavedState, requested: Option<u16>) -> Result<SavedState, Failure> {
    match (saved_state.ports.first().map(|ports| ports.api.port()), requested) {
        (Some(existing), Some(requested)) if requested != 0 && requested != existing => {
            let message = format!("the cluster in this directory has port {existing}, not {requested}");
            Err(Failure::new(Exit::Conflict, message).hint("omit `--port`, or use another --data-dir"))
        }
        _ => Ok(saved_state),
    }
}

fn print_banner(cluster: &DevCluster, args: &DevArgs) {
    let root = cluster.layout.root().display();
    match (cluster.layout.is_temporary(), args.data_dir.is_some()) {
        (true, _) => {
            print_line("chancery dev   data in a temporary directory (removed on exit; use --data-dir to keep it)")
        }
        (false, true) => print_line(&format!("chancery dev   data in {root}")),
        (false, false) => print_line(&format!("chancery dev   data in {root} (kept)")),
    }
}

/// Returns a failure that names the failed steps, if there are any.
fn check_tour(tour: &TourReport, cluster: &DevCluster) -> Result<(), Failure> {
    if tour.ok {
        return Ok(());
    }
    let failed = tour.steps.iter().filter(|step| step.ok == Some(false)).map(|step| format!("`{}`", step.name));
    let message = format!("failed steps: {}", failed.collect::<Vec<_>>().join(", "));
    let hint = if cluster.layout.is_temporary() {
        "run again with --keep, and read the logs in its directory".to_owned()
    } else {
        format!("read the logs in {}", cluster.layout.path("logs").display())
    };
    Err(Failure::new(Exit::Failed, message).hint(hint))
}

async fn print_instructions(cluster: &DevCluster, environment: &report::Environment, report_format: ReportFormat) {
    let commands = instructions::commands(cluster, environment);
    let text = format!("\n{}\n\n{commands}", console::invitation(cluster).await);
    match report_format {
        ReportFormat::Lines => print_line(&text),
        ReportFormat::Json => note(&text), // keep stdout for the JSON document
    }
}

/// Keeps the cluster running until a signal arrives or a child process exits unexpectedly.
async fn run_until_shutdown(
    cluster: &mut DevCluster,
    shutdown: &mut (impl Future<Output = ()> + Unpin),
) -> Result<(), Failure> {
    let mut tick = tokio::time::interval(CHECK_INTERVAL);
    loop {
        tokio::select! {
            () = &mut *shutdown => return Ok(()),
            _ = tick.tick() => cluster.check_running().map_err(|error| Failure::new(Exit::Failed, error.to_string()))?,
        }
    }
}

/// Returns a future that resolves on SIGINT, SIGTERM or SIGHUP.
fn shutdown_signal() -> io::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    })
}

#[cfg(test)]
mod tests {
    use crate::*;

    #[test]
    fn node_count_is_one_three_or_five() {
        assert_eq!([parse_node_count("1"), parse_node_count("3"), parse_node_count("5")], [Ok(1), Ok(3), Ok(5)]);
        for invalid in ["0", "2", "4", "7", "three", ""] {
            assert!(parse_node_count(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn sample_must_be_regular_file() {
        let directory = tempfile::tempdir().expect("temp dir");
        assert!(check_readable(&directory.path().join("none")).is_err());
        assert!(
            check_readable(directory.path())
                .expect_err("a directory is rejected")
                .to_string()
                .contains("is not a file")
        );
        std::fs::write(directory.path().join("a"), "a").expect("writes");
        assert!(check_readable(&directory.path().join("a")).is_ok());
    }

    #[test]
    fn saved_cluster_rejects_different_node_count() {
        let saved_state = SavedState::new(Ports::choose(1).expect("chooses"));
        assert!(check_node_count(saved_state.clone(), None).is_ok());
        assert!(check_node_count(saved_state.clone(), Some(1)).is_ok());
        let message = check_node_count(saved_state, Some(3)).expect_err("node count differs").to_string();
        assert!(message.contains("was created with `--nodes 1`"), "{message}");
    }
}
