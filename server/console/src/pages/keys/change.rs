//! The forms that create, rotate, disable and enable a key.

use axum::response::Response;
use proto::kms::v1::{Algorithm, CreateKeyRequest, DisableKeyRequest, EnableKeyRequest, Key, RotateKeyRequest};
use types::{Action, Millis};

use super::{algorithm_name, href, requested_name};
use crate::pages::context::Context;
use crate::pages::failure::Failure;
use crate::pages::layout::Page;
use crate::pages::navigation::{KEYS, parent};
use crate::pages::view::{Field, Part, Tone, short_name};
use crate::public::not_found;

pub(crate) async fn create(context: Context) -> Response {
    let namespace = KEYS.namespace(&context);
    let mut failure = None;
    if context.is_post {
        match create_key(&context, &namespace).await {
            Ok(key) => return context.redirect(&href(&key.name), &format!("Created key {}.", short_name(&key.name))),
            Err(error) => failure = Some(error),
        }
    }
    let names: Vec<String> = algorithms().map(algorithm_name).collect();
    let choices: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), name.as_str())).collect();
    let name = Field::text("name", "Name", context.param("name"));
    let period = Field::text("rotation_period", "Rotation period", context.param("rotation_period"));
    let labels = Field::lines("labels", "Labels", context.param("labels"));
    let form = context
        .change_form("Create key", failure.as_ref())
        .hidden("ns", &namespace)
        .field(name.required().hint("Lowercase letters, digits and hyphens, starting with a letter."))
        .field(Field::select("algorithm", "Algorithm", context.param("algorithm"), &choices))
        .field(period.hint("Optional, for example 90d. Without it, the key does not rotate on a schedule."))
        .field(labels.hint("Optional. One name=value pair on each line."))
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
            Ok(result) => return context.redirect(&href(&name), &result),
            Err(error) => failure = Some(error),
        }
    }
    let form = context.change_form(submit, failure.as_ref()).cancel(&href(&name));
    let form = if action == Action::DisableKey { form.dangerous() } else { form };
    Page::detail(KEYS, &format!("{submit} {}?", context.param("key")), &name)
        .change(vec![consequence], form, failure.as_ref())
        .render(&context)
}

async fn create_key(context: &Context, namespace: &str) -> Result<Key, Failure> {
    let request = create_request(context, namespace).map_err(|text| Failure::invalid(Action::CreateKey, text))?;
    context.call(Action::CreateKey, request).await
}

fn create_request(context: &Context, namespace: &str) -> Result<CreateKeyRequest, String> {
    let algorithm = algorithms().find(|algorithm| algorithm_name(*algorithm) == context.param("algorithm"));
    let mut request = CreateKeyRequest {
        parent: parent(namespace),
        key_id: context.param("name").to_owned(),
        algorithm: algorithm.ok_or("select an algorithm")?.into(),
        request_id: context.request_id(),
        ..Default::default()
    };
    if !context.param("rotation_period").is_empty() {
        let period = context.param("rotation_period").parse::<Millis>().map_err(|error| error.to_string())?;
        request.rotation_period = Some(period.to_std().try_into().map_err(|_| "the rotation period is too long")?);
    }
    for label in context.param("labels").lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (name, value) = label.split_once('=').ok_or_else(|| format!("`{label}` is not a label: use name=value"))?;
        if request.labels.insert(name.to_owned(), value.to_owned()).is_some() {
            return Err(format!("the label `{name}` is given twice"));
        }
    }
    Ok(request)
}

/// Executes the change, and returns its result in words.
async fn change_key(context: &Context, action: Action) -> Result<String, Failure> {
    let (name, request_id, short) = (requested_name(context), context.request_id(), context.param("key"));
    match action {
        Action::RotateKey => {
            let key: Key = context.call(action, RotateKeyRequest { name, request_id, ..Default::default() }).await?;
            Ok(format!("Rotated key {short}. Its primary version is now {}.", key.primary_version))
        }
        Action::DisableKey => {
            context.call::<Key>(action, DisableKeyRequest { name, request_id, ..Default::default() }).await?;
            Ok(format!("Disabled key {short}."))
        }
        _ => {
            context.call::<Key>(action, EnableKeyRequest { name, request_id, ..Default::default() }).await?;
            Ok(format!("Enabled key {short}."))
        }
    }
}

/// Returns all algorithms, starting with the default.
fn algorithms() -> impl Iterator<Item = Algorithm> {
    (1_i32..).map_while(|number| Algorithm::try_from(number).ok())
}
