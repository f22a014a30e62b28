//! `chancery init` without `--data-dir`: creates a node for the current user (docs/install/one-node.md).
//!
//! The command writes the settings and the backup key, runs the node in this process until it is initialized and has
//! written a backup, and stops it. `chancery server` then finds the settings.

use std::path::{Path, PathBuf};
use std::time::Duration;

use chancery_client::credentials::Protection;
use chancery_client::private_file;
use chancery_client::proto::cluster::v1::InitRequest;
use chancery_client::proto::rpc::RpcChannel as _;
use crypto::SecretBytes;
use crypto::password::Params;
use etcetera::BaseStrategy as _;
use serde::Serialize;
use server::config::{Config, Settings, is_host_and_port};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use types::TrustDomain;

use super::created::{Created, is_missing_or_empty};
use super::{InitArgs, InitView, POLL_INTERVAL, check_no_cluster, questions, wait_for_admin_socket};
use crate::commands::backup;
use crate::commands::server::{stop_signal, user_config_file};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::Show;
use crate::process::private_memory;

/// The backup key's name in the home directory, where the user is unlikely to overlook it.
pub(crate) const BACKUP_KEY_FILE: &str = "chancery-backup.key";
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
        let (config, data, key) = (config_file.display(), data_dir.display(), backup_key_file.display());
        let (credentials, backups) = (credentials_dir.clone().unwrap_or_default(), backup_dir.display());
        let credentials = credentials.display();
        format!(
            "initialized cluster {cluster_id} in {data}
{operator} enrolled until {expires}; cluster key hash {cluster_key_hash}

To restore after losing this machine, keep your passphrase and these somewhere else:
  move now    {key} (with a backup, it reveals every key)
  copy now    {config} (settings)
  copy now    {credentials} (admin key and cluster key hash)
  copy often  {backups} (hourly backups and the revocation journal)

next: chancery server"
        )
    }
}

/// Creates the node. If it fails or a signal interrupts it, it removes everything that it created.
pub(super) async fn run(args: &InitArgs, context: &Context) -> Result<(), Failure> {
    private_memory::protect()?;
    let mut paths = Paths::find()?;
    check_no_cluster(context)?;
    let answers = ask(args, &mut paths)?;
    let interrupted = stop_signal(false)?;
    let mut created = Created::default();
    let config = paths.create(answers.hostname.as_deref(), &mut created)?;
    created.dir(&context.credentials_dir()?);

    let stop = CancellationToken::new();
    let node = async {
        let result = server::run(config, None, stop.clone()).await;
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
            return Err(Failure::new(Exit::Failed, format!("cannot run the node: {reason}")).hint(
                "if `chancery dev` is running, stop it; to initialize a node that is running, pass its --data-dir",
            ));
        }
    };
    created.keep();
    context.print(&NewNodeView { cluster, paths })
}

fn ask(args: &InitArgs, paths: &mut Paths) -> Result<Answers, Failure> {
    questions::require(&[
        ("--trust-domain", args.trust_domain.is_some()),
        ("--seal-passphrase-file", args.seal_passphrase_file.is_some()),
    ])?;
    let trust_domain = args.trust_domain()?;
    let hostname = match &args.hostname {
        Some(name) => parse_hostname(name).map_err(|reason| Failure::new(Exit::Usage, reason))?,
        None if questions::has_terminal() => questions::ask(
            "host name at which other machines reach this node [none: only this machine]",
            parse_hostname,
        )?,
        None => None,
    };
    let backup_dir = match &args.backup_dir {
        Some(dir) => dir.clone(),
        None if questions::has_terminal() => {
            let question = format!("directory for backups, ideally on another disk [{}]", paths.backup_dir.display());
            questions::ask_directory(&question, Some(&paths.backup_dir))?
        }
        None => paths.backup_dir.clone(),
    };
    paths.backup_dir =
        std::path::absolute(&backup_dir).map_err(|error| Failure::from_file_error("use", &backup_dir, &error))?;
    if !is_missing_or_empty(&paths.backup_dir) {
        return Err(Failure::new(Exit::Conflict, format!("`{}` is not an empty directory", backup_dir.display()))
            .hint("--backup-dir with a new directory"));
    }
    let passphrase = args.seal_passphrase("new passphrase, of at least 12 characters: ")?;
    Ok(Answers { trust_domain, hostname, passphrase })
}

fn parse_hostname(text: &str) -> Result<Option<String>, String> {
    match text {
        "" | "none" | "localhost" => Ok(None),
        _ if is_host_and_port(&format!("{text}:7443")) => Ok(Some(text.to_owned())),
        _ => Err(format!("`{text}` is not a DNS name or an IP address")),
    }
}

/// Initializes the running node, waits for its first backup, and saves the admin's credentials.
async fn initialize(
    args: &InitArgs,
    answers: &Answers,
    paths: &Paths,
    interrupted: impl Future<Output = ()>,
    context: &Context,
) -> Result<InitView, Failure> {
    let credentials_dir = chancery_client::credentials::CredentialsDir::create(context.credentials_dir()?)?;
    let has_own_protection = args.key.dangerous_unencrypted_key || context.passphrase_file().is_some();
    let signer = if has_own_protection || credentials_dir.has_key() {
        args.key.load_or_generate_key(&credentials_dir, context)?
    } else {
        credentials_dir.create_key(&Protection::Encrypted(&answers.passphrase, Params::RECOMMENDED))?
    };
    let channel = wait_for_admin_socket(&paths.data_dir.join("admin.sock")).await?;
    let request = InitRequest {
        trust_domain: answers.trust_domain.to_string(),
        operator_name: args.operator.to_string(),
        operator_spki: signer.spki_der(),
        seal_passphrase: answers.passphrase.expose().to_vec(),
        ..InitRequest::default()
    };
    let response = channel.unary(request).await.map_err(|status| chancery_client::Error::from_status(&status))?;
    // Act on a signal only now. The node finishes `Init` even if it is stopped, and would recreate removed files.
    tokio::pin!(interrupted);
    let deadline = Instant::now() + FIRST_BACKUP_TIMEOUT;
    while server::backup::list(&paths.backup_dir)?.is_empty() {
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
    fn find() -> Result<Self, Failure> {
        let base = etcetera::choose_base_strategy()
            .map_err(|error| Failure::new(Exit::Usage, format!("cannot determine the home directory ({error})")))?;
        let paths = Self {
            config_file: user_config_file()?,
            data_dir: base.data_dir().join("chancery"),
            backup_key_file: base.home_dir().join(BACKUP_KEY_FILE),
            backup_dir: base.home_dir().join("chancery-backups"),
        };
        let files = [&paths.config_file, &paths.backup_key_file].into_iter().filter(|file| file.exists());
        let used = files.chain(Some(&paths.data_dir).filter(|dir| !is_missing_or_empty(dir)));
        let used: Vec<_> = used.map(|path| format!("`{}`", path.display())).collect();
        if used.is_empty() {
            return Ok(paths);
        }
        Err(Failure::new(Exit::Conflict, format!("this user already has the files of a node: {}", used.join(", ")))
            .hint("`chancery server` starts that node; to start over without its keys, move those files away"))
    }

    /// Writes the backup key and the settings, and loads the settings as `chancery server` will.
    fn create(&self, hostname: Option<&str>, created: &mut Created) -> Result<Config, Failure> {
        // This file is never replaced, so a second `init` at the same time stops here with nothing to remove.
        let recipient = backup::write_key(&self.backup_key_file)?;
        created.file(&self.backup_key_file);
        created.dir(&self.data_dir);
        created.dir(&self.backup_dir);
        let config_dir = self.config_file.parent().unwrap_or(Path::new("."));
        created.parents(config_dir);
        for dir in [config_dir, &self.backup_dir] {
            std::fs::create_dir_all(dir).map_err(|error| Failure::from_file_error("create", dir, &error))?;
        }
        private_file::create_dir(&self.data_dir)?;
        private_file::write_new(&self.config_file, self.settings(hostname, &recipient).as_bytes())?;
        created.file(&self.config_file);
        // Environment variables may change the ports, but not the directories that a failure removes.
        let mut fixed = Settings { data_dir: Some(self.data_dir.clone()), ..Settings::default() };
        fixed.backup.dir = Some(self.backup_dir.clone());
        Config::load(Some(&self.config_file), fixed).map_err(|error| Failure::new(Exit::Usage, error.to_string()))
    }

    fn settings(&self, hostname: Option<&str>, recipient: &str) -> String {
        let quote = |path: &Path| toml::Value::from(path.display().to_string());
        let (data, backups) = (quote(&self.data_dir), quote(&self.backup_dir));
        let journal = quote(&self.backup_dir.join("chancery.journal"));
        let (setting, host) = hostname.map_or(("listen", "127.0.0.1"), |name| ("advertise", name));
        format!(
            r#"# Settings of `chancery server`, written by `chancery init`. Restart the node after a change.
data_dir = {data}
seal.type = "passphrase"

api.{setting} = "{host}:7443"
peer.{setting} = "{host}:7444"
console.listen = "127.0.0.1:7447"

backup.recipients = ["{recipient}"]
backup.dir = {backups}
backup.every = "1h"
backup.keep = 72
journal.file = {journal}
"#
        )
    }
}
