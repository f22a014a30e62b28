//! The protocols over which a node accepts requests.

use serde::{Deserialize, Serialize};

/// The protocol over which a request arrived. New variants go at the end, because the order is stored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum FrontEnd {
    /// gRPC on the API port.
    Grpc,
    /// JSON over HTTPS on the API port.
    Http,
    /// gRPC on the node's local admin socket.
    AdminSocket,
    /// The web console.
    Console,
    /// The Vault-compatible API.
    Vault,
    /// The AWS KMS API.
    Aws,
}

impl FrontEnd {
    /// Parses the result of [`Self::as_str`].
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let all = [Self::Grpc, Self::Http, Self::AdminSocket, Self::Console, Self::Vault, Self::Aws];
        all.into_iter().find(|front_end| front_end.as_str() == text)
    }

    /// Returns the name used in audit records and logs.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Grpc => "grpc",
            Self::Http => "http",
            Self::AdminSocket => "admin_socket",
            Self::Console => "console",
            Self::Vault => "vault",
            Self::Aws => "aws",
        }
    }
}
