//! Reference model of keys and their versions, tracked in plain maps independently of the state's tables.

use std::collections::{BTreeMap, BTreeSet};

use kms::RotationCause;
use state::{Command, KeyCommand, NamespaceCommand, Outcome, Reply, State};
use types::{KeyId, KeyName, Millis, Moment, NamespaceName, RunningTime};

/// Result of a check. The error describes the violation.
type CheckResult = Result<(), String>;

#[derive(Debug)]
struct KeyModel {
    id: KeyId,
    last_version: u32,
    primary: u32,
    /// Time at which the primary version became active. The rotation period starts here.
    primary_since: Moment,
    period: Option<Millis>,
    /// Maximum time by which a scheduled rotation may be early.
    jitter: Millis,
    waiting_period: Millis,
    /// Wrapped key material per version. Empty for destroyed versions.
    wrapped: BTreeMap<u32, Vec<u8>>,
    destroyed_versions: BTreeSet<u32>,
    /// True if the whole key was destroyed.
    key_destroyed: bool,
    pre_active: BTreeSet<u32>,
    /// Due times of scheduled destructions, by version. `None` means the whole key.
    scheduled: BTreeMap<Option<u32>, RunningTime>,
}

/// Context needed to check an accepted command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CheckContext<'a> {
    pub(crate) outcome: &'a Outcome,
    pub(crate) now: Moment,
    pub(crate) after: &'a State,
}

/// Model of every key that was ever created.
#[derive(Debug, Default)]
pub(crate) struct KeysModel {
    keys: BTreeMap<(NamespaceName, KeyName), KeyModel>,
    min_waiting_periods: BTreeMap<NamespaceName, Millis>,
    /// Closed namespaces and the due time of their destruction. `None` means already destroyed.
    closed: BTreeMap<NamespaceName, Option<RunningTime>>,
}

impl KeysModel {
    /// Checks an accepted command and updates the model.
    ///
    /// Versions strictly increase and are never reused (invariant 4). A scheduled rotation runs once, when it is due. A
    /// scheduled destruction never runs early and can be canceled until it runs (invariant 9).
    pub(crate) fn apply(&mut self, command: &Command, context: CheckContext<'_>) -> CheckResult {
        match command {
            Command::Namespace(NamespaceCommand::Create { name, settings, .. })
            | Command::Namespace(NamespaceCommand::Update { name, settings }) => {
                self.min_waiting_periods.insert(name.clone(), settings.min_waiting_period);
                ensure!(!matches!(self.closed.get(name), Some(None)), "a destroyed namespace was modified");
            }
            Command::Namespace(NamespaceCommand::Destroy { .. })
            | Command::Namespace(NamespaceCommand::Restore { .. })
            | Command::Namespace(NamespaceCommand::ExecuteDestruction { .. }) => {
                return self.apply_namespace_destruction(command, context);
            }
            Command::Key(KeyCommand::Create { .. }) => return self.apply_create(command, context),
            Command::Key(KeyCommand::Update { namespace, name, change }) => {
                let model = self.key_mut(namespace, name)?;
                model.period = change.rotation_period.unwrap_or(model.period);
                model.jitter = change.rotation_jitter.unwrap_or(model.jitter);
                if model.period.is_none() {
                    model.jitter = Millis::ZERO;
                }
                model.waiting_period = change.waiting_period.unwrap_or(model.waiting_period);
            }
            Command::Key(KeyCommand::AddVersion {
                namespace,
                name,
                cause,
                material,
                expected_last_version: expect_last,
            }) => {
                self.check_not_closed(namespace)?;
                let model = self.key_mut(namespace, name)?;
                if *cause == RotationCause::Schedule {
                    check_schedule(model, context.now)?;
                }
                model.add_version(*expect_last, material, context, (namespace, name))?;
                model.primary = model.last_version;
                model.primary_since = context.now;
                check_primary(model, context, (namespace, name))?;
            }
            Command::Key(KeyCommand::AddPreActiveVersion {
                namespace,
                name,
                material,
                expected_last_version: expect_last,
            }) => {
                self.check_not_closed(namespace)?;
                let model = self.key_mut(namespace, name)?;
                model.add_version(*expect_last, material, context, (namespace, name))?;
                model.pre_active.insert(model.last_version);
                let row = context.after.key_version(&model.id, model.last_version).ok_or("new version is missing")?;
                ensure!(row.check_usable().is_err(), "pre-active version is usable");
            }
            Command::Key(KeyCommand::ActivateVersion { namespace, name, version }) => {
                self.check_not_closed(namespace)?;
                let model = self.key_mut(namespace, name)?;
                ensure!(model.pre_active.remove(version), "activated a version that was not pre-active");
                ensure!(*version > model.primary, "primary version did not increase");
                model.primary = *version;
                model.primary_since = context.now;
                check_primary(model, context, (namespace, name))?;
            }
            Command::Key(KeyCommand::SetEnabled { namespace, name, version, enabled }) => {
                let model = self.key_mut(namespace, name)?;
                ensure!(
                    !enabled || !model.scheduled.contains_key(version),
                    "enabled a key or version that is scheduled for destruction"
                );
                // A version that was disabled while pre-active is pre-active again when it is enabled.
                let number = version.unwrap_or_default();
                let usable = context.after.key_version(&model.id, number).is_some_and(|row| row.check_usable().is_ok());
                ensure!(!usable || !model.pre_active.contains(&number), "version is usable but was never activated");
            }
            Command::Key(KeyCommand::Destroy { .. })
            | Command::Key(KeyCommand::Restore { .. })
            | Command::Key(KeyCommand::ExecuteDestruction { .. }) => {
                return self.apply_destruction(command, context);
            }
            _ => {}
        }
        Ok(())
    }

    fn apply_create(&mut self, command: &Command, context: CheckContext<'_>) -> CheckResult {
        let Command::Key(KeyCommand::Create { namespace, name, id, settings, material, .. }) = command else {
            return Ok(());
        };
        self.check_not_closed(namespace)?;
        ensure!(!self.keys.values().any(|key| key.id == *id), "key ID was reused");
        let row = context.after.key_version(id, 1).ok_or("new key has no version")?;
        ensure!(row.public == material.public, "stored public key differs from the proposed one");
        let waiting_period = context.after.key(namespace, name).ok_or("new key is missing")?.waiting_period;
        ensure!(
            settings.waiting_period.is_none_or(|requested| requested == waiting_period),
            "waiting period differs from the requested one"
        );
        let model = KeyModel {
            id: *id,
            last_version: 1,
            primary: 1,
            primary_since: context.now,
            period: settings.rotation_period,
            jitter: settings.rotation_jitter,
            waiting_period,
            wrapped: BTreeMap::from([(1, material.wrapped.clone())]),
            destroyed_versions: BTreeSet::new(),
            key_destroyed: false,
            pre_active: BTreeSet::new(),
            scheduled: BTreeMap::new(),
        };
        let old = self.keys.insert((namespace.clone(), name.clone()), model);
        ensure!(old.is_none(), "key overwrote an existing key");
        Ok(())
    }

    fn apply_destruction(&mut self, command: &Command, context: CheckContext<'_>) -> CheckResult {
        let min_waiting_periods = self.min_waiting_periods.clone();
        match command {
            Command::Key(KeyCommand::Destroy { namespace, name, version, .. }) => {
                let min_waiting_period =
                    min_waiting_periods.get(namespace).copied().unwrap_or(types::limits::MIN_WAITING_PERIOD_DEFAULT);
                let model = self.key_mut(namespace, name)?;
                let due = context.now.running.after(model.waiting_period.max(min_waiting_period));
                if model.scheduled.contains_key(version) || (version.is_none() && model.key_destroyed) {
                    return Ok(());
                }
                if due == context.now.running {
                    model.destroy(*version);
                } else {
                    model.scheduled.insert(*version, due);
                }
            }
            Command::Key(KeyCommand::Restore { namespace, name, version }) => {
                let model = self.key_mut(namespace, name)?;
                ensure!(
                    model.scheduled.remove(version).is_some(),
                    "restored a key or version that was not scheduled for destruction"
                );
                let has_material =
                    version.is_none_or(|number| model.wrapped.get(&number).is_some_and(|row| !row.is_empty()));
                ensure!(has_material, "restored a destroyed version");
            }
            Command::Key(KeyCommand::ExecuteDestruction { namespace, name, version }) => {
                let model = self.key_mut(namespace, name)?;
                let due = model.scheduled.remove(version);
                ensure!(
                    due.is_some_and(|due| due <= context.now.running),
                    "destroyed at {:?}, but due at {due:?}",
                    context.now
                );
                let key = context.after.key(namespace, name).ok_or("key is missing")?;
                ensure!(!key.deletion_protection, "destroyed a key with deletion protection");
                model.destroy(*version);
            }
            _ => {}
        }
        Ok(())
    }

    fn apply_namespace_destruction(&mut self, command: &Command, context: CheckContext<'_>) -> CheckResult {
        match command {
            Command::Namespace(NamespaceCommand::Destroy { name, .. }) => {
                let row = context.after.namespace(name).ok_or("namespace is missing")?;
                let due = match row.lifecycle {
                    state::rows::NamespaceLifecycle::DestroyScheduled(scheduled) => Some(scheduled.due.running()),
                    _ => None,
                };
                let min_waiting_period = row.settings.min_waiting_period;
                let previous_due = self.closed.get(name).copied().flatten();
                let unchanged = previous_due.is_some_and(|previous_due| due == Some(previous_due));
                ensure!(
                    unchanged
                        || due.map_or(min_waiting_period == Millis::ZERO, |due| due
                            >= context.now.running.after(min_waiting_period)),
                    "namespace destruction is due before the minimum waiting period"
                );
                self.closed.insert(name.clone(), due);
            }
            Command::Namespace(NamespaceCommand::Restore { name }) => {
                let previous = self.closed.remove(name);
                ensure!(
                    matches!(previous, Some(Some(_))),
                    "restored a namespace that was not scheduled for destruction: {previous:?}"
                );
            }
            Command::Namespace(NamespaceCommand::ExecuteDestruction { name }) => {
                let due = self.closed.insert(name.clone(), None).flatten();
                ensure!(
                    due.is_some_and(|due| due <= context.now.running),
                    "destroyed at {:?}, but due at {due:?}",
                    context.now
                );
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that no key or version was lost or modified, and that destroyed ones stay destroyed.
    pub(crate) fn check(&self, state: &State) -> CheckResult {
        for ((namespace, name), model) in &self.keys {
            let key = state.key(namespace, name).ok_or_else(|| format!("key {namespace}/{name} is missing"))?;
            ensure!(
                key.id == model.id && key.last_version == model.last_version,
                "key {name} has the wrong ID or last version"
            );
            ensure!(key.primary == model.primary, "v{} of {name} should be the primary version", model.primary);
            for (number, wrapped) in &model.wrapped {
                let version = state.key_version(&key.id, *number);
                ensure!(
                    version.is_some_and(|row| row.wrapped == *wrapped),
                    "version {number} of {name} is missing or modified"
                );
            }
            let listed = state.key_versions(&key.id, None, usize::MAX).items;
            ensure!(listed.len() == model.wrapped.len(), "key {name} has unexpected versions");
            // Destruction is permanent (invariant 9).
            for number in &model.destroyed_versions {
                let row = state.key_version(&key.id, *number).ok_or("tombstone is missing")?;
                ensure!(
                    row.check_usable().is_err() && row.wrapped.is_empty(),
                    "destroyed version {number} of {name} is usable or still has key material"
                );
                ensure!(state.receipt(row.revision).is_some(), "destruction has no receipt");
            }
            for target in model.scheduled.keys() {
                let usable = match target {
                    None => key.check_usable().is_ok(),
                    Some(number) => state.key_version(&key.id, *number).is_some_and(|row| row.check_usable().is_ok()),
                };
                ensure!(!usable, "{target:?} of {name} is scheduled for destruction but usable");
            }
        }
        for (name, due) in &self.closed {
            ensure!(state.check_usable(name).is_err(), "namespace {name} is closed but usable");
            let has_kek = state.namespace(name).is_some_and(|row| !row.kek_wrapped.is_empty());
            ensure!(
                has_kek == due.is_some(),
                "namespace {name}: KEK present: {has_kek}, but destruction is due at {due:?}"
            );
            ensure!(
                has_kek != state.receipt_of_namespace(name).is_some(),
                "namespace {name} must have either a KEK or a destruction receipt"
            );
        }
        let listed: usize = state.namespaces().map(|(ns, _)| state.keys(ns, None, usize::MAX).items.len()).sum();
        ensure!(listed == self.keys.len(), "{listed} keys are listed, expected {}", self.keys.len());
        Ok(())
    }

    fn key_mut(&mut self, namespace: &NamespaceName, name: &KeyName) -> Result<&mut KeyModel, String> {
        let destroyed = matches!(self.closed.get(namespace), Some(None));
        ensure!(!destroyed, "modified a key in a destroyed namespace");
        let model = self.keys.get_mut(&(namespace.clone(), name.clone()));
        model.ok_or_else(|| "key does not exist in the model".to_owned())
    }

    fn check_not_closed(&self, namespace: &NamespaceName) -> CheckResult {
        ensure!(!self.closed.contains_key(namespace), "added or activated key material in a closed namespace");
        Ok(())
    }
}

impl KeyModel {
    fn add_version(
        &mut self,
        expect_last: u32,
        material: &kms::WrappedMaterial,
        context: CheckContext<'_>,
        (namespace, name): (&NamespaceName, &KeyName),
    ) -> CheckResult {
        ensure!(expect_last == self.last_version, "version was added with the wrong `expect_last`");
        self.last_version += 1;
        ensure!(
            context.outcome.reply == Ok(Reply::Version(self.last_version)),
            "expected the reply to name version {}",
            self.last_version
        );
        let old = self.wrapped.insert(self.last_version, material.wrapped.clone());
        ensure!(old.is_none(), "version was created twice");
        let key = context.after.key(namespace, name).ok_or("rotated key is missing")?;
        let row = context.after.key_version(&key.id, self.last_version).ok_or("new version is missing")?;
        ensure!(row.public == material.public, "stored public key differs from the proposed one");
        ensure!(
            row.public.is_empty() != key.algorithm.key_type().is_some(),
            "presence of a public key does not match the algorithm"
        );
        ensure!(key.last_version == self.last_version, "new version is not the last version");
        Ok(())
    }

    fn destroy(&mut self, version: Option<u32>) {
        for (number, wrapped) in
            self.wrapped.iter_mut().filter(|(number, _)| version.is_none_or(|target| target == **number))
        {
            wrapped.clear();
            self.destroyed_versions.insert(*number);
            self.scheduled.remove(&Some(*number));
            self.pre_active.remove(number);
        }
        self.key_destroyed |= version.is_none();
        self.scheduled.remove(&version);
    }
}

fn check_schedule(model: &KeyModel, now: Moment) -> CheckResult {
    let due = model.period.map(|period| model.primary_since.after(Millis(period.0 - model.jitter.0)));
    let is_due = due.is_some_and(|due| due.wall <= now.wall || due.running <= now.running);
    ensure!(is_due, "scheduled rotation at {now:?}, due {due:?}");
    Ok(())
}

fn check_primary(
    model: &KeyModel,
    context: CheckContext<'_>,
    (namespace, name): (&NamespaceName, &KeyName),
) -> CheckResult {
    let key = context.after.key(namespace, name).ok_or("rotated key is missing")?;
    ensure!(key.primary == model.primary, "new version is not primary");
    ensure!(!key.is_rotation_due(context.now), "key is due again immediately after rotation");
    Ok(())
}
