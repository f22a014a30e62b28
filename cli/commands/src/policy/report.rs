//! The results of `policy validate` and `policy test`, as text, JSON or JUnit XML.

use std::path::PathBuf;

use clap::Args;
use cli_common::output::{Show, printable};
use cli_common::{Context, Failure};
use serde::Serialize;

/// The `--junit` option.
#[derive(Args, Debug)]
pub(crate) struct JunitArgs {
    /// Also write the results to this file as JUnit XML
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
}

/// The result for one policy file or test case.
#[derive(Serialize, Debug)]
pub(super) struct Check {
    pub(super) file: String,
    pub(super) name: String,
    /// Empty if the check passed. Each message starts with its location.
    pub(super) errors: Vec<String>,
}

#[derive(Serialize, Debug)]
#[serde(transparent)]
pub(super) struct Report(pub(super) Vec<Check>);

impl Report {
    /// Prints the report and writes the JUnit file. Returns `failure` if a check failed.
    pub(super) fn finish(&self, args: &JunitArgs, failure: Failure, context: &Context) -> Result<(), Failure> {
        if let Some(path) = &args.junit {
            std::fs::write(path, self.junit()).map_err(|error| Failure::from_file_error("write", path, &error))?;
        }
        context.print(self)?;
        if self.failed() == 0 { Ok(()) } else { Err(failure) }
    }

    fn failed(&self) -> usize {
        self.0.iter().filter(|check| !check.errors.is_empty()).count()
    }

    fn junit(&self) -> String {
        let counts = format!(r#"tests="{}" failures="{}""#, self.0.len(), self.failed());
        let mut lines = vec![
            r#"<?xml version="1.0" encoding="UTF-8"?>"#.to_owned(),
            format!("<testsuites {counts}>"),
            format!(r#"  <testsuite name="policies" {counts}>"#),
        ];
        for check in &self.0 {
            let start = format!(r#"    <testcase classname="{}" name="{}""#, escape(&check.file), escape(&check.name));
            let errors: Vec<String> = check.errors.iter().map(|error| escape(error)).collect();
            lines.push(match errors.first() {
                Some(first) => {
                    format!(r#"{start}><failure message="{first}">{}</failure></testcase>"#, errors.join("\n"))
                }
                None => format!("{start}/>"),
            });
        }
        format!("{}\n  </testsuite>\n</testsuites>\n", lines.join("\n"))
    }
}

impl Show for Report {
    fn text(&self) -> String {
        let errors = self.0.iter().flat_map(|check| &check.errors).flat_map(|error| error.lines()).map(printable);
        let summary = format!("{} passed, {} failed", self.0.len() - self.failed(), self.failed());
        errors.chain([summary]).collect::<Vec<_>>().join("\n")
    }
}

/// Escapes text for an XML attribute or element, and replaces the characters that XML 1.0 does not allow.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\n' => escaped.push_str("&#10;"),
            '\0'..='\u{1f}' | '\u{fffe}' | '\u{ffff}' => escaped.push('\u{fffd}'),
            other => escaped.push(other),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn junit_counts_failures_and_escapes_text() {
        let report = Report(vec![
            Check { file: "a&b".into(), name: "\"ok\"".into(), errors: Vec::new() },
            Check { file: "c".into(), name: "\u{1b}\u{ffff}".into(), errors: vec!["<x>\n]]>".into(), "y".into()] },
        ]);
        let expected = [
            r#"<?xml version="1.0" encoding="UTF-8"?>"#,
            r#"<testsuites tests="2" failures="1">"#,
            r#"  <testsuite name="policies" tests="2" failures="1">"#,
            r#"    <testcase classname="a&amp;b" name="&quot;ok&quot;"/>"#,
            "    <testcase classname=\"c\" name=\"\u{fffd}\u{fffd}\"><failure message=\"&lt;x&gt;&#10;]]&gt;\">\
             &lt;x&gt;&#10;]]&gt;",
            "y</failure></testcase>",
            "  </testsuite>",
            "</testsuites>",
        ];
        assert_eq!(report.junit().lines().collect::<Vec<_>>(), expected);
    }
}
