//! Calls every RPC with every kind of credential, over gRPC and over HTTP. `authz-matrix.txt` has the reviewed results.
//! Update it with `UPDATE_EXPECT=1`.
//!
//! Each feature's `tests/authz-requests.txt` has a row for each RPC: its name, who may call it, and a request. The test
//! adds `validateOnly` if the request has that field. The second column is one of:
//!
//! - `anyone`: needs no credential.
//! - `identity`: any operator, user or workload.
//! - `role`: needs a role. An admin must pass, which also checks that the Cedar schema declares the call.
//! - `agent`: only an agent.
//! - `provider`: only an identity provider's SCIM token (`role+provider`: both).
//! - `message`: the request contains its own credential. That is invalid here, and the connection's must not replace it.
//! - `socket`: only on the admin socket.
//! - `requester`: only the requester of an approved plan, or a deployer. No such plan exists here.
//!
//! With `*`, callers with equal roles may get different results, for the reason in the comment above the row.
//!
//! A namespace, key, alias, entry, agent or operator that a request acts on must exist (see `classify`), and the IDs in
//! a route must be those of `path_parameter`. A request may fail after authorization. Node 99 does not exist, which
//! keeps `Seal` harmless although it has no dry run.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use crypto::sign::P256Signer;
use futures::StreamExt as _;
use prost_reflect::MethodDescriptor;
use serde_json::{Value, json};
use transport::tls::Identity;
use types::{Limit, Reason, Refusal};

use crate::support::json_client::{JsonClient, PUBLIC_RPCS, text};
use crate::support::provider::{CLIENT_ID, TestProvider};
use crate::support::{Cluster, ClusterOptions};

const NAMESPACE: &str = "namespaces/default";
const KEY: &str = "namespaces/default/keys/orders";
/// These roles allow everything that any role allows a workload, which cannot be an admin.
const WORKLOAD_ROLES: [&str; 6] = ["key-admin", "key-user", "entry-admin", "policy-admin", "auditor", "kmip-client"];

const UNAUTHENTICATED: &str = "unauthenticated";
const NO_ROLE: &str = "no role";
const ALL_BUT_ADMIN: &str = "every role that a workload can hold";
const ADMIN: &str = "admin";
const SCIM: &str = "SCIM";
const AGENT: &str = "agent without a role";
const DELIVERER: &str = "agent with the deliverer role";

/// Callers with equal permissions, each with the name of its credential. The first is the reference for the others.
type Group = (&'static str, Vec<(&'static str, JsonClient)>);

/// The result of a call, as far as access is concerned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    Unauthenticated,
    Denied,
    /// The call succeeded, or failed for a reason that only an authorized caller may learn.
    Passed,
}

pub(crate) const REQUESTS: &str = concat!(
    include_str!("../../../../kms/service/tests/authz-requests.txt"),
    include_str!("../../../../ca/service/tests/authz-requests.txt"),
    include_str!("../../../../access/service/tests/authz-requests.txt"),
    include_str!("../../../../audit/service/tests/authz-requests.txt"),
    include_str!("../../../../security/service/tests/authz-requests.txt"),
    include_str!("../../../../server/cluster/tests/authz-requests.txt"),
    include_str!("../../../../compat/vault/tests/authz-requests.txt"),
);

/// A row of `authz-requests.txt`.
pub(crate) struct Row {
    /// Who may make the call.
    audience: String,
    /// Whether callers with equal roles may get different outcomes.
    depends_on_credential: bool,
    pub(crate) request: Value,
}

/// A request in the form of its HTTP route.
struct HttpRequest {
    method: String,
    path: String,
    body: Option<Value>,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_rpc_is_authorized_for_every_credential_and_front_end() {
    let limits = [(Limit::PrincipalDeniedCalls, 0), (Limit::NamespaceDeniedCalls, 0)].into();
    let cluster = Cluster::form_with_options(ClusterOptions { limits, ..ClusterOptions::default() }).await;
    let admin = JsonClient::admin(&cluster);
    let (groups, table) = set_up(&admin).await;
    let openapi = admin.http("GET", "/v1/openapi.json", None).await.expect("serves the routes");
    let callers: Vec<_> = groups
        .iter()
        .flat_map(|(group, callers)| callers.iter().map(move |(credential, client)| (*group, *credential, client)))
        .collect();
    let baseline = callers.iter().position(|(group, ..)| *group == NO_ROLE).expect("a caller has no role");

    let mut rows = parse_rows(&table);
    let mut matrix = legend(&groups);
    let mut problems = Vec::new();
    for (name, rpc) in PUBLIC_RPCS.iter() {
        let Some(mut row) = rows.remove(name) else {
            problems.push(format!("{name}: add a row to its feature's tests/authz-requests.txt"));
            continue;
        };
        if rpc.input().get_field_by_name("validate_only").is_some() {
            row.request["validateOnly"] = json!(true);
        }
        let request = &row.request;
        let route = http_request(&openapi, rpc, &row.request);
        let route = route.as_ref();
        let calls = callers.iter().map(|(_, _, client)| async move {
            let grpc = client.call(name, request).await.map(drop);
            let Some(HttpRequest { method, path, body }) = route else { return (grpc, None) };
            (grpc, Some(client.http(method, path, body.as_ref()).await.map(drop)))
        });
        let results: Vec<_> = futures::stream::iter(calls).buffered(callers.len()).collect().await;

        let denial = &results[baseline].0;
        let mut symbols = String::new();
        let mut reference: Option<(&str, Outcome)> = None;
        for (&(group, credential, _), (grpc, http)) in callers.iter().zip(&results) {
            let mut report = |problem: &str| {
                problems.push(format!("{name} by {credential} ({group}) {problem}: gRPC {grpc:?}, HTTP {http:?}"));
            };
            let outcome = classify(grpc, denial);
            if is_inconclusive(grpc) || http.as_ref().is_some_and(is_inconclusive) {
                report("may not have reached authorization");
            }
            if http.as_ref().is_some_and(|http| classify(http, denial) != outcome) {
                report("differs between the front ends");
            }
            match reference {
                Some((reference_group, expected)) if reference_group == group => {
                    if outcome != expected && !row.depends_on_credential {
                        report("differs from another credential with the same roles");
                    }
                }
                _ => {
                    reference = Some((group, outcome));
                    symbols.push_str("  ");
                    if should_pass(&row.audience, group).is_some_and(|passes| passes != (outcome == Outcome::Passed)) {
                        report(&format!("contradicts the audience `{}`", row.audience));
                    }
                }
            }
            symbols.push(match outcome {
                Outcome::Unauthenticated => '-',
                Outcome::Denied => '.',
                Outcome::Passed => 'Y',
            });
        }
        matrix += &format!("{name:<47}{symbols}{}\n", if route.is_some() { "" } else { "  gRPC only" });
    }
    problems.extend(rows.keys().map(|name| format!("{name}: the row has no RPC")));
    assert!(problems.is_empty(), "{}", problems.join("\n"));

    // No call has sealed or drained the node, or ended a credential.
    for (_, _, client) in callers.iter().filter(|(group, ..)| *group != UNAUTHENTICATED) {
        client.must("ClusterService.WhoAmI", &json!({})).await;
    }
    admin.ciphertexts(KEY).await;
    expect_test::expect_file!["../authz-matrix.txt"].assert_eq(&matrix);
    cluster.stop_all().await;
}

/// Creates the callers and the resources that the requests name. Returns the callers and the table of requests.
async fn set_up(admin: &JsonClient) -> (Vec<Group>, String) {
    admin.must("KeyService.CreateKey", &json!({"parent": NAMESPACE, "keyId": "orders"})).await;
    admin.must("KeyService.CreateAlias", &json!({"parent": NAMESPACE, "aliasId": "spare", "key": KEY})).await;
    let mut object = parse_rows(REQUESTS).remove("KmipService.CreateKmipObject").expect("has a row").request;
    object["parent"] = json!(NAMESPACE);
    object["identifier"] = json!("kmip-00000000000000000000000000000000");
    admin.must("KmipService.CreateKmipObject", &object).await;
    let share = json!({"share": r#"permit (principal, action == Action::"UseSharedKmipObject", resource);"#});
    admin.must("PolicyService.ApplyPolicies", &json!({"parent": NAMESPACE, "changes": {"set": share}})).await;
    admin.enroll_operator("spare").await;
    let certificate_issuer = json!({"name": "certificateIssuers/spare", "subject": "CN=Spare"});
    admin.must("PkiService.CreateCertificateIssuer", &json!({"issuer": certificate_issuer, "selfSigned": true})).await;
    let agent = admin.enroll_agent("idle", &[]).await;
    let deliverer = admin.enroll_agent("edge", &[NAMESPACE]).await;
    let plain_entry = admin.create_entry("api").await;
    let strong_entry = admin.create_entry("strong").await;
    let plain_key = admin.enroll_operator("plain").await;
    let strong_key = admin.enroll_operator("strong").await;

    let provider = TestProvider::new("https://idp.example", "k1");
    let config = json!({
        "name": "identityProviders/corp", "url": "https://idp.example", "jwks": provider.jwks(), "clientId": CLIENT_ID,
        "acceptBearerJwts": true, "requiredClaims": ["org=acme"], "signalsAudience": "signals",
    });
    admin.must("IdentityProviderService.SetIdentityProvider", &json!({"identityProvider": config})).await;
    admin.grant("users/corp/alice", "admin", "cluster").await;
    for role in WORKLOAD_ROLES {
        admin.grant("operators/strong", role, "cluster").await;
        admin.grant("spiffe://test.chancery/ns/default/strong", role, "cluster").await;
    }

    let options = admin.must("TokenService.GetLoginOptions", &json!({})).await;
    let audience = text(&options["audience"]);
    let jwt = |user: &str| admin.with_bearer(&provider.token(user, audience));
    let bearer = async |client: &JsonClient, rpc: &str, request: Value| {
        admin.with_bearer(text(&client.must(rpc, &request).await["token"]))
    };
    let anonymous = admin.with_identity(&Identity::anonymous());
    let login = |user: &str| json!({"idToken": provider.token(user, CLIENT_ID)});
    let jwt_svid = |entry: &str| json!({"entry": entry, "audience": [audience]});
    let no_role = vec![
        ("enrolled key", plain_key.clone()),
        ("X.509-SVID", deliverer.with_x509_svid(&plain_entry).await),
        ("JWT-SVID", bearer(&deliverer, "SvidService.IssueJwtSvid", jwt_svid(&plain_entry)).await),
        ("identity provider's JWT", jwt("bob")),
        ("login", bearer(&anonymous, "TokenService.Login", login("bob")).await),
        ("access token", plain_key.with_access_token().await),
    ];
    let all_but_admin = vec![
        ("enrolled key", strong_key),
        ("X.509-SVID", deliverer.with_x509_svid(&strong_entry).await),
        ("JWT-SVID", bearer(&deliverer, "SvidService.IssueJwtSvid", jwt_svid(&strong_entry)).await),
    ];
    let admins = vec![
        ("enrolled key", admin.clone()),
        ("identity provider's JWT", jwt("alice")),
        ("login", bearer(&anonymous, "TokenService.Login", login("alice")).await),
        ("access token", admin.with_access_token().await),
    ];
    let scim =
        bearer(admin, "IdentityProviderService.CreateScimToken", json!({"identityProvider": "identityProviders/corp"}))
            .await;
    let groups = vec![
        (UNAUTHENTICATED, vec![("no credential", anonymous), ("unknown key", admin.with_key(&P256Signer::generate()))]),
        (NO_ROLE, no_role),
        (ALL_BUT_ADMIN, all_but_admin),
        (ADMIN, admins),
        (SCIM, vec![("SCIM token", scim)]),
        (AGENT, vec![("agent's key", agent)]),
        (DELIVERER, vec![("agent's key", deliverer)]),
    ];

    let join_token = admin.must("ClusterService.CreateJoinToken", &json!({"kind": "JOIN_TOKEN_KIND_NODE"})).await;
    admin.must("ClusterService.RevokeJoinToken", &json!({"name": join_token["name"]})).await;
    let (ciphertext, stream) = admin.ciphertexts(KEY).await;
    let key = P256Signer::generate();
    let variables = [
        ("$NS", NAMESPACE.to_owned()),
        ("$KEY", KEY.to_owned()),
        ("$CIPHERTEXT", ciphertext),
        ("$STREAM", stream),
        ("$SPKI", STANDARD.encode(key.spki_der())),
        ("$CSR", STANDARD.encode(ca::certificate_request(&key).expect("build CSR"))),
        ("$REVOKED_TOKEN", text(&join_token["token"]).to_owned()),
        ("$FORGED_JWT", TestProvider::new("https://idp.example", "k1").token("alice", CLIENT_ID)),
    ];
    let table = REQUESTS.to_owned();
    (groups, variables.iter().fold(table, |table, (name, value)| table.replace(*name, value)))
}

pub(crate) fn parse_rows(table: &str) -> BTreeMap<String, Row> {
    let mut rows = BTreeMap::new();
    for line in table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (name, rest) = line.split_once(' ').expect("a row has an audience");
        let (audience, request) = rest.trim_start().split_once(' ').expect("a row has a request");
        let row = Row {
            audience: audience.trim_end_matches('*').to_owned(),
            depends_on_credential: audience.ends_with('*'),
            request: serde_json::from_str(request).map_err(|error| (name, error)).expect("valid JSON"),
        };
        assert!(rows.insert(name.to_owned(), row).is_none(), "{name} has two rows");
    }
    rows
}

/// Returns whether `group` must pass a call for `audience`, or `None` if only the reviewed file says.
fn should_pass(audience: &str, group: &str) -> Option<bool> {
    match (audience, group) {
        ("anyone", _) | ("identity", NO_ROLE | ALL_BUT_ADMIN | ADMIN) | ("role" | "role+provider", ADMIN) => Some(true),
        ("agent", DELIVERER) | ("provider" | "role+provider", SCIM) => Some(true),
        ("identity", SCIM | AGENT | DELIVERER) | ("role" | "role+provider", ALL_BUT_ADMIN) | ("agent", AGENT) => None,
        // An agent may repeat the redemption of its own join token, so the token is checked only afterward.
        ("message", AGENT | DELIVERER) => None,
        _ => Some(false),
    }
}

/// Classifies a result. A denial can look like a missing resource (invariant 10). Every resource for which that
/// applies exists, so `NOT_FOUND` is a denial exactly if a caller without a role got the same error, `denial`.
fn classify(result: &Result<(), Refusal>, denial: &Result<(), Refusal>) -> Outcome {
    match result.as_ref().map_err(|refusal| refusal.reason) {
        Err(Reason::CredentialRejected | Reason::TokenRejected) => Outcome::Unauthenticated,
        Err(Reason::PermissionDenied) => Outcome::Denied,
        Err(Reason::NotFound) if result == denial => Outcome::Denied,
        _ => Outcome::Passed,
    }
}

fn is_inconclusive(result: &Result<(), Refusal>) -> bool {
    use Reason::{Draining, Internal, RateLimited, Sealed, Unimplemented};
    matches!(result, Err(Refusal { reason: RateLimited | Sealed | Draining | Unimplemented | Internal, .. }))
}

/// Maps `request` to the RPC's route in the OpenAPI document. Returns `None` if the RPC has no route.
fn http_request(openapi: &Value, rpc: &MethodDescriptor, request: &Value) -> Option<HttpRequest> {
    let id = format!("{}_{}", rpc.parent_service().name(), rpc.name());
    let (template, method, operation) = openapi["paths"].as_object()?.iter().find_map(|(template, item)| {
        let (method, operation) = item.as_object()?.iter().find(|(_, operation)| operation["operationId"] == id)?;
        Some((template, method, operation))
    })?;
    let mut path = template.clone();
    let mut query = form_urlencoded::Serializer::new(String::new());
    for parameter in operation["parameters"].as_array().expect("has parameters") {
        let name = text(&parameter["name"]);
        if parameter["in"] == "path" {
            path = path.replace(&format!("{{{name}}}"), path_parameter(name));
        } else if let Some(value) = request.get(name) {
            query.append_pair(name, &value.as_str().map_or_else(|| value.to_string(), str::to_owned));
        }
    }
    let query = query.finish();
    let body = operation.pointer("/requestBody/content/application~1json/schema").map(|schema| {
        // A named schema means that the body is one field of the request.
        let Some(type_name) = schema["$ref"].as_str().and_then(|reference| reference.rsplit('/').next()) else {
            return request.clone();
        };
        let input = rpc.input();
        let field =
            input.fields().find(|field| field.kind().as_message().is_some_and(|kind| kind.full_name() == type_name));
        request[field.expect("the body is a field").json_name()].clone()
    });
    let path = if query.is_empty() { path } else { format!("{path}?{query}") };
    Some(HttpRequest { method: method.to_uppercase(), path, body })
}

/// Returns the ID that the requests use for a kind of resource.
fn path_parameter(name: &str) -> &'static str {
    match name {
        "namespace" => "default",
        "key" => "orders",
        "entry" => "api",
        "agent" => "edge",
        "identityProvider" => "corp",
        "subject" | "acmeKey" | "acmeAccount" => "00000000000000000000000000000000",
        "certificate" => "4000000000000000000000000000000000000000",
        "relationship" => "other.example",
        "node" | "finding" | "slot" | "approval" | "response" => "99",
        _ => "spare",
    }
}

fn legend(groups: &[Group]) -> String {
    let mut legend = "# Generated by server/app/tests/it/authorization_matrix.rs. Review every change.\n\
                      # Y passed authorization, . denied, - unauthenticated. gRPC and HTTP give the same result.\n\
                      # The columns are, by group:\n"
        .to_owned();
    for (group, callers) in groups {
        let credentials: Vec<_> = callers.iter().map(|(credential, _)| *credential).collect();
        legend += &format!("#   {group}: {}\n", credentials.join(", "));
    }
    legend
}
