//! `chancery key`: manages the key lifecycle.
//!
//! Cryptographic operations are separate commands: `encrypt`, `decrypt` and `crypto`.

mod alias;
mod forecast;
pub(crate) mod identify;
pub(crate) mod import_export;
mod masking_settings;
mod public_key;
pub(crate) mod rewrap_status;
mod suggest_budget;
mod usage;
mod views;

use chancery_client::Error;
use chancery_client::api::Keys;
use chancery_client::proto::kms::v1::{
    ActivateKeyVersionRequest, CreateKeyRequest, Derivation, DestroyKeyRequest, DisableKeyRequest, EnableKeyRequest,
    GetKeyRequest, Key, KeyVersion, ListKeyVersionsRequest, ListKeysRequest, RestoreKeyRequest, RotateKeyRequest,
    UpdateKeyRequest,
};
use clap::{Args, Subcommand};
use cli_common::input::algorithms::{DerivationArg, algorithm_parser, is_rsa, parse_algorithm};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::usage_limits::UsageArgs;
use cli_common::input::values::{
    format_minute, from_wire_time, parse_duration, parse_on_off, parse_version, short_name, to_wire_duration,
};
use cli_common::output::{Table, note};
use cli_common::{Context, Exit, Failure, ResultExt as _};
use types::{Cause, KeyName, Millis, Reason, ResourceKind};

use self::masking_settings::MaskingSettingsArgs;
use self::rewrap_status::RewrapStatusArgs;
use self::views::{VersionView, next_rotation_suffix};
use crate::shared::budget::{self, BudgetArg};
use crate::shared::destruction_receipt::receipt_lines;
use crate::shared::encryption_context::parse_key_value;

/// Subcommands of `key`.
#[derive(Subcommand, Debug)]
pub(crate) enum KeyCommand {
    /// Create a key with its first version
    Create(CreateArgs),
    /// List the keys in the namespace
    List(FilterArgs),
    /// Describe a key
    Describe(DescribeArgs),
    /// Create a new primary version; older versions still decrypt and verify
    Rotate(RotateArgs),
    /// List the versions of a key, newest first
    Versions(KeyNameArgs),
    /// Update a key's rotation schedule, budget, description, labels, minimum versions, Vault name or deletion settings
    Update(UpdateArgs),
    /// Disable a key or one of its versions
    Disable(KeyOrVersionArgs),
    /// Enable a key or one of its versions
    Enable(KeyOrVersionArgs),
    /// Schedule the permanent destruction of a disabled version, or of a key with no enabled version
    ///
    /// When the command returns, no node serves the key or version. `key restore` cancels the destruction until the
    /// waiting period ends (`key describe` shows when). After that, its ciphertexts can never be decrypted. The public
    /// key of a key pair is kept, so its signatures can still be verified. The wrapped, encrypted key material is
    /// erased from the nodes' disks within 24 hours of destruction, or immediately with --erase-now. The receipt in `key
    /// describe` tracks which nodes have erased it and which backups may still contain it.
    Destroy(DestroyArgs),
    /// Cancel the scheduled destruction of a key or version, leaving it disabled
    Restore(KeyOrVersionArgs),
    /// Print a version's public key, for verifying or encrypting offline
    PublicKey(public_key::PublicKeyArgs),
    /// Show which key and version encrypted a ciphertext, and whether it can still be decrypted
    Identify(identify::IdentifyArgs),
    /// Show who used a key, through every API and on all nodes; by default, in the last 24 hours
    ///
    /// This reads the audit log, so it needs the auditor role. A batch or a stream counts as one call.
    Usage(usage::UsageArgs),
    /// Show which old versions are still in use, and the recommended next step for each
    ///
    /// The counts cover all nodes and lag by several seconds. A version unused for a week is considered safe to retire.
    /// This cannot detect data that is read less often, such as archives.
    RewrapStatus(RewrapStatusArgs),
    /// Show the next automatic rotation of one key or of all keys in the namespace, soonest first
    Forecast(forecast::ForecastArgs),
    /// Make a pre-active version primary
    Activate(KeyVersionArgs),
    /// Import key material as a new key or as the next version of a key
    ///
    /// The material is wrapped locally with a wrapping key in the namespace (`key create NAME --algorithm
    /// rsa-aes-key-wrap-3072-sha-256`), and never leaves this machine as plaintext. The cluster cannot know whether
    /// other copies of an imported key exist.
    Import(import_export::ImportArgs),
    /// Export a version of a key created with --exportable, wrapped with a recipient's public key
    Export(import_export::ExportArgs),
    /// Manage aliases: alternative key names that can be moved to another key
    #[command(subcommand)]
    Alias(alias::AliasCommand),
}

/// Arguments of `key create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Name of the key: lowercase letters, digits and hyphens
    name: KeyName,
    /// Algorithm, which determines the key's purpose: encryption, MACs, signatures, asymmetric decryption or
    /// masking
    #[arg(long, value_name = "ALGORITHM", default_value = "aes-256-gcm", value_parser = algorithm_parser())]
    algorithm: String,
    /// Rotate automatically at this interval, for example 90d
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    rotation_period: Option<Millis>,
    /// Rotate up to this much earlier than the rotation period, by a different amount for each version, so that keys
    /// created together do not rotate together
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "rotation_period")]
    rotation_jitter: Option<Millis>,
    #[command(flatten)]
    usage: UsageArgs,
    /// Limit the items that each caller can decrypt, unmask or sign in a period, for example 1000/1h
    #[arg(long, value_name = "ITEMS/PERIOD")]
    budget: Option<BudgetArg>,
    /// Like --budget, for all callers together
    #[arg(long, value_name = "ITEMS/PERIOD")]
    shared_budget: Option<BudgetArg>,
    /// Free text that describes the key
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Label that filters, role bindings and policies can match; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    labels: Vec<(String, String)>,
    /// Prevent destruction of the key and its versions until `key update --deletion-protection off`
    #[arg(long)]
    deletion_protection: bool,
    /// Delay between `key destroy` and the destruction, for example 7d [default: 30d, or the namespace's minimum]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    waiting_period: Option<Millis>,
    /// Allow versions to be exported in wrapped form (`key export`); cannot be changed later
    #[arg(long)]
    exportable: bool,
    #[command(flatten)]
    masking: MaskingSettingsArgs,
    /// Name of the key in the Vault-compatible API, such as transit/Orders_v1
    #[arg(long, value_name = "MOUNT/NAME")]
    vault_name: Option<String>,
    /// With a vault-* algorithm, derive a key from the context of each call; cannot be changed later
    #[arg(long, value_enum, value_name = "MODE")]
    derivation: Option<DerivationArg>,
}

/// Arguments of `key rotate`.
#[derive(Args, Debug)]
pub(crate) struct RotateArgs {
    #[command(flatten)]
    target: KeyNameArgs,
    /// Leave the new version unused until `key activate`, so that its public key can be distributed first
    #[arg(long)]
    pre_active: bool,
}

/// Arguments that name a key and one of its versions.
#[derive(Args, Debug)]
pub(crate) struct KeyVersionArgs {
    /// Short name, or namespaces/NAMESPACE/keys/NAME
    key: String,
    /// Version number
    #[arg(id = "only", long = "version", value_name = "N", value_parser = parse_version)]
    version: u32,
}

/// Arguments that name a key.
#[derive(Args, Debug)]
pub(crate) struct KeyNameArgs {
    /// Short name, or namespaces/NAMESPACE/keys/NAME
    key: String,
}

/// Arguments of `key describe`.
#[derive(Args, Debug)]
pub(crate) struct DescribeArgs {
    /// Short name, alias/NAME, or namespaces/NAMESPACE/keys/NAME
    key: String,
    /// Instead of the settings, show values for `key update --budget` that fit the key's learned use
    #[arg(long)]
    suggest_budget: bool,
}

/// Arguments that name a whole key or one of its versions.
#[derive(Args, Debug)]
pub(crate) struct KeyOrVersionArgs {
    /// Short name, or namespaces/NAMESPACE/keys/NAME
    key: String,
    /// Apply to this version only, instead of the whole key
    #[arg(id = "only", long = "version", value_name = "N", value_parser = parse_version)]
    version: Option<u32>,
}

impl KeyOrVersionArgs {
    /// Returns the arguments as they were given, for a command that the output suggests.
    fn to_arguments(&self) -> String {
        self.version.map_or_else(|| self.key.clone(), |version| format!("{} --version {version}", self.key))
    }
}

/// Arguments of `key destroy`.
#[derive(Args, Debug)]
pub(crate) struct DestroyArgs {
    #[command(flatten)]
    target: KeyOrVersionArgs,
    /// Erase the key material from all nodes' disks immediately after destruction, instead of within 24 hours
    #[arg(long)]
    erase_now: bool,
    /// Destroy even if the key or version was, or may have been, used in the last 7 days (see `chancery key
    /// rewrap-status`)
    #[arg(long)]
    force: bool,
}

/// Arguments of `key update`.
#[derive(Args, Debug)]
pub(crate) struct UpdateArgs {
    /// Short name, or namespaces/NAMESPACE/keys/NAME
    key: String,
    #[command(flatten)]
    changes: KeyChangeArgs,
    /// Raise --min-version even if a lower version was, or may have been, used in the last 7 days
    #[arg(long, requires = "min_version")]
    force: bool,
}

/// IDs of all arguments in [`KeyChangeArgs`]. Clap does not add flattened arguments to a group automatically.
const CHANGE_ARG_IDS: [&str; 18] = [
    "rotation_period",
    "no_rotation",
    "rotation_jitter",
    "rotate_after_uses",
    "rotate_after_bytes",
    "max_uses",
    "max_bytes",
    "budget",
    "shared_budget",
    "description",
    "labels",
    "removed",
    "deletion_protection",
    "waiting_period",
    "min_version",
    "min_encryption_version",
    "vault_name",
    "rotation_paused",
];

/// Options of `key update`. At least one is required.
#[derive(Args, Debug)]
#[group(required = true, multiple = true, args = CHANGE_ARG_IDS)]
pub(crate) struct KeyChangeArgs {
    /// Rotate automatically at this interval, for example 90d
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    rotation_period: Option<Millis>,
    /// Turn off time-based rotation
    #[arg(long, conflicts_with_all = ["rotation_period", "rotation_jitter"])]
    no_rotation: bool,
    /// Rotate up to this much earlier than the rotation period; 0s turns jitter off
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    rotation_jitter: Option<Millis>,
    #[command(flatten)]
    usage: UsageArgs,
    /// Limit the items that each caller can decrypt, unmask or sign in a period, for example 1000/1h, or `none`
    #[arg(long, value_name = "ITEMS/PERIOD")]
    budget: Option<BudgetArg>,
    /// Like --budget, for all callers together
    #[arg(long, value_name = "ITEMS/PERIOD")]
    shared_budget: Option<BudgetArg>,
    /// Free text that describes the key; an empty text removes it
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Add or replace a label; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    labels: Vec<(String, String)>,
    /// Remove this label; may be repeated
    #[arg(long = "remove-label", value_name = "KEY")]
    removed: Vec<String>,
    /// Whether to prevent destruction of the key and its versions
    #[arg(long, value_name = "on|off", value_parser = parse_on_off)]
    deletion_protection: Option<bool>,
    /// Delay between `key destroy` and the destruction; does not affect destructions that are already scheduled
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    waiting_period: Option<Millis>,
    /// Lowest usable version; ciphertexts and signatures of lower versions are rejected
    #[arg(long, value_name = "N", value_parser = parse_version)]
    min_version: Option<u32>,
    /// Lowest version that a call may choose to encrypt, sign or compute a MAC; 0 removes the minimum
    #[arg(long, value_name = "N")]
    min_encryption_version: Option<u32>,
    /// Name of the key in the Vault-compatible API, such as transit/Orders_v1, or `none`
    #[arg(long, value_name = "MOUNT/NAME")]
    vault_name: Option<String>,
    /// Whether the key gets new versions only by import, so that Vault can still decrypt what it encrypts
    #[arg(long, value_name = "on|off", value_parser = parse_on_off)]
    rotation_paused: Option<bool>,
}

/// Runs a `key` subcommand.
pub(crate) async fn run(command: KeyCommand, context: &Context) -> Result<(), Failure> {
    let result = match command {
        KeyCommand::Create(args) => create(args, context).await,
        KeyCommand::List(args) => list(&args, context).await,
        KeyCommand::Describe(args) if args.suggest_budget => suggest_budget::run(&args.key, context).await,
        KeyCommand::Describe(args) => describe(&args.key, context).await,
        KeyCommand::Versions(args) => versions(&args.key, context).await,
        KeyCommand::Rotate(args) => rotate(args, context).await,
        KeyCommand::Activate(args) => activate(args, context).await,
        KeyCommand::Restore(args) => restore(args, context).await,
        KeyCommand::Enable(args) => set_enabled(args, context, Toggle::Enable).await,
        KeyCommand::Disable(args) => set_enabled(args, context, Toggle::Disable).await,
        KeyCommand::Destroy(args) => destroy(args, context).await,
        KeyCommand::Update(args) => update(args, context).await,
        KeyCommand::Forecast(args) => forecast::run(args, context).await,
        KeyCommand::Identify(args) => identify::run(args, context).await,
        KeyCommand::PublicKey(args) => public_key::run(args, context).await,
        KeyCommand::Usage(args) => usage::run(args, context).await,
        KeyCommand::RewrapStatus(args) => rewrap_status::run(args, context).await,
        KeyCommand::Import(args) => import_export::import(args, context).await,
        KeyCommand::Export(args) => import_export::export(args, context).await,
        KeyCommand::Alias(command) => return alias::run(command, context).await,
    };
    result.map_err(|failure| failure.or_hint_for(Reason::NotFound, "chancery key list"))
}

async fn create(args: CreateArgs, context: &Context) -> Result<(), Failure> {
    let name = args.name.clone();
    let declines_rotation = args.usage.declines_rotation_by_uses();
    let request = CreateKeyRequest { validate_only: context.dry_run(), ..args.into_request(context) };
    let mut client = context.client().await?;
    if is_rsa(request.algorithm()) {
        client = client.with_timeout(context.rsa_timeout());
    }
    let key = client.keys().create(request).await?;
    if let Some(warning) = views::rotation_warning(&key) {
        note(warning);
    }
    if declines_rotation && key.rotate_after.is_some_and(|limits| limits.uses != 0) {
        note("note: `--rotate-after-uses none` does not apply to a new Vault key, whose random nonces could collide");
    }
    let summary = format!(
        "created {}/keys/{name} v{}{}",
        context.parent(),
        key.primary_version.max(1),
        next_rotation_suffix(&key)
    );
    context.print_message_as(&key, &summary)
}

impl CreateArgs {
    /// Builds the create request from the arguments.
    fn into_request(self, context: &Context) -> CreateKeyRequest {
        CreateKeyRequest {
            parent: context.parent(),
            key_id: self.name.to_string(),
            algorithm: parse_algorithm(&self.algorithm).into(),
            description: self.description.unwrap_or_default(),
            aws_key_policy: String::new(),
            labels: self.labels.into_iter().collect(),
            deletion_protection: self.deletion_protection,
            rotation_period: self.rotation_period.map(to_wire_duration),
            rotation_jitter: self.rotation_jitter.map(to_wire_duration),
            rotate_after: self.usage.rotate_after(),
            usage_limit: self.usage.usage_limit(),
            budget: self.budget.map(BudgetArg::to_wire),
            shared_budget: self.shared_budget.map(BudgetArg::to_wire),
            waiting_period: self.waiting_period.map(to_wire_duration),
            exportable: self.exportable,
            masking: self.masking.to_wire(),
            vault_name: self.vault_name.unwrap_or_default(),
            derivation: self.derivation.map(Derivation::from).unwrap_or_default().into(),
            ..Default::default()
        }
    }
}

async fn list(args: &FilterArgs, context: &Context) -> Result<(), Failure> {
    let keys = fetch_keys(&args.filter, context).await?;
    let is_kmip = !keys.is_empty() && keys.iter().all(|key| key.kmip.is_some());
    context.print_messages(keys, if is_kmip { views::KMIP_COLUMNS } else { views::KEY_COLUMNS })
}

pub(crate) async fn fetch_keys(filter: &str, context: &Context) -> Result<Vec<Key>, Failure> {
    let keys = context.client().await?.keys();
    let request = ListKeysRequest { parent: context.parent(), filter: filter.to_owned(), ..Default::default() };
    let keys = fetch_all(request, &keys).await?;
    if keys.is_empty() && filter.is_empty() {
        context.warn_if_namespace_missing().await?;
    }
    Ok(keys)
}

async fn describe(key: &str, context: &Context) -> Result<(), Failure> {
    let request = GetKeyRequest { name: context.key_or_alias_name(key)? };
    let key = context.client().await?.keys().get(request).await?;
    let mut text = views::key_text(&key);
    // The settings are still useful if this fails.
    if key.budget.or(key.shared_budget).is_some()
        && let Ok(counts) = budget::fetch_usage(key.name.clone(), context).await
        && !counts.is_empty()
    {
        text = format!("{text}\n\n{}", Table::of(budget::COUNT_COLUMNS, &counts).text());
    }
    context.print_message_as(&key, &text)
}

async fn versions(key: &str, context: &Context) -> Result<(), Failure> {
    let parent = context.key_name(key)?;
    let keys = context.client().await?.keys();
    let request = ListKeyVersionsRequest { parent: parent.clone(), ..Default::default() };
    let key = keys.get(GetKeyRequest { name: parent.clone() }).await?;
    let versions = fetch_all(request, &keys).await?.into_iter().map(|version| VersionView::new(version, &key));
    context.print_list(versions.collect(), views::VERSION_COLUMNS)
}

async fn rotate(args: RotateArgs, context: &Context) -> Result<(), Failure> {
    let RotateArgs { target, pre_active } = args;
    let client = context.client().await?;
    let name = context.key_name(&target.key)?;
    // RSA key generation needs a longer timeout. If the caller cannot read the key's algorithm, use the default
    // timeout.
    let is_slow =
        client.keys().get(GetKeyRequest { name: name.clone() }).await.is_ok_and(|key| is_rsa(key.algorithm()));
    let keys = if is_slow { client.with_timeout(context.rsa_timeout()) } else { client }.keys();
    let request =
        RotateKeyRequest { name: name.clone(), pre_active, validate_only: context.dry_run(), ..Default::default() };
    let key = keys.rotate(request).await?;
    if key.derivation() == Derivation::Convergent {
        note(
            "warning: this key is convergent, so once a new version is primary, lookups by ciphertext miss every \
             stored value until it is rewrapped",
        );
    }
    let primary = key.primary_version;
    let short = short_name(&key.name);
    let summary = if pre_active && context.dry_run() {
        format!("{short} would get a pre-active version; v{primary} remains primary")
    } else if pre_active {
        let newest = newest_version(&keys, name).await?.version;
        format!(
            "{short} v{newest} created as pre-active; v{primary} remains primary until `chancery key activate {} --version {newest}{}`",
            target.key,
            context.namespace_flag()
        )
    } else if primary % types::limits::KEY_VERSION_STEP == 0 {
        format!("{short} → v{primary} primary, the first version since a restore; older versions are unchanged")
    } else {
        format!("{short} → v{primary} primary; older versions are unchanged")
    };
    context.print_message_as(&key, &summary)
}

/// Returns the key's most recently created version.
async fn newest_version(keys: &Keys, parent: String) -> Result<KeyVersion, Failure> {
    let request = ListKeyVersionsRequest { parent, page_size: 1, ..Default::default() };
    Ok(keys.list_versions(request).await?.versions.into_iter().next().unwrap_or_default())
}

async fn activate(args: KeyVersionArgs, context: &Context) -> Result<(), Failure> {
    let KeyVersionArgs { key, version } = args;
    let name = context.key_name(&key)?;
    let keys = context.client().await?.keys();
    let request = ActivateKeyVersionRequest { name, version, validate_only: context.dry_run(), ..Default::default() };
    let key = keys.activate(request).await.map_err(|error| failure_with_versions_hint(error, &key))?;
    context.print_message_as(
        &key,
        &format!("{} → v{version} primary; older versions are unchanged", short_name(&key.name)),
    )
}

async fn restore(args: KeyOrVersionArgs, context: &Context) -> Result<(), Failure> {
    let name = context.key_name(&args.key)?;
    let keys = context.client().await?.keys();
    let version = args.version.unwrap_or(0);
    let version_suffix = format_version_suffix(args.version);
    let request = RestoreKeyRequest { name, version, validate_only: context.dry_run(), ..Default::default() };
    let key = keys.restore(request).await.map_err(|error| failure_with_versions_hint(error, &args.key))?;
    let enable = format!("chancery key enable {}{}", args.to_arguments(), context.namespace_flag());
    let summary = format!("{}{version_suffix} restored but disabled; to use it, run `{enable}`", short_name(&key.name));
    context.print_message_as(&key, &summary)
}

/// Converts an error to a failure, suggesting `key versions` if a version is missing or in the wrong state.
fn failure_with_versions_hint(error: Error, key: &str) -> Failure {
    let versions = format!("chancery key versions {key}");
    let failure = Failure::from(error).hint_for(Reason::PreconditionFailed, versions.clone());
    failure.hint_if_missing(ResourceKind::KeyVersion, versions)
}

fn format_version_suffix(version: Option<u32>) -> String {
    version.map(|version| format!(" v{version}")).unwrap_or_default()
}

#[derive(Clone, Copy)]
enum Toggle {
    Enable,
    Disable,
}

async fn set_enabled(args: KeyOrVersionArgs, context: &Context, toggle: Toggle) -> Result<(), Failure> {
    let name = context.key_name(&args.key)?;
    let version = args.version.unwrap_or(0);
    let keys = context.client().await?.keys();
    let (response, action) = match toggle {
        Toggle::Enable => {
            let request = EnableKeyRequest { name, version, validate_only: context.dry_run(), ..Default::default() };
            (keys.enable(request).await, "enabled")
        }
        Toggle::Disable => {
            let request = DisableKeyRequest { name, version, validate_only: context.dry_run(), ..Default::default() };
            (keys.disable(request).await, "disabled")
        }
    };
    let version_suffix = format_version_suffix(args.version);
    let key = response.map_err(|error| {
        let hint = format!("chancery key versions {}", args.key);
        let failure = Failure::from(error).hint_if_missing(ResourceKind::KeyVersion, hint);
        match failure.cause() {
            Some(Cause::Committed) => failure.with_prefix(&format!("{}{version_suffix} is {action}", args.key)),
            _ => failure,
        }
    })?;
    let primary_note = match toggle {
        Toggle::Disable if args.version == Some(key.primary_version) => {
            format!(
                "; this is the primary version, so the key cannot encrypt or sign until `chancery key rotate {}{}`",
                args.key,
                context.namespace_flag()
            )
        }
        _ => String::new(),
    };
    context.print_message_as(&key, &format!("{}{version_suffix} {action}{primary_note}", short_name(&key.name)))
}

async fn destroy(args: DestroyArgs, context: &Context) -> Result<(), Failure> {
    let DestroyArgs { target, erase_now, force } = args;
    let validate_only = context.dry_run();
    let name = context.key_name(&target.key)?;
    let keys = context.client().await?.keys();
    let version = target.version.unwrap_or(0);
    let request = DestroyKeyRequest { name, version, erase_now, force, validate_only, ..Default::default() };
    let key = keys.destroy(request).await.map_err(|error| {
        Failure::from(error)
            .hint_if_missing(ResourceKind::KeyVersion, format!("chancery key versions {}", target.key))
            .hint_for(Reason::PreconditionFailed, format!("chancery key disable {}", target.to_arguments()))
            .hint_for(Reason::VersionInUse, version_usage_hint(&target.key))
            .hint_for(
                Reason::PropagationPending,
                format!("chancery key describe {}; the change is committed and still propagating", target.key),
            )
            .hint_for_cause(
                Cause::DeletionProtection,
                format!("chancery key update {} --deletion-protection off", target.key),
            )
    })?;
    let due = match target.version {
        Some(number) => {
            let mut scheduled = key.destroy_scheduled_versions.iter();
            scheduled.find(|version| version.version == number).and_then(|version| version.scheduled_destroy_time)
        }
        None => key.scheduled_destroy_time,
    };
    let version = format_version_suffix(target.version);
    let summary = match due {
        Some(due) => format!(
            "{}{version} is no longer usable and will be destroyed at {}; to cancel before then, run `chancery key restore {}{}`",
            short_name(&key.name),
            format_minute(from_wire_time(&due)),
            target.to_arguments(),
            context.namespace_flag(),
        ),
        None => format!("{}{version} destroyed{}", short_name(&key.name), receipt_lines(key.receipts.first())),
    };
    context.print_message_as(&key, &summary)
}

async fn update(args: UpdateArgs, context: &Context) -> Result<(), Failure> {
    let name = context.key_name(&args.key)?;
    let keys = context.client().await?.keys();
    // Send the etag, so that a concurrent change makes the update fail instead of being overwritten.
    let current = keys.get(GetKeyRequest { name: name.clone() }).await?;
    let changes = args.changes;
    let mut fields = changes.usage.paths().to_vec();
    fields.extend([
        ("rotation_period", changes.rotation_period.is_some() || changes.no_rotation),
        ("rotation_jitter", changes.rotation_jitter.is_some()),
        ("budget", changes.budget.is_some()),
        ("shared_budget", changes.shared_budget.is_some()),
        ("description", changes.description.is_some()),
        ("labels", !changes.labels.is_empty() || !changes.removed.is_empty()),
        ("deletion_protection", changes.deletion_protection.is_some()),
        ("waiting_period", changes.waiting_period.is_some()),
        ("min_version", changes.min_version.is_some()),
        ("min_encryption_version", changes.min_encryption_version.is_some()),
        ("vault_name", changes.vault_name.is_some()),
        ("rotation_paused", changes.rotation_paused.is_some()),
    ]);
    let mut merged_labels = current.labels;
    for label in &changes.removed {
        if merged_labels.remove(label).is_none() {
            return Err(Failure::new(Exit::NotFound, format!("the key has no label `{label}`; nothing was changed")));
        }
    }
    merged_labels.extend(changes.labels);
    let request = UpdateKeyRequest {
        name,
        rotation_period: changes.rotation_period.map(to_wire_duration),
        rotation_jitter: changes.rotation_jitter.map(to_wire_duration),
        rotate_after: changes.usage.rotate_after(),
        usage_limit: changes.usage.usage_limit(),
        budget: changes.budget.map(BudgetArg::to_wire),
        shared_budget: changes.shared_budget.map(BudgetArg::to_wire),
        description: changes.description.unwrap_or_default(),
        labels: merged_labels,
        deletion_protection: changes.deletion_protection.unwrap_or_default(),
        waiting_period: changes.waiting_period.map(to_wire_duration),
        min_version: changes.min_version.unwrap_or_default(),
        min_encryption_version: changes.min_encryption_version.unwrap_or_default(),
        vault_name: changes.vault_name.filter(|name| name != "none").unwrap_or_default(),
        rotation_paused: changes.rotation_paused.unwrap_or_default(),
        force: args.force,
        update_mask: Some(Failure::require_update_mask(&fields, "key update")?),
        etag: current.etag,
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let key = keys.update(request).await.hint_for(Reason::VersionInUse, version_usage_hint(&args.key))?;
    if let Some(warning) = views::rotation_warning(&key) {
        note(warning);
    }
    let rotation_note = match key.rotation_period {
        _ if !fields.iter().any(|(path, changes)| *changes && path.starts_with("rotat")) => String::new(),
        _ if key.rotation_paused => "; rotation is paused".to_owned(),
        None if next_rotation_suffix(&key).is_empty() => "; automatic rotation is off".to_owned(),
        _ => next_rotation_suffix(&key),
    };
    context.print_message_as(&key, &format!("{} updated{rotation_note}", short_name(&key.name)))
}

/// Returns the hint for a version that is still in use: the command that shows what to rewrap first.
fn version_usage_hint(key: &str) -> String {
    format!("chancery key rewrap-status {key}")
}
