//! Tests a policy change from `validate` to `advise`, and what a namespace's policy admin may evaluate.

use proto::access::v1::{EvaluatePoliciesRequest, HypotheticalRequest, PolicyChanges};
use serde_json::{Value, json};
use types::Reason;

use crate::support::{Cluster, ClusterSpec, Operator, command, create_key, expect_refusal};

const POLICY: &str = r#"// Only the billing app may use this key.
@id("no-app")
forbid (principal == Operator::"app", action in Action::"use-keys", resource == Key::"default/cards");
"#;
const STATEMENT: &str = "namespaces/default/policies/cards#no-app";

#[test]
fn validate_and_test_work_offline_and_write_junit() {
    let dir = tempfile::tempdir().expect("temp dir");
    let run = |subcommand: &str| {
        let mut command = command();
        command.args(["policy", subcommand, ".", "--junit", "report.xml"]).env("CHANCERY_CREDENTIALS", "missing");
        let status = command.current_dir(dir.path()).output().expect("runs").status;
        let report = std::fs::read_to_string(dir.path().join("report.xml")).expect("writes a report");
        (status.success(), report.contains("<failure"))
    };
    let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).expect("writes");
    write("cards.cedar", &POLICY.replace("use-keys", "use-key"));
    assert_eq!(run("validate"), (false, true));
    write("cards.cedar", POLICY);
    assert_eq!(run("validate"), (true, false));
    for (expect, result) in [("deny", (true, false)), ("allow", (false, true))] {
        let case = "name: app, principal: operators/app, roles: [key-user], action: Encrypt, resource: keys/cards";
        write("cards.test.yaml", &format!("tests: [{{{case}, expect: {expect}}}]"));
        assert_eq!(run("test"), result, "{expect}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diff_predicts_a_denial_that_explain_and_advise_account_for() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let client = cluster.client().await;
    create_key(&client, "cards").await;
    create_key(&client, "orders").await;
    let app = cluster.enroll("app", None).await;
    let owner = cluster.enroll("owner", None).await;
    cluster.grant(&app, "key-user", "namespaces/default").await;
    cluster.grant(&app, "key-signer", "cluster").await;
    cluster.grant(&owner, "policy-admin", "namespaces/default").await;
    let file = cluster.scratch_dir().join("cards.cedar");
    let run = |operator: &Operator, line: &str| {
        let words: Vec<&str> =
            line.split(' ').map(|word| if word == "@" { file.to_str().expect("UTF-8") } else { word }).collect();
        let output = cluster.cli(operator, &words);
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("text");
        (output.status.code().expect("exits"), text(output.stdout), text(output.stderr))
    };
    let view = |operator: &Operator, line: &str, expected_code: i32| {
        let (code, stdout, stderr) = run(operator, &format!("{line} -o json"));
        assert_eq!(code, expected_code, "{line}: {stderr}");
        serde_json::from_str::<Value>(&stdout).expect("JSON")
    };
    let encrypt = |key: &str| run(&app, &format!("encrypt {key} --in @ -o json")).0;

    std::fs::write(&file, POLICY.replace("use-keys", "use-key")).expect("writes");
    let (code, _, stderr) = run(&owner, "apply @");
    assert!(code == 6 && stderr.contains("cards.cedar:") && stderr.contains("cards:3:"), "{stderr}");
    std::fs::write(&file, POLICY).expect("writes");
    assert_eq!([encrypt("cards"), encrypt("cards"), encrypt("orders")], [0; 3]);

    let diff = view(&cluster.root, "policy diff @ --fail-on denied", 1);
    let denied = diff["newly_denied"].as_array().expect("list");
    assert!(denied.len() == 1 && denied[0]["count"].as_u64() >= Some(2), "{diff}");
    assert_eq!(denied[0]["resource"], "namespaces/default/keys/cards");
    assert_eq!(denied[0]["reason"], format!("forbidden by {STATEMENT}"));
    assert_eq!(view(&cluster.root, "policy diff @ --limit 1 --fail-on incomplete", 1)["truncated"], true);

    assert_eq!(view(&owner, "apply @ --dry-run", 0)["result"], "planned");
    assert_eq!(encrypt("cards"), 0, "neither diff nor a dry run should change anything");
    assert_eq!(view(&owner, "apply @", 0)["result"], "applied");
    assert_eq!(run(&owner, "apply @").1, "1 unchanged\n");
    assert_eq!(run(&cluster.root, "policy mark-reviewed cards").1, "reviewed cards\n");
    assert_eq!(view(&owner, "policy list", 0)[0]["updated_by"], cluster.root.name());
    assert_eq!(run(&owner, "policy describe cards").1, POLICY);
    assert_eq!([encrypt("cards"), encrypt("orders")], [4, 0]);
    for (line, hint) in [
        ("policy list", "pass --cluster-wide"),
        ("policy delete baseline", "pass --cluster-wide"),
        ("policy explain operators/app Encrypt cards", "keys/cards"),
    ] {
        let stderr = run(&owner, line).2;
        assert!(stderr.contains(hint), "{line}: {stderr}");
    }

    // The namespace's admin sees the name of a cluster-wide role, but neither its binding nor the principal's risk.
    let explain = "policy explain operators/app Encrypt keys/cards";
    let own = view(&owner, explain, 0);
    assert_eq!((&own["allowed"], &own["statement"]), (&json!(false), &json!(STATEMENT)));
    assert_eq!(own["location"], "cards.cedar:2");
    assert_eq!(own["roles"], json!(["key-user", "key-signer"]));
    assert_eq!(own["bindings"], json!([{"principal": app.name(), "role": "key-user", "scope": "namespaces/default"}]));
    let all = view(&cluster.root, &format!("{explain} --cluster-wide"), 0);
    assert_eq!((&own["context"]["risk"], &all["context"]["risk"]), (&Value::Null, &json!("low")));
    assert_eq!(all["bindings"].as_array().map(Vec::len), Some(2));

    let evaluations = cluster.client_as(&owner, &[0]).await.evaluations();
    let invalid = PolicyChanges { set: [("a".to_owned(), "permit".to_owned())].into(), delete: Vec::new() };
    for (parent, resource, count, changes, expected) in [
        ("cluster", "cluster", 1, None, Reason::PermissionDenied),
        ("namespaces/default", "cluster", 1, None, Reason::InvalidArgument),
        ("namespaces/default", "namespaces/other", 1, None, Reason::InvalidArgument),
        ("namespaces/default", "namespaces/default", 201, None, Reason::LimitExceeded),
        ("namespaces/default", "namespaces/default", 1, Some(invalid), Reason::InvalidArgument),
    ] {
        let request = HypotheticalRequest {
            principal: app.name().to_owned(),
            action: "ListKeys".to_owned(),
            resource: resource.to_owned(),
            ..HypotheticalRequest::default()
        };
        let call = EvaluatePoliciesRequest { parent: parent.to_owned(), requests: vec![request; count], changes };
        assert_eq!(expect_refusal(evaluations.evaluate(call).await).0, expected, "{parent} {resource}");
    }

    let advice = view(&cluster.root, "policy advise --cluster-wide", 0);
    let commands = |list: &str| -> Vec<String> {
        let found = advice[list].as_array().expect("list").iter();
        let commands = found.flat_map(|found| found["commands"].as_array().expect("list"));
        commands.map(|command| command.as_str().expect("text").replace("chancery ", "")).collect()
    };
    assert_eq!(commands("unused_bindings"), ["role revoke operators/app key-signer --cluster-wide"], "{advice}");
    assert_eq!(advice["unused_bindings"][0]["recent"], true);
    assert!(advice["warnings"].to_string().contains("younger than the window"), "{advice}");
    for command in commands("broad_bindings") {
        assert_eq!(run(&cluster.root, &command).0, 0, "{command}");
    }
    assert_eq!(run(&owner, "policy delete cards").1, "deleted cards\n");
    assert_eq!([encrypt("cards"), encrypt("orders")], [0, 0], "the tighter bindings should cover what was used");
    assert_eq!(view(&owner, "policy explain operators/app Decrypt keys/orders", 0)["allowed"], false);
}
