//! `chancery ca` and `chancery bundle`.

mod issue;
mod root;

use std::time::{Duration, Instant};

use chancery_client::api::Authorities;
use chancery_client::proto::ca::v1::{
    Authority, AuthorityState, Bundle, GetBundleRequest, ListAuthoritiesRequest, RotateAuthoritiesRequest,
    TaintAuthorityRequest,
};
use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;
use types::Millis;

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{Format, Table, line};
use crate::progress::Waiting;
use crate::values::duration;
use crate::views::{List, Row, at, rfc3339};

/// How much of an ID is shown, and how much is enough to mean one.
const ID_SHOWN: usize = 16;
const ID_TYPED: usize = 8;
/// How often the cluster is asked how far it has come.
const LOOK: Duration = Duration::from_millis(250);

/// The verbs of `ca`.
#[derive(Subcommand, Debug)]
pub(crate) enum CaCommand {
    /// The authorities of the voters, where each stands and what it waits for
    Status,
    /// Sign a certificate for a program that knows nothing of SPIFFE: a server by its names, or a client
    Issue(issue::IssueArgs),
    /// Print the CA file that verifies the API, or rotate the API root
    #[command(after_help = "Example:\n  chancery ca root > chancery-ca.pem")]
    Root {
        #[command(subcommand)]
        command: Option<root::RootCommand>,
    },
    /// Have every authority that signs hand over to its successor now, not when its time is over
    Rotate(Wait),
    /// Others may know an authority's key: have all that it signed replaced, and then trust it no more
    Taint {
        /// Its ID as `ca status` shows it, or how that begins; nodes/N for all of a node's
        authority: String,
        /// Trust it no more at once: whatever was not replaced yet is cut off
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        wait: Wait,
    },
}

/// How long a command stays with what it began.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Wait {
    /// How long to wait until it is done; 0s not to. The cluster goes on by itself
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration)]
    wait: Millis,
}

/// The verbs of `bundle`.
#[derive(Subcommand, Debug)]
pub(crate) enum BundleCommand {
    /// Print the trust bundle
    Show {
        /// pem: the certificates of the authorities; spiffe: the bundle document
        #[arg(long, value_name = "FORMAT", default_value = "pem")]
        format: BundleFormat,
    },
}

/// Forms of a bundle.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum BundleFormat {
    /// Certificates, PEM
    Pem,
    /// The SPIFFE bundle document, JSON
    Spiffe,
}

#[derive(Serialize)]
struct AuthorityView {
    node: String,
    id: String,
    state: &'static str,
    generate_time: Option<String>,
    state_time: Option<String>,
    expire_time: Option<String>,
    waits_for: String,
    awaited_agents_count: u64,
    awaited_agents: Vec<String>,
    #[serde(skip)]
    wire: Authority,
}

impl From<Authority> for AuthorityView {
    fn from(wire: Authority) -> Self {
        let state = match wire.state() {
            AuthorityState::Generated => "GENERATED",
            AuthorityState::Published => "PUBLISHED",
            AuthorityState::Active => "ACTIVE",
            AuthorityState::Draining => "DRAINING",
            AuthorityState::Retired => "RETIRED",
            AuthorityState::Tainted => "TAINTED",
            AuthorityState::Unspecified => "UNSPECIFIED",
        };
        Self {
            node: wire.node.clone(),
            id: wire.id.clone(),
            state,
            generate_time: rfc3339(wire.generate_time.as_ref()),
            state_time: rfc3339(wire.state_time.as_ref()),
            expire_time: rfc3339(wire.expire_time.as_ref()),
            waits_for: waits_for(&wire),
            awaited_agents_count: wire.awaited_agents_count,
            awaited_agents: wire.awaited_agents.clone(),
            wire,
        }
    }
}

impl Row for AuthorityView {
    fn table() -> Table {
        Table::new(["NODE", "STATE", "SINCE", "EXPIRES", "ID", "WAITS FOR"])
    }

    fn add(&self, table: &mut Table) {
        table.row([
            self.node.clone(),
            self.state.to_ascii_lowercase(),
            at(self.wire.state_time.as_ref()),
            at(self.wire.expire_time.as_ref()),
            self.id.get(..ID_SHOWN).unwrap_or(&self.id).to_owned(),
            if self.waits_for.is_empty() { "-".to_owned() } else { self.waits_for.clone() },
        ]);
    }
}

/// What an authority waits for, in words.
fn waits_for(authority: &Authority) -> String {
    match (authority.state(), authority.awaited_agents_count) {
        (AuthorityState::Tainted, 0) => "its removal".to_owned(),
        (AuthorityState::Tainted, 1) => "1 agent to replace what it signed".to_owned(),
        (AuthorityState::Tainted, agents) => format!("{agents} agents to replace what it signed"),
        _ => authority.waits_for.clone(),
    }
}

/// Runs a verb of `ca`.
pub(crate) async fn run(command: CaCommand, context: &Context) -> Result<(), Failure> {
    let authorities = context.client().await?.authorities();
    match command {
        CaCommand::Status => {
            context.print(&List(all(&authorities).await?.into_iter().map(AuthorityView::from).collect()))
        }
        CaCommand::Issue(args) => issue::run(args, context).await,
        CaCommand::Root { command } => root::run(command, &authorities, context).await,
        CaCommand::Rotate(wait) => rotate(&authorities, wait, context).await,
        CaCommand::Taint { authority, force, wait } => taint(&authorities, &authority, force, wait, context).await,
    }
}

async fn all(authorities: &Authorities) -> Result<Vec<Authority>, Failure> {
    Ok(authorities.list(ListAuthoritiesRequest {}).await?.authorities)
}

async fn rotate(authorities: &Authorities, wait: Wait, context: &Context) -> Result<(), Failure> {
    let request = RotateAuthoritiesRequest { validate_only: context.only_checks(), ..Default::default() };
    let relieved = authorities.rotate(request).await?.authorities;
    // An authority goes on until the next one of its node may begin, and what that waits for is said of that one.
    let hands_over = |now: &Authority, all: &[Authority]| {
        let next = all.iter().find(|other| other.node == now.node && other.state() == AuthorityState::Published);
        let why = next.map_or("it to be made", |next| next.waits_for.as_str());
        let why = if why.is_empty() { "its turn" } else { why };
        (now.state() == AuthorityState::Active).then(|| format!("the next authority of {}: {why}", now.node))
    };
    follow(authorities, relieved, wait, context, "hands over", hands_over).await
}

async fn taint(
    authorities: &Authorities,
    which: &str,
    force: bool,
    wait: Wait,
    context: &Context,
) -> Result<(), Failure> {
    let (before, others): (Vec<_>, Vec<_>) =
        chosen(all(authorities).await?, which)?.into_iter().partition(|held| held.state() == AuthorityState::Tainted);
    // Whoever asks again means what was tainted before, and not what has taken its place.
    let (asked, mut tainted) = match (before.is_empty(), force) {
        (true, _) => (others, Vec::new()),
        (false, true) => (before, Vec::new()),
        (false, false) => (Vec::new(), before),
    };
    for authority in asked {
        let (name, validate_only) = (authority.name, context.only_checks());
        let request = TaintAuthorityRequest { name, force, validate_only, ..TaintAuthorityRequest::default() };
        tainted.push(authorities.taint(request).await?);
    }
    let leaves = |now: &Authority, _: &[Authority]| (now.state() == AuthorityState::Tainted).then(|| waits_for(now));
    follow(authorities, tainted, wait, context, "signs no more", leaves).await
}

/// The authorities that somebody means, of those that anybody trusts or may trust.
fn chosen(all: Vec<Authority>, which: &str) -> Result<Vec<Authority>, Failure> {
    let of_node = which.starts_with("nodes/") || which.starts_with("node-");
    let id = which.strip_prefix("authorities/").unwrap_or(which);
    let is_meant = |held: &Authority| match of_node {
        true => held.node == which.replacen("node-", "nodes/", 1),
        false => id.len() >= ID_TYPED && held.id.starts_with(id),
    };
    let found: Vec<Authority> =
        all.into_iter().filter(|held| is_meant(held) && held.state() != AuthorityState::Retired).collect();
    match found.len() {
        0 => Err(Failure::new(Exit::NotFound, format!("`{which}` is no authority that could be tainted"))
            .hint("chancery ca status")),
        2.. if !of_node => {
            Err(Failure::new(Exit::Invalid, format!("several authorities begin with `{which}`: say more of it")))
        }
        _ => Ok(found),
    }
}

/// Says what was begun, and stays with it until nothing is waited for any more. `awaits` says what, of one authority among all.
async fn follow(
    authorities: &Authorities,
    begun: Vec<Authority>,
    wait: Wait,
    context: &Context,
    did: &str,
    awaits: impl Fn(&Authority, &[Authority]) -> Option<String>,
) -> Result<(), Failure> {
    let is_table = context.format() == Format::Table;
    if is_table {
        for authority in &begun {
            line(&format!("{} of {} {did}", authority.name, authority.node))?;
        }
    }
    let started = Instant::now();
    let mut all_now = begun.clone();
    let mut waiting = Waiting::new();
    while !context.only_checks() && wait.wait > Millis::ZERO {
        all_now = all(authorities).await?;
        let own = all_now.iter().filter(|held| begun.iter().any(|one| one.name == held.name));
        let awaited: Vec<String> = own.filter_map(|held| awaits(held, &all_now)).collect();
        let Some(first) = awaited.first() else { break };
        if started.elapsed() >= wait.wait.to_std() {
            let message = format!("it is not done yet, and goes on by itself. It waits for {}", awaited.join("; "));
            return Err(Failure::new(Exit::Unavailable, message).hint("chancery ca status"));
        }
        waiting.explain(format!("waiting for {first}"));
        tokio::time::sleep(LOOK).await;
    }
    drop(waiting);
    if is_table {
        return if wait.wait == Millis::ZERO || context.only_checks() {
            Ok(())
        } else {
            line(&format!("done after {:.1} s", started.elapsed().as_secs_f32()))
        };
    }
    let own = all_now.into_iter().filter(|held| begun.iter().any(|one| one.name == held.name));
    context.print(&List(own.map(AuthorityView::from).collect()))
}

/// Runs a verb of `bundle`.
pub(crate) async fn run_bundle(command: BundleCommand, context: &Context) -> Result<(), Failure> {
    let BundleCommand::Show { format } = command;
    let bundle = context.client().await?.bundles().get(GetBundleRequest {}).await?;
    line(&render(&bundle, format))
}

fn render(bundle: &Bundle, format: BundleFormat) -> String {
    match format {
        BundleFormat::Spiffe => bundle.document.clone(),
        BundleFormat::Pem => {
            let pem = |der: &Vec<u8>| pem::encode(&pem::Pem::new("CERTIFICATE", der.as_slice()));
            bundle.x509_authorities.iter().map(pem).collect::<String>().trim_end().to_owned()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(node: u64, id: &str, state: AuthorityState) -> Authority {
        Authority { node: format!("nodes/{node}"), id: id.to_owned(), state: state.into(), ..Authority::default() }
    }

    #[test]
    fn an_authority_is_meant_by_its_node_or_the_beginning_of_its_id() {
        use AuthorityState as S;
        let all = || {
            let active =
                [held(1, "aaaaaaaa1", S::Active), held(1, "aaaaaaaa2", S::Published), held(2, "bbbbbbbb1", S::Active)];
            active.into_iter().chain([held(2, "cccccccc1", S::Retired)]).collect::<Vec<_>>()
        };
        let count = |which: &str| chosen(all(), which).map(|found| found.len()).map_err(|failure| failure.exit());
        assert_eq!((count("nodes/1"), count("node-2"), count("bbbbbbbb")), (Ok(2), Ok(1), Ok(1)));
        assert_eq!((count("aaaaaaaa"), count("aaaaaaaa1")), (Err(Exit::Invalid), Ok(1)));
        for nobody in ["", "b", "cccccccc1", "nodes/3"] {
            assert_eq!(count(nobody), Err(Exit::NotFound), "{nobody}");
        }
    }
}
