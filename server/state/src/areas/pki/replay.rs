//! Replays certificate revocations, and the removal of profiles and issuers, from a revocation journal onto a backup
//! (`docs/spec/revocation-journal.md`).

use audit::PkiEvent;
use ca::Serial;
use ca::pki::RevocationReason;
use kms::key::ChangeStamp;
use types::limits::CERTIFICATE_RETENTION;
use types::{SpkiHash, Time};

use crate::model::{Certificate, CertificateRevocation, RevokedItem};
use crate::store::State;

impl State {
    /// Applies one event, and returns it if it changed the state. A revocation is permanent, so it applies whatever its
    /// position in the journal.
    pub(crate) fn replay_pki_event(
        &mut self,
        event: &PkiEvent,
        is_after_backup: bool,
        at: ChangeStamp,
    ) -> Option<RevokedItem> {
        let is_changed = match event {
            PkiEvent::CertificateRevoked {
                namespace,
                serial,
                issuer,
                version,
                spki,
                not_after_ms,
                time_ms,
                reason,
            } => {
                let (serial, not_after) = (Serial::from_hex(serial)?, Time(*not_after_ms));
                let row = match self.certificate_table().get(&serial) {
                    Some(row) if row.revocation.is_some() => return None,
                    Some(row) => row.clone(),
                    // The leader has removed the row, or would do so at once.
                    None if not_after.after(CERTIFICATE_RETENTION) <= self.time() => return None,
                    None => Certificate {
                        namespace: namespace.clone(),
                        issuer: issuer.clone(),
                        issuer_version: *version,
                        issuer_key: SpkiHash::from_hex(spki)?,
                        profile: None,
                        requester: None,
                        names: Vec::new(),
                        not_before: None,
                        not_after,
                        der: Vec::new(),
                        created: at.now,
                        revocation: None,
                        revision: at.revision,
                    },
                };
                // A reason that this build does not know must not drop the revocation.
                let reason = reason.parse::<RevocationReason>().unwrap_or_default();
                let revocation = CertificateRevocation { at: Time(*time_ms), reason };
                self.revoke_certificates(vec![(serial, row)], revocation, at.revision);
                true
            }
            PkiEvent::ProfileWithdrawn { namespace, profile } => {
                is_after_backup && self.remove_certificate_profile(&(namespace.clone(), profile.clone()))
            }
            PkiEvent::IssuerDeleted { issuer } => is_after_backup && self.remove_issuer_with_profiles(issuer),
        };
        is_changed.then(|| RevokedItem::Pki(event.clone()))
    }
}
