//! Parses AWS Signature Version 4 in the `Authorization` header
//! (<https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_sigv-create-signed-request.html>).

use crypto::hash::sha256;
use gateway::aws::Signature;
use http::header::{AUTHORIZATION, DATE};
use http::request::Parts;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use time::format_description::BorrowedFormatItem;
use time::format_description::well_known::Rfc2822;
use time::macros::format_description;
use time::{OffsetDateTime, PrimitiveDateTime};
use types::Time;

use crate::error::Error;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// How far a request's date may be from the node's clock. A captured request can be replayed for this long.
const SKEW_SECONDS_MAX: u64 = 300;
/// The longest path and query, which bounds the work for an unauthenticated client.
const TARGET_BYTES_MAX: usize = 1_024;
const DATE_FORMAT: &[BorrowedFormatItem<'_>] = format_description!("[year][month][day]T[hour][minute][second]Z");
/// Everything but the unreserved characters of RFC 3986.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// Reads the signature of a request to `service`, for any region.
pub(crate) fn parse<'a>(head: &'a Parts, body: &[u8], service: &str, now: Time) -> Result<Signature<'a>, Error> {
    let header = head.headers.get(AUTHORIZATION).ok_or_else(|| {
        let message = "the request is not signed: sign it with the credentials from `chancery auth aws credentials`";
        Error::new("MissingAuthenticationTokenException", message)
    })?;
    let malformed = || {
        incomplete(format!("`Authorization` must be `{ALGORITHM} Credential=..., SignedHeaders=..., Signature=...`"))
    };
    let parameters = header.to_str().ok().and_then(|text| text.strip_prefix(ALGORITHM)).ok_or_else(malformed)?;
    let parameter = |name: &str| {
        parameters.split(',').find_map(|part| part.trim().strip_prefix(name)?.strip_prefix('=')).ok_or_else(malformed)
    };
    let (access_key_id, scope) = parameter("Credential")?.split_once('/').ok_or_else(malformed)?;
    let mut tag = [0; 32];
    hex::decode_to_slice(parameter("Signature")?, &mut tag).map_err(|_| mismatch())?;

    let (date_header, date) = checked_date(head, now)?;
    if !matches!(*scope.split('/').collect::<Vec<_>>(), [day, _, name, "aws4_request"]
        if name == service && Some(day) == date.get(..8))
    {
        return Err(invalid(format!("the credential's scope must be `{date:.8}/REGION/{service}/aws4_request`")));
    }
    // The target selects the operation, and the body does not name it.
    let signed_headers = parameter("SignedHeaders")?;
    let target = Some("x-amz-target").filter(|name| head.headers.contains_key(*name));
    let mut required = ["host", date_header].into_iter().chain(target);
    if let Some(name) = required.find(|name| !signed_headers.split(';').any(|signed| signed == *name)) {
        return Err(incomplete(format!("`SignedHeaders` must include `{name}`")));
    }
    // Repeated names would let a small request have a large canonical form.
    if !signed_headers.split(';').is_sorted_by(|first, second| first < second)
        || signed_headers.bytes().any(|byte| byte.is_ascii_uppercase())
    {
        return Err(incomplete("`SignedHeaders` must list each header once, in lowercase and in order"));
    }
    if head.uri.path_and_query().is_some_and(|target| target.as_str().len() > TARGET_BYTES_MAX) {
        return Err(Error::invalid("the URL is too long: send the parameters in the body"));
    }
    let request_hash = hex::encode(sha256(&canonical_request(head, signed_headers, body)));
    Ok(Signature { access_key_id, scope, string_to_sign: format!("{ALGORITHM}\n{date}\n{scope}\n{request_hash}"), tag })
}

/// Returns the error for a signature that does not verify.
pub(crate) fn mismatch() -> Error {
    invalid(
        "the request's signature does not match: check the secret access key, and that no proxy changes `Host` or \
         another signed header",
    )
}

/// Returns the header that has the request's date, and that date in the format of the string to sign.
fn checked_date(head: &Parts, now: Time) -> Result<(&'static str, String), Error> {
    let name = if head.headers.contains_key("x-amz-date") { "x-amz-date" } else { DATE.as_str() };
    let text = head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let date = PrimitiveDateTime::parse(text, DATE_FORMAT).map(PrimitiveDateTime::assume_utc);
    let date = date.or_else(|_| OffsetDateTime::parse(text, &Rfc2822)).ok().filter(|date| date.offset().is_utc());
    let (date, text) = date
        .and_then(|date| Some((date, date.format(DATE_FORMAT).ok()?)))
        .ok_or_else(|| incomplete("`X-Amz-Date` must be a time such as 20260131T235959Z"))?;
    let seconds = u64::try_from(date.unix_timestamp()).unwrap_or(0);
    let now_seconds = now.as_unix_seconds();
    if seconds.abs_diff(now_seconds) > SKEW_SECONDS_MAX {
        // Some clients correct their clock when they see these words.
        let problem = if seconds < now_seconds { "Signature expired" } else { "Signature not yet current" };
        let now = now.to_rfc3339();
        return Err(invalid(format!("{problem}: {text} is more than 5 minutes from {now}; check the client's clock")));
    }
    Ok((name, text))
}

fn canonical_request(head: &Parts, signed_headers: &str, body: &[u8]) -> Vec<u8> {
    let encode = |bytes: &[u8]| percent_encode(bytes, ENCODED).to_string();
    // Every service but S3 encodes the path a second time, and drops empty segments.
    let path = head.uri.path();
    let segments = path.split('/').filter(|segment| !segment.is_empty());
    let mut canonical_path: String = segments.map(|segment| format!("/{}", encode(segment.as_bytes()))).collect();
    canonical_path.extend(path.ends_with('/').then_some('/'));

    let recode = |text: &str| encode(&percent_decode_str(&text.replace('+', " ")).collect::<Vec<_>>());
    let pairs = head.uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
    let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let mut pairs: Vec<_> = pairs.map(|(name, value)| (recode(name), recode(value))).collect();
    pairs.sort_unstable();
    let query: Vec<_> = pairs.iter().map(|(name, value)| format!("{name}={value}")).collect();

    let mut request = format!("{}\n{canonical_path}\n{}\n", head.method, query.join("&")).into_bytes();
    for name in signed_headers.split(';') {
        // HTTP/2 has no `Host` header.
        let authority = head.uri.authority().filter(|_| name == "host" && !head.headers.contains_key(name));
        let values = head.headers.get_all(name).iter().map(|value| value.as_bytes());
        let values = values.chain(authority.map(|authority| authority.as_str().as_bytes())).map(collapse_spaces);
        request.extend([name.as_bytes(), b":", &values.collect::<Vec<_>>().join(&b','), b"\n"].concat());
    }
    // The body's own hash is used even if the request claims one, so an unsigned payload does not verify.
    request.extend(format!("\n{signed_headers}\n{}", hex::encode(sha256(body))).into_bytes());
    request
}

fn collapse_spaces(value: &[u8]) -> Vec<u8> {
    value.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).collect::<Vec<_>>().join(&b' ')
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new("InvalidSignatureException", message)
}

fn incomplete(message: impl Into<String>) -> Error {
    Error::new("IncompleteSignatureException", message)
}

#[cfg(test)]
mod tests {
    use types::Millis;

    use super::*;
    use crate::fuzzing::signed_request;

    /// The date of [`requests`].
    const NOW: Time = Time(1_769_903_999_000);

    /// Returns requests that botocore's `SigV4Auth` signed with the secret `secret`.
    fn requests() -> Vec<&'static str> {
        include_str!("testdata/signed_requests.txt").split_terminator("\n---\n").collect()
    }

    fn verify(request: &str, now: Time) -> Result<bool, &'static str> {
        signed_request(request, "secret", now).map(|(is_signed, _)| is_signed)
    }

    #[test]
    fn botocore_signatures_verify_within_five_minutes() {
        assert_eq!(requests().len(), 5);
        for request in requests() {
            let at = |seconds| {
                [Time::before, Time::after].map(|step| verify(request, step(NOW, Millis::from_secs(seconds))))
            };
            assert_eq!(at(300), [Ok(true); 2], "{request}");
            assert_eq!(at(301), [Err("InvalidSignatureException"); 2], "{request}");
            assert!(!signed_request(request, "other", NOW).unwrap().0);
        }
    }

    #[test]
    fn altered_requests_are_refused() {
        let invalid = Err("InvalidSignatureException");
        let incomplete = Err("IncompleteSignatureException");
        for (old, new, expected) in [
            ("POST /\nHost: kms.test:8443", "POST https://kms.test:8443/", Ok(true)),
            ("\nHost", "\nX-Forwarded-For: a\nHost", Ok(true)),
            ("POST /", "PUT /", Ok(false)),
            ("POST /", "POST /a", Ok(false)),
            ("POST /", "POST /?a", Ok(false)),
            (":8443", "", Ok(false)),
            ("ListKeys", "CreateKey", Ok(false)),
            ("\nX-Amz-Target", "\nX-Amz-Target: TrentService.CreateKey\nX-Amz-Target", Ok(false)),
            ("{}", "{ }", Ok(false)),
            ("235959Z", "235958Z", Ok(false)),
            ("eu-west-1", "eu-west-2", Ok(false)),
            ("/kms/", "/sts/", invalid),
            ("/20260131/", "/20260130/", invalid),
            ("aws4_request", "aws4_request/a", invalid),
            ("Signature=", "Signature=00", invalid),
            ("Authorization", "X-Authorization", Err("MissingAuthenticationTokenException")),
            ("HMAC", "ECDSA-P256", incomplete),
            ("Credential=", "Key=", incomplete),
            ("235959Z", "235959", incomplete),
            ("=host;", "=", incomplete),
            (";x-amz-date", "", incomplete),
            (";x-amz-target", "", incomplete),
            ("=host;", "=host;host;", incomplete),
            ("=host;", "=Host;host;", incomplete),
            ("=host;x-amz-date", "=x-amz-date;host", incomplete),
        ] {
            assert!(requests()[0].contains(old), "{old}");
            assert_eq!(verify(&requests()[0].replace(old, new), NOW), expected, "{old} -> {new}");
        }
    }
}
