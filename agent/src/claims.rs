//! Converts JWT claims to the `google.protobuf.Struct` that the Workload API returns.

use prost_types::value::Kind;
use prost_types::{ListValue, Struct, Value};
use serde_json::{Map, Value as Json};

/// Converts all claims, without filtering.
pub(crate) fn to_struct(claims: Map<String, Json>) -> Struct {
    Struct { fields: claims.into_iter().map(|(name, claim)| (name, to_value(claim))).collect() }
}

/// Converts one JSON value. The JSON parser's nesting limit restricts the recursion depth.
fn to_value(claim: Json) -> Value {
    let kind = match claim {
        Json::Null => Kind::NullValue(0),
        Json::Bool(flag) => Kind::BoolValue(flag),
        Json::Number(number) => Kind::NumberValue(number.as_f64().unwrap_or_default()),
        Json::String(text) => Kind::StringValue(text),
        Json::Array(items) => Kind::ListValue(ListValue { values: items.into_iter().map(to_value).collect() }),
        Json::Object(fields) => Kind::StructValue(to_struct(fields)),
    };
    Value { kind: Some(kind) }
}
