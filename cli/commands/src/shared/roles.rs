//! Parses roles, and builds and formats role bindings.

use chancery_client::proto::cluster::v1::Binding;
use cli_common::output::fields::table_time;
use cli_common::{Context, Exit, Failure};
use types::{NamespaceName, Role};

use super::budget::BudgetArg;

/// Returns ` until TIME` for a binding that expires, and ` with budget BUDGET` for one that has a budget.
pub(crate) fn restrictions(binding: &Binding) -> String {
    let until = binding.expire_time.as_ref().map(|time| format!(" until {}", table_time(Some(time))));
    let budget = binding.budget.map(|budget| format!(" with budget {}", BudgetArg::from_wire(Some(budget))));
    until.into_iter().chain(budget).collect()
}

/// Returns the namespace in which a role applies, or `None` for the whole cluster, which is never the default.
pub(crate) fn role_scope(role: Role, cluster_wide: bool, context: &Context) -> Result<Option<NamespaceName>, Failure> {
    if cluster_wide {
        return Ok(None);
    }
    if matches!(role, Role::Admin | Role::Deployer) {
        let message = format!("the role `{role}` applies to the whole cluster, not to a namespace");
        return Err(Failure::new(Exit::Usage, message).hint("--cluster-wide"));
    }
    Ok(Some(context.namespace().clone()))
}

pub(crate) fn parse_role(text: &str) -> Result<Role, String> {
    let names: Vec<&str> = Role::ALL.into_iter().map(Role::as_str).collect();
    Role::parse(text).ok_or_else(|| format!("unknown role `{text}`: use one of {}", names.join(", ")))
}
