//! The forms that create, rotate, disable and enable a key.

use axum::response::Response;
use proto::kms::v1::{
    Algorithm, CreateKeyRequest, Derivation, DisableKeyRequest, EnableKeyRequest, GetKeyRequest, Key, RotateKeyRequest,
};
use types::Action;

use super::{algorithm_name, requested_name};
use crate::pages::context::Context;
use crate::pages::failure::Failure;
use crate::pages::layout::Page;
use crate::pages::navigation::{KEYS, key_href, parent};
use crate::pages::view::{Field, Part, Tone, short_name};
use crate::public::not_found;

pub(crate) async fn create(context: Context) -> Response {
    let namespace = KEYS.namespace(&context);
    let mut failure = None;
    if context.is_post {
        match create_key(&context, &namespace).await {
            Ok(key) => {
                return context.redirect(&key_href(&key.name), &format!("Created key {}.", short_name(&key.name)));
            }
            Err(error) => failure = Some(error),
        }
    }
    let names: Vec<String> = algorithms().map(algorithm_name).collect();
    let name = context.field("name", "Name");
    let period = context.field("rotation_period", "Rotation period");
    let period = period.hint("Optional, for example 90d. Without it, the key does not rotate on a schedule.");
    let algorithm = Field::names("algorithm", "Algorithm", context.param("algorithm"), &names);
    let labels = Field::lines("labels", "Labels", context.param("labels"));
    let form = context
        .change_form("Create key", &format!("chancery key create --namespace {namespace}"), failure.as_ref())
        .hidden("ns", &namespace)
        .field(name.argument().hint("Lowercase letters, digits and hyphens, starting with a letter."))
        .field(algorithm.flag("--algorithm").hint("To encrypt, keep aes-256-gcm. To sign, select ed25519."))
        .field(period.flag("--rotation-period"))
        .field(labels.flag("--label").hint("Optional. One name=value pair on each line."))
        .cancel(&KEYS.href(&context));
    Page::detail(KEYS, "Create key", &format!("In namespace {namespace}."))
        .change(Vec::new(), form, failure.as_ref())
        .render(&context)
}

/// Asks to confirm a rotation or a change of state, and executes it.
pub(crate) async fn confirm(context: Context) -> Response {
    let (action, submit, consequence) = match context.param("change") {
        "rotate" => (
            Action::RotateKey,
            "Rotate key",
            Part::Text("A new version becomes the primary one. Older versions still decrypt and verify.".to_owned()),
        ),
        "disable" => (
            Action::DisableKey,
            "Disable key",
            Part::notice(
                Tone::Warning,
                "Every operation with this key will fail",
                "Applications cannot encrypt, decrypt, sign or verify with any version until you enable it again.",
            ),
        ),
        "enable" => (
            Action::EnableKey,
            "Enable key",
            Part::Text("Every caller that has access to this key can use its enabled versions again.".to_owned()),
        ),
        _ => return not_found(),
    };
    let name = requested_name(&context);
    let mut failure = None;
    if context.is_post {
        match change_key(&context, action).await {
            Ok(result) => return context.redirect(&key_href(&name), &result),
            Err(error) => failure = Some(error),
        }
    }
    let mut parts = vec![consequence];
    if action == Action::RotateKey
        && let Ok(key) = context.call(GetKeyRequest { name: name.clone() }).await
        && key.derivation() == Derivation::Convergent
    {
        let text = "After a rotation, lookups by ciphertext miss every stored value until it is rewrapped.";
        parts.push(Part::notice(Tone::Warning, "This key is convergent", text));
    }
    let [change, key, namespace] = ["change", "key", "ns"].map(|name| context.param(name));
    let command = format!("chancery key {change} {key} --namespace {namespace}");
    let form = context.change_form(submit, &command, failure.as_ref()).cancel(&key_href(&name));
    let form = if action == Action::DisableKey { form.dangerous() } else { form };
    Page::detail(KEYS, &format!("{submit} {key}?"), &name).change(parts, form, failure.as_ref()).render(&context)
}

async fn create_key(context: &Context, namespace: &str) -> Result<Key, Failure> {
    let algorithm = algorithms().find(|algorithm| algorithm_name(*algorithm) == context.param("algorithm"));
    let request = CreateKeyRequest {
        parent: parent(namespace),
        key_id: context.param("name").to_owned(),
        algorithm: algorithm.ok_or_else(|| Failure::invalid(Action::CreateKey, "select an algorithm"))?.into(),
        rotation_period: context.duration("rotation_period", Action::CreateKey)?,
        labels: context.pairs("labels", Action::CreateKey)?,
        request_id: context.request_id(),
        ..Default::default()
    };
    context.call(request).await
}

/// Executes the change, and returns its result in words.
async fn change_key(context: &Context, action: Action) -> Result<String, Failure> {
    let name = requested_name(context);
    let request_id = context.request_id();
    let short = context.param("key");
    match action {
        Action::RotateKey => {
            let key = context.call(RotateKeyRequest { name, request_id, ..Default::default() }).await?;
            Ok(format!("Rotated key {short}. Its primary version is now {}.", key.primary_version))
        }
        Action::DisableKey => {
            context.call(DisableKeyRequest { name, request_id, ..Default::default() }).await?;
            Ok(format!("Disabled key {short}."))
        }
        _ => {
            context.call(EnableKeyRequest { name, request_id, ..Default::default() }).await?;
            Ok(format!("Enabled key {short}."))
        }
    }
}

/// Returns the algorithms of the keys that the form can create, starting with the default.
fn algorithms() -> impl Iterator<Item = Algorithm> {
    let all = (1_i32..).map_while(|number| Algorithm::try_from(number).ok());
    all.filter(|algorithm| !matches!(algorithm, Algorithm::KmipAes | Algorithm::KmipSecretData))
}
