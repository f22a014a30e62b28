//! Works out the rules of a login from its token's policies, and from the entities and groups of its callers.
//!
//! All callers of a login role are one workload here. If they differ in Vault, a rule that only some have is uncertain.

use std::collections::{BTreeMap, BTreeSet};

use cli_common::Failure;
use futures::{StreamExt as _, TryStreamExt as _};
use serde_json::Value;
use types::wildcard::matches_pattern;

use self::TemplateValue::{Known, Missing, Unknown};
use super::CONCURRENCY;
use super::acl::{self, Rule};
use super::client::{Data, Vault};

/// The starts of the paths that cannot be below a mount.
const SYSTEM_PATHS: [&str; 4] = ["sys/", "auth/", "identity/", "cubbyhole/"];
/// The fields of a login MFA enforcement that say whom it applies to.
const MFA_FIELDS: [&str; 4] =
    ["auth_method_types", "auth_method_accessors", "identity_entity_ids", "identity_group_ids"];

/// What a role says about the alias of a caller.
#[derive(Clone, Default)]
pub(super) struct AliasPatterns {
    /// Patterns for fields, by their names in templates: `name`, `metadata.KEY` and `custom_metadata.KEY`.
    pub(super) fields: BTreeMap<String, String>,
    /// A pattern for the external group that a login claims.
    pub(super) group: Option<String>,
}

/// Vault's policies, entities, groups and login MFA.
pub(super) struct IdentityStore {
    /// The rules of each policy, or `None` if it cannot be parsed.
    policies: BTreeMap<String, Option<Vec<Rule>>>,
    entities: BTreeMap<String, Data>,
    groups: BTreeMap<String, Data>,
    /// What Vault's login MFA enforcements apply to: auth method types and accessors, entity IDs and group IDs.
    mfa_targets: BTreeSet<String>,
}

/// What the callers of a login may do in Vault.
#[derive(Default)]
pub(super) struct Access {
    pub(super) rules: Vec<Rule>,
    /// The combinations of policies that callers have.
    pub(super) policy_sets: BTreeSet<BTreeSet<String>>,
    /// The rules of those policies that have templates.
    pub(super) templates: BTreeSet<Rule>,
    /// Whether a secret ID may have a restriction that its role lacks.
    pub(super) has_restricted_secret_id: bool,
}

/// One caller of a login.
struct LoginCaller<'a> {
    /// The accessor of the auth method.
    accessor: &'a str,
    patterns: &'a AliasPatterns,
    /// `None` for a caller that has never logged in.
    entity: Option<&'a Data>,
    /// Its groups by ID.
    groups: BTreeMap<&'a str, Membership<'a>>,
}

struct Membership<'a> {
    group: &'a Data,
    /// Whether the caller is a member at every login.
    is_certain: bool,
}

/// The value of a template for one caller.
enum TemplateValue<'a> {
    Known(&'a str),
    /// The caller has none, so Vault drops the rule.
    Missing,
    Unknown,
}

impl IdentityStore {
    pub(super) async fn read(vault: &Vault) -> Result<Self, Failure> {
        let policies = read_policies(vault).await?;
        let enforcements = read_all(vault, "identity/mfa/login-enforcement").await?;
        Ok(Self {
            mfa_targets: enforcements.values().flat_map(|it| MFA_FIELDS.map(|name| it.list(name)).concat()).collect(),
            policies,
            entities: read_all(vault, "identity/entity/id").await?,
            groups: read_all(vault, "identity/group/id").await?,
        })
    }

    pub(super) fn has_policy(&self, name: &str) -> bool {
        self.policies.contains_key(name)
    }

    /// Returns the access of the tokens with `policies` that an auth method gives to the aliases that match one of
    /// `aliases`. The error says why the login cannot move.
    pub(super) fn access(
        &self,
        policies: &BTreeSet<String>,
        accessor: &str,
        aliases: &[AliasPatterns],
    ) -> Result<Access, String> {
        let callers: Vec<_> = aliases.iter().flat_map(|patterns| self.callers(accessor, patterns)).collect();
        let mut access = Access::default();
        let mut counts = BTreeMap::<Rule, usize>::new();
        for caller in &callers {
            if caller.entity.is_some_and(|entity| entity.flag("disabled")) {
                return Err("the entity of one of its callers is disabled, and a login role cannot exclude that".into());
            }
            if caller.ids().any(|id| self.mfa_targets.contains(id)) {
                return Err("Vault requires MFA for its logins, which a login role cannot".into());
            }
            let names = |only_certain: bool| {
                let groups = caller.groups.values().filter(|it| it.is_certain || !only_certain).map(|it| it.group);
                let own = groups.chain(caller.entity).flat_map(|holder| holder.list("policies"));
                own.chain(policies.iter().cloned()).map(|name| name.to_lowercase()).collect::<BTreeSet<_>>()
            };
            let certain = names(true);
            let all = names(false);
            let mut rules = BTreeSet::new();
            // As in Vault, a policy that does not exist has no rules.
            for (name, policy) in all.iter().filter_map(|name| self.policies.get_key_value(name)) {
                let unsupported = || format!("the policy `{name}` has a heredoc, a huge path or unsupported syntax");
                let policy = policy.as_ref().ok_or_else(unsupported)?;
                access.templates.extend(policy.iter().filter(|rule| rule.has_template()).cloned());
                for mut rule in policy.iter().cloned() {
                    let Some(pattern) = caller.expand(&rule.pattern) else { continue };
                    // Vault also drops a leading slash that comes from a template.
                    let trimmed = pattern.strip_prefix('/').filter(|_| rule.pattern.starts_with("{{"));
                    rule.pattern = trimmed.unwrap_or(&pattern).to_owned();
                    rule.is_shared = certain.contains(name);
                    rules.insert(rule);
                }
            }
            rules.into_iter().for_each(|rule| *counts.entry(rule).or_default() += 1);
            access.policy_sets.extend([certain, all]);
        }
        for (mut rule, count) in counts {
            rule.is_shared &= count == callers.len();
            access.rules.push(rule);
        }
        Ok(access)
    }

    /// Returns the entities whose alias may match `patterns`, and a new one unless the alias's name is fixed and taken.
    /// A service account's name does not fix it: by default, a recreated account gets a new alias.
    fn callers<'a>(&'a self, accessor: &'a str, patterns: &'a AliasPatterns) -> Vec<LoginCaller<'a>> {
        let is_name = |key: &str| key == "name" || key.starts_with("metadata.service_account_");
        let fixed_name = patterns.fields.get("name").map(String::as_str).filter(|name| !name.contains('*'));
        let mut entities = Vec::new();
        let mut is_taken = false;
        for (entity, alias) in self.entities.values().filter_map(|entity| Some((entity, alias(entity, accessor)?))) {
            let may_match = |(key, pattern): (&String, &String)| {
                field(alias, key).is_none_or(|value| matches_pattern(&pattern.to_lowercase(), &value.to_lowercase()))
            };
            if patterns.fields.iter().filter(|(key, _)| is_name(key)).all(may_match) {
                is_taken |= fixed_name.is_some() && field(alias, "name") == fixed_name;
                entities.push(Some(entity));
            }
        }
        if !is_taken {
            entities.push(None);
        }
        let groups = |entity| self.groups(accessor, patterns.group.as_deref(), entity);
        entities.into_iter().map(|entity| LoginCaller { accessor, patterns, entity, groups: groups(entity) }).collect()
    }

    /// Returns the groups of a caller and their ancestors. Each login sets the external groups of its own auth method.
    fn groups(&self, accessor: &str, claimed: Option<&str>, entity: Option<&Data>) -> BTreeMap<&str, Membership<'_>> {
        let direct = entity.map(|entity| entity.list("direct_group_ids")).unwrap_or_default();
        let mut pending = Vec::new();
        for (id, group) in &self.groups {
            let external = group.0.get("alias").filter(|alias| field(alias, "mount_accessor") == Some(accessor));
            if direct.contains(id) || (external.is_some() && claimed.is_some()) {
                pending.push((id.clone(), external.is_none_or(|alias| field(alias, "name") == claimed)));
            }
        }
        let mut found = BTreeMap::<&str, Membership<'_>>::new();
        while let Some((id, is_certain)) = pending.pop() {
            let Some((id, group)) = self.groups.get_key_value(&id) else { continue };
            if found.get(id.as_str()).is_none_or(|known| is_certain && !known.is_certain) {
                found.insert(id, Membership { group, is_certain });
                pending.extend(group.list("parent_group_ids").into_iter().map(|parent| (parent, is_certain)));
            }
        }
        found
    }
}

impl LoginCaller<'_> {
    /// Returns everything by which an MFA enforcement can select the caller. An accessor is `auth_TYPE_RANDOM`.
    fn ids(&self) -> impl Iterator<Item = &str> {
        let own = [Some(self.accessor), self.accessor.rsplit('_').nth(1), self.entity.map(|entity| entity.text("id"))];
        own.into_iter().flatten().chain(self.groups.keys().copied())
    }

    /// Replaces the templates of a pattern, up to the first whose value is unknown. Returns `None` if one is missing.
    fn expand(&self, pattern: &str) -> Option<String> {
        let Some((start, rest)) = pattern.split_once("{{") else { return Some(pattern.to_owned()) };
        let Some((name, rest)) = rest.split_once("}}") else { return Some(pattern.to_owned()) };
        match self.value(name.trim()) {
            Missing => None,
            // Releases of Vault differ in what they do with a wildcard in a value.
            Known(value) if !value.contains(['*', '+']) => Some(format!("{start}{value}{}", self.expand(rest)?)),
            Known(_) | Unknown => Some(pattern.to_owned()),
        }
    }

    /// Returns the value of a template such as `identity.entity.name`.
    fn value(&self, name: &str) -> TemplateValue<'_> {
        let read = |object, key| field(object, key).map_or(Missing, Known);
        match (name.splitn(5, '.').collect::<Vec<_>>().as_slice(), self.entity) {
            (&["identity", "entity", "aliases", accessor, key], entity) => {
                let is_own = accessor == self.accessor;
                match self.patterns.fields.get(key) {
                    Some(value) if is_own && !value.contains('*') => Known(value),
                    // Each login replaces the metadata of its alias.
                    _ if is_own && (key.starts_with("metadata.") || entity.is_none()) => Unknown,
                    _ => entity.and_then(|entity| alias(entity, accessor)).map_or(Missing, |alias| read(alias, key)),
                }
            }
            (["identity", "entity", "metadata", ..], None) => Missing,
            (["identity", "entity", ..], Some(entity)) => read(&entity.0, name.trim_start_matches("identity.entity.")),
            (&["identity", "groups", by @ ("ids" | "names"), wanted, key], _) => {
                match self.groups.values().find(|it| it.group.text(by.trim_end_matches('s')) == wanted) {
                    Some(Membership { group, is_certain: true }) => read(&group.0, key),
                    Some(_) => Unknown,
                    None => Missing,
                }
            }
            _ => Unknown,
        }
    }
}

/// Returns the rules of each policy that can apply to a mount, or `None` if the policy cannot be parsed.
pub(super) async fn read_policies(vault: &Vault) -> Result<BTreeMap<String, Option<Vec<Rule>>>, Failure> {
    let parse = |policy: &Data| {
        let mut rules = acl::parse(policy.text("policy"))?;
        rules.retain(|rule| !SYSTEM_PATHS.iter().any(|start| rule.pattern.starts_with(start)));
        Some(rules)
    };
    let policies = read_all(vault, "sys/policies/acl").await?;
    Ok(policies.iter().map(|(name, policy)| (name.clone(), parse(policy))).collect())
}

/// Reads everything below a path, by name.
async fn read_all(vault: &Vault, path: &str) -> Result<BTreeMap<String, Data>, Failure> {
    let reads = vault.list(path).await?.into_iter().filter(|name| name != "root").map(async |name| {
        // It may just have been deleted.
        vault.read_optional(&format!("{path}/{name}")).await.map(|data| (name, data))
    });
    futures::stream::iter(reads).buffered(CONCURRENCY).try_collect().await
}

fn alias<'a>(entity: &'a Data, accessor: &str) -> Option<&'a Value> {
    entity.0.get("aliases")?.as_array()?.iter().find(|alias| field(alias, "mount_accessor") == Some(accessor))
}

/// Returns a member such as `name`, or an entry of a map such as `metadata.team`.
fn field<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    key.splitn(2, '.').try_fold(object, |object, name| object.get(name))?.as_str()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::rules;
    use super::*;

    /// Returns those of the keys `a`, `b`, `c` and `payroll` with which every caller of a role may decrypt.
    fn keys(policy: &str, accessor: &str, fields: &[(&str, &str)]) -> Result<String, String> {
        let table = |rows: Value| {
            rows.as_object().expect("map").iter().map(|(id, row)| (id.clone(), Data(row.clone()))).collect()
        };
        let alias = |name: &str| json!([{"mount_accessor": "m", "name": name, "metadata": {"env": "a"}}]);
        let policies = [("token", policy), ("no-payroll", "t/payroll=deny"), ("c", "t/c=update")];
        let store = IdentityStore {
            mfa_targets: ["mfa", "5", "admins"].map(str::to_owned).into(),
            policies: policies.map(|(name, text)| (name.to_owned(), Some(rules(text)))).into(),
            entities: table(json!({
                "1": {"name": "a", "aliases": alias("hr"), "direct_group_ids": ["team"], "policies": ["C"]},
                "2": {"name": "b", "aliases": alias("ops"), "metadata": {"key": "*", "path": "/t/a"}},
                "3": {"aliases": [{"mount_accessor": "n", "name": "gone"}], "disabled": true},
                "4": {"aliases": alias("hq")},
                "5": {"id": "5", "aliases": [{"mount_accessor": "n", "name": "person"}]},
                "6": {"aliases": [{"mount_accessor": "n", "name": "admin"}], "direct_group_ids": ["admins"]},
                "7": {"aliases": [{"mount_accessor": "k", "name": "uid", "metadata": {"service_account_name": "web"}}],
                      "policies": ["c"]},
            })),
            groups: table(json!({
                "admins": {},
                "team": {"name": "team", "parent_group_ids": ["all"]},
                "all": {"name": "all", "policies": ["no-payroll"], "metadata": {"key": "b"}},
                "ext": {"alias": {"mount_accessor": "m", "name": "dev"}, "policies": ["c"],
                        "parent_group_ids": ["all"]},
            })),
        };
        let mut fields: BTreeMap<_, _> =
            fields.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let patterns = AliasPatterns { group: fields.remove("groups"), fields };
        let rules = store.access(&["token".to_owned()].into(), accessor, &[patterns])?.rules;
        let is_allowed = |key: &&str| acl::allows(&rules, &format!("t/{key}"), "update");
        Ok(["a", "b", "c", "payroll"].into_iter().filter(is_allowed).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn login_gets_what_all_its_callers_have() {
        for (policy, fields, expected) in [
            ("t/*=update", vec![("name", "hr")], "a b c"),
            ("t/*=update", vec![("name", "ops")], "a b c payroll"),
            ("t/*=update", vec![("name", "h*")], "a b c"),
            ("t/a=update", vec![("name", "hr")], "a c"),
            ("t/a=update", vec![("name", "h*")], "a"),
            ("t/p*=update", vec![("name", "ops"), ("groups", "*")], ""),
            ("t/p*=update", vec![("name", "ops"), ("groups", "dev")], "c"),
            ("t/{{identity.entity.name}}=update", vec![("name", "ops")], "b"),
            ("t/{{identity.entity.name}}=update", vec![("name", "new")], ""),
            ("t/{{identity.entity.metadata.key}}=update", vec![("name", "ops")], ""),
            ("t/*=update t/{{identity.entity.metadata.none}}=deny", vec![("name", "ops")], "a b c payroll"),
            ("t/*=update {{identity.entity.metadata.path}}=deny", vec![("name", "ops")], "b c payroll"),
            ("t/{{identity.groups.names.all.metadata.key}}=update", vec![("name", "hr")], "b c"),
            ("t/{{identity.entity.aliases.m.metadata.env}}=update", vec![("name", "ops")], ""),
            ("t/{{identity.entity.aliases.m.metadata.env}}=update", vec![("name", "new"), ("metadata.env", "b")], "b"),
        ] {
            assert_eq!(keys(policy, "m", &fields).as_deref(), Ok(expected), "{policy} {fields:?}");
        }
    }

    #[test]
    fn recreated_service_account_does_not_get_the_old_entity() {
        assert_eq!(keys("t/a=update", "k", &[("metadata.service_account_name", "web")]).as_deref(), Ok("a"));
        assert_eq!(keys("t/a=update", "k", &[("name", "uid")]).as_deref(), Ok("a c"));
    }

    #[test]
    fn login_stays_if_a_caller_is_disabled_or_needs_mfa() {
        for (accessor, name, reason) in
            [("n", "gone", "disabled"), ("n", "person", "MFA"), ("n", "admin", "MFA"), ("auth_mfa_1", "new", "MFA")]
        {
            assert!(keys("t/*=update", accessor, &[("name", name)]).expect_err(name).contains(reason), "{name}");
        }
        assert!(keys("t/*=update", "n", &[("name", "new")]).is_ok());
    }
}
