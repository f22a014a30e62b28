//! `chancery auth token`: creates access tokens, and lists and revokes logins and tokens.

use chancery_client::proto::access::v1::{
    AccessToken, CreateAccessTokenRequest, ListAccessTokensRequest, RevokeAccessTokensRequest,
};
use clap::Subcommand;
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::{parse_duration, short_name, to_wire_duration};
use cli_common::output::fields::{or_dash, rfc3339, table_duration, table_time, yes_no};
use cli_common::output::{Columns, Format, counted, note};
use cli_common::{Context, Failure, ResultExt as _};
use prost_types::Timestamp;
use serde_json::json;
use types::{Millis, Reason};
use zeroize::Zeroizing;

/// Subcommands of `token`.
#[derive(Subcommand, Debug)]
pub(crate) enum TokenCommand {
    /// Print a short-lived bearer token that acts as the caller
    ///
    /// Send it in the header `Authorization: Bearer TOKEN`, or set CHANCERY_TOKEN. It stops working when the caller's
    /// credential does. It also works as VAULT_TOKEN. For join tokens, see `cluster token`.
    Create {
        /// Lifetime, at most 12h [default: 15m]
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        ttl: Option<Millis>,
    },
    /// List the current logins, access tokens, SCIM tokens and the secrets of login roles
    ///
    /// An expired SCIM token, secret ID or fixed token is listed until it is revoked or replaced.
    List(FilterArgs),
    /// Revoke a login or token, and those created from it
    ///
    /// To revoke all credentials of an identity, use `security identity revoke`.
    Revoke {
        /// ID from `auth token list`, or accessTokens/ID; not the secret token
        id: String,
    },
}

const TOKEN_COLUMNS: Columns<AccessToken> = &[
    ("ID", |token| short_name(&token.name).to_owned()),
    ("KIND", |token| token.kind.clone()),
    ("PRINCIPAL", |token| token.principal.clone()),
    ("CREATED WITH", |token| or_dash(&token.credential)),
    ("MFA", |token| yes_no(token.mfa)),
    ("PERIOD", |token| table_duration(token.period.as_ref())),
    ("EXPIRES", |token| {
        let time = table_time(token.expire_time.as_ref());
        if token.expired { format!("{time} (expired)") } else { time }
    }),
];

/// Runs a `token` subcommand.
pub(crate) async fn run(command: TokenCommand, context: &Context) -> Result<(), Failure> {
    let tokens = context.client().await?.tokens();
    let validate_only = context.dry_run();
    match command {
        TokenCommand::Create { ttl } => {
            let request =
                CreateAccessTokenRequest { ttl: ttl.map(to_wire_duration), validate_only, ..Default::default() };
            let created = tokens.create(request).await?;
            print_created(&created.name, created.token, created.expire_time.as_ref(), context)
        }
        TokenCommand::List(args) => {
            let request = ListAccessTokensRequest { filter: args.filter, ..Default::default() };
            context.print_messages(fetch_all(request, &tokens).await?, TOKEN_COLUMNS)
        }
        TokenCommand::Revoke { id } => {
            let name = format!("accessTokens/{}", id.trim_start_matches("accessTokens/"));
            let request = RevokeAccessTokensRequest { name, validate_only, ..Default::default() };
            let count = tokens.revoke(request).await.hint_for(Reason::NotFound, "chancery auth token list")?;
            let count = count.revoked_count;
            context.print_as(&json!({ "revoked_count": count }), &format!("revoked {}", counted(count, "token")))
        }
    }
}

/// Prints a new token. In the table format, stdout gets only the secret, so that a shell can substitute it.
pub(super) fn print_created(
    name: &str,
    token: String,
    expire_time: Option<&Timestamp>,
    context: &Context,
) -> Result<(), Failure> {
    let token = Zeroizing::new(token);
    if context.format() == Format::Table {
        note(&format!("created {name}, which expires {}", table_time(expire_time)));
    }
    context.print_as(&json!({ "name": name, "token": token.as_str(), "expire_time": rfc3339(expire_time) }), &token)
}
