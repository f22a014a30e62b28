//! Fuzz target for the CSV and JSON lines that `chancery privacy mask` reads.
//!
//! Replacing values must not change the structure: the output must parse, and have only the replacements in its masked
//! columns.

use super::text_seeds;
use crate::Target;

/// A data set, which is tried in both formats.
pub(super) const DATA_SET: Target = Target::new("cli-data-set", data_set, || {
    text_seeds(&[
        "\u{feff}a,x,b.c\r\n1,\"y\r\n\"\"\",\"2\"\r\n,,\"\"\r\n",
        "{\"a\":[1,\"\\n\",null],\"x\":{\"a\":1e999},\"b\":[{\"c\":\"2\"}]}\n{\"b.c\":3}\n",
    ])
})
.tokens(&[b"\"\"", b"\r\n", b"\"a\":", b"\"b\":{\"c\":", b"[[[[", b"\\u0061", b"null"])
.spare_bytes(16 << 20);

/// Needs quotes or escapes in both formats.
const REPLACEMENT: &str = "\",\n";

fn data_set(input: &[u8]) {
    for is_csv in [true, false] {
        let mut replaced = 0_usize;
        let mut found = 0_usize;
        let output = cli_commands::fuzzing::data_set(input, is_csv, |_| {
            replaced += 1;
            REPLACEMENT.to_owned()
        });
        // A longer output may have a row that is over the size limit.
        let Some(output) = output.filter(|output| output.len() <= 1 << 20) else { continue };
        let again = cli_commands::fuzzing::data_set(&output, is_csv, |value| {
            assert_eq!(value, REPLACEMENT, "a value was not replaced");
            found += 1;
            value.to_owned()
        });
        assert_eq!((again, found), (Some(output), replaced));
    }
}
