//! `chancery key apply`: creates, updates and destroys keys to match a manifest file.

use std::path::PathBuf;

use chancery_client::api::Keys;
use chancery_client::proto::cluster::v1::{CreateApprovalRequest, GetApprovalRulesRequest};
use chancery_client::proto::kms::v1::{
    CreateKeyRequest, DestroyKeyRequest, DisableKeyRequest, EnableKeyRequest, Key, UpdateKeyRequest,
};
use chancery_client::{Client, Error};
use clap::Args;
use cli_common::apply::{AppliedStep, ApplyReport, QuotaKind, check_quota};
use cli_common::input::pagination::FilterArgs;
use cli_common::input::text_file::read_manifest;
use cli_common::input::values::short_name;
use cli_common::output::note;
use cli_common::{Context, Exit, Failure};
use prost::Message as _;
use types::{Action, Reason};

use super::fetch_keys;
use super::manifest::{Manifest, Step, plan};

/// Arguments of `key apply`.
#[derive(Args, Debug)]
pub(crate) struct ApplyArgs {
    /// Manifest in YAML or JSON, or - for stdin; see docs/operate/keys.md for the format
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    /// Disable keys that have the file's `owner` but are no longer in the file, and schedule their destruction
    #[arg(long)]
    prune: bool,
    /// Prune keys or raise min_version even if an affected version was used in the last 7 days (see `chancery key
    /// rewrap-status`)
    #[arg(long)]
    force: bool,
}

pub(crate) async fn run(args: ApplyArgs, context: &Context) -> Result<(), Failure> {
    let declared: Manifest = read_manifest(&args.file)?;
    if args.prune && declared.owner.is_none() {
        let message = "cannot prune: the file has no `owner`, which identifies the keys that it manages";
        return Err(Failure::new(Exit::Usage, message).hint("add `owner: NAME` at the top of the file"));
    }
    let existing = fetch_keys(&FilterArgs::default(), context).await?;
    let disabled: Vec<String> =
        existing.iter().filter(|key| !key.enabled).map(|key| short_name(&key.name).to_owned()).collect();
    let steps = plan(&declared, &context.parent(), existing, args.prune)
        .map_err(|problems| Failure::new(Exit::Invalid, format!("nothing was changed: {}", problems.join("\n  "))))?;
    let client = context.client().await?;
    let keys = client.keys();
    let new_count = steps.iter().filter(|step| matches!(step, Step::Create(_))).count();
    check_quota(&client, new_count, QuotaKind::Keys, context.namespace()).await?;
    // Validate every step first, so that a file with an error changes nothing.
    for step in &steps {
        execute_step(&keys, step, true, args.force).await.map_err(|failure| failure.append("nothing was changed"))?;
    }
    if !context.dry_run() {
        request_approvals(&client, &steps, args.force).await?;
        for (applied, step) in steps.iter().enumerate() {
            let progress =
                format!("{applied} of {} changes were applied; repeat the command to apply the rest", steps.len());
            execute_step(&keys, step, false, args.force).await.map_err(|failure| failure.append(&progress))?;
        }
    }
    let changed = steps.iter().filter(|step| !matches!(step, Step::Destroy(_))).count();
    let unchanged = declared.keys.len().saturating_sub(changed);
    // A manifest does not control whether a key is enabled, so a key that was deliberately disabled stays disabled.
    for name in disabled.iter().filter(|name| declared.keys.contains_key(*name)) {
        note(&format!(
            "note: `{name}` remains disabled; to enable it, run `chancery key enable {name}{}`",
            context.namespace_flag()
        ));
    }
    context.print(&ApplyReport { steps: steps.into_iter().map(AppliedStep::from).collect(), unchanged })
}

async fn execute_step(keys: &Keys, step: &Step, validate_only: bool, force: bool) -> Result<(), Failure> {
    let (name, result) = match step {
        Step::Create(request) => {
            let request = (**request).clone();
            (request.key_id.clone(), keys.create(CreateKeyRequest { validate_only, ..request }).await)
        }
        Step::Update(request, _) => {
            let request = (**request).clone();
            (
                short_name(&request.name).to_owned(),
                keys.update(UpdateKeyRequest { validate_only, force, ..request }).await,
            )
        }
        Step::Destroy(key) => {
            let name = short_name(&key.name).to_owned();
            let result =
                if validate_only { validate_retire(keys, key, force).await } else { retire(keys, key, force).await };
            (name, result)
        }
    };
    let hint = format!("chancery key rewrap-status {name}");
    result.map(drop).map_err(|error| Failure::from(error).with_prefix(&name).hint_for(Reason::VersionInUse, hint))
}

/// Checks whether a key could be destroyed, without disabling it.
///
/// A missing approval is not an error here: approvals are requested after the whole manifest has been validated.
async fn validate_retire(keys: &Keys, key: &Key, force: bool) -> Result<Key, Error> {
    let result = keys.destroy(DestroyKeyRequest { validate_only: true, ..destroy_request(key, force) }).await;
    match result.as_ref().err().and_then(Error::reason) {
        // Ignore the error that the key is still enabled, because `retire` disables it first. This cannot hide a recent
        // use of the key, which the server checks earlier.
        Some(Reason::PreconditionFailed) if key.enabled && !key.deletion_protection => Ok(key.clone()),
        Some(Reason::ApprovalRequired) => Ok(key.clone()),
        _ => result,
    }
}

/// Requests approval for every key to be destroyed, if approval rules are enabled. Fails if any approval is still
/// pending.
///
/// All approvals are requested together, before any key is disabled.
async fn request_approvals(client: &Client, steps: &[Step], force: bool) -> Result<(), Failure> {
    let keys_to_destroy: Vec<&Key> = steps.iter().filter_map(Step::key_to_destroy).collect();
    let approvals = client.approvals();
    if keys_to_destroy.is_empty() || !approvals.get_rules(GetApprovalRulesRequest {}).await?.enabled {
        return Ok(());
    }
    let mut pending = Vec::new();
    for key in keys_to_destroy {
        let (action, request) = (Action::DestroyKey.as_str().to_owned(), destroy_request(key, force).encode_to_vec());
        let approval = approvals.create(CreateApprovalRequest { action, request, ..Default::default() }).await?;
        let (approval_count, required) = (approval.signatures.len(), approval.required_approvals);
        if u32::try_from(approval_count).is_ok_and(|approval_count| approval_count < required) {
            let approve_command = format!("`chancery auth approval approve {}`", approval.name);
            pending.push(format!(
                "{}: {approval_count} of {required} approvals; another admin must run {approve_command}",
                short_name(&key.name)
            ));
        }
    }
    if pending.is_empty() {
        return Ok(());
    }
    let message = format!("nothing was changed: {}", pending.join("\n  "));
    Err(Failure::new(Exit::Conflict, message).hint("repeat the command once it is approved"))
}

/// Disables a key, provided that its etag still matches, and schedules its destruction. Re-enables the key if the
/// destruction cannot be scheduled.
async fn retire(keys: &Keys, key: &Key, force: bool) -> Result<Key, Error> {
    let (name, etag) = (key.name.clone(), key.etag.clone());
    keys.disable(DisableKeyRequest { name: name.clone(), etag, ..Default::default() }).await?;
    let destroyed = keys.destroy(destroy_request(key, force)).await;
    if destroyed.is_err() && key.enabled {
        // Ignore a failure here, so that the caller sees the error from the destroy request.
        let _ = keys.enable(EnableKeyRequest { name, ..Default::default() }).await;
    }
    destroyed
}

/// Builds the destroy request. It must be identical on every run, because an approval covers one exact request.
fn destroy_request(key: &Key, force: bool) -> DestroyKeyRequest {
    DestroyKeyRequest { name: key.name.clone(), force, ..Default::default() }
}

impl From<Step> for AppliedStep {
    fn from(step: Step) -> Self {
        match step {
            Step::Create(request) => Self::new(format!("{}/keys/{}", request.parent, request.key_id), "create"),
            Step::Update(request, changes) => Self { name: request.name, action: "update", changes },
            Step::Destroy(key) => Self::new(key.name, "destroy"),
        }
    }
}
