//! Maps each parsed command to the function that runs it.

use std::future::ready;

use clap::CommandFactory as _;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use types::Reason;

use crate::args::groups::{self, Agent, Auth, Backup, Ca, Cluster, Crypto, Key, Privacy, Security};
use crate::args::{Cli, Command, global_flags};
use crate::commands::{
    agent, alias, approval, attestor, audit, aws, ca, cluster, completions, compliance, console, crypto, detect, entry,
    federation, finding, group, hold, identity, identity_provider, init, journal, key, kubernetes, login, login_role,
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
    let result =
        result.map_err(|failure| failure.hint_if_mentions(Reason::NotFound, "namespace `", "chancery namespace list"));
    match context.explicit_namespace() {
        Some(name) => result.map_err(|failure| failure.map_text(|text| global_flags::add_namespace(text, name))),
        None => result,
    }
}

/// Returns the command's future. Boxing each one keeps the commands out of a single, very large state machine.
fn start(command: Command, context: &Context) -> LocalBoxFuture<'_, Result<(), Failure>> {
    match command {
        #[cfg(feature = "server")]
        Command::Dev(args) => dev::run(args, context.format()).boxed_local(),
        Command::Init(args) => init::run(args, context).boxed_local(),
        #[cfg(feature = "server")]
        Command::Server(args) => server::run(args).boxed_local(),
        Command::Status => cluster::run(cluster::ClusterCommand::Status, context).boxed_local(),
        Command::Console(args) => console::run(args, context).boxed_local(),
        #[cfg(feature = "server")]
        Command::Doctor(args) => doctor::run(args, context).boxed_local(),
        Command::Key(Key::Own(command)) => key::run(command, context).boxed_local(),
        Command::Key(Key::Alias(command)) => alias::run(command, context).boxed_local(),
        Command::Encrypt(args) => crypto::encrypt::run(args, context).boxed_local(),
        Command::Decrypt(args) => crypto::decrypt::run(args, context).boxed_local(),
        Command::Crypto(Crypto::DecryptResponse(args)) => crypto::recipient::run(args, context).boxed_local(),
        Command::Crypto(Crypto::Rewrap(args)) => crypto::rewrap::run(args, context).boxed_local(),
        Command::Crypto(Crypto::DataKey(args)) => crypto::data_key::run(args, context).boxed_local(),
        Command::Crypto(Crypto::Random(args)) => async move { crypto::random::run(&args, context).await }.boxed_local(),
        Command::Crypto(Crypto::Sign(args)) => crypto::sign::run(args, context).boxed_local(),
        Command::Crypto(Crypto::Verify(args)) => crypto::sign::run_verify(args, context).boxed_local(),
        Command::Crypto(Crypto::Mac(command)) => crypto::mac::run(command, context).boxed_local(),
        Command::Privacy(Privacy::Mask(args)) => masking::mask(args, context).boxed_local(),
        Command::Privacy(Privacy::Unmask(args)) => masking::unmask(args, context).boxed_local(),
        Command::Privacy(Privacy::Remask(args)) => masking::remask(args, context).boxed_local(),
        Command::Privacy(Privacy::Subject(command)) => subject::run(command, context).boxed_local(),
        Command::Privacy(Privacy::Hold(command)) => hold::run(command, context).boxed_local(),
        Command::Entry(command) => entry::run(command, context).boxed_local(),
        Command::Agent(Agent::Own(command)) => agent::run(command, context).boxed_local(),
        Command::Agent(Agent::Attestor(command)) => attestor::run(command, context).boxed_local(),
        Command::Agent(Agent::Svid(command)) => svid::run(command, context).boxed_local(),
        Command::Ca(Ca::Own(command)) => ca::run(command, context).boxed_local(),
        Command::Ca(Ca::Federation(command)) => federation::run(command, context).boxed_local(),
        Command::Ca(Ca::Bundle(command)) => ca::run_bundle(command, context).boxed_local(),
        Command::Pki(command) => pki::run(command, context).boxed_local(),
        Command::Auth(Auth::Aws(command)) => aws::run(command, context).boxed_local(),
        Command::Auth(Auth::Approval(command)) => approval::run(command, context).boxed_local(),
        Command::Auth(Auth::Operator(command)) => operator::run(command, context).boxed_local(),
        Command::Auth(Auth::Group(command)) => group::run(command, context).boxed_local(),
        Command::Auth(Auth::User(command)) => user::run(command, context).boxed_local(),
        Command::Auth(Auth::IdentityProvider(command)) => identity_provider::run(command, context).boxed_local(),
        Command::Auth(Auth::LoginRole(command)) => login_role::run(command, context).boxed_local(),
        Command::Auth(Auth::Token(command)) => token::run(command, context).boxed_local(),
        Command::Auth(Auth::Login(args)) => login::run(args, context).boxed_local(),
        Command::Auth(Auth::Logout) => login::logout(context).boxed_local(),
        Command::Auth(Auth::Whoami) => whoami::run(context).boxed_local(),
        Command::Role(command) => role::run(command, context).boxed_local(),
        Command::Policy(command) => policy::run(command, context).boxed_local(),
        Command::Namespace(command) => namespace::run(command, context).boxed_local(),
        Command::Audit(command) => audit::run(command, context).boxed_local(),
        Command::Security(Security::Own(command)) => security::run(command, context).boxed_local(),
        Command::Security(Security::Identity(command)) => identity::run(command, context).boxed_local(),
        Command::Security(Security::Risk(command)) => risk::run(command, context).boxed_local(),
        Command::Security(Security::Response(command)) => response::run(command, context).boxed_local(),
        Command::Security(Security::Compliance(command)) => compliance::run(command, context).boxed_local(),
        Command::Security(Security::Detect(command)) => detect::run(command, context).boxed_local(),
        Command::Security(Security::Finding(command)) => finding::run(command, context).boxed_local(),
        Command::Cluster(Cluster::Own(command)) => cluster::run(command, context).boxed_local(),
        Command::Cluster(Cluster::Mount(command)) => mount::run(command, context).boxed_local(),
        Command::Seal(command) => seal::run(command, context).boxed_local(),
        #[cfg(feature = "server")]
        Command::Backup(Backup::Own(command)) => backup::run(command, context).boxed_local(),
        Command::Backup(Backup::Journal(command)) => ready(journal::run(command, context)).boxed_local(),
        Command::Migrate(command) => crate::commands::migrate::run(command, context).boxed_local(),
        Command::Kubernetes(command) => kubernetes::run(command, context).boxed_local(),
        Command::Context(groups::Context::Own(command)) => {
            ready(crate::commands::context::run(command, context)).boxed_local()
        }
        Command::Context(groups::Context::Pin(command)) => pin::run(command, context).boxed_local(),
        Command::Completions(args) => ready(completions::run(&args, Cli::command())).boxed_local(),
        Command::Version => ready(version::run(context)).boxed_local(),
        #[cfg(feature = "server")]
        Command::DevWorkload(args) => dev::workload::run(args).boxed_local(),
    }
}
