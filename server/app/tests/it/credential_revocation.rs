//! Tests that one revocation, quarantine or deletion ends every kind of credential of an identity.
#![expect(clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use serde_json::{Value, json};
use transport::tls::Identity;
use types::Reason;

use crate::aws_kms_api::Aws;
use crate::support::Cluster;
use crate::support::json_client::{JsonClient, text};
use crate::support::provider::{CLIENT_ID, TestProvider};

const NAMESPACE: &str = "namespaces/default";

enum Credential {
    Client(Box<JsonClient>),
    Aws(Box<Aws>),
    /// A request that logs in with it.
    SecretId(Value),
    /// The name of its token, which only the console accepts.
    LoginLink(Value),
}

struct World {
    cluster: Cluster,
    admin: JsonClient,
    anonymous: JsonClient,
    agent: JsonClient,
    provider: TestProvider,
    audience: String,
}

impl World {
    /// Creates an identity, and returns its principal and its own credentials. The first is a client.
    async fn create(&self, kind: &str, name: &str) -> (String, Vec<(&'static str, Credential)>) {
        let Self { admin, anonymous, agent, provider, audience, .. } = self;
        let client = |client: JsonClient| Credential::Client(Box::new(client));
        let bearer = |token: &Value| client(admin.with_bearer(text(token)));
        match kind {
            "workload" => {
                let entry = admin.create_entry(name).await;
                let jwt =
                    agent.must("SvidService.IssueJwtSvid", &json!({"entry": entry, "audience": [audience]})).await;
                let svid = client(agent.with_x509_svid(&entry).await);
                let principal = format!("spiffe://test.chancery/ns/default/{name}");
                (principal, vec![("X.509-SVID", svid), ("JWT-SVID", bearer(&jwt["token"]))])
            }
            "login role" => {
                let role = json!({"name": format!("loginRoles/{name}"), "namespace": NAMESPACE, "roleId": name});
                let role = admin.must("LoginRoleService.SetLoginRole", &json!({"loginRole": role})).await;
                let secret = async |is_fixed: bool| {
                    let request = json!({"name": role["name"], "fixedToken": is_fixed});
                    admin.must("LoginRoleService.CreateLoginSecret", &request).await["secret"].clone()
                };
                let request = json!({"authPath": "approle", "role": name, "secretId": secret(false).await});
                let login = anonymous.must("LoginRoleService.LoginWithRole", &request).await;
                let own = vec![
                    ("login", bearer(&login["token"])),
                    ("fixed token", bearer(&secret(true).await)),
                    ("secret ID", Credential::SecretId(request)),
                ];
                (text(&role["spiffeId"]).to_owned(), own)
            }
            "user" => {
                let login =
                    anonymous.must("TokenService.Login", &json!({"idToken": provider.token(name, CLIENT_ID)})).await;
                let jwt = bearer(&json!(provider.token(name, audience)));
                (format!("users/corp/{name}"), vec![("login", bearer(&login["token"])), ("JWT", jwt)])
            }
            _ => {
                let operator = admin.enroll_operator(name).await;
                let link = operator.must("TokenService.CreateLoginLink", &json!({})).await;
                let token = client(operator.with_access_token().await);
                (
                    format!("operators/{name}"),
                    vec![("token", token), ("link", Credential::LoginLink(link["name"].clone()))],
                )
            }
        }
    }

    async fn works(&self, credential: &Credential) -> bool {
        match credential {
            Credential::Client(client) => client.call("ClusterService.WhoAmI", &json!({})).await.is_ok(),
            Credential::Aws(aws) => aws.call("ListKeys", &json!({})).await.get("__type").is_none(),
            Credential::SecretId(request) => {
                self.anonymous.call("LoginRoleService.LoginWithRole", request).await.is_ok()
            }
            Credential::LoginLink(name) => {
                let list = self.admin.must("TokenService.ListAccessTokens", &json!({})).await;
                list["accessTokens"].as_array().into_iter().flatten().any(|token| token["name"] == *name)
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn one_change_ends_every_credential_of_an_identity() {
    let cluster = Cluster::form(1).await;
    let admin = JsonClient::admin(&cluster);
    let provider = TestProvider::new("https://corp.example", "k1");
    let settings = json!({
        "name": "identityProviders/corp", "url": "https://corp.example", "jwks": provider.jwks(),
        "clientId": CLIENT_ID, "acceptBearerJwts": true, "requiredClaims": ["org=acme"],
    });
    admin.must("IdentityProviderService.SetIdentityProvider", &json!({"identityProvider": settings})).await;
    let audience = text(&admin.must("TokenService.GetLoginOptions", &json!({})).await["audience"]).to_owned();
    let anonymous = admin.with_identity(&Identity::anonymous());
    let agent = admin.enroll_agent("edge", &["namespaces/default"]).await;
    let world = World { cluster, admin, anonymous, agent, provider, audience };

    let mut identities = Vec::new();
    for (kind, rpc) in [
        ("workload", "IdentityService.RevokeSvids"),
        ("workload", "IdentityService.QuarantineIdentity"),
        ("workload", "EntryService.DeleteEntry"),
        ("login role", "IdentityService.RevokeSvids"),
        ("login role", "IdentityService.QuarantineIdentity"),
        ("login role", "LoginRoleService.DeleteLoginRole"),
        ("user", "TokenService.RevokeAccessTokens"),
        ("operator", "TokenService.RevokeAccessTokens"),
    ] {
        let name = format!("i{}", identities.len());
        let (principal, mut credentials) = world.create(kind, &name).await;
        world.admin.grant(&principal, "auditor", NAMESPACE).await;
        let Credential::Client(first) = &credentials[0].1 else { unreachable!("the first is a client") };
        let child = first.must("TokenService.CreateAccessToken", &json!({"maxTtl": "1800s"})).await;
        let aws = Aws::of(&world.cluster, first).await;
        let stream = first.open("EntryService.WatchEntries", &json!({"parent": NAMESPACE})).await.expect("opens");
        credentials.push(("child token", Credential::Client(Box::new(world.admin.with_bearer(text(&child["token"]))))));
        credentials.push(("AWS credentials", Credential::Aws(Box::new(aws))));
        let request = match rpc {
            "EntryService.DeleteEntry" => json!({"name": format!("{NAMESPACE}/entries/{name}")}),
            "LoginRoleService.DeleteLoginRole" => json!({"name": format!("loginRoles/{name}")}),
            "TokenService.RevokeAccessTokens" => json!({"principal": principal}),
            _ => json!({"parent": NAMESPACE, "spiffeId": principal}),
        };
        identities.push((format!("{rpc} of a {kind}"), rpc, request, credentials, stream));
    }
    // All identities exist before the first change, so this also checks that a change ends no other's credentials.
    for (case, rpc, request, credentials, mut stream) in identities {
        for (kind, credential) in &credentials {
            assert!(world.works(credential).await, "before {case}: {kind}");
        }
        world.admin.must(rpc, &request).await;
        for (kind, credential) in &credentials {
            assert!(!world.works(credential).await, "after {case}: {kind}");
        }
        let end = loop {
            match stream.next().await {
                Ok(message) => assert!(message.is_some(), "after {case}: the stream should end with an error"),
                Err(refusal) => break refusal.reason,
            }
        };
        assert_eq!(end, Reason::CredentialRejected, "after {case}: stream");
    }
    world.cluster.stop_all().await;
}
