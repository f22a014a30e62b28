//! Shared batch handling for `CryptoService`. Each operation is implemented once, and a single-item call is a batch of
//! one.
//!
//! Size limits, the key, authorization and the audit record apply to the whole batch. An error in one item is reported
//! in that item's result (`docs/spec/data-plane.md`).

use std::time::{Duration, Instant};

use audit::{BatchItem, BatchSummary, Detail, DetailValue};
use kernel::common::grpc_status;
use kernel::pipeline::query::QueryContext;
use proto::kms::v1 as wire;
use transport::batch::ItemResult;
use transport::checksums::Checksummed;
use types::{Action, Reason, Refusal};

use super::key_usage::required_purpose;
use crate::handlers::keys::find_key;
use crate::limits;

/// How long a batch runs before it yields to other tasks.
const YIELD_INTERVAL: Duration = Duration::from_micros(200);

/// The result so far of each item, in request order.
pub(crate) type ItemResults<T> = Vec<Result<T, Refusal>>;

/// The output of one successful item.
pub(crate) struct ItemOutput<A> {
    /// The response that a single-item call would return.
    pub(crate) response: A,
    /// The item's data for the audit record.
    pub(crate) record: BatchItem,
}

/// The outputs of all items of a call.
pub(crate) struct BatchOutput<A> {
    pub(crate) items: ItemResults<ItemOutput<A>>,
    /// Audit details that apply to the whole call.
    pub(crate) shared_detail: Detail,
    /// The audit field names for the items' pseudonyms.
    pub(crate) pseudonym_fields: PseudonymFields,
}

/// The audit field name for a pseudonym: first in a single-item record, then in a batch record.
#[derive(Clone, Copy)]
pub(crate) struct PseudonymFields(&'static str, &'static str);

impl PseudonymFields {
    pub(crate) const CONTEXTS: Self = Self("context", "contexts");
    pub(crate) const MESSAGES: Self = Self("signed", "messages");
}

/// Applies `operation` to each item that has not failed, yielding to other tasks periodically.
pub(crate) async fn map_items<T, U>(
    items: ItemResults<T>,
    mut operation: impl FnMut(T) -> Result<U, Refusal>,
) -> ItemResults<U> {
    let mut results = Vec::with_capacity(items.len());
    let mut last_yield = (items.len() > 1).then(Instant::now);
    for item in items {
        if last_yield.is_some_and(|last_yield| last_yield.elapsed() > YIELD_INTERVAL) {
            tokio::task::yield_now().await;
            last_yield = Some(Instant::now());
        }
        results.push(item.and_then(&mut operation));
    }
    results
}

impl<A: Checksummed> BatchOutput<A> {
    /// Returns the response and audit details of a single-item call.
    pub(crate) fn into_single(self) -> Result<(A, Detail), Refusal> {
        let Self { items, shared_detail, pseudonym_fields } = self;
        let first = items.into_iter().next();
        let ItemOutput { mut response, record } =
            first.ok_or_else(|| Refusal::new(Reason::Internal, "the operation produced no result"))??;
        response.add_checksums();
        let mut detail = shared_detail.count("version", u64::from(record.version));
        if let Some(source) = record.source_version {
            detail = detail.count("source_version", u64::from(source));
        }
        if let Some(pseudonym) = record.pseudonym {
            detail = detail.with(pseudonym_fields.0, DetailValue::Hmac(pseudonym));
        }
        if let Some(source) = record.source_pseudonym {
            detail = detail.with("source_context", DetailValue::Hmac(source));
        }
        if let Some(fingerprint) = record.fingerprint {
            detail = detail.text("sketch", &types::detection::format_sketch(&[fingerprint]));
        }
        Ok((response, detail))
    }

    /// Returns the per-item results and audit details of a batch call.
    pub(crate) fn into_results<R: ItemResult<Response = A>>(self) -> (Vec<R>, Detail) {
        let mut batch = BatchSummary::default();
        let results = self.items.into_iter().map(|item| {
            batch.add(item.as_ref().map(|output| output.record));
            let response = item.map(|ItemOutput { mut response, .. }| {
                response.add_checksums();
                response
            });
            R::from_result(response.map_err(item_error))
        });
        let results = results.collect();
        (results, batch.add_to_detail(self.shared_detail, self.pseudonym_fields.1))
    }
}

/// Converts the refusal of one item to its wire form.
pub(crate) fn item_error(Refusal { reason, message, .. }: Refusal) -> wire::ItemError {
    wire::ItemError { code: grpc_status::code(reason).into(), reason: reason.as_str().to_owned(), message }
}

/// Checks the number of items in a batch, and the size of its encoded request.
pub(crate) fn check_batch_size(items: usize, bytes: usize) -> Result<(), Refusal> {
    if items > limits::BATCH_ITEMS_MAX {
        let text = format!("a batch can have at most {} items: split it into smaller batches", limits::BATCH_ITEMS_MAX);
        return Err(Refusal::new(Reason::LimitExceeded, text));
    }
    if bytes > limits::BATCH_BYTES_MAX {
        let max_bytes = limits::BATCH_BYTES_MAX;
        let text = format!("the batch is {bytes} bytes, but the limit is {max_bytes}: send fewer items per batch");
        return Err(Refusal::new(Reason::LimitExceeded, text));
    }
    Ok(())
}

/// Checks a batch's size limits, namespace and key purpose.
///
/// The inner result says whether the key is currently usable. The caller returns that error only after processing the
/// items, so that the audit record lists the key versions they needed.
pub(crate) fn check_batch(
    context: &QueryContext<'_>,
    action: Action,
    items: usize,
    bytes: usize,
) -> Result<Result<(), Refusal>, Refusal> {
    check_batch_size(items, bytes)?;
    let (ns, key) = context.target.key()?;
    let key = find_key(&context.state, &ns, &key)?;
    context.state.check_usable(&ns)?;
    let usable = key.check_usable();
    key.algorithm
        .check_purpose(required_purpose(action))
        .map_err(|wrong_purpose| usable.clone().err().unwrap_or(wrong_purpose))?;
    Ok(usable)
}

/// Verifies each item's checksums, and marks the items that do not match as failed.
pub(crate) fn verify_checksums<T: Checksummed>(items: Vec<T>) -> ItemResults<T> {
    items.into_iter().map(|item| item.verify_checksums().map(|()| item)).collect()
}

/// Implements [`Query`](kernel::pipeline::query::Query) for a batch request. `lacks` says when to wait for a newer state,
/// and `does` performs the operation.
macro_rules! batch {
    (
        $request:ident -> $response:ident,
        $(needs |$needs_batch:ident, $needs_state:ident, $target:ident| $accesses:expr,)?
        $(discloses |$items_batch:ident, $items_state:ident, $items_target:ident| $budget_items:expr,)?
        lacks |$this:ident, $state:ident| $lacks:expr,
        does |$batch:ident, $context:ident, $items:ident| $work:expr
    ) => {
        impl Query<$crate::KmsFeature> for wire::$request {
            fn trim(&mut self) {
                kernel::pipeline::query::trim(&mut self.items, crate::limits::BATCH_ITEMS_MAX);
            }

            fn cost(&self) -> kernel::node::rate_limits::Cost {
                kernel::node::rate_limits::Cost { batch_items: self.items.len() as u64, ..Default::default() }
            }

            fn needs_newer_state(&self, $state: &StateView, _target: &Target) -> bool {
                let $this = self;
                $lacks
            }

            fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
                Target::resolve_key(state, &self.name)
            }

            $(fn accesses(&self, $needs_state: &StateView, _caller: &Caller, $target: &Target) -> Vec<Access> {
                let $needs_batch = self;
                $accesses
            })?

            $(fn budget_items(&self, $items_state: &StateView, $items_target: &Target) -> u64 {
                let $items_batch = self;
                $budget_items
            })?

            async fn execute(mut self, $context: &QueryContext<'_>) -> Result<(wire::$response, Detail), Refusal> {
                let usable = check_batch($context, Self::ACTION, self.items.len(), prost::Message::encoded_len(&self))?;
                let $items = verify_checksums(std::mem::take(&mut self.items));
                let $batch = self;
                let result = $work.await;
                usable?;
                let (results, detail) = result?.into_results();
                Ok((wire::$response { results }, detail))
            }
        }
    };
}
pub(crate) use batch;
