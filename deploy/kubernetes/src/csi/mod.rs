//! The CSI driver. It gives a pod an inline ephemeral volume that is the directory of the agent's socket.
//!
//! The volume is the directory and not the socket, so pods keep working when the agent restarts and binds a new socket.
//! The driver registers itself with the kubelet, and serves the CSI services on the same socket.

mod mounts;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use prometheus_client::registry::Registry;
use proto::csi::identity_server::{Identity, IdentityServer};
use proto::csi::node_server::{Node, NodeServer};
use proto::kubelet_plugin::registration_server::{Registration, RegistrationServer};
use proto::{csi, kubelet_plugin};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use self::mounts::Mounts;
use crate::PluginError;
use crate::monitor::Monitor;
use crate::socket::Socket;

/// The name by which pods select the driver.
pub const DRIVER_NAME: &str = "csi.chancery.internal";
/// The start of the keys that the kubelet adds to a volume's attributes.
const KUBELET_ATTRIBUTE_PREFIX: &str = "csi.storage.k8s.io/";

/// The settings of the CSI driver.
#[derive(Clone, Debug)]
pub struct Config {
    /// The name of the Kubernetes node.
    pub node_name: String,
    /// The directory that pods get, which holds the agent's socket.
    pub agent_socket_dir: PathBuf,
    /// The kubelet's root directory. It must have the same path for the driver as for the kubelet.
    pub kubelet_dir: PathBuf,
    /// The address for health checks and metrics.
    pub health_listen: Option<SocketAddr>,
}

/// Runs the driver until the future is dropped. Mounted volumes stay mounted.
///
/// # Errors
/// Fails if a directory is missing, the kubelet would not see the driver's mounts, or a listener cannot be bound.
pub async fn run(config: Config) -> Result<(), PluginError> {
    let Config { node_name, agent_socket_dir, kubelet_dir, health_listen } = config;
    let pods_dir = kubelet_dir.join("pods");
    let registry_dir = kubelet_dir.join("plugins_registry");
    for (dir, flag) in
        [(&agent_socket_dir, "--agent-socket-dir"), (&pods_dir, "--kubelet-dir"), (&registry_dir, "--kubelet-dir")]
    {
        if !dir.is_absolute() || !dir.is_dir() {
            let message = format!("`{}` is not the absolute path of a directory: check `{flag}`", dir.display());
            return Err(PluginError::Setup(message));
        }
    }
    let mounts = Mounts::new(agent_socket_dir, pods_dir);
    mounts.check_propagation().map_err(PluginError::Setup)?;
    let driver = Driver::new(node_name, mounts);
    let monitor = Arc::clone(&driver.monitor);
    let socket = Socket::bind(&registry_dir.join(format!("{DRIVER_NAME}.sock")))?;
    let routes = Routes::new(RegistrationServer::new(driver.clone()))
        .add_service(IdentityServer::new(driver.clone()))
        .add_service(NodeServer::new(driver));
    tokio::select! {
        result = socket.serve(routes) => result,
        result = monitor.serve(health_listen) => result,
    }
}

#[derive(Clone, Debug)]
struct Driver {
    node_name: String,
    mounts: Arc<Mounts>,
    monitor: Arc<Monitor>,
}

impl Driver {
    fn new(node_name: String, mounts: Mounts) -> Self {
        let monitor =
            Monitor::new(Registry::with_prefix("chancery_csi_driver"), "the kubelet has not registered the driver yet");
        Self { node_name, mounts: Arc::new(mounts), monitor: Arc::new(monitor) }
    }

    /// Runs `change` for the mount point `target` on a blocking thread.
    async fn change_mount(&self, target: &str, change: fn(&Mounts, &str) -> Result<(), Status>) -> Result<(), Status> {
        let mounts = Arc::clone(&self.mounts);
        let target = target.to_owned();
        let task = tokio::task::spawn_blocking(move || change(&mounts, &target));
        task.await.map_err(|error| Status::internal(error.to_string()))?
    }

    /// Logs and counts the result of a request.
    fn record(&self, method: &'static str, target: &str, result: &Result<(), Status>) {
        match result {
            Ok(()) => tracing::info!(method, path = target, "changed a volume"),
            Err(status) => tracing::warn!(method, path = target, error = status.message(), "cannot change a volume"),
        }
        self.monitor.count(method, result.is_ok());
    }
}

impl Node for Driver {
    async fn node_publish_volume(
        &self,
        request: Request<csi::NodePublishVolumeRequest>,
    ) -> Result<Response<csi::NodePublishVolumeResponse>, Status> {
        let request = request.into_inner();
        let result = match check_volume(&request) {
            Ok(()) => self.change_mount(&request.target_path, Mounts::publish).await,
            Err(status) => Err(status),
        };
        self.record("NodePublishVolume", &request.target_path, &result);
        result.map(|()| Response::new(csi::NodePublishVolumeResponse {}))
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<csi::NodeUnpublishVolumeRequest>,
    ) -> Result<Response<csi::NodeUnpublishVolumeResponse>, Status> {
        let target = request.into_inner().target_path;
        let result = self.change_mount(&target, Mounts::unpublish).await;
        self.record("NodeUnpublishVolume", &target, &result);
        result.map(|()| Response::new(csi::NodeUnpublishVolumeResponse {}))
    }

    async fn node_get_capabilities(
        &self,
        _request: Request<csi::NodeGetCapabilitiesRequest>,
    ) -> Result<Response<csi::NodeGetCapabilitiesResponse>, Status> {
        Ok(Response::new(csi::NodeGetCapabilitiesResponse {}))
    }

    async fn node_get_info(
        &self,
        _request: Request<csi::NodeGetInfoRequest>,
    ) -> Result<Response<csi::NodeGetInfoResponse>, Status> {
        Ok(Response::new(csi::NodeGetInfoResponse { node_id: self.node_name.clone() }))
    }
}

impl Identity for Driver {
    async fn get_plugin_info(
        &self,
        _request: Request<csi::GetPluginInfoRequest>,
    ) -> Result<Response<csi::GetPluginInfoResponse>, Status> {
        let name = DRIVER_NAME.to_owned();
        let vendor_version = env!("CARGO_PKG_VERSION").to_owned();
        Ok(Response::new(csi::GetPluginInfoResponse { name, vendor_version }))
    }

    async fn get_plugin_capabilities(
        &self,
        _request: Request<csi::GetPluginCapabilitiesRequest>,
    ) -> Result<Response<csi::GetPluginCapabilitiesResponse>, Status> {
        Ok(Response::new(csi::GetPluginCapabilitiesResponse {}))
    }

    async fn probe(&self, _request: Request<csi::ProbeRequest>) -> Result<Response<csi::ProbeResponse>, Status> {
        Ok(Response::new(csi::ProbeResponse {}))
    }
}

impl Registration for Driver {
    async fn get_info(
        &self,
        _request: Request<kubelet_plugin::InfoRequest>,
    ) -> Result<Response<kubelet_plugin::PluginInfo>, Status> {
        Ok(Response::new(kubelet_plugin::PluginInfo {
            r#type: "CSIPlugin".to_owned(),
            name: DRIVER_NAME.to_owned(),
            endpoint: String::new(),
            supported_versions: vec!["1.0.0".to_owned()],
        }))
    }

    /// Records the result. The kubelet retries a failed registration, and registers again after it restarts.
    async fn notify_registration_status(
        &self,
        request: Request<kubelet_plugin::RegistrationStatus>,
    ) -> Result<Response<kubelet_plugin::RegistrationStatusResponse>, Status> {
        let kubelet_plugin::RegistrationStatus { plugin_registered, error } = request.into_inner();
        self.monitor.set_problem((!plugin_registered).then(|| format!("the kubelet rejected the driver: {error}")));
        Ok(Response::new(kubelet_plugin::RegistrationStatusResponse {}))
    }
}

/// Checks the pod's definition of the volume. The kubelet shows an error in the pod's events.
fn check_volume(request: &csi::NodePublishVolumeRequest) -> Result<(), Status> {
    // Only this field makes the kubelet mount the volume read-only in every container. Otherwise a runtime may make it
    // writable again, and a container that runs as root could replace the agent's socket.
    if !request.readonly {
        return Err(Status::invalid_argument(
            "the volume must be read-only: set `readOnly: true` in its `csi` section",
        ));
    }
    match request.volume_context.keys().find(|key| !key.starts_with(KUBELET_ATTRIBUTE_PREFIX)) {
        Some(key) => Err(Status::invalid_argument(format!("unknown attribute `{key}`: remove `volumeAttributes`"))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_must_be_read_only_and_have_no_attributes() {
        let check = |readonly: bool, key: &str| {
            let volume_context = [(key.to_owned(), "true".to_owned())].into();
            check_volume(&csi::NodePublishVolumeRequest { readonly, volume_context, ..Default::default() }).is_ok()
        };
        assert!(check(true, "csi.storage.k8s.io/ephemeral"));
        assert!(!check(false, "csi.storage.k8s.io/ephemeral") && !check(true, "path"));
    }

    #[test]
    fn reference_lists_every_metric() {
        let driver = Driver::new("n1".to_owned(), Mounts::new(PathBuf::new(), PathBuf::new()));
        crate::monitor::tests::assert_documented(&driver.monitor, "CSI driver\n");
    }
}
