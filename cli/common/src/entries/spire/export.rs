//! The output of `spire-server entry show -output json`: the message `ListEntriesResponse` of SPIRE's API, in the
//! protobuf JSON mapping with the original field names.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, de::Error as _};
use serde_json::Value;

/// A list of SPIRE's registration entries.
#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct Export {
    /// The entries, in the order of the file.
    pub entries: Vec<SpireEntry>,
    #[serde(default)]
    next_page_token: String,
}

impl Export {
    /// Parses an export.
    ///
    /// # Errors
    /// Fails if the text is not a complete list of entries.
    pub fn parse(text: &str) -> Result<Self, String> {
        let export: Self = serde_json::from_str(text).map_err(|error| error.to_string())?;
        if export.next_page_token.is_empty() { Ok(export) } else { Err("it is one page of a longer list".to_owned()) }
    }
}

/// The message `spire.api.types.Entry`. TTLs are in seconds, and zero means the server's default.
#[derive(Deserialize, Clone, Default, Debug)]
#[serde(default)]
pub struct SpireEntry {
    /// SPIRE's ID of the entry.
    pub id: String,
    /// The identity that the entry issues.
    pub spiffe_id: SpireId,
    /// The agent or node alias that may deliver it.
    pub parent_id: SpireId,
    /// The selectors that a workload must all match.
    pub selectors: Vec<SpireSelector>,
    /// The lifetime of X.509-SVIDs.
    pub x509_svid_ttl: u32,
    /// The lifetime of JWT-SVIDs.
    pub jwt_svid_ttl: u32,
    /// The trust domains whose bundles the workload receives.
    pub federates_with: Vec<String>,
    /// The DNS names of X.509-SVIDs.
    pub dns_names: Vec<String>,
    /// Tells apart the SVIDs of one workload.
    pub hint: String,
    /// Seconds since the Unix epoch, or zero if the entry does not expire.
    #[serde(deserialize_with = "deserialize_seconds")]
    pub expires_at: u64,
    /// Whether the workload may manage SPIRE.
    pub admin: bool,
    /// Whether the workload is a downstream SPIRE server.
    pub downstream: bool,
    /// Whether SPIRE stores the SVID with a plugin.
    pub store_svid: bool,
    /// Attributes that newer versions of SPIRE add.
    pub additional_attributes: BTreeMap<String, Value>,
    /// The fields that this struct does not know.
    #[serde(flatten)]
    pub other: BTreeMap<String, Value>,
}

impl SpireEntry {
    /// Returns the names of the fields that have a value and are not members of this struct.
    pub fn other_fields(&self) -> impl Iterator<Item = &str> {
        let fields = self.other.iter().chain(&self.additional_attributes);
        fields.filter(|(_, value)| !is_default(value)).map(|(name, _)| name.as_str())
    }

    /// Returns whether the entry has expired at `now`.
    pub fn has_expired(&self, now: types::Time) -> bool {
        (1..=now.as_unix_seconds()).contains(&self.expires_at)
    }

    /// Returns whether the entry names agents instead of workloads. `token generate -spiffeID` creates the second kind.
    pub fn is_node_alias(&self) -> bool {
        self.parent_id.path == "/spire/server" || self.selectors.iter().any(|selector| selector.plugin == "spiffe_id")
    }
}

/// A SPIFFE ID that has not been validated.
#[derive(Deserialize, Clone, prost::Message)]
#[serde(deny_unknown_fields, default)]
pub struct SpireId {
    /// The trust domain, without a scheme.
    #[prost(string, tag = 1)]
    pub trust_domain: String,
    /// The path, with its leading slash.
    #[prost(string, tag = 2)]
    pub path: String,
}

impl std::fmt::Display for SpireId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "spiffe://{}{}", self.trust_domain, self.path)
    }
}

/// A selector, such as the value `uid:1000` of the plugin `unix`.
#[derive(Deserialize, Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
#[serde(deny_unknown_fields)]
pub struct SpireSelector {
    /// The selector's type, such as `unix`.
    #[serde(rename = "type")]
    #[prost(string, tag = 1)]
    pub plugin: String,
    /// The rest of the selector, such as `uid:1000`.
    #[prost(string, tag = 2)]
    pub value: String,
}

/// Reads a 64-bit integer, which the JSON mapping writes as a string and also accepts as a number.
fn deserialize_seconds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    let seconds = match Value::deserialize(deserializer)? {
        Value::String(text) => text.parse().ok(),
        other => other.as_u64(),
    };
    seconds.ok_or_else(|| D::Error::custom("`expires_at` must be a number of seconds"))
}

/// Returns whether a value is how SPIRE prints a field that is not set.
fn is_default(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_set) => !is_set,
        Value::Number(number) => number.as_u64() == Some(0),
        Value::String(text) => text.is_empty() || text == "0",
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_default),
    }
}
