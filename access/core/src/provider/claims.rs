//! Reads the claims on which a restriction may depend. Each is understood or rejected, and never treated as empty.

use std::collections::BTreeSet;

use ca::attest::{claim_values, find_claim};
use serde_json::{Map, Value};

use super::Claims;
use crate::limits::USER_GROUPS_BYTES_MAX;

/// Returns the values of all claims, by path and by literal name. A literal name takes precedence.
pub(super) fn values(token: &Map<String, Value>) -> Claims {
    let mut claims = claim_values(token);
    for name in token.keys().filter(|name| name.contains(['/', '~'])) {
        let values = claims.get(&name.replace('~', "~0").replace('/', "~1")).cloned().unwrap_or_default();
        claims.insert(name.clone(), values);
    }
    if let Some(scopes) = claims.get_mut("scope") {
        *scopes = scopes.iter().flat_map(|scope| scope.split_whitespace()).map(str::to_owned).collect();
    }
    claims
}

/// Returns the groups in the claim `name`, or `None` if the token has no such claim. `claims` is [`values`] of `token`.
///
/// # Errors
/// Fails if the user may have groups that the claim does not show, because a policy may forbid something to a group.
pub(super) fn groups(
    token: &Map<String, Value>,
    claims: &Claims,
    name: &str,
) -> Result<Option<BTreeSet<String>>, String> {
    let unreadable = || format!("the `{name}` claim must be one group name or a list of names");
    let groups = match find_claim(token, name).ok_or_else(unreadable)? {
        Value::Null => None,
        Value::String(text) if name != "scope" && may_be_list(text) => return Err(unreadable()),
        Value::String(_) | Value::Number(_) => claims.get(name),
        Value::Array(items) if items.iter().all(|item| item.is_string() || item.is_number()) => claims.get(name),
        Value::Array(_) | Value::Object(_) | Value::Bool(_) => return Err(unreadable()),
    };
    // A provider can replace a claim by a reference (OpenID Connect Core §5.6.2). Entra ID does so for a long list of
    // groups, even if it would have sent them in another claim, or it sets `hasgroups`.
    let is_reference = |claim: &str| match token.get("_claim_names") {
        None | Some(Value::Null) => false,
        Some(names) => names.as_object().is_none_or(|names| names.contains_key(claim)),
    };
    let has_more = is_reference("groups")
        || token.contains_key("groups:src1")
        || !matches!(token.get("hasgroups"), None | Some(Value::Null | Value::Bool(false)));
    let outermost = name.split('/').next().unwrap_or(name);
    if is_reference(name) || is_reference(outermost) || (has_more && groups.is_none_or(BTreeSet::is_empty)) {
        return Err(format!(
            "the identity provider left the user's groups out of the `{name}` claim, as it does if there are many"
        ));
    }
    let Some(groups) = groups else {
        let simplify = |text: &str| text.trim_start_matches('/').replace('.', "/").to_ascii_lowercase();
        let wanted = simplify(name);
        return match claims.keys().find(|other| *other != name && simplify(other) == wanted) {
            Some(other) => {
                Err(format!("the identity provider's groups claim is set to `{name}`, but the token has `{other}`"))
            }
            None => Ok(None),
        };
    };
    if groups.iter().map(String::len).sum::<usize>() > USER_GROUPS_BYTES_MAX {
        return Err(format!("the names of the user's groups exceed {USER_GROUPS_BYTES_MAX} bytes"));
    }
    Ok(Some(groups.clone()))
}

/// Returns whether a string may hold several names. The commas of an LDAP name such as `CN=a,OU=b` do not count.
fn may_be_list(text: &str) -> bool {
    (text.starts_with('[') && text.ends_with(']'))
        || text.starts_with("{\"")
        || text.contains([';', '\n'])
        || (text.contains(',') && !text.split(',').all(|part| part.contains('=')))
}
