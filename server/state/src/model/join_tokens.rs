//! Join tokens for nodes and agents.

use serde::{Deserialize, Serialize};
use types::{AgentName, EarlierDeadline, NamespaceName, NodeId, Principal, Time, TokenId};

/// A change to a join token.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum JoinTokenCommand {
    /// Stores the hash of a new join token.
    Create {
        /// Public ID of the token.
        id: TokenId,
        /// SHA-256 of the token's secret.
        secret_hash: [u8; 32],
        /// What the token admits.
        kind: JoinKind,
        /// When the token expires.
        expires: Time,
        /// Namespaces whose identities the agent may deliver. If empty, the agent keeps its current namespaces, or gets
        /// `default` if it has none.
        allowed_namespaces: Vec<NamespaceName>,
    },
    /// Revokes an unused join token.
    Revoke {
        /// The token.
        id: TokenId,
    },
}

/// What a join token admits.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum JoinKind {
    /// A new node.
    Node,
    /// The agent with this name.
    Agent(AgentName),
    /// A node that replaces the given node, which is removed once the new one is a voter.
    Replacement(NodeId),
}

/// An unused join token. Used and expired tokens leave no row, so they look the same as unknown ones.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Token {
    /// SHA-256 of the token's secret.
    pub secret_hash: [u8; 32],
    /// What the token admits.
    pub kind: JoinKind,
    /// When the token expires.
    pub expires: EarlierDeadline,
    /// The principal that created the token.
    pub created_by: Principal,
}
