//! Normalizes a request's path, so that a policy sees one spelling of each resource (RFC 3986 §6.2.2).
//!
//! Servers disagree about some constructs, such as whether `%2F` separates segments. A path that has one is refused,
//! unless its service accepts `%2F` and `;`. Policy must then allow every reading of the path.

use std::collections::BTreeSet;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use crate::limits::MESH_PATH_BYTES_MAX;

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
    let mut has_empty_segment = false;
    let mut ends_with_slash = false;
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

/// Like [`normalize_path`], but keeps `%2F` and `;`. A path that has one of them must have no dot segment in any of its
/// [`other_readings`].
#[must_use]
pub fn normalize_extended_path(target: &str) -> Option<String> {
    normalize_path(target).or_else(|| {
        let path = target.split_once('?').map_or(target, |(path, _query)| path);
        if !path.starts_with('/') || path.len() > MESH_PATH_BYTES_MAX {
            return None;
        }
        let piece = |raw: &str| normalize_segment(raw).filter(|piece| piece != "." && piece != "..");
        let parameter = |raw: &str| map_parts(raw, "%2F", piece);
        let path = map_parts(&path.replace("%2f", "%2F"), "/", |segment| map_parts(segment, ";", parameter))?;
        Some(merge_slashes(&path)).filter(|path| path.len() <= MESH_PATH_BYTES_MAX)
    })
}

/// Returns the other paths that a server could take a normalized path for. Servers decode `%2F`, drop each segment's
/// parameters before or after that, or treat the first `;` as the start of the query.
#[must_use]
pub fn other_readings(path: &str) -> BTreeSet<String> {
    if !path.contains(';') && !path.contains("%2F") {
        return BTreeSet::new();
    }
    let decode: fn(&str) -> String = |path| path.replace("%2F", "/");
    let truncate: fn(&str) -> String = |path| path.split(';').next().unwrap_or_default().to_owned();
    let drop_parameters: fn(&str) -> String =
        |path| path.split('/').filter_map(|segment| segment.split(';').next()).collect::<Vec<_>>().join("/");
    let mut readings = BTreeSet::from([path.to_owned()]);
    for step in [truncate, drop_parameters, decode, drop_parameters] {
        let next: Vec<String> = readings.iter().map(|reading| merge_slashes(&step(reading))).collect();
        readings.extend(next);
    }
    readings.remove(path);
    readings
}

fn map_parts(text: &str, separator: &str, map: impl Fn(&str) -> Option<String>) -> Option<String> {
    Some(text.split(separator).map(map).collect::<Option<Vec<_>>>()?.join(separator))
}

fn merge_slashes(path: &str) -> String {
    let mut characters: Vec<char> = path.chars().collect();
    characters.dedup_by(|next, kept| (*next, *kept) == ('/', '/'));
    characters.into_iter().collect()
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
    fn extended_path_has_every_reading() {
        for (target, expected) in [
            ("/a/../%62?c;d", "/b"),
            ("//p/a%2f%62?x", "/p/a%2Fb /p/a/b"),
            ("/%2Fadmin", "/%2Fadmin /admin"),
            ("/admin;v=1/x.css", "/admin;v=1/x.css /admin /admin/x.css"),
            ("/;x/admin", "/;x/admin / /admin"),
            ("/a;x%2Fb/c", "/a;x%2Fb/c /a /a/b/c /a/c /a;x/b/c"),
        ] {
            let path = normalize_extended_path(target).expect(target);
            let readings: Vec<String> = std::iter::once(path.clone()).chain(other_readings(&path)).collect();
            assert_eq!(readings.join(" "), expected);
        }
        let refused = "a%2Fb /a/..;/b /a%2F..%2Fb /a%2F%2e%2E/b /a%2Fb/../c /a;x/./b /a%252Fb;x /a%3Bx /a%5Cb;x /a%%2F";
        for target in refused.split(' ') {
            assert_eq!(normalize_extended_path(target), None, "{target}");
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
