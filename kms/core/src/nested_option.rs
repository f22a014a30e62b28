//! Deserializes an `Option<Option<T>>` field. MessagePack encodes both `None` and `Some(None)` as nil, so such a field
//! is omitted when it is `None`.

use serde::{Deserialize, Deserializer};

/// Deserializes a field that is present, and wraps its value in `Some`.
pub(crate) fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(input: D) -> Result<Option<T>, D::Error> {
    T::deserialize(input).map(Some)
}
