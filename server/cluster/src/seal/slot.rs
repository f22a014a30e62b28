//! The inputs of all seal types. A seal is a key pair, and each type recovers the private key in its own way.
//!
//! Root keys are encrypted to the public key, so adding a root key does not need the seal's secret.

use config::{AwsKmsConfig, Pkcs11Config};
use crypto::Secret;
use kernel::common::data_dir::DataDir;
use kernel::node::Node;
use types::ClusterId;

/// The node resources that a seal may need.
#[derive(Clone, Copy)]
pub struct SealContext<'a> {
    /// The node's data directory.
    pub(crate) dir: &'a DataDir,
    /// The node's cluster.
    pub cluster: ClusterId,
    /// The configured HSM, if any.
    pub(crate) hsm: Option<&'a Pkcs11Config>,
    /// The configured AWS KMS key, if any.
    pub(crate) aws_kms: Option<&'a AwsKmsConfig>,
}

/// The input for unsealing.
#[derive(Clone, Copy)]
pub(crate) enum SealCredential<'a> {
    /// No input, for the file, pkcs11 and awskms seals.
    Nothing,
    /// A passphrase.
    Passphrase(&'a [u8]),
    /// A private key reconstructed from Shamir shares.
    ShamirKey(&'a Secret<32>),
}

impl<'a> SealContext<'a> {
    /// Returns the resources of a running node.
    pub fn new(node: &'a Node, cluster: ClusterId) -> Self {
        Self { dir: &node.data_dir, cluster, hsm: node.config.hsm.as_ref(), aws_kms: node.config.aws_kms.as_ref() }
    }
}
