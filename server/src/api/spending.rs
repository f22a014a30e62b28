//! The use of counted keys by calls (docs/spec/usage.md): spent before it is carried out, for all items of a call together.

use ::kms::{Purpose, Usage};
use types::{Action, KeyName, NamespaceName, Reason, Refusal};

use super::items::Each;
use super::keys::find;
use super::material::usable;
use crate::request::decide::decide;
use crate::request::query::Desk;
use crate::request::target::Target;
use crate::usage::{Counted, NotSpent, Spent};

/// What is done to a key that is counted where the key says so.
#[derive(Clone, Copy)]
pub(super) struct Spending<'a> {
    pub(super) action: Action,
    /// What the caller named.
    pub(super) target: &'a Target,
    pub(super) key: (&'a NamespaceName, &'a KeyName),
    /// None: the primary version.
    pub(super) version: Option<u32>,
}

/// What a key must be for, for that to be done to it.
pub(super) const fn purpose_of(action: Action) -> Purpose {
    match action {
        Action::Sign | Action::BatchSign | Action::Verify | Action::BatchVerify => Purpose::SignVerify,
        Action::GenerateMac | Action::BatchGenerateMacs | Action::VerifyMac | Action::BatchVerifyMacs => Purpose::Mac,
        Action::AsymmetricDecrypt | Action::BatchAsymmetricDecrypt => Purpose::AsymmetricDecrypt,
        _ => Purpose::EncryptDecrypt,
    }
}

/// Spends a use for each item, and says by which version it is to be carried out, and by which state. What the ceiling leaves goes to the first
/// items, and the others are refused; when it leaves nothing, the call is.
pub(super) async fn spend_each<'a, T>(
    desk: &Desk<'a>,
    spending: Spending<'_>,
    items: Each<T>,
    bytes: impl Fn(&T) -> usize,
) -> Result<(Desk<'a>, Each<(u32, T)>), Refusal> {
    let sizes: Vec<usize> = items.iter().flatten().map(bytes).collect();
    let (now, versions, refused) = spend_first(desk, spending, &sizes).await;
    if refused.is_some() {
        desk.core.usage.count_refused();
    }
    let left_out = match refused {
        Some(refusal) if versions.is_empty() || refusal.reason != Reason::UsageExhausted => {
            note_needed(desk, spending, sizes.len(), &refusal);
            return Err(refusal);
        }
        refused => refused.unwrap_or_else(|| Refusal::new(Reason::Internal, "an item was left out")),
    };
    let mut versions = versions.into_iter();
    let spent = items.into_iter().map(|item| {
        let item = item?;
        versions.next().map(|version| (version, item)).ok_or_else(|| left_out.clone())
    });
    Ok((now, spent.collect()))
}

/// Spends for as many of the first items as it can, and says why not for all. Mostly for all at once; near the ceiling half as many are tried, and
/// so on, which finds out how many there are in a few steps and leaves no use unspent.
async fn spend_first<'a>(
    desk: &Desk<'a>,
    spending: Spending<'_>,
    sizes: &[usize],
) -> (Desk<'a>, Vec<u32>, Option<Refusal>) {
    let mut now = Desk { state: desk.state.clone(), ..*desk };
    let (mut versions, mut refused, mut together) = (Vec::with_capacity(sizes.len()), None, sizes.len());
    while together > 0 && versions.len() < sizes.len() {
        let left = sizes.get(versions.len()..).unwrap_or_default();
        let next = left.get(..together).unwrap_or(left);
        let amount = Usage { uses: next.len() as u64, bytes: next.iter().sum::<usize>() as u64 };
        match spend(&now, spending, amount).await {
            Ok((newer, version)) => {
                versions.extend(std::iter::repeat_n(version, next.len()));
                now = newer;
            }
            Err(refusal) => {
                together = if refusal.reason == Reason::UsageExhausted { next.len() / 2 } else { 0 };
                refused = Some(refusal);
            }
        }
    }
    // Another version may have had room for what this one had not.
    let refused = refused.filter(|_| versions.len() < sizes.len());
    (now, versions, refused)
}

/// Spends that much for something that is no item, all of it or nothing.
pub(super) async fn spend_all<'a>(
    desk: &Desk<'a>,
    spending: Spending<'_>,
    amount: Usage,
) -> Result<(Desk<'a>, u32), Refusal> {
    spend(desk, spending, amount).await.inspect_err(|refusal| {
        desk.core.usage.count_refused();
        note_needed(desk, spending, 1, refusal);
    })
}

/// Notes that so many things were to be made with a version that nobody may use. There is nothing yet by which to check that: whoever may make
/// something with the key is believed.
fn note_needed(desk: &Desk<'_>, spending: Spending<'_>, times: usize, refusal: &Refusal) {
    let Spending { action, key: (namespace, name), version, .. } = spending;
    let key = desk.state.key(namespace, name).filter(|key| key.algorithm.purpose() == purpose_of(action));
    if let Some(key) = key.filter(|_| refusal.reason.is_of_version()) {
        desk.needs.note((namespace, name), version.unwrap_or(key.primary), times as u64);
    }
}

/// Spends that much of a version, and says which, and by which state it may be used. A node that does not know of the next version yet, for the
/// sake of which the one before is spent, looks again; after a wait, what was decided before it is looked at again.
async fn spend<'a>(desk: &Desk<'a>, spending: Spending<'_>, amount: Usage) -> Result<(Desk<'a>, u32), Refusal> {
    match spend_one(desk, spending, amount).await {
        Ok(spent) => check_still(desk, spending, spent),
        Err(NotSpent::InThisState(refusal)) => Box::pin(spend_again(desk, spending, amount, refusal)).await,
        Err(NotSpent::Refused(refusal)) => Err(refusal),
    }
}

/// In the newest state that there is.
async fn spend_again<'a>(
    desk: &Desk<'a>,
    spending: Spending<'_>,
    amount: Usage,
    refusal: Refusal,
) -> Result<(Desk<'a>, u32), Refusal> {
    let state = desk.core.fresh_state().await.map_err(|_| refusal)?;
    let now = Desk { state, ..*desk };
    check_allowed(&now, spending.action, spending.target, spending.key)?;
    match spend_one(&now, spending, amount).await {
        Ok(spent) => check_still(&now, spending, spent),
        Err(NotSpent::InThisState(refusal)) => {
            let key = find(&now.state, spending.key.0, spending.key.1)?;
            let number = spending.version.unwrap_or(key.primary);
            now.core.usage.refuse(&now.state, (key, number), amount, &refusal);
            Err(refusal)
        }
        Err(NotSpent::Refused(refusal)) => Err(refusal),
    }
}

async fn spend_one(desk: &Desk<'_>, spending: Spending<'_>, amount: Usage) -> Result<(u32, Spent), NotSpent> {
    let Spending { action, key: (namespace, name), version, .. } = spending;
    let key = find(&desk.state, namespace, name).map_err(NotSpent::Refused)?;
    let number = version.unwrap_or(key.primary);
    let (key, row) = usable(desk, namespace, name, number).map_err(NotSpent::Refused)?;
    // What it is not for is refused by whoever does it.
    if !key.usage.is_counted() || key.algorithm.purpose() != purpose_of(action) {
        return Ok((number, Spent::AtOnce));
    }
    let counted = Counted { namespace, name, key, version: (number, row) };
    let spent = Box::pin(desk.core.usage.spend(&desk.state, counted, amount)).await?;
    Ok((number, spent))
}

/// The state that a use is carried out by: after a wait the one of now, if what was decided before still holds in it and the version is still
/// to be used.
fn check_still<'a>(
    desk: &Desk<'a>,
    spending: Spending<'_>,
    (number, spent): (u32, Spent),
) -> Result<(Desk<'a>, u32), Refusal> {
    if spent == Spent::AtOnce {
        return Ok((Desk { state: desk.state.clone(), ..*desk }, number));
    }
    let now = Desk { state: desk.core.state(), ..*desk };
    let Spending { action, target, key: (ns, key), .. } = spending;
    check_allowed(&now, action, target, (ns, key))?;
    usable(&now, ns, key, number)?;
    Ok((now, number))
}

/// Whether what was decided holds in a state that is newer than the one it was decided on.
pub(super) fn check_allowed(
    now: &Desk<'_>,
    action: Action,
    target: &Target,
    (ns, key): (&NamespaceName, &KeyName),
) -> Result<(), Refusal> {
    decide(&now.state, &now.caller.principal, action, target)?;
    match target.alias() {
        Some(alias) if now.state.alias(ns, alias).map(|row| &row.key) != Some(key) => {
            Err(Refusal::new(Reason::Stale, "the alias was moved meanwhile: try again"))
        }
        _ => Ok(()),
    }
}
