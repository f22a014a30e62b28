//! Enforces key usage limits (`docs/spec/usage.md`). Quota is consumed before the operation runs, for all items of a
//! call together.

use ::kms::{Key, Purpose, Usage};
use kernel::pipeline::authz;
use kernel::pipeline::query::QueryContext;
use kernel::pipeline::target::Target;
use types::{Action, KeyName, NamespaceName, Reason, Refusal};

use super::batch_items::ItemResults;
use super::key_material::usable_version;
use crate::handlers::keys::find_key;
use crate::quota::{Consumed, LimitedVersion, QuotaCache, QuotaError};

/// An operation on a key, which consumes quota if the key has usage limits.
#[derive(Clone, Copy)]
pub(crate) struct KeyUse<'a> {
    pub(crate) action: Action,
    /// The key or alias that the caller named.
    pub(crate) target: &'a Target,
    pub(crate) key: (&'a NamespaceName, &'a KeyName),
    /// `None` means the primary version.
    pub(crate) version: Option<u32>,
}

/// Returns the key purpose that `action` requires.
pub(crate) const fn required_purpose(action: Action) -> Purpose {
    match action {
        Action::Sign | Action::BatchSign | Action::Verify | Action::BatchVerify => Purpose::SignVerify,
        Action::GenerateMac | Action::BatchGenerateMacs | Action::VerifyMac | Action::BatchVerifyMacs => Purpose::Mac,
        Action::AsymmetricDecrypt | Action::BatchAsymmetricDecrypt => Purpose::AsymmetricDecrypt,
        _ => Purpose::EncryptDecrypt,
    }
}

/// Consumes one use for each item. Returns a context with the state to use, and the key version for each item.
///
/// If the remaining quota is too small, the first items get it and the others fail. If no quota remains, the whole call
/// fails.
pub(crate) async fn consume_per_item<'a, T>(
    context: &QueryContext<'a>,
    key_use: KeyUse<'_>,
    items: ItemResults<T>,
    item_size: impl Fn(&T) -> usize,
) -> Result<(QueryContext<'a>, ItemResults<(u32, T)>), Refusal> {
    let sizes: Vec<usize> = items.iter().flatten().map(item_size).collect();
    let (current, versions, shortfall) = consume_prefix(context, key_use, &sizes).await;
    if shortfall.is_some() {
        QuotaCache::of(context.node, context.unsealed).count_refused();
    }
    let item_refusal = match shortfall {
        Some(refusal) if versions.is_empty() || refusal.reason != Reason::UsageExhausted => {
            record_denied_use(context, key_use, sizes.len(), &refusal);
            return Err(refusal);
        }
        shortfall => shortfall,
    };
    let unassigned = || Refusal::new(Reason::Internal, "no key version was assigned to the item");
    let mut versions = versions.into_iter();
    let assigned = items.into_iter().map(|item| {
        let item = item?;
        versions.next().map(|version| (version, item)).ok_or_else(|| item_refusal.clone().unwrap_or_else(unassigned))
    });
    Ok((current, assigned.collect()))
}

/// Returns whether the key's purpose allows `action`. Several purposes allow masking.
fn supports(key: &Key, action: Action) -> bool {
    match action {
        Action::Mask | Action::Remask => key.masking.is_some(),
        _ => key.algorithm.supports(required_purpose(action)),
    }
}

/// Consumes quota for as many leading items as possible, and returns the refusal if some are left over.
///
/// Tries all items at once and halves the count whenever the usage limit is hit. This takes few steps and leaves no
/// quota unused.
async fn consume_prefix<'a>(
    context: &QueryContext<'a>,
    key_use: KeyUse<'_>,
    sizes: &[usize],
) -> (QueryContext<'a>, Vec<u32>, Option<Refusal>) {
    let mut current = QueryContext { state: context.state.clone(), ..*context };
    let mut versions = Vec::with_capacity(sizes.len());
    let mut shortfall = None;
    let mut chunk_len = sizes.len();
    let mut retry = Retry::AfterRead;
    while chunk_len > 0 && versions.len() < sizes.len() {
        let remaining = sizes.get(versions.len()..).unwrap_or_default();
        let chunk = remaining.get(..chunk_len).unwrap_or(remaining);
        let amount = Usage { uses: chunk.len() as u64, bytes: chunk.iter().sum::<usize>() as u64 };
        match consume(&current, key_use, amount, retry).await {
            Ok((newer, version)) => {
                versions.extend(std::iter::repeat_n(version, chunk.len()));
                current = newer;
                // This use may have made the key rotate.
                retry = Retry::AfterRead;
            }
            Err(refusal) => {
                chunk_len = if refusal.reason == Reason::UsageExhausted { chunk.len() / 2 } else { 0 };
                shortfall = Some(refusal);
                retry = Retry::WithLocalState;
            }
        }
    }
    // Discard the refusal if every item got quota in the end, possibly from another version.
    let shortfall = shortfall.filter(|_| versions.len() < sizes.len());
    (current, versions, shortfall)
}

/// Consumes exactly `amount` or nothing, for an operation that is not a batch item.
pub(crate) async fn consume_exact<'a>(
    context: &QueryContext<'a>,
    key_use: KeyUse<'_>,
    amount: Usage,
) -> Result<(QueryContext<'a>, u32), Refusal> {
    consume(context, key_use, amount, Retry::AfterRead).await.inspect_err(|refusal| {
        QuotaCache::of(context.node, context.unsealed).count_refused();
        record_denied_use(context, key_use, 1, refusal);
    })
}

/// Records `times` denied attempts to encrypt or sign with an unusable key version. Unlike a decryption, these have no
/// input to verify, so every attempt by an authorized caller counts.
fn record_denied_use(context: &QueryContext<'_>, key_use: KeyUse<'_>, times: usize, refusal: &Refusal) {
    let KeyUse { action, key: (namespace, name), version, .. } = key_use;
    let key = context.state.key(namespace, name).filter(|key| supports(key, action));
    if let Some(key) = key.filter(|_| refusal.reason.is_version_unusable()) {
        context.denied_versions.add(namespace, name, version.unwrap_or(key.primary), times as u64);
    }
}

/// How to try again after a refusal that a stale state may have caused.
#[derive(Clone, Copy)]
enum Retry {
    /// After a linearizable read.
    AfterRead,
    /// With this node's current state, because the call has just tried such a read.
    WithLocalState,
}

/// Consumes `amount`, and returns a context with the state to use, and the key version.
///
/// If the version is exhausted in this node's state, retries with a fresh state, which may have a newer version.
/// Authorization is checked again after any wait.
async fn consume<'a>(
    context: &QueryContext<'a>,
    key_use: KeyUse<'_>,
    amount: Usage,
    retry: Retry,
) -> Result<(QueryContext<'a>, u32), Refusal> {
    match try_consume(context, key_use, amount).await {
        Ok((number, consumed)) => recheck_after_wait(context, key_use, number, consumed),
        Err(QuotaError::MaybeStale(refusal)) => {
            let consumed = Box::pin(consume_with_fresh_state(context, key_use, amount, retry, refusal)).await;
            consumed.map_err(|refusal| explain_pending_rotation(context, key_use, refusal))
        }
        Err(QuotaError::Refused(refusal)) => Err(refusal),
    }
}

/// Adds the cause to the refusal of an exhausted primary version whose replacement must be protected first.
///
/// Neither can give way: the usage limit is a hard one, and a restore would lose what an unprotected version encrypts.
fn explain_pending_rotation(context: &QueryContext<'_>, key_use: KeyUse<'_>, refusal: Refusal) -> Refusal {
    let KeyUse { key: (namespace, name), version, .. } = key_use;
    let state = context.unsealed.state();
    let is_due = state.key(namespace, name).is_some_and(|key| {
        version.is_none_or(|version| version == key.primary)
            && key.is_usage_rotation_due(state.usage(&key.id, key.primary))
    });
    if refusal.reason != Reason::UsageExhausted || !is_due || state.protection().index.is_none() {
        return refusal;
    }
    let message = format!(
        "{}; its automatic rotation is due, but a new version is used only once it is in the backup destination or \
         another site",
        refusal.message
    );
    context.unsealed.protection.explain(Refusal::new(refusal.reason, message), context.caller.is_admin(&state))
}

/// Retries with a newer state. Returns `refusal` if there is none.
async fn consume_with_fresh_state<'a>(
    context: &QueryContext<'a>,
    key_use: KeyUse<'_>,
    amount: Usage,
    retry: Retry,
    refusal: Refusal,
) -> Result<(QueryContext<'a>, u32), Refusal> {
    let state = match retry {
        Retry::AfterRead => context.unsealed.fresh_state().await.map_err(|_| refusal)?,
        Retry::WithLocalState => context.unsealed.state(),
    };
    let current = QueryContext { state, ..*context };
    reauthorize(&current, key_use.target, key_use.key)?;
    match try_consume(&current, key_use, amount).await {
        Ok((number, consumed)) => recheck_after_wait(&current, key_use, number, consumed),
        Err(QuotaError::MaybeStale(refusal) | QuotaError::Refused(refusal)) => Err(refusal),
    }
}

async fn try_consume(
    context: &QueryContext<'_>,
    key_use: KeyUse<'_>,
    amount: Usage,
) -> Result<(u32, Consumed), QuotaError> {
    let KeyUse { action, key: (namespace, name), version, .. } = key_use;
    let key = find_key(&context.state, namespace, name).map_err(QuotaError::Refused)?;
    let number = version.unwrap_or(key.primary);
    let (key, row) = usable_version(&context.state, namespace, name, number).map_err(QuotaError::Refused)?;
    key.check_may_protect_with(number).map_err(QuotaError::Refused)?;
    // A use with the wrong purpose is not counted, because the operation itself rejects it.
    if !key.usage.is_counted() || !supports(key, action) {
        return Ok((number, Consumed::Immediately));
    }
    let counted = LimitedVersion { namespace, name, key, version: (number, row) };
    let consumed =
        Box::pin(QuotaCache::of(context.node, context.unsealed).consume(&context.state, counted, amount)).await?;
    Ok((number, consumed))
}

/// Returns the context to run the operation in. If consuming quota required a wait, switches to the current state and
/// checks again that the caller is authorized and the version is usable.
fn recheck_after_wait<'a>(
    context: &QueryContext<'a>,
    key_use: KeyUse<'_>,
    number: u32,
    consumed: Consumed,
) -> Result<(QueryContext<'a>, u32), Refusal> {
    if consumed == Consumed::Immediately {
        return Ok((QueryContext { state: context.state.clone(), ..*context }, number));
    }
    let current = QueryContext { state: context.unsealed.state(), ..*context };
    let KeyUse { target, key: (ns, key), .. } = key_use;
    reauthorize(&current, target, (ns, key))?;
    usable_version(&current.state, ns, key, number)?;
    Ok((current, number))
}

/// Repeats authorization against a newer state, and checks that the alias, if any, still points to the same key.
pub(crate) fn reauthorize(
    current: &QueryContext<'_>,
    target: &Target,
    (ns, key): (&NamespaceName, &KeyName),
) -> Result<(), Refusal> {
    authz::reauthorize(current.unsealed, &current.state, current.caller)?;
    match target.alias() {
        Some(alias) if current.state.alias(ns, alias).map(|row| &row.key) != Some(key) => {
            Err(Refusal::new(Reason::Conflict, "the alias was changed to another key during the request: try again"))
        }
        _ => Ok(()),
    }
}
