//! Text output of an operator.

use chancery_client::proto::cluster::v1 as cluster;
use cli_common::input::values::short_name;
use cli_common::output::fields::{recovery_summary, rfc3339, table_date};
use cli_common::output::{Columns, Table, counted};

pub(super) const OPERATOR_COLUMNS: Columns<cluster::Operator> = &[
    ("NAME", |operator| short_name(&operator.name).to_owned()),
    ("STATE", |operator| {
        let state = match (&operator.recovery, operator.revoked) {
            (_, true) => "revoked".to_owned(),
            _ if operator.expired => "expired".to_owned(),
            (Some(recovery), false) => format!("enrolled by {}", recovery_summary(recovery)),
            (None, false) => "enrolled".to_owned(),
        };
        match rfc3339(operator.suspension_end_time.as_ref()) {
            Some(end) => format!("{state}, suspended until {end}"),
            None => state,
        }
    }),
    ("EXPIRES", |operator| table_date(operator.expire_time.as_ref())),
    ("KEY SHA-256", |operator| operator.spki_sha256.clone()),
];

const REMAINING_COLUMNS: Columns<cluster::RemainingItem> = &[
    ("KIND", |item| item.kind.clone()),
    ("NAME", |item| item.name.clone()),
    ("CREATOR", |item| if item.creator.is_empty() { "unknown" } else { &item.creator }.to_owned()),
    ("INVOLVEMENT", |item| match (item.known_secret, item.direct) {
        (true, _) => "knows the secret".to_owned(),
        (false, true) => "direct".to_owned(),
        (false, false) => "indirect".to_owned(),
    }),
];

/// Returns the result of `auth operator revoke`.
pub(super) fn revocation_text(operator: &cluster::Operator) -> String {
    let revoked = format!("revoked {}", operator.name);
    let Some(remaining) = &operator.remaining_access else { return revoked };
    let revoked = match remaining.revoked_secret_count {
        0 => revoked,
        count => format!("{revoked} and {}", counted(count, "secret")),
    };
    if remaining.items.is_empty() {
        return format!("{revoked}; nothing that it created or changed still gives access");
    }
    format!(
        "{revoked}; it created or changed these, which still give access:\n{}",
        Table::of(REMAINING_COLUMNS, &remaining.items).text()
    )
}

/// Returns what the admin should do after `auth operator revoke`, and what its list does not cover.
pub(super) fn revocation_notes(operator: &cluster::Operator) -> Vec<String> {
    let name = &operator.name;
    let search = format!("`chancery audit search --principal {name}`");
    let Some(remaining) = &operator.remaining_access else { return Vec::new() };
    let mut notes = Vec::new();
    if !remaining.omitted_counts.is_empty() {
        let counts: Vec<_> = remaining.omitted_counts.iter().map(|(kind, count)| format!("{kind}: {count}")).collect();
        let counts = counts.join(", ");
        notes.push(format!("warning: more items are not shown ({counts}); remove some, and run this command again"));
    }
    if remaining.items.iter().any(|item| item.known_secret) {
        notes.push(format!(
            "note: to revoke the secrets that it knows, run `chancery auth operator revoke {name} --revoke-secrets`"
        ));
    }
    notes.push(format!("note: for its other calls, such as key exports, run {search}"));
    notes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revocation_offers_to_revoke_secrets() {
        let item = cluster::RemainingItem {
            kind: "scim-token".to_owned(),
            name: "accessTokens/01".to_owned(),
            creator: "operators/eve".to_owned(),
            direct: true,
            known_secret: true,
        };
        let remaining = cluster::RemainingAccess { items: vec![item], ..Default::default() };
        let name = "operators/eve".to_owned();
        let operator = cluster::Operator { name, remaining_access: Some(remaining), ..Default::default() };
        assert!(revocation_text(&operator).ends_with("scim-token  accessTokens/01  operators/eve  knows the secret"));
        let notes = revocation_notes(&operator).join("\n");
        assert!(notes.contains("eve --revoke-secrets"), "{notes}");
    }
}
