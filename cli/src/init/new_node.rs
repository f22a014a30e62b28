//! `chancery init` without `--data-dir`: creates a node for the current user (docs/install/one-node.md).
//!
//! The command writes the settings and the backup key, runs the node in this process until it is initialized and has
//! written a backup, and stops it. `chancery server` then finds the settings.

use std::fs::DirBuilder;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use chancery_client::Address;
use chancery_client::proto::cluster::v1::InitRequest;
use cli_common::admin_socket::POLL_INTERVAL;
use cli_common::output::{Show, note};
use cli_common::process::private_memory;
use cli_common::{Context, Exit, Failure};
use crypto::SecretBytes;
use crypto::password::Params;
use etcetera::BaseStrategy as _;
use proto::rpc::RpcChannel as _;
use serde::Serialize;
use server::config::{Config, Settings, is_host_and_port};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use transport::credentials::{CredentialsDir, Protection};
use transport::private_file;
use types::TrustDomain;

use super::created::{Created, is_missing_or_empty};
use super::{InitArgs, InitView, check_no_cluster, questions, wait_for_admin_socket};
use crate::shared::backups::{BACKUP_KEY_FILE, backup_failure, write_key};
use crate::shared::node_args::user_config_file;
use crate::shared::stop_signal::stop_signal;

const FIRST_BACKUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Where the node's files go.
#[derive(Serialize)]
struct Paths {
    config_file: PathBuf,
    data_dir: PathBuf,
    backup_key_file: PathBuf,
    backup_dir: PathBuf,
}

/// The answers, other than the backup directory.
struct Answers {
    trust_domain: TrustDomain,
    /// `None` if the node listens only on loopback.
    hostname: Option<String>,
    passphrase: SecretBytes,
}

#[derive(Serialize)]
struct NewNodeView {
    #[serde(flatten)]
    cluster: InitView,
    #[serde(flatten)]
    paths: Paths,
}

impl Show for NewNodeView {
    fn text(&self) -> String {
        let InitView { cluster_id, cluster_key_hash, operator, expires, credentials_dir, .. } = &self.cluster;
        let Paths { config_file, data_dir, backup_key_file, backup_dir } = &self.paths;
        let config = config_file.display();
        let data = data_dir.display();
        let key = backup_key_file.display();
        let credentials = credentials_dir.clone().unwrap_or_default();
        let backups = backup_dir.display();
        let credentials = credentials.display();
        format!(
            "initialized cluster {cluster_id} in {data}
{operator} enrolled until {expires}; cluster key hash {cluster_key_hash}

To restore after losing this machine, keep your passphrase and these somewhere else:
  move now    {key} (with a backup, it reveals every key)
  copy now    {config} (settings)
  copy now    {credentials} (admin key and cluster key hash)
  copy often  {backups} (backups and the log of changes)

next: chancery server"
        )
    }
}

/// Creates the node. If it fails or a signal interrupts it, it removes everything that it created.
pub(super) async fn run(args: &InitArgs, context: &Context) -> Result<(), Failure> {
    private_memory::protect()?;
    let mut paths = Paths::find(&context.credentials_dir()?)?;
    check_no_cluster(context)?;
    let answers = ask(args, &mut paths)?;
    let interrupted = stop_signal(false)?;
    let mut created = Created::default();
    let config = paths.create(answers.hostname.as_deref(), args.port, &mut created)?;
    created.dir(&context.credentials_dir()?);
    let loopback = Address::parse(&format!("127.0.0.1:{}", config.api.listen.port()));

    let stop = CancellationToken::new();
    let node = async {
        let result = server::run(config, None, CancellationToken::new(), stop.clone()).await;
        stop.cancel();
        result
    };
    let work = async {
        let _stop_node = stop.clone().drop_guard();
        tokio::select! {
            result = initialize(args, &answers, &paths, interrupted, context) => Some(result),
            () = stop.cancelled() => None,
        }
    };
    let cluster = match tokio::join!(node, work) {
        (_, Some(result)) => result?,
        (result, None) => {
            let reason = result.err().map(|error| error.to_string()).unwrap_or_default();
            return Err(Failure::new(Exit::Failed, format!("cannot run the node: {reason}"))
                .hint("no settings file was kept: check the CHANCERY_ variables, and run `chancery init` again"));
        }
    };
    // The CLI on this machine must work even if the host name does not resolve.
    let credentials_dir = CredentialsDir::open(context.credentials_dir()?)?;
    if let (Some(mut profile), Ok(loopback), Some(_)) = (credentials_dir.profile()?, loopback, &answers.hostname) {
        profile.endpoints.push(loopback);
        credentials_dir.write_profile(&profile)?;
    }
    created.keep();
    context.print(&NewNodeView { cluster, paths })
}

fn ask(args: &InitArgs, paths: &mut Paths) -> Result<Answers, Failure> {
    questions::require(&[
        ("--trust-domain", args.trust_domain.is_some()),
        ("--seal-passphrase-file", args.seal_passphrase_file.is_some()),
    ])?;
    check_ports(args.port, Ipv4Addr::LOCALHOST)?;
    let trust_domain = args.trust_domain()?;
    let hostname = match &args.hostname {
        Some(name) => parse_hostname(name).map_err(|reason| Failure::new(Exit::Usage, reason))?,
        None if questions::has_terminal() => questions::ask(
            "host name at which other machines reach this node [none: only this machine]",
            parse_hostname,
        )?,
        None => None,
    };
    if hostname.is_some() {
        check_ports(args.port, Ipv4Addr::UNSPECIFIED)?;
    }
    let backup_dir = match &args.backup_dir {
        Some(dir) => dir.clone(),
        None if questions::has_terminal() => loop {
            let question = format!("directory for backups, ideally on another disk [{}]", paths.backup_dir.display());
            match questions::ask_directory(&question, Some(&paths.backup_dir))? {
                dir if is_missing_or_empty(&dir) => break dir,
                dir => note(&format!("`{}` is not an empty directory", dir.display())),
            }
        },
        None => paths.backup_dir.clone(),
    };
    paths.backup_dir =
        std::path::absolute(&backup_dir).map_err(|error| Failure::from_file_error("use", &backup_dir, &error))?;
    if !is_missing_or_empty(&paths.backup_dir) {
        return Err(Failure::new(Exit::Conflict, format!("`{}` is not an empty directory", backup_dir.display()))
            .hint("--backup-dir with a new directory"));
    }
    let passphrase = args.seal_passphrase("new passphrase")?;
    Ok(Answers { trust_domain, hostname, passphrase })
}

/// Returns the addresses of the API, peer, health and console ports. Only the first two listen on `interface`.
fn listen_addresses(port: u16, interface: Ipv4Addr) -> [SocketAddr; 4] {
    let offsets = [(interface, 0), (interface, 1), (Ipv4Addr::LOCALHOST, 2), (Ipv4Addr::LOCALHOST, 4)];
    offsets.map(|(interface, offset)| SocketAddr::from((interface, port + offset)))
}

/// Fails if the node could not listen on one of its ports.
fn check_ports(port: u16, interface: Ipv4Addr) -> Result<(), Failure> {
    for (name, address) in ["API", "peer", "health", "console"].into_iter().zip(listen_addresses(port, interface)) {
        let variable = format!("CHANCERY_{}_LISTEN", name.to_ascii_uppercase());
        let (address, fix) = match std::env::var(&variable).ok().and_then(|text| text.parse().ok()) {
            Some(address) => (address, format!("change {variable}")),
            None => (address, "choose other ports with --port".to_owned()),
        };
        if let Err(error) = TcpListener::bind(address) {
            let message = format!("cannot run the node: its {name} port {address} is not available: {error}");
            return Err(Failure::new(Exit::Failed, message).hint(format!(
                "stop the program that uses it, such as `chancery dev`, or {fix}; to initialize a node that is \
                 running, pass its --data-dir"
            )));
        }
    }
    Ok(())
}

fn parse_hostname(text: &str) -> Result<Option<String>, String> {
    match text {
        "" | "none" | "localhost" => Ok(None),
        _ if text.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_loopback()) => Ok(None),
        _ if is_host_and_port(&format!("{text}:7443")) => Ok(Some(text.to_owned())),
        _ => Err(format!("`{text}` is not a DNS name or an IP address")),
    }
}

/// Fails if another user can write to `dir` or replace it. That user could delete the backups, or make a failed `init`
/// empty another directory. `home` and its parents are trusted, and so is the user's own group.
fn check_not_shared(dir: &Path, home: &Path) -> Result<(), Failure> {
    let unusable = |error| Failure::from_file_error("use", dir, &error);
    let uid = rustix::process::geteuid().as_raw();
    let gid = rustix::process::getegid().as_raw();
    let resolved = dir.canonicalize().map_err(unusable)?;
    for path in dir.ancestors().chain(resolved.ancestors()).filter(|path| !home.starts_with(path)) {
        let metadata = path.symlink_metadata().map_err(unusable)?;
        let is_writable = metadata.mode() & if metadata.gid() == gid { 0o002 } else { 0o022 } != 0;
        // In a sticky directory such as /tmp, other users cannot rename or remove our entry.
        let is_sticky_parent = metadata.mode() & 0o1000 != 0 && path != resolved;
        if ![0, uid].contains(&metadata.uid()) || (metadata.is_dir() && is_writable && !is_sticky_parent) {
            let message = format!("another user can change `{}`, and so the backups", path.display());
            return Err(Failure::new(Exit::Denied, message).hint("--backup-dir with a path that only you can change"));
        }
    }
    Ok(())
}

/// Initializes the running node, waits for its first backup, and saves the admin's credentials.
async fn initialize(
    args: &InitArgs,
    answers: &Answers,
    paths: &Paths,
    interrupted: impl Future<Output = ()>,
    context: &Context,
) -> Result<InitView, Failure> {
    let credentials_dir = CredentialsDir::create(context.credentials_dir()?)?;
    let has_own_protection =
        args.key.dangerous_unencrypted_key || args.key.ssh_key.is_some() || context.passphrase_file().is_some();
    let signer = if has_own_protection || credentials_dir.has_key() {
        args.key.load_or_generate_key(&credentials_dir, context)?
    } else {
        credentials_dir.create_key(&Protection::Encrypted(&answers.passphrase, Params::RECOMMENDED))?.into()
    };
    let channel = wait_for_admin_socket(&paths.data_dir.join("admin.sock")).await?;
    let request = InitRequest {
        trust_domain: answers.trust_domain.to_string(),
        operator_name: args.operator.to_string(),
        operator_spki: signer.spki_der(),
        seal_passphrase: answers.passphrase.expose().to_vec(),
        ..Default::default()
    };
    let response = channel.unary(request).await.map_err(|status| chancery_client::Error::from_status(&status))?;
    // Act on a signal only now. The node finishes `Init` even if it is stopped, and would recreate removed files.
    tokio::pin!(interrupted);
    let deadline = Instant::now() + FIRST_BACKUP_TIMEOUT;
    while server::backup::list(&paths.backup_dir).map_err(backup_failure)?.is_empty() {
        if Instant::now() > deadline {
            let message = format!("the node wrote no backup to `{}`", paths.backup_dir.display());
            return Err(Failure::new(Exit::Failed, message).hint("check its free space, or pass another --backup-dir"));
        }
        if timeout(POLL_INTERVAL, &mut interrupted).await.is_ok() {
            return Err(Failure::new(Exit::Failed, "interrupted"));
        }
    }
    InitView::save(response.into_inner(), Some(&credentials_dir), context, &channel).await
}

impl Paths {
    /// Returns the default paths. Fails if they hold another node's files.
    fn find(credentials_dir: &Path) -> Result<Self, Failure> {
        let base = etcetera::choose_base_strategy()
            .map_err(|error| Failure::new(Exit::Usage, format!("cannot determine the home directory ({error})")))?;
        let paths = Self {
            config_file: user_config_file()?,
            data_dir: base.data_dir().join("chancery"),
            backup_key_file: base.home_dir().join(BACKUP_KEY_FILE),
            backup_dir: base.home_dir().join("chancery-backups"),
        };
        let is_used = |path: &&Path| !is_missing_or_empty(path);
        let of_node = [&paths.config_file, &paths.backup_key_file, &paths.data_dir].map(PathBuf::as_path);
        if !of_node.iter().any(is_used) {
            return Ok(paths);
        }
        let used = of_node.into_iter().chain([credentials_dir, &paths.backup_dir]).filter(is_used);
        let used: Vec<_> = used.map(|path| format!("`{}`", path.display())).collect();
        let command = match server::belongs_to_a_cluster(&paths.data_dir) {
            true => "`chancery server` starts that node",
            false => "`chancery backup restore` gives it a cluster",
        };
        Err(Failure::new(Exit::Conflict, format!("this user already has the files of a node: {}", used.join(", ")))
            .hint(format!("{command}; to start over without its keys, move those files away")))
    }

    /// Writes the backup key and the settings, and loads the settings as `chancery server` will.
    fn create(&self, hostname: Option<&str>, port: u16, created: &mut Created) -> Result<Config, Failure> {
        // This file is never replaced, so a second `init` at the same time stops here with nothing to remove.
        let recipient = write_key(&self.backup_key_file)?;
        created.file(&self.backup_key_file);
        created.dir(&self.data_dir);
        let config_dir = self.config_file.parent().unwrap_or(Path::new("."));
        for dir in [config_dir, &self.backup_dir] {
            created.parents(dir);
            let result = DirBuilder::new().recursive(true).mode(0o700).create(dir);
            result.map_err(|error| Failure::from_file_error("create", dir, &error))?;
        }
        check_not_shared(&self.backup_dir, self.backup_key_file.parent().unwrap_or(Path::new("/")))?;
        created.dir(&self.backup_dir);
        private_file::create_dir(&self.data_dir)?;
        private_file::write_new(&self.config_file, self.settings(hostname, port, &recipient).as_bytes())?;
        created.file(&self.config_file);
        // Environment variables may change the ports, but not the directories that a failure removes.
        let fixed = |settings: &mut Settings| {
            settings.data_dir = Some(self.data_dir.clone());
            settings.backup.dir = Some(self.backup_dir.clone());
        };
        Config::load(Some(&self.config_file), fixed).map_err(|error| Failure::new(Exit::Usage, error.to_string()))
    }

    fn settings(&self, hostname: Option<&str>, port: u16, recipient: &str) -> String {
        let quote = |path: &Path| toml::Value::from(path.display().to_string());
        let data = quote(&self.data_dir);
        let backups = quote(&self.backup_dir);
        let interface = if hostname.is_some() { Ipv4Addr::UNSPECIFIED } else { Ipv4Addr::LOCALHOST };
        let [api, peer, health, console] = listen_addresses(port, interface);
        let advertise = hostname.map_or_else(String::new, |host| {
            format!("api.advertise = \"{host}:{port}\"\npeer.advertise = \"{host}:{}\"\n", peer.port())
        });
        format!(
            r#"# Settings of `chancery server`, written by `chancery init`. Restart the node after a change.
data_dir = {data}
seal.type = "passphrase"

{advertise}api.listen = "{api}"
peer.listen = "{peer}"
health.listen = "{health}"
console.listen = "{console}"

backup.recipients = ["{recipient}"]
backup.dir = {backups}
backup.retention = "7d"
"#
        )
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{Permissions, create_dir_all, set_permissions};
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn backup_directory_that_others_can_change_is_refused() {
        let home = tempfile::tempdir().expect("temp dir");
        let home = home.path().canonicalize().expect("exists");
        let [disk, backups, link] = ["disk", "disk/backups", "link"].map(|name| home.join(name));
        create_dir_all(&backups).expect("creates");
        symlink(&backups, &link).expect("links");
        for (disk_mode, mode, is_safe) in
            [(0o755, 0o755, true), (0o1777, 0o700, true), (0o777, 0o700, false), (0o755, 0o1777, false)]
        {
            set_permissions(&disk, Permissions::from_mode(disk_mode)).expect("sets");
            set_permissions(&backups, Permissions::from_mode(mode)).expect("sets");
            for path in [&backups, &link] {
                assert_eq!(check_not_shared(path, &home).is_ok(), is_safe, "{path:?} {disk_mode:o} {mode:o}");
            }
        }
    }

    #[test]
    fn loopback_host_name_does_not_open_other_interfaces() {
        assert_eq!(["127.0.0.1", "[::1]", "localhost"].map(parse_hostname), [Ok(None), Ok(None), Ok(None)]);
        assert_eq!(parse_hostname("10.0.0.1"), Ok(Some("10.0.0.1".to_owned())));
    }
}
