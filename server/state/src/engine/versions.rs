//! Decides which data a build opens, and what must wait for `chancery cluster upgrade` (`docs/spec/compatibility.md`).

use types::{Action, Reason, Refusal};

use crate::areas;
use crate::model::{ApprovalCommand, Command, VERSION_NEWEST, VERSION_OLDEST};
use crate::store::State;

/// The cluster versions that a build supports, and what those after the oldest one add.
///
/// The program always uses [`Self::CURRENT`]. Tests pass another value to act as a later build.
#[derive(Clone, Copy, Debug)]
pub struct SupportedVersions {
    /// The oldest version whose data the build opens.
    pub oldest: u32,
    /// The newest version that the build can apply entries at.
    pub newest: u32,
    /// The actions that `oldest` lacks, each with the version that added it.
    pub new_actions: &'static [(Action, u32)],
    /// Returns the version that a command of an existing action needs, such as one with a new field set.
    pub command_version: fn(&Command) -> Option<u32>,
}

/// Data has a cluster version that the build does not support.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UnsupportedVersion {
    /// Only an earlier build opens the data.
    #[error(
        "the data has cluster version {found}, but this build needs at least version {oldest}: use the build that \
         wrote it"
    )]
    TooOld {
        /// The version of the data.
        found: u32,
        /// The oldest version that the build supports.
        oldest: u32,
    },
    /// Only a later build opens the data.
    #[error("the data has cluster version {found}, but this build supports versions up to {newest}: use a newer build")]
    TooNew {
        /// The version of the data.
        found: u32,
        /// The newest version that the build supports.
        newest: u32,
    },
}

impl SupportedVersions {
    /// The versions of this build.
    pub const CURRENT: Self =
        Self { oldest: VERSION_OLDEST, newest: VERSION_NEWEST, new_actions: &[], command_version: |_| None };

    /// Checks that the build can open a state or a backup that has the cluster version `found`.
    ///
    /// # Errors
    /// Fails if the version is outside the supported range.
    pub const fn check_data(&self, found: u32) -> Result<(), UnsupportedVersion> {
        if found < self.oldest {
            Err(UnsupportedVersion::TooOld { found, oldest: self.oldest })
        } else if found > self.newest {
            Err(UnsupportedVersion::TooNew { found, newest: self.newest })
        } else {
            Ok(())
        }
    }

    /// Checks that every node knows an action, and so can read its audit records.
    ///
    /// # Errors
    /// Returns [`Reason::PreconditionFailed`] until the cluster is upgraded to the version that added the action.
    pub fn check_action(&self, state: &State, action: Action) -> Result<(), Refusal> {
        check_reached(state, self.action_version(action))
    }

    /// Checks that every node can decode and apply a command.
    ///
    /// # Errors
    /// Returns [`Reason::PreconditionFailed`] until the cluster is upgraded to the version that the command needs.
    pub fn check_command(&self, state: &State, command: &Command) -> Result<(), Refusal> {
        if state.version() >= self.newest {
            return Ok(());
        }
        self.check_action(state, areas::describe(command).action)?;
        if let Command::Approval(ApprovalCommand::Request { steps, .. }) = command {
            steps.iter().try_for_each(|step| self.check_action(state, step.action))?;
        }
        if let Command::Approval(ApprovalCommand::Execute { steps, .. }) = command {
            steps.iter().try_for_each(|step| self.check_command(state, &step.command))?;
        }
        check_reached(state, (self.command_version)(command))
    }

    /// Returns the version that added an action, or `None` if every supported version has it.
    #[must_use]
    pub fn action_version(&self, action: Action) -> Option<u32> {
        self.new_actions.iter().find(|(new, _)| *new == action).map(|(_, version)| *version)
    }
}

/// A range of versions identifies what they add.
impl PartialEq for SupportedVersions {
    fn eq(&self, other: &Self) -> bool {
        (self.oldest, self.newest) == (other.oldest, other.newest)
    }
}

impl Eq for SupportedVersions {}

fn check_reached(state: &State, required: Option<u32>) -> Result<(), Refusal> {
    let current = state.version();
    let Some(required) = required.filter(|required| *required > current) else { return Ok(()) };
    let message = format!(
        "this request needs cluster version {required}, but the cluster is at version {current}: upgrade every node, \
         then run `chancery cluster upgrade`"
    );
    Err(Refusal::new(Reason::PreconditionFailed, message))
}
