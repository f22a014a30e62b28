//! Parses and formats command-line values: durations, resource names, times and sizes.

use std::fmt::Display;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use prost_types::{Duration, Timestamp};
use types::{
    AgentName, AliasName, CertificateIssuerName, ClusterId, KeyName, Millis, NameError, NamespaceName, NodeId,
    SpkiHash, Time,
};

/// Parses a duration such as `90d`, `1h`, `30s`, `1h30m` or `500ms`.
///
/// # Errors
/// Fails with a message for the user if the text is not a duration.
pub fn parse_duration(text: &str) -> Result<Millis, String> {
    text.parse::<Millis>().map_err(|error| error.to_string())
}

/// Parses the value of a setting that is `on` or `off`.
///
/// # Errors
/// Fails for any other text.
pub fn parse_on_off(text: &str) -> Result<bool, String> {
    match text {
        "on" => Ok(true),
        "off" => Ok(false),
        _ => Err("expected `on` or `off`".to_owned()),
    }
}

/// The values that a flag accepts. Each has a name, which aliases may follow.
pub type Choices<T> = &'static [(&'static [&'static str], T)];

/// Returns a clap parser for `choices`, so that a flag can take one of the API's enums.
pub fn choice_parser<T: Copy + Send + Sync + 'static>(choices: Choices<T>) -> impl TypedValueParser<Value = T> {
    let names = choices.iter().filter_map(|(names, _)| names.split_first());
    let values = names.map(|(name, aliases)| PossibleValue::new(*name).aliases(aliases.iter().copied()));
    PossibleValuesParser::new(values).try_map(move |text| {
        let choice = choices.iter().find(|(names, _)| names.contains(&text.as_str()));
        choice.map(|(_, value)| *value).ok_or("unknown value")
    })
}

/// Decodes base64 as common tools print it: in either alphabet, with or without padding, and with any line breaks.
pub fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let text = text.split_ascii_whitespace().collect::<String>().replace('-', "+").replace('_', "/");
    STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

/// Parses a node ID: `2`, `node-2` or `nodes/2`.
///
/// # Errors
/// Fails if the text has none of these forms, or the number is zero.
pub fn parse_node_id(text: &str) -> Result<NodeId, String> {
    let number = text.strip_prefix("node-").or_else(|| text.strip_prefix("nodes/")).unwrap_or(text);
    let number = number.parse().ok().filter(|number| *number != 0);
    number.map(NodeId).ok_or_else(|| format!("`{text}` is not a node: expected a name such as node-2"))
}

/// Converts a duration to its protobuf form.
pub fn to_wire_duration(duration: Millis) -> Duration {
    let seconds = i64::try_from(duration.0 / 1_000).unwrap_or(i64::MAX);
    let nanos = i32::try_from(duration.0 % 1_000 * 1_000_000).unwrap_or(0);
    Duration { seconds, nanos }
}

/// Converts a protobuf duration. Negative values become zero.
pub fn from_wire_duration(wire: &Duration) -> Millis {
    let seconds = u64::try_from(wire.seconds).unwrap_or(0);
    let millis = u64::try_from(wire.nanos).unwrap_or(0) / 1_000_000;
    Millis(seconds.saturating_mul(1_000).saturating_add(millis))
}

/// Converts a protobuf timestamp. Times before the Unix epoch become the epoch.
pub fn from_wire_time(wire: &Timestamp) -> Time {
    Time(from_wire_duration(&Duration { seconds: wire.seconds, nanos: wire.nanos }).0)
}

/// Converts a time to a protobuf timestamp.
pub fn to_wire_time(time: Time) -> Timestamp {
    let Duration { seconds, nanos } = to_wire_duration(Millis(time.0));
    Timestamp { seconds, nanos }
}

/// Formats a time as RFC 3339 truncated to the minute: `2027-02-20T14:52Z`.
pub fn format_minute(time: Time) -> String {
    let text = time.to_rfc3339();
    match text.get(..16) {
        Some(to_the_minute) if text.ends_with('Z') => format!("{to_the_minute}Z"),
        _ => text,
    }
}

/// Formats the date of a time: `2027-11-22`.
pub fn format_date(time: Time) -> String {
    let text = time.to_rfc3339();
    text.get(..10).map_or_else(|| text.clone(), str::to_owned)
}

/// Parses an RFC 3339 time.
///
/// # Errors
/// Fails if the text is malformed or the time is before 1970.
pub fn parse_rfc3339(text: &str) -> Result<Time, String> {
    use time::OffsetDateTime;
    use time::format_description::well_known::Rfc3339;
    let parsed = OffsetDateTime::parse(text, &Rfc3339).ok();
    let millis = parsed.and_then(|time| u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok());
    millis.map(Time).ok_or_else(|| format!("`{text}` is not a time: use RFC 3339, for example 2026-11-22T14:00:00Z"))
}

/// Returns the time on the local clock, which may be wrong. Use `cluster_time::fetch` for a time that is sent to the
/// cluster or decides what a command does.
pub fn now() -> Time {
    let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Time(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}

/// Parses the short or full name of a namespaced resource, and returns the full name. In the default namespace,
/// `invoices` and `namespaces/default/keys/invoices` are equivalent.
///
/// # Errors
/// Fails if the name is invalid or belongs to another collection.
pub(crate) fn parse_namespaced_name<N: Display>(
    text: &str,
    namespace: &NamespaceName,
    collection: &'static str,
    parse: impl Fn(&str) -> Result<N, NameError>,
) -> Result<String, String> {
    let Some(rest) = text.strip_prefix("namespaces/") else {
        let name = parse(text).map_err(|error| error.to_string())?;
        return Ok(format!("namespaces/{namespace}/{collection}/{name}"));
    };
    let invalid = || format!("`{text}` is not of the form namespaces/NAMESPACE/{collection}/NAME");
    let (ns, rest) = rest.split_once('/').ok_or_else(invalid)?;
    let name = rest.strip_prefix(collection).and_then(|rest| rest.strip_prefix('/')).ok_or_else(invalid)?;
    let ns = NamespaceName::parse(ns).map_err(|error| error.to_string())?;
    let name = parse(name).map_err(|error| error.to_string())?;
    Ok(format!("namespaces/{ns}/{collection}/{name}"))
}

/// Prefix that marks a short name as an alias.
const ALIAS_PREFIX: &str = "alias/";

/// Parses a key name or an alias, and returns the full name. An alias is written as `alias/current` or
/// `namespaces/default/aliases/current`.
///
/// # Errors
/// Fails in the same cases as [`parse_namespaced_name`].
pub fn parse_key_or_alias(text: &str, namespace: &NamespaceName) -> Result<String, String> {
    if is_alias(text) {
        parse_alias(text, namespace)
    } else {
        parse_namespaced_name(text, namespace, "keys", KeyName::parse)
    }
}

/// Parses an alias, and returns its full name. Accepts `current`, `alias/current` and
/// `namespaces/default/aliases/current`.
///
/// # Errors
/// Fails in the same cases as [`parse_namespaced_name`].
pub(crate) fn parse_alias(text: &str, namespace: &NamespaceName) -> Result<String, String> {
    let text = text.strip_prefix(ALIAS_PREFIX).unwrap_or(text);
    parse_namespaced_name(text, namespace, "aliases", AliasName::parse)
}

/// Returns true if the text names an alias and not a key.
pub fn is_alias(text: &str) -> bool {
    text.starts_with(ALIAS_PREFIX) || text.split('/').nth(2) == Some("aliases")
}

/// Returns the short form of a key or alias name for messages, such as `orders` or `alias/current`.
pub fn key_display_name(full_name: &str) -> String {
    if is_alias(full_name) {
        format!("{ALIAS_PREFIX}{}", short_name(full_name))
    } else {
        short_name(full_name).to_owned()
    }
}

/// Parses the short or full name of a cluster-scoped resource, such as `root` or `operators/root`, and returns the full
/// name.
///
/// # Errors
/// Fails if the name is invalid.
pub fn parse_cluster_scoped_name<N: Display>(
    text: &str,
    collection: &'static str,
    parse: impl Fn(&str) -> Result<N, NameError>,
) -> Result<String, String> {
    let short_name = text.strip_prefix(collection).and_then(|rest| rest.strip_prefix('/')).unwrap_or(text);
    parse(short_name).map(|name| format!("{collection}/{name}")).map_err(|error| error.to_string())
}

/// Parses an entry's parent agent, and returns its full name. `-` means every agent that serves the namespace.
pub(crate) fn parse_parent_agent(text: &str) -> Result<String, String> {
    if matches!(text, "-" | "agents/-") {
        Ok("agents/-".to_owned())
    } else if text.trim_start_matches("agents/").contains('/') {
        Err("the parent must be `agents/NAME`, or `agents/-` for every agent: see `chancery agent list`".to_owned())
    } else {
        parse_cluster_scoped_name(text, "agents", AgentName::parse)
    }
}

/// Converts a case-insensitive value, such as a DNS name, to the lowercase form that the cluster stores.
pub fn parse_lowercase(text: &str) -> Result<String, std::convert::Infallible> {
    Ok(text.to_ascii_lowercase())
}

/// Converts a DNS name to the form in which the cluster stores it. The cluster validates it.
pub fn parse_dns_name(text: &str) -> Result<String, std::convert::Infallible> {
    Ok(types::host_name::normalize(text))
}

/// Parses a hexadecimal cluster ID.
pub fn parse_cluster_id(text: &str) -> Result<ClusterId, String> {
    ClusterId::from_hex(&text.to_ascii_lowercase()).ok_or_else(|| "a cluster id is 32 hexadecimal digits".to_owned())
}

/// Parses the hexadecimal hash of a cluster's public key.
pub fn parse_key_hash(text: &str) -> Result<SpkiHash, String> {
    SpkiHash::from_hex(&text.to_ascii_lowercase()).ok_or_else(|| "a key hash is 64 hexadecimal digits".to_owned())
}

/// Returns the last segment of a resource name.
pub fn short_name(name: &str) -> &str {
    name.rsplit('/').next().unwrap_or(name)
}

/// Returns the namespace of a full resource name.
pub fn namespace_of(name: &str) -> Option<NamespaceName> {
    let (ns, _) = name.strip_prefix("namespaces/")?.split_once('/')?;
    NamespaceName::parse(ns).ok()
}

/// Formats a byte count for display: `11.20 KiB`.
pub fn format_size(bytes: u64) -> String {
    indicatif::HumanBytes(bytes).to_string().replace(".00 ", " ")
}

/// Parses a key version number: `2` or `v2`.
pub fn parse_version(text: &str) -> Result<u32, String> {
    let number = text.strip_prefix('v').unwrap_or(text).parse().ok().filter(|number| *number > 0);
    number
        .ok_or_else(|| "invalid version: use a number such as 2 or v2, as listed by `chancery key versions`".to_owned())
}

/// Parses an issuer's short or full name into the full name.
pub fn parse_issuer(text: &str) -> Result<String, String> {
    parse_cluster_scoped_name(text, "certificateIssuers", CertificateIssuerName::parse)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_base64_as_common_tools_print_it() {
        for text in ["+/+/aGk=", "+/+/aGk=\n", "+/+/\naGk=\n", "+/+/\r\naGk=\r\n", "+/+/ aGk=", "+/+/aGk", "-_-_aGk"] {
            assert_eq!(decode_base64(text).as_deref(), Some(&b"\xfb\xff\xbfhi"[..]), "{text:?}");
        }
        for text in ["a", "aGk=aGk=", "aG!k"] {
            assert_eq!(decode_base64(text), None, "{text:?}");
        }
    }

    #[test]
    fn wire_durations_and_times_round_trip() {
        assert_eq!(from_wire_duration(&to_wire_duration(Millis(1_500))), Millis(1_500));
        assert_eq!(from_wire_time(&to_wire_time(Time(1_500))), Time(1_500));
    }

    #[test]
    fn parses_short_and_full_names() {
        let ns = NamespaceName::default_namespace();
        let key = |text: &str| parse_namespaced_name(text, &ns, "keys", KeyName::parse);
        assert_eq!(key("invoices"), Ok("namespaces/default/keys/invoices".to_owned()));
        assert_eq!(key("namespaces/pay/keys/a"), Ok("namespaces/pay/keys/a".to_owned()));
        for invalid in
            ["", "Invoices", "keys/a", "namespaces/pay", "namespaces/pay/entries/a", "namespaces/pay/keys/a/b"]
        {
            assert!(key(invalid).is_err(), "{invalid}");
        }
        let operator = |text: &str| parse_cluster_scoped_name(text, "operators", types::OperatorName::parse);
        assert_eq!(operator("root"), operator("operators/root"));
        assert!(operator("agents/root").is_err());
        assert_eq!(short_name("namespaces/pay/keys/a"), "a");
        assert_eq!(namespace_of("namespaces/pay/keys/a").map(|ns| ns.to_string()).as_deref(), Some("pay"));
    }

    #[test]
    fn parses_key_names_and_aliases() {
        let ns = NamespaceName::default_namespace();
        let key = |text: &str| parse_key_or_alias(text, &ns).ok();
        for text in ["alias/current", "namespaces/default/aliases/current"] {
            assert_eq!(key(text).as_deref(), Some("namespaces/default/aliases/current"), "{text}");
        }
        assert_eq!(key("namespaces/pay/aliases/a").as_deref(), Some("namespaces/pay/aliases/a"));
        assert_eq!(key("alias/team.Orders_v1").as_deref(), Some("namespaces/default/aliases/team.Orders_v1"));
        assert_eq!(key("current").as_deref(), Some("namespaces/default/keys/current"));
        for invalid in
            ["alias/", "alias/a:b", "alias/a/b", "aliases/a", "namespaces/pay/aliases/", "namespaces/pay/entries/a"]
        {
            assert_eq!(key(invalid), None, "{invalid}");
        }
        for text in ["current", "alias/current"] {
            assert_eq!(parse_alias(text, &ns).as_deref(), Ok("namespaces/default/aliases/current"), "{text}");
        }
        assert_eq!(key_display_name("namespaces/pay/aliases/a"), "alias/a");
        assert_eq!(key_display_name("namespaces/pay/keys/a"), "a");
    }

    #[test]
    fn formats_times() {
        let now = Time(1_795_358_000_000);
        assert_eq!(format_minute(now), "2026-11-22T14:33Z");
        assert_eq!(format_date(now), "2026-11-22");
    }

    #[test]
    fn formats_sizes() {
        assert_eq!(format_size(11_469), "11.20 KiB");
        assert_eq!(format_size(512), "512 B");
        assert_eq!(format_size(1_024), "1 KiB");
    }
}
