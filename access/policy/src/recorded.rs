//! The part of a request's context that audit records keep, so that `policy diff` can replay the request.

use std::collections::BTreeSet;

use types::{CredentialKind, GroupName, Principal, RiskLevel, Time};

use crate::Request;
use crate::hypothetical::is_fingerprint;

/// The value of the audit detail `policy_context`: space-separated fields such as `credential=login mfa groups=a,b`.
///
/// Posture, settings and the encryption context are not recorded.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct RecordedContext {
    /// The kind of credential.
    pub credential: CredentialKind,
    /// Whether the principal presented a created access token.
    pub is_token: bool,
    /// Whether the user's identity provider reported multi-factor authentication.
    pub mfa: bool,
    /// When the user authenticated at its identity provider.
    pub authenticated_at: Option<Time>,
    /// The principal's risk level.
    pub risk: RiskLevel,
    /// Whether the user's device was compliant.
    pub device_compliant: Option<bool>,
    /// The fingerprint of the key that the response was to be encrypted to.
    pub recipient: Option<String>,
    /// A user's groups, which depend on its credential. `None` for other principals.
    pub groups: Option<BTreeSet<GroupName>>,
}

impl RecordedContext {
    /// Returns the audit detail for `request`, or `None` if its context is the default for its principal.
    #[must_use]
    pub fn encode(request: &Request) -> Option<String> {
        let context = &request.context;
        let mut fields = Vec::new();
        if context.credential != default_credential(&request.principal) {
            fields.push(format!("credential={}", context.credential.as_str()));
        }
        fields.extend(context.is_token.then(|| "token".to_owned()));
        fields.extend(context.mfa.then(|| "mfa".to_owned()));
        fields.extend(context.authenticated_at.map(|at| format!("authenticated_at_ms={}", at.0)));
        fields.extend((context.risk != RiskLevel::Low).then(|| format!("risk={}", context.risk.as_str())));
        fields.extend(context.device_compliant.map(|compliant| format!("device_compliant={compliant}")));
        fields.extend(context.recipient.as_ref().map(|recipient| format!("recipient={recipient}")));
        if matches!(request.principal, Principal::User(_)) {
            // Last, so that truncation of a long list makes the detail unparsable instead of dropping a field.
            let groups: Vec<&str> = request.groups.iter().map(GroupName::as_str).collect();
            fields.push(format!("groups={}", groups.join(",")));
        }
        (!fields.is_empty()).then(|| fields.join(" "))
    }

    /// Parses the detail of a record about `principal`. Returns `None` if it is malformed or truncated.
    #[must_use]
    pub fn parse(principal: &Principal, detail: Option<&str>) -> Option<Self> {
        let mut context = Self { credential: default_credential(principal), ..Self::default() };
        for field in detail.unwrap_or_default().split_whitespace() {
            match field.split_once('=').unwrap_or((field, "")) {
                ("credential", kind) => context.credential = CredentialKind::parse(kind)?,
                ("token", "") => context.is_token = true,
                ("mfa", "") => context.mfa = true,
                ("authenticated_at_ms", millis) => context.authenticated_at = Some(Time(millis.parse().ok()?)),
                ("risk", level) => context.risk = RiskLevel::parse(level)?,
                ("device_compliant", compliant) => context.device_compliant = Some(compliant.parse().ok()?),
                ("recipient", recipient) if is_fingerprint(recipient) => context.recipient = Some(recipient.to_owned()),
                ("groups", names) => {
                    let groups = names.split_terminator(',').map(|name| GroupName::parse(name).ok());
                    context.groups = Some(groups.collect::<Option<_>>()?);
                }
                _ => return None,
            }
        }
        Some(context)
    }
}

const fn default_credential(principal: &Principal) -> CredentialKind {
    match principal {
        Principal::Workload(_) => CredentialKind::X509Svid,
        _ => CredentialKind::Key,
    }
}

#[cfg(test)]
mod tests {
    use types::Action;

    use super::*;
    use crate::{Context, Resource};

    fn request(principal: &str, context: Context) -> Request {
        Request {
            principal: Principal::parse(principal).expect("valid principal"),
            groups: ["dev", "sre"].map(|name| GroupName::parse(name).expect("valid name")).into(),
            roles: BTreeSet::new(),
            action: Action::Decrypt,
            resource: Resource::Cluster,
            context,
        }
    }

    #[test]
    fn default_context_is_not_recorded() {
        assert_eq!(RecordedContext::encode(&request("operators/root", Context::default())), None);
        let svid = Context { credential: CredentialKind::X509Svid, ..Context::default() };
        assert_eq!(RecordedContext::encode(&request("spiffe://td/ns/a/b", svid)), None);
    }

    #[test]
    fn login_context_round_trips_unless_truncated() {
        let credential = CredentialKind::Login;
        let authenticated_at = Some(Time(7));
        let risk = RiskLevel::High;
        let is_token = true;
        let mfa = true;
        let device_compliant = Some(false);
        let recipient = Some("0a".repeat(32));
        let context = Context {
            credential,
            is_token,
            mfa,
            authenticated_at,
            risk,
            device_compliant,
            recipient: recipient.clone(),
            ..Context::default()
        };
        let request = request("users/corp/alice", context);
        let detail = RecordedContext::encode(&request).expect("not the default");
        let groups = Some(request.groups.clone());
        let expected =
            RecordedContext { credential, is_token, mfa, authenticated_at, risk, device_compliant, recipient, groups };
        assert_eq!(RecordedContext::parse(&request.principal, Some(&detail)), Some(expected));
        assert_eq!(RecordedContext::parse(&request.principal, Some(&format!("{detail}~"))), None);
    }
}
