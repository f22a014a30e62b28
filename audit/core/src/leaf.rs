//! The canonical encoding of a record as one line of JSON (docs/spec/audit.md §2).

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde::Deserialize;
use types::limits::AUDIT_LEAF_BYTES_MAX;
use types::{Action, FrontEnd, Principal, Reason, RequestId, Time};

use crate::former_names::{current_action, current_principal, former_action};
use crate::{Detail, DetailValue, Event, LogName, Outcome, Record, Text};

/// The version of the encoding, which is the first field of every leaf. Adding information needs no new version,
/// because `detail` accepts any field name (docs/spec/compatibility.md).
pub const VERSION: u8 = 1;

/// An error from decoding a leaf.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LeafError {
    /// The input exceeds the maximum leaf size.
    #[error("audit leaf has {0} bytes, but the limit is {AUDIT_LEAF_BYTES_MAX}")]
    TooLong(usize),
    /// The input is not the specified JSON object, or has an unsupported version.
    #[error("not a valid version {VERSION} audit leaf: {0}")]
    Malformed(String),
    /// The named field has an invalid value.
    #[error("audit leaf has an invalid `{0}` field")]
    Field(&'static str),
    /// The input parses, but is not the canonical encoding of the record.
    #[error("audit leaf is not canonically encoded")]
    NotCanonical,
}

/// Displays a principal as it appears in a leaf: printable ASCII without quotes. Only a user's name, which its identity
/// provider chooses, can have other characters. Those are written as JSON escapes.
#[derive(Clone, Copy, Debug)]
pub struct LeafPrincipal<'a>(pub &'a Principal);

impl std::fmt::Display for LeafPrincipal<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Principal::User(user) = self.0 else { return write!(f, "{}", self.0) };
        write!(f, "users/{}/", user.provider())?;
        user.name().encode_utf16().try_for_each(|unit| match u8::try_from(unit) {
            Ok(byte @ b' '..=b'~') if !matches!(byte, b'"' | b'\\') => f.write_char(char::from(byte)),
            _ => write!(f, "\\u{unit:04x}"),
        })
    }
}

impl Record {
    /// Encodes the record as a leaf. This cannot fail, because every field has a size limit.
    #[must_use]
    pub fn to_leaf(&self) -> Vec<u8> {
        let Self { log, index, event, has_former_names } = self;
        let Event { at, principal, action, resource, outcome, request_id, source, front_end, credential, detail } =
            event;
        let mut leaf = String::with_capacity(448);
        let action = if *has_former_names { former_action(*action) } else { action.as_str() };
        // Writing to a String cannot fail. `Text` never needs JSON escaping.
        let _ = write!(leaf, r#"{{"v":{VERSION},"log":"{log}","index":{index},"at_ms":{}"#, at.0);
        let _ = match principal {
            Principal::IdentityProvider(name) if *has_former_names => write!(leaf, r#","principal":"issuers/{name}""#),
            _ => write!(leaf, r#","principal":"{}""#, LeafPrincipal(principal)),
        };
        let _ = write!(leaf, r#","action":"{action}","resource":"{resource}","outcome":"{}""#, outcome.as_str());
        if let Some(reason) = outcome.reason() {
            let _ = write!(leaf, r#","reason":"{}""#, reason.as_str());
        }
        if let Some(id) = request_id {
            let _ = write!(leaf, r#","request_id":"{id}""#);
        }
        if let Some(source) = source {
            let _ = write!(leaf, r#","source":"{source}""#);
        }
        if let Some(front_end) = front_end {
            let _ = write!(leaf, r#","front_end":"{}""#, front_end.as_str());
        }
        if let Some(credential) = credential {
            let _ = write!(leaf, r#","credential":"{credential}""#);
        }
        leaf.push_str(r#","detail":{"#);
        for (i, (name, fact)) in detail.iter().enumerate() {
            let comma = if i == 0 { "" } else { "," };
            let _ = match fact {
                DetailValue::Count(count) => write!(leaf, r#"{comma}"{name}":{{"count":{count}}}"#),
                DetailValue::Text(text) => write!(leaf, r#"{comma}"{name}":{{"text":"{text}"}}"#),
                DetailValue::Digest(hash) => write!(leaf, r#"{comma}"{name}":{{"sha256":"{}"}}"#, hex::encode(hash)),
                DetailValue::Hmac(mac) => write!(leaf, r#"{comma}"{name}":{{"hmac":"{}"}}"#, hex::encode(mac)),
            };
        }
        leaf.push_str("}}");
        leaf.into_bytes()
    }

    /// Decodes a leaf. [`Self::to_leaf`] then returns the same bytes.
    ///
    /// # Errors
    /// Fails if the bytes are not the canonical encoding of a record.
    pub fn from_leaf(leaf: &[u8]) -> Result<Self, LeafError> {
        if leaf.len() > AUDIT_LEAF_BYTES_MAX {
            return Err(LeafError::TooLong(leaf.len()));
        }
        let wire: WireRecord = serde_json::from_slice(leaf).map_err(|e| LeafError::Malformed(e.to_string()))?;
        let record = wire.into_record()?;
        if record.to_leaf() == leaf { Ok(record) } else { Err(LeafError::NotCanonical) }
    }
}

/// The JSON representation of a record, before validation.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WireRecord {
    v: u8,
    log: String,
    index: u64,
    at_ms: u64,
    principal: String,
    action: String,
    resource: String,
    outcome: String,
    reason: Option<String>,
    request_id: Option<String>,
    source: Option<String>,
    front_end: Option<String>,
    credential: Option<String>,
    detail: BTreeMap<String, WireValue>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum WireValue {
    Count(u64),
    Text(String),
    Sha256(String),
    Hmac(String),
}

impl WireRecord {
    fn into_record(self) -> Result<Record, LeafError> {
        if self.v != VERSION {
            return Err(LeafError::Malformed(format!("version {}", self.v)));
        }
        let principal = current_principal(&self.principal);
        let action = current_action(&self.action);
        let has_former_names = principal != self.principal || action != self.action;
        let event = Event {
            at: Time(self.at_ms),
            principal: Principal::parse(&principal).ok_or(LeafError::Field("principal"))?,
            action: Action::parse(action).ok_or(LeafError::Field("action"))?,
            resource: Text::parse(&self.resource).map_err(|_| LeafError::Field("resource"))?,
            outcome: outcome(&self.outcome, self.reason.as_deref())?,
            request_id: self.request_id.as_deref().map(request_id).transpose()?,
            source: self.source.map(|s| s.parse().map_err(|_| LeafError::Field("source"))).transpose()?,
            front_end: self.front_end.as_deref().map(front_end).transpose()?,
            credential: self.credential.map(Text::try_from).transpose().map_err(|_| LeafError::Field("credential"))?,
            detail: detail(self.detail)?,
        };
        let log = LogName::parse(&self.log).ok_or(LeafError::Field("log"))?;
        Ok(Record { log, index: self.index, event, has_former_names })
    }
}

fn outcome(text: &str, reason: Option<&str>) -> Result<Outcome, LeafError> {
    let reason = reason.map(|text| Reason::parse(text).ok_or(LeafError::Field("reason"))).transpose()?;
    match (text, reason) {
        ("allow", None) => Ok(Outcome::Allow),
        ("deny", Some(reason)) => Ok(Outcome::Deny(reason)),
        ("fail", Some(reason)) => Ok(Outcome::Fail(reason)),
        _ => Err(LeafError::Field("outcome")),
    }
}

fn request_id(text: &str) -> Result<RequestId, LeafError> {
    RequestId::parse(text).ok_or(LeafError::Field("request_id"))
}

fn front_end(text: &str) -> Result<FrontEnd, LeafError> {
    FrontEnd::parse(text).ok_or(LeafError::Field("front_end"))
}

fn detail(facts: BTreeMap<String, WireValue>) -> Result<Detail, LeafError> {
    let invalid = || LeafError::Field("detail");
    let text = |text: &str| Text::parse(text).map_err(|_| invalid());
    let bytes = |hex: &str| {
        let mut bytes = [0; 32];
        hex::decode_to_slice(hex, &mut bytes).map(|()| bytes).map_err(|_| invalid())
    };
    let mut fields = BTreeMap::new();
    for (name, fact) in facts {
        let fact = match fact {
            WireValue::Count(count) => DetailValue::Count(count),
            WireValue::Text(value) => DetailValue::Text(text(&value)?),
            WireValue::Sha256(hex) => DetailValue::Digest(bytes(&hex)?),
            WireValue::Hmac(hex) => DetailValue::Hmac(bytes(&hex)?),
        };
        fields.insert(text(&name)?, fact);
    }
    Detail::try_from(fields).map_err(|_| invalid())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The example from docs/spec/audit.md §2, byte for byte.
    const EXAMPLE: &str = concat!(
        r#"{"v":1,"log":"cluster","index":431,"at_ms":1795358000000,"principal":"operators/root","#,
        r#""action":"KeyService.RotateKey","resource":"namespaces/default/keys/invoices","outcome":"allow","#,
        r#""request_id":"01976e2f-2c00-7abc-8def-0123456789ab","detail":{"version":{"count":2}}}"#
    );

    #[test]
    fn former_names_decode_as_current_ones_and_keep_their_leaf() {
        let decode = |principal: &str, action: &str| {
            let leaf = EXAMPLE.replace("operators/root", principal).replace("KeyService.RotateKey", action);
            let record = Record::from_leaf(leaf.as_bytes()).expect("valid leaf");
            assert_eq!(record.to_leaf(), leaf.as_bytes());
            (record.event.principal.to_string(), record.event.action)
        };
        assert_eq!(decode("issuers/a", "ScimService.PutUser"), ("identityProviders/a".to_owned(), Action::PutUser));
        let user = decode(r"users/a/issuers/\u00e9", "IssuerService.SetIssuer");
        assert_eq!(user, ("users/a/issuers/\u{e9}".to_owned(), Action::SetIdentityProvider));
        assert_eq!(decode("seal", "IssuerService.CreateScimToken").1, Action::CreateScimToken);
        let mixed = EXAMPLE.replace("operators/root", "issuers/a");
        let mixed = mixed.replace("KeyService.RotateKey", Action::SetIdentityProvider.as_str());
        assert_eq!(Record::from_leaf(mixed.as_bytes()), Err(LeafError::NotCanonical));
    }

    #[test]
    fn encoding_matches_spec_example() {
        let spec = include_str!("../../../docs/spec/audit.md");
        assert!(spec.lines().any(|line| line == EXAMPLE));
        let record = Record::from_leaf(EXAMPLE.as_bytes()).expect("valid leaf");
        assert_eq!(record.log, LogName::Cluster);
        assert_eq!(record.event.detail.get("version"), Some(&DetailValue::Count(2)));
        assert_eq!(record.to_leaf(), EXAMPLE.as_bytes());
    }

    #[test]
    fn source_and_front_end_precede_detail() {
        let leaf = EXAMPLE.replace(r#""detail""#, r#""source":"192.0.2.7:50412","front_end":"http","detail""#);
        let event = Record::from_leaf(leaf.as_bytes()).expect("valid leaf").event;
        assert_eq!((event.source, event.front_end), ("192.0.2.7:50412".parse().ok(), Some(FrontEnd::Http)));
        assert_eq!(Record::from_leaf(leaf.replace("http", "smtp").as_bytes()), Err(LeafError::Field("front_end")));
    }

    #[test]
    fn credential_follows_front_end() {
        let with = |fields: &str| {
            Record::from_leaf(EXAMPLE.replace(r#""detail""#, &format!(r#"{fields},"detail""#)).as_bytes())
        };
        let event = with(r#""front_end":"grpc","credential":"key:00ff""#).expect("valid leaf").event;
        assert_eq!(event.credential, Some(Text::sanitize("key:00ff")));
        assert_eq!(with(r#""credential":"key:00ff","front_end":"grpc""#), Err(LeafError::NotCanonical));
        assert_eq!(with(r#""credential":"key:\n""#), Err(LeafError::Field("credential")));
    }

    #[test]
    fn user_name_cannot_break_out_of_its_field() {
        let principal = Principal::parse("users/corp/a\"\\\u{e9}\u{1f511}").expect("valid principal");
        let record = Event::allowed(Time(1), principal, Action::Encrypt).into_record(LogName::Cluster, 0);
        let leaf = String::from_utf8(record.to_leaf()).expect("valid UTF-8");
        assert!(leaf.contains(r#""principal":"users/corp/a\u0022\u005c\u00e9\ud83d\udd11","#), "{leaf}");
        assert_eq!(Record::from_leaf(leaf.as_bytes()), Ok(record));
    }

    #[test]
    fn non_canonical_leaves_are_rejected() {
        let change = |from: &str, to: &str| {
            let changed = EXAMPLE.replacen(from, to, 1);
            assert_ne!(changed, EXAMPLE, "{from}");
            Record::from_leaf(changed.as_bytes()).expect_err(to)
        };
        for (from, to) in [
            (r#""index":431"#, r#""index": 431"#),
            (r#""v":1,"log":"cluster""#, r#""log":"cluster","v":1"#),
            (r#"cluster""#, r#"cl\u0075ster""#),
            (r#""index":431,"#, r#""index":431,"source":null,"#),
            (r#"456789ab""#, r#"456789AB""#),
        ] {
            assert_eq!(change(from, to), LeafError::NotCanonical, "{to}");
        }
        for (from, to, field) in [
            ("operators/root", "users/root", "principal"),
            ("RotateKey", "Rotate", "action"),
            ("cluster", "node-01", "log"),
            ("allow", "deny", "outcome"),
            ("-7abc-", "-4abc-", "request_id"),
            ("namespaces", r"name\nspaces", "resource"),
        ] {
            assert_eq!(change(from, to), LeafError::Field(field), "{to}");
        }
        for (from, to) in [
            (r#""v":1"#, r#""v":2"#),
            (r#""index":431"#, r#""index":-1"#),
            (r#""index":431,"#, r#""index":431,"index":431,"#),
            (r#""index":431,"#, r#""index":431,"extra":1,"#),
            (r#","detail":{"version":{"count":2}}"#, ""),
            (r#"{"count":2}"#, r#"{"bytes":"c2VjcmV0"}"#),
        ] {
            assert!(matches!(change(from, to), LeafError::Malformed(_)), "{to}");
        }
        let long = vec![b' '; AUDIT_LEAF_BYTES_MAX + 1];
        assert_eq!(Record::from_leaf(&long), Err(LeafError::TooLong(AUDIT_LEAF_BYTES_MAX + 1)));
    }

    #[test]
    fn largest_record_fits_leaf_limit() {
        let longest = "x".repeat(1 << 17);
        let mut detail = Detail::new();
        for i in 0..64 {
            detail = detail.text(Box::leak(format!("{i:02}{longest}").into_boxed_str()), &longest);
        }
        let id = types::SpiffeId::parse(&format!("spiffe://td/{}", "a".repeat(2_036))).expect("valid SPIFFE ID");
        let record = Event {
            resource: Text::sanitize(&longest),
            credential: Some(Text::sanitize(&longest)),
            detail,
            outcome: Outcome::Deny(Reason::RequestIdExpired),
            source: "[ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff%4294967295]:65535".parse().ok(),
            ..Event::allowed(Time::NEVER, Principal::Workload(id), Action::Encrypt)
        }
        .into_record(LogName::Node(types::NodeId(u64::MAX)), u64::MAX);
        let leaf = record.to_leaf();
        assert!(leaf.len() <= AUDIT_LEAF_BYTES_MAX, "{}", leaf.len());
        assert_eq!(Record::from_leaf(&leaf), Ok(record));
    }

    fn outcomes() -> impl Strategy<Value = Outcome> {
        let reason = || prop::sample::select(Reason::ALL.as_slice());
        prop_oneof![Just(Outcome::Allow), reason().prop_map(Outcome::Deny), reason().prop_map(Outcome::Fail)]
    }

    fn facts() -> impl Strategy<Value = Detail> {
        let fact = prop_oneof![
            any::<u64>().prop_map(DetailValue::Count),
            any::<String>().prop_map(|text| DetailValue::Text(Text::sanitize(&text))),
            any::<[u8; 32]>().prop_map(DetailValue::Digest),
            any::<[u8; 32]>().prop_map(DetailValue::Hmac),
        ];
        let names = prop::sample::subsequence(vec!["a", "b_c", "version", "items", "omitted"], 0..=5);
        names
            .prop_flat_map(move |names| {
                let count = names.len();
                (Just(names), prop::collection::vec(fact.clone(), count))
            })
            .prop_map(|(names, facts)| names.into_iter().zip(facts).fold(Detail::new(), |d, (n, f)| d.with(n, f)))
    }

    fn logs() -> impl Strategy<Value = LogName> {
        prop_oneof![Just(LogName::Cluster), any::<u64>().prop_map(|n| LogName::Node(types::NodeId(n)))]
    }

    fn principals() -> impl Strategy<Value = Principal> {
        prop::sample::select(vec![
            "operators/root",
            "agents/dev",
            "nodes/3",
            "spiffe://td/ns/a",
            "local-admin",
            "join-token",
        ])
        .prop_map(|text| Principal::parse(text).expect("valid principal"))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        #[test]
        fn records_round_trip(
            log in logs(), (index, at) in any::<(u64, u64)>(), principal in principals(),
            action in prop::sample::select(Action::ALL), resource in any::<String>(), outcome in outcomes(),
            id in any::<Option<[u8; 16]>>(), source in any::<Option<std::net::SocketAddr>>(), detail in facts(),
            front_end in prop::option::of(prop::sample::select(
                ["grpc", "http", "admin_socket", "console", "vault", "aws"].map(front_end).map(Result::unwrap).to_vec(),
            )),
        ) {
            let version_7 = |id: [u8; 16]| (u128::from_be_bytes(id) & !(0xf << 76) & !(3 << 62)) | 7 << 76 | 2 << 62;
            let request_id = id.map(|id| RequestId(version_7(id).to_be_bytes()));
            let resource = Text::sanitize(&resource);
            let at = Time(at);
            let credential = front_end.map(|_| resource.clone());
            let record = Event { at, principal, action, resource, outcome, request_id, source, front_end, credential, detail }.into_record(log, index);
            let leaf = record.to_leaf();
            // The flow label of an IPv6 source is not encoded. Everything else round-trips.
            let read = Record::from_leaf(&leaf).expect("leaf decodes");
            prop_assert_eq!(read.to_leaf(), leaf);
            prop_assert_eq!(read.event.detail, record.event.detail);
            prop_assert_eq!(read.event.front_end, front_end);
            prop_assert_eq!(read.event.outcome, record.event.outcome);
        }

        #[test]
        fn arbitrary_bytes_fail_without_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(Record::from_leaf(&bytes).is_err());
        }
    }
}
