//! Validates the ACME challenges that clients have responded to (RFC 8555 §7.5.1).
//!
//! Only the leader validates, and only the result is replicated. A new leader finds the same challenges in the state
//! and starts their attempts again, so an order survives a leader change.

mod dns;
mod http;
mod schedule;
mod tls;

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ca::acme::{ChallengeKind, ProblemType};
use ca::pki::CertificateName;
use config::AcmeConfig;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kernel::controllers::leader_tick::{TICK_INTERVAL, next_leader_tick};
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use state::{AcmeCommand, AcmeFailure, AcmeValidation, Command};
use url::Host;

use self::dns::Resolver;
use self::schedule::{ChallengeId, Schedule, interleave_accounts};
use crate::metrics::acme::AcmeMetrics;

/// Time limit for one attempt, including its DNS lookups and redirects.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// Why an attempt failed. The client sees `detail`, so it must not quote any response.
#[derive(Debug, PartialEq, Eq)]
struct Failure {
    kind: ProblemType,
    detail: String,
}

/// Validates challenges until the node is sealed or stopped.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    let mut schedule = Schedule::default();
    let mut in_flight = FuturesUnordered::new();
    loop {
        // A client chooses when its attempts end, so their end must not restart the timer.
        let mut tick = pin!(next_leader_tick(&unsealed, TICK_INTERVAL));
        loop {
            tokio::select! {
                running = &mut tick => if running { break } else { return },
                Some(id) = in_flight.next() => schedule.finish(&id, Instant::now()),
            }
        }
        let mut challenges: Vec<AcmeValidation> = unsealed.state().processing_acme_challenges().collect();
        challenges.sort_by_key(|challenge| challenge.since.running);
        let challenges = interleave_accounts(challenges, |challenge| challenge.account);
        let ids: Vec<ChallengeId> = challenges.iter().map(challenge_id).collect();
        let started = schedule.start_due(&ids, Instant::now());
        for (challenge, id) in challenges.into_iter().zip(&ids) {
            if let Some(is_last) = started.get(id) {
                in_flight.push(attempt(&node, &unsealed, challenge, *is_last));
            }
        }
    }
}

/// Makes one attempt, and proposes the result if it succeeded or is the last. If the proposal fails, the challenge
/// stays in the state and gets another attempt.
async fn attempt(node: &Node, unsealed: &UnsealedNode, challenge: AcmeValidation, is_last: bool) -> ChallengeId {
    let id = challenge_id(&challenge);
    let kind = challenge.kind;
    let result = tokio::time::timeout(ATTEMPT_TIMEOUT, Box::pin(validate(&node.config.acme, &challenge))).await;
    let timed_out = || {
        let detail = format!("the validation of `{}` timed out: check the server and any firewall", challenge.name);
        match kind {
            ChallengeKind::Http01 | ChallengeKind::TlsAlpn01 => Failure::connection(detail),
            ChallengeKind::Dns01 => Failure::dns(detail),
        }
    };
    let failure = result.unwrap_or_else(|_| Err(timed_out())).err();
    if failure.is_some() && !is_last {
        node.local::<AcmeMetrics>().count_validation(kind.as_str(), "retried");
        return id;
    }
    node.local::<AcmeMetrics>().count_validation(kind.as_str(), if failure.is_some() { "invalid" } else { "valid" });
    let failure = failure.map(|Failure { kind, detail }| AcmeFailure { kind, detail });
    let AcmeValidation { namespace, order, index, .. } = challenge;
    let command = Command::Acme(AcmeCommand::RecordValidation { namespace, order, index, failure });
    if let Err(refusal) = unsealed.propose_as_leader(command).await {
        tracing::debug!(%refusal, "the result of an ACME challenge was not stored");
    }
    id
}

async fn validate(config: &AcmeConfig, challenge: &AcmeValidation) -> Result<(), Failure> {
    let resolver = Resolver::new(&config.dns_resolvers)?;
    let AcmeValidation { name, token, expected, .. } = challenge;
    let host = match name {
        CertificateName::Dns(domain) | CertificateName::Wildcard(domain) => Host::Domain(domain.as_str()),
        CertificateName::Ip(IpAddr::V4(address)) => Host::Ipv4(*address),
        CertificateName::Ip(IpAddr::V6(address)) => Host::Ipv6(*address),
        CertificateName::Uri(_) | CertificateName::Email(_) | CertificateName::Common(_) => {
            return Err(Failure { kind: ProblemType::RejectedIdentifier, detail: format!("`{name}` is not a host") });
        }
    };
    match challenge.kind {
        ChallengeKind::Http01 => self::http::validate(config, &resolver, &host.to_string(), token, expected).await,
        ChallengeKind::Dns01 => resolver.validate(&host.to_string(), expected).await,
        ChallengeKind::TlsAlpn01 => tls::validate(config, &resolver, name, host, expected).await,
    }
}

fn challenge_id(challenge: &AcmeValidation) -> ChallengeId {
    ChallengeId { namespace: challenge.namespace.clone(), order: challenge.order, index: challenge.index }
}

impl Failure {
    fn dns(detail: String) -> Self {
        Self { kind: ProblemType::Dns, detail }
    }

    fn connection(detail: String) -> Self {
        Self { kind: ProblemType::Connection, detail }
    }

    fn incorrect_response(detail: String) -> Self {
        Self { kind: ProblemType::IncorrectResponse, detail }
    }
}
