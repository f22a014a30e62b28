//! The CLI commands. Each module defines one command's arguments, API calls and output.

pub(crate) mod agent;
pub(crate) mod alias;
mod apply;
pub(crate) mod approval;
pub(crate) mod attestor;
pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod ca;
pub(crate) mod cluster;
pub(crate) mod completions;
pub(crate) mod crypto;
pub(crate) mod entry;
pub(crate) mod federation;
pub mod fuzzing;
pub(crate) mod identity;
pub(crate) mod init;
pub(crate) mod journal;
pub(crate) mod key;
pub(crate) mod man;
pub(crate) mod namespace;
pub(crate) mod operator;
mod pending_approval;
pub(crate) mod role;
pub(crate) mod seal;
pub(crate) mod server;
pub(crate) mod svid;
mod version;
pub(crate) mod whoami;

use types::Reason;

use crate::args::{Cli, Command};
use crate::context::Context;
use crate::dev;
use crate::failure::Failure;

/// Runs the parsed command.
pub(crate) async fn dispatch(cli: Cli) -> Result<(), Failure> {
    let context = Context::new(cli.globals);
    let result = match cli.command {
        Command::Init(args) => init::run(args, &context).await,
        Command::Server(args) => server::run(args).await,
        Command::Status => cluster::run(cluster::ClusterCommand::Status, &context).await,
        Command::Agent(command) => agent::run(command, &context).await,
        Command::Dev(args) => dev::run(args, context.format()).await,
        Command::DevWorkload(args) => dev::workload::run(args).await,
        Command::Key(command) => key::run(command, &context).await,
        Command::Alias(command) => alias::run(command, &context).await,
        Command::Encrypt(args) => crypto::encrypt::run(args, &context).await,
        Command::Decrypt(args) => crypto::decrypt::run(args, &context).await,
        Command::Rewrap(args) => crypto::rewrap::run(args, &context).await,
        Command::DataKey(args) => crypto::data_key::run(args, &context).await,
        Command::Random(args) => crypto::random::run(&args, &context).await,
        Command::Sign(args) => crypto::sign::run(args, &context).await,
        Command::Verify(args) => crypto::sign::run_verify(args, &context).await,
        Command::Mac(command) => crypto::mac::run(command, &context).await,
        Command::Namespace(command) => namespace::run(command, &context).await,
        Command::Entry(command) => entry::run(command, &context).await,
        Command::Identity(command) => identity::run(command, &context).await,
        Command::Federation(command) => federation::run(command, &context).await,
        Command::Attestor(command) => attestor::run(command, &context).await,
        Command::Svid(command) => svid::run(command, &context).await,
        Command::Cluster(command) => cluster::run(command, &context).await,
        Command::Approval(command) => approval::run(command, &context).await,
        Command::Operator(command) => operator::run(command, &context).await,
        Command::Role(command) => role::run(command, &context).await,
        Command::Seal(command) => seal::run(command, &context).await,
        Command::Audit(command) => audit::run(command, &context).await,
        Command::Journal(command) => journal::run(command, &context),
        Command::Backup(command) => backup::run(command, &context).await,
        Command::Ca(command) => ca::run(command, &context).await,
        Command::Bundle(command) => ca::run_bundle(command, &context).await,
        Command::Whoami => whoami::run(&context).await,
        Command::Completions(args) => completions::run(&args),
        Command::Man(args) => man::run(&args),
        Command::Version => version::run(&context),
    };
    if result.is_ok() {
        context.update_trust_cache().await;
        context.print_notes();
    }
    // If the namespace itself is missing, replace any hint to list its contents.
    result.map_err(|failure| failure.hint_if_mentions(Reason::NotFound, "namespace `", "chancery namespace list"))
}
