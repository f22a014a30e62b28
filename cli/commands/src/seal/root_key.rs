//! `chancery seal rotate-root-key` and `seal rekey`: rotate the root key, without or with new Shamir shares.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use chancery_client::Client;
use chancery_client::proto::cluster::v1::{
    CancelRootKeyRotationRequest, GetRootKeyRequest, RootKey, RotateRootKeyRequest, ShamirSeal, StagedRootKey,
};
use clap::Args;
use cli_common::input::values::parse_duration;
use cli_common::output::fields::{format_nodes, rfc3339};
use cli_common::output::{Format, note};
use cli_common::{Context, Exit, Failure};
use crypto::SecretBytes;
use prost::Message as _;
use transport::{private_file, seal_shares};
use types::{ClusterId, Millis, Reason};

use crate::shared::pending_approval::PendingFile;

/// Interval between polls of the rotation's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Arguments of `seal rotate-root-key`.
#[derive(Args, Debug)]
pub(crate) struct RotateRootKeyArgs {
    /// Cancel the root key rotation in progress
    #[arg(long, conflicts_with = "wait")]
    cancel: bool,
    /// How long to wait for completion, or 0s to return immediately; `seal status` shows the progress
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    wait: Millis,
}

/// Arguments of `seal rekey`.
#[derive(Args, Debug)]
pub(crate) struct RekeyArgs {
    /// New directory for the shares, one per file; give each file to a different person, then delete the directory
    #[arg(long, value_name = "DIR")]
    seal_shares_dir: PathBuf,
    /// Number of shares to generate
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u8).range(2..=i64::from(types::limits::SEAL_SHARES_MAX)))]
    seal_shares: u8,
    /// Number of shares needed to unseal a node
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(2..=i64::from(types::limits::SEAL_SHARES_MAX)))]
    seal_threshold: u8,
    /// How long to wait for completion, or 0s to return immediately; `seal status` shows the progress
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    wait: Millis,
}

/// Describes the active root key, and any rotation in progress.
pub(super) fn root_key_text(key: &RootKey) -> String {
    let active = match rfc3339(key.activate_time.as_ref()) {
        Some(since) => format!("root key {} has been active since {since}", key.epoch),
        None => format!("root key {} is active", key.epoch),
    };
    let Some(StagedRootKey { epoch, requested_by, new_shares, pending_nodes, .. }) = &key.staged else { return active };
    let shares = if *new_shares { " with new shares" } else { "" };
    let progress = match pending_nodes.as_slice() {
        [] => "all nodes have it".to_owned(),
        nodes => format!("waiting for {}", format_nodes(nodes)),
    };
    format!("{active}\nrotation to root key {epoch}{shares} is in progress, requested by {requested_by}: {progress}")
}

/// Runs `seal rotate-root-key`.
pub(crate) async fn rotate_root_key(args: RotateRootKeyArgs, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    if args.cancel {
        let request = CancelRootKeyRotationRequest { validate_only: context.dry_run(), ..Default::default() };
        return context.print_message(&client.seal().cancel_root_key_rotation(request).await?, root_key_text);
    }
    let request = RotateRootKeyRequest { validate_only: context.dry_run(), ..Default::default() };
    let root_key = client.seal().rotate_root_key(request).await?;
    context.print_message(&wait_until_active(&client, root_key, args.wait, context).await?, root_key_text)
}

/// Runs `seal rekey`.
///
/// The shares are generated locally and written to disk before the request is sent, so a lost response cannot lose
/// them. The shares themselves are never sent.
pub(crate) async fn rekey(args: RekeyArgs, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let cluster = client.trust_document().statement().cluster_id;
    let (shamir, pending) =
        generate_shares(&args.seal_shares_dir, cluster, args.seal_threshold, args.seal_shares, context.dry_run())?;
    let saved = shamir.encode_to_vec();
    let request = RotateRootKeyRequest { shamir: Some(shamir), validate_only: context.dry_run(), ..Default::default() };
    let result = client.seal().rotate_root_key(request).await;
    if context.dry_run() {
        return context.print_message(&result?, root_key_text);
    }
    pending.update(&saved, std::slice::from_ref(&result))?;
    let root_key = result.map_err(|error| {
        let hint = new_shares_hint(error.reason(), pending.0.exists());
        Failure::from(error).hint(hint)
    })?;
    if context.format() == Format::Table {
        note(&format!(
            "new shares → {}: give each to a different person, then delete the directory; the old shares remain valid \
             until root key {} is active",
            args.seal_shares_dir.display(),
            root_key.staged.as_ref().map_or(root_key.epoch, |staged| staged.epoch)
        ));
    }
    context.print_message(&wait_until_active(&client, root_key, args.wait, context).await?, root_key_text)
}

/// Returns a hint on what to do with the new shares after the request failed for `reason`.
///
/// The shares may be deleted only after a definite refusal. After any other error, the rotation may have started.
/// If the shares are reused, an earlier run whose response was lost may have started it too.
const fn new_shares_hint(reason: Option<Reason>, are_reused: bool) -> &'static str {
    match reason {
        Some(Reason::ApprovalRequired) => "keep the new shares in place, and repeat the command once it is approved",
        Some(
            Reason::InvalidArgument
            | Reason::PermissionDenied
            | Reason::CredentialRejected
            | Reason::PreconditionFailed
            | Reason::LimitExceeded,
        ) if !are_reused => "the new shares were not accepted and cannot unseal a node: delete them before you retry",
        _ => {
            "the rotation may have started: keep the old shares and the new ones until `chancery seal status` shows which are valid"
        }
    }
}

/// Generates Shamir shares in `dir` and returns the seal's public parameters. Reuses the shares already in `dir` if
/// their request is unfinished. A dry run writes nothing.
pub(crate) fn generate_shares(
    dir: &Path,
    cluster: ClusterId,
    threshold: u8,
    count: u8,
    dry_run: bool,
) -> Result<(ShamirSeal, PendingFile), Failure> {
    if threshold > count {
        let message = format!("the threshold ({threshold}) exceeds the number of shares ({count})");
        return Err(Failure::new(Exit::Usage, message).hint("--seal-threshold no larger than --seal-shares"));
    }
    let pending = PendingFile(dir.join("pending-approval"));
    if let Some(saved) = pending.load()? {
        let matches =
            |seal: &ShamirSeal| seal.threshold == u32::from(threshold) && seal.share_hashes.len() == usize::from(count);
        let public = ShamirSeal::decode(saved.as_slice()).ok().filter(matches).ok_or_else(|| {
            Failure::new(Exit::Conflict, format!("`{}` holds shares of a different request", dir.display()))
                .hint("repeat the first command unchanged, or use a new directory")
        })?;
        // Check that all shares still exist: a seal whose shares are lost could never be unsealed.
        for path in (1..=count).map(|number| dir.join(format!("share-{number}.txt"))) {
            let share = std::fs::read(&path).map(SecretBytes::from_vec);
            let text = share.as_ref().ok().and_then(|share| std::str::from_utf8(share.expose()).ok());
            if text.is_none_or(|text| seal_shares::parse(&public, cluster, text).is_err()) {
                let message = format!("`{}` is missing or is not a share of the pending request", path.display());
                return Err(Failure::new(Exit::Conflict, message).hint("put the share back, or use a new directory"));
            }
        }
        return Ok((public, pending));
    }
    let (public, texts) = seal_shares::generate(cluster, threshold, count)
        .map_err(|fault| Failure::new(Exit::Invalid, fault.to_string()))?;
    if !dry_run {
        write_shares(dir, &texts)?;
    }
    Ok((public, pending))
}

/// Writes each share to its own file in `dir`, which must be absent or empty.
pub(crate) fn write_shares(dir: &Path, texts: &[SecretBytes]) -> Result<(), Failure> {
    let denied = |error: &dyn std::fmt::Display| Failure::new(Exit::Denied, error.to_string());
    private_file::create_dir(dir).map_err(|error| denied(&error))?;
    if dir.read_dir().map_err(|error| denied(&error))?.next().is_some() {
        let message = format!("`{}` is not empty", dir.display());
        return Err(Failure::new(Exit::Conflict, message).hint("use a new directory"));
    }
    for (number, text) in (1..).zip(texts) {
        let line = SecretBytes::from_vec([text.expose(), b"\n"].concat());
        let path = dir.join(format!("share-{number}.txt"));
        private_file::write_new(&path, line.expose()).map_err(|error| denied(&error))?;
    }
    Ok(())
}

/// Waits until the new root key is active, and reports which nodes the rotation is waiting for.
async fn wait_until_active(
    client: &Client,
    root_key: RootKey,
    wait: Millis,
    context: &Context,
) -> Result<RootKey, Failure> {
    if wait == Millis::ZERO || context.dry_run() {
        return Ok(root_key);
    }
    let Some(staged) = root_key.staged.as_ref() else { return Ok(root_key) };
    let epoch = staged.epoch;
    let started = Instant::now();
    let mut last_reported = Vec::new();
    loop {
        let latest = client.seal().get_root_key(GetRootKeyRequest {}).await?;
        let Some(staged) = latest.staged.as_ref().filter(|staged| staged.epoch == epoch) else {
            if latest.epoch >= epoch {
                return Ok(latest);
            }
            return Err(Failure::new(Exit::Conflict, format!("the rotation to root key {epoch} was canceled")));
        };
        if staged.pending_nodes != last_reported
            && !staged.pending_nodes.is_empty()
            && started.elapsed() > Duration::from_secs(2)
        {
            last_reported.clone_from(&staged.pending_nodes);
            note(&format!("waiting for {}", format_nodes(&last_reported)));
        }
        if started.elapsed() >= wait.to_std() {
            let names = format_nodes(&staged.pending_nodes);
            let message = format!(
                "the rotation to root key {epoch} is still waiting for {names}; root key {} remains active",
                latest.epoch
            );
            return Err(Failure::new(Exit::Unavailable, message).hint(
                "start and unseal those nodes or remove them from the cluster, and the rotation continues automatically; \
                 to cancel it, run `chancery seal rotate-root-key --cancel`",
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_deleting_shares_only_after_refusal() {
        for refused in [Reason::InvalidArgument, Reason::PermissionDenied, Reason::PreconditionFailed] {
            assert!(new_shares_hint(Some(refused), false).contains("delete them"), "{refused:?}");
            assert!(new_shares_hint(Some(refused), true).contains("keep the old shares"), "{refused:?}");
        }
        // No response, or an error that does not tell whether the request was committed.
        for unknown in [None, Some(Reason::NoQuorum), Some(Reason::Sealed), Some(Reason::Internal)] {
            assert!(new_shares_hint(unknown, false).contains("keep the old shares and the new ones"), "{unknown:?}");
        }
    }

    #[test]
    fn rotation_status_names_pending_nodes() {
        let text = |pending_nodes| {
            let requested_by = "operators/root".to_owned();
            let staged =
                StagedRootKey { epoch: 2, requested_by, new_shares: true, pending_nodes, ..Default::default() };
            root_key_text(&RootKey { epoch: 1, activate_time: None, staged: Some(staged) })
        };
        assert_eq!(
            text(vec![2, 3]),
            "root key 1 is active\n\
             rotation to root key 2 with new shares is in progress, requested by operators/root: waiting for node-2, node-3"
        );
        assert!(text(Vec::new()).ends_with("all nodes have it"));
    }
}
