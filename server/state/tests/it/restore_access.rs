//! Tests of what a restore does to the access of users and tokens. It ends only if the backup log is incomplete.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use std::collections::BTreeSet;

use access::mesh::MeshChange;
use state::rows::QuarantineReason;
use state::{
    AccessTokenCommand, IdentityProviderCommand, NamespaceCommand, PendingReview, SecurityEvent, SignalChange,
    SignalCommand, TokenGrant, TokenOrigin,
};
use types::{Authentication, CredentialKind, NodeId, Principal, RiskLevel, TokenId};

use crate::common::{Cluster, default_ns, proposal, root};
use crate::mesh::Feed;
use crate::restore::restore;
use crate::signals::{at, cluster_with_provider, corp, rejection, send};

const LOGIN: TokenId = TokenId([1; 16]);
const SCIM_TOKEN: TokenId = TokenId([2; 16]);

#[test]
fn only_an_incomplete_log_ends_tokens_and_drops_discovered_keys() {
    let backup = populated().state;
    for quarantine in [None, Some(QuarantineReason::LogIncomplete)] {
        let state = restore(&backup, quarantine).state;
        let is_active =
            |id| state.access_token(&id).is_some_and(|row| state.access_token_rejection(row, state.now()).is_none());
        let has_keys = !state.identity_provider(&corp()).expect("exists").config.keys.is_empty();
        assert_eq!([is_active(LOGIN), is_active(SCIM_TOKEN), has_keys], [quarantine.is_none(); 3]);
        let providers = quarantine.map(|_| corp()).into_iter().collect();
        let review = PendingReview { quarantine_reason: quarantine, quarantined_identity_providers: providers };
        assert_eq!(state.pending_review(), review);
    }
}

#[test]
fn quarantined_provider_rejects_users_until_it_is_set() {
    let mut cluster = populated();
    report_risk(&mut cluster, 1, RiskLevel::High);
    let mut restored = restore(&cluster.state, Some(QuarantineReason::NoLog));
    assert_eq!(rejection(&restored, "anyone", "sub", 99), Some("deactivated"));
    report_risk(&mut restored, 2, RiskLevel::Low);
    let risk = restored.state.signals_of(&alice(), &Authentication::default()).risk;
    assert_eq!(risk, RiskLevel::High, "a quarantined identity provider cannot lower a risk level");

    let provider = Box::new(restored.state.identity_provider(&corp()).expect("exists").config.clone());
    restored.execute(IdentityProviderCommand::Set { name: corp(), provider }).expect("set");
    assert_eq!(rejection(&restored, "anyone", "sub", 99), None);
    assert!(restored.state.access_token(&LOGIN).is_some_and(|row| row.revoked.is_some()));
}

#[test]
fn agents_get_no_policies_for_a_quarantined_namespace() {
    let mut restored = restore(&populated().state, Some(QuarantineReason::NoLog));
    let mut feed = Feed::default();
    let namespaces = BTreeSet::from([default_ns()]);
    let has_policies = |change: &MeshChange| matches!(change, MeshChange::Policies(Some(_), Some(_)));
    assert!(!feed.advance(&restored.state, &namespaces).iter().any(has_policies));
    restored.execute(NamespaceCommand::Release { name: default_ns() }).expect("released");
    assert!(feed.advance(&restored.state, &namespaces).iter().any(has_policies));
}

/// Returns a cluster whose identity provider has a discovered key, a user's login and a SCIM token.
fn populated() -> Cluster {
    let mut cluster = cluster_with_provider();
    let revision = cluster.state.identity_provider(&corp()).expect("exists").set_revision;
    let keys = r#"{"keys":[{"kty":"RSA","kid":"1","n":"AQAB","e":"AQAB"}]}"#.to_owned();
    let fetched = IdentityProviderCommand::UpdateKeys { name: corp(), revision, keys };
    cluster.propose(proposal(Principal::Node(NodeId(1)), fetched.into())).reply.expect("stored");
    create_token(&mut cluster, alice(), LOGIN, alice(), TokenOrigin::IdToken);
    create_token(&mut cluster, root(), SCIM_TOKEN, Principal::IdentityProvider(corp()), TokenOrigin::Scim);
    cluster
}

fn create_token(cluster: &mut Cluster, actor: Principal, id: TokenId, principal: Principal, origin: TokenOrigin) {
    let authentication = Authentication { kind: CredentialKind::Login, ..Authentication::default() };
    let expires = cluster.state.now().until(at(600));
    let token = Box::new(TokenGrant { secret_hash: [1; 32], principal, authentication, origin, expires });
    let command: state::Command = AccessTokenCommand::Create { id, token }.into();
    cluster.execute_as(actor, command).reply.expect("created");
}

fn report_risk(cluster: &mut Cluster, second: u64, risk: RiskLevel) {
    let id = second.to_string();
    let kind = "test".to_owned();
    let subjects = [alice()].into();
    let event = SecurityEvent { id, kind, time: at(second), subjects, change: Some(SignalChange::Risk(risk)) };
    send(cluster, 10, SignalCommand::Receive { provider: corp(), event }).expect("accepted");
}

fn alice() -> Principal {
    Principal::parse("users/corp/alice").expect("valid principal")
}
