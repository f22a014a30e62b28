//! The routes below `sys` that clients need: the node's status, and mounts.

use gateway::vault::NodeStatus;
use http::StatusCode;
use kernel::wire::time::duration;
use proto::compat::v1 as wire;
use serde_json::{Value, json};
use types::{Millis, NamespaceName, Reason};

use crate::call::{Call, Method, routes};
use crate::fields::Fields;
use crate::mount_list::{find, list};
use crate::options::{self, Options};
use crate::reply::{Error, Reply};

/// The release of Vault whose API this is. Clients parse it, and leave out fields that an older one lacks.
const VERSION: &str = "2.0.1+chancery";
/// The advice for a path that is below no mount.
pub(crate) const NO_MOUNT: &str = "no mount has this path. Chancery serves transit and PKI mounts (`chancery cluster \
                                   mount list`); keep Vault for stored secrets and other engines";

/// The routes that need no token, and work on a sealed node.
pub(crate) const STATUS_ROUTES: [&str; 4] = ["health", "init", "seal-status", "leader"];

routes! {
    /// Serves the routes below `sys` in a Vault namespace, which may be empty.
    pub(crate) fn handle(call, rest, namespace: &str) {
        Read ["health"] => health(call),
        Read ["init"] => Ok(bare(json!({ "initialized": call.client.node_status().is_initialized }))),
        Read ["seal-status"] => Ok(seal_status(&call.client.node_status())),
        // Every node serves every request, so clients have no leader to look for.
        Read ["leader"] => Ok(bare(json!({
            "ha_enabled": false, "is_self": false, "active_time": "0001-01-01T00:00:00Z", "leader_address": "",
            "leader_cluster_address": "", "performance_standby": false, "performance_standby_last_remote_wal": 0,
        }))),
        Read ["mounts"] => list_in(call, &full(namespace, &[])).await,
        Read ["mounts", path @ .., "tune"] if !path.is_empty() => read_tuning(call, &full(namespace, path)).await,
        Write ["mounts", path @ .., "tune"] if !path.is_empty() => tune(call, full(namespace, path)).await,
        Read ["mounts", path @ ..] => Ok(legacy_reply(describe(&find(call, &full(namespace, path)).await?))),
        Write ["mounts", path @ ..] => enable(call, namespace, full(namespace, path)).await,
        Delete ["mounts", path @ ..] => disable(call, full(namespace, path)).await,
        // Terraform calls this after it writes `cache-config`.
        Write ["plugins", "reload", "backend"] => list(call).await.map(|_| Reply::Empty),
        Write ["leases", "revoke", id @ ..] => crate::pki::revoke_lease(call, id).await,
        // `vault kv` asks this first. After status 404, it would report that the secret does not exist.
        Read ["internal", "ui", "mounts", path @ ..]
            if !path.is_empty() && !call.client.has_mount(&full(namespace, path)) => Err(Error::invalid(NO_MOUNT)),
    } else {
        let is_managed = matches!(rest, ["policy" | "policies" | "auth" | "audit", ..]);
        Err(if is_managed { Error::stays_in_vault(advice(rest)) } else { Error::unsupported_path(advice(rest)) })
    }
}

/// Returns a path with its Vault namespace.
fn full(namespace: &str, path: &[&str]) -> String {
    if namespace.is_empty() { path.join("/") } else { format!("{namespace}/{}", path.join("/")) }
}

fn advice(rest: &[&str]) -> &'static str {
    match rest.first().copied().unwrap_or_default() {
        "policy" | "policies" | "capabilities" | "capabilities-self" => "use `chancery role` and `chancery policy`",
        "auth" => "auth methods need no mount: use `chancery auth login-role`",
        "audit" | "audit-hash" => "every call is audited: use `chancery audit`",
        "seal" | "unseal" | "rekey" | "rotate" | "key-status" => "use `chancery seal`",
        "init" => "use `chancery init`",
        "namespaces" => "use `chancery namespace` and `chancery cluster mount`",
        "leases" => "a certificate's lease can only be revoked, one at a time: use `sys/leases/revoke`",
        "metrics" => "scrape `/metrics` on the health port",
        "wrapping" => "response wrapping is not supported: give the client its credential directly",
        _ => "`sys` serves health, seal-status, leader, init and mounts; manage the cluster with `chancery`",
    }
}

/// Answers with status 200 only if the node can serve requests. Query parameters can replace each status.
fn health(call: &mut Call<'_>) -> Result<Reply, Error> {
    let node = call.client.node_status();
    let (parameter, default) = match (node.is_initialized, node.is_ready) {
        (false, _) => ("uninitcode", 501),
        (true, false) => ("sealedcode", 503),
        (true, true) => ("activecode", 200),
    };
    let code = u16::try_from(call.fields.number(parameter)?.unwrap_or(default)).ok().filter(|code| *code >= 200);
    let status = code.and_then(|code| StatusCode::from_u16(code).ok());
    let body = json!({
        "initialized": node.is_initialized, "sealed": node.cluster.is_none(), "standby": false,
        "performance_standby": false,
        "replication_performance_mode": "disabled", "replication_dr_mode": "disabled",
        "server_time_utc": call.client.node_time().as_unix_seconds(), "version": VERSION, "enterprise": false,
        "cluster_name": "chancery", "cluster_id": cluster_id(&node),
    });
    Ok(Reply::Bare(status.ok_or_else(|| Error::invalid(format!("`{parameter}` must be an HTTP status")))?, body))
}

fn seal_status(node: &NodeStatus) -> Reply {
    bare(json!({
        "type": "chancery", "initialized": node.is_initialized, "sealed": node.cluster.is_none(), "t": 0, "n": 0,
        "progress": 0, "nonce": "", "version": VERSION, "build_date": "1970-01-01T00:00:00Z", "migration": false,
        "cluster_name": "chancery", "cluster_id": cluster_id(node), "recovery_seal": false, "storage_type": "raft",
    }))
}

fn cluster_id(node: &NodeStatus) -> String {
    node.cluster.map(|id| id.to_hex()).unwrap_or_default()
}

/// Lists the mounts whose paths start with `prefix`.
async fn list_in(call: &Call<'_>, prefix: &str) -> Result<Reply, Error> {
    let entry = |mount: &wire::Mount| Some((format!("{}/", mount.path.strip_prefix(prefix)?), describe(mount).into()));
    Ok(legacy_reply(list(call).await?.iter().filter_map(entry).collect()))
}

/// Creates a mount in the namespace that has the name of the Vault namespace, or else in the default one.
async fn enable(call: &mut Call<'_>, namespace: &str, path: String) -> Result<Reply, Error> {
    let namespace = match namespace {
        "" => NamespaceName::default_namespace().to_string(),
        name => kms::vault::unique_name(name),
    };
    let mut mount = wire::Mount { namespace: format!("namespaces/{namespace}"), ..Default::default() };
    match call.fields.string("type")?.as_deref() {
        Some("transit") => {
            mount.set_type(wire::MountType::Transit);
            mount.create_on_encrypt = true;
        }
        Some("pki") => {
            mount.set_type(wire::MountType::Pki);
            mount.certificate_issuer = format!("certificateIssuers/{}", kms::vault::native_name(&path));
            // `pki_int` and `pki-int` have the same native name, but each needs its own CA.
            if list(call).await?.iter().any(|other| other.certificate_issuer == mount.certificate_issuer) {
                mount.certificate_issuer = format!("{}-{}", mount.certificate_issuer, kms::vault::short_hash(&path));
            }
        }
        _ => return Err(Error::invalid("`type` must be `transit` or `pki`: keep Vault for other engines")),
    }
    call.fields.refuse("external_entropy_access", "randomness comes from the operating system, so omit it")?;
    mount.description = call.fields.string("description")?.unwrap_or_default();
    let mut config = call.fields.object("config")?.unwrap_or_default();
    read_ttls(&mut config, &mut mount)?;
    options::take_changes(&mut call.fields, "mount", Options::new(), &mut mount)?;
    options::take_changes(&mut config, "tune", Options::new(), &mut mount)?;
    call.warnings.extend(config.unused_warning());
    let request = wire::CreateMountRequest { mount: Some(wire::Mount { path, ..mount }), ..Default::default() };
    call.client.invoke(request).await?;
    Ok(Reply::Empty)
}

async fn disable(call: &Call<'_>, path: String) -> Result<Reply, Error> {
    match call.client.invoke(wire::DeleteMountRequest { path, ..Default::default() }).await {
        Err(refusal) if refusal.reason != Reason::NotFound => Err(refusal.into()),
        _ => Ok(Reply::Empty),
    }
}

async fn read_tuning(call: &Call<'_>, path: &str) -> Result<Reply, Error> {
    let mount = find(call, path).await?;
    let mut data = lease_config(&mount);
    data.insert("description".to_owned(), mount.description.into());
    Ok(legacy_reply(data))
}

async fn tune(call: &mut Call<'_>, path: String) -> Result<Reply, Error> {
    let all = find(call, &path).await?.vault_options;
    let mut mount = wire::Mount { path, ..Default::default() };
    for path in ["mount", "tune"] {
        options::take_changes(&mut call.fields, path, options::stored(&all, path), &mut mount)?;
    }
    let mut paths = read_ttls(&mut call.fields, &mut mount)?;
    if let Some(Value::String(description)) = call.fields.value("description") {
        mount.description = description;
        paths.push("description".to_owned());
    }
    options::update(call, mount, paths).await.map(|()| Reply::Empty)
}

/// Sets the TTLs that `fields` has, and returns their native names. Zero removes one.
fn read_ttls(fields: &mut Fields, mount: &mut wire::Mount) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    for (field, name, ttl) in
        [("default_lease_ttl", "default_ttl", &mut mount.default_ttl), ("max_lease_ttl", "max_ttl", &mut mount.max_ttl)]
    {
        if let Some(length) = fields.duration(field)? {
            *ttl = (length != Millis::ZERO).then(|| duration(length));
            names.push(name.to_owned());
        }
    }
    Ok(names)
}

fn describe(mount: &wire::Mount) -> Options {
    let engine = if mount.r#type() == wire::MountType::Pki { "pki" } else { "transit" };
    let id = hex::encode(crypto::hash::sha256(format!("{} {:?}", mount.path, mount.create_time).as_bytes()));
    let uuid = [0..8, 8..12, 12..16, 16..20, 20..32].map(|digits| id.get(digits).unwrap_or_default()).join("-");
    let mut data = options::defaults("mount");
    data.extend(members(json!({ "accessor": format!("{engine}_{id:.8}"), "uuid": uuid })));
    data.extend(options::stored(&mount.vault_options, "mount"));
    data.extend(members(json!({ "type": engine, "description": mount.description, "config": lease_config(mount) })));
    data
}

fn lease_config(mount: &wire::Mount) -> Options {
    let [default, max] = [mount.default_ttl, mount.max_ttl].map(|ttl| ttl.map_or(0, |ttl| ttl.seconds));
    let mut data = members(json!({ "force_no_cache": false }));
    data.extend(options::stored(&mount.vault_options, "tune"));
    data.extend(members(json!({ "default_lease_ttl": default, "max_lease_ttl": max })));
    data
}

fn members(object: Value) -> Options {
    if let Value::Object(members) = object { members } else { Options::new() }
}

/// Returns `data` both in the envelope and beside it, where older clients read it.
fn legacy_reply(mut data: Options) -> Reply {
    let (.., envelope) = Reply::Data(data.clone().into()).encode(Vec::new());
    data.extend(members(serde_json::from_slice(&envelope).unwrap_or_default()));
    bare(data.into())
}

fn bare(body: Value) -> Reply {
    Reply::Bare(StatusCode::OK, body)
}
