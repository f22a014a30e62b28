//! Converts API messages to JSON with the proto3 JSON mapping, as the HTTP API does.
//!
//! Two of the mapping's options differ from the HTTP API's responses, so that messages match `--filter`, manifests and
//! the other commands' output: fields have their `.proto` names, and 64-bit integers are numbers. The API accepts both.
//! Node IDs are spelled `node-2`, as in every command.

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor, SerializeOptions};
use proto::descriptors;
use serde::ser::Error as _;
use serde::{Serialize as _, Serializer};
use serde_json::{Error, Value, json};

use super::fields::NodeName;

/// Lists that only some RPCs fill in. They are omitted if empty, because `[]` would claim that there is nothing.
const DETAIL_FIELDS: [&str; 3] = ["destroy_scheduled_versions", "evidence", "receipts"];
/// The names of the integer fields that hold node IDs.
const NODE_FIELDS: [&str; 7] =
    ["confirmed_nodes", "leader", "node", "nodes", "pending_nodes", "replaces", "responding_node"];

/// An API message that commands print in full, or a list of such messages.
pub trait ApiJson {
    /// Returns the JSON form. Empty scalar and repeated fields are included. Unset messages and secrets are omitted.
    fn to_json(&self) -> Result<Value, Error>;
}

impl<M: ApiJson> ApiJson for Vec<M> {
    fn to_json(&self) -> Result<Value, Error> {
        self.iter().map(M::to_json).collect()
    }
}

impl<M: ApiJson> ApiJson for Option<M> {
    fn to_json(&self) -> Result<Value, Error> {
        self.as_ref().map_or(Ok(Value::Null), M::to_json)
    }
}

macro_rules! printable_messages {
    ($($package:ident: $($message:ident),+;)+) => {
        $($(impl ApiJson for proto::$package::v1::$message {
            fn to_json(&self) -> Result<Value, Error> {
                let name = concat!("chancery.", stringify!($package), ".v1.", stringify!($message));
                convert(name, &prost::Message::encode_to_vec(self))
            }
        })+)+

        #[cfg(test)]
        const PRINTABLE: &[(&str, &[&str])] = &[$((stringify!($package), &[$(stringify!($message)),+])),+];
    };
}

// A message's own secret fields are omitted. A test checks that none of these has a secret in a nested message.
printable_messages! {
    access: Access, AccessToken, Group, IdentityProvider, LoginRole, Policy, ScimUser, SignalRecord;
    ca: AcmeAccount, AcmeKey, Agent, Attestor, Authority, Certificate, CertificateIssuer, Entry, ExternalAuthorities,
        PkiProfile, Relationship, Revocation;
    cluster: Approval, ApprovalRules, Backup, Binding, ClusterLimits, ClusterStatus, CompromiseRecovery,
        GetExpiriesResponse, JoinToken, Namespace, Operator, RootKey, SealStatus, WhoAmIResponse;
    compat: Mount;
    compliance: ComplianceStatus, Exception;
    kms: Alias, Hold, Key, KeyVersion, RotationForecast, Subject, VersionActivity;
    security: BudgetCount, BudgetSuggestion, Canary, Finding, IndicatorList, Response, Rule, SecuritySettings, SecurityStatus,
        ServiceEdge, Window;
}

/// Serializes a message inside a view: `#[serde(serialize_with = "api_json::serialize")]`.
pub fn serialize<S: Serializer>(message: &dyn ApiJson, serializer: S) -> Result<S::Ok, S::Error> {
    message.to_json().map_err(S::Error::custom)?.serialize(serializer)
}

fn convert(name: &str, encoded: &[u8]) -> Result<Value, Error> {
    let descriptor = descriptors::pool().and_then(|pool| pool.get_message_by_name(name));
    let descriptor = descriptor.ok_or_else(|| Error::custom(format!("unknown message type `{name}`")))?;
    let options =
        SerializeOptions::new().skip_default_fields(false).use_proto_field_name(true).stringify_64_bit_integers(false);
    let mut json = descriptors::to_json(&descriptor, encoded, &options).map_err(Error::custom)?;
    if let Value::Object(fields) = &mut json {
        fields.retain(|name, _| !descriptor.get_field_by_name(name).is_some_and(|field| is_secret(&field)));
        fields.retain(|name, value| !(DETAIL_FIELDS.contains(&name.as_str()) && *value == Value::Array(Vec::new())));
    }
    name_nodes(&descriptor, &mut json);
    Ok(json)
}

/// Replaces the node IDs in a message, and in its nested messages, with their names.
fn name_nodes(message: &MessageDescriptor, json: &mut Value) {
    for field in message.fields() {
        let values = match json.get_mut(field.name()) {
            Some(Value::Array(items)) => items.as_mut_slice(),
            Some(value) => std::slice::from_mut(value),
            None => continue,
        };
        for value in values {
            match (field.kind(), value.as_u64()) {
                (Kind::Message(nested), _) => name_nodes(&nested, value),
                (Kind::Uint64, Some(id)) if NODE_FIELDS.contains(&field.name()) => *value = json!(NodeName(id)),
                _ => {}
            }
        }
    }
}

fn is_secret(field: &FieldDescriptor) -> bool {
    field.options().get_field_by_name("debug_redact").and_then(|value| value.as_bool()) == Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn descriptor(name: &str) -> MessageDescriptor {
        descriptors::pool().expect("descriptors").get_message_by_name(name).expect(name)
    }

    fn has_nested_secret(message: &MessageDescriptor) -> bool {
        let nested = |outer: &MessageDescriptor| -> Vec<_> {
            outer.fields().filter_map(|field| field.kind().as_message().cloned()).collect()
        };
        // A message can contain itself, as a finding does through its incident.
        let mut pending = nested(message);
        let mut seen = Vec::new();
        while let Some(inner) = pending.pop() {
            if !seen.contains(&inner) {
                pending.extend(nested(&inner));
                seen.push(inner);
            }
        }
        seen.iter().any(|inner| inner.fields().any(|field| is_secret(&field)))
    }

    #[test]
    fn printable_messages_have_no_nested_secrets() {
        assert!(has_nested_secret(&descriptor("chancery.kms.v1.EncryptForSubjectRequest")));
        for (package, messages) in PRINTABLE {
            for message in *messages {
                assert!(!has_nested_secret(&descriptor(&format!("chancery.{package}.v1.{message}"))), "{message}");
            }
        }
    }

    #[test]
    fn secret_field_is_omitted() {
        let serial = "07".to_owned();
        let private_key = vec![1];
        let json = proto::ca::v1::Certificate { serial, private_key, ..Default::default() }.to_json().expect("JSON");
        assert_eq!((json["serial"].as_str(), json.get("private_key")), (Some("07"), None));
    }

    #[test]
    fn node_ids_are_spelled_as_names() {
        use proto::cluster::v1::{ClusterStatus, CompromiseRecovery, NodeStatus};
        let nodes = vec![NodeStatus { node: 2, lag: 2, ..Default::default() }];
        let status = ClusterStatus { leader: 1, nodes, ..Default::default() }.to_json().expect("JSON");
        let node = &status["nodes"][0];
        let fields = json!([status["leader"], node["node"], node["replaces"], node["lag"]]);
        assert_eq!(fields, json!(["node-1", "node-2", null, 2]));
        let recovery = CompromiseRecovery { nodes: vec![3], ..Default::default() }.to_json().expect("JSON");
        assert_eq!(recovery["nodes"], json!(["node-3"]));
    }

    #[test]
    fn labels_are_sorted() {
        let names: Vec<_> = ('a'..='z').map(String::from).collect();
        let labels = names.iter().map(|name| (name.clone(), String::new())).collect();
        let json = proto::kms::v1::Key { labels, ..Default::default() }.to_json().expect("JSON");
        assert!(json["labels"].as_object().expect("a map").keys().eq(&names), "{json}");
    }

    #[test]
    fn listed_key_does_not_claim_that_no_destruction_is_scheduled() {
        let json = proto::kms::v1::Key::default().to_json().expect("JSON");
        assert_eq!((json.get("destroy_scheduled_versions"), json.get("receipts")), (None, None));
    }

    #[test]
    fn list_is_an_array_with_the_field_names_of_filters() {
        let create_time = Some(prost_types::Timestamp { seconds: 60, nanos: 500_000_000 });
        let revocation = proto::ca::v1::Revocation { sequence: 7, create_time, ..Default::default() };
        let expected = json!([{
            "spiffe_id": "",
            "serial": "",
            "quarantined": false,
            "create_time": "1970-01-01T00:01:00.500Z",
            "principal": "",
            "reason": "",
            "sequence": 7,
            "parent": "",
            "revoked_token_count": 0,
        }]);
        assert_eq!(vec![revocation].to_json().expect("JSON"), expected);
    }
}
