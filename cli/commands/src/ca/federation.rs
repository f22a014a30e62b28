//! `chancery ca federation`: manages SPIFFE federation with other trust domains.

use std::path::PathBuf;

use chancery_client::proto::ca::v1::{
    DeleteRelationshipRequest, EndpointProfile, Relationship, SetRelationshipRequest,
};
use clap::{Args, Subcommand};
use cli_common::input::pagination::FilterArgs;
use cli_common::lists::fetch_relationships;
use cli_common::output::fields::{enum_name, fetch_status, or_dash, rfc3339, table_time};
use cli_common::output::{Table, note};
use cli_common::{Context, Exit, Failure};
use prost_types::Timestamp;
use serde::Serialize;
use serde_json::{Value, json};
use types::{Reason, SpiffeId, TrustDomain};

/// Subcommands of `federation`.
#[derive(Subcommand, Debug)]
pub(crate) enum FederationCommand {
    /// Create or update a federation relationship with another trust domain
    ///
    /// Workloads receive the bundle only if their entry lists the trust domain: entry create --federates-with.
    Set(SetArgs),
    /// List the federated trust domains
    List(FilterArgs),
    /// Print a federated trust domain's SPIFFE bundle document
    Bundle {
        /// Trust domain name, without spiffe://
        #[arg(value_parser = TrustDomain::parse)]
        trust_domain: TrustDomain,
    },
    /// Delete a federation relationship and remove its bundle from all workloads
    Delete {
        /// Trust domain name, without spiffe://
        #[arg(value_parser = TrustDomain::parse)]
        trust_domain: TrustDomain,
    },
}

/// Arguments of `ca federation set`.
#[derive(Args, Debug)]
pub(crate) struct SetArgs {
    /// Trust domain name, without spiffe://
    #[arg(value_parser = TrustDomain::parse)]
    trust_domain: TrustDomain,
    /// Bundle endpoint URL, https://HOST/PATH; if omitted, the static bundle from --bundle is used
    #[arg(long, value_name = "URL", required_unless_present = "bundle")]
    url: Option<String>,
    /// SPIFFE ID of the endpoint server (https_spiffe profile); if omitted, the server needs a Web PKI certificate
    /// (https_web)
    #[arg(long, value_name = "SPIFFE_ID", value_parser = SpiffeId::parse, requires = "url")]
    endpoint_id: Option<SpiffeId>,
    /// File with the trust domain's SPIFFE bundle document; required initially with --endpoint-id
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
}

/// Output form of a `Relationship`, without the bundle.
#[derive(Serialize)]
pub(crate) struct RelationshipView {
    trust_domain: String,
    endpoint_profile: &'static str,
    endpoint_url: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    endpoint_spiffe_id: String,
    sequence: u64,
    status: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    fetch_error: String,
    update_time: Option<String>,
    etag: String,
    #[serde(skip)]
    updated: Option<Timestamp>,
}

impl From<Relationship> for RelationshipView {
    fn from(wire: Relationship) -> Self {
        let endpoint_profile = match wire.endpoint_profile() {
            EndpointProfile::Unspecified => "manual",
            EndpointProfile::HttpsWeb => "https_web",
            EndpointProfile::HttpsSpiffe => "https_spiffe",
        };
        let status = enum_name(wire.status().as_str_name(), "RELATIONSHIP_STATUS_");
        Self {
            endpoint_profile,
            status,
            fetch_error: wire.fetch_error,
            trust_domain: wire.trust_domain,
            endpoint_url: wire.endpoint_url,
            endpoint_spiffe_id: wire.endpoint_spiffe_id,
            sequence: wire.sequence,
            update_time: rfc3339(wire.update_time.as_ref()),
            updated: wire.update_time,
            etag: wire.etag,
        }
    }
}

fn relationship_table(relationships: &[RelationshipView]) -> Table {
    Table::of(["TRUST DOMAIN", "PROFILE", "ENDPOINT", "BUNDLE UPDATED", "STATUS"], relationships, |relationship| {
        let updated = if relationship.update_time.is_none() {
            "never".to_owned()
        } else {
            table_time(relationship.updated.as_ref())
        };
        let url = or_dash(&relationship.endpoint_url);
        [
            relationship.trust_domain.clone(),
            relationship.endpoint_profile.to_owned(),
            url,
            updated,
            fetch_status(&relationship.status, &relationship.fetch_error),
        ]
    })
}

/// Runs a `federation` subcommand.
pub(crate) async fn run(command: FederationCommand, context: &Context) -> Result<(), Failure> {
    let federations = context.client().await?.federations();
    let add_hint = |failure: Failure| failure.hint_for(Reason::NotFound, "chancery ca federation list");
    match command {
        FederationCommand::Set(args) => {
            let request = SetRelationshipRequest {
                relationship: Some(build_relationship(args)?),
                validate_only: context.dry_run(),
                ..SetRelationshipRequest::default()
            };
            let view = RelationshipView::from(federations.set(request).await?);
            context.print_as(&view, &format!("federated with {}", view.trust_domain))
        }
        FederationCommand::List(args) => {
            let relationships = fetch_relationships(&federations, &args).await?;
            let unfetched = relationships.iter().find(|item| !item.endpoint_url.is_empty() && item.bundle.is_empty());
            let warning = unfetched.map(|Relationship { trust_domain, .. }| {
                let search =
                    format!("chancery audit search --resource trust-domains/{trust_domain} --outcome fail -o json");
                format!("the bundle of `{trust_domain}` has not been fetched yet; for the reason, run `{search}`")
            });
            context.print_list(relationships.into_iter().map(RelationshipView::from).collect(), relationship_table)?;
            warning.iter().for_each(|warning| note(warning));
            Ok(())
        }
        FederationCommand::Bundle { trust_domain } => {
            let filter = FilterArgs { filter: format!("trust_domain = '{trust_domain}'") };
            let first_match = fetch_relationships(&federations, &filter).await?.into_iter().next();
            let stored = first_match.filter(|item| !item.bundle.is_empty());
            let missing = || Failure::new(Exit::NotFound, format!("no bundle is stored for `{trust_domain}`"));
            let stored = stored.ok_or_else(|| missing().hint("chancery ca federation list"))?;
            let document = serde_json::from_str::<Value>(&stored.bundle).unwrap_or_default();
            let view =
                json!({ "trust_domain": stored.trust_domain, "sequence": stored.sequence, "document": document });
            context.print_as(&view, &stored.bundle)
        }
        FederationCommand::Delete { trust_domain } => {
            let request = DeleteRelationshipRequest {
                trust_domain: trust_domain.to_string(),
                validate_only: context.dry_run(),
                ..DeleteRelationshipRequest::default()
            };
            federations.delete(request).await.map_err(Failure::from).map_err(add_hint)?;
            let view = json!({ "trust_domain": trust_domain.to_string() });
            context.print_as(&view, &format!("deleted federation with {trust_domain}"))
        }
    }
}

fn build_relationship(args: SetArgs) -> Result<Relationship, Failure> {
    let profile = match (&args.url, &args.endpoint_id) {
        (None, _) => EndpointProfile::Unspecified,
        (Some(_), None) => EndpointProfile::HttpsWeb,
        (Some(_), Some(_)) => EndpointProfile::HttpsSpiffe,
    };
    Ok(Relationship {
        trust_domain: args.trust_domain.to_string(),
        endpoint_profile: profile.into(),
        endpoint_url: args.url.unwrap_or_default(),
        endpoint_spiffe_id: args.endpoint_id.map(|id| id.to_string()).unwrap_or_default(),
        bundle: args.bundle.as_deref().map(cli_common::input::jwks_file::read).transpose()?.unwrap_or_default(),
        ..Relationship::default()
    })
}
