//! Recreates the roles of the AppRole, JWT and Kubernetes auth methods as login roles, with the access that their
//! policies gave. A role with a restriction that a login role cannot enforce stays in Vault.

use std::collections::{BTreeMap, BTreeSet};

use chancery_client::proto::access::v1::{ListIdentityProvidersRequest, ListLoginRolesRequest, LoginRole};
use cli_common::input::pagination::fetch_all;
use cli_common::input::values::short_name;
use cli_common::{Exit, Failure};
use futures::StreamExt as _;
use manifest::Document;
use serde_json::json;

use super::auth_roles::{Method, TOKEN_SECONDS_MAX, alias_patterns, canonical_range, duration, to_login_role};
use super::callers::{Access, AliasPatterns, IdentityStore};
use super::client::{Data, Vault};
use super::login_policies::{Section, Statements, digest};
use super::plan::{Login, Plan};
use super::selection::is_within;
use super::{CONCURRENCY, grants, providers};
use crate::report::{Action, Item, Urgency};

/// The shortest life of a token that a program is assumed to keep in its configuration.
const FIXED_TOKEN_SECONDS_MIN: u64 = 86_400;
/// Marks the path of tokens that lack the policy `default`. The names of Vault's policies are in lowercase.
const NO_DEFAULT: &str = "NO-DEFAULT";
/// The advice for an AppRole with a secret ID that may have restrictions of its own.
pub(super) const RESTRICTED_SECRET_ID: &str = "A secret ID has its own limit on addresses or uses, or could not be \
                                               read. An import would lift that limit, so give its client its own role.";

/// The login roles of this cluster, and the identities and tokens of Vault.
struct Inventory<'a> {
    roles: &'a [LoginRole],
    identities: IdentityStore,
    /// Vault's service tokens, or why they cannot be listed.
    tokens: Result<Vec<Data>, Failure>,
}

/// Adds the steps for the selected auth methods.
pub(super) async fn plan(plan: &mut Plan<'_>) -> Result<(), Failure> {
    let migration = plan.migration;
    let client = &plan.migration.client;
    if !migration.selection.includes("auth") {
        return Ok(());
    }
    let roles = fetch_all(ListLoginRolesRequest::default(), &client.login_roles()).await?;
    plan.login_policies.homes.extend(roles.iter().map(|it| (short_name(&it.name).to_owned(), it.namespace.clone())));
    for name in plan.engines.iter().map(|engine| &engine.namespace).chain([&migration.namespace]) {
        plan.login_policies.read(client, &format!("namespaces/{name}")).await?;
    }
    plan.providers = fetch_all(ListIdentityProvidersRequest::default(), &client.identity_providers()).await?;
    let result = plan_methods(plan, &roles).await;
    // A login that has moved must be compared, even if Vault denies reading it.
    for (path, role) in moved_logins(plan, &roles) {
        let has_failed = plan.steps.iter().any(|it| it.item.action == Action::Fail && is_within(&path, &it.item.path));
        if !has_failed && plan.logins.iter().all(|login| login.path != path) {
            let id = short_name(&role.name);
            let deleted =
                format!("Vault has deleted it, or it can no longer move: run `chancery auth login-role delete {id}`");
            let message = result.as_ref().err().map_or(deleted.as_str(), Failure::message);
            plan.note(Item::failed("login-role", &path, &Failure::new(Exit::Unverified, message)));
        }
    }
    result
}

async fn plan_methods(plan: &mut Plan<'_>, roles: &[LoginRole]) -> Result<(), Failure> {
    let migration = plan.migration;
    let vault = &plan.migration.vault;
    let methods = vault.read("sys/auth").await?.into_mounts();
    let inventory =
        Inventory { roles, identities: IdentityStore::read(vault).await?, tokens: read_tokens(vault).await };
    for (name, method) in methods {
        let path = format!("auth/{name}");
        if !migration.selection.includes(&path) {
            continue;
        }
        let reason = match method.text("type").trim_start_matches("ns_") {
            "approle" | "jwt" | "oidc" | "kubernetes" => {
                if let Err(failure) = plan_method(plan, &name, &method, &inventory).await {
                    plan.note(Item::failed("auth-method", &path, &failure));
                }
                continue;
            }
            "token" => {
                plan_tokens(plan, &inventory).await;
                let Err(failure) = &inventory.tokens else { continue };
                format!("fixed tokens cannot be found, because {}", failure.message())
            }
            "cert" => "a client certificate must be an SVID or an enrolled key here, so grant roles to that".into(),
            other => format!("Chancery has no `{other}` login, so use single sign-on, a JWT, an SVID or AppRole"),
        };
        plan.note(Item::skipped("auth-method", &path, &reason));
    }
    Ok(())
}

/// Returns the resource name of the login role for a role of Vault. `auth_path` includes Vault's namespace.
pub(super) fn role_name(auth_path: &str, role: &str) -> String {
    format!("loginRoles/{}", kms::vault::unique_name(&format!("{auth_path}-{role}")))
}

/// Returns the path that stands for the fixed tokens with these policies, such as `auth/token/billing+reports`.
pub(super) fn token_path(policies: &[String]) -> String {
    let mut names: BTreeSet<String> = policies.iter().map(|name| name.replace('+', "%2B")).collect();
    if !names.remove("default") && !names.contains("root") {
        names.insert(NO_DEFAULT.to_owned());
    }
    format!("auth/token/{}", Vec::from_iter(names).join("+"))
}

/// Looks up every service token except that of this command.
async fn read_tokens(vault: &Vault) -> Result<Vec<Data>, Failure> {
    let own = vault.read("auth/token/lookup-self").await.unwrap_or_default();
    let accessors = vault.list("auth/token/accessors").await?.into_iter().filter(|it| it != own.text("accessor"));
    let lookups = accessors.map(|accessor| vault.write("auth/token/lookup-accessor", json!({"accessor": accessor})));
    let results: Vec<_> = futures::stream::iter(lookups).buffered(CONCURRENCY).collect().await;
    // A token may have expired since it was listed.
    let has_any = results.iter().any(Result::is_ok);
    let is_gone = |failure: &Failure| has_any && failure.exit() != Exit::Unavailable;
    results.into_iter().filter(|result| !result.as_ref().is_err_and(is_gone)).collect()
}

/// Returns the selected logins that an earlier run has moved, by their path in Vault. One that has nothing in the
/// namespaces of the mounts is from another Vault.
fn moved_logins<'a>(plan: &Plan<'_>, roles: &'a [LoginRole]) -> BTreeMap<String, &'a LoginRole> {
    let with_path = |role: &'a LoginRole| {
        let section = plan.login_policies.sections.get(short_name(&role.name))?;
        let path = section.path.strip_prefix(&plan.migration.local_path(""))?;
        let is_own =
            plan.engines.iter().any(|it| section.statements.contains_key(&format!("namespaces/{}", it.namespace)));
        (is_own && path.starts_with("auth/") && plan.migration.selection.includes(path))
            .then(|| (path.to_owned(), role))
    };
    roles.iter().filter_map(with_path).collect()
}

/// Plans a login role without a login method for each set of policies that a long-lived token has or had.
async fn plan_tokens(plan: &mut Plan<'_>, inventory: &Inventory<'_>) {
    let moved = moved_logins(plan, inventory.roles);
    let mut groups: BTreeMap<String, Vec<&Data>> = moved.keys().map(|path| (path.clone(), Vec::new())).collect();
    for token in inventory.tokens.iter().flatten().filter(|token| token.text("path").contains("auth/token/create")) {
        let is_lasting =
            token.number("period") > 0 || !(1..FIXED_TOKEN_SECONDS_MIN).contains(&token.number("creation_ttl"));
        let policies = token.list("policies");
        if is_lasting && !policies.iter().any(|name| name == "root") {
            groups.entry(token_path(&policies)).or_default().push(token);
        }
    }
    for (path, mut tokens) in groups {
        let Some(names) = path.strip_prefix("auth/token/").filter(|_| plan.migration.selection.includes(&path)) else {
            continue;
        };
        // A token with an entity also has that entity's policies, which the path does not name.
        tokens.retain(|token| token.text("entity_id").is_empty());
        if tokens.is_empty() && !moved.contains_key(&path) {
            let reason = "the token has the identity of the login that created it. If a client keeps it, run `vault \
                          token create -orphan` with the same policies and period, and repeat `apply`";
            plan.note(Item::skipped("login-role", &path, reason));
            continue;
        }
        // The most restricted token stands for the others.
        let token = tokens.iter().min_by_key(|token| token.list("bound_cidrs").is_empty());
        let mut policies: BTreeSet<String> = names.split('+').map(|name| name.replace("%2B", "+")).collect();
        if !policies.remove(NO_DEFAULT) {
            policies.insert("default".to_owned());
        }
        let role = match (token, moved.get(&path)) {
            (Some(token), _) => {
                let period = tokens.iter().map(|it| it.number("period").min(TOKEN_SECONDS_MAX)).max().unwrap_or(0);
                let day = duration(FIXED_TOKEN_SECONDS_MIN).filter(|_| period == 0);
                LoginRole {
                    name: role_name(&plan.migration.local_path("token"), names),
                    allowed_ip_ranges: token.list("bound_cidrs").into_iter().map(canonical_range).collect(),
                    token_ttl: day,
                    token_max_ttl: day,
                    token_period: duration(period).filter(|_| period > 0),
                    ..LoginRole::default()
                }
            }
            // A replaced token expires in Vault, but its login role still follows the policies.
            (None, Some(role)) if policies.iter().all(|name| inventory.identities.has_policy(name)) => (*role).clone(),
            _ => continue,
        };
        let access = inventory.identities.access(&policies, "", &[AliasPatterns::default()]);
        let id = short_name(&role.name);
        let advice = format!("Replace the fixed token with one from `chancery auth login-role create-token {id}`.");
        let mut item = Item::new("login-role", &path, Action::Unchanged, "");
        item.advise(Urgency::BeforeSwitch, advice);
        if BTreeSet::from_iter(tokens.iter().map(|token| token.list("bound_cidrs"))).len() > 1 {
            let text = "Tokens with these policies have different `bound_cidrs`, and the login role takes those of \
                        one. Give each client a policy of its own in Vault, or the others will be refused.";
            item.advise(Urgency::BeforeSwitch, text);
        }
        let accessors = token.iter().map(|token| token.text("accessor").to_owned()).collect();
        add_login(plan, item, access.map(|access| (role, access)), accessors, inventory).await;
    }
}

/// Returns whether a secret ID of the AppRole at `path` has a restriction that the role lacks, or cannot be looked up.
async fn has_restricted_secret_id(vault: &Vault, path: &str, role: &LoginRole) -> bool {
    let Ok(accessors) = vault.list(&format!("{path}/secret-id")).await else { return true };
    let lookup = format!("{path}/secret-id-accessor/lookup");
    let lookups = accessors.into_iter().map(|accessor| vault.write(&lookup, json!({"secret_id_accessor": accessor})));
    let is_restricted = |secret_id: &Data| {
        let ranges = |option: &str| secret_id.list(option).into_iter().map(canonical_range).collect::<Vec<_>>();
        let differs = |ranges: &Vec<String>| !ranges.is_empty() && *ranges != role.allowed_ip_ranges;
        secret_id.number("secret_id_num_uses") > 0 || ["cidr_list", "token_bound_cidrs"].map(ranges).iter().any(differs)
    };
    let check = |result: Result<Data, Failure>| match result {
        Ok(secret_id) => is_restricted(&secret_id),
        // It may have expired since it was listed.
        Err(failure) => failure.exit() != Exit::NotFound,
    };
    futures::stream::iter(lookups).buffered(CONCURRENCY).any(|result| std::future::ready(check(result))).await
}

async fn plan_method(plan: &mut Plan<'_>, name: &str, source: &Data, inventory: &Inventory<'_>) -> Result<(), Failure> {
    let migration = plan.migration;
    let path = format!("auth/{name}");
    let mut names = migration.vault.list(&format!("{path}/role")).await?;
    names.retain(|name| migration.selection.includes(&format!("{path}/{name}")));
    if names.is_empty() {
        return Ok(());
    }
    let tuning = migration.vault.read(&format!("sys/mounts/{path}/tune")).await?;
    let template = LoginRole { auth_path: migration.local_path(name), ..LoginRole::default() };
    let mut method =
        Method { path, accessor: source.text("accessor").to_owned(), tuning, template, ..Method::default() };
    if !source.text("type").ends_with("approle") {
        method.config = migration.vault.read_optional(&format!("{}/config", method.path)).await?;
        let Some(provider) = providers::plan(plan, &method) else { return Ok(()) };
        method.template.identity_provider = provider;
    }
    for name in names {
        if let Err(failure) = plan_role(plan, &method, &name, inventory).await {
            plan.note(Item::failed("login-role", &format!("{}/{name}", method.path), &failure));
        }
    }
    Ok(())
}

async fn plan_role(plan: &mut Plan<'_>, method: &Method, name: &str, inventory: &Inventory<'_>) -> Result<(), Failure> {
    let vault = &plan.migration.vault;
    let path = format!("{}/role/{name}", method.path);
    let source = vault.read(&path).await?;
    let mut item = Item::new("login-role", &format!("{}/{name}", method.path), Action::Unchanged, "");
    let mut role = to_login_role(method, name, &source);
    let mut is_restricted = false;
    if let Ok(role) = &mut role {
        role.name = role_name(&role.auth_path, name);
        let id = short_name(&role.name);
        if role.identity_provider.is_empty() {
            // Zero means that they never expire.
            let lifetime = match source.number("secret_id_ttl") {
                seconds @ 1..=TOKEN_SECONDS_MAX => format!("--ttl {seconds}s"),
                0 => "--period 730d".to_owned(),
                _ => "--ttl 730d".to_owned(),
            };
            let command = "chancery auth login-role create-secret-id";
            let text = format!("Vault hides secret IDs. Import each with `{command} ROLE --import FILE {lifetime}`.");
            item.advise(Urgency::BeforeSwitch, text);
            role.role_id = vault.read(&format!("{path}/role-id")).await?.text("role_id").to_owned();
            is_restricted = has_restricted_secret_id(vault, &path, role).await;
        } else if !role.service_accounts.is_empty() {
            item.advise(Urgency::BeforeSwitch, providers::DELETED_PODS);
            item.warnings.push(format!(
                "tokens from Secrets need `chancery auth login-role update {id} --allow-long-lived-tokens`"
            ));
        }
    }
    let mut policies: BTreeSet<String> = source.list("token_policies").into_iter().collect();
    if !source.flag("token_no_default_policy") {
        policies.insert("default".to_owned());
    }
    // A token keeps the policies that the role had at its login.
    let is_current = |token: &&Data| {
        let role = ["/meta/role_name", "/meta/role"].into_iter().find_map(|pointer| token.0.pointer(pointer)?.as_str());
        role.is_some_and(|role| role.eq_ignore_ascii_case(name))
            && token.text("path").ends_with(&format!("{}/login", method.path))
            && BTreeSet::from_iter(token.list("policies")) == policies
    };
    let tokens = inventory.tokens.iter().flatten().filter(is_current);
    let accessors: BTreeMap<&str, String> =
        tokens.map(|it| (it.text("entity_id"), it.text("accessor").to_owned())).collect();
    let login = role.and_then(|role| {
        let access = inventory.identities.access(&policies, &method.accessor, &alias_patterns(name, &source, &role))?;
        Ok((role, Access { has_restricted_secret_id: is_restricted, ..access }))
    });
    add_login(plan, item, login, accessors.into_values().collect(), inventory).await;
    Ok(())
}

/// Translates a login's access, and adds it to the plan. `login` is an error if it stays in Vault. The warnings and
/// advice of `item` are for a new role.
async fn add_login(
    plan: &mut Plan<'_>,
    mut item: Item,
    login: Result<(LoginRole, Access), String>,
    accessors: Vec<String>,
    inventory: &Inventory<'_>,
) {
    let migration = plan.migration;
    let path = item.path.clone();
    let (mut role, access) = match login {
        Ok(login) => login,
        Err(reason) => return plan.note(Item::skipped("login-role", &path, &reason)),
    };
    let current = inventory.roles.iter().find(|other| other.name == role.name);
    if let Some(current) = current
        && let Err(failure) = plan.login_policies.read(&migration.client, &current.namespace).await
    {
        return plan.note(Item::failed("login-role", &path, &failure));
    }
    let stored = plan.login_policies.sections.get(short_name(&role.name));
    let local_path = migration.local_path(&path);
    if stored.is_some_and(|it| it.path != local_path) || !plan.new_names.insert(role.name.clone()) {
        let failure = Failure::new(Exit::Conflict, format!("the name {} is taken by another role", role.name));
        return plan.note(Item::failed("login-role", &path, &failure));
    }
    if let Some(LoginRole { namespace, spiffe_id, allow_long_lived_tokens, .. }) = current.cloned() {
        role = LoginRole { namespace, spiffe_id, allow_long_lived_tokens, ..role };
        item.warnings.clear();
        item.advice.clear();
    } else {
        let trust = migration.client.trust_document();
        let namespace = &migration.namespace;
        let id = short_name(&role.name);
        role.spiffe_id = format!("spiffe://{}/ns/{namespace}/login/{id}", trust.statement().trust_domain);
        role.namespace = format!("namespaces/{namespace}");
    }
    let translation =
        grants::translate(&access.rules, &plan.engines, &role.spiffe_id, |path| migration.local_path(path));
    if role.auth_path.is_empty() && translation.statements.is_empty() && current.is_none() {
        return plan.note(Item::skipped("login-role", &path, "its policies allow nothing in the mounts that move"));
    }
    let mut statements = Statements::from([(role.namespace.clone(), String::new())]);
    statements.extend(translation.statements.into_iter().map(|(name, text)| (format!("namespaces/{name}"), text)));
    let section = Section { digest: digest(&role, &statements), path: local_path, statements };

    item.target.clone_from(&role.name);
    if !translation.narrowings.is_empty() {
        let text = "The login gets less than in Vault, because a policy limits parameters or differs between its \
                    callers. `--details` names the paths. In Vault, give each caller its own role, or require its \
                    external group in `bound_claims`.";
        item.advise(Urgency::BeforeSwitch, text);
    }
    if access.has_restricted_secret_id {
        item.advise(Urgency::BeforeSwitch, RESTRICTED_SECRET_ID);
    }
    if !translation.unused.is_empty() {
        let text = "The login also has paths that do not move. `--details` lists them, and `verify --audit-log` shows \
                    whether it uses them.";
        item.advise(Urgency::StaysInVault, text);
    } else if !translation.lost.is_empty() {
        let text = "The login's policies also cover operations that it cannot call here. `--details` lists them. It \
                    can switch unless it uses them, which `verify --audit-log` shows.";
        item.advise(Urgency::BeforeSwitch, text);
    }
    item.warnings.extend(translation.narrowings);
    item.warnings
        .extend(translation.unused.union(&translation.lost).map(|pattern| format!("`{pattern}` does not move")));

    declare(plan, item, Login { path, role, current: current.cloned(), section, access, accessors });
}

/// Declares a login role, unless it was changed or deleted here.
fn declare(plan: &mut Plan<'_>, mut item: Item, login: Login) {
    let current = login.current.as_ref();
    let stored = plan.login_policies.sections.get(short_name(&login.role.name));
    let is_changed_here = match (current, stored) {
        (Some(current), Some(stored)) => digest(current, &stored.statements) != stored.digest,
        (current, stored) => current.is_some() || stored.is_some(),
    };
    let is_outdated = stored.is_none_or(|stored| stored.digest != login.section.digest);
    if is_changed_here && !plan.migration.overwritten.contains(&login.path) {
        item.warnings.push("it was changed or deleted here, so `apply` leaves it alone".to_owned());
        if is_outdated {
            let text = "The login was changed here, so it does not follow Vault. Make Vault's change here too, or \
                        discard yours with `apply --overwrite PATH`.";
            item.advise(Urgency::BeforeSwitch, text);
        }
        plan.note(item);
    } else if current.is_some() && plan.steps.iter().any(|it| it.item.kind == "mount" && it.item.action == Action::Fail)
    {
        // It would lose its access to the mount that could not be read.
        item.advise(Urgency::BeforeSwitch, "The login does not follow Vault while a mount fails.");
        plan.note(item);
    } else {
        if current.is_none() {
            plan.add_namespace();
        } else if is_outdated || is_changed_here {
            item.action = Action::Update;
        }
        plan.declare(item, vec![Document::new("LoginRole", &login.role)]);
    }
    plan.logins.push(login);
}
