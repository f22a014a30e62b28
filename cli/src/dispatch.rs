//! Maps each parsed command to the function that runs it.

use std::future::ready;

use clap::CommandFactory as _;
use cli_common::{CommandFuture, Context, Failure};
use types::ResourceKind;

use crate::args::{Cli, Command, global_flags};
use crate::{agent, cluster, completions, init, kubernetes, version};
#[cfg(feature = "server")]
use crate::{backup, doctor, server};

/// Runs the parsed command.
pub(crate) async fn dispatch(cli: Cli) -> Result<(), Failure> {
    let context = Context::new(cli.globals.with_named_context()?);
    let result = start(cli.command, &context).await;
    if result.is_ok() {
        context.update_trust_cache().await;
        context.print_notes();
    }
    let result = result.map_err(|failure| context.explain_rejection(failure));
    // If the namespace itself does not exist, suggest listing namespaces instead of listing that namespace's contents.
    let result = result.map_err(|failure| failure.hint_if_missing(ResourceKind::Namespace, "chancery namespace list"));
    match context.explicit_namespace() {
        Some(name) => result.map_err(|failure| failure.map_text(|text| global_flags::add_namespace(text, name))),
        None => result,
    }
}

/// Returns the command's future. Boxing each one keeps the commands out of a single, very large state machine.
fn start(command: Command, context: &Context) -> CommandFuture<'_> {
    match command {
        #[cfg(feature = "server")]
        Command::Dev(args) => cli_dev::start(args, context.format()),
        Command::Init(args) => Box::pin(init::run(args, context)),
        #[cfg(feature = "server")]
        Command::Server(args) => Box::pin(server::run(args)),
        Command::Status => Box::pin(cluster::run(cluster::ClusterCommand::Status, context)),
        #[cfg(feature = "server")]
        Command::Doctor(args) => Box::pin(doctor::run(args, context)),
        Command::Client(command) => command.start(context),
        Command::Agent(command) => Box::pin(agent::run(command, context)),
        Command::Cluster(command) => Box::pin(cluster::run(command, context)),
        #[cfg(feature = "server")]
        Command::Backup(command) => Box::pin(backup::run(command, context)),
        Command::Migrate(command) => cli_migrate::start(command, context),
        Command::Kubernetes(command) => Box::pin(kubernetes::run(command, context)),
        Command::Completions(args) => Box::pin(ready(completions::run(&args, Cli::command()))),
        Command::Version => Box::pin(ready(version::run(context))),
        #[cfg(feature = "server")]
        Command::DevWorkload(args) => cli_dev::start_workload(args),
    }
}
