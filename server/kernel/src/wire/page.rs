//! Pagination (AIP-158): page sizes and page tokens.
//!
//! A token names the last item of a page, so it stays valid when other items are added or removed.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use types::Refusal;

use crate::limits;

/// Returns the requested page size, capped at the maximum. Zero selects the default.
///
/// # Errors
/// Returns `InvalidArgument` if the size is negative.
pub fn size(requested: i32) -> Result<usize, Refusal> {
    match usize::try_from(requested) {
        Ok(0) => Ok(limits::PAGE_SIZE_DEFAULT),
        Ok(size) => Ok(size.min(limits::PAGE_SIZE_MAX)),
        Err(_) => Err(Refusal::invalid("`page_size` must not be negative")),
    }
}

/// Decodes a page token into the last name on the previous page. Returns `None` for an empty token.
///
/// # Errors
/// Returns `InvalidArgument` if the token is malformed.
pub fn parse_token<T>(token: &str, parse: impl Fn(&str) -> Option<T>) -> Result<Option<T>, Refusal> {
    if token.is_empty() {
        return Ok(None);
    }
    let text = URL_SAFE_NO_PAD.decode(token).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    text.and_then(|text| parse(&text))
        .map(Some)
        .ok_or_else(|| Refusal::invalid("`page_token` is invalid: use the `next_page_token` of a previous list call"))
}

/// Returns the token for the page after `last`, or an empty string if there are no more pages.
pub fn token(last: Option<impl std::fmt::Display>) -> String {
    last.map(|last| URL_SAFE_NO_PAD.encode(last.to_string())).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caps_page_size_and_round_trips_tokens() {
        assert_eq!(size(0), Ok(limits::PAGE_SIZE_DEFAULT));
        assert_eq!(size(i32::MAX), Ok(limits::PAGE_SIZE_MAX));
        assert!(size(-1).is_err());
        let parse = |text: &str| text.parse::<u32>().ok();
        assert_eq!(parse_token(&token(Some(7)), parse), Ok(Some(7)));
        assert_eq!(parse_token("", parse), Ok(None));
        assert_eq!(token(None::<u32>), "");
        for wrong in ["!", "YQ"] {
            assert!(parse_token(wrong, parse).is_err(), "{wrong}");
        }
    }
}
