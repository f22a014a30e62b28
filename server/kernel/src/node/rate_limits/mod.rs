//! Rate limits per principal and per namespace, and the restrictions that apply while the audit log or the disk is
//! nearly full (docs/operate/limits.md). `pipeline::admission` decides who is charged for a call.

mod account;
mod rejections;
#[cfg(test)]
mod tests;
mod token_reviews;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use audit::Tenant;
use daemon::keyed_limiter::SourceLimiter;
use daemon::rate_limit::RateLimiter;
use parking_lot::RwLock;
use types::action::ActionKind;
use types::{Action, LimitValues, NamespaceName, Principal, Reason, Refusal};

pub(crate) use self::account::IDLE_SWEEP_INTERVAL;
use self::account::{Account, Accounts, Excess, StreamPermit};
use self::rejections::RejectionCounter;
use self::token_reviews::TokenReviewLimiter;
use crate::limits::{
    ADMIN_AUDIT_RESERVE_BYTES, BATCH_ITEMS_PER_CALL, DISK_CRITICAL_BYTES, DISK_TENANT_STOP_BYTES,
    UNKNOWN_CALLER_READS_PER_SECOND,
};

/// The delay suggested to a tenant whose share of the audit log allows no records at all.
const NO_SHARE_RETRY_DELAY: Duration = Duration::from_secs(10);
/// What a call takes from the reserve before it runs, so that concurrent calls cannot overdraw it.
const RESERVE_DEPOSIT_BYTES: u64 = 128;
/// The largest log entry that the reserve, or the bucket for revocations, pays for. A larger one would use them up.
const SMALL_ENTRY_BYTES_MAX: u64 = 4 * 1_024;
const USER_INFO_READS_PER_SECOND: u64 = 40;
const DISK_RESERVED: &str = "the node's disk is nearly full, and the remaining space is reserved for cluster admins: free \
                             space in its data directory";
const AUDIT_FULL_ADVICE: &str = "configure an archive, raise `audit.max_size`, or wait until old records are pruned";

/// The limits of one node.
#[derive(Debug)]
pub struct RateLimits {
    accounts: Accounts,
    restrictions: RwLock<Restrictions>,
    unknown_caller_reads: SourceLimiter,
    /// Limits the requests to identity providers' UserInfo endpoints.
    pub user_info_reads: SourceLimiter,
    /// Limits the TokenReview requests to the Kubernetes API server.
    pub token_reviews: TokenReviewLimiter,
    /// The rejections that have not been recorded yet.
    pub(crate) rejections: RejectionCounter,
}

/// The restrictions that keep the audit logs within their disk budget.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditPressure {
    /// The tenants that are over their share, with the leaf bytes per second that each may still write. Zero refuses
    /// all its data-plane calls.
    pub throttled: BTreeMap<Tenant, u64>,
    /// The leaf bytes that the operators of a throttled tenant may write in all, beyond its rate.
    pub reserve_bytes: u64,
    /// Refuses the data-plane calls of every tenant.
    pub refuse_all: bool,
}

/// The restriction on tenants that keeps enough disk space for an admin to revoke access.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum DiskPressure {
    #[default]
    Normal,
    RefuseChanges,
    RefuseCalls,
}

/// The facts about a call that decide whether it is admitted.
#[derive(Debug)]
pub struct Call<'a> {
    pub(crate) principal: &'a Principal,
    pub(crate) action: Action,
    pub(crate) source: Option<SocketAddr>,
    /// The namespace that is charged, if any.
    pub namespace: Option<NamespaceName>,
    /// That namespace's overrides of the node's limits.
    pub(crate) overrides: &'a LimitValues,
    /// Whether no role allows the call.
    pub(crate) is_denied: bool,
    pub(crate) cost: Cost,
}

/// The work that a call asks for. The default is a single cheap call.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    /// Zero unless the call is a batch.
    pub batch_items: u64,
    /// The number of RSA private key operations.
    pub rsa_operations: u64,
    /// JWT-SVID audience bytes beyond the usual length.
    pub audience_bytes: u64,
}

/// A call that was not admitted.
#[derive(Debug)]
pub struct Rejection {
    /// The name of the limit, for metrics and the audit log.
    pub limit: &'static str,
    pub(crate) refusal: Refusal,
}

/// The accounts that pay for an admitted call. A stream counts as open until every clone is dropped. The default
/// has no accounts.
#[derive(Clone, Debug, Default)]
pub struct Admission {
    /// The accounts of the principal and of the namespace.
    accounts: [Option<Arc<Account>>; 2],
    throttles: Vec<Arc<RateLimiter>>,
    stream_permits: Vec<Arc<StreamPermit>>,
    /// Whether the call may fall back on the reserve.
    is_incident_response: bool,
    /// Whether the caller is an operator or a user.
    is_person: bool,
    /// Whether a limit is exceeded, so that the reserve pays for the call.
    uses_reserve: bool,
}

#[derive(Debug, Default)]
struct Restrictions {
    throttled: BTreeMap<Tenant, Throttle>,
    refuse_all: bool,
    disk: DiskPressure,
}

/// The restriction of a tenant that is over its share of the audit log.
#[derive(Debug)]
struct Throttle {
    rate: u64,
    /// `None` if the rate is zero.
    limiter: Option<Arc<RateLimiter>>,
    /// Holds [`AuditPressure::reserve_bytes`], and practically does not refill.
    reserve: Arc<RateLimiter>,
}

impl RateLimits {
    /// Creates the limits from the node's `[limits]` settings.
    pub fn new(configured: LimitValues) -> Self {
        Self {
            accounts: Accounts::new(configured),
            restrictions: RwLock::default(),
            unknown_caller_reads: SourceLimiter::new(UNKNOWN_CALLER_READS_PER_SECOND),
            user_info_reads: SourceLimiter::new(USER_INFO_READS_PER_SECOND),
            token_reviews: TokenReviewLimiter::new(),
            rejections: RejectionCounter::default(),
        }
    }

    /// Charges a call to its principal and namespace.
    ///
    /// # Errors
    /// Counts the call for a later audit record, and returns the limit that it exceeds.
    pub fn admit(&self, call: &Call<'_>) -> Result<Admission, Rejection> {
        self.try_admit(call).inspect_err(|rejection| self.rejections.count(call, rejection))
    }

    /// Returns whether to ask the leader about a credential or name that the local state lacks. Such reads are limited.
    pub fn allow_unknown_caller_read(&self, source: Option<SocketAddr>) -> bool {
        self.unknown_caller_reads.allow(source)
    }

    /// Replaces the restrictions that keep the audit logs within their disk budget.
    pub fn set_audit_pressure(&self, pressure: AuditPressure) {
        let mut restrictions = self.restrictions.write();
        let previous = std::mem::take(&mut restrictions.throttled);
        for (tenant, rate) in pressure.throttled {
            let previous = previous.get(&tenant);
            let reserve = previous
                .map_or_else(|| Arc::new(RateLimiter::new(1, pressure.reserve_bytes)), |old| Arc::clone(&old.reserve));
            let limiter = match previous {
                Some(previous) if previous.rate == rate => previous.limiter.clone(),
                // The rate may change every second, so a new bucket must neither allow a burst nor forgive debt.
                other => account::limiter(rate).map(|limiter| {
                    let debt = other.and_then(|previous| {
                        Some(previous.limiter.as_ref()?.check().err()?.as_secs_f64() * previous.rate as f64)
                    });
                    limiter.charge(rate.saturating_mul(account::BURST_SECONDS));
                    limiter.charge(debt.unwrap_or_default() as u64);
                    Arc::new(limiter)
                }),
            };
            restrictions.throttled.insert(tenant, Throttle { rate, limiter, reserve });
        }
        restrictions.refuse_all = pressure.refuse_all;
    }

    pub(crate) fn set_disk_pressure(&self, pressure: DiskPressure) {
        self.restrictions.write().disk = pressure;
    }

    /// Checks that the disk has room for a change that an admitted query makes, such as the key of a new subject.
    ///
    /// # Errors
    /// Returns [`Reason::DiskFull`] if the remaining space is reserved for cluster admins.
    pub fn check_disk_allows_changes(&self) -> Result<(), Refusal> {
        match self.restrictions.read().disk {
            DiskPressure::Normal => Ok(()),
            DiskPressure::RefuseChanges | DiskPressure::RefuseCalls => {
                Err(Refusal::new(Reason::DiskFull, DISK_RESERVED))
            }
        }
    }

    /// Removes the accounts of principals and namespaces that have been idle since the last cleanup.
    pub(crate) fn remove_idle(&self) {
        self.accounts.remove_idle();
    }

    fn try_admit(&self, call: &Call<'_>) -> Result<Admission, Rejection> {
        let mut admission = Admission {
            is_incident_response: call.is_incident_response(),
            is_person: call.is_person(),
            ..Admission::default()
        };
        admission.uses_reserve = self.restrictions.read().check(call, &mut admission.throttles)?;
        // Check the principal first, so that a call over the principal's limit costs its namespace nothing.
        let keys = [
            Some((call.namespace.clone(), Some(call.principal.clone()))),
            call.namespace.clone().map(|namespace| (Some(namespace), None)),
        ];
        for (key, slot) in keys.into_iter().zip(&mut admission.accounts) {
            let Some(key) = key else { continue };
            let is_principal = key.1.is_some();
            let Some(account) = self.accounts.get(key, call.overrides) else { continue };
            match charge(&account, call) {
                Ok(permit) => admission.stream_permits.extend(permit.map(Arc::new)),
                Err(_) if admission.is_incident_response => admission.uses_reserve = true,
                Err(excess) => return Err(exceeded(&call.payer(is_principal), excess)),
            }
            *slot = Some(account);
        }
        if admission.uses_reserve {
            admission.take_reserve(RESERVE_DEPOSIT_BYTES)?;
        }
        Ok(admission)
    }
}

impl Call<'_> {
    /// Returns whether a person is investigating or stopping a misbehaving caller. A namespace that is over its limits
    /// must not lock such people out.
    fn is_incident_response(&self) -> bool {
        self.is_person()
            && !self.is_denied
            && (matches!(self.action, Action::SearchRecords | Action::TailRecords) || removes_access(self.action))
    }

    const fn is_person(&self) -> bool {
        matches!(self.principal, Principal::Operator(_) | Principal::User(_))
    }

    fn payer(&self, is_principal: bool) -> String {
        match &self.namespace {
            Some(namespace) if !is_principal => format!("namespace `{namespace}`"),
            _ => format!("`{}`", self.principal),
        }
    }
}

impl Admission {
    /// Charges the size of an audit record. An account that goes into debt is refused until it has paid.
    pub fn charge_audit_bytes(&self, bytes: u64) {
        for account in self.accounts.iter().flatten() {
            if self.uses_reserve {
                account.reserve.charge(bytes);
            } else {
                account.audit_bytes.charge(bytes);
            }
        }
        self.throttles.iter().for_each(|throttle| throttle.charge(bytes));
    }

    /// Charges `cost` for a log entry of `bytes`, unless an account is still in debt from earlier ones. An entry of any
    /// size can therefore be admitted.
    pub(crate) fn take_log_bytes(&self, bytes: u64, cost: u64, is_revocation: bool) -> Result<(), Rejection> {
        let is_small = bytes <= SMALL_ENTRY_BYTES_MAX;
        let is_small_revocation = is_small && is_revocation;
        for (payer, account) in ["the caller", "the namespace"].into_iter().zip(&self.accounts) {
            let Some(account) = account else { continue };
            let Err(excess) = account.log_bucket(is_small_revocation).take(0) else { continue };
            if self.is_person && is_small_revocation && self.take_reserve(bytes).is_ok() {
                return Ok(());
            }
            return Err(exceeded(payer, excess));
        }
        self.accounts.iter().flatten().for_each(|account| account.log_bucket(is_small_revocation).charge(cost));
        Ok(())
    }

    /// Returns whether a namespace pays for the call.
    pub(crate) const fn has_namespace(&self) -> bool {
        matches!(self.accounts, [_, Some(_)])
    }

    fn take_reserve(&self, bytes: u64) -> Result<(), Rejection> {
        self.accounts.iter().flatten().try_for_each(|account| account.reserve.try_acquire(bytes)).map_err(|delay| {
            let text = "a limit is exceeded, and the reserve for urgent calls is used up: wait, or ask a cluster admin";
            Rejection { limit: "reserve", refusal: Refusal::rate_limited(text, delay) }
        })
    }
}

impl DiskPressure {
    /// Derives the level from the free bytes of the data directory, and the remaining and full size of the audit
    /// reserve.
    ///
    /// Below `DISK_TENANT_STOP_BYTES`, all calls are refused to keep the free space for Raft. Below
    /// `DISK_CRITICAL_BYTES`, Raft has only its preallocated file, so refusing calls no longer helps it. Only changes
    /// are refused then, until the audit reserve has shrunk to the part that is kept for admins.
    pub(crate) fn from_space(free: u64, reserve_left: u64, reserve_target: u64) -> Self {
        let admin_reserve = (reserve_target / 2).min(ADMIN_AUDIT_RESERVE_BYTES);
        if free >= DISK_TENANT_STOP_BYTES {
            Self::Normal
        } else if free >= DISK_CRITICAL_BYTES || free.saturating_add(reserve_left) < admin_reserve {
            Self::RefuseCalls
        } else {
            Self::RefuseChanges
        }
    }
}

impl Restrictions {
    /// Checks a call, and adds the buckets that its audit records are charged to. Returns whether its tenant is
    /// restricted, but the reserve may pay for the call.
    fn check(&self, call: &Call<'_>, throttles: &mut Vec<Arc<RateLimiter>>) -> Result<bool, Rejection> {
        if self.disk == DiskPressure::Normal && !self.refuse_all && self.throttled.is_empty() {
            return Ok(false);
        }
        let kind = call.action.kind();
        // An identity provider's calls deactivate users and revoke sessions. The leader still refuses those that grow
        // the state.
        let is_provider = !call.is_denied && matches!(call.principal, Principal::IdentityProvider(_));
        // Revocations reach workloads through these calls.
        let is_agent_sync = !call.is_denied
            && matches!(
                call.action,
                Action::WatchAgent | Action::AckBundle | Action::WatchMesh | Action::ReportPosture
            );
        let disk_reason = match self.disk {
            DiskPressure::RefuseCalls => Some(Reason::AuditUnavailable),
            DiskPressure::RefuseChanges if kind == ActionKind::Mutate => Some(Reason::DiskFull),
            DiskPressure::RefuseChanges | DiskPressure::Normal => None,
        };
        if let Some(reason) = disk_reason {
            let rejection = Rejection { limit: "disk_reserve", refusal: Refusal::new(reason, DISK_RESERVED) };
            return if is_agent_sync || is_provider { Ok(true) } else { Err(rejection) };
        }
        // A tenant's operators must be able to find and stop a flood, and agents must stay enrolled.
        let is_management = !call.is_denied
            && match call.principal {
                Principal::Workload(_) | Principal::AcmeAccount(..) | Principal::CertificateHolder(_) => false,
                Principal::Operator(_) | Principal::User(_) => kind == ActionKind::Read || removes_access(call.action),
                _ => kind != ActionKind::Use,
            };
        if self.refuse_all && !is_management {
            let text = format!("the audit log's disk budget is used up: {AUDIT_FULL_ADVICE}");
            return Err(Rejection { limit: "audit_full", refusal: Refusal::new(Reason::AuditUnavailable, text) });
        }
        let mut uses_reserve = self.refuse_all;
        // The outcome is not known yet, and the record of a denied call is charged to its principal (`Tenant::of`).
        let principal = Tenant::Principal(call.principal.clone());
        for tenant in call.namespace.clone().map(Tenant::Namespace).into_iter().chain([principal]) {
            let Some(Throttle { limiter, reserve, .. }) = self.throttled.get(&tenant) else { continue };
            match limiter.as_ref().map_or(Err(NO_SHARE_RETRY_DELAY), |limiter| limiter.check()) {
                Ok(()) => throttles.extend(limiter.clone()),
                // Revocations must keep flowing, however long the restriction lasts.
                Err(_) if is_agent_sync || is_provider => uses_reserve = true,
                Err(_) if is_management && reserve.check().is_ok() => {
                    throttles.push(Arc::clone(reserve));
                    uses_reserve = true;
                }
                Err(delay) => {
                    let text = format!(
                        "the audit log's disk budget is nearly used and `{tenant}` is over its share: {AUDIT_FULL_ADVICE}"
                    );
                    return Err(Rejection { limit: "audit_share", refusal: Refusal::rate_limited(&text, delay) });
                }
            }
        }
        Ok(uses_reserve)
    }
}

/// Returns whether `action` is one with which an operator stops a misbehaving caller.
const fn removes_access(action: Action) -> bool {
    use Action as A;
    matches!(
        action,
        A::SetRisk
            | A::QuarantineIdentity
            | A::RevokeSvids
            | A::RevokeAccessTokens
            | A::DeleteEntry
            | A::RevokeRole
            | A::DeleteAcmeKey
            | A::DeactivateAcmeAccount
            | A::RevokeCertificate
            | A::DisableKey
            | A::ApplyPolicies
    )
}

/// Takes a call's cost from one account. Returns a permit if the call opens a stream.
fn charge(account: &Account, call: &Call<'_>) -> Result<Option<StreamPermit>, Excess> {
    let Cost { batch_items, rsa_operations, audience_bytes } = call.cost;
    account.audit_bytes.take(0)?;
    for (bucket, units) in [
        (&account.denied_calls, u64::from(call.is_denied)),
        (&account.audience_bytes, audience_bytes),
        (&account.rsa_operations, rsa_operations),
        (&account.calls, batch_items.div_ceil(BATCH_ITEMS_PER_CALL).max(1)),
    ] {
        if units > 0 {
            bucket.take(units)?;
        }
    }
    let is_stream = matches!(
        call.action,
        Action::EncryptStream
            | Action::DecryptStream
            | Action::WatchAgent
            | Action::WatchMesh
            | Action::WatchEntries
            | Action::TailRecords
    );
    is_stream.then(|| account.open_stream()).transpose()
}

fn exceeded(subject: &str, (limit, value, delay): Excess) -> Rejection {
    let text = format!("{subject} exceeded `{limit}` ({value}): slow down, or ask a cluster admin to raise the limit");
    Rejection { limit: limit.as_str(), refusal: Refusal::rate_limited(&text, delay) }
}
