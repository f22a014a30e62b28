//! `chancery cluster mount`: manages the paths of the Vault-compatible API.

use chancery_client::proto::compat::v1::{
    CreateMountRequest, DeleteMountRequest, ListMountsRequest, Mount, MountType, UpdateMountRequest,
};
use clap::{Args, Subcommand};
use cli_common::input::values::{parse_duration, parse_issuer, parse_on_off, short_name, to_wire_duration};
use cli_common::output::Columns;
use cli_common::output::fields::{enum_name, or_dash, table_duration};
use cli_common::{Context, Failure};
use types::{Millis, Reason};

/// Subcommands of `mount`.
#[derive(Subcommand, Debug)]
pub(crate) enum MountCommand {
    /// Serve the namespace's keys as a transit mount, or with --issuer its certificate profiles as a PKI mount
    ///
    /// A mount grants no access: roles and policies decide each call.
    Create(CreateArgs),
    /// List the mounts of all namespaces
    List,
    /// Change the settings of a mount
    Update(UpdateArgs),
    /// Delete a mount; its keys stay in their namespace, but lose their Vault names
    Delete(PathArgs),
}

/// Arguments that name a mount.
#[derive(Args, Debug)]
pub(crate) struct PathArgs {
    /// Path below /v1/, such as transit; a Vault namespace is a prefix, as in team-a/transit
    path: String,
}

/// Arguments of `cluster mount create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    target: PathArgs,
    /// Certificate issuer of a PKI mount
    #[arg(long, value_name = "ISSUER", value_parser = parse_issuer)]
    issuer: Option<String>,
    /// Create a key when a caller that may create keys encrypts with an unknown name, as Vault does
    #[arg(long, conflicts_with = "issuer")]
    create_on_encrypt: bool,
    #[command(flatten)]
    settings: SettingsArgs,
}

/// Arguments of `cluster mount update`.
#[derive(Args, Debug)]
pub(crate) struct UpdateArgs {
    #[command(flatten)]
    target: PathArgs,
    /// Whether to create a key when a caller that may create keys encrypts with an unknown name
    #[arg(long, value_name = "on|off", value_parser = parse_on_off)]
    create_on_encrypt: Option<bool>,
    #[command(flatten)]
    settings: SettingsArgs,
}

/// The options that `cluster mount create` and `cluster mount update` share.
#[derive(Args, Debug)]
struct SettingsArgs {
    /// Free text, which Vault's clients show
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// For PKI, the lifetime of a certificate if neither the request nor the profile sets one; 0s removes it
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    default_ttl: Option<Millis>,
    /// For PKI, the longest lifetime of a certificate; 0s removes the limit
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    max_ttl: Option<Millis>,
}

impl PathArgs {
    /// Returns the path without slashes at its ends. Vault prints a mount as `transit/`.
    fn path(&self) -> String {
        self.path.trim_matches('/').to_owned()
    }
}

impl SettingsArgs {
    fn into_mount(self, path: String) -> Mount {
        let ttl = |ttl: Option<Millis>| ttl.filter(|ttl| *ttl != Millis::ZERO).map(to_wire_duration);
        let default_ttl = ttl(self.default_ttl);
        let max_ttl = ttl(self.max_ttl);
        Mount { path, description: self.description.unwrap_or_default(), default_ttl, max_ttl, ..Mount::default() }
    }
}

const MOUNT_COLUMNS: Columns<Mount> = &[
    ("PATH", |mount| mount.path.clone()),
    ("TYPE", type_name),
    ("NAMESPACE", |mount| short_name(&mount.namespace).to_owned()),
    ("SETTINGS", |mount| {
        let settings = [
            (!mount.certificate_issuer.is_empty()).then(|| format!("issuer {}", short_name(&mount.certificate_issuer))),
            mount.create_on_encrypt.then(|| "create on encrypt".to_owned()),
            mount.default_ttl.map(|ttl| format!("default TTL {}", table_duration(Some(&ttl)))),
            mount.max_ttl.map(|ttl| format!("max TTL {}", table_duration(Some(&ttl)))),
        ];
        or_dash(&settings.into_iter().flatten().collect::<Vec<_>>().join(", "))
    }),
    ("DESCRIPTION", |mount| or_dash(&mount.description)),
];

/// Runs a `mount` subcommand.
pub(crate) async fn run(command: MountCommand, context: &Context) -> Result<(), Failure> {
    let result = match command {
        MountCommand::Create(args) => create(args, context).await,
        MountCommand::List => list(context).await,
        MountCommand::Update(args) => update(args, context).await,
        MountCommand::Delete(args) => delete(args.path(), context).await,
    };
    let hint = "chancery cluster mount list";
    result.map_err(|failure| failure.hint_for(Reason::NotFound, hint).hint_for(Reason::AlreadyExists, hint))
}

async fn create(args: CreateArgs, context: &Context) -> Result<(), Failure> {
    let kind = if args.issuer.is_some() { MountType::Pki } else { MountType::Transit };
    let mount = Mount {
        r#type: kind.into(),
        namespace: context.parent(),
        certificate_issuer: args.issuer.unwrap_or_default(),
        create_on_encrypt: args.create_on_encrypt,
        ..args.settings.into_mount(args.target.path())
    };
    let summary = format!("created the {} mount {} for {}", type_name(&mount), mount.path, mount.namespace);
    let request = CreateMountRequest { mount: Some(mount), validate_only: context.dry_run(), ..Default::default() };
    context.print_message_as(&context.client().await?.mounts().create(request).await?, &summary)
}

async fn list(context: &Context) -> Result<(), Failure> {
    context.print_messages(context.client().await?.mounts().list(ListMountsRequest {}).await?.mounts, MOUNT_COLUMNS)
}

async fn update(args: UpdateArgs, context: &Context) -> Result<(), Failure> {
    let UpdateArgs { target, create_on_encrypt, settings } = args;
    let changes = [
        ("create_on_encrypt", create_on_encrypt.is_some()),
        ("description", settings.description.is_some()),
        ("default_ttl", settings.default_ttl.is_some()),
        ("max_ttl", settings.max_ttl.is_some()),
    ];
    let create_on_encrypt = create_on_encrypt.unwrap_or_default();
    let request = UpdateMountRequest {
        mount: Some(Mount { create_on_encrypt, ..settings.into_mount(target.path()) }),
        update_mask: Some(Failure::require_update_mask(&changes, "cluster mount update")?),
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let mount = context.client().await?.mounts().update(request).await?;
    context.print_message_as(&mount, &format!("updated the mount {}", target.path()))
}

async fn delete(path: String, context: &Context) -> Result<(), Failure> {
    let request = DeleteMountRequest { path: path.clone(), validate_only: context.dry_run(), ..Default::default() };
    context.client().await?.mounts().delete(request).await?;
    context.print_removed(&format!("mounts/{path}"), &format!("deleted the mount {path}"))
}

fn type_name(mount: &Mount) -> String {
    enum_name(mount.r#type().as_str_name(), "MOUNT_TYPE_")
}
