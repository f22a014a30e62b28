//! `chancery crypto`: the operations with a key other than `encrypt` and `decrypt`.

mod data_key;
mod mac;
mod random;
mod recipient;
mod rewrap;
mod sign;

use clap::Subcommand;
use cli_common::{Context, Failure};

/// Subcommands of `crypto`.
#[derive(Subcommand, Debug)]
pub(crate) enum CryptoCommand {
    /// Sign a file or stdin
    Sign(sign::SignArgs),
    /// Verify a signature
    Verify(sign::VerifyArgs),
    /// Compute and verify message authentication codes
    #[command(subcommand)]
    Mac(mac::MacCommand),
    /// Move ciphertexts, files or whole directories to the primary version of a key
    Rewrap(rewrap::RewrapArgs),
    /// Generate a data key
    DataKey(data_key::DataKeyArgs),
    /// Generate random bytes
    Random(random::RandomArgs),
    /// Decrypt a plaintext or data key that was returned encrypted to a recipient; works offline
    DecryptResponse(recipient::DecryptResponseArgs),
}

/// Runs a `crypto` subcommand.
pub(crate) async fn run(command: CryptoCommand, context: &Context) -> Result<(), Failure> {
    match command {
        CryptoCommand::DecryptResponse(args) => recipient::run(args, context).await,
        CryptoCommand::Rewrap(args) => rewrap::run(args, context).await,
        CryptoCommand::DataKey(args) => data_key::run(args, context).await,
        CryptoCommand::Random(args) => random::run(&args, context).await,
        CryptoCommand::Sign(args) => sign::run(args, context).await,
        CryptoCommand::Verify(args) => sign::run_verify(args, context).await,
        CryptoCommand::Mac(command) => mac::run(command, context).await,
    }
}
