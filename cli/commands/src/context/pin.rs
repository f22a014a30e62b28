//! `chancery context pin`: changes the cluster key that a credentials directory trusts, after a compromise recovery has
//! replaced that key (docs/spec/membership.md, pinning).

use chancery_client::{Client, Config, Error};
use clap::Subcommand;
use cli_common::input::values::now;
use cli_common::output::note;
use cli_common::{Context, Exit, Failure};
use crypto::sign::P256Signer;
use serde_json::json;
use transport::tls::Identity;

const PIN_HINT: &str = "pass `--cluster-key` with the hash that `chancery cluster recovery show-pins` prints on a node";

/// Subcommands of `pin`.
#[derive(Subcommand, Debug)]
pub(crate) enum PinCommand {
    /// Make the credentials of the current context, or of `--credentials`, trust only the key in `--cluster-key`
    ///
    /// Get the hash from an admin, over a channel that does not depend on the cluster. Never copy it from an error
    /// message. Nothing is changed unless a node of the same cluster proves that it has the key. A key that
    /// these credentials have already replaced is refused.
    Set,
}

/// Runs a `pin` subcommand.
pub(crate) async fn run(command: PinCommand, context: &Context) -> Result<(), Failure> {
    let PinCommand::Set = command;
    // CHANCERY_CLUSTER_KEY probably still holds the replaced key.
    let Some(key) = context.cluster_key().filter(|_| context.is_explicit("cluster-key")) else {
        return Err(Failure::new(Exit::Usage, "no cluster key was given").hint(PIN_HINT));
    };
    let path = context.credentials_dir()?;
    let Some((dir, profile)) = context.saved_cluster()? else {
        let message = format!("there are no credentials for a cluster in `{}`", path.display());
        return Err(Failure::new(Exit::Usage, message).hint("--credentials DIR, or `chancery context use NAME`"));
    };
    // Any client key may fetch the trust document, so the operator's key can stay encrypted.
    let identity = Identity::self_signed(&P256Signer::generate(), &profile.name, now())?;
    let endpoints = if context.addresses().is_empty() { dir.endpoints(&profile) } else { context.addresses().to_vec() };
    let config = Config { timeout: context.timeout(), ..Config::new(endpoints, identity, key) };
    let client = Client::connect(config).await.map_err(|error| match error {
        Error::Trust(_) => Failure::from(error).hint(PIN_HINT),
        _ => Failure::from(error),
    })?;
    let document = client.trust_document();
    dir.check_pin(&profile, &document).map_err(|error| Failure::from(Error::from(error)).hint(PIN_HINT))?;
    if context.dry_run() {
        note("note: dry run: nothing was changed");
    } else {
        dir.set_pin(&profile, &document).map_err(Error::from)?;
    }
    let view = json!({
        "cluster_id": profile.cluster_id.to_string(),
        "cluster_key_hash": key.to_hex(),
        "previous_cluster_key_hash": profile.cluster_key_hash.to_hex(),
        "credentials_dir": path.display().to_string(),
    });
    context.print_as(&view, &format!("pinned {} to cluster key {key}", path.display()))
}
