//! `chancery policy advise`: compares role bindings and policies with the audited requests.

use std::collections::{BTreeMap, BTreeSet};

use chancery_client::Client;
use chancery_client::proto::access::v1::Policy;
use chancery_client::proto::cluster::v1::ListBindingsRequest;
use clap::Args;
use cli_common::input::pagination::fetch_all;
use cli_common::input::values::{format_date, from_wire_time, namespace_of, parse_rfc3339};
use cli_common::output::{Show, printable};
use cli_common::{Context, Failure, cluster_time};
use policy::{Resource, hypothetical};
use serde::Serialize;
use types::shell::shell_quote;
use types::{Action, Binding, Millis, Principal, Role, Scope, Time};

use super::history::History;
use super::replay::{Replayed, replay};
use super::stored::{self, ParentArgs, parent_flag};
use crate::shared::audit_search::LimitArgs;

/// How long after it was applied a policy without `@review_by` is due for review.
const REVIEW_PERIOD: Millis = Millis::from_days(90);
/// The largest number of keys for which one binding per key is proposed.
const KEY_BINDINGS_MAX: usize = 3;

/// Arguments of `policy advise`.
#[derive(Args, Debug)]
pub(crate) struct AdviseArgs {
    #[command(flatten)]
    parent: ParentArgs,
    /// Consider the requests since this time, in UTC: yesterday, 2026-12-30, or an age such as 7d
    #[arg(long, value_name = "TIME", default_value = "30d")]
    since: String,
    #[command(flatten)]
    limit: LimitArgs,
}

/// A role binding with its expiry.
struct Grant {
    binding: Binding,
    expires: Option<Time>,
}

/// What the advice is based on.
struct Evidence<'a> {
    history: &'a History,
    replayed: &'a [Replayed<'a>],
    /// The roles that a policy refers to. They can matter to any request, so they are never replaced.
    named_roles: BTreeSet<Role>,
    now: Time,
}

#[derive(Serialize, Default, Debug)]
struct Advice {
    unused_bindings: Vec<BindingAdvice>,
    broad_bindings: Vec<BindingAdvice>,
    unused_statements: Vec<PolicyAdvice>,
    overdue_policies: Vec<PolicyAdvice>,
    /// If true, only `overdue_policies` is filled in.
    truncated: bool,
    warnings: Vec<String>,
}

#[derive(Serialize, Debug)]
struct BindingAdvice {
    principal: String,
    role: &'static str,
    scope: String,
    used_actions: Vec<&'static str>,
    /// Whether the role was granted within the window, so that it had less time to be used.
    recent: bool,
    commands: Vec<String>,
}

#[derive(Serialize, Debug)]
struct PolicyAdvice {
    name: String,
    note: String,
}

pub(super) async fn run(args: AdviseArgs, context: &Context) -> Result<(), Failure> {
    let parent = args.parent.scope(context);
    let client = context.client().await?;
    let policies = stored::fetch(&client, &parent).await?.policies;
    let grants = list_grants(&client, &parent).await?;
    let mut history = History::read(&client, &parent, &args.since, &args.limit).await?;
    let now = cluster_time::fetch(&client).await?;
    if history.is_truncated {
        history.calls.clear();
    } else if !history.has_older_records(&client, &parent).await? {
        let start = history.oldest.unwrap_or(now);
        history.warnings.push(format!("the audit log is younger than the window: its first record is from {start}"));
    }
    // The cluster's policies apply in a namespace, and a namespace's policies apply to cluster-wide bindings.
    let used_namespaces = history.calls.keys().filter_map(|call| namespace_of(&format!("{}/", call.resource)));
    let others: BTreeSet<Scope> = used_namespaces.map(Scope::Namespace).chain([Scope::Cluster]).collect();
    let mut named_roles = roles_named_in(&policies);
    for other in others.iter().filter(|other| **other != parent) {
        match stored::fetch_if_visible(&client, other).await? {
            Some(policies) => named_roles.extend(roles_named_in(&policies)),
            None => history.warnings.push(format!("cannot read the policies of {other}, which may refer to roles")),
        }
    }
    let replayed = replay(&client, &parent, &history, None).await?;
    let evidence = Evidence { history: &history, replayed: &replayed, named_roles, now };
    context.print(&evidence.advise(&grants, &policies))
}

async fn list_grants(client: &Client, parent: &Scope) -> Result<Vec<Grant>, Failure> {
    let operators = client.operators();
    let request = ListBindingsRequest { parent: parent.to_string(), ..Default::default() };
    let grants = fetch_all(request, &operators).await?.into_iter().filter_map(|wire| {
        let principal = Principal::parse(&wire.principal)?;
        let role = Role::parse(&wire.role)?;
        Some(Grant {
            binding: Binding { principal, role, scope: Scope::parse(&wire.scope)? },
            expires: wire.expire_time.as_ref().map(from_wire_time),
        })
    });
    Ok(grants.collect())
}

fn roles_named_in(policies: &[Policy]) -> BTreeSet<Role> {
    let is_named = |role: &Role| policies.iter().any(|stored| stored.text.contains(&format!("\"{role}\"")));
    Role::ALL.into_iter().filter(is_named).collect()
}

impl Evidence<'_> {
    fn advise(&self, grants: &[Grant], policies: &[Policy]) -> Advice {
        let mut advice = Advice {
            overdue_policies: policies.iter().filter_map(|stored| overdue(stored, self.now)).collect(),
            truncated: self.history.is_truncated,
            warnings: self.history.warnings.clone(),
            ..Advice::default()
        };
        if self.history.is_truncated {
            return advice;
        }
        if self.history.unreadable > 0 {
            advice.warnings.push(format!("the log does not identify {} of the requests", self.history.unreadable));
        }
        let mut by_holder: BTreeMap<String, Vec<&Replayed<'_>>> = BTreeMap::new();
        for item in self.replayed.iter().filter(|item| item.call.was_allowed) {
            let groups = item.evaluation.groups.iter().map(|group| format!("groups/{group}"));
            for holder in groups.chain([item.call.principal.clone()]) {
                by_holder.entry(holder).or_default().push(item);
            }
        }
        for grant in
            grants.iter().filter(|grant| !grant.is_break_glass() && grant.expires.is_none_or(|end| end > self.now))
        {
            let requests = by_holder.get(&grant.binding.principal.to_string()).map(Vec::as_slice).unwrap_or_default();
            match self.advise_on(grant, requests) {
                Some(found) if found.used_actions.is_empty() => advice.unused_bindings.push(found),
                found => advice.broad_bindings.extend(found),
            }
        }
        let decisions = self.replayed.iter().filter_map(|item| item.evaluation.current.as_ref());
        let deciding: BTreeSet<&String> =
            decisions.map(|decision| &decision.statement).chain(&self.history.statements).collect();
        for stored in policies {
            let is_recent = stored.update_time.as_ref().is_some_and(|time| from_wire_time(time) > self.history.since);
            for statement in
                stored::statements(stored).into_iter().filter(|statement| !deciding.contains(&statement.id))
            {
                let effect = if statement.is_forbid { "forbid" } else { "permit" };
                let age = if is_recent { ", applied within the window" } else { "" };
                let note = format!("{effect} at line {}{age}", statement.line);
                advice.unused_statements.push(PolicyAdvice { name: statement.id, note });
            }
        }
        advice
    }

    /// Returns how to remove or tighten a binding, given the allowed requests of its holder.
    fn advise_on(&self, grant: &Grant, requests: &[&Replayed<'_>]) -> Option<BindingAdvice> {
        let Binding { principal, role, scope } = &grant.binding;
        let permitted = policy::roles::actions(*role);
        let is_named = self.named_roles.contains(role);
        let uses: Vec<(Action, Resource)> = requests
            .iter()
            .filter(|item| (is_named || permitted.contains(&item.call.action)) && covers(&grant.binding, item))
            .filter_map(|item| Some((item.call.action, hypothetical::parse_resource(&item.call.resource)?)))
            .collect();
        let used: BTreeSet<Action> = uses.iter().map(|(action, _)| *action).collect();
        let mut commands = Vec::new();
        if !used.is_empty() {
            let smaller = if is_named { *role } else { smallest_role(*role, &used) };
            let scopes =
                if smaller == Role::Admin { vec![scope.clone()] } else { narrowest_scopes(scope, smaller, &uses) };
            if smaller == *role && scopes.contains(scope) {
                return None;
            }
            let ttl = grant.expires.map(|end| format!(" --ttl {}m", end.since(self.now).0.div_ceil(60_000)));
            let ttl = ttl.unwrap_or_default();
            commands.extend(scopes.iter().map(|scope| command("grant", principal, smaller, scope) + &ttl));
        }
        commands.push(command("revoke", principal, *role, scope));
        Some(BindingAdvice {
            principal: principal.to_string(),
            role: role.as_str(),
            scope: scope.to_string(),
            used_actions: used.into_iter().map(Action::name).collect(),
            recent: self.history.granted.contains(&grant.binding) || self.history.enrolled.contains(principal),
            commands,
        })
    }
}

impl Grant {
    fn is_break_glass(&self) -> bool {
        let Binding { principal, role, .. } = &self.binding;
        *role == Role::Admin && matches!(principal, Principal::Operator(_)) && self.expires.is_none()
    }
}

impl Show for Advice {
    fn text(&self) -> String {
        let mut lines = Vec::new();
        for (title, bindings) in [
            ("Unused role bindings:", &self.unused_bindings),
            ("Role bindings that can be tighter:", &self.broad_bindings),
        ] {
            lines.extend(bindings.first().map(|_| title.to_owned()));
            for BindingAdvice { principal, role, scope, used_actions, recent, commands } in bindings {
                let usage = if used_actions.is_empty() {
                    format!("did not use {role} in {scope}")
                } else {
                    format!("used {role} in {scope} for {}", used_actions.join(", "))
                };
                let age = if *recent { ", but got it within the window" } else { "" };
                lines.push(format!("  # {} {usage}{age}", shell_quote(principal)));
                lines.extend(commands.iter().map(|command| format!("  {command}")));
            }
        }
        for (title, policies) in [
            ("Statements that decided nothing:", &self.unused_statements),
            ("Policies overdue for review:", &self.overdue_policies),
        ] {
            lines.extend(policies.first().map(|_| title.to_owned()));
            lines.extend(policies.iter().map(|found| format!("  {}: {}", found.name, found.note)));
        }
        if self.truncated {
            lines.push("bindings and statements were not checked, because part of the window was not read".to_owned());
        } else if lines.is_empty() {
            lines.push("nothing to tighten or review".to_owned());
        }
        lines.extend(self.warnings.iter().map(|warning| format!("warning: {warning}")));
        lines.iter().map(|line| printable(line)).collect::<Vec<_>>().join("\n")
    }
}

/// Returns whether a request of the binding's holder was in its scope. A resource that no longer exists may have had
/// any labels.
fn covers(binding: &Binding, Replayed { call, evaluation, .. }: &Replayed<'_>) -> bool {
    let principal = binding.principal.to_string();
    let scope = binding.scope.to_string();
    let may_have_matched =
        matches!(&binding.scope, Scope::Labels(ns, _) if namespace_of(&call.resource).as_ref() == Some(ns));
    (evaluation.resource_missing && may_have_matched)
        || evaluation.bindings.iter().any(|covering| {
            covering.principal == principal && covering.role == binding.role.as_str() && covering.scope == scope
        })
}

/// Returns the role with the fewest actions that allows all of `used` and nothing that `current` does not.
fn smallest_role(current: Role, used: &BTreeSet<Action>) -> Role {
    let limit = policy::roles::actions(current);
    let is_advisable = |role: &Role| !matches!(role, Role::Deliverer | Role::Deployer) && current != Role::Deliverer;
    let others = Role::ALL.into_iter().filter(is_advisable);
    let candidates = others.map(|role| (role, policy::roles::actions(role)));
    let fitting = candidates.filter(|(_, actions)| actions.is_superset(used) && actions.is_subset(&limit));
    let smaller = fitting.filter(|(_, actions)| actions.len() < limit.len());
    smaller.min_by_key(|(_, actions)| actions.len()).map_or(current, |(role, _)| role)
}

/// Returns the scopes within `current` that include every use: a few keys, or one namespace.
fn narrowest_scopes(current: &Scope, role: Role, uses: &[(Action, Resource)]) -> Vec<Scope> {
    let key_scope = |(action, resource): &(Action, Resource)| match resource {
        // The next key that the principal creates will have another name.
        _ if matches!(action, Action::CreateKey | Action::ImportKey | Action::ImportKmipObject) => None,
        Resource::Key { namespace, name, .. } => Some(Scope::Key(namespace.clone(), name.clone())),
        _ => None,
    };
    let keys: Option<BTreeSet<Scope>> = uses.iter().map(key_scope).collect();
    let namespaces: Option<BTreeSet<Scope>> =
        uses.iter().map(|(_, resource)| resource.namespace().map(Scope::Namespace)).collect();
    let is_key_role =
        role.as_str().starts_with("key-") || matches!(role, Role::Masker | Role::Unmasker | Role::PartialUnmasker);
    match (current, keys, namespaces) {
        // A binding to a key would stay in effect when the key's labels change.
        (Scope::Key(..) | Scope::Labels(..), ..) => vec![current.clone()],
        (_, Some(keys), _) if is_key_role && keys.len() <= KEY_BINDINGS_MAX => keys.into_iter().collect(),
        (_, _, Some(namespaces)) if namespaces.len() == 1 => namespaces.into_iter().collect(),
        _ => vec![current.clone()],
    }
}

fn command(verb: &str, principal: &Principal, role: Role, scope: &Scope) -> String {
    let principal = shell_quote(&principal.to_string());
    let narrowing: String = match scope {
        Scope::Cluster | Scope::Namespace(_) => String::new(),
        Scope::Key(_, key) => format!(" --key {key}"),
        Scope::Labels(_, labels) => {
            labels.iter().map(|(key, value)| format!(" --label {}", shell_quote(&format!("{key}={value}")))).collect()
        }
    };
    format!("chancery role {verb} {principal} {role} {}{narrowing}", parent_flag(scope))
}

/// Checks a policy against its `@review_by` dates or, if it has none, against the time when it was last applied.
fn overdue(stored: &Policy, now: Time) -> Option<PolicyAdvice> {
    let statements = stored::statements(stored);
    let dates: BTreeSet<&String> = statements.iter().filter_map(|found| found.annotations.get("review_by")).collect();
    let note = if dates.is_empty() {
        let applied = from_wire_time(stored.update_time.as_ref()?);
        (now > applied.after(REVIEW_PERIOD)).then(|| {
            format!("last applied on {}; review it, then run `chancery policy mark-reviewed`", format_date(applied))
        })
    } else {
        dates.into_iter().find_map(|date| match parse_rfc3339(&format!("{date}T23:59:59Z")) {
            Ok(due) => (now > due).then(|| format!("due on {date}; review it and change its @review_by")),
            Err(_) => Some(format!("`{date}` in @review_by is not a date: write it as 2027-03-01")),
        })
    };
    Some(PolicyAdvice { name: stored.name.clone(), note: note? })
}

#[cfg(test)]
mod tests {
    use chancery_client::proto::access::v1::{CoveringBinding, Evaluation};

    use super::super::history::Call;
    use super::*;
    use cli_common::input::values::to_wire_time;

    /// 2027-01-15.
    const NOW: Time = Time(1_800_000_000_000);

    fn grant(text: &str) -> Grant {
        let words: Vec<&str> = text.split(' ').collect();
        let principal = Principal::parse(words[0]).expect("principal");
        let role = Role::parse(words[1]).expect("role");
        let binding = Binding { principal, role, scope: Scope::parse(words[2]).expect("scope") };
        Grant { binding, expires: words.get(3).map(|ttl| NOW.after(ttl.parse().expect("duration"))) }
    }

    /// Returns the commands that are proposed for `grant` if it covered `uses`. Denied uses start with `!`.
    fn commands(grant: Grant, uses: &[&str], history: &History, named_roles: &[Role]) -> String {
        let Binding { principal, role, scope } = &grant.binding;
        let call = |text: &&str| {
            let (action, resource) = text.trim_start_matches('!').split_once(' ').expect("two words");
            Call {
                principal: principal.to_string(),
                action: *Action::ALL.iter().find(|known| known.name() == action).expect("action"),
                resource: format!("namespaces/{resource}"),
                groups: Vec::new(),
                context: Vec::new(),
                unrecorded: BTreeSet::new(),
                was_allowed: !text.starts_with('!'),
            }
        };
        let calls: Vec<Call> = uses.iter().map(call).collect();
        let covering =
            CoveringBinding { principal: principal.to_string(), role: role.to_string(), scope: scope.to_string() };
        let evaluation = Evaluation { bindings: vec![covering], ..Evaluation::default() };
        let replayed: Vec<_> =
            calls.iter().map(|call| Replayed { call, count: 1, evaluation: evaluation.clone() }).collect();
        let named_roles = named_roles.iter().copied().collect();
        let advice = Evidence { history, replayed: &replayed, named_roles, now: NOW }.advise(&[grant], &[]);
        let commands = advice.unused_bindings.into_iter().chain(advice.broad_bindings).flat_map(|found| found.commands);
        commands.collect::<Vec<_>>().join("; ").replace("chancery role ", "").replace(" operators/al", "")
    }

    #[test]
    fn bindings_shrink_to_what_was_used() {
        let many = ["Decrypt pay/keys/a", "Decrypt pay/keys/b", "Decrypt pay/keys/c", "Encrypt pay/keys/d"];
        let table: [(&str, &[&str], &str); 11] = [
            ("operators/al key-user namespaces/pay", &["!Decrypt pay/keys/a"], "revoke key-user --namespace pay"),
            ("operators/al key-signer cluster", &["Decrypt pay/keys/a"], "revoke key-signer --cluster-wide"),
            (
                "operators/al key-user namespaces/pay 2h",
                &["Decrypt pay/keys/a"],
                "grant key-decrypter --namespace pay --key a --ttl 120m; revoke key-user --namespace pay",
            ),
            ("operators/al key-user cluster", &many, "grant key-user --namespace pay; revoke key-user --cluster-wide"),
            ("operators/al key-user namespaces/pay", &many, ""),
            ("operators/al key-decrypter namespaces/pay/keys/a", &["Decrypt pay/keys/a"], ""),
            ("operators/al key-decrypter namespaces/pay/labels/env=prod", &["Decrypt pay/keys/a"], ""),
            ("operators/al key-admin namespaces/pay", &["CreateKey pay/keys/a"], ""),
            ("operators/al admin cluster", &[], ""),
            ("operators/al admin cluster 1h", &[], "revoke admin --cluster-wide"),
            ("users/corp/$(o'x) auditor cluster", &[], r"revoke 'users/corp/$(o'\''x)' auditor --cluster-wide"),
        ];
        for (binding, uses, expected) in table {
            assert_eq!(commands(grant(binding), uses, &History::default(), &[]), expected, "{binding}");
        }
    }

    #[test]
    fn role_that_a_policy_names_is_kept() {
        let grant = grant("operators/al key-signer namespaces/pay/keys/a");
        assert_eq!(commands(grant, &["Decrypt pay/keys/a"], &History::default(), &[Role::KeySigner]), "");
    }

    #[test]
    fn nothing_is_unused_after_a_truncated_search() {
        let text = r#"@id("a") forbid (principal, action, resource); @id("b") forbid (principal, action, resource);"#;
        let policies = [Policy { name: "policies/p".into(), text: text.into(), ..Policy::default() }];
        for (is_truncated, bindings, statements) in [(false, 1, "policies/p#b"), (true, 0, "")] {
            let history =
                History { is_truncated, statements: ["policies/p#a".to_owned()].into(), ..History::default() };
            let evidence = Evidence { history: &history, replayed: &[], named_roles: BTreeSet::new(), now: NOW };
            let advice = evidence.advise(&[grant("operators/al auditor cluster")], &policies);
            assert_eq!(advice.unused_bindings.len(), bindings);
            assert_eq!(advice.unused_statements.into_iter().map(|found| found.name).collect::<String>(), statements);
        }
    }

    #[test]
    fn review_is_due_by_annotation_or_after_ninety_days() {
        for (annotation, age_days, is_overdue) in [
            ("", 89, false),
            ("", 91, true),
            (r#"@review_by("2027-01-15")"#, 91, false),
            (r#"@review_by("2027-01-14")"#, 1, true),
            (r#"@review_by("soon")"#, 1, true),
        ] {
            let stored = Policy {
                name: "policies/p".into(),
                text: format!("{annotation} forbid (principal, action, resource);"),
                update_time: Some(to_wire_time(NOW.before(Millis::from_days(age_days)))),
                ..Policy::default()
            };
            assert_eq!(overdue(&stored, NOW).is_some(), is_overdue, "{annotation} {age_days}");
        }
    }
}
