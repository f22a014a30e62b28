//! Journal events about users, groups, identity providers, policies, ACME accounts and external authorities.

use serde::{Deserialize, Serialize};
use types::{
    GroupName, IdentityProviderName, KeyName, LoginRoleName, Member, NamespaceName, OperatorName, PolicyName, RiskLevel,
};

/// A reversible change that took access away, or may have. The replicated state stores it in the same form.
///
/// Each `principal` is the text of the key under which signals are stored. It is not hashed, because a restore must
/// also create the signals of users that the backup does not know.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum AccessEvent {
    /// An operator was suspended.
    OperatorSuspended {
        /// The operator.
        name: OperatorName,
        /// When the suspension ends, in Unix milliseconds.
        until_ms: u64,
    },
    /// A member was removed from a group.
    MemberRemoved {
        /// The group.
        group: GroupName,
        /// The result of [`AccessEvent::member_hash`].
        member_sha256: String,
    },
    /// A group gained members, directly or through SCIM. A policy may forbid them something.
    GroupExtended {
        /// The group.
        group: GroupName,
    },
    /// A group was deleted.
    GroupDeleted {
        /// The group.
        group: GroupName,
    },
    /// A policy was created, replaced or deleted.
    PolicyChanged {
        /// The policy's namespace, or `None` for a cluster policy.
        namespace: Option<NamespaceName>,
        /// The policy.
        policy: PolicyName,
    },
    /// A key's labels changed. Role bindings and policies may depend on them.
    KeyRelabeled {
        /// The key's namespace.
        namespace: NamespaceName,
        /// The key.
        key: KeyName,
    },
    /// An identity provider's settings changed.
    #[serde(rename = "issuer_changed")]
    ProviderChanged {
        /// The identity provider.
        #[serde(rename = "issuer")]
        provider: IdentityProviderName,
    },
    /// An identity provider was deleted.
    #[serde(rename = "issuer_deleted")]
    ProviderDeleted {
        /// The identity provider.
        #[serde(rename = "issuer")]
        provider: IdentityProviderName,
    },
    /// A SCIM token was revoked.
    ScimTokenRevoked {
        /// The token's public ID.
        id: String,
    },
    /// A provisioned user was deleted or renamed.
    ScimUserWithdrawn {
        /// The identity provider.
        #[serde(rename = "issuer")]
        provider: IdentityProviderName,
        /// The user's SCIM ID.
        id: String,
    },
    /// A provisioned group was deleted or renamed.
    ScimGroupWithdrawn {
        /// The identity provider.
        #[serde(rename = "issuer")]
        provider: IdentityProviderName,
        /// The group's SCIM ID.
        id: String,
    },
    /// Users were removed from a provisioned group.
    ScimMembersRemoved {
        /// The identity provider.
        #[serde(rename = "issuer")]
        provider: IdentityProviderName,
        /// The group's SCIM ID.
        id: String,
        /// The users' SCIM IDs.
        users: Vec<String>,
    },
    /// A user's name or external ID was deactivated.
    UserDeactivated {
        /// The identifier.
        principal: String,
        /// When it was deactivated, in Unix milliseconds.
        time_ms: u64,
    },
    /// One or all of a user's sessions were revoked.
    SessionsRevoked {
        /// The user or session.
        principal: String,
        /// Authentications up to this time are rejected, in Unix milliseconds.
        time_ms: u64,
    },
    /// A risk level other than `low` was set.
    RiskRaised {
        /// The principal.
        principal: String,
        /// The level.
        risk: RiskLevel,
        /// When the level changed, in Unix milliseconds.
        time_ms: u64,
    },
    /// A user's device was reported as not compliant.
    DeviceNoncompliant {
        /// The user.
        principal: String,
        /// When the status changed, in Unix milliseconds.
        time_ms: u64,
    },
    /// An ACME key was deleted.
    AcmeKeyDeleted {
        /// The key's namespace.
        namespace: NamespaceName,
        /// The key's ID.
        id: String,
    },
    /// An ACME account was deactivated.
    AcmeAccountDeactivated {
        /// The account's namespace.
        namespace: NamespaceName,
        /// The account's ID.
        id: String,
    },
    /// An ACME account replaced its key.
    AcmeAccountKeyChanged {
        /// The account's namespace.
        namespace: NamespaceName,
        /// The account's ID.
        id: String,
        /// How many times it has replaced its key, including this time.
        key_changes: u32,
    },
    /// A login role was deleted, or changed so that it may accept less.
    LoginRoleWithdrawn {
        /// The role.
        name: LoginRoleName,
    },
    /// A secret ID or fixed token of a login role was revoked.
    LoginSecretRevoked {
        /// Its public ID.
        id: String,
    },
    /// An external authority was removed from the bundle.
    ExternalAuthorityRemoved {
        /// `x509:` and the SHA-256 of a root, or `jwt:` and the ID and hash of a JWT key.
        name: String,
    },
    /// The SVIDs of external authorities can no longer call the API.
    ExternalApiDisabled,
    /// A principal can no longer synchronize the external authorities.
    ExternalSyncEnded,
    /// All external authorities were removed.
    ExternalAuthoritiesDeleted,
}

impl AccessEvent {
    /// Returns the SHA-256 of a member's text in hex, which keeps its name out of the journal. The text of an
    /// identity provider's group has its former prefix, so that the hashes in existing journals still match.
    #[must_use]
    pub fn member_hash(member: &Member) -> String {
        let text = match member {
            Member::External { provider, group } => format!("issuers/{provider}/groups/{group}"),
            Member::Principal(_) | Member::Attestor(_) => member.to_string(),
        };
        hex::encode(crypto::hash::sha256(text.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_of_a_providers_group_matches_existing_journals() {
        let member = Member::parse("identityProviders/corp/groups/SRE").expect("valid member");
        assert_eq!(
            AccessEvent::member_hash(&member),
            "463fd55f5311ae2050c95fbfd47b489514ccf5fd090e28c90e30977c85ca2c68"
        );
    }
}
