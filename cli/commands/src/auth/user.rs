//! `chancery auth user`: shows the users that identity providers provision through SCIM.

use chancery_client::proto::access::v1::{ListUsersRequest, ScimUser};
use clap::{Args, Subcommand};
use cli_common::input::pagination::fetch_all;
use cli_common::output::Table;
use cli_common::output::fields::or_dash;
use cli_common::{Context, Failure};
use types::{IdentityProviderName, Reason};

/// Subcommands of `user`.
#[derive(Subcommand, Debug)]
pub(crate) enum UserCommand {
    /// List provisioned users, whether they are active, and their groups at the identity provider
    List(ListArgs),
}

/// Arguments of `auth user list`.
#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    /// Only list the users of this identity provider
    #[arg(long, value_name = "NAME")]
    identity_provider: Option<IdentityProviderName>,
}

fn user_table(users: &[ScimUser]) -> Table {
    Table::of(["USER", "NAME", "STATUS", "GROUPS"], users, |user| {
        let status = if user.active { "active" } else { "deactivated" };
        let groups = or_dash(&user.groups.join(", "));
        [user.principal.clone(), or_dash(&user.display_name), status.to_owned(), groups]
    })
}

/// Runs a `user` subcommand.
pub(crate) async fn run(command: UserCommand, context: &Context) -> Result<(), Failure> {
    let UserCommand::List(args) = command;
    list(args, context)
        .await
        .map_err(|failure| failure.hint_for(Reason::NotFound, "chancery auth identity-provider list"))
}

async fn list(args: ListArgs, context: &Context) -> Result<(), Failure> {
    let scim = context.client().await?.scim();
    let parent =
        format!("identityProviders/{}", args.identity_provider.as_ref().map_or("-", IdentityProviderName::as_str));
    let request = ListUsersRequest { parent, ..Default::default() };
    let mut users = fetch_all(request, &scim).await?;
    users.iter_mut().for_each(|user| user.groups.sort());
    users.sort_by(|a, b| a.principal.cmp(&b.principal));
    context.print_messages(users, user_table)
}
