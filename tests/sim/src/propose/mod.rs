//! Random proposal generation. Most commands are valid and use a small set of names so that they conflict. Many are
//! repeated, stale or invalid on purpose.

use kms::{Algorithm, KeyChange, KeySettings, Origin, RotationCause, VersionState, WrappedMaterial};
use state::{
    AgentCommand, AliasCommand, AttestorCommand, AuthorityCommand, AuthorityStep, CertificateCommand, ClusterCommand,
    Command, DestructionDue, EntryCommand, FederationCommand, IdempotencyKey, JoinTokenCommand, KeyCommand,
    KeyTransfer, NamespaceCommand, NamespaceSettings, NewCluster, NodeCommand, NodeInfo, NodeReport, OperatorCommand,
    PeerUnsealCommand, Proposal, RoleCommand, RootKeyCommand, SealProof, State, SubjectCommand, Uptime, UsageCommand,
};
use types::{
    AgentName, AliasName, AttestorName, Binding, ClusterId, EntryName, GroupName, IdentityProviderName, KeyId, KeyName,
    Millis, NamespaceName, NodeId, OperatorName, PolicyName, Principal, Profile, RequestId, Revision, Role, RootId,
    Scope, SpiffeId, SpkiHash, Time, TrustDomain,
};

mod access;
mod registrations;

use crate::activity;
use crate::audit_logs;
use crate::certificates::{AUTHORITIES, START_TIME, TRUST_DOMAIN, expires_at, generated_at, jwt_public_key};
use crate::data_subjects;
use crate::pki;
use crate::responses;
use crate::rng::Rng;
use crate::root_keys::wrapped_under;
use crate::usage;
use crate::world::World;
use registrations::{entry_command, join_command};

macro_rules! named {
    ($($function:ident: $name:ident = $texts:expr;)*) => {
        $(
            fn $function(rng: &mut Rng) -> $name {
                $name::parse(rng.pick::<&str>(&$texts)).unwrap_or_else(|error| unreachable!("{error}"))
            }
        )*
    };
}

named! {
    namespace: NamespaceName = ["default", "default", "pay", "ops"];
    key: KeyName = ["a", "b", "c", "orders"];
    alias: AliasName = ["-", "current", "Old.v_1"];
    entry: EntryName = ["api", "web", "db"];
    agent: AgentName = ["edge-1", "edge-2", "edge-3"];
    attestor: AttestorName = ["fleet", "cloud"];
    operator: OperatorName = ["root", "bob", "eve"];
    trust_domain: TrustDomain = [TRUST_DOMAIN];
    group: GroupName = ["sre", "dev"];
    provider: IdentityProviderName = [crate::access::PROVIDER];
    policy: PolicyName = ["base", "extra"];
}

/// Generates the proposal that initializes the cluster.
pub(crate) fn init(world: &mut World) -> Proposal {
    let at = world.clock(1);
    init_at(&mut world.rng, at)
}

/// Generates the proposal that initializes the cluster at the given time, with node 1 and the operator `root`.
pub(crate) fn init_at(rng: &mut Rng, at: Time) -> Proposal {
    Proposal {
        actor: Principal::LocalAdmin,
        at,
        uptime: None,
        request: None,
        preconditions: None,
        command: Command::Cluster(ClusterCommand::Init(NewCluster {
            cluster: ClusterId(rng.bytes()),
            trust_domain: trust_domain(rng),
            cluster_spki: vec![1; 91],
            cluster_key_wrapped: wrapped_under(1, rng.bytes()),
            node: NodeId(1),
            info: NodeInfo {
                spki: SpkiHash([0x11; 32]),
                peer_address: "127.0.0.1:7444".to_owned(),
                api_address: "127.0.0.1:7443".to_owned(),
                seals: [state::SealKind::File].into(),
            },
            operator: OperatorName::parse("root").unwrap_or_else(|_| operator(rng)),
            operator_spki: SpkiHash([0x22; 32]),
            operator_expires: at.after(types::limits::ENROLLMENT_TTL_MAX),
            namespace_kek_wrapped: wrapped_under(1, rng.bytes()),
            namespace_id: KeyId(rng.bytes()),
            version: state::VERSION_NEWEST,
        })),
        origin: state::RequestOrigin::default(),
    }
}

/// Generates a proposal based on `view`, which may be a stale state.
///
/// Only reports carry the leader's uptime, so the model can read the time of any other entry from the state before it.
pub(crate) fn next(world: &mut World, view: &State) -> Proposal {
    let proposal = new_or_repeated(world, view);
    if !matches!(proposal.command, Command::Node(NodeCommand::Report(_))) {
        return Proposal { uptime: None, ..proposal };
    }
    world.reported = world.now;
    Proposal { uptime: Some(Uptime { process: world.leader, elapsed: world.now.since(START_TIME) }), ..proposal }
}

fn new_or_repeated(world: &mut World, view: &State) -> Proposal {
    if world.rng.chance(18)
        && let Some(retry) = repeat_proposal(world, view)
    {
        return retry;
    }
    let command = command(world, view);
    let actor = actor(&mut world.rng, view, &command);
    // Client clocks are skewed too.
    let client_clock = world.clock(7);
    let rng = &mut world.rng;
    let is_node = matches!(actor, Principal::Node(_));
    let request = (!is_node && rng.chance(85)).then(|| {
        let mut id = rng.bytes::<16>();
        for (byte, time) in id.iter_mut().zip(client_clock.0.to_be_bytes().into_iter().skip(2)) {
            *byte = time;
        }
        id[6] = 0x70 | id[6] & 0x0f;
        id[8] = 0x80 | id[8] & 0x3f;
        IdempotencyKey { id: RequestId(id), body_hash: body_hash(&command, rng) }
    });
    let needs_preconditions =
        !matches!(actor, Principal::Node(_) | Principal::JoinToken | Principal::LocalAdmin | Principal::Seal);
    let validity = Millis::from_secs(rng.below(120));
    let preconditions =
        (needs_preconditions && rng.chance(98)).then(|| view.preconditions(&command, view.time().after(validity)));
    Proposal { request, preconditions, ..Proposal::new(actor, world.clock(1), command) }
}

/// Repeats a recent proposal: unchanged, with new preconditions, or with the same request ID and a different body.
fn repeat_proposal(world: &mut World, view: &State) -> Option<Proposal> {
    let index = world.rng.index(world.recent.len());
    let mut retry = world.recent.get(index)?.clone();
    match world.rng.below(3) {
        0 => {}
        1 => {
            if retry.preconditions.is_some() {
                // When a namespace creation is authorized again, its key-encryption key is also wrapped again, under
                // the current root key.
                if let Command::Namespace(NamespaceCommand::Create { kek_wrapped, .. }) = &mut retry.command {
                    *kek_wrapped = wrapped_under(view.root_epoch(), world.rng.bytes());
                }
                retry.preconditions =
                    Some(view.preconditions(&retry.command, view.time().after(Millis::from_secs(60))));
            }
        }
        _ => {
            retry.command = command(world, view);
            let rng = &mut world.rng;
            retry.actor = if rng.chance(50) { actor(rng, view, &retry.command) } else { retry.actor };
            let new_body = body_hash(&retry.command, rng);
            retry.request = retry.request.map(|request| IdempotencyKey { body_hash: new_body, ..request });
            retry.preconditions = retry
                .preconditions
                .map(|_| view.preconditions(&retry.command, view.time().after(Millis::from_secs(60))));
        }
    }
    Some(retry)
}

/// Returns a unique body hash. Key material is generated per proposal, so no two calls share a body.
fn body_hash(command: &Command, rng: &mut Rng) -> [u8; 32] {
    crypto::hash::sha256(format!("{command:?}{}", rng.next_u64()).as_bytes())
}

/// Picks the principal that normally proposes `command`, or occasionally one that is not allowed to.
fn actor(rng: &mut Rng, view: &State, command: &Command) -> Principal {
    if rng.chance(2) {
        return rng.pick(&[Principal::LocalAdmin, Principal::JoinToken, Principal::Node(NodeId(2))]).clone();
    }
    if responses::is_from_leader(command) {
        return Principal::Node(NodeId(1));
    }
    if let Some(actor) = access::actor(view, command) {
        return actor;
    }
    match command {
        Command::Cluster(ClusterCommand::Init(_)) => Principal::LocalAdmin,
        Command::Node(NodeCommand::RedeemToken { .. })
        | Command::Agent(AgentCommand::RedeemToken { .. })
        | Command::Attestor(AttestorCommand::Admit { .. }) => Principal::JoinToken,
        Command::Node(NodeCommand::Report(report)) => Principal::Node(report.node),
        Command::Authority(AuthorityCommand::Publish { node, .. } | AuthorityCommand::Certify { node, .. })
        | Command::Node(NodeCommand::ReportErasure { node, .. })
        | Command::Usage(UsageCommand::Lease { node, .. })
        | Command::Usage(UsageCommand::Count { node, .. })
        | Command::RootKey(RootKeyCommand::Confirm { node, .. }) => Principal::Node(*node),
        Command::Authority(AuthorityCommand::Advance { .. })
        | Command::Audit(_)
        | Command::Certificate(CertificateCommand::RevokeDestroyed { .. } | CertificateCommand::Prune)
        | Command::Subject(SubjectCommand::CreateOnFirstUse { .. } | SubjectCommand::Prune { .. })
        | Command::Cluster(ClusterCommand::SettleLease { .. })
        | Command::Node(NodeCommand::SettleDeparture { .. })
        | Command::RootKey(RootKeyCommand::Stage { .. })
        | Command::RootKey(RootKeyCommand::Activate { .. })
        | Command::Entry(EntryCommand::Prune { .. })
        | Command::Agent(AgentCommand::Prune { .. })
        | Command::Federation(FederationCommand::UpdateBundle { .. } | FederationCommand::SetFetchError { .. })
        | Command::Attestor(AttestorCommand::UpdateKeys { .. } | AttestorCommand::SetFetchError { .. })
        | Command::Key(KeyCommand::ExecuteDestruction { .. })
        | Command::Namespace(NamespaceCommand::ExecuteDestruction { .. })
        | Command::Key(KeyCommand::AddVersion { cause: RotationCause::Schedule | RotationCause::Count, .. }) => {
            Principal::Node(NodeId(1))
        }
        Command::Agent(AgentCommand::AckBundle { agent, .. }) => Principal::Agent(agent.clone()),
        Command::Operator(OperatorCommand::Recover { .. }) => Principal::Seal,
        // A join token can only be redeemed if an admin created it.
        Command::JoinToken(JoinTokenCommand::Create { .. }) if rng.chance(85) => {
            let bindings = view.bindings(None, usize::MAX).items;
            let admin = bindings.into_iter().find(|(binding, _)| binding.role == Role::Admin);
            admin.map_or_else(|| Principal::Operator(operator(rng)), |(binding, _)| binding.principal.clone())
        }
        Command::PeerUnseal(PeerUnsealCommand::TransferRootKey(release)) => Principal::Node(release.leader),
        _ => Principal::Operator(operator(rng)),
    }
}

fn command(world: &mut World, view: &State) -> Command {
    // The leader responds to a finding at once, while its evidence is recent.
    if let Some(due) = view.responses_due(view.now()).pop()
        && world.rng.chance(80)
    {
        return Command::Response(due);
    }
    // Real nodes report every second, so the state's time must not fall far behind.
    if world.now.since(world.reported) > Millis::from_secs(30) && world.rng.chance(70) {
        return report(world, view);
    }
    if view.staged_root().is_some() && world.rng.chance(40) {
        return root_key_command(world, view);
    }
    if world.rng.chance(12) {
        let clock = world.clock(1);
        return access::command(&mut world.rng, view, clock);
    }
    if world.rng.chance(5) {
        return responses::command(&mut world.rng, view, view.time());
    }
    if world.rng.chance(5) {
        let namespace = namespace(&mut world.rng);
        return data_subjects::command(&mut world.rng, namespace);
    }
    if world.rng.chance(5) {
        let namespace = namespace(&mut world.rng);
        return pki::command(&mut world.rng, view, namespace);
    }
    match world.rng.below(100) {
        0..=8 => report(world, view),
        9 => audit_logs::command(&mut world.rng, view),
        10..=52 => key_command(world, view),
        53..=61 => entry_command(&mut world.rng, view),
        62..=64 => alias_command(&mut world.rng),
        65..=78 => join_command(world, view),
        79..=88 => principal_command(world, view),
        89..=94 => authority_command(world, view),
        95..=96 => root_key_command(world, view),
        97 if world.rng.chance(30) => init(world).command,
        97 if world.rng.chance(50) => settings_command(world, view),
        97 => membership_command(world, view),
        _ => namespace_command(&mut world.rng, view),
    }
}

/// Generates a step of a root key rotation, usually the next valid one.
fn root_key_command(world: &mut World, view: &State) -> Command {
    let rng = &mut world.rng;
    let Some(staged) = view.staged_root() else {
        return Command::RootKey(RootKeyCommand::Rotate { quorum: rng.chance(20).then(|| rng.bytes::<8>().to_vec()) });
    };
    let epoch = if rng.chance(95) { staged.epoch } else { staged.epoch.saturating_add(1) };
    let Some(id) = staged.id.filter(|_| rng.chance(90)) else {
        return Command::RootKey(RootKeyCommand::Stage { epoch, id: RootId(rng.bytes()) });
    };
    let id = if rng.chance(95) { id } else { RootId(rng.bytes()) };
    let pending_nodes: Vec<NodeId> = view.nodes_missing_staged_root().collect();
    match rng.below(20) {
        0 => Command::RootKey(RootKeyCommand::CancelRotation),
        1 => Command::RootKey(RootKeyCommand::Rotate { quorum: None }),
        2..=16 if !pending_nodes.is_empty() => {
            Command::RootKey(RootKeyCommand::Confirm { node: *rng.pick(&pending_nodes), epoch, id })
        }
        _ => {
            let rewrapped =
                view.undestroyed_namespaces().map(|(name, _)| (name.clone(), wrapped_under(epoch, rng.bytes())));
            let keks_wrapped = rewrapped.collect();
            Command::RootKey(RootKeyCommand::Activate {
                epoch,
                id,
                keks_wrapped,
                cluster_key_wrapped: wrapped_under(epoch, rng.bytes()),
            })
        }
    }
}

fn settings_command(world: &mut World, view: &State) -> Command {
    let rng = &mut world.rng;
    match rng.below(3) {
        0..=1 => Command::Cluster(ClusterCommand::SetLease { duration: Millis(4_000 + rng.below(90_000_000)) }),
        _ => Command::Cluster(ClusterCommand::SettleLease { revision: view.settings().revision }),
    }
}

/// Returns the proof that the file seal of `node` was presented.
pub(crate) fn seal_proof(node: NodeId) -> SealProof {
    SealProof { node, slot: 1, kind: state::SealKind::File, description: "file".to_owned() }
}

fn report(world: &mut World, view: &State) -> Command {
    let nodes: Vec<NodeId> = view.nodes().map(|(id, _)| id).collect();
    let unknown_node = nodes.is_empty() || world.rng.chance(4);
    let node = if unknown_node { NodeId(9) } else { *world.rng.pick(&nodes) };
    let clock = world.clock(node.0);
    let is_clock_unset = world.rng.chance(3);
    let (known_size, known_root) = world.audit_heads.get(&node.0).copied().unwrap_or_default();
    let rng = &mut world.rng;
    // Occasionally report a truncated or forked audit log.
    let (audit_size, audit_root) = match rng.below(20) {
        0 => (known_size.saturating_sub(1), rng.bytes()),
        1 => (known_size, rng.bytes()),
        2..=8 => (known_size, known_root),
        _ => (known_size + 1 + rng.below(2), rng.bytes()),
    };
    if audit_size > known_size {
        world.audit_heads.insert(node.0, (audit_size, audit_root));
    }
    let rng = &mut world.rng;
    let port = 7_443 + rng.below(2);
    let api_address = format!("127.0.0.1:{port}");
    let supports = state::VERSION_NEWEST + u32::from(rng.chance(97));
    Command::Node(NodeCommand::Report(NodeReport {
        node,
        clock,
        is_clock_unset,
        audit_size,
        audit_root,
        api_address,
        max_version: supports,
        serves_bundle: false,
        state_hash: None,
    }))
}

fn key_command(world: &mut World, view: &State) -> Command {
    let due = view.rotations_due(view.now()).next();
    let due = due.map(|due| (due.namespace.clone(), due.name.clone(), due.key.last_version, due.cause));
    let rng = &mut world.rng;
    let mut material = WrappedMaterial::symmetric(rng.bytes::<48>().to_vec());
    let public = rng.bytes::<44>().to_vec();
    // Mark some material as imported. Reuse existing random bytes, because an extra RNG call would change the run of
    // every seed.
    if let Some(wrapping_version @ ..25) = material.wrapped.first().copied().map(u32::from) {
        material.origin = Origin::Imported { wrapping_key: KeyId([7; 16]), wrapping_version };
    }
    if let Some((namespace, name, expect_last, cause)) = due
        && rng.chance(60)
    {
        if view.key(&namespace, &name).is_some_and(|key| key.algorithm.key_type().is_some()) {
            material.public = public;
        }
        return Command::Key(KeyCommand::AddVersion {
            namespace,
            name,
            expected_last_version: expect_last,
            cause,
            material,
        });
    }
    if rng.chance(12)
        && let Some(lease) = usage::lease_command(rng, view)
    {
        return lease;
    }
    if rng.chance(12)
        && let Some(count) = activity::count_uses_command(rng, view)
    {
        return count;
    }
    if rng.chance(25)
        && let Some(due) = view.destructions_due(view.now()).next()
    {
        return execute_destruction_command(due);
    }
    if rng.chance(60)
        && let Some(next) = next_lifecycle_command(rng, view)
    {
        return next;
    }
    let namespace = namespace(rng);
    let name = key(rng);
    let asymmetric = rng.chance(30);
    let needs_public_key = view.key(&namespace, &name).map_or(asymmetric, |key| key.algorithm.key_type().is_some());
    // Occasionally add or omit the public key incorrectly, which must be refused.
    if needs_public_key != rng.chance(5) {
        material.public = public;
    }
    let algorithm = if asymmetric { Algorithm::Ed25519 } else { Algorithm::Aes256Gcm };
    let rotation_period = rng.chance(50).then(|| Millis(3_300_000 + rng.below(3_600_000)));
    let last = view.key(&namespace, &name).map_or(1, |key| key.last_version);
    match rng.below(10) {
        0..=2 => {
            // Occasionally reuse a key ID, which only a bug would cause in production.
            let id = if rng.chance(3) { KeyId([7; 16]) } else { KeyId(rng.bytes()) };
            let settings = settings(rng, view, &namespace, rotation_period);
            Command::Key(KeyCommand::Create { namespace, name, id, algorithm, settings, material })
        }
        3 => Command::Key(KeyCommand::Update { namespace, name, change: change(rng, rotation_period) }),
        4 => destruction_command(rng, namespace, name),
        5 => {
            let version = rng.chance(40).then(|| 1 + u32::try_from(rng.below(4)).unwrap_or(0));
            Command::Key(KeyCommand::SetEnabled { namespace, name, version, enabled: rng.chance(70) })
        }
        _ => version_command(rng, namespace, name, last, material),
    }
}

fn settings(rng: &mut Rng, view: &State, namespace: &NamespaceName, rotation_period: Option<Millis>) -> KeySettings {
    // Until it is lowered, a namespace's minimum waiting period is usually longer than a run.
    let min_waiting_period = view.namespace(namespace).map_or(Millis::ZERO, |row| row.settings.min_waiting_period);
    let set_waiting_period = rng.chance(if min_waiting_period > Millis(20_000) { 10 } else { 90 });
    KeySettings {
        rotation_period,
        waiting_period: set_waiting_period.then(|| Millis(rng.below(3) * 10_000)),
        deletion_protection: rng.chance(5),
        rotation_jitter: jitter(rng, rotation_period),
        usage: usage::policy(rng),
        exportable: rotation_period.is_some_and(|period| period.0 % 2 == 0),
        description: rotation_period.map(|period| format!("Rotated every {period}")).unwrap_or_default(),
        ..KeySettings::default()
    }
}

fn alias_command(rng: &mut Rng) -> Command {
    let namespace = namespace(rng);
    let name = alias(rng);
    let key = key(rng);
    match rng.below(10) {
        0..=4 => Command::Alias(AliasCommand::Create { namespace, name, key }),
        5..=7 => Command::Alias(AliasCommand::Update { namespace, name, key }),
        _ => Command::Alias(AliasCommand::Delete { namespace, name }),
    }
}

fn version_command(
    rng: &mut Rng,
    namespace: NamespaceName,
    name: KeyName,
    last: u32,
    material: WrappedMaterial,
) -> Command {
    let cause =
        *rng.pick(&[RotationCause::Operator, RotationCause::Operator, RotationCause::Schedule, RotationCause::Count]);
    let expect_last = if rng.chance(90) { last } else { last + 1 };
    if rng.chance(25) {
        let version = 1 + u32::try_from(rng.below(u64::from(last))).unwrap_or(0);
        return match rng.below(2) {
            0 => Command::Key(KeyCommand::ActivateVersion { namespace, name, version }),
            _ => Command::Key(KeyCommand::AddPreActiveVersion {
                namespace,
                name,
                expected_last_version: expect_last,
                material,
            }),
        };
    }
    Command::Key(KeyCommand::AddVersion { namespace, name, expected_last_version: expect_last, cause, material })
}

fn change(rng: &mut Rng, rotation_period: Option<Millis>) -> KeyChange {
    KeyChange {
        rotation_period: rng.chance(70).then_some(rotation_period),
        deletion_protection: rng.chance(20).then(|| rng.chance(30)),
        waiting_period: rng.chance(20).then(|| Millis(rng.below(3) * 10_000)),
        min_version: rng.chance(20).then(|| u32::try_from(rng.below(4)).unwrap_or(0)),
        force: rng.chance(80),
        rotation_jitter: rng.chance(20).then(|| jitter(rng, rotation_period)),
        usage: if rng.chance(40) { usage::change(rng) } else { kms::UsageChange::default() },
        description: rotation_period.map(|period| format!("Rotated every {period}")),
        ..KeyChange::default()
    }
}

/// Generates a rotation jitter that is usually valid for `period`.
fn jitter(rng: &mut Rng, period: Option<Millis>) -> Millis {
    if period.is_none() || rng.chance(50) {
        return if rng.chance(3) { Millis(1) } else { Millis::ZERO };
    }
    Millis(rng.below(600_000))
}

/// Generates a destruction, restore or erasure command for a key or one of its versions.
fn destruction_command(rng: &mut Rng, namespace: NamespaceName, name: KeyName) -> Command {
    let version = rng.chance(80).then(|| 1 + u32::try_from(rng.below(4)).unwrap_or(0));
    match rng.below(10) {
        0..=1 => Command::Node(NodeCommand::ReportErasure {
            node: NodeId(1 + rng.below(3)),
            through: Revision(rng.below(40)),
        }),
        2 => Command::Key(KeyCommand::Restore { namespace, name, version }),
        3 => Command::Key(KeyCommand::ExecuteDestruction { namespace, name, version }),
        _ => Command::Key(KeyCommand::Destroy {
            namespace,
            name,
            version,
            urgent: rng.chance(50),
            force: rng.chance(80),
        }),
    }
}

/// Generates the next command that moves a key toward activation, destruction or restore. Purely random commands rarely
/// get that far.
fn next_lifecycle_command(rng: &mut Rng, view: &State) -> Option<Command> {
    let key_count = view.all_keys().count();
    let ((namespace, name), key) = view.all_keys().nth(rng.index(key_count))?;
    let namespace = namespace.clone();
    let name = name.clone();
    let short_period = |rng: &mut Rng| Millis(rng.below(3) * 5_000);
    let row = view.namespace(&namespace)?;
    if row.settings.min_waiting_period > Millis(10_000) {
        let settings = NamespaceSettings { min_waiting_period: short_period(rng), ..row.settings.clone() };
        return Some(Command::Namespace(NamespaceCommand::Update { name: namespace, settings }));
    }
    if key.waiting_period > Millis(20_000) {
        let change = KeyChange { waiting_period: Some(Millis(10_000).max(short_period(rng))), ..KeyChange::default() };
        return Some(Command::Key(KeyCommand::Update { namespace, name, change }));
    }
    let last = view.key_version(&key.id, key.last_version)?;
    if rng.chance(25) && last.state != VersionState::PreActive {
        let public = vec![7; 44].into_iter().filter(|_| key.algorithm.key_type().is_some()).collect();
        let material = WrappedMaterial { public, ..WrappedMaterial::symmetric(rng.bytes::<48>().to_vec()) };
        return Some(Command::Key(KeyCommand::AddPreActiveVersion {
            namespace,
            name,
            expected_last_version: key.last_version,
            material,
        }));
    }
    let version = 1 + u32::try_from(rng.below(u64::from(key.last_version))).unwrap_or(0);
    let version_row = view.key_version(&key.id, version)?;
    let whole_key = rng.chance(30);
    let (target, scheduled) = if whole_key {
        (None, key.scheduled_destruction)
    } else {
        (Some(version), version_row.scheduled_destruction())
    };
    if scheduled.is_some() {
        let restore = rng.chance(50);
        return Some(match restore {
            true => Command::Key(KeyCommand::Restore { namespace, name, version: target }),
            false => Command::Key(KeyCommand::ExecuteDestruction { namespace, name, version: target }),
        });
    }
    if version_row.state == VersionState::PreActive && rng.chance(80) {
        return Some(Command::Key(KeyCommand::ActivateVersion { namespace, name, version }));
    }
    if key.enabled && (whole_key || version_row.state == VersionState::Enabled) {
        return Some(Command::Key(KeyCommand::SetEnabled { namespace, name, version: target, enabled: false }));
    }
    Some(Command::Key(KeyCommand::Destroy {
        namespace,
        name,
        version: target,
        urgent: rng.chance(50),
        force: rng.chance(80),
    }))
}

fn execute_destruction_command(due: DestructionDue<'_>) -> Command {
    match due {
        DestructionDue::Key { namespace, name, version } => {
            Command::Key(KeyCommand::ExecuteDestruction { namespace: namespace.clone(), name: name.clone(), version })
        }
        DestructionDue::Namespace(name) => {
            Command::Namespace(NamespaceCommand::ExecuteDestruction { name: name.clone() })
        }
    }
}

fn membership_command(world: &mut World, view: &State) -> Command {
    let rng = &mut world.rng;
    let nodes: Vec<NodeId> = view.nodes().map(|(id, _)| id).collect();
    let node = if nodes.is_empty() || rng.chance(10) { NodeId(99) } else { *rng.pick(&nodes) };
    let committed = view.report(node).map_or(0, |report| report.audit_size);
    match rng.below(15) {
        10 => Command::PeerUnseal(PeerUnsealCommand::SetEnabled { enabled: rng.chance(80) }),
        11 => Command::PeerUnseal(PeerUnsealCommand::Approve { node }),
        14 => Command::PeerUnseal(PeerUnsealCommand::CancelGrant { node }),
        12..=13 => {
            let address = "10.0.0.1:9".to_owned();
            let from_known_address = rng.chance(60);
            Command::PeerUnseal(PeerUnsealCommand::TransferRootKey(KeyTransfer {
                node,
                leader: NodeId(1),
                address,
                address_verified: from_known_address,
            }))
        }
        0..=4 => {
            let audit_closed = rng.chance(60).then(|| committed + u64::from(rng.chance(20)));
            Command::Node(NodeCommand::Remove {
                node,
                final_audit_size: audit_closed,
                copied_head: rng.chance(30).then(|| audit::Head::empty(audit::LogName::Node(node))),
                forced: rng.chance(40),
                compromised: rng.chance(50),
            })
        }
        5..=6 => Command::Node(NodeCommand::Promote { node }),
        7 => Command::Node(NodeCommand::SettleDeparture { node: NodeId(1 + rng.below(5)) }),
        _ => Command::Cluster(ClusterCommand::RaiseVersion {
            version: state::VERSION_NEWEST + u32::try_from(rng.below(3)).unwrap_or(0),
        }),
    }
}

fn principal_command(world: &mut World, view: &State) -> Command {
    let rng = &mut world.rng;
    let spki = SpkiHash([u8::try_from(0x80 + rng.below(32)).unwrap_or(0); 32]);
    let workload = format!("spiffe://{TRUST_DOMAIN}/ns/pay/api");
    let grantee = match SpiffeId::parse(&workload) {
        Ok(id) if rng.chance(30) => Principal::Workload(id),
        _ => Principal::Operator(operator(rng)),
    };
    let scope = if rng.chance(60) { Scope::Cluster } else { Scope::Namespace(namespace(rng)) };
    let binding = if rng.chance(30) {
        Binding { principal: Principal::Agent(agent(rng)), role: Role::Deliverer, scope }
    } else {
        Binding { principal: grantee, role: *rng.pick(&[Role::Admin, Role::Admin, Role::KeyUser]), scope }
    };
    let expires = view.time().after(Millis(1 + rng.below(86_400_000)));
    match rng.below(7) {
        0 => Command::Operator(OperatorCommand::Enroll { name: operator(rng), spki, expires }),
        6 => {
            let seal_proof = seal_proof(NodeId(1 + rng.below(3)));
            let root_epoch = view.root_epoch() + u32::from(rng.chance(10));
            Command::Operator(OperatorCommand::Recover { name: operator(rng), spki, expires, seal_proof, root_epoch })
        }
        1 => Command::Operator(OperatorCommand::Revoke { name: operator(rng) }),
        2..=3 => Command::Role(RoleCommand::Grant(binding)),
        _ => Command::Role(RoleCommand::Revoke(binding)),
    }
}

fn authority_command(world: &mut World, view: &State) -> Command {
    let now = view.now();
    let due = view.authority_steps_due(now).first().copied();
    let rng = &mut world.rng;
    let authorities: Vec<SpkiHash> = view.authorities().map(|authority| authority.key).collect();
    let step = *rng.pick(&[AuthorityStep::Activate, AuthorityStep::Drain, AuthorityStep::Retire]);
    match due {
        Some((authority, ca::Step::Activate)) => {
            Command::Authority(AuthorityCommand::Advance { authority, step: AuthorityStep::Activate })
        }
        Some((authority, ca::Step::Drain)) => {
            Command::Authority(AuthorityCommand::Advance { authority, step: AuthorityStep::Drain })
        }
        Some((authority, ca::Step::Retire)) => {
            Command::Authority(AuthorityCommand::Advance { authority, step: AuthorityStep::Retire })
        }
        _ if rng.chance(5) => Command::Authority(AuthorityCommand::Rotate),
        _ if rng.chance(20) => crate::svid_root::command(rng, view),
        _ if !authorities.is_empty() && rng.chance(5) => {
            Command::Authority(AuthorityCommand::Taint { authority: *rng.pick(&authorities), force: rng.chance(20) })
        }
        _ if !authorities.is_empty() && rng.chance(30) => {
            Command::Authority(AuthorityCommand::Advance { authority: *rng.pick(&authorities), step })
        }
        _ => {
            let number = rng.index(AUTHORITIES.len());
            let certificate = rng.pick(AUTHORITIES.get(number..=number).unwrap_or(AUTHORITIES)).to_vec();
            let node = view.nodes_needing_authority(now).first().copied().unwrap_or(NodeId(1 + rng.below(3)));
            let jwt_key = jwt_public_key(number);
            let generated = generated_at(number);
            let not_after = expires_at(number);
            Command::Authority(AuthorityCommand::Publish { node, certificate, jwt_key, generated, not_after })
        }
    }
}

fn namespace_command(rng: &mut Rng, view: &State) -> Command {
    let name = namespace(rng);
    let settings = NamespaceSettings {
        min_rotation_period: Millis(600_000 + rng.below(600_000)),
        dns_suffixes: if rng.chance(50) { vec!["pay.example".to_owned()] } else { Vec::new() },
        min_waiting_period: Millis(rng.below(3) * 5_000),
        keys_max: rng.chance(20).then_some(2),
        entries_max: rng.chance(20).then_some(2),
        selectors: if rng.chance(20) { vec!["unix:gid:7".to_owned()] } else { Vec::new() },
        denied_profiles: Profile::ALL.into_iter().filter(|_| rng.chance(10)).collect(),
        ..NamespaceSettings::default()
    };
    if rng.chance(30) {
        return match rng.below(5) {
            // Restore more often than destroy, because other commands cannot do anything in a destroyed namespace.
            0 => {
                let waiting_period = rng.chance(90).then(|| Millis(rng.below(4) * 5_000));
                Command::Namespace(NamespaceCommand::Destroy {
                    name,
                    waiting_period,
                    urgent: rng.chance(50),
                    force: rng.chance(70),
                })
            }
            1 => Command::Namespace(NamespaceCommand::ExecuteDestruction { name }),
            _ => {
                let closed = view.namespaces().find(|(name, _)| view.check_not_closed(name).is_err());
                Command::Namespace(NamespaceCommand::Restore {
                    name: closed.map_or(name, |(closed, _)| closed.clone()),
                })
            }
        };
    }
    if rng.chance(60) {
        let id = KeyId(rng.bytes());
        let kek_wrapped = wrapped_under(view.root_epoch(), rng.bytes());
        Command::Namespace(NamespaceCommand::Create { name, id, settings, kek_wrapped })
    } else {
        Command::Namespace(NamespaceCommand::Update { name, settings })
    }
}
