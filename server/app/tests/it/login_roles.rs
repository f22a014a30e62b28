//! Tests for logging in with a login role, and for renewable and child tokens.

use serde_json::{Value, json};
use transport::tls::Identity;
use types::{Millis, Reason};

use crate::support::json_client::{JsonClient, text};
use crate::support::provider::TestProvider;
use crate::support::{Cluster, now};

const IMPORTED: &str = "0b6e1c52-5a54-4d0c-9c57-3d1a4a6f2f10";
const K8S: &str = "https://k8s.example";

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn login_role_accepts_only_its_own_secret_ids_and_jwts() {
    let cluster = Cluster::form(1).await;
    let admin = JsonClient::admin(&cluster);
    let anonymous = admin.with_identity(&Identity::anonymous());
    let set = async |name: &str, mut role: Value| {
        role["name"] = json!(format!("loginRoles/{name}"));
        role["namespace"] = json!("namespaces/default");
        admin.must("LoginRoleService.SetLoginRole", &json!({"loginRole": role})).await
    };
    let login = async |request: Value| {
        let login = anonymous.call("LoginRoleService.LoginWithRole", &request).await;
        let login = login.inspect_err(|refusal| assert_eq!(refusal.reason, Reason::TokenRejected, "{request}"));
        login.ok().map(|login| admin.with_bearer(text(&login["token"])))
    };
    let works = async |client: &JsonClient| client.call("ClusterService.WhoAmI", &json!({})).await.is_ok();

    set("other", json!({"roleId": "other"})).await;
    let role = set("app", json!({"roleId": "id"})).await;
    for weak in ["a".repeat(16), "password".repeat(4), "0123456789abcdefghijklmnopqrstuvwxyz".to_owned()] {
        let request = json!({"name": "loginRoles/app", "secretId": weak});
        let refusal = admin.call("LoginRoleService.CreateLoginSecret", &request).await.expect_err("is guessable");
        assert_eq!(refusal.reason, Reason::InvalidArgument);
    }
    let import = json!({"name": "loginRoles/app", "secretId": IMPORTED});
    let imported = admin.must("LoginRoleService.CreateLoginSecret", &import).await;
    let from_token = admin.with_access_token().await.call("LoginRoleService.CreateLoginSecret", &import).await;
    assert_eq!(from_token.map_err(|refusal| refusal.reason), Err(Reason::PermissionDenied));
    let approle = |role: &str, secret: &str| json!({"authPath": "approle", "role": role, "secretId": secret});
    for (role, secret) in [("id", ""), ("id", "wrong"), ("other", IMPORTED), ("missing", IMPORTED)] {
        assert!(login(approle(role, secret)).await.is_none(), "{role} {secret}");
    }
    let app = login(approle("id", IMPORTED)).await.expect("logs in");
    assert_eq!(app.must("ClusterService.WhoAmI", &json!({})).await["principal"], role["spiffeId"]);
    app.must("TokenService.RenewAccessToken", &json!({"ttl": "7200s"})).await;
    let create_child = json!({"maxTtl": "3600s"});
    let child = admin.with_bearer(text(&app.must("TokenService.CreateAccessToken", &create_child).await["token"]));
    let grandchild = child.call("TokenService.CreateAccessToken", &create_child).await;
    assert_eq!(grandchild.map_err(|refusal| refusal.reason), Err(Reason::PermissionDenied));

    set("app", json!({"roleId": "id", "allowedIpRanges": ["10.0.0.0/8"]})).await;
    assert!(!works(&child).await && login(approle("id", IMPORTED)).await.is_none());
    set("app", json!({"roleId": "id", "allowedIpRanges": ["127.0.0.0/8", "::1"]})).await;
    assert!(works(&child).await);
    admin.must("TokenService.RevokeAccessTokens", &json!({"name": imported["name"]})).await;
    assert!(!works(&app).await && !works(&child).await && login(approle("id", IMPORTED)).await.is_none());

    let request = json!({"name": "loginRoles/other", "fixedToken": true, "period": "86400s"});
    let created = admin.must("LoginRoleService.CreateLoginSecret", &request).await;
    let periodic = admin.with_bearer(text(&created["secret"]));
    let renewed = periodic.must("TokenService.RenewAccessToken", &json!({"ttl": "999999s"})).await;
    assert_eq!(renewed["period"], "86400s");
    assert_eq!(renewed["expireTime"], created["expireTime"], "so early a renewal is not stored");
    admin.must("TokenService.RevokeAccessTokens", &json!({"name": created["name"]})).await;
    assert!(periodic.call("TokenService.RenewAccessToken", &json!({})).await.is_err());

    let [k8s, forger] = [(); 2].map(|()| TestProvider::new(K8S, "k1"));
    let provider = json!({"name": "identityProviders/k8s", "url": K8S, "jwks": k8s.jwks()});
    admin.must("IdentityProviderService.SetIdentityProvider", &json!({"identityProvider": provider})).await;
    let base = json!({"identityProvider": "identityProviders/k8s", "authPath": "k", "serviceAccounts": ["pay/web-*"]});
    let with = |base: &Value, changes: Value| {
        let mut members = base.as_object().expect("an object").clone();
        members.extend(changes.as_object().expect("an object").clone());
        members.retain(|_, value| !value.is_null());
        Value::Object(members)
    };
    set("pods", with(&base, json!({"isDefault": true}))).await;
    set("legacy", with(&base, json!({"allowLongLivedTokens": true}))).await;
    set("certs", with(&base, json!({"audiences": ["vault://pay/ca"], "requiredClaims": ["org=x || org=ac*"]}))).await;
    let claims = k8s.claims("system:serviceaccount:pay:web-1", K8S);
    let legacy = json!({"iss": "kubernetes/serviceaccount", "aud": null, "exp": null, "iat": null});
    let replaced = json!({"kubernetes.io": {"warnafter": now().as_unix_seconds() - 60}});
    for (role, changes, is_accepted) in [
        ("Pods", json!({}), true),
        ("", json!({}), true),
        ("pods", json!({"sub": "system:serviceaccount:other:web-1"}), false),
        ("pods", json!({"aud": "another service"}), false),
        ("pods", json!({"exp": 1}), false),
        ("pods", legacy.clone(), false),
        ("pods", replaced.clone(), false),
        ("legacy", legacy, true),
        ("legacy", replaced, true),
        ("legacy", json!({"exp": null}), false),
        ("certs", json!({}), false),
        ("certs", json!({"aud": ["vault://pay/ca"]}), true),
        ("certs", json!({"aud": ["vault://pay/ca"], "org": "other"}), false),
    ] {
        let claims = with(&claims, changes);
        let request =
            |signer: &TestProvider| json!({"authPath": "k", "role": role, "jwt": signer.sign("JWT", &claims)});
        assert_eq!(login(request(&k8s)).await.is_some(), is_accepted, "{role} {claims}");
        assert!(login(request(&forger)).await.is_none(), "{role} {claims}");
    }

    // The token expires before the login's first hour ends.
    for (role, is_extended) in [("pods", false), ("legacy", true)] {
        let pod =
            login(json!({"authPath": "k", "role": role, "jwt": k8s.sign("JWT", &claims)})).await.expect("logs in");
        let renewed = pod.must("TokenService.RenewAccessToken", &json!({"ttl": "36000s"})).await;
        let in_two_hours = now().after(Millis::from_hours(2)).to_rfc3339();
        assert_eq!(text(&renewed["expireTime"]) > in_two_hours.as_str(), is_extended, "{role}");
    }
    cluster.stop_all().await;
}
