//! Tests `chancery context`: which credentials and namespace a command uses.

use std::process::Stdio;

use crate::backup_restore::parse_json;
use crate::bearer_cli::assert_fails;
use crate::support::{Cluster, ClusterSpec, command};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn context_selects_credentials_and_namespace() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let run = |variables: &[(&str, &str)], line: &str| {
        let mut cli = command();
        cli.env("XDG_CONFIG_HOME", cluster.scratch_dir()).envs(variables.iter().copied());
        cli.args(line.split(' ')).stdin(Stdio::null()).output().expect("runs")
    };
    let json = |variables: &[(&str, &str)], line: &str| parse_json(&run(variables, &format!("{line} -o json")));
    let root_dir = cluster.root.credentials_dir();
    let root_dir = root_dir.to_str().expect("UTF-8 path");

    json(&[], &format!("context create prod --credentials {root_dir} --namespace pay"));
    json(&[], "context create staging");
    assert_fails(&run(&[], "context create prod"), 5, "already exists");
    assert_fails(&run(&[], "context create ../prod"), 2, "lowercase letters");
    assert_fails(&run(&[], "context use typo"), 3, "does not exist");
    json(&[], "context use prod --dry-run");
    assert_fails(&run(&[], "auth whoami"), 2, "no credentials found");
    assert_fails(&run(&[], "seal unseal"), 2, "--socket");

    assert_eq!(json(&[], "context use prod")["principal"], cluster.root.name());
    json(&[], "namespace create pay");
    assert_eq!(json(&[], "key create a")["name"], "namespaces/pay/keys/a");
    assert_eq!(json(&[], "key create b --namespace default")["name"], "namespaces/default/keys/b");
    assert_eq!(json(&[("CHANCERY_NAMESPACE", "default")], "key create c")["name"], "namespaces/default/keys/c");
    // A directory replaces the whole context, including its namespace.
    assert_eq!(json(&[("CHANCERY_CREDENTIALS", root_dir)], "key create d")["name"], "namespaces/default/keys/d");

    assert_fails(&run(&[("CHANCERY_CONTEXT", "staging")], "auth whoami"), 2, "chancery/staging");
    assert_fails(&run(&[("CHANCERY_CONTEXT", "")], "auth whoami"), 3, "does not exist");
    assert_fails(
        &run(&[("CHANCERY_CONTEXT", "prod"), ("CHANCERY_CREDENTIALS", root_dir)], "auth whoami"),
        2,
        "both set",
    );
    assert_fails(&run(&[("CHANCERY_IDENTITY", root_dir)], "auth whoami"), 2, "now called CHANCERY_CREDENTIALS");

    assert_fails(&run(&[], "context delete prod"), 5, "is the current context");
    json(&[], "context use default");
    json(&[], "context delete prod");
    assert_eq!(json(&[], "context list").as_array().map(Vec::len), Some(2));
    assert!(cluster.cli(&cluster.root, &["auth", "whoami"]).status.success(), "the credentials must remain");
}
