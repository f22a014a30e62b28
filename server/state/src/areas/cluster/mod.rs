//! The commands that change the cluster as a whole, and its nodes. They affect most other areas.

mod bootstrap;
pub(crate) mod clock;
mod lease;
mod limits;
pub(crate) mod nodes;
mod upgrade;

use types::Action;

use super::backup::{copy, restore};
use super::context::{ApplyContext, HandlerResult};
use super::description::{Actor, Description, Impact, Target};
use crate::model::ClusterCommand;

pub(crate) fn describe(command: &ClusterCommand) -> Description<'_> {
    let version = || Target::cluster().with_revision(|state| state.version_row().get(&()).map(|row| row.revision));
    let settings = || Target::cluster().with_revision(|state| Some(state.settings().revision));
    let (action, target, actor) = match command {
        ClusterCommand::Init(new) => {
            (Action::Init, Target::named(format!("clusters/{}", new.cluster)), Actor::LocalAdmin)
        }
        // Needs no fence, because no node of the new generation is running yet.
        ClusterCommand::OpenGeneration(_) => (Action::OpenGeneration, Target::cluster(), Actor::LocalAdmin),
        ClusterCommand::MakeCopy(new) => {
            (Action::OpenGeneration, Target::named(format!("clusters/{}", new.cluster)), Actor::LocalAdmin)
        }
        ClusterCommand::RaiseVersion { .. } => (Action::UpgradeCluster, version(), Actor::Caller),
        // Lease changes need no fence (a wait until no node serves the old state). Other fences already allow for the
        // longer lease duration.
        ClusterCommand::SetLease { .. } => (Action::SetLease, settings(), Actor::Caller),
        ClusterCommand::SetLimits(_) => (Action::SetLimits, settings(), Actor::Caller),
        ClusterCommand::SettleLease { .. } => (Action::SetLease, Target::cluster(), Actor::AnyNode),
    };
    Description::new(action, target, actor, Impact::NONE)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &ClusterCommand) -> HandlerResult {
    match command {
        ClusterCommand::Init(new) => bootstrap::init(ctx, new),
        ClusterCommand::OpenGeneration(new) => restore::open_generation(ctx, new),
        ClusterCommand::MakeCopy(new) => copy::make_copy(ctx, new),
        ClusterCommand::RaiseVersion { version } => upgrade::raise_version(ctx, *version),
        ClusterCommand::SetLease { duration } => lease::set_lease(ctx, *duration),
        ClusterCommand::SettleLease { revision } => lease::settle_lease(ctx, *revision),
        ClusterCommand::SetLimits(new) => limits::set_limits(ctx, *new),
    }
}
