//! Reads mounts for the routes that show or change their settings.

use kms::vault::{OTHER_ENGINES_OPTION, short_hash};
use proto::compat::v1 as wire;

use crate::call::Call;
use crate::reply::Error;

/// Returns all mounts, if the caller may list them.
pub(crate) async fn list(call: &Call<'_>) -> Result<Vec<wire::Mount>, Error> {
    Ok(call.client.invoke(wire::ListMountsRequest {}).await?.mounts)
}

/// Returns the mount at a path, with its options.
pub(crate) async fn find(call: &Call<'_>, path: &str) -> Result<wire::Mount, Error> {
    let mounts = list(call).await?;
    let hash = short_hash(path);
    let stays = mounts.iter().filter_map(|it| it.vault_options.get(OTHER_ENGINES_OPTION)).any(|it| it.contains(&hash));
    match mounts.into_iter().find(|mount| mount.path == path) {
        Some(mount) => Ok(mount),
        None if stays => Err(Error::stays_in_vault("this mount's engine stays in Vault")),
        // Terraform recognizes a missing mount by these words, and removes it from its state.
        None => Err(Error::invalid(format!("No secret engine mount at {path:.128}/"))),
    }
}
