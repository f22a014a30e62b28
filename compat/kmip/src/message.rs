//! Runs the batch in a request message, and builds the response message (§6 and §7).

use gateway::Client;
use gateway::kmip::KmipConnection;
use kms::kmip::Tag;
use kms::kmip::ttlv::Item;
use tokio::time::{Instant, timeout_at};
use types::{Reason, Refusal};

use crate::error::{Code, Error};
use crate::limits::{KMIP_BATCH_ITEMS_MAX, KMIP_RESPONSE_BYTES_MAX, REQUEST_TIMEOUT};
use crate::operations::{self, Call, NEWEST_MINOR_VERSION, Operation};

/// The values of `Batch Error Continuation Option`.
const CONTINUE: u32 = 1;
const STOP: u32 = 2;
const UNDO: u32 = 3;
/// The values of `Result Status`.
const SUCCESS: u32 = 0;
const OPERATION_FAILED: u32 = 1;
/// The size of a response message without its batch items.
const RESPONSE_HEADER_BYTES: usize = 88;
/// Some clients have a buffer of fixed size for `Result Message`.
const RESULT_MESSAGE_BYTES_MAX: usize = 255;

/// A request message that is being served.
struct Batch<'a> {
    items: Vec<&'a Item>,
    /// The minor version of the request, or `None` if we do not speak its version.
    version: Option<i32>,
    continuation: u32,
    /// How many more bytes the response may have.
    room: usize,
    /// The object of the last operation that created or located exactly one (§4, "ID Placeholder").
    placeholder: Option<String>,
    deadline: Instant,
}

/// Serves an encoded request message, and returns the response message.
pub(crate) async fn respond(connection: &mut KmipConnection, request: &[u8]) -> Item {
    let invalid = |refusal: &Refusal| Error::new(Code::InvalidMessage, refusal.message.clone());
    let request = Item::decode(request);
    let mut batch =
        match request.as_ref().map_err(invalid).and_then(|request| Batch::parse(request).map_err(|it| invalid(&it))) {
            Ok(batch) => batch,
            Err(error) => return refuse(connection, error).await,
        };
    let mut results = Vec::new();
    for item in std::mem::take(&mut batch.items) {
        let client = connection.client(&operations::route(item));
        let timed_out =
            |_| Refusal::new(Reason::NodeNotReady, "the request timed out and may have taken effect").into();
        let result =
            timeout_at(batch.deadline, batch.run(connection, &client, item)).await.map_err(timed_out).flatten();
        let error = match result {
            Ok(success) => {
                results.push(success);
                continue;
            }
            Err(error) => report(connection, &client, error).await,
        };
        // Later items would only repeat these errors.
        let is_fatal = error.code == Code::AuthenticationNotSuccessful || Instant::now() >= batch.deadline;
        results.push(batch_item(Some(item), Err(error)));
        if is_fatal || batch.continuation != CONTINUE {
            break;
        }
        // A later operation must not fall back to an earlier object.
        batch.placeholder = None;
    }
    response(connection, batch.version.unwrap_or(NEWEST_MINOR_VERSION), results)
}

/// Returns the response to a message that cannot be parsed. Every client can read version 1.0.
pub(crate) async fn refuse(connection: &mut KmipConnection, error: Error) -> Item {
    let client = connection.client("invalid message");
    let error = report(connection, &client, error).await;
    response(connection, 0, vec![batch_item(None, Err(error))])
}

impl<'a> Batch<'a> {
    fn parse(request: &'a Item) -> Result<Self, Refusal> {
        let header: &Item = request.required(Tag::REQUEST_HEADER)?;
        let items: Vec<&Item> = request.all(Tag::BATCH_ITEM).collect();
        let count: i32 = header.required(Tag::BATCH_COUNT)?;
        if count.try_into() != Ok(items.len()) || !(1..=KMIP_BATCH_ITEMS_MAX).contains(&items.len()) {
            return Err(Refusal::invalid(format!(
                "a message must have its batch count of 1 to {KMIP_BATCH_ITEMS_MAX} items"
            )));
        }
        let max_size = header.optional::<i32>(Tag::MAXIMUM_RESPONSE_SIZE)?.and_then(|size| usize::try_from(size).ok());
        // Zero is how some clients leave it unset.
        let max_size = max_size.filter(|size| *size > 0).unwrap_or(usize::MAX).min(KMIP_RESPONSE_BYTES_MAX);
        Ok(Self {
            version: operations::minor_version(header.required(Tag::PROTOCOL_VERSION)?)?,
            continuation: header
                .optional(Tag::BATCH_ERROR_CONTINUATION_OPTION)?
                .filter(|_| items.len() > 1)
                .unwrap_or(STOP),
            room: max_size.saturating_sub(RESPONSE_HEADER_BYTES),
            placeholder: None,
            deadline: Instant::now() + REQUEST_TIMEOUT.to_std(),
            items,
        })
    }

    /// Runs one batch item, and returns that of the response.
    async fn run(&mut self, connection: &mut KmipConnection, client: &Client, item: &Item) -> Result<Item, Error> {
        let parent = connection.parent(client).await?;
        let operation = Operation::of(item)?;
        if self.version.is_none() && operation != Operation::DiscoverVersions {
            return Err(Error::new(Code::InvalidMessage, "the protocol version is not supported: use 1.0 to 1.4"));
        }
        let is_critical = |extension: &Item| extension.optional(Tag::CRITICALITY_INDICATOR) != Ok(Some(false));
        if self.continuation == UNDO || item.all(Tag::MESSAGE_EXTENSION).any(is_critical) {
            let text = "neither undoing a batch nor a critical message extension is supported";
            return Err(Error::new(Code::FeatureNotSupported, text));
        }
        let payload = item.required(Tag::REQUEST_PAYLOAD)?;
        let version = self.version.unwrap_or(NEWEST_MINOR_VERSION);
        let call = Call { client, parent, version, payload, placeholder: &mut self.placeholder };
        let success = batch_item(Some(item), Ok(operation.run(call).await?));
        let size = zeroize::Zeroizing::new(success.encode()).len();
        self.room = self.room.checked_sub(size).ok_or_else(|| {
            Error::new(Code::ResponseTooLarge, "the operation succeeded, but its response is too large: ask for less")
        })?;
        Ok(success)
    }
}

/// Audits a failed operation, and returns its error. A client whose certificate does not work is told that first.
async fn report(connection: &mut KmipConnection, client: &Client, error: Error) -> Error {
    let mut error = client.refuse(error.reason).await.map_or_else(Error::from, |()| error);
    if error.code == Code::AuthenticationNotSuccessful {
        connection.forget_caller();
        error.message = "the client certificate is unknown, revoked or expired: get one with `chancery auth kmip \
                         enroll`, or use a current SVID"
            .to_owned();
    }
    error
}

fn batch_item(request: Option<&Item>, result: Result<Vec<Item>, Error>) -> Item {
    // Neither is a structure, of which a copy would take more memory than was reserved.
    let echoed = [Tag::OPERATION, Tag::UNIQUE_BATCH_ITEM_ID]
        .map(|tag| request?.all(tag).find(|field| field.fields().is_empty()).cloned());
    let mut fields: Vec<Item> = echoed.into_iter().flatten().collect();
    match result {
        Ok(payload) => fields.extend([Tag::RESULT_STATUS.with(SUCCESS), Tag::RESPONSE_PAYLOAD.with(payload)]),
        Err(Error { code, mut message, .. }) => {
            message.truncate(message.floor_char_boundary(RESULT_MESSAGE_BYTES_MAX));
            fields.extend([
                Tag::RESULT_STATUS.with(OPERATION_FAILED),
                Tag::RESULT_REASON.with(code as u32),
                Tag::RESULT_MESSAGE.with(message.as_str()),
            ]);
        }
    }
    Tag::BATCH_ITEM.with(fields)
}

fn response(connection: &KmipConnection, minor_version: i32, mut items: Vec<Item>) -> Item {
    let header = vec![
        operations::protocol_version(minor_version),
        Tag::TIME_STAMP.with(i64::try_from(connection.now().as_unix_seconds()).unwrap_or(i64::MAX)),
        Tag::BATCH_COUNT.with(i32::try_from(items.len()).unwrap_or(i32::MAX)),
    ];
    items.insert(0, Tag::RESPONSE_HEADER.with(header));
    Tag::RESPONSE_MESSAGE.with(items)
}
