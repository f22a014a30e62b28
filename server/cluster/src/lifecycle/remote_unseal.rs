//! Decides whether an unseal request from the network may be tried. Such a request is unauthenticated.

use config::SealKind;
use kernel::common::errors::log_internal;
use kernel::node::{Node, Phase};
use types::{Reason, Refusal};

use crate::lifecycle::unseal::UnsealInput;
use crate::seal;

/// Allows the attempt only if it depends on a secret from the caller.
///
/// The caller must hold `Node::phase_lock`. Otherwise a request could pass while the node is joining, and then choose
/// its passphrase.
pub(super) fn check(node: &Node, input: &UnsealInput) -> Result<(), Refusal> {
    let has_secret = !matches!(input, UnsealInput::Passphrase(passphrase) if passphrase.is_empty());
    let needs_secret = || {
        let record = seal::read(&node.data_dir).map_err(log_internal)?;
        Ok::<_, Refusal>(
            record
                .is_none_or(|record| depends_on_secret(record.slots().iter().map(|slot| slot.seal_type()), has_secret)),
        )
    };
    let text = match node.phase() {
        Phase::Admitted(_) => {
            "this node has no seal yet: set its passphrase on its host with `chancery seal unseal --socket DATA_DIR/admin.sock`"
        }
        Phase::Sealed(_) if !needs_secret()? => {
            "`file`, `pkcs11` and `awskms` seals need no secret, so they cannot be unsealed remotely: run `chancery seal unseal --socket DATA_DIR/admin.sock` on the node's host, or restart the node"
        }
        _ => return Ok(()),
    };
    Err(Refusal::new(Reason::PermissionDenied, text))
}

/// Returns whether the seals that an attempt would try all need a secret. With a secret, only such seals are tried.
fn depends_on_secret(seal_types: impl IntoIterator<Item = SealKind>, has_secret: bool) -> bool {
    let mut needs_secret = seal_types.into_iter().map(SealKind::needs_secret);
    if has_secret { needs_secret.any(|needs| needs) } else { needs_secret.all(|needs| needs) }
}

#[cfg(test)]
mod tests {
    use config::SealKind::{AwsKms, File, Passphrase, Pkcs11, Shamir};

    use super::*;

    #[test]
    fn file_and_pkcs11_seals_are_never_tried_remotely() {
        for (seal_types, has_secret, expected) in [
            (&[File][..], false, false),
            (&[Pkcs11], false, false),
            (&[Passphrase, File], false, false),
            (&[Shamir, Pkcs11], false, false),
            (&[Pkcs11, File], true, false),
            (&[Passphrase, Pkcs11], true, true),
            (&[Shamir, AwsKms], false, false),
            (&[Shamir, AwsKms], true, true),
            (&[Shamir], true, true),
            (&[Passphrase, Shamir], false, true),
        ] {
            assert_eq!(depends_on_secret(seal_types.iter().copied(), has_secret), expected, "{seal_types:?}");
        }
    }
}
