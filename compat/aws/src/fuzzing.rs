//! Entry points for `tests/fuzz/`. Each returns what it parsed, and the fuzz target checks the invariants.

use gateway::aws::{Account, KeyResource};
use http::request::Parts;
pub use kernel::pipeline::bearer::{decode_aws_session as decode_session, encode_aws_session as encode_session};
use serde_json::{Value, json};
use types::{Millis, Time};

use crate::arn::{KeyReference, aws_alias_name};
use crate::error::Error;
use crate::fields::{Fields, blob};
use crate::{sigv4, sts};

/// Returns whether a request to KMS was signed with `secret`, and everything in it that selects what the server does.
/// `request` is `METHOD URI`, one header per line, an empty line and the body.
///
/// # Errors
/// Returns the name of the error, or `BadRequest` if the request is not HTTP.
pub fn signed_request(request: &str, secret: &str, now: Time) -> Result<(bool, String), &'static str> {
    let (head, body) = split_request(request).ok_or("BadRequest")?;
    let signature = sigv4::parse(&head, body.as_bytes(), "kms", now).map_err(|error| error.name)?;
    let target = head.headers.get("x-amz-target");
    let mut query: Vec<_> = form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes()).collect();
    query.sort();
    Ok((signature.is_signed_with(secret), format!("{} {target:?} {query:?} {body}", head.method)))
}

/// Parses a `KeyId`, and formats its account, if it is an ARN, and its resource.
#[must_use]
pub fn key_reference(text: &str) -> Option<(Option<String>, String)> {
    let KeyReference { account, resource, .. } = KeyReference::parse(text).ok()?;
    let account = account.map(|account| match account {
        Account::Number(number) => format!("{number:012}"),
        Account::Name(name) => name.to_string(),
    });
    let resource = match resource {
        KeyResource::Id(id) => format!("key/{}", kms::aws::key_uuid(id)),
        KeyResource::Name(name) => format!("key/{name}"),
        KeyResource::Alias(name) => aws_alias_name(name.as_str()),
    };
    Some((account, resource))
}

/// Reads one member of each type from a KMS request. A member that was refused is `null`.
#[must_use]
pub fn members(body: &[u8]) -> Option<Value> {
    let mut fields = Fields::parse(body).ok()?;
    Some(json!({
        "KeyId": fields.key("KeyId").ok().map(|reference| reference.text),
        "Plaintext": fields.blob("Plaintext", 16).ok().map(|bytes| blob(&bytes)),
        "EncryptionContext": fields.context("EncryptionContext").ok().filter(|pairs| !pairs.is_empty()),
        "TagKeys": fields.strings("TagKeys").ok(),
        "DryRun": fields.bool("DryRun").ok().filter(|is_set| *is_set),
        "Limit": fields.number("Limit", 1..=1_000).ok(),
        "Tags": fields.tags().ok(),
    }))
}

/// Parses an AssumeRoleWithWebIdentity request, and returns its role, token and lifetime.
///
/// # Errors
/// Returns the XML of the error.
pub fn web_identity(query: &str, body: &[u8]) -> Result<(String, String, Option<Millis>), String> {
    let parsed = sts::Form::parse(query, body).and_then(|form| form.action().and(form.into_web_identity()));
    parsed.map(|parsed| (parsed.role, parsed.token, parsed.ttl)).map_err(|error| sts::encode(Err(error), "id").1)
}

/// Returns the XML of an STS error with this message.
#[must_use]
pub fn sts_error(message: &str) -> String {
    sts::encode(Err(Error::invalid(message)), "id").1
}

fn split_request(request: &str) -> Option<(Parts, &str)> {
    let (head, body) = request.split_once("\n\n")?;
    let mut lines = head.lines();
    let (method, uri) = lines.next()?.split_once(' ')?;
    let mut builder = http::Request::builder().method(method).uri(uri);
    for line in lines {
        let (name, value) = line.split_once(':')?;
        builder = builder.header(name, value.trim_ascii());
    }
    Some((builder.body(()).ok()?.into_parts().0, body))
}
