//! Tests the restrictions on a single administrator (role scopes, approvals, suspension) and the errors that explain
//! them.

use std::io::{Read as _, Write as _};

use proto::cluster::v1::add_seal_request::Seal;
use proto::cluster::v1::{AddSealRequest, PassphraseSeal};
use serde_json::Value;
use types::Reason;

use crate::support::{
    Cluster, ClusterSpec, Operator, command, create_join_token, expect_refusal, files_under, wait_until,
    write_private_file,
};

const PASSPHRASE: &str = "a passphrase that approvers must not see";

/// Runs command lines as one operator. `@` in a line stands for the cluster's scratch directory.
struct Shell<'a>(&'a Cluster, &'a Operator);

impl Shell<'_> {
    /// Returns the exit code, then stdout and stderr.
    fn run(&self, line: &str) -> (Option<i32>, String) {
        let scratch = format!("{}/", self.0.scratch_dir().display());
        let words: Vec<String> = line.split(' ').map(|word| word.replace('@', &scratch)).collect();
        let output = self.0.cli(self.1, &words.iter().map(String::as_str).collect::<Vec<_>>());
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        let (code, text) = self.run(line);
        assert_eq!(code, Some(0), "{line}: {text}");
        text
    }

    #[track_caller]
    fn fails(&self, line: &str, expected: &str) -> String {
        let (code, text) = self.run(line);
        assert!(code != Some(0) && text.contains(expected), "{line}: expected `{expected}`, got {code:?}: {text}");
        text
    }

    /// Checks that `line` is refused for lack of approval, has `approver` sign the approval request, and runs `line`
    /// again. Returns the approved request.
    #[track_caller]
    fn with_approval(&self, approver: &Shell<'_>, line: &str) -> Value {
        let refusal = self.fails(line, "APPROVAL_REQUIRED");
        let pending: Vec<Value> =
            serde_json::from_str(&approver.ok("auth approval list -o json")).expect("output should be a JSON array");
        let is_named = |approval: &&Value| {
            refusal.contains(&format!("{}`", approval["name"].as_str().expect("approval should have a name")))
        };
        let approval = pending.iter().find(is_named).expect("error should name a pending approval");
        approver.approve(approval);
        self.ok(line);
        approval["request"].clone()
    }

    /// Approves the only pending request.
    #[track_caller]
    fn approve_pending_request(&self) {
        let [approval]: [Value; 1] = serde_json::from_str(&self.ok("auth approval list -o json"))
            .expect("exactly one request should be pending");
        self.approve(&approval);
    }

    #[track_caller]
    fn approve(&self, approval: &Value) {
        let field = |name: &str| approval[name].as_str().expect("field should be a string");
        self.ok(&format!("auth approval approve {} --change {}", field("name"), field("change_sha256")));
    }
}

async fn enroll_admin(cluster: &Cluster, name: &str) -> Operator {
    let admin = cluster.enroll(name, None).await;
    cluster.grant(&admin, "admin", "cluster").await;
    admin
}

fn write_public_key(cluster: &Cluster, operator: &Operator, file: &str) {
    use base64::Engine as _;
    write_private_file(
        cluster.scratch_dir().join(file),
        &base64::engine::general_purpose::STANDARD.encode(operator.spki()),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn role_scope_defaults_to_namespace() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let app = cluster.enroll("app", None).await;
    let root = Shell(&cluster, &cluster.root);
    let app = Shell(&cluster, &app);
    root.ok("namespace create pay");
    root.ok("key create other");
    write_private_file(cluster.scratch_dir().join("plain"), "secret");
    root.ok("encrypt other --in @plain --out @encrypted");

    assert!(root.ok("role grant operators/app key-user --namespace pay").contains("in namespaces/pay"));
    app.fails("decrypt --in @encrypted", "NOT_FOUND");
    root.fails("role revoke operators/app key-user", "--cluster-wide");
    root.ok("role revoke operators/app key-user --namespace pay");
    assert!(root.ok("role grant operators/app auditor").contains("in namespaces/default"));
    root.fails("role grant operators/app admin", "--cluster-wide");
    assert!(root.ok("role grant operators/app key-user --cluster-wide").contains("in cluster"));
    app.ok("decrypt --in @encrypted");

    write_public_key(&cluster, &Operator::new(&cluster.scratch_dir().join("ci"), "operators/ci"), "ci.pub");
    root.fails("auth operator enroll ci --public-key-file @ci.pub --role admin", "--cluster-wide");
    root.ok("auth operator enroll ci --public-key-file @ci.pub --role key-signer --namespace pay");
    let roles = root.ok("role list");
    assert!(roles.lines().any(|row| row.contains("key-signer") && row.contains("pay")), "{roles}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dry_run_changes_nothing() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let root = Shell(&cluster, &cluster.root);
    write_public_key(&cluster, &Operator::new(&cluster.scratch_dir().join("ci"), "operators/ci"), "ci.pub");
    let reads = ["auth operator list", "role list", "cluster token list", "cluster lease show", "seal status"];
    let before = reads.map(|line| root.ok(line));
    for change in [
        "auth operator enroll ci --public-key-file @ci.pub --role auditor",
        "role grant operators/root auditor",
        "cluster token create --for node --out @unwritten",
        "cluster lease set 4h",
        "seal add --type shamir --seal-shares-dir @unwritten",
        "seal rotate-root-key",
    ] {
        assert!(root.ok(&format!("{change} --dry-run")).contains("dry run"), "{change}");
    }
    assert_eq!(reads.map(|line| root.ok(line)), before);
    assert!(!cluster.scratch_dir().join("unwritten").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inapplicable_flags_are_usage_errors() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let root = Shell(&cluster, &cluster.root);
    for (line, flag) in [
        ("cluster token create --for agent --agent web --namespace pay", "--namespace"),
        ("--namespace pay auth operator list", "--namespace"),
        ("role grant operators/root auditor --cluster-wide --namespace pay", "--namespace"),
        ("key describe namespaces/default/keys/z --namespace pay", "--namespace"),
        ("key create z --stale", "--stale"),
        ("key create z --after 1", "--after"),
        ("key list --dry-run", "--dry-run"),
        ("key export z --recipient-key @none --dry-run", "--dry-run"),
        ("key --dry-run list", "--dry-run"),
        ("completions bash -o json", "--output"),
        ("completions bash --timeout 1s", "--timeout"),
        ("seal status --socket @node-1/admin.sock --addr 127.0.0.1:1", "--addr"),
        ("seal add --type file --seal-shares 3", "--seal-shares"),
        ("cluster token create --for node --agent web", "--agent"),
    ] {
        let (code, text) = root.run(line);
        assert!(code == Some(2) && text.contains(flag), "{line}: {code:?}: {text}");
    }
    root.ok("key create z --dry-run --namespace default --timeout 30s -o json");
    root.ok("--stale key list --show-index");
    let variables = [("CHANCERY_NAMESPACE", "pay"), ("CHANCERY_STALE", "true"), ("CHANCERY_OUTPUT", "json")];
    let output = command().args(["completions", "bash"]).envs(variables).output().expect("runs");
    assert!(output.status.success(), "environment variables are not errors: {output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seal_changes_and_node_removal_need_approval() {
    let mut cluster = Cluster::start(ClusterSpec { stable_leader: true, ..ClusterSpec::with_nodes(2) }).await;
    let client = cluster.client().await;
    let learner = cluster.join(&create_join_token(&client, None).await, &["--learner"]);
    let learner_command = format!("crypto random --addr {}", cluster.nodes[learner].api_address());
    wait_until("the learner to serve", async || Shell(&cluster, &cluster.root).run(&learner_command).0 == Some(0))
        .await;
    let mallory = enroll_admin(&cluster, "mallory").await;
    let root = Shell(&cluster, &cluster.root);
    let mallory = Shell(&cluster, &mallory);
    root.ok("auth approval set-rules --required 1");
    write_private_file(cluster.scratch_dir().join("passphrase"), PASSPHRASE);

    // A refused removal must not stop the node from serving.
    mallory.fails("cluster remove 3", "APPROVAL_REQUIRED");
    root.ok(&learner_command);

    // One approval adds the seal on every node. The Shamir shares from the first attempt are kept until the command is
    // repeated.
    mallory.with_approval(&root, "seal add --type shamir --seal-shares-dir @shares");
    assert_eq!(root.ok("seal status").matches("shamir").count(), 3);
    assert_eq!(files_under(&cluster.scratch_dir().join("shares")).len(), 5);
    let node_1 = format!("--addr {}", cluster.nodes[0].api_address());
    let add = "seal add --type passphrase --seal-passphrase-file @passphrase --node 1";
    assert_eq!(mallory.with_approval(&root, add), serde_json::json!({ "passphrase": {} }));
    mallory.fails(add, "APPROVAL_REQUIRED");

    let dropped = mallory.with_approval(&root, &format!("seal delete 1 {node_1}"));
    assert_eq!(dropped, serde_json::json!({ "slot": 1, "node": "1" }));
    mallory.fails(&format!("seal delete 1 --addr {}", cluster.nodes[1].api_address()), "APPROVAL_REQUIRED");
    mallory.with_approval(&root, "seal peer-unseal on");
    mallory.ok("seal peer-unseal off");
    mallory.with_approval(&root, "seal rekey --seal-shares-dir @new-shares");
    mallory.with_approval(&root, "cluster remove 3");

    // Sealing needs approval over the API, but not on the node's own socket.
    let sealed = mallory.with_approval(&root, &format!("seal seal --addr {}", cluster.nodes[1].api_address()));
    assert_eq!(sealed, serde_json::json!({ "node": "2" }));
    mallory.ok(&format!("seal seal --socket {}", cluster.nodes[0].dir().join("admin.sock").display()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_admin_can_suspend_but_not_remove_approver() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let mallory = enroll_admin(&cluster, "mallory").await;
    let alice = enroll_admin(&cluster, "alice").await;
    cluster.enroll("app", None).await;
    let [root, mallory, alice] = [&cluster.root, &mallory, &alice].map(|operator| Shell(&cluster, operator));
    root.ok("auth approval set-rules --required 1");
    write_public_key(&cluster, &cluster.root, "root.pub");
    for line in [
        "auth operator revoke root",
        "role revoke operators/root admin --cluster-wide",
        "auth operator enroll root --public-key-file @root.pub --ttl 1m",
    ] {
        mallory.fails(line, "APPROVAL_REQUIRED");
    }
    mallory.fails("auth operator renew root --ttl 1m", "already valid");

    mallory.ok("auth operator suspend root");
    mallory.ok("auth operator suspend alice");
    root.fails("key create z", "suspended");
    assert!(root.ok("auth operator list").contains("suspended until"));

    // Suspended admins can still suspend and remove the attacker together, but a suspended admin can do nothing else
    // alone.
    root.ok("auth operator suspend mallory");
    mallory.fails("key create z", "suspended");
    root.fails("auth operator resume alice", "APPROVAL_REQUIRED");
    let pending: Vec<Value> =
        serde_json::from_str(&mallory.ok("auth approval list -o json")).expect("output should be a JSON array");
    let name = pending.last().and_then(|request| request["name"].as_str()).expect("approval should have a name");
    mallory.fails(&format!("auth approval delete {name}"), "suspended");
    for line in ["auth operator resume mallory", "auth operator revoke app", "auth operator suspend app"] {
        mallory.fails(line, "APPROVAL_REQUIRED");
    }
    root.with_approval(&alice, "auth operator revoke mallory");
    mallory.fails("auth whoami", "CREDENTIAL_REJECTED");
    root.with_approval(&alice, "auth operator resume root");
    root.with_approval(&alice, "auth operator resume alice");
    alice.with_approval(&root, "key create z");
    alice.fails("auth operator suspend root", "APPROVAL_REQUIRED");
    alice.ok("auth operator suspend app");
    alice.fails("auth operator revoke app", "APPROVAL_REQUIRED");
    // The last two approvers are both needed.
    alice.fails("auth operator revoke alice", "APPROVAL_REQUIRED");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn used_approval_cannot_restore_dropped_seal() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let mallory = enroll_admin(&cluster, "mallory").await;
    let client = cluster.client_as(&mallory, &[0]).await;
    let root = Shell(&cluster, &cluster.root);
    let mallory = Shell(&cluster, &mallory);
    root.ok("auth approval set-rules --required 1");
    let seal = Seal::Passphrase(PassphraseSeal { passphrase: PASSPHRASE.into() });
    let request =
        AddSealRequest { seal: Some(seal), request_id: chancery_client::api::request_id(), validate_only: false };
    let first = AddSealRequest { request_id: chancery_client::api::request_id(), ..request.clone() };
    assert_eq!(expect_refusal(client.seal().add(first).await).0, Reason::ApprovalRequired);
    root.approve_pending_request();
    client.seal().add(request.clone()).await.expect("approved request should succeed");
    client.seal().add(request.clone()).await.expect("retry should be idempotent");

    root.with_approval(&mallory, "seal delete 2");
    assert_eq!(expect_refusal(client.seal().add(request).await).0, Reason::PreconditionFailed);
    assert!(!root.ok("seal status").contains("passphrase"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn admin_cannot_self_renew_or_block_own_removal() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let mallory = enroll_admin(&cluster, "mallory").await;
    let alice = enroll_admin(&cluster, "alice").await;
    write_public_key(&cluster, &mallory, "mallory.pub");
    let [root, mallory, alice] = [&cluster.root, &mallory, &alice].map(|operator| Shell(&cluster, operator));
    mallory.ok("auth operator enroll mallory --public-key-file @mallory.pub --ttl 1h");
    root.ok("auth approval set-rules --required 1");

    root.fails("auth operator revoke mallory", "APPROVAL_REQUIRED");
    let pending: Value =
        serde_json::from_str(&root.ok("auth approval list -o json")).expect("output should be a JSON array");
    mallory.fails(
        &format!("auth approval delete {}", pending[0]["name"].as_str().expect("approval should have a name")),
        "only `operators/root`",
    );
    alice.approve_pending_request();
    mallory.fails("auth operator renew", "APPROVAL_REQUIRED");
    mallory.fails("auth operator enroll mallory --public-key-file @mallory.pub", "APPROVAL_REQUIRED");

    assert!(root.ok("auth operator revoke mallory").contains("audit search --principal operators/mallory"));
    assert_eq!(
        root.ok("auth approval list -o json").trim(),
        "[]",
        "revoking an operator should delete their pending requests"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imports_need_approval_and_importable_key() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let alice = enroll_admin(&cluster, "alice").await;
    let root = Shell(&cluster, &cluster.root);
    let alice = Shell(&cluster, &alice);
    root.ok("key create wrapping --algorithm rsa-aes-key-wrap-3072-sha-256");
    root.ok("key create cards");
    write_private_file(cluster.scratch_dir().join("first"), &"1".repeat(32));
    write_private_file(cluster.scratch_dir().join("second"), &"2".repeat(32));
    let import_command = "key import cards --next-version --wrapping-key wrapping --in @first";
    root.fails(import_command, "accepts no imported versions");
    root.fails(&format!("{import_command} --pre-active"), "accepts no imported versions");

    root.ok("auth approval set-rules --required 1");
    root.fails(import_command, "accepts no imported versions");
    let request = root.with_approval(&alice, "key import own --wrapping-key wrapping --in @first");
    let stored = request["material"]["wrappedKey"].as_str().expect("field should be a string");
    assert_eq!(stored.len(), 44, "the approval holds a SHA-256, not the wrapped key");
    root.with_approval(&alice, "key import own --next-version --wrapping-key wrapping --in @second");
    let remaining_files = files_under(&cluster.root.credentials_dir());
    assert!(
        !remaining_files.iter().any(|file| file.to_string_lossy().contains("pending-import")),
        "{remaining_files:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_names_and_addresses_are_reserved() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let registrar = cluster.enroll("registrar", None).await;
    cluster.grant(&registrar, "entry-admin", "cluster").await;
    let root = Shell(&cluster, &cluster.root);
    let registrar = Shell(&cluster, &registrar);
    root.ok("namespace update default --dns-suffix example.org --dns-suffix chancery.internal");
    root.ok("ca issuer create lab --subject CN=Lab --self-signed");
    let names = "--dns-suffix example.org --dns-suffix chancery.internal --ip-range 192.0.2.0/24";
    root.ok(&format!("ca profile create web --issuer lab {names}"));
    root.ok("ca root set-names kms.example.org 192.0.2.10");
    for name in ["--dns spiffe.chancery.internal", "--dns kms.example.org", "--ip 192.0.2.10", "--ip ::ffff:192.0.2.10"]
    {
        root.fails(&format!("ca issue {name} --out @certificate"), "reserved");
    }
    let create = "entry create web --parent agents/- --selector unix:uid:1";
    registrar.fails(&format!("{create} --dns kms.example.org"), "reserved");
    registrar.ok(&format!("{create} --dns web.example.org"));
    registrar.fails("entry update web --dns kms.example.org", "reserved");
    root.ok("ca issue --ip 192.0.2.1 --dns web.example.org --out @certificate");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_admin_releases_admin_quarantine() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let registrar = cluster.enroll("registrar", None).await;
    cluster.grant(&registrar, "entry-admin", "namespaces/default").await;
    let root = Shell(&cluster, &cluster.root);
    let registrar = Shell(&cluster, &registrar);
    root.ok("security identity quarantine web");
    registrar.fails("security identity release web", "only an admin");
    root.ok("security identity release web");

    registrar.ok("security identity quarantine web");
    registrar.ok("security identity release web");

    // Once an admin has also quarantined the identity, the entry-admin cannot release it, even though the entry-admin
    // quarantined it first.
    registrar.ok("security identity quarantine web");
    root.ok("security identity quarantine web");
    registrar.fails("security identity release web", "only an admin");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expiring_credentials_are_reported_and_renewable() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let root = Shell(&cluster, &cluster.root);
    let metrics = || {
        let mut stream = std::net::TcpStream::connect(cluster.nodes[0].health_address()).expect("connects");
        stream.write_all(b"GET /metrics HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").expect("writes");
        let mut text = String::new();
        stream.read_to_string(&mut text).expect("reads");
        text
    };
    assert!(!root.ok("key list").contains("warning"));
    write_public_key(&cluster, &cluster.root, "root.pub");
    root.ok("auth operator enroll root --public-key-file @root.pub --ttl 29d");

    for line in ["key list", "key create z"] {
        let text = root.ok(line);
        assert!(text.contains("your credential expires") && text.contains("auth operator renew"), "{line}: {text}");
    }
    assert!(root.ok("cluster status").contains("warning: the credential of operator `root` expires at"));
    let last_admin =
        || metrics().lines().find(|line| line.contains("{kind=\"last_admin\"")).expect("a sample").to_owned();
    let before = last_admin();

    let renewed = root.ok("auth operator renew");
    assert!(renewed.contains("renewed operators/root") && !renewed.contains("warning"), "{renewed}");
    assert!(last_admin() > before && !root.ok("cluster status").contains("expires at"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permission_error_reports_missing_role() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let app = cluster.enroll("app", None).await;
    let root = Shell(&cluster, &cluster.root);
    let app = Shell(&cluster, &app);
    for line in ["key create z", "key list", "entry list", "key alias create a --key z", "namespace create pay"] {
        let text = app.fails(line, "you have no role");
        assert!(text.contains("PERMISSION_DENIED") && !text.contains("try:"), "{line}: {text}");
    }
    let missing_namespace_error = app.fails("key create z --namespace missing", "you have no role");
    root.ok("namespace create pay");
    assert_eq!(
        missing_namespace_error.replace("missing", "pay"),
        app.run("key create z --namespace pay").1,
        "existence is not revealed"
    );
    root.fails("key create z --namespace missing", "try: chancery namespace list");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entry_errors_suggest_commands_that_work() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let root = Shell(&cluster, &cluster.root);
    let create = "entry create web --parent agents/nope --selector unix:uid:1";
    let text = root.fails(create, "agent `nope` is not enrolled");
    assert!(!text.contains("an admin") && !text.contains("try:"), "{text}");
    root.ok(text
        .split("`chancery ")
        .last()
        .and_then(|rest| rest.split('`').next())
        .expect("error should suggest a command"));
    root.ok(create);

    root.ok("namespace create pay");
    let rest = "--parent agents/- --selector unix:uid:1";
    for path in ["api", "ns/default/db", "ns/pay/api"] {
        let text = root.fails(&format!("entry create spiffe://test.chancery/{path} {rest}"), "try: chancery ");
        root.ok(&format!(
            "{} {rest}",
            text.split("try: chancery ").last().expect("error should include a hint").trim()
        ));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_seal_add_resumes_with_the_same_shares() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let root = Shell(&cluster, &cluster.root);
    for slot in 2..=types::limits::SEAL_SLOTS_MAX {
        root.ok(&format!("seal add --type shamir --seal-shares-dir @slot-{slot}"));
    }
    let add = "seal add --type shamir --seal-shares-dir @shares";
    root.fails(add, "failed on 1 of 1 nodes");
    root.ok(&format!("seal delete 2 --addr {}", cluster.nodes[0].api_address()));
    root.ok(add);
    root.fails(add, "is not empty");
}
