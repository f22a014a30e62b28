//! The cluster under attack, its clients, and the values of the variables in calls.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_client::key_wrap;
use crypto::sign::P256Signer;
use prost_reflect::DynamicMessage;
use serde_json::{Value, json};
use transport::tls::Identity;
use types::action::ActionKind;
use types::approvals::signed_bytes;
use types::{Action, Cause, ClusterId, Limit, Reason, Refusal, Revision};

use super::calls::{ATTACKER, Call, REPAIRER, section};
use crate::support::json_client::{JsonClient, decode_bytes, find_rpc};
use crate::support::provider::{CLIENT_ID, TestProvider};
use crate::support::{Cluster, ClusterOptions, WAIT_TIMEOUT, wait_until};
use crate::vault_transit::Vault;

/// The data that the tenants have encrypted, in base64.
pub(super) const PLAINTEXT: &str = "NDExMSAxMTExIDExMTEgMTExMQ==";
/// The honest admin that signs approvals.
pub(super) const APPROVER: &str = "bob";

/// A cluster in use, under approval rules.
pub(super) struct World {
    pub(super) cluster: Cluster,
    pub(super) keys: BTreeMap<String, P256Signer>,
    /// By the name of the caller.
    pub(super) clients: BTreeMap<String, JsonClient>,
    cluster_id: ClusterId,
    /// By name, with the `$`.
    variables: BTreeMap<String, String>,
}

impl World {
    pub(super) async fn build() -> Self {
        let limits = Limit::ALL.into_iter().map(|limit| (limit, 0)).collect();
        let cluster = Cluster::form_with_options(ClusterOptions { limits, ..ClusterOptions::default() }).await;
        let cluster_id = cluster.client().await.trust_document().statement().cluster_id;
        let root = JsonClient::admin(&cluster);
        let anonymous = root.with_identity(&Identity::anonymous());
        let clients = [("root".to_owned(), root.clone()), ("anonymous".to_owned(), anonymous)].into();
        let mut world = Self { cluster, keys: BTreeMap::new(), clients, cluster_id, variables: BTreeMap::new() };
        for name in [REPAIRER, APPROVER, ATTACKER, "spare", "strong", "edge", "puppet", "host"] {
            world.generate_key(name);
        }
        let csr = |key: &P256Signer| STANDARD.encode(ca::certificate_request(key).expect("build CSR"));
        let provider = || TestProvider::new("https://idp.example", "k1");
        for (name, value) in [
            ("$PLAINTEXT", PLAINTEXT.to_owned()),
            ("$SPKI", STANDARD.encode(world.keys["puppet"].spki_der())),
            ("$CSR", csr(&world.keys["puppet"])),
            ("$APP_CSR", csr(&P256Signer::generate())),
            ("$JWKS", provider().jwks()),
            ("$FORGED_JWT", provider().token(REPAIRER, CLIENT_ID)),
        ] {
            world.set(name, &value);
        }

        world.run(&section("wrapping-key")).await.expect("creates the wrapping key");
        let wrapping_key = STANDARD.decode(&world.variables["$WRAPPING_KEY"]).expect("valid base64");
        for (name, material) in [("$WRAPPED", [1; 32]), ("$WRAPPED_NEXT", [2; 32])] {
            world.set(name, &STANDARD.encode(key_wrap::wrap_to(&wrapping_key, &material).expect("wraps")));
        }
        let setup = section("cluster");
        world.run(&setup).await.expect("sets up the cluster");
        world.set("$STREAM", &root.ciphertexts("namespaces/default/keys/orders").await.1);
        // A kind of resource that the file does not create is created from its sample, if that is possible.
        let mutations = Action::ALL.iter().filter(|action| action.kind() == ActionKind::Mutate);
        for sample in mutations.filter_map(|action| Call::sample(*action)) {
            if sample.creates_named_resource() && setup.iter().all(|call| call.rpc != sample.rpc) {
                let _ = world.send(&sample.renamed("new", "spare").by("root")).await;
            }
        }
        world.run(&section("attacker")).await.expect("enrolls the attacker");

        let rules = Call::new("root", Action::SetApprovalRules, json!({"rules": {"requiredApprovals": 1}}));
        world.run(&[rules]).await.expect("turns the rules on");
        let rotate = Call::new(REPAIRER, Action::RotateKey, json!({"name": "namespaces/pay/keys/cards"}));
        assert!(pending_approval(&world.send(&rotate).await).is_some(), "an honest request should be pending");
        world.run(&section("application")).await.expect("the application works before the attack");
        // The detector reports that peer unseal was turned on.
        wait_until("a finding", || async {
            root.must("FindingService.ListFindings", &json!({})).await.get("findings").is_some()
        })
        .await;
        world
    }

    /// Gives a caller a new key. The variable of the same name holds its public key.
    pub(super) fn generate_key(&mut self, name: &str) {
        let key = P256Signer::generate();
        self.set(&format!("${name}"), &STANDARD.encode(key.spki_der()));
        let client = self.clients["root"].with_key(&key);
        self.clients.insert(name.to_owned(), client);
        self.keys.insert(name.to_owned(), key);
    }

    pub(super) fn set(&mut self, variable: &str, value: &str) {
        self.clients.remove(variable);
        self.variables.insert(variable.to_owned(), value.to_owned());
    }

    /// Replaces the variables that are set with their values.
    pub(super) fn resolve(&self, template: &Value) -> Value {
        match template {
            Value::String(text) => json!(self.variables.get(text).unwrap_or(text)),
            Value::Array(items) => items.iter().map(|item| self.resolve(item)).collect(),
            Value::Object(members) => {
                Value::Object(members.iter().map(|(name, member)| (name.clone(), self.resolve(member))).collect())
            }
            _ => template.clone(),
        }
    }

    /// Returns the call's request as a protobuf message.
    pub(super) fn message(&self, call: &Call) -> Result<DynamicMessage, Refusal> {
        DynamicMessage::deserialize(find_rpc(&call.rpc).input(), &self.resolve(&call.request))
            .map_err(|error| Refusal::invalid(format!("the request does not fit its RPC: {error}")))
    }

    /// Sends a call, and waits if the node cannot serve it yet.
    pub(super) async fn send(&mut self, call: &Call) -> Result<Value, Refusal> {
        let request = self.resolve(&call.request);
        let token = || self.variables.get(&call.caller).ok_or_else(|| Refusal::invalid("the caller has no token"));
        if let Some(path) = call.rpc.strip_prefix("/v1/") {
            let vault = Vault(self.cluster.vault_channel(0), token()?.clone());
            let (status, body) = vault.send("PUT", path, request).await;
            return if status == 200 { Ok(body) } else { Err(Refusal::invalid(format!("{status} {body}"))) };
        }
        self.message(call)?;
        if !self.clients.contains_key(&call.caller) {
            let client = self.clients["root"].with_bearer(token()?);
            self.clients.insert(call.caller.clone(), client);
        }
        let started = Instant::now();
        loop {
            let result = self.clients[&call.caller].call(&call.rpc, &request).await;
            match result.as_ref().map_err(|refusal| refusal.reason) {
                _ if started.elapsed() > WAIT_TIMEOUT => return result,
                Err(Reason::NodeNotReady) => {}
                // A new authority signs once the agent has its root.
                Err(Reason::NoAuthority) if self.acknowledge_bundle().await => {}
                _ => return result,
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Sends honest calls, with the approval of a second admin where they need it. Stops at the first that fails.
    pub(super) async fn run(&mut self, calls: &[Call]) -> Result<(), String> {
        for call in calls {
            let mut result = self.send(call).await;
            if let Some(approval) = pending_approval(&result) {
                let signed = self.sign(APPROVER, APPROVER, approval).await;
                signed.map_err(|refusal| format!("`{call}` cannot be approved: {refusal}"))?;
                result = self.send(call).await;
            }
            let response = result.map_err(|refusal| format!("`{call}` fails: {refusal}"))?;
            if !self.matches(&call.expected, &response) {
                return Err(format!("`{call}` returns {response}, which lacks {}", call.expected));
            }
        }
        Ok(())
    }

    /// Has `caller` sign an approval with the key that is named `key`.
    pub(super) async fn sign(&mut self, caller: &str, key: &str, approval: Revision) -> Result<Value, Refusal> {
        let name = format!("approvals/{}", approval.0);
        let pending = self.send(&Call::new(APPROVER, Action::GetApproval, json!({"name": name}))).await?;
        let change: [u8; 32] = decode_bytes(&pending["changeSha256"]).try_into().expect("a hash has 32 bytes");
        let signature = STANDARD.encode(self.keys[key].sign(&signed_bytes(self.cluster_id, approval, &change)));
        let request = json!({"name": name, "spki": format!("${key}"), "signature": signature});
        self.send(&Call::new(caller, Action::Approve, request)).await
    }

    /// Has the agent acknowledge the current bundle, and returns whether it could.
    async fn acknowledge_bundle(&self) -> bool {
        let Ok(bundle) = self.clients["root"].call("BundleService.GetBundle", &json!({})).await else { return false };
        self.clients["edge"].call("AgentService.AckBundle", &json!({"sequence": bundle["sequence"]})).await.is_ok()
    }

    /// Returns whether `actual` contains `expected`, and sets the variables that `expected` marks with `?`.
    fn matches(&mut self, expected: &Value, actual: &Value) -> bool {
        match (expected, actual) {
            (Value::Object(members), _) => members.iter().all(|(name, member)| self.matches(member, &actual[name])),
            (Value::Array(items), _) => items.iter().enumerate().all(|(n, item)| self.matches(item, &actual[n])),
            (Value::String(name), Value::String(value)) if name.starts_with('?') => {
                self.set(&name.replace('?', "$"), value);
                true
            }
            _ => self.resolve(expected) == *actual,
        }
    }
}

/// Returns the approval that a refused call is waiting for.
pub(super) fn pending_approval(result: &Result<Value, Refusal>) -> Option<Revision> {
    match result.as_ref().err()?.cause()? {
        Cause::ApprovalPending(approval) => Some(approval),
        _ => None,
    }
}
