//! The checks that read this host's files and sockets. They also work while the node is stopped.

use std::fs;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use cli_common::input::values::format_size;
use cli_common::{Exit, Failure};
use futures::future::join_all;
use server::Config;
use server::config::SealKind;
use tokio::net::{TcpStream, UnixStream};
use transport::private_file::{self, FileError};

use super::Report;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// With less free space, a node is unhealthy (docs/operate/cluster.md).
const FREE_BYTES_MIN: u64 = 64 << 20;
const FREE_PERCENT_WARNING: u64 = 15;
/// Each limit's name in `/proc/PID/limits`, its systemd setting, and its minimum and recommended values.
const LIMITS: [(&str, &str, u64, u64); 2] =
    [("open files", "LimitNOFILE", 512, 16_384), ("locked memory", "LimitMEMLOCK", 1 << 20, 2 << 20)];

/// Returns the process ID of the node that uses the data directory, or `None` if it is not running.
///
/// # Errors
/// Fails if this user may not access the data directory.
pub(super) async fn node_pid(config: &Config) -> Result<Option<i32>, Failure> {
    match UnixStream::connect(config.data_dir.join("admin.sock")).await {
        Ok(socket) => Ok(socket.peer_cred().ok().and_then(|peer| peer.pid())),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            let message = format!("cannot access `{}`: {error}", config.data_dir.display());
            Err(Failure::new(Exit::Denied, message).hint("run this command as root or as the node's user"))
        }
        Err(_) => Ok(None),
    }
}

/// Checks the resource limits of the running node. This process's own limits can differ from a service's.
pub(super) fn check_limits(pid: Option<i32>, report: &mut Report) {
    let Some(limits) = pid.and_then(|pid| fs::read_to_string(format!("/proc/{pid}/limits")).ok()) else {
        return report.skip("limits", "needs a running node");
    };
    for (name, setting, minimum, recommended) in LIMITS {
        let line = limits.lines().find_map(|line| line.strip_prefix("Max ")?.strip_prefix(name));
        // An unlimited resource has no number.
        let Some(limit) = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok()) else { continue };
        let detail = format!("the limit on {name} is {limit}");
        let fix = format!("set {setting}={recommended} or more");
        if limit < minimum {
            report.fail("limits", detail, &fix);
        } else if limit < recommended {
            report.warn("limits", detail, &fix);
        }
    }
    report.otherwise_ok("limits", "enough open files and locked memory");
}

/// Checks that a stopped node's ports are free, and that a running node can reach its own and its peers' addresses.
pub(super) async fn check_ports(config: &Config, is_running: bool, report: &mut Report) {
    let advertised = [("api", &config.api), ("peer", &config.peer)];
    for (section, port) in advertised {
        if port.advertise.is_none() && port.listen.ip().is_unspecified() {
            let fix = format!("set `{section}.advertise` to this host's name and port {}", port.listen.port());
            report.fail("ports", format!("the {section} port has no address to advertise"), &fix);
        }
    }
    if !is_running {
        let required = [config.api.listen, config.peer.listen, config.health.listen];
        let compatible = [config.vault_listen, config.aws_listen, config.kmip_listen];
        let optional = [config.web.listen, config.console.listen, config.pki_listen].into_iter().chain(compatible);
        for address in required.into_iter().chain(optional.flatten()) {
            if let Err(error) = TcpListener::bind(address) {
                let fix = "stop the program that uses the port, or change the `listen` setting";
                report.fail("ports", format!("cannot listen on {address}: {error}"), fix);
            }
        }
        return report.otherwise_ok("ports", "free");
    }
    let mut addresses = peer_addresses(&config.data_dir);
    addresses.extend(advertised.into_iter().filter_map(|(_, port)| port.advertise.clone()));
    addresses.sort();
    addresses.dedup();
    let connect = async |address: &String| tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await?;
    for (address, result) in addresses.iter().zip(join_all(addresses.iter().map(connect)).await) {
        if let Err(error) = result {
            let fix = "check DNS and the firewall, and that the node at that address is running";
            report.fail("ports", format!("cannot connect to {address}: {error}"), fix);
        }
    }
    let reached = if addresses.is_empty() {
        "no address to check".to_owned()
    } else {
        format!("reachable: {}", addresses.join(", "))
    };
    report.otherwise_ok("ports", reached);
}

pub(super) fn check_disk(config: &Config, report: &mut Report) {
    let dir = &config.data_dir;
    if fs::metadata(dir).is_ok_and(|metadata| !private_file::is_private(metadata.mode())) {
        let fix = format!("chmod 700 {}", dir.display());
        report.fail("disk", "other users can access the data directory", &fix);
    }
    // The node creates its directory at the first start.
    let Some(disk) = dir.ancestors().chain([Path::new(".")]).find_map(|dir| rustix::fs::statvfs(dir).ok()) else {
        return report.skip("disk", "cannot read the file system's size");
    };
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    let size = disk.f_blocks.saturating_mul(disk.f_frsize);
    let detail = format!("{} of {} free for {}", format_size(free), format_size(size), dir.display());
    let fix = "enlarge the file system, free some space, or lower `audit.max_size`";
    if disk.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY) {
        report.fail("disk", "the data directory is read-only", "mount it read-write");
    } else if free < FREE_BYTES_MIN {
        report.fail("disk", detail, fix);
    } else if free < size / 100 * FREE_PERCENT_WARNING {
        report.warn("disk", detail, fix);
    } else {
        report.otherwise_ok("disk", detail);
    }
}

/// Checks the seal types, and the files that the node would need to unseal after a restart.
pub(super) fn check_seal(config: &Config, report: &mut Report) {
    let slots = read_json(&config.data_dir.join("seal.json"));
    let slots = slots.get("slots").and_then(|slots| slots.as_array()).into_iter().flatten();
    let mut kinds: Vec<String> =
        slots.filter_map(|slot| Some(slot.pointer("/parameters/type")?.as_str()?.to_owned())).collect();
    if kinds.is_empty() {
        kinds.extend(config.seal.map(|kind| kind.to_string()));
    }
    if kinds.contains(&SealKind::File.to_string()) {
        let fix = "add another seal with `chancery seal add`, and delete this one";
        report.warn("seal", "the file seal keeps the key beside the data", fix);
    }
    if kinds.contains(&SealKind::AwsKms.to_string()) && config.aws_kms.is_none() {
        report.fail("seal", "the awskms seal cannot unseal the node", "add [seal.awskms] to the configuration");
    }
    let hsm = config.hsm.as_ref();
    for path in config.passphrase_file.iter().chain(hsm.map(|hsm| &hsm.pin_file)) {
        if let Err(problem) = check_secret_file(path, &config.data_dir) {
            let fix = "give the file to root and the node's group with mode 0640, or to the node's user with mode 0600";
            report.fail("seal", format!("`{}` {problem}", path.display()), fix);
        }
    }
    if let Some(hsm) = hsm.filter(|hsm| !hsm.module.exists()) {
        report.fail("seal", format!("`{}` does not exist", hsm.module.display()), "install the HSM's PKCS#11 module");
    }
    if kinds.is_empty() {
        report.otherwise_ok("seal", "chosen when the node initializes or joins a cluster");
    }
    report.otherwise_ok("seal", kinds.join(", "));
}

/// Applies the node's rules for secret files (docs/operate/host.md). The owner of `data_dir` is the node's user.
fn check_secret_file(path: &Path, data_dir: &Path) -> Result<(), String> {
    let file = fs::metadata(path).map_err(|error| format!("cannot be read: {error}"))?;
    let user = fs::metadata(data_dir).map_or(file.uid(), |dir| dir.uid());
    let is_readable = file.uid() == user || (file.gid() != 0 && file.mode() & 0o040 != 0);
    match private_file::check_secret(path, file.mode(), file.uid(), user) {
        Ok(()) if is_readable => Ok(()),
        Err(FileError::InsecurePermissions { mode, .. }) => {
            Err(format!("has mode {mode:04o}, which gives other users access"))
        }
        _ => Err("cannot be read by the node".to_owned()),
    }
}

/// Returns the peer addresses of the cluster's nodes (docs/spec/membership.md).
fn peer_addresses(data_dir: &Path) -> Vec<String> {
    let file = read_json(&data_dir.join("members.json"));
    let members = file.get("members").and_then(|members| members.as_object()).into_iter().flatten();
    members.filter_map(|(_, member)| Some(member.get("address")?.as_str()?.to_owned())).collect()
}

/// Returns null if the file is missing or invalid.
fn read_json(path: &Path) -> serde_json::Value {
    fs::read(path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::super::CheckResult;
    use super::*;

    #[tokio::test]
    async fn stopped_node_reports_a_used_port_and_exposed_files() {
        let dir = tempfile::tempdir().unwrap();
        let used = TcpListener::bind("127.0.0.1:0").unwrap();
        let passphrase = dir.path().join("passphrase");
        let address = used.local_addr().unwrap();
        fs::write(&passphrase, "secret").unwrap();
        let settings = format!(
            "data_dir = {:?}\napi.listen = '{address}'\npeer.listen = '127.0.0.1:0'\nhealth.listen = '127.0.0.1:0'\n\
             seal = {{ type = 'passphrase', passphrase_file = {passphrase:?} }}",
            dir.path()
        );
        let config = Config::resolve(toml::from_str(&settings).unwrap()).unwrap();
        let failures = async |dir_mode, file_mode| {
            fs::set_permissions(dir.path(), fs::Permissions::from_mode(dir_mode)).unwrap();
            fs::set_permissions(&passphrase, fs::Permissions::from_mode(file_mode)).unwrap();
            let mut report = Report::default();
            check_ports(&config, false, &mut report).await;
            check_disk(&config, &mut report);
            check_seal(&config, &mut report);
            let failed = report.rows.into_iter().filter(|row| row.result == CheckResult::Fail);
            failed.map(|row| row.check).collect::<Vec<_>>()
        };
        assert_eq!(node_pid(&config).await.unwrap(), None);
        assert_eq!(failures(0o755, 0o644).await, ["ports", "disk", "seal"]);
        assert_eq!(failures(0o700, 0o600).await, ["ports"]);
    }
}
