//! A serde deserializer that reads only the form in which [`encode`](super::encode) writes each type.
//!
//! The deserializer of `rmp-serde` accepts every MessagePack form for every type, so it compiles all of a visitor's
//! methods for each of them. This one calls a single method. It need not reject all other input, because the caller
//! encodes the result again and compares the bytes.

use std::fmt::Display;

use rmp::{Marker, decode};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, Visitor};

use super::DecodeError;

/// Maximum nesting of arrays, maps and variants.
const DEPTH_MAX: u16 = 1_024;

/// The input that has not been read yet.
pub(super) struct Reader<'de> {
    rest: &'de [u8],
    depth: u16,
    /// Whether a byte string is being read as a sequence. Its elements have no markers.
    in_byte_string: bool,
}

/// A boxed [`DecodeError`], which keeps the many results that contain it small.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Error(Box<DecodeError>);

impl de::Error for Error {
    #[cold]
    fn custom<T: Display>(message: T) -> Self {
        Self(Box::new(DecodeError::Invalid(message.to_string())))
    }
}

#[cold]
fn expected(what: &str) -> Error {
    de::Error::custom(format_args!("expected {what}"))
}

impl<'de> Reader<'de> {
    /// Reads one value from the start of `bytes`.
    pub(super) fn read<T: DeserializeOwned>(bytes: &'de [u8]) -> Result<T, DecodeError> {
        T::deserialize(&mut Self { rest: bytes, depth: 0, in_byte_string: false }).map_err(|error| *error.0)
    }

    /// Consumes `marker` if it comes next.
    fn skip(&mut self, marker: Marker) -> bool {
        let rest = self.rest.strip_prefix(&[marker.to_u8()]);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn unsigned(&mut self) -> Result<u64, Error> {
        decode::read_int(&mut self.rest).map_err(|_| expected("an unsigned integer"))
    }

    /// Reads a string without checking that it is UTF-8.
    fn text(&mut self) -> Result<&'de [u8], Error> {
        let length = decode::read_str_len(&mut self.rest).ok();
        length.and_then(|length| self.rest.split_off(..length as usize)).ok_or_else(|| expected("a string"))
    }

    /// Starts to read an array or a byte string.
    fn sequence(&mut self) -> Result<Items<'_, 'de>, Error> {
        let marker = self.rest.first().copied().map(Marker::from_u8);
        self.in_byte_string = matches!(marker, Some(Marker::Bin8 | Marker::Bin16 | Marker::Bin32));
        let read_length = if self.in_byte_string { decode::read_bin_len } else { decode::read_array_len };
        let length = read_length(&mut self.rest).map_err(|_| expected("an array or a byte string"))?;
        self.items(length)
    }

    /// Starts to read a tuple. 0.2.0 stored one time where a moment or deadline now has several. Running time continues
    /// from that release's time, so a single number stands for every element.
    fn tuple(&mut self, length: usize) -> Result<Items<'_, 'de>, Error> {
        if decode::read_int::<u64, _>(&mut { self.rest }).is_err() {
            return self.sequence();
        }
        self.descend()?;
        Ok(Items { reader: self, left: length, is_repeated: true })
    }

    /// Starts to read a map.
    fn map(&mut self) -> Result<Items<'_, 'de>, Error> {
        let length = decode::read_map_len(&mut self.rest).map_err(|_| expected("a map"))?;
        self.items(length)
    }

    fn items(&mut self, length: u32) -> Result<Items<'_, 'de>, Error> {
        // Every item takes at least one byte.
        if length as usize > self.rest.len() {
            return Err(expected("more input"));
        }
        self.descend()?;
        Ok(Items { reader: self, left: length as usize, is_repeated: false })
    }

    fn descend(&mut self) -> Result<(), Error> {
        if self.depth == DEPTH_MAX {
            return Err(expected("less nesting"));
        }
        self.depth += 1;
        Ok(())
    }

    const fn end_items(&mut self) {
        self.depth -= 1;
        self.in_byte_string = false;
    }
}

/// Defines methods of `Deserializer` that ignore their other arguments and call `$target`.
macro_rules! forward {
    ($target:ident: $($method:ident($($argument:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $argument,)* visitor: V) -> Result<V::Value, Error> {
            self.$target(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    forward!(deserialize_u64: deserialize_u16() deserialize_u32());
    forward!(deserialize_i64: deserialize_i8() deserialize_i16() deserialize_i32());
    forward!(deserialize_str: deserialize_char() deserialize_string());
    forward!(deserialize_map: deserialize_struct(&'static str, &'static [&'static str]));
    forward!(deserialize_any: deserialize_f32() deserialize_f64() deserialize_bytes() deserialize_byte_buf());
    forward!(deserialize_any: deserialize_unit_struct(&'static str));

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(expected("a type that docs/spec/compatibility.md allows in stored data"))
    }

    /// Skips the value of an unknown field.
    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let length = decode::MessageLen::len_of(self.rest).ok();
        length.and_then(|length| self.rest.split_off(..length)).ok_or_else(|| expected("a value"))?;
        visitor.visit_unit()
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        let result = visitor.visit_seq(self.tuple(length)?);
        self.end_items();
        result
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(decode::read_bool(&mut self.rest).map_err(|_| expected("a boolean"))?)
    }

    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.in_byte_string {
            visitor.visit_u8(*self.rest.split_off_first().ok_or_else(|| expected("more input"))?)
        } else {
            self.deserialize_u64(visitor)
        }
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u64(self.unsigned()?)
    }

    fn deserialize_i64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_i64(decode::read_int(&mut self.rest).map_err(|_| expected("an integer"))?)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_str(str::from_utf8(self.text()?).map_err(|_| expected("a UTF-8 string"))?)
    }

    /// The visitor compares the bytes with the names that it knows, so they need no UTF-8 check.
    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bytes(self.text()?)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.skip(Marker::Null) { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.skip(Marker::Null) { visitor.visit_unit() } else { Err(expected("nil")) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let result = visitor.visit_seq(self.sequence()?);
        self.end_items();
        result
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let result = visitor.visit_map(self.map()?);
        self.end_items();
        result
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        // A variant is its name, or a map from its name to its contents.
        self.skip(Marker::FixMap(1));
        visitor.visit_enum(self)
    }
}

impl<'de> de::EnumAccess<'de> for &mut Reader<'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(&mut *self)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for &mut Reader<'de> {
    type Error = Error;

    forward!(deserialize_seq: tuple_variant(usize));
    forward!(deserialize_map: struct_variant(&'static [&'static str]));

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        self.descend()?;
        let result = seed.deserialize(&mut *self);
        self.end_items();
        result
    }
}

/// The elements of a sequence, or the entries of a map.
struct Items<'a, 'de> {
    reader: &'a mut Reader<'de>,
    left: usize,
    /// Whether all elements are read from the same bytes.
    is_repeated: bool,
}

impl<'de> de::SeqAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        let start = self.reader.rest;
        let element = seed.deserialize(&mut *self.reader)?;
        if self.is_repeated && self.left > 0 {
            self.reader.rest = start;
        }
        Ok(Some(element))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

impl<'de> de::MapAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.reader)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::SocketAddr;

    use proptest::prelude::*;
    use serde::{Deserialize, Serialize};

    use crate::codec::{decode, encode};

    /// A type with every shape that the reader supports.
    #[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
    enum Value {
        Unit,
        Numbers(u8, u16, u32, u64, i32, bool),
        Bytes { short: [u8; 2], long: [u8; 16], any: Vec<u8>, after: u8 },
        Text(Option<String>, ()),
        Address(SocketAddr),
        List(Vec<Value>),
        Map(BTreeMap<(u8, String), Value>),
    }

    fn values() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Unit),
            any::<(u8, u16, u32, u64, i32, bool)>().prop_map(|(a, b, c, d, e, f)| Value::Numbers(a, b, c, d, e, f)),
            (any::<([u8; 2], [u8; 16], u8)>(), prop::collection::vec(any::<u8>(), 0..300))
                .prop_map(|((short, long, after), any)| Value::Bytes { short, long, any, after }),
            any::<Option<String>>().prop_map(|text| Value::Text(text, ())),
            any::<(std::net::IpAddr, u16)>().prop_map(|address| Value::Address(address.into())),
        ];
        leaf.prop_recursive(2, 40, 20, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..20).prop_map(Value::List),
                prop::collection::btree_map(any::<(u8, String)>(), inner, 0..20).prop_map(Value::Map),
            ]
        })
    }

    proptest! {
        #[test]
        fn reader_accepts_what_rmp_serde_accepts(value in values(), at: prop::sample::Index, byte: u8) {
            let mut bytes = encode(&value);
            prop_assert_eq!(decode(&bytes), Ok(value));
            *at.get_mut(&mut bytes) = byte;
            let expected = rmp_serde::from_slice::<Value>(&bytes).ok().filter(|value| encode(value) == bytes);
            prop_assert_eq!(decode(&bytes).ok(), expected);
        }
    }

    #[test]
    fn deep_nesting_is_rejected() {
        #[derive(Debug, Serialize, Deserialize)]
        struct Nested(Vec<Nested>);

        #[derive(Debug, Serialize, Deserialize)]
        enum Variant {
            A(Box<Variant>),
        }

        let error = decode::<Nested>(&vec![0x91; 1_000_000]).expect_err("is too deep");
        assert_eq!(error.to_string(), "expected less nesting");
        let error = decode::<Variant>(&b"\x81\xa1A".repeat(1_000_000)).expect_err("is too deep");
        assert_eq!(error.to_string(), "expected less nesting");
    }
}
