//! Repairs the state after cluster time was set back (`docs/spec/state.md` §5). `rows.rs` corrects the times of each
//! table. This file handles certificates, whose validity periods are signed and cannot be corrected.

mod rows;

use ca::{Authority, Step};

use crate::areas::access::aws_sessions;
use crate::areas::context::ApplyContext;
use crate::areas::identity::svid_root;
use crate::limits::{AUTHORITY_LIFETIME, SVID_BACKDATE};
use crate::store::rewind::Correction;

/// Repairs everything that was dated by the wrong time. `ctx.now` must already be the right time.
pub(crate) fn rewind(ctx: &mut ApplyContext<'_>, correction: &Correction) {
    withdraw_authorities(ctx, correction);
    // These credentials are not stored, so their expiry cannot be corrected.
    aws_sessions::revoke_all(ctx);
    let rows = ctx.state.correct_times(correction);
    ctx.audit_count("rows_corrected", rows);
    if let Some((ttl, until)) = &mut ctx.state.progress_mut().previous_svid_ttl {
        *until = correction.now.after(*ttl).min(*until);
    }
}

/// Removes the authorities that are not valid yet. Taints those that may have signed under the wrong time, because
/// their SVIDs would become valid later, and could outlast a revocation. The voters then generate new authorities.
fn withdraw_authorities(ctx: &mut ApplyContext<'_>, correction: &Correction) {
    let authorities: Vec<Authority> = ctx.state.authorities().cloned().collect();
    let sequence = ctx.state.sequence_at(ctx.revision);
    let mut removed = Vec::new();
    let mut tainted = Vec::new();
    for mut authority in authorities {
        let may_have_signed = authority.activated.is_some()
            && authority.deactivated.is_none_or(|at| correction.is_wrong(at))
            && correction.since < authority.signing_deadline();
        if authority.not_after > ctx.now.after(AUTHORITY_LIFETIME).after(SVID_BACKDATE) {
            ctx.state.remove_authority(&authority.key);
            removed.push(authority.key);
        } else if may_have_signed && authority.advance(Step::Taint, ctx.now, sequence).is_ok() {
            tainted.push(authority.key);
            ctx.state.put_authority(authority);
        }
    }
    ctx.audit_count("authorities_removed", removed.len() as u64);
    ctx.audit_count("authorities_tainted", tainted.len() as u64);
    let withdrawn = [removed, tainted].concat();
    if !withdrawn.is_empty() {
        ctx.bump_bundle_revision();
    }
    svid_root::follow_authorities(ctx, &withdrawn);
}
