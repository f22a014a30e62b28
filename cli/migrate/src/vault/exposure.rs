//! Finds the logins that could download a key from Vault once `apply` has made it exportable.

use std::collections::{BTreeMap, BTreeSet};

use cli_common::output::note;
use cli_common::{Exit, Failure};

use super::acl::{self, Rule};
use super::callers::read_policies;
use super::plan::Plan;
use super::transit::EXPORTABLE;
use crate::report::{Item, Urgency, abbreviate};

/// The routes that return key material, up to the key's name. `+` stands for any wrapping key.
const ROUTES: [&str; 5] = ["backup", "export/encryption-key", "export/signing-key", "export/hmac-key", "byok-export/+"];
/// Follows a login's path in the argument of `--accept-wider`.
const ACCEPTANCE: &str = "=export";

/// Returns a failed item for each login that could download a key, unless `--accept-wider` names it. A policy that no
/// planned login has is checked by itself, which covers the logins that are not selected or cannot move.
pub(super) async fn check(plan: &mut Plan<'_>) -> Result<Vec<Item>, Failure> {
    let is_changed = |item: &Item| item.advice.iter().any(|advice| advice.text == EXPORTABLE);
    let mut keys = BTreeMap::<&str, Vec<&str>>::new();
    for (mount, name) in
        plan.steps.iter().filter(|it| is_changed(&it.item)).filter_map(|it| it.item.path.rsplit_once('/'))
    {
        keys.entry(mount).or_default().push(name);
    }
    let mut holders: Vec<(String, Vec<Rule>)> =
        plan.logins.iter().map(|login| (login.path.clone(), login.access.rules.clone())).collect();
    let covered: BTreeSet<&String> = plan.logins.iter().flat_map(|it| it.access.policy_sets.iter().flatten()).collect();
    let mut gaps = Vec::new();
    if !keys.is_empty() {
        match read_policies(&plan.migration.vault).await {
            Ok(policies) => {
                for (name, rules) in policies.into_iter().filter(|(name, _)| !covered.contains(name)) {
                    match rules {
                        Some(rules) => holders.push((format!("sys/policies/acl/{name}"), rules)),
                        None => gaps.push(format!("The policy `{name}` cannot be parsed")),
                    }
                }
            }
            Err(failure) if failure.exit() == Exit::Denied => {
                gaps.push("Your token cannot read the policies".to_owned())
            }
            Err(failure) => return Err(failure),
        }
    }

    let (mut items, mut unused) = (Vec::new(), BTreeSet::from_iter(&plan.migration.accepted));
    for (holder, rules) in &holders {
        let paths: Vec<String> = keys.iter().flat_map(|(mount, names)| exposed_paths(rules, mount, names)).collect();
        let case = format!("{holder}{ACCEPTANCE}");
        if !paths.is_empty() && !unused.remove(&case) {
            let message = format!(
                "after `apply`, its tokens could download keys from Vault at {}: in its policy, deny the mount's \
                 `backup/*`, `export/*` and `byok-export/*`, or pass `--accept-wider {case}`",
                abbreviate(paths.iter().map(String::as_str).collect())
            );
            items.push(Item::failed("key-reader", holder, &Failure::new(Exit::Unverified, message)));
        }
    }
    // This is not an error, because an interrupted `apply` is repeated with the same arguments.
    for case in unused {
        note(&format!("note: `--accept-wider {case}` matches no access that this run would add"));
    }
    for step in plan.steps.iter_mut().filter(|it| is_changed(&it.item)) {
        for gap in &gaps {
            step.item.advise(Urgency::ChangesVault, format!("{gap}, so check by hand who could download the key."));
        }
    }
    Ok(items)
}

/// Parses an argument of `--accept-wider` for `plan` and `apply`.
pub(super) fn parse_acceptance(text: &str) -> Result<String, String> {
    if text.ends_with(ACCEPTANCE) {
        Ok(text.to_owned())
    } else {
        Err(format!("expected LOGIN{ACCEPTANCE}; pass other differences to `verify` and `finish`"))
    }
}

/// Returns one path for each key that a token with `rules` could download, but could not make exportable by itself.
fn exposed_paths(rules: &[Rule], mount: &str, names: &[&str]) -> Vec<String> {
    let has_route = |pattern: String| ROUTES.iter().any(|route| acl::overlap(&pattern, &format!("{route}/*")));
    let mut found = BTreeMap::new();
    for rule in rules.iter().filter(|rule| rule.has("read") && rule.below(mount).is_some_and(has_route)) {
        // Only the callers that have this rule matter, such as a group of admins.
        let (mut own, mut shared) = (rules.to_vec(), rule.clone());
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
    let segment =
        |index: usize| pattern.trim_end_matches('*').split('/').nth(index).filter(|it| !matches!(*it, "" | "+"));
    let (wrapping_key, versions) = (segment(1).unwrap_or("KEY"), [segment(3).unwrap_or("1"), "latest"]);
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
    fn rule_of_some_callers_counts_unless_they_are_admins() {
        for (policy, expected) in [("t/*=read", "t/backup/k"), ("t/*=read,update", "")] {
            let mut rules = rules(policy);
            rules[0].is_shared = false;
            assert_eq!(exposed_paths(&rules, "t", &["k"]).concat(), expected, "{policy}");
        }
    }
}
