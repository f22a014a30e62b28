//! Fuzz targets for replicated data. A panic in `apply` stops all nodes at once, so every decodable proposal must be
//! either applied or refused.

use ::kms::{ActivityKind, Algorithm, KeySettings, RotationCause, VersionActivity, WrappedMaterial};
use ::state::{
    AgentCommand, AliasCommand, AuthorityCommand, AuthorityStep, ClusterCommand, Command, Entry, EntryBatch, EntryBody,
    EntryCommand, IdempotencyKey, JoinKind, JoinTokenCommand, KeyCommand, KeyTransfer, NamespaceCommand,
    NamespaceSettings, NewCluster, NewGeneration, NodeCommand, NodeInfo, NodeReport, OperatorCommand,
    PeerUnsealCommand, Proposal, RoleCommand, RootKeyCommand, SealProof, State, UsageCommand, read_snapshot,
    write_snapshot,
};
use ::types::{
    AgentName, AliasName, Binding, ClusterId, EntryName, Generation, KeyId, KeyName, Millis, NamespaceName, NodeId,
    OperatorName, Principal, RequestId, Revision, Role, RootId, Scope, SpkiHash, Time, TokenId, TrustDomain,
};

use crate::Target;

/// A sequence of log entries, applied to a newly initialized cluster.
pub(super) const PROPOSAL: Target = Target::new("state-proposal", proposals, || {
    let single_commands: Vec<Vec<u8>> =
        commands().into_iter().map(|command| encode_proposal(&proposal(command))).collect();
    let sequence = commands().into_iter().take(10).flat_map(|command| encode_proposal(&proposal(command))).collect();
    let kmip = kmip_commands().into_iter().flat_map(|command| encode_proposal(&proposal(command))).collect();
    single_commands.into_iter().chain([sequence, kmip]).collect()
})
.spare_bytes(2 << 20);

/// The state as serialized in snapshots and backups.
pub(super) const SNAPSHOT: Target = Target::new("state-snapshot", snapshot, || {
    let mut state = initialized_state();
    for (index, command) in (2..).zip(commands()) {
        apply(&mut state, index, proposal(command));
    }
    vec![encode_snapshot(&State::new()), encode_snapshot(&initialized_state()), encode_snapshot(&state)]
})
.bytes_max(16_384)
.spare_bytes(4 << 20);

const INIT_TIME: Time = Time(1_795_305_600_000);

fn namespace() -> NamespaceName {
    NamespaceName::default_namespace()
}

fn node_info() -> NodeInfo {
    NodeInfo {
        spki: SpkiHash([4; 32]),
        peer_address: "127.0.0.1:7444".to_owned(),
        api_address: "127.0.0.1:7443".to_owned(),
        seals: [::state::SealKind::File].into(),
    }
}

fn initialized_state() -> State {
    let command = Command::Cluster(ClusterCommand::Init(NewCluster {
        cluster: ClusterId([1; 16]),
        trust_domain: TrustDomain::parse("example.org").unwrap(),
        cluster_spki: vec![2; 91],
        cluster_key_wrapped: vec![3; 64],
        node: NodeId(1),
        info: node_info(),
        operator: OperatorName::parse("root").unwrap(),
        operator_spki: SpkiHash([5; 32]),
        operator_expires: INIT_TIME.after(::types::limits::ENROLLMENT_TTL_MAX),
        namespace_kek_wrapped: vec![6; 64],
        namespace_id: KeyId([7; 16]),
        version: ::state::VERSION_NEWEST,
    }));
    let mut state = State::new();
    let proposal = Proposal::new(Principal::LocalAdmin, INIT_TIME, command);
    state.apply(&Entry { index: 1, proposal }).reply.unwrap();
    state
}

fn proposal(command: Command) -> Proposal {
    let preconditions = Some(State::new().preconditions(&command, Time::NEVER));
    let request = Some(IdempotencyKey {
        id: RequestId([0x01, 0x9f, 0, 0, 0, 0, 0x70, 0, 0x80, 0, 0, 0, 0, 0, 0, 1]),
        body_hash: [8; 32],
    });
    let actor = match &command {
        Command::Node(NodeCommand::Report(_))
        | Command::Authority(AuthorityCommand::Publish { .. })
        | Command::RootKey(RootKeyCommand::Stage { .. })
        | Command::Usage(UsageCommand::Lease { .. })
        | Command::Usage(UsageCommand::Count { .. })
        | Command::Audit(_)
        | Command::Cluster(ClusterCommand::SettleLease { .. }) => {
            let uptime = Some(::state::Uptime { process: 1, elapsed: Millis::from_secs(1) });
            return Proposal { uptime, ..Proposal::new(Principal::Node(NodeId(1)), INIT_TIME, command) };
        }
        Command::Node(NodeCommand::RedeemToken { .. }) | Command::Agent(AgentCommand::RedeemToken { .. }) => {
            Principal::JoinToken
        }
        _ => Principal::Operator(OperatorName::parse("root").unwrap()),
    };
    // Derive the request ID from the command, so that different commands are not treated as retries.
    let mut request = request;
    if let Some(request) = &mut request {
        let digest = ::crypto::hash::sha256(format!("{command:?}").as_bytes());
        request.id.0[9..].copy_from_slice(&digest[..7]);
    }
    Proposal { request, preconditions, ..Proposal::new(actor, INIT_TIME, command) }
}

/// Encodes a proposal after its two-byte length.
fn encode_proposal(proposal: &Proposal) -> Vec<u8> {
    let bytes = ::state::codec::encode_proposal(proposal);
    [&u16::try_from(bytes.len()).unwrap().to_be_bytes()[..], &bytes].concat()
}

/// Returns sample commands of most types. The first commands depend on their predecessors.
fn commands() -> Vec<Command> {
    let body = || EntryBody {
        path: "/ns/default/api".to_owned(),
        parent: ::ca::Parent::parse("node-1").unwrap(),
        selectors: vec!["unix:uid:1".to_owned()],
        svid_ttl: Millis::from_hours(1),
        dns_names: Vec::new(),
        hint: String::new(),
        expires: None,
        labels: types::Labels::default(),
        federates_with: std::collections::BTreeSet::new(),
        mesh: None,
        jwt_svid_ttl: None,
    };
    let root = || OperatorName::parse("root").unwrap();
    let report = NodeReport {
        node: NodeId(1),
        clock: INIT_TIME.after(Millis::from_hours(2)),
        is_clock_unset: false,
        audit_size: 3,
        audit_root: [1; 32],
        api_address: "127.0.0.1:7443".to_owned(),
        max_version: ::state::VERSION_NEWEST,
        serves_bundle: false,
        state_hash: None,
    };
    let binding = || Binding {
        principal: Principal::Operator(root()),
        role: Role::KeyAdmin,
        scope: Scope::Namespace(namespace()),
    };
    let token = TokenId([9; 16]);
    let secret_hash = [7; 32];
    let spki = SpkiHash([6; 32]);
    let expires = INIT_TIME.after(Millis::from_hours(1));
    let mut all = key_commands();
    all.extend([
        Command::Entry(EntryCommand::Create {
            namespace: namespace(),
            name: EntryName::parse("api").unwrap(),
            body: body(),
        }),
        Command::Entry(EntryCommand::Update {
            namespace: namespace(),
            name: EntryName::parse("api").unwrap(),
            body: body(),
        }),
        Command::Entry(EntryCommand::WriteBatch(EntryBatch {
            namespace: namespace(),
            deletes: vec![EntryName::parse("api").unwrap()],
            updates: Vec::new(),
            creates: vec![(EntryName::parse("web").unwrap(), body())],
        })),
        Command::Entry(EntryCommand::Delete { namespace: namespace(), name: EntryName::parse("web").unwrap() }),
        Command::JoinToken(JoinTokenCommand::Create {
            id: token,
            secret_hash,
            kind: JoinKind::Node,
            expires,
            allowed_namespaces: Vec::new(),
        }),
        Command::Node(NodeCommand::RedeemToken {
            token,
            secret_hash,
            info: NodeInfo { spki, ..node_info() },
            learner: false,
        }),
        Command::Namespace(NamespaceCommand::Create {
            name: NamespaceName::parse("pay").unwrap(),
            id: KeyId([8; 16]),
            settings: NamespaceSettings {
                dns_suffixes: vec!["pay.example".to_owned()],
                ..NamespaceSettings::default()
            },
            kek_wrapped: vec![6; 64],
        }),
        Command::Operator(OperatorCommand::Enroll { name: OperatorName::parse("bob").unwrap(), spki, expires }),
        Command::Role(RoleCommand::Grant(binding())),
        Command::Role(RoleCommand::Revoke(binding())),
        Command::Role(RoleCommand::GrantUntil(binding(), expires)),
        Command::Group(::state::GroupCommand::Create {
            name: ::types::GroupName::parse("sre").unwrap(),
            members: [::types::Member::Principal(Principal::Operator(root()))].into(),
            description: "on call".to_owned(),
        }),
        Command::Policy(::state::PolicyCommand::Apply {
            namespace: Some(namespace()),
            set: [(::types::PolicyName::parse("base").unwrap(), "// text".to_owned())].into(),
            delete: std::collections::BTreeSet::new(),
        }),
        Command::Node(NodeCommand::Report(report)),
        Command::Agent(AgentCommand::RedeemToken { token, secret_hash, spki, expires }),
    ]);
    all.extend(admin_commands(spki, expires));
    all.extend(lifecycle_commands());
    all
}

/// Returns commands that cover a key's lifecycle.
fn key_commands() -> Vec<Command> {
    let key = || KeyName::parse("orders").unwrap();
    let material = || WrappedMaterial::symmetric([&[1, 0, 0, 0, 1][..], &[2; 81]].concat());
    let settings = {
        let limits = ::kms::UsageLimits { uses: Some(5_000), bytes: Some(5_000_000) };
        let usage = ::kms::UsagePolicy { rotate_after: limits, usage_limit: limits };
        KeySettings { usage, ..KeySettings::with_rotation_period(Some(Millis::from_days(1))) }
    };
    vec![
        Command::Key(KeyCommand::Create {
            namespace: namespace(),
            name: key(),
            id: KeyId([3; 16]),
            algorithm: Algorithm::Aes256Gcm,
            settings,
            material: material(),
        }),
        Command::Key(KeyCommand::AddVersion {
            namespace: namespace(),
            name: key(),
            expected_last_version: 1,
            cause: RotationCause::Schedule,
            material: material(),
        }),
        Command::Key(KeyCommand::AddVersion {
            namespace: namespace(),
            name: key(),
            expected_last_version: 2,
            cause: RotationCause::Operator,
            material: WrappedMaterial {
                origin: ::kms::Origin::Imported { wrapping_key: KeyId([4; 16]), wrapping_version: 1 },
                check_value: ::kms::CheckValue::from_public_key(b"any"),
                ..material()
            },
        }),
        Command::Usage(UsageCommand::Lease {
            node: NodeId(1),
            namespace: namespace(),
            name: key(),
            version: 1,
            min_block: ::kms::Usage { uses: 1, bytes: 100 },
        }),
        Command::Usage(UsageCommand::Count {
            node: NodeId(1),
            start: 0,
            end: 1,
            through: INIT_TIME,
            uses: vec![(KeyId([3; 16]), 1, VersionActivity::new(ActivityKind::Process, 1, INIT_TIME))],
        }),
        Command::Audit(::state::AuditCommand::Archived { log: ::audit::LogName::Cluster, start: 0, end: 1 }),
        Command::Audit(::state::AuditCommand::Prune {
            log: ::audit::LogName::Cluster,
            start: ::audit::Frontier::from_peak_bytes(1, &[1; 32]).unwrap(),
            cause: ::state::PruneCause::Age,
        }),
        Command::Audit(::state::AuditCommand::Delivered {
            sink: "siem".to_owned(),
            cursors: [(::audit::LogName::Cluster, 1)].into(),
        }),
        Command::Key(KeyCommand::SetEnabled { namespace: namespace(), name: key(), version: Some(1), enabled: false }),
        Command::Key(KeyCommand::Destroy {
            namespace: namespace(),
            name: key(),
            version: Some(1),
            urgent: false,
            force: false,
        }),
    ]
}

/// Returns commands that create a KMIP object, change it and destroy it.
fn kmip_commands() -> Vec<Command> {
    use ::kms::kmip::{Attribute, KmipChange, Tag, attribute};
    let name = || KeyName::parse("kmip-1").unwrap();
    let create = KeyCommand::Create {
        namespace: namespace(),
        name: name(),
        id: KeyId([0x4b; 16]),
        algorithm: Algorithm::KmipAes,
        settings: KeySettings { kmip: Some(Box::new(super::kmip::sample_object())), ..KeySettings::default() },
        material: WrappedMaterial::symmetric(vec![2; 81]),
    };
    let reason = Attribute::new(attribute::REVOCATION_REASON, vec![Tag::REVOCATION_REASON_CODE.with(2_u32)]);
    let changes = [KmipChange::Add(Attribute::new("x-b", "b")), KmipChange::Revoke(vec![reason]), KmipChange::Destroy];
    let changes = changes.map(|change| KeyCommand::ChangeKmip { namespace: namespace(), name: name(), change });
    [create].into_iter().chain(changes).map(Command::Key).collect()
}

/// Returns commands for aliases, pre-active versions and scheduled destruction.
fn lifecycle_commands() -> Vec<Command> {
    let key = || KeyName::parse("orders").unwrap();
    let alias = || AliasName::parse("current").unwrap();
    let pay = || NamespaceName::parse("pay").unwrap();
    let material = WrappedMaterial::symmetric([&[1, 0, 0, 0, 1][..], &[2; 81]].concat());
    vec![
        Command::Alias(AliasCommand::Create { namespace: namespace(), name: alias(), key: key() }),
        Command::Alias(AliasCommand::Update { namespace: namespace(), name: alias(), key: key() }),
        Command::Alias(AliasCommand::Delete { namespace: namespace(), name: alias() }),
        Command::Key(KeyCommand::AddPreActiveVersion {
            namespace: namespace(),
            name: key(),
            expected_last_version: 2,
            material,
        }),
        Command::Key(KeyCommand::ActivateVersion { namespace: namespace(), name: key(), version: 3 }),
        Command::Key(KeyCommand::Restore { namespace: namespace(), name: key(), version: Some(1) }),
        Command::Key(KeyCommand::ExecuteDestruction { namespace: namespace(), name: key(), version: None }),
        Command::Namespace(NamespaceCommand::Destroy {
            name: pay(),
            waiting_period: Some(Millis::from_days(7)),
            urgent: true,
            force: false,
        }),
        Command::Namespace(NamespaceCommand::Restore { name: pay() }),
        Command::Namespace(NamespaceCommand::ExecuteDestruction { name: pay() }),
    ]
}

fn admin_commands(spki: SpkiHash, expires: Time) -> Vec<Command> {
    let node = NodeId(2);
    let root = OperatorName::parse("root").unwrap();
    let key = KeyName::parse("orders").unwrap();
    vec![
        Command::Agent(AgentCommand::AckBundle {
            agent: AgentName::parse("node-1").unwrap(),
            sequence: u64::MAX,
            tainted_replaced: true,
        }),
        Command::Authority(AuthorityCommand::Advance { authority: spki, step: AuthorityStep::Activate }),
        Command::Authority(AuthorityCommand::Taint { authority: spki, force: true }),
        Command::Authority(AuthorityCommand::Rotate),
        Command::Agent(AgentCommand::Prune { name: AgentName::parse("node-1").unwrap() }),
        Command::Agent(AgentCommand::Revoke { name: AgentName::parse("node-1").unwrap(), ban: false }),
        Command::Authority(AuthorityCommand::Publish {
            node: NodeId(1),
            certificate: vec![0x30, 0],
            jwt_key: vec![4; 65],
            generated: INIT_TIME,
            not_after: expires,
        }),
        Command::Node(NodeCommand::Remove {
            node,
            final_audit_size: Some(3),
            copied_head: None,
            forced: true,
            compromised: true,
        }),
        Command::Node(NodeCommand::Promote { node }),
        Command::Cluster(ClusterCommand::RaiseVersion { version: 1 }),
        Command::Cluster(ClusterCommand::SetLease { duration: Millis::from_secs(10) }),
        Command::Cluster(ClusterCommand::SettleLease { revision: Revision(1) }),
        Command::Cluster(ClusterCommand::SetLimits(state::ClusterLimits { agents: 200_000, ..Default::default() })),
        Command::Cluster(ClusterCommand::OpenGeneration(NewGeneration {
            generation: Generation::FIRST,
            backup_hash: Some([1; 32]),
            info: node_info(),
            compromised: true,
            quarantine: None,
            replayed_count: 0,
            audit_copies: Vec::new(),
            marker: None,
        })),
        Command::Namespace(NamespaceCommand::Release { name: namespace() }),
        Command::Node(NodeCommand::ReportErasure { node: NodeId(1), through: Revision(u64::MAX) }),
        Command::Node(NodeCommand::SettleDeparture { node }),
        Command::RootKey(RootKeyCommand::Rotate { quorum: Some(vec![1, 2]) }),
        Command::RootKey(RootKeyCommand::Stage { epoch: 2, id: RootId([2; 16]) }),
        Command::RootKey(RootKeyCommand::Confirm { node: NodeId(1), epoch: 2, id: RootId([2; 16]) }),
        Command::RootKey(RootKeyCommand::Activate {
            epoch: 2,
            id: RootId([2; 16]),
            keks_wrapped: vec![(namespace(), vec![6; 64])],
            cluster_key_wrapped: vec![3; 64],
        }),
        Command::RootKey(RootKeyCommand::CancelRotation),
        Command::Operator(OperatorCommand::Recover {
            name: root.clone(),
            spki,
            expires,
            seal_proof: SealProof {
                node: NodeId(1),
                slot: 1,
                kind: ::state::SealKind::File,
                description: "file".to_owned(),
            },
            root_epoch: 1,
        }),
        Command::PeerUnseal(PeerUnsealCommand::SetEnabled { enabled: true }),
        Command::PeerUnseal(PeerUnsealCommand::Approve { node }),
        Command::PeerUnseal(PeerUnsealCommand::TransferRootKey(KeyTransfer {
            node,
            leader: NodeId(1),
            address: "127.0.0.1".to_owned(),
            address_verified: true,
        })),
        Command::PeerUnseal(PeerUnsealCommand::CancelGrant { node }),
        Command::JoinToken(JoinTokenCommand::Revoke { id: TokenId([9; 16]) }),
        Command::Node(NodeCommand::Update {
            node,
            change: ::state::NodeChange::Addresses { peer: "a:1".to_owned(), api: "a:2".to_owned() },
        }),
        Command::Key(KeyCommand::Update { namespace: namespace(), name: key, change: ::kms::KeyChange::default() }),
        Command::Operator(OperatorCommand::Suspend { name: OperatorName::parse("bob").unwrap() }),
        Command::Operator(OperatorCommand::Resume { name: OperatorName::parse("bob").unwrap() }),
        Command::Operator(OperatorCommand::Revoke { name: root }),
    ]
}

fn apply(state: &mut State, index: u64, mut proposal: Proposal) {
    // Recompute the preconditions from the current state. Otherwise a mutated proposal would always fail them.
    if proposal.preconditions.is_some() {
        proposal.preconditions = Some(state.preconditions(&proposal.command, Time::NEVER));
    }
    let size_before = state.audit_frontier().size();
    let outcome = state.apply(&Entry { index, proposal });
    if let Some(record) = &outcome.record {
        assert_eq!(record.index, size_before);
        let parsed = ::audit::Record::from_leaf(&record.bytes).expect("audit record should parse");
        assert_eq!(parsed.to_leaf(), record.bytes);
    }
    assert!(outcome.reply.is_ok() || outcome.effects.is_empty(), "refused proposal has side effects");
}

fn proposals(input: &[u8]) {
    let mut state = initialized_state();
    let mut rest = input;
    let mut index = 1;
    while let Some((length, after)) = rest.split_first_chunk()
        && let Some((bytes, remaining)) = after.split_at_checked(usize::from(u16::from_be_bytes(*length)))
        && let Ok(proposal) = ::state::codec::decode_proposal(bytes)
    {
        index += 1;
        apply(&mut state, index, proposal);
        if remaining.is_empty() || index > 24 {
            break;
        }
        rest = remaining;
    }
    if index > 1 {
        // The resulting state must round-trip through a snapshot with the same hash and bytes.
        let bytes = encode_snapshot(&state);
        let restored = read_snapshot(&mut bytes.as_slice()).expect("snapshot should parse");
        assert_eq!(restored.hash(), state.hash());
        assert_eq!(encode_snapshot(&restored), bytes);
    }
}

fn encode_snapshot(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_snapshot(state, &mut |chunk| {
        bytes.extend_from_slice(chunk);
        Ok(())
    })
    .unwrap();
    bytes
}

fn snapshot(input: &[u8]) {
    if let Ok(state) = read_snapshot(&mut { input }) {
        assert_eq!(read_snapshot(&mut encode_snapshot(&state).as_slice()).unwrap().hash(), state.hash());
        let _ = state.check();
    }
}
