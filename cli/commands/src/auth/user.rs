//! `chancery auth user`: shows the users that identity providers provision through SCIM.

use chancery_client::proto::access::v1::{ListUsersRequest, ScimUser};
use clap::Subcommand;
use cli_common::input::pagination::fetch_all;
use cli_common::output::Columns;
use cli_common::output::fields::or_dash;
use cli_common::{Context, Failure, ResultExt as _};
use types::{IdentityProviderName, Reason};

/// Subcommands of `user`.
#[derive(Subcommand, Debug)]
pub(crate) enum UserCommand {
    /// List provisioned users, whether they are active, and their groups at the identity provider
    List {
        /// Only list the users of this identity provider
        #[arg(long, value_name = "NAME")]
        identity_provider: Option<IdentityProviderName>,
    },
}

const USER_COLUMNS: Columns<ScimUser> = &[
    ("USER", |user| user.principal.clone()),
    ("NAME", |user| or_dash(&user.display_name)),
    ("STATUS", |user| if user.active { "active" } else { "deactivated" }.to_owned()),
    ("GROUPS", |user| or_dash(&user.groups.join(", "))),
];

/// Runs a `user` subcommand.
pub(crate) async fn run(command: UserCommand, context: &Context) -> Result<(), Failure> {
    let UserCommand::List { identity_provider } = command;
    let scim = context.client().await?.scim();
    let parent = format!("identityProviders/{}", identity_provider.as_ref().map_or("-", IdentityProviderName::as_str));
    let request = ListUsersRequest { parent, ..Default::default() };
    let mut users =
        fetch_all(request, &scim).await.hint_for(Reason::NotFound, "chancery auth identity-provider list")?;
    users.iter_mut().for_each(|user| user.groups.sort());
    users.sort_by(|a, b| a.principal.cmp(&b.principal));
    context.print_messages(users, USER_COLUMNS)
}
