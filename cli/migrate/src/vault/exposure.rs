//! Finds the logins that could download a key from Vault once `apply` has made it exportable.

use std::collections::{BTreeMap, BTreeSet};

use cli_common::output::note;
use cli_common::{Exit, Failure};

use super::acl::{self, Rule};
use super::callers::read_policies;
use super::client::Vault;
use super::plan::Plan;
use super::transit::EXPORTABLE;
use crate::report::{Item, abbreviate};

/// The routes that return key material, up to the key's name. `+` stands for any wrapping key.
const ROUTES: [&str; 5] = ["backup", "export/encryption-key", "export/signing-key", "export/hmac-key", "byok-export/+"];
/// Follows a login's path in the argument of `--accept-wider`.
const ACCEPTANCE: &str = "=export";

/// The names of the keys that become exportable, by mount.
type Keys<'a> = BTreeMap<&'a str, Vec<&'a str>>;

/// A login, a policy, or all policies of a namespace.
struct Holder {
    path: String,
    /// Precedes a mount in its rules. It is empty unless they are from a parent namespace.
    prefix: String,
    /// The error says why they are unknown, and what to do.
    rules: Result<Vec<Rule>, String>,
}

/// Returns a failed item for each login or policy that could download a key or cannot be evaluated, unless
/// `--accept-wider` names it. Each policy is also checked by itself, because a login that does not move may have it.
pub(super) async fn check(plan: &Plan<'_>) -> Result<Vec<Item>, Failure> {
    let is_changed = |item: &Item| item.advice.iter().any(|advice| advice.text == EXPORTABLE);
    let mut keys = Keys::new();
    for (mount, name) in
        plan.steps.iter().filter(|it| is_changed(&it.item)).filter_map(|it| it.item.path.rsplit_once('/'))
    {
        keys.entry(mount).or_default().push(name);
    }
    let mut holders = Vec::new();
    if !keys.is_empty() {
        holders.extend(plan.logins.iter().map(|login| Holder {
            path: login.path.clone(),
            prefix: String::new(),
            rules: Ok(login.access.rules.clone()),
        }));
        holders.extend(policy_holders(&plan.migration.vault).await?);
    }
    Ok(find_readers(&holders, &keys, &plan.migration.accepted))
}

/// Parses an argument of `--accept-wider` for `plan` and `apply`.
pub(super) fn parse_acceptance(text: &str) -> Result<String, String> {
    if text.ends_with(ACCEPTANCE) {
        Ok(text.to_owned())
    } else {
        Err(format!("expected LOGIN{ACCEPTANCE}; pass other differences to `verify` and `finish`"))
    }
}

/// Reads the policies of Vault's namespace and of its parents, whose rules can reach into it.
async fn policy_holders(vault: &Vault) -> Result<Vec<Holder>, Failure> {
    let mut holders = Vec::new();
    for (namespace, prefix) in enclosing_namespaces(&vault.namespace) {
        let path = match (namespace, prefix.as_str()) {
            (_, "") => "sys/policies/acl".to_owned(),
            ("", _) => "root/sys/policies/acl".to_owned(),
            _ => format!("{namespace}/sys/policies/acl"),
        };
        let unsupported = "remove the policy's heredoc, huge path or other unsupported syntax";
        match read_policies(&vault.in_namespace(namespace)).await {
            Ok(policies) => holders.extend(policies.into_iter().map(|(name, rules)| Holder {
                path: format!("{path}/{name}"),
                prefix: prefix.clone(),
                rules: rules.ok_or_else(|| unsupported.to_owned()),
            })),
            Err(failure) if failure.exit() == Exit::Unavailable => return Err(failure),
            Err(failure) => holders.push(Holder { path, prefix, rules: Err(failure.message().to_owned()) }),
        }
    }
    Ok(holders)
}

/// Returns the namespaces from the root down to `namespace`, each with the prefix that leads from it to `namespace`.
fn enclosing_namespaces(namespace: &str) -> Vec<(&str, String)> {
    let root = (!namespace.is_empty()).then_some(("", namespace));
    let parents = namespace.match_indices('/').map(|(index, _)| namespace.split_at(index));
    let parents = root.into_iter().chain(parents);
    let parents = parents.map(|(parent, rest)| (parent, format!("{}/", rest.trim_start_matches('/'))));
    parents.chain([(namespace, String::new())]).collect()
}

fn find_readers(holders: &[Holder], keys: &Keys<'_>, accepted: &[String]) -> Vec<Item> {
    let mut items = Vec::new();
    let mut unused = BTreeSet::from_iter(accepted);
    for holder in holders {
        let Some(problem) = describe_exposure(holder, keys) else { continue };
        let case = format!("{}{ACCEPTANCE}", holder.path);
        if !unused.remove(&case) {
            let failure = Failure::new(Exit::Unverified, format!("{problem}, or pass `--accept-wider {case}`"));
            items.push(Item::failed("key-reader", &holder.path, &failure));
        }
    }
    // This is not an error, because an interrupted `apply` is repeated with the same arguments.
    for case in unused {
        note(&format!("note: `--accept-wider {case}` matches no access that this run would add"));
    }
    items
}

/// Returns the problem and its remedy, or `None` if the holder is known to gain no access to a key.
fn describe_exposure(holder: &Holder, keys: &Keys<'_>) -> Option<String> {
    let rules = match &holder.rules {
        Ok(rules) => rules,
        Err(reason) => return Some(format!("cannot check who could download keys from Vault after `apply`: {reason}")),
    };
    let paths =
        keys.iter().flat_map(|(mount, names)| exposed_paths(rules, &format!("{}{mount}", holder.prefix), names));
    let paths: Vec<String> = paths.collect();
    if paths.is_empty() {
        return None;
    }
    Some(format!(
        "after `apply`, its tokens could download keys from Vault at {}: in the policy that allows this, deny the \
         mount's `backup/*`, `export/*` and `byok-export/*` and remove the rules below those paths",
        abbreviate(paths.iter().map(String::as_str).collect())
    ))
}

/// Returns one path for each key that a token with `rules` could download, but could not make exportable by itself.
fn exposed_paths(rules: &[Rule], mount: &str, names: &[&str]) -> Vec<String> {
    let has_route = |pattern: String| ROUTES.iter().any(|route| acl::overlap(&pattern, &format!("{route}/*")));
    let mut found = BTreeMap::new();
    for rule in rules.iter().filter(|rule| rule.has("read") && rule.below(mount).is_some_and(has_route)) {
        // Only the callers that have this rule matter, such as a group of admins.
        let mut own = rules.to_vec();
        let mut shared = rule.clone();
        shared.is_shared = true;
        own.push(shared);
        for name in names.iter().filter(|name| !acl::allows(&own, &format!("{mount}/keys/{name}/config"), "update")) {
            if let Some(path) = download_paths(rule, mount, name).into_iter().find(|path| rule.may_decide(rules, path))
            {
                found.entry(name).or_insert(path);
            }
        }
    }
    found.into_values().collect()
}

/// Returns the paths that download a key. They use the wrapping key and the version that `rule` names, if it does.
fn download_paths(rule: &Rule, mount: &str, name: &str) -> Vec<String> {
    let pattern = rule.below(mount).unwrap_or_default();
    // A prefix keeps its `*`, and `VERSION` is no real version, so a denial of single values does not hide the others.
    let segment = |index: usize| pattern.split('/').nth(index).filter(|it| !matches!(*it, "" | "+" | "*"));
    let wrapping_key = segment(1).unwrap_or("KEY");
    let versions = [segment(3).unwrap_or("1"), "VERSION"];
    let mut paths = Vec::new();
    for route in ROUTES {
        let route = route.replace('+', wrapping_key);
        paths.push(format!("{mount}/{route}/{name}"));
        if route != "backup" {
            paths.extend(versions.map(|version| format!("{mount}/{route}/{name}/{version}")));
        }
    }
    paths
}

#[cfg(test)]
mod tests {
    use super::super::tests::rules;
    use super::*;

    #[test]
    fn finds_readers_that_cannot_make_the_key_exportable() {
        for (policy, expected) in [
            ("t/+/k=read,update", "t/backup/k"),
            ("*=read", "t/backup/k"),
            ("t/+/{{identity.entity.name}}=read", "t/backup/k"),
            ("t/*=read,update t/keys/*=read", "t/backup/k"),
            ("t/*=read t/backup/*=deny", "t/export/encryption-key/k"),
            ("t/export/hmac-key/k/*=read", "t/export/hmac-key/k/1"),
            ("t/export/hmac-key/k/2=read", "t/export/hmac-key/k/2"),
            ("t/byok-export/*=read", "t/byok-export/KEY/k"),
            ("t/byok-export/wrap/*=read", "t/byok-export/wrap/k"),
            ("t/byok-export/wrap/+/3=read", "t/byok-export/wrap/k/3"),
            ("t/+/+/k/+=read t/export/+/k/1=deny t/export/+/k/latest=deny", "t/export/encryption-key/k/VERSION"),
            ("t/export/hmac-key/k/2*=read t/export/hmac-key/k/2=deny", "t/export/hmac-key/k/2*"),
            ("t/export/hmac-key/k/7=read t/export/*=deny", "t/export/hmac-key/k/7"),
            ("t/byok-export/wrap*=read t/byok-export/wrap/*=deny", "t/byok-export/wrap*/k"),
            ("t/byok-export/wrap/other=read", ""),
            ("t/*=read t/backup/*=deny t/export/*=deny t/byok-export/*=deny", ""),
            ("t/backup/k=read t/backup/k=deny", ""),
            ("t/+/k=update t/keys/*=read t/+/other=read t/export/public-key/*=read", ""),
            ("t/*=read,update", ""),
            ("t/keys/*=read t/keys/+/config=update t/backup/*=read", ""),
        ] {
            assert_eq!(exposed_paths(&rules(policy), "t", &["k"]).concat(), expected, "{policy}");
        }
    }

    #[test]
    fn unknown_rules_and_parent_namespaces_fail_until_accepted() {
        let holders = [
            ("unreadable", "", Err("denied".to_owned())),
            ("parent", "team/", Ok(rules("team/t/*=read"))),
            ("other-mount", "team/", Ok(rules("t/*=read"))),
        ];
        let holders = holders.map(|(path, prefix, rules)| Holder { path: path.into(), prefix: prefix.into(), rules });
        let keys = Keys::from([("t", vec!["k"])]);
        let failed = |accepted: &[String]| -> Vec<String> {
            find_readers(&holders, &keys, accepted).into_iter().map(|item| item.path).collect()
        };
        assert_eq!(failed(&[]), ["unreadable", "parent"]);
        assert_eq!(failed(&["unreadable=export".to_owned()]), ["parent"]);
    }

    #[test]
    fn every_parent_namespace_is_checked() {
        assert_eq!(enclosing_namespaces(""), [("", String::new())]);
        let expected = [("", "a/b/"), ("a", "b/"), ("a/b", "")].map(|(name, prefix)| (name, prefix.to_owned()));
        assert_eq!(enclosing_namespaces("a/b"), expected);
    }

    #[test]
    fn rule_of_some_callers_counts_unless_they_are_admins() {
        for (policy, expected) in [("t/*=read", "t/backup/k"), ("t/*=read,update", "")] {
            let mut rules = rules(policy);
            rules[0].is_shared = false;
            assert_eq!(exposed_paths(&rules, "t", &["k"]).concat(), expected, "{policy}");
        }
    }
}
