//! Keeps a restore from reviving the access of users and tokens if the backup log is incomplete (`docs/spec/state.md`
//! §8).

use types::{IdentityProviderName, Principal};

use crate::areas::access::{access_tokens, signals};
use crate::areas::context::ApplyContext;
use crate::areas::identity::svid_root;
use crate::model::{IdentityProvider, QuarantineReason};
use crate::store::State;

/// What an admin has to review after a restore.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PendingReview {
    /// Why namespaces are quarantined, if any are.
    pub quarantine_reason: Option<QuarantineReason>,
    /// The identity providers whose users are rejected.
    pub quarantined_identity_providers: Vec<IdentityProviderName>,
}

impl State {
    /// Returns a warning if namespaces or identity providers are still in restore quarantine.
    #[must_use]
    pub fn quarantine_warning(&self) -> Option<String> {
        let (namespaces, providers) = self.quarantine_counts();
        (namespaces + providers > 0).then(|| {
            format!(
                "the restore quarantine still blocks {namespaces} of the namespaces and {providers} of the identity \
                 providers: review and release each, as docs/operate/backup.md describes"
            )
        })
    }

    /// Returns how many namespaces and how many identity providers are in restore quarantine.
    #[must_use]
    pub fn quarantine_counts(&self) -> (usize, usize) {
        (self.quarantines().count(), self.pending_review().quarantined_identity_providers.len())
    }

    /// Returns what an admin has to review after a restore.
    #[must_use]
    pub fn pending_review(&self) -> PendingReview {
        let providers =
            self.identity_providers().map(|(name, _)| name).filter(|name| self.is_provider_quarantined(name));
        PendingReview {
            quarantine_reason: self.quarantines().map(|(_, row)| row.reason).min(),
            quarantined_identity_providers: providers.cloned().collect(),
        }
    }

    /// Whether all of an identity provider's users are rejected after a restore, until the provider is set again. This
    /// is stored in the provider's row of signals, so that agents enforce it too.
    #[must_use]
    pub fn is_provider_quarantined(&self, name: &IdentityProviderName) -> bool {
        self.signals_table().get(&Principal::IdentityProvider(name.clone())).is_some_and(|row| row.is_deactivated)
    }
}

/// Ends the access that a missing log entry may have revoked, unless the log is complete: revokes all tokens and
/// secrets, drops posture reports, discovered keys and the external authorities, withholds the lasting root, and
/// quarantines identity providers.
pub(super) fn reset(ctx: &mut ApplyContext<'_>, is_complete: bool) {
    if is_complete {
        return;
    }
    let tokens = access_tokens::revoke_where(ctx, |_, _| true);
    ctx.audit_count("revoked_tokens", tokens);
    let agents: Vec<_> = ctx.state.posture_table().iter().map(|(name, _)| name.clone()).collect();
    for name in &agents {
        ctx.state.remove_posture(name);
    }
    let providers: Vec<_> = ctx.state.identity_providers().map(|(name, row)| (name.clone(), row.clone())).collect();
    ctx.audit_count("providers_quarantined", providers.len() as u64);
    for (name, mut row) in providers {
        signals::quarantine_provider(ctx, &name);
        if row.config.uses_discovery {
            row.config.keys.clear();
            let row = IdentityProvider { revision: ctx.revision, fetch_error: None, ..row };
            ctx.state.put_identity_provider(name, row);
        }
    }
    ctx.state.remove_external_authorities();
    svid_root::require_confirmation(ctx);
}
