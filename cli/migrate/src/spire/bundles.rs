//! Keeps both bundles in step: each system carries the other's roots and JWT keys.

use std::time::{Duration, Instant};

use chancery_client::Client;
use chancery_client::proto::ca::v1::{
    Bundle, ExternalAuthorities, GetBundleRequest, GetExternalAuthoritiesRequest, SetExternalAuthoritiesRequest,
    SyncExternalAuthoritiesRequest,
};
use cli_common::input::values::now;
use cli_common::output::fields::full_time;
use cli_common::output::{counted, note};
use cli_common::{Exit, Failure};
use types::{Reason, Time, TrustDomain};

use super::server::{self, Authorities, SpireServer};
use crate::report::{Action, Item};

/// How long SPIRE gets to give a new root to its workloads: three times its agents' default `sync_interval`.
const DELIVERY_TIME: Duration = Duration::from_secs(15);
/// How often the cluster gets a report even if nothing changes.
const REPORT_INTERVAL: Duration = Duration::from_secs(45);
const UNRELATED: &str = "this SPIRE server has none of the external roots that Chancery trusts";

/// Both bundles at one time.
struct Bundles {
    /// The sequence number of ours.
    sequence: u64,
    /// SPIRE's own unexpired authorities, as the cluster would store them.
    document: String,
    /// Whether the cluster has stored exactly those.
    is_imported: bool,
    /// Whether the cluster trusts other external roots, and none of these.
    is_unrelated: bool,
    /// Our untainted authorities that SPIRE lacks.
    missing: Authorities,
}

/// The progress of the sync in this process.
#[derive(Default)]
pub(super) struct BundleSync {
    /// The sequence number of a bundle of ours that SPIRE's server has but its workloads may not, and since when.
    delivering: Option<(u64, Instant)>,
    reported: Option<Instant>,
}

impl BundleSync {
    /// Gives each system what it lacks. Returns whether a later step has something to acknowledge.
    ///
    /// # Errors
    /// Fails with `Exit::NotFound` if no migration is in progress.
    pub(super) async fn step(&mut self, spire: &SpireServer, client: &Client) -> Result<bool, Failure> {
        // An unreachable server may not have reached its agents either, so the wait starts again after an error.
        let delivering = self.delivering.take();
        let external = fetch_external(client).await?;
        if external.synchronized_by.is_empty() {
            return Err(Failure::new(Exit::NotFound, "no migration is in progress"));
        }
        let Bundles { sequence, document, is_imported, missing, .. } = Bundles::fetch(spire, client).await?;
        let is_complete = missing.roots.is_empty() && missing.jwt_keys.is_empty();
        let appended = if is_complete { Ok(()) } else { spire.append_bundle(&missing).await };
        let delivering = delivering.filter(|_| is_complete);
        let delivered = delivering.filter(|(_, since)| since.elapsed() >= DELIVERY_TIME);
        let acknowledged_sequence = delivered.map_or(external.acknowledged_sequence, |(sequence, _)| sequence);
        // While SPIRE refuses our roots, there is no periodic report, so that the cluster raises the alert.
        let is_due = appended.is_ok() && self.reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL);
        if !is_imported || delivered.is_some() || is_due {
            let request = SyncExternalAuthoritiesRequest { document, acknowledged_sequence, ..Default::default() };
            client.bundles().sync_external(request).await?;
            self.reported = Some(Instant::now());
        }
        appended?;
        let next = (!is_complete || sequence > acknowledged_sequence).then(|| (sequence, Instant::now()));
        self.delivering = delivering.filter(|_| delivered.is_none()).or(next);
        Ok(self.delivering.is_some())
    }
}

/// Starts or takes over the sync, unless another principal's is running, and brings both bundles in step once.
pub(super) async fn apply(spire: &SpireServer, client: &Client) -> Result<Item, Failure> {
    // This also checks SPIRE's bundle before anything changes.
    let mut item = plan(spire, client).await?;
    let external = fetch_external(client).await?;
    let mut sync = BundleSync::default();
    if external.synchronized_by.is_empty() || external.sync_stopped {
        let request = SetExternalAuthoritiesRequest { synchronize: true, ..Default::default() };
        client.bundles().set_external(request).await?;
    }
    match sync.step(spire, client).await {
        Ok(true) => {
            note(&format!("waiting {} seconds for SPIRE's agents to get the roots", DELIVERY_TIME.as_secs()));
            tokio::time::sleep(DELIVERY_TIME).await;
            sync.step(spire, client).await?;
        }
        Ok(false) => {}
        Err(failure) if failure.reason() == Some(Reason::PreconditionFailed) => {
            let principal = external.synchronized_by;
            item.action = Action::Skip;
            item.detail =
                format!("`{principal}` keeps the bundles in step: to take over, stop that and wait 3 minutes");
            return Ok(item);
        }
        Err(failure) => return Err(failure),
    }
    item.warnings
        .push("until `finish`, keep `apply --watch` running: no new CA of Chancery's signs without it".to_owned());
    Ok(item)
}

/// Checks that SPIRE has the cluster's trust domain and a usable bundle, and returns what `apply` would do to the bundles.
pub(super) async fn plan(spire: &SpireServer, client: &Client) -> Result<Item, Failure> {
    let Bundles { is_imported, is_unrelated, missing, .. } = Bundles::fetch(spire, client).await?;
    let mut changes = Vec::new();
    if !is_imported {
        changes.push(
            "Chancery's workloads get SPIRE's roots and JWT keys, so SPIRE can impersonate any of their peers"
                .to_owned(),
        );
    }
    if !missing.roots.is_empty() || !missing.jwt_keys.is_empty() {
        let roots = counted(missing.roots.len() as u64, "root");
        let keys = counted(missing.jwt_keys.len() as u64, "JWT key");
        changes.push(format!("SPIRE gets {roots} and {keys} of Chancery's, and keeps them until they expire"));
    }
    let mut item = item(if changes.is_empty() { Action::Unchanged } else { Action::Update }, changes.join("\n"));
    item.warnings.extend(is_unrelated.then(|| format!("{UNRELATED}, and `apply` replaces them")));
    Ok(item)
}

/// Checks that this is the SPIRE server whose authorities the cluster has, if it has any.
pub(super) async fn check_server(spire: &SpireServer, client: &Client) -> Result<(), Failure> {
    if Bundles::fetch(spire, client).await?.is_unrelated {
        return Err(Failure::new(Exit::Invalid, UNRELATED).hint("check `--socket`"));
    }
    Ok(())
}

/// Checks that each system has the other's authorities, and that a sync is running.
pub(super) async fn verify(spire: Result<&SpireServer, &Failure>, client: &Client) -> Result<Item, Failure> {
    let external = fetch_external(client).await?;
    let ExternalAuthorities { synchronized_by, sync_stopped, sync_time, expire_time, .. } = &external;
    if external.etag.is_empty() {
        return Ok(item(Action::Skip, "Chancery does not trust SPIRE: the migration has not started, or has finished"));
    }
    let bundles = match spire {
        Ok(spire) => Bundles::fetch(spire, client).await.map_err(|failure| failure.message().to_owned()),
        Err(failure) => Err(failure.message().to_owned()),
    };
    let reported = full_time(sync_time.as_ref());
    let expires = full_time(expire_time.as_ref());
    let problem = match bundles {
        Err(reason) => reason,
        Ok(_) if synchronized_by.is_empty() => {
            "the external authorities were set manually, and no sync is running".to_owned()
        }
        Ok(_) if *sync_stopped => format!("the sync has not reported since {reported}"),
        Ok(bundles) if !bundles.is_imported => "Chancery does not have SPIRE's current authorities".to_owned(),
        Ok(bundles) if !bundles.missing.roots.is_empty() => "SPIRE does not have Chancery's current roots".to_owned(),
        Ok(_) => {
            let detail =
                format!("each system has the other's authorities; `{synchronized_by}` last reported at {reported}");
            return Ok(item(Action::Verified, detail));
        }
    };
    let problem = format!("{problem}\nthe last of SPIRE's roots that Chancery has expires at {expires}");
    Ok(Item::failed("bundle", "trust", &Failure::new(Exit::Unverified, problem)))
}

/// Converts one of SPIRE's bundles, without what has expired at `now`.
pub(super) fn convert(bundle: &server::Bundle, now: Time) -> Result<ca::Bundle, Failure> {
    let malformed = |what: &str| {
        Failure::new(Exit::Invalid, format!("SPIRE's bundle of `{}` has {what}", bundle.trust_domain.escape_debug()))
    };
    let mut converted =
        ca::Bundle::empty(TrustDomain::parse(&bundle.trust_domain).map_err(|_| malformed("an invalid name"))?);
    for root in &bundle.roots {
        if now < ca::keys::validity(&root.der).map_err(|_| malformed("a malformed root"))?.end {
            converted.roots.push(root.der.clone());
        }
    }
    for key in bundle.jwt_keys.iter().filter(|key| key.expires_at == 0 || now.as_unix_seconds() < key.expires_at) {
        let key = ca::JwtKey::from_spki(&key.key_id, &key.public_key);
        converted.jwt_keys.push(key.ok_or_else(|| malformed("a malformed JWT key"))?);
    }
    Ok(converted)
}

pub(super) fn item(action: Action, detail: impl Into<String>) -> Item {
    Item::new("bundle", "trust", action, detail)
}

impl Bundles {
    async fn fetch(spire: &SpireServer, client: &Client) -> Result<Self, Failure> {
        let ours = client.bundles().get(GetBundleRequest {}).await?;
        let theirs = spire.bundle().await?;
        if ours.trust_domain != theirs.trust_domain {
            let ours = ours.trust_domain;
            let theirs = theirs.trust_domain.escape_debug();
            let message = format!("SPIRE's trust domain is `{theirs}`, but the cluster's is `{ours}`");
            return Err(Failure::new(Exit::Invalid, message)
                .hint(format!("check `--socket`, or set up a cluster with `--trust-domain {theirs}`")));
        }
        let invalid = |reason: String| Failure::new(Exit::Invalid, format!("cannot use SPIRE's bundle: {reason}"));
        let external = convert(&theirs, now())?.without_own_authorities();
        let document = external.to_json().map_err(|error| invalid(error.to_string()))?;
        ca::Bundle::parse_external(&external.trust_domain, &document).map_err(|refusal| invalid(refusal.message))?;
        let missing = missing_authorities(&ours, &theirs);
        let stored = ca::Bundle::from_json(external.trust_domain, &ours.external_document);
        let is_unrelated = stored.is_ok_and(|stored| theirs.roots.iter().all(|root| !stored.roots.contains(&root.der)));
        let is_imported = document == ours.external_document;
        Ok(Self { sequence: ours.sequence, document, is_imported, is_unrelated, missing })
    }
}

async fn fetch_external(client: &Client) -> Result<ExternalAuthorities, Failure> {
    Ok(client.bundles().get_external(GetExternalAuthoritiesRequest {}).await?)
}

fn missing_authorities(ours: &Bundle, theirs: &server::Bundle) -> Authorities {
    let roots = ours.x509_authorities.iter().filter(|der| !ours.tainted_x509_authorities.contains(der));
    // A JWT key expires with the root of its authority, so not after the last root.
    let expires = ca::keys::last_expiry(roots.clone());
    let keys = ours.jwt_authorities.iter().filter(|point| !ours.tainted_jwt_authorities.contains(point)).map(|point| {
        server::JwtKey {
            public_key: crypto::sign::p256_spki(point),
            key_id: ca::JwtKey::from_point(point.clone()).key_id,
            expires_at: expires.map_or(0, Time::as_unix_seconds),
        }
    });
    let roots = roots.filter(|der| theirs.roots.iter().all(|root| root.der != **der));
    Authorities {
        roots: roots.map(|der| server::Root { der: der.clone() }).collect(),
        jwt_keys: keys.filter(|key| theirs.jwt_keys.iter().all(|other| other.key_id != key.key_id)).collect(),
    }
}
