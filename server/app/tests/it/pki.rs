//! Follows a certificate issuer under a root that the `openssl` command makes: import, issuance, the inventory,
//! revocation and renewal. A rustls client that trusts only that root checks the certificates and CRLs.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_client::{CertificateKey, CertificateKeyType};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::{CertificateError, RootCertStore};
use serde_json::{Value, json};
use types::Reason;

use crate::root_key_rotation::{rotate_root_key, wait_for_active_epoch};
use crate::support::Cluster;
use crate::support::json_client::{JsonClient, text};

const ISSUER: &str = "certificateIssuers/corp";
const NAMESPACE: &str = "namespaces/pay";
const PROFILE: &str = "namespaces/pay/certificateProfiles/web";
const HOST: &str = "www.pay.example.org";
const IMPORT: &str = "PkiService.ImportCertificateChain";
const ISSUE: &str = "PkiService.CreateCertificate";
const LIST: &str = "PkiService.ListCertificates";
const REVOKE: &str = "PkiService.RevokeCertificate";

const OPENSSL_CONFIG: &str = "
[req]
distinguished_name = req
[ca]
basicConstraints = critical, CA:TRUE
keyUsage = critical, keyCertSign, cRLSign
subjectKeyIdentifier = hash
[elsewhere]
basicConstraints = critical, CA:TRUE
keyUsage = critical, keyCertSign, cRLSign
subjectKeyIdentifier = hash
nameConstraints = critical, permitted;DNS:elsewhere.example
";

/// A company's root CA, in a temporary directory.
struct CompanyRoot(tempfile::TempDir);

impl CompanyRoot {
    fn new() -> Self {
        let root = Self(tempfile::tempdir().expect("directory"));
        std::fs::write(root.0.path().join("ca.cnf"), OPENSSL_CONFIG).expect("writes");
        root.openssl("ecparam -name prime256v1 -genkey -noout -out root.key");
        root.openssl("req -x509 -key root.key -subj /CN=Root -days 3650 -config ca.cnf -extensions ca -out root.pem");
        root
    }

    fn der(&self) -> Vec<u8> {
        self.openssl("x509 -in root.pem -outform DER")
    }

    /// Signs the CSR of an issuer's newest version, and returns the request that imports the chain.
    fn sign(&self, issuer: &Value, days: u32, extensions: &str) -> Value {
        let version = items(&issuer["versions"]).last().expect("a version");
        std::fs::write(self.0.path().join("issuer.der"), bytes(&version["csr"])).expect("writes");
        self.openssl("req -config ca.cnf -inform DER -in issuer.der -out issuer.csr");
        let certificate = self.openssl(&format!(
            "x509 -req -in issuer.csr -CA root.pem -CAkey root.key -CAcreateserial -days {days} -extfile ca.cnf \
             -extensions {extensions}"
        ));
        json!({"name": ISSUER, "files": [STANDARD.encode(self.der()), STANDARD.encode(certificate)]})
    }

    fn openssl(&self, arguments: &str) -> Vec<u8> {
        let output = Command::new("openssl").args(arguments.split(' ')).current_dir(self.0.path()).output();
        let output = output.expect("this test needs the `openssl` command");
        assert!(output.status.success(), "openssl {arguments}: {}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }

    /// Verifies a certificate for [`HOST`] against this root and the issuer's current CRLs.
    async fn verify(&self, client: &JsonClient, certificate: &Value) -> Result<(), rustls::Error> {
        let crls = [CertificateRevocationListDer::from(crl(client, &certificate["issuerVersion"]).await)];
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from(self.der())).expect("valid root");
        let builder = WebPkiServerVerifier::builder_with_provider(roots.into(), ::crypto::tls::provider());
        let verifier = builder.with_crls(crls).only_check_end_entity_revocation().build().expect("valid CRL");
        let leaf = CertificateDer::from(bytes(&certificate["certificate"]));
        let issuer = CertificateDer::from(bytes(&certificate["chain"][0]));
        let name = ServerName::try_from(HOST).expect("valid name");
        verifier.verify_server_cert(&leaf, &[issuer], &name, &[], UnixTime::now()).map(drop)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs openssl"]
async fn issues_revokes_and_renews_under_a_company_root() {
    let cluster = Cluster::form(1).await;
    let root = CompanyRoot::new();
    let admin = JsonClient::admin(&cluster);
    let old_import = set_up_issuer(&admin, &root).await;
    let requester = admin.enroll_operator("web").await;
    admin.grant("operators/web", "certificate-requester", NAMESPACE).await;
    check_refusals(&admin, &requester).await;

    let mut request = certificate_request(HOST);
    request["requestId"] = json!(chancery_client::api::request_id());
    let first = requester.must(ISSUE, &request).await;
    assert_eq!(requester.must(ISSUE, &request).await["certificate"], first["certificate"], "a retry signs nothing");
    assert_eq!(root.verify(&requester, &first).await, Ok(()));

    let self_signed = json!({"name": ISSUER, "selfSigned": true});
    assert_eq!(reason(&admin, "PkiService.RenewCertificateIssuer", &self_signed).await, Reason::PreconditionFailed);

    // The old key signs until the new chain is imported. Both keys must survive a root key rotation.
    let renewed = admin.must("PkiService.RenewCertificateIssuer", &json!({"name": ISSUER})).await;
    assert_eq!(renewed["activeVersion"], 1);
    let client = cluster.client().await;
    rotate_root_key(&client).await;
    wait_for_active_epoch(&client, 2).await;
    let imported = admin.must(IMPORT, &root.sign(&renewed, 1_000, "ca")).await;
    assert_eq!(
        (&imported["activeVersion"], text(&imported["status"])),
        (&json!(2), "CERTIFICATE_ISSUER_STATUS_ACTIVE")
    );
    assert_eq!(reason(&admin, IMPORT, &old_import).await, Reason::PreconditionFailed);
    let second = requester.must(ISSUE, &certificate_request(HOST)).await;
    assert_eq!(second["issuerVersion"], 2);

    // The first certificate ends with its chain, after 20 days.
    let expiring = json!({"parent": NAMESPACE, "expiresWithin": "2592000s"});
    assert_eq!(serials(&requester, &expiring).await, [first["serial"].clone()]);
    let all = json!({"parent": NAMESPACE, "pageSize": 1});
    assert_eq!(serials(&requester, &all).await, [first["serial"].clone(), second["serial"].clone()]);

    let revoke = json!({"parent": NAMESPACE, "certificate": first["certificate"], "reason": 1});
    assert_eq!(reason(&requester, REVOKE, &revoke).await, Reason::PermissionDenied);
    let mut forged = bytes(&first["certificate"]);
    *forged.last_mut().expect("a signature") ^= 1;
    let forged = json!({"parent": NAMESPACE, "certificate": STANDARD.encode(forged)});
    assert_eq!(reason(&admin, REVOKE, &forged).await, Reason::NotFound);
    let revoked = admin.must(REVOKE, &revoke).await;
    assert_eq!(revoked["revocationReason"], "REVOCATION_REASON_KEY_COMPROMISE");
    let again = json!({"parent": NAMESPACE, "serial": text(&first["serial"]).to_uppercase()});
    assert_eq!(admin.must(REVOKE, &again).await, revoked);
    assert_eq!(root.verify(&requester, &first).await, Err(CertificateError::Revoked.into()));
    assert_eq!(root.verify(&requester, &second).await, Ok(()));
    assert!(serials(&requester, &expiring).await.is_empty());
    // Both versions have the same subject, so a client may use either CRL.
    let newer = crl(&requester, &json!(2)).await;
    let serial = ca::Serial::from_hex(text(&first["serial"])).expect("valid serial number");
    assert!(newer.windows(20).any(|window| window == serial.as_bytes().as_slice()));

    let delete = json!({"name": ISSUER});
    assert_eq!(reason(&admin, "PkiService.DeleteCertificateIssuer", &delete).await, Reason::PreconditionFailed);
    cluster.stop_all().await;
}

/// Returns a version's DER CRL, which must fit in one part of the stream.
async fn crl(client: &JsonClient, version: &Value) -> Vec<u8> {
    let part = client.must("PkiService.GetCrl", &json!({"name": ISSUER, "version": version})).await;
    let pem = String::from_utf8(bytes(&part["pem"])).expect("text");
    STANDARD.decode(pem.lines().filter(|line| !line.starts_with('-')).collect::<String>()).expect("base64")
}

/// Creates the namespace, its profile, and an issuer whose chain expires in 20 days. Returns the import request.
async fn set_up_issuer(admin: &JsonClient, root: &CompanyRoot) -> Value {
    let namespace = json!({"namespaceId": "pay", "namespace": {"dnsSuffixes": ["pay.example.org"]}});
    admin.must("NamespaceService.CreateNamespace", &namespace).await;
    let issuer = json!({"name": ISSUER, "subject": "CN=Issuing CA,DC=example,DC=org"});
    let create = "PkiService.CreateCertificateIssuer";
    let dry_run = admin.must(create, &json!({"issuer": issuer, "selfSigned": true, "validateOnly": true})).await;
    assert!(bytes(&dry_run["versions"][0]["csr"]).is_empty() && items(&dry_run["versions"][0]["chain"]).is_empty());
    let pending = admin.must(create, &json!({"issuer": issuer})).await;
    let profile = json!({"name": PROFILE, "issuer": ISSUER, "dnsSuffixes": ["pay.example.org"]});
    admin.must("PkiService.SetCertificateProfile", &json!({"profile": profile})).await;

    let constrained = admin.call(IMPORT, &root.sign(&pending, 20, "elsewhere")).await.expect_err("too constrained");
    assert!(constrained.message.contains(PROFILE), "{constrained}");
    assert_eq!(admin.must("PkiService.GetCertificateIssuer", &json!({"name": ISSUER})).await, pending);
    assert_eq!(reason(admin, ISSUE, &certificate_request(HOST)).await, Reason::PreconditionFailed);

    let import = root.sign(&pending, 20, "ca");
    let active = admin.must(IMPORT, &import).await;
    assert_eq!(active["status"], "CERTIFICATE_ISSUER_STATUS_EXPIRING");
    assert!(text(&active["warning"]).contains("ca issuer renew corp"), "{active}");
    let status = admin.must("ClusterService.GetStatus", &json!({})).await;
    assert!(text(&status["expiryWarnings"][0]).contains("ca issuer describe corp"), "{status}");
    import
}

/// Makes calls that must not issue a certificate.
async fn check_refusals(admin: &JsonClient, requester: &JsonClient) {
    let with = |field: &str, value: Value| {
        let mut request = certificate_request(HOST);
        request[field] = value;
        request
    };
    for (request, expected) in [
        (certificate_request("www.example.org"), Reason::PermissionDenied),
        (certificate_request("*.pay.example.org"), Reason::PermissionDenied),
        (with("ipAddresses", json!(["192.0.2.1"])), Reason::PermissionDenied),
        (with("dnsNames", json!([])), Reason::InvalidArgument),
        (with("ttl", json!("2592000s")), Reason::PreconditionFailed),
    ] {
        assert_eq!(reason(requester, ISSUE, &request).await, expected, "{request}");
    }
    // An issuer's CSR asks for a CA certificate.
    let issuer = admin.must("PkiService.GetCertificateIssuer", &json!({"name": ISSUER})).await;
    let ca_request = with("csr", issuer["versions"][0]["csr"].clone());
    assert_eq!(reason(requester, ISSUE, &ca_request).await, Reason::InvalidArgument);

    let dry_run = requester.must(ISSUE, &with("validateOnly", json!(true))).await;
    assert_eq!(dry_run["names"], json!([HOST]));
    assert!(bytes(&dry_run["certificate"]).is_empty(), "{dry_run}");
    assert!(serials(requester, &json!({"parent": NAMESPACE})).await.is_empty());
}

fn certificate_request(name: &str) -> Value {
    let csr = CertificateKey::generate(CertificateKeyType::EcdsaP256).and_then(|key| key.leaf_request());
    json!({"profile": PROFILE, "csr": STANDARD.encode(csr.expect("a CSR")), "dnsNames": [name]})
}

/// Returns the serial numbers on all pages of a list.
async fn serials(client: &JsonClient, request: &Value) -> Vec<Value> {
    let mut request = request.clone();
    let mut serials = Vec::new();
    loop {
        let page = client.must(LIST, &request).await;
        serials.extend(items(&page["certificates"]).iter().map(|certificate| certificate["serial"].clone()));
        if page["nextPageToken"].as_str().is_none_or(str::is_empty) {
            return serials;
        }
        request["pageToken"] = page["nextPageToken"].clone();
    }
}

async fn reason(client: &JsonClient, rpc: &str, request: &Value) -> Reason {
    client.call(rpc, request).await.expect_err("the call should fail").reason
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn bytes(field: &Value) -> Vec<u8> {
    STANDARD.decode(field.as_str().unwrap_or_default()).expect("base64")
}
