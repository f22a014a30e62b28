//! `chancery policy`: checks and inspects Cedar policies. `chancery apply` creates and updates them.

mod access;
mod advise;
mod change;
mod diff;
mod explain;
mod files;
mod history;
mod replay;
mod report;
mod status;
mod stored;
mod test_files;

use clap::Subcommand;
use cli_common::{Context, Failure};

use self::stored::ParentArgs;

/// Subcommands of `policy`.
#[derive(Subcommand, Debug)]
pub(crate) enum PolicyCommand {
    /// Check policy files against the schema, without a cluster
    Validate(files::ValidateArgs),
    /// Run the tests in *.test.yaml files, without a cluster
    Test(test_files::TestArgs),
    /// Replay audited requests against policy files, and show which decisions would change
    Diff(diff::DiffArgs),
    /// List the policies
    List(ParentArgs),
    /// Print a policy, or the built-in policy of a role
    Describe(stored::DescribeArgs),
    /// Delete policies
    Delete(change::NamesArgs),
    /// Record that policies were reviewed and need no change
    MarkReviewed(change::NamesArgs),
    /// Show whether a request would be allowed, and why
    Explain(explain::ExplainArgs),
    /// List who can use or change a key, or can obtain that access, and through what
    ///
    /// The table shortens long lists of actions. `-o json` has them all.
    WhoCan(access::WhoCanArgs),
    /// List what an identity can do, and through what
    ///
    /// It covers the whole cluster, unless you pass --namespace. A key, alias or entry is listed only if its access
    /// differs from that of `*`.
    WhatCan(access::WhatCanArgs),
    /// List unused role bindings and statements and overdue reviews, and propose tighter bindings
    Advise(advise::AdviseArgs),
    /// Show the policy revision that each node and agent enforces
    Status(status::StatusArgs),
    /// Print the Cedar schema
    Schema,
}

/// Runs a `policy` subcommand.
pub(crate) async fn run(command: PolicyCommand, context: &Context) -> Result<(), Failure> {
    match command {
        PolicyCommand::Validate(args) => files::validate(&args, context),
        PolicyCommand::Test(args) => test_files::run(&args, context),
        PolicyCommand::Diff(args) => diff::run(args, context).await,
        PolicyCommand::List(args) => stored::list(args, context).await,
        PolicyCommand::Describe(args) => stored::describe(args, context).await,
        PolicyCommand::Delete(args) => change::delete(args, context).await,
        PolicyCommand::MarkReviewed(args) => change::mark_reviewed(args, context).await,
        PolicyCommand::Explain(args) => explain::run(args, context).await,
        PolicyCommand::WhoCan(args) => access::who_can(args, context).await,
        PolicyCommand::WhatCan(args) => access::what_can(args, context).await,
        PolicyCommand::Advise(args) => advise::run(args, context).await,
        PolicyCommand::Status(args) => status::run(args, context).await,
        PolicyCommand::Schema => context.print_as(&serde_json::json!({ "schema": policy::schema() }), policy::schema()),
    }
}
