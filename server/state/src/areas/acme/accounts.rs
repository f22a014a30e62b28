//! Creates, changes and deactivates ACME accounts.

use ca::acme::{AccountKey, Binding, Problem, ProblemType};
use types::{
    AcmeAccountId, AcmeKeyId, AcmeOrderId, CertificateProfileName, Moment, NamespaceName, Reason, Refusal, ResourceKind,
};

use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::pki::shares::ClusterUse;
use crate::limits::{ACME_ACCOUNTS_MAX, ACME_ACCOUNTS_PER_NAMESPACE_MAX};
use crate::model::{AcmeAccount, AcmeAccountStatus, AcmeKey, Reply};
use crate::queries::page::{Page, page};
use crate::store::State;

impl State {
    /// Returns an ACME account, which may be deactivated.
    #[must_use]
    pub fn acme_account(&self, namespace: &NamespaceName, id: AcmeAccountId) -> Option<&AcmeAccount> {
        self.acme_account_table().get(&(namespace.clone(), id))
    }

    /// Returns an ACME account that may send requests.
    ///
    /// # Errors
    /// Returns `accountDoesNotExist`, or `unauthorized` if the account is deactivated.
    pub fn valid_acme_account(&self, namespace: &NamespaceName, id: AcmeAccountId) -> Result<&AcmeAccount, Refusal> {
        match self.acme_account(namespace, id) {
            Some(row) if row.status == AcmeAccountStatus::Valid => Ok(row),
            Some(_) => Err(ProblemType::Unauthorized.refusal("the account is deactivated: register with a new key")),
            None => Err(ProblemType::AccountDoesNotExist.refusal("the account does not exist: register again")),
        }
    }

    /// Returns the account of a profile that has `key`. It may be deactivated.
    #[must_use]
    pub fn acme_account_with_key(
        &self,
        namespace: &NamespaceName,
        profile: &CertificateProfileName,
        key: &AccountKey,
    ) -> Option<AcmeAccountId> {
        accounts_in(self, namespace).find(|(_, row)| row.key == *key && row.profile == *profile).map(|(id, _)| id)
    }

    /// Returns a page of a namespace's ACME accounts after `after`, ordered by ID.
    #[must_use]
    pub fn acme_accounts(
        &self,
        namespace: &NamespaceName,
        after: Option<&AcmeAccountId>,
        size: usize,
    ) -> Page<(AcmeAccountId, &AcmeAccount), AcmeAccountId> {
        page(accounts_in(self, namespace).filter(|(id, _)| Some(id) > after), size, |(id, _)| *id)
    }

    /// Returns an ACME key that can bind one more account of a profile at `now`. Call it only for a binding whose MAC
    /// is valid, because the error describes the key.
    ///
    /// # Errors
    /// Returns `unauthorized` if the key is missing, belongs to another profile, has expired or is used up.
    pub fn usable_acme_key(
        &self,
        namespace: &NamespaceName,
        profile: &CertificateProfileName,
        id: AcmeKeyId,
        now: Moment,
    ) -> Result<&AcmeKey, Refusal> {
        let key = self.acme_key(namespace, id).filter(|key| key.settings.profile == *profile);
        let key = key.ok_or_else(Binding::rejected)?;
        let problem = if key.expires().has_passed(now) {
            "has expired"
        } else if key.account_count >= key.settings.max_accounts {
            "has bound as many accounts as it may"
        } else {
            return Ok(key);
        };
        let detail = format!("ACME key `{id}` {problem}: get a new one with `chancery ca acme-key create`");
        Err(ProblemType::Unauthorized.refusal(&detail))
    }

    /// Checks that a namespace can get one more ACME account.
    ///
    /// # Errors
    /// Fails if the namespace is closed or quarantined, or if it or the cluster has too many accounts.
    pub fn check_can_add_acme_account(&self, namespace: &NamespaceName) -> Result<(), Refusal> {
        self.check_usable(namespace)?;
        if accounts_in(self, namespace).count() >= ACME_ACCOUNTS_PER_NAMESPACE_MAX {
            let message = format!(
                "namespace `{namespace}` has {ACME_ACCOUNTS_PER_NAMESPACE_MAX} ACME accounts: deactivate unused ones, \
                 which are removed a day later"
            );
            return refuse(Reason::LimitExceeded, message);
        }
        let rows = ClusterUse { total: self.acme_account_table().len(), max: ACME_ACCOUNTS_MAX };
        self.check_cluster_share("ACME accounts", namespace, rows, |name| accounts_in(self, name).count())
    }

    /// Deactivates a valid account and removes its orders. Returns whether there was such an account.
    pub(crate) fn close_acme_account(
        &mut self,
        namespace: &NamespaceName,
        id: AcmeAccountId,
        status: AcmeAccountStatus,
        now: Moment,
    ) -> bool {
        let Ok(row) = self.valid_acme_account(namespace, id).cloned() else { return false };
        self.put_acme_account((namespace.clone(), id), AcmeAccount { status, last_used: now, ..row });
        let orders: Vec<AcmeOrderId> = self.acme_orders_of(namespace, id).map(|(order, _)| order).collect();
        orders.into_iter().for_each(|order| self.remove_acme_order(&(namespace.clone(), order)));
        true
    }
}

pub(super) fn create(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    id: AcmeAccountId,
    profile: &CertificateProfileName,
    key: &AccountKey,
    binding: Option<AcmeKeyId>,
    contacts: &[String],
) -> HandlerResult {
    ctx.state.acme_profile(namespace, profile)?;
    if let Some(existing) = ctx.state.acme_account_with_key(namespace, profile, key) {
        ctx.state.valid_acme_account(namespace, existing)?;
        ctx.audit_text("existing_account", &existing.to_hex());
        return Ok(Reply::Count(0));
    }
    ctx.state.check_can_add_acme_account(namespace)?;
    let binding = binding.ok_or_else(Binding::rejected)?;
    let acme_key = ctx.state.usable_acme_key(namespace, profile, binding, ctx.now)?.clone();
    if ctx.state.acme_account(namespace, id).is_some() {
        return Err(ProblemType::BadNonce.refusal("the nonce was already used: retry with a new one"));
    }
    ctx.audit_text("acme_key", &binding.to_hex());
    ctx.audit_text("certificate_profile", profile.as_str());
    ctx.audit_text("thumbprint", &key.thumbprint().to_string());
    let row = AcmeAccount {
        profile: profile.clone(),
        key: key.clone(),
        status: AcmeAccountStatus::Valid,
        contacts: contacts.to_vec(),
        binding,
        dns_suffixes: acme_key.settings.dns_suffixes.clone(),
        created: ctx.now.wall,
        last_used: ctx.now,
    };
    ctx.state.put_acme_account((namespace.clone(), id), row);
    let account_count = acme_key.account_count.saturating_add(1);
    ctx.state.put_acme_key((namespace.clone(), binding), AcmeKey { account_count, ..acme_key });
    Ok(Reply::Count(1))
}

/// The audit record has only the number of contacts, because they are personal data.
pub(super) fn set_contacts(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    id: AcmeAccountId,
    row: AcmeAccount,
    contacts: &[String],
) {
    ctx.audit_count("contacts", contacts.len() as u64);
    let row = AcmeAccount { contacts: contacts.to_vec(), last_used: ctx.now, ..row };
    ctx.state.put_acme_account((namespace.clone(), id), row);
}

pub(super) fn change_key(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    id: AcmeAccountId,
    row: AcmeAccount,
    key: &AccountKey,
) -> HandlerResult {
    if let Some(holder) = ctx.state.acme_account_with_key(namespace, &row.profile, key) {
        return Err(Problem::key_in_use(holder));
    }
    ctx.audit_text_change("thumbprint", &row.key.thumbprint().to_string(), &key.thumbprint().to_string());
    let row = AcmeAccount { key: key.clone(), last_used: ctx.now, ..row };
    ctx.state.put_acme_account((namespace.clone(), id), row);
    Ok(Reply::Done)
}

/// Deactivating an account again changes nothing.
pub(super) fn deactivate(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    id: AcmeAccountId,
    status: AcmeAccountStatus,
) -> HandlerResult {
    let old =
        ctx.state.acme_account(namespace, id).ok_or_else(|| Refusal::not_found(ResourceKind::AcmeAccount, &id))?.status;
    if ctx.state.close_acme_account(namespace, id, status, ctx.now) {
        ctx.audit_text_change("status", old.as_str(), status.as_str());
    }
    Ok(Reply::Done)
}

fn accounts_in<'a>(
    state: &'a State,
    namespace: &NamespaceName,
) -> impl Iterator<Item = (AcmeAccountId, &'a AcmeAccount)> + use<'a> {
    let range = (namespace.clone(), AcmeAccountId([0; 16]))..=(namespace.clone(), AcmeAccountId([0xff; 16]));
    state.acme_account_table().range(range).map(|((_, id), row)| (*id, row))
}
