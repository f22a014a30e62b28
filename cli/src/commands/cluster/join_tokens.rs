//! `chancery cluster token list` and `chancery cluster token revoke`.

use chancery_client::proto::cluster::v1::{JoinToken, ListJoinTokensRequest, RevokeJoinTokenRequest};
use clap::Subcommand;
use serde::Serialize;
use types::Reason;

use crate::context::Context;
use crate::failure::Failure;
use crate::input::pagination::{FilterArgs, PAGE_SIZE, fetch_all_pages};
use crate::output::fields::{NodeName, or_dash, rfc3339, table_time};
use crate::output::{List, Row, Show, Table};

/// The subcommands of `cluster token`.
#[derive(Subcommand, Debug)]
pub(crate) enum TokenCommand {
    /// List the unused, unexpired join tokens, without their secrets
    List(FilterArgs),
    /// Revoke an unused join token
    Revoke {
        /// Token ID, as shown by `cluster token list`
        #[arg(value_name = "ID")]
        id: String,
    },
}

/// Output form of a join token, without its secret.
#[derive(Serialize)]
pub(crate) struct JoinTokenView {
    name: String,
    kind: String,
    agent: String,
    replaces: NodeName,
    creator: String,
    expire_time: Option<String>,
    #[serde(skip)]
    expires: String,
}

#[derive(Serialize)]
struct RevokedView {
    name: String,
}

/// Runs a `cluster token` subcommand.
pub(crate) async fn run(command: TokenCommand, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    match command {
        TokenCommand::List(FilterArgs { filter }) => {
            let (client, filter) = (&client, &filter);
            let tokens = fetch_all_pages(|page_token| async move {
                let request = ListJoinTokensRequest { page_size: PAGE_SIZE, page_token, filter: filter.clone() };
                let page = client.cluster().list_join_tokens(request).await?;
                Ok((page.join_tokens, page.next_page_token))
            });
            context.print(&List(tokens.await?.into_iter().map(JoinTokenView::from).collect()))
        }
        TokenCommand::Revoke { id } => {
            let name = format!("tokens/{}", id.strip_prefix("tokens/").unwrap_or(&id));
            let request = RevokeJoinTokenRequest { name: name.clone(), ..RevokeJoinTokenRequest::default() };
            let revoked = client.cluster().revoke_join_token(request).await;
            revoked.map_err(|error| Failure::from(error).hint_for(Reason::NotFound, "chancery cluster token list"))?;
            context.print(&RevokedView { name })
        }
    }
}

impl From<JoinToken> for JoinTokenView {
    fn from(token: JoinToken) -> Self {
        let JoinToken { name, kind, agent, replaces, creator, expire_time } = token;
        let expires = table_time(expire_time.as_ref());
        Self {
            name,
            kind,
            agent,
            replaces: NodeName(replaces),
            creator,
            expire_time: rfc3339(expire_time.as_ref()),
            expires,
        }
    }
}

impl Row for JoinTokenView {
    fn table() -> Table {
        Table::new(["ID", "KIND", "AGENT", "REPLACES", "CREATOR", "EXPIRES"])
    }

    fn add_to(&self, table: &mut Table) {
        let id = self.name.strip_prefix("tokens/").unwrap_or(&self.name).to_owned();
        table.row([
            id,
            self.kind.clone(),
            or_dash(&self.agent),
            self.replaces.to_string(),
            self.creator.clone(),
            self.expires.clone(),
        ]);
    }
}

impl Show for RevokedView {
    fn text(&self) -> String {
        format!("revoked {}", self.name)
    }
}
