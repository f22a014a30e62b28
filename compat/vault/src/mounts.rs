//! `MountService`: maps the paths of the Vault-compatible API to namespaces.

use std::sync::Arc;

use audit::Detail;
use kernel::common::etag::etag;
use kernel::common::resource_name;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::time::{duration, parse_duration, timestamp};
use proto::compat::v1 as wire;
use state::rows::{Mount, MountKind, MountSettings};
use state::{Command, MountCommand, Reply, State};
use types::limits::MOUNT_PATH_BYTES_MAX;
use types::{Millis, Refusal, ResourceKind};

use crate::VaultFeature;

impl Mutation<VaultFeature> for wire::CreateMountRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(target(&required(self.mount.as_ref())?.path))
    }

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let mount = required(self.mount.as_ref())?;
        let kind = match (mount.r#type(), mount.certificate_issuer.as_str()) {
            (wire::MountType::Transit, "") => MountKind::Transit,
            (wire::MountType::Pki, issuer) => MountKind::Pki(resource_name::certificate_issuer(issuer)?),
            _ => return Err(Refusal::invalid("`type` must be TRANSIT, or PKI with a `certificate_issuer`")),
        };
        let path = trimmed(&mount.path).to_owned();
        let namespace = resource_name::namespace(&mount.namespace)?;
        let id = Some(types::Revision(u64::from_be_bytes(crypto::entropy::array())));
        Ok(Command::Mount(MountCommand::Create { id, path, namespace, kind, settings: settings(mount)? }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Mount, Refusal> {
        response(context.state, self.mount.as_ref())
    }
}

impl Mutation<VaultFeature> for wire::UpdateMountRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(target(&required(self.mount.as_ref())?.path))
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let mount = required(self.mount.as_ref())?;
        let path = trimmed(&mount.path);
        let given = settings(mount)?;
        let mut settings = find(context.state, path)?.settings.clone();
        let mask = self.update_mask.as_ref().map(|mask| mask.paths.as_slice()).filter(|paths| !paths.is_empty());
        let unsupported = || {
            let fields = "`create_on_encrypt`, `description`, `default_ttl`, `max_ttl` or `vault_options`";
            Refusal::invalid(format!("`update_mask` must list {fields}"))
        };
        for field in mask.ok_or_else(unsupported)? {
            match field.as_str() {
                "create_on_encrypt" => settings.create_on_encrypt = given.create_on_encrypt,
                "description" => settings.description.clone_from(&given.description),
                "default_ttl" => settings.default_ttl = given.default_ttl,
                "max_ttl" => settings.max_ttl = given.max_ttl,
                "vault_options" => settings.vault_options = Arc::clone(&given.vault_options),
                other => {
                    let entry =
                        other.strip_prefix("vault_options.").and_then(|it| given.vault_options.get_key_value(it));
                    let (path, json) = entry.ok_or_else(unsupported)?;
                    Arc::make_mut(&mut settings.vault_options).insert(path.clone(), json.clone());
                }
            }
        }
        context.require_etag(&self.etag, Command::Mount(MountCommand::Update { path: path.to_owned(), settings }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Mount, Refusal> {
        response(context.state, self.mount.as_ref())
    }
}

impl Mutation<VaultFeature> for wire::DeleteMountRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(target(&self.path))
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let path = trimmed(&self.path);
        find(context.state, path)?;
        context.require_etag(&self.etag, Command::Mount(MountCommand::Delete { path: path.to_owned() }))
    }
}

impl Query<VaultFeature> for wire::ListMountsRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ListMountsResponse, Detail), Refusal> {
        let mounts: Vec<_> = context.state.mounts().map(|(path, row)| to_wire(&context.state, path, row)).collect();
        let detail = Detail::new().count("items", mounts.len() as u64);
        Ok((wire::ListMountsResponse { mounts }, detail))
    }
}

/// Removes the slashes with which Vault prints a mount's path.
fn trimmed(path: &str) -> &str {
    path.trim_matches('/')
}

fn target(path: &str) -> Target {
    Target::Named(format!("mounts/{:.MOUNT_PATH_BYTES_MAX$}", trimmed(path)))
}

fn required(mount: Option<&wire::Mount>) -> Result<&wire::Mount, Refusal> {
    mount.ok_or_else(|| Refusal::invalid("`mount` is missing"))
}

fn find<'a>(state: &'a State, path: &str) -> Result<&'a Mount, Refusal> {
    state.mount(path).ok_or_else(|| Refusal::not_found(ResourceKind::Mount, &format!("{path:.MOUNT_PATH_BYTES_MAX$}")))
}

fn settings(mount: &wire::Mount) -> Result<MountSettings, Refusal> {
    let ttl = |name, ttl: Option<&prost_types::Duration>| {
        Ok::<_, Refusal>(ttl.map(|ttl| parse_duration(name, ttl)).transpose()?.filter(|ttl| *ttl != Millis::ZERO))
    };
    Ok(MountSettings {
        create_on_encrypt: mount.create_on_encrypt,
        description: mount.description.clone(),
        default_ttl: ttl("default_ttl", mount.default_ttl.as_ref())?,
        max_ttl: ttl("max_ttl", mount.max_ttl.as_ref())?,
        vault_options: Arc::new(mount.vault_options.clone()),
    })
}

fn response(state: &State, requested: Option<&wire::Mount>) -> Result<wire::Mount, Refusal> {
    let path = trimmed(&required(requested)?.path);
    Ok(to_wire(state, path, find(state, path)?))
}

fn to_wire(state: &State, path: &str, row: &Mount) -> wire::Mount {
    let (kind, certificate_issuer) = match &row.kind {
        MountKind::Transit => (wire::MountType::Transit, String::new()),
        MountKind::Pki(issuer) => (wire::MountType::Pki, format!("certificateIssuers/{issuer}")),
    };
    wire::Mount {
        path: path.to_owned(),
        r#type: kind.into(),
        namespace: format!("namespaces/{}", row.namespace),
        certificate_issuer,
        create_on_encrypt: row.settings.create_on_encrypt,
        description: row.settings.description.clone(),
        default_ttl: row.settings.default_ttl.map(duration),
        max_ttl: row.settings.max_ttl.map(duration),
        create_time: timestamp(row.created),
        etag: etag(state, row.revision),
        vault_options: row.settings.vault_options.as_ref().clone(),
    }
}
