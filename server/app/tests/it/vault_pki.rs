//! Imports a CA with its CRL, and uses it through the PKI engine of the Vault-compatible API.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ca::Serial;
use ca::pki::{
    Chain, CrlContents, IssuerKey, IssuerKeyType, RevocationReason, RevokedCertificate, Subject, inspect, read_crl,
    sign_crl,
};
use crypto::pki_file;
use http_body_util::{BodyExt as _, Full};
use serde_json::{Value, json};
use tonic::transport::Channel;
use tower::ServiceExt as _;
use types::Millis;

use crate::support::json_client::{JsonClient, text};
use crate::support::{Cluster, now};

const NAMESPACE: &str = "namespaces/pay";
const ISSUER: &str = "certificateIssuers/corp";
const ISSUE: &str = "PUT issue/web_server";
/// `CN=Old Root`.
const SUBJECT_DER: &[u8] = b"\x30\x13\x31\x11\x30\x0f\x06\x03\x55\x04\x03\x0c\x08Old Root";

/// A connection to the Vault port, and a token.
type Session = (Channel, String);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imported_ca_issues_under_roles_and_keeps_its_revocations() {
    let cluster = Cluster::form(1).await;
    let native = JsonClient::admin(&cluster);
    let old_serial = Serial::from_integer(&[7]).expect("valid serial number");
    let chain = set_up_mount(&native, old_serial).await;
    let requester = native.enroll_operator("web").await;
    let outsider = native.enroll_operator("other").await;
    native.grant("operators/web", "certificate-requester", NAMESPACE).await;
    let admin = log_in(&cluster, &native).await;
    let requester = log_in(&cluster, &requester).await;

    let role = json!({
        "allowed_domains": "example.org", "allow_subdomains": "true", "key_type": "ec", "max_ttl": "240h",
        "no_store": true,
    });
    assert_eq!(call(&requester, "PUT roles/web_server", &role).await.0, 403);
    let (_, written) = call(&admin, "PUT roles/web_server", &role).await;
    assert_eq!(written["data"]["max_ttl"], 864_000, "{written}");
    assert_eq!(call(&requester, "LIST roles", &Value::Null).await.1["data"]["keys"], json!(["web_server"]));

    let request = |name: &str, ttl: &str| json!({"common_name": name, "ttl": ttl});
    let (_, stored) = call(&requester, ISSUE, &request("a.example.org", "1000h")).await;
    assert!(text(&stored["warnings"][0]).contains("longer than the maximum"), "{stored}");
    let (_, unstored) = call(&requester, ISSUE, &request("b.example.org", "1h")).await;
    let [stored_serial, unstored_serial] = [&stored, &unstored].map(|issued| check_key_pair(&chain, &issued["data"]));
    let (_, listed) = call(&requester, "LIST certs", &Value::Null).await;
    assert_eq!(listed["data"]["keys"], json!([stored["data"]["serial_number"]]));

    // An error that depends on the role reaches only a caller that may request certificates.
    let outsider = log_in(&cluster, &outsider).await;
    for (route, name) in [(ISSUE, "example.org"), (ISSUE, ""), ("PUT issue/missing", "a.example.org")] {
        assert_eq!(call(&requester, route, &request(name, "1h")).await.0, 400, "{route} {name}");
        assert_eq!(call(&outsider, route, &request(name, "1h")).await.0, 403, "{route} {name}");
    }

    let by_serial = json!({"serial_number": stored["data"]["serial_number"]});
    for body in [by_serial, json!({"certificate": unstored["data"]["certificate"]})] {
        assert_eq!(call(&requester, "PUT revoke", &body).await.0, 403);
        assert_eq!(call(&admin, "PUT revoke", &body).await.1["data"]["state"], "revoked");
    }
    let (_, crl) = send(&(cluster.vault_channel(0), String::new()), "GET crl/pem", &Value::Null).await;
    let serials: Vec<_> = read_crl(&crl, &chain, now()).expect("valid CRL").iter().map(|entry| entry.serial).collect();
    assert_eq!(serials, [old_serial, unstored_serial, stored_serial]);
    Box::pin(check_revocation_data_after_renewal(&native, &admin, &chain, &serials)).await;
    cluster.stop_all().await;
}

async fn check_revocation_data_after_renewal(native: &JsonClient, admin: &Session, old: &Chain, revoked: &[Serial]) {
    native.must("PkiService.RenewCertificateIssuer", &json!({"name": ISSUER, "selfSigned": true})).await;
    let (_, issued) = call(admin, ISSUE, &json!({"common_name": "c.example.org", "ttl": "1h"})).await;
    let anonymous = &(admin.0.clone(), String::new());
    let der = send(anonymous, "GET issuer/default/der", &Value::Null).await.1.to_vec();
    let spki = inspect(&der).expect("a certificate").spki;
    let new = &Chain::validate(&[der], &spki, now()).expect("a valid root");
    for (path, chain) in [
        ("crl", old),
        ("issuer/3db0f993-cb1a-a47d-c483-17d06e6f64d7/crl/der", old),
        ("issuer/corp.1/crl/pem", old),
        ("issuer/default/crl/der", new),
    ] {
        let (_, crl) = send(anonymous, &format!("GET {path}"), &Value::Null).await;
        assert_eq!(read_crl(&crl, chain, now()).expect(path).len(), revoked.len());
    }

    for serial in revoked {
        assert_eq!(ocsp_status(anonymous, old, *serial).await, "revoked");
    }
    // Only the imported key may have signed a serial number that the cluster does not recognize.
    let unstored = check_key_pair(new, &issued["data"]);
    let mut invented = *unstored.as_bytes();
    invented[1] ^= 1;
    let invented = Serial::from_bytes(&invented).expect("20 bytes");
    assert_eq!(ocsp_status(anonymous, old, invented).await, "good");
    assert_eq!(ocsp_status(anonymous, new, invented).await, "unauthorized");
    assert_eq!(ocsp_status(anonymous, new, unstored).await, "good");
    assert_eq!(call(admin, "PUT revoke", &json!({"certificate": issued["data"]["certificate"]})).await.0, 200);
    assert_eq!(ocsp_status(anonymous, new, unstored).await, "revoked", "the cached response is replaced");
}

/// Asks about a certificate of a P-256 root named [`SUBJECT_DER`], with a GET.
async fn ocsp_status(session: &Session, chain: &Chain, serial: Serial) -> &'static str {
    let tlv = |tag: u8, content: &[u8]| [&[tag, u8::try_from(content.len()).expect("short")][..], content].concat();
    let spki = inspect(chain.certificate()).expect("a certificate").spki;
    let hash = |bytes: &[u8]| tlv(4, &crypto::any_hash::AnyHash::Sha1.digest(bytes));
    let digits: Vec<u8> = serial.as_bytes().iter().copied().skip_while(|digit| *digit == 0).collect();
    let sha1 = tlv(0x30, &[6, 5, 0x2b, 14, 3, 2, 26, 5, 0]);
    let id = tlv(0x30, &[sha1, hash(SUBJECT_DER), hash(&spki[spki.len() - 65..]), tlv(2, &digits)].concat());
    let request = (0..4).fold(id.clone(), |inner, _| tlv(0x30, &inner));
    let (_, response) = send(session, &format!("GET ocsp/{}", STANDARD.encode(request)), &Value::Null).await;
    match response.windows(id.len() + 1).find(|window| window.starts_with(&id)).and_then(<[u8]>::last) {
        Some(0x80) => "good",
        Some(0xa1) => "revoked",
        _ if response[..] == [0x30, 3, 0x0a, 1, 6] => "unauthorized",
        _ => "another response",
    }
}

/// Creates the namespace and the mount, and imports a root that has revoked one certificate.
async fn set_up_mount(admin: &JsonClient, serial: Serial) -> Chain {
    let namespace = json!({"namespaceId": "pay", "namespace": {"dnsSuffixes": ["example.org"]}});
    admin.must("NamespaceService.CreateNamespace", &namespace).await;
    let mount = json!({"path": "pki", "type": "MOUNT_TYPE_PKI", "namespace": NAMESPACE, "certificateIssuer": ISSUER});
    admin.must("MountService.CreateMount", &json!({"mount": mount})).await;
    let wrapping =
        json!({"parent": NAMESPACE, "keyId": "import", "algorithm": "ALGORITHM_RSA_AES_KEY_WRAP_3072_SHA_256"});
    let wrapping = admin.must("KeyService.CreateKey", &wrapping).await;
    let public = admin.must("KeyService.GetPublicKey", &json!({"name": wrapping["name"]})).await;

    let key = IssuerKey::generate(IssuerKeyType::EcdsaP256).expect("generates");
    let subject = Subject::parse("CN=Old Root").expect("valid subject");
    let ttl = Millis::from_days(365);
    let chain = key.self_signed(&subject, 0, Serial::from_random([1; 32]), ttl, now()).expect("signs");
    let revoked = vec![RevokedCertificate { serial, revoked_at: now(), reason: RevocationReason::KeyCompromise }];
    let contents = CrlContents { number: 1, this_update: now(), next_update: now().after(ttl), revoked };
    let public = STANDARD.decode(text(&public["der"])).expect("base64");
    let wrapped = STANDARD.encode(crypto::key_wrap::wrap_to(&public, key.pkcs8().expose()).expect("wraps"));
    let mut request = json!({
        "issuer": {"name": ISSUER, "keyType": "ISSUER_KEY_TYPE_ECDSA_P256"},
        "imported": {
            "privateKey": {"wrappingKey": wrapping["name"], "wrappingVersion": 1, "wrappedKey": wrapped},
            "files": [STANDARD.encode(chain.certificate())],
        },
    });
    let refusal = admin.call("PkiService.CreateCertificateIssuer", &request).await.expect_err("has no CRL");
    assert!(refusal.message.contains("invalid CRL"), "{refusal}");
    request["imported"]["crl"] = json!(STANDARD.encode(sign_crl(&key, &chain, &contents).expect("signs")));
    assert_eq!(admin.must("PkiService.CreateCertificateIssuer", &request).await["subject"], "CN=Old Root");
    chain
}

/// Checks that the chain issued a certificate for the returned key, and returns its serial number.
fn check_key_pair(chain: &Chain, data: &Value) -> Serial {
    let der = pki_file::certificates(text(&data["certificate"]).as_bytes()).expect("a certificate").remove(0);
    let key = pki_file::private_key(text(&data["private_key"]).as_bytes()).expect("a key");
    let key = IssuerKey::from_pkcs8(IssuerKeyType::EcdsaP256, key.expose());
    let info = inspect(&der).expect("parses");
    assert!(chain.has_issued(&der) && info.spki == key.expect("a P-256 key").spki_der());
    info.serial.expect("a serial number")
}

async fn log_in(cluster: &Cluster, client: &JsonClient) -> Session {
    let created = client.must("TokenService.CreateAccessToken", &json!({})).await;
    (cluster.vault_channel(0), text(&created["token"]).to_owned())
}

/// Calls a route such as `PUT revoke` below the mount.
async fn send((channel, token): &Session, route: &str, body: &Value) -> (u16, Bytes) {
    let (method, path) = route.split_once(' ').expect("a method and a path");
    let request = http::Request::builder().method(method).uri(format!("/v1/pki/{path}")).header("x-vault-token", token);
    let request = request.body(tonic::body::Body::new(Full::new(Bytes::from(body.to_string()))));
    let (head, body) = channel.clone().oneshot(request.expect("valid request")).await.expect("responds").into_parts();
    (head.status.as_u16(), body.collect().await.expect("complete body").to_bytes())
}

async fn call(session: &Session, route: &str, body: &Value) -> (u16, Value) {
    let (status, body) = send(session, route, body).await;
    (status, serde_json::from_slice(&body).expect("the body is JSON"))
}
