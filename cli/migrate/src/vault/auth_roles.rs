//! Converts the conditions of an AppRole, JWT or Kubernetes role to those of a login role.

use std::net::IpAddr;

use chancery_client::proto::access::v1::LoginRole;
use ipnet::IpNet;
use prost_types::Duration;
use serde_json::{Value, json};
use types::wildcard::matches_pattern;

use super::callers::AliasPatterns;
use super::client::Data;

/// The longest life of a login.
pub(super) const TOKEN_SECONDS_MAX: u64 = 730 * 86_400;
/// The options that restrict a login and are translated. Any other `bound_*` option keeps a role in Vault.
const KNOWN_BOUNDS: [&str; 6] = [
    "bound_audiences",
    "bound_subject",
    "bound_claims",
    "bound_claims_type",
    "bound_service_account_names",
    "bound_service_account_namespaces",
];

/// An auth method whose roles can move.
#[derive(Default)]
pub(super) struct Method {
    /// The path in Vault, with `auth/`.
    pub(super) path: String,
    pub(super) accessor: String,
    /// The settings of its `config` path.
    pub(super) config: Data,
    /// Its default and longest token lifetimes.
    pub(super) tuning: Data,
    /// The `auth_path` and `identity_provider` of its login roles.
    pub(super) template: LoginRole,
}

/// Converts the conditions and lifetimes of a role. The error says why it cannot move.
pub(super) fn to_login_role(method: &Method, name: &str, source: &Data) -> Result<LoginRole, String> {
    let unenforceable = |option: &str| format!("a login role cannot enforce its `{option}`");
    let fields = source.0.as_object().into_iter().flatten();
    let is_set =
        |value: &Value| ![json!(null), json!(""), json!([]), json!({}), json!(0), json!(false)].contains(value);
    for (option, _) in fields.filter(|(_, value)| is_set(value)) {
        if option.ends_with("num_uses") || (option.starts_with("bound_") && !KNOWN_BOUNDS.contains(&option.as_str())) {
            return Err(unenforceable(option));
        }
    }
    let mut role = method.template.clone();
    // One list limits both the login and the use of its token.
    let ranges = |option: &str| source.list(option).into_iter().map(canonical_range).collect::<Vec<_>>();
    role.allowed_ip_ranges = match (ranges("secret_id_bound_cidrs"), ranges("token_bound_cidrs")) {
        (login, token) if login.is_empty() || login == token => token,
        (login, token) if token.is_empty() => login,
        _ => return Err("a login role has one list of addresses, and it has two different ones".to_owned()),
    };
    let limits = |values: &[u64]| values.iter().copied().filter(|value| *value > 0).fold(TOKEN_SECONDS_MAX, u64::min);
    let [period, ttl, max, explicit_max] =
        ["token_period", "token_ttl", "token_max_ttl", "token_explicit_max_ttl"].map(|option| source.number(option));
    let longest = limits(&[max, explicit_max, method.tuning.number("max_lease_ttl")]);
    let ttl = [period, ttl].into_iter().find(|value| *value > 0).unwrap_or(method.tuning.number("default_lease_ttl"));
    if period > 0 && explicit_max == 0 {
        role.token_period = duration(limits(&[ttl, longest]));
    } else {
        role.token_ttl = duration(limits(&[ttl, longest]));
        role.token_max_ttl = duration(if period > 0 { limits(&[explicit_max]) } else { longest });
    }
    if role.identity_provider.is_empty() {
        return if source.flag("bind_secret_id") { Ok(role) } else { Err("it logs in without a secret ID".to_owned()) };
    }
    role.vault_name = name.to_owned();
    role.is_default = method.config.text("default_role") == name;
    if source.0.get("role_type").is_none() {
        let namespaces = source.list("bound_service_account_namespaces");
        let names = source.list("bound_service_account_names");
        // Vault expands `*` only at the ends.
        if namespaces.iter().chain(&names).any(|pattern| pattern.trim_matches('*').contains('*')) {
            return Err(unenforceable("bound_service_account_names"));
        }
        role.service_accounts =
            namespaces.iter().flat_map(|ns| names.iter().map(move |name| format!("{ns}/{name}"))).collect();
        if role.service_accounts.is_empty() {
            return Err("it names no service account".to_owned());
        }
        role.audiences = vec![Some(source.text("audience")).filter(|it| !it.is_empty()).unwrap_or("*").to_owned()];
        return Ok(role);
    }
    if source.text("role_type") != "jwt" {
        return Err(
            "it is for logins in a browser: set up single sign-on with `chancery auth identity-provider create`"
                .to_owned(),
        );
    }
    role.audiences = source.list("bound_audiences");
    if role.audiences.iter().any(|audience| audience == "*") {
        return Err(unenforceable("bound_audiences"));
    }
    let subject = Some(source.text("bound_subject")).filter(|subject| !subject.is_empty());
    if let Some(subject) = subject {
        role.required_claims
            .push(claim_condition("sub", &json!(subject), false).ok_or_else(|| unenforceable("bound_subject"))?);
    }
    for (claim, values) in source.0.get("bound_claims").and_then(Value::as_object).into_iter().flatten() {
        let condition = claim_condition(claim, values, source.text("bound_claims_type") == "glob");
        role.required_claims.push(condition.ok_or_else(|| unenforceable("bound_claims"))?);
    }
    // Vault refuses a token without these.
    for claim in ["user_claim", "groups_claim"].map(|option| source.text(option).trim_start_matches('/')) {
        if !claim.is_empty() && !role.required_claims.iter().any(|it| it.starts_with(&format!("{claim}="))) {
            role.required_claims.push(format!("{claim}=*"));
        }
    }
    Ok(role)
}

/// Returns what a role says about the aliases of its callers. Each caller matches one of the results.
pub(super) fn alias_patterns(name: &str, source: &Data, role: &LoginRole) -> Vec<AliasPatterns> {
    let entries = |option: &str| {
        let entries = source.0.get(option).and_then(Value::as_object).into_iter().flatten();
        entries.filter_map(|(key, value)| Some((key, value.as_str()?)))
    };
    let alias = |pairs: &[(&str, &str)]| {
        let custom = entries("alias_metadata").map(|(key, value)| (format!("custom_metadata.{key}"), value.to_owned()));
        let fields = pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        AliasPatterns { fields: fields.chain(custom).collect(), group: None }
    };
    if role.identity_provider.is_empty() {
        return vec![alias(&[("name", &role.role_id), ("metadata.role_name", name)])];
    }
    let account = |pattern: &String| {
        let (namespace, name) = pattern.split_once('/').unwrap_or_default();
        let alias_name = if source.text("alias_name_source") == "serviceaccount_name" { pattern } else { "*" };
        let metadata = [("metadata.service_account_namespace", namespace), ("metadata.service_account_name", name)];
        alias(&[&metadata[..], &[("name", alias_name)]].concat())
    };
    if !role.service_accounts.is_empty() {
        return role.service_accounts.iter().map(account).collect();
    }
    // Returns the patterns of which a claim must match one.
    let patterns = |claim: &str| {
        let prefix = format!("{}=", claim.trim_start_matches('/'));
        let condition = role.required_claims.iter().find(|condition| condition.starts_with(&prefix));
        condition.map_or_else(|| vec!["*"], |it| it.split(" || ").filter_map(|one| one.strip_prefix(&prefix)).collect())
    };
    let pattern = |claim: &str| if let [only] = *patterns(claim) { only } else { "*" }.to_owned();
    let user = |user: &str| {
        let mut alias = alias(&[("name", user), ("metadata.role", name)]);
        alias.fields.extend(entries("claim_mappings").map(|(claim, key)| (format!("metadata.{key}"), pattern(claim))));
        alias.group = Some(source.text("groups_claim")).filter(|claim| !claim.is_empty()).map(pattern);
        alias
    };
    patterns(source.text("user_claim")).into_iter().map(user).collect()
}

/// Names the conditions under which `role` may accept a login that `other` refuses.
pub(super) fn wider_conditions(role: &LoginRole, other: &LoginRole) -> Vec<&'static str> {
    let exceeds = |own: &[String], limits: &[String], covers: fn(&str, &str) -> bool| {
        own.is_empty() != limits.is_empty() || !own.iter().all(|it| limits.iter().any(|limit| covers(limit, it)))
    };
    let contains = |limit: &str, range: &str| {
        limit.parse::<IpNet>().is_ok_and(|limit| range.parse::<IpNet>().is_ok_and(|range| limit.contains(&range)))
    };
    let ranges = &other.allowed_ip_ranges;
    // A periodic token can be renewed forever, so it outlasts any other.
    let lifetime = |role: &LoginRole| [role.token_period, role.token_max_ttl].map(|it| it.map_or(0, |it| it.seconds));
    let conditions = [
        ("another role ID", role.role_id != other.role_id),
        ("another identity provider", role.identity_provider != other.identity_provider),
        ("more audiences", exceeds(&role.audiences, &other.audiences, |limit, it| limit == "*" || limit == it)),
        ("more service accounts", exceeds(&role.service_accounts, &other.service_accounts, matches_pattern)),
        ("more addresses", !ranges.is_empty() && exceeds(&role.allowed_ip_ranges, ranges, contains)),
        ("other claims", other.required_claims.iter().any(|claim| !role.required_claims.contains(claim))),
        ("longer-lived tokens", lifetime(role) > lifetime(other)),
    ];
    conditions.into_iter().filter_map(|(name, is_wider)| is_wider.then_some(name)).collect()
}

pub(super) fn duration(seconds: u64) -> Option<Duration> {
    Some(Duration { seconds: seconds.try_into().ok()?, nanos: 0 })
}

/// Writes a range as the cluster does. Vault omits `/32`, and keeps host bits. The cluster refuses any other text.
pub(super) fn canonical_range(text: String) -> String {
    let range = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    range.map_or(text, |range| range.trunc().to_string())
}

/// Returns the condition that a claim has one of `values`, or `None` if the condition would also match other values.
fn claim_condition(claim: &str, values: &Value, is_glob: bool) -> Option<String> {
    let claim = claim.strip_prefix('/').unwrap_or(claim);
    let alternatives = values.as_array().map_or(std::slice::from_ref(values), Vec::as_slice).iter().map(|value| {
        let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let condition = format!("{claim}={value}");
        (!claim.contains('=') && !condition.contains("||") && (is_glob || !value.contains('*'))).then_some(condition)
    });
    Some(alternatives.collect::<Option<Vec<_>>>()?.join(" || ")).filter(|condition| !condition.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn convert(provider: &str, source: Value) -> Result<LoginRole, String> {
        let tuning = Data(json!({"default_lease_ttl": 600, "max_lease_ttl": 900}));
        let template = LoginRole { identity_provider: provider.to_owned(), ..LoginRole::default() };
        to_login_role(&Method { tuning, template, ..Method::default() }, "ci", &Data(source))
    }

    #[test]
    fn lifetimes_follow_the_role_and_its_auth_method() {
        for (mut source, expected) in [
            (json!({}), [600, 900, 0]),
            (json!({"token_ttl": 5_000, "token_max_ttl": 700}), [700, 700, 0]),
            (json!({"token_period": 60}), [0, 0, 60]),
            (json!({"token_period": 60, "token_explicit_max_ttl": 3_000}), [60, 3_000, 0]),
        ] {
            source["bind_secret_id"] = true.into();
            let role = convert("", source).expect("moves");
            let lifetimes = [role.token_ttl, role.token_max_ttl, role.token_period];
            assert_eq!(lifetimes.map(|ttl| ttl.unwrap_or_default().seconds), expected);
        }
    }

    #[test]
    fn claims_become_conditions() {
        let claims = json!({"/k8s/env": ["a*", "b"], "admin": true});
        let source =
            json!({"role_type": "jwt", "bound_subject": "s", "bound_claims": claims, "bound_claims_type": "glob"});
        assert_eq!(
            convert("i", source).expect("moves").required_claims,
            ["sub=s", "k8s/env=a* || k8s/env=b", "admin=true"]
        );
    }

    #[test]
    fn kubernetes_audience_is_optional() {
        let source = json!({"bound_service_account_names": ["a"], "bound_service_account_namespaces": ["b"]});
        assert_eq!(convert("i", source).expect("moves").audiences, ["*"]);
    }

    #[test]
    fn only_looser_conditions_are_wider() {
        let role = |name: &str, audience: &str, range: &str| {
            let source = json!({
                "bound_service_account_names": [name], "bound_service_account_namespaces": ["b"],
                "audience": audience, "token_bound_cidrs": [range],
            });
            convert("i", source).expect("moves")
        };
        let loose = role("a*", "", "10.0.0.0/8");
        let tight = role("ab", "vault", "10.1.0.0/16");
        assert_eq!(wider_conditions(&loose, &tight), ["more audiences", "more service accounts", "more addresses"]);
        assert!(wider_conditions(&tight, &loose).is_empty() && wider_conditions(&loose, &loose).is_empty());

        let short = LoginRole { token_max_ttl: duration(60), ..tight.clone() };
        let periodic = LoginRole { token_period: duration(30), token_max_ttl: None, ..tight.clone() };
        for (longer, shorter) in [(&tight, &short), (&periodic, &tight)] {
            assert_eq!(wider_conditions(longer, shorter), ["longer-lived tokens"]);
            assert!(wider_conditions(shorter, longer).is_empty());
        }
    }

    #[test]
    fn bound_claims_identify_the_callers() {
        let source = json!({
            "role_type": "jwt", "user_claim": "repo", "groups_claim": "teams",
            "claim_mappings": {"env": "e", "ref": "r"},
            "bound_claims": {"repo": ["a", "b"], "env": "prod"},
        });
        let aliases = alias_patterns("ci", &Data(source.clone()), &convert("i", source).expect("moves"));
        let aliases: Vec<_> = aliases.into_iter().map(|alias| json!([alias.fields, alias.group])).collect();
        let expected =
            |name| json!([{"name": name, "metadata.role": "ci", "metadata.e": "prod", "metadata.r": "*"}, "*"]);
        assert_eq!(aliases, [expected("a"), expected("b")]);
    }

    #[test]
    fn role_with_an_unenforceable_restriction_stays() {
        for (provider, source) in [
            ("", json!({"bind_secret_id": false})),
            ("", json!({"bind_secret_id": true, "secret_id_num_uses": 1})),
            ("", json!({"bind_secret_id": true, "secret_id_bound_cidrs": ["::1/128"], "token_bound_cidrs": ["::/0"]})),
            ("i", json!({"bound_service_account_namespace_selector": "{}"})),
            ("i", json!({"bound_service_account_names": ["a*b"]})),
            ("i", json!({"role_type": "oidc"})),
            ("i", json!({"role_type": "jwt", "bound_subject": "*"})),
            ("i", json!({"role_type": "jwt", "bound_claims": {"a": "1 || b=2"}})),
            ("i", json!({"role_type": "jwt", "bound_claims": {"a": []}})),
        ] {
            assert!(convert(provider, source.clone()).is_err(), "{source}");
        }
    }
}
