//! The part of `migrate vault verify` that asks both servers what each login may do.

use std::collections::BTreeSet;

use chancery_client::proto::access::v1::{ContextAttribute, EvaluatePoliciesRequest, HypotheticalRequest};
use cli_common::input::values::short_name;
use cli_common::output::counted;
use cli_common::output::progress::Progress;
use cli_common::{Exit, Failure};
use futures::StreamExt as _;
use kms::vault::{check_key_name, native_name};
use serde_json::json;
use types::limits::BATCH_ITEMS_MAX;

use super::auth_roles::wider_conditions;
use super::client::Vault;
use super::grants::Route;
use super::logins::RESTRICTED_SECRET_ID;
use super::plan::{Engine, Login, Plan, Step};
use super::{CONCURRENCY, Migration, acl, grants, pki, providers};
use crate::report::{Action, Item, Urgency};

/// Completes the name of a key or role that does not exist yet.
const LATER: &str = "later-name";
/// How many cases of wider access a failure names.
const CASES_SHOWN_MAX: usize = 10;
const NARROWER: &str = "The login may do less here than in Vault. Check with `--details` that no client needs that.";
const TEMPLATES_NOT_COMPARED: &str = "The login's templated paths were not compared, because it has no service token \
                                      in Vault. Let it log in, and run `verify` again.";
const ONLY_LIVE_TOKENS_COMPARED: &str = "Only the callers with a token in Vault were compared. To compare the others, \
                                         let your own token use `auth/token/create-orphan`.";

/// This cluster's decision about a request that a login could make.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Decision {
    /// The path in Vault, or `login` for a condition of the login itself. That of a list ends with a slash.
    path: String,
    operation: &'static str,
    is_allowed: bool,
}

/// Returns an item for each selected login. It fails if the login may do more here than in Vault. Also returns a
/// failed item for each auth method, PKI role or issuer that differs from Vault's.
pub(super) async fn verify(migration: &Migration) -> Result<Vec<Item>, Failure> {
    let mut items = Vec::new();
    let mut unused = BTreeSet::from_iter(&migration.accepted);
    let plan = Plan::build(migration).await?;
    let progress = Progress::items(plan.logins.len() as u64, "logins");
    let checks = plan.logins.iter().map(async |login| {
        let result = check(&plan, login).await;
        progress.advance();
        result.unwrap_or_else(|failure| (Item::failed("login-role", &login.path, &failure), BTreeSet::new()))
    });
    for (item, used) in futures::stream::iter(checks).buffered(CONCURRENCY).collect::<Vec<_>>().await {
        unused.retain(|case| !used.contains(case));
        items.push(item);
    }
    let pod_logins = plan.logins.iter().filter(|it| it.current.is_some() && !it.role.service_accounts.is_empty());
    for method in pod_logins.filter_map(|login| Some(login.path.rsplit_once('/')?.0)).collect::<BTreeSet<_>>() {
        let case = format!("{method}=deleted-pods");
        if !unused.remove(&case) {
            let message = format!(
                "unlike in Vault, the token of a deleted pod or service account logs in until it expires: give the \
                 pods tokens with a short `expirationSeconds`, and pass `--accept-wider {case}`"
            );
            items.push(Item::failed("auth-method", method, &Failure::new(Exit::Unverified, message)));
        }
    }
    for Step { mut item, documents, .. } in plan.steps {
        let path = item.path.clone();
        let kind = item.kind;
        let is_changed = item.advice.iter().any(|advice| advice.text == pki::CHANGED_HERE);
        if is_changed && !unused.remove(&format!("{path}=role")) {
            let message =
                format!("it was changed here: run `apply --overwrite {path}`, or pass `--accept-wider {path}=role`");
            item.fail(&Failure::new(Exit::Unverified, message));
        } else if item.action == Action::Update && (kind == "pki-role" || kind == "pki-issuer" && documents.is_empty())
        {
            item.fail(&Failure::new(
                Exit::Unverified,
                "Vault has changes or revocations that are not here: run `apply`",
            ));
        }
        if item.action != Action::Skip && item.advice.iter().any(|advice| advice.text == providers::ANY_ALGORITHM) {
            item.advice.retain(|advice| advice.text != providers::ANY_ALGORITHM);
            let case = format!("{path}=algorithms");
            if !unused.remove(&case) {
                let message = format!(
                    "unlike in Vault, its keys can sign with algorithms outside `jwt_supported_algs`: if you trust all \
                     of those keys, pass `--accept-wider {case}`"
                );
                item.fail(&Failure::new(Exit::Unverified, message));
            }
        }
        // Also report what the plan could not read or translate, because that has not been compared.
        let is_unproven = kind == "auth-method" && item.action == Action::Unchanged && !item.advice.is_empty();
        if (kind != "key" && item.action == Action::Fail) || is_unproven || ["auth", "auth/token"].contains(&&*path) {
            items.push(item);
        }
    }
    let failure = Failure::new(Exit::NotFound, "no login has this wider access: remove it from `--accept-wider`");
    items.extend(unused.into_iter().map(|case| Item::failed("argument", case, &failure)));
    Ok(items)
}

/// Compares one login. Also returns the arguments of `--accept-wider` that it needed.
async fn check<'a>(plan: &Plan<'a>, login: &Login) -> Result<(Item, BTreeSet<&'a String>), Failure> {
    let migration = plan.migration;
    let mut item = Item::new("login-role", &login.path, Action::Verified, "");
    let mut used = BTreeSet::new();
    item.target.clone_from(&login.role.name);
    let Some(current) = &login.current else {
        item.action = Action::Skip;
        item.advise(Urgency::BeforeSwitch, "The login has no login role here. Run `apply` if it is still needed.");
        return Ok((item, used));
    };
    if login.access.has_restricted_secret_id {
        item.advise(Urgency::BeforeSwitch, RESTRICTED_SECRET_ID);
    }
    let mut decisions = Vec::new();
    for engine in &plan.engines {
        decisions.extend(ask_cluster(migration, engine, login).await?);
    }
    let mut differences = find_differences(migration, login, &decisions, &mut item).await?;
    let mut wider = Vec::new();
    // Vault's answers ignore conditions such as `allowed_parameters`, which this cluster does not enforce.
    let rules = &login.access.rules;
    differences.extend(decisions.iter().filter(|it| it.is_allowed && it.operation != "list").filter(|it| {
        rules.iter().any(|rule| rule.condition.is_some() && rule.may_match(&it.path))
            && !acl::allows(rules, &it.path, it.operation)
    }));
    let mut conditions = Vec::new();
    for (role, other, is_allowed) in [(current, &login.role, true), (&login.role, current, false)] {
        let names = wider_conditions(role, other).into_iter();
        conditions.extend(names.map(|operation| Decision { path: "login".to_owned(), operation, is_allowed }));
    }
    let stored = plan.login_policies.sections.get(short_name(&current.name));
    for mount in &plan.local_mounts {
        if stored.is_some_and(|it| it.statements.values().any(|text| text.contains(&format!("\"{mount}/")))) {
            conditions.push(Decision { path: mount.clone(), operation: "requests", is_allowed: true });
        }
    }
    for Decision { path, operation, is_allowed } in conditions.iter().chain(differences) {
        let server = if *is_allowed { "Chancery" } else { "Vault" };
        item.warnings.push(format!("only {server} allows {operation} on `{path}`"));
        let covers =
            |case: &&String| case.split_once('=').is_some_and(|it| it.0 == login.path && acl::matches(it.1, path));
        if !is_allowed {
            item.advise(Urgency::BeforeSwitch, NARROWER);
        } else if migration.accepted.iter().any(|case| covers(&case)) {
            used.extend(migration.accepted.iter().filter(covers));
        } else {
            wider.push(format!("{operation} on `{path}`"));
        }
    }
    item.advice.dedup();
    if !wider.is_empty() {
        let message = format!(
            "Vault denies it {} that this cluster allows, such as {}: run `apply` if Vault has changed, remove that \
             access here, or pass `--accept-wider {}=PATH`",
            counted(wider.len() as u64, "request"),
            wider.iter().take(CASES_SHOWN_MAX).cloned().collect::<Vec<_>>().join(", "),
            login.path
        );
        let warnings = std::mem::take(&mut item.warnings);
        item.fail(&Failure::new(Exit::Unverified, message));
        item.warnings = warnings;
    }
    Ok((item, used))
}

/// Returns the decisions that Vault makes differently for a token of the login. `item` gets what was compared.
async fn find_differences<'a>(
    migration: &Migration,
    login: &Login,
    decisions: &'a [Decision],
    item: &mut Item,
) -> Result<BTreeSet<&'a Decision>, Failure> {
    let vault = &migration.vault;
    let mut differences = BTreeSet::new();
    let mut compared = Vec::from_iter(decisions);
    let mut has_live_token = false;
    // Only a live token has an entity. With it, Vault finds the groups and fills in the templates by itself.
    for accessor in &login.accessors {
        match ask_vault(vault, accessor, &compared).await {
            // The token has expired since it was listed.
            Err(_) if vault.write("auth/token/lookup-accessor", json!({"accessor": accessor})).await.is_err() => {}
            result => {
                differences.extend(result?);
                has_live_token = true;
            }
        }
    }
    compared.retain(|decision| !login.access.templates.iter().any(|rule| rule.may_match(&decision.path)));
    item.detail = counted(if has_live_token { decisions.len() } else { compared.len() } as u64, "decision");
    if !has_live_token && compared.len() < decisions.len() {
        item.advise(Urgency::BeforeSwitch, TEMPLATES_NOT_COMPARED);
    }
    for policies in &login.access.policy_sets {
        // A token that names no policy would get those of its creator.
        let policies: Vec<&str> = policies.iter().map(String::as_str).chain(["chancery-migrate-verify"]).collect();
        let request = json!({"policies": policies, "ttl": "10m", "no_default_policy": true});
        let token = match vault.write("auth/token/create-orphan", request).await {
            Err(failure) if failure.exit() == Exit::Denied && has_live_token => {
                item.advise(Urgency::BeforeSwitch, ONLY_LIVE_TOKENS_COMPARED);
                break;
            }
            token => token?,
        };
        let result = ask_vault(vault, token.text("accessor"), &compared).await;
        vault.write("auth/token/revoke-accessor", json!({"accessor": token.text("accessor")})).await?;
        differences.extend(result?);
    }
    Ok(differences)
}

/// Returns the decisions that Vault makes differently for one token.
async fn ask_vault<'a>(
    vault: &Vault,
    accessor: &str,
    decisions: &[&'a Decision],
) -> Result<Vec<&'a Decision>, Failure> {
    let mut differences = Vec::new();
    for chunk in decisions.chunks(BATCH_ITEMS_MAX) {
        let paths: Vec<&String> = chunk.iter().map(|decision| &decision.path).collect();
        let answers = vault.write("sys/capabilities-accessor", json!({"accessor": accessor, "paths": paths})).await?;
        let differs = |it: &&Decision| answers.list(&it.path).iter().any(|name| name == it.operation) != it.is_allowed;
        differences.extend(chunk.iter().copied().filter(differs));
    }
    Ok(differences)
}

/// Decides every route of a mount with each of its keys or roles, and with the later names that the rules tell apart.
async fn ask_cluster(migration: &Migration, engine: &Engine, login: &Login) -> Result<Vec<Decision>, Failure> {
    let patterns: Vec<String> = login.access.rules.iter().filter_map(|rule| rule.below(&engine.path)).collect();
    let later =
        patterns.iter().flat_map(|pattern| pattern.split('/').skip(1)).chain(["*"]).map(|it| it.replace('*', LATER));
    let mut names: BTreeSet<String> = later.filter(|name| check_key_name(name).is_ok()).collect();
    names.extend(engine.keys.iter().map(|key| key.name.clone()).chain(engine.profiles.iter().map(|it| it.0.clone())));
    let mut requests = Vec::new();
    let mut decisions = Vec::new();
    for &Route { operation, path: route, actions } in grants::routes(engine) {
        // The first remaining `+` is the name of a key or role, unless it is a number.
        let route = route.replace("issuer/+", "issuer/default");
        let has_name = route.contains('+') && !route.starts_with("random") && !route.starts_with("cert");
        for name in names.iter().take(if has_name { usize::MAX } else { 1 }) {
            let rest = route.replacen('+', if has_name { name } else { "32" }, 1).replace('+', "sha2-256");
            let path = format!("{}/{rest}", engine.path);
            let mut context = vec![("credential", "login-role".to_owned()), ("is_token", "true".to_owned())];
            context.push(("vault", format!("{operation}:{}", migration.local_path(&path))));
            let profile = engine.profiles.iter().find(|(role, _)| has_name && role == name);
            context.extend(profile.map(|(_, profile)| ("settings.profile", profile.clone())));
            let mut resource = format!("namespaces/{}", engine.namespace);
            if has_name && engine.is_transit {
                let key = engine.keys.iter().find(|key| key.name == *name);
                let id = key.map_or_else(|| native_name(&format!("{LATER}-{name}")), |key| key.id.to_string());
                resource.extend(["/keys/", &id]);
            }
            let context = context.into_iter().map(|(name, value)| ContextAttribute { name: name.to_owned(), value });
            requests.push(HypotheticalRequest {
                principal: login.role.spiffe_id.clone(),
                action: actions.first().map_or("", |action| action.name()).to_owned(),
                resource,
                context: context.collect(),
                ..Default::default()
            });
            let path = if operation == "list" { path + "/" } else { path };
            decisions.push(Decision { path, operation, is_allowed: false });
        }
    }
    for (requests, decisions) in requests.chunks(BATCH_ITEMS_MAX).zip(decisions.chunks_mut(BATCH_ITEMS_MAX)) {
        let call =
            EvaluatePoliciesRequest { parent: "cluster".into(), requests: requests.into(), ..Default::default() };
        let evaluations = migration.client.evaluations().evaluate(call).await?.evaluations;
        for (decision, evaluation) in decisions.iter_mut().zip(evaluations) {
            decision.is_allowed = evaluation.current.is_some_and(|current| current.allowed);
        }
    }
    Ok(decisions)
}
