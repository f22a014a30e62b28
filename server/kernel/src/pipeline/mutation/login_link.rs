//! The limits of a login link's session that depend on the state (`docs/spec/authentication.md` §6.1).

use ca::Template;
use policy::login_link::{ADVICE, allows_binding};
use state::{Command, EntryBody, EntryCommand, KeyCommand, State};
use types::{Labels, NamespaceName, Principal, Reason, Refusal};

/// Refuses a command with which the session could get around the limits of [`policy::login_link`].
pub(super) fn check_command(state: &State, command: &Command) -> Result<(), Refusal> {
    match command {
        Command::Entry(EntryCommand::Create { body, .. } | EntryCommand::Update { body, .. }) => {
            check_entry(state, body)
        }
        Command::Entry(EntryCommand::WriteBatch(batch)) => {
            batch.updates.iter().chain(&batch.creates).try_for_each(|(_, body)| check_entry(state, body))
        }
        Command::Key(KeyCommand::Update { namespace, name, change }) => {
            match (state.key(namespace, name), &change.labels) {
                (Some(key), Some(labels)) if key.labels != *labels => check_relabeling(state, namespace, &key.labels),
                _ => Ok(()),
            }
        }
        _ => Ok(()),
    }
}

/// Checks that the session could grant every role of every SPIFFE ID that the entry can issue.
fn check_entry(state: &State, body: &EntryBody) -> Result<(), Refusal> {
    let trust_domain = state.trust_domain().ok_or_else(|| denied("register a workload"))?;
    let template = Template::parse(&format!("{}{}", trust_domain.id(), body.path))?;
    let can_act_as = |holder: &Principal| match holder {
        Principal::Group(name) => state
            .group(name)
            .is_some_and(|group| group.members.iter().any(|member| template.matches_id(&member.to_string()))),
        _ => template.matches_id(&holder.to_string()),
    };
    // Bindings are ordered by principal, so this reads a group's members once, however many roles the group has.
    let mut bindings = state.bindings(None, usize::MAX).items;
    bindings.retain(|(binding, _)| !allows_binding(binding.role, &binding.scope));
    bindings.dedup_by(|a, b| a.0.principal == b.0.principal);
    if bindings.iter().any(|(binding, _)| can_act_as(&binding.principal)) {
        return Err(denied("create or change an entry for a SPIFFE ID with a role that it cannot grant"));
    }
    Ok(())
}

/// Checks that neither detection nor a policy can depend on a key's labels.
fn check_relabeling(state: &State, namespace: &NamespaceName, current: &Labels) -> Result<(), Refusal> {
    if current.is_sensitive() {
        return Err(denied("change the labels of a sensitive key"));
    }
    let sets = state.policy_set(None).into_iter().chain(state.policy_set(Some(namespace)));
    let mut documents = sets.flat_map(|set| set.documents.values());
    // Cedar has no other way to read a label.
    if documents.any(|document| document.text.contains("hasTag") || document.text.contains("getTag")) {
        return Err(denied("change a key's labels while a policy uses `hasTag` or `getTag`"));
    }
    Ok(())
}

fn denied(change: &str) -> Refusal {
    Refusal::new(Reason::PermissionDenied, format!("the session of a login link cannot {change}: {ADVICE}"))
}
