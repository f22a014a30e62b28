//! The steps that make this server match Vault.

use std::collections::BTreeSet;

use chancery_client::proto::cluster::v1::{CreateNamespaceRequest, GetNamespaceRequest};
use chancery_client::{Error, Reason};
use cli_common::Failure;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use kms::Algorithm;
use prost_types::FieldMask;
use types::{KeyName, NamespaceName};

use super::Migration;
use crate::report::{Action, Item};

/// The steps of a migration, in the order in which they must run.
pub(super) struct Plan<'a> {
    pub(super) migration: &'a Migration,
    pub(super) steps: Vec<Step<'a>>,
    /// The mounts that exist here or are planned, with what a policy can allow in them.
    pub(super) engines: Vec<Engine>,
    /// The resource names that earlier steps will create.
    pub(super) new_names: BTreeSet<String>,
    /// The namespaces into which keys may be imported.
    pub(super) key_namespaces: BTreeSet<NamespaceName>,
}

/// One resource, and the work that moves it.
pub(super) struct Step<'a> {
    pub(super) item: Item,
    /// Does nothing until it is awaited.
    pub(super) change: Option<LocalBoxFuture<'a, Result<(), Failure>>>,
    /// Whether the change makes a key exportable in Vault.
    pub(super) makes_exportable: bool,
}

/// A mount of Vault that exists here or is planned.
pub(super) struct Engine {
    /// The path in Vault.
    pub(super) path: String,
    pub(super) namespace: NamespaceName,
    /// For transit, the value of the label that its imported keys have.
    pub(super) label: Option<String>,
    pub(super) keys: Vec<EngineKey>,
    /// For PKI, each role's name in Vault and the name of its profile.
    pub(super) profiles: Vec<(String, String)>,
}

/// A key that is imported or planned.
pub(super) struct EngineKey {
    /// The name in Vault.
    pub(super) name: String,
    pub(super) id: KeyName,
    pub(super) algorithm: Algorithm,
}

impl<'a> Plan<'a> {
    /// Adds an item that needs no work.
    pub(super) fn note(&mut self, item: Item) {
        self.steps.push(Step { item, change: None, makes_exportable: false });
    }

    /// Adds an item, and its change unless the item is unchanged.
    pub(super) fn add(&mut self, item: Item, change: impl Future<Output = Result<(), Failure>> + 'a) {
        let change = (item.action != Action::Unchanged).then(|| change.boxed_local());
        self.steps.push(Step { item, change, makes_exportable: false });
    }

    /// Plans to create the migration's namespace, unless it exists.
    pub(super) async fn add_namespace(&mut self) -> Result<(), Failure> {
        let Migration { client, namespace, .. } = self.migration;
        let name = format!("namespaces/{namespace}");
        if self.new_names.contains(&name) {
            return Ok(());
        }
        if optional(client.namespaces().get(GetNamespaceRequest { name: name.clone() }).await)?.is_none() {
            let mut item = Item::new("namespace", namespace.as_str(), Action::Create, "");
            item.target.clone_from(&name);
            self.new_names.insert(name);
            self.add(item, async move {
                let request = CreateNamespaceRequest { namespace_id: namespace.to_string(), ..Default::default() };
                client.namespaces().create(request).await?;
                Ok(())
            });
        }
        Ok(())
    }
}

/// Returns what it takes to turn `existing` into `wanted`.
pub(super) fn action_for<T: PartialEq>(existing: Option<&T>, wanted: &T) -> Action {
    match existing {
        None => Action::Create,
        Some(existing) if existing == wanted => Action::Unchanged,
        Some(_) => Action::Update,
    }
}

/// Converts `NOT_FOUND` to `None`.
pub(super) fn optional<T>(result: Result<T, Error>) -> Result<Option<T>, Failure> {
    match result {
        Err(error) if error.reason() == Some(Reason::NotFound) => Ok(None),
        result => Ok(Some(result?)),
    }
}

pub(super) fn mask(paths: &[&str]) -> Option<FieldMask> {
    Some(FieldMask { paths: paths.iter().map(|path| (*path).to_owned()).collect() })
}
