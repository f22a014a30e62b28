//! The attributes of objects, and which of them a client may set (§3).

use serde::{Deserialize, Serialize};
use types::{Reason, Refusal};

use super::Tag;
use super::ttlv::{FromItem, HEADER_BYTES, Item, Value};
use crate::limits::KMIP_ATTRIBUTE_BYTES_MAX;

/// One instance of an attribute.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Attribute {
    /// The name, such as `Object Group` or `x-Product`.
    pub name: String,
    /// Tells instances with the same name apart. It does not change when another is deleted.
    pub index: i32,
    /// The encoded item `Attribute Value`.
    value: Vec<u8>,
}

/// When a client may set an attribute. Each variant allows more than the one before.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Access {
    /// Never.
    Server,
    /// When it creates the object.
    Creation,
    /// Also later, while the object is pre-active.
    PreActive,
    /// Also while the object is active.
    Active,
    /// At any time, and it may delete the attribute.
    Single,
    /// Like `Single`, with any number of instances.
    Multiple,
}

macro_rules! attributes {
    ($($constant:ident = $name:literal, $access:ident, $type:ident;)*) => {
        $(#[doc = concat!("The attribute `", $name, "`.")] pub const $constant: &str = $name;)*

        impl Attribute {
            /// Returns when a client may set this attribute.
            ///
            /// # Errors
            /// Fails if we do not know the attribute, or its value has another type.
            pub(super) fn access(&self) -> Result<Access, Refusal> {
                match (self.name.as_str(), self.item().value) {
                    $(($name, Value::$type(_)) => Ok(Access::$access),)*
                    $(($name, _))|* => Err(Refusal::invalid(format!("the attribute `{}` has the wrong type", self.name))),
                    (name, _) if name.starts_with("x-") => Ok(Access::Multiple),
                    (name, _) => Err(Refusal::invalid(format!(
                        "the attribute `{name:.64}` is not supported: the name of a custom attribute starts with `x-`"
                    ))),
                }
            }
        }
    };
}

attributes! {
    UNIQUE_IDENTIFIER = "Unique Identifier", Server, Text;
    OBJECT_TYPE = "Object Type", Server, Enumeration;
    STATE = "State", Server, Enumeration;
    DIGEST = "Digest", Server, Structure;
    INITIAL_DATE = "Initial Date", Server, DateTime;
    LAST_CHANGE_DATE = "Last Change Date", Server, DateTime;
    COMPROMISE_DATE = "Compromise Date", Server, DateTime;
    COMPROMISE_OCCURRENCE_DATE = "Compromise Occurrence Date", Server, DateTime;
    REVOCATION_REASON = "Revocation Reason", Server, Structure;
    ALWAYS_SENSITIVE = "Always Sensitive", Server, Boolean;
    NEVER_EXTRACTABLE = "Never Extractable", Server, Boolean;
    FRESH = "Fresh", Server, Boolean;
    LEASE_TIME = "Lease Time", Server, Interval;
    RANDOM_NUMBER_GENERATOR = "Random Number Generator", Server, Structure;
    SENSITIVE = "Sensitive", Creation, Boolean;
    EXTRACTABLE = "Extractable", Creation, Boolean;
    ALGORITHM = "Cryptographic Algorithm", Creation, Enumeration;
    LENGTH = "Cryptographic Length", Creation, Integer;
    USAGE_MASK = "Cryptographic Usage Mask", Creation, Integer;
    OPERATION_POLICY_NAME = "Operation Policy Name", Creation, Text;
    ORIGINAL_CREATION_DATE = "Original Creation Date", Creation, DateTime;
    ACTIVATION_DATE = "Activation Date", PreActive, DateTime;
    // A later change could block Decrypt for good.
    PROCESS_START_DATE = "Process Start Date", PreActive, DateTime;
    PROTECT_STOP_DATE = "Protect Stop Date", Active, DateTime;
    DEACTIVATION_DATE = "Deactivation Date", Active, DateTime;
    CONTACT_INFORMATION = "Contact Information", Single, Text;
    DESCRIPTION = "Description", Single, Text;
    COMMENT = "Comment", Single, Text;
    NAME = "Name", Multiple, Structure;
    ALTERNATIVE_NAME = "Alternative Name", Multiple, Structure;
    OBJECT_GROUP = "Object Group", Multiple, Text;
    APPLICATION_INFORMATION = "Application Specific Information", Multiple, Structure;
    PARAMETERS = "Cryptographic Parameters", Multiple, Structure;
    LINK = "Link", Multiple, Structure;
}

/// The attributes that have the same value for every object, because Get returns any key in the clear.
pub(super) const CONSTANTS: [(&str, bool); 4] =
    [(SENSITIVE, false), (ALWAYS_SENSITIVE, false), (EXTRACTABLE, true), (NEVER_EXTRACTABLE, false)];

/// PyKMIP gives these names to every object that its user does not name, so they need not be unique.
const DEFAULT_NAMES: [&str; 2] = ["Symmetric Key", "Secret Data"];

impl Attribute {
    /// Creates an attribute with index zero.
    pub fn new(name: &str, value: impl Into<Value>) -> Self {
        Self { name: name.to_owned(), index: 0, value: Tag::ATTRIBUTE_VALUE.with(value).encode() }
    }

    /// Decodes the structure `Attribute` (§2.1.1).
    ///
    /// # Errors
    /// Fails if it is malformed, or its [size](Self::size) is above [`KMIP_ATTRIBUTE_BYTES_MAX`].
    pub fn decode(bytes: &[u8]) -> Result<Self, Refusal> {
        let item = Item::decode(bytes)?;
        let value = item.all(Tag::ATTRIBUTE_VALUE).next();
        let attribute = Self {
            name: item.required::<&str>(Tag::ATTRIBUTE_NAME)?.to_owned(),
            index: item.optional(Tag::ATTRIBUTE_INDEX)?.unwrap_or(0),
            value: value.ok_or_else(|| Refusal::invalid("an attribute has no value"))?.encode(),
        };
        // The limit ignores the index, so that an attribute still decodes once it has got one.
        if attribute.size() > KMIP_ATTRIBUTE_BYTES_MAX {
            let message = format!("an attribute can take at most {KMIP_ATTRIBUTE_BYTES_MAX} bytes");
            return Err(Refusal::new(Reason::LimitExceeded, message));
        }
        if attribute.name == NAME && attribute.name_value().is_none() {
            return Err(Refusal::invalid("the attribute `Name` has no name value"));
        }
        Ok(attribute)
    }

    /// Returns the structure `Attribute`.
    #[must_use]
    pub fn to_item(&self) -> Item {
        let index = (self.index != 0).then(|| Tag::ATTRIBUTE_INDEX.with(self.index));
        let fields = [Some(Tag::ATTRIBUTE_NAME.with(self.name.as_str())), index, Some(self.item())];
        Tag::ATTRIBUTE.with(fields.into_iter().flatten().collect::<Vec<_>>())
    }

    /// Returns the value, if it is a number, date or flag of type `T`.
    #[must_use]
    pub fn read<T: for<'a> FromItem<'a>>(&self) -> Option<T> {
        self.item().read().ok()
    }

    /// Returns the text of a `Name`, or `None` for another attribute.
    #[must_use]
    pub fn name_value(&self) -> Option<String> {
        let item = (self.name == NAME).then(|| self.item())?;
        item.required::<&str>(Tag::NAME_VALUE).ok().map(str::to_owned)
    }

    /// Like [`Self::name_value`], if only one object of a client may have that name.
    #[must_use]
    pub fn unique_name(&self) -> Option<String> {
        self.name_value().filter(|name| !DEFAULT_NAMES.contains(&name.as_str()))
    }

    /// Returns whether `other` has the same name and value.
    #[must_use]
    pub fn is_same_as(&self, other: &Self) -> bool {
        self.name == other.name && self.value == other.value
    }

    /// Returns the attribute as KMIP 1.`minor` defines it, if that version has it. A client may fail to parse more.
    #[must_use]
    pub fn in_version(self, minor: i32) -> Option<Self> {
        match self.name.as_str() {
            DIGEST if minor == 0 => Some(Self::new(DIGEST, self.item().fields().get(..2)?.to_vec())),
            FRESH if minor < 1 => None,
            ALTERNATIVE_NAME | ORIGINAL_CREATION_DATE if minor < 2 => None,
            RANDOM_NUMBER_GENERATOR if minor < 3 => None,
            SENSITIVE | ALWAYS_SENSITIVE | EXTRACTABLE | NEVER_EXTRACTABLE | DESCRIPTION | COMMENT if minor < 4 => None,
            _ => Some(self),
        }
    }

    /// Returns the bytes of its name and value.
    #[must_use]
    pub const fn size(&self) -> usize {
        self.name.len() + self.value.len()
    }

    pub(super) fn item(&self) -> Item {
        // Only an encoded item is ever stored.
        Item::decode(&self.value).unwrap_or(Item { tag: Tag::ATTRIBUTE_VALUE, value: Value::Bytes(Vec::new()) })
    }

    /// Returns the bytes by which the index finds the attribute.
    pub(super) fn indexed_value(&self) -> Vec<u8> {
        self.name_value()
            .map_or_else(|| self.value.get(HEADER_BYTES..).unwrap_or_default().to_vec(), String::into_bytes)
    }

    /// Returns whether this attribute satisfies one that Locate asks for (§4.9). A mask needs only the requested bits,
    /// and a structure only the requested fields. A name needs only its text, so a change of its type hides nothing.
    pub(super) fn satisfies(&self, wanted: &Self) -> bool {
        if self.name != wanted.name {
            return false;
        }
        if self.value == wanted.value || self.name_value().is_some_and(|text| wanted.name_value() == Some(text)) {
            return true;
        }
        match (self.item().value, wanted.item().value) {
            (Value::Integer(mask), Value::Integer(bits)) => self.name == USAGE_MASK && mask & bits == bits,
            (Value::Structure(own), Value::Structure(fields)) => fields.iter().all(|field| own.contains(field)),
            _ => false,
        }
    }

    /// Refuses an attribute that would promise a protection that we do not give.
    pub(super) fn check_is_honored(&self) -> Result<(), Refusal> {
        let is_contradicted = |(name, value): &(&str, bool)| self.name == *name && self.read() != Some(*value);
        if self.name != "Usage Limits" && !CONSTANTS.iter().any(is_contradicted) {
            return Ok(());
        }
        let message = format!("the attribute `{}` cannot be enforced: restrict the object with a policy", self.name);
        Err(Refusal::new(Reason::Unimplemented, message))
    }
}
