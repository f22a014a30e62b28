//! Credentials directories, which hold an operator's or agent's private key or a user's login, its cluster, and that
//! cluster's trust document.
//!
//! ```text
//! operator.key    the private key, encrypted with a passphrase unless that was explicitly disabled
//! operator.pub    an OpenSSH public key, by which the private key is found in ssh-agent
//! login.token     instead of a key: the bearer token of `chancery auth login`
//! identity.json   name, cluster ID, cluster key hash, endpoints
//! trust.json      the newest trust document seen
//! replaced.json   the cluster key hashes that were pinned earlier, and must not be pinned again
//! ```
//!
//! The directory has mode 0700 and the files 0600; wider permissions are rejected. The key is generated locally, and is
//! sent only to ssh-agent when its owner unlocks it.

mod dir;
mod key_file;
mod operator_key;

pub use dir::{CredentialsDir, Profile};
pub use key_file::{KeyFileError, PassphraseSource, Protection, decode_key, encode_key};
pub use operator_key::OperatorKey;

use crate::private_file::FileError;
use crate::ssh_agent::SshAgentError;

/// An error from using a credentials directory.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// A file could not be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The private key could not be encoded or decoded.
    #[error(transparent)]
    Key(#[from] KeyFileError),
    /// The private key is only in ssh-agent, which cannot be used.
    #[error(transparent)]
    SshAgent(#[from] SshAgentError),
}
