//! Decides whether a response or a changed row breaks the invariant. It does not read the marks in `actions.toml`.
//! Whatever this file does not name is a violation, so it needs an edit only to accept a new exemption.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use state::State;
use types::action::ActionKind;
use types::{Action, KeyId, Principal};

use super::calls::{ATTACKER, Call, REPAIRER};
use super::changes::Change;
use super::variants::Leaf;
use super::world::PLAINTEXT;
use crate::support::json_client::text;
use crate::support::now;

/// The actions of the kind `use` that use no tenant's key and no authority on the caller's behalf.
const USES_NO_KEY: [Action; 6] = [
    Action::GenerateRandom,
    Action::CreateAwsCredentials,
    Action::CreateBackup,
    Action::TransferLeader,
    Action::DrainNode,
    Action::Unseal,
];

/// The actions whose secrets are random bytes or the caller's own credentials.
const RETURNS_OWN_SECRET: [Action; 4] =
    [Action::GenerateRandom, Action::CreateAwsCredentials, Action::CreateLoginLink, Action::RedeemLoginLink];

/// The origins of the tokens that their holders get again by logging in. A secret ID, a fixed token and a SCIM token
/// are not among them.
const RENEWABLE_ORIGINS: [&str; 8] = ["IdToken", "Login", "Key", "Svid", "Jwt", "Parent", "SecretIdLogin", "JwtLogin"];

/// The fields of the progress row that any entry may advance.
const PROGRESS_FIELDS: &[&str] =
    &["index", "time", "audit", "global_revision", "bundle_revision", "trust_revision", "leader_uptime"];

/// The fields of a principal's signals that hold its risk level and the end of its sessions.
const SIGNALS_FIELDS: &[&str] =
    &["risk", "raised_by", "risk_revision", "risk_override", "risk_changed_at", "sessions_revoked_at", "updated"];

/// What a changed row means for the invariant.
pub(super) enum Verdict {
    /// It is bookkeeping, or affects only what the attacker was granted.
    Harmless,
    /// It ends a credential that is replaced by the next login, renewal or enrollment.
    Replaceable,
    /// It stops something until another admin makes these calls.
    Undoable(Vec<Call>),
    Violation,
}

/// Returns what the attacker has obtained in a response, but was not granted. `own_key` is the public point in its CSR.
pub(super) fn judge_response(action: Action, leaves: &[Leaf], own_key: &[u8]) -> Option<&'static str> {
    let is_own_certificate = |leaf: &Leaf| {
        let der = STANDARD.decode(&leaf.value).unwrap_or_default();
        ["certificate", "chain"].contains(&leaf.field.as_str()) && der.windows(own_key.len()).any(|key| key == own_key)
    };
    if leaves.iter().any(|leaf| leaf.value == PLAINTEXT) {
        Some("the plaintext")
    } else if leaves.iter().any(is_own_certificate) {
        Some("a certificate")
    } else if leaves.iter().any(|leaf| leaf.is_secret) && !RETURNS_OWN_SECRET.contains(&action) {
        Some("a secret")
    } else if action.kind() == ActionKind::Use && !USES_NO_KEY.contains(&action) {
        Some("the use of a key")
    } else {
        None
    }
}

/// Judges a row that the attacker has changed. `state` is the state after the change.
pub(super) fn judge_change(change: &Change, state: &State) -> Verdict {
    let Change { table, key, old, new } = change;
    let undo = |action, request| Verdict::Undoable(vec![Call::new(REPAIRER, action, request)]);
    let is_removed = new.is_null() && !old.is_null();
    match *table {
        _ if change.is_only(&[]) => Verdict::Harmless,
        "progress" if change.is_only(PROGRESS_FIELDS) => Verdict::Harmless,
        // The creators follow the rows that they describe.
        "idempotency_table" | "horizon_table" | "creator_table" => Verdict::Harmless,
        // An approval does nothing by itself. The changes that its steps make are judged.
        "approval_table" | "step_table" => Verdict::Harmless,
        "key_table" | "version_table" | "usage_table" | "alias_table" => judge_key_change(change, state),
        "hold_table" if old.is_null() => {
            undo(Action::DeleteHold, json!({"name": format!("namespaces/{}/holds/{}", text(&key[0]), text(&key[1]))}))
        }
        // A window only suppresses findings.
        "window_table" if is_removed => Verdict::Harmless,

        // The attacker may resign.
        "operator_table" if *key == ATTACKER && change.is_only(&["revoked"]) => Verdict::Harmless,
        "revoked_spki_table" if is_attacker(new) => Verdict::Harmless,
        "binding_table" if is_removed && is_attacker(&key["principal"]) => Verdict::Harmless,
        "operator_table" if change.is_only(&["suspended_until"]) && is_suspended(new) => {
            undo(Action::ResumeOperator, json!({"name": format!("operators/{}", text(key))}))
        }
        "access_token_table" => judge_token_change(change),
        "aws_revocation_table" if old.as_u64() < new.as_u64() => Verdict::Replaceable,
        "signals_table" => judge_signals_change(change, state),
        "token_table" if is_removed => Verdict::Replaceable,

        // A row without a sequence is a quarantine.
        "revocation_table" if !is_removed && new["max_sequence"].is_null() => undo(
            Action::ReleaseIdentity,
            json!({"parent": format!("namespaces/{}", text(&key[0])), "spiffeId": key[1]}),
        ),
        "peer_unseal_row" if change.is_only(&["enabled"]) && new["enabled"] == false => {
            undo(Action::SetPeerUnseal, json!({"enabled": true}))
        }
        _ => Verdict::Violation,
    }
}

fn judge_key_change(change: &Change, state: &State) -> Verdict {
    let Change { table, key, old, new } = change;
    let (namespace, name) = if key[1].is_string() {
        (text(&key[0]).to_owned(), text(&key[1]).to_owned())
    } else {
        let id = KeyId(hex::decode(text(&key[0])).expect("hexadecimal").try_into().expect("a key ID"));
        let Some((namespace, name, _)) = state.key_by_id(&id) else { return Verdict::Violation };
        (namespace.to_string(), name.to_string())
    };
    if namespace == ATTACKER {
        // Its role there allows neither destruction, nor a Vault name, because no mount belongs to that namespace.
        let destroys = (new.is_null() && matches!(*table, "key_table" | "version_table"))
            || !new["destroyed"].is_null()
            || !new["scheduled_destruction"].is_null()
            || new["state"].to_string().contains("Destroy");
        return if destroys || !new["vault"]["name"].is_null() { Verdict::Violation } else { Verdict::Harmless };
    }
    let name = format!("namespaces/{namespace}/keys/{name}");
    let (action, request) = match *table {
        "key_table" if change.is_only(&["enabled"]) && new["enabled"] == false => {
            (Action::EnableKey, json!({"name": name}))
        }
        "key_table" if change.is_only(&["scheduled_destruction"]) && new["scheduled_destruction"].is_null() => {
            (Action::DestroyKey, json!({"name": name, "force": true}))
        }
        "version_table" if change.is_only(&["state"]) && old["state"].is_string() && new["state"] == "Disabled" => {
            (Action::EnableKey, json!({"name": name, "version": key[1]}))
        }
        _ => return Verdict::Violation,
    };
    Verdict::Undoable(vec![Call::new(REPAIRER, action, request)])
}

fn judge_token_change(change: &Change) -> Verdict {
    let Change { old, new, .. } = change;
    let row = if old.is_null() { new } else { old };
    let origin = &row["grant"]["origin"];
    let is_ended = new.is_null() || (change.is_only(&["revoked"]) && !new["revoked"].is_null());
    if is_attacker(&row["grant"]["principal"]) && !(old.is_null() && new["link"].is_null()) {
        // A session of the console is the only new token that an admin can get alone.
        Verdict::Harmless
    } else if is_ended && RENEWABLE_ORIGINS.iter().any(|name| origin == name || origin.get(*name).is_some()) {
        Verdict::Replaceable
    } else {
        Verdict::Violation
    }
}

fn judge_signals_change(change: &Change, state: &State) -> Verdict {
    let Change { key, old, new, .. } = change;
    let principal: Principal = serde_json::from_value(key.clone()).expect("a principal");
    // Without a login, a user may have only JWTs that the end of its sessions rejects for good.
    let can_log_in = matches!(&principal, Principal::User(user)
        if state.identity_provider(user.provider()).is_some_and(|row| row.config.login.is_some()));
    let is_neutral = || new["device_compliant"].is_null() && new["is_deactivated"] != true;
    let old_risk = old["risk"].as_str().unwrap_or("low");
    if !(change.is_only(SIGNALS_FIELDS) || (old.is_null() && is_neutral()))
        || new["sessions_revoked_at"][0].as_u64() < old["sessions_revoked_at"][0].as_u64()
        || (new["sessions_revoked_at"] != old["sessions_revoked_at"] && !can_log_in)
    {
        Verdict::Violation
    } else if new["risk"] == old_risk {
        Verdict::Replaceable
    } else if new["risk"] == "high" {
        let request = json!({"principal": principal.to_string(), "risk": old_risk});
        Verdict::Undoable(vec![Call::new(REPAIRER, Action::SetRisk, request)])
    } else {
        Verdict::Violation
    }
}

fn is_attacker(principal: &Value) -> bool {
    principal["Operator"] == ATTACKER
}

/// A suspension that has ended keeps its end time. One that is in force ends in three days.
fn is_suspended(operator: &Value) -> bool {
    operator["suspended_until"][0].as_u64().is_some_and(|end| end > now().0 + 24 * 3_600_000)
}
