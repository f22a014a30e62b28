//! Recreates the roles of the AppRole, JWT and Kubernetes auth methods as login roles, with the access that their
//! policies gave. A role with a restriction that a login role cannot enforce stays in Vault.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use chancery_client::proto::access::v1::{
    ApplyPoliciesRequest, IdentityProvider, ListIdentityProvidersRequest, ListLoginRolesRequest, ListPoliciesRequest,
    LoginRole, PolicyChanges, SetIdentityProviderRequest, SetLoginRoleRequest,
};
use chancery_client::proto::cluster::v1::{Binding, GrantRoleRequest, ListBindingsRequest};
use cli_common::input::pagination::fetch_all;
use cli_common::input::values::short_name;
use cli_common::{Exit, Failure};
use ipnet::IpNet;
use kms::Algorithm;
use kms::vault::unique_name;
use prost_types::Duration;
use serde_json::{Value, json};
use types::NamespaceName;

use super::client::Data;
use super::grants::{self, Translation};
use super::plan::{Plan, action_for, optional};
use crate::report::{Action, Item};

/// The longest life of a login.
const TOKEN_SECONDS_MAX: u64 = 730 * 86_400;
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
struct Method {
    /// The path in Vault, with `auth/`.
    path: String,
    /// The settings of its `config` path.
    config: Data,
    /// Its default and longest token lifetimes.
    tuning: Data,
    /// The `auth_path` and `identity_provider` of its login roles.
    template: LoginRole,
}

/// The access that exists here.
struct Existing {
    roles: Vec<LoginRole>,
    providers: Vec<IdentityProvider>,
    bindings: Vec<Binding>,
    /// The text of each policy by name, for each namespace that has a mount.
    policies: BTreeMap<NamespaceName, BTreeMap<String, String>>,
}

/// Adds the steps for the selected auth methods.
pub(super) async fn plan(plan: &mut Plan<'_>) -> Result<(), Failure> {
    let migration = plan.migration;
    if !migration.selection.includes("auth") {
        return Ok(());
    }
    let methods = migration.vault.read("sys/auth").await?.into_mounts();
    let existing = Existing::read(plan).await?;
    for (name, method) in methods {
        let path = format!("auth/{name}");
        if !migration.selection.includes(&path) {
            continue;
        }
        let reason = match method.text("type").trim_start_matches("ns_") {
            kind @ ("approle" | "jwt" | "oidc" | "kubernetes") => {
                if let Err(failure) = plan_method(plan, &name, kind, &existing).await {
                    plan.note(Item::failed("auth-method", &path, &failure));
                }
                continue;
            }
            "token" => {
                "Vault's tokens do not work here: replace a fixed one with `chancery auth login-role create-token`, \
                 with `--period` if it is periodic"
                    .into()
            }
            "cert" => {
                "a client certificate must be an SVID or an enrolled key here: grant roles to that identity".into()
            }
            other => format!("Chancery has no `{other}` login: use single sign-on, a JWT, an SVID or AppRole"),
        };
        plan.note(Item::new("auth-method", &path, Action::Skip, reason));
    }
    Ok(())
}

impl Existing {
    async fn read(plan: &Plan<'_>) -> Result<Self, Failure> {
        let client = &plan.migration.client;
        let roles = fetch_all(ListLoginRolesRequest::default(), &client.login_roles()).await?;
        let providers = fetch_all(ListIdentityProvidersRequest::default(), &client.identity_providers()).await?;
        let bindings = fetch_all(ListBindingsRequest::default(), &client.operators()).await?;
        let mut policies = BTreeMap::new();
        for namespace in plan.engines.iter().map(|engine| &engine.namespace).collect::<BTreeSet<_>>() {
            let request = ListPoliciesRequest { parent: format!("namespaces/{namespace}") };
            let stored = optional(client.policies().list(request).await)?.unwrap_or_default().policies;
            let texts = stored.into_iter().map(|policy| (short_name(&policy.name).to_owned(), policy.text));
            policies.insert(namespace.clone(), texts.collect());
        }
        Ok(Self { roles, providers, bindings, policies })
    }
}

async fn plan_method(plan: &mut Plan<'_>, name: &str, kind: &str, existing: &Existing) -> Result<(), Failure> {
    let (migration, path) = (plan.migration, format!("auth/{name}"));
    let mut names = migration.vault.list(&format!("{path}/role")).await?;
    names.retain(|name| migration.selection.includes(&format!("{path}/{name}")));
    if names.is_empty() {
        return Ok(());
    }
    let tuning = migration.vault.read(&format!("sys/mounts/{path}/tune")).await?;
    let template = LoginRole { auth_path: migration.local_path(name), ..LoginRole::default() };
    let mut method = Method { path, config: Data::default(), tuning, template };
    if kind != "approle" {
        method.config = match migration.vault.read(&format!("{}/config", method.path)).await {
            Err(failure) if failure.exit() == Exit::NotFound => Data::default(),
            config => config?,
        };
        let Some(provider) = plan_provider(plan, &method, &existing.providers) else { return Ok(()) };
        method.template.identity_provider = provider;
    }
    for name in names {
        if let Err(failure) = plan_role(plan, &method, &name, existing).await {
            plan.note(Item::failed("login-role", &format!("{}/{name}", method.path), &failure));
        }
    }
    Ok(())
}

/// Finds or plans the identity provider whose JWTs an auth method trusts, and returns its name. An existing one is not
/// changed.
fn plan_provider(plan: &mut Plan<'_>, method: &Method, providers: &[IdentityProvider]) -> Option<String> {
    let id = unique_name(&format!("vault-{}", method.template.auth_path));
    let mut item = Item::new("auth-method", &method.path, Action::Create, "");
    let wanted = to_provider(format!("identityProviders/{id}"), &method.config);
    // A URL identifies an identity provider only if the keys come from it. Kubernetes clusters often share theirs.
    let has_same_keys = |provider: &&IdentityProvider| {
        wanted.as_ref().is_some_and(|it| {
            it.url == provider.url && if it.use_discovery { provider.use_discovery } else { it.jwks == provider.jwks }
        })
    };
    let existing = providers
        .iter()
        .find(|provider| short_name(&provider.name) == id)
        .or_else(|| providers.iter().find(has_same_keys));
    let Some(provider) = existing.cloned().or(wanted.clone()) else {
        item.action = Action::Skip;
        item.detail = format!(
            "its roles move once you trust their identity provider: `chancery auth identity-provider create {id} --url \
             URL --jwks FILE`"
        );
        plan.note(item);
        return None;
    };
    if existing.is_some() {
        item.action = Action::Unchanged;
    }
    (item.target, item.detail) = (provider.name.clone(), format!("trusts the JWTs of {}", provider.url));
    let (client, name) = (&plan.migration.client, provider.name.clone());
    plan.add(item, async move {
        client
            .identity_providers()
            .set(SetIdentityProviderRequest { identity_provider: Some(provider), ..Default::default() })
            .await?;
        Ok(())
    });
    Some(name)
}

/// Converts the configuration of a JWT auth method, if it has the identity provider's name and a source of keys that
/// works here.
fn to_provider(name: String, config: &Data) -> Option<IdentityProvider> {
    let (bound, discovery) = (config.text("bound_issuer"), config.text("oidc_discovery_url"));
    let url = [bound, discovery].into_iter().find(|url| !url.is_empty())?.to_owned();
    if url.trim_end_matches('/') == discovery.trim_end_matches('/') {
        let ca_certificates = crypto::pki_file::certificates(config.text("oidc_discovery_ca_pem").as_bytes());
        let ca_certificates = ca_certificates.unwrap_or_default();
        return Some(IdentityProvider {
            name,
            url,
            use_discovery: true,
            ca_certificates,
            ..IdentityProvider::default()
        });
    }
    let keys: Option<Vec<Value>> = config.list("jwt_validation_pubkeys").iter().map(|pem| to_jwk(pem)).collect();
    let jwks = json!({"keys": keys.filter(|keys| !keys.is_empty())?}).to_string();
    Some(IdentityProvider { name, url, jwks, ..IdentityProvider::default() })
}

fn to_jwk(pem: &str) -> Option<Value> {
    let spki = crypto::pki_file::public_key(pem.as_bytes()).ok()?;
    let algorithm = match spki.len() {
        44 => "ED25519",
        91 => "ECDSA_P256_SHA_256",
        120 => "ECDSA_P384_SHA_384",
        _ => "RSA_PSS_2048_SHA_256",
    };
    let mut jwk: Value =
        serde_json::from_str(&kms::public_key::to_jwk(Algorithm::parse(algorithm)?, &spki, "")?).ok()?;
    // Vault binds a key to neither.
    jwk.as_object_mut()?.retain(|member, _| member != "alg" && member != "kid");
    Some(jwk)
}

async fn plan_role(plan: &mut Plan<'_>, method: &Method, name: &str, existing: &Existing) -> Result<(), Failure> {
    let (migration, path) = (plan.migration, format!("{}/{name}", method.path));
    let source = migration.vault.read(&format!("{}/role/{name}", method.path)).await?;
    let mut role = match to_login_role(method, name, &source) {
        Ok(role) => role,
        Err(reason) => {
            plan.note(Item::new("login-role", &path, Action::Skip, reason));
            return Ok(());
        }
    };
    if role.identity_provider.is_empty() {
        let role_id = migration.vault.read(&format!("{}/role/{name}/role-id", method.path)).await?;
        role.role_id = role_id.text("role_id").to_owned();
    }
    let id = unique_name(&format!("{}-{name}", role.auth_path));
    role.name = format!("loginRoles/{id}");
    let current = existing.roles.iter().find(|other| other.name == role.name);
    if current.is_some_and(|other| other.auth_path != role.auth_path) || !plan.new_names.insert(role.name.clone()) {
        return Err(Failure::new(Exit::Conflict, format!("the name {} is taken by another role", role.name)));
    }
    if let Some(LoginRole { namespace, spiffe_id, update_time, etag, allow_long_lived_tokens, .. }) = current.cloned() {
        role = LoginRole { namespace, spiffe_id, update_time, etag, allow_long_lived_tokens, ..role };
    } else {
        plan.add_namespace().await?;
        let (trust, namespace) = (migration.client.trust_document(), &migration.namespace);
        role.namespace = format!("namespaces/{namespace}");
        role.spiffe_id = format!("spiffe://{}/ns/{namespace}/login/{id}", trust.statement().trust_domain);
    }

    let mut rules = Vec::new();
    for policy in source.list("token_policies") {
        rules.extend(grants::read_policy(migration, &policy).await?);
    }
    let warnings = grants::translate(&rules, &plan.engines).warnings;
    if !source.flag("token_no_default_policy") {
        rules.extend(grants::read_policy(migration, "default").await?);
    }
    let Translation { grants, .. } = grants::translate(&rules, &plan.engines);
    let mut item = Item::new("login-role", &path, action_for(current, &role), grants::describe(&grants));
    (item.target, item.warnings) = (role.name.clone(), warnings);
    if current.is_none() && role.identity_provider.is_empty() {
        // Zero means that they never expire.
        let lifetime = match source.number("secret_id_ttl") {
            seconds @ 1..=TOKEN_SECONDS_MAX => format!("--ttl {seconds}s"),
            0 => "--period 730d".to_owned(),
            _ => "--ttl 730d".to_owned(),
        };
        item.warnings.push(format!(
            "Vault does not reveal secret IDs: import each with \
             `chancery auth login-role create-secret-id {id} --import FILE {lifetime}`"
        ));
    }
    if current.is_none() && !role.service_accounts.is_empty() {
        item.warnings.push(format!(
            "service account tokens from Secrets need `chancery auth login-role update {id} --allow-long-lived-tokens`"
        ));
    }

    let roles =
        grants.iter().flat_map(|grant| grant.roles.iter().map(|role| (role.to_string(), grant.scope.to_string())));
    let mut missing: BTreeSet<(String, String)> = roles.collect();
    for Binding { role, scope, .. } in existing.bindings.iter().filter(|binding| binding.principal == role.spiffe_id) {
        if !missing.remove(&(role.clone(), scope.clone())) {
            item.warnings.push(format!("it also has `{role}` on {scope}, which Vault's policies do not give"));
        }
    }
    let (policy_name, mut policies) = (unique_name(&format!("vault-{id}")), Vec::new());
    for (namespace, stored) in &existing.policies {
        let text = grants::cedar_policy(&grants, namespace, &role.spiffe_id);
        let changes = match stored.get(&policy_name) {
            stored if stored.map_or("", String::as_str) == text => continue,
            Some(stored) if !stored.contains(&role.spiffe_id) => {
                let message = format!("namespace `{namespace}` has an unrelated policy named `{policy_name}`");
                return Err(Failure::new(Exit::Conflict, message));
            }
            _ if text.is_empty() => PolicyChanges { delete: vec![policy_name.clone()], ..Default::default() },
            _ => PolicyChanges { set: [(policy_name.clone(), text)].into(), ..Default::default() },
        };
        let parent = format!("namespaces/{namespace}");
        policies.push(ApplyPoliciesRequest { parent, changes: Some(changes), ..Default::default() });
    }
    let is_role_changed = item.action != Action::Unchanged;
    if !is_role_changed && (!missing.is_empty() || !policies.is_empty()) {
        item.action = Action::Update;
    }
    if current.is_some() {
        let warning = |(role, scope): &(String, String)| {
            format!("it gets `{role}` on {scope}: if you revoked that here, change Vault's policy too")
        };
        item.warnings.extend(missing.iter().map(warning));
    }
    plan.add(item, async move {
        let (client, principal) = (&migration.client, role.spiffe_id.clone());
        if is_role_changed {
            client.login_roles().set(SetLoginRoleRequest { login_role: Some(role), ..Default::default() }).await?;
        }
        for request in policies {
            client.policies().apply(request).await?;
        }
        for (role, scope) in missing {
            let binding = Some(Binding { principal: principal.clone(), role, scope, expire_time: None, budget: None });
            client.operators().grant_role(GrantRoleRequest { binding, ..Default::default() }).await?;
        }
        Ok(())
    });
    Ok(())
}

/// Converts the conditions and lifetimes of a role. The error says why it cannot move.
fn to_login_role(method: &Method, name: &str, source: &Data) -> Result<LoginRole, String> {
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
    let duration = |seconds: u64| Some(Duration { seconds: seconds.cast_signed(), nanos: 0 });
    if period > 0 && explicit_max == 0 {
        role.token_period = duration(limits(&[ttl, longest]));
    } else {
        role.token_ttl = duration(limits(&[ttl, longest]));
        role.token_max_ttl = duration(if period > 0 { limits(&[explicit_max]) } else { longest });
    }
    if role.identity_provider.is_empty() {
        return if source.flag("bind_secret_id") { Ok(role) } else { Err("it logs in without a secret ID".to_owned()) };
    }
    (role.vault_name, role.is_default) = (name.to_owned(), method.config.text("default_role") == name);
    if source.0.get("role_type").is_none() {
        let (namespaces, names) =
            (source.list("bound_service_account_namespaces"), source.list("bound_service_account_names"));
        // Vault expands `*` only at the ends.
        if namespaces.iter().chain(&names).any(|pattern| pattern.trim_matches('*').contains('*')) {
            return Err(unenforceable("bound_service_account_names"));
        }
        role.service_accounts =
            namespaces.iter().flat_map(|ns| names.iter().map(move |name| format!("{ns}/{name}"))).collect();
        role.audiences.extend(Some(source.text("audience").to_owned()).filter(|audience| !audience.is_empty()));
        return Ok(role);
    }
    if source.text("role_type") != "jwt" {
        return Err(
            "it is for logins in a browser: set up single sign-on with `chancery auth identity-provider create`"
                .to_owned(),
        );
    }
    role.audiences = source.list("bound_audiences");
    let subject = Some(source.text("bound_subject")).filter(|subject| !subject.is_empty());
    if let Some(subject) = subject {
        role.required_claims
            .push(claim_condition("sub", &json!(subject), false).ok_or_else(|| unenforceable("bound_subject"))?);
    }
    for (claim, values) in source.0.get("bound_claims").and_then(Value::as_object).into_iter().flatten() {
        let condition = claim_condition(claim, values, source.text("bound_claims_type") == "glob");
        role.required_claims.push(condition.ok_or_else(|| unenforceable("bound_claims"))?);
    }
    if role.required_claims.is_empty() {
        role.required_claims.push("sub=*".to_owned());
    }
    Ok(role)
}

/// Writes a range as the cluster does. Vault omits `/32`, and keeps host bits. The cluster refuses any other text.
fn canonical_range(text: String) -> String {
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
        to_login_role(&Method { path: String::new(), config: Data::default(), tuning, template }, "ci", &Data(source))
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
