//! Tests of authentication and denials on the AWS listener. `aws_operations` tests each operation.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "tests panic if setup fails")]

use crypto::hash::sha256;
use crypto::mac::hmac_sha256;
use http_body_util::{BodyExt as _, Full};
use kernel::pipeline::bearer::{aws_access_key_id, decode_aws_session, encode_aws_session};
use serde_json::{Value, json};
use state::AwsSession;
use tonic::transport::Channel;
use tower::ServiceExt as _;
use types::{EarlierDeadline, Reason};

use crate::support::json_client::{JsonClient, text};
use crate::support::{Cluster, now};

/// A client with AWS credentials. Its connection has the admin's certificate, which must grant nothing.
#[derive(Clone)]
pub(crate) struct Aws {
    endpoint: (Channel, String),
    access_key_id: String,
    secret: String,
    token: String,
}

impl Aws {
    pub(crate) async fn of(cluster: &Cluster, client: &JsonClient) -> Self {
        let created = client.must("TokenService.CreateAwsCredentials", &json!({})).await;
        let [access_key_id, secret, token] =
            ["accessKeyId", "secretAccessKey", "sessionToken"].map(|name| text(&created[name]).to_owned());
        Self { endpoint: cluster.aws_endpoint(0), access_key_id, secret, token }
    }

    /// Returns a client for the same endpoint with the credentials in a response of STS.
    pub(crate) fn with_credentials(&self, xml: &str) -> Self {
        let [access_key_id, secret, token] =
            ["AccessKeyId", "SecretAccessKey", "SessionToken"].map(|name| element(xml, name).to_owned());
        Self { endpoint: self.endpoint.clone(), access_key_id, secret, token }
    }

    /// Calls an operation of KMS.
    pub(crate) async fn call(&self, operation: &str, body: &Value) -> Value {
        let response = self.send(Some(&format!("TrentService.{operation}")), body.to_string()).await;
        if response.is_empty() { json!({}) } else { serde_json::from_str(&response).expect("the body is JSON") }
    }

    /// Sends a signed request over HTTP/2, which has no `Host` header. Without a `target`, it is for STS.
    pub(crate) async fn send(&self, target: Option<&str>, body: String) -> String {
        let Self { endpoint: (channel, host), access_key_id, secret, token } = self;
        let date = now().to_rfc3339().replace(['-', ':'], "");
        let (service, names, target_line) = match target {
            Some(target) => ("kms", "host;x-amz-date;x-amz-target", format!("x-amz-target:{target}\n")),
            None => ("sts", "host;x-amz-date", String::new()),
        };
        let scope = format!("{date:.8}/any/{service}/aws4_request");
        let hash = |text: &str| hex::encode(sha256(text.as_bytes()));
        let request = format!("POST\n/\n\nhost:{host}\nx-amz-date:{date}\n{target_line}\n{names}\n");
        let signed = format!("AWS4-HMAC-SHA256\n{date}\n{scope}\n{}", hash(&(request + &hash(&body))));
        let sign = |key: Vec<u8>, part: &str| hmac_sha256(&key, &[part.as_bytes()]).to_vec();
        let tag = hex::encode(scope.split('/').chain([signed.as_str()]).fold(format!("AWS4{secret}").into(), sign));
        let authorization =
            format!("AWS4-HMAC-SHA256 Credential={access_key_id}/{scope}, SignedHeaders={names}, Signature={tag}");
        let mut headers: Vec<(_, &str)> =
            vec![("authorization", &authorization), ("x-amz-date", &date), ("x-amz-security-token", token)];
        headers.extend(target.map(|target| ("x-amz-target", target)));
        post(channel, "/", &headers, body).await.1
    }

    pub(crate) async fn must(&self, operation: &str, body: Value) -> Value {
        let response = self.call(operation, &body).await;
        assert!(response.get("__type").is_none(), "{operation}: {response}");
        response
    }

    pub(crate) async fn create_key(&self, request: Value) -> String {
        text(&self.must("CreateKey", request).await["KeyMetadata"]["Arn"]).to_owned()
    }
}

/// Returns the text of the first XML element `name`.
pub(crate) fn element<'a>(xml: &'a str, name: &str) -> &'a str {
    let rest = xml.split_once(&format!("<{name}>")).ok_or(xml).expect("has the element").1;
    rest.split_once('<').expect("the element ends").0
}

pub(crate) async fn post(channel: &Channel, path: &str, headers: &[(&str, &str)], body: String) -> (u16, String) {
    let request = headers.iter().fold(http::Request::post(path), |request, header| request.header(header.0, header.1));
    let request = request.body(tonic::body::Body::new(Full::new(bytes::Bytes::from(body)))).expect("valid");
    let (head, body) = channel.clone().oneshot(request).await.expect("responds").into_parts();
    let body = body.collect().await.expect("complete body").to_bytes();
    (head.status.as_u16(), String::from_utf8_lossy(&body).into_owned())
}

pub(crate) async fn start(nodes: usize) -> (Cluster, JsonClient, Aws) {
    let cluster = Cluster::form(nodes).await;
    let admin = JsonClient::admin(&cluster);
    let aws = Aws::of(&cluster, &admin).await;
    (cluster, admin, aws)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn follower_forwards_a_change_as_its_caller() {
    let (cluster, admin, on_first_node) = start(3).await;
    let no_role = Aws::of(&cluster, &admin.enroll_operator("no-role").await).await;
    let leader = cluster.leader().await;
    let [leader, follower] = [leader, (leader + 1) % 3].map(|index| cluster.aws_endpoint(index));
    let on_leader = Aws { endpoint: leader, ..on_first_node.clone() };
    let on_follower = Aws { endpoint: follower.clone(), ..on_first_node };

    let arn = on_follower.create_key(json!({})).await;
    let denied = Aws { endpoint: follower, ..no_role }.call("CreateKey", &json!({})).await;
    assert_eq!(denied["__type"], "AccessDeniedException");
    let encrypted = on_follower.must("Encrypt", json!({"KeyId": arn, "Plaintext": "aGk="})).await;
    let decrypted = on_leader.must("Decrypt", json!({"CiphertextBlob": encrypted["CiphertextBlob"]})).await;
    assert_eq!([text(&decrypted["Plaintext"]), text(&decrypted["KeyId"])], ["aGk=", &arn]);

    let keys = admin.must("KeyService.ListKeys", &json!({"parent": "namespaces/default"})).await;
    let update =
        json!({"name": keys["keys"][0]["name"], "budget": {"items": 1, "period": "3600s"}, "updateMask": "budget"});
    admin.must("KeyService.UpdateKey", &update).await;
    let decrypt = json!({"CiphertextBlob": encrypted["CiphertextBlob"]});
    on_follower.must("Decrypt", decrypt.clone()).await;
    assert_eq!(on_leader.call("Decrypt", &decrypt).await["__type"], "ThrottlingException");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn session_token_proves_nothing_without_its_secret() {
    let (cluster, admin, aws) = start(1).await;
    let access_token = admin.must("TokenService.CreateAccessToken", &json!({})).await;
    let vault = cluster.vault_channel(0);
    let port = &aws.endpoint.0;
    // An access token works in each of these places.
    for (token, works) in [(text(&access_token["token"]), true), (&aws.token, false)] {
        let client = admin.with_bearer(token);
        let expected = (!works).then_some(Reason::CredentialRejected);
        let over_grpc = client.call("KeyService.ListKeys", &json!({"parent": "namespaces/default"})).await;
        let over_http = client.http("GET", "/v1/namespaces/default/keys", None).await;
        assert_eq!([over_grpc, over_http].map(|result| result.err().map(|refusal| refusal.reason)), [expected; 2]);
        let mount = json!({"type": "transit"}).to_string();
        let (status, _) = post(&vault, "/v1/sys/mounts/a", &[("x-vault-token", token)], mount).await;
        assert_eq!(status, if works { 204 } else { 403 });
        let form = "Action=AssumeRoleWithWebIdentity&RoleArn=arn:aws:iam::default:role/self&WebIdentityToken=";
        let (_, xml) = post(port, "/", &[], format!("{form}{token}")).await;
        assert!(xml.contains(if works { "<SecretAccessKey>" } else { "InvalidIdentityToken" }), "{xml}");
    }
    let unsigned = [("x-amz-target", "TrentService.ListKeys"), ("x-amz-security-token", &aws.token)];
    assert!(post(port, "/", &unsigned, String::new()).await.1.contains("MissingAuthenticationTokenException"));

    let no_role = Aws::of(&cluster, &admin.enroll_operator("no-role").await).await;
    let (own, tag) = no_role.token.split_once('.').expect("has a tag");
    let own = decode_aws_session(own).expect("decodes");
    let extended = encode_aws_session(&AwsSession { expires: EarlierDeadline::NEVER, ..own });
    let unknown = "UnrecognizedClientException";
    for (token, error) in [(aws.token.clone(), "InvalidSignatureException"), (format!("{extended}.{tag}"), unknown)] {
        let access_key_id = aws_access_key_id(&token);
        let forged = Aws { token, ..no_role.clone() };
        assert_eq!(forged.call("ListKeys", &json!({})).await["__type"], unknown);
        let forged = Aws { access_key_id, ..forged };
        assert_eq!(forged.call("ListKeys", &json!({})).await["__type"], error);
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_denied_caller_cannot_tell_what_exists() {
    let (cluster, admin, aws) = start(1).await;
    let pay = admin.must("NamespaceService.CreateNamespace", &json!({"namespaceId": "pay", "namespace": {}})).await;
    let mut arns = Vec::new();
    for (namespace, name) in [("default", "orders"), ("pay", "orders"), ("default", "mine")] {
        let request = json!({"parent": format!("namespaces/{namespace}"), "keyId": name});
        arns.push(text(&admin.must("KeyService.CreateKey", &request).await["awsArn"]).to_owned());
    }
    arns.push(aws.create_key(json!({"KeySpec": "ECC_NIST_P256", "KeyUsage": "SIGN_VERIFY"})).await);
    arns.push(aws.create_key(json!({})).await);
    aws.must("ScheduleKeyDeletion", json!({"KeyId": arns[4]})).await;
    aws.must("CreateAlias", json!({"AliasName": "alias/Orders", "TargetKeyId": "orders"})).await;
    let encrypted = aws.must("Encrypt", json!({"KeyId": "orders", "Plaintext": "aGk="})).await;
    let ciphertext = text(&encrypted["CiphertextBlob"]);
    let owner = admin.enroll_operator("owner").await;
    admin.grant("operators/owner", "key-admin", "namespaces/default/keys/mine").await;

    let in_account = |account: &str| arns[1].replace(text(&pay["awsAccountId"]), account);
    let no_number = in_account("000000000001");
    let no_name = in_account("missing");
    let by_name = in_account("pay");
    let mut keys = vec!["missing", "00000000-0000-4000-8000-000000000000", &no_number, &no_name, &by_name, "orders"];
    keys.extend([0, 1, 3, 4].map(|index| arns[index].as_str()));
    keys.extend(arns[0].rsplit('/').next());
    let aliases = vec!["alias/missing", "alias/Orders"];
    let both = [keys.clone(), aliases.clone()].concat();
    // The key ID is near the start of a ciphertext.
    let of_no_key = format!("{}AAAAAAAA{}", &ciphertext[..8], &ciphertext[16..]);

    for client in [admin.enroll_operator("no-role").await, owner] {
        let aws = Aws::of(&cluster, &client).await;
        let denied = aws.call("DescribeKey", &json!({"KeyId": "missing"})).await;
        assert_eq!(denied["__type"], "AccessDeniedException");
        for (operation, member, values, mut body) in [
            ("DescribeKey", "KeyId", &both, json!({})),
            ("Encrypt", "KeyId", &both, json!({"Plaintext": "aGk="})),
            ("Sign", "KeyId", &both, json!({"Message": "aGk=", "SigningAlgorithm": "ECDSA_SHA_256"})),
            ("Decrypt", "KeyId", &both, json!({"CiphertextBlob": ciphertext})),
            ("Decrypt", "KeyId", &both, json!({"CiphertextBlob": "eA=="})),
            ("ReEncrypt", "SourceKeyId", &both, json!({"CiphertextBlob": ciphertext, "DestinationKeyId": "nope"})),
            ("ReEncrypt", "CiphertextBlob", &vec![ciphertext, &of_no_key], json!({"DestinationKeyId": "nope"})),
            ("Decrypt", "CiphertextBlob", &vec![ciphertext, &of_no_key], json!({})),
            ("ReEncrypt", "DestinationKeyId", &both, json!({"CiphertextBlob": ciphertext})),
            ("EnableKey", "KeyId", &keys, json!({})),
            ("ScheduleKeyDeletion", "KeyId", &keys, json!({})),
            ("ListAliases", "KeyId", &keys, json!({})),
            ("GetKeyPolicy", "KeyId", &keys, json!({})),
            ("PutKeyPolicy", "KeyId", &keys, json!({"Policy": "{}"})),
            ("ListGrants", "KeyId", &keys, json!({})),
            ("CreateAlias", "AliasName", &aliases, json!({"TargetKeyId": "mine"})),
            ("UpdateAlias", "AliasName", &aliases, json!({"TargetKeyId": "mine"})),
            ("DeleteAlias", "AliasName", &aliases, json!({})),
        ] {
            for value in values {
                body[member] = json!(value);
                assert_eq!(aws.call(operation, &body).await, denied, "{operation} {body}");
            }
        }
        let credentials_in = async |name| {
            let request = json!({"namespace": format!("namespaces/{name}")});
            client.call("TokenService.CreateAwsCredentials", &request).await.expect_err("has no role there")
        };
        assert_eq!(credentials_in("pay").await, credentials_in("missing").await);
    }
    cluster.stop_all().await;
}
