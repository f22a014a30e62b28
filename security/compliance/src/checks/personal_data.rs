//! Checks of erasure and masking.

use types::limits::ERASURE_DEADLINE;

use super::{Check, HOUR, Outcome};
use crate::facts::Facts;

/// The longest issuer identification number, which starts a card number.
const CARD_REVEAL_FIRST_MAX: u32 = 8;
const CARD_REVEAL_LAST_MAX: u32 = 4;

pub(super) static CHECKS: &[Check] = &[
    Check {
        id: "erasure-on-time",
        title: "Destroyed keys leave every disk within a day",
        description: "Fails for a node that has not erased a destroyed key or subject key from its disk after 24 \
                      hours. Start the node, or remove it and wipe its disk. Removed nodes and backups are not \
                      examined.",
        remediation: "chancery cluster remove NODE",
        rule: erasure_on_time,
    },
    Check {
        id: "continuous-backup",
        title: "A restore cannot undo erasures and revocations",
        description: "Fails if the assessing node has no backup destination, or has been unable to use it for an \
                      hour.",
        remediation: "In each node's configuration file: backup = { recipients = [\"age1...\"], dir = \
                      \"/mnt/backups\" }",
        rule: continuous_backup,
    },
    Check {
        id: "card-number-display",
        title: "Partial views hide the middle of card numbers",
        description: "Fails for an enabled card number masking key whose partial view is set to show more than the \
                      first eight or the last four characters. The setting is permanent, so mask the data with a new \
                      key.",
        remediation: "chancery key create NEW_KEY --algorithm ff1-aes-256 --template card-number --namespace \
                      NAMESPACE && chancery key disable KEY --namespace NAMESPACE",
        rule: card_number_display,
    },
];

fn erasure_on_time(facts: &Facts) -> Outcome {
    if !facts.has_destructions {
        return Outcome::not_assessed("There is no record of a destroyed key or an erased subject.".to_owned());
    }
    Outcome::each("nodes", &facts.nodes, |node| {
        let time = node.unerased_since.filter(|time| facts.time.since(*time) > ERASURE_DEADLINE)?;
        Some((&node.resource, format!("has had destroyed key material on its disk since {time}")))
    })
}

fn continuous_backup(facts: &Facts) -> Outcome {
    match facts.local.destination_failing_since {
        _ if !facts.local.has_destination => Outcome::configuration(facts, false, "has no backup destination"),
        Some(time) => {
            let detail = format!("has a backup destination, but has been unable to use it since {time}");
            Outcome::configuration(facts, facts.time.since(time) <= HOUR, &detail)
        }
        None => Outcome::configuration(facts, true, "has a backup destination"),
    }
}

fn card_number_display(facts: &Facts) -> Outcome {
    let keys = facts.keys.iter().filter(|key| key.is_enabled).filter_map(|key| Some((key, key.card_reveal?)));
    Outcome::each("enabled card number masking keys", keys, |(key, (first, last))| {
        let shows_too_much = first > CARD_REVEAL_FIRST_MAX || last > CARD_REVEAL_LAST_MAX;
        shows_too_much.then(|| (&key.resource, format!("shows the first {first} and the last {last} characters")))
    })
}
