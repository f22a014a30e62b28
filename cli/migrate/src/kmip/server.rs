//! A client for the KMIP server that is being migrated. It only reads. Section numbers refer to KMIP 1.4.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use cli_common::output::note;
use cli_common::{Exit, Failure};
use kms::kmip::Tag;
use kms::kmip::ttlv::{HEADER_BYTES, Item, structure_length};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use transport::Address;
use zeroize::Zeroizing;

use super::connector::{Connector, ServerArgs, Stream};

/// Enough for [`OBJECTS_MAX`] identifiers of a usual length.
const RESPONSE_BYTES_MAX: usize = 128 << 20;
const OBJECTS_MAX: i32 = 1_000_000;
const PAGE_ITEMS: i32 = 1_000;
/// The `Storage Status Mask` for objects that are online or archived.
const ANY_STORAGE: i32 = 3;

/// The values of `Operation` that we send.
#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    Locate = 0x08,
    Get = 0x0A,
    GetAttributes = 0x0B,
    DiscoverVersions = 0x1E,
}

/// A connection to the source.
pub(super) struct KmipServer {
    address: Address,
    connector: Connector,
    timeout: Duration,
    minor_version: i32,
    stream: Option<Box<dyn Stream>>,
}

impl KmipServer {
    /// Connects, and selects the newest version from 1.0 to 1.4 that the server has.
    pub(super) async fn connect(args: ServerArgs, timeout: Duration) -> Result<Self, Failure> {
        let connector = Connector::new(&args)?;
        let mut server = Self { address: args.from, connector, timeout, minor_version: 1, stream: None };

        // Version 1.0 has no Discover Versions. If something else is wrong, the next call reports it.
        let offered = server.call(Operation::DiscoverVersions, (0..=4).rev().map(version).collect()).await;
        let is_offered = |minor: &i32| offered.as_ref().is_ok_and(|it| it.fields().contains(&version(*minor)));
        server.minor_version = (0..=4).rev().find(is_offered).unwrap_or(0);
        Ok(server)
    }

    /// Returns the identifiers of the client's objects in the server's order, and their number if it states that.
    pub(super) async fn locate_all(&mut self) -> Result<(Vec<String>, Option<i32>), Failure> {
        let mut found = Vec::<String>::new();
        let mut seen = BTreeSet::<String>::new();
        // Version 1.3 added paging. The pages overlap by one, which shows if the server ignores the offset, or if the
        // list has shifted.
        while self.minor_version >= 3 && found.len() < OBJECTS_MAX as usize {
            let offset = i32::try_from(found.len().saturating_sub(1)).ok();
            let Ok((page, total)) = self.locate(PAGE_ITEMS, offset).await else { break };
            let mut new = page.into_iter();
            if !found.is_empty() && new.next().as_ref() != found.last() {
                break;
            }
            if new.len() == 0 {
                return Ok((found, total));
            }
            seen.extend(new.clone());
            found.extend(new);
            if seen.len() < found.len() {
                break;
            }
        }
        let (all, total) = self.locate(OBJECTS_MAX, None).await?;
        seen.clear();
        let found: Vec<String> = all.into_iter().chain(found).filter(|each| seen.insert(each.clone())).collect();
        if total.is_none() {
            let count = found.len();
            note(&format!("warning: the server cannot page, and may have cut its list of {count}: compare the number"));
        }
        Ok((found, total))
    }

    /// Sends one operation, and returns the `Response Payload`.
    pub(super) async fn call(&mut self, operation: Operation, payload: Vec<Item>) -> Result<Item, Failure> {
        let header = Tag::REQUEST_HEADER.with(vec![version(self.minor_version), Tag::BATCH_COUNT.with(1)]);
        let item =
            Tag::BATCH_ITEM.with(vec![Tag::OPERATION.with(operation as u32), Tag::REQUEST_PAYLOAD.with(payload)]);
        let request = Tag::REQUEST_MESSAGE.with(vec![header, item]).encode();
        let timeout = self.timeout;
        let was_open = self.stream.is_some();
        let mut response = tokio::time::timeout(timeout, self.exchange(&request)).await;
        // Some servers close the connection after each response.
        if was_open && matches!(response, Ok(Err(_))) {
            response = tokio::time::timeout(timeout, self.exchange(&request)).await;
        }
        let response = response.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|error| {
            Failure::new(Exit::Unavailable, format!("no response from the KMIP server at {}: {error}", self.address))
                .hint(self.connector.hint(&error))
        })?;
        let response = Item::decode(&response).map_err(Failure::from_item_refusal)?;
        let item: &Item = response.required(Tag::BATCH_ITEM).map_err(Failure::from_item_refusal)?;
        if item.required::<u32>(Tag::RESULT_STATUS) == Ok(0) {
            let payload = item.all(Tag::RESPONSE_PAYLOAD).next().cloned();
            return Ok(payload.unwrap_or_else(|| Tag::RESPONSE_PAYLOAD.with(Vec::<Item>::new())));
        }
        let reason: u32 = item.required(Tag::RESULT_REASON).unwrap_or_default();
        let text: &str = item.required(Tag::RESULT_MESSAGE).unwrap_or_default();
        Err(Failure::new(Exit::Failed, format!("the server refused {operation:?} with reason {reason}: {text:.300}")))
    }

    /// Returns one page of identifiers, and `Located Items` (§4.9).
    async fn locate(&mut self, maximum: i32, offset: Option<i32>) -> Result<(Vec<String>, Option<i32>), Failure> {
        let mut payload = vec![Tag::MAXIMUM_ITEMS.with(maximum)];
        payload.extend(offset.map(|offset| Tag::OFFSET_ITEMS.with(offset)));
        payload.push(Tag::STORAGE_STATUS_MASK.with(ANY_STORAGE));
        let page = self.call(Operation::Locate, payload).await?;
        let identifiers = page.all(Tag::UNIQUE_IDENTIFIER).map(|item| item.read::<&str>().map(str::to_owned));
        let identifiers = identifiers.collect::<Result<_, _>>().map_err(Failure::from_item_refusal)?;
        Ok((identifiers, page.required(Tag::LOCATED_ITEMS).ok()))
    }

    /// Sends a message and reads the response. After a failure, the next call opens a new connection.
    async fn exchange(&mut self, request: &[u8]) -> io::Result<Zeroizing<Vec<u8>>> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => self.connector.connect().await?,
        };
        stream.write_all(request).await?;
        stream.flush().await?;
        let mut header = [0; HEADER_BYTES];
        stream.read_exact(&mut header).await?;
        let length = structure_length(header, Tag::RESPONSE_MESSAGE).filter(|length| *length <= RESPONSE_BYTES_MAX);
        let length = length.ok_or_else(|| io::Error::other("the response is not KMIP, or is too large"))?;
        let mut response = Zeroizing::new(header.to_vec());
        response.resize(HEADER_BYTES + length, 0);
        stream.read_exact(response.get_mut(HEADER_BYTES..).unwrap_or_default()).await?;
        self.stream = Some(stream);
        Ok(response)
    }
}

fn version(minor: i32) -> Item {
    Tag::PROTOCOL_VERSION.with(vec![Tag::PROTOCOL_VERSION_MAJOR.with(1), Tag::PROTOCOL_VERSION_MINOR.with(minor)])
}
