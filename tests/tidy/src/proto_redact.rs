//! Generates `Debug` implementations that honor protobuf's `[debug_redact = true]` field option.
//!
//! prost ignores the option, so formatting a request would print plaintext, keys and tokens. The replacement shows at
//! most a secret's length. Nested message types are not supported; none of ours contains a secret.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::io;

use heck::{ToSnakeCase, ToUpperCamelCase};
use protox::prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor, Value};

/// Returns the messages in `pool` that have at least one secret field.
///
/// # Errors
/// Fails if a secret field is in a nested message or a `oneof`, which are not supported.
pub fn secret_messages(pool: &DescriptorPool) -> io::Result<Vec<MessageDescriptor>> {
    let mut messages = Vec::new();
    for message in pool.all_messages() {
        let secrets: Vec<_> = message.fields().filter(is_secret).collect();
        if let Some(field) = secrets.iter().find(|f| is_in_declared_oneof(f) || message.parent_message().is_some()) {
            return Err(io::Error::other(format!(
                "`{}` is secret inside a oneof or nested message, which is not supported; move it to a plain field of a top-level message",
                field.full_name()
            )));
        }
        if !secrets.is_empty() {
            messages.push(message);
        }
    }
    Ok(messages)
}

/// Returns the fields that look secret but are not marked `debug_redact`. `page_token` is exempt.
pub fn unmarked_secrets(pool: &DescriptorPool) -> Vec<String> {
    let looks_secret = |name: &str| {
        let names = [
            "plaintext",
            "passphrase",
            "password",
            "token",
            "secret",
            "private_key",
            "root_key",
            "svid_key",
            "jwt_svid",
        ];
        names.iter().any(|n| name == *n || name.ends_with(&format!("_{n}"))) && !name.ends_with("page_token")
    };
    let fields = pool.all_messages().flat_map(|m| m.fields().collect::<Vec<_>>());
    let is_bytes_or_string = |f: &FieldDescriptor| matches!(f.kind(), Kind::Bytes | Kind::String);
    // The four-byte checksum of a short secret reveals most of it.
    let is_secret_checksum = |f: &FieldDescriptor| {
        let data_field = f.name().strip_suffix("_crc32c").and_then(|name| f.parent_message().get_field_by_name(name));
        data_field.is_some_and(|data_field| is_secret(&data_field))
    };
    fields
        .filter(|f| (is_bytes_or_string(f) && looks_secret(f.name()) || is_secret_checksum(f)) && !is_secret(f))
        .map(|f| f.full_name().to_owned())
        .collect()
}

/// Returns the secret fields of a message and of the messages that it contains.
pub fn reachable_secrets(message: MessageDescriptor) -> BTreeSet<String> {
    let mut pending = vec![message];
    let mut seen = BTreeSet::new();
    let mut secrets = BTreeSet::new();
    while let Some(message) = pending.pop() {
        if seen.insert(message.full_name().to_owned()) {
            secrets.extend(message.fields().filter(is_secret).map(|field| field.name().to_owned()));
            pending.extend(message.fields().filter_map(|field| field.kind().as_message().cloned()));
        }
    }
    secrets
}

/// Returns the Rust source of a message's `Debug` implementation.
pub fn debug_impl(message: &MessageDescriptor) -> String {
    let name = message.name().to_upper_camel_case();
    let mut code = format!(
        "/// Redacts fields marked `debug_redact`, showing at most their length.\nimpl ::core::fmt::Debug for {name} {{\n    \
         fn fmt(&self, f: &mut ::core::fmt::Formatter<'_>) -> ::core::fmt::Result {{\n        f.debug_struct(\"{name}\")\n"
    );
    for field in message.fields().filter(|f| !is_in_declared_oneof(f)) {
        let label = field.name();
        let ident = ident(field.name());
        let has_length = !field.is_list()
            && field.containing_oneof().is_none()
            && matches!(field.kind(), Kind::Bytes | Kind::String);
        // Writing to a String cannot fail.
        let _ = match (is_secret(&field), !has_length) {
            (false, _) => writeln!(code, "            .field(\"{label}\", &self.{ident})"),
            (true, false) => writeln!(
                code,
                "            .field(\"{label}\", &::core::format_args!(\"<{{}} bytes>\", self.{ident}.len()))"
            ),
            (true, true) => writeln!(code, "            .field(\"{label}\", &::core::format_args!(\"<redacted>\"))"),
        };
    }
    for oneof in message.oneofs().filter(|o| !o.is_synthetic()) {
        let _ = writeln!(code, "            .field(\"{}\", &self.{})", oneof.name(), ident(oneof.name()));
    }
    code + "            .finish()\n    }\n}\n"
}

/// Returns whether the field is in a declared `oneof`, as opposed to the synthetic one of an `optional` field.
fn is_in_declared_oneof(field: &FieldDescriptor) -> bool {
    field.containing_oneof().is_some_and(|o| !o.is_synthetic())
}

fn is_secret(field: &FieldDescriptor) -> bool {
    field.options().get_field_by_name("debug_redact").is_some_and(|v| *v == Value::Bool(true))
}

/// Returns prost's name for a field: snake case, and a raw identifier if it is a keyword.
fn ident(name: &str) -> String {
    let snake = name.to_snake_case();
    if syn::parse_str::<syn::Ident>(&snake).is_ok() { snake } else { format!("r#{snake}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(fields: &str) -> DescriptorPool {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(
            dir.path().join("a.proto"),
            format!("syntax = \"proto3\"; package p; message Put {{ {fields} }}"),
        )
        .unwrap();
        let mut compiler = protox::Compiler::new([dir.path()]).unwrap();
        compiler.open_file(dir.path().join("a.proto")).unwrap();
        compiler.descriptor_pool()
    }

    #[test]
    fn debug_redacts_only_secret_fields() {
        let pool = pool(
            "string type = 1; bytes text = 2 [debug_redact = true]; repeated string words = 3 [debug_redact = true];",
        );
        let messages = secret_messages(&pool).unwrap();
        assert_eq!(messages.len(), 1);
        let code = debug_impl(&messages[0]);
        assert!(code.contains(".field(\"type\", &self.r#type)"), "{code}");
        assert!(code.contains("format_args!(\"<{} bytes>\", self.text.len())"), "{code}");
        assert!(code.contains(".field(\"words\", &::core::format_args!(\"<redacted>\"))"), "{code}");
        assert!(!code.contains("&self.text)") && !code.contains("&self.words)"), "{code}");
        syn::parse_file(&code).unwrap();
    }

    #[test]
    fn checksum_of_secret_must_be_marked() {
        let pool = pool(
            "bytes text = 1 [debug_redact = true]; optional fixed32 text_crc32c = 2; bytes open = 3; optional fixed32 open_crc32c = 4;",
        );
        assert_eq!(unmarked_secrets(&pool), ["p.Put.text_crc32c"]);
        let pool =
            self::pool("bytes text = 1; optional bytes more = 2 [debug_redact = true]; optional bytes open = 3;");
        let code = debug_impl(&secret_messages(&pool).unwrap()[0]);
        assert!(code.contains(".field(\"more\", &::core::format_args!(\"<redacted>\"))"), "{code}");
        assert!(code.contains(".field(\"open\", &self.open)"), "{code}");
    }

    #[test]
    fn message_without_secrets_keeps_derived_debug() {
        assert!(secret_messages(&pool("bytes text = 2;")).unwrap().is_empty());
    }

    #[test]
    fn field_with_secret_name_must_be_marked() {
        let pool = pool(
            "bytes plaintext = 1; string join_token = 2; string page_token = 3; bytes token = 4 [debug_redact = true];",
        );
        assert_eq!(unmarked_secrets(&pool), ["p.Put.plaintext", "p.Put.join_token"]);
    }

    #[test]
    fn secret_in_oneof_or_nested_message_fails() {
        for fields in [
            "oneof x { bytes k = 1 [debug_redact = true]; }",
            "message In { bytes k = 1 [debug_redact = true]; } In i = 1;",
        ] {
            let error = secret_messages(&pool(fields)).unwrap_err().to_string();
            assert!(error.contains("is secret inside"), "{error}");
        }
    }
}
