//! Tests that a restore does not revive the access of users, groups and tokens. Each test also restores the same backup
//! without replay, to show that the journal makes the difference.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use std::collections::BTreeSet;

use access::mesh::MeshChange;
use access::provider::ProviderConfig;
use state::rows::QuarantineReason;
use state::{
    AccessTokenCommand, Command, GroupCommand, IdentityProviderCommand, KeyCommand, NamespaceCommand, OperatorCommand,
    PendingReview, PolicyCommand, RoleCommand, ScimCommand, ScimGroupChange, ScimUserChange, SecurityEvent,
    SignalChange, SignalCommand, State, TokenGrant, TokenOrigin,
};
use types::{
    Authentication, Binding, CredentialKind, GroupName, Labels, Member, NamespaceName, NodeId, OperatorName,
    PolicyName, Principal, RiskLevel, Role, Scope, Signals, SpkiHash, TokenId,
};

use crate::common::{Cluster, orders, proposal, root};
use crate::journal::{build_journal, create, open_next_generation, reconcile};
use crate::mesh::Feed;
use crate::signals::{at, cluster_with_provider, corp, rejection, send};

const LOGIN: TokenId = TokenId([1; 16]);
const SCIM_TOKEN: TokenId = TokenId([2; 16]);
const FORBID_SRE: &str = r#"forbid (principal in Group::"sre", action, resource);"#;

fn ns() -> NamespaceName {
    NamespaceName::default_namespace()
}

fn sre() -> GroupName {
    GroupName::parse("sre").expect("valid name")
}

fn user(name: &str) -> Principal {
    Principal::parse(&format!("users/corp/{name}")).expect("valid principal")
}

fn member(text: &str) -> BTreeSet<Member> {
    [Member::parse(text).expect("valid member")].into()
}

fn run(cluster: &mut Cluster, command: impl Into<Command>) {
    cluster.execute(command).expect("accepted");
}

fn provision(cluster: &mut Cluster, command: impl Into<Command>) {
    send(cluster, 10, command).expect("accepted");
}

fn create_user(id: &str, name: &str) -> ScimCommand {
    let change = ScimUserChange { user_name: Some(name.to_owned()), ..ScimUserChange::default() };
    ScimCommand::CreateUser { provider: corp(), id: id.to_owned(), change }
}

fn update_alice(change: ScimUserChange) -> ScimCommand {
    ScimCommand::UpdateUser { provider: corp(), id: "1".into(), change }
}

fn update_engineering(change: ScimGroupChange) -> ScimCommand {
    ScimCommand::UpdateGroup { provider: corp(), id: "g".into(), change }
}

fn update_sre(add: BTreeSet<Member>, remove: BTreeSet<Member>) -> GroupCommand {
    GroupCommand::Update { name: sre(), add, remove, description: None }
}

fn event(second: u64, change: SignalChange) -> SignalCommand {
    let (id, kind, subjects) = (format!("{second}"), "test".to_owned(), [user("alice")].into());
    let event = SecurityEvent { id, kind, time: at(second), subjects, change: Some(change) };
    SignalCommand::Receive { provider: corp(), event }
}

fn policy_name() -> PolicyName {
    PolicyName::parse("rules").expect("valid name")
}

/// Sets the policy `rules`, or deletes it if there is no text.
fn apply_policy(namespace: Option<NamespaceName>, text: Option<&str>) -> PolicyCommand {
    let set = text.map(|text| (policy_name(), text.to_owned())).into_iter().collect();
    PolicyCommand::Apply { namespace, set, delete: text.is_none().then(policy_name).into_iter().collect() }
}

fn set_provider(state: &State, change: impl FnOnce(&mut ProviderConfig)) -> IdentityProviderCommand {
    let mut provider = state.identity_provider(&corp()).expect("exists").config.clone();
    change(&mut provider);
    IdentityProviderCommand::Set { name: corp(), provider: Box::new(provider) }
}

fn create_token(cluster: &mut Cluster, actor: Principal, id: TokenId, principal: Principal, origin: TokenOrigin) {
    let authentication = Authentication { kind: CredentialKind::Login, ..Authentication::default() };
    let token = Box::new(TokenGrant { secret_hash: [1; 32], principal, authentication, origin, expires: at(600) });
    let command: Command = AccessTokenCommand::Create { id, token }.into();
    cluster.execute_as(actor, command).reply.expect("created");
}

/// Alice is in the group `sre` through the provisioned group `Engineering`, and Bob is listed in it by name.
fn populated() -> Cluster {
    let mut cluster = cluster_with_provider();
    create(&mut cluster, "orders", 1);
    provision(&mut cluster, create_user("1", "alice"));
    provision(&mut cluster, create_user("2", "carol"));
    let (display_name, add) = (Some("Engineering".to_owned()), ["1".to_owned()].into());
    let change = ScimGroupChange { display_name, add, ..ScimGroupChange::default() };
    provision(&mut cluster, ScimCommand::CreateGroup { provider: corp(), id: "g".into(), change });
    let members = &member("identityProviders/corp/groups/Engineering") | &member("users/corp/bob");
    run(&mut cluster, GroupCommand::Create { name: sre(), members, description: String::new() });
    create_token(&mut cluster, user("bob"), LOGIN, user("bob"), TokenOrigin::IdToken);
    create_token(&mut cluster, root(), SCIM_TOKEN, Principal::IdentityProvider(corp()), TokenOrigin::Scim);
    cluster
}

/// Restores `backup` with the journal of `lost`.
fn restore(backup: &State, lost: &State) -> Cluster {
    open_next_generation(reconcile(backup, build_journal(lost, lost.index())), 0x77)
}

/// Checks that the result of `change` is in effect after a restore, and that it would not be without replay.
pub(crate) fn check(
    mut cluster: Cluster,
    change: impl FnOnce(&mut Cluster),
    is_in_effect: impl Fn(&Cluster) -> bool,
) -> Cluster {
    let backup = cluster.state.clone();
    change(&mut cluster);
    assert!(!is_in_effect(&restore(&backup, &backup)), "in effect without replay");
    let journal = (build_journal(&cluster.state, cluster.index), None);
    let count = |journals: &[_]| backup.reconcile_with_journals(journals).expect("own journal").replayed_count;
    assert_eq!(count(std::slice::from_ref(&journal)), count(&[journal.clone(), journal]), "a second copy changed more");
    let restored = restore(&backup, &cluster.state);
    assert!(is_in_effect(&restored), "undone by the restore");
    restored
}

fn is_in_sre(cluster: &Cluster, name: &str) -> bool {
    cluster.state.groups_of(&user(name), &BTreeSet::new()).contains(&sre())
}

fn is_active(cluster: &Cluster, id: TokenId) -> bool {
    cluster.state.access_token(&id).is_some_and(|row| cluster.state.access_token_rejection(row, at(60)).is_none())
}

fn is_deactivated(cluster: &Cluster, name: &str) -> bool {
    rejection(cluster, name, "sub", 99) == Some("deactivated")
}

fn is_quarantined(cluster: &Cluster) -> bool {
    cluster.state.quarantine(&ns()).is_some_and(|row| row.reason == QuarantineReason::PolicyChanged)
}

fn alice(cluster: &Cluster) -> Signals {
    cluster.state.signals_of(&user("alice"), &Authentication::default())
}

#[test]
fn every_restore_ends_logins_and_drops_discovered_keys() {
    let mut cluster = populated();
    let revision = cluster.state.identity_provider(&corp()).expect("exists").set_revision;
    let keys = r#"{"keys":[{"kty":"RSA","kid":"1","n":"AQAB","e":"AQAB"}]}"#.to_owned();
    let fetched = IdentityProviderCommand::UpdateKeys { name: corp(), revision, keys };
    cluster.propose(proposal(Principal::Node(NodeId(1)), fetched.into())).reply.expect("stored");
    assert!(is_active(&cluster, LOGIN));
    let restored = restore(&cluster.state, &cluster.state);
    assert!(!is_active(&restored, LOGIN) && is_active(&restored, SCIM_TOKEN));
    assert_eq!(restored.state.identity_provider(&corp()).expect("exists").config.keys, "");
    assert_eq!(restored.state.pending_review(), PendingReview::default());
}

#[test]
fn restore_without_journal_rejects_users_until_the_provider_is_set() {
    let mut cluster = populated();
    provision(&mut cluster, event(1, SignalChange::Risk(RiskLevel::High)));
    let mut restored = open_next_generation(cluster.state.reconcile_with_journals(&[]).expect("no journal"), 0x77);
    assert!(is_deactivated(&restored, "anyone") && !is_active(&restored, SCIM_TOKEN));
    assert_eq!(restored.state.pending_review().quarantined_identity_providers, [corp()]);
    provision(&mut restored, event(2, SignalChange::Risk(RiskLevel::Low)));
    assert_eq!(alice(&restored).risk, RiskLevel::High, "a quarantined identity provider cannot lower a risk level");

    let unchanged = set_provider(&restored.state, |_| {});
    run(&mut restored, unchanged);
    assert!(!is_deactivated(&restored, "anyone") && !is_active(&restored, LOGIN));
}

#[test]
fn scim_deactivation_is_replayed() {
    let deactivate = |cluster: &mut Cluster| {
        provision(cluster, update_alice(ScimUserChange { active: Some(false), ..ScimUserChange::default() }));
        provision(cluster, create_user("3", "later"));
        provision(cluster, ScimCommand::DeleteUser { provider: corp(), id: "3".into() });
    };
    let mut restored = check(populated(), deactivate, |cluster| is_deactivated(cluster, "alice"));
    assert!(is_deactivated(&restored, "later") && !is_deactivated(&restored, "carol"));
    let display_name = Some("Alice".to_owned());
    provision(&mut restored, update_alice(ScimUserChange { display_name, ..ScimUserChange::default() }));
    assert!(is_deactivated(&restored, "alice"), "an unrelated update reactivated the user");
}

#[test]
fn scim_deletion_and_rename_are_replayed() {
    let rename = update_alice(ScimUserChange { user_name: Some("alicia".into()), ..ScimUserChange::default() });
    for command in [rename, ScimCommand::DeleteUser { provider: corp(), id: "1".into() }] {
        let is_gone =
            |cluster: &Cluster| is_deactivated(cluster, "alice") && cluster.state.scim_user(&corp(), "1").is_none();
        check(populated(), |cluster| provision(cluster, command), is_gone);
    }
}

#[test]
fn scim_group_removal_deletion_and_rename_are_replayed() {
    for command in [
        update_engineering(ScimGroupChange { remove: ["1".to_owned()].into(), ..ScimGroupChange::default() }),
        update_engineering(ScimGroupChange { replace_members: true, ..ScimGroupChange::default() }),
        update_engineering(ScimGroupChange { display_name: Some("Sales".into()), ..ScimGroupChange::default() }),
        ScimCommand::DeleteGroup { provider: corp(), id: "g".into() },
    ] {
        let restored =
            check(populated(), |cluster| provision(cluster, command), |cluster| !is_in_sre(cluster, "alice"));
        assert!(is_in_sre(&restored, "bob"));
    }
}

#[test]
fn scim_token_revocation_is_replayed() {
    let revoke = |cluster: &mut Cluster| run(cluster, AccessTokenCommand::Revoke { id: SCIM_TOKEN });
    check(populated(), revoke, |cluster| !is_active(cluster, SCIM_TOKEN));
}

#[test]
fn session_revocation_is_replayed() {
    let revoke = |cluster: &mut Cluster| provision(cluster, event(5, SignalChange::RevokeSessions));
    let restored = check(populated(), revoke, |cluster| rejection(cluster, "alice", "sub", 4).is_some());
    assert_eq!((rejection(&restored, "alice", "sub", 6), rejection(&restored, "bob", "sub", 4)), (None, None));
}

#[test]
fn raised_risk_is_replayed_but_not_lowered_risk() {
    let is_high = |cluster: &Cluster| alice(cluster).risk == RiskLevel::High;
    let raise_and_lower = |cluster: &mut Cluster| {
        provision(cluster, event(1, SignalChange::Risk(RiskLevel::High)));
        provision(cluster, event(2, SignalChange::Risk(RiskLevel::Medium)));
    };
    check(populated(), raise_and_lower, is_high);
    let set = SignalCommand::SetRisk { principal: user("Alice"), risk: RiskLevel::High };
    check(populated(), |cluster| run(cluster, set), is_high);
}

#[test]
fn noncompliant_device_is_replayed() {
    let mut cluster = populated();
    provision(&mut cluster, event(1, SignalChange::DeviceCompliant(true)));
    let report = |cluster: &mut Cluster| provision(cluster, event(2, SignalChange::DeviceCompliant(false)));
    check(cluster, report, |cluster| alice(cluster).device_compliant == Some(false));
}

#[test]
fn member_removal_and_group_deletion_are_replayed() {
    let remove = update_sre(BTreeSet::new(), member("users/corp/bob"));
    let restored = check(populated(), |cluster| run(cluster, remove), |cluster| !is_in_sre(cluster, "bob"));
    assert!(is_in_sre(&restored, "alice"));
    let delete = GroupCommand::Delete { name: sre() };
    check(populated(), |cluster| run(cluster, delete), |cluster| cluster.state.group(&sre()).is_none());
}

#[test]
fn new_member_quarantines_only_if_a_policy_may_deny_the_group() {
    let by_name = |cluster: &mut Cluster| run(cluster, update_sre(member("users/corp/dave"), BTreeSet::new()));
    let by_scim = |cluster: &mut Cluster| {
        provision(cluster, update_engineering(ScimGroupChange { add: ["2".to_owned()].into(), ..Default::default() }));
    };
    for add in [by_name as fn(&mut Cluster), by_scim] {
        let mut cluster = populated();
        run(&mut cluster, apply_policy(Some(ns()), Some(FORBID_SRE)));
        check(cluster, add, is_quarantined);

        let mut cluster = populated();
        run(&mut cluster, apply_policy(Some(ns()), Some(&FORBID_SRE.replace("forbid", "permit"))));
        let backup = cluster.state.clone();
        add(&mut cluster);
        let restored = restore(&backup, &cluster.state);
        assert!(!is_quarantined(&restored) && !is_in_sre(&restored, "dave") && !is_in_sre(&restored, "carol"));
    }
}

#[test]
fn revoked_and_shortened_bindings_are_replayed() {
    let labels = Labels::new([("team", "pay")]).expect("valid labels");
    for (principal, scope) in
        [(user("bob"), Scope::Key(ns(), orders())), (Principal::Group(sre()), Scope::Labels(ns(), labels))]
    {
        let binding = Binding { principal, role: Role::KeyUser, scope };
        for command in [RoleCommand::Revoke(binding.clone()), RoleCommand::GrantUntil(binding.clone(), at(3_600))] {
            let mut cluster = populated();
            run(&mut cluster, RoleCommand::Grant(binding.clone()));
            check(cluster, |cluster| run(cluster, command), |cluster| cluster.state.role_grant(&binding).is_none());
        }
    }
}

#[test]
fn relabeled_key_quarantines_a_namespace_with_label_bindings() {
    let labels = Labels::new([("team", "pay")]).expect("valid labels");
    let mut cluster = populated();
    let scope = Scope::Labels(ns(), labels.clone());
    run(&mut cluster, RoleCommand::Grant(Binding { principal: user("bob"), role: Role::KeyUser, scope }));
    let change = kms::KeyChange { labels: Some(labels), ..kms::KeyChange::default() };
    let relabel: Command = KeyCommand::Update { namespace: ns(), name: orders(), change }.into();
    assert!(relabel.requires_fence());
    check(cluster, |cluster| run(cluster, relabel), is_quarantined);
}

#[test]
fn changed_provider_is_quarantined_and_deleted_provider_is_deleted() {
    let restrict = |cluster: &mut Cluster| {
        let command = set_provider(&cluster.state, |provider| provider.required_claims.push("org=acme".to_owned()));
        run(cluster, command);
    };
    let restored = check(populated(), restrict, |cluster| is_deactivated(cluster, "anyone"));
    assert!(!is_quarantined(&restored));

    let delete = |cluster: &mut Cluster| run(cluster, IdentityProviderCommand::Delete { name: corp() });
    let restored = check(populated(), delete, |cluster| cluster.state.identity_provider(&corp()).is_none());
    assert!(restored.state.scim_user(&corp(), "1").is_none() && !is_in_sre(&restored, "bob"));
}

#[test]
fn changed_or_deleted_policy_is_outdated_and_quarantines_its_scope() {
    for (namespace, text) in [(Some(ns()), Some("// changed")), (Some(ns()), None), (None, Some("// changed"))] {
        let mut cluster = populated();
        run(&mut cluster, apply_policy(namespace.clone(), Some(FORBID_SRE)));
        let change = |cluster: &mut Cluster| run(cluster, apply_policy(namespace.clone(), text));
        let mut restored = check(cluster, change, is_quarantined);
        let scope = namespace.clone().map_or(Scope::Cluster, Scope::Namespace);
        assert_eq!(restored.state.pending_review().outdated_policies, [(scope, policy_name())]);
        assert_eq!(is_deactivated(&restored, "anyone"), namespace.is_none());
        run(&mut restored, apply_policy(namespace, Some(FORBID_SRE)));
        assert!(restored.state.pending_review().outdated_policies.is_empty());
    }
    // A new policy may forbid something too.
    check(populated(), |cluster| run(cluster, apply_policy(Some(ns()), Some(FORBID_SRE))), is_quarantined);
}

#[test]
fn operator_suspension_is_replayed() {
    let (mut cluster, name) = (populated(), OperatorName::parse("bob").expect("valid name"));
    run(&mut cluster, OperatorCommand::Enroll { name: name.clone(), spki: SpkiHash([0xb0; 32]), expires: at(864_000) });
    let bob = Principal::Operator(name.clone());
    let suspend = |cluster: &mut Cluster| run(cluster, OperatorCommand::Suspend { name });
    check(cluster, suspend, |cluster| cluster.state.suspension_end(&bob, at(60)).is_some());
}

#[test]
fn agents_get_no_policies_for_a_quarantined_namespace() {
    let mut restored = open_next_generation(populated().state.reconcile_with_journals(&[]).expect("no journal"), 0x77);
    let (mut feed, namespaces) = (Feed::default(), BTreeSet::from([ns()]));
    let has_policies = |change: &MeshChange| matches!(change, MeshChange::Policies(Some(_), Some(_)));
    assert!(!feed.advance(&restored.state, &namespaces).iter().any(has_policies));
    run(&mut restored, NamespaceCommand::Release { name: ns() });
    assert!(feed.advance(&restored.state, &namespaces).iter().any(has_policies));
}
