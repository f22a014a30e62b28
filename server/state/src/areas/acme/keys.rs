//! Creates, lists and deletes the keys for external account binding.

use types::{AcmeKeyId, NamespaceName, Reason, Refusal, ResourceKind};

use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::pki::shares::ClusterUse;
use crate::areas::values::Values;
use crate::limits::{
    ACME_ACCOUNTS_PER_NAMESPACE_MAX, ACME_KEY_SUFFIXES_MAX, ACME_KEY_TTL_MAX, ACME_KEYS_MAX,
    ACME_KEYS_PER_NAMESPACE_MAX,
};
use crate::model::{AcmeKey, AcmeKeySettings, Reply};
use crate::queries::page::{Page, page};
use crate::store::State;

impl State {
    /// Returns an ACME key, which may have expired.
    #[must_use]
    pub fn acme_key(&self, namespace: &NamespaceName, id: AcmeKeyId) -> Option<&AcmeKey> {
        self.acme_key_table().get(&(namespace.clone(), id))
    }

    /// Returns a page of a namespace's ACME keys after `after`, ordered by ID.
    #[must_use]
    pub fn acme_keys(
        &self,
        namespace: &NamespaceName,
        after: Option<&AcmeKeyId>,
        size: usize,
    ) -> Page<(AcmeKeyId, &AcmeKey), AcmeKeyId> {
        page(keys_in(self, namespace).filter(|(id, _)| Some(id) > after), size, |(id, _)| *id)
    }
}

pub(super) fn create(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    id: AcmeKeyId,
    settings: &AcmeKeySettings,
) -> HandlerResult {
    let AcmeKeySettings { profile, dns_suffixes, max_accounts, expires } = settings;
    ctx.state.check_usable(namespace)?;
    let spec = &ctx.state.find_certificate_profile(namespace, profile)?.spec;
    if !spec.acme {
        let message = format!("profile `{profile}` does not allow ACME: an admin can update it with `--acme`");
        return refuse(Reason::PreconditionFailed, message);
    }
    if dns_suffixes.len() > ACME_KEY_SUFFIXES_MAX {
        let message = format!("an ACME key can have at most {ACME_KEY_SUFFIXES_MAX} DNS suffixes: use a common parent");
        return refuse(Reason::LimitExceeded, message);
    }
    if let Some(suffix) = dns_suffixes.iter().find(|own| !spec.dns_suffixes.iter().any(|parent| own.is_under(parent))) {
        let message = format!("`{suffix}` is not under a DNS suffix of profile `{profile}`: choose one that is");
        return refuse(Reason::InvalidArgument, message);
    }
    if !(1..=ACME_ACCOUNTS_PER_NAMESPACE_MAX).contains(&(*max_accounts as usize)) {
        let message = format!("an ACME key can bind 1 to {ACME_ACCOUNTS_PER_NAMESPACE_MAX} accounts");
        return refuse(Reason::InvalidArgument, message);
    }
    checks::deadline("an ACME key", *expires, ctx.now, ACME_KEY_TTL_MAX)?;
    if ctx.state.acme_key(namespace, id).is_some() {
        return refuse(Reason::AlreadyExists, format!("ACME key `{id}` already exists: use a new request ID"));
    }
    if keys_in(ctx.state, namespace).count() >= ACME_KEYS_PER_NAMESPACE_MAX {
        let message = format!("namespace `{namespace}` has {ACME_KEYS_PER_NAMESPACE_MAX} ACME keys: delete some first");
        return refuse(Reason::LimitExceeded, message);
    }
    let rows = ClusterUse { total: ctx.state.acme_key_table().len(), max: ACME_KEYS_MAX };
    ctx.state.check_cluster_share("ACME keys", namespace, rows, |name| keys_in(ctx.state, name).count())?;
    ctx.audit_changes(&Values::new(), &values(settings));
    let row = AcmeKey { settings: settings.clone(), account_count: 0, actor: ctx.actor.clone(), created: ctx.now };
    ctx.state.put_acme_key((namespace.clone(), id), row);
    Ok(Reply::Done)
}

pub(super) fn delete(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName, id: AcmeKeyId) -> HandlerResult {
    let old = values(
        &ctx.state.acme_key(namespace, id).ok_or_else(|| Refusal::not_found(ResourceKind::AcmeKey, &id))?.settings,
    );
    ctx.audit_changes(&old, &Values::new());
    ctx.state.remove_acme_key(&(namespace.clone(), id));
    Ok(Reply::Done)
}

fn keys_in<'a>(
    state: &'a State,
    namespace: &NamespaceName,
) -> impl Iterator<Item = (AcmeKeyId, &'a AcmeKey)> + use<'a> {
    let range = (namespace.clone(), AcmeKeyId([0; 16]))..=(namespace.clone(), AcmeKeyId([0xff; 16]));
    state.acme_key_table().range(range).map(|((_, id), row)| (*id, row))
}

fn values(settings: &AcmeKeySettings) -> Values {
    Values::new()
        .text("certificate_profile", settings.profile.as_str())
        .list("dns_suffixes", &settings.dns_suffixes)
        .count("max_accounts", u64::from(settings.max_accounts))
        .text("expires", &settings.expires.to_rfc3339())
}
