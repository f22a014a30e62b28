//! Handles mounts, and resolves the names that keys have in them. A mount grants no access.

use std::ops::Bound;

use kms::vault::VaultName;
use types::{Action, AliasName, KeyName, NamespaceName, Reason, Refusal, ResourceKind};

use super::checks;
use super::context::{ApplyContext, HandlerResult, refuse};
use super::description::{Actor, Description, Impact, Target};
use super::values::Values;
use crate::limits::{
    ALL_MOUNT_OPTIONS_BYTES_MAX, MOUNT_DESCRIPTION_BYTES_MAX, MOUNT_OPTIONS_BYTES_MAX, MOUNT_PATH_BYTES_MAX, MOUNTS_MAX,
};
use crate::model::{Mount, MountCommand, MountKind, MountSettings, Reply};
use crate::store::State;

pub(crate) fn describe(command: &MountCommand) -> Description<'_> {
    let (action, path, impact) = match command {
        MountCommand::Create { path, .. } => (Action::CreateMount, path, Impact::GROWS),
        MountCommand::Update { path, .. } => (Action::UpdateMount, path, Impact::REVOKES_AND_GROWS),
        MountCommand::Delete { path } => (Action::DeleteMount, path, Impact::REVOKES),
    };
    let target =
        Target::named(format!("mounts/{path}")).with_revision(move |state| state.mount(path).map(|row| row.revision));
    Description::new(action, target, Actor::Caller, impact)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &MountCommand) -> HandlerResult {
    let (path, old, new) = match command {
        MountCommand::Create { id, path, namespace, kind, settings } => {
            check_new_path(ctx.state, path)?;
            ctx.state.find_namespace(namespace)?;
            ctx.state.check_not_closed(namespace)?;
            let id = id.unwrap_or(ctx.revision);
            let namespace = namespace.clone();
            let kind = kind.clone();
            let settings = settings.clone();
            (path, None, Some(Mount { id, namespace, kind, settings, created: ctx.now.wall, revision: ctx.revision }))
        }
        MountCommand::Update { path, settings } => {
            let old = find(ctx.state, path)?;
            (path, Some(old.clone()), Some(Mount { settings: settings.clone(), revision: ctx.revision, ..old }))
        }
        MountCommand::Delete { path } => (path, Some(find(ctx.state, path)?), None),
    };
    new.as_ref().map(|mount| check_settings(ctx.state, path, mount)).transpose()?;
    ctx.audit_changes(&old.as_ref().map_or_else(Values::new, values), &new.as_ref().map_or_else(Values::new, values));
    match new {
        Some(row) => ctx.state.put_mount(path.clone(), row),
        None => drop(ctx.state.remove_mount(path)),
    }
    Ok(Reply::Done)
}

impl State {
    /// Returns the mount with exactly this path.
    #[must_use]
    pub fn mount(&self, path: &str) -> Option<&Mount> {
        self.mount_table().get(&path.to_owned())
    }

    /// Returns all mounts, ordered by path.
    pub fn mounts(&self) -> impl Iterator<Item = (&String, &Mount)> {
        self.mount_table().iter()
    }

    /// Returns the mount that contains `path`, between the mount's own path and the rest of `path`.
    #[must_use]
    pub fn mount_of<'a>(&self, path: &'a str) -> Option<(&'a str, &Mount, &'a str)> {
        let ends = path.match_indices('/').map(|(end, _)| end).chain([path.len()]);
        ends.take_while(|end| *end <= MOUNT_PATH_BYTES_MAX).find_map(|end| {
            let (own, rest) = path.split_at_checked(end)?;
            Some((own, self.mount(own)?, rest.trim_start_matches('/')))
        })
    }

    /// Returns the key that has a Vault name. A key loses its name while it is scheduled for destruction.
    #[must_use]
    pub fn key_by_vault_name(&self, name: &VaultName) -> Option<(&KeyName, &kms::Key)> {
        let (_, name, key) = self.key_by_id(self.indexes().vault_names.get(name)?)?;
        Some((name, key))
    }

    /// Returns the names of the keys in a mount, without the mount's path, in order.
    pub fn vault_names(&self, mount: &Mount) -> impl Iterator<Item = &str> {
        let id = mount.id;
        let first = VaultName { mount: mount.id, path: String::new() };
        let names = self.indexes().vault_names.range((Bound::Included(first), Bound::Unbounded));
        names.take_while(move |(name, _)| name.mount == id).map(|(name, _)| name.key_name())
    }

    /// Returns a key's Vault name with the path of its mount, if that name currently resolves to the key.
    #[must_use]
    pub fn vault_path<'a>(&self, key: &'a kms::Key) -> Option<&'a str> {
        let name = key.active_vault_name()?;
        self.mount(name.mount_path()).is_some_and(|mount| mount.id == name.mount).then_some(name.path.as_str())
    }

    /// Parses `MOUNT/NAME` as the Vault name for a key in `namespace`.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the name is malformed, or the namespace has no such transit mount.
    pub fn parse_vault_name(&self, namespace: &NamespaceName, path: &str) -> Result<VaultName, Refusal> {
        let (mount_path, name) = path.rsplit_once('/').unwrap_or(("", path));
        kms::vault::check_key_name(name)?;
        match self.mount(mount_path) {
            Some(mount) if mount.namespace == *namespace && mount.kind == MountKind::Transit => {
                Ok(VaultName { mount: mount.id, path: path.to_owned() })
            }
            _ => {
                let message = format!(
                    "namespace `{namespace}` has no transit mount `{mount_path:.128}`: give the Vault name as MOUNT/NAME"
                );
                refuse(Reason::InvalidArgument, message)
            }
        }
    }

    /// Returns the key that every transit mount of `namespace` serves as `name`: that of an alias, or a key that has no
    /// Vault name. If there are both, it is the older, so that a new one cannot take over the name.
    #[must_use]
    pub fn key_by_native_name(&self, namespace: &NamespaceName, name: &str) -> Option<(KeyName, &kms::Key)> {
        let alias = self.alias(namespace, &AliasName::parse(name).ok()?);
        let own = KeyName::parse(name).ok()?;
        let own = self.key(namespace, &own).filter(|key| key.vault_name().is_none()).map(|key| (key.created, own, key));
        let aliased =
            alias.and_then(|alias| Some((alias.created, alias.key.clone(), self.key(namespace, &alias.key)?)));
        let live = own
            .into_iter()
            .chain(aliased)
            .filter(|(.., key)| key.destroyed.is_none() && key.scheduled_destruction.is_none());
        live.min_by_key(|(created, ..)| *created).map(|(_, name, key)| (name, key))
    }

    /// Checks that a key can be given a Vault name.
    pub(crate) fn check_new_vault_name(
        &self,
        namespace: &NamespaceName,
        key: &KeyName,
        name: &VaultName,
    ) -> Result<(), Refusal> {
        if self.parse_vault_name(namespace, &name.path)? != *name {
            return refuse(Reason::PreconditionFailed, "the mount was replaced during the request: try again");
        }
        let is_native_name =
            self.key_by_native_name(namespace, name.key_name()).is_some_and(|(other, _)| other != *key);
        if is_native_name || self.indexes().vault_names.contains_key(name) {
            let message = format!("another key or an alias has the name `{}`: choose another name", name.path);
            return refuse(Reason::AlreadyExists, message);
        }
        Ok(())
    }
}

fn find(state: &State, path: &str) -> Result<Mount, Refusal> {
    state.mount(path).cloned().ok_or_else(|| Refusal::not_found(ResourceKind::Mount, &format!("{path:.128}")))
}

fn check_new_path(state: &State, path: &str) -> Result<(), Refusal> {
    let is_valid = |segment: &str| {
        !["", ".", "..", "sys", "auth"].contains(&segment)
            && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.@+=:".contains(&byte))
    };
    if path.len() > MOUNT_PATH_BYTES_MAX || !path.split('/').all(is_valid) {
        let message = format!(
            "invalid mount path `{path:.128}`: use at most {MOUNT_PATH_BYTES_MAX} letters, digits and `-_.@+=:`, with \
             `/` between segments, and no segment `sys` or `auth`"
        );
        return refuse(Reason::InvalidArgument, message);
    }
    let contains = |other: &&String| other.strip_prefix(path).is_some_and(|rest| rest.starts_with('/'));
    let inner = || state.mounts().map(|(other, _)| other).find(contains).map(String::as_str);
    if let Some(other) = state.mount_of(path).map(|(other, ..)| other).or_else(inner) {
        return refuse(Reason::AlreadyExists, format!("path is already in use at {other}/"));
    }
    checks::capacity("mounts", state.mount_table().len(), MOUNTS_MAX)
}

fn check_settings(state: &State, path: &str, mount: &Mount) -> Result<(), Refusal> {
    let MountSettings { create_on_encrypt, description, default_ttl, max_ttl, vault_options: _ } = &mount.settings;
    // The constant covers the encoding and the memory of an entry.
    let size = |row: &Mount| row.settings.vault_options.iter().map(|(a, b)| a.len() + b.len() + 64).sum::<usize>();
    let others: usize = state.mounts().filter(|(other, _)| *other != path).map(|(_, row)| size(row)).sum();
    let available = MOUNT_OPTIONS_BYTES_MAX.min(ALL_MOUNT_OPTIONS_BYTES_MAX.saturating_sub(others));
    let message = if description.len() > MOUNT_DESCRIPTION_BYTES_MAX || description.contains(char::is_control) {
        format!("the description must be one line of at most {MOUNT_DESCRIPTION_BYTES_MAX} bytes")
    } else if *create_on_encrypt && mount.kind != MountKind::Transit {
        "only a transit mount can create keys".to_owned()
    } else if default_ttl.zip(*max_ttl).is_some_and(|(default, max)| default > max) {
        "the default TTL cannot be longer than the maximum TTL".to_owned()
    } else if size(mount) > available {
        format!("the mount has room for {available} bytes of Vault's options: shorten them, or delete unused mounts")
    } else {
        return Ok(());
    };
    refuse(Reason::InvalidArgument, message)
}

/// Returns a mount's settings for its audit records.
fn values(mount: &Mount) -> Values {
    let issuer = match &mount.kind {
        MountKind::Transit => "",
        MountKind::Pki(issuer) => issuer.as_str(),
    };
    let options = mount.settings.vault_options.iter().flat_map(|(path, json)| [path.as_str(), " ", json, "\n"]);
    Values::new()
        .text("namespace", mount.namespace.as_str())
        .text("certificate_issuer", issuer)
        .flag("create_on_encrypt", mount.settings.create_on_encrypt)
        .count("default_ttl_ms", mount.settings.default_ttl.map(|ttl| ttl.0))
        .count("max_ttl_ms", mount.settings.max_ttl.map(|ttl| ttl.0))
        .digest("vault_options", options.collect::<String>().as_bytes())
}
