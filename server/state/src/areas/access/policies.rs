//! Stores the text of Cedar policies. The leader validates it before it proposes a change, so that `apply` does not
//! depend on the version of the Cedar library.

use std::collections::{BTreeMap, BTreeSet};

use types::{Action, NamespaceName, PolicyName, Reason, Refusal, ResourceKind, Scope};

use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, hex, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::limits::{
    AUDIT_TEXT_BYTES_MAX, NAMESPACE_POLICIES_BYTES_MAX, NAMESPACE_POLICIES_MAX, POLICY_BYTES_MAX, POLICY_SET_BYTES_MAX,
    POLICY_SET_FILES_MAX,
};
use crate::model::{PolicyCommand, PolicyDocument, PolicySet, Reply};
use crate::store::State;

/// The audit fields with the names and hashes of replaced and deleted policies. They hold [`POLICY_SET_FILES_MAX`].
const OLD_FIELDS: [&str; 7] = [
    "old_policies",
    "old_policies_02",
    "old_policies_03",
    "old_policies_04",
    "old_policies_05",
    "old_policies_06",
    "old_policies_07",
];
/// The audit fields with the names and hashes of written policies.
const NEW_FIELDS: [&str; 7] = [
    "new_policies",
    "new_policies_02",
    "new_policies_03",
    "new_policies_04",
    "new_policies_05",
    "new_policies_06",
    "new_policies_07",
];
/// The audit fields with as much of the written text as fits.
const TEXT_FIELDS: [&str; 7] = ["text", "text_02", "text_03", "text_04", "text_05", "text_06", "text_07"];

pub(crate) fn describe(command: &PolicyCommand) -> Description<'_> {
    let PolicyCommand::Apply { namespace, .. } = command;
    let target = match namespace {
        None => Target::cluster(),
        Some(name) => Target::namespace(name).in_namespace(name),
    };
    let target = target.with_revision(move |state| state.policy_set(namespace.as_ref()).map(|row| row.revision));
    // A new policy may be the response to an incident, so it is accepted on a nearly full disk.
    Description::new(Action::ApplyPolicies, target, Actor::Caller, Impact::REVOKES)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &PolicyCommand) -> HandlerResult {
    let PolicyCommand::Apply { namespace, set, delete } = command;
    let namespace = namespace.as_ref();
    ctx.state.check_policy_change(namespace, set, delete)?;
    let mut documents = ctx.state.policy_set(namespace).map(|row| row.documents.clone()).unwrap_or_default();
    let mut replaced: BTreeMap<&PolicyName, PolicyDocument> =
        delete.iter().filter_map(|name| Some((name, documents.remove(name)?))).collect();
    let mut written = Vec::new();
    for (name, text) in set {
        let row = PolicyDocument {
            text: text.clone(),
            retired: None,
            updated: ctx.now.wall,
            updated_by: ctx.actor.clone(),
            revision: ctx.revision,
        };
        replaced.extend(documents.insert(name.clone(), row).map(|old| (name, old)));
        written.push((name, text));
    }
    if replaced.is_empty() && written.is_empty() {
        return Ok(Reply::Done);
    }
    ctx.audit_long_text(&OLD_FIELDS, &hashes(replaced.iter().map(|(name, old)| (*name, &old.text))));
    ctx.audit_long_text(&NEW_FIELDS, &hashes(written.iter().copied()));
    ctx.audit_long_text(&TEXT_FIELDS, &audit_text(&written));
    ctx.state.put_policy_set(scope(namespace), PolicySet { documents, revision: ctx.revision });
    match namespace {
        None => ctx.bump_global_revision(),
        Some(name) => ctx.bump_namespace_revision(name),
    }
    Ok(Reply::Done)
}

impl State {
    /// Returns the policies of a namespace, or those of the cluster. `None` if there never were any.
    #[must_use]
    pub fn policy_set(&self, namespace: Option<&NamespaceName>) -> Option<&PolicySet> {
        self.policy_set_table().get(&scope(namespace))
    }

    /// Returns the policies of the cluster, then those of each namespace.
    pub fn policy_sets(&self) -> impl Iterator<Item = (&Scope, &PolicySet)> {
        self.policy_set_table().iter()
    }

    /// Returns the number and total size of the policies of all namespaces.
    #[must_use]
    pub fn namespace_policy_usage(&self) -> (usize, usize) {
        let sets = self.policy_sets().filter(|(scope, _)| scope.namespace().is_some());
        usage(sets.flat_map(|(_, row)| row.documents.values().map(|document| &document.text)))
    }

    /// Checks everything about a [`PolicyCommand::Apply`] except the Cedar in it.
    ///
    /// # Errors
    /// Fails if the namespace or a deleted policy does not exist, or if the result would exceed a limit.
    pub fn check_policy_change(
        &self,
        namespace: Option<&NamespaceName>,
        set: &BTreeMap<PolicyName, String>,
        delete: &BTreeSet<PolicyName>,
    ) -> Result<(), Refusal> {
        if let Some(name) = namespace {
            self.find_namespace(name)?;
            self.check_not_destroyed(name)?;
        }
        let none = BTreeMap::new();
        let old = self.policy_set(namespace).map_or(&none, |row| &row.documents);
        if let Some(name) = delete.iter().find(|name| set.contains_key(*name)) {
            return refuse(Reason::InvalidArgument, format!("policy `{name}` is both set and deleted: choose one"));
        }
        if let Some(name) = delete.iter().find(|name| !old.contains_key(*name)) {
            return Err(Refusal::not_found(ResourceKind::Policy, name));
        }
        if let Some((name, _)) = set.iter().find(|(_, text)| text.len() > POLICY_BYTES_MAX) {
            let message = format!("policy `{name}` is larger than {POLICY_BYTES_MAX} bytes: split it into several");
            return refuse(Reason::LimitExceeded, message);
        }
        // In Cedar it ends a comment, which a reviewer may not see.
        if let Some((name, _)) = set.iter().find(|(_, text)| text.replace("\r\n", "").contains('\r')) {
            let message = format!("policy `{name}` has a carriage return without a line feed: remove it");
            return refuse(Reason::InvalidArgument, message);
        }
        let kept = old.iter().filter(|(name, _)| !set.contains_key(*name) && !delete.contains(*name));
        let (files, bytes) = usage(kept.map(|(_, row)| &row.text).chain(set.values()));
        if files > POLICY_SET_FILES_MAX || bytes > POLICY_SET_BYTES_MAX {
            let message = format!(
                "`{}` would have {files} policies of {bytes} bytes in total, but the limits are {POLICY_SET_FILES_MAX} \
                 policies and {POLICY_SET_BYTES_MAX} bytes: merge or delete some",
                scope(namespace)
            );
            return refuse(Reason::LimitExceeded, message);
        }
        // The cluster's own policies do not count, so that tenants cannot use up their space.
        if namespace.is_none() {
            return Ok(());
        }
        let (old_files, old_bytes) = usage(old.values().map(|row| &row.text));
        let (all_files, all_bytes) = self.namespace_policy_usage();
        if all_files.saturating_sub(old_files).saturating_add(files) > NAMESPACE_POLICIES_MAX
            || all_bytes.saturating_sub(old_bytes).saturating_add(bytes) > NAMESPACE_POLICIES_BYTES_MAX
        {
            let message = format!(
                "all namespaces together can have at most {NAMESPACE_POLICIES_MAX} policies of \
                 {NAMESPACE_POLICIES_BYTES_MAX} bytes in total: delete some, or ask an admin to"
            );
            return refuse(Reason::LimitExceeded, message);
        }
        if files > old_files {
            checks::fair_share("policies", old_files, NAMESPACE_POLICIES_MAX.saturating_sub(all_files))?;
        }
        if bytes > old_bytes {
            let free =
                NAMESPACE_POLICIES_BYTES_MAX.saturating_sub(all_bytes.saturating_add(bytes).saturating_sub(old_bytes));
            checks::fair_share("the size of policies", bytes, free)?;
        }
        Ok(())
    }
}

fn scope(namespace: Option<&NamespaceName>) -> Scope {
    namespace.cloned().map_or(Scope::Cluster, Scope::Namespace)
}

/// Returns the number of texts and their total size.
fn usage<'a>(texts: impl Iterator<Item = &'a String>) -> (usize, usize) {
    texts.fold((0, 0), |(files, bytes), text| (files + 1, bytes + text.len()))
}

/// Lists policies as `NAME=SHA-256`.
fn hashes<'a>(policies: impl Iterator<Item = (&'a PolicyName, &'a String)>) -> String {
    let hashes = policies.map(|(name, text)| format!("{name}={}", hex(&crypto::hash::sha256(text.as_bytes()))));
    hashes.collect::<Vec<_>>().join(" ")
}

/// Lists policies as `NAME=TEXT|NAME=TEXT`. The separator and the bytes that an audit record cannot hold are
/// percent-encoded, so the text can be recovered and compared with its hash.
fn audit_text(policies: &[(&PolicyName, &String)]) -> String {
    let encode = |byte: u8| match byte {
        b' '..=b'~' if !b"\"\\%|".contains(&byte) => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    let mut listed = String::new();
    for (name, text) in policies {
        // One byte more than fits makes the record show that it is truncated.
        let room = (TEXT_FIELDS.len() * AUDIT_TEXT_BYTES_MAX + 1).saturating_sub(listed.len());
        let separator = if listed.is_empty() { "" } else { "|" };
        let encoded: String = text.bytes().take(room).map(encode).collect();
        listed.push_str(&format!("{separator}{name}={encoded}"));
    }
    listed
}
