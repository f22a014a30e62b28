//! `chancery federation`: other trust domains, whose workloads ours may know.

use std::path::PathBuf;

use chancery_client::api::Federations;
use chancery_client::proto::ca::v1::{
    DeleteRelationshipRequest, EndpointProfile, ListRelationshipsRequest, Relationship, SetRelationshipRequest,
};
use clap::{Args, Subcommand};
use prost_types::Timestamp;
use serde::Serialize;
use types::{Reason, SpiffeId, TrustDomain};

use super::pages::{Filtered, PAGE_SIZE, all};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{Format, Table, line, note};
use crate::views::{List, Row, at, fetch_status, or_dash, rfc3339};

/// The verbs of `federation`.
#[derive(Subcommand, Debug)]
pub(crate) enum FederationCommand {
    /// Federate with another trust domain, or change how
    ///
    /// An entry says which of them its workloads know: entry create --federates-with.
    Set(SetArgs),
    /// List the other trust domains
    List(Filtered),
    /// Print the bundle of one, a SPIFFE bundle document
    Bundle {
        /// Its name, without spiffe://
        #[arg(value_parser = TrustDomain::parse)]
        trust_domain: TrustDomain,
    },
    /// Federate with one no more: its bundle leaves every workload
    Delete {
        /// Its name, without spiffe://
        #[arg(value_parser = TrustDomain::parse)]
        trust_domain: TrustDomain,
    },
}

/// Arguments of `federation set`.
#[derive(Args, Debug)]
pub(crate) struct SetArgs {
    /// Its name, without spiffe://
    #[arg(value_parser = TrustDomain::parse)]
    trust_domain: TrustDomain,
    /// Where it publishes its bundle, https://HOST/PATH; without, the bundle is what --bundle says
    #[arg(long, value_name = "URL", required_unless_present = "bundle")]
    url: Option<String>,
    /// The server there shows an X.509-SVID of this id (https_spiffe); without, a certificate that browsers believe (https_web)
    #[arg(long, value_name = "SPIFFE_ID", value_parser = SpiffeId::parse, requires = "url")]
    endpoint_id: Option<SpiffeId>,
    /// File with its bundle, a SPIFFE bundle document; needed at first with --endpoint-id
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
}

/// `Relationship`, without the bundle.
#[derive(Serialize)]
pub(super) struct RelationshipView {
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
            EndpointProfile::Unspecified => "by hand",
            EndpointProfile::HttpsWeb => "https_web",
            EndpointProfile::HttpsSpiffe => "https_spiffe",
        };
        let status = wire.status().as_str_name().trim_start_matches("RELATIONSHIP_STATUS_");
        let status = status.to_lowercase().replace('_', "-");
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

impl Row for RelationshipView {
    fn table() -> Table {
        Table::new(["TRUST DOMAIN", "PROFILE", "ENDPOINT", "BUNDLE OF", "STATUS"])
    }

    fn add(&self, table: &mut Table) {
        let updated = if self.update_time.is_none() { "none yet".to_owned() } else { at(self.updated.as_ref()) };
        let url = or_dash(&self.endpoint_url);
        table.row([
            self.trust_domain.clone(),
            self.endpoint_profile.to_owned(),
            url,
            updated,
            fetch_status(&self.status, &self.fetch_error),
        ]);
    }
}

/// Runs a verb.
pub(crate) async fn run(command: FederationCommand, context: &Context) -> Result<(), Failure> {
    let federations = context.client().await?.federations();
    let hinted = |failure: Failure| failure.hint_for(Reason::NotFound, "chancery federation list");
    match command {
        FederationCommand::Set(args) => {
            let request = SetRelationshipRequest {
                relationship: Some(relationship(args)?),
                validate_only: context.only_checks(),
                ..SetRelationshipRequest::default()
            };
            let view = RelationshipView::from(federations.set(request).await?);
            match context.format() {
                Format::Table => line(&format!("federates with {}", view.trust_domain)),
                _ => context.print(&List(vec![view])),
            }
        }
        FederationCommand::List(args) => {
            let all = listed(&federations, &args).await?;
            let without = all.iter().find(|one| !one.endpoint_url.is_empty() && one.bundle.is_empty());
            let why = without.map(|Relationship { trust_domain, .. }| {
                let search =
                    format!("chancery audit search --resource trust-domains/{trust_domain} --outcome fail -o json");
                format!("no bundle of `{trust_domain}` could be fetched yet: `{search}` says why")
            });
            context.print(&List(all.into_iter().map(RelationshipView::from).collect()))?;
            why.iter().for_each(|why| note(why));
            Ok(())
        }
        FederationCommand::Bundle { trust_domain } => {
            let only = Filtered { filter: format!("trust_domain = '{trust_domain}'") };
            let found = listed(&federations, &only).await?.into_iter().next();
            let bundle = found.map(|one| one.bundle).filter(|bundle| !bundle.is_empty());
            let missing = || Failure::new(Exit::NotFound, format!("there is no bundle of `{trust_domain}`"));
            line(&bundle.ok_or_else(missing).map_err(|failure| failure.hint("chancery federation list"))?)
        }
        FederationCommand::Delete { trust_domain } => {
            let request = DeleteRelationshipRequest {
                trust_domain: trust_domain.to_string(),
                validate_only: context.only_checks(),
                ..DeleteRelationshipRequest::default()
            };
            federations.delete(request).await.map_err(Failure::from).map_err(hinted)?;
            line(&format!("federates with {trust_domain} no more"))
        }
    }
}

async fn listed(federations: &Federations, args: &Filtered) -> Result<Vec<Relationship>, Failure> {
    let fetch = async |page_token| {
        let request = ListRelationshipsRequest { page_size: PAGE_SIZE, page_token, filter: args.filter.clone() };
        federations.list(request).await.map(|page| (page.relationships, page.next_page_token))
    };
    Ok(all(fetch).await?)
}

fn relationship(args: SetArgs) -> Result<Relationship, Failure> {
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
        bundle: args.bundle.as_deref().map(crate::jwks_file::read).transpose()?.unwrap_or_default(),
        ..Relationship::default()
    })
}
