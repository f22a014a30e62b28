//! `chancery agents attestor`: who may become an agent without a join token.

use std::path::PathBuf;

use chancery_client::pki_file::PkiFile;
use chancery_client::proto::ca::v1::attestor::Trusted;
use chancery_client::proto::ca::v1::{
    Attestor, DeleteAttestorRequest, ListAttestorsRequest, MachineRoots, SetAttestorRequest, TokenIssuer,
};
use clap::{Args, Subcommand};
use serde::Serialize;
use types::{AttestorName, NamespaceName, Reason, SpkiHash};

use super::pages::{Filtered, PAGE_SIZE, all};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{Format, Table, line, note};
use crate::values::short;
use crate::views::{List, Row, fetch_status, rfc3339};

/// The verbs of `agents attestor`.
#[derive(Subcommand, Debug)]
pub(crate) enum AttestorCommand {
    /// Make an attestor, or put another in its place
    Set(SetArgs),
    /// List the attestors
    List(Filtered),
    /// Remove an attestor; the agents that have joined by it stay
    Delete {
        /// Its name
        attestor: AttestorName,
    },
}

/// Arguments of `agents attestor set`.
#[derive(Args, Debug)]
pub(crate) struct SetArgs {
    /// Its name
    attestor: AttestorName,
    /// Believe tokens of this OpenID Connect issuer: the claim iss, exactly
    #[arg(long, value_name = "URL", requires = "audience", conflicts_with = "roots")]
    issuer: Option<String>,
    /// For whom the tokens are: a name that nothing else goes by
    #[arg(long, value_name = "NAME", requires = "issuer")]
    audience: Option<String>,
    /// File with the issuer's keys, a JWK set; left out, the cluster asks the issuer for them, and again every five minutes
    #[arg(long, value_name = "FILE", requires = "issuer")]
    jwks: Option<PathBuf>,
    /// Trust machine certificates issued by the CAs in this file (PEM or DER)
    #[arg(long, value_name = "FILE", required_unless_present = "issuer")]
    roots: Option<PathBuf>,
    /// What must be true of an applicant, NAME=VALUE, with one {variable} where machines differ; may be repeated, all must hold
    #[arg(long = "condition", value_name = "CONDITION", required = true)]
    conditions: Vec<String>,
    /// Name of the agent, with variables of the conditions: k8s-{node}
    #[arg(long, value_name = "NAME")]
    agent: String,
    /// Namespace whose identities these agents deliver; may be repeated. The one of --namespace when left out
    #[arg(long, value_name = "NAMESPACE")]
    delivers: Vec<NamespaceName>,
}

/// `Attestor`.
#[derive(Serialize)]
pub(super) struct AttestorView {
    name: String,
    status: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    fetch_error: String,
    issuer: Option<IssuerView>,
    /// How many.
    roots: usize,
    conditions: Vec<String>,
    agent_id: String,
    delivers: Vec<String>,
    update_time: Option<String>,
    etag: String,
}

/// `TokenIssuer`, without its keys.
#[derive(Serialize)]
struct IssuerView {
    issuer: String,
    audience: String,
    discovered: bool,
}

impl From<TokenIssuer> for IssuerView {
    fn from(TokenIssuer { issuer, audience, jwks: _, discovered }: TokenIssuer) -> Self {
        Self { issuer, audience, discovered }
    }
}

impl From<Attestor> for AttestorView {
    fn from(wire: Attestor) -> Self {
        let status =
            wire.status().as_str_name().trim_start_matches("ATTESTOR_STATUS_").to_lowercase().replace('_', "-");
        let (issuer, roots) = match wire.trusted {
            Some(Trusted::Issuer(trusted)) => (Some(IssuerView::from(trusted)), 0),
            Some(Trusted::Roots(trusted)) => (None, trusted.certificates.len()),
            None => (None, 0),
        };
        Self {
            name: wire.name,
            status,
            fetch_error: wire.fetch_error,
            issuer,
            roots,
            conditions: wire.conditions,
            agent_id: wire.agent_id,
            delivers: wire.delivers,
            update_time: rfc3339(wire.update_time.as_ref()),
            etag: wire.etag,
        }
    }
}

impl Row for AttestorView {
    fn table() -> Table {
        Table::new(["NAME", "BELIEVES", "AGENT", "DELIVERS", "CONDITIONS", "STATUS"])
    }

    fn add(&self, table: &mut Table) {
        let delivers: Vec<_> = self.delivers.iter().map(|name| short(name)).collect();
        let believes = self.issuer.as_ref().map(|trusted| trusted.issuer.clone());
        table.row([
            short(&self.name).to_owned(),
            believes.unwrap_or_else(|| format!("{} roots of machines", self.roots)),
            self.agent_id.clone(),
            delivers.join(" "),
            self.conditions.join(" "),
            fetch_status(&self.status, &self.fetch_error),
        ]);
    }
}

pub(super) async fn run(command: AttestorCommand, context: &Context) -> Result<(), Failure> {
    let agents = context.client().await?.agents();
    match command {
        AttestorCommand::Set(args) => set(args, context).await,
        AttestorCommand::List(args) => {
            let fetch = async |page_token| {
                let request = ListAttestorsRequest { page_size: PAGE_SIZE, page_token, filter: args.filter.clone() };
                agents.list_attestors(request).await.map(|page| (page.attestors, page.next_page_token))
            };
            context.print(&List(all(fetch).await?.into_iter().map(AttestorView::from).collect()))
        }
        AttestorCommand::Delete { attestor } => {
            let name = format!("attestors/{attestor}");
            let request = DeleteAttestorRequest { name: name.clone(), ..DeleteAttestorRequest::default() };
            let deleted = agents.delete_attestor(request).await.map_err(Failure::from);
            deleted.map_err(|failure| failure.hint_for(Reason::NotFound, "chancery agents attestor list"))?;
            line(&format!("deleted {name}"))
        }
    }
}

async fn set(args: SetArgs, context: &Context) -> Result<(), Failure> {
    let shows = if args.roots.is_some() { "--evidence-cert FILE --evidence-key FILE" } else { "--evidence-token FILE" };
    let delivers = if args.delivers.is_empty() { vec![context.namespace().clone()] } else { args.delivers };
    let attestor = Attestor {
        name: format!("attestors/{}", args.attestor),
        conditions: args.conditions,
        agent_id: args.agent,
        delivers: delivers.iter().map(|name| format!("namespaces/{name}")).collect(),
        trusted: Some(trusted(args.issuer, args.audience, args.jwks, args.roots)?),
        ..Attestor::default()
    };
    let request = SetAttestorRequest { attestor: Some(attestor), ..SetAttestorRequest::default() };
    let client = context.client().await?;
    let set = client.agents().set_attestor(request).await?;
    if context.format() != Format::Table {
        return context.print(&List(vec![AttestorView::from(set)]));
    }
    line(&format!("set {}", set.name))?;
    let trust = client.trust();
    // Not those that were typed: they may lead through a tunnel that only this machine has.
    let addresses: Vec<String> = trust.statement().nodes.iter().map(|node| node.api_address.to_string()).collect();
    note(&format!(
        "on each machine: chancery agent --attestor {} --cluster {} --cluster-key {} --addr {} {shows}",
        args.attestor,
        trust.statement().cluster_id,
        SpkiHash(crypto::hash::sha256(&trust.wire().cluster_spki)),
        addresses.join(",")
    ));
    Ok(())
}

fn trusted(
    issuer: Option<String>,
    audience: Option<String>,
    jwks: Option<PathBuf>,
    roots: Option<PathBuf>,
) -> Result<Trusted, Failure> {
    match (issuer, audience, jwks, roots) {
        (Some(issuer), Some(audience), jwks, _) => {
            let discovered = jwks.is_none();
            let jwks = jwks.as_deref().map(crate::jwks_file::read).transpose()?.unwrap_or_default();
            Ok(Trusted::Issuer(TokenIssuer { issuer, audience, jwks, discovered }))
        }
        (_, _, _, Some(path)) => {
            let certificates = PkiFile::open(&path)?.parse(crypto::pki_file::certificates)?;
            Ok(Trusted::Roots(MachineRoots { certificates }))
        }
        _ => Err(Failure::new(Exit::Usage, "say whom it believes").hint("--issuer URL, or --roots FILE")),
    }
}
