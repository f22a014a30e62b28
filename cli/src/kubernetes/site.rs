//! `chancery kubernetes set-site`: gives a pod the site of its Kubernetes node.
//!
//! All pods of a StatefulSet or DaemonSet have the same configuration, and the downward API does not expose a node's
//! labels. An init container therefore asks the API server.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use clap::Args;
use cli_common::output::note;
use cli_common::{Exit, Failure};
use serde_json::Value;
use server::config::KubernetesSettings;
use transport::https::{self, GetRequest};
use zeroize::Zeroizing;

/// Maximum size of a Node object, which is more than etcd stores.
const NODE_BYTES_MAX: usize = 4 << 20;

/// Arguments of `kubernetes set-site`.
#[derive(Args, Debug)]
pub(crate) struct SetSiteArgs {
    /// Name of the Kubernetes node that the pod runs on
    #[arg(long, value_name = "NAME")]
    node_name: String,
    /// Label of that node whose value is the site
    #[arg(long, value_name = "KEY")]
    label: String,
    /// Configuration file of a node or an agent, without `site`
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// File to write
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

/// Runs `kubernetes set-site`.
pub(super) async fn run(SetSiteArgs { node_name, label, config, out }: SetSiteArgs) -> Result<(), Failure> {
    let config = read(&config)?;
    let config = with_site(&config, &fetch_node(&node_name).await?, &label).unwrap_or_else(|| {
        // Only an agent gets here: the scheduler puts nodes where the label is set.
        note(&format!("warning: Kubernetes node `{node_name}` has no label `{label}`, so this pod has no site"));
        config.clone()
    });
    std::fs::write(&out, config).map_err(|error| Failure::from_file_error("write", &out, &error))
}

/// Returns `config` with the value of the node's `label` as its site, or `None` if the node has no such label.
fn with_site(config: &str, node: &Value, label: &str) -> Option<String> {
    let site = node.pointer("/metadata/labels")?.get(label)?;
    // A top-level key must come before the first table. A label's value is quoted alike in JSON and TOML.
    Some(format!("site = {site}\n{config}"))
}

async fn fetch_node(name: &str) -> Result<Value, Failure> {
    let failed =
        |reason: &dyn Display| Failure::new(Exit::Failed, format!("cannot read Kubernetes node `{name}`: {reason}"));
    let kubernetes = KubernetesSettings::default().resolve().map_err(|error| failed(&error))?;
    let api_server = kubernetes.api_server.ok_or_else(|| failed(&"this command must run in a pod"))?;
    let url = format!("{api_server}/api/v1/nodes/{name}");
    let token = Zeroizing::new(read(&kubernetes.token_file)?);
    let tls = https::tls_from_file(&kubernetes.ca_file).map_err(|error| failed(&error))?;
    let request = GetRequest { url: &url, tls, bearer_token: Some(token.trim()), max_bytes: NODE_BYTES_MAX };
    let response = https::get_direct(request).await.map_err(|error| failed(&error))?;
    if response.status != 200 {
        return Err(failed(&format!("the API server returned HTTP status {}", response.status))
            .hint("check that the pod's service account may `get` nodes"));
    }
    serde_json::from_slice(&response.body).map_err(|error| failed(&error))
}

fn read(path: &Path) -> Result<String, Failure> {
    std::fs::read_to_string(path).map_err(|error| Failure::from_file_error("read", path, &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_becomes_top_level_site() {
        let node = serde_json::json!({ "metadata": { "labels": { "topology.kubernetes.io/zone": "1" } } });
        let config = with_site("[log]\nformat = 'json'\n", &node, "topology.kubernetes.io/zone");
        assert_eq!(config.as_deref(), Some("site = \"1\"\n[log]\nformat = 'json'\n"));
        assert_eq!(with_site("", &node, "rack"), None);
    }
}
