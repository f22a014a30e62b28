//! Tests the errors for invalid credentials, and for valid credentials that lack permission.

use expect_test::expect;
use proto::cluster::v1 as cluster;
use proto::kms::v1 as kms;
use types::Reason;

use super::ErrorTranscript;
use crate::support::{Cluster, ClusterSpec, Operator, create_key, expect_refusal, wait_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_expired_operator_learns_why_it_is_rejected() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let root = cluster.client().await;
    let key = create_key(&root, "orders").await;
    let foreign = Operator::new(&cluster.scratch_dir().join("foreign"), "operators/root");
    let foreign = cluster.client_as(&foreign, &[0]).await;
    let revoked = cluster.enroll("revoked", None).await;
    let revoked = cluster.client_as(&revoked, &[0]).await;
    let expired = cluster.enroll("expired", Some(2)).await;
    let expired = cluster.client_as(&expired, &[0]).await;
    revoked.cluster().who_am_i(cluster::WhoAmIRequest {}).await.expect("operator should be enrolled");
    let revoke = cluster::RevokeOperatorRequest { name: "operators/revoked".into(), ..Default::default() };
    root.operators().revoke(revoke).await.expect("revokes");
    wait_until("the enrollment to expire", async || {
        expired.cluster().who_am_i(cluster::WhoAmIRequest {}).await.is_err()
    })
    .await;
    let (reason, text) = expect_refusal(expired.cluster().who_am_i(cluster::WhoAmIRequest {}).await);
    assert_eq!(reason, Reason::CredentialRejected);
    for part in ["operator `expired` expired at 2", "operator recover"] {
        assert!(text.contains(part), "{text}");
    }
    let mut errors = Vec::new();
    for client in [&foreign, &revoked] {
        let get = kms::GetKeyRequest { name: key.clone() };
        let encrypt = kms::EncryptRequest { name: key.clone(), plaintext: b"x".to_vec(), ..Default::default() };
        let rotate = kms::RotateKeyRequest { name: key.clone(), ..Default::default() };
        errors.push(expect_refusal(client.cluster().who_am_i(cluster::WhoAmIRequest {}).await));
        errors.push(expect_refusal(client.keys().get(get).await));
        errors.push(expect_refusal(client.crypto().encrypt(encrypt).await));
        errors.push(expect_refusal(client.keys().rotate(rotate).await));
    }
    let text =
        "the credential is unknown, revoked or expired: use an enrolled key (CHANCERY_CREDENTIALS) or a current SVID";
    for error in errors {
        assert_eq!(error, (Reason::CredentialRejected, text.to_owned()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forbidden_and_missing_resources_are_indistinguishable() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let root = cluster.client().await;
    create_key(&root, "there").await;
    let unprivileged = cluster.enroll("no-roles", None).await;
    let unprivileged = cluster.client_as(&unprivileged, &[0]).await;
    // Send each request twice: for a key that exists and for one that does not.
    let collect_errors = async |key: &str| {
        let name = format!("namespaces/default/keys/{key}");
        let encrypt = kms::EncryptRequest { name: name.clone(), ..Default::default() };
        let create =
            kms::CreateKeyRequest { parent: "namespaces/default".into(), key_id: key.into(), ..Default::default() };
        let mut errors = ErrorTranscript::default();
        errors.add("get", unprivileged.keys().get(kms::GetKeyRequest { name: name.clone() }).await);
        errors.add("encrypt", unprivileged.crypto().encrypt(encrypt).await);
        errors.add("create", unprivileged.keys().create(create).await);
        let rotate = kms::RotateKeyRequest { name: name.clone(), ..Default::default() };
        errors.add("rotate", unprivileged.keys().rotate(rotate).await);
        errors.add(
            "versions",
            unprivileged.keys().list_versions(kms::ListKeyVersionsRequest { parent: name, ..Default::default() }).await,
        );
        errors.0
    };
    let existing = collect_errors("there").await;
    let missing = collect_errors("three").await;
    assert_eq!(existing.replace("`there`", "`three`"), missing);
    expect![[r#"
        get: key `there` was not found, or you may not see it (NOT_FOUND)
        encrypt: key `there` was not found, or you may not see it (NOT_FOUND)
        create: you have no role that allows CreateKey in namespace `default`: `chancery auth whoami` lists your roles, and an admin grants one with `chancery role grant` (PERMISSION_DENIED)
        rotate: key `there` was not found, or you may not see it (NOT_FOUND)
        versions: key `there` was not found, or you may not see it (NOT_FOUND)
    "#]]
    .assert_eq(&existing);

    let list = |parent: &str| kms::ListKeysRequest { parent: parent.into(), ..Default::default() };
    let (_, existing) = expect_refusal(unprivileged.keys().list(list("namespaces/default")).await);
    let (_, missing) = expect_refusal(unprivileged.keys().list(list("namespaces/defauld")).await);
    assert_eq!(existing.replace("`default`", "`defauld`"), missing);
}

/// The `decrypt` cases are a regression test. A ciphertext identifies its key by a random ID. The decrypt error used to
/// reveal the key's name, and whether the ID exists, to callers with no role in the key's namespace.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn roles_do_not_cross_namespaces() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let root = cluster.client().await;
    for ns in ["a", "b"] {
        let request = cluster::CreateNamespaceRequest { namespace_id: ns.into(), ..Default::default() };
        root.namespaces().create(request).await.expect("creates");
        let parent = format!("namespaces/{ns}");
        let request = kms::CreateKeyRequest { parent, key_id: "orders".into(), ..Default::default() };
        root.keys().create(request).await.expect("creates");
    }
    let user = cluster.enroll("user", None).await;
    cluster.grant(&user, "key-user", "namespaces/a").await;
    let user = cluster.client_as(&user, &[0]).await;
    let encrypt = |ns: &str| kms::EncryptRequest {
        name: format!("namespaces/{ns}/keys/orders"),
        plaintext: b"x".to_vec(),
        ..Default::default()
    };
    let decrypt = |ns: &str, ciphertext: &[u8]| kms::DecryptRequest {
        parent: format!("namespaces/{ns}"),
        ciphertext: ciphertext.to_vec(),
        ..Default::default()
    };
    let ciphertext_a = user.crypto().encrypt(encrypt("a")).await.expect("encrypts").ciphertext;
    user.crypto().decrypt(decrypt("a", &ciphertext_a)).await.expect("decrypts");
    let ciphertext_b = root.crypto().encrypt(encrypt("b")).await.expect("encrypts").ciphertext;

    let mut errors = ErrorTranscript::default();
    errors.add("encrypt in b", user.crypto().encrypt(encrypt("b")).await);
    errors.add("decrypt in b", user.crypto().decrypt(decrypt("b", &ciphertext_b)).await);
    let mut unknown_key_ciphertext = ciphertext_b.clone();
    unknown_key_ciphertext[10] ^= 1;
    errors.add("decrypt with unknown key ID in b", user.crypto().decrypt(decrypt("b", &unknown_key_ciphertext)).await);
    errors.add("decrypt empty ciphertext in b", user.crypto().decrypt(decrypt("b", b"")).await);
    errors.add("decrypt in missing namespace", user.crypto().decrypt(decrypt("c", &ciphertext_b)).await);
    errors.add("decrypt ciphertext of b in a", user.crypto().decrypt(decrypt("a", &ciphertext_b)).await);
    let get = kms::GetKeyRequest { name: "namespaces/b/keys/orders".into() };
    errors.add("get in b", user.keys().get(get).await);
    let list = kms::ListKeysRequest { parent: "namespaces/b".into(), ..Default::default() };
    errors.add("list in b", user.keys().list(list).await);
    let re_encrypt = kms::ReEncryptRequest {
        parent: "namespaces/a".into(),
        ciphertext: ciphertext_a,
        destination_name: "namespaces/b/keys/orders".into(),
        ..Default::default()
    };
    errors.add("re-encrypt to b", user.crypto().re_encrypt(re_encrypt).await);
    let rotate = kms::RotateKeyRequest { name: "namespaces/a/keys/orders".into(), ..Default::default() };
    errors.add("rotate in a", user.keys().rotate(rotate).await);
    let token = cluster::CreateJoinTokenRequest { kind: cluster::JoinTokenKind::Node.into(), ..Default::default() };
    errors.add("create node join token", user.cluster().create_join_token(token).await);
    expect![[r#"
        encrypt in b: key `orders` was not found, or you may not see it (NOT_FOUND)
        decrypt in b: namespace `b` was not found, or you may not see it (NOT_FOUND)
        decrypt with unknown key ID in b: namespace `b` was not found, or you may not see it (NOT_FOUND)
        decrypt empty ciphertext in b: namespace `b` was not found, or you may not see it (NOT_FOUND)
        decrypt in missing namespace: namespace `c` was not found, or you may not see it (NOT_FOUND)
        decrypt ciphertext of b in a: ciphertext or context does not verify (INVALID_CIPHERTEXT)
        get in b: key `orders` was not found, or you may not see it (NOT_FOUND)
        list in b: you have no role that allows ListKeys in namespace `b`: `chancery auth whoami` lists your roles, and an admin grants one with `chancery role grant` (PERMISSION_DENIED)
        re-encrypt to b: key `orders` was not found, or you may not see it (NOT_FOUND)
        rotate in a: permission denied on key `orders`: no role or policy allows you to call RotateKey; `chancery auth whoami` lists your roles, and an admin grants one with `chancery role grant` (PERMISSION_DENIED)
        create node join token: permission denied: no role or policy allows you to call CreateJoinToken; `chancery auth whoami` lists your roles, and an admin grants one with `chancery role grant` (PERMISSION_DENIED)
    "#]]
    .assert_eq(&errors.0);
}
