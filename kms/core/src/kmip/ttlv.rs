//! The tag-type-length-value encoding (§9.1).
//!
//! An item has a tag of three bytes, a type of one, a length of four, and a value that is padded to a multiple of
//! eight. Numbers are big-endian.

use types::Refusal;

use super::Tag;

/// Length of an item's tag, type and length.
pub const HEADER_BYTES: usize = 8;
/// Maximum nesting of structures. The deepest field of a request that we serve is at level 8.
const DEPTH_MAX: usize = 16;

/// A field of a message.
#[derive(Clone, PartialEq, Eq)]
pub struct Item {
    /// What the field means.
    pub tag: Tag,
    /// Its value.
    pub value: Value,
}

/// A value of one of the ten types. It can be secret, so it has no `Debug`.
#[derive(Clone, PartialEq, Eq)]
pub enum Value {
    /// A sequence of items.
    Structure(Vec<Item>),
    /// A 32-bit number.
    Integer(i32),
    /// A 64-bit number.
    LongInteger(i64),
    /// A number of any size, in two's complement.
    BigInteger(Vec<u8>),
    /// One of a field's named values.
    Enumeration(u32),
    /// True or false.
    Boolean(bool),
    /// UTF-8 text.
    Text(String),
    /// Binary data.
    Bytes(Vec<u8>),
    /// Seconds since the Unix epoch.
    DateTime(i64),
    /// A duration in seconds.
    Interval(u32),
}

/// A Rust type as which one type of [`Value`] is read.
pub trait FromItem<'a>: Sized {
    /// Returns the item's value, or `None` if it has another type.
    fn from_item(item: &'a Item) -> Option<Self>;
}

impl Tag {
    /// Returns an item with this tag. A `u32` is an enumeration, an `i32` an integer, and an `i64` a date.
    pub fn with(self, value: impl Into<Value>) -> Item {
        Item { tag: self, value: value.into() }
    }
}

impl Item {
    /// Decodes exactly one item.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the input is malformed, or nested more than 16 levels deep.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, Refusal> {
        let item = read_item(&mut bytes, DEPTH_MAX).filter(|_| bytes.is_empty());
        item.ok_or_else(|| Refusal::invalid("the message is not valid TTLV, or is nested too deeply"))
    }

    /// Encodes the item.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.write_to(&mut bytes);
        bytes
    }

    /// Returns the fields of a structure, or none for another type.
    #[must_use]
    pub fn fields(&self) -> &[Self] {
        if let Value::Structure(fields) = &self.value { fields } else { &[] }
    }

    /// Returns the fields that have `tag`.
    pub fn all(&self, tag: Tag) -> impl Iterator<Item = &Self> {
        self.fields().iter().filter(move |field| field.tag == tag)
    }

    /// Returns whether a field has `tag`.
    #[must_use]
    pub fn has(&self, tag: Tag) -> bool {
        self.all(tag).next().is_some()
    }

    /// Returns the item's value as a `T`. `&Item` stands for a structure.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if it has another type.
    pub fn read<'a, T: FromItem<'a>>(&'a self) -> Result<T, Refusal> {
        T::from_item(self).ok_or_else(|| Refusal::invalid(format!("the field `{}` has the wrong type", self.tag)))
    }

    /// Returns the value of the first field that has `tag`, if there is one.
    ///
    /// # Errors
    /// Fails like [`Self::read`].
    pub fn optional<'a, T: FromItem<'a>>(&'a self, tag: Tag) -> Result<Option<T>, Refusal> {
        self.all(tag).next().map(Self::read).transpose()
    }

    /// Like [`Self::optional`].
    ///
    /// # Errors
    /// Also fails if the field is missing.
    pub fn required<'a, T: FromItem<'a>>(&'a self, tag: Tag) -> Result<T, Refusal> {
        self.optional(tag)?.ok_or_else(|| Refusal::invalid(format!("the field `{tag}` is missing")))
    }

    fn write_to(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend([0; HEADER_BYTES]);
        match &self.value {
            Value::Structure(fields) => fields.iter().for_each(|field| field.write_to(out)),
            Value::Integer(number) => out.extend(number.to_be_bytes()),
            Value::LongInteger(number) | Value::DateTime(number) => out.extend(number.to_be_bytes()),
            Value::Enumeration(number) | Value::Interval(number) => out.extend(number.to_be_bytes()),
            Value::Boolean(flag) => out.extend(u64::from(*flag).to_be_bytes()),
            Value::Text(text) => out.extend_from_slice(text.as_bytes()),
            Value::BigInteger(bytes) | Value::Bytes(bytes) => out.extend_from_slice(bytes),
        }
        let length = (out.len() - start - HEADER_BYTES) as u64;
        let header = u64::from(self.tag.0) << 40 | u64::from(self.value.type_code()) << 32 | length;
        out.splice(start..start + HEADER_BYTES, header.to_be_bytes());
        out.resize(out.len().next_multiple_of(8), 0);
    }
}

impl Value {
    /// Returns the byte that encodes the value's type.
    #[must_use]
    pub const fn type_code(&self) -> u8 {
        match self {
            Self::Structure(_) => 1,
            Self::Integer(_) => 2,
            Self::LongInteger(_) => 3,
            Self::BigInteger(_) => 4,
            Self::Enumeration(_) => 5,
            Self::Boolean(_) => 6,
            Self::Text(_) => 7,
            Self::Bytes(_) => 8,
            Self::DateTime(_) => 9,
            Self::Interval(_) => 10,
        }
    }
}

/// Returns the number of bytes that follow `header`, or `None` unless it starts a structure with `tag`.
#[must_use]
pub fn structure_length(header: [u8; HEADER_BYTES], tag: Tag) -> Option<usize> {
    let (found, type_code, length) = split_header(header);
    (found == tag && type_code == 1).then_some(length)
}

const fn split_header([t0, t1, t2, type_code, length @ ..]: [u8; HEADER_BYTES]) -> (Tag, u8, usize) {
    (Tag(u32::from_be_bytes([0, t0, t1, t2])), type_code, u32::from_be_bytes(length) as usize)
}

/// Reads one item from the start of `input`. `depth` is the number of structures that may still be opened.
fn read_item(input: &mut &[u8], depth: usize) -> Option<Item> {
    let (header, rest) = input.split_first_chunk()?;
    let (tag, type_code, length) = split_header(*header);
    let (padded, rest) = rest.split_at_checked(length.checked_next_multiple_of(8)?)?;
    let mut body = padded.get(..length)?;
    *input = rest;
    let value = match type_code {
        1 => {
            let depth = depth.checked_sub(1)?;
            let mut fields = Vec::new();
            while !body.is_empty() {
                fields.push(read_item(&mut body, depth)?);
            }
            fields.shrink_to_fit();
            Value::Structure(fields)
        }
        2 => Value::Integer(i32::from_be_bytes(body.try_into().ok()?)),
        3 => Value::LongInteger(i64::from_be_bytes(body.try_into().ok()?)),
        4 if length == padded.len() => Value::BigInteger(body.to_vec()),
        5 => Value::Enumeration(u32::from_be_bytes(body.try_into().ok()?)),
        6 => Value::Boolean(u64::from_be_bytes(body.try_into().ok()?) != 0),
        7 => Value::Text(str::from_utf8(body).ok()?.to_owned()),
        8 => Value::Bytes(body.to_vec()),
        9 => Value::DateTime(i64::from_be_bytes(body.try_into().ok()?)),
        10 => Value::Interval(u32::from_be_bytes(body.try_into().ok()?)),
        _ => return None,
    };
    Some(Item { tag, value })
}

/// Converts between a variant of [`Value`], the type that builds it, and the type that reads it.
macro_rules! conversions {
    ($($variant:ident($owned:ty) as $read:ty = |$item:pat_param, $value:pat_param| $convert:expr;)*) => {$(
        impl From<$owned> for Value {
            fn from(value: $owned) -> Self {
                Self::$variant(value.into())
            }
        }

        impl<'a> FromItem<'a> for $read {
            fn from_item(item: &'a Item) -> Option<Self> {
                let ($item, Value::$variant($value)) = (item, &item.value) else { return None };
                Some($convert)
            }
        }
    )*};
}

conversions! {
    Structure(Vec<Item>) as &'a Item = |item, _| item;
    Integer(i32) as i32 = |_, number| *number;
    Enumeration(u32) as u32 = |_, number| *number;
    Boolean(bool) as bool = |_, flag| *flag;
    Text(&str) as &'a str = |_, text| text;
    Bytes(Vec<u8>) as &'a [u8] = |_, bytes| bytes;
    DateTime(i64) as i64 = |_, seconds| *seconds;
}
