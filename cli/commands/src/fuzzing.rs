//! Entry points for `tests/fuzz/` into `entry import` and the parsers of `mask`.

use chancery_client::proto::ca::v1::{CreateEntryRequest, Entry};
use cli_common::Failure;
use cli_common::entries::EntryWrite;
use cli_common::entries::spire::{Destination, Export, Mapping, map};
use cli_common::input::values::short_name;
use types::{NamespaceName, Time, TrustDomain};

use crate::privacy::masking::reader::{Reader, Syntax};
use crate::privacy::masking::rules::Rules;

/// Plans `entry import --from spire` and returns one item per step, which is `Some` for a create. Returns `None` if the
/// file is invalid. In the trust domain `example.org`, the namespace owns `/billing`, and `agents/web-1` replaces the
/// parent `/web`.
#[must_use]
pub fn spire_entries(
    text: &str,
    namespace: &NamespaceName,
    existing: &[Entry],
) -> Option<Vec<Option<CreateEntryRequest>>> {
    let destination = Destination {
        trust_domain: TrustDomain::parse("example.org").ok()?,
        namespaces: [namespace.clone()].into(),
        has_all_namespaces: true,
        prefixes: [("/billing".to_owned(), namespace.clone())].into_iter().collect(),
        parents: [("spiffe://example.org/web".to_owned(), "agents/web-1".to_owned())].into(),
        groups: std::collections::BTreeMap::new(),
        is_live: false,
        now: Time(1_000),
    };
    let mut steps = Vec::new();
    for item in map(&Export::parse(text).ok()?.entries, &destination) {
        let Mapping::Entry(entry) = item.mapping else { continue };
        let current = existing.iter().find(|current| short_name(&current.name) == entry.name);
        steps.extend(entry.plan(current.cloned()).ok()?);
    }
    Some(
        steps
            .into_iter()
            .map(|step| if let EntryWrite::Create(request) = step { Some(*request) } else { None })
            .collect(),
    )
}

/// Replaces the values in the columns `a` and `b.c` of a CSV or JSON lines file. Returns `None` if the file is invalid.
#[must_use]
pub fn data_set(input: &[u8], is_csv: bool, replace: impl FnMut(&str) -> String) -> Option<Vec<u8>> {
    let file = serde_json::from_str(r#"{"columns": {"a": {"redact": true}, "b.c": {"redact": true}}}"#).ok()?;
    let rules = Rules::new(file, |key| Ok(key.to_owned())).ok()?;
    rewrite(input, if is_csv { Syntax::Csv { delimiter: b',' } } else { Syntax::JsonLines }, &rules, replace).ok()
}

/// Reads and writes a data set as `mask` does, with `replace` in place of the cluster.
pub(crate) fn rewrite(
    input: &[u8],
    syntax: Syntax,
    rules: &Rules,
    mut replace: impl FnMut(&str) -> String,
) -> Result<Vec<u8>, Failure> {
    let mut reader = Reader::new(input, syntax, rules)?;
    let mut output = Vec::new();
    loop {
        let rows = futures::executor::block_on(reader.next_chunk())?;
        if rows.is_empty() {
            return Ok(output);
        }
        for mut row in rows {
            for cell in &mut row.cells {
                cell.value = replace(&cell.value);
            }
            row.write(syntax, &mut output)?;
        }
    }
}
