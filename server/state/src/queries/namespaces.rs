//! Queries on namespaces, and the checks of whether one may be used.

use types::{NamespaceName, PathPrefixes, Profile, Reason, Refusal, ResourceKind, Revision, Time};

use super::page::{Page, page, range_after};
use crate::model::{Namespace, NamespaceLifecycle, Quarantine};
use crate::store::State;

impl State {
    /// Returns the lookup from SPIFFE IDs to their namespaces. It includes removed prefixes until they are released.
    #[must_use]
    pub const fn path_prefixes(&self) -> &PathPrefixes {
        &self.indexes().path_prefixes
    }

    /// Returns the revision of a namespace's settings and roles, or `NONE` if the namespace does not exist.
    #[must_use]
    pub fn namespace_revision(&self, name: &NamespaceName) -> Revision {
        self.namespace(name).map_or(Revision::NONE, |row| row.revision)
    }

    /// Returns a namespace by name.
    #[must_use]
    pub fn namespace(&self, name: &NamespaceName) -> Option<&Namespace> {
        self.namespace_table().get(name)
    }

    /// Returns a namespace, even if it is destroyed, or fails with `NotFound`.
    pub(crate) fn find_namespace(&self, name: &NamespaceName) -> Result<&Namespace, Refusal> {
        self.namespace(name).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, name))
    }

    /// Returns all namespaces, ordered by name.
    pub fn namespaces(&self) -> impl Iterator<Item = (&NamespaceName, &Namespace)> {
        self.namespace_table().iter()
    }

    /// Returns a page of namespaces after `after`, ordered by name.
    #[must_use]
    pub fn namespaces_after(
        &self,
        after: Option<&NamespaceName>,
        size: usize,
    ) -> Page<(&NamespaceName, &Namespace), NamespaceName> {
        page(self.namespace_table().range(range_after(after)), size, |(name, _)| (*name).clone())
    }

    /// Returns the number of keys (excluding destroyed ones) and the number of registration entries in a namespace.
    #[must_use]
    pub fn key_and_entry_counts(&self, name: &NamespaceName) -> (u64, u64) {
        let indexes = self.indexes();
        (indexes.key_count(name).all, indexes.entry_counts.get(name).copied().unwrap_or(0))
    }

    /// Returns the number of key versions in a namespace, excluding first and destroyed ones.
    #[must_use]
    pub fn version_count(&self, name: &NamespaceName) -> u64 {
        self.indexes().version_counts.get(name).copied().unwrap_or(0)
    }

    /// Returns the namespaces that are not destroyed, and so still have a key-encryption key.
    pub fn undestroyed_namespaces(&self) -> impl Iterator<Item = (&NamespaceName, &Namespace)> {
        self.namespaces().filter(|(_, row)| !matches!(row.lifecycle, NamespaceLifecycle::Destroyed { .. }))
    }

    /// Returns the namespace's restore quarantine, if it has not been released yet.
    #[must_use]
    pub fn quarantine(&self, name: &NamespaceName) -> Option<&Quarantine> {
        self.quarantine_table().get(name)
    }

    /// Returns the namespaces in restore quarantine.
    pub fn quarantines(&self) -> impl Iterator<Item = (&NamespaceName, &Quarantine)> {
        self.quarantine_table().iter()
    }

    /// Checks that a namespace's keys and registration entries may be used. Called before every key use and every
    /// issuance.
    ///
    /// # Errors
    /// Returns the errors of [`State::check_not_closed`] and [`State::check_not_quarantined`].
    pub fn check_usable(&self, name: &NamespaceName) -> Result<(), Refusal> {
        self.check_not_closed(name)?;
        self.check_not_quarantined(name)
    }

    /// Checks that a namespace is not closed.
    ///
    /// # Errors
    /// Returns `NamespaceClosed` if it is destroyed or scheduled for destruction.
    pub fn check_not_closed(&self, name: &NamespaceName) -> Result<(), Refusal> {
        match self.namespace(name).map(|row| row.lifecycle) {
            Some(NamespaceLifecycle::DestroyScheduled(scheduled)) => {
                let message = format!(
                    "namespace `{name}` is scheduled for destruction at {}: an admin can cancel that with `chancery namespace \
                     restore {name}`",
                    scheduled.due.time(self.now())
                );
                Err(Refusal::new(Reason::NamespaceClosed, message))
            }
            Some(NamespaceLifecycle::Destroyed { at, .. }) => Err(destroyed_error(name, at.wall)),
            Some(NamespaceLifecycle::Active) | None => Ok(()),
        }
    }

    /// Checks that a namespace is not destroyed.
    ///
    /// # Errors
    /// Returns `NamespaceClosed` if it is.
    pub fn check_not_destroyed(&self, name: &NamespaceName) -> Result<(), Refusal> {
        match self.namespace(name).map(|row| row.lifecycle) {
            Some(NamespaceLifecycle::Destroyed { at, .. }) => Err(destroyed_error(name, at.wall)),
            Some(NamespaceLifecycle::Active | NamespaceLifecycle::DestroyScheduled(_)) | None => Ok(()),
        }
    }

    /// Checks that a namespace is not in restore quarantine.
    ///
    /// # Errors
    /// Returns `RestoreQuarantine`, with the start time, the reason and how to release it.
    pub fn check_not_quarantined(&self, name: &NamespaceName) -> Result<(), Refusal> {
        let Some(Quarantine { reason, since, .. }) = self.quarantine(name) else { return Ok(()) };
        let message = format!(
            "namespace `{name}` has been in restore quarantine since {since}: {}; an admin can release it with \
             `chancery namespace release {name}`",
            reason.as_str()
        );
        Err(Refusal::new(Reason::RestoreQuarantine, message))
    }

    /// Checks that a namespace allows issuing under `profile`. Called before every issuance.
    ///
    /// # Errors
    /// Returns `PermissionDenied` if the namespace denies the profile.
    pub fn check_profile(&self, name: &NamespaceName, profile: Profile) -> Result<(), Refusal> {
        if !self.namespace(name).is_some_and(|row| row.settings.denied_profiles.contains(&profile)) {
            return Ok(());
        }
        let message = format!(
            "namespace `{name}` denies the profile `{profile}`: an admin can allow it with \
             `chancery namespace update {name} --allow-profile {profile}`"
        );
        Err(Refusal::new(Reason::PermissionDenied, message))
    }
}

fn destroyed_error(name: &NamespaceName, at: Time) -> Refusal {
    let message = format!("namespace `{name}` and everything in it was destroyed at {at}");
    Refusal::new(Reason::NamespaceClosed, message)
}
