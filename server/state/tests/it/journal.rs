//! Tests of restoring a backup with a revocation journal. Destructions and revocations made after the backup stay in
//! effect, and an incomplete journal causes a quarantine.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use crate::common::{Cluster, INIT_TIME, edge, entry_body, key, new_generation, proposal, request_id};
use audit::{JournalError, JournalEvent, JournalLine, JournalPosition, VerifiedJournal};
use kms::{RotationCause, VersionState};
use state::rows::QuarantineReason;
use state::{
    AgentCommand, AuthorityCommand, ClusterCommand, Command, CredentialError, EntryBody, EntryCommand, IdempotencyKey,
    JoinKind, JoinTokenCommand, KeyCommand, NamespaceCommand, NamespaceSettings, NewGeneration, NodeCommand,
    OperatorCommand, Proposal, Reply, RoleCommand, SealProof, State,
};
use types::limits::{DESTROYED_KEY_RETENTION, ENROLLMENT_TTL_MAX, KEY_VERSION_STEP};
use types::{
    AgentName, Binding, ClusterId, EntryName, Generation, KeyId, Millis, NamespaceName, NodeId, OperatorName,
    Principal, Profile, Reason, Revision, Role, Scope, SpkiHash, Time, TokenId,
};

fn ns() -> NamespaceName {
    NamespaceName::default_namespace()
}

pub(crate) fn create(cluster: &mut Cluster, name: &str, id: u8) {
    if cluster.state.namespace(&ns()).expect("row exists").settings.min_waiting_period > Millis::ZERO {
        cluster.allow_immediate_destruction();
    }
    let command = Command::Key(KeyCommand::Create {
        namespace: ns(),
        name: key(name),
        id: KeyId([id; 16]),
        algorithm: kms::Algorithm::Aes256Gcm,
        settings: kms::KeySettings { waiting_period: Some(Millis::ZERO), ..kms::KeySettings::default() },
        material: kms::WrappedMaterial::symmetric(vec![id; 81]),
    });
    cluster.execute(command).expect("create key");
}

fn rotate(cluster: &mut Cluster, name: &str, expect_last: u32) {
    let (name, cause, material) = (key(name), RotationCause::Operator, kms::WrappedMaterial::symmetric(vec![7; 81]));
    cluster
        .execute(KeyCommand::AddVersion { namespace: ns(), name, expected_last_version: expect_last, cause, material })
        .expect("add version");
}

fn destroy(cluster: &mut Cluster, name: &str, version: Option<u32>) {
    let (namespace, name) = (ns(), key(name));
    let disable = Command::Key(KeyCommand::SetEnabled { namespace, name, version, enabled: false });
    cluster.execute(disable.clone()).expect("disabled");
    let Command::Key(KeyCommand::SetEnabled { namespace, name, version, .. }) = disable else {
        unreachable!("command was built as `SetKeyEnabled`")
    };
    cluster.execute(KeyCommand::Destroy { namespace, name, version, urgent: false, force: false }).expect("destroyed");
}

fn bob() -> OperatorName {
    OperatorName::parse("bob").expect("valid name")
}

fn web() -> EntryName {
    EntryName::parse("web").expect("valid name")
}

const BOB: SpkiHash = SpkiHash([0xb0; 32]);
const EDGE: SpkiHash = SpkiHash([0xe0; 32]);

fn enroll(cluster: &mut Cluster, name: OperatorName, spki: SpkiHash, expires: Time) {
    cluster.execute(OperatorCommand::Enroll { name, spki, expires }).expect("enrolled");
}

fn enroll_agent(cluster: &mut Cluster, name: AgentName, spki: SpkiHash) {
    let (id, kind) = (TokenId(spki.0[..16].try_into().expect("slice has 16 bytes")), JoinKind::Agent(name));
    let expires = INIT_TIME.after(Millis::from_hours(1));
    cluster
        .execute(JoinTokenCommand::Create { id, secret_hash: [1; 32], kind, expires, allowed_namespaces: Vec::new() })
        .expect("create join token");
    let redeem = Command::Agent(AgentCommand::RedeemToken { token: id, secret_hash: [1; 32], spki, expires });
    cluster.propose(proposal(Principal::JoinToken, redeem)).reply.expect("enrolled");
}

fn key_user_binding(principal: Principal) -> Binding {
    Binding { principal, role: Role::KeyUser, scope: Scope::Namespace(ns()) }
}

fn set_dns_suffixes(suffixes: &[&str]) -> Command {
    let dns_suffixes = suffixes.iter().map(|suffix| (*suffix).to_owned()).collect();
    let min_waiting_period = Millis::ZERO;
    let new_settings = NamespaceSettings { dns_suffixes, min_waiting_period, ..NamespaceSettings::default() };
    Command::Namespace(NamespaceCommand::Update { name: ns(), settings: new_settings })
}

fn web_entry(svid_ttl: Millis) -> EntryBody {
    let selectors = vec!["unix:uid:1".to_owned()];
    EntryBody { selectors, svid_ttl, ..entry_body("/ns/default/web", ca::Parent::Agent(edge())) }
}

/// Returns a cluster with three keys, an operator, an agent, a role binding, a registration entry and two DNS suffixes.
fn populated_cluster() -> Cluster {
    let mut cluster = Cluster::initialized();
    create(&mut cluster, "orders", 1);
    rotate(&mut cluster, "orders", 1);
    create(&mut cluster, "bills", 2);
    create(&mut cluster, "mails", 4);
    rotate(&mut cluster, "mails", 1);
    enroll(&mut cluster, bob(), BOB, INIT_TIME.after(ENROLLMENT_TTL_MAX));
    cluster.execute(RoleCommand::Grant(key_user_binding(Principal::Operator(bob())))).expect("granted");
    enroll_agent(&mut cluster, edge(), EDGE);
    cluster.execute(set_dns_suffixes(&["a.example", "b.example"])).expect("updated");
    let body = web_entry(Millis::from_hours(1));
    cluster.execute(EntryCommand::Create { namespace: ns(), name: web(), body }).expect("registered");
    cluster
}

fn disable(cluster: &mut Cluster, name: &str, version: Option<u32>) {
    let command = Command::Key(KeyCommand::SetEnabled { namespace: ns(), name: key(name), version, enabled: false });
    cluster.execute(command).expect("disabled");
}

/// Destroys keys and revokes principals, as the changes made after the backup.
fn apply_later_revocations(cluster: &mut Cluster) {
    destroy(cluster, "orders", Some(1));
    destroy(cluster, "bills", None);
    create(cluster, "later", 3);
    destroy(cluster, "later", None);
    cluster.execute(OperatorCommand::Revoke { name: bob() }).expect("revoked");
    cluster.execute(AgentCommand::Revoke { name: edge(), ban: true }).expect("revoked");
}

/// Builds the revocation journal that a node would write from `state`, ending with a `Mark` record at log index `upto`.
pub(crate) fn build_journal(state: &State, upto: u64) -> VerifiedJournal {
    let mut records: Vec<_> = state.pending_journal_records((Generation::NONE, 0)).into_iter().collect();
    let marker =
        |index, fact| state::PendingJournalRecord { generation: state.generation(), index, at: INIT_TIME, fact };
    records.insert(
        0,
        state::PendingJournalRecord { generation: Generation::FIRST, ..marker(0, JournalEvent::Start(vec![2; 91])) },
    );
    records.push(marker(upto, JournalEvent::Mark));
    let line = |(number, record): (usize, state::PendingJournalRecord)| JournalLine {
        number: number as u64,
        previous: [0; 32],
        cluster: ClusterId([1; 16]),
        generation: record.generation,
        index: record.index,
        at: record.at,
        event: record.fact,
    };
    let lines: Vec<_> = records.into_iter().enumerate().map(line).collect();
    let last = (state.generation(), upto);
    let end = JournalPosition { last, last_mark: last, ..JournalPosition::START };
    VerifiedJournal { lines, end, torn_bytes: 0 }
}

pub(crate) fn reconcile(backup: &State, journal: VerifiedJournal) -> state::ReconciledBackup {
    backup.reconcile_with_journals(&[(journal, None)]).expect("journal belongs to this cluster")
}

/// Completes the restore by starting the next cluster generation from the backup with its journal applied.
pub(crate) fn open_next_generation(reconciled: state::ReconciledBackup, spki: u8) -> Cluster {
    let generation = reconciled.state.next_generation(reconciled.latest_generation).expect("generation is in range");
    let new = new_generation(generation, SpkiHash([spki; 32]), reconciled.quarantine);
    let open =
        ClusterCommand::OpenGeneration(NewGeneration { replayed_count: reconciled.replayed_count, ..new }).into();
    let index = reconciled.state.index();
    let mut cluster = Cluster { state: reconciled.state, index };
    cluster.propose(proposal(Principal::LocalAdmin, open)).reply.expect("opened");
    cluster.state.check().expect("consistent");
    cluster
}

#[test]
fn journal_replays_destructions_and_revocations() {
    let mut cluster = populated_cluster();
    let backup = cluster.state.clone();
    apply_later_revocations(&mut cluster);
    let reconciled = reconcile(&backup, build_journal(&cluster.state, cluster.index));
    assert_eq!(reconciled.quarantine, None);
    let state = reconciled.state;
    state.check().expect("consistent");
    let usable = |id: u8, version| {
        let row = state.key_version(&KeyId([id; 16]), version).expect("row exists");
        row.state != VersionState::Destroyed || !row.wrapped.is_empty()
    };
    assert!(!usable(1, 1) && usable(1, 2), "only version 1 should be destroyed");
    let refusal = state.key(&ns(), &key("bills")).expect("tombstone exists").check_usable().expect_err("destroyed");
    assert_eq!(refusal.reason, Reason::KeyDestroyed);
    assert!(!usable(2, 1) && state.key(&ns(), &key("later")).is_none());
    for spki in [BOB, EDGE] {
        assert_eq!(state.principal_by_spki(&spki, INIT_TIME), Err(CredentialError::Revoked));
        assert!(state.is_spki_revoked(&spki));
    }
    assert_eq!(state.bindings_of(&Principal::Operator(bob())).count(), 0);
    // Replaying the journal against the state that produced it changes nothing.
    let replayed = reconcile(&cluster.state, build_journal(&cluster.state, cluster.index));
    assert_eq!((replayed.replayed_count, replayed.quarantine), (0, None));
}

/// Covers a journal that starts, or catches up after months, only after the destroyed key's tombstone was removed.
#[test]
fn journal_covers_keys_with_removed_tombstones() {
    let mut cluster = populated_cluster();
    let backup = cluster.state.clone();
    destroy(&mut cluster, "orders", Some(1));
    destroy(&mut cluster, "orders", None);
    let (node, upto) = (NodeId(1), Revision(cluster.index));
    cluster
        .propose(proposal(Principal::Node(node), Command::Node(NodeCommand::ReportErasure { node, through: upto })))
        .reply
        .expect("erased");
    cluster.advance_to(INIT_TIME.after(DESTROYED_KEY_RETENTION));
    let remove = Command::Key(KeyCommand::ExecuteDestruction { namespace: ns(), name: key("orders"), version: None });
    cluster.propose(proposal(Principal::Node(node), remove)).reply.expect("retention period is over");
    create(&mut cluster, "orders", 5);
    let journal = build_journal(&cluster.state, cluster.index);
    let state = reconcile(&backup, journal.clone()).state;
    let refusal = state.key(&ns(), &key("orders")).expect("tombstone exists").check_usable().expect_err("destroyed");
    assert_eq!(refusal.reason, Reason::KeyDestroyed);
    assert!(state.all_versions(&KeyId([1; 16])).all(|(_, row)| row.wrapped.is_empty()));
    // A later key with the same name is not affected.
    let current = reconcile(&cluster.state, journal);
    assert_eq!((current.replayed_count, current.quarantine), (0, None));
}

#[test]
fn replayed_namespace_destruction_clears_scheduled_keys() {
    let mut cluster = populated_cluster();
    let one_day_minimum =
        NamespaceSettings { min_waiting_period: Millis::from_hours(24), ..NamespaceSettings::default() };
    cluster.execute(NamespaceCommand::Update { name: ns(), settings: one_day_minimum }).expect("updated");
    destroy(&mut cluster, "bills", None);
    disable(&mut cluster, "mails", Some(1));
    let version = Some(1);
    let destroy_version =
        Command::Key(KeyCommand::Destroy { namespace: ns(), name: key("mails"), version, urgent: false, force: false });
    cluster.execute(destroy_version).expect("scheduled");
    assert_eq!(cluster.state.destructions_due(Time::NEVER).count(), 2);
    let backup = cluster.state.clone();
    ["orders", "mails"].into_iter().for_each(|name| disable(&mut cluster, name, None));
    cluster.execute(set_dns_suffixes(&[])).expect("remove minimum waiting period");
    let destroy_namespace = Command::Namespace(NamespaceCommand::Destroy {
        name: ns(),
        waiting_period: Some(Millis::ZERO),
        urgent: false,
        force: false,
    });
    cluster.execute(destroy_namespace).expect("destroyed");
    let state = reconcile(&backup, build_journal(&cluster.state, cluster.index)).state;
    assert!(
        state.pending_clock_jump().is_none() && state.unconfirmed_clock_jump().is_none(),
        "a clock jump would make the next check vacuous"
    );
    assert_eq!(state.destructions_due(Time::NEVER).count(), 0, "the leader would propose these destructions forever");
    state.check().expect("consistent");
}

#[test]
fn journal_replays_restrictions_but_not_grants() {
    let mut cluster = populated_cluster();
    let backup = cluster.state.clone();
    let principal = Principal::Operator(bob());
    cluster.execute(RoleCommand::Revoke(key_user_binding(principal.clone()))).expect("revoke role");
    disable(&mut cluster, "bills", None);
    disable(&mut cluster, "mails", Some(1));
    cluster.execute(set_dns_suffixes(&["b.example"])).expect("updated");
    let body = web_entry(Millis::from_secs(600));
    cluster.execute(EntryCommand::Update { namespace: ns(), name: web(), body }).expect("updated");
    enroll(&mut cluster, bob(), BOB, INIT_TIME.after(Millis::from_hours(1)));
    // The journal replays revocations and never grants, so an admin must enable the key again after a restore.
    let enabled =
        Command::Key(KeyCommand::SetEnabled { namespace: ns(), name: key("bills"), version: None, enabled: true });
    cluster.execute(enabled).expect("enabled");

    let journal = build_journal(&cluster.state, cluster.index);
    let reconciled = reconcile(&backup, journal.clone());
    assert_eq!((reconciled.quarantine, reconciled.replayed_count), (None, 6));
    let state = &reconciled.state;
    assert_eq!(state.bindings_of(&principal).count(), 0);
    assert!(!state.key(&ns(), &key("bills")).expect("key exists").enabled);
    assert_eq!(state.key_version(&KeyId([4; 16]), 1).expect("row exists").state, VersionState::Disabled);
    assert_eq!(state.namespace(&ns()).expect("row exists").settings.dns_suffixes, ["b.example"]);
    assert!(state.entry(&ns(), &web()).is_none(), "entry changed after the backup and should be removed");
    assert_eq!(state.operator(&bob()).expect("row exists").expires, INIT_TIME.after(Millis::from_hours(1)));
    state.check().expect("consistent");

    // A backup taken after these changes already includes the re-enabled key and keeps it enabled.
    let later = reconcile(&cluster.state, build_journal(&cluster.state, cluster.index + 5));
    assert_eq!((later.quarantine, later.replayed_count), (None, 0));
    assert!(
        later.state.key(&ns(), &key("bills")).expect("key exists").enabled
            && later.state.entry(&ns(), &web()).is_some()
    );
}

#[test]
fn unchanged_entry_update_is_not_journaled() {
    let mut cluster = populated_cluster();
    let mut records_after_update = |svid_ttl| {
        let body = web_entry(svid_ttl);
        cluster.execute(EntryCommand::Update { namespace: ns(), name: web(), body }).expect("updated");
        cluster.state.pending_journal_records((Generation::FIRST, cluster.index - 1)).len()
    };
    assert_eq!(records_after_update(Millis::from_secs(900)), 1);
    assert_eq!(records_after_update(Millis::from_secs(900)), 0);
    assert_eq!(records_after_update(Millis::from_secs(600)), 1);
}

#[test]
fn denied_profile_stays_denied_after_restore() {
    let mut cluster = Cluster::initialized();
    let backup = cluster.state.clone();
    let denied = |profiles: &[Profile]| {
        let denied_profiles = profiles.iter().copied().collect();
        Command::Namespace(NamespaceCommand::Update {
            name: ns(),
            settings: NamespaceSettings { denied_profiles, ..Default::default() },
        })
    };
    let allowed_profiles = |state: &State| Profile::ALL.map(|profile| state.check_profile(&ns(), profile).is_ok());
    assert_eq!(allowed_profiles(&cluster.state), [true; 4]);
    cluster.execute(denied(&[Profile::JwtSvid, Profile::Client])).expect("denied");
    assert_eq!(allowed_profiles(&cluster.state), [true, false, true, false]);
    cluster.execute(denied(&[Profile::Client])).expect("allowed");
    assert_eq!(allowed_profiles(&cluster.state), [true, true, true, false]);
    let reconciled = reconcile(&backup, build_journal(&cluster.state, cluster.index));
    assert_eq!((reconciled.quarantine, reconciled.replayed_count), (None, 2));
    assert_eq!(
        allowed_profiles(&reconciled.state),
        [true, false, true, false],
        "journal must not allow a profile again"
    );
    reconciled.state.check().expect("consistent");
}

#[test]
fn tainted_authority_stays_untrusted_after_restore() {
    let mut cluster = populated_cluster();
    let generated = Time(cluster.state.time().as_unix_seconds() * 1_000);
    crate::time::publish_authority(&mut cluster, 9, generated).expect("published");
    let authority = cluster.state.authorities().next().expect("should be present").key;
    let backup = cluster.state.clone();
    cluster.execute(AuthorityCommand::Taint { authority, force: false }).expect("tainted");
    let reconciled = reconcile(&backup, build_journal(&cluster.state, cluster.state.index()));
    assert!(backup.authority(&authority).expect("row exists").is_in_bundle());
    assert!(!reconciled.state.authority(&authority).expect("row exists").is_in_bundle());
}

#[test]
fn replaced_keys_stay_revoked_after_restore() {
    let mut cluster = populated_cluster();
    let backup = cluster.state.clone();
    cluster.execute(OperatorCommand::Revoke { name: bob() }).expect("revoked");
    enroll(&mut cluster, bob(), SpkiHash([0xb1; 32]), INIT_TIME.after(ENROLLMENT_TTL_MAX));
    enroll_agent(&mut cluster, edge(), SpkiHash([0xe1; 32]));
    let state = reconcile(&backup, build_journal(&cluster.state, cluster.index)).state;
    assert!(state.is_spki_revoked(&BOB) && state.principal_by_spki(&BOB, INIT_TIME).is_err(), "revoked key");
    assert!(state.is_spki_revoked(&EDGE) && state.principal_by_spki(&EDGE, INIT_TIME).is_err(), "replaced key");
    // Replacing an agent's key does not ban the agent. The agent can join again with a join token and a new key.
    let mut cluster = open_next_generation(reconcile(&backup, build_journal(&cluster.state, cluster.index)), 0xee);
    enroll_agent(&mut cluster, edge(), SpkiHash([0xe2; 32]));
    assert!(cluster.state.principal_by_spki(&SpkiHash([0xe2; 32]), INIT_TIME).is_ok());
}

#[test]
fn replayed_destructions_use_new_generation_indexes() {
    let mut cluster = populated_cluster();
    let backup = cluster.state.clone();
    // Lengthen the log before the restore, so that its destructions have higher log indexes than the restored cluster
    // has reached.
    for _ in 0..50 {
        cluster.execute(set_dns_suffixes(&["a.example", "b.example"])).expect("updated");
    }
    apply_later_revocations(&mut cluster);
    let lost_index = cluster.index;
    let mut restored = open_next_generation(reconcile(&backup, build_journal(&cluster.state, lost_index)), 0xee);
    assert!(restored.index < lost_index, "new generation should have the shorter log");
    let mut destroyed_keys = Vec::new();
    for (revision, row) in restored.state.destructions() {
        assert!(
            revision.0 <= restored.index && revision.0 > backup.index(),
            "{revision:?} is not an index of the new generation"
        );
        destroyed_keys.push(row.key);
    }
    destroyed_keys.sort();
    assert_eq!(destroyed_keys, [KeyId([1; 16]), KeyId([2; 16])], "each destroyed key should have its own row");
    // The due erasure must refer to a log index that the restored cluster has reached, or it could never complete.
    let node = restored.state.nodes().next().expect("cluster has a node").0;
    let due = restored.state.erasure_due(node, Time::NEVER).expect("an erasure is due");
    assert!(due.0 <= restored.index);
    // A new destruction must not overwrite one replayed from the journal, even if both have the same log index.
    for number in 0x80.. {
        let (count, name) = (restored.state.destructions().count(), format!("k{number}"));
        create(&mut restored, &name, number);
        destroy(&mut restored, &name, None);
        assert_eq!(restored.state.destructions().count(), count + 1, "at {}", restored.index);
        if restored.index > lost_index {
            break;
        }
    }
}

#[test]
fn journal_older_than_backup_causes_quarantine() {
    let mut cluster = populated_cluster();
    let early = build_journal(&cluster.state, cluster.index);
    apply_later_revocations(&mut cluster);
    let backup = cluster.state.clone();
    let complete = build_journal(&cluster.state, cluster.index);
    assert_eq!(reconcile(&backup, early.clone()).quarantine, Some(QuarantineReason::JournalBehind));
    assert_eq!(reconcile(&backup, complete.clone()).quarantine, None, "journal as recent as the backup is sufficient");
    let corrupt = (complete.clone(), Some(JournalError::BrokenChain(9)));
    let quarantine_for =
        |journals: &[_]| backup.reconcile_with_journals(journals).expect("journal belongs to this cluster").quarantine;
    assert_eq!(quarantine_for(&[]), Some(QuarantineReason::NoJournal));
    assert_eq!(quarantine_for(std::slice::from_ref(&corrupt)), Some(QuarantineReason::JournalCorrupt));
    assert_eq!(quarantine_for(&[corrupt, (early, None), (complete, None)]), None, "one complete journal is sufficient");
}

#[test]
fn multiple_journals_are_all_replayed() {
    let mut cluster = populated_cluster();
    let backup = cluster.state.clone();
    destroy(&mut cluster, "bills", None);
    let old_leader_journal = build_journal(&cluster.state, cluster.index);
    cluster.execute(AgentCommand::Revoke { name: edge(), ban: true }).expect("revoked");
    let mut last = build_journal(&cluster.state, cluster.index);
    last.lines.retain(|line| !matches!(line.event, JournalEvent::Destroyed { .. }));
    let state = backup
        .reconcile_with_journals(&[(last, None), (old_leader_journal, None)])
        .expect("journals belong to this cluster")
        .state;
    assert!(state.key(&ns(), &key("bills")).expect("tombstone exists").check_usable().is_err());
    assert!(state.is_spki_revoked(&EDGE));
}

#[test]
fn journal_of_other_cluster_is_refused() {
    let cluster = populated_cluster();
    let mut other = build_journal(&cluster.state, cluster.index);
    for line in &mut other.lines {
        line.cluster = ClusterId([9; 16]);
    }
    let refusal =
        cluster.state.reconcile_with_journals(&[(other, None)]).expect_err("reconcile_with_journals should fail");
    assert_eq!(refusal.reason, Reason::PreconditionFailed);
}

#[test]
fn restore_without_admin_needs_seal_recovery() {
    let mut cluster = populated_cluster();
    let backup = cluster.state.clone();
    enroll(
        &mut cluster,
        OperatorName::parse("eve").expect("valid name"),
        SpkiHash([0x33; 32]),
        INIT_TIME.after(ENROLLMENT_TTL_MAX),
    );
    let eve = Principal::Operator(OperatorName::parse("eve").expect("valid name"));
    let admin = Binding { principal: eve, role: Role::Admin, scope: Scope::Cluster };
    cluster.execute(RoleCommand::Grant(admin)).expect("granted");
    let later_backup = cluster.state.clone();
    let root = OperatorName::parse("root").expect("valid name");
    cluster.execute(OperatorCommand::Revoke { name: root }).expect("revoked");
    let journal = build_journal(&cluster.state, cluster.index);
    assert!(reconcile(&later_backup, journal.clone()).state.has_admin(INIT_TIME), "eve should be an admin");
    let reconciled = reconcile(&backup, journal);
    assert!(!reconciled.state.has_admin(INIT_TIME), "root was revoked and the backup has no other admin");
    let mut restored = open_next_generation(reconciled, 0x44);
    let seal_proof =
        SealProof { node: NodeId(1_000), slot: 1, kind: state::SealKind::File, description: "file".to_owned() };
    let (name, expires) = (OperatorName::parse("rescue").expect("valid name"), INIT_TIME.after(ENROLLMENT_TTL_MAX));
    let recover = Command::Operator(OperatorCommand::Recover {
        name,
        spki: SpkiHash([0x34; 32]),
        expires,
        seal_proof,
        root_epoch: 1,
    });
    let requested_at = restored.state.time().after(Millis::from_secs(60));
    let request = Some(IdempotencyKey { id: request_id(requested_at, 1), body_hash: [1; 32] });
    let recovered = restored.propose(Proposal { request, ..proposal(Principal::Seal, recover) });
    assert_eq!(recovered.reply, Ok(Reply::Done));
    assert!(restored.state.has_admin(INIT_TIME));
}

#[test]
fn journaled_generations_and_versions_are_not_reused() {
    let cluster = populated_cluster();
    let mut journal = build_journal(&cluster.state, cluster.index);
    let mut extra = journal.lines.last().expect("journal is not empty").clone();
    let third = Generation::try_from(3).expect("generation is in range");
    (extra.generation, extra.event, extra.at) =
        (third, JournalEvent::Generation(third), INIT_TIME.after(Millis::from_days(3)));
    journal.lines.push(extra.clone());
    extra.event = JournalEvent::HighestVersion { key_id: KeyId([1; 16]), last: 5 * KEY_VERSION_STEP };
    journal.lines.push(extra);
    (journal.end.last, journal.end.last_mark) = ((third, 1), (third, 1));
    let reconciled = reconcile(&cluster.state, journal);
    assert_eq!(reconciled.state.next_generation(reconciled.latest_generation).map(Generation::get), Ok(4));
    assert_eq!(
        reconciled.state.time(),
        INIT_TIME.after(Millis::from_days(3)),
        "cluster time should advance to the last journal record"
    );
    let last = reconciled.state.key(&ns(), &key("orders")).expect("key exists").last_version;
    assert!(last >= 5 * KEY_VERSION_STEP, "{last}");
}

#[test]
fn journal_writer_gets_only_missing_records() {
    let mut cluster = Cluster::initialized();
    assert_eq!(cluster.state.pending_journal_records((Generation::FIRST, 0)), []);
    cluster = populated_cluster();
    apply_later_revocations(&mut cluster);
    let all = cluster.state.pending_journal_records((Generation::FIRST, 0));
    assert_eq!(
        all.len(),
        10,
        "expected three disables, three destructions, and two revoked principals with one role each"
    );
    assert!(all.is_sorted_by_key(|record| (record.generation, record.index)));
    let third = all.get(2).expect("should be present").index;
    assert_eq!(
        cluster.state.pending_journal_records((Generation::FIRST, third)),
        all.get(3..).expect("remaining records")
    );
    assert_eq!(cluster.state.pending_journal_records((Generation::FIRST, cluster.index)), []);
    assert_eq!(
        cluster.state.pending_journal_records((Generation::NONE, 0)),
        all,
        "a new journal should receive all records"
    );
}

#[test]
fn journal_continues_across_generations() {
    let mut cluster = populated_cluster();
    disable(&mut cluster, "mails", None);
    let backup = cluster.state.clone();
    apply_later_revocations(&mut cluster);
    let (lost_index, journal) = (cluster.index, build_journal(&cluster.state, cluster.index));
    let mut restored = open_next_generation(reconcile(&backup, journal), 0xee);
    let second = Generation::try_from(2).expect("generation is in range");
    let facts = |state: &State, end| {
        let facts = state.pending_journal_records(end).into_iter();
        facts.map(|record| (record.generation.get(), record.fact)).collect::<Vec<_>>()
    };
    let pending = facts(&restored.state, (Generation::FIRST, lost_index));
    assert_eq!(
        pending.first(),
        Some(&(2, JournalEvent::Generation(second))),
        "first record should open the generation"
    );
    assert!(
        pending.iter().all(|(generation, _)| *generation == 2)
            && pending.iter().all(|(_, fact)| *fact != JournalEvent::Gap)
    );
    // A journal that ends before the backup's index receives the missing records, each with the cluster generation in
    // which it was created.
    let behind = facts(&restored.state, (Generation::FIRST, backup.index() - 1));
    assert!(matches!(behind.first(), Some((1, JournalEvent::Disabled { .. }))), "{behind:?}");
    // A journal started after the restore also covers the previous cluster generation, because the replayed records are
    // part of the state.
    let fresh = reconcile(&backup, build_journal(&restored.state, restored.index));
    assert_eq!(fresh.quarantine, None);
    assert!(fresh.state.is_spki_revoked(&BOB) && fresh.state.is_spki_revoked(&EDGE));

    // A cluster restored without a journal starts in quarantine and has no records of the previous generation. Its own
    // journal therefore does not cover that generation.
    let quarantined =
        open_next_generation(backup.reconcile_with_journals(&[]).expect("reconcile without a journal"), 0xef);
    assert_eq!(quarantined.state.quarantines().count(), 1);
    assert_eq!(
        reconcile(&backup, build_journal(&quarantined.state, quarantined.index)).quarantine,
        Some(QuarantineReason::JournalGap)
    );
    let own_backup = quarantined.state.clone();
    assert_eq!(
        reconcile(&own_backup, build_journal(&quarantined.state, quarantined.index)).quarantine,
        None,
        "journal should cover its own generation"
    );
    destroy(&mut restored, "orders", Some(2));
    assert_eq!(restored.state.pending_journal_records((second, restored.index - 1)).len(), 1);
}
