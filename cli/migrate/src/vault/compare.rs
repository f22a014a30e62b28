//! Compares the two servers to build a plan, which changes nothing.

use std::collections::BTreeMap;

use chancery_client::Client;
use chancery_client::proto::ca::v1::ListCertificateProfilesRequest;
use chancery_client::proto::cluster::v1::{GetNamespaceRequest, ListNamespacesRequest, Namespace};
use chancery_client::proto::compat::v1::{ListMountsRequest, Mount, MountType};
use chancery_client::proto::kms::v1::ListKeysRequest;
use cli_common::input::pagination::fetch_all;
use cli_common::input::values::short_name;
use cli_common::{Exit, Failure};
use kms::vault::{MOUNT_LABEL, OTHER_ENGINES_OPTION, native_name, short_hash, unique_name};
use manifest::Document;
use serde_json::json;
use types::NamespaceName;

use super::client::Data;
use super::lookup::optional;
use super::plan::{Engine, Plan, Step};
use super::{Migration, logins, pki, transit};
use crate::report::{Action, Item, Urgency};

const NAMESPACES_PATH: &str = "sys/namespaces";
/// So many mounts of other engines are recorded, which takes a sixth of the room for one mount's options.
const OTHER_ENGINES_MAX: usize = 1_000;

impl<'a> Plan<'a> {
    pub(super) async fn build(migration: &'a Migration) -> Result<Self, Failure> {
        let mounts = migration.client.mounts().list(ListMountsRequest::default()).await?.mounts;
        let sources = migration.vault.read("sys/mounts").await?.into_mounts();
        let others = sources.iter().filter(|(_, source)| !["transit", "pki"].contains(&source.text("type")));
        let others = others.map(|(path, _)| short_hash(&migration.local_path(path)));
        let is_local = |path: &String| sources.keys().all(|source| migration.local_path(source) != *path);
        let mut plan = Self {
            migration,
            steps: Vec::new(),
            engines: Vec::new(),
            logins: Vec::new(),
            login_policies: Default::default(),
            roles: Vec::new(),
            providers: Vec::new(),
            new_names: mounts.iter().map(|mount| mount.certificate_issuer.clone()).collect(),
            key_namespaces: Default::default(),
            namespaces: Default::default(),
            earlier_moves: find_earlier_moves(&migration.client).await?,
            other_engines: others.take(OTHER_ENGINES_MAX).collect(),
            local_mounts: mounts.iter().map(|mount| mount.path.clone()).filter(is_local).collect(),
        };
        for (path, source) in &sources {
            let existing = mounts.iter().find(|mount| mount.path == migration.local_path(path));
            if let Err(failure) = plan.add_engine(path, source, existing).await {
                plan.note(Item::failed("mount", path, &failure));
            }
        }
        let logins = logins::plan(&mut plan).await;
        plan.skip_if_denied("auth-method", "auth", logins)?;
        plan.declare_namespaces().await?;
        let can_overwrite = |item: &&Item| ["mount", "auth-method", "login-role", "pki-role"].contains(&item.kind);
        let items = plan.steps.iter().map(|step| &step.item).filter(can_overwrite);
        if let Some(path) = migration.overwritten.iter().find(|path| items.clone().all(|item| item.path != **path)) {
            let message = format!("`--overwrite {path}` names no selected mount, auth method, login or PKI role");
            return Err(Failure::new(Exit::NotFound, message));
        }
        let children = plan.note_child_namespaces().await;
        plan.skip_if_denied("namespace", NAMESPACES_PATH, children)?;
        migration.selection.check_all_matched(|_| true).map_err(|failure| {
            // The path may be in a mount that could not be read.
            let failed = plan.steps.iter().find(|step| step.item.action == Action::Fail && step.item.target.is_empty());
            match failed {
                Some(Step { item, .. }) => failure.append(&format!("`{}` failed: {}", item.path, item.detail)),
                None => failure,
            }
        })?;
        plan.steps.sort_by(|a, b| a.item.path.cmp(&b.item.path));
        Ok(plan)
    }

    /// Declares the namespaces that are new or get DNS suffixes, and the PKI roles in each.
    async fn declare_namespaces(&mut self) -> Result<(), Failure> {
        for (name, mut missing) in std::mem::take(&mut self.namespaces) {
            let request = GetNamespaceRequest { name: name.clone() };
            let existing = optional(self.migration.client.namespaces().get(request).await)?;
            let is_new = existing.is_none();
            let mut namespace = Namespace { name, ..existing.unwrap_or_default() };
            missing.retain(|suffix| !namespace.dns_suffixes.contains(suffix));
            if is_new || !missing.is_empty() {
                let added = Vec::from_iter(missing.clone()).join(", ");
                let mut item = Item::new("namespace", &namespace.name, Action::Unchanged, &added);
                if !added.is_empty() {
                    let text = format!("Its PKI roles make the namespace an owner of every DNS name under {added}.");
                    item.advise(Urgency::BeforeSwitch, text + " Check that it should own them.");
                }
                namespace.dns_suffixes.extend(missing);
                self.declare(item, vec![Document::new("Namespace", &namespace)]);
            }
            let roles = self.roles.iter().filter(|role| role.mount.namespace == namespace.name);
            self.steps.extend(roles.map(|role| role.to_step(&namespace.dns_suffixes)));
        }
        Ok(())
    }

    async fn note_child_namespaces(&mut self) -> Result<(), Failure> {
        let migration = self.migration;
        if migration.selection.includes(NAMESPACES_PATH) {
            for name in migration.vault.list(NAMESPACES_PATH).await? {
                let path = migration.local_path(name.trim_end_matches('/'));
                let mut item = Item::new("child-namespace", &path, Action::Skip, "it has its own move");
                let text = "Each namespace moves separately: repeat the commands with VAULT_NAMESPACE set to its path.";
                item.advise(Urgency::BeforeSwitch, text);
                self.note(item);
            }
        }
        Ok(())
    }

    async fn add_engine(&mut self, path: &str, source: &Data, existing: Option<&Mount>) -> Result<(), Failure> {
        let is_selected = self.migration.selection.includes(path);
        let kind = match source.text("type").trim_start_matches("ns_") {
            "transit" => MountType::Transit,
            "pki" => MountType::Pki,
            "system" | "identity" | "cubbyhole" | "agent_registry" => return Ok(()),
            other => {
                if is_selected {
                    self.note(Item::skipped("mount", path, &format!("Chancery has no `{other}` engine")));
                }
                return Ok(());
            }
        };
        // A mount that an earlier run moved is still needed to translate policies.
        let mount = match existing {
            _ if is_selected => self.add_mount(path, kind, source, existing).await?,
            Some(mount) if mount.r#type() == kind => mount.clone(),
            _ => return Ok(()),
        };
        let namespace = NamespaceName::parse(short_name(&mount.namespace));
        let namespace = namespace.map_err(|error| Failure::new(Exit::Failed, error.to_string()))?;
        let mut engine = Engine {
            path: path.to_owned(),
            namespace,
            is_transit: kind == MountType::Transit,
            keys: Vec::new(),
            profiles: Vec::new(),
        };
        match kind {
            MountType::Pki => pki::plan(self, &mut engine, &mount, is_selected).await?,
            _ => transit::plan(self, &mut engine, &mount, is_selected).await?,
        }
        self.engines.push(engine);
        Ok(())
    }

    /// Plans to create or update a mount, and returns it as it will be.
    async fn add_mount(
        &mut self,
        path: &str,
        kind: MountType,
        source: &Data,
        existing: Option<&Mount>,
    ) -> Result<Mount, Failure> {
        let migration = self.migration;
        let local_path = migration.local_path(path);
        let namespace = format!("namespaces/{}", migration.namespace);
        let mut mount = match existing {
            Some(mount) if mount.r#type() != kind => {
                let message = format!("the mount `{local_path}` exists here with another type");
                return Err(Failure::new(Exit::Conflict, message));
            }
            Some(mount) if migration.is_namespace_explicit && mount.namespace != namespace => {
                let message =
                    format!("the mount `{local_path}` exists here in {}: remove `--namespace`", mount.namespace);
                return Err(Failure::new(Exit::Conflict, message));
            }
            Some(mount) => mount.clone(),
            None => {
                self.new_mount(path, Mount { path: local_path, r#type: kind.into(), namespace, ..Mount::default() })?
            }
        };
        // A restriction that was added here stays.
        if kind == MountType::Pki {
            let tuning = migration.vault.read(&format!("sys/mounts/{path}/tune")).await?;
            mount.max_ttl =
                tuning.duration("max_lease_ttl").into_iter().chain(mount.max_ttl).min_by_key(|ttl| ttl.seconds);
            mount.default_ttl =
                tuning.duration("default_lease_ttl").into_iter().chain(mount.max_ttl).min_by_key(|ttl| ttl.seconds);
        } else if existing.is_none_or(|mount| mount.create_on_encrypt) {
            // Older releases lack the setting, and always create keys.
            let config = migration.vault.read_optional(&format!("{path}/config/keys")).await?;
            mount.create_on_encrypt = !config.flag("disable_upsert");
        }
        let mut item = Item::new("mount", path, Action::Unchanged, "");
        item.target.clone_from(&mount.namespace);
        if self.engines.is_empty() {
            mount.vault_options.insert(OTHER_ENGINES_OPTION.to_owned(), json!(self.other_engines).to_string());
        }
        super::options::copy(migration, &mut item, source, &mut mount).await?;
        self.declare(item, vec![Document::new("Mount", &mount)]);
        Ok(mount)
    }

    /// Completes a mount that does not exist here. Fails if it was deleted, because its logins would regain access.
    fn new_mount(&mut self, path: &str, mut mount: Mount) -> Result<Mount, Failure> {
        let mut marker = unique_name(&mount.path);
        if mount.r#type() == MountType::Pki {
            // `pki_int` and `pki-int` have the same native name, but each needs its own CA.
            mount.certificate_issuer = format!("certificateIssuers/{}", native_name(&mount.path));
            if !self.new_names.insert(mount.certificate_issuer.clone()) {
                mount.certificate_issuer += &format!("-{}", short_hash(&mount.path));
            }
            marker.clone_from(&mount.certificate_issuer);
        }
        match self.earlier_moves.get(&marker).cloned() {
            Some(_) if self.migration.overwritten.iter().all(|other| other != path) => {
                let message = format!("it was deleted here: exclude it, or run `apply --overwrite {path}`");
                return Err(Failure::new(Exit::Conflict, message));
            }
            Some(namespace) if !self.migration.is_namespace_explicit => mount.namespace = namespace,
            _ => self.add_namespace(),
        }
        Ok(mount)
    }

    /// Reports a part of Vault that the token may not read, so that a token for transit alone can move the keys.
    fn skip_if_denied(&mut self, kind: &'static str, path: &str, result: Result<(), Failure>) -> Result<(), Failure> {
        match result {
            Err(failure) if failure.exit() == Exit::Denied => {
                self.note(Item::skipped(kind, path, failure.message()));
                Ok(())
            }
            result => result,
        }
    }
}

/// Returns [`Plan::earlier_moves`].
async fn find_earlier_moves(client: &Client) -> Result<BTreeMap<String, String>, Failure> {
    let mut found = BTreeMap::new();
    let namespaces = fetch_all(ListNamespacesRequest::default(), &client.namespaces()).await?;
    for Namespace { name, .. } in namespaces.into_iter().filter(|it| it.destroy_time.is_none()) {
        let filter = format!("labels:{}", transit::IMPORTED_LABEL);
        let request = ListKeysRequest { parent: name.clone(), filter, ..Default::default() };
        let keys = optional(fetch_all(request, &client.keys()).await)?.unwrap_or_default();
        let request = ListCertificateProfilesRequest { parent: name.clone(), ..Default::default() };
        let profiles = optional(fetch_all(request, &client.pki()).await)?.unwrap_or_default();
        let labels = keys.into_iter().filter_map(|mut key| key.labels.remove(MOUNT_LABEL));
        let issuers = profiles.into_iter().filter(pki::is_moved).map(|profile| profile.issuer);
        found.extend(labels.chain(issuers).map(|marker| (marker, name.clone())));
    }
    Ok(found)
}
