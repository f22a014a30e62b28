//! Builds audit records with the fields that a cluster writes (docs/spec/audit.md, docs/spec/mesh.md).
//!
//! Times are Unix milliseconds. Certificates and encryption contexts are numbers, from which their hashes are derived.

use std::net::IpAddr;
use std::rc::Rc;

use access::traffic::{Decision, Period, Tally};
use detect::{Event, Outcome};
use serde_json::{Value, json};
use types::{Action, Time};

use crate::random::mix;

pub(crate) const SECOND: u64 = 1_000;
pub(crate) const MINUTE: u64 = 60 * SECOND;
pub(crate) const HOUR: u64 = 60 * MINUTE;
pub(crate) const DAY: u64 = 24 * HOUR;
/// Midnight UTC on Monday, January 5, 2026.
pub(crate) const MONDAY: u64 = 1_767_571_200_000;
pub(crate) const TRUST_DOMAIN: &str = "example.org";

/// An audit record that has no position in a log yet.
pub(crate) struct Record(pub(crate) Event);

/// An identity with the address and credential that it currently uses.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) principal: Rc<str>,
    pub(crate) address: Option<IpAddr>,
    pub(crate) credential: String,
}

/// The name of a workload.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Workload {
    pub(crate) id: Rc<str>,
    pub(crate) namespace: Rc<str>,
    pub(crate) name: Rc<str>,
}

/// Requests between two workloads that an agent counts as equal.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Flow {
    pub(crate) certificate: u64,
    pub(crate) address: IpAddr,
    pub(crate) path: u64,
    pub(crate) is_denied: bool,
    pub(crate) peer: Rc<str>,
    pub(crate) destination: Workload,
}

impl Decision for Flow {
    type Pair = (Rc<str>, Rc<str>);

    fn pair(&self) -> Self::Pair {
        (Rc::clone(&self.peer), Rc::clone(&self.destination.id))
    }

    fn drop_path(&mut self) {
        self.path = 0;
    }

    fn bytes(&self) -> usize {
        640
    }
}

impl Record {
    pub(crate) fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.0.details.retain(|(other, _)| other != name);
        self.0.details.push((name.to_owned(), value.into()));
        self.0.details.sort_by(|a, b| a.0.cmp(&b.0));
        self
    }

    /// Encodes the record of a successful call as the audit log does.
    pub(crate) fn into_leaf(self, index: u64) -> String {
        let Event {
            at: Time(at), subject: principal, operation: action, resource, address, credential, details, ..
        } = self.0;
        let tag = |value: Value| if value.is_number() { json!({"count": value}) } else { json!({"text": value}) };
        let details = Value::Object(details.into_iter().map(|(name, value)| (name, tag(value))).collect());
        let source = address.map(|address| format!(r#","source":"{address}:50000""#)).unwrap_or_default();
        let start = format!(r#""v":1,"log":"node-1","index":{index},"at_ms":{at},"principal":"{principal}""#);
        let call =
            format!(r#""action":"{action}","resource":"{resource}","outcome":"allow"{source},"front_end":"grpc""#);
        format!(r#"{{{start},{call},"credential":"{credential}","detail":{details}}}"#)
    }

    /// Turns the record into that of a call that no policy permits.
    pub(crate) fn denied(self) -> Self {
        self.refused(Outcome::Deny, "PERMISSION_DENIED")
    }

    pub(crate) fn refused(mut self, outcome: Outcome, reason: &str) -> Self {
        self.0.outcome = outcome;
        self.0.reason = reason.to_owned();
        self.0.details.retain(|(name, _)| name != "policy");
        self
    }
}

impl Caller {
    /// Returns a caller that is not on the network, such as a node that does its own work.
    pub(crate) fn local(principal: &str) -> Self {
        Self { principal: principal.into(), address: None, credential: String::new() }
    }

    /// Returns an agent. The workloads on its host have other addresses in the same /24 network.
    pub(crate) fn agent(host: usize) -> Self {
        Self {
            principal: format!("agents/host-{host}").into(),
            address: Some(host_address(host, 1)),
            credential: format!("key:{:016x}", mix(host as u64 + 1)),
        }
    }

    pub(crate) fn call(&self, at: u64, action: Action, resource: &str) -> Record {
        // The state records what these changes removed.
        let removed = match action {
            Action::SetApprovalRules => Some(("old_required_approvals", 1.into())),
            Action::DeleteRule => Some(("weakened", "rule".into())),
            Action::DeleteIndicatorList => Some(("weakened", "indicators".into())),
            Action::DeleteCanary => Some(("weakened", "canary".into())),
            _ => None,
        };
        Record(Event {
            address: self.address,
            credential: self.credential.clone(),
            details: removed.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
            ..Event::call(Time(at), &self.principal, action.as_str(), resource)
        })
    }

    /// Returns the record of a single key operation.
    pub(crate) fn use_key(&self, at: u64, action: Action, key: &str, context: u64) -> Record {
        self.call(at, action, key).with("context", hash(context)).with("policy", "roles/key-user").with("version", 1)
    }

    /// Returns the record of a `Decrypt` for one context, or of a `BatchDecrypt` for several. Each has one ciphertext.
    pub(crate) fn decrypt(&self, at: u64, key: &str, mut contexts: Vec<u64>) -> Record {
        if let [context] = contexts.as_slice() {
            return self.use_key(at, Action::Decrypt, key, *context).with("sketch", sketch(&contexts));
        }
        let items = contexts.len();
        contexts.sort_unstable();
        contexts.dedup();
        let prefixes: String = contexts.iter().map(|context| format!("{:010x}", mix(*context) >> 24)).collect();
        self.call(at, Action::BatchDecrypt, key)
            .with("contexts", prefixes)
            .with("items", items)
            .with("outcomes", format!(".{items}"))
            .with("policy", "roles/key-user")
            .with("sketch", sketch(&contexts))
            .with("versions", format!("1:{items}"))
    }

    /// Returns the record of an X.509-SVID that this agent obtains.
    pub(crate) fn issue(&self, at: u64, workload: &Workload, certificate: u64, expires: u64) -> Record {
        self.call(at, Action::IssueSvid, &workload.resource("entries"))
            .with("certificate", hash(certificate))
            .with("not_after_ms", expires)
            .with("serial", serial(certificate))
            .with("spiffe_id", &*workload.id)
    }

    /// Like [`Self::report`], with the period of a summary.
    pub(crate) fn summarize(&self, at: u64, flow: &Flow, tally: &Tally) -> Record {
        let record = self.report(at, flow, tally.count);
        let Some(Period { start, end, peak, plateau }) = tally.period else { return record };
        record.with("start_ms", start.0).with("end_ms", end.0).with("peak", peak).with("plateau", plateau)
    }

    /// Returns the record of requests that this agent reports.
    pub(crate) fn report(&self, at: u64, flow: &Flow, count: u64) -> Record {
        let record = self
            .call(at, Action::HttpRequest, &flow.destination.resource("services"))
            .with("certificate", hash(flow.certificate))
            .with("count", count)
            .with("destination", &*flow.destination.id)
            .with("method", "POST")
            .with("path", format!("/v1/method-{}", flow.path))
            .with("peer", &*flow.peer)
            .with("peer_address", flow.address.to_string())
            .with("port", 8443);
        if flow.is_denied {
            return record.denied().with("reason", "no_permit");
        }
        let policy = format!("namespaces/{}/policies/mesh#1", flow.destination.namespace);
        record.with("policy", policy.as_str()).with("reason", policy)
    }
}

impl Workload {
    pub(crate) fn new(namespace: &str, name: &str) -> Self {
        let id = format!("spiffe://{TRUST_DOMAIN}/ns/{namespace}/{name}").into();
        Self { id, namespace: namespace.into(), name: name.into() }
    }

    /// Returns the resource that has the workload's name in a collection, such as `keys`.
    pub(crate) fn resource(&self, collection: &str) -> String {
        format!("namespaces/{}/{collection}/{}", self.namespace, self.name)
    }

    pub(crate) fn caller(&self, address: IpAddr, certificate: u64) -> Caller {
        let credential = format!("svid:{}", serial(certificate));
        Caller { principal: self.id.clone(), address: Some(address), credential }
    }
}

/// Returns an address in a host's network.
pub(crate) fn host_address(host: usize, last: u8) -> IpAddr {
    IpAddr::from([10, 1 + (host / 256) as u8, host as u8, last])
}

/// Returns the 64 hex digits that stand for the SHA-256 of a certificate or the HMAC of a context.
pub(crate) fn hash(value: u64) -> String {
    format!("{:016x}", mix(value)).repeat(4)
}

/// Returns the detail `sketch` for these ciphertexts.
pub(crate) fn sketch(ciphertexts: &[u64]) -> String {
    types::detection::format_sketch(&ciphertexts.iter().map(|number| mix(*number)).collect::<Vec<_>>())
}

fn serial(certificate: u64) -> String {
    format!("{certificate:016x}").repeat(2)
}
