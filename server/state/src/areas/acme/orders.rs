//! Creates ACME orders, stores the results of their challenges, finalizes them, and revokes their certificates.

use ca::Serial;
use ca::acme::{ChallengeKind, ProblemType, challenge_token};
use ca::pki::{CertificateName, RevocationReason};
use types::{
    AcmeAccountId, AcmeOrderId, Cause, CertificateProfileName, Moment, NamespaceName, Reason, Refusal, ResourceKind,
};

use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::pki::{certificates, shares};
use crate::areas::values::Values;
use crate::limits::{
    ACME_AUTHORIZATIONS_MAX, ACME_AUTHORIZATIONS_PER_ACCOUNT_MAX, ACME_AUTHORIZATIONS_PER_NAMESPACE_MAX,
    ACME_FAILURE_CHARS_MAX, ACME_ORDER_TTL,
};
use crate::model::{
    AcmeAccount, AcmeAuthorization, AcmeChallenge, AcmeChallengeState, AcmeFailure, AcmeOrder, AcmeStatus, Reply,
    SignedCertificate,
};
use crate::store::State;

/// A challenge that the leader has to validate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AcmeValidation {
    /// The namespace of the order.
    pub namespace: NamespaceName,
    /// The account that created the order.
    pub account: AcmeAccountId,
    /// The order.
    pub order: AcmeOrderId,
    /// The position of the authorization in the order.
    pub index: usize,
    /// The challenge type.
    pub kind: ChallengeKind,
    /// The name whose control the client claims.
    pub name: CertificateName,
    /// The challenge's token.
    pub token: String,
    /// The key authorization or TXT record that proves the claim.
    pub expected: String,
    /// When the client responded.
    pub since: Moment,
}

impl State {
    /// Returns an order of an account.
    ///
    /// # Errors
    /// Returns the same `NotFound` for a missing order as for another account's.
    pub fn acme_order(
        &self,
        namespace: &NamespaceName,
        account: AcmeAccountId,
        id: AcmeOrderId,
    ) -> Result<&AcmeOrder, Refusal> {
        let row = self.acme_order_table().get(&(namespace.clone(), id)).filter(|row| row.account == account);
        row.ok_or_else(|| Refusal::not_found(ResourceKind::Order, &id))
    }

    /// Returns the orders of an account. This reads all orders of its namespace.
    pub fn acme_orders_of<'a>(
        &'a self,
        namespace: &NamespaceName,
        account: AcmeAccountId,
    ) -> impl Iterator<Item = (AcmeOrderId, &'a AcmeOrder)> + use<'a> {
        orders_in(self, namespace).filter(move |(_, row)| row.account == account)
    }

    /// Returns the challenges that wait for validation, ordered by namespace. Those of expired orders are left out.
    pub fn processing_acme_challenges(&self) -> impl Iterator<Item = AcmeValidation> {
        self.indexes().acme.processing.iter().filter_map(move |key| validations(self, key)).flatten()
    }
}

impl AcmeOrder {
    /// Returns an authorization by its position.
    ///
    /// # Errors
    /// Returns `NotFound` if the order has fewer.
    pub fn authorization(&self, index: usize) -> Result<&AcmeAuthorization, Refusal> {
        self.authorizations.get(index).ok_or_else(|| Refusal::not_found(ResourceKind::Authorization, &index))
    }

    /// Checks that the order can be finalized at `now`.
    ///
    /// # Errors
    /// Returns `orderNotReady`.
    pub fn check_ready(&self, now: Moment) -> Result<(), Refusal> {
        match self.status(now) {
            AcmeStatus::Ready => Ok(()),
            status => Err(ProblemType::OrderNotReady.refusal(&format!("the order is {}, not ready", status.as_str()))),
        }
    }
}

pub(super) fn create(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    account: AcmeAccountId,
    owner: AcmeAccount,
    id: AcmeOrderId,
    names: &[CertificateName],
    seed: [u8; 32],
) -> HandlerResult {
    ctx.state.acme_profile(namespace, &owner.profile)?;
    ctx.state.check_certificate_names(namespace, &owner.profile, ctx.actor, names).map_err(|refusal| match refusal
        .reason
    {
        Reason::InvalidArgument | Reason::PermissionDenied => {
            refusal.with_cause(Cause::Acme(ProblemType::RejectedIdentifier))
        }
        _ => refusal,
    })?;
    let is_allowed = |name: &&CertificateName| {
        owner.dns_suffixes.is_empty() || owner.dns_suffixes.iter().any(|suffix| name.is_under(suffix))
    };
    if let Some(name) = names.iter().find(|name| !is_allowed(name)) {
        let message = format!("`{name}` is not under a DNS suffix of the ACME key that bound this account");
        return refuse(Reason::OutsideNamespace, message);
    }
    if ctx.state.acme_order_table().contains(&(namespace.clone(), id)) {
        return Err(ProblemType::BadNonce.refusal("the nonce was already used: retry with a new one"));
    }
    for evicted in orders_to_evict(ctx.state, namespace, account, names.len(), ctx.now)? {
        ctx.state.remove_acme_order(&(namespace.clone(), evicted));
    }
    ctx.detail = std::mem::take(&mut ctx.detail).merge(&Values::new().list("names", names).0);
    let pending =
        |name: &CertificateName| AcmeAuthorization { name: name.clone(), challenge: None, is_deactivated: false };
    let authorizations = names.iter().map(pending).collect();
    let expires = ctx.now.at_most(ACME_ORDER_TTL);
    let row = AcmeOrder { account, authorizations, seed, expires, certificate: None };
    ctx.state.put_acme_order((namespace.clone(), id), row);
    ctx.state.put_acme_account((namespace.clone(), account), AcmeAccount { last_used: ctx.now, ..owner });
    Ok(Reply::Done)
}

pub(super) fn respond(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    account: AcmeAccountId,
    id: AcmeOrderId,
    index: usize,
    kind: ChallengeKind,
) -> HandlerResult {
    let order = ctx.state.acme_order(namespace, account, id)?.clone();
    let mut authorization = order.authorization(index)?.clone();
    if !authorization.offered().contains(&kind) {
        return Err(Refusal::not_found(ResourceKind::Challenge, &kind.as_str()));
    }
    if authorization.challenge.is_none() {
        check_active(&order, &authorization, ctx.now)?;
        let state = AcmeChallengeState::Processing;
        authorization.challenge = Some(AcmeChallenge { kind, state, since: ctx.now });
        put_authorization(ctx, namespace, id, order, index, authorization);
    }
    Ok(Reply::Done)
}

pub(super) fn deactivate_authorization(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    account: AcmeAccountId,
    id: AcmeOrderId,
    index: usize,
) -> HandlerResult {
    let order = ctx.state.acme_order(namespace, account, id)?.clone();
    let mut authorization = order.authorization(index)?.clone();
    if !authorization.is_deactivated {
        check_active(&order, &authorization, ctx.now)?;
        authorization.is_deactivated = true;
        put_authorization(ctx, namespace, id, order, index, authorization);
    }
    Ok(Reply::Done)
}

pub(super) fn record_validation(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    id: AcmeOrderId,
    index: usize,
    failure: Option<&AcmeFailure>,
) -> HandlerResult {
    let not_due = || Refusal::new(Reason::NotDue, "the challenge is not being validated");
    let order = ctx.state.acme_order_table().get(&(namespace.clone(), id)).ok_or_else(not_due)?.clone();
    let mut authorization = order.authorization(index)?.clone();
    let kind = authorization.processing().ok_or_else(not_due)?.kind;
    let state = match failure {
        None => AcmeChallengeState::Valid,
        Some(failure) => {
            let detail: String = failure.detail.chars().take(ACME_FAILURE_CHARS_MAX).collect();
            ctx.audit_text("problem", failure.kind.as_str());
            ctx.audit_text("cause", &detail);
            AcmeChallengeState::Invalid(AcmeFailure { kind: failure.kind, detail })
        }
    };
    ctx.audit_text("acme_account", &order.account.to_hex());
    authorization.challenge = Some(AcmeChallenge { kind, state, since: ctx.now });
    put_authorization(ctx, namespace, id, order, index, authorization);
    Ok(Reply::Done)
}

pub(super) fn finalize(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    account: AcmeAccountId,
    profile: &CertificateProfileName,
    id: AcmeOrderId,
    certificate: Option<&SignedCertificate>,
) -> HandlerResult {
    ctx.state.acme_profile(namespace, profile)?;
    let order = ctx.state.acme_order(namespace, account, id)?.clone();
    let certificate = match (certificate, order.certificate) {
        (Some(certificate), None) => certificate,
        (None, Some(serial)) => return Ok(Reply::Certificate(serial)),
        // Two attempts raced. The leader decides again whether this one repeats the other.
        _ => return refuse(Reason::Conflict, "the order has changed: try again"),
    };
    order.check_ready(ctx.now)?;
    if certificate.names != order.names() {
        return Err(ProblemType::BadCsr.refusal("the certificate's names are not those of the order"));
    }
    let reply = certificates::add(ctx, namespace, profile, certificate)?;
    ctx.state.put_acme_order((namespace.clone(), id), AcmeOrder { certificate: Some(certificate.serial), ..order });
    Ok(reply)
}

/// Revokes a certificate for a client that may do so. Unlike the API, ACME reports a repetition as an error.
pub(super) fn revoke(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    serial: Serial,
    reason: RevocationReason,
) -> HandlerResult {
    if ctx.state.certificate(namespace, &serial).is_some_and(|row| row.revocation.is_some()) {
        return Err(ProblemType::AlreadyRevoked.refusal("the certificate is already revoked"));
    }
    certificates::revoke(ctx, namespace, serial, reason, None)
}

/// Returns whether an account has a valid authorization for each of `names`, of which there must be at least one.
pub(super) fn is_authorized_for(
    state: &State,
    namespace: &NamespaceName,
    account: AcmeAccountId,
    names: &[CertificateName],
    now: Moment,
) -> bool {
    let mut unproven: Vec<&CertificateName> = names.iter().collect();
    for (_, order) in state.acme_orders_of(namespace, account) {
        for valid in order.authorizations.iter().filter(|found| order.status_of(found, now) == AcmeStatus::Valid) {
            unproven.retain(|name| **name != valid.name);
        }
    }
    !names.is_empty() && unproven.is_empty()
}

/// Returns the orders to remove so that `needed` more authorizations fit: the account's oldest valid and invalid ones.
fn orders_to_evict(
    state: &State,
    namespace: &NamespaceName,
    account: AcmeAccountId,
    needed: usize,
    now: Moment,
) -> Result<Vec<AcmeOrderId>, Refusal> {
    let mut in_account = 0;
    let mut in_namespace = 0;
    let mut finished = Vec::new();
    for (id, order) in orders_in(state, namespace) {
        let count = order.authorizations.len();
        in_namespace += count;
        if order.account == account {
            in_account += count;
            if matches!(order.status(now), AcmeStatus::Valid | AcmeStatus::Invalid) {
                finished.push((order.expires.running(), id, count));
            }
        }
    }
    finished.sort_unstable();
    let share = shares::requester_share(ACME_AUTHORIZATIONS_PER_NAMESPACE_MAX, in_namespace - in_account);
    let account_max = ACME_AUTHORIZATIONS_PER_ACCOUNT_MAX.min(share);
    let index = &state.indexes().acme;
    let total = index.authorization_count;
    let cluster_max =
        state.cluster_share(namespace, shares::ClusterUse { total, max: ACME_AUTHORIZATIONS_MAX }, needed, |name| {
            index.count_of(name)
        });
    let limits: [(&str, usize, usize); 3] = [
        ("account", in_account, account_max),
        ("namespace", in_namespace, ACME_AUTHORIZATIONS_PER_NAMESPACE_MAX),
        ("cluster", total, cluster_max),
    ];
    let mut finished = finished.into_iter();
    let mut evicted = Vec::new();
    let mut freed = 0;
    for (owner, count, max) in limits {
        while count + needed > max + freed {
            let Some((_, id, size)) = finished.next() else {
                let message = format!(
                    "the {owner} has reached its limit of {max} names in ACME orders: complete pending orders, or wait \
                     until they expire after {ACME_ORDER_TTL}"
                );
                return refuse(Reason::LimitExceeded, message);
            };
            evicted.push(id);
            freed += size;
        }
    }
    Ok(evicted)
}

fn check_active(order: &AcmeOrder, authorization: &AcmeAuthorization, now: Moment) -> Result<(), Refusal> {
    match order.status_of(authorization, now) {
        AcmeStatus::Pending | AcmeStatus::Valid => Ok(()),
        status => {
            let detail = format!("the authorization is {}: create a new order", status.as_str());
            Err(ProblemType::Malformed.refusal(&detail))
        }
    }
}

/// Replaces one authorization of an order, and audits its new status.
fn put_authorization(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    id: AcmeOrderId,
    mut order: AcmeOrder,
    index: usize,
    authorization: AcmeAuthorization,
) {
    ctx.audit_text("name", &authorization.name.to_string());
    ctx.audit_text("status", order.status_of(&authorization, ctx.now).as_str());
    if let Some(challenge) = &authorization.challenge {
        ctx.audit_text("challenge", challenge.kind.as_str());
    }
    if let Some(slot) = order.authorizations.get_mut(index) {
        *slot = authorization;
    }
    ctx.state.put_acme_order((namespace.clone(), id), order);
}

fn validations(state: &State, key: &(NamespaceName, AcmeOrderId)) -> Option<Vec<AcmeValidation>> {
    let order = state.acme_order_table().get(key).filter(|order| !order.expires.has_passed(state.now()))?;
    let thumbprint = state.acme_account(&key.0, order.account)?.key.thumbprint();
    let validations = order.authorizations.iter().enumerate().filter_map(|(index, authorization)| {
        let challenge = authorization.processing()?;
        let name = authorization.name.clone();
        let kind = challenge.kind;
        let since = challenge.since;
        let token = challenge_token(&order.seed, index);
        let expected = kind.expected_response(&token, thumbprint);
        let namespace = key.0.clone();
        let account = order.account;
        Some(AcmeValidation { namespace, account, order: key.1, index, kind, name, token, expected, since })
    });
    Some(validations.collect())
}

fn orders_in<'a>(
    state: &'a State,
    namespace: &NamespaceName,
) -> impl Iterator<Item = (AcmeOrderId, &'a AcmeOrder)> + use<'a> {
    let range = (namespace.clone(), AcmeOrderId([0; 16]))..=(namespace.clone(), AcmeOrderId([0xff; 16]));
    state.acme_order_table().range(range).map(|((_, id), row)| (*id, row))
}
