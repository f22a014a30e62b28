//! Compares the two servers to build a plan, which changes nothing.

use chancery_client::proto::compat::v1::{CreateMountRequest, ListMountsRequest, Mount, MountType, UpdateMountRequest};
use cli_common::input::values::short_name;
use cli_common::{Exit, Failure};
use types::NamespaceName;
use types::limits::MOUNT_DESCRIPTION_BYTES_MAX;

use super::client::Data;
use super::plan::{Engine, Plan, Step, action_for, mask};
use super::{Migration, grants, logins, pki, transit};
use crate::report::{Action, Item};

impl<'a> Plan<'a> {
    pub(super) async fn build(migration: &'a Migration) -> Result<Self, Failure> {
        let (new_names, key_namespaces) = Default::default();
        let mut plan = Self { migration, steps: Vec::new(), engines: Vec::new(), new_names, key_namespaces };
        let mounts = migration.client.mounts().list(ListMountsRequest::default()).await?.mounts;
        for (path, source) in migration.vault.read("sys/mounts").await?.into_mounts() {
            let existing = mounts.iter().find(|mount| mount.path == migration.local_path(&path));
            if let Err(failure) = plan.add_engine(&path, &source, existing).await {
                plan.note(Item::failed("mount", &path, &failure));
            }
        }
        let policies = grants::plan_policies(&mut plan).await;
        plan.skip_if_denied("policy", grants::POLICIES_PATH, policies)?;
        let logins = logins::plan(&mut plan).await;
        plan.skip_if_denied("auth-method", "auth", logins)?;
        migration.selection.check_all_matched(|_| true).map_err(|failure| {
            // The path may be in a mount that could not be read.
            let failed = plan.steps.iter().find(|step| step.item.action == Action::Fail && step.item.target.is_empty());
            match failed {
                Some(Step { item, .. }) => failure.append(&format!("`{}` failed: {}", item.path, item.detail)),
                None => failure,
            }
        })?;
        Ok(plan)
    }

    async fn add_engine(&mut self, path: &str, source: &Data, existing: Option<&Mount>) -> Result<(), Failure> {
        let is_selected = self.migration.selection.includes(path);
        let kind = match source.text("type").trim_start_matches("ns_") {
            "transit" => MountType::Transit,
            "pki" => MountType::Pki,
            "system" | "identity" | "cubbyhole" | "agent_registry" => return Ok(()),
            other => {
                if is_selected {
                    let reason = format!("Chancery has no `{other}` engine, so its clients must keep using Vault");
                    self.note(Item::new("mount", path, Action::Skip, reason));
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
        let mut engine =
            Engine { path: path.to_owned(), namespace, label: None, keys: Vec::new(), profiles: Vec::new() };
        match kind {
            MountType::Pki => pki::plan(self, &mut engine, &mount, is_selected).await?,
            _ => transit::plan(self, &mut engine, is_selected).await?,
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
        let (local_path, namespace) = (migration.local_path(path), format!("namespaces/{}", migration.namespace));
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
                self.add_namespace().await?;
                let mut description = source.text("description").replace(char::is_control, " ");
                description.truncate(description.floor_char_boundary(MOUNT_DESCRIPTION_BYTES_MAX));
                Mount { path: local_path, r#type: kind.into(), namespace, description, ..Mount::default() }
            }
        };
        let paths: &[&str] = if kind == MountType::Pki {
            let tuning = migration.vault.read(&format!("sys/mounts/{path}/tune")).await?;
            mount.max_ttl = tuning.duration("max_lease_ttl");
            mount.default_ttl =
                tuning.duration("default_lease_ttl").into_iter().chain(mount.max_ttl).min_by_key(|ttl| ttl.seconds);
            if existing.is_none() {
                mount.certificate_issuer = format!("certificateIssuers/{}", kms::vault::native_name(&mount.path));
            }
            &["default_ttl", "max_ttl"]
        } else {
            // Older releases lack the setting, and always create keys.
            mount.create_on_encrypt = match migration.vault.read(&format!("{path}/config/keys")).await {
                Err(failure) if failure.exit() == Exit::NotFound => true,
                config => !config?.flag("disable_upsert"),
            };
            &["create_on_encrypt"]
        };
        let mut item = Item::new("mount", path, action_for(existing, &mount), "");
        item.target.clone_from(&mount.namespace);
        let (wanted, is_new) = (Some(mount.clone()), existing.is_none());
        self.add(item, async move {
            let mounts = migration.client.mounts();
            if is_new {
                mounts.create(CreateMountRequest { mount: wanted, ..Default::default() }).await?;
            } else {
                mounts
                    .update(UpdateMountRequest { mount: wanted, update_mask: mask(paths), ..Default::default() })
                    .await?;
            }
            Ok(())
        });
        Ok(mount)
    }

    /// Reports a part of Vault that the token may not read, so that a token for transit alone can move the keys.
    fn skip_if_denied(&mut self, kind: &'static str, path: &str, result: Result<(), Failure>) -> Result<(), Failure> {
        match result {
            Err(failure) if failure.exit() == Exit::Denied => {
                self.note(Item::new(kind, path, Action::Skip, failure.message()));
                Ok(())
            }
            result => result,
        }
    }
}
