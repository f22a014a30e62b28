//! Checks of access control: dual control, MFA, stale access and least privilege.

use std::collections::BTreeMap;

use types::Millis;

use super::{Check, DAY, Outcome};
use crate::facts::{Facts, INACTIVITY_MAX, KeyBinding, Search};

const ADMINS_MAX: usize = 10;
/// How long an expired operator may keep its roles while it waits for a renewal.
const EXPIRY_GRACE: Millis = Millis::from_days(7);

pub(super) static CHECKS: &[Check] = &[
    Check {
        id: "dual-control",
        title: "Sensitive changes need a second admin",
        description: "Fails unless approval rules are set. With them, an admin's changes need approval, except \
                      emergency stops, and the `admin` role cannot use keys.",
        remediation: "chancery auth approval set-rules --required 1",
        rule: dual_control,
    },
    Check {
        id: "login-mfa",
        title: "Logins need multi-factor authentication",
        description: "Fails for an identity provider of logins unless the cluster policies read `context.mfa` and deny \
                      a simulated admin without MFA who grants a role, creates a key or decrypts. Operators use \
                      enrolled keys and are not examined. The single sign-on guide has the policy.",
        remediation: "chancery apply require-mfa.cedar --cluster-wide",
        rule: login_mfa,
    },
    Check {
        id: "user-deprovisioning",
        title: "Users lose access when they leave",
        description: "Fails for an identity provider of logins that has provisioned no user with SCIM and whose \
                      security events are not accepted. Give the new token to the identity provider.",
        remediation: "chancery auth identity-provider create-scim-token PROVIDER",
        rule: user_deprovisioning,
    },
    Check {
        id: "inactive-operators",
        title: "Unused operators are revoked within 90 days",
        description: "Fails for an unexpired operator that enrolled more than 90 days ago and has no audit record in \
                      the last 90 days.",
        remediation: "chancery auth operator revoke OPERATOR",
        rule: inactive_operators,
    },
    Check {
        id: "expired-operators",
        title: "Expired operators hold no roles",
        description: "Fails for an operator that expired more than 7 days ago and still has a role, which enrolling \
                      the name again would reactivate.",
        remediation: "chancery auth operator revoke OPERATOR",
        rule: expired_operators,
    },
    Check {
        id: "break-glass-review",
        title: "Emergency admins are reviewed within a day",
        description: "Fails for an unexpired operator that a break-glass recovery flagged more than a day ago. An \
                      unflagged admin clears the flag by revoking the operator or by enrolling its key again.",
        remediation: "chancery auth operator revoke OPERATOR",
        rule: break_glass_review,
    },
    Check {
        id: "admin-count",
        title: "At most ten principals are admins",
        description: "Fails if more than ten principals have the admin role, directly or through a group. A group of \
                      an identity provider counts as one, because its size is unknown.",
        remediation: "chancery role revoke PRINCIPAL admin --cluster-wide",
        rule: admin_count,
    },
    Check {
        id: "plaintext-role-scope",
        title: "Roles that decrypt are limited to a namespace",
        description: "Fails for a principal or group with a cluster-wide role that decrypts or unmasks. The admin \
                      role and `permit` policies are not examined.",
        remediation: "chancery role revoke PRINCIPAL ROLE --cluster-wide",
        rule: plaintext_role_scope,
    },
    Check {
        id: "separation-of-duties",
        title: "Key managers other than admins cannot decrypt",
        description: "Fails for a principal or group that is granted both a role that manages keys and a role that \
                      decrypts or unmasks in one namespace. The admin role, roles inherited from groups and `permit` \
                      policies are not examined.",
        remediation: "chancery role revoke PRINCIPAL ROLE --namespace NAMESPACE",
        rule: separation_of_duties,
    },
];

fn dual_control(facts: &Facts) -> Outcome {
    let evidence = if facts.requires_approvals { "Approval rules are set." } else { "No approval rules are set." };
    Outcome::cluster(facts.requires_approvals, evidence.to_owned())
}

fn login_mfa(facts: &Facts) -> Outcome {
    Outcome::each("identity providers of logins", &facts.login_providers, |provider| {
        (!provider.requires_mfa).then(|| (&provider.resource, "no cluster policy requires MFA of its users".to_owned()))
    })
}

fn user_deprovisioning(facts: &Facts) -> Outcome {
    Outcome::each("identity providers of logins", &facts.login_providers, |provider| {
        (!provider.reports_departures).then(|| (&provider.resource, "uses neither SCIM nor security events".to_owned()))
    })
}

fn inactive_operators(facts: &Facts) -> Outcome {
    let operators = || facts.operators.iter().filter(|operator| facts.time < operator.expires);
    let outcome = Outcome::each("unexpired operators", operators(), |operator| {
        let is_inactive = operator.recent_activity == Search::NotFound;
        is_inactive.then(|| (&operator.resource, format!("has made no call in the last {INACTIVITY_MAX}")))
    });
    let unknown = operators().filter(|operator| operator.recent_activity == Search::Unknown).count();
    outcome.with_unknown(unknown, "Operators for which the search of the audit logs does not cover the period")
}

fn expired_operators(facts: &Facts) -> Outcome {
    Outcome::each("operators", &facts.operators, |operator| {
        let is_stale = operator.has_roles && facts.time.since(operator.expires) > EXPIRY_GRACE;
        is_stale.then(|| (&operator.resource, format!("expired at {} and still has roles", operator.expires)))
    })
}

fn break_glass_review(facts: &Facts) -> Outcome {
    let operators = facts.operators.iter().filter(|operator| facts.time < operator.expires);
    Outcome::each("unexpired operators", operators, |operator| {
        let time = operator.recovered.filter(|time| facts.time.since(*time) > DAY)?;
        Some((&operator.resource, format!("became an admin through a recovery at {time}")))
    })
}

fn admin_count(facts: &Facts) -> Outcome {
    let count = facts.admins.len();
    let mut names: Vec<&str> = facts.admins.iter().take(2 * ADMINS_MAX).map(String::as_str).collect();
    if names.len() < count {
        names.push("...");
    }
    Outcome::cluster(count <= ADMINS_MAX, format!("Admins: {count} ({}).", names.join(", ")))
}

fn plaintext_role_scope(facts: &Facts) -> Outcome {
    let bindings = facts.key_bindings.iter().filter(|binding| binding.reads_plaintext);
    Outcome::each("bindings of roles that decrypt or unmask", bindings, |binding| {
        binding.namespace.is_none().then(|| (&binding.principal, format!("has {} cluster-wide", binding.role)))
    })
}

fn separation_of_duties(facts: &Facts) -> Outcome {
    // The namespaces in which each principal manages keys. `None` is the whole cluster.
    let mut managed = BTreeMap::<&str, BTreeMap<Option<&str>, &KeyBinding>>::new();
    for binding in facts.key_bindings.iter().filter(|binding| !binding.reads_plaintext) {
        managed.entry(binding.principal.as_str()).or_default().insert(binding.namespace.as_deref(), binding);
    }
    let bindings = facts.key_bindings.iter().filter(|binding| binding.reads_plaintext);
    Outcome::each("bindings of roles that decrypt or unmask", bindings, |binding| {
        let managed = managed.get(binding.principal.as_str())?;
        let other = match binding.namespace.as_deref() {
            Some(namespace) => managed.get(&Some(namespace)).or_else(|| managed.get(&None)),
            None => managed.values().next(),
        }?;
        let place = binding.namespace.as_deref().or(other.namespace.as_deref()).unwrap_or("every namespace");
        Some((&binding.principal, format!("has {} and {} in {place}", other.role, binding.role)))
    })
}
