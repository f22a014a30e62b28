//! `chancery ca`: issues certificates, and manages issuers, profiles, the SVID authorities and the trust bundle.

mod acme_account;
mod acme_key;
mod bundle;
mod certificate;
mod crl;
mod federation;
mod issue;
mod issuer;
mod issuer_import;
mod key_types;
mod lasting_root;
mod profile;
mod root;
mod views;

use std::time::{Duration, Instant};

use chancery_client::api::Authorities;
use chancery_client::proto::ca::v1::{
    Authority, AuthorityState, ListAuthoritiesRequest, RotateAuthoritiesRequest, TaintAuthorityRequest,
};
use clap::{Args, Subcommand};
use cli_common::input::values::{parse_duration, parse_node_id};
use cli_common::output::fields::{enum_name, or_dash, table_time};
use cli_common::output::progress::Spinner;
use cli_common::output::{Columns, Format, print_line};
use cli_common::{Context, Exit, Failure};
use types::Millis;

/// Number of characters of an authority ID that tables show. `ID_PREFIX_MIN` is the shortest prefix accepted as an
/// argument.
const ID_DISPLAY_LEN: usize = 16;
const ID_PREFIX_MIN: usize = 8;
/// Interval between polls while waiting for a rotation or taint to finish.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Subcommands of `ca`.
#[derive(Subcommand, Debug)]
pub(crate) enum CaCommand {
    /// Issue a certificate, for a key that is generated locally or for a certificate request
    Issue(issue::IssueArgs),
    /// List, export and revoke certificates
    #[command(subcommand)]
    Certificate(certificate::CertificateCommand),
    /// Manage certificate issuers: the lasting CAs, self-signed or under your company's root
    #[command(subcommand)]
    Issuer(issuer::IssuerCommand),
    /// Manage profiles, which say what certificates a namespace may get from an issuer
    #[command(subcommand)]
    Profile(profile::ProfileCommand),
    /// Print an issuer's certificate revocation lists (CRLs) as PEM
    Crl(crl::CrlArgs),
    /// Manage the keys with which ACME clients, such as certbot, register
    #[command(subcommand)]
    AcmeKey(acme_key::AcmeKeyCommand),
    /// List and deactivate the accounts of ACME clients
    #[command(subcommand)]
    AcmeAccount(acme_account::AcmeAccountCommand),
    /// Show the voters' authorities, which sign SVIDs, with their states and what they are waiting for
    Status,
    /// Print the CA file that verifies the API, or rotate the API root
    Root {
        #[command(subcommand)]
        command: Option<root::RootCommand>,
    },
    /// Rotate all active authorities now, ahead of schedule
    Rotate(WaitArgs),
    /// Mark an authority as compromised: replace everything it signed, then stop trusting it
    Taint {
        /// Authority ID from `ca status`, or a prefix of it; a node, for example node-2, selects all its authorities
        authority: String,
        /// Stop trusting the authority immediately; certificates not yet replaced stop working
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Show the trust bundle that verifies SVIDs, and manage its external authorities
    #[command(subcommand)]
    Bundle(bundle::BundleCommand),
    /// Manage federation with other trust domains
    #[command(subcommand)]
    Federation(federation::FederationCommand),
}

/// The `--wait` option.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct WaitArgs {
    /// How long to wait for completion, or 0s to return immediately; the operation continues either way
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_duration)]
    wait: Millis,
}

/// Prints authorities, with their nodes spelled as in other commands and with what a tainted one is waiting for.
fn print_authorities(mut authorities: Vec<Authority>, context: &Context) -> Result<(), Failure> {
    for authority in &mut authorities {
        authority.node = node_name(authority);
        authority.blocked_reason = blocked_reason(authority);
    }
    context.print_messages(authorities, AUTHORITY_COLUMNS)
}

/// Returns the authority's node as `node-2`. The API names it `nodes/2`.
fn node_name(authority: &Authority) -> String {
    parse_node_id(&authority.node).map_or_else(|_| authority.node.clone(), |node| node.to_string())
}

const AUTHORITY_COLUMNS: Columns<Authority> = &[
    ("NODE", |authority| authority.node.clone()),
    ("STATE", |authority| enum_name(authority.state().as_str_name(), "AUTHORITY_STATE_")),
    ("SINCE", |authority| table_time(authority.state_change_time.as_ref())),
    ("EXPIRES", |authority| table_time(authority.expire_time.as_ref())),
    ("ID", |authority| authority.id.get(..ID_DISPLAY_LEN).unwrap_or(&authority.id).to_owned()),
    ("ISSUER", |authority| or_dash(authority.issuer.trim_start_matches("certificateIssuers/"))),
    ("WAITING FOR", |authority| or_dash(&authority.blocked_reason)),
];

/// Describes what an authority is waiting for.
fn blocked_reason(authority: &Authority) -> String {
    match (authority.state(), authority.pending_agent_count) {
        (AuthorityState::Tainted, 0) => "removal".to_owned(),
        (AuthorityState::Tainted, 1) => "1 agent to replace its SVIDs".to_owned(),
        (AuthorityState::Tainted, agents) => format!("{agents} agents to replace their SVIDs"),
        _ => authority.blocked_reason.clone(),
    }
}

/// Runs a `ca` subcommand.
pub(crate) async fn run(command: CaCommand, context: &Context) -> Result<(), Failure> {
    let authorities = async || context.client().await.map(|client| client.authorities());
    match command {
        CaCommand::Issue(args) => Box::pin(issue::run(args, context)).await,
        CaCommand::Certificate(command) => Box::pin(certificate::run(command, context)).await,
        CaCommand::Issuer(command) => Box::pin(issuer::run(command, context)).await,
        CaCommand::Profile(command) => Box::pin(profile::run(command, context)).await,
        CaCommand::Crl(args) => crl::run(args, context).await,
        CaCommand::AcmeKey(command) => Box::pin(acme_key::run(command, context)).await,
        CaCommand::AcmeAccount(command) => Box::pin(acme_account::run(command, context)).await,
        CaCommand::Status => print_authorities(list_authorities(&authorities().await?).await?, context),
        CaCommand::Root { command } => root::run(command, &authorities().await?, context).await,
        CaCommand::Rotate(wait) => rotate(&authorities().await?, wait, context).await,
        CaCommand::Taint { authority, force, wait } => {
            taint(&authorities().await?, &authority, force, wait, context).await
        }
        CaCommand::Bundle(command) => bundle::run(command, context).await,
        CaCommand::Federation(command) => federation::run(command, context).await,
    }
}

async fn list_authorities(authorities: &Authorities) -> Result<Vec<Authority>, Failure> {
    Ok(authorities.list(ListAuthoritiesRequest {}).await?.authorities)
}

async fn rotate(authorities: &Authorities, wait: WaitArgs, context: &Context) -> Result<(), Failure> {
    let request = RotateAuthoritiesRequest { validate_only: context.dry_run(), ..Default::default() };
    let outgoing = authorities.rotate(request).await?.authorities;
    // An authority stays active until its node's next authority can take over. The reason for the delay is in the next
    // authority's `blocked_reason`.
    let pending_reason = |current: &Authority, candidates: &[Authority]| {
        let next =
            candidates.iter().find(|other| other.node == current.node && other.state() == AuthorityState::Published);
        let reason = next.map_or("generation of its key", |next| next.blocked_reason.as_str());
        let reason = if reason.is_empty() { "activation" } else { reason };
        (current.state() == AuthorityState::Active)
            .then(|| format!("the next authority of {}: {reason}", node_name(current)))
    };
    wait_for_completion(authorities, outgoing, wait, context, "is being rotated", pending_reason).await
}

async fn taint(
    authorities: &Authorities,
    selector: &str,
    force: bool,
    wait: WaitArgs,
    context: &Context,
) -> Result<(), Failure> {
    let (already_tainted, others): (Vec<_>, Vec<_>) =
        select_authorities(list_authorities(authorities).await?, selector)?
            .into_iter()
            .partition(|candidate| candidate.state() == AuthorityState::Tainted);
    // If a selected authority is already tainted, the user is repeating the command. Do not also taint the authority
    // that replaced it.
    let (to_taint, mut tainted) = match (already_tainted.is_empty(), force) {
        (true, _) => (others, Vec::new()),
        (false, true) => (already_tainted, Vec::new()),
        (false, false) => (Vec::new(), already_tainted),
    };
    let request = |authority: &Authority, validate_only| {
        let name = authority.name.clone();
        TaintAuthorityRequest { name, force, validate_only, ..Default::default() }
    };
    // The repeated command would skip the rest, so request every missing approval before tainting any.
    let mut unapproved = None;
    for authority in &to_taint {
        let error = authorities.taint(request(authority, true)).await.err();
        if error.is_some_and(|error| error.reason() == Some(types::Reason::ApprovalRequired)) {
            unapproved = authorities.taint(request(authority, context.dry_run())).await.err().or(unapproved);
        }
    }
    unapproved.map_or(Ok(()), Err)?;
    for authority in &to_taint {
        tainted.push(authorities.taint(request(authority, context.dry_run())).await?);
    }
    let pending_reason = |current: &Authority, _: &[Authority]| {
        (current.state() == AuthorityState::Tainted).then(|| blocked_reason(current))
    };
    wait_for_completion(authorities, tainted, wait, context, "is tainted and no longer signs", pending_reason).await
}

/// Returns the authorities that `selector` matches, by node or by ID prefix. Only an ID selects a retired one.
fn select_authorities(authorities: Vec<Authority>, selector: &str) -> Result<Vec<Authority>, Failure> {
    let by_node = selector.starts_with("nodes/") || selector.starts_with("node-");
    let id = selector.strip_prefix("authorities/").unwrap_or(selector);
    let is_match = |authority: &Authority| match by_node {
        true => authority.node == selector.replacen("node-", "nodes/", 1),
        false => id.len() >= ID_PREFIX_MIN && authority.id.starts_with(id),
    };
    let selected: Vec<Authority> = authorities
        .into_iter()
        .filter(|authority| is_match(authority) && (!by_node || authority.state() != AuthorityState::Retired))
        .collect();
    match selected.len() {
        0 => Err(Failure::new(Exit::NotFound, format!("no authority that can be tainted matches `{selector}`"))
            .hint("chancery ca status")),
        2.. if !by_node => Err(Failure::new(
            Exit::Invalid,
            format!("several authority IDs start with `{selector}`: give a longer prefix"),
        )),
        _ => Ok(selected),
    }
}

/// Prints the affected authorities, then polls until the operation completes or `wait` expires.
///
/// `pending_reason` receives one affected authority and the full list, and returns `None` once that authority is done.
async fn wait_for_completion(
    authorities: &Authorities,
    affected: Vec<Authority>,
    wait: WaitArgs,
    context: &Context,
    status: &str,
    pending_reason: impl Fn(&Authority, &[Authority]) -> Option<String>,
) -> Result<(), Failure> {
    let is_table = context.format() == Format::Table;
    if is_table {
        for authority in &affected {
            print_line(&format!("{} of {} {status}", authority.name, node_name(authority)))?;
        }
    }
    let started = Instant::now();
    let mut latest = affected.clone();
    let mut waiting = Spinner::start();
    while !context.dry_run() && wait.wait > Millis::ZERO {
        latest = list_authorities(authorities).await?;
        let tracked = latest.iter().filter(|candidate| affected.iter().any(|target| target.name == candidate.name));
        let pending: Vec<String> = tracked.filter_map(|candidate| pending_reason(candidate, &latest)).collect();
        let Some(first) = pending.first() else { break };
        if started.elapsed() >= wait.wait.to_std() {
            let message = format!(
                "the operation has not finished and continues in the background; waiting for {}",
                pending.join("; ")
            );
            return Err(Failure::new(Exit::Unavailable, message).hint("chancery ca status"));
        }
        waiting.announce(format!("waiting for {first}"));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    drop(waiting);
    if is_table {
        return if wait.wait == Millis::ZERO || context.dry_run() {
            Ok(())
        } else {
            print_line(&format!("done after {:.1} s", started.elapsed().as_secs_f32()))
        };
    }
    let tracked = latest.into_iter().filter(|candidate| affected.iter().any(|target| target.name == candidate.name));
    print_authorities(tracked.collect(), context)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn authority(node: u64, id: &str, state: AuthorityState) -> Authority {
        Authority { node: format!("nodes/{node}"), id: id.to_owned(), state: state.into(), ..Authority::default() }
    }

    #[test]
    fn selects_authority_by_node_or_id_prefix() {
        use AuthorityState as S;
        let authorities = || {
            let active = [
                authority(1, "aaaaaaaa1", S::Active),
                authority(1, "aaaaaaaa2", S::Published),
                authority(2, "bbbbbbbb1", S::Active),
            ];
            active.into_iter().chain([authority(2, "cccccccc1", S::Retired)]).collect::<Vec<_>>()
        };
        let count = |selector: &str| {
            select_authorities(authorities(), selector).map(|selected| selected.len()).map_err(|failure| failure.exit())
        };
        assert_eq!((count("nodes/1"), count("node-2"), count("cccccccc")), (Ok(2), Ok(1), Ok(1)));
        assert_eq!((count("aaaaaaaa"), count("aaaaaaaa1")), (Err(Exit::Invalid), Ok(1)));
        for unmatched in ["", "b", "nodes/3"] {
            assert_eq!(count(unmatched), Err(Exit::NotFound), "{unmatched}");
        }
    }
}
