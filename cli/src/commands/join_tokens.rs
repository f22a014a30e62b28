//! `chancery cluster token list` and `chancery cluster token revoke`.

use chancery_client::proto::cluster::v1::{JoinToken, ListJoinTokensRequest, RevokeJoinTokenRequest};
use clap::Subcommand;
use serde::Serialize;
use types::{NodeId, Reason};

use super::pages::{Filtered, PAGE_SIZE, all};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Show, Table};
use crate::views::{List, Row, at, rfc3339};

/// The subcommands of `cluster token`.
#[derive(Subcommand, Debug)]
pub(crate) enum TokenCommand {
    /// List the join tokens that can still be used, without their secrets
    List(Filtered),
    /// Revoke an unused join token
    Revoke {
        /// The token's id, as `cluster token list` shows it
        #[arg(value_name = "ID")]
        id: String,
    },
}

/// A join token in a list.
#[derive(Serialize)]
pub(crate) struct JoinTokenView {
    name: String,
    kind: String,
    agent: String,
    replaces: u64,
    creator: String,
    expire_time: Option<String>,
    #[serde(skip)]
    expires: String,
}

#[derive(Serialize)]
struct RevokedView {
    name: String,
}

/// Runs a subcommand.
pub(super) async fn run(command: TokenCommand, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    match command {
        TokenCommand::List(Filtered { filter }) => {
            let (client, filter) = (&client, &filter);
            let tokens = all(|page_token| async move {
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
        let expires = at(expire_time.as_ref());
        Self { name, kind, agent, replaces, creator, expire_time: rfc3339(expire_time.as_ref()), expires }
    }
}

impl Row for JoinTokenView {
    fn table() -> Table {
        Table::new(["ID", "FOR", "CREATOR", "EXPIRES"])
    }

    fn add(&self, table: &mut Table) {
        let admits = match self.replaces {
            0 if self.agent.is_empty() => self.kind.clone(),
            0 => self.agent.clone(),
            old => format!("node, replacing {}", NodeId(old)),
        };
        let id = self.name.strip_prefix("tokens/").unwrap_or(&self.name).to_owned();
        table.row([id, admits, self.creator.clone(), self.expires.clone()]);
    }
}

impl Show for RevokedView {
    fn text(&self) -> String {
        format!("revoked {}", self.name)
    }
}
