//! Seals, which protect the root key on a node's disk (docs/spec/seal.md).
//!
//! Each seal is a key pair whose private key is recovered from a secret that the node does not store, or stores
//! separately. `seal.json` holds the root key of each epoch, encrypted to each seal's public key. It is kept outside
//! the Raft log, because the log is encrypted under the root key.

mod aws_kms;
mod aws_kms_client;
mod file;
pub mod fuzzing;
mod hex;
mod parameters;
mod passphrase;
mod pkcs11;
mod record;
mod shamir;
mod shares;
mod slot;
mod store;

use std::path::Path;

pub(crate) use aws_kms::AwsKmsSeal;
use config::SealKind;
use crypto::SecretBytes;
use kernel::common::data_dir::{DataDir, DataDirError};
use kernel::common::errors::log_internal;
use kernel::keystore::root_key::Root;
use parameters::SealParameters;
pub(crate) use record::{SealRecord, Slot, UnsealedRoots};
pub(crate) use shamir::{ShamirParams, generate_shares};
pub(crate) use shares::ShareCollector;
pub(crate) use slot::{SealContext, SealCredential};
pub(crate) use store::SealSpec;
pub use store::SealStore;
use types::{ClusterId, Reason, Refusal};

/// The name of the seal file in the data directory.
pub(crate) const SEAL_FILE: &str = "seal.json";

/// An error sealing or unsealing a node, or changing its seals.
#[derive(Debug, thiserror::Error)]
pub enum SealError {
    /// The passphrase is wrong, or `seal.json` was edited.
    #[error("cannot unseal: wrong passphrase or damaged seal file")]
    UnsealFailed,
    /// This seal needs a passphrase and none was given.
    #[error("the passphrase seal needs a passphrase")]
    PassphraseMissing,
    /// The passphrase is shorter than the minimum length.
    #[error("a passphrase needs at least {} characters", passphrase::CHARACTERS_MIN)]
    PassphraseTooShort,
    /// A submitted share is not valid for this seal.
    #[error(transparent)]
    Share(#[from] transport::seal_shares::ShareError),
    /// No HSM is configured.
    #[error("the pkcs11 seal needs an HSM: add `[seal.pkcs11]` to this node's configuration")]
    HsmNotConfigured,
    /// An HSM operation failed.
    #[error("pkcs11 seal: {0}")]
    Hsm(#[from] kernel::keystore::hsm::HsmError),
    /// A call to AWS KMS failed.
    #[error(transparent)]
    AwsKms(#[from] aws_kms_client::AwsKmsError),
    /// The change would leave an awskms seal without a way to recover from the loss of its KMS key.
    #[error("a node with an awskms seal needs recovery shares: first add them with `chancery seal add --type shamir`")]
    NoRecoveryShares,
    /// Shares were submitted to a node without a Shamir seal.
    #[error("this node's seal does not use shares")]
    NoShares,
    /// The node is configured for a Shamir seal, but the cluster has none.
    #[error("the cluster has no shamir seal for this node to use: start this node with another seal type")]
    NoShamirSeal,
    /// Removing the last seal would make the node impossible to unseal.
    #[error("cannot drop the node's last seal: first add another with `chancery seal add`")]
    LastSlot,
    /// This node has never had a seal with this slot number.
    #[error("this node has no seal {0}: list its seals with `chancery seal status`")]
    NoSlot(u32),
    /// A node can have only one file seal.
    #[error("this node already has a file seal")]
    DuplicateFileSeal,
    /// Seals cannot change while a root key is staged.
    #[error(
        "cannot change seals while root key {0} is staged: wait until it is active (`chancery seal status`), or \
         cancel the rotation (`chancery seal rotate-root-key --cancel`)"
    )]
    RootKeyStaged(u32),
    /// The root keys changed while the seal was being generated.
    #[error("a root key rotation is in progress: retry shortly")]
    RootKeysChanged,
    /// The node was sealed or stopped before the change was written.
    #[error("this node was sealed or stopped before its seals were changed: repeat the command once it is unsealed")]
    Closed,
    /// The node has the maximum number of seals.
    #[error(
        "a node can have at most {} seals: first drop one with `chancery seal delete`",
        types::limits::SEAL_SLOTS_MAX
    )]
    TooManySeals,
    /// The node has the maximum number of root keys, because its log still needs the older ones.
    #[error(
        "this node already holds the maximum of {} root keys, which its log still needs",
        types::limits::ROOT_EPOCHS_MAX
    )]
    TooManyEpochs,
    /// `seal.json` belongs to another cluster.
    #[error("seal.json belongs to cluster {found}, but this data directory belongs to cluster {expected}")]
    OtherCluster {
        /// The cluster ID in `seal.json`.
        found: ClusterId,
        /// The cluster ID in `node.json`.
        expected: ClusterId,
    },
    /// Locked memory could not be allocated.
    #[error("cannot lock memory for the root key: {0}")]
    Memory(#[from] crypto::locked::LockError),
    /// A file operation in the data directory failed.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
}

/// A seal to create.
pub enum NewSeal<'a> {
    /// A key file in the data directory.
    File,
    /// A passphrase.
    Passphrase(&'a [u8]),
    /// The public parameters of a key that was split into Shamir shares.
    Shamir(ShamirParams),
    /// A key in the configured HSM.
    Pkcs11,
    /// A key that AWS KMS has encrypted.
    AwsKms(AwsKmsSeal),
}

impl NewSeal<'_> {
    fn generate(self, context: SealContext<'_>) -> Result<SealParameters, SealError> {
        Ok(match self {
            NewSeal::File => SealParameters::File(file::FileSeal::generate(context.dir)?),
            NewSeal::Passphrase(secret) => SealParameters::Passphrase(passphrase::PassphraseSeal::generate(secret)?),
            NewSeal::Shamir(quorum) => SealParameters::Shamir { quorum },
            NewSeal::Pkcs11 => SealParameters::Pkcs11(pkcs11::Pkcs11Seal::generate(context)?),
            NewSeal::AwsKms(seal) => SealParameters::AwsKms(seal),
        })
    }
}

/// Creates `seal.json` with the seals that protect the node's first root key.
///
/// # Errors
/// Fails if a seal lacks a required input or the file cannot be written.
pub fn seal(context: SealContext<'_>, seals: Vec<NewSeal<'_>>, root: &Root) -> Result<(), SealError> {
    let mut record = SealRecord::new(context.cluster);
    for new_seal in seals {
        record.add(new_seal.generate(context)?, [root], None)?;
    }
    context.dir.write_json(SEAL_FILE, &record)?;
    Ok(())
}

/// Validates the passphrase for a seal type, so that callers can fail before doing any other work.
///
/// # Errors
/// Fails if a required passphrase is missing or too short.
pub(crate) fn check_passphrase(kind: SealKind, passphrase: &[u8]) -> Result<(), SealError> {
    match kind {
        SealKind::File | SealKind::Shamir | SealKind::Pkcs11 | SealKind::AwsKms => Ok(()),
        SealKind::Passphrase => passphrase::check(passphrase),
    }
}

/// Decrypts the root keys in `record`.
///
/// # Errors
/// Returns [`SealError::UnsealFailed`] for both a wrong passphrase and an edited file, which are indistinguishable.
pub(crate) fn unseal(
    record: &SealRecord,
    context: SealContext<'_>,
    input: SealCredential<'_>,
) -> Result<UnsealedRoots, SealError> {
    if record.cluster() != context.cluster {
        return Err(SealError::OtherCluster { found: record.cluster(), expected: context.cluster });
    }
    let needs_passphrase = !record.has_automatic_seal() && record.has_kind(SealKind::Passphrase);
    if needs_passphrase && matches!(input, SealCredential::Nothing) {
        return Err(SealError::PassphraseMissing);
    }
    record.unseal(context, input)
}

/// Logs a warning if the configured seal type is not one that the node has: the setting does not change existing seals.
pub fn warn_if_type_differs(dir: &DataDir, configured: Option<SealKind>) {
    let (Some(kind), Ok(Some(record))) = (configured, read(dir)) else { return };
    if !record.has_kind(kind) {
        tracing::warn!(
            "`seal.type` (--seal) is `{kind}`, but this node's seals are: {}. The setting does not change an existing \
             seal: use `chancery seal add` and `chancery seal delete`, or correct the setting",
            record.kind_names()
        );
    }
}

/// Reads `seal.json`. Returns `None` if the node has no seal yet.
///
/// # Errors
/// Fails if the file exists but is damaged.
pub(crate) fn read(dir: &DataDir) -> Result<Option<SealRecord>, SealError> {
    Ok(dir.read_json(SEAL_FILE)?)
}

/// Reads the passphrase from a file, ignoring trailing whitespace.
///
/// # Errors
/// Returns `UNSEAL_FAILED` if the file cannot be read or is accessible to other users.
pub(crate) fn read_passphrase(path: &Path) -> Result<SecretBytes, Refusal> {
    let content = transport::private_file::read_secret(path);
    let content = content.map_err(|error| Refusal::new(Reason::UnsealFailed, error.to_string()))?;
    let content = SecretBytes::from_vec(content);
    Ok(SecretBytes::from_vec(content.expose().trim_ascii_end().to_vec()))
}

impl From<SealError> for Refusal {
    /// Chooses a reason that distinguishes bad input from an internal failure.
    fn from(error: SealError) -> Self {
        let reason = match error {
            SealError::UnsealFailed
            | SealError::Share(_)
            | SealError::Hsm(_)
            | SealError::HsmNotConfigured
            | SealError::AwsKms(_) => Reason::UnsealFailed,
            SealError::PassphraseMissing
            | SealError::PassphraseTooShort
            | SealError::NoShares
            | SealError::NoShamirSeal => Reason::InvalidArgument,
            SealError::Closed => Reason::Sealed,
            SealError::NoSlot(_) => Reason::NotFound,
            SealError::DuplicateFileSeal => Reason::AlreadyExists,
            SealError::LastSlot
            | SealError::NoRecoveryShares
            | SealError::RootKeyStaged(_)
            | SealError::RootKeysChanged => Reason::PreconditionFailed,
            SealError::TooManySeals | SealError::TooManyEpochs => Reason::LimitExceeded,
            SealError::OtherCluster { .. } => Reason::AlreadyInitialized,
            SealError::Memory(_) | SealError::DataDir(_) => return log_internal(error),
        };
        Self::new(reason, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId([3; 16]);

    fn context(dir: &DataDir) -> SealContext<'_> {
        SealContext { dir, cluster: CLUSTER, hsm: None, aws_kms: None }
    }

    fn create_sealed_dir(new_seal: NewSeal<'_>) -> (tempfile::TempDir, DataDir, Root) {
        let temporary = crate::tests::temporary();
        let dir = DataDir::open(temporary.path()).expect("opens");
        let root = Root::generate(1).expect("locks");
        seal(context(&dir), vec![new_seal], &root).expect("seals");
        (temporary, dir, root)
    }

    fn unseal_root_key(dir: &DataDir, input: SealCredential<'_>) -> Result<[u8; 32], SealError> {
        let record = read(dir).expect("reads").expect("seal.json exists");
        let unsealed = unseal(&record, context(dir), input)?;
        Ok(*unsealed.roots.last().expect("at least one root key").dangerous_bytes())
    }

    #[test]
    fn file_and_passphrase_seals_round_trip() {
        let secret = &b"correct horse battery"[..];
        let (_temporary, dir, root) = create_sealed_dir(NewSeal::File);
        assert_eq!(unseal_root_key(&dir, SealCredential::Nothing).expect("opens"), *root.dangerous_bytes());
        let (_temporary, dir, root) = create_sealed_dir(NewSeal::Passphrase(secret));
        assert_eq!(unseal_root_key(&dir, SealCredential::Passphrase(secret)).expect("opens"), *root.dangerous_bytes());
    }

    #[test]
    fn shamir_seal_unseals_only_with_shares() {
        let (quorum, texts) = generate_shares(CLUSTER, 2, 3).expect("generates shares");
        let (_temporary, dir, root) = create_sealed_dir(NewSeal::Shamir(quorum));
        let record = read(&dir).expect("reads").expect("seal.json exists");
        let quorum = record.quorum().expect("has a Shamir seal");
        let share = |at: usize| {
            let text = std::str::from_utf8(texts[at].expose()).expect("text");
            quorum.parse_share(CLUSTER, text).expect("valid share")
        };
        let key = quorum.combine(&[share(2), share(0)]).expect("combines");
        assert_eq!(unseal_root_key(&dir, SealCredential::ShamirKey(&key)).expect("opens"), *root.dangerous_bytes());
        let other = crypto::entropy::secret::<32>();
        for input in [
            SealCredential::ShamirKey(&other),
            SealCredential::Nothing,
            SealCredential::Passphrase(b"correct horse battery"),
        ] {
            assert!(matches!(unseal_root_key(&dir, input), Err(SealError::UnsealFailed)));
        }
    }

    #[test]
    fn aws_kms_seal_always_has_recovery_shares() {
        let recipient = crypto::sealed_box::public_key(&crypto::entropy::secret::<32>()).expect("is valid");
        let stored = serde_json::json!({
            "type": "awskms", "recipient": ::hex::encode(recipient), "key_arn": "arn:key/k", "ciphertext": "AA==",
        });
        let kms: SealParameters = serde_json::from_value(stored).expect("parses");
        let (_temporary, dir, root) = create_sealed_dir(NewSeal::Passphrase(b"correct horse battery"));
        let mut record = read(&dir).expect("reads").expect("seal.json exists");
        assert!(matches!(record.add(kms.clone(), [&root], None), Err(SealError::NoRecoveryShares)));
        let (quorum, _) = generate_shares(CLUSTER, 2, 3).expect("generates shares");
        let shamir_slot = record.add(SealParameters::Shamir { quorum }, [&root], None).expect("adds");
        let kms_slot = record.add(kms, [&root], None).expect("adds");
        assert!(matches!(record.drop_slot(shamir_slot), Err(SealError::NoRecoveryShares)));
        assert!(matches!(unseal(&record, context(&dir), SealCredential::Nothing), Err(SealError::AwsKms(_))));
        unseal(&record, context(&dir), SealCredential::Passphrase(b"correct horse battery")).expect("needs no KMS");
        record.drop_slot(kms_slot).expect("drops");
        record.drop_slot(shamir_slot).expect("drops");
    }

    #[test]
    fn rejects_bad_passphrase_and_other_cluster() {
        let (_temporary, dir, _root) = create_sealed_dir(NewSeal::Passphrase(b"correct horse battery"));
        assert!(matches!(
            unseal_root_key(&dir, SealCredential::Passphrase(b"correct horse batterz")),
            Err(SealError::UnsealFailed)
        ));
        assert!(matches!(unseal_root_key(&dir, SealCredential::Nothing), Err(SealError::PassphraseMissing)));
        let record = read(&dir).expect("reads").expect("seal.json exists");
        let other_cluster = SealContext { cluster: ClusterId([4; 16]), ..context(&dir) };
        let result = unseal(&record, other_cluster, SealCredential::Passphrase(b"correct horse battery")).map(drop);
        assert!(matches!(result, Err(SealError::OtherCluster { .. })));
    }

    #[test]
    fn root_key_is_never_stored_in_plaintext() {
        let (temporary, _dir, root) = create_sealed_dir(NewSeal::File);
        for file in std::fs::read_dir(temporary.path()).expect("lists") {
            let bytes = std::fs::read(file.expect("dir entry").path()).expect("reads");
            assert!(!bytes.windows(32).any(|window| window == root.dangerous_bytes()));
            let text = String::from_utf8_lossy(&bytes).to_lowercase();
            assert!(!text.contains(&::hex::encode(root.dangerous_bytes())));
        }
    }

    #[test]
    fn rejects_short_passphrase() {
        let temporary = crate::tests::temporary();
        let dir = DataDir::open(temporary.path()).expect("opens");
        let root = Root::generate(1).expect("locks");
        let result = seal(context(&dir), vec![NewSeal::Passphrase(b"short")], &root);
        assert!(matches!(result, Err(SealError::PassphraseTooShort)));
        assert!(read(&dir).expect("reads").is_none());
    }
}
