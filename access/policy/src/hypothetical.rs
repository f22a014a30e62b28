//! The text form of a hypothetical request, which policy tests and `EvaluatePolicies` share.
//!
//! A context is a list of attributes with dotted names, such as `posture.os`. The name of a set is repeated for each
//! element. Every error is a message for the user.

use std::collections::{BTreeMap, BTreeSet};

use types::path_prefixes::is_reserved;
use types::{
    Action, CredentialKind, GroupName, Labels, Millis, NamespaceName, Posture, PostureReport, Principal, RiskLevel,
    Role, SpiffeId, Time, UserId,
};

use crate::entities::resource_party;
use crate::limits::{ASSUMED_ATTRIBUTE_BYTES_MAX, ASSUMED_ATTRIBUTES_MAX};
use crate::names;
use crate::request::{Context, EndUser, HttpRequest, Request, Resource, VaultRequest};
use crate::roles::{AGENT, ANY_AUTHENTICATED, JOIN_TOKEN};
use crate::schema::{Declaration, Kind, Model, canonical_action};

/// The name and value of a context attribute.
pub type Attribute = (String, String);

const NAMES: &str = "source_ip, credential, is_token, mfa, login_age, risk, device_compliant, encryption_context.KEY, \
    recipient, vault, posture.{os,os_version,kernel_version,disk_encrypted,secure_boot,age}, \
    settings.{labels.KEY,rotation_period,exportable,ttl,role,profile,names}, method, path, port, \
    user.{id,groups,claims.NAME,mfa,risk,device_compliant}";

/// Parses a principal, action and resource, and checks that they can occur together. A key or entry has no labels.
///
/// # Errors
/// Fails if one of them is malformed, or if policies do not decide such a request.
pub fn parse(principal: &str, action: &str, resource: &str) -> Result<(Principal, Action, Resource), String> {
    let is_known = |principal: &Principal| is_governed(principal) || matches!(principal, Principal::AcmeAccount(..));
    let principal = Principal::parse(principal).filter(is_known).ok_or_else(|| {
        format!(
            "`{principal}` is not a principal: use operators/NAME, users/PROVIDER/NAME, agents/NAME, a SPIFFE ID or \
             namespaces/NS/acmeAccounts/ID"
        )
    })?;
    let action = parse_action(action)?;
    let resource = parse_resource(resource).ok_or_else(|| {
        format!(
            "`{resource}` is not a resource: use cluster, namespaces/NS, namespaces/NS/keys/NAME, \
             namespaces/NS/aliases/NAME, namespaces/NS/entries/NAME or the SPIFFE ID of a service"
        )
    })?;
    let declaration = declaration(action)?;
    let principal_kind = match principal {
        Principal::User(_) => Kind::User,
        Principal::Workload(_) => Kind::Workload,
        Principal::Agent(_) => Kind::Agent,
        Principal::AcmeAccount(..) => Kind::AcmeAccount,
        _ => Kind::Operator,
    };
    let resource_kind = resource_party(&resource).uid.kind;
    for (part, kind, kinds) in
        [("principal", principal_kind, &declaration.principals), ("resource", resource_kind, &declaration.resources)]
    {
        if !kinds.contains(&kind) {
            let expected: Vec<String> = kinds.iter().map(|kind| format!("{kind:?}")).collect();
            return Err(format!(
                "the {part} of {} must have the type {}, not {kind:?}",
                action.name(),
                expected.join(" or ")
            ));
        }
    }
    Ok((principal, action, resource))
}

/// Parses an action's name in policies or in audit records.
///
/// # Errors
/// Fails if it is unknown, or if policies do not decide it.
pub fn parse_action(name: &str) -> Result<Action, String> {
    let action = Action::ALL.iter().copied().find(|known| known.name() == name || known.as_str() == name);
    let action = action.ok_or_else(|| {
        format!("`{name}` is not an action: use a name from `chancery policy schema`, such as Decrypt")
    })?;
    declaration(action).map(|_| action)
}

/// Parses `cluster`, the resource name of a namespace, key, alias or entry, or the SPIFFE ID of a service. A service
/// outside `/ns/` has no namespace until [`Resource::with_owner`] looks it up.
#[must_use]
pub fn parse_resource(text: &str) -> Option<Resource> {
    let namespace = |name: &str| NamespaceName::parse(name).ok();
    Some(match *text.split('/').collect::<Vec<_>>() {
        ["cluster"] => Resource::Cluster,
        ["namespaces", ns] => Resource::Namespace(namespace(ns)?),
        ["namespaces", ns, "keys", name] => Resource::Key {
            namespace: namespace(ns)?,
            name: name.parse().ok()?,
            labels: Labels::default(),
            algorithm: String::new(),
        },
        ["namespaces", ns, "aliases", name] => Resource::Alias(namespace(ns)?, name.parse().ok()?),
        ["namespaces", ns, "entries", name] => {
            Resource::Entry { namespace: namespace(ns)?, name: name.parse().ok()?, labels: Labels::default() }
        }
        _ => {
            let id = SpiffeId::parse(text).ok()?;
            let namespace = id.namespace_in_path();
            (namespace.is_some() || !is_reserved(id.path())).then_some(Resource::Service(id, namespace))?
        }
    })
}

/// Returns whether policies decide the principal's requests.
#[must_use]
pub const fn is_governed(principal: &Principal) -> bool {
    matches!(principal, Principal::Operator(_) | Principal::User(_) | Principal::Workload(_) | Principal::Agent(_))
}

/// Returns whether the action is allowed or denied regardless of roles and policies.
#[must_use]
pub fn is_exempt(action: Action) -> bool {
    matches!(action, Action::Login | Action::LoginWithRole | Action::RedeemLoginLink)
        || [ANY_AUTHENTICATED, AGENT, JOIN_TOKEN].iter().any(|actions| actions.contains(&action))
}

/// Returns whether the action is traffic between services.
#[must_use]
pub const fn is_mesh(action: Action) -> bool {
    matches!(action, Action::TcpConnect | Action::HttpRequest)
}

/// Returns the context to assume by default: the principal's usual kind of credential, and `GET /` for HTTP.
#[must_use]
pub fn default_context(principal: &Principal, action: Action, now: Time) -> Context {
    let credential = match principal {
        Principal::User(_) => CredentialKind::Login,
        Principal::Workload(_) => CredentialKind::X509Svid,
        _ => CredentialKind::Key,
    };
    let http = (action == Action::HttpRequest).then(|| HttpRequest { method: "GET".to_owned(), path: "/".to_owned() });
    Context { now, credential, http, ..Context::default() }
}

/// Sets `attributes` in `context`. Ages are relative to `context.now`.
///
/// # Errors
/// Fails if an attribute is unknown, has an invalid value or does not apply to `action`, or if there are too many.
pub fn assume(context: &mut Context, action: Action, attributes: &[Attribute]) -> Result<(), String> {
    let is_too_long = |(name, value): &Attribute| name.len() + value.len() > ASSUMED_ATTRIBUTE_BYTES_MAX;
    if attributes.len() > ASSUMED_ATTRIBUTES_MAX || attributes.iter().any(is_too_long) {
        return Err(format!(
            "a context can have at most {ASSUMED_ATTRIBUTES_MAX} attributes of {ASSUMED_ATTRIBUTE_BYTES_MAX} bytes each"
        ));
    }
    // The end user's other attributes need its ID.
    let (first, rest): (Vec<&Attribute>, Vec<&Attribute>) = attributes.iter().partition(|(name, _)| name == "user.id");
    for (name, value) in first.into_iter().chain(rest) {
        set(context, action, name, value).map_err(|reason| format!("context attribute `{name}`: {reason}"))?;
    }
    Ok(())
}

/// Makes the labels of a request consistent, as they are in a real one: a change keeps the resource's labels unless it
/// sets others, and a resource that is being created has the labels that the request sets.
pub fn complete_labels(request: &mut Request) {
    let is_creation = matches!(request.action, Action::CreateKey | Action::ImportKey | Action::CreateEntry);
    if let Resource::Key { labels, .. } | Resource::Entry { labels, .. } = &mut request.resource
        && (is_creation || matches!(request.action, Action::UpdateKey | Action::UpdateEntry))
    {
        let new_labels = request.context.settings.labels.get_or_insert_with(|| labels.clone());
        if is_creation {
            *labels = new_labels.clone();
        }
    }
}

/// Lists the attributes of a context, except the time. Durations are rounded for display.
#[must_use]
pub fn attributes(context: &Context) -> Vec<Attribute> {
    let mut list: Vec<Attribute> = Vec::new();
    let mut add = |name: &str, value: Option<String>| list.extend(value.map(|value| (name.to_owned(), value)));
    let age = |time: Time| context.now.since(time).to_string();
    let compliance = |value: Option<bool>| Some(value.map_or_else(|| "unknown".to_owned(), |value| value.to_string()));
    add("source_ip", context.source_ip.map(|address| address.to_string()));
    add("credential", Some(context.credential.as_str().to_owned()));
    add("is_token", Some(context.is_token.to_string()));
    add("mfa", Some(context.mfa.to_string()));
    add("login_age", context.authenticated_at.map(age));
    add("risk", Some(context.risk.as_str().to_owned()));
    add("device_compliant", compliance(context.device_compliant));
    if let Some(PostureReport { posture, reported_at }) = &context.posture {
        add("posture.os", Some(posture.os.clone()));
        add("posture.os_version", Some(posture.os_version.clone()));
        add("posture.kernel_version", Some(posture.kernel_version.clone()));
        add("posture.disk_encrypted", Some(posture.disk_encrypted.to_string()));
        add("posture.secure_boot", Some(posture.secure_boot.to_string()));
        add("posture.age", Some(age(*reported_at)));
    }
    for (key, value) in &context.encryption_context {
        add(&format!("encryption_context.{key}"), Some(value.clone()));
    }
    add("recipient", context.recipient.clone());
    add("vault", context.vault.as_ref().map(VaultRequest::to_text));
    let settings = &context.settings;
    for (key, value) in settings.labels.iter().flat_map(Labels::iter) {
        add(&format!("settings.labels.{key}"), Some(value.to_owned()));
    }
    add("settings.rotation_period", settings.rotation_period.map(|period| period.to_string()));
    add("settings.exportable", settings.exportable.then(|| "true".to_owned()));
    add("settings.ttl", settings.ttl.map(|ttl| ttl.to_string()));
    add("settings.role", settings.role.map(|role| role.to_string()));
    add("settings.profile", settings.profile.clone());
    settings.names.iter().for_each(|name| add("settings.names", Some(name.clone())));
    add("method", context.http.as_ref().map(|http| http.method.clone()));
    add("path", context.http.as_ref().map(|http| http.path.clone()));
    add("port", context.port.map(|port| port.to_string()));
    if let Some(user) = &context.user {
        add("user.id", Some(user.id.to_string()));
        for group in &user.groups {
            add("user.groups", Some(group.to_string()));
        }
        for (claim, values) in &user.claims {
            for value in values {
                add(&format!("user.claims.{claim}"), Some(value.clone()));
            }
        }
        add("user.mfa", Some(user.mfa.to_string()));
        add("user.risk", Some(user.risk.as_str().to_owned()));
        add("user.device_compliant", compliance(user.device_compliant));
    }
    list
}

/// Returns whether `text` is a SHA-256 digest in lowercase hex, as `context.recipient` is.
pub(crate) fn is_fingerprint(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

fn declaration(action: Action) -> Result<&'static Declaration, String> {
    if action == Action::BatchWriteEntries {
        return Err("a batch is decided entry by entry: use CreateEntry, UpdateEntry or DeleteEntry".to_owned());
    }
    Model::get()?
        .actions
        .get(&canonical_action(action))
        .ok_or_else(|| format!("policies do not decide {}: use an action from `chancery policy schema`", action.name()))
}

fn set(context: &mut Context, action: Action, name: &str, value: &str) -> Result<(), String> {
    const ONLY_HTTP: &str = "it applies only to HttpRequest";
    let now = context.now;
    match name.split_once('.').map_or((name, None), |(outer, inner)| (outer, Some(inner))) {
        ("source_ip", None) => context.source_ip = Some(value.parse().map_err(|_| "expected an IP address")?),
        ("credential", None) => {
            context.credential =
                CredentialKind::parse(value).ok_or("use key, x509-svid, jwt-svid, jwt, login or login-role")?;
        }
        ("is_token", None) => context.is_token = boolean(value)?,
        ("mfa", None) => context.mfa = boolean(value)?,
        ("login_age", None) => context.authenticated_at = Some(now.before(duration(value)?)),
        ("risk", None) => context.risk = risk(value)?,
        ("device_compliant", None) => context.device_compliant = compliance(value)?,
        ("encryption_context", Some(key)) => {
            context.encryption_context.insert(key.to_owned(), value.to_owned());
        }
        ("recipient", None) if is_fingerprint(value) => context.recipient = Some(value.to_owned()),
        ("recipient", None) => return Err("expected the SHA-256 of a DER public key in lowercase hex".to_owned()),
        ("vault", None) => {
            let usage = "set `vault` to OPERATION:PATH, such as update:transit/encrypt/cards";
            context.vault = Some(VaultRequest::parse(value).ok_or(usage)?);
        }
        ("posture", Some(field)) => {
            let report =
                context.posture.get_or_insert_with(|| PostureReport { posture: Posture::default(), reported_at: now });
            match field {
                "os" => report.posture.os = value.to_owned(),
                "os_version" => report.posture.os_version = value.to_owned(),
                "kernel_version" => report.posture.kernel_version = value.to_owned(),
                "disk_encrypted" => report.posture.disk_encrypted = boolean(value)?,
                "secure_boot" => report.posture.secure_boot = boolean(value)?,
                "age" => report.reported_at = now.before(duration(value)?),
                _ => return Err(unknown()),
            }
        }
        ("settings", Some("rotation_period")) => context.settings.rotation_period = Some(duration(value)?),
        ("settings", Some("exportable")) => context.settings.exportable = boolean(value)?,
        ("settings", Some("ttl")) => context.settings.ttl = Some(duration(value)?),
        ("settings", Some("role")) => context.settings.role = Some(Role::parse(value).ok_or("expected a role")?),
        ("settings", Some("profile")) => context.settings.profile = Some(value.to_owned()),
        ("settings", Some("names")) => {
            let name = names::canonical(value).ok_or("expected a DNS name, wildcard, IP address or template")?;
            context.settings.names.insert(name);
        }
        ("settings", Some(field)) => {
            let key = field.strip_prefix("labels.").ok_or_else(unknown)?;
            let others = context.settings.labels.iter().flat_map(Labels::iter).filter(|(other, _)| *other != key);
            let labels = Labels::new(others.chain([(key, value)])).map_err(|refusal| refusal.to_string())?;
            context.settings.labels = Some(labels);
        }
        ("method", None) => context.http.as_mut().ok_or(ONLY_HTTP)?.method = value.to_owned(),
        ("path", None) if !value.starts_with('/') => return Err("expected a path that starts with `/`".to_owned()),
        ("path", None) => context.http.as_mut().ok_or(ONLY_HTTP)?.path = value.to_owned(),
        ("port", None) if !is_mesh(action) => return Err("it applies only to TcpConnect and HttpRequest".to_owned()),
        ("port", None) => context.port = Some(value.parse().map_err(|_| "expected a port number")?),
        ("user", Some(_)) if action != Action::HttpRequest => return Err(ONLY_HTTP.to_owned()),
        ("user", Some("id")) => {
            context.user = Some(EndUser {
                id: UserId::parse(value.strip_prefix("users/").unwrap_or(value)).ok_or("expected PROVIDER/NAME")?,
                groups: BTreeSet::new(),
                claims: BTreeMap::new(),
                mfa: false,
                risk: RiskLevel::Low,
                device_compliant: None,
            });
        }
        ("user", Some(field)) => {
            let user = context.user.as_mut().ok_or("also set `user.id`")?;
            match field {
                "groups" => {
                    user.groups.insert(GroupName::parse(value).map_err(|error| error.to_string())?);
                }
                "mfa" => user.mfa = boolean(value)?,
                "risk" => user.risk = risk(value)?,
                "device_compliant" => user.device_compliant = compliance(value)?,
                _ => {
                    let claim = field.strip_prefix("claims.").ok_or_else(unknown)?;
                    user.claims.entry(claim.to_owned()).or_default().insert(value.to_owned());
                }
            }
        }
        _ => return Err(unknown()),
    }
    Ok(())
}

fn unknown() -> String {
    format!("it is unknown: use {NAMES}")
}

fn boolean(value: &str) -> Result<bool, &'static str> {
    value.parse().map_err(|_| "use true or false")
}

fn compliance(value: &str) -> Result<Option<bool>, &'static str> {
    if value == "unknown" { Ok(None) } else { value.parse().map(Some).map_err(|_| "use true, false or unknown") }
}

fn duration(value: &str) -> Result<Millis, String> {
    value.parse::<Millis>().map_err(|error| error.to_string())
}

fn risk(value: &str) -> Result<RiskLevel, &'static str> {
    RiskLevel::parse(value).ok_or("use low, medium or high")
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: &str = "spiffe://td/ns/web/shop";

    fn context(action: Action, text: &str) -> Result<Context, String> {
        let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
        let given: Vec<Attribute> = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let mut context = default_context(&Principal::parse(PEER).expect("valid"), action, Time(1_800_000_000_000));
        assume(&mut context, action, &given).map(|()| context)
    }

    #[test]
    fn every_attribute_round_trips() {
        let text = "source_ip=10.0.0.1 credential=jwt is_token=true mfa=true login_age=5m risk=high \
            device_compliant=false posture.os=debian posture.os_version=12 posture.kernel_version=6.1.0 \
            posture.disk_encrypted=true posture.secure_boot=true posture.age=10m encryption_context.a.b=c \
            recipient=0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef \
            settings.labels.env=prod settings.labels.team=pay settings.rotation_period=90d settings.exportable=true \
            settings.ttl=1h settings.role=auditor settings.profile=web settings.names=a.example settings.names=b.example \
            method=POST path=/pay port=8443 \
            user.id=corp/alice user.groups=dev user.groups=sre user.claims.scope=read user.claims.scope=write \
            user.mfa=true user.risk=medium user.device_compliant=true";
        let listed = attributes(&context(Action::HttpRequest, text).expect("valid"));
        let listed: Vec<String> = listed.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(listed.join(" "), text);
        assert!(context(Action::HttpRequest, "user.mfa=true user.id=corp/alice").is_ok_and(|c| c.user.unwrap().mfa));
    }

    #[test]
    fn invalid_attributes_are_rejected() {
        let too_many = "mfa=true ".repeat(ASSUMED_ATTRIBUTES_MAX + 1);
        for (action, text, expected) in [
            (Action::Decrypt, "mfaa=true", "it is unknown"),
            (Action::Decrypt, "posture.disk=true", "it is unknown"),
            (Action::Decrypt, "settings.label.env=prod", "it is unknown"),
            (Action::Decrypt, "mfa=1", "true or false"),
            (Action::Decrypt, "recipient=AB", "lowercase hex"),
            (Action::Decrypt, "method=GET", "only to HttpRequest"),
            (Action::Decrypt, "port=1", "only to TcpConnect"),
            (Action::TcpConnect, "user.id=corp/alice", "only to HttpRequest"),
            (Action::HttpRequest, "user.mfa=true", "also set `user.id`"),
            (Action::HttpRequest, "path=pay", "starts with `/`"),
            (Action::Decrypt, too_many.as_str(), "at most"),
        ] {
            let error = context(action, text).expect_err(text);
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn only_requests_that_policies_decide_parse() {
        for (principal, action, resource, is_valid) in [
            ("operators/root", "Decrypt", "namespaces/pay/keys/cards", true),
            ("users/corp/alice", "KeyService.ListKeys", "namespaces/pay", true),
            (PEER, "HttpRequest", "spiffe://td/ns/pay/api", true),
            ("groups/sre", "Decrypt", "namespaces/pay/keys/cards", false),
            ("operators/root", "decrypt", "namespaces/pay/keys/cards", false),
            ("operators/root", "Decrypt", "cards", false),
            ("operators/root", "WhoAmI", "cluster", false),
            ("operators/root", "BatchWriteEntries", "namespaces/pay", false),
            ("operators/root", "TcpConnect", "spiffe://td/ns/pay/api", false),
            ("operators/root", "Decrypt", "namespaces/pay", false),
            (PEER, "TcpConnect", "namespaces/pay", false),
            (PEER, "TcpConnect", "spiffe://td/billing/api", true),
            (PEER, "TcpConnect", "spiffe://td/ns/api", false),
            (PEER, "Decrypt", "spiffe://td/ns/pay/api", false),
        ] {
            assert_eq!(parse(principal, action, resource).is_ok(), is_valid, "{principal} {action} {resource}");
        }
    }
}
