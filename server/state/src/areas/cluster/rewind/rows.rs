//! Says what each time in a row means, and therefore how a reset corrects it.
//!
//! - A past event moves back.
//! - A deadline moves as far as the event that set it. If the row lacks that event, see [`bounded`].
//! - If an earlier time would weaken a restriction, the time is only limited to the latest one that can be right.

use kms::{ScheduledDestruction, VersionState};
use types::detection::{Chart, Evidence, Window};
use types::{Authentication, Millis, PostureReport, Principal, Revision, Time};

use crate::areas::checks::CLOCK_SLACK;
use crate::limits::{
    ACME_ORDER_TTL, APPROVAL_TTL, AUTHORITY_LIFETIME, ENROLLMENT_TTL_MAX, JOIN_TOKEN_TTL_MAX, NODE_LEASE_MAX,
    OPERATOR_SUSPENSION, SVID_TTL_MAX,
};
use crate::model::{
    AccessToken, AcmeAccount, AcmeAuthorization, AcmeChallenge, AcmeKey, AcmeOrder, ActivityCoverage, ActivityCursor,
    Agent, Alias, ApiTls, ApprovalRules, Attestor, AuditLog, AuditSink, Authored, BudgetPeriod, Certificate,
    CertificateIssuer, CertificateIssuerVersion, CertificateProfile, CertificateRevocation, CheckStatus, ClosedLog,
    Cluster, ComplianceException, CompromiseRecovery, Creators, Destruction, ErasureReport, ExternalAuthorities,
    ExternalSync, Federation, Finding, GenerationHistory, Group, Hold, Horizon, IdempotencyRecord, IdentityProvider,
    LastUse, LoginRole, Mount, Namespace, NamespaceLifecycle, Node, Operator, PeerUnseal, PendingChange,
    PolicyDocument, PolicySet, PreviousClusterKey, Protection, Quarantine, Recovery, RemovedNode, Report, Resolution,
    Response, ResponseState, RoleGrant, RootKeys, ScimGroup, ScimUser, SecuritySettings, Settings, Signals, Signature,
    SourceReport, StagedRoot, Subject, SubjectState, SvidRevocation, Token, TokenOrigin, UnprotectedMaterial,
    UnsealGrant, Version,
};
use crate::store::rewind::{Correction, Dated};

/// Implements [`Dated`] from lines of the form `Type: fields;`. Each field is a past event, or is itself [`Dated`].
macro_rules! events {
    ($($row:ty: $($field:tt),+;)*) => {$(
        impl Dated for $row {
            fn correct(&mut self, correction: &Correction) {
                $(self.$field.correct(correction);)+
            }
        }
    )*};
}

/// Implements [`Dated`] for rows that a reset does not change.
macro_rules! unchanged {
    ($($row:ty),*) => {$(
        impl Dated for $row {
            fn correct(&mut self, _: &Correction) {}
        }
    )*};
}

// These have no time.
unchanged!(ApprovalRules, CheckStatus, Creators, GenerationHistory, Principal, Protection, Revision, Settings);
unchanged!(UnprotectedMaterial, crate::model::ApprovalStep, crate::model::LogHistory, types::ClusterId, u32);
// The clock and the idempotency table have their own rules, and an API root has only the times of its certificate.
unchanged!(Report, IdempotencyRecord, Horizon, ApiTls);
// Another CA chose these times.
unchanged!(crate::model::ImportedCrl);

events! {
    AcmeAccount: created, last_used;
    AcmeAuthorization: challenge;
    AcmeChallenge: since;
    ActivityCursor: through;
    Alias: created, updated;
    Attestor: updated;
    AuditLog: closed, unsynced;
    AuditSink: updated;
    Authentication: authenticated_at;
    crate::model::AuthorityCertificate: revoked;
    crate::model::SvidRoot: certificates;
    Authored<()>: updated;
    Authored<SecuritySettings>: updated;
    Authored<String>: updated;
    Authored<Vec<String>>: updated;
    BudgetPeriod: start;
    ca::Authority: generated, published, activated, deactivated, rotation_requested;
    Certificate: created, revocation;
    CertificateIssuer: created, versions;
    CertificateIssuerVersion: created, last_revoked;
    CertificateProfile: created;
    CertificateRevocation: at;
    Chart: end;
    types::detection::ItemTotal: since, until;
    ClosedLog: last_seen;
    Cluster: created;
    CompromiseRecovery: started, finished, previous_keys;
    Destruction: at;
    ErasureReport: at;
    Evidence: at;
    ExternalAuthorities: changed, sync;
    ExternalSync: reported;
    Federation: changed;
    Finding: sources, evidence, first_event, last_event, created, resolution, chart, taken;
    Group: updated;
    Hold: created;
    IdentityProvider: updated;
    kms::VersionUsage: since, last_grant_time;
    LoginRole: updated;
    Mount: created;
    Node: admitted;
    PeerUnseal: grants, last_transfers;
    PolicyDocument: updated;
    PolicySet: documents;
    PostureReport: reported_at;
    PreviousClusterKey: replaced;
    Quarantine: since;
    Recovery: at;
    RemovedNode: at;
    Resolution: at;
    RootKeys: since, staged;
    ScimGroup: created, updated;
    ScimUser: created, updated;
    Signature: at;
    SourceReport: last_event;
    StagedRoot: since;
    Version: since;
}

// Credentials and grants.

impl Dated for Operator {
    fn correct(&mut self, correction: &Correction) {
        let set_at = self.renewed.unwrap_or(self.enrolled);
        let grace = if correction.admins.contains(&self.spki) { APPROVAL_TTL } else { Millis::ZERO };
        let expires = correction.deadline_with_grace(self.expires, set_at, grace);
        self.expires = bounded(correction, expires, ENROLLMENT_TTL_MAX);
        self.renewed.correct(correction);
        // A suspension does not record its time.
        self.suspended_until = self.suspended_until.map(|until| bounded(correction, until, OPERATOR_SUSPENSION));
        self.enrolled.correct(correction);
        self.revoked.correct(correction);
    }
}

impl Dated for Agent {
    fn correct(&mut self, correction: &Correction) {
        let expires = correction.deadline_with_grace(self.expires, self.last_seen, AUTHORITY_LIFETIME);
        self.expires = bounded(correction, expires, ENROLLMENT_TTL_MAX);
        self.enrolled.correct(correction);
        self.last_seen.correct(correction);
        self.revoked = self.revoked.min(Some(correction.now));
    }
}

impl Dated for Token {
    fn correct(&mut self, correction: &Correction) {
        // A join token is easily replaced, so it moves back if it may have been created under the wrong time.
        let error =
            if self.expires > correction.since { correction.by } else { correction.largest_error(self.expires) };
        self.expires = bounded(correction, self.expires.before(error), JOIN_TOKEN_TTL_MAX);
    }
}

impl Dated for AccessToken {
    fn correct(&mut self, correction: &Correction) {
        let renewed = self.renewal.map_or(self.created, |renewal| renewal.last);
        self.grant.expires = correction.deadline(self.grant.expires, renewed);
        if let Some(renewal) = &mut self.renewal {
            renewal.max_expires = correction.deadline(renewal.max_expires, self.created);
            renewal.last.correct(correction);
        }
        if let Some(link) = &mut self.link {
            link.expires = correction.deadline(link.expires, self.created);
        }
        if let TokenOrigin::JwtLogin { authentication, .. } = &mut self.grant.origin {
            authentication.correct(correction);
        }
        self.grant.authentication.correct(correction);
        self.created.correct(correction);
        self.revoked.correct(correction);
    }
}

impl Dated for RoleGrant {
    fn correct(&mut self, correction: &Correction) {
        self.expires = self.expires.map(|expires| correction.deadline(expires, self.at));
        self.at.correct(correction);
    }
}

impl Dated for UnsealGrant {
    fn correct(&mut self, correction: &Correction) {
        self.expires = correction.deadline(self.expires, self.granted_at);
        self.granted_at.correct(correction);
    }
}

impl Dated for ca::Entry {
    fn correct(&mut self, correction: &Correction) {
        self.correct_times(|at| correction.event(at), |expires, set_at| correction.deadline(expires, set_at));
    }
}

impl Dated for PendingChange {
    fn correct(&mut self, correction: &Correction) {
        // The expiry is derived from this time.
        self.requested_at = correction.deadline(self.requested_at, self.requested_at);
        self.leader_time.correct(correction);
        self.signatures.correct(correction);
    }
}

impl Dated for AcmeKey {
    fn correct(&mut self, correction: &Correction) {
        self.settings.expires = correction.deadline(self.settings.expires, self.created);
        self.created.correct(correction);
    }
}

impl Dated for AcmeOrder {
    fn correct(&mut self, correction: &Correction) {
        self.expires = correction.deadline(self.expires, self.expires.before(ACME_ORDER_TTL));
        self.authorizations.correct(correction);
    }
}

impl Dated for Authored<Window> {
    fn correct(&mut self, correction: &Correction) {
        self.value.start = correction.deadline(self.value.start, self.updated);
        self.value.end = correction.deadline(self.value.end, self.updated);
        self.updated.correct(correction);
    }
}

impl Dated for Authored<ComplianceException> {
    fn correct(&mut self, correction: &Correction) {
        self.value.expires = correction.deadline(self.value.expires, self.updated);
        self.updated.correct(correction);
    }
}

// Revocations.

impl Dated for SvidRevocation {
    fn correct(&mut self, correction: &Correction) {
        self.expires = self.expires.min(Some(correction.now.after(SVID_TTL_MAX)));
        self.since.correct(correction);
    }
}

impl Dated for Signals {
    fn correct(&mut self, correction: &Correction) {
        // These are compared with an identity provider's times, and may have come from its clock.
        self.sessions_revoked_at = self.sessions_revoked_at.min(Some(correction.now));
        for at in [&mut self.risk_changed_at, &mut self.device_changed_at, &mut self.updated] {
            *at = correction.now.min(*at);
        }
    }
}

impl Dated for Response {
    fn correct(&mut self, correction: &Correction) {
        self.expires = self.expires.min(correction.now.after(self.expires.since(self.created)));
        self.created.correct(correction);
        self.effective.correct(correction);
        if let ResponseState::Expired { at } | ResponseState::Undone { at, .. } = &mut self.state {
            at.correct(correction);
        }
    }
}

// Keys, and what protects them from destruction.

impl Dated for ScheduledDestruction {
    fn correct(&mut self, correction: &Correction) {
        // A jump has postponed the destructions from before it, so the same time remains for every one.
        self.due = self.due.before(correction.by);
    }
}

impl Dated for kms::Key {
    fn correct(&mut self, correction: &Correction) {
        if let Some(rotation) = &mut self.rotation {
            rotation.next_due = bounded(correction, rotation.next_due, rotation.period);
        }
        self.created.correct(correction);
        self.destroyed.correct(correction);
        self.scheduled_destruction.correct(correction);
    }
}

impl Dated for kms::KeyVersion {
    fn correct(&mut self, correction: &Correction) {
        if let VersionState::DestroyScheduled(scheduled) = &mut self.state {
            scheduled.correct(correction);
        }
        self.created.correct(correction);
        self.activated.correct(correction);
    }
}

impl Dated for Namespace {
    fn correct(&mut self, correction: &Correction) {
        match &mut self.lifecycle {
            NamespaceLifecycle::Active => {}
            NamespaceLifecycle::DestroyScheduled(scheduled) => scheduled.correct(correction),
            NamespaceLifecycle::Destroyed { at, .. } => *at = correction.now.min(*at),
        }
        self.removed_path_prefixes.values_mut().for_each(|at| *at = correction.now.min(*at));
        self.created.correct(correction);
    }
}

impl Dated for Subject {
    fn correct(&mut self, correction: &Correction) {
        if let SubjectState::Erased { at, .. } = &mut self.state {
            at.correct(correction);
        }
        self.created.correct(correction);
    }
}

impl Dated for kms::VersionActivity {
    fn correct(&mut self, correction: &Correction) {
        *self = self.clamp_times(Time::EPOCH, correction.now);
    }
}

impl Dated for LastUse {
    fn correct(&mut self, correction: &Correction) {
        self.at = self.at.min(correction.now);
    }
}

impl Dated for ActivityCoverage {
    fn correct(&mut self, correction: &Correction) {
        self.since = bounded(correction, self.since, NODE_LEASE_MAX);
    }
}

/// Corrects a deadline that was at most `longest` away when it was set, at an unknown time. It is kept unless it is too
/// far away to have been set before the jump.
fn bounded(correction: &Correction, deadline: Time, longest: Millis) -> Time {
    let latest = correction.now.after(longest);
    if deadline <= latest.after(CLOCK_SLACK) {
        deadline
    } else if deadline >= correction.since {
        deadline.before(correction.by).min(latest)
    } else {
        latest
    }
}
