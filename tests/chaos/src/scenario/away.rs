//! The `away` scenario: all nodes, an agent and an admin are offline for 30 days, and one node returns later than the
//! others.
//!
//! All of them must recover from their on-disk state, and revoked principals must stay revoked.

use std::time::{Duration, Instant};

use proto::ca::v1 as ca;
use proto::cluster::v1 as wire;
use proto::kms::v1 as kms;

use crate::BoxError;
use crate::cluster::Cluster;
use crate::report::ScenarioReport;

use super::ScenarioConfig;
use super::cli_processes::{Admin, Agent, faketime_env};
use super::harness::loopback_configs;

/// Length of each simulated outage.
const OUTAGE_DAYS: u32 = 30;
const PLAINTEXT: &[u8] = b"attack at dawn";

pub(super) async fn run(config: &ScenarioConfig, report: &mut ScenarioReport) -> Result<(), BoxError> {
    let mut cluster = Cluster::bootstrap(&config.dir, loopback_configs(config)?).await?;
    let admin = Admin::enroll(&cluster, "away").await?;
    let revoked_admin = Admin::enroll(&cluster, "banned").await?;
    let mut agent = Agent::join(&cluster, "away").await?;
    let mut revoked_agent = Agent::join(&cluster, "outcast").await?;
    let ciphertext = encrypt(&cluster).await?;
    let revoke = wire::RevokeOperatorRequest { name: "operators/banned".into(), ..Default::default() };
    cluster.clients.all.operators().revoke(revoke).await?;
    let revoke = ca::RevokeAgentRequest { name: "agents/outcast".into(), ..Default::default() };
    cluster.clients.all.agents().revoke(revoke).await?;
    let mut recovery_times = Vec::new();
    for round in 1..=config.rounds {
        let shift = format!("+{}d", round * OUTAGE_DAYS);
        agent.kill()?;
        revoked_agent.kill()?;
        for node in &mut cluster.nodes {
            node.kill()?;
            node.config.env.extend(faketime_env(&shift)?);
        }
        // With three or more nodes, the last node starts only after the others have made progress without it.
        let last = cluster.nodes.len() - 1;
        for index in 0..cluster.nodes.len() {
            if index < last || config.is_single_node() {
                cluster.node(index)?.start()?;
            }
        }
        for index in 0..last {
            cluster.wait_caught_up(index).await?;
        }
        let recovery_start = Instant::now();
        let name = format!("after-{round}");
        for args in [&["key", "create", &name][..], &["key", "rotate", "kept"], &["key", "describe", "kept"]] {
            if let Err(reason) = run_with_retries(&admin, &shift, args) {
                report.fail(format!("admin command failed at {shift}: `{}`: {reason}", args.join(" ")));
            }
        }
        if !config.is_single_node() {
            cluster.node(last)?.start()?;
        }
        cluster.wait_caught_up(last).await?;
        agent.start(&shift)?;
        if let Err(error) = agent.wait_serving(&shift).await {
            return Err(format!("agent failed at {shift}: {error}; {}", describe_authorities(&cluster).await).into());
        }
        recovery_times.push(recovery_start.elapsed());
        revoked_agent.start(&shift)?;
        check_still_revoked(&revoked_admin, &revoked_agent, &shift, report)?;
        for violation in check_decrypts(&cluster, &ciphertext).await {
            report.fail(format!("{shift}: {violation}"));
        }
    }
    report.record("days offline", config.rounds * OUTAGE_DAYS);
    report.record(
        "time until the admin, the late node and the agent recovered",
        crate::stats::format_percentiles(&recovery_times),
    );
    Ok(())
}

/// Runs an admin command, retrying while the cluster recovers.
fn run_with_retries(admin: &Admin, shift: &str, args: &[&str]) -> Result<String, String> {
    let started = Instant::now();
    loop {
        match admin.run(shift, args).map_err(|error| error.to_string())? {
            Ok(output) => return Ok(output),
            Err(reason) if started.elapsed() > launcher::WAIT_TIMEOUT => return Err(reason),
            Err(_) => std::thread::sleep(Duration::from_millis(200)),
        }
    }
}

/// Lists the authorities and their states, for failure messages.
async fn describe_authorities(cluster: &Cluster) -> String {
    let listed = cluster.clients.all.authorities().list(ca::ListAuthoritiesRequest {}).await;
    let row = |authority: &ca::Authority| {
        let end = authority.expire_time.as_ref().map_or(0, |end| end.seconds);
        format!("{} {} until {end}", authority.node, authority.state().as_str_name())
    };
    match listed {
        Ok(response) => response.authorities.iter().map(row).collect::<Vec<_>>().join(", "),
        Err(error) => error.to_string(),
    }
}

/// Checks that the revoked operator and the revoked agent are still rejected.
fn check_still_revoked(
    revoked_admin: &Admin,
    revoked_agent: &Agent,
    shift: &str,
    report: &mut ScenarioReport,
) -> Result<(), BoxError> {
    match revoked_admin.run(shift, &["key", "describe", "kept"])? {
        Err(reason) if reason.contains("CREDENTIAL_REJECTED") => {}
        other => report.fail(format!("revoked operator was not rejected at {shift}: {other:?}")),
    }
    let deadline = Instant::now() + Duration::from_secs(5);
    while Instant::now() < deadline {
        if let Ok(output) = revoked_agent.fetch(shift)? {
            report.fail(format!("revoked agent served an SVID at {shift}: {output}"));
            break;
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    Ok(())
}

async fn encrypt(cluster: &Cluster) -> Result<Vec<u8>, BoxError> {
    let request =
        kms::CreateKeyRequest { parent: "namespaces/default".into(), key_id: "kept".into(), ..Default::default() };
    let name = cluster.clients.all.keys().create(request).await?.name;
    let request = kms::EncryptRequest { name, plaintext: PLAINTEXT.to_vec(), ..Default::default() };
    Ok(cluster.clients.all.crypto().encrypt(request).await?.ciphertext)
}

/// Checks that every node can still decrypt the ciphertext from before the outage, and returns the violations.
async fn check_decrypts(cluster: &Cluster, ciphertext: &[u8]) -> Vec<String> {
    let mut violations = Vec::new();
    for (node, client) in cluster.clients.verifying_clients().iter().enumerate() {
        let request = kms::DecryptRequest {
            parent: "namespaces/default".into(),
            ciphertext: ciphertext.to_vec(),
            ..Default::default()
        };
        let decrypted = client.crypto().decrypt(request).await;
        if !decrypted.as_ref().is_ok_and(|decrypted| decrypted.plaintext == PLAINTEXT) {
            violations.push(format!(
                "node {} cannot decrypt the ciphertext from before the outage: {:?}",
                node + 1,
                decrypted.err()
            ));
        }
    }
    violations
}
