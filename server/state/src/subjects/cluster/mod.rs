//! The cluster as a whole: its commands, and queries on its identity, generation and sequence numbers.

pub(crate) mod audit_logs;
pub(crate) mod bootstrap;
pub(crate) mod clock;
pub(crate) mod join_tokens;
pub(crate) mod lease;
pub(crate) mod limits;
pub(crate) mod nodes;
pub(crate) mod upgrade;

use types::approvals::ApprovalKind;
use types::{Action, Generation, Reason, Refusal, Revision, Sequence, TrustDomain};

use super::backup::restore;
use super::context::{ApplyContext, HandlerResult};
use super::description::{Actor, Approval, Description, Impact, Target};
use crate::model::{Cluster, ClusterCommand};
use crate::store::State;

pub(crate) fn describe(command: &ClusterCommand) -> Description<'_> {
    match command {
        ClusterCommand::Init(new) => {
            let target = Target::named(format!("clusters/{}", new.cluster));
            Description::new(Action::Init, target, Actor::LocalAdmin, Approval::Never, Impact::NONE)
        }
        // Needs no fence, because no node of the new generation is running yet.
        ClusterCommand::OpenGeneration(_) => {
            let target = Target::cluster();
            Description::new(Action::OpenGeneration, target, Actor::LocalAdmin, Approval::Never, Impact::NONE)
        }
        ClusterCommand::RaiseVersion { .. } => {
            let target = Target::cluster().with_revision(|state| state.version_row().get(&()).map(|row| row.revision));
            Description::new(Action::UpgradeCluster, target, Actor::Caller, Approval::Never, Impact::NONE)
        }
        // Lease and time changes need no fence (a wait until no node serves the old state). Other fences already allow
        // for the longer lease duration, whatever the clocks show.
        ClusterCommand::SetLease { .. } => {
            let target = Target::cluster().with_revision(|state| Some(state.settings().revision));
            Description::new(Action::SetLease, target, Actor::Caller, Approval::Never, Impact::NONE)
        }
        ClusterCommand::SetLimits(_) => {
            let target = Target::cluster().with_revision(|state| Some(state.settings().revision));
            Description::new(Action::SetLimits, target, Actor::Caller, Approval::Never, Impact::NONE)
        }
        ClusterCommand::SettleLease { .. } => {
            Description::new(Action::SetLease, Target::cluster(), Actor::AnyNode, Approval::Never, Impact::NONE)
        }
        ClusterCommand::ResetTime => {
            let approval = Approval::Always(ApprovalKind::ResetTime);
            Description::new(Action::ResetTime, Target::cluster(), Actor::Caller, approval, Impact::NONE)
        }
        ClusterCommand::ConfirmTime { .. } => {
            Description::new(Action::ConfirmTime, Target::cluster(), Actor::Caller, Approval::Never, Impact::NONE)
        }
    }
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &ClusterCommand) -> HandlerResult {
    match command {
        ClusterCommand::Init(new) => bootstrap::init(ctx, new),
        ClusterCommand::OpenGeneration(new) => restore::open_generation(ctx, new),
        ClusterCommand::RaiseVersion { version } => upgrade::raise_version(ctx, *version),
        ClusterCommand::SetLease { duration } => lease::set_lease(ctx, *duration),
        ClusterCommand::SettleLease { revision } => lease::settle_lease(ctx, *revision),
        ClusterCommand::SetLimits(new) => limits::set_limits(ctx, *new),
        ClusterCommand::ResetTime => clock::reset_time(ctx),
        ClusterCommand::ConfirmTime { to } => clock::confirm_time(ctx, *to),
    }
}

impl State {
    /// Whether `init` has been applied.
    #[must_use]
    pub fn is_initialized(&self) -> bool {
        self.cluster().is_some()
    }

    /// Returns the cluster's identity, or `None` before `init`.
    #[must_use]
    pub fn cluster(&self) -> Option<&Cluster> {
        self.cluster_table().get(&())
    }

    /// Returns the trust domain, or `None` before `init`.
    #[must_use]
    pub fn trust_domain(&self) -> Option<&TrustDomain> {
        self.cluster().map(|cluster| &cluster.trust_domain)
    }

    /// Returns the log index of the last applied entry, or zero if there is none.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.progress().index
    }

    /// Returns the revision of principals, nodes and cluster-wide roles.
    #[must_use]
    pub fn global_revision(&self) -> Revision {
        self.progress().global_revision
    }

    /// Returns the sequence number of the trust document's contents: nodes, their addresses, and roots.
    #[must_use]
    pub fn trust_sequence(&self) -> u64 {
        self.sequence_at(self.progress().trust_revision)
    }

    /// Returns the sequence number for `revision` in the current generation.
    #[must_use]
    pub fn sequence_at(&self, revision: Revision) -> u64 {
        Sequence::new(self.generation(), revision).get()
    }

    /// Returns the cluster's generation, which increases with every restore.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.cluster().map_or(Generation::NONE, |cluster| cluster.generation)
    }

    /// Returns the generation that a restore of this state starts. It is later than both the current generation and
    /// `latest_known`.
    ///
    /// # Errors
    /// Returns `LimitExceeded` after 8,190 restores.
    pub fn next_generation(&self, latest_known: Generation) -> Result<Generation, Refusal> {
        let next = self.generation().max(latest_known).next();
        next.map_err(|error| Refusal::new(Reason::LimitExceeded, error.to_string()))
    }
}
