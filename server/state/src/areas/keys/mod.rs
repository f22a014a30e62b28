//! Keys: their commands, and queries on keys and key versions.

pub(crate) mod activity;
pub(crate) mod aliases;
pub(crate) mod destruction;
pub(crate) mod erasure;
mod kmip;
pub(crate) mod lifecycle;
pub(crate) mod rotation;
pub(crate) mod usage;

use std::ops::{Bound, RangeInclusive};

use kms::{KeySettings, Origin, WrappedMaterial};
use types::{Action, KeyId, KeyName, NamespaceName};

use self::lifecycle::{NewKey, NewVersion};
use super::context::{ApplyContext, HandlerResult};
use super::description::{Actor, Description, Impact, Target};
use crate::model::KeyCommand;
use crate::queries::page::{Page, namespace_range, page};
use crate::store::State;

pub(crate) fn describe(command: &KeyCommand) -> Description<'_> {
    match command {
        KeyCommand::Create { namespace, name, settings: KeySettings { kmip: Some(object), .. }, .. } => {
            let (action, impact) = kmip::describe_creation(object);
            // A replacement was built from the old key, which must not have changed since.
            let basis = object.replaces.as_ref().unwrap_or(name);
            let revision = move |state: &State| state.key(namespace, basis).map(|key| key.revision);
            Description::new(action, target(namespace, name, None).with_revision(revision), Actor::Caller, impact)
        }
        KeyCommand::ChangeKmip { namespace, name, change } => {
            let (action, impact) = kmip::describe_change(change);
            Description::new(action, target(namespace, name, None), Actor::Caller, impact)
        }
        KeyCommand::Create { namespace, name, material, .. } => {
            let action = by_origin(material, Action::CreateKey, Action::ImportKey);
            Description::new(action, target(namespace, name, None), Actor::Caller, Impact::GROWS)
        }
        KeyCommand::Import { namespace, name, .. } | KeyCommand::ImportVersions { namespace, name, .. } => {
            let is_new = matches!(command, KeyCommand::Import { .. });
            let action = if is_new { Action::ImportKey } else { Action::ImportKeyVersion };
            Description::new(action, target(namespace, name, None), Actor::Caller, Impact::GROWS)
        }
        KeyCommand::DisableAndDestroy { namespace, name } => {
            Description::new(Action::DestroyKey, target(namespace, name, None), Actor::Caller, Impact::REVOKES)
        }
        KeyCommand::Update { namespace, name, change } => {
            let revokes_access = change.may_restrict_use();
            // Changing deletion protection does not count as growing the state, so that it works on a full disk.
            let grows_state = !revokes_access && change.deletion_protection.is_none();
            // Role bindings and policies can select keys by label.
            let impact = Impact { revokes_access: revokes_access || change.labels.is_some(), grows_state };
            Description::new(Action::UpdateKey, target(namespace, name, None), Actor::Caller, impact)
        }
        // Earlier versions stay usable, so adding or activating a version revokes nothing.
        KeyCommand::AddVersion { namespace, name, cause, material, .. } => {
            let action = by_origin(material, Action::RotateKey, Action::ImportKeyVersion);
            let actor = if cause.is_automatic() { Actor::AnyNode } else { Actor::Caller };
            Description::new(action, target(namespace, name, None), actor, Impact::GROWS)
        }
        KeyCommand::AddPreActiveVersion { namespace, name, material, .. } => {
            let action = by_origin(material, Action::RotateKey, Action::ImportKeyVersion);
            Description::new(action, target(namespace, name, None), Actor::Caller, Impact::GROWS)
        }
        KeyCommand::ActivateVersion { namespace, name, version } => {
            let target = target(namespace, name, Some(*version));
            Description::new(Action::ActivateKeyVersion, target, Actor::Caller, Impact::GROWS)
        }
        KeyCommand::SetEnabled { namespace, name, version, enabled } => {
            let (action, impact) =
                if *enabled { (Action::EnableKey, Impact::GROWS) } else { (Action::DisableKey, Impact::REVOKES) };
            Description::new(action, target(namespace, name, *version), Actor::Caller, impact)
        }
        KeyCommand::Destroy { namespace, name, version, .. } => {
            Description::new(Action::DestroyKey, target(namespace, name, *version), Actor::Caller, Impact::REVOKES)
        }
        KeyCommand::Restore { namespace, name, version } => {
            let target = target(namespace, name, *version);
            Description::new(Action::RestoreKey, target, Actor::Caller, Impact::NONE)
        }
        // Access was revoked when the destruction was scheduled.
        KeyCommand::ExecuteDestruction { namespace, name, version } => {
            let target = Target::named(resource_name(namespace, name, *version));
            Description::new(Action::DestroyKey, target, Actor::AnyNode, Impact::NONE)
        }
    }
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &KeyCommand) -> HandlerResult {
    match command {
        KeyCommand::Create { namespace, name, id, algorithm, settings, material } => {
            let new = NewKey { id: *id, algorithm: *algorithm, settings, material };
            match &settings.kmip {
                Some(object) => kmip::create(ctx, namespace, name, new, object),
                None => lifecycle::create(ctx, namespace, name, new),
            }
        }
        KeyCommand::ChangeKmip { namespace, name, change } => kmip::change(ctx, namespace, name, change),
        KeyCommand::Import { namespace, name, id, algorithm, settings, versions } => {
            let material = lifecycle::first_material(versions)?;
            let new = NewKey { id: *id, algorithm: *algorithm, settings, material };
            lifecycle::import(ctx, namespace, name, new, versions)
        }
        KeyCommand::ImportVersions { namespace, name, versions } => {
            lifecycle::import_versions(ctx, namespace, name, versions)
        }
        KeyCommand::DisableAndDestroy { namespace, name } => destruction::disable_and_destroy(ctx, namespace, name),
        KeyCommand::Update { namespace, name, change } => lifecycle::update(ctx, namespace, name, change),
        KeyCommand::AddVersion { namespace, name, expected_last_version, cause, material } => {
            let version = NewVersion { expected_last_version: *expected_last_version, cause: *cause, material };
            lifecycle::add_version(ctx, namespace, name, version)
        }
        KeyCommand::AddPreActiveVersion { namespace, name, expected_last_version, material } => {
            lifecycle::add_pre_active(ctx, namespace, name, *expected_last_version, material)
        }
        KeyCommand::ActivateVersion { namespace, name, version } => lifecycle::activate(ctx, namespace, name, *version),
        KeyCommand::SetEnabled { namespace, name, version, enabled } => {
            lifecycle::set_enabled(ctx, namespace, name, *version, *enabled)
        }
        KeyCommand::Destroy { namespace, name, version, urgent, force } => {
            destruction::destroy(ctx, namespace, name, *version, *urgent, *force)
        }
        KeyCommand::Restore { namespace, name, version } => destruction::restore(ctx, namespace, name, *version),
        KeyCommand::ExecuteDestruction { namespace, name, version } => {
            destruction::execute_due(ctx, namespace, name, *version)
        }
    }
}

impl State {
    /// Returns a key by name.
    #[must_use]
    pub fn key(&self, namespace: &NamespaceName, name: &KeyName) -> Option<&kms::Key> {
        self.key_table().get(&(namespace.clone(), name.clone()))
    }

    /// Returns a key, with its namespace and name, by the ID that ciphertexts carry.
    #[must_use]
    pub fn key_by_id(&self, id: &KeyId) -> Option<(&NamespaceName, &KeyName, &kms::Key)> {
        let (namespace, name) = self.indexes().key_ids.get(id)?;
        Some((namespace, name, self.key(namespace, name)?))
    }

    /// Returns a page of a namespace's keys after `after`, ordered by name.
    #[must_use]
    pub fn keys(
        &self,
        namespace: &NamespaceName,
        after: Option<&KeyName>,
        size: usize,
    ) -> Page<(&KeyName, &kms::Key), KeyName> {
        let rows = self.key_table().range(namespace_range(namespace, after, KeyName::parse));
        let in_namespace = rows.map(|((ns, name), key)| (ns, name, key)).take_while(|(ns, _, _)| *ns == namespace);
        page(in_namespace.map(|(_, name, key)| (name, key)), size, |(name, _)| (*name).clone())
    }

    /// Returns the names of all keys in a namespace, in order.
    pub(crate) fn keys_in(&self, namespace: &NamespaceName) -> impl Iterator<Item = (&NamespaceName, &KeyName)> {
        let rows = self.key_table().range(namespace_range(namespace, None, KeyName::parse));
        rows.map(|((row_namespace, name), _)| (row_namespace, name))
            .take_while(move |(row_namespace, _)| *row_namespace == namespace)
    }

    /// Returns the number of keys, including tombstones.
    #[must_use]
    pub fn key_count(&self) -> u64 {
        self.key_table().len() as u64
    }

    /// Returns the number of live keys: the key is not destroyed, and neither is its namespace.
    pub(crate) fn live_key_count(&self) -> u64 {
        self.undestroyed_namespaces().map(|(name, _)| self.indexes().key_count(name).all).sum()
    }

    /// Returns all keys, ordered by namespace and name.
    pub fn all_keys(&self) -> impl Iterator<Item = (&(NamespaceName, KeyName), &kms::Key)> {
        self.key_table().iter()
    }

    /// Returns all versions of a key, oldest first.
    pub fn all_versions(&self, id: &KeyId) -> impl DoubleEndedIterator<Item = (u32, &kms::KeyVersion)> {
        self.version_table().range((*id, 0)..=(*id, u32::MAX)).map(|((_, number), row)| (*number, row))
    }

    /// Returns the versions in `numbers` that are not destroyed, oldest first. Uses an index, so destroyed versions
    /// cost nothing.
    pub(crate) fn undestroyed_versions(
        &self,
        id: &KeyId,
        numbers: RangeInclusive<u32>,
    ) -> impl DoubleEndedIterator<Item = (u32, &kms::KeyVersion)> {
        let (first, last) = numbers.into_inner();
        let is_undestroyed = |row: &&kms::KeyVersion| row.state != kms::VersionState::Destroyed;
        let oldest = (first..=last).contains(&1).then(|| self.key_version(id, 1).filter(is_undestroyed)).flatten();
        let later = if first <= last { (*id, first)..=(*id, last) } else { (*id, 0)..=(*id, 0) };
        let later = self.indexes().later_versions.range(later);
        let later = later.filter_map(|(id, number)| self.key_version(id, *number).map(|row| (*number, row)));
        oldest.map(|row| (1, row)).into_iter().chain(later)
    }

    /// Returns the versions of a key that are individually scheduled for destruction, newest first. Uses an index, so
    /// other versions cost nothing.
    pub fn versions_scheduled_for_destruction(&self, id: &KeyId) -> impl Iterator<Item = (u32, &kms::KeyVersion)> {
        let scheduled = self.indexes().version_destructions_by_key.range((*id, 0)..=(*id, u32::MAX)).rev();
        scheduled.filter_map(|(id, number)| self.key_version(id, *number).map(|row| (*number, row)))
    }

    /// Returns one version of a key, without scanning the others.
    #[must_use]
    pub fn key_version(&self, id: &KeyId, version: u32) -> Option<&kms::KeyVersion> {
        self.version_table().get(&(*id, version))
    }

    /// Returns a page of a key's versions below `below`, newest first.
    #[must_use]
    pub fn key_versions(&self, id: &KeyId, below: Option<u32>, size: usize) -> Page<(u32, &kms::KeyVersion), u32> {
        let last = below.map_or(Bound::Included((*id, u32::MAX)), |below| Bound::Excluded((*id, below)));
        let rows = self.version_table().range((Bound::Included((*id, 0)), last)).rev();
        page(rows.map(|((_, number), row)| (*number, row)), size, |(number, _)| *number)
    }
}

fn target<'a>(namespace: &'a NamespaceName, name: &'a KeyName, version: Option<u32>) -> Target<'a> {
    Target::named(resource_name(namespace, name, version))
        .in_namespace(namespace)
        .with_revision(move |state| state.key(namespace, name).map(|key| key.revision))
}

/// Returns the resource name of a key or key version.
fn resource_name(namespace: &NamespaceName, name: &KeyName, version: Option<u32>) -> String {
    let version = version.map(|version| format!("/versions/{version}")).unwrap_or_default();
    format!("namespaces/{namespace}/keys/{name}{version}")
}

/// Returns the action that adds `material`: `import` if it was imported, and otherwise `generate`.
fn by_origin(material: &WrappedMaterial, generate: Action, import: Action) -> Action {
    if matches!(material.origin, Origin::Imported { .. }) { import } else { generate }
}
