//! Reads the members of a KMS request, and writes the types that its responses share.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};
use types::Labels;

use crate::arn::KeyReference;
use crate::error::Error;

/// The members of a request that have not been read yet. A member that is `null` is absent.
#[derive(Default)]
pub(crate) struct Fields(Map<String, Value>);

impl Fields {
    /// Parses a request body, which may be empty.
    pub(crate) fn parse(body: &[u8]) -> Result<Self, Error> {
        match serde_json::from_slice(body) {
            Ok(Value::Object(mut members)) => {
                members.retain(|_, value| !value.is_null());
                Ok(Self(members))
            }
            _ if body.is_empty() => Ok(Self::default()),
            _ => Err(Error::new("SerializationException", "the body must be a JSON object")),
        }
    }

    /// Returns the names of the members.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Returns the members that name a key or an alias, with their values.
    pub(crate) fn resource_names(&self) -> impl Iterator<Item = (&str, &str)> {
        let names = self.0.iter().filter(|(name, _)| name.ends_with("KeyId") || *name == "AliasName");
        names.filter_map(|(name, value)| Some((name.as_str(), value.as_str()?)))
    }

    pub(crate) fn string(&mut self, name: &str) -> Result<Option<String>, Error> {
        self.take(name, "a string", into_string)
    }

    pub(crate) fn required_string(&mut self, name: &str) -> Result<String, Error> {
        self.string(name)?.ok_or_else(|| missing(name))
    }

    /// Reads a boolean, which is false if it is absent.
    pub(crate) fn bool(&mut self, name: &str) -> Result<bool, Error> {
        Ok(self.take(name, "true or false", |value| value.as_bool())?.unwrap_or(false))
    }

    pub(crate) fn number(&mut self, name: &str, range: RangeInclusive<u32>) -> Result<Option<u32>, Error> {
        let expected = format!("a number from {} to {}", range.start(), range.end());
        self.take(name, &expected, |value| u32::try_from(value.as_u64()?).ok().filter(|number| range.contains(number)))
    }

    /// Reads a required, non-empty binary member.
    pub(crate) fn blob(&mut self, name: &str, max_bytes: usize) -> Result<Vec<u8>, Error> {
        let decode = |value: Value| STANDARD.decode(value.as_str()?).ok();
        let bytes = self.take(name, "base64", decode)?.ok_or_else(|| missing(name))?;
        if !(1..=max_bytes).contains(&bytes.len()) {
            return Err(Error::invalid(format!("`{name}` has {} bytes, but must have 1 to {max_bytes}", bytes.len())));
        }
        Ok(bytes)
    }

    pub(crate) fn strings(&mut self, name: &str) -> Result<Option<Vec<String>>, Error> {
        self.take(name, "a list of strings", |value| into_array(value)?.into_iter().map(into_string).collect())
    }

    /// Reads an encryption context, which is empty if it is absent.
    pub(crate) fn context(&mut self, name: &str) -> Result<BTreeMap<String, String>, Error> {
        let pairs = self.take(name, "a map of strings", |value| match value {
            Value::Object(pairs) => pairs.into_iter().map(|(key, value)| Some((key, into_string(value)?))).collect(),
            _ => None,
        })?;
        let pairs: BTreeMap<_, _> = pairs.unwrap_or_default();
        kms::EncryptionContext::new(&pairs).map_err(|refusal| Error::invalid(refusal.message))?;
        Ok(pairs)
    }

    /// Reads `Tags` as labels.
    pub(crate) fn tags(&mut self) -> Result<Option<BTreeMap<String, String>>, Error> {
        let pair = |tag: Value| {
            let text = |name| tag.get(name)?.as_str().map(str::to_owned);
            text("TagKey").zip(text("TagValue"))
        };
        let tags = self.take("Tags", "a list of `TagKey` and `TagValue`", |value| {
            into_array(value)?.into_iter().map(pair).collect::<Option<Vec<_>>>()
        })?;
        let Some(tags) = tags else { return Ok(None) };
        let count = tags.len();
        let labels = BTreeMap::from_iter(tags);
        if labels.len() != count || labels.keys().any(|key| key.to_lowercase().starts_with("aws:")) {
            return Err(Error::new("TagException", "each tag needs its own key, which cannot start with `aws:`"));
        }
        Labels::new(&labels).map_err(|refusal| Error::new("TagException", refusal.message))?;
        Ok(Some(labels))
    }

    pub(crate) fn optional_key(&mut self, name: &str) -> Result<Option<KeyReference>, Error> {
        self.string(name)?.as_deref().map(KeyReference::parse).transpose()
    }

    pub(crate) fn key(&mut self, name: &str) -> Result<KeyReference, Error> {
        self.optional_key(name)?.ok_or_else(|| missing(name))
    }

    /// Reads `KeyId` for an operation that manages the key.
    pub(crate) fn managed_key(&mut self) -> Result<KeyReference, Error> {
        self.key("KeyId")?.without_alias()
    }

    /// Reads `Limit` and `Marker`.
    pub(crate) fn page(&mut self, default_size: u32) -> Result<(i32, String), Error> {
        let size = self.number("Limit", 1..=1_000)?.unwrap_or(default_size);
        Ok((size.cast_signed(), self.string("Marker")?.unwrap_or_default()))
    }

    /// Removes a member and converts it. The error does not repeat the value, which may be secret.
    fn take<T>(
        &mut self,
        name: &str,
        expected: &str,
        convert: impl FnOnce(Value) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        let invalid = || Error::invalid(format!("`{name}` must be {expected}"));
        self.0.remove(name).map(|value| convert(value).ok_or_else(invalid)).transpose()
    }
}

/// Returns the error for a required member that is absent.
pub(crate) fn missing(name: &str) -> Error {
    Error::invalid(format!("`{name}` is required"))
}

/// Encodes a binary member.
pub(crate) fn blob(bytes: &[u8]) -> Value {
    STANDARD.encode(bytes).into()
}

/// Encodes a time as Unix seconds with milliseconds, or `null`.
pub(crate) fn timestamp(time: Option<prost_types::Timestamp>) -> Value {
    time.map(|time| (time.seconds * 1_000 + i64::from(time.nanos / 1_000_000)) as f64 / 1e3).into()
}

fn into_string(value: Value) -> Option<String> {
    if let Value::String(text) = value { Some(text) } else { None }
}

fn into_array(value: Value) -> Option<Vec<Value>> {
    if let Value::Array(items) = value { Some(items) } else { None }
}
