//! Fuzz targets for the AWS KMS API: request signatures, key IDs, JSON members, STS forms and session tokens.

use std::collections::BTreeSet;

use ::server::fuzzing::aws as entry;
use ::state::{AwsSession, TokenOrigin, codec};
use ::types::{Authentication, Millis, NamespaceName, Principal, Revision, SpkiHash, Time};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

use super::{json_elements, text, text_seeds};
use crate::Target;

/// A request with a Signature Version 4.
pub(super) const SIGNATURE: Target = Target::new("aws-signature", signature, || {
    assert!(signed_requests().all(|request| signed_content(request).is_some()), "seeds should verify");
    text_seeds(&signed_requests().collect::<Vec<_>>())
})
.tokens(&[
    b"\nX-Amz-Target: a",
    b"\nDate: ",
    b";x-amz-target",
    b"https://kms.test:8443",
    b"?Action=a",
    b"%2B",
    b"%26",
]);

/// The value of `KeyId`.
pub(super) const KEY_ID: Target = Target::new("aws-key-id", key_id, || {
    text_seeds(&[
        "arn:aws:kms:xx-chancery-1:012345678901:key/00112233-4455-4677-8899-aabbccddeeff",
        "arn:aws:kms::pay:alias/team/Orders_v1",
        "00112233-4455-4677-8899-aabbccddeeff",
        "alias/-",
        "orders",
    ])
})
.tokens(&[b"arn:", b"key/", b"alias/"]);

/// The body of a KMS request.
pub(super) const MEMBERS: Target = Target::new("aws-members", members, || {
    text_seeds(&[
        r#"{"KeyId":"alias/a","Plaintext":"aGk=","EncryptionContext":{"a":"b"},"DryRun":true}"#,
        r#"{"Tags":[{"TagKey":"A b","TagValue":"c=d"},{"TagKey":"e","TagValue":""}],"TagKeys":["f"],"Limit":1000}"#,
    ])
})
.tokens(&[b"null", b"4294967297", b"\\u0000", b"1.0"]);

/// The query and the body of an STS request, separated by a newline.
pub(super) const STS: Target = Target::new("aws-sts", sts, || {
    text_seeds(&[
        "\nAction=AssumeRoleWithWebIdentity&RoleArn=arn:aws:iam::pay:role/self&WebIdentityToken=a.b.c%0A",
        "Action=AssumeRoleWithWebIdentity&DurationSeconds=900\nRoleArn=arn:aws:iam::pay:role/ci&WebIdentityToken=a",
        "Action=AssumeRoleWithWebIdentity\n%3C/Message%3E%26%00=a",
    ])
})
.tokens(&[b"&Policy=a", b"&DurationSeconds=", b"43201", b"18446744073709552516", b"]]>", b"\xef\xbf\xbf"]);

/// The part of a session token that describes the session, or the bytes that it encodes.
pub(super) const SESSION: Target = Target::new("aws-session", session, || {
    let origins = [TokenOrigin::Key(SpkiHash([1; 32])), TokenOrigin::Jwt { key_id: "a".to_owned() }];
    let sessions = origins.map(|origin| AwsSession {
        principal: Principal::parse("users/corp/alice").unwrap(),
        authentication: Authentication { external_groups: BTreeSet::from(["a".to_owned()]), ..Default::default() },
        origin,
        key_hash: Some([2; 32]),
        namespace: NamespaceName::default_namespace(),
        created: Revision(7),
        expires: types::Moment::default().until(NOW),
    });
    sessions.iter().flat_map(|session| [codec::encode(session), entry::encode_session(session).into_bytes()]).collect()
});

/// The date of [`signed_requests`].
const NOW: Time = Time(1_769_903_999_000);

fn signed_requests() -> impl Iterator<Item = &'static str> {
    include_str!("../../../../compat/aws/src/testdata/signed_requests.txt").split_terminator("\n---\n")
}

fn signed_content(request: &str) -> Option<String> {
    entry::signed_request(request, "secret", NOW).ok().and_then(|(is_signed, content)| is_signed.then_some(content))
}

/// A request verifies only if it means the same as one that the client signed.
fn signature(input: &[u8]) {
    let Some(content) = text(input).and_then(signed_content) else { return };
    assert!(signed_requests().filter_map(signed_content).any(|signed| signed == content), "forged: {content}");
}

/// An account or a resource has only one spelling.
fn key_id(input: &[u8]) {
    let Some(text) = text(input) else { return };
    match entry::key_reference(text) {
        Some((Some(account), resource)) => assert!(text.ends_with(&format!(":{account}:{resource}"))),
        Some((None, resource)) => assert_eq!(resource.trim_start_matches("key/"), text),
        None => {}
    }
}

/// A member is read exactly as it was sent, or is refused.
fn members(input: &[u8]) {
    let Some(Value::Object(read)) = entry::members(input) else { return };
    let sent: Value = serde_json::from_slice(input).unwrap_or_default();
    for (name, value) in read.iter().filter(|(_, value)| !value.is_null()) {
        if name == "Tags" {
            let tags = json_elements(&sent[name]);
            assert_eq!(value.as_object().unwrap().len(), tags.len());
            assert!(tags.iter().all(|tag| value[tag["TagKey"].as_str().unwrap()] == tag["TagValue"]));
        } else {
            assert_eq!(*value, sent[name]);
        }
    }
}

/// An accepted request has no session policy and a valid lifetime, and no text can change the structure of an error.
fn sts(input: &[u8]) {
    let Some((query, body)) = text(input).and_then(|text| text.split_once('\n')) else { return };
    check_error(&entry::sts_error(body));
    match entry::web_identity(query, body.as_bytes()) {
        Ok((_, token, ttl)) => {
            assert!(!token.is_empty() && token == token.trim());
            assert!(ttl.is_none_or(|ttl| (Millis::from_secs(900)..=Millis::from_hours(12)).contains(&ttl)));
            let mut policies = query.split('&').chain(body.split('&')).filter_map(|pair| pair.strip_prefix("Policy="));
            assert!(policies.all(str::is_empty), "ignored a session policy");
        }
        Err(xml) => check_error(&xml),
    }
}

fn check_error(xml: &str) {
    let markup = |xml: &str| xml.matches(['<', '>']).collect::<String>();
    assert_eq!(markup(xml), markup(&entry::sts_error("")));
    assert!(xml.split('&').skip(1).all(|rest| ["amp;", "lt;", "gt;"].iter().any(|entity| rest.starts_with(entity))));
    // XML 1.0 §2.2.
    assert!(xml.chars().all(|character| matches!(character, ' '..='\u{fffd}' | '\u{10000}'..)));
}

/// A session has only one token, and therefore only one access key ID in audit records.
fn session(input: &[u8]) {
    for token in text(input).into_iter().chain([URL_SAFE_NO_PAD.encode(input).as_str()]) {
        if let Some(session) = entry::decode_session(token) {
            assert_eq!(entry::encode_session(&session), token);
        }
    }
}
