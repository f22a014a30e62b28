//! `chancery ca bundle root`: chooses the lasting root to which SVIDs chain.

use chancery_client::Client;
use chancery_client::proto::ca::v1::{Authority, AuthorityState, GetSvidRootRequest, SetSvidRootRequest, SvidRoot};
use clap::Subcommand;
use cli_common::output::fields::certificate_pem;
use cli_common::output::note;
use cli_common::{Context, Exit, Failure};
use serde_json::json;

use super::{WaitArgs, list_authorities, node_name, wait_for_completion};

/// Subcommands of `ca bundle root`.
#[derive(Subcommand, Debug)]
pub(crate) enum LastingRootCommand {
    /// Chain SVIDs to the root of a certificate issuer, from their next renewal
    ///
    /// Any CA under that root can then impersonate a workload to its peers. Before you replace a root, add the new one
    /// to every copied CA file.
    Set {
        /// The certificate issuer, which needs a path length of at least 1
        issuer: String,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Print the root: the CA file for peers that do not follow the bundle
    Show,
    /// Stop chaining SVIDs to the root; peers that trust only the root reject them after their next renewal
    Delete,
}

/// Runs a `ca bundle root` subcommand.
pub(super) async fn run(command: LastingRootCommand, client: &Client, context: &Context) -> Result<(), Failure> {
    let api = client.authorities();
    let request = |issuer| SetSvidRootRequest { issuer, validate_only: context.dry_run(), ..Default::default() };
    match command {
        LastingRootCommand::Set { issuer, wait } => {
            let name = format!("certificateIssuers/{}", issuer.trim_start_matches("certificateIssuers/"));
            let SvidRoot { issuer, certificate, .. } = api.set_svid_root(request(name)).await?;
            if certificate.is_empty() {
                return context
                    .print_as(&json!([]), "SVIDs will chain to the issuer's root once its chain is imported");
            }
            let can_sign =
                |authority: &Authority| matches!(authority.state(), AuthorityState::Published | AuthorityState::Active);
            let affected = list_authorities(&api).await?.into_iter().filter(can_sign).collect();
            let pending_reason = |current: &Authority, _: &[Authority]| {
                (can_sign(current) && current.issuer != issuer)
                    .then(|| format!("the issuer to certify an authority of {}", node_name(current)))
            };
            wait_for_completion(&api, affected, wait, context, "is being certified", pending_reason).await
        }
        LastingRootCommand::Show => {
            let root = api.get_svid_root(GetSvidRootRequest {}).await?;
            for warning in &root.warnings {
                note(&format!("warning: {warning}"));
            }
            if root.certificate.is_empty() {
                return Err(Failure::new(Exit::NotFound, "SVIDs have no lasting root")
                    .hint("chancery ca bundle root set ISSUER"));
            }
            let pem = certificate_pem(&root.certificate);
            context.print_as(
                &json!({"issuer": root.issuer, "certificate": pem, "warnings": root.warnings}),
                pem.trim_end(),
            )
        }
        LastingRootCommand::Delete => {
            api.set_svid_root(request(String::new())).await?;
            context.print_removed("svidRoot", "removed the lasting root")
        }
    }
}
