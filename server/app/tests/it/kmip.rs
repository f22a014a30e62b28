//! Tests the KMIP port: each operation, batches, and who is refused. Real clients are in the acceptance suite `kmip`.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use crypto::sign::P256Signer;
use kms::kmip::Tag;
use kms::kmip::ttlv::{FromItem, HEADER_BYTES, Item, Value as ItemValue, structure_length};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use transport::tls::Identity;
use types::{Limit, Millis, Reason};

use crate::aws_kms_api::Aws;
use crate::support::json_client::{JsonClient, decode_bytes, text};
use crate::support::{Cluster, ClusterOptions, WAIT_TIMEOUT, now, wait_until};
use crate::vault_transit::Vault;

const NAMESPACE: &str = "namespaces/default";
/// A client's secret, which is also a valid AES-256 key.
const SECRET: &[u8; 32] = b"correct-horse-battery-staple-256";

/// The values of `Operation` (KMIP 1.4 §9.1.3.2.27).
const CREATE: u32 = 0x01;
const CREATE_KEY_PAIR: u32 = 0x02;
const REGISTER: u32 = 0x03;
const REKEY: u32 = 0x04;
const LOCATE: u32 = 0x08;
const GET: u32 = 0x0A;
const GET_ATTRIBUTES: u32 = 0x0B;
const GET_ATTRIBUTE_LIST: u32 = 0x0C;
const ADD_ATTRIBUTE: u32 = 0x0D;
const MODIFY_ATTRIBUTE: u32 = 0x0E;
const DELETE_ATTRIBUTE: u32 = 0x0F;
const ACTIVATE: u32 = 0x12;
const REVOKE: u32 = 0x13;
const DESTROY: u32 = 0x14;
const QUERY: u32 = 0x18;
const DISCOVER_VERSIONS: u32 = 0x1E;
const ENCRYPT: u32 = 0x1F;
const DECRYPT: u32 = 0x20;

/// The values of `Result Reason` (§9.1.3.2.29).
const ITEM_NOT_FOUND: u32 = 0x01;
const RESPONSE_TOO_LARGE: u32 = 0x02;
const AUTHENTICATION_NOT_SUCCESSFUL: u32 = 0x03;
const INVALID_MESSAGE: u32 = 0x04;
const OPERATION_NOT_SUPPORTED: u32 = 0x05;
const INVALID_FIELD: u32 = 0x07;
const FEATURE_NOT_SUPPORTED: u32 = 0x08;
const CRYPTOGRAPHIC_FAILURE: u32 = 0x0A;
const PERMISSION_DENIED: u32 = 0x0C;
const GENERAL_FAILURE: u32 = 0x100;

/// A response payload, or the result's reason and message.
type Outcome = Result<Item, (u32, String)>;

/// One connection to the KMIP port.
struct Kmip {
    stream: TlsStream<TcpStream>,
    /// The minor version of its requests.
    version: i32,
}

/// A login role with a certificate and the role `kmip-client`.
struct Enrolled {
    identity: Identity,
    principal: String,
    /// The resource name of its certificate.
    token: Value,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn kmip_serves_each_operation_and_only_the_owner() {
    let limits = [(Limit::PrincipalDeniedCalls, 0), (Limit::NamespaceDeniedCalls, 0)].into();
    let cluster = Cluster::form_with_options(ClusterOptions { limits, ..ClusterOptions::default() }).await;
    let admin = JsonClient::admin(&cluster);
    admin.must("CryptoService.GenerateRandom", &json!({"parent": NAMESPACE, "lengthBytes": 1})).await;
    let db = enroll(&admin, "db", NAMESPACE).await;
    let mut client = Kmip::connect(&cluster, &db.identity).await;

    Box::pin(check_discovery(&mut client)).await;
    Box::pin(check_lifecycle(&mut client, &admin)).await;
    let key = client.register(2, Tag::SYMMETRIC_KEY.with(vec![key_block(true)]), "tables").await;
    client.must(ACTIVATE, vec![id(&key)]).await;
    Box::pin(check_ciphers(&mut client, &key)).await;
    Box::pin(check_attributes(&mut client, &key)).await;
    Box::pin(check_batches(&mut client, &key)).await;
    Box::pin(check_malformed_messages(&cluster, &db.identity)).await;
    Box::pin(check_other_clients(&cluster, &admin, &key)).await;
    Box::pin(check_other_apis(&cluster, &admin, &key)).await;
    Box::pin(check_import_and_svid(&cluster, &admin)).await;
    Box::pin(check_restrictions(&cluster, &mut client, &admin, &db, &key)).await;
    drop(client);
    cluster.stop_all().await;
}

async fn check_discovery(client: &mut Kmip) {
    let offered = client.must(DISCOVER_VERSIONS, vec![version(2, 0), version(1, 2), version(1, 0)]).await;
    assert!(offered.fields() == [version(1, 2), version(1, 0)]);
    // Discover Versions, Encrypt and Decrypt are newer than version 1.0.
    for (minor, count) in [(0, 14), (4, 17)] {
        client.version = minor;
        let answer = client.must(QUERY, vec![Tag::QUERY_FUNCTION.with(1_u32), Tag::QUERY_FUNCTION.with(2_u32)]).await;
        assert_eq!((answer.all(Tag::OPERATION).count(), all::<u32>(&answer, Tag::OBJECT_TYPE)), (count, vec![2, 7]));
    }
    assert_eq!(client.refusal(CREATE_KEY_PAIR, Vec::new()).await, OPERATION_NOT_SUPPORTED);
}

async fn check_lifecycle(client: &mut Kmip, admin: &JsonClient) {
    let create = |algorithm: u32| {
        let algorithm = attribute("Cryptographic Algorithm", algorithm);
        let length = attribute("Cryptographic Length", 192);
        vec![Tag::OBJECT_TYPE.with(2_u32), Tag::TEMPLATE_ATTRIBUTE.with(vec![algorithm, length, name("disk")])]
    };
    assert_eq!(client.refusal(CREATE, create(2)).await, INVALID_FIELD, "3DES");
    let old = identifier(&client.must(CREATE, create(3)).await);
    assert_eq!(client.refusal(CREATE, create(3)).await, INVALID_FIELD, "the name is taken");
    let secret = client.get(&old).await;
    assert_eq!((secret.len(), client.state(&old).await), (24, 1));
    client.must(ACTIVATE, vec![id(&old)]).await;
    assert_eq!(client.refusal(DESTROY, vec![id(&old)]).await, PERMISSION_DENIED);

    let labels = json!({"name": key_name(&old), "labels": {"team": "storage"}, "updateMask": "labels"});
    admin.must("KeyService.UpdateKey", &labels).await;
    let new = identifier(&client.must(REKEY, vec![id(&old)]).await);
    assert_ne!(client.get(&new).await, secret);
    assert_eq!(client.locate(vec![name("disk")]).await, [new.as_str()]);
    let key = admin.must("KeyService.GetKey", &json!({"name": key_name(&new)})).await;
    let expected =
        json!({"labels": {"team": "storage"}, "kmip": {"names": ["disk"], "state": "active", "lengthBits": 192}});
    crate::support::json_client::assert_contains(&key, &expected, "the replacement");

    let data = Tag::SECRET_DATA.with(vec![Tag::SECRET_DATA_TYPE.with(1_u32), key_block(false)]);
    let password = client.register(7, data, "password").await;
    assert_eq!(client.get(&password).await, SECRET);
    // Percona's library sends an offset in version 1.0.
    client.version = 0;
    let page = client.locate(vec![Tag::MAXIMUM_ITEMS.with(1), Tag::OFFSET_ITEMS.with(1)]).await;
    assert_eq!(page, [new.as_str()]);
    client.version = 4;
    let keys = client.must(LOCATE, vec![Tag::OFFSET_ITEMS.with(1), attribute("Object Type", 2_u32)]).await;
    assert_eq!(all::<i32>(&keys, Tag::LOCATED_ITEMS), [2]);
    // Each object is compared with all criteria, so their size is limited.
    let large = |count: usize| vec![attribute("x-Large", vec![0_u8; 2_000]); count];
    assert!(client.locate(large(4)).await.is_empty());
    assert_eq!(client.refusal(LOCATE, large(5)).await, GENERAL_FAILURE);

    let reason = Tag::REVOCATION_REASON.with(vec![Tag::REVOCATION_REASON_CODE.with(2_u32)]);
    client.must(REVOKE, vec![id(&old), reason]).await;
    assert_eq!(client.state(&old).await, 4);
    client.must(DESTROY, vec![id(&old)]).await;
    assert_eq!(client.refusal(GET, vec![id(&old)]).await, ITEM_NOT_FOUND);
    assert_eq!(client.locate(Vec::new()).await, [password, new]);
    admin.must("KeyService.RestoreKey", &json!({"name": key_name(&old)})).await;
    assert_eq!(client.refusal(GET, vec![id(&old)]).await, PERMISSION_DENIED, "it is still disabled");
    admin.must("KeyService.EnableKey", &json!({"name": key_name(&old)})).await;
    assert_eq!(client.get(&old).await, secret);
}

async fn check_ciphers(client: &mut Kmip, key: &str) {
    let gcm = Tag::CRYPTOGRAPHIC_PARAMETERS.with(vec![Tag::BLOCK_CIPHER_MODE.with(9_u32)]);
    let context = |text: &str| Tag::AUTHENTICATED_ENCRYPTION_ADDITIONAL_DATA.with(text.as_bytes().to_vec());
    let encrypted =
        client.must(ENCRYPT, vec![id(key), gcm.clone(), Tag::DATA.with(b"hi".to_vec()), context("a")]).await;
    // The response has the identifier, the data, the IV and the tag.
    let decrypt = |text: &str| [encrypted.fields(), &[gcm.clone(), context(text)]].concat();
    assert_eq!(all::<&[u8]>(&client.must(DECRYPT, decrypt("a")).await, Tag::DATA), [b"hi"]);
    assert_eq!(client.refusal(DECRYPT, decrypt("b")).await, CRYPTOGRAPHIC_FAILURE);
    let wrapping = Tag::KEY_WRAPPING_SPECIFICATION.with(Vec::<Item>::new());
    assert_eq!(client.refusal(GET, vec![id(key), wrapping]).await, FEATURE_NOT_SUPPORTED, "it would be in the clear");
}

async fn check_attributes(client: &mut Kmip, key: &str) {
    let which = Tag::ATTRIBUTE_NAME.with("x-Host");
    let index = Tag::ATTRIBUTE_INDEX.with(1);
    let second = |host: &str| Tag::ATTRIBUTE.with(vec![which.clone(), index.clone(), Tag::ATTRIBUTE_VALUE.with(host)]);
    for (operation, fields, expected) in [
        (ADD_ATTRIBUTE, vec![attribute("x-Host", "a")], vec![attribute("x-Host", "a")]),
        (ADD_ATTRIBUTE, vec![attribute("x-Host", "b")], vec![second("b")]),
        (MODIFY_ATTRIBUTE, vec![second("c")], vec![second("c")]),
        (DELETE_ATTRIBUTE, vec![which.clone()], vec![attribute("x-Host", "a")]),
        (GET_ATTRIBUTES, vec![which.clone(), Tag::ATTRIBUTE_NAME.with("Name")], vec![second("c"), name("tables")]),
    ] {
        let response = client.must(operation, [vec![id(key)], fields].concat()).await;
        assert!(response.fields() == [vec![id(key)], expected].concat(), "operation {operation:#X}");
    }
    assert_eq!(client.refusal(DELETE_ATTRIBUTE, vec![id(key), which]).await, ITEM_NOT_FOUND);
    assert_eq!(client.refusal(MODIFY_ATTRIBUTE, vec![id(key), attribute("State", 1_u32)]).await, PERMISSION_DENIED);
    for (minor, has_newer) in [(2, false), (4, true)] {
        client.version = minor;
        let list = client.must(GET_ATTRIBUTE_LIST, vec![id(key)]).await;
        let names = all::<&str>(&list, Tag::ATTRIBUTE_NAME);
        assert!(names.contains(&"x-Host") && names.contains(&"Sensitive") == has_newer, "{names:?}");
    }
}

async fn check_batches(client: &mut Kmip, key: &str) {
    let locate = |text: &str| (LOCATE, vec![name(text)]);
    let get = || (GET, Vec::new());
    let missing = || (GET, vec![id("missing")]);
    let on_error = |option: u32| vec![Tag::BATCH_ERROR_CONTINUATION_OPTION.with(option)];
    let not_found = Some(ITEM_NOT_FOUND);
    let too_large = Some(RESPONSE_TOO_LARGE);
    for (number, (header, items, expected)) in [
        (Vec::new(), vec![locate("tables"), get()], vec![None, None]),
        (Vec::new(), vec![get()], vec![not_found]),
        (Vec::new(), vec![locate("tables"), locate("none"), get()], vec![None, None, not_found]),
        (Vec::new(), vec![missing(), locate("tables")], vec![not_found]),
        (
            on_error(1),
            vec![locate("tables"), missing(), get(), locate("tables")],
            vec![None, not_found, not_found, None],
        ),
        (on_error(3), vec![locate("tables"), get()], vec![Some(FEATURE_NOT_SUPPORTED)]),
        (vec![Tag::MAXIMUM_RESPONSE_SIZE.with(256)], vec![(GET_ATTRIBUTES, vec![id(key)])], vec![too_large]),
    ]
    .into_iter()
    .enumerate()
    {
        let outcomes = client.batch(header, items).await;
        let reasons: Vec<_> = outcomes.into_iter().map(|outcome| outcome.err().map(|(reason, _)| reason)).collect();
        assert_eq!(reasons, expected, "batch {number}");
    }
}

async fn check_malformed_messages(cluster: &Cluster, identity: &Identity) {
    let nested = (0..100).fold(Tag::DATA.with(true), |inner, _| Tag::REQUEST_MESSAGE.with(vec![inner])).encode();
    let miscounted = Tag::REQUEST_HEADER.with(vec![version(1, 4), Tag::BATCH_COUNT.with(1)]);
    // The message, and whether the start of the next one is still known.
    for (message, stays_open) in [
        (nested, true),
        (Tag::REQUEST_MESSAGE.with(vec![miscounted]).encode(), true),
        (b"\x42\x00\x78\x01\x7f\xff\xff\xf8".to_vec(), false),
        (b"GET / HT".to_vec(), false),
    ] {
        let mut client = Kmip::connect(cluster, identity).await;
        let response = client.exchange(&message).await;
        assert_eq!(one::<u32>(one(&response, Tag::BATCH_ITEM), Tag::RESULT_REASON), INVALID_MESSAGE);
        if stays_open {
            client.must(QUERY, Vec::new()).await;
        } else {
            assert!(client.is_closed().await);
        }
    }
}

async fn check_other_clients(cluster: &Cluster, admin: &JsonClient, key: &str) {
    let mut unknown = Kmip::connect(cluster, &Identity::anonymous()).await;
    assert_eq!(unknown.refusal(QUERY, Vec::new()).await, AUTHENTICATION_NOT_SUCCESSFUL);
    assert!(unknown.is_closed().await);

    admin.must("NamespaceService.CreateNamespace", &json!({"namespaceId": "other"})).await;
    let neighbor = enroll(admin, "neighbor", NAMESPACE).await;
    let tenant = enroll(admin, "tenant", "namespaces/other").await;
    for other in [&neighbor, &tenant] {
        let mut client = Kmip::connect(cluster, &other.identity).await;
        assert!(client.locate(Vec::new()).await.is_empty());
        // The response must not reveal that the object exists.
        let absent = "kmip-00000000000000000000000000000000";
        let expected = client.call(GET, vec![id(absent)]).await.err().map(|(_, text)| text.replace(absent, key));
        for operation in [GET, GET_ATTRIBUTES, ENCRYPT, DECRYPT, ACTIVATE, REKEY, DESTROY] {
            let refusal = client.call(operation, vec![id(key)]).await.err();
            assert_eq!(refusal, expected.clone().map(|text| (ITEM_NOT_FOUND, text)), "operation {operation:#X}");
        }
        let route = format!("Get?id={key}");
        wait_for_record(admin, &other.principal, |record| {
            record["outcome"] != "allow" && record["detail"]["route"] == route
        })
        .await;
    }

    let is_reviewed = async |principal: &str| {
        let request = json!({"key": key_name(key), "action": "ExportKmipObject"});
        let page = admin.must("EvaluationService.ListAccess", &request).await;
        page["accesses"].as_array().into_iter().flatten().any(|row| row["principal"] == principal)
    };
    assert!(is_reviewed(&neighbor.principal.replace("neighbor", "db")).await);
    assert!(!is_reviewed(&neighbor.principal).await);

    // The policy permits every principal, but a client reaches only its own namespace.
    apply(admin, r#"permit (principal, action == Action::"UseSharedKmipObject", resource);"#).await;
    let mut client = Kmip::connect(cluster, &neighbor.identity).await;
    assert_eq!(client.get(key).await, SECRET);
    for operation in [REKEY, DESTROY] {
        let refusal = client.call(operation, vec![id(key)]).await.err();
        assert!(refusal.as_ref().is_some_and(|(_, text)| text.contains("own client")), "{refusal:?}");
    }
    assert!(is_reviewed(&neighbor.principal).await);
    assert!(client.locate(Vec::new()).await.is_empty());
    assert_eq!(Kmip::connect(cluster, &tenant.identity).await.refusal(GET, vec![id(key)]).await, ITEM_NOT_FOUND);
}

/// The policy of [`check_other_clients`] still shares the key, so the admin has every permission for it.
async fn check_other_apis(cluster: &Cluster, admin: &JsonClient, key: &str) {
    let name = key_name(key);
    let object = json!({"parent": NAMESPACE, "identifier": key});
    let recipient = crypto::asymmetric::KeyType::Rsa2048.generate().expect("generates").public;
    admin.must("KmipService.GetKmipObject", &object).await;
    for (rpc, request, expected) in [
        ("KmipService.ExportKmipObject", object.clone(), Reason::WrongPurpose),
        ("KmipService.EncryptWithKmipObject", object.clone(), Reason::WrongPurpose),
        ("KmipService.DecryptWithKmipObject", object, Reason::WrongPurpose),
        ("CryptoService.Encrypt", json!({"name": name, "plaintext": "aGk="}), Reason::WrongPurpose),
        ("CryptoService.GenerateMac", json!({"name": name, "message": "aGk="}), Reason::WrongPurpose),
        ("KeyService.RotateKey", json!({"name": name}), Reason::WrongPurpose),
        (
            "KeyService.ExportKeyVersion",
            json!({"name": name, "version": 1, "recipientPublicKey": STANDARD.encode(recipient)}),
            Reason::PreconditionFailed,
        ),
        (
            "KeyService.CreateKey",
            json!({"parent": NAMESPACE, "keyId": "k", "algorithm": "ALGORITHM_KMIP_AES"}),
            Reason::InvalidArgument,
        ),
    ] {
        assert_eq!(admin.call(rpc, &request).await.map_err(|refusal| refusal.reason), Err(expected), "{rpc}");
    }

    let vault = Vault::of(cluster, admin).await;
    assert_eq!(vault.send("PUT", "sys/mounts/transit", json!({"type": "transit"})).await.0, 204);
    for (method, path, body) in [
        ("PUT", format!("transit/encrypt/{key}"), json!({"plaintext": "aGk="})),
        ("GET", format!("transit/export/encryption-key/{key}"), json!({})),
        ("GET", format!("transit/backup/{key}"), json!({})),
        ("GET", format!("transit/keys/{key}"), json!({})),
        ("DELETE", format!("transit/keys/{key}"), json!({})),
        ("PUT", format!("transit/hmac/{key}"), json!({"input": "aGk="})),
    ] {
        let (status, response) = vault.send(method, &path, body).await;
        assert!((400..500).contains(&status), "{path}: {status} {response}");
    }
    admin.must("KeyService.CreateAlias", &json!({"parent": NAMESPACE, "aliasId": "tables", "key": name})).await;
    let aws = Aws::of(cluster, admin).await;
    let refused = aws.call("Encrypt", &json!({"KeyId": "alias/tables", "Plaintext": "aGk="})).await;
    assert_eq!(refused["__type"], "NotFoundException", "{refused}");

    // A native key is no object, even if it has the name of one.
    let native = "kmip-11111111111111111111111111111111";
    admin.must("KeyService.CreateKey", &json!({"parent": NAMESPACE, "keyId": native, "exportable": true})).await;
    let mut client = Kmip::connect(cluster, &enroll(admin, "curious", NAMESPACE).await.identity).await;
    assert_eq!(client.refusal(GET, vec![id(native)]).await, ITEM_NOT_FOUND);
}

async fn check_import_and_svid(cluster: &Cluster, admin: &JsonClient) {
    let agent = admin.enroll_agent("edge", &[NAMESPACE]).await;
    let entry = admin.create_entry("ceph").await;
    let signer = P256Signer::generate();
    let owner = "spiffe://test.chancery/ns/default/ceph";
    let csr = STANDARD.encode(ca::certificate_request(&signer).expect("build CSR"));
    let issued = agent.must("SvidService.IssueX509Svid", &json!({"entry": entry, "csr": csr})).await;
    let chain = issued["chain"].as_array().expect("has a chain").iter().map(decode_bytes).collect();
    let identity = Identity::from_chain(signer.to_pkcs8().expose(), chain).expect("the key should match");

    let attributes = [name("bucket"), attribute("State", 2_u32)].map(|item| STANDARD.encode(item.encode()));
    let object = STANDARD.encode(Tag::SYMMETRIC_KEY.with(vec![key_block(true)]).encode());
    let import =
        json!({"parent": NAMESPACE, "identifier": "1", "owner": owner, "object": object, "attributes": attributes});
    admin.must("KmipService.ImportKmipObject", &import).await;
    let mut client = Kmip::connect(cluster, &identity).await;
    assert_eq!(client.refusal(GET, vec![id("1")]).await, PERMISSION_DENIED, "it has no role yet");
    admin.grant(owner, "kmip-client", NAMESPACE).await;
    assert_eq!(client.locate(vec![name("bucket")]).await, ["1"]);
    assert_eq!((client.get("1").await, client.state("1").await), (SECRET.to_vec(), 2));
    for rpc in ["KmipService.CreateKmipObject", "KmipService.UpdateKmipObject", "KmipService.DestroyKmipObject"] {
        let result = admin.with_identity(&identity).call(rpc, &json!({"parent": NAMESPACE, "identifier": "1"})).await;
        assert_eq!(result.map_err(|refusal| refusal.reason), Err(Reason::WrongPurpose), "{rpc} on the API port");
    }
}

/// Applies a `forbid`, a budget and a revocation to the owner, and checks what the audit log has about it.
async fn check_restrictions(cluster: &Cluster, client: &mut Kmip, admin: &JsonClient, db: &Enrolled, key: &str) {
    let cbc = Tag::CRYPTOGRAPHIC_PARAMETERS.with(vec![Tag::BLOCK_CIPHER_MODE.with(1_u32)]);
    let block = vec![id(key), cbc, Tag::DATA.with(vec![0_u8; 16]), Tag::IV_COUNTER_NONCE.with(vec![0_u8; 16])];
    let uses = [(GET, vec![id(key)]), (ENCRYPT, block.clone()), (DECRYPT, block)];
    apply(admin, r#"@id("no-export") forbid (principal, action == Action::"ExportKmipObject", resource);"#).await;
    for (operation, payload) in uses.clone() {
        assert_eq!(client.refusal(operation, payload).await, PERMISSION_DENIED, "operation {operation:#X}");
    }
    apply(admin, r#"forbid (principal, action == Action::"UpdateKmipObject", resource);"#).await;
    assert_eq!(client.refusal(REKEY, vec![id(key)]).await, PERMISSION_DENIED, "it would rename the old key");

    let budget = json!({"items": uses.len(), "period": "3600s"});
    let binding = json!({"principal": db.principal, "role": "kmip-client", "scope": NAMESPACE, "budget": budget});
    admin.must("OperatorService.GrantRole", &json!({"binding": binding})).await;
    for (operation, payload) in uses.clone() {
        client.must(operation, payload).await;
    }
    for (operation, payload) in uses {
        let refusal = client.call(operation, payload).await.err();
        assert!(refusal.as_ref().is_some_and(|(_, text)| text.contains("3/1h")), "{refusal:?}");
    }

    let on_api_port = admin.with_identity(&db.identity).call("ClusterService.WhoAmI", &json!({})).await;
    assert_eq!(on_api_port.map_err(|refusal| refusal.reason), Err(Reason::CredentialRejected));
    let mut second = Kmip::connect(cluster, &db.identity).await;
    second.must(QUERY, Vec::new()).await;
    admin.must("TokenService.RevokeAccessTokens", &json!({"name": db.token})).await;
    assert_eq!(client.refusal(LOCATE, Vec::new()).await, AUTHENTICATION_NOT_SUCCESSFUL, "on an open connection");
    second.exchange(&Tag::REQUEST_MESSAGE.with(Vec::<Item>::new()).encode()).await;
    assert!(second.is_closed().await, "a malformed message should not keep a connection open");

    let credential = text(&db.token).replace("accessTokens/", "certificate:");
    for (action, outcome, field, value) in [
        ("KmipService.CreateKmipObject", "allow", "new_names", "tables"),
        ("KmipService.LocateKmipObjects", "allow", "route", "Locate?name=disk"),
        ("KmipService.ExportKmipObject", "allow", "route", &format!("Get?id={key}")),
        ("KmipService.ExportKmipObject", "deny", "policy", "namespaces/default/policies/test#no-export"),
        (types::Action::RefusedRequest.as_str(), "deny", "route", "0x02"),
        ("KmipService.LocateKmipObjects", "deny", "cause", "revoked"),
    ] {
        let is_expected = |record: &Value| {
            let is_kmip = record["frontEnd"] == "kmip" && record["credential"] == credential;
            is_kmip && record["action"] == action && record["outcome"] == outcome && record["detail"][field] == value
        };
        wait_for_record(admin, &db.principal, is_expected).await;
    }
    for principal in [db.principal.as_str(), "operators/root"] {
        for record in records(admin, principal).await {
            let leaf = String::from_utf8(decode_bytes(&record["leaf"])).expect("a leaf is text");
            assert!(!leaf.contains("horse") && !leaf.contains(&hex::encode(SECRET)), "{leaf}");
        }
    }
}

impl Kmip {
    async fn connect(cluster: &Cluster, identity: &Identity) -> Self {
        Self { stream: cluster.connect_kmip(0, identity).await, version: 4 }
    }

    /// Sends a message, and returns the response message.
    async fn exchange(&mut self, message: &[u8]) -> Item {
        self.stream.write_all(message).await.expect("writes");
        self.stream.flush().await.expect("writes");
        let mut header = [0; HEADER_BYTES];
        let read = tokio::time::timeout(WAIT_TIMEOUT, self.stream.read_exact(&mut header));
        read.await.expect("the node should respond").expect("reads");
        let mut body = vec![0; structure_length(header, Tag::RESPONSE_MESSAGE).expect("is a response")];
        self.stream.read_exact(&mut body).await.expect("reads");
        Item::decode(&[header.as_slice(), &body].concat()).expect("is valid TTLV")
    }

    async fn is_closed(&mut self) -> bool {
        tokio::time::timeout(WAIT_TIMEOUT, self.stream.read_u8()).await.is_ok_and(|read| read.is_err())
    }

    /// Sends operations in one message with further `header` fields, and checks what the response must echo.
    async fn batch(&mut self, header: Vec<Item>, operations: Vec<(u32, Vec<Item>)>) -> Vec<Outcome> {
        let count = Tag::BATCH_COUNT.with(i32::try_from(operations.len()).expect("is small"));
        let mut message =
            vec![Tag::REQUEST_HEADER.with([vec![version(1, self.version)], header, vec![count]].concat())];
        for (number, (operation, payload)) in (0_u8..).zip(operations) {
            let item = [Tag::OPERATION.with(operation), Tag::UNIQUE_BATCH_ITEM_ID.with(vec![number])];
            message.push(Tag::BATCH_ITEM.with([item.as_slice(), &[Tag::REQUEST_PAYLOAD.with(payload)]].concat()));
        }
        let response = self.exchange(&Tag::REQUEST_MESSAGE.with(message.clone()).encode()).await;
        assert!(one::<&Item>(&response, Tag::RESPONSE_HEADER).fields()[0] == version(1, self.version));
        let outcome = |(item, sent): (&Item, &Item)| {
            assert!(item.fields()[..2] == sent.fields()[..2], "the response should have the operation and its ID");
            match one::<u32>(item, Tag::RESULT_STATUS) {
                0 => Ok(one::<&Item>(item, Tag::RESPONSE_PAYLOAD).clone()),
                _ => Err((one(item, Tag::RESULT_REASON), one::<&str>(item, Tag::RESULT_MESSAGE).to_owned())),
            }
        };
        response.all(Tag::BATCH_ITEM).zip(&message[1..]).map(outcome).collect()
    }

    async fn call(&mut self, operation: u32, payload: Vec<Item>) -> Outcome {
        self.batch(Vec::new(), vec![(operation, payload)]).await.pop().expect("has a result")
    }

    async fn must(&mut self, operation: u32, payload: Vec<Item>) -> Item {
        self.call(operation, payload).await.map_err(|error| (operation, error)).expect("the operation should succeed")
    }

    /// Returns the reason why an operation fails.
    async fn refusal(&mut self, operation: u32, payload: Vec<Item>) -> u32 {
        self.call(operation, payload).await.map(|_| operation).expect_err("the operation should fail").0
    }

    async fn register(&mut self, object_type: u32, object: Item, text: &str) -> String {
        let payload = vec![Tag::OBJECT_TYPE.with(object_type), Tag::TEMPLATE_ATTRIBUTE.with(vec![name(text)]), object];
        identifier(&self.must(REGISTER, payload).await)
    }

    async fn locate(&mut self, payload: Vec<Item>) -> Vec<String> {
        all::<&str>(&self.must(LOCATE, payload).await, Tag::UNIQUE_IDENTIFIER).into_iter().map(str::to_owned).collect()
    }

    /// Returns an object's secret.
    async fn get(&mut self, identifier: &str) -> Vec<u8> {
        let response = self.must(GET, vec![id(identifier)]).await;
        one::<&[u8]>(one(one(&response.fields()[2], Tag::KEY_BLOCK), Tag::KEY_VALUE), Tag::KEY_MATERIAL).to_vec()
    }

    async fn state(&mut self, identifier: &str) -> u32 {
        let response = self.must(GET_ATTRIBUTES, vec![id(identifier), Tag::ATTRIBUTE_NAME.with("State")]).await;
        one(one(&response, Tag::ATTRIBUTE), Tag::ATTRIBUTE_VALUE)
    }
}

async fn enroll(admin: &JsonClient, name: &str, namespace: &str) -> Enrolled {
    let role = json!({"loginRole": {"name": format!("loginRoles/{name}"), "namespace": namespace}});
    let role = admin.must("LoginRoleService.SetLoginRole", &role).await;
    let signer = P256Signer::generate();
    let day = Millis::from_days(1);
    let certificate = ca::self_signed(&signer, name, now().before(day), now().after(day)).expect("signs");
    let request = json!({"name": role["name"], "certificate": STANDARD.encode(&certificate)});
    let token = admin.must("LoginRoleService.CreateLoginSecret", &request).await["name"].clone();
    let principal = text(&role["spiffeId"]).to_owned();
    admin.grant(&principal, "kmip-client", namespace).await;
    let identity = Identity::from_chain(signer.to_pkcs8().expose(), vec![certificate]).expect("the key should match");
    Enrolled { identity, principal, token }
}

/// Creates or replaces the namespace's policy `test`.
async fn apply(admin: &JsonClient, text: &str) {
    admin.must("PolicyService.ApplyPolicies", &json!({"parent": NAMESPACE, "changes": {"set": {"test": text}}})).await;
}

async fn records(admin: &JsonClient, principal: &str) -> Vec<Value> {
    let response = admin.must("AuditService.Search", &json!({"principal": principal, "pageSize": 1_000})).await;
    response["records"].as_array().cloned().unwrap_or_default()
}

async fn wait_for_record(admin: &JsonClient, principal: &str, is_expected: impl Fn(&Value) -> bool) {
    let description = format!("an audit record of {principal}");
    wait_until(&description, || async { records(admin, principal).await.iter().any(&is_expected) }).await;
}

fn one<'a, T: FromItem<'a>>(parent: &'a Item, tag: Tag) -> T {
    parent.required(tag).expect("has the field")
}

fn all<'a, T: FromItem<'a>>(parent: &'a Item, tag: Tag) -> Vec<T> {
    parent.all(tag).map(|item| item.read().expect("has the type")).collect()
}

fn identifier(response: &Item) -> String {
    one::<&str>(response, Tag::UNIQUE_IDENTIFIER).to_owned()
}

fn id(identifier: &str) -> Item {
    Tag::UNIQUE_IDENTIFIER.with(identifier)
}

fn key_name(identifier: &str) -> String {
    format!("{NAMESPACE}/keys/{identifier}")
}

fn version(major: i32, minor: i32) -> Item {
    Tag::PROTOCOL_VERSION.with(vec![Tag::PROTOCOL_VERSION_MAJOR.with(major), Tag::PROTOCOL_VERSION_MINOR.with(minor)])
}

fn attribute(name: &str, value: impl Into<ItemValue>) -> Item {
    Tag::ATTRIBUTE.with(vec![Tag::ATTRIBUTE_NAME.with(name), Tag::ATTRIBUTE_VALUE.with(value)])
}

fn name(text: &str) -> Item {
    attribute("Name", vec![Tag::NAME_VALUE.with(text), Tag::NAME_TYPE.with(1_u32)])
}

/// Returns [`SECRET`] in the raw format.
fn key_block(is_aes: bool) -> Item {
    let value = Tag::KEY_VALUE.with(vec![Tag::KEY_MATERIAL.with(SECRET.to_vec())]);
    let mut fields = vec![Tag::KEY_FORMAT_TYPE.with(1_u32), value];
    fields.extend(is_aes.then(|| Tag::CRYPTOGRAPHIC_ALGORITHM.with(3_u32)));
    Tag::KEY_BLOCK.with(fields)
}
