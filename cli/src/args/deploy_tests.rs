//! Checks the manifests in `deploy/kubernetes` and their documentation page against this build: commands, flags,
//! settings and node DNS names. Does not check that Kubernetes accepts the manifests.

use std::iter::once;
use std::path::Path;

use clap::Parser as _;
use serde_json::Value;
use server::config::{Config, Settings};

use super::Cli;

const CLUSTER: &str = include_str!("../../../deploy/kubernetes/cluster.yaml");
const AGENT: &str = include_str!("../../../deploy/kubernetes/agent.yaml");
const EXAMPLE: &str = include_str!("../../../deploy/kubernetes/example.yaml");
const PAGE: &str = include_str!("../../../docs/operate/kubernetes.md");

fn documents(file: &str) -> Vec<Value> {
    serde_saphyr::from_multiple(file).expect("YAML")
}

/// Returns the first document of the given Kubernetes kind.
fn find_document(file: &str, kind: &str) -> Value {
    documents(file).into_iter().find(|document| document["kind"] == kind).expect("manifest has a document of this kind")
}

fn container(workload: &Value) -> &Value {
    &workload["spec"]["template"]["spec"]["containers"][0]
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn strings(list: &Value) -> Vec<&str> {
    items(list).filter_map(Value::as_str).collect()
}

/// Returns a container's arguments, with a sample value substituted for each environment variable.
fn arguments(container: &Value) -> Vec<String> {
    let mut arguments: Vec<String> = strings(&container["args"]).into_iter().map(str::to_owned).collect();
    for variable in items(&container["env"]).filter_map(|variable| variable["name"].as_str()) {
        let value = match variable {
            "POD_NAME" => "chancery-0".to_owned(),
            "HOST_IP" => "192.0.2.1".to_owned(),
            "CLUSTER" => "0".repeat(32),
            "CLUSTER_KEY" => "0".repeat(64),
            other => panic!("add a sample value for variable `{other}`"),
        };
        for argument in &mut arguments {
            *argument = argument.replace(&format!("$({variable})"), &value);
        }
    }
    assert!(arguments.iter().all(|argument| !argument.contains("$(")), "undefined variable in {arguments:?}");
    arguments
}

/// Splits a shell command into words, stopping at a comment, pipe, redirection or `;`. Words must not contain spaces.
fn shell_words(line: &str) -> Vec<String> {
    let command = line.split([';', '|', '<', '>', '#']).next().unwrap_or_default();
    command.split_whitespace().map(|word| word.trim_matches(['\'', '"']).to_owned()).collect()
}

/// Returns the arguments of each `chancery` command in a script or documentation page.
fn commands(script: &str) -> Vec<Vec<String>> {
    let script = script.replace("\\\n", " ");
    let parse_line = |line: &str| {
        let in_pod = line.split_once(" -- chancery ").map(|(_, arguments)| arguments);
        line.strip_prefix("chancery ").or(in_pod).map(shell_words)
    };
    script.lines().filter_map(parse_line).collect()
}

#[test]
fn manifest_and_documented_commands_parse() {
    let (nodes, agents) = (find_document(CLUSTER, "StatefulSet"), find_document(AGENT, "DaemonSet"));
    let (node, agent) = (container(&nodes), container(&agents));
    let script = strings(&node["command"]).concat();
    let join_args =
        script.split("set -- \"$@\" ").nth(1).and_then(|rest| rest.lines().next()).expect("script has join arguments");
    let probe = strings(&agent["readinessProbe"]["exec"]["command"]).join(" ");

    let (probe_commands, page_commands) = (commands(&probe), commands(PAGE));
    assert!(
        probe_commands.len() == 1 && page_commands.len() >= 7,
        "too few commands found: {probe_commands:?} {page_commands:?}"
    );
    let container_commands = [arguments(node), [arguments(node), shell_words(join_args)].concat(), arguments(agent)];
    for command in container_commands.into_iter().chain(probe_commands).chain(page_commands) {
        let line = once("chancery").chain(command.iter().map(String::as_str));
        Cli::try_parse_from(line).unwrap_or_else(|error| panic!("{command:?}: {error}"));
    }
}

#[test]
fn manifests_match_embedded_configuration() {
    let (map, nodes, agents) =
        (find_document(CLUSTER, "ConfigMap"), find_document(CLUSTER, "StatefulSet"), find_document(AGENT, "DaemonSet"));
    let text = map["data"]["chancery.toml"].as_str().expect("ConfigMap has chancery.toml");
    let settings: Settings = toml::from_str(text).expect("all settings are known");
    let config = Config::resolve(settings).expect("settings are consistent");
    let (node, spec) = (container(&nodes), &nodes["spec"]);

    let volume = &spec["volumeClaimTemplates"][0]["metadata"]["name"];
    let mount = items(&node["volumeMounts"]).find(|mount| mount["name"] == *volume).expect("data volume is mounted");
    let mount = mount["mountPath"].as_str().expect("mountPath is a string");
    assert!(config.data_dir.starts_with(mount), "data directory must be on the persistent volume");
    assert!(PAGE.contains(&format!("chancery init --data-dir {} ", config.data_dir.display())));
    for probe in ["readinessProbe", "livenessProbe"] {
        assert_eq!(node[probe]["httpGet"]["port"], config.health.listen.port(), "{probe}");
    }

    let as_string = |value: &Value| value.as_str().expect("value is a string").to_owned();
    let [name, namespace] = ["name", "namespace"].map(|field| as_string(&nodes["metadata"][field]));
    let domain = format!("{}.{namespace}.svc", as_string(&spec["serviceName"]));
    let (api, peer) = (config.api.listen.port(), config.peer.listen.port());
    let pods = 0..spec["replicas"].as_u64().expect("replicas is a number");
    let addresses: Vec<String> = pods.map(|pod| format!("{name}-{pod}.{domain}:{api}")).collect();
    for (container, argument) in [
        (node, format!("--api-advertise=$(POD_NAME).{domain}:{api}")),
        (node, format!("--peer-advertise=$(POD_NAME).{domain}:{peer}")),
        (container(&agents), format!("--addr={}", addresses.join(","))),
    ] {
        assert!(strings(&container["args"]).contains(&argument.as_str()), "{argument}");
    }
}

#[test]
fn workloads_mount_agent_socket_directory() {
    let socket_dir = Path::new(agent::SOCKET_PATH_DEFAULT)
        .parent()
        .and_then(Path::to_str)
        .expect("socket path has a parent directory");
    let workloads = documents(EXAMPLE).into_iter().filter(|document| document["kind"] == "Deployment");
    let all: Vec<Value> = workloads.chain([find_document(AGENT, "DaemonSet")]).collect();
    assert_eq!(all.len(), 3, "expected two services and the agent");
    for workload in &all {
        let pod = &workload["spec"]["template"]["spec"];
        let host_volume = items(&pod["volumes"])
            .find(|volume| volume["hostPath"]["path"] == socket_dir)
            .expect("pod has a hostPath volume for the socket directory");
        let mut mounts = items(&pod["containers"]).flat_map(|container| items(&container["volumeMounts"]));
        let mount = mounts.find(|mount| mount["name"] == host_volume["name"]).expect("socket volume is mounted");
        assert_eq!(mount["mountPath"], socket_dir, "{}", workload["metadata"]["name"]);
    }
}

#[test]
fn dockerfile_uses_workspace_rust_version() {
    let file = include_str!("../../../deploy/Dockerfile");
    assert!(file.contains(concat!("FROM rust:", env!("CARGO_PKG_RUST_VERSION"), "-")), "{file}");
}
