//! The members of a group.

use serde::{Deserialize, Serialize};

use crate::limits::EXTERNAL_GROUP_BYTES_MAX;
use crate::{AttestorName, IdentityProviderName, Principal};

/// One item in a group's list of members. It stands for one principal or for a changing set of them.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Member {
    /// One operator, user, workload or agent. Groups cannot be nested.
    Principal(Principal),
    /// The users in one of an identity provider's groups, `identityProviders/{provider}/groups/{group}`.
    External {
        /// The identity provider.
        #[serde(rename = "issuer")]
        provider: IdentityProviderName,
        /// A value of the identity provider's groups claim, or the display name of a group that it provisioned with
        /// SCIM.
        group: String,
    },
    /// Every agent that an attestor admitted, `attestors/{name}`.
    Attestor(AttestorName),
}

impl Member {
    /// The forms that [`Self::parse`] accepts, for error messages.
    pub const FORMS: &str = "operators/NAME, users/PROVIDER/NAME, agents/NAME, a SPIFFE ID, \
                             identityProviders/PROVIDER/groups/GROUP or attestors/NAME";

    /// Parses the `Display` form. Returns `None` for a principal that cannot be a member, such as a group or a node.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text.split_once('/')? {
            ("attestors", name) => AttestorName::parse(name).ok().map(Self::Attestor),
            ("identityProviders", rest) => {
                let (provider, group) = rest.split_once("/groups/")?;
                let provider = IdentityProviderName::parse(provider).ok()?;
                let is_valid =
                    (1..=EXTERNAL_GROUP_BYTES_MAX).contains(&group.len()) && !group.chars().any(char::is_control);
                is_valid.then(|| Self::External { provider, group: group.to_owned() })
            }
            _ => match Principal::parse(text)? {
                principal @ (Principal::Operator(_)
                | Principal::User(_)
                | Principal::Workload(_)
                | Principal::Agent(_)) => Some(Self::Principal(principal)),
                _ => None,
            },
        }
    }
}

impl std::fmt::Display for Member {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Principal(principal) => write!(f, "{principal}"),
            Self::External { provider, group } => write!(f, "identityProviders/{provider}/groups/{group}"),
            Self::Attestor(name) => write!(f, "attestors/{name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_members_parse() {
        for text in [
            "operators/root",
            "users/corp/alice",
            "agents/edge",
            "spiffe://td/ns/a/b",
            "identityProviders/corp/groups/Site Reliability",
            "identityProviders/corp/groups//parent/groups/child",
            "attestors/k8s",
        ] {
            assert_eq!(Member::parse(text).map(|member| member.to_string()).as_deref(), Some(text));
        }
        for text in [
            "",
            "seal",
            "groups/sre",
            "nodes/1",
            "identityProviders/corp",
            "identityProviders/corp/groups/",
            "identityProviders/a/groups/\n",
        ] {
            assert_eq!(Member::parse(text), None, "{text}");
        }
    }
}
