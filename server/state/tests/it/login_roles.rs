//! Tests of login roles, and of renewable and child tokens.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use access::provider::JwtConditions;
use state::limits::{ACCESS_TOKEN_RETENTION, ACCESS_TOKENS_PER_PRINCIPAL_MAX};
use state::rows::{LoginJwts, LoginMethod, LoginRoleSettings, QuarantineReason};
use state::{
    AccessTokenCommand, EntryBody, EntryCommand, Expiry, ExpiryKind, IdentityProviderCommand, LoginRoleCommand,
    OperatorCommand, RevocationAction, State, TokenGrant, TokenOrigin,
};
use types::{
    Authentication, EntryName, LoginRoleName, Millis, Moment, OperatorName, Principal, Reason, SpkiHash, Time, TokenId,
    UserId,
};

use crate::common::{Cluster, default_ns, entry_body, proposal, refusal_reason, root};
use crate::restore::restore;
use crate::signals::{at, cluster_with_provider, corp};
use crate::trust::revocation_command;

const SECRET_ID: u16 = 1;
const FIXED_TOKEN: u16 = 2;
const LOGIN: u16 = 3;
const CHILD: u16 = 4;

fn app() -> LoginRoleName {
    LoginRoleName::parse("app").expect("valid name")
}

fn id(number: u16) -> TokenId {
    TokenId(u128::from(number).to_be_bytes())
}

fn settings(jwt: Option<LoginJwts>) -> LoginRoleSettings {
    LoginRoleSettings {
        namespace: default_ns(),
        method: Some(LoginMethod { auth_path: "approle".to_owned(), role: "id".to_owned(), jwt }),
        token_ttl: Millis::from_secs(60),
        token_max_ttl: Some(Millis::from_secs(100)),
        allowed_ip_ranges: Vec::new(),
    }
}

fn set(cluster: &mut Cluster, settings: LoginRoleSettings) {
    cluster.execute(LoginRoleCommand::Set { name: app(), settings: Box::new(settings) }).expect("sets the role");
}

fn workload(cluster: &Cluster) -> Principal {
    cluster.state.login_role_principal(&app()).expect("the role exists")
}

fn grant(principal: Principal, origin: TokenOrigin, seconds: u64) -> Box<TokenGrant> {
    let authentication = Authentication::login_role();
    Box::new(TokenGrant {
        secret_hash: [1; 32],
        principal,
        authentication,
        origin,
        expires: Moment::start(at(0)).until(at(seconds)),
    })
}

fn secret(cluster: &Cluster, number: u16, origin: TokenOrigin) -> AccessTokenCommand {
    AccessTokenCommand::Create { id: id(number), token: grant(workload(cluster), origin, 86_400) }
}

/// Creates a token that lasts until second 60, and can be renewed until second 100. Returns why that was refused.
fn renewable(cluster: &mut Cluster, holder: Principal, number: u16, origin: TokenOrigin) -> Option<Reason> {
    let token = grant(holder.clone(), origin, 60);
    let ttl = Millis::from_secs(60);
    let max_expires = at(100);
    let command = AccessTokenCommand::CreateRenewable { id: id(number), token, ttl, max_expires };
    refusal_reason(cluster.execute_as(holder, command).reply)
}

fn populated() -> Cluster {
    let mut cluster = cluster_with_provider();
    set(&mut cluster, settings(None));
    let imported = TokenOrigin::SecretId { is_imported: true };
    for (number, origin) in [(SECRET_ID, imported), (FIXED_TOKEN, TokenOrigin::FixedToken)] {
        cluster.execute(secret(&cluster, number, origin)).expect("creates the secret");
    }
    let holder = workload(&cluster);
    assert_eq!(renewable(&mut cluster, holder.clone(), LOGIN, TokenOrigin::SecretIdLogin(id(SECRET_ID))), None);
    assert_eq!(renewable(&mut cluster, holder, CHILD, TokenOrigin::Parent(id(LOGIN))), None);
    cluster
}

fn works(state: &State, number: u16) -> bool {
    state.access_token(&id(number)).is_some_and(|row| state.access_token_rejection(row, state.now()).is_none())
}

fn working(cluster: &Cluster) -> Vec<u16> {
    [SECRET_ID, FIXED_TOKEN, LOGIN, CHILD].into_iter().filter(|number| works(&cluster.state, *number)).collect()
}

fn revoke(cluster: &mut Cluster, number: u16) {
    cluster.execute(AccessTokenCommand::Revoke { id: id(number) }).expect("revokes");
}

#[test]
fn renewal_stops_at_the_maximum_and_a_child_ends_with_its_parent() {
    let mut cluster = populated();
    let holder = workload(&cluster);
    let renew = |cluster: &mut Cluster, number, seconds| {
        let command = AccessTokenCommand::Renew { id: id(number), ttl: Some(Millis::from_secs(seconds)) };
        cluster.execute_as(holder.clone(), command).reply.ok()?;
        cluster.state.access_token(&id(number)).map(|row| row.grant.expires.wall())
    };
    assert_eq!(renew(&mut cluster, LOGIN, 1), Some(at(60)), "shortening would need a fence");
    assert_eq!(renew(&mut cluster, LOGIN, 70), Some(at(70)));
    assert_eq!(renew(&mut cluster, CHILD, 500), Some(at(100)));
    assert_eq!(renew(&mut cluster, FIXED_TOKEN, 500), None);
    let grandchild = renewable(&mut cluster, holder.clone(), 9, TokenOrigin::Parent(id(CHILD)));
    assert_eq!(grandchild, Some(Reason::TokenRejected));
    assert_eq!(renewable(&mut cluster, root(), 9, TokenOrigin::Parent(id(LOGIN))), Some(Reason::TokenRejected));

    cluster.advance_to(at(70));
    assert_eq!(working(&cluster), [SECRET_ID, FIXED_TOKEN]);
    assert_eq!(renew(&mut cluster, LOGIN, 10), None, "an expired token stays expired");
}

#[test]
fn periodic_credentials_last_while_they_are_renewed() {
    let mut cluster = cluster_with_provider();
    set(&mut cluster, LoginRoleSettings { token_max_ttl: None, ..settings(None) });
    let holder = workload(&cluster);
    let day = |days: u64| at(days * 86_400);
    for (actor, number, origin) in [
        (root(), SECRET_ID, TokenOrigin::SecretId { is_imported: false }),
        (root(), FIXED_TOKEN, TokenOrigin::FixedToken),
        (holder.clone(), LOGIN, TokenOrigin::SecretIdLogin(id(SECRET_ID))),
    ] {
        let token = grant(holder.clone(), origin, 300 * 86_400);
        let ttl = Millis::from_days(300);
        let command = AccessTokenCommand::CreateRenewable { id: id(number), token, ttl, max_expires: Time::NEVER };
        cluster.execute_as(actor, command).reply.expect("creates a periodic credential");
    }
    let renew = |cluster: &mut Cluster, number| {
        let command = AccessTokenCommand::Renew { id: id(number), ttl: Some(Millis::from_days(700)) };
        cluster.execute_as(holder.clone(), command).reply.is_ok()
    };
    for days in (200..=4_000).step_by(200) {
        cluster.advance_to(day(days));
        assert!(renew(&mut cluster, FIXED_TOKEN) && renew(&mut cluster, LOGIN), "day {days}");
        assert!(due_tokens(&cluster).is_empty());
    }
    assert_eq!(working(&cluster), [SECRET_ID, FIXED_TOKEN, LOGIN]);
    cluster.advance_to(day(4_300));
    assert!(working(&cluster).is_empty() && !renew(&mut cluster, FIXED_TOKEN));
    assert_eq!(due_tokens(&cluster), [ExpiryKind::SecretId, ExpiryKind::FixedToken]);
}

#[test]
fn login_outlasts_its_secret_id_until_that_is_revoked() {
    let name = OperatorName::parse("eve").expect("valid name");
    let by_creator = OperatorCommand::EnsureRevoked { name: name.clone(), with_secrets: true };
    for revocation in [state::Command::from(AccessTokenCommand::Revoke { id: id(SECRET_ID) }), by_creator.into()] {
        let mut cluster = cluster_with_provider();
        set(&mut cluster, settings(None));
        let holder = workload(&cluster);
        let origin = TokenOrigin::SecretId { is_imported: false };
        let enroll = OperatorCommand::Enroll { name: name.clone(), spki: SpkiHash([0x61; 32]), expires: at(86_400) };
        cluster.execute(enroll).expect("enrolls");
        let create = AccessTokenCommand::Create { id: id(SECRET_ID), token: grant(holder.clone(), origin.clone(), 10) };
        cluster.execute_as(Principal::Operator(name.clone()), create).reply.expect("creates the secret ID");
        assert_eq!(renewable(&mut cluster, holder, LOGIN, TokenOrigin::SecretIdLogin(id(SECRET_ID))), None);
        cluster.advance_to(at(50));
        assert!(due_tokens(&cluster).is_empty());
        cluster.execute(secret(&cluster, 9, origin)).expect("creates another, which must not delete the first");
        assert_eq!(working(&cluster), [LOGIN]);
        cluster.execute(revocation).expect("revokes");
        assert!(working(&cluster).is_empty());
    }
}

fn due_tokens(cluster: &Cluster) -> Vec<ExpiryKind> {
    let now = cluster.state.now();
    let holder = workload(cluster).to_string();
    let items = cluster.state.expiries(now).into_iter();
    items.filter(|item| item.is_due(now.wall) && item.name == holder).map(|item| item.kind).collect()
}

#[test]
fn expiry_warning_lasts_until_the_secret_is_replaced_or_revoked() {
    let mut cluster = populated();
    cluster.advance_to(at(2 * 86_400));
    assert_eq!(due_tokens(&cluster), [ExpiryKind::SecretId, ExpiryKind::FixedToken]);
    let now = cluster.state.now();
    let names_the_role = |may: bool| {
        let warnings = Expiry::warnings(cluster.state.expiries(now), now.wall, |_| may).join("\n");
        let commands = format!("token app`, or if it is unused, `chancery auth token revoke {}`", id(FIXED_TOKEN));
        warnings.contains("/login/app` expired at") && warnings.contains(&commands)
    };
    assert!(names_the_role(true) && !names_the_role(false));

    let token = grant(workload(&cluster), TokenOrigin::FixedToken, 300 * 86_400);
    cluster.execute(AccessTokenCommand::Create { id: id(9), token }).expect("replaces the token, and prunes");
    assert_eq!(cluster.state.access_token(&id(FIXED_TOKEN)), None);
    assert_eq!(due_tokens(&cluster), [ExpiryKind::SecretId]);
    revoke(&mut cluster, SECRET_ID);
    assert!(due_tokens(&cluster).is_empty());
}

#[test]
fn clocks_that_are_ahead_delete_no_credential() {
    let mut cluster = populated();
    cluster.set_clocks(at(365 * 86_400));
    assert!(working(&cluster).is_empty());
    let expires = cluster.state.now().at_most(Millis::from_secs(60));
    let token = Box::new(TokenGrant { expires, ..*grant(workload(&cluster), TokenOrigin::FixedToken, 0) });
    cluster.execute(AccessTokenCommand::Create { id: id(9), token }).expect("replaces the token, and prunes");
    cluster.set_clocks(at(0));
    assert_eq!(working(&cluster), [SECRET_ID, FIXED_TOKEN, LOGIN, CHILD]);
}

#[test]
fn token_that_starts_with_its_maximum_is_not_renewable() {
    let mut cluster = populated();
    let holder = workload(&cluster);
    // The leader's clock is one second ahead.
    let token = grant(holder.clone(), TokenOrigin::Parent(id(LOGIN)), 31);
    let ttl = Millis::from_secs(30);
    let command = AccessTokenCommand::CreateRenewable { id: id(9), token, ttl, max_expires: at(31) };
    cluster.execute_as(holder, command).reply.expect("creates");
    assert!(!cluster.state.access_token(&id(9)).expect("exists").is_renewable());
}

#[test]
fn logout_makes_only_the_pending_changes_of_that_token_and_its_children_conflict() {
    let mut cluster = populated();
    let holder = workload(&cluster);
    assert_eq!(renewable(&mut cluster, holder.clone(), 9, TokenOrigin::SecretIdLogin(id(SECRET_ID))), None);
    let pending =
        [(LOGIN, Some(Reason::Conflict)), (CHILD, Some(Reason::Conflict)), (9, None)].map(|(number, reason)| {
            let mut pending = proposal(holder.clone(), AccessTokenCommand::Renew { id: id(9), ttl: None }.into());
            pending.preconditions = Some(cluster.state.preconditions(&pending.command, at(60)));
            pending.origin.credential = Some(audit::Text::sanitize(&format!("token:{}", id(number))));
            (pending, reason)
        });
    cluster.execute_as(holder, AccessTokenCommand::Logout { id: id(LOGIN) }).reply.expect("logs out");
    for (pending, expected) in pending {
        assert_eq!(refusal_reason(cluster.propose(pending).reply), expected);
    }
}

#[test]
fn revoked_secret_id_ends_its_logins_and_cannot_be_imported_again() {
    let mut cluster = populated();
    let revision = cluster.state.global_revision();
    revoke(&mut cluster, SECRET_ID);
    assert_eq!(working(&cluster), [FIXED_TOKEN]);
    assert!(cluster.state.global_revision() > revision);

    cluster.advance_to(at(60).after(ACCESS_TOKEN_RETENTION));
    cluster.execute(secret(&cluster, 9, TokenOrigin::FixedToken)).expect("prunes the old rows");
    assert_eq!(cluster.state.access_token(&id(LOGIN)), None);
    let again = secret(&cluster, SECRET_ID, TokenOrigin::SecretId { is_imported: true });
    assert_eq!(refusal_reason(cluster.execute(again)), Some(Reason::AlreadyExists));
}

#[test]
fn certificate_lasts_for_years_until_it_is_revoked_and_cannot_be_enrolled_again() {
    let mut cluster = populated();
    let holder = workload(&cluster);
    let years = |years: u64| years * 365 * 86_400;
    let token = |seconds| grant(holder.clone(), TokenOrigin::Certificate, seconds);
    let enroll = |seconds| AccessTokenCommand::Create { id: id(9), token: token(seconds) };
    let ttl = Millis::from_secs(60);
    let max_expires = Time::NEVER;
    let renewable = AccessTokenCommand::CreateRenewable { id: id(9), token: token(60), ttl, max_expires };
    assert!(cluster.execute(enroll(years(11))).is_err() && cluster.execute(renewable).is_err());
    cluster.execute(enroll(years(10))).expect("enrolls");
    for (action, expected) in [(RevocationAction::Quarantine, false), (RevocationAction::ReleaseQuarantine, true)] {
        cluster.execute(revocation_command(&holder.to_string(), action)).expect("applies");
        assert_eq!(works(&cluster.state, 9), expected);
    }
    let end = Moment::start(at(years(10)));
    let lapsed = cluster.state.expiries(end).into_iter().filter(|item| item.is_due(end.wall));
    assert_eq!(lapsed.filter(|item| item.kind == ExpiryKind::KmipCertificate).count(), 1);

    revoke(&mut cluster, 9);
    assert!(!works(&cluster.state, 9));
    cluster.advance_to(at(60).after(ACCESS_TOKEN_RETENTION));
    cluster.execute(secret(&cluster, 10, TokenOrigin::FixedToken)).expect("prunes the old rows");
    assert_eq!(refusal_reason(cluster.execute(enroll(years(10)))), Some(Reason::AlreadyExists));
}

#[test]
fn deleting_a_role_does_not_undo_a_revocation() {
    for origin in [TokenOrigin::Certificate, TokenOrigin::SecretId { is_imported: true }] {
        let mut cluster = populated();
        let revoked = 9;
        let other = 10;
        for number in [revoked, other] {
            cluster.execute(secret(&cluster, number, origin.clone())).expect("imports");
        }
        revoke(&mut cluster, revoked);
        cluster.execute(LoginRoleCommand::Delete { name: app() }).expect("deletes the role");
        set(&mut cluster, settings(None));
        assert!(!works(&cluster.state, revoked) && !works(&cluster.state, other));
        for (number, expected) in [(revoked, Some(Reason::AlreadyExists)), (other, None)] {
            assert_eq!(refusal_reason(cluster.execute(secret(&cluster, number, origin.clone()))), expected);
        }
    }
}

#[test]
fn quarantine_suspends_every_credential_of_a_login_role() {
    let mut cluster = populated();
    let spiffe_id = workload(&cluster).to_string();
    cluster.execute(revocation_command(&spiffe_id, RevocationAction::Quarantine)).expect("quarantines");
    assert!(working(&cluster).is_empty());
    cluster.execute(secret(&cluster, 9, TokenOrigin::FixedToken)).expect("a secret can be replaced meanwhile");
    cluster.execute(revocation_command(&spiffe_id, RevocationAction::ReleaseQuarantine)).expect("releases");
    assert_eq!(working(&cluster), [SECRET_ID, FIXED_TOKEN, LOGIN, CHILD]);

    for action in [RevocationAction::Quarantine, RevocationAction::Revoke] {
        cluster.execute(revocation_command(&spiffe_id, action)).expect("applies");
    }
    cluster.execute(revocation_command(&spiffe_id, RevocationAction::ReleaseQuarantine)).expect("is still quarantined");
    assert!(working(&cluster).is_empty(), "a release should not undo the revocation");
}

#[test]
fn no_entry_or_svid_has_the_id_of_a_login_role() {
    let mut cluster = cluster_with_provider();
    let name = EntryName::parse("e").expect("valid name");
    let create = |cluster: &mut Cluster, path: &str, selectors: &[&str]| {
        let selectors = selectors.iter().map(ToString::to_string).collect();
        let body = EntryBody { selectors, ..entry_body(path, ca::Parent::AnyAgent) };
        refusal_reason(cluster.execute(EntryCommand::Create { namespace: default_ns(), name: name.clone(), body }))
    };
    // The role does not exist yet.
    assert_eq!(create(&mut cluster, "/ns/default/login/app", &["unix:uid:1"]), Some(Reason::InvalidArgument));
    assert_eq!(create(&mut cluster, "/ns/default/login/{a}", &["unix:user:{a}"]), Some(Reason::InvalidArgument));
    assert_eq!(create(&mut cluster, "/ns/default/{a}/app", &["unix:user:{a}"]), None);
    let entry = cluster.state.entry(&default_ns(), &name).expect("exists");
    let is_issued = |value: &str| {
        entry.identity(&ca::TemplateValues::new([("a".to_owned(), value.to_owned())].into()).expect("valid")).is_ok()
    };
    assert!(is_issued("logout") && !is_issued("login"));

    set(&mut cluster, settings(None));
    let Principal::Workload(id) = workload(&cluster) else { unreachable!("a login role is a workload") };
    assert_eq!(cluster.state.svid_rejection(&id, None), Some("revoked"));
}

#[test]
fn narrowing_a_role_or_its_provider_ends_its_logins() {
    let role = |accounts: &[&str]| {
        let service_accounts = accounts.iter().map(ToString::to_string).collect();
        let conditions = JwtConditions { service_accounts, ..JwtConditions::default() };
        settings(Some(LoginJwts { provider: corp(), conditions, is_default: false }))
    };
    let log_in = |cluster: &mut Cluster, number: u16| {
        let holder = workload(cluster);
        let user = UserId::new(corp(), &format!("job-{number}")).expect("valid name");
        let origin = TokenOrigin::JwtLogin { user, authentication: Box::default() };
        assert_eq!(renewable(cluster, holder, number, origin), None);
    };
    let mut cluster = cluster_with_provider();
    set(&mut cluster, role(&["pay/a"]));
    log_in(&mut cluster, 1);
    set(&mut cluster, role(&["pay/a", "pay/b"]));
    assert!(works(&cluster.state, 1));
    set(&mut cluster, role(&["pay/b"]));
    assert!(!works(&cluster.state, 1));

    log_in(&mut cluster, 3);
    let principal = Principal::User(UserId::new(corp(), "job-3").expect("valid name"));
    cluster.execute(AccessTokenCommand::RevokeAll { principal }).expect("revokes the user's tokens");
    assert!(!works(&cluster.state, 3));

    log_in(&mut cluster, 2);
    let mut provider = Box::new(cluster.state.identity_provider(&corp()).expect("exists").config.clone());
    provider.required_claims.push("org=acme".to_owned());
    cluster.execute(IdentityProviderCommand::Set { name: corp(), provider }).expect("sets the identity provider");
    assert!(!works(&cluster.state, 2));
    cluster.execute(IdentityProviderCommand::Delete { name: corp() }).expect("deletes the identity provider");
    assert_eq!(cluster.state.selected_login_role("approle", "id"), None);
}

#[test]
fn restore_ends_secrets_only_without_a_complete_log() {
    let cluster = populated();
    assert_eq!(working(&restore(&cluster.state, None)), working(&cluster));
    let restored = restore(&cluster.state, Some(QuarantineReason::NoLog));
    let is_revoked = |number| restored.state.access_token(&id(number)).is_some_and(|row| row.revoked.is_some());
    assert!(is_revoked(SECRET_ID) && is_revoked(FIXED_TOKEN));
}

#[test]
fn revoking_an_operator_lists_its_login_roles_and_revokes_their_secrets() {
    let mut cluster = cluster_with_provider();
    let name = OperatorName::parse("eve").expect("valid name");
    let eve = Principal::parse("operators/eve");
    let enroll = OperatorCommand::Enroll { name: name.clone(), spki: SpkiHash([0x61; 32]), expires: at(86_400) };
    cluster.execute(enroll).expect("enrolls");
    let eve = eve.expect("valid principal");
    let role = LoginRoleCommand::Set { name: app(), settings: Box::new(settings(None)) };
    cluster.execute_as(eve.clone(), role).reply.expect("sets the role");
    cluster.execute_as(eve, secret(&cluster, 1, TokenOrigin::FixedToken)).reply.expect("creates");
    cluster.execute(secret(&cluster, 2, TokenOrigin::FixedToken)).expect("creates");
    let kinds =
        |state: &State| state.remaining_access(&name).items.iter().map(|row| row.item.kind()).collect::<Vec<_>>();
    assert_eq!(kinds(&cluster.state), ["login-role", "login-secret"]);

    cluster.execute(OperatorCommand::EnsureRevoked { name: name.clone(), with_secrets: true }).expect("revokes");
    assert_eq!(kinds(&cluster.state), ["login-role"]);
    assert_eq!([1, 2].map(|number| works(&cluster.state, number)), [false, true]);
}

#[test]
fn limit_evicts_the_stalest_token_of_an_operator_but_not_of_a_fleet() {
    let mut cluster = populated();
    let root_key = cluster.state.operator(&OperatorName::parse("root").expect("valid name")).expect("exists").spki;
    let holder = workload(&cluster);
    let count = ACCESS_TOKENS_PER_PRINCIPAL_MAX as u16;
    for number in 0..=count {
        if number == count {
            cluster.advance_to(at(1));
            cluster.execute(AccessTokenCommand::Renew { id: id(1_000), ttl: None }).expect("renews");
        }
        assert_eq!(renewable(&mut cluster, root(), 1_000 + number, TokenOrigin::Key(root_key)), None);
        let origin = TokenOrigin::SecretIdLogin(id(SECRET_ID));
        assert_eq!(renewable(&mut cluster, holder.clone(), 2_000 + number, origin), None);
    }
    let evicted = (1_000..=1_000 + count).chain(2_000..=2_000 + count).filter(|number| !works(&cluster.state, *number));
    assert_eq!(evicted.collect::<Vec<_>>(), [1_001]);
}
