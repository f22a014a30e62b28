//! Runs `kubectl` against one release of the Helm chart.

use std::process::Stdio;

use chancery_client::Address;
use clap::Args;
use cli_common::{Exit, Failure};
use prost::Message;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, Command};
use types::{ClusterId, SpkiHash};
use zeroize::Zeroizing;

/// The options that select a release.
#[derive(Args, Debug)]
pub(super) struct Kubectl {
    /// Name of the Helm release
    #[arg(long, value_name = "NAME", default_value = "chancery")]
    release: String,
    /// Kubernetes namespace of the release
    #[arg(long, value_name = "NAME", default_value = "chancery")]
    kube_namespace: String,
    /// Context in the kubeconfig [default: the current one]
    #[arg(long, value_name = "NAME")]
    kube_context: Option<String>,
}

/// A local port that leads to a pod's API port until this value is dropped.
pub(super) struct PortForward {
    pub(super) address: Address,
    _process: Child,
}

impl Kubectl {
    /// Returns the names of the nodes' pods, whether or not they exist yet.
    pub(super) async fn pods(&self) -> Result<Vec<String>, Failure> {
        let stateful_set = self.get("statefulset", &self.release).await?;
        let Some(replicas) = stateful_set.as_ref().and_then(|set| set.pointer("/spec/replicas")?.as_u64()) else {
            let message = format!("there is no release `{}` in namespace `{}`", self.release, self.kube_namespace);
            return Err(Failure::new(Exit::NotFound, message)
                .hint("run `helm install` first, or pass --release and --kube-namespace"));
        };
        Ok((0..replicas).map(|ordinal| format!("{}-{ordinal}", self.release)).collect())
    }

    /// Returns whether the release has agents, which the value `agents.enabled` can turn off.
    pub(super) async fn has_agents(&self) -> Result<bool, Failure> {
        Ok(self.get("daemonset", &format!("{}-agent", self.release)).await?.is_some())
    }

    /// Returns the `sub` claim of the agents' service account tokens.
    pub(super) fn agent_subject(&self) -> String {
        format!("system:serviceaccount:{}:{}-agent", self.kube_namespace, self.release)
    }

    /// Returns the name of the ConfigMap from which the agents read the cluster's ID and key hash.
    pub(super) fn pins_name(&self) -> String {
        format!("{}-cluster", self.release)
    }

    /// Returns the data of that ConfigMap, if it exists.
    pub(super) async fn pins(&self) -> Result<Option<Value>, Failure> {
        let map = self.get("configmap", &self.pins_name()).await?;
        Ok(map.map(|map| map.get("data").cloned().unwrap_or_default()))
    }

    /// Returns the data that the ConfigMap must have for a cluster.
    pub(super) fn pins_for(id: ClusterId, key: SpkiHash) -> Value {
        json!({ "id": id.to_hex(), "key": key.to_hex() })
    }

    /// Creates or updates the ConfigMap.
    pub(super) async fn publish_pins(&self, data: &Value) -> Result<(), Failure> {
        let metadata = json!({ "name": self.pins_name() });
        let map = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data });
        self.run(&["apply", "--filename=-"], map.to_string().as_bytes()).await.map(drop)
    }

    /// Runs a step of `chancery kubernetes pod` in a pod, and returns its output.
    pub(super) async fn step(&self, pod: &str, step: &str, input: &[u8]) -> Result<Zeroizing<Vec<u8>>, Failure> {
        let stdin = if input.is_empty() { "--stdin=false" } else { "--stdin=true" };
        let arguments = ["exec", stdin, "--container=chancery", pod, "--", "chancery", "kubernetes", "pod", step];
        self.run(&arguments, input).await.map_err(|failure| failure.with_prefix(pod))
    }

    /// Starts forwarding a free loopback port to a pod's API port.
    pub(super) async fn forward(&self, pod: &str) -> Result<PortForward, Failure> {
        let port = format!(":{}", transport::API_PORT);
        let mut process = self.spawn(&["port-forward", "--address=127.0.0.1", pod, &port])?;
        let mut lines = process.stdout.take().map(|stdout| BufReader::new(stdout).lines());
        let first = match &mut lines {
            Some(lines) => lines.next_line().await.ok().flatten(),
            None => None,
        };
        let (Some(address), Some(mut lines)) = (first.as_deref().and_then(forwarded_address), lines) else {
            let _ = process.start_kill();
            let stderr = process.wait_with_output().await.map(|output| output.stderr).unwrap_or_default();
            return Err(failed("port-forward", &stderr));
        };
        // kubectl prints a line for each connection, and would exit if the pipe were closed.
        tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
        Ok(PortForward { address, _process: process })
    }

    async fn get(&self, kind: &str, name: &str) -> Result<Option<Value>, Failure> {
        let output = self.run(&["get", "--ignore-not-found", "--output=json", "--", kind, name], &[]).await?;
        if output.trim_ascii().is_empty() {
            return Ok(None);
        }
        serde_json::from_slice(&output)
            .map_err(|error| Failure::new(Exit::Failed, format!("`kubectl get` printed invalid JSON: {error}")))
    }

    async fn run(&self, arguments: &[&str], input: &[u8]) -> Result<Zeroizing<Vec<u8>>, Failure> {
        let verb = arguments.first().copied().unwrap_or_default();
        let mut process = self.spawn(arguments)?;
        if let Some(mut stdin) = process.stdin.take() {
            // The write fails only if kubectl has exited, and its own message is more useful.
            let _ = stdin.write_all(input).await;
        }
        let output = process.wait_with_output().await.map_err(|error| failed(verb, error.to_string().as_bytes()))?;
        let stdout = Zeroizing::new(output.stdout);
        if output.status.success() { Ok(stdout) } else { Err(failed(verb, &output.stderr)) }
    }

    fn spawn(&self, arguments: &[&str]) -> Result<Child, Failure> {
        let mut command = Command::new("kubectl");
        command.arg(format!("--namespace={}", self.kube_namespace));
        command.args(self.kube_context.iter().map(|name| format!("--context={name}"))).args(arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        command.spawn().map_err(|error| {
            Failure::new(Exit::Failed, format!("cannot run `kubectl`: {error}")).hint("install it and add it to PATH")
        })
    }
}

/// Decodes the output of a step.
pub(super) fn decode<M: Message + Default>(output: &[u8]) -> Result<M, Failure> {
    M::decode(output).map_err(|_| Failure::new(Exit::Failed, "the pod's response is malformed"))
}

/// Parses `Forwarding from 127.0.0.1:41833 -> 7443`.
fn forwarded_address(line: &str) -> Option<Address> {
    Address::parse(line.strip_prefix("Forwarding from ")?.split(' ').next()?).ok()
}

fn failed(verb: &str, stderr: &[u8]) -> Failure {
    let reason = String::from_utf8_lossy(stderr).split_whitespace().collect::<Vec<_>>().join(" ");
    Failure::new(Exit::Failed, format!("`kubectl {verb}` failed: {reason}"))
}
