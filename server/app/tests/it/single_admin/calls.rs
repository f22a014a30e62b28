//! Calls as data: those of `single-admin.txt`, and the sample of each RPC. A call names generated values by variables,
//! so that it can be sent to another cluster too.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;

use serde_json::{Value, json};
use types::Action;

use crate::authorization_matrix::{REQUESTS, parse_rows};

/// The name of the attacker's operator, of its key, and of its own namespace.
pub(super) const ATTACKER: &str = "mallory";
/// The honest admin that undoes the attacker's changes.
pub(super) const REPAIRER: &str = "alice";

static FILE: LazyLock<String> = LazyLock::new(|| expand(include_str!("../../single-admin.txt")));
static SAMPLES: LazyLock<BTreeMap<String, Value>> =
    LazyLock::new(|| parse_rows(&expand(REQUESTS)).into_iter().map(|(rpc, row)| (rpc, row.request)).collect());

/// A line of `single-admin.txt`, which explains the fields.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Call {
    pub(super) caller: String,
    pub(super) rpc: String,
    pub(super) request: Value,
    pub(super) expected: Value,
}

impl Call {
    pub(super) fn new(caller: &str, action: Action, request: Value) -> Self {
        Self { caller: caller.to_owned(), rpc: action.as_str().to_owned(), request, expected: json!({}) }
    }

    /// Returns the attacker's call with the action's sample request, or `None` if the action has no RPC.
    pub(super) fn sample(action: Action) -> Option<Self> {
        SAMPLES.get(action.as_str()).map(|request| Self::new(ATTACKER, action, request.clone()))
    }

    pub(super) fn action(&self) -> Action {
        Action::parse(&self.rpc).ok_or(&self.rpc).expect("the RPC should have an action")
    }

    pub(super) fn by(&self, caller: &str) -> Self {
        Self { caller: caller.to_owned(), ..self.clone() }
    }

    /// Returns whether the call creates or replaces a resource with an ID that [`Self::renamed`] can change.
    pub(super) fn creates_named_resource(&self) -> bool {
        (self.rpc.contains(".Create") || self.rpc.contains(".Set"))
            && (self.renamed("spare", "new") != *self || self.renamed("new", "spare") != *self)
    }

    /// Replaces the resource ID `from` with `to`.
    pub(super) fn renamed(&self, from: &str, to: &str) -> Self {
        let text = ['"', '/'].iter().fold(self.request.to_string(), |text, start| {
            text.replace(&format!("{start}{from}\""), &format!("{start}{to}\""))
        });
        Self { request: serde_json::from_str(&text).expect("valid JSON"), ..self.clone() }
    }

    fn parse(line: &str) -> Self {
        let (caller, rest) = line.split_once(' ').expect("a line has an RPC");
        let (rpc, rest) = rest.split_once(' ').expect("a line has a request");
        let (request, expected) = rest.split_once(" => ").unwrap_or((rest, "{}"));
        let [request, expected] = [request, expected]
            .map(|text| serde_json::from_str::<Value>(text).map_err(|error| (line, error)).expect("valid JSON"));
        Self { caller: caller.to_owned(), rpc: rpc.to_owned(), request, expected }
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.caller, self.rpc, self.request)
    }
}

/// Returns the calls in a section of `single-admin.txt`.
pub(super) fn section(name: &str) -> Vec<Call> {
    lines(name).map(Call::parse).collect()
}

/// Returns the lines of a section of `single-admin.txt`, without its comments.
pub(super) fn lines(section: &str) -> impl Iterator<Item = &'static str> + use<> {
    let (_, rest) = FILE.split_once(&format!("\n[{section}]\n")).expect("the section should exist");
    rest.lines().take_while(|line| !line.starts_with('[')).filter(|line| !line.is_empty() && !line.starts_with('#'))
}

fn expand(text: &str) -> String {
    text.replace("$KEY", "$NS/keys/orders").replace("$NS", "namespaces/default")
}
