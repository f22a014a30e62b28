//! Tests bearer tokens in the CLI and the SDK: `auth token create`, `CHANCERY_TOKEN`, a saved login and revocation.

use std::process::{Output, Stdio};

use chancery_client::{BearerToken, Client, Config, Credentials};
use proto::kms::v1::EncryptStreamStart;
use transport::credentials::{CredentialsDir, Profile};

use crate::backup_restore::parse_json;
use crate::support::{Cluster, ClusterSpec, command, create_key, write_private_file};

#[track_caller]
pub(crate) fn assert_fails(output: &Output, code: i32, text: &str) {
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && error.contains(text), "{}: {error}", output.status);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_authenticates_until_revoked() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let key = create_key(&cluster.client().await, "orders").await;
    let created = cluster.cli(&cluster.root, &["auth", "token", "create", "--ttl", "10m"]);
    let token = String::from_utf8(created.stdout).expect("text").trim().to_owned();
    assert!(created.status.success() && !token.contains(char::is_whitespace), "stdout must hold only the token");

    // Like a CI job, these commands have no credentials directory unless `variables` names one.
    let address = cluster.nodes[0].api_address();
    let cluster_key = cluster.key_hash.to_hex();
    let run = |variables: &[(&str, &str)], arguments: &[&str]| {
        let mut cli = command();
        cli.env("XDG_CONFIG_HOME", cluster.scratch_dir()).env("CHANCERY_ADDR", address.to_string());
        cli.envs(variables.iter().copied()).args(arguments).stdin(Stdio::null()).output().expect("runs")
    };
    let job = [("CHANCERY_TOKEN", token.as_str()), ("CHANCERY_CLUSTER_KEY", cluster_key.as_str())];
    assert_eq!(parse_json(&run(&job, &["auth", "whoami", "-o", "json"]))["principal"], cluster.root.name());
    let caller = parse_json(&cluster.cli(&cluster.root, &["auth", "whoami", "-o", "json"]));
    assert_eq!(caller["cluster_key_hash"], cluster_key.as_str());
    assert!(caller["audience"].as_str().is_some_and(|audience| audience.starts_with("urn:chancery:")), "{caller}");
    let path = write_private_file(cluster.scratch_dir().join("token"), &token);
    let file = path.to_str().expect("UTF-8 path");
    assert!(run(&[], &["key", "list", "--token-file", file, "--cluster-key", &cluster_key]).status.success());

    assert_fails(&run(&job[..1], &["auth", "whoami"]), 2, "--cluster-key");
    assert_fails(&run(&job, &["auth", "whoami", "--cluster-key", &"07".repeat(32)]), 9, "trust document");
    assert_fails(&run(&job, &["auth", "whoami", "--svid"]), 2, "different credentials");
    assert_fails(&run(&job, &["auth", "approval", "approve", "1"]), 2, "enrolled key");
    assert!(!run(&job, &["auth", "token", "create"]).status.success(), "a token must not create tokens");
    let root_dir = cluster.root.credentials_dir();
    let root_dir = root_dir.to_str().expect("UTF-8 path");
    assert_fails(&run(&job, &["auth", "whoami", "--credentials", root_dir]), 2, "different credentials");
    assert_fails(
        &run(&[("CHANCERY_TOKEN", ""), ("CHANCERY_CREDENTIALS", root_dir)], &["auth", "whoami"]),
        2,
        "is empty",
    );
    assert_fails(&cluster.cli(&cluster.root, &["auth", "login"]), 5, "holds an operator key");

    let identity = Credentials::bearer(BearerToken::from_file(&path).expect("reads"));
    let client = Client::connect(Config::new(vec![address.clone()], identity, cluster.key_hash)).await;
    let crypto = client.expect("connects").crypto();
    let start = EncryptStreamStart { name: key, ..Default::default() };
    crypto.encrypt_stream(start, b"order".as_slice(), tokio::io::sink()).await.expect("a stream carries the token");

    let dir = CredentialsDir::create(cluster.scratch_dir().join("chancery/default")).expect("creates");
    let name = cluster.root.name().to_owned();
    let endpoints = vec![address.clone()];
    let profile = Profile { name, cluster_id: cluster.id, cluster_key_hash: cluster.key_hash, endpoints };
    dir.write_profile(&profile).and_then(|()| dir.write_login(&token)).expect("saves the token as a login");
    assert!(run(&[], &["auth", "whoami"]).status.success());
    assert_fails(&run(&[], &["auth", "operator", "key", "create", "--dangerous-unencrypted-key"]), 5, "holds a login");

    let listed = parse_json(&cluster.cli(&cluster.root, &["auth", "token", "list", "-o", "json"]));
    assert!(!listed.to_string().contains(&token));
    let name = listed[0]["name"].as_str().expect("one token is listed");
    assert!(cluster.cli(&cluster.root, &["auth", "token", "revoke", name]).status.success());
    assert_fails(&run(&job, &["auth", "whoami"]), 4, "set CHANCERY_TOKEN");
    assert_fails(&run(&[], &["auth", "whoami"]), 4, "try: chancery auth login");
    assert!(run(&[], &["auth", "logout"]).status.success() && !dir.has_login());
}
