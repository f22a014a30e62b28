//! The protocols over which a node accepts requests.

use serde::{Deserialize, Serialize};

use crate::named_enum;

named_enum! {
    /// The protocol over which a request arrived. New variants go at the end, because the order is stored.
    #[derive(Serialize, Deserialize)]
    pub enum FrontEnd {
        /// gRPC on the API port.
        Grpc = "grpc",
        /// JSON over HTTPS on the API port.
        Http = "http",
        /// gRPC on the node's local admin socket.
        AdminSocket = "admin_socket",
        /// The web console.
        Console = "console",
        /// The Vault-compatible API.
        Vault = "vault",
        /// The AWS KMS API.
        Aws = "aws",
        /// The KMIP port.
        Kmip = "kmip",
    }
}
