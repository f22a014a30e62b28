//! Reference model of root key rotation. At most one rotation is in progress, a key becomes active only after every
//! node has confirmed that exact key, and nothing stays wrapped under the previous key.

use std::collections::BTreeSet;

use state::{Command, RootKeyCommand, State};
use types::{NodeId, RootId};

/// Expected active root key epoch and rotation in progress.
#[derive(Debug, Default)]
pub(crate) struct RootKeyModel {
    active_epoch: u32,
    staged: Option<StagedRootKey>,
}

#[derive(Debug, Default)]
struct StagedRootKey {
    id: Option<RootId>,
    /// Nodes that have confirmed the key since it was staged.
    confirmed: BTreeSet<NodeId>,
}

/// Returns a fake wrapped key whose prefix is the epoch of the wrapping root key.
#[must_use]
pub fn wrapped_under(epoch: u32, random: [u8; 44]) -> Vec<u8> {
    [epoch.to_be_bytes().as_slice(), &random].concat()
}

impl RootKeyModel {
    /// Records that the cluster was initialized.
    pub(crate) fn initialize(&mut self) {
        self.active_epoch = 1;
    }

    /// Checks an accepted command and updates the model.
    ///
    /// # Errors
    /// Returns a description of why the command should have been refused.
    pub(crate) fn apply(&mut self, command: &Command, before: &State) -> Result<(), String> {
        let next = self.active_epoch.saturating_add(1);
        match (command, &mut self.staged) {
            (Command::RootKey(RootKeyCommand::Rotate { .. }), staged @ None) => {
                *staged = Some(StagedRootKey::default())
            }
            (Command::RootKey(RootKeyCommand::CancelRotation), staged @ Some(_)) => *staged = None,
            (Command::RootKey(RootKeyCommand::Stage { epoch, id }), Some(staged)) if *epoch == next => {
                let confirmed_node = before.nodes().find(|(node, _)| staged.confirmed.contains(node));
                if let Some((node, _)) = confirmed_node {
                    return Err(format!("staged root key was replaced after {node} confirmed it"));
                }
                *staged = StagedRootKey { id: Some(*id), confirmed: BTreeSet::new() };
            }
            (Command::RootKey(RootKeyCommand::Confirm { node, epoch, id }), Some(staged))
                if *epoch == next && staged.id == Some(*id) =>
            {
                staged.confirmed.insert(*node);
            }
            (Command::RootKey(RootKeyCommand::Activate { epoch, id, .. }), Some(staged))
                if *epoch == next && staged.id == Some(*id) =>
            {
                let unconfirmed_node = before.nodes().find(|(node, _)| !staged.confirmed.contains(node));
                if let Some((node, _)) = unconfirmed_node {
                    return Err(format!("root key {epoch} was activated before {node} confirmed it"));
                }
                self.active_epoch = next;
                self.staged = None;
            }
            (command, staged) => return Err(format!("{command:?} was accepted with staged root key {staged:?}")),
        }
        Ok(())
    }

    /// Checks that every namespace KEK and the cluster key are wrapped under the active root key.
    ///
    /// # Errors
    /// Returns an error if the active epoch is wrong or a key is wrapped under another root key. Such a key would be
    /// lost when the nodes erase the previous root key.
    pub(crate) fn check(&self, after: &State) -> Result<(), String> {
        let Some(cluster) = after.cluster() else { return Ok(()) };
        if after.root_epoch() != self.active_epoch {
            return Err(format!("active root key is {}, expected {}", after.root_epoch(), self.active_epoch));
        }
        let namespaces = after.undestroyed_namespaces().map(|(name, row)| (name.to_string(), &row.kek_wrapped));
        for (label, wrapped) in namespaces.chain([("the cluster key".to_owned(), &cluster.key_wrapped)]) {
            if !wrapped.starts_with(&self.active_epoch.to_be_bytes()) {
                return Err(format!("`{label}` is not wrapped under root key {}", self.active_epoch));
            }
        }
        Ok(())
    }
}
