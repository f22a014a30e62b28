//! The page that tries a key: it encrypts and decrypts, or signs and verifies.
//!
//! Data travels only in posted forms and in their responses, which no cache may store. The commands read it from files.

use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use proto::kms::v1::{
    DecryptRequest, DecryptResponse, EncryptRequest, EncryptResponse, GetKeyRequest, Key, Purpose, SignRequest,
    SignResponse, VerifyRequest,
};
use types::Action;

use super::{algorithm_name, requested_name};
use crate::pages::context::Context;
use crate::pages::failure::Failure;
use crate::pages::layout::Page;
use crate::pages::navigation::{KEYS, key_href, parent};
use crate::pages::view::{Field, Form, Link, Part, Section, Tone};

/// The values of the fields, of which each form has some.
#[derive(Default)]
struct Values {
    plaintext: String,
    ciphertext: String,
    context: String,
    message: String,
    signature: String,
    version: String,
}

pub(crate) async fn show(context: Context) -> Response {
    let title = format!("Try key {}", context.param("key"));
    let name = requested_name(&context);
    let key = match context.call(GetKeyRequest { name: name.clone() }).await {
        Ok(key) => key,
        Err(failure) => return Page::failed(KEYS, &title, &failure).render(&context),
    };
    let page = Page::detail(KEYS, &title, &name).actions([Link::new("View key", key_href(&name))]);
    let Some(actions) = actions(&key) else {
        let empty = Part::empty("This key cannot be tried here", "Use the command line.", "");
        return page.section(Section::dialog(vec![empty])).render(&context);
    };
    let requested = actions.into_iter().find(|action| context.is_post && action.name() == context.param("operation"));
    let param = |name: &str| if requested.is_some() { context.raw_param(name).to_owned() } else { String::new() };
    let mut values = Values {
        plaintext: param("plaintext"),
        ciphertext: param("ciphertext"),
        context: param("context") + &param("decryption_context"),
        message: param("message") + &param("signed_message"),
        signature: param("signature"),
        version: param("version"),
    };
    let mut result = Vec::new();
    let mut failure = None;
    if let Some(action) = requested {
        match execute(&context, action, &mut values).await {
            Ok(parts) => result = parts,
            Err(error) => {
                result = error.parts();
                failure = Some(error);
            }
        }
    }
    let sections = actions.map(|action| {
        let mut parts = if requested == Some(action) { std::mem::take(&mut result) } else { Vec::new() };
        parts.push(Part::Form(form(&context, action, &values).hidden("operation", action.name())));
        Section::new(action.name(), parts).half()
    });
    page.sections(sections).status_of(failure.as_ref()).render(&context)
}

/// Returns the two operations with which the page tries `key`, if it can. Vault's keys have other formats.
pub(super) fn actions(key: &Key) -> Option<[Action; 2]> {
    match key.purpose() {
        _ if algorithm_name(key.algorithm()).starts_with("vault-") => None,
        Purpose::EncryptDecrypt => Some([Action::Encrypt, Action::Decrypt]),
        Purpose::SignVerify => Some([Action::Sign, Action::Verify]),
        _ => None,
    }
}

fn form(context: &Context, action: Action, values: &Values) -> Form {
    let key = context.param("key");
    let namespace = context.param("ns");
    let form = |command: String| {
        context.change_form(action.name(), &format!("chancery {command} --namespace {namespace}"), None)
    };
    let pairs = |name: &'static str, label: &'static str| Field::lines(name, label, &values.context).flag("--context");
    match action {
        Action::Encrypt => form(format!("encrypt {key} --armor --in plaintext.txt"))
            .field(Field::text("plaintext", "Plaintext", &values.plaintext).required())
            .field(pairs("context", "Context").hint("Optional, and not secret. One name=value pair on each line.")),
        Action::Decrypt => form("decrypt --in ciphertext.txt".to_owned())
            .field(Field::lines("ciphertext", "Ciphertext", &values.ciphertext).required())
            .field(pairs("decryption_context", "Original context").hint("The pairs that were given to encrypt it.")),
        Action::Sign => form(format!("crypto sign {key} --in message.txt")).field(
            Field::text("message", "Message", &values.message).required().hint("No line break is added at its end."),
        ),
        _ => form(format!("crypto verify {key} --in message.txt"))
            .field(Field::text("signed_message", "Signed message", &values.message).required())
            .field(Field::text("signature", "Signature", &values.signature).required().flag("--signature-base64"))
            .field(Field::text("version", "Key version", &values.version).required().flag("--version")),
    }
}

/// Executes one operation and describes its result. Encrypting and signing fill in the other form.
async fn execute(context: &Context, action: Action, values: &mut Values) -> Result<Vec<Part>, Failure> {
    let name = requested_name(context);
    let message = values.message.clone().into_bytes();
    let invalid = |text: &str| Failure::invalid(action, text);
    let done = |verb: &str, version: u32, text: &str| {
        Part::notice(Tone::Good, &format!("{verb} with version {version}"), text)
    };
    Ok(match action {
        Action::Encrypt => {
            let plaintext = std::mem::take(&mut values.plaintext).into_bytes();
            let pairs = context.pairs("context", action)?;
            let request = EncryptRequest { name, plaintext, context: pairs, ..Default::default() };
            let EncryptResponse { ciphertext, version, .. } = context.call(request).await?;
            values.ciphertext = STANDARD.encode(ciphertext);
            vec![done("Encrypted", version, "The ciphertext is now in the Decrypt form.")]
        }
        Action::Decrypt => {
            let ciphertext = decode(&values.ciphertext).map_err(|_| invalid("this is not a ciphertext"))?;
            let parent = parent(context.param("ns"));
            let pairs = context.pairs("decryption_context", action)?;
            let request = DecryptRequest { parent, name, ciphertext, context: pairs, ..Default::default() };
            let DecryptResponse { plaintext, version, .. } = context.call(request).await?;
            match String::from_utf8(plaintext) {
                Ok(text) => vec![done("Decrypted", version, "The plaintext is:"), Part::Command(text)],
                Err(_) => vec![done("Decrypted", version, "The plaintext is not text. Use the command to get it.")],
            }
        }
        Action::Sign => {
            let request = SignRequest { name, message, ..Default::default() };
            let SignResponse { signature, version, .. } = context.call(request).await?;
            values.signature = STANDARD.encode(signature);
            values.version = version.to_string();
            vec![done("Signed", version, "The signature is now in the Verify form.")]
        }
        _ => {
            let signature = decode(&values.signature).map_err(|_| invalid("the signature is not base64"))?;
            let version = values.version.trim().parse().map_err(|_| invalid("the key version is not a number"))?;
            let request = VerifyRequest { name, version, message, signature, ..Default::default() };
            context.call(request).await?;
            vec![done("Verified", version, "The signature is valid.")]
        }
    })
}

/// Decodes base64 as the CLI does: in either alphabet, with or without padding, and with any line breaks.
fn decode(text: &str) -> Result<Vec<u8>, base64::DecodeError> {
    let text = text.split_whitespace().collect::<String>().replace('-', "+").replace('_', "/");
    STANDARD_NO_PAD.decode(text.trim_end_matches('='))
}
