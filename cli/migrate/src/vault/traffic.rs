//! `migrate vault verify --audit-log`: asks the cluster whether it would serve the requests that Vault has served.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use chancery_client::proto::access::v1::ListLoginRolesRequest;
use chancery_client::proto::ca::v1::GetCertificateIssuerRequest;
use chancery_client::proto::cluster::v1::WhoAmIRequest;
use chancery_client::proto::compat::v1::{EvaluateVaultRequestsRequest, ListMountsRequest, VaultRequest};
use cli_common::input::pagination::fetch_all;
use cli_common::output::{Show, counted, printable};
use cli_common::{Context, Exit, Failure};
use serde::Serialize;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader};

use super::Migration;
use super::audit_log::{AuditLog, NO_TOKEN, RequestGroup, is_other_engine};
use super::issuer::read_certificates;
use super::logins::role_name;
use super::lookup::optional;
use super::selection::Selection;
use super::transit::list_keys;
use crate::report::abbreviate;

/// The values of options whose HMACs Vault is asked for, besides the types of keys.
const GUESSES: &str = "0 0s 1 false true default transit pki sha1 sha2-224 sha2-256 sha2-384 sha2-512 sha3-224 \
                       sha3-256 sha3-384 sha3-512 none pss pkcs1v15 oaep asn1 jws auto hash base64 hex platform all \
                       pem der pem_bundle pkcs8 rsa ec any 128 256 384 512 521 2048 3072 4096";
/// A longer line is not read.
const LINE_BYTES_MAX: u64 = 64 << 20;
/// The distinct requests are evaluated and forgotten when they take this much memory.
const PENDING_BYTES_MAX: usize = 32 << 20;
/// So many of the largest requests fit into one call.
const CALL_REQUESTS_MAX: usize = 32;
/// The most distinct failures, and unchecked fields, that are listed for a caller.
const FAILURES_MAX: usize = 100;
const NOT_SHOWN: &str = "The log does not show credentials, sizes or stored data, so they were not checked. Neither \
                         were source addresses, rate limits and budgets.";

/// The result of the command.
#[derive(Default, Serialize)]
struct Prediction {
    /// The identity of each login role, by its `auth_path` and its name. The name alone can fit two roles of Vault.
    #[serde(skip)]
    principals: BTreeMap<(String, String), String>,
    /// The Vault names of the keys here.
    #[serde(skip)]
    keys: BTreeSet<String>,
    /// The PKI mounts whose CA in Vault has not been imported.
    #[serde(skip)]
    old_cas: Vec<String>,
    /// By `auth/MOUNT/ROLE`, `auth/token/POLICIES` or `no token`.
    callers: BTreeMap<String, CallerReport>,
    /// The callers that are not reported, each with the reason.
    left_out: BTreeMap<String, &'static str>,
    unreadable_lines: u64,
}

#[derive(Default, Serialize)]
struct CallerReport {
    verdict: Verdict,
    /// Whether it did more than log in and list mounts or audit devices.
    #[serde(skip)]
    is_client: bool,
    /// The identity here as which it was checked, or empty if it has none.
    principal: String,
    requests: u64,
    failing_requests: u64,
    /// For each error, how often each method and path would get it.
    failures: BTreeMap<String, BTreeMap<String, u64>>,
    /// The mounts that stay in Vault, with their types.
    vault_mounts: BTreeMap<String, String>,
    /// The hashed fields of its certificate requests, whose names could therefore not be checked.
    unchecked_fields: BTreeSet<String>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Verdict {
    #[default]
    CanSwitch,
    /// Only its requests to other engines, or to a CA that stays in Vault, would fail.
    KeepsVault,
    CannotSwitch,
}

/// Reads the logs, of which `-` is standard input, and prints the prediction. Fails if a caller cannot switch.
pub(super) async fn verify(migration: &Migration, files: &[PathBuf], context: &Context) -> Result<(), Failure> {
    let mut log = prepare(migration).await?;
    let mut prediction = Prediction::new(migration).await?;
    for file in files {
        let unreadable = |error: std::io::Error| Failure::from_file_error("read", file, &error);
        let input: Box<dyn AsyncRead + Unpin> = if file == Path::new("-") {
            Box::new(tokio::io::stdin())
        } else {
            Box::new(tokio::fs::File::open(file).await.map_err(unreadable)?)
        };
        let mut input = BufReader::with_capacity(1 << 20, input);
        let mut line = Vec::new();
        let responses_before = log.responses;
        let unreadable_before = log.unreadable;
        while (&mut input).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await.map_err(unreadable)? > 0 {
            log.read_line(&line);
            line.clear();
            if log.bytes > PENDING_BYTES_MAX {
                prediction.evaluate(migration, log.take()).await?;
            }
        }
        if log.responses == responses_before && log.unreadable > unreadable_before {
            let failure = Failure::new(Exit::Invalid, format!("`{}` is not a JSON audit log", file.display()));
            return Err(failure.hint("for a compressed log, pipe `zcat FILE` to `--audit-log -`"));
        }
    }
    prediction.evaluate(migration, log.take()).await?;
    prediction.leave_out(&log.admins, &migration.selection)?;
    if prediction.callers.is_empty() {
        let failure = Failure::new(Exit::NotFound, "the log has no successful request by a client");
        return Err(failure.hint("collect a longer log, check VAULT_NAMESPACE, and use a token of your own"));
    }
    prediction.unreadable_lines = log.unreadable;
    context.print(&prediction)?;
    match prediction.callers.values().filter(|caller| caller.verdict == Verdict::CannotSwitch).count() {
        0 => Ok(()),
        count => Err(Failure::new(Exit::Unverified, format!("{} cannot switch", counted(count as u64, "caller")))
            .hint("fix what is listed, or pass `--exclude CALLER` for one that will not switch, such as an admin")),
    }
}

/// Reads from Vault what is needed to understand its log.
async fn prepare(migration: &Migration) -> Result<AuditLog, Failure> {
    let vault = &migration.vault;
    let root = migration.vault.in_namespace("");
    let mut log = AuditLog::default();
    log.namespace.clone_from(&vault.namespace);
    for mount in vault.read("sys/auth").await?.into_mounts().into_keys() {
        let roles = vault.list(&format!("auth/{mount}/role")).await.ok();
        log.auth_mounts.insert(mount, roles);
    }
    log.own_accessor = root.read("auth/token/lookup-self").await?.text("accessor").to_owned();
    // The response shows the HMAC of an empty string, if the log is still being written.
    vault.read("sys/mounts").await?;
    let key_types = kms::Algorithm::ALL.iter().filter_map(|algorithm| kms::vault::type_name(*algorithm));
    let mut guesses: Vec<&str> = key_types.chain(GUESSES.split(' ')).collect();
    guesses.extend(Some(log.own_accessor.as_str()).filter(|accessor| !accessor.is_empty()));
    for device in root.read("sys/audit").await?.into_mounts().into_keys() {
        for guess in &guesses {
            let hashed = root.write(&format!("sys/audit-hash/{device}"), json!({"input": guess})).await?;
            log.values.insert(hashed.text("hash").to_owned(), (*guess).to_owned());
        }
    }
    Ok(log)
}

impl Prediction {
    async fn new(migration: &Migration) -> Result<Self, Failure> {
        let client = &migration.client;
        let mut prediction = Self::default();
        let roles = fetch_all(ListLoginRolesRequest::default(), &client.login_roles()).await?;
        prediction.principals.extend(roles.into_iter().map(|role| ((role.auth_path, role.name), role.spiffe_id)));
        // An admin's token replaces a root token.
        let admin = client.cluster().who_am_i(WhoAmIRequest {}).await?.principal;
        prediction.principals.insert((String::new(), role_name(&migration.local_path("token"), "root")), admin);
        let mounts = client.mounts().list(ListMountsRequest::default()).await?.mounts;
        for namespace in BTreeSet::from_iter(mounts.iter().map(|mount| &mount.namespace)) {
            prediction.keys.extend(list_keys(client, namespace).await?.into_iter().map(|key| key.vault_name));
        }
        for mount in mounts.into_iter().filter(|mount| !mount.certificate_issuer.is_empty()) {
            let Some(path) = mount.path.strip_prefix(&migration.local_path("")) else { continue };
            let old = read_certificates(migration, &format!("{path}/cert/ca")).await?;
            let request = GetCertificateIssuerRequest { name: mount.certificate_issuer };
            let versions = optional(client.pki().get_issuer(request).await)?.unwrap_or_default().versions;
            if versions.iter().all(|version| version.chain.first() != old.first()) {
                prediction.old_cas.push(path.to_owned());
            }
        }
        Ok(prediction)
    }

    /// Removes the excluded callers, and those of `admins` that did nothing but prepare the migration.
    fn leave_out(&mut self, admins: &BTreeSet<String>, selection: &Selection) -> Result<(), Failure> {
        for name in self.callers.keys().chain(admins) {
            if !selection.includes(name) {
                self.left_out.insert(name.clone(), "excluded");
            } else if admins.contains(name) && self.callers.get(name).is_none_or(|caller| !caller.is_client) {
                self.left_out.insert(name.clone(), "only prepared the migration");
            }
        }
        self.callers.retain(|name, _| !self.left_out.contains_key(name));
        selection.check_all_matched(|_| true).map_err(|_| {
            Failure::new(Exit::NotFound, "an `--exclude` matches no caller in the log")
                .hint("use the names that the report shows without `--exclude`")
        })
    }

    /// Returns the mount for which a request needs Vault. A new issuer knows nothing of the old CA's certificates.
    fn vault_mount(&self, RequestGroup { engine, request, .. }: &RequestGroup, fails: bool) -> Option<String> {
        if is_other_engine(engine, &request.path) {
            return Some(request.path.trim_end_matches(['/', '*']).to_owned());
        }
        let (mount, rest) =
            self.old_cas.iter().find_map(|mount| Some((mount, request.path.strip_prefix(&format!("{mount}/"))?)))?;
        let needs_old_ca = match rest.split('/').collect::<Vec<_>>().as_slice() {
            ["ca" | "ca_chain", ..] | ["cert", "ca" | "ca_chain", ..] | ["issuer", _, "pem" | "der"] => fails,
            ["crl", "rotate" | "rotate-delta"] => false,
            ["crl" | "ocsp" | "revoke" | "cert" | "certs", ..] | ["issuer", _, "crl", ..] => true,
            _ => false,
        };
        needs_old_ca.then(|| mount.clone())
    }

    async fn evaluate(&mut self, migration: &Migration, groups: Vec<RequestGroup>) -> Result<(), Failure> {
        let principal_of = |group: &RequestGroup| {
            let (mount, role) = group.caller.strip_prefix("auth/")?.rsplit_once('/')?;
            let auth_path = if mount == "token" { String::new() } else { migration.local_path(mount) };
            self.principals.get(&(auth_path, role_name(&migration.local_path(mount), role))).cloned()
        };
        let to_request = |group: &RequestGroup| VaultRequest {
            principal: principal_of(group).unwrap_or_default(),
            path: migration.local_path(&group.request.path),
            ..group.request.clone()
        };
        let mut remaining = groups.iter();
        while remaining.len() > 0 {
            let requests = remaining.clone().take(CALL_REQUESTS_MAX).map(to_request).collect();
            let errors = migration.client.mounts().evaluate(EvaluateVaultRequestsRequest { requests }).await?.errors;
            for (mut error, group) in errors.into_iter().zip(&mut remaining) {
                // The cluster would serve an encryption by creating a key, but Vault's consumers could not decrypt.
                if let Some((mount, key)) = group.request.path.rsplit_once("/encrypt/")
                    && group.engine == "transit"
                    && !self.keys.contains(&migration.local_path(&format!("{mount}/{key}")))
                {
                    "the key has not moved: run `apply`, or see in `plan` why it does not".clone_into(&mut error);
                }
                if group.is_too_large {
                    "the batch has too many items, or the options are too long to check".clone_into(&mut error);
                }
                let vault_mount = self.vault_mount(group, !error.is_empty());
                let caller = self.callers.entry(group.caller.clone()).or_default();
                caller.principal = principal_of(group).unwrap_or_default();
                caller.add(group, error, vault_mount);
            }
        }
        Ok(())
    }
}

impl CallerReport {
    fn add(&mut self, group: &RequestGroup, mut error: String, vault_mount: Option<String>) {
        let RequestGroup { caller, engine, request, hashed, count, .. } = group;
        self.requests += count;
        self.is_client |= !group.is_login_or_listing();
        if error.is_empty() && vault_mount.is_none() {
            let is_for_certificate =
                engine == "pki" && request.path.split('/').any(|it| matches!(it, "issue" | "sign"));
            let room = FAILURES_MAX.saturating_sub(self.unchecked_fields.len());
            self.unchecked_fields.extend(hashed.iter().filter(|_| is_for_certificate).take(room).cloned());
            return;
        }
        self.failing_requests += count;
        if let Some(mount) = vault_mount {
            self.vault_mounts.insert(mount, engine.clone());
            self.verdict = self.verdict.max(Verdict::KeepsVault);
            return;
        }
        self.verdict = Verdict::CannotSwitch;
        if self.principal.is_empty() && caller != NO_TOKEN {
            error = "it has no login role here: run `apply`, or see in `plan` why it does not move".to_owned();
        } else if !hashed.is_empty() {
            error += &format!(" (checked with a placeholder for {})", join(hashed));
        }
        if self.failures.values().map(BTreeMap::len).sum::<usize>() < FAILURES_MAX {
            let request = format!("{} {}", request.method, request.path);
            *self.failures.entry(error).or_default().entry(request).or_default() += count;
        }
    }
}

impl Show for Prediction {
    fn text(&self) -> String {
        let mut ready = Vec::new();
        let mut blocked = Vec::new();
        let mut staying = Vec::new();
        let mut notes = Vec::new();
        for (name, caller) in &self.callers {
            let CallerReport { requests, failing_requests, vault_mounts, unchecked_fields, .. } = caller;
            match caller.verdict {
                Verdict::CanSwitch => ready.push(format!("  {name}: {}", counted(*requests, "request"))),
                Verdict::KeepsVault => {}
                Verdict::CannotSwitch => {
                    blocked
                        .push(format!("  {name}: {failing_requests} of {} would fail", counted(*requests, "request")));
                    for (error, requests) in &caller.failures {
                        blocked.push(format!(
                            "    {}: {error}",
                            abbreviate(requests.keys().map(String::as_str).collect())
                        ));
                    }
                }
            }
            if !vault_mounts.is_empty() {
                let mounts = join(vault_mounts.iter().map(|(path, engine)| format!("{path} ({engine})")));
                let served = counted(requests - failing_requests, "other request");
                staying.push(format!("  {name}: {mounts}; {served} would be served here"));
            }
            if !unchecked_fields.is_empty() {
                notes.push(format!("  {name}: {}", join(unchecked_fields)));
            }
        }
        let mut lines = vec![NOT_SHOWN.to_owned()];
        if self.unreadable_lines > 0 {
            lines.push(format!("{} of the log could not be checked.", counted(self.unreadable_lines, "line")));
        }
        lines.extend(self.left_out.iter().map(|(name, reason)| format!("Left out: {name} ({reason})")));
        let unchecked =
            "Certificate names were not checked. Add these fields to the mount's `audit_non_hmac_request_keys`:";
        for (heading, section) in
            [(unchecked, notes), ("Can switch now:", ready), ("Cannot switch:", blocked), ("Must keep Vault:", staying)]
        {
            if !section.is_empty() {
                lines.extend([String::new(), heading.to_owned()].into_iter().chain(section));
            }
        }
        lines.iter().map(|line| printable(line)).collect::<Vec<_>>().join("\n")
    }
}

fn join(items: impl IntoIterator<Item: ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}
