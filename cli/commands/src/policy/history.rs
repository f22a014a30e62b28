//! Reads the audit log for `policy diff` and `policy advise`, and turns its records into distinct requests.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use chancery_client::Client;
use chancery_client::proto::audit::v1::{Record, SearchRequest};
use cli_common::input::times::parse_past_time;
use cli_common::input::values::{from_wire_time, to_wire_time};
use cli_common::{Exit, Failure, cluster_time};
use policy::RecordedContext;
use policy::hypothetical::{self, Attribute};
use types::action::ActionKind;
use types::limits::TRAFFIC_TEXT_BYTES_MAX;
use types::{Action, Binding, Principal, Reason, Role, Scope, Time};

use crate::shared::audit_search::{LimitArgs, read_all};

/// An audited request, without its time.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Call {
    pub(super) principal: String,
    /// The action as policies see it, so `Decrypt` for a batch.
    pub(super) action: Action,
    pub(super) resource: String,
    /// The groups that a user was in.
    pub(super) groups: Vec<String>,
    pub(super) context: Vec<Attribute>,
    /// The context attributes that the request may have had, but that were not recorded.
    pub(super) unrecorded: BTreeSet<&'static str>,
    pub(super) was_allowed: bool,
}

/// Counts of a call. The key is the start of the minute, and when the caller logged in. The value is the exact time of
/// one of those calls, and their number.
pub(super) type Occurrences = BTreeMap<(u64, Option<Time>), (Time, u64)>;

/// The requests in a time window.
#[derive(Default, Debug)]
pub(super) struct History {
    pub(super) since: Time,
    pub(super) calls: BTreeMap<Call, Occurrences>,
    /// The statements that records name as deciding.
    pub(super) statements: BTreeSet<String>,
    /// The role bindings that were granted.
    pub(super) granted: BTreeSet<Binding>,
    /// The operators and agents that were enrolled, which can give them roles.
    pub(super) enrolled: BTreeSet<Principal>,
    /// The number of requests whose records do not say what was requested.
    pub(super) unreadable: u64,
    /// The time of the oldest record that was read.
    pub(super) oldest: Option<Time>,
    /// Whether the window has more records than `--limit`.
    pub(super) is_truncated: bool,
    /// Sentences about records that were not read.
    pub(super) warnings: Vec<String>,
}

impl History {
    /// Reads the records of `parent` since `since`, which is a time or an age.
    pub(super) async fn read(client: &Client, parent: &Scope, since: &str, args: &LimitArgs) -> Result<Self, Failure> {
        let since = parse_past_time(since).map_err(|reason| Failure::new(Exit::Invalid, reason))?;
        let since = cluster_time::resolve(client, since).await?;
        let mut history = Self { since, ..Self::default() };
        let request = SearchRequest { start_time: Some(to_wire_time(since)), ..search(parent) };
        let mut warnings = Vec::new();
        let is_truncated = read_all(client, request, args, &mut warnings, |record| history.add(record, parent)).await?;
        Ok(Self { is_truncated, warnings, ..history })
    }

    /// Returns whether the audit log of `parent` has a record from before the window.
    pub(super) async fn has_older_records(&self, client: &Client, parent: &Scope) -> Result<bool, Failure> {
        let mut request = SearchRequest { end_time: Some(to_wire_time(self.since)), page_size: 1, ..search(parent) };
        loop {
            let page = client.audit().search(request.clone()).await?;
            if !page.records.is_empty() || page.next_page_token.is_empty() {
                return Ok(!page.records.is_empty());
            }
            request.page_token = page.next_page_token;
        }
    }

    fn add(&mut self, record: &Record, parent: &Scope) {
        let time = record.time.as_ref().map(from_wire_time).unwrap_or_default();
        self.oldest = Some(self.oldest.map_or(time, |oldest| oldest.min(time)));
        self.statements.extend(record.detail.get("policy").cloned());
        let Some(action) = Action::parse(&record.action) else {
            self.unreadable += 1;
            return;
        };
        match action {
            _ if record.outcome != "allow" => {}
            Action::GrantRole => self.granted.extend(granted_binding(record)),
            Action::EnrollOperator | Action::RedeemAgentToken | Action::Attest => {
                self.enrolled.extend(Principal::parse(&record.resource));
            }
            _ => {}
        }
        if action == Action::ReportTraffic {
            let dropped = record.detail.get("dropped").and_then(|count| count.parse().ok());
            self.unreadable = self.unreadable.saturating_add(dropped.unwrap_or(0));
        }
        let is_mesh = hypothetical::is_mesh(action);
        let count: u64 = record.detail.get("count").filter(|_| is_mesh).and_then(|n| n.parse().ok()).unwrap_or(1);
        // A summary of traffic is written up to ten minutes after its last request.
        let end = record.detail.get("end_ms").filter(|_| is_mesh).and_then(|end| end.parse().ok());
        let time = end.map_or(time, Time);
        let calls = if is_mesh { mesh_calls(record, action) } else { api_calls(record, action) };
        let Some(calls) = calls else {
            self.unreadable = self.unreadable.saturating_add(count);
            return;
        };
        for (call, login) in calls {
            let Ok((_, _, resource)) = hypothetical::parse(&call.principal, call.action.name(), &call.resource) else {
                self.unreadable = self.unreadable.saturating_add(count);
                continue;
            };
            let namespace = match resource {
                // The record of traffic to a service under a path prefix names its namespace.
                policy::Resource::Service(_, None) => cli_common::input::values::namespace_of(&record.resource),
                other => other.namespace(),
            };
            if *parent == Scope::Cluster || namespace.as_ref() == parent.namespace() {
                let minute = time.0 - time.0 % 60_000;
                let (_, total) = self.calls.entry(call).or_default().entry((minute, login)).or_insert((time, 0));
                *total = total.saturating_add(count);
            }
        }
    }
}

fn granted_binding(record: &Record) -> Option<Binding> {
    let principal = Principal::parse(record.detail.get("grantee")?)?;
    let role = Role::parse(record.detail.get("role")?)?;
    Some(Binding { principal, role, scope: Scope::parse(&record.resource)? })
}

fn search(parent: &Scope) -> SearchRequest {
    let namespace = parent.namespace().map(ToString::to_string).unwrap_or_default();
    SearchRequest { namespace, ..Default::default() }
}

/// Returns the decisions that an API call needed, each with the time of the caller's login. The list is empty if
/// policies had no say in the call. Returns `None` if the record is not understood.
fn api_calls(record: &Record, action: Action) -> Option<Vec<(Call, Option<Time>)>> {
    let detail = |name: &str| record.detail.get(name).map(String::as_str);
    let principal = Principal::parse(&record.principal)?;
    let rejections = [Reason::CredentialRejected, Reason::TokenRejected, Reason::RateLimited];
    if !hypothetical::is_governed(&principal)
        || hypothetical::is_exempt(action)
        || rejections.iter().any(|reason| reason.as_str() == record.reason)
        // A stream has a second record for its end.
        || detail("stream").is_some_and(|stage| stage != "started")
        // A malformed call has no resource and is never authorized.
        || (record.resource.is_empty() && record.outcome != "allow")
    {
        return Some(Vec::new());
    }
    let recorded = RecordedContext::parse(&principal, detail("policy_context"))?;
    let context = hypothetical::attributes(&policy::Context {
        source_ip: record.source.parse::<SocketAddr>().ok().map(|source| source.ip().to_canonical()),
        credential: recorded.credential,
        is_token: recorded.is_token,
        mfa: recorded.mfa,
        risk: recorded.risk,
        device_compliant: recorded.device_compliant,
        recipient: recorded.recipient.clone(),
        ..policy::Context::default()
    });
    let call = |action: Action, resource: String| {
        let unrecorded = [
            ("posture", matches!(principal, Principal::Workload(_) | Principal::Agent(_))),
            ("vault", detail("route").is_some()),
            ("settings", action.kind() == ActionKind::Mutate || action.is_issuance()),
            (
                "encryption_context",
                matches!(action, Action::Encrypt | Action::Decrypt | Action::GenerateDataKey | Action::ReEncrypt),
            ),
        ];
        let call = Call {
            principal: record.principal.clone(),
            action,
            resource,
            groups: recorded.groups.iter().flatten().map(ToString::to_string).collect(),
            context: context.clone(),
            unrecorded: unrecorded.into_iter().filter_map(|(name, applies)| applies.then_some(name)).collect(),
            was_allowed: record.outcome != "deny",
        };
        (call, recorded.authenticated_at)
    };
    // A denied call that needed several permissions names the one that it lacked.
    if let Some((name, resource)) = detail("denied_action").zip(detail("denied_resource")) {
        // The search hides a resource outside the namespace, which that namespace's policies do not affect.
        if resource == "(another namespace)" {
            return Some(Vec::new());
        }
        let denied = Action::ALL.iter().copied().find(|action| action.name() == name)?;
        return Some(vec![call(policy::canonical_action(denied), resource.to_owned())]);
    }
    if action == Action::BatchWriteEntries {
        let parts = record.detail.iter().filter(|(name, _)| name.starts_with("changes"));
        let changes: String = parts.map(|(_, part)| part.as_str()).collect();
        let parse_change = |change: &str| {
            let (sign, rest) = change.split_at_checked(1)?;
            let action = match sign {
                "+" => Action::CreateEntry,
                "~" => Action::UpdateEntry,
                "-" => Action::DeleteEntry,
                _ => return None,
            };
            Some(call(action, format!("{}/entries/{}", record.resource, rest.split('=').next()?)))
        };
        return changes.split(' ').map(parse_change).collect();
    }
    let action = match (action, detail("view")) {
        (Action::Unmask, Some("partial")) => Action::UnmaskPartial,
        (Action::Unmask, Some("redacted")) => Action::UnmaskRedacted,
        _ => policy::canonical_action(action),
    };
    let mut calls = vec![call(action, decided_resource(action, &record.resource))];
    // A search that is limited to a namespace hides a destination outside it.
    let needs_encrypt = |to: &&str| *to != record.resource || detail("discloses").is_some();
    if let Some(destination) =
        detail("to").filter(|to| action == Action::ReEncrypt && to.starts_with("namespaces/")).filter(needs_encrypt)
    {
        calls.push(call(Action::Encrypt, destination.to_owned()));
    }
    Some(calls)
}

/// Returns the resource that policies saw for a record. A record can name something more specific, such as the scope of
/// a role binding.
fn decided_resource(action: Action, recorded: &str) -> String {
    let parts: Vec<&str> = recorded.split('/').collect();
    match parts.as_slice() {
        ["namespaces", namespace, kind @ ("keys" | "aliases" | "entries"), name, ..]
            if !matches!(action, Action::GrantRole | Action::RevokeRole) =>
        {
            format!("namespaces/{namespace}/{kind}/{name}")
        }
        ["namespaces", namespace, ..] => format!("namespaces/{namespace}"),
        _ => "cluster".to_owned(),
    }
}

/// Like [`api_calls`], for traffic that an agent reported.
fn mesh_calls(record: &Record, action: Action) -> Option<Vec<(Call, Option<Time>)>> {
    let detail = |name: &str| record.detail.get(name).map(String::as_str);
    let was_allowed = record.outcome == "allow" && detail("would_deny").is_none();
    // The agent rejects a quarantined peer, or one without a certificate, before it asks the policies.
    let is_rejected = detail("reason").is_some_and(|reason| !matches!(reason, "no_permit" | "overflow"));
    if !was_allowed && detail("policy").is_none() && is_rejected {
        return Some(Vec::new());
    }
    let address = detail("peer_address").and_then(|text| text.parse::<IpAddr>().ok());
    // The log replaces unusual characters with `?`, which a normalized path cannot contain, and the agent
    // truncates a long path at a character boundary.
    let path = detail("path").filter(|path| !path.contains('?') && path.len() + 4 <= TRAFFIC_TEXT_BYTES_MAX);
    let mut recorded = vec![("source_ip", address.map(|address| address.to_string()))];
    if action == Action::HttpRequest {
        recorded.push(("method", detail("method").map(str::to_owned)));
        recorded.push(("path", path.filter(|path| path.starts_with('/')).map(str::to_owned)));
    }
    let mut unrecorded = BTreeSet::from(["posture"]);
    unrecorded.extend(recorded.iter().filter(|(_, value)| value.is_none()).map(|(name, _)| *name));
    unrecorded.extend(detail("user").map(|_| "user"));
    // When an agent has too many distinct requests to count, it drops the address together with the port and user.
    if address.is_none() {
        unrecorded.extend(["port", "user"]);
    }
    recorded.push(("port", detail("port").filter(|port| port.parse::<u16>().is_ok()).map(str::to_owned)));
    let call = Call {
        principal: detail("peer")?.to_owned(),
        action,
        resource: detail("destination")?.to_owned(),
        groups: Vec::new(),
        context: recorded.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect(),
        unrecorded,
        was_allowed,
    };
    Some(vec![(call, None)])
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "namespaces/pay/keys/cards";
    const EDGE: &str = "peer=spiffe://td/ns/web/shop|destination=spiffe://td/ns/pay/api|peer_address=10.0.0.1";

    fn record(principal: &str, action: Action, resource: &str, outcome: &str, detail: &str) -> Record {
        let (outcome, reason) = outcome.split_once(' ').unwrap_or((outcome, ""));
        let pairs = detail.split('|').filter_map(|pair| pair.split_once('='));
        Record {
            principal: principal.into(),
            action: action.as_str().into(),
            resource: resource.into(),
            outcome: outcome.into(),
            reason: reason.into(),
            detail: pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            ..Record::default()
        }
    }

    /// Summarizes the requests that two copies of `record` give in the namespace `pay`.
    fn requests(record: &Record) -> String {
        let mut history = History::default();
        let parent = Scope::parse("namespaces/pay").expect("scope");
        history.add(record, &parent);
        history.add(record, &parent);
        let summarize = |(call, times): (&Call, &Occurrences)| {
            let count: u64 = times.values().map(|(_, count)| count).sum();
            let unrecorded: Vec<&str> = call.unrecorded.iter().copied().collect();
            let resource = call.resource.trim_start_matches("namespaces/");
            format!("{count} {} {resource} [{}]", call.action.name(), unrecorded.join(" "))
        };
        let unreadable = (history.unreadable > 0).then(|| format!("{} unreadable", history.unreadable));
        history.calls.iter().map(summarize).chain(unreadable).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn api_records_become_requests() {
        use Action as A;
        let decrypted = "2 Decrypt pay/keys/cards [encryption_context]";
        for (action, resource, outcome, detail, expected) in [
            (A::Sign, KEY, "deny PERMISSION_DENIED", "", "2 Sign pay/keys/cards []"),
            (A::BatchDecrypt, KEY, "allow", "items=9|contexts=0123456789", decrypted),
            (A::Decrypt, KEY, "allow", "context=hmac:0123", decrypted),
            (A::DecryptStream, KEY, "allow", "stream=started", decrypted),
            (A::DecryptStream, KEY, "allow", "stream=completed", ""),
            (
                A::BatchReEncrypt,
                KEY,
                "allow",
                "to=namespaces/pay/keys/new",
                "2 Encrypt pay/keys/new [encryption_context], 2 ReEncrypt pay/keys/cards [encryption_context]",
            ),
            (A::ReEncrypt, KEY, "allow", "to=(another namespace)", "2 ReEncrypt pay/keys/cards [encryption_context]"),
            (
                A::ReEncrypt,
                KEY,
                "deny NOT_FOUND",
                "denied_action=Encrypt|denied_resource=namespaces/pay/keys/new",
                "2 Encrypt pay/keys/new [encryption_context]",
            ),
            (A::GrantRole, KEY, "allow", "", "2 GrantRole pay [settings]"),
            (
                A::BatchWriteEntries,
                "namespaces/pay",
                "allow",
                "changes=-old +a|changes_02=pi=/ns/pay/api@-",
                "2 CreateEntry pay/entries/api [settings], 2 DeleteEntry pay/entries/old [settings]",
            ),
            (A::BatchWriteEntries, "namespaces/pay", "deny PERMISSION_DENIED", "", "2 unreadable"),
            (A::Decrypt, "namespaces/pay", "fail INVALID_CIPHERTEXT", "", "2 unreadable"),
            (A::Sign, KEY, "deny CREDENTIAL_REJECTED", "calls=5", ""),
            (A::Sign, "", "fail INVALID_ARGUMENT", "", ""),
            (A::Sign, "namespaces/web/keys/a", "allow", "", ""),
            (A::WhoAmI, "cluster", "allow", "", ""),
        ] {
            assert_eq!(requests(&record("operators/al", action, resource, outcome, detail)), expected, "{action:?}");
        }
        assert_eq!(requests(&record("nodes/1", A::RotateKey, KEY, "allow", "")), "");
    }

    #[test]
    fn mesh_records_become_requests_of_the_peer() {
        for (outcome, detail, expected) in [
            ("allow", "method=GET|path=/a|count=20", "40 HttpRequest spiffe://td/ns/pay/api [posture]"),
            ("deny", "method=GET|reason=no_permit", "2 HttpRequest spiffe://td/ns/pay/api [path posture]"),
            ("allow", "method=GET|path=/?|user=corp/al", "2 HttpRequest spiffe://td/ns/pay/api [path posture user]"),
            ("deny", "method=GET|path=/a|reason=quarantined", ""),
            ("allow", "would_deny=1|reason=quarantined", ""),
        ] {
            let record = record("agents/a", Action::HttpRequest, "", outcome, &format!("{EDGE}|{detail}"));
            assert_eq!(requests(&record), expected, "{detail}");
        }
        assert_eq!(requests(&record("agents/a", Action::TcpConnect, "", "allow", "count=3")), "6 unreadable");
    }
}
