//! Finds the conditions that Cedar accepts but that cannot work: those that read an attribute which the statement's
//! requests never have, or compare an attribute with a string that it never equals. A `forbid` with such a condition
//! would silently allow what it is meant to stop.

use std::cell::RefCell;

use cedar_policy::ActionConstraint;
use cedar_policy::pst::{BinaryOp, Clause, Expr, Literal, PatternElem, Var};
use types::{Action, CredentialKind, Labels, NamespaceName, RiskLevel, Role, SpiffeId, TrustDomain};

use crate::attributes::Attributes;
use crate::hypothetical::is_fingerprint;
use crate::names;
use crate::request::VaultRequest;
use crate::rule::Rule;
use crate::schema::{Kind, Uid};

/// A condition that cannot work.
pub(crate) struct Defect {
    /// The text that the error points to.
    pub(crate) text: String,
    pub(crate) message: String,
}

/// Checks the conditions of a statement whose scope matches these types of principal, action and resource.
pub(crate) fn check(rule: &Rule, types: &[(Kind, Action, Kind)]) -> Result<(), Defect> {
    for policy in rule.cedar.policies().filter(|_| rule.is_conditional) {
        let named: Vec<Uid> = match policy.action_constraint() {
            ActionConstraint::Any => Vec::new(),
            ActionConstraint::Eq(uid) => vec![Uid::of(&uid)],
            ActionConstraint::In(uids) => uids.iter().map(Uid::of).collect(),
        };
        let is_named = |action: &Action| named.iter().any(|uid| uid.id == action.name());
        let named: Vec<Action> = rule.actions.iter().copied().filter(is_named).collect();
        let tree = policy
            .to_pst()
            .map_err(|error| Defect { text: String::new(), message: format!("cannot check the statement: {error}") })?;
        let first = RefCell::new(Ok(()));
        let visit = |expr: &Expr| -> Option<()> {
            if first.borrow().is_ok() {
                *first.borrow_mut() = check_read(expr, types, &named).and_then(|()| check_comparison(expr));
            }
            None
        };
        for Clause::When(expr) | Clause::Unless(expr) in tree.body().clauses() {
            expr.reduce(&visit, &|(), ()| (), ());
        }
        first.into_inner()?;
    }
    Ok(())
}

/// Returns the actions whose handlers fill in a context attribute, if the schema declares it for others too.
fn filling_actions(path: &str) -> Option<&'static [Action]> {
    use Action as A;
    Some(match path {
        "context.settings.labels" => &[A::CreateKey, A::ImportKey, A::UpdateKey, A::CreateEntry, A::UpdateEntry],
        "context.settings.rotation_period" | "context.settings.exportable" => {
            &[A::CreateKey, A::ImportKey, A::UpdateKey]
        }
        "context.settings.ttl" => &[
            A::CreateEntry,
            A::UpdateEntry,
            A::CreateCertificate,
            A::GrantRole,
            A::CreateAccessToken,
            A::CreateScimToken,
        ],
        "context.settings.role" => &[A::GrantRole, A::RevokeRole],
        "context.settings.profile" => &[A::CreateCertificate],
        "context.settings.names" => &[A::CreateEntry, A::UpdateEntry, A::CreateCertificate],
        "context.recipient" => &[A::Decrypt, A::GenerateDataKey, A::AsymmetricDecrypt, A::DecryptForSubject],
        "context.encryption_context" => {
            &[A::Encrypt, A::Decrypt, A::GenerateDataKey, A::ReEncrypt, A::EncryptForSubject, A::DecryptForSubject]
        }
        _ => return None,
    })
}

/// Checks that some request in the scope has the context attribute that `expr` reads, and that no action in `named`
/// always leaves it empty.
fn check_read(expr: &Expr, types: &[(Kind, Action, Kind)], named: &[Action]) -> Result<(), Defect> {
    let path = match expr {
        Expr::HasAttr { expr, attrs } => {
            path_of(expr).map(|base| attrs.iter().fold(base, |path, name| format!("{path}.{name}")))
        }
        _ => path_of(expr),
    };
    let Some(path) = path else { return Ok(()) };
    let Some(name) = path.strip_prefix("context.").and_then(|rest| rest.split('.').next()) else { return Ok(()) };
    let defect = |problem: String| {
        let text = path.rsplit('.').next().unwrap_or_default().to_owned();
        Err(Defect { text, message: format!("`{path}` {problem}") })
    };
    let is_declared = |action: Action| Attributes::for_action(action).iter().any(|(_, declared)| declared == name);
    if let Some(filling) = filling_actions(&path) {
        let list = || filling.iter().map(|action| action.name()).collect::<Vec<_>>().join(", ");
        if let Some(action) = named.iter().find(|action| is_declared(**action) && !filling.contains(action)) {
            let action = action.name();
            return defect(format!(
                "is never set for {action}: use another statement for it. It is set for {}",
                list()
            ));
        }
        if !types.iter().any(|(_, action, _)| filling.contains(action)) {
            return defect(format!("is never set for this statement's actions. It is set for {}", list()));
        }
    }
    // Cedar accepts `has` for any name, and `context has settings.nmaes` is false.
    let field = path.strip_prefix("context.settings.").and_then(|rest| rest.split('.').next());
    let is_unknown = field.is_some_and(|field| filling_actions(&format!("context.settings.{field}")).is_none());
    if is_unknown || !types.iter().any(|(_, action, _)| is_declared(*action)) {
        return defect("does not exist for this statement's actions: see `chancery policy schema`".to_owned());
    }
    let has_principal = |kinds: &[Kind]| types.iter().any(|(principal, ..)| kinds.contains(principal));
    match name {
        "login_age" | "device_compliant" if !has_principal(&[Kind::User]) => {
            defect("is set only if the principal is a user: for traffic, use `context.user`".to_owned())
        }
        "posture" if !has_principal(&[Kind::Workload, Kind::Agent]) => {
            defect("is set only if the principal is a workload or an agent".to_owned())
        }
        _ => Ok(()),
    }
}

/// Checks the strings with which `expr` compares an attribute.
fn check_comparison(expr: &Expr) -> Result<(), Defect> {
    use BinaryOp as Op;
    let never = |text: &str, path: &str, advice: &str| {
        Err(Defect { text: format!("\"{text}"), message: format!("`{text}` can never match `{path}`: {advice}") })
    };
    match expr {
        Expr::BinaryOp { op: Op::Eq | Op::NotEq | Op::Contains | Op::ContainsAll | Op::ContainsAny, left, right } => {
            for (attribute, other) in [(left, right), (right, left)] {
                let Some(path) = path_of(attribute) else { continue };
                for text in strings(other) {
                    if let Some(advice) = advice(&path, text) {
                        return never(text, &path, &advice);
                    }
                }
            }
        }
        Expr::BinaryOp { op: Op::HasTag | Op::GetTag, left, right } => {
            if let Some(path) = path_of(left).filter(|path| has_labels(path))
                && let Some(key) = strings(right).into_iter().find(|key| Labels::new([(*key, "")]).is_err())
            {
                return never(key, &path, LABEL_ADVICE);
            }
        }
        Expr::Like { expr, pattern } => {
            let character = |element: &PatternElem| if let PatternElem::Char(found) = element { *found } else { '*' };
            let text = pattern.iter().map(character).collect::<String>();
            let path = path_of(expr).unwrap_or_default();
            if let Some(advice) = pattern_advice(&path, &text) {
                return never(&text, &path, &advice);
            }
        }
        _ => {}
    }
    Ok(())
}

const LABEL_ADVICE: &str = "labels have only letters, digits, spaces and `_.:/+-@`, and in a value `=`";
const PATH_ADVICE: &str = "a path starts with `/`, is percent-encoded, and has no query, `//` or dot segment";

/// Returns what to write instead if the attribute at `path` never equals or contains `text`.
fn advice(path: &str, text: &str) -> Option<String> {
    // All names have the same syntax.
    let is_name = NamespaceName::parse(text).is_ok();
    let is_id = |text: &str| SpiffeId::parse(text).is_ok_and(|id| id.to_string() == text);
    let (is_valid, advice) = match path {
        "context.settings.names" => {
            return match names::canonical(text) {
                Some(name) => (name != text).then(|| format!("write `{name}`")),
                None => Some("write one DNS name, wildcard, IP address or template".to_owned()),
            };
        }
        "context.settings.role" => {
            let roles = || format!("the roles are {}", Role::ALL.map(Role::as_str).join(", "));
            return Role::parse(text).is_none().then(roles);
        }
        "context.credential" => {
            (CredentialKind::parse(text).is_some(), "use key, x509-svid, jwt-svid, jwt, login or login-role")
        }
        "context.risk" | "context.user.risk" => {
            (RiskLevel::parse(text).is_some_and(|level| level.as_str() == text), "use low, medium or high")
        }
        "context.recipient" => (is_fingerprint(text), "write the SHA-256 of a DER public key in lowercase hex"),
        "context.vault.operation" => {
            (VaultRequest::OPERATIONS.contains(&text), "use create, read, update, delete or list")
        }
        "context.method" => (
            !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_uppercase() || matches!(byte, b'-' | b'_')),
            "write one method in capitals, such as `GET`",
        ),
        "context.path" => (text.starts_with('/') && is_normalized(text), PATH_ADVICE),
        "context.settings.profile"
        | "resource.name"
        | "principal.identity_provider"
        | "context.user.identity_provider" => {
            (is_name, "write only the name, in lowercase letters, digits and hyphens")
        }
        "resource.algorithm" => {
            (is_name || text.is_empty(), "write it as the command line does, such as `aes-256-gcm`")
        }
        "principal.id" | "resource.id" => (is_id(text), "write one SPIFFE ID, with a lowercase trust domain"),
        "principal.path" | "resource.path" => (
            text.starts_with('/') && is_id(&format!("spiffe://td{text}")),
            "write the path of one SPIFFE ID, such as `/ns/pay/api`",
        ),
        "principal.trust_domain" => (
            TrustDomain::parse(text).is_ok_and(|domain| domain.as_str() == text),
            "write it in lowercase, without `spiffe://`",
        ),
        LABEL_VALUE => (Labels::new([("key", text)]).is_ok(), LABEL_ADVICE),
        _ => return None,
    };
    (!is_valid).then(|| advice.to_owned())
}

/// Like [`advice`], for a `like` pattern. Of a pattern with wildcards, only the letter case is checked.
fn pattern_advice(path: &str, pattern: &str) -> Option<String> {
    if !pattern.contains('*') {
        return advice(path, pattern);
    }
    let (is_valid, advice) = match path {
        "context.path" => (pattern.starts_with(['/', '*']) && is_normalized(pattern), PATH_ADVICE),
        "context.method" => (!pattern.bytes().any(|byte| byte.is_ascii_lowercase()), "write it in capitals"),
        // The path of a SPIFFE ID may have capitals.
        "principal.id" | "resource.id" | "principal.path" | "resource.path" => return None,
        // Every other attribute that `advice` knows is in lowercase, and so rejects a capital.
        _ => (
            advice(path, "A").is_none() || !pattern.bytes().any(|byte| byte.is_ascii_uppercase()),
            "write it in lowercase",
        ),
    };
    (!is_valid).then(|| advice.to_owned())
}

fn is_normalized(path: &str) -> bool {
    path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'?')
        && !path.contains("//")
        && !path.split('/').any(|segment| matches!(segment, "." | ".."))
}

/// What [`path_of`] returns for the value of a label.
const LABEL_VALUE: &str = "getTag()";

/// Returns the dotted name of the attribute that `expr` reads, such as `context.settings.names`.
fn path_of(expr: &Expr) -> Option<String> {
    match expr {
        Expr::Var(Var::Context) => Some("context".to_owned()),
        Expr::Var(Var::Principal) => Some("principal".to_owned()),
        Expr::Var(Var::Resource) => Some("resource".to_owned()),
        Expr::GetAttr { expr, attr } => Some(format!("{}.{attr}", path_of(expr)?)),
        Expr::BinaryOp { op: BinaryOp::GetTag, left, .. } => {
            has_labels(&path_of(left)?).then(|| LABEL_VALUE.to_owned())
        }
        _ => None,
    }
}

fn has_labels(path: &str) -> bool {
    matches!(path, "resource" | "context.settings.labels")
}

/// Returns the strings that `expr` is, or has as elements.
fn strings(expr: &Expr) -> Vec<&str> {
    match expr {
        Expr::Literal(Literal::String(text)) => vec![text.as_str()],
        Expr::Set(elements) => elements.iter().flat_map(|element| strings(element)).collect(),
        _ => Vec::new(),
    }
}
