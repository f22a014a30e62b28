//! Translates the rules of Vault's policies to Cedar statements about `context.vault`, which is the operation and path
//! of a request to the Vault port. They allow what the rules allow, also for later names, and nothing in other APIs.

use std::collections::{BTreeMap, BTreeSet};

use types::limits::{POLICY_DEPTH_MAX, POLICY_STATEMENT_BYTES_MAX};
use types::{Action, NamespaceName};

use super::acl::{self, Rule};
use super::plan::Engine;

/// The routes of a transit mount. Most also call `GetKey`, to report that a key is missing.
const TRANSIT_ROUTES: &[Route] = &[
    route("update", "encrypt/+", &[Action::Encrypt, Action::GetKey]),
    route("create", "encrypt/+", &[Action::CreateKey, Action::CreateAlias]),
    route("update", "decrypt/+", &[Action::Decrypt, Action::GetKey]),
    route("update", "rewrap/+", &[Action::ReEncrypt, Action::Decrypt, Action::Encrypt, Action::GetKey]),
    route("update", "datakey/plaintext/+", &[Action::GenerateDataKey, Action::GetKey]),
    route("update", "datakey/wrapped/+", &[Action::GenerateDataKey, Action::GetKey]),
    route("update", "sign/+", &[Action::Sign, Action::GetKey]),
    route("update", "sign/+/+", &[Action::Sign, Action::GetKey]),
    route("update", "verify/+", &[Action::Verify, Action::VerifyMac, Action::GetKey]),
    route("update", "verify/+/+", &[Action::Verify, Action::VerifyMac, Action::GetKey]),
    route("update", "hmac/+", &[Action::GenerateMac, Action::GetKey]),
    route("update", "hmac/+/+", &[Action::GenerateMac, Action::GetKey]),
    route("update", "random", &[Action::GenerateRandom]),
    route("update", "random/+", &[Action::GenerateRandom]),
    route("update", "random/+/+", &[Action::GenerateRandom]),
    route("list", "keys", &[Action::ListKeys]),
    route("read", "keys/+", &[Action::GetKey, Action::GetPublicKey]),
    route("update", "keys/+", &[Action::CreateKey, Action::CreateAlias, Action::GetKey, Action::GetPublicKey]),
    route("update", "keys/+/config", &[Action::UpdateKey, Action::GetKey, Action::GetPublicKey]),
    route("update", "keys/+/rotate", &[Action::RotateKey, Action::GetKey, Action::GetPublicKey]),
    route("delete", "keys/+", &[Action::DestroyKey, Action::DisableKey, Action::GetKey]),
    route("read", "config/keys", &[Action::ListKeys]),
];
/// The routes of a PKI mount. Only a cluster admin changes roles and issuers.
const PKI_ROUTES: &[Route] = &[
    route("update", "issue/+", &[Action::CreateCertificate]),
    route("update", "sign/+", &[Action::CreateCertificate]),
    route("update", "issuer/+/issue/+", &[Action::CreateCertificate]),
    route("update", "issuer/+/sign/+", &[Action::CreateCertificate]),
    route("update", "issuer/+/sign-intermediate", &[Action::CreateCertificate]),
    route("update", "root/sign-intermediate", &[Action::CreateCertificate]),
    route("update", "revoke", &[Action::RevokeCertificate]),
    route("list", "certs", &[Action::ListCertificates]),
    route("list", "certs/revoked", &[Action::ListCertificates]),
    route("list", "roles", &[Action::ListCertificateProfiles]),
    route("read", "roles/+", &[Action::GetCertificateProfile]),
    route("read", "cert/+", &[Action::GetCertificate]),
    route("read", "cert/+/raw", &[Action::GetCertificate]),
    route("read", "cert/+/raw/pem", &[Action::GetCertificate]),
    route("read", "config/+", &[Action::ListCertificateProfiles]),
    route("read", "key/+", &[Action::ListCertificateProfiles]),
    route("read", "issuer/+", &[Action::ListCertificateProfiles]),
];
/// Routes that are absent or only for admins here, so that a login loses them even if the rest of its rule moves.
const LOST_TRANSIT_ROUTES: &str = "read:export/* read:byok-export/* read:backup/+ read:wrapping_key read:cache-config \
                                   update:cache-config update:config/keys update:restore* update:hash* \
                                   update:keys/+/trim update:keys/+/import* update:keys/+/csr \
                                   update:keys/+/set-certificate";
const LOST_PKI_ROUTES: &str = "update:roles/+ delete:roles/+ update:config/+ update:issuer/+ delete:issuer/+ \
                               update:issuers/* update:key* update:root/generate/* update:intermediate/* \
                               update:sign-verbatim* update:issuer/+/sign-verbatim* update:revoke-with-key";
/// The limits on the conditions of one statement. They leave room for its scope. A chain of alternatives and a chain of
/// exceptions in one of them share the depth.
const CONDITION_BYTES_MAX: usize = POLICY_STATEMENT_BYTES_MAX - 1_024;
const OPERANDS_MAX: usize = POLICY_DEPTH_MAX / 2 - 10;

/// A kind of request that rules can give access to.
pub(super) struct Route {
    pub(super) operation: &'static str,
    /// A pattern below the mount.
    pub(super) path: &'static str,
    /// The native actions that serve it, the main one first.
    pub(super) actions: &'static [Action],
}

/// The equivalent of a login's rules.
#[derive(Default)]
pub(super) struct Translation {
    /// The Cedar statements in each namespace that has any.
    pub(super) statements: BTreeMap<NamespaceName, String>,
    /// Why less is allowed on a path that moves. Each starts with a rule's pattern.
    pub(super) narrowings: BTreeSet<String>,
    /// The patterns on which the rules give nothing here, because those paths do not move.
    pub(super) unused: BTreeSet<String>,
    /// The routes that the rules allow in a mount that moves, but that are absent or only for admins here.
    pub(super) lost: BTreeSet<String>,
}

/// Returns the routes of a mount to which rules can give access.
pub(super) const fn routes(engine: &Engine) -> &'static [Route] {
    if engine.is_transit { TRANSIT_ROUTES } else { PKI_ROUTES }
}

/// Translates the rules of the login that is the workload `principal`. `local_path` converts the path of a mount.
pub(super) fn translate(
    rules: &[Rule],
    engines: &[Engine],
    principal: &str,
    local_path: impl Fn(&str) -> String,
) -> Translation {
    let mut result = Translation::default();
    result.unused.extend(rules.iter().filter(|rule| !rule.has("deny")).map(|rule| rule.pattern.clone()));
    // By namespace and operation: the actions, and the conditions of which a path must meet one.
    let mut permits = BTreeMap::<_, (BTreeSet<&str>, BTreeSet<String>)>::new();
    for engine in engines {
        let mount = local_path(&engine.path);
        let below: Vec<(&Rule, String)> =
            rules.iter().filter_map(|rule| Some((rule, rule.below(&engine.path)?))).collect();
        for (rule, pattern) in &below {
            for &Route { operation, path: route, actions } in routes(engine) {
                let is_list = operation == "list";
                if !(acl::overlap(pattern, route) || is_list && acl::overlap(pattern, &format!("{route}/"))) {
                    continue;
                }
                result.unused.remove(&rule.pattern);
                result.narrowings.extend(narrowing(rule, operation));
                if !rule.gives(operation) {
                    continue;
                }
                let exceptions =
                    below.iter().filter(|(other, it)| other.overrides(rule, operation) && acl::overlap(pattern, it));
                let exceptions: BTreeSet<&String> = exceptions.map(|(_, it)| it).collect();
                let matcher = |pattern: &str| matcher(&mount, pattern, max_depth(engine, operation));
                let condition = if is_list {
                    acl::allows_listing(rules, &format!("{}/{route}", engine.path)).then(|| matcher(route))
                } else {
                    let excluded = exceptions.iter().map(|it| format!(" && !({})", matcher(it)));
                    (!exceptions.contains(pattern)).then(|| matcher(pattern) + &excluded.collect::<String>())
                };
                let Some(condition) = condition else { continue };
                if condition.len() > CONDITION_BYTES_MAX || exceptions.len() > OPERANDS_MAX {
                    result
                        .narrowings
                        .insert(format!("`{}` gives nothing, because it has too many exceptions", rule.pattern));
                    continue;
                }
                let permit = permits.entry((&engine.namespace, operation)).or_default();
                permit.0.extend(actions.iter().map(|action| action.name()));
                permit.1.insert(condition);
            }
        }
    }
    result.lost.extend(engines.iter().flat_map(|engine| lost_paths(rules, engine)));
    for ((namespace, operation), (actions, conditions)) in permits {
        let actions = actions.iter().map(|name| format!("Action::\"{name}\"")).collect::<Vec<_>>().join(", ");
        let longest = conditions.iter().map(|condition| condition.len() + 8).max().unwrap_or(1);
        for chunk in Vec::from_iter(conditions).chunks((CONDITION_BYTES_MAX / longest).clamp(1, OPERANDS_MAX)) {
            *result.statements.entry(namespace.clone()).or_default() += &format!(
                "permit (principal == Workload::{principal:?}, action in [{actions}], resource)\n\
                 when {{ context has vault && context.vault.operation == {operation:?} && (\n    {}\n) }};\n",
                chunk.join(" ||\n    ")
            );
        }
    }
    result
}

/// Returns the patterns of a mount's lost routes on which `rules` give something.
fn lost_paths(rules: &[Rule], engine: &Engine) -> Vec<String> {
    let lost = if engine.is_transit { LOST_TRANSIT_ROUTES } else { LOST_PKI_ROUTES };
    let given = lost.split(' ').filter_map(|route| route.split_once(':')).filter(|(operation, route)| {
        let covers =
            |pattern: String| acl::matches(&pattern, route) && (pattern.ends_with('*') || !route.ends_with('*'));
        let denies =
            |rule: &Rule| rule.is_certain() && rule.has("deny") && rule.below(&engine.path).is_some_and(covers);
        rules.iter().any(|rule| {
            rule.gives(operation)
                && rule.below(&engine.path).is_some_and(|it| acl::overlap(&it, route))
                && !rules.iter().any(|other| denies(other) && other.overrides(rule, operation))
        })
    });
    given.map(|(_, route)| format!("{}/{route}", engine.path)).collect()
}

/// Says why a login may lose access on the paths of a rule.
fn narrowing(rule: &Rule, operation: &str) -> Option<String> {
    let pattern = &rule.pattern;
    match &rule.condition {
        Some(condition) => Some(format!("`{pattern}` is denied, because it has `{condition}`")),
        None if !rule.is_certain() => Some(format!("`{pattern}` differs between callers, so all get the least access")),
        None => (operation == "create" && rule.gives(operation) && !rule.has("update"))
            .then(|| format!("`{pattern}` lacks `update`, so an encryption does not create its key")),
    }
}

const fn route(operation: &'static str, path: &'static str, actions: &'static [Action]) -> Route {
    Route { operation, path, actions }
}

/// Returns the most segments that a path of an operation has below a mount.
fn max_depth(engine: &Engine, operation: &str) -> usize {
    let routes = routes(engine).iter().filter(|route| route.operation == operation);
    routes.map(|route| route.path.split('/').count()).max().unwrap_or(0)
}

/// Returns the condition that a path of up to `max_depth` segments below a mount matches a pattern.
fn matcher(mount: &str, pattern: &str, max_depth: usize) -> String {
    let (start, glob) = pattern.strip_suffix('*').map_or((pattern, ""), |start| (start, "*"));
    let escape = |text: &str| text.escape_default().to_string().replace('*', "\\*");
    let segments: Vec<String> =
        start.split('/').map(|it| if it == "+" { "*".to_owned() } else { escape(it) }).collect();
    let like = |end: &str| format!("context.vault.path like \"{}/{}{glob}{end}\"", escape(mount), segments.join("/"));
    if !segments.iter().any(|segment| segment == "*") {
        return if glob.is_empty() {
            format!("context.vault.path == {:?}", format!("{mount}/{start}"))
        } else {
            like("")
        };
    }
    // Fix the depth, so that `*` cannot match a slash.
    let depth = mount.split('/').count() + segments.len();
    if glob.is_empty() {
        return format!("context.vault.depth == {depth} && {}", like(""));
    }
    let most = max_depth.saturating_sub(segments.len());
    let alternatives = (0..=most).map(|more| {
        let comparison = if more == most { ">=" } else { "==" };
        format!("context.vault.depth {comparison} {} && {}", depth + more, like(&"/*".repeat(more)))
    });
    format!("({})", alternatives.collect::<Vec<_>>().join(" || "))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use expect_test::expect;
    use policy::{Authorizer, Context, Document, PolicySet, Request, hypothetical};

    use super::super::tests::rules;
    use super::*;

    const PRINCIPAL: &str = "spiffe://td/ns/pay/login/a";

    fn engines() -> [Engine; 2] {
        let namespace = NamespaceName::parse("pay").expect("valid");
        let engine = |path: &str, is_transit| Engine {
            path: path.to_owned(),
            namespace: namespace.clone(),
            is_transit,
            keys: vec![],
            profiles: vec![],
        };
        [engine("a/t", true), engine("p", false)]
    }

    /// Validates statements as the cluster does, and returns a function that decides an action for a Vault request.
    fn compile(texts: Vec<String>) -> impl Fn(&str, Option<String>) -> bool {
        let namespace = NamespaceName::parse("pay").expect("valid");
        let document = |(index, text)| Document { name: format!("p{index}").parse().expect("valid"), text };
        let documents: Vec<Document> = texts.into_iter().enumerate().map(document).collect();
        // All policies count toward the limits, but checking each statement would be slow.
        let is_last = |name: &types::PolicyName| documents.last().is_some_and(|last| last.name == *name);
        assert_eq!(policy::validate_change(Some(&namespace), &documents, None, &is_last).expect("valid").len(), 0);
        let authorizer =
            Authorizer::new(Arc::default(), Some(Arc::new(PolicySet::compile(Some(&namespace), &documents))));
        move |action, vault| {
            let parse = |resource| hypothetical::parse(PRINCIPAL, action, resource);
            let (principal, action, resource) =
                parse("namespaces/pay/keys/k").or_else(|_| parse("namespaces/pay")).expect("valid");
            let context =
                Context { vault: vault.as_deref().and_then(policy::VaultRequest::parse), ..Context::default() };
            let groups = Default::default();
            let roles = Default::default();
            authorizer.decide(&Request { principal, groups, roles, action, resource, context }).is_allowed()
        }
    }

    #[test]
    fn patterns_stay_open_and_losses_are_named() {
        let policy = "a/t/decrypt/*=update a/t/decrypt/payroll=deny a/t/decrypt/x=limited p/sign/+=update kv/*=read";
        let Translation { statements, narrowings, unused, .. } =
            translate(&rules(policy), &engines(), PRINCIPAL, str::to_owned);
        expect![[r#"
            permit (principal == Workload::"spiffe://td/ns/pay/login/a", action in [Action::"CreateCertificate", Action::"Decrypt", Action::"GetKey"], resource)
            when { context has vault && context.vault.operation == "update" && (
                context.vault.depth == 3 && context.vault.path like "p/sign/*" ||
                context.vault.path like "a/t/decrypt/*" && !(context.vault.path == "a/t/decrypt/payroll") && !(context.vault.path == "a/t/decrypt/x")
            ) };
        "#]]
        .assert_eq(&statements.into_values().collect::<String>());
        assert_eq!(Vec::from_iter(narrowings), ["`a/t/decrypt/x` is denied, because it has `denied_parameters`"]);
        assert_eq!(Vec::from_iter(unused), ["kv/*"]);
        let partly = translate(&rules("p/roles/*=read,update"), &engines(), PRINCIPAL, str::to_owned);
        assert_eq!(Vec::from_iter(partly.lost), ["p/roles/+"]);
    }

    #[test]
    fn denied_routes_are_not_lost() {
        let policy = "a/t/+/k=read a/t/backup/*=deny a/t/export/*=deny a/t/byok-export/other=deny";
        let Translation { unused, lost, .. } = translate(&rules(policy), &engines(), PRINCIPAL, str::to_owned);
        assert!(unused.is_empty(), "{unused:?}");
        assert_eq!(Vec::from_iter(lost), ["a/t/byok-export/*"]);
    }

    #[test]
    fn cedar_decides_as_the_rules_do() {
        let patterns = "* a/* +/t/+/k a/t/+/k* a/t/sign/+ a/t/sign/k* a/t/sign/k a/t/+/+/k* a/+/keys a/t/keys/* \
                        a/t/datakey/wrapped/* a/t/keys/+/rotate p/* +/sign/k p/+/+/sign/* a/t/e* a/t/sign/{{x}}";
        let patterns: Vec<&str> = patterns.split(' ').collect();
        let capabilities = ["update", "create,update", "read,list", "update,delete,list", "deny", "limited"];
        let mut allowed = 0;
        for seed in 0..25_u8 {
            let rule = |pair: &[u8]| {
                let pattern = usize::from(pair[0]);
                let capability = usize::from(pair[1]);
                format!("{}={}", patterns[pattern % patterns.len()], capabilities[capability % capabilities.len()])
            };
            let policy = crypto::hash::sha256(&[seed]).chunks(2).take(6).map(rule).collect::<Vec<_>>().join(" ");
            let rules = rules(&policy);
            let engines = engines();
            let decide =
                compile(translate(&rules, &engines, PRINCIPAL, str::to_owned).statements.into_values().collect());
            for (engine, name) in engines.iter().flat_map(|engine| ["k", "k2", "x"].map(|name| (engine, name))) {
                for &Route { operation, path: route, actions } in routes(engine) {
                    let path = format!("{}/{}", engine.path, route.replacen('+', name, 1).replace('+', "k3"));
                    let expected = match operation {
                        "list" => acl::allows_listing(&rules, &path),
                        _ => acl::allows(&rules, &path, operation),
                    };
                    let action = actions[0].name();
                    assert_eq!(
                        decide(action, Some(format!("{operation}:{path}"))),
                        expected,
                        "{policy}: {operation} {path}"
                    );
                    assert!(!decide(action, None), "{policy}: {action} in the native API");
                    allowed += usize::from(expected);
                }
            }
        }
        assert!(allowed > 100, "{allowed}");
    }

    /// A statement has the actions of all its routes, so it also covers a route that is added to the server.
    #[test]
    fn tables_match_the_routes_of_the_server() {
        let [transit, pki] = engines();
        // The migration does not translate access to these. They are public, for admins, or without effect.
        let others = [
            (&transit, "transit", "update:config/keys read:cache-config update:cache-config"),
            (
                &pki,
                "pki",
                "read:ca read:ca/pem read:ca_chain read:crl read:crl/pem read:crl/rotate read:crl/rotate-delta \
                 read:issuer/+/der read:issuer/+/pem read:issuer/+/json read:issuer/+/crl read:issuer/+/crl/der \
                 read:issuer/+/crl/pem list:issuers read:ocsp* update:ocsp read:tidy-status update:tidy \
                 update:tidy-cancel update:config/+ update:key/+ update:issuer/+ update:root/generate/internal \
                 update:issuers/generate/root/internal update:intermediate/generate/internal \
                 update:issuers/generate/intermediate/internal update:intermediate/set-signed update:roles/+ \
                 delete:roles/+",
            ),
        ];
        for (engine, kind, others) in others {
            let served: Vec<String> = vault_api::routes().filter_map(|route| to_pattern(&route, kind)).collect();
            // An encryption that creates its key is a write too.
            let listed =
                routes(engine).iter().map(|it| format!("{}:{}", it.operation.replace("create", "update"), it.path));
            let listed: Vec<String> = listed.collect();
            let is_in = |route: &str, all: &[String]| all.iter().any(|other| acl::overlap(route, other));
            let missing = served.iter().filter(|route| !is_in(route, &listed)).map(String::as_str);
            assert_eq!(missing.collect::<BTreeSet<_>>(), others.split(' ').collect(), "{kind}");
            assert!(listed.iter().all(|route| is_in(route, &served)), "{listed:?} {served:?}");
        }
    }

    /// Converts `Write transit ["sign", name, hash @ ..]` to `update:sign/+*`, if the route is of that `kind` of mount.
    fn to_pattern(route: &str, kind: &str) -> Option<String> {
        let (method, segments) = route.split_once(&format!(" {kind} ["))?;
        let mut pattern = String::new();
        for segment in segments.trim_end_matches(']').split(',').map(str::trim) {
            match segment.strip_prefix('"') {
                Some(name) => pattern.extend(["/", name.trim_end_matches('"')]),
                None => pattern.push_str(if segment.ends_with("..") { "*" } else { "/+" }),
            }
        }
        Some(format!("{}:{}", method.to_lowercase().replace("write", "update"), pattern.trim_start_matches('/')))
    }

    #[test]
    fn hundreds_of_logins_fit_into_a_namespace() {
        let text = |policy: &str| {
            translate(&rules(policy), &engines(), PRINCIPAL, str::to_owned).statements.into_values().collect::<String>()
        };
        let usual = text("a/t/encrypt/tenant-*=create,update a/t/decrypt/tenant-*=update p/issue/web=update");
        let mut texts = vec![usual.repeat(50); 10];
        texts.push(text("a/t/+/app-123*=create,read,update").repeat(50));
        texts.push(text(&(0..300).map(|key| format!("a/t/sign/key-{key}=update ")).collect::<String>()));
        assert!(compile(texts)("Sign", Some("update:a/t/sign/key-299".to_owned())));
    }
}
