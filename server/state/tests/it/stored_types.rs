//! Pins the definition of every type that can appear in a log entry, row or reply.
//!
//! Field names, variant names and their order are part of the stored format. If this test fails, check the change
//! against `docs/spec/compatibility.md`, then accept it with `UPDATE_EXPECT=1`.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

// A dependency only for its `span-locations` feature, which `source_text` needs.
use proc_macro2 as _;
use syn::spanned::Spanned;
use syn::{Attribute, Fields, Item};
use types::{Action, Reason};

/// Definitions by crate and type name, with one line per field or variant.
type Definitions = BTreeMap<(&'static str, String), Vec<String>>;

/// Returns the source of a syntax node on one line.
fn source(node: &impl Spanned) -> String {
    node.span().source_text().unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns the attributes called `name`, each followed by a space.
fn attributes(all: &[Attribute], name: &str) -> String {
    all.iter().filter(|attribute| attribute.path().is_ident(name)).map(|attribute| source(attribute) + " ").collect()
}

/// Describes fields without module paths, so that moving a type changes nothing.
fn describe_fields(fields: &Fields) -> Vec<String> {
    let describe = |field: &syn::Field| {
        let name = field.ident.as_ref().map(|name| format!("{name}: ")).unwrap_or_default();
        let serde = attributes(&field.attrs, "serde");
        let ty = source(&field.ty);
        assert!(
            !ty.starts_with("Option<Option<") || serde.contains("deserialize_with"),
            "`{name}{ty}` would decode `Some(None)` as `None`: see kms/core/src/nested_option.rs"
        );
        let ty: String = ty.split_inclusive(['<', '(', ' ', ':']).filter(|part| !part.ends_with(':')).collect();
        format!("{serde}{name}{ty}")
    };
    fields.iter().map(describe).collect()
}

/// Adds the types under `dir` that derive both `Serialize` and `Deserialize`.
fn collect(package: &'static str, dir: &Path, definitions: &mut Definitions) {
    for entry in std::fs::read_dir(dir).expect("lists") {
        let path = entry.expect("lists").path();
        if path.is_dir() {
            collect(package, &path, definitions);
        }
        if path.extension().is_none_or(|extension| extension != "rs") {
            continue;
        }
        let text = std::fs::read_to_string(&path).expect("reads");
        // Parsing is slow, and most files define no stored type.
        if !text.contains("Deserialize") && !text.contains("commands!") {
            continue;
        }
        for item in syn::parse_file(&text).expect("parses").items {
            let item = match item {
                Item::Macro(item) if source(&item.mac.path).ends_with("named_enum") => {
                    item.mac.parse_body().expect("is an enum")
                }
                item => item,
            };
            let (name, attrs, mut lines) = match &item {
                Item::Struct(item) => (&item.ident, &item.attrs, describe_fields(&item.fields)),
                Item::Enum(item) => {
                    let describe = |variant: &syn::Variant| {
                        let serde = attributes(&variant.attrs, "serde");
                        let fields = describe_fields(&variant.fields);
                        format!("{serde}{}({})", variant.ident, fields.join(", ")).replace("()", "")
                    };
                    (&item.ident, &item.attrs, item.variants.iter().map(describe).collect())
                }
                Item::Macro(item) if item.mac.path.is_ident("commands") => {
                    let tokens = item.mac.tokens.clone().into_iter().map(|token| token.to_string());
                    let names =
                        tokens.filter(|text| text.starts_with(char::is_alphabetic) || text.starts_with("[serde"));
                    definitions.insert((package, "Command".to_owned()), names.collect());
                    continue;
                }
                _ => continue,
            };
            let derives = attributes(attrs, "derive");
            if derives.contains("Serialize") && derives.contains("Deserialize") {
                let serde = attributes(attrs, "serde");
                // A type with `serde(try_from)` is stored as another type, so its own fields are not part of the
                // format.
                if serde.contains("try_from") {
                    lines.clear();
                }
                lines.extend(Some(serde.trim().to_owned()).filter(|serde| !serde.is_empty()));
                definitions.entry((package, name.to_string())).or_default().extend(lines);
            }
        }
    }
}

/// Lists the variants of an enum that a macro generates.
fn variants(all: &[impl std::fmt::Debug]) -> Vec<String> {
    let names: BTreeSet<String> = all.iter().map(|variant| format!("{variant:?}")).collect();
    names.into_iter().collect()
}

#[test]
fn stored_types_are_unchanged() {
    let mut definitions = Definitions::new();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for (package, dir) in [
        ("types", "common/types"),
        ("kms", "kms/core"),
        ("ca", "ca/core"),
        ("access", "access/core"),
        ("audit", "audit/core"),
        ("state", "server/state"),
    ] {
        collect(package, &root.join(dir).join("src"), &mut definitions);
    }
    let stored_name = |action| state::codec::decode(&state::codec::encode(action)).expect("is stored as a string");
    let actions: BTreeSet<String> = Action::ALL.iter().map(stored_name).collect();
    definitions.insert(("types", "Action".to_owned()), actions.into_iter().collect());
    definitions.insert(("types", "Reason".to_owned()), variants(&Reason::ALL));
    definitions.insert(("types", "ProblemType".to_owned()), variants(&types::ProblemType::ALL));
    definitions.insert(("kms", "Algorithm".to_owned()), variants(kms::Algorithm::ALL));
    let text: String = definitions
        .iter()
        .map(|((package, name), lines)| format!("{package}::{name}\n  {}\n", lines.join("\n  ")))
        .collect();
    expect_test::expect_file!["stored_types.txt"].assert_eq(&text);
}
