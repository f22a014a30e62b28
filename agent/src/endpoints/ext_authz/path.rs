//! Normalizes a request's path, so that a policy sees one spelling of each resource (RFC 3986 §6.2.2).
//!
//! Servers disagree about some constructs, such as whether `%2F` separates segments. A path that has one is refused.

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use types::limits::MESH_PATH_BYTES_MAX;

/// The ASCII characters that may occur in a decoded segment, but not literally in a path (RFC 3986 §3.3).
const ESCAPED: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'%')
    .add(b'<')
    .add(b'>')
    .add(b'[')
    .add(b']')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

/// Returns the path of a request target without its query, dot segments and repeated slashes. A character is
/// percent-encoded, in uppercase, only if it has to be. Returns `None` if the path is ambiguous or too long.
#[must_use]
pub fn normalize_path(target: &str) -> Option<String> {
    let path = target.split_once('?').map_or(target, |(path, _query)| path);
    if path.len() > MESH_PATH_BYTES_MAX {
        return None;
    }
    let mut segments: Vec<String> = Vec::new();
    let (mut has_empty_segment, mut ends_with_slash) = (false, false);
    for raw in path.strip_prefix('/')?.split('/') {
        let segment = normalize_segment(raw)?;
        ends_with_slash = matches!(segment.as_str(), "" | "." | "..");
        match segment.as_str() {
            "" => has_empty_segment = true,
            "." => {}
            // `/a//../b` is `/b` if slashes are merged first, and otherwise `/a/b`.
            ".." if has_empty_segment => return None,
            ".." => {
                segments.pop()?;
            }
            _ => segments.push(segment),
        }
    }
    if ends_with_slash {
        segments.push(String::new());
    }
    Some(format!("/{}", segments.join("/"))).filter(|path| path.len() <= MESH_PATH_BYTES_MAX)
}

fn normalize_segment(raw: &str) -> Option<String> {
    if !raw.split('%').skip(1).all(starts_with_hex_byte) {
        return None;
    }
    // Invalid UTF-8 includes overlong encodings of `.` and `/`.
    let decoded = percent_decode_str(raw).decode_utf8().ok()?;
    let is_encoded_twice = decoded.split('%').skip(1).any(starts_with_hex_byte);
    // Servlet containers drop everything from `;` to the end of the segment, and Windows treats `\` as `/`.
    let has_delimiter = decoded.contains(|c: char| c.is_control() || matches!(c, '/' | '\\' | ';' | '?' | '#'));
    if is_encoded_twice || has_delimiter {
        return None;
    }
    Some(utf8_percent_encode(&decoded, ESCAPED).to_string())
}

fn starts_with_hex_byte(text: &str) -> bool {
    text.as_bytes().first_chunk::<2>().is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equivalent_paths_have_one_spelling() {
        for (target, expected) in [
            ("/", "/"),
            ("/orders/?next=/../admin;%2F", "/orders/"),
            ("//orders///1", "/orders/1"),
            ("/public/../admin", "/admin"),
            ("/public/%2e%2E/./%61dmin", "/admin"),
            ("/orders/1/..", "/orders/"),
            ("/orders/..", "/"),
            ("/users/a%40b%3ac", "/users/a@b:c"),
            ("/caf%c3%a9/café/a%20b/100%25", "/caf%C3%A9/caf%C3%A9/a%20b/100%25"),
            ("/.../..a", "/.../..a"),
        ] {
            assert_eq!(normalize_path(target).as_deref(), Some(expected), "{target}");
        }
    }

    #[test]
    fn ambiguous_paths_are_refused() {
        let targets = "* orders http://host/ /a%2Fb /a%2fb /a\\b /a%5Cb /a%00 /a%0d%0a /a/..;/b /a;x/b /a%3Bx /%252e \
                       /%25%32%65 /a% /a%2 /a%u002e /%c0%ae /a#b /a%23b /a%3Fb /.. /a/../.. /a//../b";
        let too_long = "/a".repeat(MESH_PATH_BYTES_MAX);
        for target in targets.split(' ').chain(["", too_long.as_str()]) {
            assert_eq!(normalize_path(target), None, "{target}");
        }
    }
}
