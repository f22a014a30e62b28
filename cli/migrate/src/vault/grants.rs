//! Translates Vault's ACL policies to roles, and to single actions where a role would allow more than the policy.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use cli_common::{Exit, Failure};
use kms::vault::MOUNT_LABEL;
use kms::{Algorithm, Purpose};
use types::{Labels, NamespaceName, Role, Scope};

use super::Migration;
use super::acl::{self, ANY, Rule};
use super::plan::{Engine, Plan};
use crate::report::{Action, Item};

pub(super) const POLICIES_PATH: &str = "sys/policies/acl";

/// Each path below a transit mount, the capability that it needs, what the key must support, and the actions here.
const OPERATIONS: [(&str, &str, Purpose, &[&str]); 8] = [
    ("encrypt", "update", Purpose::EncryptDecrypt, &["Encrypt"]),
    ("datakey/plaintext", "update", Purpose::EncryptDecrypt, &["GenerateDataKey"]),
    ("decrypt", "update", Purpose::EncryptDecrypt, &["Decrypt"]),
    ("rewrap", "update", Purpose::EncryptDecrypt, &["ReEncrypt"]),
    ("sign", "update", Purpose::SignVerify, &["Sign"]),
    // Every one of Vault's key types supports MACs.
    ("hmac", "update", Purpose::Mac, &["GenerateMac"]),
    ("verify", "update", Purpose::Mac, &["Verify", "VerifyMac"]),
    ("keys", "read", Purpose::Mac, &["GetKey", "GetPublicKey"]),
];

/// Each role, the operations that a policy must allow if the key supports them, and the other operations that the role
/// includes. Those give no further access: they can be built from the required ones, or read a key's settings.
const ROLES: [(Role, &[&str], &[&str]); 5] = [
    (Role::KeyUser, &["encrypt", "decrypt", "sign", "hmac", "verify"], &["datakey/plaintext", "rewrap", "keys"]),
    (Role::KeyEncrypter, &["encrypt"], &["datakey/plaintext"]),
    (Role::KeyDecrypter, &["decrypt"], &[]),
    (Role::KeySigner, &["sign", "hmac"], &["keys"]),
    (Role::KeyVerifier, &["verify"], &["keys"]),
];

/// What a set of policies allows on one key, on all imported keys of a mount, or with one certificate profile.
pub(super) struct Grant {
    pub(super) scope: Scope,
    pub(super) roles: Vec<Role>,
    actions: Vec<&'static str>,
    profile: Option<String>,
}

/// The equivalent of a set of policies.
pub(super) struct Translation {
    pub(super) grants: Vec<Grant>,
    /// What the policies allow and the grants do not.
    pub(super) warnings: Vec<String>,
}

/// Adds an item for each selected policy.
pub(super) async fn plan_policies(plan: &mut Plan<'_>) -> Result<(), Failure> {
    let migration = plan.migration;
    if !migration.selection.includes(POLICIES_PATH) {
        return Ok(());
    }
    for name in migration.vault.list(POLICIES_PATH).await? {
        let path = format!("{POLICIES_PATH}/{name}");
        if name == "root" || !migration.selection.includes(&path) {
            continue;
        }
        let item = match read_policy(migration, &name).await {
            Ok(rules) => {
                let Translation { grants, warnings } = translate(&rules, &plan.engines);
                if grants.is_empty() && name.starts_with("default") {
                    continue;
                }
                let action = if grants.is_empty() { Action::Skip } else { Action::Translate };
                let mut item = Item::new("policy", &path, action, describe(&grants));
                item.warnings = warnings;
                item
            }
            Err(failure) => Item::new("policy", &path, Action::Skip, failure.message()),
        };
        plan.note(item);
    }
    Ok(())
}

/// Returns the rules of a policy. As in Vault, one that does not exist has none.
pub(super) async fn read_policy(migration: &Migration, name: &str) -> Result<Vec<Rule>, Failure> {
    match migration.vault.read(&format!("{POLICIES_PATH}/{name}")).await {
        Err(failure) if failure.exit() == Exit::NotFound => Ok(Vec::new()),
        policy => acl::parse(policy?.text("policy")).ok_or_else(|| {
            Failure::new(
                Exit::Invalid,
                format!("the policy `{name}` has syntax that is not supported, such as a heredoc"),
            )
        }),
    }
}

/// Translates the rules of all the policies of one token.
pub(super) fn translate(rules: &[Rule], engines: &[Engine]) -> Translation {
    let (mut grants, mut warnings, mut used) = (Vec::new(), Vec::new(), BTreeSet::new());
    let mut allows = |path: String, capability: &str| {
        acl::allowing(rules, &path, capability).map(|rule| used.insert(rule.pattern.as_str())).is_some()
    };
    for Engine { path: mount, namespace, label, keys, profiles } in engines {
        let mut grant = |name: &str, algorithm: Option<Algorithm>, scope: Scope| {
            let supported =
                OPERATIONS.iter().filter(|(_, _, purpose, _)| algorithm.is_none_or(|it| it.supports(*purpose)));
            let (allowed, denied): (Vec<_>, Vec<_>) = supported.partition(|(operation, capability, ..)| {
                // These also take the hash function as a last segment.
                let takes_hash = ["sign", "hmac", "verify"].contains(operation);
                allows(format!("{mount}/{operation}/{name}"), capability)
                    | (takes_hash && allows(format!("{mount}/{operation}/{name}/{ANY}"), capability))
            });
            let names = |list: Vec<&(&'static str, _, _, _)>| list.iter().map(|entry| entry.0).collect::<Vec<_>>();
            grants.extend(Grant::for_operations(scope, names(allowed), &names(denied)));
        };
        let selects_keys =
            |rule: &Rule| OPERATIONS.iter().any(|entry| rule.selects_names_in(&format!("{mount}/{}", entry.0)));
        match label.as_ref().and_then(|label| Labels::new([(MOUNT_LABEL, label)]).ok()) {
            Some(labels) if !rules.iter().any(selects_keys) => {
                grant(ANY, None, Scope::Labels(namespace.clone(), labels))
            }
            _ => {
                for key in keys {
                    grant(&key.name, Some(key.algorithm), Scope::Key(namespace.clone(), key.id.clone()));
                }
            }
        }
        if label.is_some()
            && allows(format!("{mount}/random"), "update") | allows(format!("{mount}/random/{ANY}"), "update")
        {
            let scope = Scope::Namespace(namespace.clone());
            grants.push(Grant { scope, roles: Vec::new(), actions: vec!["GenerateRandom"], profile: None });
        }
        // A role that lists keys would show all those of the namespace.
        if label.is_some() && allows(format!("{mount}/keys/"), "list") | allows(format!("{mount}/keys"), "list") {
            warnings.push(format!(
                "listing keys in `{mount}` does not translate: permit `ListKeys` in a policy if it is needed"
            ));
        }
        for (role, profile) in profiles {
            if allows(format!("{mount}/issue/{role}"), "update") | allows(format!("{mount}/sign/{role}"), "update") {
                let (scope, profile) = (Scope::Namespace(namespace.clone()), Some(profile.clone()));
                grants.push(Grant { scope, roles: Vec::new(), actions: vec!["CreateCertificate"], profile });
            }
        }
        // The roles for these would allow more than Vault does, such as changing the labels that other roles depend on.
        let (mut changes, role) = match label {
            Some(_) => (vec![(format!("encrypt/{ANY}"), "create"), (format!("keys/{ANY}"), "update")], Role::KeyAdmin),
            None => (vec![("revoke".to_owned(), "update")], Role::CertificateAdmin),
        };
        for name in keys.iter().map(|key| &key.name) {
            changes.extend(["rotate", "config"].map(|change| (format!("keys/{name}/{change}"), "update")));
        }
        if changes
            .into_iter()
            .fold(false, |found, (path, capability)| found | allows(format!("{mount}/{path}"), capability))
        {
            let what = if label.is_some() { "creating or changing keys" } else { "revoking certificates" };
            warnings.push(format!("{what} in `{mount}` does not translate: grant `{role}` if it is needed"));
        }
    }
    let converts =
        |grant: &Grant| [Role::KeyEncrypter, Role::KeyDecrypter].iter().all(|role| grant.roles.contains(role));
    if grants.iter().any(|grant| grant.actions.contains(&"ReEncrypt") && !converts(grant)) {
        warnings.push("a rewrap to an imported version needs `Encrypt` and `Decrypt`: rotate the key first".to_owned());
    }
    // Every token may look up, renew and revoke itself here.
    let is_builtin = |rule: &Rule| rule.pattern.starts_with("auth/token/") && rule.pattern.ends_with("-self");
    let mut unused = Vec::new();
    for rule in rules.iter().filter(|rule| !rule.has("deny") && !is_builtin(rule)) {
        let pattern = &rule.pattern;
        match &rule.condition {
            _ if !used.insert(pattern.as_str()) => {}
            Some(condition) => warnings.push(format!("`{pattern}` does not translate, because it has `{condition}`")),
            None if rule.is_template() => {
                warnings.push(format!("`{pattern}` does not translate, because it is a template"))
            }
            None => unused.push(format!("`{pattern}`")),
        }
    }
    if !unused.is_empty() {
        warnings.push(format!("no role is given for {}", unused.join(", ")));
    }
    Translation { grants, warnings }
}

/// Describes grants, one on each line.
pub(super) fn describe(grants: &[Grant]) -> String {
    let line = |Grant { scope, roles, actions, profile }: &Grant| {
        let names: Vec<&str> = roles.iter().map(|role| role.as_str()).chain(actions.iter().copied()).collect();
        let profile = profile.as_ref().map(|name| format!("/certificateProfiles/{name}")).unwrap_or_default();
        format!("{} on {scope}{profile}", names.join(", "))
    };
    grants.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Returns the Cedar statements that permit a workload the single actions of the grants in a namespace.
pub(super) fn cedar_policy(grants: &[Grant], namespace: &NamespaceName, spiffe_id: &str) -> String {
    let mut text = String::new();
    for grant in grants.iter().filter(|grant| !grant.actions.is_empty() && grant.scope.namespace() == Some(namespace)) {
        let actions: Vec<String> = grant.actions.iter().map(|action| format!("Action::\"{action}\"")).collect();
        let resource = match (&grant.scope, &grant.profile) {
            (Scope::Key(_, key), _) => format!("resource == Key::\"{namespace}/{key}\")"),
            (Scope::Labels(_, labels), _) => {
                let tests = labels.iter().map(|(key, value)| {
                    format!("\nwhen {{ resource.hasTag({key:?}) && resource.getTag({key:?}) == {value:?} }}")
                });
                format!("resource is Key in Namespace::\"{namespace}\"){}", tests.collect::<String>())
            }
            (_, Some(profile)) => format!(
                "resource == Namespace::\"{namespace}\")\n\
                 when {{ context.settings has profile && context.settings.profile == {profile:?} }}"
            ),
            (_, None) => format!("resource == Namespace::\"{namespace}\")"),
        };
        let actions = actions.join(", ");
        let _infallible =
            writeln!(text, "permit (principal == Workload::{spiffe_id:?}, action in [{actions}], {resource};");
    }
    text
}

impl Grant {
    /// Covers the allowed operations with roles where possible. An operation in neither list is one that the key does
    /// not support.
    fn for_operations(scope: Scope, mut allowed: Vec<&str>, denied: &[&str]) -> Option<Self> {
        let mut roles = Vec::new();
        for (role, required, included) in ROLES {
            if required.iter().any(|name| allowed.contains(name)) && !required.iter().any(|name| denied.contains(name))
            {
                allowed.retain(|name| !required.contains(name) && !included.contains(name));
                roles.push(role);
            }
        }
        let rest = OPERATIONS.iter().filter(|(name, ..)| allowed.contains(name));
        let actions: Vec<_> = rest.flat_map(|(.., actions)| actions.iter().copied()).collect();
        (!roles.is_empty() || !actions.is_empty()).then_some(Self { scope, roles, actions, profile: None })
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};
    use types::KeyName;

    use super::super::plan::EngineKey;
    use super::*;

    fn check(policy: &str, expected: Expect) {
        let namespace = NamespaceName::parse("pay").expect("valid");
        let engine = |path: &str| Engine {
            path: path.to_owned(),
            namespace: namespace.clone(),
            label: None,
            keys: vec![],
            profiles: vec![],
        };
        let key = |name: &str, algorithm| EngineKey {
            name: name.to_owned(),
            id: KeyName::parse(name).expect("valid"),
            algorithm,
        };
        let keys = vec![key("aes", Algorithm::VaultAes256Gcm), key("ec", Algorithm::VaultEcdsaP256)];
        let profiles = ["web", "db"].map(|name| (name.to_owned(), name.to_owned())).to_vec();
        let engines = [Engine { label: Some("t".to_owned()), keys, ..engine("t") }, Engine { profiles, ..engine("p") }];
        let blocks = policy.split(' ').map(|rule| match rule.split_once('=').unwrap_or((rule, "update")) {
            (path, "limited") => {
                format!("path {path:?} {{capabilities = [\"update\"] denied_parameters = {{\"a\" = []}}}}")
            }
            (path, capability) => format!("path {path:?} {{capabilities = [{capability:?}]}}"),
        });
        let Translation { grants, warnings } =
            translate(&acl::parse(&blocks.collect::<String>()).expect("parses"), &engines);
        let cedar = cedar_policy(&grants, &namespace, "spiffe://td/a");
        expected
            .assert_eq([describe(&grants), cedar.trim_end().to_owned(), warnings.join("\n")].join("\n--\n").trim_end());
    }

    #[test]
    fn wildcard_covers_the_imported_keys_of_the_mount() {
        check(
            "t/encrypt/* t/decrypt/+ t/sign/* secret/*=read",
            expect![[r#"
                key-encrypter, key-decrypter, Sign on namespaces/pay/labels/vault-mount=t
                --
                permit (principal == Workload::"spiffe://td/a", action in [Action::"Sign"], resource is Key in Namespace::"pay")
                when { resource.hasTag("vault-mount") && resource.getTag("vault-mount") == "t" };
                --
                no role is given for `secret/*`"#]],
        );
    }

    #[test]
    fn exception_for_one_key_prevents_a_grant_on_the_mount() {
        check(
            "t/* t/decrypt/aes=limited t/hmac/e*=deny",
            expect![[r#"
                key-encrypter, key-signer, key-verifier, ReEncrypt on namespaces/pay/keys/aes
                key-verifier, Sign on namespaces/pay/keys/ec
                GenerateRandom on namespaces/pay
                --
                permit (principal == Workload::"spiffe://td/a", action in [Action::"ReEncrypt"], resource == Key::"pay/aes");
                permit (principal == Workload::"spiffe://td/a", action in [Action::"Sign"], resource == Key::"pay/ec");
                permit (principal == Workload::"spiffe://td/a", action in [Action::"GenerateRandom"], resource == Namespace::"pay");
                --
                creating or changing keys in `t` does not translate: grant `key-admin` if it is needed
                a rewrap to an imported version needs `Encrypt` and `Decrypt`: rotate the key first
                `t/decrypt/aes` does not translate, because it has `denied_parameters`"#]],
        );
    }

    #[test]
    fn rewrap_gives_no_encrypt_and_listing_is_reported() {
        check(
            "t/rewrap/aes t/keys=list",
            expect![[r#"
                ReEncrypt on namespaces/pay/keys/aes
                --
                permit (principal == Workload::"spiffe://td/a", action in [Action::"ReEncrypt"], resource == Key::"pay/aes");
                --
                listing keys in `t` does not translate: permit `ListKeys` in a policy if it is needed
                a rewrap to an imported version needs `Encrypt` and `Decrypt`: rotate the key first"#]],
        );
    }

    #[test]
    fn pki_role_permits_only_its_profile() {
        check(
            "p/issue/web",
            expect![[r#"
                CreateCertificate on namespaces/pay/certificateProfiles/web
                --
                permit (principal == Workload::"spiffe://td/a", action in [Action::"CreateCertificate"], resource == Namespace::"pay")
                when { context.settings has profile && context.settings.profile == "web" };
                --"#]],
        );
    }
}
