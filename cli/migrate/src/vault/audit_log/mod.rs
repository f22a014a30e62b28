//! Reduces Vault's audit log to the distinct requests that each caller made successfully.
//!
//! The log has a request's path, the names of its fields and its Booleans. Strings and numbers are HMACs, unless the
//! mount lists the field in `audit_non_hmac_request_keys`. So an option is recognized by the HMAC of a guess, and any
//! other value gets a placeholder.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use chancery_client::proto::compat::v1::VaultRequest;
use serde_json::{Map, Value};
use types::limits::VAULT_BATCH_ITEMS_MAX;

use super::client::Data;
use super::logins::token_path;

/// The caller of the requests that have no token.
pub(super) const NO_TOKEN: &str = "no token";
/// The name that the guide gives to the policy of the migration's tokens.
const MIGRATION_POLICY: &str = "chancery-migrate";
/// How a hashed value starts.
const HASHED: &str = "hmac-sha256:";
/// The fields whose values are sent to the cluster if the log shows them.
const CLEAR_FIELDS: [&str; 7] = ["alt_names", "common_name", "csr", "ip_sans", "not_after", "ttl", "uri_sans"];
/// The most bytes of one request after its data is removed.
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// The most tokens whose caller is remembered.
const TOKENS_MAX: usize = 100_000;
/// A valid certificate request for `hashed.invalid`.
const CSR: &str = "-----BEGIN CERTIFICATE REQUEST-----
MIGYMEwCAQAwGTEXMBUGA1UEAwwOaGFzaGVkLmludmFsaWQwKjAFBgMrZXADIQAq
EYL6AY4m/6DC4YWMYm7ycqWMBZqJzfkfT9DNjMuyz6AAMAUGAytlcANBAH1ZVV75
LedESRjtcvl8YZFQdXxirbiHTxljRk7AT6yIPf2T0VgAuVC/o3Kmie8CeUpNAuzR
S0CpcSlAMYUm6AU=
-----END CERTIFICATE REQUEST-----";

/// The state of reading a log.
#[derive(Default)]
pub(crate) struct AuditLog {
    /// Only requests in this Vault namespace are kept. It has no slashes at its ends.
    pub(super) namespace: String,
    /// The paths of Vault's auth methods, without `auth/`, and their roles if those could be listed.
    pub(super) auth_mounts: BTreeMap<String, Option<Vec<String>>>,
    /// The accessor of the token that runs the migration, whose requests are left out.
    pub(super) own_accessor: String,
    /// The callers that prepared Vault for the migration. Those requests are left out.
    pub(super) admins: BTreeSet<String>,
    /// The value of each HMAC that is known.
    pub(super) values: BTreeMap<String, String>,
    /// The number of responses, including those that were left out.
    pub(super) responses: u64,
    /// The number of lines that are not entries, and of requests that are too large to check.
    pub(super) unreadable: u64,
    /// About how much memory the requests take.
    pub(super) bytes: usize,
    requests: BTreeMap<GroupKey, u64>,
    /// The possible callers of each token that the log shows being issued, by its accessor.
    tokens: BTreeMap<String, Vec<String>>,
}

/// Requests by one caller that differ only in their data.
pub(crate) struct RequestGroup {
    /// `auth/MOUNT/ROLE`, `auth/token/POLICIES` or [`NO_TOKEN`].
    pub(super) caller: String,
    /// The type of the mount, such as `transit` or `kv`.
    pub(super) engine: String,
    /// The request, without its principal and Vault's namespace.
    pub(crate) request: VaultRequest,
    /// The fields that have a placeholder for an unknown value.
    pub(super) hashed: BTreeSet<String>,
    /// Whether the body was dropped for its size.
    pub(super) is_too_large: bool,
    pub(super) count: u64,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct GroupKey {
    caller: String,
    engine: String,
    method: &'static str,
    path: String,
    wrapped: bool,
    /// JSON, in which options are still hashed. Empty if the request is too large.
    body: String,
}

impl RequestGroup {
    /// Returns whether the request is part of `vault login`, `vault secrets list` or `vault audit list`.
    pub(super) fn is_login_or_listing(&self) -> bool {
        let path = self.request.path.as_str();
        let is_login = path.split('/').rev().take(2).any(|it| it == "login") || path.ends_with("/oidc/callback");
        (path.starts_with("auth/") && is_login && !path.contains("/role/"))
            || matches!(path, "auth/token/lookup-self" | "sys/mounts" | "sys/audit")
    }
}

impl AuditLog {
    /// Reads one line, which may have a prefix such as syslog's.
    pub(crate) fn read_line(&mut self, line: &[u8]) {
        let json = line.iter().position(|byte| *byte == b'{').and_then(|start| line.get(start..));
        let entry: Value = json.and_then(|json| serde_json::from_slice(json).ok()).unwrap_or_default();
        match text(&entry, "/type") {
            "response" => self.read_response(&entry),
            "" if !line.trim_ascii().is_empty() => self.unreadable += 1,
            _ => {}
        }
    }

    /// Removes and returns the requests so far.
    pub(crate) fn take(&mut self) -> Vec<RequestGroup> {
        self.bytes = 0;
        let requests = std::mem::take(&mut self.requests).into_iter();
        let resolve = |(GroupKey { caller, engine, method, path, wrapped, body }, count): (GroupKey, u64)| {
            let is_too_large = body.is_empty();
            let mut body = Value::Object(serde_json::from_str(&body).unwrap_or_default());
            let mut hashed = BTreeSet::new();
            replace_strings("", &mut body, &mut |name, value| match self.values.get(value) {
                Some(known) => Some(known.clone()),
                None if value.starts_with(HASHED) => {
                    hashed.insert(name.to_owned());
                    Some(placeholder(name).to_owned())
                }
                None => None,
            });
            let method = method.to_owned();
            let body = body.to_string();
            let skip_validation = !hashed.is_empty();
            let request = VaultRequest { principal: String::new(), method, path, body, wrapped, skip_validation };
            RequestGroup { caller, engine, request, hashed, is_too_large, count }
        };
        requests.map(resolve).collect()
    }

    fn read_response(&mut self, entry: &Value) {
        self.responses += 1;
        let namespace = text(entry, "/request/namespace/path");
        let relative = |pointer| text(entry, pointer).strip_prefix(namespace).unwrap_or(text(entry, pointer));
        let path = relative("/request/path").trim_end_matches('/');
        let mount = relative("/request/mount_point");
        let status = entry.pointer("/response/data/http_status_code").and_then(Value::as_u64);
        if !text(entry, "/error").is_empty() || entry.pointer("/response/data/error").is_some() || status >= Some(400) {
            return;
        }
        // Vault does not hash an empty guess. These values are always empty, and every command here reads the mounts.
        let empty = match path {
            "sys/mounts" => text(entry, "/response/data/sys~1/plugin_version"),
            "auth/token/create" => text(entry, "/request/data/entity_alias"),
            _ => "",
        };
        if empty.starts_with(HASHED) {
            self.values.insert(empty.to_owned(), String::new());
        }
        let accessor = text(entry, "/auth/accessor");
        let is_own =
            !accessor.is_empty() && self.values.get(accessor).map_or(accessor, String::as_str) == self.own_accessor;
        let method = match text(entry, "/request/operation") {
            _ if is_own || is_migration_token(entry, "/auth") => return,
            _ if namespace.trim_matches('/') != self.namespace => return,
            "read" | "header" => "GET",
            "list" => "LIST",
            "create" | "update" => "POST",
            "patch" => "PATCH",
            "delete" => "DELETE",
            // Vault makes the other requests itself, such as to revoke a lease.
            _ => return,
        };
        let engine = text(entry, "/request/mount_type").trim_start_matches("ns_");
        let is_other_engine = is_other_engine(engine, path);
        let is_empty_read = matches!(method, "GET" | "LIST") && entry.pointer("/response/data").is_none();
        // `vault kv` looks up the mount before each request.
        if (is_empty_read && !is_other_engine) || path.starts_with("sys/internal/ui/mounts/") {
            return;
        }
        // The first request of an OIDC login has no caller. The login is reported with its callback.
        if path.starts_with("auth/") && path.ends_with("/oidc/auth_url") {
            return;
        }
        let path = generalize_path(engine, mount, path);
        let callers = self.identify(entry, engine, &path, mount);
        if method == "POST" && is_preparation(entry, &path) {
            self.admins.extend(callers);
            return;
        }
        let wrapped = entry.pointer("/request/wrap_ttl").is_some();
        let data = entry.pointer("/request/data").and_then(Value::as_object).filter(|_| !is_other_engine);
        for caller in callers {
            let engine = engine.to_owned();
            let path = path.clone();
            self.count(&GroupKey { caller, engine, method, path, wrapped, body: String::new() }, data);
        }
    }

    /// Adds a request with the body `data` to its groups.
    fn count(&mut self, key: &GroupKey, data: Option<&Map<String, Value>>) {
        let key_bytes = size_of::<GroupKey>() + key.caller.len() + key.engine.len() + key.path.len();
        if key_bytes > REQUEST_BYTES_MAX {
            self.unreadable += 1;
            return;
        }
        let items = data.and_then(|data| data.get("batch_input")?.as_array()).map_or(0, Vec::len);
        // Stop at the first large body, because every item of a batch repeats the shared fields.
        let bodies = self.bodies(data.cloned().unwrap_or_default());
        let bodies = bodies.map(|body| (key_bytes + body.len() <= REQUEST_BYTES_MAX).then_some(body));
        let bodies = bodies.collect::<Option<BTreeSet<_>>>().filter(|_| items <= VAULT_BATCH_ITEMS_MAX);
        for body in bodies.unwrap_or_else(|| [String::new()].into()) {
            let bytes = key_bytes + body.len();
            let count = self.requests.entry(GroupKey { body, ..key.clone() }).or_default();
            self.bytes += if *count == 0 { bytes } else { 0 };
            *count += 1;
        }
    }

    /// Returns each caller that can have made a request. A token that a login created counts as that login.
    fn identify(&mut self, entry: &Value, engine: &str, path: &str, mount: &str) -> Vec<String> {
        let issued = text(entry, "/response/auth/accessor");
        let is_login = path.starts_with("auth/") && engine != "token" && entry.pointer("/response/auth").is_some();
        let metadata =
            |name: &str| Some(text(entry, &format!("/auth/metadata/{name}"))).filter(|text| !text.is_empty());
        let role = ["role_name", "role", "username", "cert_name"].into_iter().find_map(metadata).unwrap_or("*");
        let methods = match mount.strip_prefix("auth/").filter(|_| is_login) {
            Some(mount) => vec![mount.trim_end_matches('/')],
            None => self.possible_methods(text(entry, "/auth/display_name"), role),
        };
        let to_caller = |method: &&str| match *method {
            "" => NO_TOKEN.to_owned(),
            "token" => token_path(&Data(entry.get("auth").cloned().unwrap_or_default()).list("token_policies")),
            _ => format!("auth/{method}/{role}"),
        };
        let known = self.tokens.get(text(entry, "/auth/accessor")).cloned();
        let callers = known.unwrap_or_else(|| methods.iter().map(to_caller).collect());
        let is_orphan = entry.pointer("/request/data/no_parent").and_then(Value::as_bool) == Some(true);
        let is_child = path == "auth/token/create" && methods != ["token"] && !is_orphan;
        if !issued.is_empty() && (is_login || is_child) {
            if self.tokens.len() >= TOKENS_MAX {
                self.tokens.clear();
            }
            self.tokens.insert(issued.to_owned(), callers.clone());
        }
        callers
    }

    /// Returns the auth methods that can have issued a token. The display name `jwt-prod-x` fits both the user `prod-x`
    /// of `jwt` and the user `x` of `jwt-prod`, unless only one of those methods has the token's role.
    fn possible_methods<'a>(&'a self, display_name: &'a str, role: &str) -> Vec<&'a str> {
        // A display name starts with the path of the auth method, which has hyphens for slashes. In a namespace,
        // that path starts with `NAMESPACE/auth/`.
        let prefix = format!("{}-auth-", self.namespace.replace('/', "-"));
        let name = display_name.strip_prefix(&prefix).unwrap_or(display_name);
        // The token of `vault operator init`.
        if name == "root" {
            return vec!["token"];
        }
        let mut with_role = Vec::new();
        let mut others = Vec::new();
        for (mount, roles) in &self.auth_mounts {
            if format!("{name}-").starts_with(&format!("{mount}/").replace('/', "-")) {
                let has_role = roles.as_ref().is_none_or(|roles| roles.iter().any(|it| it.eq_ignore_ascii_case(role)));
                let methods = if has_role { &mut with_role } else { &mut others };
                methods.push(mount.as_str());
            }
        }
        [with_role, others].into_iter().find(|methods| !methods.is_empty()).unwrap_or_else(|| vec![name])
    }

    /// Returns the body without its data. Each item of a batch becomes a request of its own.
    fn bodies(&self, mut shared: Map<String, Value>) -> impl Iterator<Item = String> {
        let items = match shared.remove("batch_input") {
            Some(Value::Array(items)) if !items.is_empty() => items,
            _ => vec![Value::Null],
        };
        let to_body = move |item: Value| {
            let mut fields = shared.clone();
            fields.extend(item.as_object().cloned().unwrap_or_default());
            let mut body = Value::Object(fields);
            replace_strings("", &mut body, &mut |name, value| match name {
                _ if self.values.get(value).map_or(value, String::as_str).is_empty() => None,
                "plaintext" | "input" | "context" | "associated_data" | "reference" => Some("AAAA".to_owned()),
                "jwt" | "role_id" | "secret_id" | "token" | "password" => Some("AAAA".to_owned()),
                "ciphertext" | "signature" | "hmac" => Some("vault:v1:AAAA".to_owned()),
                "csr" if value.starts_with(HASHED) => Some(HASHED.to_owned()),
                _ if value.starts_with(HASHED) || CLEAR_FIELDS.contains(&name) => None,
                _ if self.values.values().any(|guess| guess == value) => None,
                // With `log_raw`, any other value may be a secret.
                _ => Some(HASHED.to_owned()),
            });
            body.to_string()
        };
        items.into_iter().take(VAULT_BATCH_ITEMS_MAX).map(to_body)
    }
}

/// Returns whether a request is for a secrets engine that does not move, such as `kv`.
pub(super) fn is_other_engine(engine: &str, path: &str) -> bool {
    !path.starts_with("auth/") && !matches!(engine, "transit" | "pki" | "system")
}

/// Returns whether the token at `pointer` has the migration's policy, and no other besides `default`.
fn is_migration_token(entry: &Value, pointer: &str) -> bool {
    let policies = entry.pointer(pointer).and_then(|auth| auth.get("token_policies")?.as_array());
    policies.into_iter().flatten().filter_map(Value::as_str).filter(|name| *name != "default").eq([MIGRATION_POLICY])
}

/// Returns whether a write is one of those with which the guide prepares Vault.
fn is_preparation(entry: &Value, path: &str) -> bool {
    match path.split('/').collect::<Vec<_>>().as_slice() {
        ["sys", "audit", _, ..] | ["sys", "policies", "acl", MIGRATION_POLICY] => true,
        ["sys", "mounts", .., "tune"] => {
            entry.pointer("/request/data/audit_non_hmac_request_keys").is_some_and(Value::is_array)
        }
        ["auth", "token", "create"] => is_migration_token(entry, "/response/auth"),
        _ => false,
    }
}

/// Removes the data that a path can have: the name of a stored secret, or an OCSP request.
fn generalize_path(engine: &str, mount: &str, path: &str) -> String {
    if is_other_engine(engine, path) {
        // Older releases do not log the mount's path.
        let first_segment = path.split('/').next().unwrap_or_default();
        return if mount.is_empty() { format!("{first_segment}/*") } else { format!("{mount}*") };
    }
    let ocsp = path.split_once("/ocsp/").filter(|_| engine == "pki");
    ocsp.map_or_else(|| path.to_owned(), |(mount, _)| format!("{mount}/ocsp"))
}

/// Returns a valid value of a field.
fn placeholder(name: &str) -> &'static str {
    match name {
        "csr" => CSR,
        "common_name" | "alt_names" => "hashed.invalid",
        "ip_sans" => "192.0.2.1",
        "uri_sans" => "https://hashed.invalid",
        "not_after" => "2100-01-01T00:00:00Z",
        // This is also a number, a duration and a list, and is not a default.
        _ => "1",
    }
}

/// Calls `replace` with each string in `value` and the name of its field.
fn replace_strings(name: &str, value: &mut Value, replace: &mut impl FnMut(&str, &str) -> Option<String>) {
    match value {
        Value::String(text) => *text = replace(name, text).unwrap_or_else(|| std::mem::take(text)),
        Value::Array(items) => items.iter_mut().for_each(|item| replace_strings(name, item, replace)),
        Value::Object(fields) => fields.iter_mut().for_each(|(name, field)| replace_strings(name, field, replace)),
        _ => {}
    }
}

fn text<'a>(entry: &'a Value, pointer: &str) -> &'a str {
    entry.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}
