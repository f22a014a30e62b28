//! The owner, state and attributes of an object, and how they change (§3.22 and §4).

use serde::{Deserialize, Serialize};
use types::{KeyId, KeyName, NamespaceName, Principal, Reason, Refusal, Revision, Time};

use super::attribute::{self, Access, CONSTANTS};
use super::ttlv::Value;
use super::{Attribute, KmipMaterial, ObjectType, Tag};
use crate::Origin;
use crate::limits::{KMIP_ATTRIBUTES_MAX, KMIP_IDENTIFIER_BYTES_MAX, KMIP_OBJECT_BYTES_MAX};

/// The start of every object's key name, and of the identifiers that the cluster generates.
const PREFIX: &str = "kmip-";
/// The attributes by which the index finds objects, from the most to the least selective.
const INDEXED: [&str; 6] = [
    attribute::UNIQUE_IDENTIFIER,
    attribute::NAME,
    attribute::ALTERNATIVE_NAME,
    attribute::APPLICATION_INFORMATION,
    attribute::OBJECT_GROUP,
    attribute::OBJECT_TYPE,
];
/// The values of `Revocation Reason Code` for a compromised key and a compromised CA.
const COMPROMISE_REASONS: [u32; 2] = [2, 3];
/// The values of `Link Type` from an old key to its replacement, and back.
const REPLACEMENT_LINK: u32 = 0x106;
const REPLACED_LINK: u32 = 0x107;

/// What a key's row holds for KMIP.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KmipObject {
    /// The client that the object belongs to. It never changes.
    pub owner: Principal,
    /// The `Unique Identifier`, which is unique among the owner's objects.
    pub identifier: String,
    /// What the object holds.
    pub object_type: ObjectType,
    /// Whether an admin moved it from another server.
    pub is_imported: bool,
    /// The key that it was created to replace.
    pub replaces: Option<KeyName>,
    /// The log entry that created it, by which Locate orders its results.
    pub created: Revision,
    /// The state after the last change. Its dates can have advanced it since.
    state: KmipState,
    /// All attributes except `State`, `Fresh`, `Lease Time` and the [`CONSTANTS`].
    attributes: Vec<Attribute>,
}

types::named_enum! {
    /// The state of an object that is not destroyed. Each has its value of the attribute `State`, less one.
    #[derive(Serialize, Deserialize)]
    pub enum KmipState {
        /// It cannot encrypt or decrypt yet.
        PreActive = "pre-active",
        /// It can encrypt and decrypt, and cannot be destroyed.
        Active = "active",
        /// It can only decrypt.
        Deactivated = "deactivated",
        /// It can only decrypt, and others may know it.
        Compromised = "compromised",
    }
}

/// A client's change to an object.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum KmipChange {
    /// Adds an instance of an attribute.
    Add(Attribute),
    /// Replaces the instance that has the same name and index.
    Modify(Attribute),
    /// Deletes the instance that has the same name and index.
    Delete(Attribute),
    /// Makes a pre-active object active.
    Activate,
    /// Sets `Revocation Reason` and perhaps `Compromise Occurrence Date`, and takes the object out of service.
    Revoke(Vec<Attribute>),
    /// Schedules the destruction of an object that is not active.
    Destroy,
}

/// Generates an identifier, which is also the name of the object's key.
#[must_use]
pub fn new_identifier() -> String {
    format!("{PREFIX}{}", KeyId(crypto::entropy::array()).to_hex())
}

/// Returns the name of the key that `identifier` means to `client`. Another server's identifiers, such as `1`, can
/// repeat between clients, so the name is a hash of both.
///
/// # Errors
/// Returns `InvalidArgument` if the identifier is empty or too long.
pub fn key_name(client: &Principal, identifier: &str) -> Result<KeyName, Refusal> {
    if !(1..=KMIP_IDENTIFIER_BYTES_MAX).contains(&identifier.len()) {
        return Err(Refusal::invalid(format!("an identifier must have 1 to {KMIP_IDENTIFIER_BYTES_MAX} bytes")));
    }
    let own = identifier.strip_prefix(PREFIX).and_then(KeyId::from_hex);
    let id = own.unwrap_or_else(|| KeyId(short_hash(&[client.to_string().as_bytes(), identifier.as_bytes()])));
    KeyName::parse(&format!("{PREFIX}{}", id.to_hex())).map_err(|error| Refusal::invalid(error.to_string()))
}

/// Returns the index term that finds the fewest of a client's objects, and among them all that match `criteria`.
#[must_use]
pub fn search_term(namespace: &NamespaceName, owner: &Principal, criteria: &[Attribute]) -> [u8; 16] {
    // A criterion with only some of a structure's fields has another value than the attribute that it matches.
    let is_partial = |criterion: &Attribute| {
        criterion.name != attribute::NAME
            && matches!(criterion.item().value, Value::Structure(fields) if fields.len() < 2)
    };
    let find = |name: &&str| criteria.iter().find(|criterion| criterion.name == *name && !is_partial(criterion));
    term(namespace, owner, INDEXED.iter().find_map(find))
}

impl KmipObject {
    /// Describes a new object with the attributes that its client sent.
    ///
    /// # Errors
    /// Fails if the client may not set one of them, or it contradicts the material.
    pub fn new(
        owner: Principal,
        identifier: String,
        material: &KmipMaterial,
        attributes: Vec<Attribute>,
        now: Time,
    ) -> Result<Self, Refusal> {
        let mut object = Self::empty(owner, identifier, material, now);
        for attribute in attributes {
            // Some clients repeat what the request says elsewhere.
            if !object.attributes(now).any(|own| own.is_same_as(&attribute)) {
                object.add(attribute, Access::Creation)?;
            }
        }
        if material.origin == Origin::Generated {
            object.set(Attribute::new(attribute::ORIGINAL_CREATION_DATE, seconds(now)));
        }
        object.state = object.state_to_store(false, now);
        Ok(object)
    }

    /// Describes an object with the state and attributes that it has on another server.
    ///
    /// # Errors
    /// Fails if it is destroyed there, has too many attributes, or has one that we could not enforce.
    pub fn import(
        owner: Principal,
        identifier: String,
        material: &KmipMaterial,
        attributes: Vec<Attribute>,
        now: Time,
    ) -> Result<Self, Refusal> {
        let mut object = Self { is_imported: true, ..Self::empty(owner, identifier, material, now) };
        for attribute in attributes {
            attribute.check_is_honored()?;
            match attribute.name.as_str() {
                attribute::STATE => {
                    let state = KmipState::ALL.into_iter().find(|state| attribute.read() == Some(state.code()));
                    object.state = state.ok_or_else(|| Refusal::invalid("the object is destroyed"))?;
                }
                attribute::INITIAL_DATE => object.set(attribute),
                name if object.derived_attributes(now).any(|derived| derived.name == name) => {}
                name if object.find(name).is_some() && attribute.access() != Ok(Access::Multiple) => {}
                // A hash of a password could be guessed.
                attribute::DIGEST => {}
                _ => object.push(attribute)?,
            }
        }
        Ok(object)
    }

    /// Returns the attributes of a replacement: the `requested` ones, and those that it inherits (§4.4). `offset` is the
    /// number of seconds until it becomes active, and moves the other dates along.
    #[must_use]
    pub fn replacement_attributes(&self, requested: Vec<Attribute>, offset: Option<u32>, now: Time) -> Vec<Attribute> {
        // Some servers report that an object is active, but not since when.
        let has_date = self.attributes.iter().chain(&requested).any(|each| each.name == attribute::ACTIVATION_DATE);
        let offset = offset.or((self.is_imported && self.state != KmipState::PreActive && !has_date).then_some(0));
        let activation = offset.map(|offset| seconds(now).saturating_add(offset.into()));
        let shift =
            activation.zip(self.date(attribute::ACTIVATION_DATE)).map_or(0, |(new, old)| new.saturating_sub(old));
        let inherit = |attribute: &Attribute| match (attribute.name.as_str(), attribute.access().ok()?) {
            (attribute::LINK | attribute::ORIGINAL_CREATION_DATE, _) | (_, Access::Server) => None,
            (name, access) if access != Access::Multiple && requested.iter().any(|other| other.name == name) => None,
            (attribute::ACTIVATION_DATE, _) if activation.is_some() => None,
            (name, Access::Active) | (name @ attribute::PROCESS_START_DATE, _) => {
                // A replacement that has already ended would be of no use.
                let date = attribute.read::<i64>()?.saturating_add(shift);
                (date > seconds(now)).then(|| Attribute::new(name, date))
            }
            _ => Some(attribute.clone()),
        };
        let mut inherited: Vec<Attribute> = self.attributes.iter().filter_map(inherit).collect();
        inherited.extend(activation.map(|date| Attribute::new(attribute::ACTIVATION_DATE, date)));
        inherited.push(link(REPLACED_LINK, &self.identifier));
        inherited.extend(requested);
        inherited
    }

    /// Gives up the object's names to its replacement, and links to it.
    ///
    /// # Errors
    /// Fails if the object has no room for the link.
    pub fn replace_with(&mut self, replacement: &Self, now: Time) -> Result<(), Refusal> {
        self.attributes.retain(|attribute| attribute.name != attribute::NAME);
        self.set(Attribute::new(attribute::LAST_CHANGE_DATE, seconds(now)));
        self.push(link(REPLACEMENT_LINK, &replacement.identifier))
    }

    /// Removes these instances of attributes.
    pub fn remove(&mut self, attributes: &[Attribute]) {
        self.attributes.retain(|own| !attributes.contains(own));
    }

    /// Returns the object after `change`.
    ///
    /// # Errors
    /// Returns `PreconditionFailed` if its state or the attribute does not allow the change, and `NotFound` if the
    /// attribute does not exist.
    pub fn changed(&self, change: &KmipChange, now: Time) -> Result<Self, Refusal> {
        let state = self.state(now);
        let access = match state {
            KmipState::PreActive => Access::PreActive,
            KmipState::Active => Access::Active,
            KmipState::Deactivated | KmipState::Compromised => Access::Single,
        };
        let mut object = Self { state, ..self.clone() };
        match change {
            KmipChange::Add(attribute) => object.add(attribute.clone(), access)?,
            KmipChange::Modify(attribute) => {
                check_settable(attribute, access)?;
                let position = object.position(attribute)?;
                object.attributes.splice(position..=position, [attribute.clone()]);
                object.check_size()?;
            }
            KmipChange::Delete(attribute) => {
                check_settable(attribute, Access::Single)?;
                object.attributes.remove(self.position(attribute)?);
            }
            KmipChange::Activate if state == KmipState::PreActive => {
                object.set(Attribute::new(attribute::ACTIVATION_DATE, seconds(now)));
            }
            KmipChange::Activate => return Err(wrong_state(format!("the object is {state}, and not pre-active"))),
            KmipChange::Revoke(details) => object.revoke(details, now)?,
            KmipChange::Destroy if state == KmipState::Active => {
                return Err(wrong_state("the object is active: revoke it first".to_owned()));
            }
            KmipChange::Destroy => {}
        }
        object.set(Attribute::new(attribute::LAST_CHANGE_DATE, seconds(now)));
        let is_revoked = self.state == KmipState::Deactivated || matches!(change, KmipChange::Revoke(_));
        object.state = object.state_to_store(is_revoked, now);
        Ok(object)
    }

    /// Returns the state at `now`.
    #[must_use]
    pub fn state(&self, now: Time) -> KmipState {
        let has_passed = |name| self.date(name).is_some_and(|date| date <= seconds(now));
        match self.state {
            KmipState::PreActive if !has_passed(attribute::ACTIVATION_DATE) => KmipState::PreActive,
            KmipState::PreActive | KmipState::Active if !has_passed(attribute::DEACTIVATION_DATE) => KmipState::Active,
            KmipState::Compromised => KmipState::Compromised,
            _ => KmipState::Deactivated,
        }
    }

    /// Returns all attributes at `now`.
    pub fn attributes(&self, now: Time) -> impl Iterator<Item = Attribute> + '_ {
        self.attributes.iter().cloned().chain(self.derived_attributes(now))
    }

    /// Returns the attributes that take memory in the state.
    #[must_use]
    pub fn stored_attributes(&self) -> &[Attribute] {
        &self.attributes
    }

    /// Returns the texts of its names.
    pub fn names(&self) -> impl Iterator<Item = String> + '_ {
        self.attributes.iter().filter_map(Attribute::name_value)
    }

    /// Returns its values of `Object Group`.
    pub fn groups(&self) -> impl Iterator<Item = String> + '_ {
        let groups = self.attributes.iter().filter(|attribute| attribute.name == attribute::OBJECT_GROUP);
        groups.filter_map(|group| group.item().read::<&str>().ok().map(str::to_owned))
    }

    /// Returns the names that no other object of its owner may have.
    pub fn unique_names(&self) -> impl Iterator<Item = &Attribute> {
        self.attributes.iter().filter(|attribute| attribute.unique_name().is_some())
    }

    /// Returns the terms under which the index has the object. See [`search_term`].
    pub fn search_terms(&self, namespace: &NamespaceName) -> impl Iterator<Item = [u8; 16]> {
        let indexed = self.attributes.iter().filter(|attribute| INDEXED.contains(&attribute.name.as_str()));
        indexed.map(Some).chain([None]).map(move |attribute| term(namespace, &self.owner, attribute))
    }

    /// Returns whether the object satisfies every criterion of Locate. Two dates with one name are a range (§4.9).
    #[must_use]
    pub fn matches(&self, criteria: &[Attribute], now: Time) -> bool {
        criteria.iter().all(|wanted| {
            let dates = criteria.iter().filter(|other| other.name == wanted.name).filter_map(Attribute::read::<i64>);
            // Reading an attribute decodes it, so read the others only for a date.
            if wanted.read::<i64>().is_some()
                && let [first, second] = dates.collect::<Vec<_>>()[..]
            {
                return self
                    .date(&wanted.name)
                    .is_some_and(|date| (first.min(second)..=first.max(second)).contains(&date));
            }
            match self.find(&wanted.name) {
                Some(_) => self.attributes.iter().any(|own| own.satisfies(wanted)),
                None => self.derived_attributes(now).any(|own| own.satisfies(wanted)),
            }
        })
    }

    /// Removes what was computed from the secret, once that is destroyed.
    pub(crate) fn forget_secret(&mut self) {
        self.attributes.retain(|attribute| attribute.name != attribute::DIGEST);
    }

    pub(super) fn find(&self, name: &str) -> Option<&Attribute> {
        self.attributes.iter().find(|attribute| attribute.name == name)
    }

    /// Returns the date with this name, in seconds since the Unix epoch.
    #[must_use]
    pub fn date(&self, name: &str) -> Option<i64> {
        self.find(name)?.read()
    }

    fn empty(owner: Principal, identifier: String, material: &KmipMaterial, now: Time) -> Self {
        let mut attributes = vec![Attribute::new(attribute::UNIQUE_IDENTIFIER, identifier.as_str())];
        attributes.extend(material.attributes());
        attributes.extend(
            [attribute::INITIAL_DATE, attribute::LAST_CHANGE_DATE].map(|name| Attribute::new(name, seconds(now))),
        );
        Self {
            owner,
            identifier,
            object_type: material.object_type,
            is_imported: false,
            replaces: None,
            created: Revision::NONE,
            state: KmipState::PreActive,
            attributes,
        }
    }

    /// Only a revocation deactivates an object for good. A date may have passed only because the clocks are ahead.
    fn state_to_store(&self, is_revoked: bool, now: Time) -> KmipState {
        match self.state(now) {
            KmipState::Deactivated if !is_revoked => KmipState::Active,
            state => state,
        }
    }

    fn derived_attributes(&self, now: Time) -> impl Iterator<Item = Attribute> + use<> {
        let constants = CONSTANTS.into_iter().map(|(name, value)| Attribute::new(name, value));
        let others = [
            Attribute::new(attribute::STATE, self.state(now).code()),
            // Get changes nothing, so we never promise that no client has seen the secret.
            Attribute::new(attribute::FRESH, false),
            // Zero means that no lease applies.
            Attribute::new(attribute::LEASE_TIME, Value::Interval(0)),
        ];
        others.into_iter().chain(constants)
    }

    /// Adds an attribute for a client that may set those from `access` on.
    fn add(&mut self, attribute: Attribute, access: Access) -> Result<(), Refusal> {
        if check_settable(&attribute, access)? != Access::Multiple && self.find(&attribute.name).is_some() {
            let message = format!("the object already has another value of the attribute `{}`", attribute.name);
            return Err(Refusal::new(Reason::WrongPurpose, message));
        }
        self.push(attribute)
    }

    /// Stores an attribute under the next index.
    fn push(&mut self, mut attribute: Attribute) -> Result<(), Refusal> {
        let last = self.attributes.iter().filter(|own| own.name == attribute.name).map(|own| own.index).max();
        attribute.index = last.map_or(0, |last| last.saturating_add(1));
        self.attributes.push(attribute);
        self.check_size()
    }

    /// Replaces all instances of an attribute.
    fn set(&mut self, mut attribute: Attribute) {
        self.attributes.retain(|own| own.name != attribute.name);
        attribute.index = 0;
        self.attributes.push(attribute);
    }

    fn position(&self, attribute: &Attribute) -> Result<usize, Refusal> {
        let position =
            self.attributes.iter().position(|own| own.name == attribute.name && own.index == attribute.index);
        position.ok_or_else(|| Refusal::new(Reason::NotFound, "the object has no attribute with this name and index"))
    }

    fn check_size(&self) -> Result<(), Refusal> {
        let bytes: usize = self.attributes.iter().map(Attribute::size).sum();
        if self.attributes.len() <= KMIP_ATTRIBUTES_MAX && bytes <= KMIP_OBJECT_BYTES_MAX {
            return Ok(());
        }
        let message = format!(
            "an object can have at most {KMIP_ATTRIBUTES_MAX} attributes of {KMIP_OBJECT_BYTES_MAX} bytes in total"
        );
        Err(Refusal::new(Reason::LimitExceeded, message))
    }

    /// Revokes the object (§4.20). This ignores the limit on its size, so that it always works.
    fn revoke(&mut self, details: &[Attribute], now: Time) -> Result<(), Refusal> {
        let find = |name: &str| details.iter().find(|detail| detail.name == name);
        let reason = find(attribute::REVOCATION_REASON).ok_or_else(|| Refusal::invalid("the reason is missing"))?;
        if COMPROMISE_REASONS.contains(&reason.item().required(Tag::REVOCATION_REASON_CODE)?)
            && self.state != KmipState::Compromised
        {
            let occurred = find(attribute::COMPROMISE_OCCURRENCE_DATE).and_then(Attribute::read::<i64>);
            let occurred = occurred.or(self.date(attribute::INITIAL_DATE)).unwrap_or(0);
            self.set(Attribute::new(attribute::COMPROMISE_OCCURRENCE_DATE, occurred));
            self.set(Attribute::new(attribute::COMPROMISE_DATE, seconds(now)));
            self.state = KmipState::Compromised;
        } else if matches!(self.state, KmipState::PreActive | KmipState::Active) {
            self.set(Attribute::new(attribute::DEACTIVATION_DATE, seconds(now)));
            self.state = KmipState::Deactivated;
        } else {
            // The first reason stays, and a client that repeats its cleanup goes on to Destroy.
            return Ok(());
        }
        self.set(reason.clone());
        Ok(())
    }
}

impl KmipState {
    const fn code(self) -> u32 {
        self as u32 + 1
    }
}

/// Converts a time to KMIP's unit.
pub(super) fn seconds(time: Time) -> i64 {
    i64::try_from(time.as_unix_seconds()).unwrap_or(i64::MAX)
}

/// Checks that a client that may set the attributes from `earliest` on may set this one, and returns its rule.
fn check_settable(attribute: &Attribute, earliest: Access) -> Result<Access, Refusal> {
    attribute.check_is_honored()?;
    match attribute.access()? {
        access if access >= earliest => Ok(access),
        _ => Err(wrong_state(format!("the attribute `{}` is read-only in this state", attribute.name))),
    }
}

fn wrong_state(message: String) -> Refusal {
    Refusal::new(Reason::PreconditionFailed, message)
}

fn link(kind: u32, identifier: &str) -> Attribute {
    Attribute::new(attribute::LINK, vec![Tag::LINK_TYPE.with(kind), Tag::LINKED_OBJECT_IDENTIFIER.with(identifier)])
}

/// Returns the index term for the objects of `owner` that have `attribute`, or for all of them.
fn term(namespace: &NamespaceName, owner: &Principal, attribute: Option<&Attribute>) -> [u8; 16] {
    let (name, value) =
        attribute.map(|attribute| (attribute.name.as_str(), attribute.indexed_value())).unwrap_or_default();
    short_hash(&[namespace.as_str().as_bytes(), owner.to_string().as_bytes(), name.as_bytes(), &value])
}

/// Hashes `parts`, of which only the last may contain a zero byte.
fn short_hash(parts: &[&[u8]]) -> [u8; 16] {
    crypto::hash::sha256(&parts.join(&0)).first_chunk().copied().unwrap_or_default()
}
