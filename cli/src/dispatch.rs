//! Maps each parsed command to the function that runs it.

use std::future::ready;

use clap::CommandFactory as _;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use types::Reason;

use crate::args::{Cli, Command};
use crate::commands::{
    agent, alias, approval, attestor, audit, aws, ca, cluster, completions, compliance, console, crypto, detect, entry,
    federation, finding, group, hold, identity, init, issuer, journal, key, kubernetes, login, login_role, man,
    masking, mount, namespace, operator, pin, pki, policy, response, risk, role, seal, security, subject, svid, token,
    user, version, whoami,
};
use crate::context::Context;
use crate::failure::Failure;
#[cfg(feature = "server")]
use crate::{
    commands::{backup, doctor, server},
    dev,
};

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
    result.map_err(|failure| failure.hint_if_mentions(Reason::NotFound, "namespace `", "chancery namespace list"))
}

/// Returns the command's future. Boxing each one keeps the commands out of a single, very large state machine.
fn start(command: Command, context: &Context) -> LocalBoxFuture<'_, Result<(), Failure>> {
    match command {
        Command::Init(args) => init::run(args, context).boxed_local(),
        #[cfg(feature = "server")]
        Command::Server(args) => server::run(args).boxed_local(),
        #[cfg(feature = "server")]
        Command::Doctor(args) => doctor::run(args, context).boxed_local(),
        Command::Status => cluster::run(cluster::ClusterCommand::Status, context).boxed_local(),
        Command::Agent(command) => agent::run(command, context).boxed_local(),
        #[cfg(feature = "server")]
        Command::Dev(args) => dev::run(args, context.format()).boxed_local(),
        #[cfg(feature = "server")]
        Command::DevWorkload(args) => dev::workload::run(args).boxed_local(),
        Command::Kubernetes(command) => kubernetes::run(command, context).boxed_local(),
        Command::Key(command) => key::run(command, context).boxed_local(),
        Command::Alias(command) => alias::run(command, context).boxed_local(),
        Command::Mount(command) => mount::run(command, context).boxed_local(),
        Command::Aws(command) => aws::run(command, context).boxed_local(),
        Command::Encrypt(args) => crypto::encrypt::run(args, context).boxed_local(),
        Command::Decrypt(args) => crypto::decrypt::run(args, context).boxed_local(),
        Command::DecryptResponse(args) => crypto::recipient::run(args, context).boxed_local(),
        Command::Rewrap(args) => crypto::rewrap::run(args, context).boxed_local(),
        Command::DataKey(args) => crypto::data_key::run(args, context).boxed_local(),
        Command::Random(args) => async move { crypto::random::run(&args, context).await }.boxed_local(),
        Command::Sign(args) => crypto::sign::run(args, context).boxed_local(),
        Command::Verify(args) => crypto::sign::run_verify(args, context).boxed_local(),
        Command::Mac(command) => crypto::mac::run(command, context).boxed_local(),
        Command::Mask(args) => masking::mask(args, context).boxed_local(),
        Command::Unmask(args) => masking::unmask(args, context).boxed_local(),
        Command::Remask(args) => masking::remask(args, context).boxed_local(),
        Command::Migrate(command) => crate::commands::migrate::run(command, context).boxed_local(),
        Command::Subject(command) => subject::run(command, context).boxed_local(),
        Command::Hold(command) => hold::run(command, context).boxed_local(),
        Command::Namespace(command) => namespace::run(command, context).boxed_local(),
        Command::Entry(command) => entry::run(command, context).boxed_local(),
        Command::Identity(command) => identity::run(command, context).boxed_local(),
        Command::Federation(command) => federation::run(command, context).boxed_local(),
        Command::Attestor(command) => attestor::run(command, context).boxed_local(),
        Command::Svid(command) => svid::run(command, context).boxed_local(),
        Command::Cluster(command) => cluster::run(command, context).boxed_local(),
        Command::Approval(command) => approval::run(command, context).boxed_local(),
        Command::Operator(command) => operator::run(command, context).boxed_local(),
        Command::Role(command) => role::run(command, context).boxed_local(),
        Command::Group(command) => group::run(command, context).boxed_local(),
        Command::User(command) => user::run(command, context).boxed_local(),
        Command::Risk(command) => risk::run(command, context).boxed_local(),
        Command::Response(command) => response::run(command, context).boxed_local(),
        Command::Compliance(command) => compliance::run(command, context).boxed_local(),
        Command::Detect(command) => detect::run(command, context).boxed_local(),
        Command::Finding(command) => finding::run(command, context).boxed_local(),
        Command::Policy(command) => policy::run(command, context).boxed_local(),
        Command::Seal(command) => seal::run(command, context).boxed_local(),
        Command::Audit(command) => audit::run(command, context).boxed_local(),
        Command::Security(command) => security::run(command, context).boxed_local(),
        Command::Journal(command) => ready(journal::run(command, context)).boxed_local(),
        #[cfg(feature = "server")]
        Command::Backup(command) => backup::run(command, context).boxed_local(),
        Command::Ca(command) => ca::run(command, context).boxed_local(),
        Command::Pki(command) => pki::run(command, context).boxed_local(),
        Command::Bundle(command) => ca::run_bundle(command, context).boxed_local(),
        Command::Issuer(command) => issuer::run(command, context).boxed_local(),
        Command::LoginRole(command) => login_role::run(command, context).boxed_local(),
        Command::Token(command) => token::run(command, context).boxed_local(),
        Command::Login(args) => login::run(args, context).boxed_local(),
        Command::Logout => login::logout(context).boxed_local(),
        Command::Console(args) => console::run(args, context).boxed_local(),
        Command::Context(command) => ready(crate::commands::context::run(command, context)).boxed_local(),
        Command::Pin(command) => pin::run(command, context).boxed_local(),
        Command::Whoami => whoami::run(context).boxed_local(),
        Command::Completions(args) => ready(completions::run(&args, Cli::command())).boxed_local(),
        Command::Man(args) => ready(man::run(&args, Cli::command())).boxed_local(),
        Command::Version => ready(version::run(context)).boxed_local(),
    }
}
