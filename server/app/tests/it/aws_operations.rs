//! Calls every operation of the AWS KMS API and of STS, with and without permission. The `aws_kms_api` acceptance suite
//! uses AWS's own clients.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "tests panic if setup fails")]

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::aws_kms_api::{Aws, element, post, start};
use crate::support::json_client::{JsonClient, assert_contains, decode_bytes, text};
use crate::support::provider::TestProvider;
use crate::support::{Cluster, now};

const DAY_SECONDS: f64 = 86_400.0;

/// The clients of the test, and the operations that they have called successfully.
struct Api {
    native: JsonClient,
    admin: Aws,
    no_role: Aws,
    tested: BTreeSet<&'static str>,
}

impl Api {
    /// Checks that a caller without a role is denied, and that an admin's response contains `expected`.
    async fn check(&mut self, operation: &'static str, request: Value, expected: Value) -> Value {
        let denied = self.no_role.call(operation, &request).await;
        assert_eq!(denied["__type"], "AccessDeniedException", "{operation} {request}: {denied}");
        let response = self.admin.must(operation, request).await;
        assert_contains(&response, &expected, operation);
        self.tested.insert(operation);
        response
    }

    /// Checks that an admin gets `error`, and that a caller without a role is denied instead.
    async fn check_error(&self, operation: &str, request: Value, error: &str) {
        for (client, error) in [(&self.no_role, "AccessDeniedException"), (&self.admin, error)] {
            let response = client.call(operation, &request).await;
            assert_eq!(response["__type"], error, "{operation} {request}: {response}");
        }
    }

    async fn describe(&mut self, key: &str, expected: Value) {
        self.check("DescribeKey", json!({"KeyId": key}), json!({"KeyMetadata": expected})).await;
    }

    /// Creates a key with the native API, and returns its resource name and its ARN.
    async fn native_key(&self, id: &str, algorithm: &str) -> (String, Value) {
        let request = json!({"parent": "namespaces/default", "keyId": id, "algorithm": algorithm});
        let key = self.native.must("KeyService.CreateKey", &request).await;
        (text(&key["name"]).to_owned(), key["awsArn"].clone())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_operation_works_and_needs_permission() {
    let (cluster, native, admin) = start(1).await;
    let no_role = Aws::of(&cluster, &native.enroll_operator("no-role").await).await;
    let mut api = Api { native, admin, no_role, tested: BTreeSet::new() };
    Box::pin(keys(&mut api)).await;
    Box::pin(encryption(&mut api)).await;
    Box::pin(asymmetric_encryption(&mut api)).await;
    Box::pin(signatures_and_macs(&mut api)).await;
    Box::pin(rotation(&mut api)).await;
    Box::pin(aliases(&mut api)).await;
    Box::pin(tags(&mut api)).await;
    Box::pin(policies_and_grants(&mut api)).await;
    Box::pin(exact_bodies(&api)).await;
    Box::pin(sts(&mut api, &cluster)).await;
    assert_eq!(api.tested, aws_api::operation_names().collect(), "every operation needs a test");
    cluster.stop_all().await;
}

async fn keys(api: &mut Api) {
    let metadata = json!({
        "Description": "orders", "KeyState": "Enabled", "Enabled": true, "KeySpec": "SYMMETRIC_DEFAULT",
        "KeyUsage": "ENCRYPT_DECRYPT", "EncryptionAlgorithms": ["SYMMETRIC_DEFAULT"], "DeletionDate": null,
    });
    let created = api.check("CreateKey", json!({"Description": "orders"}), json!({"KeyMetadata": metadata})).await;
    let created = &created["KeyMetadata"];
    let [id, arn, account] = ["KeyId", "Arn", "AWSAccountId"].map(|name| text(&created[name]));
    assert_eq!(arn, format!("arn:aws:kms:xx-chancery-1:{account}:key/{id}"));
    for reference in [id, arn] {
        api.describe(reference, created.clone()).await;
    }
    api.check_error("DescribeKey", json!({"KeyId": "missing"}), "NotFoundException").await;
    // AWS has no key spec for this algorithm, so the key is neither described nor listed.
    api.native_key("transit", "ALGORITHM_VAULT_AES_256_GCM").await;
    api.check_error("DescribeKey", json!({"KeyId": "transit"}), "NotFoundException").await;
    api.check("ListKeys", json!({}), json!({"Keys": [{"KeyId": id, "KeyArn": arn}], "Truncated": false})).await;

    let key = json!({"KeyId": id});
    let encrypt = json!({"KeyId": id, "Plaintext": "aGk="});
    api.check("UpdateKeyDescription", json!({"KeyId": id, "Description": "invoices"}), json!({})).await;
    api.check("DisableKey", key.clone(), json!({})).await;
    api.describe(id, json!({"Description": "invoices", "KeyState": "Disabled", "Enabled": false})).await;
    api.check_error("Encrypt", encrypt.clone(), "DisabledException").await;
    api.check("EnableKey", key.clone(), json!({})).await;
    api.describe(id, json!({"KeyState": "Enabled", "Enabled": true})).await;

    api.check_error("CancelKeyDeletion", key.clone(), "KMSInvalidStateException").await;
    let pending = json!({"KeyId": arn, "KeyState": "PendingDeletion", "PendingWindowInDays": 8});
    let scheduled = api.check("ScheduleKeyDeletion", json!({"KeyId": id, "PendingWindowInDays": 8}), pending).await;
    assert_eq!(days_until(&scheduled["DeletionDate"]), 8.0);
    api.describe(id, json!({"KeyState": "PendingDeletion", "DeletionDate": scheduled["DeletionDate"]})).await;
    for (operation, request) in [("Encrypt", &encrypt), ("DisableKey", &key), ("EnableKey", &key)] {
        api.check_error(operation, request.clone(), "KMSInvalidStateException").await;
    }
    api.check("CancelKeyDeletion", key, json!({"KeyId": arn})).await;
    api.describe(id, json!({"KeyState": "Disabled", "DeletionDate": null})).await;
}

async fn encryption(api: &mut Api) {
    let first = api.admin.create_key(json!({})).await;
    let second = api.admin.create_key(json!({})).await;
    let context = json!({"tenant": "acme"});
    let request = json!({"KeyId": first, "Plaintext": "aGk=", "EncryptionContext": context});
    let encrypted = api.check("Encrypt", request, json!({"KeyId": first, "EncryptionAlgorithm": "SYMMETRIC_DEFAULT"}));
    let ciphertext = encrypted.await["CiphertextBlob"].take();
    for key in [Value::Null, json!(first)] {
        let request = json!({"KeyId": key, "CiphertextBlob": ciphertext, "EncryptionContext": context});
        api.check("Decrypt", request, json!({"KeyId": first, "Plaintext": "aGk="})).await;
    }
    api.check_error("Decrypt", json!({"CiphertextBlob": ciphertext}), "InvalidCiphertextException").await;
    api.check_error("Decrypt", json!({"KeyId": second, "CiphertextBlob": ciphertext}), "IncorrectKeyException").await;
    let signer = api.admin.create_key(json!({"KeySpec": "ECC_NIST_P256", "KeyUsage": "SIGN_VERIFY"})).await;
    api.check_error("Decrypt", json!({"KeyId": signer, "CiphertextBlob": ciphertext}), "IncorrectKeyException").await;
    // AWS limits neither the number of pairs nor the length of one.
    let large: Value = (0..40).map(|index| (format!("k{index}"), "v".repeat(1_100))).collect();
    let request = json!({"KeyId": first, "Plaintext": "aGk=", "EncryptionContext": large});
    let blob = api.admin.must("Encrypt", request).await["CiphertextBlob"].take();
    api.admin.must("Decrypt", json!({"CiphertextBlob": blob, "EncryptionContext": large})).await;
    let dry_run = json!({"KeyId": first, "Plaintext": "aGk=", "DryRun": true});
    api.check_error("Encrypt", dry_run, "DryRunOperationException").await;

    let mut request =
        json!({"CiphertextBlob": ciphertext, "SourceEncryptionContext": context, "DestinationKeyId": second});
    let moved = api.check("ReEncrypt", request.clone(), json!({"SourceKeyId": first, "KeyId": second})).await;
    let decrypt = |response: &Value| json!({"CiphertextBlob": response["CiphertextBlob"]});
    api.check("Decrypt", decrypt(&moved), json!({"KeyId": second, "Plaintext": "aGk="})).await;
    api.admin.must("ScheduleKeyDeletion", json!({"KeyId": second})).await;
    api.check_error("ReEncrypt", request.clone(), "KMSInvalidStateException").await;
    request["DestinationKeyId"] = json!("missing");
    api.check_error("ReEncrypt", request, "NotFoundException").await;

    let data_key = api.check("GenerateDataKey", json!({"KeyId": first, "KeySpec": "AES_128"}), json!({"KeyId": first}));
    let data_key = data_key.await;
    assert_eq!(decode_bytes(&data_key["Plaintext"]).len(), 16);
    api.check("Decrypt", decrypt(&data_key), json!({"Plaintext": data_key["Plaintext"]})).await;
    let request = json!({"KeyId": first, "NumberOfBytes": 5});
    let expected = json!({"KeyId": first, "Plaintext": null});
    let wrapped = api.check("GenerateDataKeyWithoutPlaintext", request, expected).await;
    assert_eq!(decode_bytes(&api.admin.must("Decrypt", decrypt(&wrapped)).await["Plaintext"]).len(), 5);

    let random = api.check("GenerateRandom", json!({"NumberOfBytes": 24}), json!({})).await;
    assert_eq!(decode_bytes(&random["Plaintext"]).len(), 24);
    assert_ne!(api.admin.must("GenerateRandom", json!({"NumberOfBytes": 24})).await, random);
}

async fn asymmetric_encryption(api: &mut Api) {
    let key = api.admin.create_key(json!({"KeySpec": "RSA_2048", "KeyUsage": "ENCRYPT_DECRYPT"})).await;
    let algorithm = "RSAES_OAEP_SHA_256";
    let encrypt = json!({"KeyId": key, "Plaintext": "aGk=", "EncryptionAlgorithm": algorithm});
    let encrypted =
        api.check("Encrypt", encrypt.clone(), json!({"KeyId": key, "EncryptionAlgorithm": algorithm})).await;
    let decrypt = |blob: &Value| json!({"KeyId": key, "CiphertextBlob": blob, "EncryptionAlgorithm": algorithm});
    api.check("Decrypt", decrypt(&encrypted["CiphertextBlob"]), json!({"KeyId": key, "Plaintext": "aGk="})).await;
    api.check_error("Decrypt", decrypt(&json!(STANDARD.encode([1; 256]))), "InvalidCiphertextException").await;
    api.check_error("Encrypt", json!({"KeyId": key, "Plaintext": "aGk="}), "InvalidKeyUsageException").await;
    api.admin.must("DisableKey", json!({"KeyId": key})).await;
    api.check_error("Encrypt", encrypt, "DisabledException").await;
}

async fn signatures_and_macs(api: &mut Api) {
    let (signer, signer_arn) = api.native_key("signer", "ALGORITHM_ECDSA_P256_SHA_256").await;
    let (mac_key, mac_arn) = api.native_key("mac", "ALGORITHM_HMAC_SHA_256").await;
    let public = api.native.must("KeyService.GetPublicKey", &json!({"name": signer})).await;
    let expected = json!({
        "KeyId": signer_arn, "PublicKey": public["der"], "KeySpec": "ECC_NIST_P256", "KeyUsage": "SIGN_VERIFY",
        "SigningAlgorithms": ["ECDSA_SHA_256"],
    });
    api.check("GetPublicKey", json!({"KeyId": "signer"}), expected).await;
    api.check_error("GetPublicKey", json!({"KeyId": "mac"}), "UnsupportedOperationException").await;

    let digest = STANDARD.encode(crypto::hash::sha256(b"hi"));
    let sign =
        json!({"KeyId": "signer", "Message": digest, "MessageType": "DIGEST", "SigningAlgorithm": "ECDSA_SHA_256"});
    let signed = api.check("Sign", sign, json!({"KeyId": signer_arn, "SigningAlgorithm": "ECDSA_SHA_256"})).await;
    let mac = api.native.must("CryptoService.GenerateMac", &json!({"name": mac_key, "message": "aGk="})).await;
    let mut verify_mac = json!({"KeyId": "mac", "Message": "aGk=", "MacAlgorithm": "HMAC_SHA_256"});
    api.check("GenerateMac", verify_mac.clone(), json!({"KeyId": mac_arn, "Mac": mac["mac"]})).await;
    verify_mac["Mac"] = mac["mac"].clone();
    let verify = json!({
        "KeyId": "signer", "Message": "aGk=", "SigningAlgorithm": "ECDSA_SHA_256", "Signature": signed["Signature"],
    });

    for (operation, mut request, (own, other), valid, error) in [
        ("Verify", verify, (&signer, "mac"), "SignatureValid", "KMSInvalidSignatureException"),
        ("VerifyMac", verify_mac, (&mac_key, "signer"), "MacValid", "KMSInvalidMacException"),
    ] {
        api.check(operation, request.clone(), json!({valid: true})).await;
        // The request names no version, so older ones are tried too.
        api.native.must("KeyService.RotateKey", &json!({"name": own})).await;
        api.check(operation, request.clone(), json!({valid: true})).await;
        request["Message"] = json!("aG8=");
        api.check_error(operation, request.clone(), error).await;
        request["KeyId"] = json!(other);
        api.check_error(operation, request, "InvalidKeyUsageException").await;
    }
    let sign = json!({"KeyId": "signer", "Message": "aGk=", "SigningAlgorithm": "ECDSA_SHA_384"});
    api.check_error("Sign", sign, "InvalidKeyUsageException").await;
    let generate = json!({"KeyId": "mac", "Message": "aGk=", "MacAlgorithm": "HMAC_SHA_512"});
    api.check_error("GenerateMac", generate, "InvalidKeyUsageException").await;
    api.check_error("GenerateDataKey", json!({"KeyId": "mac", "NumberOfBytes": 1}), "InvalidKeyUsageException").await;
}

async fn rotation(api: &mut Api) {
    let arn = api.admin.create_key(json!({})).await;
    let key = json!({"KeyId": arn});
    api.check("EnableKeyRotation", json!({"KeyId": arn, "RotationPeriodInDays": 100}), json!({})).await;
    let enabled = json!({"KeyId": arn, "KeyRotationEnabled": true, "RotationPeriodInDays": 100});
    let status = api.check("GetKeyRotationStatus", key.clone(), enabled).await;
    assert!((80.0..=100.0).contains(&days_until(&status["NextRotationDate"])), "{status}");
    api.check("DisableKeyRotation", key.clone(), json!({})).await;
    let disabled = json!({"KeyRotationEnabled": false, "RotationPeriodInDays": null, "NextRotationDate": null});
    api.check("GetKeyRotationStatus", key.clone(), disabled).await;

    api.check("ListKeyRotations", key.clone(), json!({"Rotations": [], "Truncated": false})).await;
    api.check("RotateKeyOnDemand", key.clone(), key.clone()).await;
    api.check("ListKeyRotations", key, json!({"Rotations": [{"KeyId": arn, "RotationType": "ON_DEMAND"}]})).await;
    api.check_error("ListKeyRotations", json!({"KeyId": arn, "Marker": "?"}), "InvalidMarkerException").await;
    api.check_error("RotateKeyOnDemand", json!({"KeyId": "signer"}), "UnsupportedOperationException").await;
}

async fn aliases(api: &mut Api) {
    let first = api.admin.create_key(json!({})).await;
    let second = api.admin.create_key(json!({})).await;
    let name = "alias/team/Orders";
    let target = |key: &str| json!({"AliasName": name, "TargetKeyId": key});
    api.check("CreateAlias", target(&first), json!({})).await;
    api.check_error("CreateAlias", target(&second), "AlreadyExistsException").await;
    let unprefixed = api.admin.call("CreateAlias", &json!({"AliasName": "orders", "TargetKeyId": first})).await;
    assert_eq!(unprefixed["__type"], "ValidationException");
    api.check("Encrypt", json!({"KeyId": name, "Plaintext": "aGk="}), json!({"KeyId": first})).await;
    api.check("UpdateAlias", target(&second), json!({})).await;
    api.check_error("UpdateAlias", target("signer"), "ValidationException").await;
    api.describe(name, json!({"Arn": second})).await;

    let (account, id) = second.split_once("key/").expect("a key's ARN");
    let listed = json!({"Aliases": [{"AliasName": name, "AliasArn": format!("{account}{name}"), "TargetKeyId": id}]});
    api.check("ListAliases", json!({}), listed.clone()).await;
    api.check("ListAliases", json!({"KeyId": second}), listed).await;
    // SPIRE deletes the key of an alias that was not updated for two weeks, so an update that keeps the key counts.
    let updated = async || {
        api.admin.must("UpdateAlias", target(&second)).await;
        api.admin.must("ListAliases", json!({})).await["Aliases"][0]["LastUpdatedDate"].as_f64().expect("a number")
    };
    let before = updated().await;
    let mut attempts = 0..1_000;
    while updated().await <= before {
        attempts.next().expect("the time of the last update advances");
    }
    api.check("ListAliases", json!({"KeyId": first}), json!({"Aliases": []})).await;
    api.check("DeleteAlias", json!({"AliasName": name}), json!({})).await;
    api.check_error("DescribeKey", json!({"KeyId": name}), "NotFoundException").await;
}

async fn tags(api: &mut Api) {
    let tag = |name: &str, value: &str| json!({"TagKey": name, "TagValue": value});
    let key = api.admin.create_key(json!({"Tags": [tag("a", "1"), tag("b", "1")]})).await;
    api.check("TagResource", json!({"KeyId": key, "Tags": [tag("b", "2"), tag("c", "3")]}), json!({})).await;
    api.check("UntagResource", json!({"KeyId": key, "TagKeys": ["a"]}), json!({})).await;
    let expected = json!({"Tags": [tag("b", "2")], "Truncated": true});
    let page = api.check("ListResourceTags", json!({"KeyId": key, "Limit": 1}), expected).await;
    let expected = json!({"Tags": [tag("c", "3")], "Truncated": false});
    api.check("ListResourceTags", json!({"KeyId": key, "Marker": page["NextMarker"]}), expected).await;
}

async fn policies_and_grants(api: &mut Api) {
    let arn = api.admin.create_key(json!({})).await;
    let key = json!({"KeyId": arn});
    let default = api.check("GetKeyPolicy", key.clone(), json!({"PolicyName": "default"})).await;
    let default = text(&default["Policy"]);
    api.check("ListKeyPolicies", key.clone(), json!({"PolicyNames": ["default"], "Truncated": false})).await;
    api.check("ListGrants", key.clone(), json!({"Grants": [], "Truncated": false})).await;

    let own = default.replace("key-default-1", "terraform");
    api.check("PutKeyPolicy", json!({"KeyId": arn, "PolicyName": "default", "Policy": own}), json!({})).await;
    let created = api.admin.create_key(json!({"Policy": own})).await;
    api.check("GetKeyPolicy", json!({"KeyId": created}), json!({"Policy": own})).await;
    let narrow = default.replace("kms:*", "kms:Decrypt");
    api.check_error("PutKeyPolicy", json!({"KeyId": arn, "Policy": narrow}), "UnsupportedOperationException").await;
    api.check_error("CreateKey", json!({"Policy": narrow}), "UnsupportedOperationException").await;
    let malformed = api.admin.call("PutKeyPolicy", &json!({"KeyId": arn, "Policy": ""})).await;
    assert_eq!(malformed["__type"], "MalformedPolicyDocumentException");
    api.check("GetKeyPolicy", key, json!({"Policy": own})).await;

    let request = json!({"parent": "namespaces/default", "keyId": "narrow", "awsKeyPolicy": narrow});
    let refusal = api.native.call("KeyService.CreateKey", &request).await.expect_err("the policy restricts access");
    assert_eq!(refusal.reason, types::Reason::Unimplemented);
}

/// Hand-written clients may depend on the order of members, the format of numbers, or an empty body.
async fn exact_bodies(api: &Api) {
    let arn = api.admin.create_key(json!({"Description": "é".repeat(8_192)})).await;
    let send = async |operation: &str| {
        api.admin.send(Some(&format!("TrentService.{operation}")), json!({"KeyId": arn}).to_string()).await
    };
    assert_eq!(send("EnableKeyRotation").await, "");
    let status = send("GetKeyRotationStatus").await;
    let start = format!(r#"{{"KeyId":"{arn}","KeyRotationEnabled":true,"NextRotationDate":"#);
    let date = status.strip_prefix(&start).and_then(|rest| rest.strip_suffix(r#"E9,"RotationPeriodInDays":365}"#));
    assert!(date.is_some_and(|date| date.parse::<f64>().is_ok()), "{status}");
    assert!(send("DescribeKey").await.contains(&format!(r#"","Arn":"{arn}","CreationDate":"#)));
}

async fn sts(api: &mut Api, cluster: &Cluster) {
    let namespace = api.native.must("NamespaceService.GetNamespace", &json!({"name": "namespaces/default"})).await;
    let account = text(&namespace["awsAccountId"]);
    let url = "https://k8s.example";
    let [provider, forger] = [(); 2].map(|()| TestProvider::new(url, "k1"));
    let config = json!({"name": "identityProviders/k8s", "url": url, "jwks": provider.jwks()});
    api.native.must("IdentityProviderService.SetIdentityProvider", &json!({"identityProvider": config})).await;
    let role = json!({
        "name": "loginRoles/pods", "namespace": "namespaces/default", "identityProvider": "identityProviders/k8s",
        "authPath": "k", "serviceAccounts": ["pay/web"],
    });
    api.native.must("LoginRoleService.SetLoginRole", &json!({"loginRole": role})).await;
    let [jwt, forged] = [provider, forger].map(|signer| signer.token("system:serviceaccount:pay:web", url));
    let own = api.native.must("TokenService.CreateAccessToken", &json!({})).await;

    let port = cluster.aws_endpoint(0).0;
    let assume = async |role: &str, token: &str| {
        let arn = format!("arn:aws:iam::{account}:role/{role}");
        post(&port, "/", &[], format!("Action=AssumeRoleWithWebIdentity&RoleArn={arn}&WebIdentityToken={token}"))
            .await
            .1
    };
    let identity = "Action=GetCallerIdentity".to_owned();
    for (role, token) in [("self", text(&own["token"])), ("pods", &jwt)] {
        let assumed = assume(role, token).await;
        let arn = element(&assumed, "Arn");
        assert!(arn.starts_with(&format!("arn:aws:sts::{account}:assumed-role/{role}/")), "{assumed}");
        let caller = api.admin.with_credentials(&assumed).send(None, identity.clone()).await;
        let expected = [account, arn, element(&assumed, "AssumedRoleId")];
        assert_eq!(["Account", "Arn", "UserId"].map(|name| element(&caller, name)), expected);
    }
    api.tested.extend(["AssumeRoleWithWebIdentity", "GetCallerIdentity"]);

    for (role, token) in [("self", &jwt), ("pods", &forged), ("missing", &jwt)] {
        assert_eq!(element(&assume(role, token).await, "Code"), "InvalidIdentityToken", "{role}");
    }
    assert_eq!(element(&post(&port, "/", &[], identity.clone()).await.1, "Code"), "MissingAuthenticationToken");
    api.native.must("OperatorService.RevokeOperator", &json!({"name": "operators/no-role"})).await;
    assert_eq!(element(&api.no_role.send(None, identity).await, "Code"), "AccessDenied");
}

/// Returns the number of days until a timestamp, rounded.
fn days_until(timestamp: &Value) -> f64 {
    ((timestamp.as_f64().expect("a number") - now().as_unix_seconds() as f64) / DAY_SECONDS).round()
}
