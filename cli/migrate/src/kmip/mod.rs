//! `chancery migrate kmip`: copies one client's objects from another KMIP server (docs/operate/kmip.md).

mod connector;
mod server;

use std::collections::{BTreeMap, BTreeSet};

use chancery_client::Client;
use chancery_client::proto::access::v1::ListLoginRolesRequest;
use chancery_client::proto::kms::v1::{GetKeyRequest, ImportKmipObjectRequest, Key, ListKeysRequest};
use clap::Args;
use cli_common::input::pagination::fetch_all;
use cli_common::input::values::now;
use cli_common::output::progress::Progress;
use cli_common::{Context, Exit, Failure};
use kms::CheckValue;
use kms::kmip::{Attribute, KmipMaterial, KmipObject, ObjectType, Tag, attribute, key_name};
use transport::pki_file::PkiFile;
use types::{LoginRoleName, Principal, Reason, Refusal, SpiffeId};

use self::connector::ServerArgs;
use self::server::{KmipServer, Operation};
use crate::report::{Action, Item, Report};

/// The values of `State` for an object that is destroyed, and for one that is also compromised.
const DESTROYED_STATES: [u32; 2] = [5, 6];

/// Arguments of `migrate kmip`.
#[derive(Args, Debug)]
pub(crate) struct KmipArgs {
    #[command(flatten)]
    server: ServerArgs,
    /// The client that gets the objects: its name from `auth kmip enroll`, or a SPIFFE ID
    #[arg(long, value_name = "NAME")]
    client: String,
}

/// Where the objects go.
struct Destination {
    client: Client,
    parent: String,
    owner: Principal,
    is_dry_run: bool,
    /// Approvers see the hash of an import. This secret, the same in each run, keeps them from guessing a password.
    salt: [u8; 32],
    /// The client's keys here that the other server does not have, by each of their KMIP names.
    other_keys: BTreeMap<String, String>,
}

/// Runs `migrate kmip`.
pub(super) async fn run(args: KmipArgs, context: &Context) -> Result<(), Failure> {
    cli_common::process::private_memory::protect()?;
    let client = context.client().await?;
    let owner = find_owner(&client, &args.client).await?;
    let namespace = context.explicit_namespace().cloned().or_else(|| owner.namespace_in_path());
    let parent = namespace.map_or_else(|| context.parent(), |namespace| format!("namespaces/{namespace}"));
    let private_key = PkiFile::open_secret(&args.server.key)?.parse(crypto::pki_file::private_key)?;
    let owner = Principal::Workload(owner);
    let salt = crypto::hash::sha256(private_key.expose());

    let mut server = KmipServer::connect(args.server, context.timeout()).await?;
    let (identifiers, total) = server.locate_all().await?;
    if identifiers.is_empty() {
        let failure = Failure::new(Exit::NotFound, "the server has no objects for this certificate");
        return Err(failure.hint("pass the `--cert` and `--key` with which the client uses that server"));
    }
    let other_keys = find_other_keys(&client, &parent, &owner, &identifiers).await?;
    let destination = Destination { client, parent, owner, is_dry_run: context.dry_run(), salt, other_keys };
    let count = identifiers.len();
    let mut items = Vec::new();
    if let Some(total) = total.filter(|total| usize::try_from(*total).is_ok_and(|total| total > count)) {
        let message = format!("the server has {total} objects, but listed only {count}: raise its limit for Locate");
        items.push(Item::failed("list", "Locate", &Failure::new(Exit::Failed, message)));
    }
    let progress = Progress::items(count as u64, "objects");
    let mut outage = None;
    // Locate returns the last import first, and a client may take the first result as its current key.
    for identifier in identifiers.iter().rev() {
        // If either side is down, each remaining object would wait for the same timeout.
        let result = match outage {
            None => destination.copy(&mut server, identifier).await,
            Some(message) => Err(Failure::new(Exit::Unavailable, message)),
        };
        if result.as_ref().is_err_and(|failure| failure.exit() == Exit::Unavailable) {
            outage = Some("not tried, because an earlier object found a server unavailable");
        }
        items.push(result.unwrap_or_else(|failure| Item::failed("object", identifier, &failure)));
        progress.advance();
    }
    progress.clear();
    let report = Report(items);
    context.print(&report)?;
    report.check("keep the other server for these, or fix them and run the command again")
}

/// Returns the SPIFFE ID that `--client` names. An object's owner cannot change, so a login role must exist.
async fn find_owner(client: &Client, text: &str) -> Result<SpiffeId, Failure> {
    let mut id = text.to_owned();
    if let Ok(name) = LoginRoleName::parse(text) {
        let request = ListLoginRolesRequest { filter: format!("name=\"loginRoles/{name}\""), ..Default::default() };
        let missing = Failure::new(Exit::NotFound, format!("there is no client `{name}`"));
        let role = fetch_all(request, &client.login_roles()).await?.pop();
        id = role.ok_or_else(|| missing.hint(format!("chancery auth kmip enroll {name} --out DIR")))?.spiffe_id;
    }
    SpiffeId::parse(&id).map_err(|_| Failure::new(Exit::Usage, "`--client` must be a client's name or a SPIFFE ID"))
}

/// Returns the keys of `owner` that have none of `identifiers` and are not destroyed, by each of their KMIP names.
async fn find_other_keys(
    client: &Client,
    parent: &str,
    owner: &Principal,
    identifiers: &[String],
) -> Result<BTreeMap<String, String>, Failure> {
    let filter = format!("kmip.owner=\"{owner}\"");
    let request = ListKeysRequest { parent: parent.to_owned(), filter, ..Default::default() };
    let identifiers = BTreeSet::from_iter(identifiers);
    let mut found = BTreeMap::new();
    for key in fetch_all(request, &client.keys()).await? {
        let object = key.kmip.unwrap_or_default();
        if key.destroy_time.or(key.scheduled_destroy_time).is_none() && !identifiers.contains(&object.identifier) {
            found.extend(object.names.into_iter().map(|name| (name, key.name.clone())));
        }
    }
    Ok(found)
}

impl Destination {
    /// Imports one object, or compares it with its earlier copy.
    async fn copy(&self, server: &mut KmipServer, identifier: &str) -> Result<Item, Failure> {
        let selector = vec![Tag::UNIQUE_IDENTIFIER.with(identifier)];
        let response = server.call(Operation::GetAttributes, selector.clone()).await?;
        let encoded: Vec<Vec<u8>> = response.all(Tag::ATTRIBUTE).map(|item| item.encode()).collect();
        let attributes = encoded.iter().map(|bytes| Attribute::decode(bytes)).collect::<Result<Vec<_>, _>>();
        let attributes = attributes.map_err(Failure::from_item_refusal)?;
        let code = |name: &str| attributes.iter().find(|it| it.name == name).and_then(Attribute::read::<u32>);
        if code(attribute::STATE).is_some_and(|state| DESTROYED_STATES.contains(&state)) {
            return Ok(Item::new("object", identifier, Action::Skip, "it is destroyed"));
        }
        let unsupported = || Failure::new(Exit::Invalid, "only symmetric keys and secret data can move");
        if !matches!(code(attribute::OBJECT_TYPE), None | Some(ObjectType::SYMMETRIC_KEY | ObjectType::SECRET_DATA)) {
            return Err(unsupported());
        }
        let response = server.call(Operation::Get, selector).await?;
        let object = response.all(Tag::SYMMETRIC_KEY).chain(response.all(Tag::SECRET_DATA)).next();
        let object = object.ok_or_else(unsupported)?;
        let object = object.tag.with([object.fields(), &[Tag::DATA.with(self.salt.to_vec())]].concat()).encode();

        let name = key_name(&self.owner, identifier).map_err(Failure::from_item_refusal)?;
        let names: Vec<String> = attributes.iter().filter_map(Attribute::name_value).collect();
        let mut item = Item::new("object", identifier, Action::Create, names.join(", "));
        item.target = format!("{}/keys/{name}", self.parent);
        match self.client.keys().get(GetKeyRequest { name: item.target.clone() }).await {
            Ok(key) => {
                item.warnings = self.compare(&key, &object, attributes).map_err(Failure::from_item_refusal)?;
                item.action = Action::Unchanged;
            }
            Err(error) if error.reason() == Some(Reason::NotFound) => {
                let mut names = attributes.iter().filter_map(Attribute::unique_name);
                if let Some((name, key)) = names.find_map(|name| self.other_keys.get_key_value(&name)) {
                    let message = format!("the name `{name}` already finds {key}: have the client rename one of them");
                    return Err(Failure::new(Exit::Conflict, message));
                }
                let request = ImportKmipObjectRequest {
                    parent: self.parent.clone(),
                    identifier: identifier.to_owned(),
                    attributes: encoded,
                    object,
                    owner: self.owner.to_string(),
                    validate_only: self.is_dry_run,
                    ..Default::default()
                };
                self.client.kmip().import(request).await?;
            }
            Err(error) => return Err(error.into()),
        }
        Ok(item)
    }

    /// Checks that `key` is a copy of the source's `object`, and returns warnings about its state.
    fn compare(&self, key: &Key, object: &[u8], attributes: Vec<Attribute>) -> Result<Vec<String>, Refusal> {
        let conflict = |text: &str| Err(Refusal::new(Reason::AlreadyExists, format!("{} {text}", key.name)));
        if key.destroy_time.or(key.scheduled_destroy_time).is_some() {
            return conflict("was destroyed here: destroy it on the other server too, or run `chancery key restore`");
        }
        let copy = key.kmip.clone().unwrap_or_default();
        let material = KmipMaterial::decode(object, &attributes)?;
        let secret = material.to_new_material()?.secret;
        let check_value = CheckValue::from_secret(material.object_type.algorithm(), secret.expose());
        // Secret data has no check value, so only this date tells apart two servers' objects with one identifier.
        let created = attributes.iter().find(|it| it.name == attribute::INITIAL_DATE).and_then(Attribute::read::<i64>);
        let source = KmipObject::import(self.owner.clone(), copy.identifier, &material, attributes, now())?;
        let matches = [
            ("client", copy.owner == self.owner.to_string()),
            ("check value", key.check_value == check_value.map(CheckValue::to_hex).unwrap_or_default()),
            ("length", copy.length_bits as usize == secret.expose().len() * 8),
            ("names", BTreeSet::from_iter(copy.names) == source.names().collect()),
            ("initial date", created.is_none() || created == copy.initial_time.map(|time| time.seconds)),
        ];
        let different: Vec<&str> = matches.iter().filter(|(_, is_same)| !is_same).map(|(what, _)| *what).collect();
        if !different.is_empty() {
            return conflict(&format!("already has this identifier, but differs in: {}", different.join(", ")));
        }
        let here = copy.state;
        let there = source.state(now()).to_string();
        let warning = format!("it is {there} on the other server, but {here} here: only the client can change that");
        Ok(Vec::from_iter((here != there).then_some(warning)))
    }
}
