//! Checks that the remediation of each compliance check is a real command or setting.

use compliance::Check;
use server::config::Settings;

use super::global_flags;

/// A value for each placeholder.
const PLACEHOLDERS: &[(&str, &str)] = &[
    ("ADDRESS", "kms-1.example.org:7443"),
    ("CHAIN", "chain.pem"),
    ("DIR", "shares"),
    ("ENTRY", "billing"),
    ("FILE", "node.token"),
    ("FINDING", "4182"),
    ("ISSUER", "corp"),
    ("KEY", "invoices"),
    ("NAME", "accepted"),
    ("NAMESPACE", "pay"),
    ("NEW_KEY", "invoices-2"),
    ("NODE", "node-3"),
    ("OPERATOR", "alice"),
    ("OWNER", "payments"),
    ("PRINCIPAL", "operators/alice"),
    ("PROFILE", "web"),
    ("PROVIDER", "corp"),
    ("REASON", "PAY-142"),
    ("ROLE", "key-user"),
    ("RULE", "probing"),
    ("SLOT", "1"),
    ("URL", "http://pki.example.org"),
    ("VERDICT", "benign"),
];

#[test]
fn remediations_parse() {
    for check in Check::all() {
        if let Some(setting) = check.remediation.strip_prefix("In each node's configuration file: ") {
            toml::from_str::<Settings>(setting).unwrap_or_else(|error| panic!("{}: {error}", check.id));
            continue;
        }
        for command in check.remediation.split(" && ") {
            assert!(command.starts_with("chancery "), "{}: {command}", check.id);
            let words = command.split(' ').map(|word| {
                PLACEHOLDERS.iter().find(|(placeholder, _)| *placeholder == word).map_or(word, |(_, value)| *value)
            });
            global_flags::parse(words).unwrap_or_else(|error| panic!("{}: {error}", check.id));
        }
    }
}
