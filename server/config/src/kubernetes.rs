//! The `[kubernetes]` settings: the API server that reviews the tokens of agents.

use std::path::{Path, PathBuf};

use serde::Deserialize;

/// Where Kubernetes mounts a pod's service account.
const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Kubernetes settings. The defaults are those of a node that runs in a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct KubernetesSettings {
    /// The API server's URL. Defaults to the address in `KUBERNETES_SERVICE_HOST` and `KUBERNETES_SERVICE_PORT`.
    pub api_server: Option<String>,
    /// The CAs that authenticate the API server.
    pub ca_file: Option<PathBuf>,
    /// The bearer token with which this node authenticates.
    pub token_file: Option<PathBuf>,
}

/// Resolved Kubernetes settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KubernetesConfig {
    /// The API server's URL without a trailing slash, or `None` if it is not set and the node is not in a pod.
    pub api_server: Option<String>,
    /// The CAs that authenticate the API server.
    pub ca_file: PathBuf,
    /// The bearer token with which this node authenticates. It is read for each request, because it is rotated.
    pub token_file: PathBuf,
}

impl KubernetesSettings {
    /// Applies the defaults.
    ///
    /// # Errors
    /// Returns a message that names the invalid setting.
    pub fn resolve(self) -> Result<KubernetesConfig, String> {
        if let Some(url) = self.api_server.as_ref().filter(|url| !url.starts_with("https://")) {
            return Err(format!("`api_server`: `{url}` must look like https://kubernetes.example.org:6443"));
        }
        let api_server = self.api_server.map(|url| url.trim_end_matches('/').to_owned()).or_else(in_cluster_url);
        if api_server.is_none() && (self.ca_file.is_some() || self.token_file.is_some()) {
            return Err("`ca_file` and `token_file` need `api_server`, because this node is not in a pod".to_owned());
        }
        let dir = Path::new(SERVICE_ACCOUNT_DIR);
        Ok(KubernetesConfig {
            api_server,
            ca_file: self.ca_file.unwrap_or_else(|| dir.join("ca.crt")),
            token_file: self.token_file.unwrap_or_else(|| dir.join("token")),
        })
    }
}

/// Returns the API server's URL from the variables that the kubelet sets in every container.
fn in_cluster_url() -> Option<String> {
    let host = std::env::var("KUBERNETES_SERVICE_HOST").ok()?;
    let port = std::env::var("KUBERNETES_SERVICE_PORT").ok()?;
    Some(if host.contains(':') { format!("https://[{host}]:{port}") } else { format!("https://{host}:{port}") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_have_defaults_and_are_checked() {
        let resolve = |text: &str| toml::from_str::<KubernetesSettings>(text).expect("valid TOML").resolve();
        let config = resolve(r#"api_server = "https://k8s:6443/""#).expect("valid");
        assert_eq!(config.api_server.as_deref(), Some("https://k8s:6443"));
        assert_eq!(config.token_file, Path::new("/var/run/secrets/kubernetes.io/serviceaccount/token"));
        assert!(resolve(r#"api_server = "http://k8s:8080""#).is_err());
    }
}
