//! Keys that hold the objects of KMIP's clients (`docs/operate/kmip.md`). The `kms` crate defines their rules.

use kms::Key;
use kms::kmip::{Attribute, KmipChange, KmipObject, search_term};
use types::{Action, KeyId, KeyName, NamespaceName, Principal, Reason, Refusal, ResourceKind, Revision};

use super::destruction::disable_and_destroy;
use super::lifecycle::{self, NewKey, find_key};
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::Impact;
use crate::model::Reply;
use crate::store::State;
use crate::store::indexes::memory::key_bytes;

impl State {
    /// Returns a key with its KMIP object, unless it has none, or is destroyed or scheduled for destruction.
    ///
    /// # Errors
    /// Returns `NotFound` in those cases, which look the same to a client.
    pub fn kmip_object(&self, namespace: &NamespaceName, name: &KeyName) -> Result<(&Key, &KmipObject), Refusal> {
        let found = self.key(namespace, name).and_then(|key| Some((key, key.live_kmip_object()?)));
        found.ok_or_else(|| Refusal::not_found(ResourceKind::Key, name))
    }

    /// Returns a client's objects that may match `criteria`, newest first. Uses an index, so objects with another
    /// name, group or type cost nothing.
    pub fn kmip_candidates<'a>(
        &'a self,
        namespace: &NamespaceName,
        owner: &'a Principal,
        criteria: &[Attribute],
    ) -> impl Iterator<Item = &'a KmipObject> + use<'a> {
        let term = search_term(namespace, owner, criteria);
        let range = (term, Revision::NONE, KeyId([0; 16]))..=(term, Revision(u64::MAX), KeyId([u8::MAX; 16]));
        let keys = self.indexes().kmip_terms.range(range).rev().filter_map(|(.., id)| self.key_by_id(id));
        keys.filter_map(|(.., key)| key.live_kmip_object()).filter(move |object| object.owner == *owner)
    }

    /// Returns the `Name` attributes of `object` that must be unique, and that another object of its owner has.
    pub(super) fn taken_kmip_names(&self, namespace: &NamespaceName, object: &KmipObject) -> Vec<Attribute> {
        let is_taken = |name: &&Attribute| {
            let mut candidates = self.kmip_candidates(namespace, &object.owner, std::slice::from_ref(*name));
            candidates.any(|other| other.identifier != object.identifier && has_name(other, name))
        };
        object.unique_names().filter(is_taken).cloned().collect()
    }
}

/// Returns the action and the impact of creating `object`.
pub(super) const fn describe_creation(object: &KmipObject) -> (Action, Impact) {
    match object {
        KmipObject { is_imported: true, .. } => (Action::ImportKmipObject, Impact::GROWS),
        // The names stop finding the old key.
        KmipObject { replaces: Some(_), .. } => (Action::CreateKmipObject, Impact::REVOKES_AND_GROWS),
        _ => (Action::CreateKmipObject, Impact::GROWS),
    }
}

/// Returns the action and the impact of `change`.
pub(super) fn describe_change(change: &KmipChange) -> (Action, Impact) {
    match change {
        KmipChange::Activate => (Action::UpdateKmipObject, Impact::GROWS),
        // A custom attribute restricts nothing, but a date can.
        KmipChange::Add(attribute) if attribute.name.starts_with("x-") => (Action::UpdateKmipObject, Impact::GROWS),
        KmipChange::Add(_) | KmipChange::Modify(_) => (Action::UpdateKmipObject, Impact::REVOKES_AND_GROWS),
        KmipChange::Delete(_) | KmipChange::Revoke(_) => (Action::UpdateKmipObject, Impact::REVOKES),
        KmipChange::Destroy => (Action::DestroyKmipObject, Impact::REVOKES),
    }
}

/// Creates the key for `object`, which takes over the names of the key that it replaces.
pub(super) fn create(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    name: &KeyName,
    new: NewKey<'_>,
    object: &KmipObject,
) -> HandlerResult {
    ctx.state.check_usable(namespace)?;
    let mut replaced = None;
    if let Some(old_name) = &object.replaces {
        let (key, old) = ctx.state.kmip_object(namespace, old_name)?;
        key.check_usable()?;
        check_names(ctx.state, namespace, object, Some(old))?;
        let mut old = old.clone();
        old.replace_with(object, ctx.now.wall)?;
        replaced = Some((old_name, Key { kmip: Some(Box::new(old)), revision: ctx.revision, ..key.clone() }));
    } else if !object.is_imported {
        check_names(ctx.state, namespace, object, None)?;
    } else if check_names(ctx.state, namespace, object, None).is_err() {
        // An import keeps what the other server allowed, and the rule `ransomware` reports it.
        ctx.audit_count("duplicate_name", 1);
    }
    let reply = lifecycle::create(ctx, namespace, name, new)?;
    if let Some((old_name, key)) = replaced {
        ctx.state.put_key(namespace.clone(), old_name.clone(), key);
        ctx.audit_text("replaces", old_name.as_str());
    }
    ctx.audit_text("owner", &object.owner.to_string());
    ctx.audit_text_change("names", "", &names(object));
    Ok(reply)
}

pub(super) fn change(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    name: &KeyName,
    change: &KmipChange,
) -> HandlerResult {
    let old_key = find_key(ctx, namespace, name)?;
    let now = ctx.now.wall;
    let old = old_key.live_kmip_object().ok_or_else(|| Refusal::not_found(ResourceKind::Key, name))?;
    ctx.state.check_usable(namespace)?;
    // Disabling a key also stops a thief from renaming or destroying it.
    old_key.check_usable()?;
    let object = old.changed(change, now)?;
    if *change == KmipChange::Destroy {
        return disable_and_destroy(ctx, namespace, name);
    }
    check_names(ctx.state, namespace, &object, Some(old))?;
    let state = object.state(now);
    let new_names = names(&object);
    let new_groups = groups(&object);
    let key = Key { kmip: Some(Box::new(object)), revision: ctx.revision, ..old_key.clone() };
    if describe_change(change).1.grows_state && key_bytes(&key) > key_bytes(&old_key) {
        ctx.state.check_memory(namespace)?;
    }
    ctx.state.put_key(namespace.clone(), name.clone(), key);
    // Only the names of other attributes are recorded, because a custom one can hold anything.
    if let KmipChange::Add(attribute) | KmipChange::Modify(attribute) | KmipChange::Delete(attribute) = change {
        ctx.audit_text("attribute", &attribute.name);
    }
    ctx.audit_text_change("state", old.state(now).as_str(), state.as_str());
    ctx.audit_text_change("names", &names(old), &new_names);
    // A client that locates its keys by group loses one that leaves the group.
    if !matches!(change, KmipChange::Add(_)) {
        ctx.audit_text_change("groups", &groups(old), &new_groups);
    }
    Ok(Reply::Done)
}

/// Checks that no other object of the owner has a name that `object` has, and that `old` did not.
fn check_names(
    state: &State,
    namespace: &NamespaceName,
    object: &KmipObject,
    old: Option<&KmipObject>,
) -> Result<(), Refusal> {
    let mut taken = state.taken_kmip_names(namespace, object).into_iter();
    let Some(name) = taken.find(|name| !old.is_some_and(|old| has_name(old, name))) else { return Ok(()) };
    let text = name.name_value().unwrap_or_default();
    refuse(Reason::AlreadyExists, format!("another object already has the name `{text:.128}`: choose another name"))
}

fn has_name(object: &KmipObject, name: &Attribute) -> bool {
    name.name_value().is_some_and(|text| object.names().any(|own| own == text))
}

fn groups(object: &KmipObject) -> String {
    object.groups().collect::<Vec<_>>().join(", ")
}

fn names(object: &KmipObject) -> String {
    object.names().collect::<Vec<_>>().join(", ")
}
