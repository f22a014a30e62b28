//! Translates the payload of each operation to a native call, and its result back (§4).

use std::collections::BTreeSet;
use std::time::Duration;

use gateway::Client;
use kms::kmip::ttlv::{Item, Value};
use kms::kmip::{Attribute, ObjectType, Tag, attribute, convert_format, new_identifier};
use proto::cluster::v1::WhoAmIRequest;
use proto::kms::v1 as wire;
use types::{Reason, Refusal};

use crate::error::{Code, Error};

/// We speak the versions from 1.0 to this one.
pub(crate) const NEWEST_MINOR_VERSION: i32 = 4;
/// The values of `Query Function` that we answer. The others ask for lists that are empty here.
const QUERY_OPERATIONS: u32 = 1;
const QUERY_OBJECTS: u32 = 2;
const QUERY_SERVER_INFORMATION: u32 = 3;
/// The bit of `Storage Status Mask` for objects that are not archived, as all of ours are.
const ONLINE_STORAGE: i32 = 1;
/// How often a change is repeated, and after what delay. The attempts outlast the lease of a node that is down.
const CHANGE_RETRIES_MAX: u32 = 20;
const CHANGE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The fields of a response payload.
type Reply = Result<Vec<Item>, Error>;

/// One operation of a client.
pub(crate) struct Call<'a> {
    pub(crate) client: &'a Client,
    /// The resource name of the client's namespace.
    pub(crate) parent: String,
    /// The minor version of the request.
    pub(crate) version: i32,
    pub(crate) payload: &'a Item,
    /// The object that an operation without an identifier applies to.
    pub(crate) placeholder: &'a mut Option<String>,
}

macro_rules! operations {
    ($($name:ident = $code:literal since $version:literal => $run:ident,)*) => {
        /// An operation that we serve.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub(crate) enum Operation {
            $($name,)*
        }

        /// Each operation with its code, and the minor version that introduced it.
        const OPERATIONS: &[(Operation, u32, i32)] = &[$((Operation::$name, $code, $version),)*];

        impl Operation {
            pub(crate) async fn run(self, call: Call<'_>) -> Reply {
                match self {
                    $(Self::$name => $run(call).await,)*
                }
            }
        }
    };
}

operations! {
    Create = 0x01 since 0 => create,
    Register = 0x03 since 0 => register,
    ReKey = 0x04 since 0 => rekey,
    Locate = 0x08 since 0 => locate,
    Get = 0x0A since 0 => get,
    GetAttributes = 0x0B since 0 => get_attributes,
    GetAttributeList = 0x0C since 0 => get_attribute_list,
    AddAttribute = 0x0D since 0 => add_attribute,
    ModifyAttribute = 0x0E since 0 => modify_attribute,
    DeleteAttribute = 0x0F since 0 => delete_attribute,
    Activate = 0x12 since 0 => activate,
    Revoke = 0x13 since 0 => revoke,
    Destroy = 0x14 since 0 => destroy,
    Query = 0x18 since 0 => query,
    DiscoverVersions = 0x1E since 1 => discover_versions,
    Encrypt = 0x1F since 2 => encrypt,
    Decrypt = 0x20 since 2 => decrypt,
}

impl Operation {
    /// Returns the operation of a batch item.
    pub(crate) fn of(item: &Item) -> Result<Self, Error> {
        let code: u32 = item.required(Tag::OPERATION)?;
        let found = OPERATIONS.iter().find(|(_, own, _)| *own == code).map(|(operation, ..)| *operation);
        found.ok_or_else(|| {
            Error::new(
                Code::OperationNotSupported,
                format!("operation {code:#04X} is not supported: Query lists those that are"),
            )
        })
    }
}

/// Returns the operation of a batch item for its audit records, with the identifier or the name that the client sent.
pub(crate) fn route(item: &Item) -> String {
    let code = item.optional::<u32>(Tag::OPERATION).ok().flatten().unwrap_or(0);
    let name = Operation::of(item).map_or_else(|_| format!("{code:#04X}"), |operation| format!("{operation:?}"));
    let Ok(payload) = item.required::<&Item>(Tag::REQUEST_PAYLOAD) else { return name };
    let located = payload.all(Tag::ATTRIBUTE).find_map(|item| Attribute::decode(&item.encode()).ok()?.name_value());
    match (payload.optional::<&str>(Tag::UNIQUE_IDENTIFIER).ok().flatten(), located) {
        (Some(identifier), _) => format!("{name}?id={identifier}"),
        (None, Some(located)) => format!("{name}?name={located}"),
        (None, None) => name,
    }
}

/// Returns the minor version in the structure `Protocol Version`, or `None` if we do not speak that version.
pub(crate) fn minor_version(version: &Item) -> Result<Option<i32>, Refusal> {
    let major: i32 = version.required(Tag::PROTOCOL_VERSION_MAJOR)?;
    let minor: i32 = version.required(Tag::PROTOCOL_VERSION_MINOR)?;
    Ok((major == 1 && (0..=NEWEST_MINOR_VERSION).contains(&minor)).then_some(minor))
}

/// Returns the structure `Protocol Version`.
pub(crate) fn protocol_version(minor: i32) -> Item {
    Tag::PROTOCOL_VERSION.with(vec![Tag::PROTOCOL_VERSION_MAJOR.with(1_i32), Tag::PROTOCOL_VERSION_MINOR.with(minor)])
}

impl Call<'_> {
    /// Returns the identifier of the object that the operation applies to.
    fn identifier(&self) -> Result<String, Error> {
        let sent = self.payload.optional::<&str>(Tag::UNIQUE_IDENTIFIER)?.filter(|sent| !sent.is_empty());
        let sent = sent.map(str::to_owned);
        sent.or_else(|| self.placeholder.clone()).ok_or_else(|| {
            Error::new(
                Code::ItemNotFound,
                "the operation has no identifier, and no earlier one found exactly one object",
            )
        })
    }

    /// Refuses the operation if its payload has one of `tags`.
    fn refuse_fields(&self, tags: &[Tag]) -> Result<(), Error> {
        let found = tags.iter().find(|tag| self.payload.has(**tag));
        found.map_or(Ok(()), |tag| {
            Err(Error::new(Code::FeatureNotSupported, format!("the field `{tag}` is not supported")))
        })
    }

    /// Creates an object with the payload's attributes, and returns its identifier.
    async fn create(self, request: wire::CreateKmipObjectRequest) -> Result<Item, Error> {
        let template = self.payload.optional::<&Item>(Tag::TEMPLATE_ATTRIBUTE)?;
        if template.is_some_and(|template| template.has(Tag::NAME)) {
            return Err(Error::new(
                Code::FeatureNotSupported,
                "templates are not supported: send the attributes themselves",
            ));
        }
        let parent = self.parent;
        let attributes = template.map(encode_attributes).unwrap_or_default();
        let request = wire::CreateKmipObjectRequest { parent, identifier: new_identifier(), attributes, ..request };
        let client = self.client;
        let request = |request_id| wire::CreateKmipObjectRequest { request_id, ..request.clone() };
        let created = until_acknowledged(|request_id| client.invoke(request(request_id))).await?;
        Ok(identifier_item(self.placeholder.insert(created.identifier)))
    }

    /// Returns the identifier, and the attributes that the request's version has.
    async fn attributes(&self) -> Result<(Item, Vec<Attribute>), Error> {
        let identifier = self.identifier()?;
        let request = wire::GetKmipObjectRequest { parent: self.parent.clone(), identifier: identifier.clone() };
        let attributes = decode_attributes(&self.client.invoke(request).await?)?.into_iter();
        Ok((identifier_item(&identifier), attributes.filter_map(|each| each.in_version(self.version)).collect()))
    }

    /// Changes the object, and returns the identifier and the attributes after that.
    async fn update(
        &self,
        change: wire::KmipChange,
        attributes: &[Attribute],
    ) -> Result<(Item, Vec<Attribute>), Error> {
        let identifier = self.identifier()?;
        let request = |request_id| wire::UpdateKmipObjectRequest {
            request_id,
            parent: self.parent.clone(),
            identifier: identifier.clone(),
            change: change.into(),
            attributes: attributes.iter().map(|attribute| attribute.to_item().encode()).collect(),
            ..Default::default()
        };
        let updated = until_acknowledged(|request_id| self.client.invoke(request(request_id))).await?;
        Ok((identifier_item(&identifier), decode_attributes(&updated)?))
    }

    fn attribute(&self) -> Result<Attribute, Refusal> {
        Attribute::decode(&self.payload.required::<&Item>(Tag::ATTRIBUTE)?.encode())
    }

    fn cipher_input(&self) -> Result<wire::KmipCipherData, Error> {
        self.refuse_fields(&[Tag::CORRELATION_VALUE, Tag::INIT_INDICATOR])?;
        let bytes = |tag| self.payload.optional::<&[u8]>(tag).map(|bytes| bytes.unwrap_or_default().to_vec());
        Ok(wire::KmipCipherData {
            data: bytes(Tag::DATA)?,
            iv: bytes(Tag::IV_COUNTER_NONCE)?,
            tag: bytes(Tag::AUTHENTICATED_ENCRYPTION_TAG)?,
            associated_data: bytes(Tag::AUTHENTICATED_ENCRYPTION_ADDITIONAL_DATA)?,
            parameters: self.payload.optional(Tag::CRYPTOGRAPHIC_PARAMETERS)?.map(Item::encode).unwrap_or_default(),
        })
    }
}

async fn create(call: Call<'_>) -> Reply {
    if call.payload.required::<u32>(Tag::OBJECT_TYPE)? != ObjectType::SYMMETRIC_KEY {
        return Err(Error::new(Code::InvalidField, "only a symmetric key can be created"));
    }
    let identifier = call.create(wire::CreateKmipObjectRequest::default()).await?;
    Ok(vec![Tag::OBJECT_TYPE.with(ObjectType::SYMMETRIC_KEY), identifier])
}

async fn register(call: Call<'_>) -> Reply {
    let tag = match call.payload.required(Tag::OBJECT_TYPE)? {
        ObjectType::SYMMETRIC_KEY => Tag::SYMMETRIC_KEY,
        ObjectType::SECRET_DATA => Tag::SECRET_DATA,
        _ => return Err(Error::new(Code::InvalidField, "only a symmetric key or secret data can be registered")),
    };
    let object = call.payload.required::<&Item>(tag)?.encode();
    Ok(vec![call.create(wire::CreateKmipObjectRequest { object, ..Default::default() }).await?])
}

async fn rekey(call: Call<'_>) -> Reply {
    let offset_seconds = match call.payload.all(Tag::OFFSET).next().map(|offset| &offset.value) {
        None => None,
        Some(Value::Interval(seconds)) => Some(*seconds),
        Some(_) => return Err(Error::new(Code::InvalidField, "the offset must be an interval")),
    };
    let request = wire::CreateKmipObjectRequest { replaces: call.identifier()?, offset_seconds, ..Default::default() };
    Ok(vec![call.create(request).await?])
}

/// Percona's library sends `Offset Items` in version 1.0, so the offset applies in every version.
async fn locate(call: Call<'_>) -> Reply {
    call.refuse_fields(&[Tag::OBJECT_GROUP_MEMBER])?;
    let number = |tag| {
        let number = call.payload.optional::<i32>(tag)?.map(u32::try_from).transpose();
        number.map_err(|_| Refusal::invalid(format!("the field `{tag}` is negative")))
    };
    let offset = number(Tag::OFFSET_ITEMS)?.unwrap_or(0);
    let max_items = number(Tag::MAXIMUM_ITEMS)?;
    let attributes = encode_attributes(call.payload);
    let mut found = call
        .client
        .invoke(wire::LocateKmipObjectsRequest { parent: call.parent, attributes, offset, max_items })
        .await?;
    if call
        .payload
        .optional::<i32>(Tag::STORAGE_STATUS_MASK)?
        .is_some_and(|mask| mask != 0 && mask & ONLINE_STORAGE == 0)
    {
        found = wire::LocateKmipObjectsResponse::default();
    }
    *call.placeholder = found.identifiers.first().filter(|_| found.identifiers.len() == 1).cloned();
    let is_paging = call.version >= 3 && call.payload.has(Tag::OFFSET_ITEMS);
    let total = found.total.filter(|_| is_paging).and_then(|total| i32::try_from(total).ok());
    let identifiers = found.identifiers.iter().map(|identifier| identifier_item(identifier));
    Ok(total.map(|total| Tag::LOCATED_ITEMS.with(total)).into_iter().chain(identifiers).collect())
}

async fn get(call: Call<'_>) -> Reply {
    call.refuse_fields(&[Tag::KEY_WRAPPING_SPECIFICATION, Tag::KEY_COMPRESSION_TYPE])?;
    let identifier = call.identifier()?;
    let wanted = call.payload.optional::<u32>(Tag::KEY_FORMAT_TYPE)?;
    let request = wire::ExportKmipObjectRequest { parent: call.parent, identifier: identifier.clone() };
    let mut object = Item::decode(&call.client.invoke(request).await?.object)?;
    if let Some(wanted) = wanted {
        object = convert_format(object, wanted).ok_or_else(|| {
            Error::new(Code::KeyFormatTypeNotSupported, "the object has another format: omit the key format type")
        })?;
    }
    let object_type =
        if object.tag == Tag::SYMMETRIC_KEY { ObjectType::SYMMETRIC_KEY } else { ObjectType::SECRET_DATA };
    Ok(vec![Tag::OBJECT_TYPE.with(object_type), identifier_item(&identifier), object])
}

/// Returns the attributes in the order of the request.
async fn get_attributes(call: Call<'_>) -> Reply {
    let names: Vec<&str> = call.payload.all(Tag::ATTRIBUTE_NAME).map(Item::read).collect::<Result<_, _>>()?;
    let position = |attribute: &Attribute| names.iter().position(|name| *name == attribute.name);
    let (identifier, mut attributes) = call.attributes().await?;
    // PyKMIP fails to parse the generator, so a client has to ask for it by name.
    let is_default = |attribute: &Attribute| names.is_empty() && attribute.name != attribute::RANDOM_NUMBER_GENERATOR;
    attributes.retain(|attribute| is_default(attribute) || position(attribute).is_some());
    attributes.sort_by_cached_key(position);
    Ok([identifier].into_iter().chain(attributes.iter().map(Attribute::to_item)).collect())
}

async fn get_attribute_list(call: Call<'_>) -> Reply {
    let (identifier, attributes) = call.attributes().await?;
    let names: BTreeSet<&str> = attributes.iter().map(|attribute| attribute.name.as_str()).collect();
    Ok([identifier].into_iter().chain(names.into_iter().map(|name| Tag::ATTRIBUTE_NAME.with(name))).collect())
}

async fn add_attribute(call: Call<'_>) -> Reply {
    let sent = call.attribute()?;
    let (identifier, attributes) = call.update(wire::KmipChange::AddAttribute, std::slice::from_ref(&sent)).await?;
    // The stored one has its index.
    Ok(vec![identifier, attributes.iter().rfind(|stored| stored.is_same_as(&sent)).unwrap_or(&sent).to_item()])
}

async fn modify_attribute(call: Call<'_>) -> Reply {
    let sent = call.attribute()?;
    let (identifier, _) = call.update(wire::KmipChange::ModifyAttribute, std::slice::from_ref(&sent)).await?;
    Ok(vec![identifier, sent.to_item()])
}

/// Reads the attribute first, because the response has its value.
async fn delete_attribute(call: Call<'_>) -> Reply {
    let name: &str = call.payload.required(Tag::ATTRIBUTE_NAME)?;
    let index: i32 = call.payload.optional(Tag::ATTRIBUTE_INDEX)?.unwrap_or(0);
    let (_, attributes) = call.attributes().await?;
    let deleted = attributes.into_iter().find(|attribute| attribute.name == name && attribute.index == index);
    let deleted = deleted
        .ok_or_else(|| Error::new(Code::ItemNotFound, "the object has no attribute with this name and index"))?;
    let (identifier, _) = call.update(wire::KmipChange::DeleteAttribute, std::slice::from_ref(&deleted)).await?;
    Ok(vec![identifier, deleted.to_item()])
}

async fn activate(call: Call<'_>) -> Reply {
    Ok(vec![call.update(wire::KmipChange::Activate, &[]).await?.0])
}

async fn revoke(call: Call<'_>) -> Reply {
    let reason = call.payload.required::<&Item>(Tag::REVOCATION_REASON)?.fields().to_vec();
    let occurred = call.payload.optional::<i64>(Tag::COMPROMISE_OCCURRENCE_DATE)?;
    let mut details = vec![Attribute::new(attribute::REVOCATION_REASON, reason)];
    details.extend(occurred.map(|date| Attribute::new(attribute::COMPROMISE_OCCURRENCE_DATE, date)));
    Ok(vec![call.update(wire::KmipChange::Revoke, &details).await?.0])
}

async fn destroy(call: Call<'_>) -> Reply {
    let identifier = call.identifier()?;
    let request = |request_id| wire::DestroyKmipObjectRequest {
        parent: call.parent.clone(),
        identifier: identifier.clone(),
        request_id,
        ..Default::default()
    };
    until_acknowledged(|request_id| call.client.invoke(request(request_id))).await?;
    Ok(vec![identifier_item(&identifier)])
}

async fn query(call: Call<'_>) -> Reply {
    call.client.invoke(WhoAmIRequest {}).await?;
    let asks_for = |function: u32| call.payload.all(Tag::QUERY_FUNCTION).any(|item| item.read() == Ok(function));
    let mut fields = Vec::new();
    if asks_for(QUERY_OPERATIONS) {
        let known = OPERATIONS.iter().filter(|(.., since)| *since <= call.version);
        fields.extend(known.map(|(_, code, _)| Tag::OPERATION.with(*code)));
    }
    if asks_for(QUERY_OBJECTS) {
        fields.extend([ObjectType::SYMMETRIC_KEY, ObjectType::SECRET_DATA].map(|code| Tag::OBJECT_TYPE.with(code)));
    }
    if asks_for(QUERY_SERVER_INFORMATION) {
        fields.push(Tag::VENDOR_IDENTIFICATION.with("Chancery"));
    }
    Ok(fields)
}

async fn discover_versions(call: Call<'_>) -> Reply {
    call.client.invoke(WhoAmIRequest {}).await?;
    let offered: Vec<Option<i32>> =
        call.payload.all(Tag::PROTOCOL_VERSION).map(minor_version).collect::<Result<_, _>>()?;
    let shared = (0..=NEWEST_MINOR_VERSION).rev().filter(|minor| offered.is_empty() || offered.contains(&Some(*minor)));
    Ok(shared.map(protocol_version).collect())
}

async fn encrypt(call: Call<'_>) -> Reply {
    let identifier = call.identifier()?;
    let input = call.cipher_input()?;
    let needs_iv = input.iv.is_empty();
    let request =
        wire::EncryptWithKmipObjectRequest { parent: call.parent, identifier: identifier.clone(), input: Some(input) };
    let wire::KmipCipherData { data, iv, tag, .. } = call.client.invoke(request).await?;
    let mut fields = vec![identifier_item(&identifier), Tag::DATA.with(data)];
    fields.extend(needs_iv.then(|| Tag::IV_COUNTER_NONCE.with(iv)));
    fields.extend((!tag.is_empty()).then(|| Tag::AUTHENTICATED_ENCRYPTION_TAG.with(tag)));
    Ok(fields)
}

async fn decrypt(call: Call<'_>) -> Reply {
    let identifier = call.identifier()?;
    let input = Some(call.cipher_input()?);
    let request = wire::DecryptWithKmipObjectRequest { parent: call.parent, identifier: identifier.clone(), input };
    Ok(vec![identifier_item(&identifier), Tag::DATA.with(call.client.invoke(request).await?.data)])
}

/// Repeats a change under one request ID while it waits for other nodes or for the backup. KMIP has no request IDs, so
/// a client that repeated it would make a second change.
async fn until_acknowledged<T, F>(change: impl Fn(String) -> F) -> Result<T, Refusal>
where
    F: Future<Output = Result<T, Refusal>>,
{
    let mut request_id = String::new();
    gateway::kmip::ensure_request_id(&mut request_id);
    for _ in 0..CHANGE_RETRIES_MAX {
        match change(request_id.clone()).await {
            Err(Refusal { reason: Reason::PropagationPending | Reason::ProtectionPending, .. }) => {}
            result => return result,
        }
        tokio::time::sleep(CHANGE_RETRY_DELAY).await;
    }
    change(request_id).await
}

fn identifier_item(identifier: &str) -> Item {
    Tag::UNIQUE_IDENTIFIER.with(identifier)
}

fn encode_attributes(parent: &Item) -> Vec<Vec<u8>> {
    parent.all(Tag::ATTRIBUTE).map(Item::encode).collect()
}

fn decode_attributes(object: &wire::KmipObject) -> Result<Vec<Attribute>, Refusal> {
    object.attributes.iter().map(|bytes| Attribute::decode(bytes)).collect()
}
