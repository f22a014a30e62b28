//! Tests of the changes that end AWS credentials.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use access::provider::ProviderConfig;
use state::limits::AWS_REVOCATIONS_MAX;
use state::{AccessTokenCommand, AwsSession, Command, IdentityProviderCommand, TokenOrigin};
use types::{Authentication, IdentityProviderName, Millis, Revision};

use crate::common::{Cluster, default_ns};
use crate::compromise::remove_compromised;
use crate::membership::join;
use crate::responses::{HOUR, NODES, alert, as_leader, enforcing, principal};
use crate::signals::at;

const ALICE: &str = "users/corp/Alice";
const BOB: &str = "users/corp/bob";

fn corp() -> IdentityProviderName {
    IdentityProviderName::parse("corp").expect("valid name")
}

fn provider() -> ProviderConfig {
    let required_claims = vec!["hd=corp".to_owned()];
    let base = ProviderConfig::new("https://corp.example", "");
    ProviderConfig { uses_discovery: true, accepts_bearer_jwts: true, required_claims, ..base }
}

fn set_provider(cluster: &mut Cluster, provider: ProviderConfig) {
    cluster
        .execute(IdentityProviderCommand::Set { name: corp(), provider: Box::new(provider) })
        .expect("sets the identity provider");
}

/// Returns a JWK set with these IDs and keys.
fn jwks(keys: &[(&str, u8)]) -> String {
    let jwk = |(id, key): &(&str, u8)| format!(r#"{{"kty":"OKP","crv":"Ed25519","kid":"{id}","x":"{key:A<43}"}}"#);
    format!(r#"{{"keys":[{}]}}"#, keys.iter().map(jwk).collect::<Vec<_>>().join(","))
}

fn discover(cluster: &mut Cluster, keys: &[(&str, u8)]) {
    let revision = cluster.state.identity_provider(&corp()).expect("exists").set_revision;
    let command = IdentityProviderCommand::UpdateKeys { name: corp(), revision, keys: jwks(keys) };
    as_leader(cluster, 0, Command::IdentityProvider(command)).expect("updates the keys");
}

fn revoke_all(cluster: &mut Cluster, holder: &str) {
    cluster.execute(AccessTokenCommand::RevokeAll { principal: principal(holder) }).expect("revokes");
}

/// Returns a cluster whose identity provider has the keys `a` and `b`.
fn cluster_with_provider() -> Cluster {
    let mut cluster = enforcing();
    set_provider(&mut cluster, provider());
    discover(&mut cluster, &[("a", 1), ("b", 2)]);
    cluster
}

/// Returns credentials that are created now, from a JWT that was signed with `key_id`.
fn session(cluster: &Cluster, user: &str, key_id: &str) -> AwsSession {
    let origin = TokenOrigin::Jwt { key_id: key_id.to_owned() };
    AwsSession {
        principal: principal(user),
        // Revoking a user's tokens also rejects earlier authentications, which would hide what these tests check.
        authentication: Authentication { authenticated_at: Some(at(60)), ..Authentication::default() },
        key_hash: cluster.state.jwt_key_hash(&principal(user), &origin),
        origin,
        namespace: default_ns(),
        created: Revision(cluster.state.index()),
        expires: cluster.state.now().at_most(Millis::from_secs(HOUR)),
    }
}

fn is_revoked(cluster: &Cluster, session: &AwsSession) -> bool {
    let rejection = cluster.state.aws_session_rejection(session, cluster.state.now());
    rejection.inspect(|cause| assert_eq!(*cause, "revoked")).is_some()
}

#[test]
fn quarantine_rejects_only_the_sessions_of_its_user() {
    let mut cluster = cluster_with_provider();
    let sessions = [session(&cluster, ALICE, "a"), session(&cluster, BOB, "b")];
    alert(&mut cluster, 0, "users/corp/alice", NODES, "quarantine");
    assert_eq!(sessions.map(|session| is_revoked(&cluster, &session)), [true, false]);
}

#[test]
fn changes_end_only_the_earlier_sessions_that_they_affect() {
    /// Checks whether `change` revokes Alice's session from the key `a`, and Bob's from the key `b`.
    #[track_caller]
    fn check(expected: [bool; 2], change: fn(&mut Cluster)) {
        let mut cluster = cluster_with_provider();
        let sessions = [session(&cluster, ALICE, "a"), session(&cluster, BOB, "b")];
        change(&mut cluster);
        assert_eq!(sessions.map(|session| is_revoked(&cluster, &session)), expected);
        let later = session(&cluster, ALICE, "b");
        let after = |seconds| cluster.state.now().after(Millis::from_secs(seconds));
        assert_eq!(cluster.state.aws_session_rejection(&later, after(HOUR - 1)), None);
        assert_eq!(cluster.state.aws_session_rejection(&later, after(HOUR)), Some("expired"));
        assert_eq!(cluster.state.check(), Ok(()));
    }
    check([false, false], |cluster| revoke_all(cluster, "users/corp/carol"));
    check([false, false], |cluster| discover(cluster, &[("a", 1), ("b", 2), ("c", 3)]));
    check([false, false], |cluster| {
        set_provider(cluster, ProviderConfig { mesh_audiences: vec!["shop".to_owned()], ..provider() });
    });

    check([true, false], |cluster| revoke_all(cluster, ALICE));
    check([true, false], |cluster| discover(cluster, &[("b", 2)]));
    check([true, false], |cluster| discover(cluster, &[("a", 3), ("b", 2)]));
    check([true, false], |cluster| {
        discover(cluster, &[("b", 2)]);
        discover(cluster, &[("a", 3), ("b", 2)]);
    });
    check([true, true], |cluster| {
        set_provider(cluster, ProviderConfig { groups_claim: "teams".to_owned(), ..provider() })
    });
    check([true, true], |cluster| {
        let node = join(cluster, 2, false);
        remove_compromised(cluster, node);
    });

    // A later change does not bring a session back.
    check([true, true], |cluster| {
        set_provider(cluster, ProviderConfig { accepts_bearer_jwts: false, ..provider() });
        set_provider(cluster, provider());
    });
    check([true, true], |cluster| {
        cluster.execute(IdentityProviderCommand::Delete { name: corp() }).expect("deletes");
        set_provider(cluster, provider());
        discover(cluster, &[("a", 1), ("b", 2)]);
    });
    check([true, false], |cluster| {
        discover(cluster, &[("b", 2)]);
        set_provider(cluster, ProviderConfig { uses_discovery: false, keys: jwks(&[("b", 2)]), ..provider() });
    });
}

#[test]
fn session_from_clocks_that_were_ahead_ends_by_running_time() {
    let mut cluster = cluster_with_provider();
    cluster.set_clocks(at(9_000 * HOUR));
    let session = session(&cluster, ALICE, "a");
    cluster.set_clocks(at(0));
    for (second, expected) in [(HOUR - 1, None), (HOUR, Some("expired"))] {
        cluster.advance_to(at(second));
        assert_eq!(cluster.state.aws_session_rejection(&session, cluster.state.now()), expected);
    }
}

#[test]
fn full_table_applies_its_oldest_revocation_to_everyone() {
    let mut cluster = cluster_with_provider();
    let of_alice = session(&cluster, ALICE, "a");
    let older = session(&cluster, BOB, "b");
    revoke_all(&mut cluster, ALICE);
    let newer = session(&cluster, BOB, "b");
    (1..AWS_REVOCATIONS_MAX).for_each(|number| revoke_all(&mut cluster, &format!("users/corp/u{number}")));
    let revoked = |cluster: &Cluster| [&of_alice, &older, &newer].map(|session| is_revoked(cluster, session));
    assert_eq!(revoked(&cluster), [true, false, false]);
    revoke_all(&mut cluster, "users/corp/carol");
    assert_eq!(revoked(&cluster), [true, true, false]);

    // The next eviction does not replace a later revocation of everyone with an earlier one.
    let latest = session(&cluster, BOB, "b");
    let node = join(&mut cluster, 2, false);
    remove_compromised(&mut cluster, node);
    revoke_all(&mut cluster, "users/corp/dave");
    assert!(is_revoked(&cluster, &latest));
}
