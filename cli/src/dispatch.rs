//! Maps each parsed command to the function that runs it.

use clap::CommandFactory as _;
use types::Reason;

use crate::args::{Cli, Command};
use crate::commands::{
    agent, alias, approval, attestor, audit, ca, cluster, completions, crypto, entry, federation, group, identity,
    init, issuer, journal, key, login, man, namespace, operator, policy, role, seal, svid, token, version, whoami,
};
use crate::context::Context;
use crate::failure::Failure;
#[cfg(feature = "server")]
use crate::{
    commands::{backup, server},
    dev,
};

/// Runs the parsed command.
pub(crate) async fn dispatch(cli: Cli) -> Result<(), Failure> {
    let context = Context::new(cli.globals.with_named_context()?);
    let result = match cli.command {
        Command::Init(args) => init::run(args, &context).await,
        #[cfg(feature = "server")]
        Command::Server(args) => server::run(args).await,
        #[cfg(feature = "server")]
        Command::Doctor(args) => crate::commands::doctor::run(args, &context).await,
        Command::Status => cluster::run(cluster::ClusterCommand::Status, &context).await,
        Command::Agent(command) => agent::run(command, &context).await,
        #[cfg(feature = "server")]
        Command::Dev(args) => dev::run(args, context.format()).await,
        #[cfg(feature = "server")]
        Command::DevWorkload(args) => dev::workload::run(args).await,
        Command::Kubernetes(command) => crate::commands::kubernetes::run(command, &context).await,
        Command::Key(command) => key::run(command, &context).await,
        Command::Alias(command) => alias::run(command, &context).await,
        Command::Encrypt(args) => crypto::encrypt::run(args, &context).await,
        Command::Decrypt(args) => crypto::decrypt::run(args, &context).await,
        Command::DecryptResponse(args) => crypto::recipient::run(args, &context).await,
        Command::Rewrap(args) => crypto::rewrap::run(args, &context).await,
        Command::DataKey(args) => crypto::data_key::run(args, &context).await,
        Command::Random(args) => crypto::random::run(&args, &context).await,
        Command::Sign(args) => crypto::sign::run(args, &context).await,
        Command::Verify(args) => crypto::sign::run_verify(args, &context).await,
        Command::Mac(command) => crypto::mac::run(command, &context).await,
        Command::Mask(args) => crate::commands::masking::mask(args, &context).await,
        Command::Unmask(args) => crate::commands::masking::unmask(args, &context).await,
        Command::Remask(args) => crate::commands::masking::remask(args, &context).await,
        Command::Subject(command) => crate::commands::subject::run(command, &context).await,
        Command::Hold(command) => crate::commands::hold::run(command, &context).await,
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
        Command::Group(command) => group::run(command, &context).await,
        Command::User(command) => crate::commands::user::run(command, &context).await,
        Command::Risk(command) => crate::commands::risk::run(command, &context).await,
        Command::Response(command) => crate::commands::response::run(command, &context).await,
        Command::Compliance(command) => crate::commands::compliance::run(command, &context).await,
        Command::Detect(command) => crate::commands::detect::run(command, &context).await,
        Command::Finding(command) => crate::commands::finding::run(command, &context).await,
        Command::Policy(command) => policy::run(command, &context).await,
        Command::Seal(command) => seal::run(command, &context).await,
        Command::Audit(command) => audit::run(command, &context).await,
        Command::Security(command) => crate::commands::security::run(command, &context).await,
        Command::Journal(command) => journal::run(command, &context),
        #[cfg(feature = "server")]
        Command::Backup(command) => backup::run(command, &context).await,
        Command::Ca(command) => ca::run(command, &context).await,
        Command::Pki(command) => crate::commands::pki::run(command, &context).await,
        Command::Bundle(command) => ca::run_bundle(command, &context).await,
        Command::Issuer(command) => issuer::run(command, &context).await,
        Command::Token(command) => token::run(command, &context).await,
        Command::Login(args) => login::run(args, &context).await,
        Command::Logout => login::logout(&context).await,
        Command::Console(args) => crate::commands::console::run(args, &context).await,
        Command::Context(command) => crate::commands::context::run(command, &context),
        Command::Pin(command) => crate::commands::pin::run(command, &context).await,
        Command::Whoami => whoami::run(&context).await,
        Command::Completions(args) => completions::run(&args, Cli::command()),
        Command::Man(args) => man::run(&args, Cli::command()),
        Command::Version => version::run(&context),
    };
    if result.is_ok() {
        context.update_trust_cache().await;
        context.print_notes();
    }
    let result = result.map_err(|failure| context.explain_rejection(failure));
    // If the namespace itself does not exist, suggest listing namespaces instead of listing that namespace's contents.
    result.map_err(|failure| failure.hint_if_mentions(Reason::NotFound, "namespace `", "chancery namespace list"))
}
