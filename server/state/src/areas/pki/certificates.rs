//! Adds certificates to the inventory and revokes them.

use std::collections::{BTreeMap, BTreeSet};

use ca::Serial;
use ca::pki::{Chain, RevocationReason};
use types::{
    Action, AgentName, CertificateProfileName, NamespaceName, Principal, Reason, Refusal, ResourceKind, Revision,
    SpkiHash, Time,
};

use super::shares::ClusterUse;
use super::{cleanup, issuers};
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::areas::values::Values;
use crate::limits::{
    CERTIFICATE_RETENTION_MIN, CERTIFICATES_MAX, CERTIFICATES_PER_NAMESPACE_MAX, INVENTORY_BYTES_MAX,
    INVENTORY_BYTES_PER_NAMESPACE_MAX, LEAF_BACKDATE_MAX, UNSTORED_LEAF_TTL_MAX,
};
use crate::model::{Certificate, CertificateCommand, CertificateRevocation, Reply, SignedCertificate};
use crate::store::State;

pub(crate) fn describe(command: &CertificateCommand) -> Description<'_> {
    let (action, target, actor, impact) = match command {
        CertificateCommand::Create { namespace, certificate, .. }
        | CertificateCommand::CreateSubordinate { namespace, certificate, .. } => {
            (Action::CreateCertificate, target(namespace, certificate.serial), Actor::Caller, Impact::GROWS)
        }
        CertificateCommand::Revoke { namespace, serial, .. } => {
            let target = target(namespace, *serial)
                .with_revision(move |state| state.certificate(namespace, serial).map(|row| row.revision));
            (Action::RevokeCertificate, target, Actor::Caller, Impact::REVOKES)
        }
        // No caller waits for this command, so a fence would delay only the next batch.
        CertificateCommand::RevokeDestroyed { namespace } => {
            (Action::RevokeCertificate, Target::namespace(namespace), Actor::AnyNode, Impact::NONE)
        }
        CertificateCommand::Prune => (Action::PruneCertificates, Target::cluster(), Actor::AnyNode, Impact::NONE),
    };
    Description::new(action, target, actor, impact)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &CertificateCommand) -> HandlerResult {
    match command {
        CertificateCommand::Create { namespace, profile, certificate } => add(ctx, namespace, profile, certificate),
        CertificateCommand::CreateSubordinate { namespace, profile, revision, certificate, chain } => {
            add_subordinate(ctx, (namespace, profile, *revision), certificate, chain.as_ref())
        }
        CertificateCommand::Revoke { namespace, serial, reason, presented } => {
            revoke(ctx, namespace, *serial, *reason, presented.as_deref())
        }
        CertificateCommand::RevokeDestroyed { namespace } => cleanup::revoke_destroyed(ctx, namespace),
        CertificateCommand::Prune => cleanup::prune(ctx),
    }
}

/// Adds a certificate that the leader signed, with the entry's actor as its requester. The state may have changed since
/// it was signed, so this checks the names, the issuer version, the lifetime and the limits again.
pub(crate) fn add(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    profile: &CertificateProfileName,
    certificate: &SignedCertificate,
) -> HandlerResult {
    let state = &*ctx.state;
    let spec = state.check_certificate_names(namespace, profile, ctx.actor, &certificate.names)?;
    let rules = state.find_certificate_profile(namespace, profile)?;
    let active = state.signing_version(&rules.issuer).filter(|(_, version)| version.key.id == certificate.issuer_key);
    let is_covered = active
        .and_then(|(_, version)| version.chain.as_ref())
        .is_some_and(|chain| certificate.not_after <= chain.not_after());
    if !is_covered {
        let message =
            format!("certificate issuer `{}` changed while the certificate was signed: try again", rules.issuer);
        return refuse(Reason::Conflict, message);
    }
    if certificate.not_after.since(certificate.not_before) > spec.longest_period() {
        let message =
            format!("profile `{profile}` allows a lifetime of at most {}: request a shorter one", spec.max_ttl);
        return refuse(Reason::InvalidArgument, message);
    }
    // The serial number is random, so a collision indicates a bug.
    if state.certificate_table().contains(&certificate.serial) {
        return refuse(Reason::AlreadyExists, "the serial number is already in use: try again");
    }
    state.check_inventory_capacity(namespace, certificate.der.len())?;
    state.check_requester_share(namespace, ctx.actor, certificate.der.len())?;
    let identifies_requester = rules.spec.identifies(ctx.actor, &certificate.names);
    let row = new_row(ctx, namespace, certificate)?;
    let row =
        Certificate { profile: Some(profile.clone()), requester: Some(ctx.actor.clone()), identifies_requester, ..row };
    audit_certificate(ctx, certificate.serial, &row);
    ctx.state.put_certificate(certificate.serial, row);
    Ok(Reply::Certificate(certificate.serial))
}

/// Adds a subordinate CA to the inventory, and gives `chain` to the issuer that its profile names.
fn add_subordinate(
    ctx: &mut ApplyContext<'_>,
    (namespace, profile, revision): (&NamespaceName, &CertificateProfileName, Revision),
    certificate: &SignedCertificate,
    chain: Option<&(SpkiHash, Box<Chain>)>,
) -> HandlerResult {
    let row = ctx.state.find_certificate_profile(namespace, profile)?;
    // The certificate's constraints are those of this revision.
    let Some(rules) = row.spec.subordinate.clone().filter(|_| row.revision == revision) else {
        return refuse(Reason::Conflict, "the profile changed while the certificate was signed: try again");
    };
    let reply = add(ctx, namespace, profile, certificate)?;
    ctx.audit_count("path_length", u64::from(rules.path_length));
    if let Some((issuer, (key, chain))) = rules.for_issuer.zip(chain) {
        ctx.audit_text("for_issuer", issuer.as_str());
        issuers::import(ctx, &issuer, key, chain)?;
    }
    Ok(reply)
}

/// Revokes a certificate. For a stored one, it works at the inventory's limits, and in a namespace
/// that is closed or quarantined. `presented` is used only if the inventory lacks the serial number.
pub(crate) fn revoke(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    serial: Serial,
    reason: RevocationReason,
    presented: Option<&SignedCertificate>,
) -> HandlerResult {
    // An imported CA chose its own serial numbers, so another issuer's certificate may have this one.
    let is_other = |row: &&Certificate| presented.is_some_and(|presented| presented.issuer_key != row.issuer_key);
    let stored = ctx.state.certificate_table().get(&serial);
    let other = stored.filter(is_other).cloned();
    let row = match (stored.filter(|_| other.is_none()), presented) {
        (Some(row), _) if row.namespace == *namespace => row.clone(),
        (None, Some(presented)) if presented.serial == serial => {
            ctx.state.check_presented_owner(namespace, presented)?;
            if presented.not_after < ctx.now.wall {
                let message = format!("the certificate expired at {}: it needs no revocation", presented.not_after);
                return refuse(Reason::PreconditionFailed, message);
            }
            // No limit applied when such a certificate was issued, so revoking them could fill the state.
            let may_be_unstored = presented.not_after.before(UNSTORED_LEAF_TTL_MAX)
                <= ctx.now.wall.min(presented.not_before.after(LEAF_BACKDATE_MAX));
            if ctx.state.version() >= 4 && (may_be_unstored || ctx.state.is_imported_key(&presented.issuer_key)) {
                ctx.state.check_inventory_capacity(namespace, presented.der.len())?;
            }
            new_row(ctx, namespace, presented)?
        }
        _ => return Err(Refusal::not_found(ResourceKind::Certificate, &serial.to_hex())),
    };
    if let Some(other) = other {
        ctx.state.move_to_imported_revocations(serial, &other)?;
    }
    audit_certificate(ctx, serial, &row);
    let revocation = row.revocation.unwrap_or(CertificateRevocation { at: ctx.now.wall, reason });
    ctx.audit_text("revocation_reason", revocation.reason.as_str());
    if row.revocation.is_some() {
        ctx.audit_text("revoked_since", &revocation.at.to_rfc3339());
    } else {
        ctx.state.revoke_certificates(vec![(serial, row)], revocation, ctx.revision);
    }
    Ok(Reply::Certificate(serial))
}

impl ApplyContext<'_> {
    /// Revokes the valid certificates that identify the matching principals, in every namespace.
    pub(crate) fn revoke_certificates_of(&mut self, matches: impl Fn(&Principal) -> bool) {
        self.revoke_requested(&matches, |row| row.identifies_requester && row.requester.as_ref().is_some_and(&matches));
    }

    /// Revokes the valid certificates that were requested with the SVIDs of an agent, whose host may have their keys.
    pub(crate) fn revoke_certificates_through(&mut self, agent: &AgentName) {
        let is_workload = |requester: &Principal| matches!(requester, Principal::Workload(_));
        self.revoke_requested(is_workload, |row| row.agent.as_ref() == Some(agent));
    }

    /// Revokes the valid certificates that `matches` selects, in the namespaces that have a requester of interest. It
    /// uses no batches, because a stolen identity could then keep some by requesting many.
    fn revoke_requested(
        &mut self,
        is_of_interest: impl Fn(&Principal) -> bool,
        matches: impl Fn(&Certificate) -> bool,
    ) {
        let state = &*self.state;
        let requesters =
            state.indexes().certificates.by_requester.keys().filter(|(_, requester)| is_of_interest(requester));
        let namespaces: BTreeSet<&NamespaceName> = requesters.map(|(namespace, _)| namespace).collect();
        let rows: Vec<_> = namespaces
            .into_iter()
            .flat_map(|namespace| state.possibly_valid_certificates(namespace))
            .filter(|(_, row)| matches(row))
            .map(|(serial, row)| (serial, row.clone()))
            .collect();
        if !rows.is_empty() {
            self.audit_count("certificates_revoked", rows.len() as u64);
            let revocation = CertificateRevocation { at: self.now.wall, reason: RevocationReason::Unspecified };
            self.state.revoke_certificates(rows, revocation, self.revision);
        }
    }
}

impl State {
    /// Checks that the inventory has room for one more certificate of `size` bytes.
    ///
    /// # Errors
    /// Returns `LimitExceeded` if the namespace or the cluster has too many certificates or bytes.
    pub fn check_inventory_capacity(&self, namespace: &NamespaceName, size: usize) -> Result<(), Refusal> {
        let index = &self.indexes().certificates;
        let count = index.all.len();
        let bytes = index.total_bytes;
        let count_share =
            self.cluster_share(namespace, ClusterUse { total: count, max: CERTIFICATES_MAX }, 1, |name| {
                self.certificate_count(name)
            });
        let bytes_share =
            self.cluster_share(namespace, ClusterUse { total: bytes, max: INVENTORY_BYTES_MAX }, size, |name| {
                index.bytes_of(name)
            });
        let (owner, count_max, bytes_max) = if self.certificate_count(namespace) >= CERTIFICATES_PER_NAMESPACE_MAX
            || index.bytes_of(namespace).saturating_add(size) > INVENTORY_BYTES_PER_NAMESPACE_MAX
        {
            (format!("namespace `{namespace}`"), CERTIFICATES_PER_NAMESPACE_MAX, INVENTORY_BYTES_PER_NAMESPACE_MAX)
        } else if count >= count_share || bytes.saturating_add(size) > bytes_share {
            ("apart from other namespaces' shares, the cluster".to_owned(), CERTIFICATES_MAX, INVENTORY_BYTES_MAX)
        } else {
            return Ok(());
        };
        let message = format!(
            "{owner} has reached its limit of {count_max} certificates or {} MiB: a certificate is removed \
             {CERTIFICATE_RETENTION_MIN} after it expires, so renew less often, and use SVIDs for short lifetimes",
            bytes_max >> 20
        );
        refuse(Reason::LimitExceeded, message)
    }

    /// Stores unrevoked certificates as revoked, and counts them in their issuer versions. An issuer's row is large, so
    /// it is written once for the whole batch.
    pub(super) fn revoke_certificates(
        &mut self,
        rows: Vec<(Serial, Certificate)>,
        revocation: CertificateRevocation,
        revision: Revision,
    ) {
        let mut counts = BTreeMap::<SpkiHash, u64>::new();
        for (serial, row) in rows {
            *counts.entry(row.issuer_key).or_default() += 1;
            self.put_certificate(serial, Certificate { revocation: Some(revocation), revision, ..row });
        }
        for (key, count) in counts {
            self.count_revocations(&key, count, revocation.at);
        }
    }

    /// Makes the cached CRLs of a key's issuer outdated. The key may now belong to an issuer with another name.
    pub(crate) fn count_revocations(&mut self, key: &SpkiHash, count: u64, at: Time) {
        let Some((name, number, _)) = self.certificate_issuer_key(key) else { return };
        let Some((name, mut issuer)) = self.certificate_issuer(name).map(|row| (name.clone(), row.clone())) else {
            return;
        };
        if let Some(version) = issuer.versions.get_mut(&number) {
            version.revocation_count = version.revocation_count.saturating_add(count);
            version.last_revoked = Some(at);
        }
        self.put_certificate_issuer(name, issuer);
    }
}

fn target(namespace: &NamespaceName, serial: Serial) -> Target<'_> {
    Target::named(format!("namespaces/{namespace}/certificates/{}", serial.to_hex())).in_namespace(namespace)
}

/// Returns the row of a certificate, without a profile or requester.
fn new_row(
    ctx: &ApplyContext<'_>,
    namespace: &NamespaceName,
    certificate: &SignedCertificate,
) -> Result<Certificate, Refusal> {
    let Some((issuer, issuer_version, _)) = ctx.state.certificate_issuer_key(&certificate.issuer_key) else {
        return refuse(Reason::PreconditionFailed, "no certificate issuer has the key that signed the certificate");
    };
    Ok(Certificate {
        namespace: namespace.clone(),
        issuer: issuer.clone(),
        issuer_version,
        issuer_key: certificate.issuer_key,
        profile: None,
        requester: None,
        identifies_requester: false,
        agent: certificate.agent.clone(),
        names: certificate.names.clone(),
        not_before: certificate.not_before,
        not_after: certificate.not_after,
        der: certificate.der.clone(),
        created: ctx.now,
        revocation: None,
        revision: ctx.revision,
    })
}

fn audit_certificate(ctx: &mut ApplyContext<'_>, serial: Serial, row: &Certificate) {
    let values = Values::new()
        .text("serial", &serial.to_hex())
        .text("certificate_issuer", row.issuer.as_str())
        .count("issuer_version", u64::from(row.issuer_version))
        .list("certificate_profile", &row.profile)
        .list("names", &row.names)
        .text("not_after", &row.not_after.to_rfc3339())
        .digest("certificate_sha256", &row.der);
    ctx.detail = std::mem::take(&mut ctx.detail).merge(&values.0);
}
