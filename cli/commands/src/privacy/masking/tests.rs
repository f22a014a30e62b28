//! Tests the parsing and rewriting of data sets, and the parts of conversion that need no cluster.

use cli_common::Failure;

use super::convert::{Conversion, batch_length, plan_remask, redact};
use super::reader::{ROW_BYTES_MAX, Reader, Syntax};
use super::rules::Rules;
use crate::fuzzing::rewrite;
use crate::shared::staged_output::Output;

const CSV: Syntax = Syntax::Csv { delimiter: b',' };
const JSON: Syntax = Syntax::JsonLines;
const CARD: &str = "columns: {card: {key: k, version: 1}}";
const STRICT: &str = "{columns: {card: {key: k, version: 1}}, pass: [id], refuse_unlisted: true}";
const NESTED: &str = "columns: {'user.cards[].n': {key: k, version: 1}}";

fn rules(text: &str) -> Result<Rules, Failure> {
    Rules::new(serde_saphyr::from_str(text).expect("valid YAML"), |key| Ok(key.to_owned()))
}

/// Puts each value that the rules select in angle brackets. Returns the output or the error message.
fn mark(syntax: Syntax, text: &str, input: &[u8]) -> Result<String, String> {
    let output = rewrite(input, syntax, &rules(text).expect("valid rules"), |value| format!("<{value}>"));
    output.map(|output| String::from_utf8_lossy(&output).into_owned()).map_err(|failure| failure.message().to_owned())
}

#[test]
fn only_selected_values_change() {
    for (syntax, rules, input, expected) in [
        // Excel
        (CSV, CARD, "\u{feff}card,b\r\n1,\"x\r\ny\"\r\n2,\r\n", "\u{feff}card,b\r\n<1>,\"x\r\ny\"\r\n<2>,\r\n"),
        (Syntax::Csv { delimiter: b';' }, CARD, "a;card\n1,5;2,5", "a;card\n1,5;<2,5>"),
        // PostgreSQL's NULL and empty string
        (CSV, STRICT, "id,card\n,\n\"\",\"\"\n\n", "id,card\n,\n\"\",\"\"\n\n"),
        (CSV, CARD, "\"card\"\n\"a\"\"\"\",\nb\"\n", "\"card\"\n\"<a\"\"\"\",\nb>\"\n"),
        (Syntax::Csv { delimiter: b'<' }, CARD, "card\n1\n", "card\n\"<1>\"\n"),
        (JSON, CARD, "\u{feff}{\"card\":\"1\"}\r\n\n", "\u{feff}{\"card\":\"<1>\"}\r\n\n"),
        (JSON, CARD, r#"{ "n": 1.10e999, "c\u0061rd" : 12 }"#, r#"{ "n": 1.10e999, "c\u0061rd" : "<12>" }"#),
        (JSON, CARD, r#"{"card":[null,"",["a\""],-1]}"#, r#"{"card":[null,"",["<a\">"],"<-1>"]}"#),
        (JSON, STRICT, r#"{"id":{"card":1},"card":null}"#, r#"{"id":{"card":1},"card":null}"#),
        (
            JSON,
            NESTED,
            r#"{"user":{"cards":[{"n":1},{},{"n":2}]}}"#,
            r#"{"user":{"cards":[{"n":"<1>"},{},{"n":"<2>"}]}}"#,
        ),
        (JSON, NESTED, r#"{"user.cards":{"n":1},"n":2}"#, r#"{"user.cards":{"n":"<1>"},"n":2}"#),
        (JSON, CARD, "", ""),
        (Syntax::Lines, CARD, "a,\"\r\n\nb", "<a,\">\r\n\n<b>"),
    ] {
        assert_eq!(mark(syntax, rules, input.as_bytes()), Ok(expected.to_owned()), "{input}");
    }
}

#[tokio::test]
async fn null_marker_is_kept_and_a_result_never_looks_like_it() {
    let rules = rules(CARD).expect("valid rules");
    let mut output = Vec::new();
    let reader = Reader::new(&b"card\n\\N\n\"\\N\"\n1\n"[..], CSV, &rules).expect("valid rules");
    for mut row in reader.with_null_marker(Some("\\N")).next_chunk().await.expect("parses") {
        for cell in &mut row.cells {
            cell.value = if cell.value == "1" { "\\N" } else { "x" }.to_owned();
        }
        row.write(CSV, &mut output).expect("writes");
    }
    assert_eq!(String::from_utf8_lossy(&output), "card\n\\N\n\"x\"\n\"\\N\"\n");
}

#[test]
fn bad_input_is_located_but_not_quoted() {
    let long = "4111".repeat(ROW_BYTES_MAX);
    let deep = format!("{{\"card\":{}4111{}}}", "[".repeat(99), "]".repeat(99));
    let cases: &[(Syntax, &str, &[u8], &str)] = &[
        (CSV, CARD, b"", "needs a header"),
        (CSV, CARD, b"1,4111\n", "row 1: the column `card` is not in the header"),
        (CSV, CARD, b"card,card\n1,4111\n", "more than once"),
        (CSV, CARD, b"id,card\ncard,card\ncard,id\n4111,2\n", "row 3: it repeats the header"),
        (CSV, CARD, b"\xef\xbb\xbfid,card\n\xef\xbb\xbfcard,id\n4111,2\n", "row 2: it repeats the header"),
        (CSV, STRICT, b"id,card,pan\n1,2,4111\n", "`pan` is not in the rules"),
        (CSV, CARD, b"card,b\r4111,2\r", "row 1: field 2 has an unquoted line break"),
        (CSV, CARD, b"a,card\n1,2,4111\n", "row 2: the header has 2 fields, but this row has 3"),
        (CSV, CARD, b"a,card\n5\",4111\n6\",4111\n", "row 2: field 1 has a misplaced quote"),
        (CSV, CARD, b"a,card\n\"x\"4111,1\n", "row 2: field 1 has a misplaced quote"),
        (CSV, CARD, b"a,card\n\"x\ny\",1\n1,\"4111\n", "row 3: field 2 has no closing quote"),
        (CSV, CARD, b"card\n4111\xff\n", "row 2: the value of `card` is not UTF-8"),
        (CSV, CARD, long.as_bytes(), "row 1 is larger than 1 MiB"),
        (JSON, CARD, b"{\"card\":1}\n{\"card\":4111", "row 2: the line is not valid JSON"),
        (JSON, CARD, b"{\"card\":1} {\"card\":4111}", "not valid JSON"),
        (JSON, CARD, b"[4111]", "not a JSON object"),
        (JSON, CARD, b"{\"card\":1,\"card\":4111}", "`card` occurs twice"),
        (JSON, CARD, b"{\"card\":{\"n\":4111}}", "`card` is an object"),
        (JSON, CARD, b"{\"Card\":4111}", "no row has the path `card`"),
        (JSON, CARD, deep.as_bytes(), "nested too deeply"),
        (JSON, STRICT, b"{\"card\":1,\"4111\":2}", "the key at byte 11 is not in the rules"),
        (JSON, NESTED, b"{\"user\":\"4111\"}", "`user` is not an object"),
        (JSON, "{columns: {a.b: {redact: true}}, pass: [a]}", b"{}", "overlaps"),
    ];
    for (syntax, rules, input, expected) in cases {
        let message = mark(*syntax, rules, input).expect_err(expected);
        assert!(message.contains(expected) && !message.contains("4111"), "{expected}: {message}");
    }
}

#[test]
fn ambiguous_rules_are_refused() {
    for (text, expected) in [
        ("columns: {}", "is empty"),
        ("columns: {a: {key: k}}", "column `a`: set `version`"),
        ("columns: {a: {key: k, version: 0}}", "set `version`"),
        ("columns: {a: {key: k, version: 1, keep_last: 4}}", "set either"),
        ("columns: {a: {redact: false}}", "set either"),
        ("{columns: {a: {redact: true}}, pass: [a]}", "also in `pass`"),
    ] {
        let failure = rules(text).expect_err(text);
        assert!(failure.message().contains(expected), "{text}: {failure}");
    }
}

#[test]
fn remasking_changes_only_versions() {
    let parse = |rule: &str| rules(&format!("columns: {{a: {rule}, b: {{redact: true}}}}")).expect("valid rules");
    let plan = |rule: &str| plan_remask(&parse("{key: k, version: 1}"), &parse(rule));
    let planned = plan("{key: k, version: 2}").expect("plans");
    assert!(
        matches!(&planned[..], [Conversion::Remask { key, source_version: 1 }, Conversion::Keep] if key.version == 2)
    );
    for rule in ["{key: k, version: 1}", "{key: j, version: 2}", "{key: k, version: 2, tweak: t}", "{redact: true}"] {
        assert!(plan(rule).is_err(), "{rule}");
    }
}

#[test]
fn redaction_hides_the_length_and_at_least_a_third() {
    let redacted = [("123456789", 0), ("12345678é", 4), ("123456", 4), ("12345", 4), ("1", 4)];
    assert_eq!(redacted.map(|(value, keep)| redact(value, keep)), ["****", "****678é", "****3456", "****", "****"]);
}

#[test]
fn batches_fit_the_limits_of_a_call() {
    let length = |size| batch_length(std::iter::repeat_n(size, 5_000));
    assert_eq!([16, 4_096, ROW_BYTES_MAX].map(length), [1_000, 120, 1]);
}

#[tokio::test]
async fn only_finished_output_replaces_the_file() {
    let directory = tempfile::tempdir().expect("creates");
    let path = directory.path().join("out.csv");
    std::fs::write(&path, "old").expect("writes");
    for (is_finished, expected) in [(false, "old"), (true, "new")] {
        let mut output = Output::create(Some(&path)).expect("creates");
        output.write(b"new").expect("writes");
        if is_finished {
            output.finish().await.expect("finishes");
        } else {
            drop(output);
        }
        assert_eq!(std::fs::read_to_string(&path).expect("reads"), expected);
        assert_eq!(std::fs::read_dir(directory.path()).expect("lists").count(), 1);
    }
}
