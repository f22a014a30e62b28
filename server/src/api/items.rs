//! One item or many: what a verb does to an item is one function, and a call for one thing is a batch of one. What concerns all of a batch is looked
//! at once: its bounds, its key, the right to it, its record. What is wrong with an item is that item's answer (docs/spec/data-plane.md).

use std::time::{Duration, Instant};

use audit::{Batch, BatchItem, Detail, Fact};
use chancery_client::batch::ItemResult;
use chancery_client::checksums::Checksummed;
use proto::kms::v1 as wire;
use types::{Action, Reason, Refusal, limits};

use super::keys::find;
use super::spending::purpose_of;
use crate::request::query::Desk;
use crate::wire::status;

/// How long a call works at a stretch before others have their turn.
const STRETCH: Duration = Duration::from_micros(200);

/// Items in the order in which they came, with what each has come to so far.
pub(super) type Each<T> = Vec<Result<T, Refusal>>;

/// An item that was carried out.
pub(super) struct Done<A> {
    /// What a call of its own is answered with.
    pub(super) answer: A,
    /// What its record says.
    pub(super) record: BatchItem,
}

/// All items of a call.
pub(super) struct All<A> {
    pub(super) each: Each<Done<A>>,
    /// What the record says of the call as a whole.
    pub(super) shared: Detail,
    /// What the stand-ins in records stand for.
    pub(super) stand_ins: StandIns,
}

/// What a stand-in is called in the record of one item, and in that of many.
#[derive(Clone, Copy)]
pub(super) struct StandIns(&'static str, &'static str);

impl StandIns {
    pub(super) const CONTEXTS: Self = Self("context", "contexts");
    pub(super) const MESSAGES: Self = Self("signed", "messages");
}

/// A stand-in for the joined parts, which a record must not show.
pub(super) fn pseudonym(desk: &Desk<'_>, parts: &[&[u8]]) -> Result<[u8; 32], Refusal> {
    let row = desk.state.cluster().ok_or_else(|| Refusal::new(Reason::NotInitialized, "there is no cluster yet"))?;
    desk.core.keyring.pseudonym(desk.state.root_epoch(), &row.key_wrapped, parts)
}

/// Does something to each item that is still to be had.
pub(super) async fn each<T, U>(items: Each<T>, mut work: impl FnMut(T) -> Result<U, Refusal>) -> Each<U> {
    let (mut done, mut since) = (Vec::with_capacity(items.len()), (items.len() > 1).then(Instant::now));
    for item in items {
        if since.is_some_and(|since| since.elapsed() > STRETCH) {
            tokio::task::yield_now().await;
            since = Some(Instant::now());
        }
        done.push(item.and_then(&mut work));
    }
    done
}

impl<A: Checksummed> All<A> {
    /// The answer to a call for one thing.
    pub(super) fn only(self) -> Result<(A, Detail), Refusal> {
        let Self { each, shared, stand_ins } = self;
        let only = each.into_iter().next();
        let Done { mut answer, record } = only.ok_or_else(|| Refusal::new(Reason::Internal, "nothing was done"))??;
        answer.sum();
        let mut detail = shared.count("version", u64::from(record.version));
        if let Some(source) = record.source_version {
            detail = detail.count("source_version", u64::from(source));
        }
        if let Some(stand_in) = record.stand_in {
            detail = detail.with(stand_ins.0, Fact::Hmac(stand_in));
        }
        if let Some(source) = record.source_stand_in {
            detail = detail.with("source_context", Fact::Hmac(source));
        }
        Ok((answer, detail))
    }

    /// The answer to a batch.
    pub(super) fn listed<R: ItemResult<Answer = A>>(self) -> (Vec<R>, Detail) {
        let mut batch = Batch::default();
        let results = self.each.into_iter().map(|item| {
            batch.add(item.as_ref().map(|done| done.record));
            let answer = item.map(|Done { mut answer, .. }| {
                answer.sum();
                answer
            });
            R::of(answer.map_err(|refusal| wire::ItemError {
                code: status::code(refusal.reason).into(),
                reason: refusal.reason.as_str().to_owned(),
                message: refusal.message,
            }))
        });
        let results = results.collect();
        (results, batch.facts(self.shared, self.stand_ins.1))
    }
}

/// What concerns all of a batch: whether it is within its bounds, and whether its key is for that. Whether the key may be used now is the inner
/// answer: if it may not, the batch is refused once it is known which versions its items need.
pub(super) fn check_batch(
    desk: &Desk<'_>,
    action: Action,
    items: usize,
    bytes: usize,
) -> Result<Result<(), Refusal>, Refusal> {
    if items > limits::BATCH_ITEMS_MAX {
        let text = format!("a batch has at most {} items: send the others in another one", limits::BATCH_ITEMS_MAX);
        return Err(Refusal::new(Reason::LimitExceeded, text));
    }
    if bytes > limits::BATCH_BYTES_MAX {
        let most = limits::BATCH_BYTES_MAX;
        let text = format!("the batch has {bytes} bytes and may have {most}: send fewer items at once");
        return Err(Refusal::new(Reason::LimitExceeded, text));
    }
    let (ns, key) = desk.target.key()?;
    let key = find(&desk.state, &ns, &key)?;
    desk.state.check_open(&ns)?;
    let usable = key.usable();
    key.algorithm.check_purpose(purpose_of(action)).map_err(|wrong| usable.clone().err().unwrap_or(wrong))?;
    Ok(usable)
}

/// The items whose data came as it was sent.
pub(super) fn intact<T: Checksummed>(items: Vec<T>) -> Each<T> {
    items.into_iter().map(|item| item.check_sums().map(|()| item)).collect()
}

/// A batch as a [`Query`](crate::request::query::Query): the same for every verb, but for when a newer state is worth waiting for, and what is done.
macro_rules! batch {
    (
        $action:ident($request:ident) -> $answer:ident,
        lacks |$asked:ident, $state:ident| $lacks:expr,
        does |$batch:ident, $desk:ident, $items:ident| $work:expr
    ) => {
        impl Query for wire::$request {
            const ACTION: Action = Action::$action;
            type Answer = wire::$answer;

            fn trim(&mut self) {
                crate::request::query::trim(&mut self.items, types::limits::BATCH_ITEMS_MAX);
            }

            fn wants_newer(&self, $state: &StateView) -> bool {
                let $asked = self;
                $lacks
            }

            fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
                Target::named_key(state, &self.name)
            }

            async fn answer(mut self, $desk: &Desk<'_>) -> Result<(wire::$answer, Detail), Refusal> {
                let usable = check_batch($desk, Self::ACTION, self.items.len(), prost::Message::encoded_len(&self))?;
                let $items = intact(std::mem::take(&mut self.items));
                let $batch = self;
                let worked = $work.await;
                usable?;
                let (results, detail) = worked?.listed();
                Ok((wire::$answer { results }, detail))
            }
        }
    };
}
pub(super) use batch;
