//! The commands that change the cluster as a whole, and its nodes. They affect most other areas.

mod bootstrap;
pub(crate) mod clock;
mod lease;
mod limits;
pub(crate) mod nodes;
mod rewind;
mod upgrade;

use types::Action;

use super::backup::restore;
use super::context::{ApplyContext, HandlerResult};
use super::description::{Actor, Description, Impact, Target};
use crate::model::ClusterCommand;

pub(crate) fn describe(command: &ClusterCommand) -> Description<'_> {
    match command {
        ClusterCommand::Init(new) => {
            let target = Target::named(format!("clusters/{}", new.cluster));
            Description::new(Action::Init, target, Actor::LocalAdmin, Impact::NONE)
        }
        // Needs no fence, because no node of the new generation is running yet.
        ClusterCommand::OpenGeneration(_) => {
            let target = Target::cluster();
            Description::new(Action::OpenGeneration, target, Actor::LocalAdmin, Impact::NONE)
        }
        ClusterCommand::RaiseVersion { .. } => {
            let target = Target::cluster().with_revision(|state| state.version_row().get(&()).map(|row| row.revision));
            Description::new(Action::UpgradeCluster, target, Actor::Caller, Impact::NONE)
        }
        // Lease and time changes need no fence (a wait until no node serves the old state). Other fences already allow
        // for the longer lease duration, whatever the clocks show.
        ClusterCommand::SetLease { .. } => {
            let target = Target::cluster().with_revision(|state| Some(state.settings().revision));
            Description::new(Action::SetLease, target, Actor::Caller, Impact::NONE)
        }
        ClusterCommand::SetLimits(_) => {
            let target = Target::cluster().with_revision(|state| Some(state.settings().revision));
            Description::new(Action::SetLimits, target, Actor::Caller, Impact::NONE)
        }
        ClusterCommand::SettleLease { .. } => {
            Description::new(Action::SetLease, Target::cluster(), Actor::AnyNode, Impact::NONE)
        }
        ClusterCommand::ResetTime => {
            Description::new(Action::ResetTime, Target::cluster(), Actor::Caller, Impact::NONE)
        }
        ClusterCommand::RecoverTime(_) => {
            Description::new(Action::RecoverTime, Target::cluster(), Actor::SealHolder, Impact::NONE)
        }
        ClusterCommand::FollowClocks => {
            Description::new(Action::ResetTime, Target::cluster(), Actor::AnyNode, Impact::NONE)
        }
        ClusterCommand::ConfirmTime { .. } => {
            Description::new(Action::ConfirmTime, Target::cluster(), Actor::Caller, Impact::NONE)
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
        ClusterCommand::RecoverTime(seal_proof) => clock::recover_time(ctx, seal_proof),
        ClusterCommand::FollowClocks => clock::follow_clocks(ctx),
        ClusterCommand::ConfirmTime { to } => clock::confirm_time(ctx, *to),
    }
}
