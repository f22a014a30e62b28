//! Tests of the lifetime, limits and revocation of logins and access tokens.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use access::provider::{LoginSettings, ProviderConfig};
use state::limits::{ACCESS_TOKEN_RETENTION, LOGIN_LINK_TTL, LOGINS_PER_USER_MAX};
use state::{
    AccessTokenCommand, AuthorityCommand, AuthorityStep, Command, EntryCommand, IdentityProviderCommand,
    NamespaceCommand, OperatorCommand, Reply, RevocationAction, TokenGrant, TokenOrigin,
};
use types::{
    Authentication, CredentialKind, EntryName, IdentityProviderName, Millis, NamespaceName, NodeId, OperatorName,
    Principal, Reason, SpkiHash, Time, TokenId,
};

use crate::common::{Cluster, INIT_TIME, entry_body, proposal};
use crate::responses::{RULES, alert_about, configure, undo};
use crate::time::publish_authority;
use crate::trust::{revocation_command, svid_serial};

const KEYS: &str = r#"{"keys":[{"kty":"OKP","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}"#;
const ALICE: &str = "users/corp/alice";

fn corp() -> IdentityProviderName {
    IdentityProviderName::parse("corp").expect("valid name")
}

fn provider() -> ProviderConfig {
    ProviderConfig { login: Some(LoginSettings::new("cli")), ..ProviderConfig::new("https://corp.example", KEYS) }
}

fn set_provider(cluster: &mut Cluster, provider: ProviderConfig) {
    cluster
        .execute(IdentityProviderCommand::Set { name: corp(), provider: Box::new(provider) })
        .expect("sets the identity provider");
}

fn cluster_with_provider() -> Cluster {
    let mut cluster = Cluster::initialized();
    set_provider(&mut cluster, provider());
    cluster
}

fn execute_as(cluster: &mut Cluster, actor: &str, command: AccessTokenCommand) -> Result<Reply, Reason> {
    let actor = Principal::parse(actor).expect("valid principal");
    let command = Command::AccessToken(command);
    cluster.execute_as(actor, command).reply.map_err(|refusal| refusal.reason)
}

fn create(cluster: &mut Cluster, holder: &str, id: u8, origin: TokenOrigin) -> Result<(), Reason> {
    let token = Box::new(TokenGrant {
        secret_hash: [id; 32],
        principal: Principal::parse(holder).expect("valid principal"),
        authentication: Authentication { kind: CredentialKind::Login, ..Authentication::default() },
        origin,
        expires: cluster.state.now().at_most(Millis::from_hours(1)),
    });
    execute_as(cluster, holder, AccessTokenCommand::Create { id: TokenId([id; 16]), token }).map(drop)
}

/// Returns why a token is rejected once the cluster has run until `time`.
fn rejection(cluster: &Cluster, id: u8, time: Time) -> Option<&'static str> {
    let now = cluster.state.now().after(time.since(cluster.state.time()));
    cluster.state.access_token_rejection(cluster.state.access_token(&TokenId([id; 16])).expect("row exists"), now)
}

#[test]
fn logout_ends_created_tokens_and_keeps_the_id_token_used() {
    let mut cluster = cluster_with_provider();
    let id = TokenId([1; 16]);
    let revision = cluster.state.global_revision();
    assert_eq!(create(&mut cluster, ALICE, 1, TokenOrigin::IdToken), Ok(()));
    assert_eq!(create(&mut cluster, ALICE, 2, TokenOrigin::Login(id)), Ok(()));
    assert_eq!(create(&mut cluster, ALICE, 3, TokenOrigin::Login(TokenId([2; 16]))), Err(Reason::TokenRejected));
    assert_eq!(cluster.state.global_revision(), revision, "logging in should not invalidate decisions");
    assert_eq!(rejection(&cluster, 2, INIT_TIME), None);
    assert_eq!(rejection(&cluster, 2, INIT_TIME.after(Millis::from_hours(1))), Some("expired"));

    assert_eq!(execute_as(&mut cluster, "users/corp/bob", AccessTokenCommand::Logout { id }), Err(Reason::NotFound));
    assert_eq!(execute_as(&mut cluster, ALICE, AccessTokenCommand::Logout { id }), Ok(Reply::Count(2)));
    assert!(cluster.state.global_revision() > revision);
    assert_eq!(rejection(&cluster, 2, INIT_TIME), Some("revoked"));
    assert_eq!(create(&mut cluster, ALICE, 1, TokenOrigin::IdToken), Err(Reason::TokenRejected));
    assert_eq!(create(&mut cluster, ALICE, 3, TokenOrigin::Login(id)), Err(Reason::TokenRejected));

    cluster.advance_to(INIT_TIME.after(ACCESS_TOKEN_RETENTION));
    assert_eq!(create(&mut cluster, ALICE, 4, TokenOrigin::IdToken), Ok(()));
    assert_eq!(cluster.state.access_token(&id), None, "the old row should be pruned");
}

/// Logs Alice in with the ID 1, and creates links from that login. The code hash of each is the complement of its ID.
fn cluster_with_links(ids: &[u8]) -> Cluster {
    let mut cluster = cluster_with_provider();
    create(&mut cluster, ALICE, 1, TokenOrigin::IdToken).expect("logs in");
    let login = cluster.state.access_token(&TokenId([1; 16])).expect("row exists").grant.clone();
    for &id in ids {
        let token = Box::new(TokenGrant { origin: TokenOrigin::Login(TokenId([1; 16])), ..login.clone() });
        let command = AccessTokenCommand::CreateLink { id: TokenId([id; 16]), token, code_hash: [!id; 32] };
        execute_as(&mut cluster, ALICE, command).expect("creates the link");
    }
    cluster
}

fn redeem(cluster: &mut Cluster, actor: &str, id: u8, code: u8) -> Result<(), Reason> {
    let command = AccessTokenCommand::RedeemLink { id: TokenId([id; 16]), code_hash: [code; 32] };
    execute_as(cluster, actor, command).map(drop)
}

#[test]
fn login_link_is_redeemed_once_with_its_code() {
    let mut cluster = cluster_with_links(&[2]);
    assert!(rejection(&cluster, 2, INIT_TIME).is_some(), "the token should not work before the link is redeemed");
    assert_eq!(redeem(&mut cluster, ALICE, 2, 7), Err(Reason::TokenRejected));
    assert_eq!(redeem(&mut cluster, ALICE, 1, 1), Err(Reason::TokenRejected), "a login has no link");
    assert_eq!(redeem(&mut cluster, "users/corp/bob", 2, !2), Err(Reason::TokenRejected));
    assert_eq!(redeem(&mut cluster, ALICE, 2, !2), Ok(()));
    assert_eq!(rejection(&cluster, 2, INIT_TIME.after(LOGIN_LINK_TTL)), None);
    assert_eq!(redeem(&mut cluster, ALICE, 2, !2), Err(Reason::TokenRejected));
}

#[test]
fn unused_login_link_expires_and_is_pruned() {
    let mut cluster = cluster_with_links(&[2, 3]);
    assert_eq!(redeem(&mut cluster, ALICE, 3, !3), Ok(()));
    cluster.advance_to(cluster.state.time().after(LOGIN_LINK_TTL));
    assert_eq!(redeem(&mut cluster, ALICE, 2, !2), Err(Reason::TokenRejected));
    cluster.advance_to(cluster.state.time().after(ACCESS_TOKEN_RETENTION));
    assert_eq!(create(&mut cluster, ALICE, 4, TokenOrigin::IdToken), Ok(()));
    assert_eq!(cluster.state.access_token(&TokenId([2; 16])), None);
    assert_eq!(rejection(&cluster, 3, cluster.state.time()), None);
}

#[test]
fn login_links_and_their_sessions_end_with_the_creating_login() {
    let mut cluster = cluster_with_links(&[2, 3]);
    assert_eq!(redeem(&mut cluster, ALICE, 3, !3), Ok(()));
    let logout = AccessTokenCommand::Logout { id: TokenId([1; 16]) };
    assert_eq!(execute_as(&mut cluster, ALICE, logout), Ok(Reply::Count(3)));
    assert_eq!(redeem(&mut cluster, ALICE, 2, !2), Err(Reason::TokenRejected));
    assert_eq!(rejection(&cluster, 3, INIT_TIME), Some("revoked"));
}

#[test]
fn one_user_cannot_use_up_the_logins() {
    let mut cluster = cluster_with_provider();
    for id in (0..=u8::MAX).take(LOGINS_PER_USER_MAX) {
        assert_eq!(create(&mut cluster, ALICE, id, TokenOrigin::IdToken), Ok(()));
    }
    assert_eq!(create(&mut cluster, ALICE, 255, TokenOrigin::IdToken), Err(Reason::LimitExceeded));
    assert_eq!(create(&mut cluster, "users/corp/bob", 255, TokenOrigin::IdToken), Ok(()));
}

#[test]
fn login_from_clocks_that_were_ahead_ends_by_running_time() {
    let mut cluster = cluster_with_provider();
    cluster.set_clocks(INIT_TIME.after(Millis::from_days(365)));
    assert_eq!(create(&mut cluster, ALICE, 1, TokenOrigin::IdToken), Ok(()));
    cluster.set_clocks(INIT_TIME);
    let end = INIT_TIME.after(Millis::from_hours(1));
    assert_eq!([end.before(Millis(1)), end].map(|time| rejection(&cluster, 1, time)), [None, Some("expired")]);
    cluster.advance_to(end);
    assert_eq!(create(&mut cluster, ALICE, 2, TokenOrigin::IdToken), Ok(()));
    assert_eq!(cluster.state.access_token(&TokenId([1; 16])), None);
}

#[test]
fn logins_that_expired_during_downtime_do_not_count_and_can_be_revoked() {
    let mut cluster = cluster_with_provider();
    for id in (0..=u8::MAX).take(LOGINS_PER_USER_MAX) {
        assert_eq!(create(&mut cluster, ALICE, id, TokenOrigin::IdToken), Ok(()));
    }
    cluster.set_clocks(INIT_TIME.after(Millis::from_hours(2)));
    assert_eq!(create(&mut cluster, ALICE, 255, TokenOrigin::IdToken), Ok(()));
    cluster.execute(AccessTokenCommand::Revoke { id: TokenId([1; 16]) }).expect("revokes");
    cluster.set_clocks(INIT_TIME);
    assert_eq!([0, 1].map(|id| rejection(&cluster, id, INIT_TIME)), [None, Some("revoked")]);
}

#[test]
fn each_alternative_of_a_required_claim_is_validated() {
    for (condition, is_valid) in [("hd=a || hd=b", true), ("hd=a || b", false), ("hd=a* || hd=b", true), ("hd=*", true)]
    {
        let provider = Box::new(ProviderConfig { required_claims: vec![condition.to_owned()], ..provider() });
        let reply = Cluster::initialized().execute(IdentityProviderCommand::Set { name: corp(), provider });
        assert_eq!(reply.is_ok(), is_valid, "{condition}");
    }
}

#[test]
fn provider_changes_end_the_logins_that_they_affect() {
    let login = |client_id, ttl| Some(LoginSettings { ttl, ..LoginSettings::new(client_id) });
    for (changed, expected) in [
        (ProviderConfig { mesh_audiences: vec!["shop".to_owned()], ..provider() }, None),
        (ProviderConfig { login: login("cli", Millis::from_hours(2)), ..provider() }, None),
        (ProviderConfig { login: login("cli", Millis::from_secs(60)), ..provider() }, Some("revoked")),
        (ProviderConfig { login: None, ..provider() }, Some("revoked")),
        (ProviderConfig { username_claim: "email".to_owned(), ..provider() }, Some("revoked")),
        (ProviderConfig { keys: KEYS.replace("11qY", "22qY"), ..provider() }, Some("revoked")),
    ] {
        let mut cluster = cluster_with_provider();
        assert_eq!(create(&mut cluster, ALICE, 1, TokenOrigin::IdToken), Ok(()));
        set_provider(&mut cluster, changed.clone());
        assert_eq!(rejection(&cluster, 1, INIT_TIME), expected, "{changed:?}");
    }
    let mut cluster = cluster_with_provider();
    assert_eq!(create(&mut cluster, ALICE, 1, TokenOrigin::IdToken), Ok(()));
    cluster.execute(IdentityProviderCommand::Delete { name: corp() }).expect("deletes");
    set_provider(&mut cluster, provider());
    assert_eq!(rejection(&cluster, 1, INIT_TIME), Some("revoked"), "a new identity provider should not inherit logins");
}

#[test]
fn operator_token_depends_on_its_key() {
    let mut cluster = Cluster::initialized();
    let name = || OperatorName::parse("ann").expect("valid name");
    let spki = SpkiHash([8; 32]);
    let expires = INIT_TIME.after(Millis::from_days(1));
    cluster.execute(OperatorCommand::Enroll { name: name(), spki, expires }).expect("enrolls");
    assert_eq!(create(&mut cluster, "operators/root", 1, TokenOrigin::Key(spki)), Err(Reason::TokenRejected));
    assert_eq!(create(&mut cluster, "operators/ann", 1, TokenOrigin::Key(spki)), Ok(()));
    assert_eq!(rejection(&cluster, 1, INIT_TIME), None);
    cluster.execute(OperatorCommand::Suspend { name: name() }).expect("suspends");
    assert_eq!(rejection(&cluster, 1, INIT_TIME), Some("suspended"));
    cluster.execute(OperatorCommand::Revoke { name: name() }).expect("revokes");
    cluster.execute(OperatorCommand::Enroll { name: name(), spki: SpkiHash([9; 32]), expires }).expect("enrolls");
    assert_eq!(rejection(&cluster, 1, INIT_TIME), Some("revoked"));
}

#[test]
fn workload_token_ends_with_its_svid() {
    const API: &str = "spiffe://example.org/ns/default/api";
    let mut base = Cluster::initialized();
    publish_authority(&mut base, 1, INIT_TIME).expect("publishes");
    let authority = base.state.authorities().next().expect("exists").key;
    // A taint leaves an authority in the bundle only if it has been active.
    let activate = Command::Authority(AuthorityCommand::Advance { authority, step: AuthorityStep::Activate });
    base.propose(proposal(Principal::Node(NodeId(1)), activate)).reply.expect("activates");
    let namespace = NamespaceName::default_namespace();
    let entry = EntryName::parse("api").expect("valid name");
    let body = entry_body("/ns/default/api", ca::Parent::AnyAgent);
    base.execute(EntryCommand::Create { namespace: namespace.clone(), name: entry.clone(), body }).expect("registers");
    let serial = svid_serial(&base, 1);
    let origin = TokenOrigin::Svid { serial: Some(serial), authority };
    assert_eq!(create(&mut base, API, 1, origin.clone()), Ok(()));

    let name = NamespaceName::default_namespace();
    let waiting_period = Some(Millis::from_days(30));
    let close = Command::Namespace(NamespaceCommand::Destroy { name, waiting_period, urgent: false, force: false });
    for (command, expected) in [
        (revocation_command("spiffe://example.org/ns/default/web", RevocationAction::Revoke), None),
        (revocation_command(API, RevocationAction::Revoke), Some("revoked")),
        (revocation_command(API, RevocationAction::Quarantine), Some("revoked")),
        (Command::Authority(AuthorityCommand::Taint { authority, force: false }), Some("revoked")),
        (Command::Authority(AuthorityCommand::Taint { authority, force: true }), Some("revoked")),
        (EntryCommand::Delete { namespace, name: entry }.into(), Some("revoked")),
        (close, Some("namespace_closed")),
    ] {
        let mut cluster = Cluster { state: base.state.clone(), index: base.index };
        cluster.execute(command.clone()).expect("applies");
        assert_eq!(rejection(&cluster, 1, INIT_TIME), expected, "{command:?}");
        assert_eq!(create(&mut cluster, API, 2, origin.clone()).is_ok(), expected.is_none(), "{command:?}");
    }

    configure(&mut base, RULES, 10);
    for kind in ["svid", "jwt-svid"] {
        let response = alert_about(&mut base, API, &format!("{kind}:{}", serial.to_hex()), "revoke");
        assert_eq!(rejection(&base, 1, INIT_TIME), Some("revoked"), "a response has revoked the {kind}");
        undo(&mut base, response).expect("undone");
        assert_eq!(rejection(&base, 1, INIT_TIME), None);
    }
}
