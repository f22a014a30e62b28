//! Parses resource names (AIP-122) into validated parts.

use ca::{Parent, Serial};
use types::name::NameError;
use types::{
    AcmeAccountId, AcmeKeyId, AgentName, AliasName, AttestorName, CertificateIssuerName, CertificateProfileName,
    EntryName, GroupName, HoldName, IdentityProviderName, KeyName, NamespaceName, OperatorName, Refusal, SpkiHash,
    SubjectHash,
};

fn malformed(given: &str, shape: &str) -> Refusal {
    let given: String = given.chars().take(200).collect();
    Refusal::invalid(format!("`{given}` is not a resource name of the form {shape}"))
}

/// Converts a name validation error to an `InvalidArgument` refusal.
#[must_use]
pub fn invalid_name(error: NameError) -> Refusal {
    Refusal::invalid(error.to_string())
}

/// Parses `namespaces/{ns}`.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed.
pub fn namespace(name: &str) -> Result<NamespaceName, Refusal> {
    let ns = name.strip_prefix("namespaces/").ok_or_else(|| malformed(name, "namespaces/{namespace}"))?;
    NamespaceName::parse(ns).map_err(invalid_name)
}

/// Parses `namespaces/{ns}/keys/{key}`.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed.
pub fn key(name: &str) -> Result<(NamespaceName, KeyName), Refusal> {
    let (ns, key) = parse_child(name, "keys", "namespaces/{namespace}/keys/{key}")?;
    Ok((ns, KeyName::parse(key).map_err(invalid_name)?))
}

/// Parses `namespaces/{ns}/aliases/{alias}`.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed.
pub fn alias(name: &str) -> Result<(NamespaceName, AliasName), Refusal> {
    let (ns, alias) = parse_child(name, "aliases", "namespaces/{namespace}/aliases/{alias}")?;
    Ok((ns, AliasName::parse(alias).map_err(invalid_name)?))
}

/// Parses `namespaces/{ns}/acmeKeys/{id}`.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed.
pub fn acme_key(name: &str) -> Result<(NamespaceName, AcmeKeyId), Refusal> {
    let shape = "namespaces/{namespace}/acmeKeys/{32 hexadecimal digits}";
    let (ns, id) = parse_child(name, "acmeKeys", shape)?;
    Ok((ns, AcmeKeyId::from_hex(id).ok_or_else(|| malformed(name, shape))?))
}

/// Parses `namespaces/{ns}/acmeAccounts/{id}`.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed.
pub fn acme_account(name: &str) -> Result<(NamespaceName, AcmeAccountId), Refusal> {
    let shape = "namespaces/{namespace}/acmeAccounts/{32 hexadecimal digits}";
    let (ns, id) = parse_child(name, "acmeAccounts", shape)?;
    Ok((ns, AcmeAccountId::from_hex(id).ok_or_else(|| malformed(name, shape))?))
}

/// Parses `namespaces/{ns}/subjects/{hash}`.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed. The message does not quote it, because it may be a subject ID.
pub fn subject(name: &str) -> Result<(NamespaceName, SubjectHash), Refusal> {
    let parsed = parse_child(name, "subjects", "").ok().and_then(|(ns, hash)| Some((ns, SubjectHash::from_hex(hash)?)));
    let text = "a subject's name has the form namespaces/{namespace}/subjects/{hash}: get it from LookupSubjects";
    parsed.ok_or_else(|| Refusal::invalid(text))
}

/// Parses `namespaces/{ns}/holds/{hold}`.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed.
pub fn hold(name: &str) -> Result<(NamespaceName, HoldName), Refusal> {
    let (ns, hold) = parse_child(name, "holds", "namespaces/{namespace}/holds/{hold}")?;
    Ok((ns, HoldName::parse(hold).map_err(invalid_name)?))
}

/// A reference to a key in a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KeyOrAlias {
    /// The key's own name.
    Key(NamespaceName, KeyName),
    /// An alias, which can later be pointed at another key.
    Alias(NamespaceName, AliasName),
}

/// Parses `namespaces/{ns}/keys/{key}` or `namespaces/{ns}/aliases/{alias}`.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed.
pub fn key_or_alias(name: &str) -> Result<KeyOrAlias, Refusal> {
    if name.split('/').nth(2) == Some("aliases") {
        return alias(name).map(|(ns, alias)| KeyOrAlias::Alias(ns, alias));
    }
    key(name).map(|(ns, key)| KeyOrAlias::Key(ns, key))
}

/// Parses `namespaces/{ns}/entries/{entry}`.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed.
pub fn entry(name: &str) -> Result<(NamespaceName, EntryName), Refusal> {
    let (ns, entry) = parse_child(name, "entries", "namespaces/{namespace}/entries/{entry}")?;
    Ok((ns, EntryName::parse(entry).map_err(invalid_name)?))
}

/// Parses `agents/{id}`.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed.
pub fn agent(name: &str) -> Result<AgentName, Refusal> {
    let id = name.strip_prefix("agents/").ok_or_else(|| malformed(name, "agents/{agent}"))?;
    AgentName::parse(id).map_err(invalid_name)
}

/// Parses `agents/{agent}`, or `agents/-` for every agent that may serve the namespace.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed.
pub fn parent_agent(name: &str) -> Result<Parent, Refusal> {
    if name == "agents/-" { Ok(Parent::AnyAgent) } else { agent(name).map(Parent::Agent) }
}

/// Parses `attestors/{id}`.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed.
pub fn attestor(name: &str) -> Result<AttestorName, Refusal> {
    let id = name.strip_prefix("attestors/").ok_or_else(|| malformed(name, "attestors/{attestor}"))?;
    AttestorName::parse(id).map_err(invalid_name)
}

/// Parses `groups/{name}`.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed.
pub fn group(name: &str) -> Result<GroupName, Refusal> {
    let id = name.strip_prefix("groups/").ok_or_else(|| malformed(name, "groups/{group}"))?;
    GroupName::parse(id).map_err(invalid_name)
}

/// Parses `identityProviders/{name}`.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed.
pub fn identity_provider(name: &str) -> Result<IdentityProviderName, Refusal> {
    let id = name.strip_prefix("identityProviders/").ok_or_else(|| malformed(name, "identityProviders/{provider}"))?;
    IdentityProviderName::parse(id).map_err(invalid_name)
}

/// Parses `certificateIssuers/{name}`.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed.
pub fn certificate_issuer(name: &str) -> Result<CertificateIssuerName, Refusal> {
    let id = name.strip_prefix("certificateIssuers/").ok_or_else(|| malformed(name, "certificateIssuers/{issuer}"))?;
    CertificateIssuerName::parse(id).map_err(invalid_name)
}

/// Parses `namespaces/{ns}/certificateProfiles/{profile}`.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed.
pub fn certificate_profile(name: &str) -> Result<(NamespaceName, CertificateProfileName), Refusal> {
    let (ns, id) = parse_child(name, "certificateProfiles", "namespaces/{namespace}/certificateProfiles/{profile}")?;
    Ok((ns, CertificateProfileName::parse(id).map_err(invalid_name)?))
}

/// Parses `namespaces/{ns}/certificates/{serial}`.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed.
pub fn certificate(name: &str) -> Result<(NamespaceName, Serial), Refusal> {
    let (ns, id) = parse_child(name, "certificates", "namespaces/{namespace}/certificates/{serial}")?;
    Ok((ns, serial(id)?))
}

/// Parses a certificate's serial number in either case, with or without colons.
///
/// # Errors
/// Returns `InvalidArgument` unless it has 40 hexadecimal digits.
pub fn serial(text: &str) -> Result<Serial, Refusal> {
    Serial::from_hex(&text.replace(':', "").to_ascii_lowercase())
        .ok_or_else(|| Refusal::invalid("the serial number of a certificate must be 40 hexadecimal digits"))
}

/// Parses `authorities/{id}`.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed.
pub fn authority(name: &str) -> Result<SpkiHash, Refusal> {
    let id = name.strip_prefix("authorities/").and_then(SpkiHash::from_hex);
    id.ok_or_else(|| malformed(name, "authorities/{id}"))
}

/// Parses `operators/{name}`.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed.
pub fn operator(name: &str) -> Result<OperatorName, Refusal> {
    let id = name.strip_prefix("operators/").ok_or_else(|| malformed(name, "operators/{operator}"))?;
    OperatorName::parse(id).map_err(invalid_name)
}

/// Parses `{collection}/{id}`, the name of a resource outside any namespace.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed.
pub fn cluster_scoped<N>(name: &str, collection: &str, parse: fn(&str) -> Result<N, NameError>) -> Result<N, Refusal> {
    let id = name.strip_prefix(collection).and_then(|rest| rest.strip_prefix('/'));
    parse(id.ok_or_else(|| malformed(name, &format!("{collection}/{{name}}")))?).map_err(invalid_name)
}

fn parse_child<'a>(name: &'a str, kind: &str, shape: &str) -> Result<(NamespaceName, &'a str), Refusal> {
    let mut parts = name.split('/');
    match (parts.next(), parts.next(), parts.next(), parts.next(), parts.next()) {
        (Some("namespaces"), Some(ns), Some(collection), Some(id), None) if collection == kind => {
            Ok((NamespaceName::parse(ns).map_err(invalid_name)?, id))
        }
        _ => Err(malformed(name, shape)),
    }
}

#[cfg(test)]
mod tests {
    use types::Reason;

    use super::*;

    #[test]
    fn rejects_malformed_key_names() {
        let (ns, name) = key("namespaces/default/keys/orders").expect("parses");
        assert_eq!((ns.as_str(), name.as_str()), ("default", "orders"));
        for wrong in [
            "",
            "orders",
            "namespaces/default",
            "namespaces/default/keys/",
            "namespaces//keys/orders",
            "namespaces/default/entries/orders",
            "namespaces/default/keys/orders/versions/1",
            "/namespaces/default/keys/orders",
            "namespaces/DEFAULT/keys/orders",
        ] {
            assert_eq!(key(wrong).map_err(|r| r.reason), Err(Reason::InvalidArgument), "{wrong}");
            assert!(key_or_alias(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn parses_key_names_and_aliases() {
        let describe = |text: &str| match key_or_alias(text) {
            Ok(KeyOrAlias::Key(ns, key)) => Some(format!("{ns} key {key}")),
            Ok(KeyOrAlias::Alias(ns, alias)) => Some(format!("{ns} alias {alias}")),
            Err(_) => None,
        };
        assert_eq!(describe("namespaces/pay/keys/orders").as_deref(), Some("pay key orders"));
        assert_eq!(describe("namespaces/pay/aliases/orders").as_deref(), Some("pay alias orders"));
        // A key named `aliases` is still a key.
        assert_eq!(describe("namespaces/pay/keys/aliases").as_deref(), Some("pay key aliases"));
        for wrong in ["namespaces/pay/aliases", "namespaces/pay/aliases/", "namespaces/pay/aliases/a/b", "aliases/a"] {
            assert_eq!(describe(wrong), None, "{wrong}");
        }
    }
}
