//! The steps that make this cluster match Vault.
//!
//! Configuration is declared as manifest documents, which the cluster validates together and applies under one
//! approval. Work that a manifest cannot describe, such as importing a key, follows.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chancery_client::proto::access::v1::{IdentityProvider, LoginRole};
use chancery_client::proto::ca::v1::PkiProfile;
use chancery_client::proto::cluster::v1::StepError;
use chancery_client::proto::compat::v1::{Mount, UpdateMountRequest};
use chancery_client::proto::kms::v1::CreateKeyRequest;
use chancery_client::{Error, Reason};
use cli_common::manifests::{Connection, approval, steps};
use cli_common::output::{counted, note};
use cli_common::{Exit, Failure};
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use kms::vault::short_hash;
use manifest::{Change, Document, Manifest, Operation};
use prost_types::FieldMask;
use serde_json::json;
use types::{Cause, KeyName, NamespaceName, Refusal};
use vault_role::Role;

use super::Migration;
use super::callers::Access;
use super::client::Data;
use super::login_policies::{LoginPolicies, Section};
use crate::report::{Action, Item, Urgency};

/// How many requests for keys go in one plan, whose size the cluster limits.
pub(super) const PLAN_KEYS_MAX: usize = 5_000;
/// The source of the policies that all logins share.
const LOGIN_POLICIES: &str = "the policies of the logins";
/// The entry of a mount's `vault_options` that records which of its roles `apply` has moved.
const MOVED_OPTION: &str = "migrated";
const APPROVAL_POLL_INTERVAL: Duration = Duration::from_secs(5);
const APPROVAL_GONE: &str =
    "the approval was deleted, has expired or is void: run the command again to request another";

/// The steps of a migration.
pub(super) struct Plan<'a> {
    pub(super) migration: &'a Migration,
    pub(super) steps: Vec<Step<'a>>,
    /// The mounts that exist here or are planned, with what a policy can allow in them.
    pub(super) engines: Vec<Engine>,
    /// The logins that can move. Those whose step has a document get their section in `login_policies`.
    pub(super) logins: Vec<Login>,
    pub(super) login_policies: LoginPolicies,
    /// The PKI roles that have no step yet.
    pub(super) roles: Vec<SourceRole>,
    /// The identity providers that exist, or that earlier steps will create.
    pub(super) providers: Vec<IdentityProvider>,
    /// The resource names that earlier steps will create.
    pub(super) new_names: BTreeSet<String>,
    /// The namespaces into which keys may be imported.
    pub(super) key_namespaces: BTreeSet<NamespaceName>,
    /// The resource names of the namespaces that must exist, with the DNS suffixes that each must own.
    pub(super) namespaces: BTreeMap<String, BTreeSet<String>>,
    /// The namespace of what earlier runs have moved, by the mount label of keys and by the issuer of profiles. These
    /// outlast their mount.
    pub(super) earlier_moves: BTreeMap<String, String>,
    /// The value of [`kms::vault::OTHER_ENGINES_OPTION`], which the first mount stores.
    pub(super) other_engines: Vec<String>,
    /// The paths of the mounts here that Vault does not have, or no longer has.
    pub(super) local_mounts: Vec<String>,
}

/// A role of an auth method, or the fixed tokens that have the same policies.
pub(super) struct Login {
    /// The path in Vault, such as `auth/approle/billing`.
    pub(super) path: String,
    pub(super) role: LoginRole,
    /// The login role that exists here.
    pub(super) current: Option<LoginRole>,
    pub(super) section: Section,
    pub(super) access: Access,
    /// The accessors of unexpired Vault tokens from this login, one for each entity. `verify` asks Vault about them.
    pub(super) accessors: Vec<String>,
}

/// A PKI role that can move. It is converted after all mounts are read, because it may need all their DNS suffixes.
pub(super) struct SourceRole {
    pub(super) mount: Mount,
    /// The path in Vault, which ends with `name`.
    pub(super) path: String,
    pub(super) name: String,
    pub(super) role: Role,
    /// The short name of its profile.
    pub(super) id: String,
    /// The profile that exists here.
    pub(super) current: Option<PkiProfile>,
    /// Whether it was changed here and must be left alone.
    pub(super) is_kept: bool,
}

/// One resource of Vault, and what moves it.
pub(super) struct Step<'a> {
    pub(super) item: Item,
    /// The first is the one that the item is about.
    pub(super) documents: Vec<Document>,
    /// The key that `work` imports. The cluster validates this request in place of the import.
    pub(super) new_key: Option<CreateKeyRequest>,
    /// Runs after all documents are applied. It does nothing until it is awaited.
    pub(super) work: Option<LocalBoxFuture<'a, Result<(), Failure>>>,
}

/// A mount of Vault that exists here or is planned.
pub(super) struct Engine {
    /// The path in Vault.
    pub(super) path: String,
    pub(super) namespace: NamespaceName,
    /// False for PKI.
    pub(super) is_transit: bool,
    pub(super) keys: Vec<EngineKey>,
    /// For PKI, each role's name in Vault and the name of its profile.
    pub(super) profiles: Vec<(String, String)>,
}

/// A key that is imported or planned.
pub(super) struct EngineKey {
    /// The name in Vault.
    pub(super) name: String,
    pub(super) id: KeyName,
}

impl<'a> Step<'a> {
    pub(super) fn new(item: Item, work: impl Future<Output = Result<(), Failure>> + 'a) -> Self {
        Self { work: Some(work.boxed_local()), ..Self::declare(item, Vec::new()) }
    }

    pub(super) const fn declare(item: Item, documents: Vec<Document>) -> Self {
        Self { item, documents, new_key: None, work: None }
    }

    /// Returns the name that the changes and errors of its documents have.
    fn source(&self) -> String {
        format!("{} {}", self.item.kind, self.item.path)
    }
}

impl Plan<'_> {
    /// Adds an item that needs no work.
    pub(super) fn note(&mut self, item: Item) {
        self.declare(item, Vec::new());
    }

    /// Adds an item and the resources that it consists of here. [`Self::validate`] sets its action if they change.
    pub(super) fn declare(&mut self, item: Item, documents: Vec<Document>) {
        self.steps.push(Step::declare(item, documents));
    }

    /// Plans to create the migration's namespace, unless it exists.
    pub(super) fn add_namespace(&mut self) {
        self.namespaces.entry(format!("namespaces/{}", self.migration.namespace)).or_default();
    }

    /// Has the cluster try all documents and new keys on a copy of its state. Each item that it refuses fails and is
    /// left out, until it accepts the rest. Returns the requests that apply the remaining documents.
    pub(super) async fn validate(&mut self, connection: &mut Connection) -> Result<manifest::Plan, Failure> {
        loop {
            let errors: Vec<Failure> = match self.compare(connection).await {
                Ok(mut requests) => {
                    self.record_roles(&mut requests);
                    let counts = (requests.steps.len(), requests.changes.len());
                    let new_keys = self.steps.iter().filter_map(|step| Some((step, step.new_key.as_ref()?)));
                    for (step, key) in new_keys.take(PLAN_KEYS_MAX) {
                        add_request(&mut requests, types::Action::CreateKey, key, step.source());
                    }
                    if requests.steps.is_empty() {
                        return Ok(requests);
                    }
                    let validated = steps::try_steps(connection, &requests).await?;
                    if validated.errors.is_empty() {
                        requests.steps.truncate(counts.0);
                        requests.changes.truncate(counts.1);
                        self.set_actions(&requests.changes, validated.requires_approval);
                        return Ok(requests);
                    }
                    validated.errors.into_iter().map(|error| attribute(&requests, error)).collect()
                }
                Err(manifest::Error::Invalid(problems)) => {
                    problems.into_iter().map(|problem| Failure::new(Exit::Invalid, problem)).collect()
                }
                Err(error) => return Err(connection.explain(error)),
            };
            self.leave_out(&errors)?;
        }
    }

    async fn compare(&self, connection: &Connection) -> Result<manifest::Plan, manifest::Error> {
        let mut manifest = Manifest::default();
        for step in &self.steps {
            step.documents.iter().try_for_each(|document| manifest.declare(document, &step.source()))?;
        }
        // A login role and its statements change together or not at all, or the next run would take it as edited here.
        let is_declared =
            |login: &&Login| self.steps.iter().any(|it| it.item.path == login.path && !it.documents.is_empty());
        let sections = self.logins.iter().filter(is_declared).map(|login| (&login.role, &login.section));
        for document in self.login_policies.documents(sections) {
            manifest.declare(&document, LOGIN_POLICIES)?;
        }
        manifest::plan(connection, &manifest, false).await
    }

    /// Records the new PKI roles in their mounts, so that a later run can tell that a profile was deleted. These
    /// requests come last, so an interrupted run records no role that has never had a profile.
    fn record_roles(&self, requests: &mut manifest::Plan) {
        let mut mounts = BTreeMap::new();
        for SourceRole { mount, path, name, .. } in &self.roles {
            let step = self.steps.iter().find(|it| it.item.path == *path && !it.documents.is_empty());
            let moved = moved_roles(mount);
            let hash = short_hash(name);
            if let Some(step) = step.filter(|_| !moved.contains(&hash)) {
                mounts.entry(mount.path.clone()).or_insert_with(|| (step.source(), moved)).1.push(hash);
            }
        }
        for (path, (source, roles)) in mounts {
            let vault_options = [(MOVED_OPTION.to_owned(), json!({"roles": roles}).to_string())].into();
            let mount = Some(Mount { path, vault_options, ..Mount::default() });
            let update_mask = mask(&[&format!("vault_options.{MOVED_OPTION}")]);
            let request = UpdateMountRequest { mount, update_mask, ..Default::default() };
            add_request(requests, types::Action::UpdateMount, &request, source);
        }
    }

    /// Fails the items whose sources start the messages of `errors`. Returns an error that belongs to no item.
    fn leave_out(&mut self, errors: &[Failure]) -> Result<(), Failure> {
        let mut refused = BTreeMap::new();
        for error in errors {
            let is_about = |step: &Step<'_>| {
                let is_shared = step.item.kind == "login-role" && error.message().starts_with(LOGIN_POLICIES);
                (!step.documents.is_empty() || step.new_key.is_some())
                    && (is_shared || error.message().starts_with(&format!("{}: ", step.source())))
            };
            if !self.steps.iter().any(is_about) {
                return Err(Failure::new(error.exit(), error.message()));
            }
            for (index, _) in self.steps.iter().enumerate().filter(|(_, step)| is_about(step)) {
                refused.entry(index).or_insert(error);
            }
        }
        for (index, error) in refused {
            let Some(step) = self.steps.get_mut(index) else { continue };
            let message = error.message().trim_start_matches(&format!("{}: ", step.source()));
            step.item.fail(&Failure::new(error.exit(), message));
            step.documents = Vec::new();
            step.new_key = None;
            step.work = None;
        }
        Ok(())
    }

    fn set_actions(&mut self, changes: &[Change], requires_approval: bool) {
        for step in &mut self.steps {
            let source = step.source();
            let kind = step.documents.first().map(|document| document.kind);
            let own: Vec<&Change> = changes.iter().filter(|change| change.file == source).collect();
            if own.iter().any(|change| change.operation == Operation::Create && Some(change.kind.as_str()) == kind) {
                step.item.action = Action::Create;
            } else if !own.is_empty() {
                step.item.action = Action::Update;
                step.item.detail.extend(own.iter().map(|change| format!("\n{change}")));
            }
            if requires_approval && step.new_key.is_some() {
                let text = "Have the approvers ready. `apply` waits for one approval of all configuration, and then \
                            for separate approvals of the wrapping key, each key's import, each key's raised minimum \
                            version and each issuer's chain. `finish` waits for one more. `verify` and `finish` use \
                            the keys, so have another admin run `chancery role grant operators/YOU key-user \
                            --namespace NAMESPACE --ttl 8h`.";
                step.item.advise(Urgency::BeforeApply, text);
            }
        }
    }
}

/// Returns the short hashes of the names of the PKI roles that earlier runs moved to a mount.
pub(super) fn moved_roles(mount: &Mount) -> Vec<String> {
    let record = mount.vault_options.get(MOVED_OPTION).and_then(|json| serde_json::from_str::<Data>(json).ok());
    record.unwrap_or_default().list("roles")
}

/// Appends a request that no document describes.
pub(super) fn add_request(
    plan: &mut manifest::Plan,
    action: types::Action,
    request: &impl prost::Message,
    file: String,
) {
    let step = plan.steps.len();
    let kind = action.name().to_owned();
    plan.changes.push(Change { step, operation: Operation::Call, kind, name: String::new(), file, diff: Vec::new() });
    plan.steps.push(manifest::Step { action, request: request.encode_to_vec() });
}

/// Executes requests as `chancery apply` does. If they need approval, this requests it once and waits for it.
pub(super) async fn execute(connection: &Connection, requests: &manifest::Plan) -> Result<(), Failure> {
    if requests.steps.is_empty() {
        return Ok(());
    }
    let validated = steps::validate(connection, requests).await?;
    let mut approval = approval::find_or_request(connection, requests, validated).await?;
    let mut announced = None;
    while let Some(instructions) = approval.as_ref().and_then(approval::instructions) {
        wait_for_approval(&mut announced, instructions).await;
        let current = steps::validate(connection, requests).await?.approval;
        approval = Some(current.ok_or_else(|| Failure::new(Exit::Denied, APPROVAL_GONE))?);
    }
    steps::execute(connection, requests, approval.as_ref()).await?;
    note(&format!("applied {}", counted(requests.changes.len() as u64, "configuration change")));
    Ok(())
}

/// Repeats a call until its first approval is signed. That of an import covers bytes that only this process has.
pub(super) async fn when_approved<T, F: Future<Output = Result<T, Error>>>(call: impl Fn() -> F) -> Result<T, Failure> {
    let mut announced = None;
    let mut first = None;
    loop {
        let error = match call().await {
            Ok(reply) => return Ok(reply),
            Err(error) => error,
        };
        match error.cause() {
            Some(Cause::ApprovalPending(id)) if *first.get_or_insert(id) == id => {
                wait_for_approval(&mut announced, error.to_string()).await;
            }
            Some(Cause::ApprovalPending(_)) => return Err(Failure::new(Exit::Denied, APPROVAL_GONE)),
            _ => return Err(error.into()),
        }
    }
}

pub(super) fn mask(paths: &[&str]) -> Option<FieldMask> {
    Some(FieldMask { paths: paths.iter().map(|path| (*path).to_owned()).collect() })
}

async fn wait_for_approval(announced: &mut Option<String>, instructions: String) {
    if announced.as_ref() != Some(&instructions) {
        note(&waiting_note(&instructions));
    }
    *announced = Some(instructions);
    tokio::time::sleep(APPROVAL_POLL_INTERVAL).await;
}

/// Returns the instructions for an approval without the advice to repeat the request, which this command does itself.
fn waiting_note(instructions: &str) -> String {
    let instructions = instructions.replace(", then send the request again", "");
    format!("{instructions}\nThis command continues once it is approved.")
}

/// Converts the error of a request to a failure whose message starts with the request's source.
fn attribute(requests: &manifest::Plan, StepError { step, reason, message }: StepError) -> Failure {
    let source = steps::culprit(requests, step as usize, &message).map_or("", |change| change.file.as_str());
    let reason = Reason::parse(&reason).unwrap_or(Reason::Internal);
    Failure::from_item_refusal(Refusal::new(reason, format!("{source}: {message}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_does_not_ask_to_repeat_the_request() {
        let text = waiting_note(&types::approvals::awaiting_signatures(types::Revision(7), 1, 2).message);
        assert!(text.ends_with("approve approvals/7`\nThis command continues once it is approved."), "{text}");
    }
}
