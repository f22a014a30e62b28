//! Generates commands for registration entries, revocations, federation, attestors and joining.

use ca::{Parent, RevocationTarget};
use state::{
    AgentCommand, AttestorCommand, Command, EntryBatch, EntryBody, EntryCommand, FederationCommand, JoinKind,
    JoinTokenCommand, NodeCommand, NodeInfo, RevocationAction, RevocationCommand, State,
};
use types::{Labels, Millis, NodeId, Revision, SpkiHash, Time, TokenId, TrustDomain};

use super::{AUTHORITIES, TRUST_DOMAIN, agent, attestor, entry, namespace};
use crate::rng::Rng;
use crate::world::World;

/// Generates a revocation or federation command. Few names are used so that commands overlap.
fn trust_command(rng: &mut Rng, view: &State) -> Command {
    let namespace = namespace(rng);
    if rng.chance(30) {
        let trust_domain = rng.pick(&["a.example", "b.example"]);
        let trust_domain = TrustDomain::parse(trust_domain).unwrap_or_else(|error| unreachable!("{error}"));
        let document = format!(r#"{{"keys": [], "spiffe_sequence": {}}}"#, rng.below(20));
        let revision = view.federation(&trust_domain).map_or(Revision(1), |row| row.revision);
        return Command::Federation(match rng.below(4) {
            0 => FederationCommand::Delete { trust_domain },
            1 => FederationCommand::Set { trust_domain, endpoint: None, document: Some(document) },
            2 if rng.chance(30) => {
                let error = rng.chance(50).then(|| "no connection".to_owned());
                FederationCommand::SetFetchError { trust_domain, revision, error }
            }
            _ => FederationCommand::UpdateBundle { trust_domain, revision, document },
        });
    }
    let subject = format!("spiffe://{TRUST_DOMAIN}/ns/{namespace}/{}", rng.pick(&["api", "{service}", "db"]));
    let subject = RevocationTarget::parse(&subject).unwrap_or_else(|refusal| unreachable!("{refusal}"));
    let step =
        *rng.pick(&[RevocationAction::Quarantine, RevocationAction::ReleaseQuarantine, RevocationAction::Revoke]);
    let change = RevocationCommand { namespace, target: subject, action: step, reason: String::new(), by_admin: false };
    Command::Revocation(change)
}

pub(super) fn entry_command(rng: &mut Rng, view: &State) -> Command {
    if rng.chance(15) {
        return trust_command(rng, view);
    }
    let due = view.entries_due(view.now()).next();
    if let Some((namespace, name)) = due.filter(|_| rng.chance(50)) {
        return Command::Entry(EntryCommand::Prune { namespace: namespace.clone(), name: name.clone() });
    }
    let namespace = namespace(rng);
    let name = entry(rng);
    match rng.below(100) {
        0..=17 => return Command::Entry(EntryCommand::Delete { namespace, name }),
        18..=19 => return Command::Entry(EntryCommand::Prune { namespace, name }),
        _ => {}
    }
    let invalid_path = rng.pick(&["/ns/other/x", "/chancery/node", "/ns/default", "//", ""]).to_string();
    let path = match rng.below(100) {
        0..=69 => format!("/ns/{namespace}/{name}"),
        70..=84 => format!("/ns/{namespace}/{{service}}"),
        _ => invalid_path,
    };
    let selectors = ["unix:uid:1000", "unix:uid:1001", "unix:path:/bin/app", "unix:path:/srv/{service}", "nonsense"];
    let body = EntryBody {
        path,
        parent: if rng.chance(20) { Parent::AnyAgent } else { Parent::Agent(agent(rng)) },
        selectors: vec![rng.pick(&selectors).to_string()],
        svid_ttl: Millis(30_000 + rng.below(7_200_000)),
        dns_names: if rng.chance(20) { vec!["db.pay.example".to_owned()] } else { Vec::new() },
        hint: String::new(),
        expires: rng.chance(20).then(|| view.time().after(Millis(rng.below(3_600_000)))),
        labels: Labels::default(),
        federates_with: std::collections::BTreeSet::new(),
        mesh: rng.chance(20).then_some(types::MeshMode::Enforce),
        jwt_svid_ttl: None,
    };
    let is_new = rng.chance(60);
    // Send some writes in a batch with a delete, which must be rolled back if the write is refused. The choice reuses
    // an existing random value.
    if body.svid_ttl.0.is_multiple_of(4) {
        let deletes = view.entries(&namespace, None, 1).items.into_iter().map(|(name, _)| name.clone()).collect();
        let writes = vec![(name, body)];
        let (updates, creates) = if is_new { (Vec::new(), writes) } else { (writes, Vec::new()) };
        return Command::Entry(EntryCommand::WriteBatch(EntryBatch { namespace, deletes, updates, creates }));
    }
    if is_new {
        Command::Entry(EntryCommand::Create { namespace, name, body })
    } else {
        Command::Entry(EntryCommand::Update { namespace, name, body })
    }
}

/// Generates an attestor command. Few names are used so that admissions race with changes to their attestor.
fn attestor_command(rng: &mut Rng, view: &State, spki: SpkiHash, expires: Time) -> Command {
    let name = attestor(rng);
    let change = match (rng.below(10), view.attestor(&name)) {
        (0, _) => AttestorCommand::Delete { name },
        (1, Some(row)) if rng.chance(30) => {
            let error = rng.chance(50).then(|| "no connection".to_owned());
            AttestorCommand::SetFetchError { name, revision: row.revision, error }
        }
        (1, Some(row)) => {
            let keys = if rng.chance(50) { r#"{"keys":[]}"# } else { "none" }.to_owned();
            AttestorCommand::UpdateKeys { name, revision: row.revision, keys }
        }
        (2, _) => {
            let issuer = ca::attest::TokenIssuer {
                issuer: "https://ci.example".to_owned(),
                audience: "chancery".to_owned(),
                keys: String::new(),
                uses_discovery: true,
            };
            let attestor = ca::Attestor {
                trust_source: ca::TrustSource::Issuer(issuer),
                conditions: vec!["sub={host}".to_owned()],
                agent: ca::Template::parse("{host}").unwrap_or_else(|refusal| unreachable!("{refusal}")),
                allowed_namespaces: [namespace(rng)].into(),
            };
            AttestorCommand::Set { name, attestor: Box::new(attestor) }
        }
        (1..=3, _) | (_, None) => {
            let roots = AUTHORITIES.first().map(|root| root.to_vec()).into_iter().collect();
            let attestor = ca::Attestor {
                trust_source: ca::TrustSource::Roots(ca::attest::MachineRoots { roots }),
                conditions: vec!["cn={host}".to_owned()],
                agent: ca::Template::parse("{host}").unwrap_or_else(|refusal| unreachable!("{refusal}")),
                allowed_namespaces: [namespace(rng)].into(),
            };
            AttestorCommand::Set { name, attestor: Box::new(attestor) }
        }
        (_, Some(row)) => {
            let revision = if rng.chance(10) { Revision(1) } else { row.revision };
            let values = [("host".to_owned(), "a".to_owned())].into();
            AttestorCommand::Admit { name, revision, agent: agent(rng), values, issued: None, spki, expires }
        }
    };
    Command::Attestor(change)
}

pub(super) fn join_command(world: &mut World, view: &State) -> Command {
    let rng = &mut world.rng;
    // Use few tokens with one secret each, so that they are presented twice, late, or with the wrong secret.
    let number = u8::try_from(rng.below(12)).unwrap_or(0);
    let id = TokenId([number; 16]);
    let secret_hash = [if rng.chance(90) { number } else { 99 }; 32];
    let spki = SpkiHash([u8::try_from(0x40 + rng.below(48)).unwrap_or(0); 32]);
    let expires = view.time().after(Millis(1 + rng.below(100_000_000)));
    match rng.below(12) {
        10..=11 => attestor_command(rng, view, spki, expires),
        0 if rng.chance(25) => Command::JoinToken(JoinTokenCommand::Revoke { id }),
        0..=3 => {
            let kind = match rng.below(20) {
                0..=5 => JoinKind::Node,
                6 => JoinKind::Replacement(NodeId(1 + rng.below(6))),
                _ => JoinKind::Agent(agent(rng)),
            };
            let is_agent_token = matches!(kind, JoinKind::Agent(_));
            let delivers = if is_agent_token && rng.chance(50) { vec![namespace(rng)] } else { Vec::new() };
            Command::JoinToken(JoinTokenCommand::Create {
                id,
                secret_hash: [number; 32],
                kind,
                expires,
                allowed_namespaces: delivers,
            })
        }
        4..=5 => {
            let info = NodeInfo {
                spki,
                peer_address: "a:1".to_owned(),
                api_address: "a:2".to_owned(),
                seals: [state::SealKind::File].into(),
            };
            Command::Node(NodeCommand::RedeemToken { token: id, secret_hash, info, learner: rng.chance(40) })
        }
        6..=7 => Command::Agent(AgentCommand::RedeemToken { token: id, secret_hash, spki, expires }),
        8 => match view.agents_due(view.now()).next() {
            Some((name, _)) => Command::Agent(AgentCommand::Prune { name: name.clone() }),
            None if rng.chance(20) => Command::Agent(AgentCommand::Prune { name: agent(rng) }),
            None if rng.chance(30) => Command::Agent(AgentCommand::Revoke { name: agent(rng), ban: false }),
            None => Command::Agent(AgentCommand::Revoke { name: agent(rng), ban: true }),
        },
        _ => {
            let sequence = view.bundle_sequence().saturating_sub(rng.below(2)).saturating_add(rng.below(2));
            Command::Agent(AgentCommand::AckBundle { agent: agent(rng), sequence, tainted_replaced: rng.chance(50) })
        }
    }
}
