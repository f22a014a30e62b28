//! Runs the items of a request, which are its `batch_input` or else the request itself.

use std::collections::BTreeMap;

use gateway::vault::TransitKey;
use gateway::{Failure, KeyKind, KeyRequest};
use http::StatusCode;
use prost::Message;
use proto::kms::v1 as wire;
use proto::rpc::Rpc;
use serde_json::{Value, json};
use transport::batch::ItemResult as _;
use types::limits::{BATCH_BYTES_MAX, BATCH_ITEMS_MAX, VAULT_BATCH_ITEMS_MAX};
use types::{Reason, Refusal};

use super::key::invoke_draft;
use crate::call::Call;
use crate::fields::Fields;
use crate::reply::{Error, Reply};

/// The most bytes of items in one native batch, which leaves room for the framing and the key's name.
const CHUNK_BYTES_MAX: usize = BATCH_BYTES_MAX - 4_096;

/// The most key versions that the items of a batch may choose. Each needs its own native call.
const CHOSEN_VERSIONS_MAX: usize = 500;

/// The items of a request, each with its result so far.
pub(super) struct Items<T> {
    results: Vec<Result<T, Error>>,
    /// The `reference` of each item, or `None` if the request is not a batch.
    references: Option<Vec<String>>,
}

/// An item of a native batch, which can also be sent as a single request.
pub(super) trait NativeItem: Message + Sized + 'static {
    type Single: KeyRequest;
    type Batch: KeyRequest;

    /// `version` is the key version to protect data with. Items that name their own version ignore it.
    fn single(self, version: u32) -> Self::Single;
    fn batch(items: Vec<Self>, version: u32) -> Self::Batch;
    fn results(response: <Self::Batch as Rpc>::Response) -> Vec<Result<Response<Self>, Refusal>>;
}

/// The native response to one item.
type Response<N> = <<N as NativeItem>::Single as Rpc>::Response;

/// Adapts an item to its key, without making it larger.
type Fit<'a, N> = &'a (dyn Fn(KeyKind, &mut N) + Sync);

impl<T> Items<T> {
    /// Reads each item with `parse`. An error fails only its item, unless the request is not a batch.
    pub(super) fn read(call: &mut Call<'_>, parse: impl Fn(&mut Fields) -> Result<T, Error>) -> Result<Self, Error> {
        let Some(batch) = call.fields.objects("batch_input")? else {
            call.fields.value("reference");
            return Ok(Self { results: vec![Ok(parse(&mut call.fields)?)], references: None });
        };
        if !(1..=VAULT_BATCH_ITEMS_MAX).contains(&batch.len()) {
            return Err(Error::invalid(format!("`batch_input` must have 1 to {VAULT_BATCH_ITEMS_MAX} items")));
        }
        let mut results = Vec::new();
        let mut references = Vec::new();
        let mut warning = None;
        for mut fields in batch {
            references.push(fields.string("reference")?.unwrap_or_default());
            let result = parse(&mut fields);
            warning = warning.or_else(|| fields.unused_warning().filter(|_| result.is_ok()));
            results.push(result);
        }
        call.warnings.extend(warning);
        Ok(Self { results, references: Some(references) })
    }

    pub(super) const fn is_batch(&self) -> bool {
        self.references.is_some()
    }

    /// Returns the items that have not failed.
    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.results.iter().flatten()
    }

    pub(super) fn map<U>(self, mut convert: impl FnMut(T) -> U) -> Items<U> {
        self.map_results(|result| result.map(&mut convert))
    }

    pub(super) fn map_results<U>(self, convert: impl FnMut(Result<T, Error>) -> Result<U, Error>) -> Items<U> {
        Items { results: self.results.into_iter().map(convert).collect(), references: self.references }
    }
}

impl<N: NativeItem> Items<(u32, N)> {
    /// Sends the items, each with its key version, in as many native calls as they need.
    pub(super) async fn run(
        self,
        call: &Call<'_>,
        path: &TransitKey<'_>,
        fit: Fit<'_, N>,
    ) -> Result<Items<(KeyKind, Response<N>)>, Error> {
        let Self { mut results, references } = self;
        let results = match results.pop_if(|_| references.is_none()) {
            Some(item) => vec![send_one(call, path, item?, fit).await.map_err(|failure| failure.into_error().into())],
            None => {
                let items = results.iter().flatten().count() as u64;
                call.client.run_batch(items, Box::pin(run_batch(call, path, results, fit))).await?
            }
        };
        Ok(Items { results, references })
    }
}

impl Items<Value> {
    /// Builds the response. `failed` is a JSON object with the members that a failed item has besides its error, and
    /// `status` gives the status of a batch with failures from whether any item succeeded.
    pub(super) fn reply(self, failed: &Value, status: impl FnOnce(bool) -> StatusCode) -> Result<Reply, Error> {
        let Self { mut results, references } = self;
        let Some(references) = references else {
            return results.pop().unwrap_or(Ok(Value::Null)).map(Reply::Data);
        };
        let status =
            if results.iter().all(Result::is_ok) { StatusCode::OK } else { status(results.iter().any(Result::is_ok)) };
        let to_json = |(result, reference): (Result<Value, Error>, String)| {
            let (mut item, error) = result.map_or_else(|error| (failed.clone(), Some(error)), |item| (item, None));
            if let Some(members) = item.as_object_mut() {
                members.extend(error.map(|error| ("error".to_owned(), error.message.into())));
                members.insert("reference".to_owned(), reference.into());
            }
            item
        };
        let items: Vec<Value> = results.into_iter().zip(references).map(to_json).collect();
        Ok(Reply::DataWithStatus(status, json!({ "batch_results": items })))
    }
}

/// The items of one native call, with their positions in the request.
struct Chunk<N> {
    positions: Vec<usize>,
    items: Vec<N>,
    bytes: usize,
}

async fn run_batch<N: NativeItem>(
    call: &Call<'_>,
    path: &TransitKey<'_>,
    items: Vec<Result<(u32, N), Error>>,
    fit: Fit<'_, N>,
) -> Result<Vec<Result<(KeyKind, Response<N>), Error>>, Error> {
    let empty = || Chunk { positions: Vec::new(), items: Vec::new(), bytes: 0 };
    let mut results = BTreeMap::new();
    let mut by_version = BTreeMap::<u32, Vec<Chunk<N>>>::new();
    for (position, item) in items.into_iter().enumerate() {
        let has_room =
            |(version, _): &(u32, N)| by_version.len() < CHOSEN_VERSIONS_MAX || by_version.contains_key(version);
        let too_many =
            || Error::invalid(format!("the batch has more than {CHOSEN_VERSIONS_MAX} key versions: split it"));
        let (version, item) = match item.and_then(|item| Some(item).filter(has_room).ok_or_else(too_many)) {
            Ok(item) => item,
            Err(error) => {
                results.insert(position, Err(error));
                continue;
            }
        };
        let chunks = by_version.entry(version).or_default();
        let bytes = item.encoded_len();
        let has_room =
            |chunk: &mut Chunk<N>| chunk.items.len() < BATCH_ITEMS_MAX && chunk.bytes + bytes <= CHUNK_BYTES_MAX;
        let mut chunk = chunks.pop_if(has_room).unwrap_or_else(empty);
        chunk.positions.push(position);
        chunk.items.push(item);
        chunk.bytes += bytes;
        chunks.push(chunk);
    }
    if by_version.is_empty() {
        // The caller must be authorized even if every item is malformed.
        by_version.insert(0, vec![empty()]);
    }
    for (version, chunks) in by_version {
        for Chunk { positions, mut items, bytes } in chunks {
            let (is_single, responses) = match items.pop_if(|_| bytes > CHUNK_BYTES_MAX) {
                Some(item) => {
                    (true, send_one(call, path, (version, item), fit).await.map(|(kind, one)| (kind, vec![Ok(one)])))
                }
                None => {
                    let fit_all =
                        |kind, (_, items): &mut (u32, Vec<N>)| items.iter_mut().for_each(|item| fit(kind, item));
                    let sent = invoke_draft(call, path, (version, items), fit_all, |(version, items)| {
                        N::batch(items, version)
                    });
                    (false, sent.await.map(|(kind, response)| (kind, N::results(response))))
                }
            };
            match responses {
                Ok((kind, responses)) => {
                    let responses = responses.into_iter().map(|one| Ok((kind, one?)));
                    results.extend(positions.into_iter().zip(responses));
                }
                Err(Failure::Rejected(refusal)) => return Err(refusal.into()),
                Err(Failure::Refused(refusal, _)) => {
                    // A key version that cannot be used fails only the items that chose it.
                    let is_about_items = is_single || (version != 0 && refusal.reason != Reason::WrongPurpose);
                    let error = Error::from(refusal);
                    if !is_about_items || error.status != StatusCode::BAD_REQUEST {
                        return Err(error);
                    }
                    results.extend(positions.into_iter().map(|position| (position, Err(error.clone()))));
                }
            }
        }
    }
    Ok(results.into_values().collect())
}

/// Sends one item with its key version.
async fn send_one<N: NativeItem>(
    call: &Call<'_>,
    path: &TransitKey<'_>,
    item: (u32, N),
    fit: Fit<'_, N>,
) -> Result<(KeyKind, Response<N>), Failure<KeyKind, Refusal>> {
    invoke_draft(call, path, item, |kind, (_, item)| fit(kind, item), |(version, item)| item.single(version)).await
}

/// Implements [`NativeItem`]. The two closures build the single request and the batch request.
macro_rules! native_items {
    ($(
        $item:ident: $single:ident, $batch:ident,
        |$one:ident, $version:pat_param| $single_request:expr, |$items:ident| $batch_request:expr;
    )*) => {$(
        impl NativeItem for wire::$item {
            type Single = wire::$single;
            type Batch = wire::$batch;

            fn single(self, $version: u32) -> wire::$single {
                let $one = self;
                $single_request
            }

            fn batch($items: Vec<Self>, $version: u32) -> wire::$batch {
                $batch_request
            }

            fn results(response: <wire::$batch as Rpc>::Response) -> Vec<Result<Response<Self>, Refusal>> {
                response.results.into_iter().map(|result| result.into_result()).collect()
            }
        }
    )*};
}

native_items! {
    EncryptItem: EncryptRequest, BatchEncryptRequest,
    |item, version| wire::EncryptRequest {
        plaintext: item.plaintext,
        context: item.context,
        additional_authenticated_data: item.additional_authenticated_data,
        version,
        ..Default::default()
    },
    |items| wire::BatchEncryptRequest { items, version, ..Default::default() };

    DecryptItem: DecryptRequest, BatchDecryptRequest,
    |item, _| wire::DecryptRequest {
        ciphertext: item.ciphertext,
        context: item.context,
        additional_authenticated_data: item.additional_authenticated_data,
        ..Default::default()
    },
    |items| wire::BatchDecryptRequest { items, ..Default::default() };

    ReEncryptItem: ReEncryptRequest, BatchReEncryptRequest,
    |item, destination_version| wire::ReEncryptRequest {
        ciphertext: item.ciphertext,
        source_context: item.source_context,
        source_additional_authenticated_data: item.source_additional_authenticated_data,
        destination_context: item.destination_context,
        destination_additional_authenticated_data: item.destination_additional_authenticated_data,
        destination_version,
        ..Default::default()
    },
    |items| wire::BatchReEncryptRequest { items, destination_version, ..Default::default() };

    SignItem: SignRequest, BatchSignRequest,
    |item, version| wire::SignRequest {
        version,
        message: item.message,
        digest: item.digest,
        signature_format: item.signature_format,
        options: item.options,
        ..Default::default()
    },
    |items| wire::BatchSignRequest { version, items, ..Default::default() };

    VerifyItem: VerifyRequest, BatchVerifyRequest,
    |item, _| wire::VerifyRequest {
        version: item.version,
        message: item.message,
        digest: item.digest,
        signature: item.signature,
        signature_format: item.signature_format,
        options: item.options,
        ..Default::default()
    },
    |items| wire::BatchVerifyRequest { items, ..Default::default() };

    GenerateMacItem: GenerateMacRequest, BatchGenerateMacsRequest,
    |item, version| wire::GenerateMacRequest {
        version,
        message: item.message,
        hash_function: item.hash_function,
        ..Default::default()
    },
    |items| wire::BatchGenerateMacsRequest { version, items, ..Default::default() };

    VerifyMacItem: VerifyMacRequest, BatchVerifyMacsRequest,
    |item, _| wire::VerifyMacRequest {
        version: item.version,
        message: item.message,
        mac: item.mac,
        hash_function: item.hash_function,
        ..Default::default()
    },
    |items| wire::BatchVerifyMacsRequest { items, ..Default::default() };
}
