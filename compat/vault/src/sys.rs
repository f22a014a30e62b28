//! The routes below `sys` that clients need: the node's status, and mounts.

use http::StatusCode;
use kernel::common::clock;
use kernel::wire::time::duration;
use prost_types::FieldMask;
use proto::compat::v1 as wire;
use serde_json::{Map, Value, json};
use types::{Action, Millis, NamespaceName, Reason};

use crate::call::{Call, Method};
use crate::fields::Fields;
use crate::reply::{Error, Reply};

/// The release of Vault whose API this is. Clients parse it, and leave out fields that an older one lacks.
const VERSION: &str = "2.0.1+chancery";
/// The advice for a path that is below no mount.
pub(crate) const NO_MOUNT: &str = "no mount has this path. Chancery serves transit and PKI mounts (`chancery cluster \
                                   mount list`); keep Vault for stored secrets and other engines";

/// Serves `sys/NAME` if it is one of the status routes, which need no token and work on a sealed node.
pub(crate) fn status(call: &mut Call<'_>, name: &str) -> Option<Result<Reply, Error>> {
    if call.method != Method::Read {
        return None;
    }
    let unsealed = call.node.unsealed();
    let initialized = !unsealed.as_ref().is_err_and(|refusal| refusal.reason == Reason::NotInitialized);
    let sealed = unsealed.is_err();
    let cluster_id = unsealed.as_ref().map(|unsealed| unsealed.cluster.to_hex()).unwrap_or_default();
    let body = match name {
        "health" => return Some(health(call, initialized, sealed, &cluster_id)),
        "init" => json!({ "initialized": initialized }),
        "seal-status" => json!({
            "type": "chancery", "initialized": initialized, "sealed": sealed, "t": 0, "n": 0, "progress": 0,
            "nonce": "", "version": VERSION, "build_date": "", "migration": false, "recovery_seal": false,
            "storage_type": "raft", "cluster_name": "chancery", "cluster_id": cluster_id,
        }),
        // Every node serves every request, so clients have no leader to look for.
        "leader" => json!({
            "ha_enabled": false, "is_self": false, "active_time": "0001-01-01T00:00:00Z", "leader_address": "",
            "leader_cluster_address": "", "performance_standby": false, "performance_standby_last_remote_wal": 0,
        }),
        _ => return None,
    };
    Some(Ok(Reply::Bare(StatusCode::OK, body)))
}

/// Serves the other routes below `sys` in a Vault namespace, which may be empty.
pub(crate) async fn handle(call: &mut Call<'_>, namespace: &str, rest: &[&str]) -> Result<Reply, Error> {
    let prefix = if namespace.is_empty() { String::new() } else { format!("{namespace}/") };
    let full = |path: &[&str]| format!("{prefix}{}", path.join("/"));
    match (call.method, rest) {
        (Method::Read, ["mounts"]) => {
            let in_namespace =
                |mount: &wire::Mount| Some((format!("{}/", mount.path.strip_prefix(&prefix)?), describe(mount)));
            Ok(legacy_reply(list(call).await?.iter().filter_map(in_namespace).collect()))
        }
        (Method::Read, ["mounts", path @ .., "tune"]) if !path.is_empty() => {
            let mount = find(call, &full(path)).await?;
            let mut data = lease_config(&mount);
            data.insert("description".to_owned(), mount.description.into());
            Ok(legacy_reply(data))
        }
        (Method::Write, ["mounts", path @ .., "tune"]) if !path.is_empty() => tune(call, full(path)).await,
        (Method::Read, ["mounts", path @ ..]) => Ok(Reply::Data(describe(&find(call, &full(path)).await?))),
        (Method::Write, ["mounts", path @ ..]) => enable(call, namespace, full(path)).await,
        (Method::Delete, ["mounts", path @ ..]) => {
            let request = wire::DeleteMountRequest { path: full(path), ..Default::default() };
            match call.invoke::<wire::DeleteMountResponse>(Action::DeleteMount, request).await {
                Err(refusal) if refusal.reason != Reason::NotFound => Err(refusal.into()),
                _ => Ok(Reply::Empty),
            }
        }
        // `vault kv` asks this first. After status 404, it would report that the secret does not exist.
        (Method::Read, ["internal", "ui", "mounts", path @ ..])
            if !path.is_empty() && call.state()?.mount_of(&full(path)).is_none() =>
        {
            Err(Error::invalid(NO_MOUNT))
        }
        _ => Err(Error::unsupported_path(advice(rest))),
    }
}

fn advice(rest: &[&str]) -> &'static str {
    match rest.first().copied().unwrap_or_default() {
        "policy" | "policies" | "capabilities" | "capabilities-self" => "use `chancery role` and `chancery policy`",
        "auth" => "auth methods need no mount: use `chancery auth login-role`",
        "audit" | "audit-hash" => "every call is audited: use `chancery audit`",
        "seal" | "unseal" | "rekey" | "rotate" | "key-status" => "use `chancery seal`",
        "init" => "use `chancery init`",
        "namespaces" => "use `chancery namespace` and `chancery cluster mount`",
        "leases" => "keys and certificates have no leases: revoke a certificate at its mount's `revoke`",
        "metrics" => "scrape `/metrics` on the health port",
        "wrapping" => "response wrapping is not supported: give the client its credential directly",
        _ => "`sys` serves health, seal-status, leader, init and mounts; manage the cluster with `chancery`",
    }
}

/// Answers with status 200 only if the node can serve requests. Query parameters can replace each status.
fn health(call: &mut Call<'_>, initialized: bool, sealed: bool, cluster_id: &str) -> Result<Reply, Error> {
    let (parameter, default) = match (initialized, call.node.check_ready()) {
        (false, _) => ("uninitcode", 501),
        (true, Err(_)) => ("sealedcode", 503),
        (true, Ok(())) => ("activecode", 200),
    };
    let code = u16::try_from(call.fields.number(parameter)?.unwrap_or(default)).ok().filter(|code| *code >= 200);
    let status = code.and_then(|code| StatusCode::from_u16(code).ok());
    let body = json!({
        "initialized": initialized, "sealed": sealed, "standby": false, "performance_standby": false,
        "replication_performance_mode": "disabled", "replication_dr_mode": "disabled",
        "server_time_utc": clock::now().as_unix_seconds(), "version": VERSION, "enterprise": false,
        "cluster_name": "chancery", "cluster_id": cluster_id,
    });
    Ok(Reply::Bare(status.ok_or_else(|| Error::invalid(format!("`{parameter}` must be an HTTP status")))?, body))
}

/// Creates a mount in the namespace that has the name of the Vault namespace, or else in the default one.
async fn enable(call: &mut Call<'_>, namespace: &str, path: String) -> Result<Reply, Error> {
    let namespace = match namespace {
        "" => NamespaceName::default_namespace().to_string(),
        name => kms::vault::native_name(name),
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
        }
        _ => return Err(Error::invalid("`type` must be `transit` or `pki`: keep Vault for other engines")),
    }
    call.fields.refuse("external_entropy_access", "randomness comes from the operating system, so omit it")?;
    mount.description = call.fields.string("description")?.unwrap_or_default();
    let mut config = call.fields.object("config")?.unwrap_or_default();
    read_ttls(&mut config, &mut mount)?;
    call.warnings.extend(config.unused_warning());
    let request = wire::CreateMountRequest { mount: Some(wire::Mount { path, ..mount }), ..Default::default() };
    call.invoke::<wire::Mount>(Action::CreateMount, request).await?;
    Ok(Reply::Empty)
}

async fn tune(call: &mut Call<'_>, path: String) -> Result<Reply, Error> {
    let mut mount = wire::Mount { path, ..Default::default() };
    let mut paths = read_ttls(&mut call.fields, &mut mount)?;
    if let Some(Value::String(description)) = call.fields.value("description") {
        mount.description = description;
        paths.push("description".to_owned());
    }
    if paths.is_empty() {
        find(call, &mount.path).await?;
    } else {
        let update_mask = Some(FieldMask { paths });
        let request = wire::UpdateMountRequest { mount: Some(mount), update_mask, ..Default::default() };
        call.invoke::<wire::Mount>(Action::UpdateMount, request).await?;
    }
    Ok(Reply::Empty)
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

async fn list(call: &Call<'_>) -> Result<Vec<wire::Mount>, Error> {
    Ok(call.invoke::<wire::ListMountsResponse>(Action::ListMounts, wire::ListMountsRequest {}).await?.mounts)
}

async fn find(call: &Call<'_>, path: &str) -> Result<wire::Mount, Error> {
    let mount = list(call).await?.into_iter().find(|mount| mount.path == path);
    // Terraform recognizes a missing mount by these words.
    mount.ok_or_else(|| Error::invalid(format!("No secret engine mount at {path:.128}/")))
}

fn describe(mount: &wire::Mount) -> Value {
    let engine = if mount.r#type() == wire::MountType::Pki { "pki" } else { "transit" };
    let id = hex::encode(crypto::hash::sha256(format!("{} {:?}", mount.path, mount.create_time).as_bytes()));
    let uuid = [0..8, 8..12, 12..16, 16..20, 20..32].map(|digits| id.get(digits).unwrap_or_default()).join("-");
    json!({
        "type": engine,
        "description": mount.description,
        "accessor": format!("{engine}_{id:.8}"),
        "uuid": uuid,
        "config": lease_config(mount),
        "options": {},
        "local": false,
        "seal_wrap": false,
        "external_entropy_access": false,
        "plugin_version": "",
    })
}

fn lease_config(mount: &wire::Mount) -> Map<String, Value> {
    let seconds = |ttl: Option<prost_types::Duration>| Value::from(ttl.map_or(0, |ttl| ttl.seconds));
    let members = [
        ("default_lease_ttl", seconds(mount.default_ttl)),
        ("max_lease_ttl", seconds(mount.max_ttl)),
        ("force_no_cache", false.into()),
    ];
    members.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Returns `data` both in the envelope and beside it, where older clients read it.
fn legacy_reply(data: Map<String, Value>) -> Reply {
    let mut body = data.clone();
    let envelope = json!({
        "request_id": "", "lease_id": "", "renewable": false, "lease_duration": 0, "data": data, "wrap_info": null,
        "warnings": null, "auth": null,
    });
    body.extend(envelope.as_object().cloned().unwrap_or_default());
    Reply::Bare(StatusCode::OK, body.into())
}
