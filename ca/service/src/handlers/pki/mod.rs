//! `PkiService`: certificate issuers, profiles and the inventory of certificates (`docs/spec/pki.md`).
//!
//! Handlers that sign or verify build their whole command on a blocking thread, in `Mutation::prepare`. `apply` then
//! checks it against the current state.

mod certificates;
mod generated_key;
mod issuance;
mod issuer_import;
mod issuer_versions;
mod issuers;
mod profiles;

use std::sync::Arc;

use kernel::keystore::keyring::Keyring;
use kernel::node::unsealed::{ProposalError, UnsealedNode};
use kernel::pipeline::mutation::{MutationContext, Prepared};
use state::{Command, State};
use types::{NamespaceName, Refusal};

/// A function that builds a command, and may take milliseconds of CPU time.
pub(super) type CommandBuilder = Box<dyn FnOnce(&Keyring, &State) -> Result<Command, Refusal> + Send>;

/// Runs `build` on a blocking thread, in the turn of a namespace or of the cluster. [`prepared_command`] returns its result.
pub(super) async fn prepare_command(
    unsealed: &UnsealedNode,
    namespace: Option<&NamespaceName>,
    build: CommandBuilder,
) -> Result<Prepared, ProposalError> {
    // A refusal from here is final, so a new leader must not base it on a stale state.
    let state = unsealed.fresh_state().await?;
    let keyring = Arc::clone(&unsealed.keyring);
    let command = unsealed.keyring.run_blocking(namespace, move || build(&keyring, &state)).await;
    Ok(Prepared::new(command?))
}

pub(super) fn prepared_command(context: &MutationContext<'_>) -> Result<Command, Refusal> {
    let unprepared = || Refusal::invalid("this request cannot be a step of a plan: send it directly");
    context.prepared.get::<Command>().cloned().ok_or_else(unprepared)
}
