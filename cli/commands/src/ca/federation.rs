//! `chancery ca federation`: manages SPIFFE federation with other trust domains.

use std::path::PathBuf;

use chancery_client::proto::ca::v1::{
    DeleteRelationshipRequest, EndpointProfile, Relationship, SetRelationshipRequest,
};
use clap::{Args, Subcommand};
use cli_common::input::pagination::FilterArgs;
use cli_common::lists::fetch_relationships;
use cli_common::output::fields::{enum_name, fetch_status, or_dash, table_time};
use cli_common::output::{Columns, note};
use cli_common::{Context, Exit, Failure, ResultExt as _};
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

const RELATIONSHIP_COLUMNS: Columns<Relationship> = &[
    ("TRUST DOMAIN", |relationship| relationship.trust_domain.clone()),
    ("PROFILE", |relationship| match relationship.endpoint_profile() {
        EndpointProfile::Unspecified => "manual".to_owned(),
        EndpointProfile::HttpsWeb => "https_web".to_owned(),
        EndpointProfile::HttpsSpiffe => "https_spiffe".to_owned(),
    }),
    ("ENDPOINT", |relationship| or_dash(&relationship.endpoint_url)),
    ("BUNDLE UPDATED", |relationship| {
        relationship.update_time.map_or_else(|| "never".to_owned(), |time| table_time(Some(&time)))
    }),
    ("STATUS", |relationship| {
        fetch_status(&enum_name(relationship.status().as_str_name(), "RELATIONSHIP_STATUS_"), &relationship.fetch_error)
    }),
];

/// Runs a `federation` subcommand.
pub(crate) async fn run(command: FederationCommand, context: &Context) -> Result<(), Failure> {
    let federations = context.client().await?.federations();
    match command {
        FederationCommand::Set(args) => {
            let request = SetRelationshipRequest {
                relationship: Some(build_relationship(args)?),
                validate_only: context.dry_run(),
                ..Default::default()
            };
            let stored = federations.set(request).await?;
            context.print_message_as(&stored, &format!("federated with {}", stored.trust_domain))
        }
        FederationCommand::List(args) => {
            let relationships = fetch_relationships(&federations, &args).await?;
            let unfetched = relationships.iter().find(|item| !item.endpoint_url.is_empty() && item.bundle.is_empty());
            let warning = unfetched.map(|Relationship { trust_domain, .. }| {
                let search =
                    format!("chancery audit search --resource trust-domains/{trust_domain} --outcome fail -o json");
                format!("the bundle of `{trust_domain}` has not been fetched yet; for the reason, run `{search}`")
            });
            context.print_messages(relationships, RELATIONSHIP_COLUMNS)?;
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
                ..Default::default()
            };
            federations.delete(request).await.hint_for(Reason::NotFound, "chancery ca federation list")?;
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
