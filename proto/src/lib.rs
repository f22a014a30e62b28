//! Messages and services generated from the `.proto` files in this directory. The generated code is checked in.
//!
//! `make proto` regenerates `src/gen`, and a test in `tests/tidy` fails if it is stale. Other crates convert these
//! types once, at their API boundary. This crate contains no validation: the `.proto` comments document the valid
//! values, and the `types` crate enforces them.
//!
//! The public API has no generated clients or servers: callers use the SDK or [`rpc`], and the node has its own
//! registry of operations. tonic servers are generated for the peer port, the agent and the Kubernetes plugins, and
//! tonic clients only for the peer port.

#[cfg(feature = "descriptors")]
pub mod descriptors;
pub mod rpc;

/// Key management and cryptographic operations: `chancery.kms.v1`.
pub mod kms {
    /// Version 1 of the API.
    pub mod v1 {
        #![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated")]
        include!("gen/chancery.kms.v1.rs");
    }
}

/// Workload identities: `chancery.ca.v1`.
pub mod ca {
    /// Version 1 of the API.
    pub mod v1 {
        #![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated")]
        include!("gen/chancery.ca.v1.rs");
    }
}

/// The cluster, its seal, namespaces and operators: `chancery.cluster.v1`.
pub mod cluster {
    /// Version 1 of the API.
    pub mod v1 {
        #![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated")]
        include!("gen/chancery.cluster.v1.rs");
    }
}

/// Policies, groups, single sign-on and enforcement between services: `chancery.access.v1`.
pub mod access {
    /// Version 1 of the API.
    pub mod v1 {
        #![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated")]
        include!("gen/chancery.access.v1.rs");
    }
}

/// Threat detection, findings and automated response: `chancery.security.v1`.
pub mod security {
    /// Version 1 of the API.
    pub mod v1 {
        #![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated")]
        include!("gen/chancery.security.v1.rs");
    }
}

/// Compliance checks, exceptions and reports: `chancery.compliance.v1`.
pub mod compliance {
    /// Version 1 of the API.
    pub mod v1 {
        #![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated")]
        include!("gen/chancery.compliance.v1.rs");
    }
}

/// The APIs of other products that a node serves: `chancery.compat.v1`.
pub mod compat {
    /// Version 1 of the API.
    pub mod v1 {
        #![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated")]
        include!("gen/chancery.compat.v1.rs");
    }
}

/// The audit logs: `chancery.audit.v1`.
pub mod audit {
    /// Version 1 of the API.
    pub mod v1 {
        #![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated")]
        include!("gen/chancery.audit.v1.rs");
    }
}

/// The Raft protocol on the peer port: `chancery.raft.v1`. Only the `raft` crate uses it.
pub mod raft {
    /// Version 1 of the peer protocol.
    pub mod v1 {
        #![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated")]
        include!("gen/chancery.raft.v1.rs");
    }
}

/// Node-to-node calls other than Raft, also on the peer port: `chancery.member.v1`.
pub mod member {
    /// Version 1 of the node-to-node protocol.
    pub mod v1 {
        #![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated")]
        include!("gen/chancery.member.v1.rs");
    }
}

/// The SPIFFE Workload API. It has no protobuf package, so its gRPC path is `/SpiffeWorkloadAPI/…`.
pub mod workload {
    #![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated")]
    include!("gen/workload.rs");
}

/// Envoy's secret discovery service: `envoy.service.secret.v3`.
pub mod envoy {
    #![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated")]
    include!("gen/envoy.service.secret.v3.rs");
}

/// Envoy's external authorization service: `envoy.service.auth.v3`.
pub mod envoy_auth {
    #![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated")]
    include!("gen/envoy.service.auth.v3.rs");
}

/// The Container Storage Interface: `csi.v1`.
pub mod csi {
    #![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated")]
    include!("gen/csi.v1.rs");
}

/// The kubelet's plugin registration service: `pluginregistration`.
pub mod kubelet_plugin {
    #![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated")]
    include!("gen/pluginregistration.rs");
}

/// The Kubernetes KMS v2 API, whose package is `v2`.
pub mod kubernetes_kms {
    #![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated")]
    include!("gen/v2.rs");
}

/// All of the above files and their imports as an encoded `google.protobuf.FileDescriptorSet`, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("gen/descriptors.bin");

/// The comments of the .proto files, for the OpenAPI document. Each line has a full name, a space and its comment.
pub const COMMENTS: &str = include_str!("gen/comments.txt");
