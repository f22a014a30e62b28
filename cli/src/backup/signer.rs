//! The option that chooses whose signature a backup must have.

use clap::Args;
use cli_common::{Context, Exit, Failure};
use types::SpkiHash;

/// Options that select which cluster key must have signed a backup.
#[derive(Args, Debug, Default)]
pub(crate) struct SignerArgs {
    /// Accept a file signed by any cluster, not only by that of `--cluster-key` or `--credentials`
    #[arg(long)]
    any_cluster: bool,
}

impl SignerArgs {
    /// Returns the hashes of the cluster keys that may have signed the file, newest last. Empty if any signer is
    /// accepted.
    pub(crate) fn pinned_keys(&self, context: &Context) -> Result<Vec<SpkiHash>, Failure> {
        if self.any_cluster && context.is_explicit("cluster-key") {
            return Err(Failure::new(Exit::Usage, "`--any-cluster` cannot be used with `--cluster-key`"));
        }
        if self.any_cluster {
            return Ok(Vec::new());
        }
        if !context.cluster_keys().is_empty() {
            return Ok(context.cluster_keys().to_vec());
        }
        let Some((_, profile)) = context.saved_cluster()? else {
            let text =
                "cannot verify the signer: no cluster key was given, and there are no local credentials for a cluster";
            return Err(Failure::new(Exit::Usage, text)
                .hint("--cluster-key with the hash that `chancery init` printed, or --any-cluster"));
        };
        Ok(vec![profile.cluster_key_hash])
    }
}
