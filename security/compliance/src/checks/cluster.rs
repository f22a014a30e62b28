//! Checks of the nodes: seals, redundancy and backups.

use super::{Check, DAY, Outcome};
use crate::facts::{BACKUP_AGE_MAX, Facts, Search};

/// The smallest number of voters that tolerates the loss of one.
const VOTERS_MIN: usize = 3;

pub(super) static CHECKS: &[Check] = &[
    Check {
        id: "seal-storage",
        title: "No node stores its seal key beside its data",
        description: "Fails for a node that has a file seal, because a copy of its data directory reveals every key.",
        remediation: "chancery seal add --type shamir --seal-shares-dir DIR --seal-shares 5 --seal-threshold 3 --addr \
                      ADDRESS && chancery seal delete SLOT --addr ADDRESS",
        rule: seal_storage,
    },
    Check {
        id: "seal-split-knowledge",
        title: "Unsealing needs several shares, an HSM or AWS KMS",
        description: "Fails for a node that has a file or passphrase seal, which one person can use alone. Chancery \
                      cannot tell whether different people hold the shares.",
        remediation: "chancery seal add --type shamir --seal-shares-dir DIR --seal-shares 5 --seal-threshold 3 --addr \
                      ADDRESS && chancery seal delete SLOT --addr ADDRESS",
        rule: seal_split_knowledge,
    },
    Check {
        id: "cluster-redundancy",
        title: "The cluster survives the loss of a node",
        description: "Fails unless at least three voters have reported within the last day. Start another node with \
                      `chancery server --join` and the new token.",
        remediation: "chancery cluster token create --for node --out FILE",
        rule: cluster_redundancy,
    },
    Check {
        id: "state-integrity",
        title: "All nodes hold the same state",
        description: "Fails for a node whose reported state hash differs from that of the assessing node. If all \
                      others differ, replace the assessing node.",
        remediation: "chancery cluster replace NODE --out FILE",
        rule: state_integrity,
    },
    Check {
        id: "backup-recent",
        title: "The cluster was backed up in the last two days",
        description: "Fails unless the audit logs record a scheduled or manual backup on any node within two days. It \
                      does not test that the file still exists or can be restored.",
        remediation: "In each node's configuration file: backup = { recipients = [\"age1...\"], dir = \
                      \"/mnt/backups\" }",
        rule: backup_recent,
    },
];

fn seal_storage(facts: &Facts) -> Outcome {
    Outcome::each("nodes", &facts.nodes, |node| {
        node.has_file_seal.then(|| (&node.resource, "has a file seal".to_owned()))
    })
}

fn seal_split_knowledge(facts: &Facts) -> Outcome {
    Outcome::each("nodes", &facts.nodes, |node| {
        let kind = if node.has_file_seal { "file" } else { "passphrase" };
        (node.has_file_seal || node.has_passphrase_seal).then(|| (&node.resource, format!("has a {kind} seal")))
    })
}

fn cluster_redundancy(facts: &Facts) -> Outcome {
    let voters = facts.nodes.iter().filter(|node| node.is_voter && facts.time.since(node.last_seen) <= DAY).count();
    Outcome::cluster(voters >= VOTERS_MIN, format!("Voters that reported within the last day: {voters}."))
}

fn state_integrity(facts: &Facts) -> Outcome {
    let compared = facts.nodes.iter().filter(|node| node.has_same_state.is_some());
    Outcome::each("other nodes whose state hash was compared", compared, |node| {
        let detail = || format!("its state differs from that of {}", facts.local.name);
        (node.has_same_state == Some(false)).then(|| (&node.resource, detail()))
    })
}

fn backup_recent(facts: &Facts) -> Outcome {
    match facts.recent_backup {
        Search::Found(time) => Outcome::cluster(true, format!("The audit logs record a backup at {time}.")),
        Search::NotFound => {
            Outcome::cluster(false, format!("The audit logs record no backup in the last {BACKUP_AGE_MAX}."))
        }
        Search::Unknown => Outcome::not_assessed(format!(
            "No backup was found, but the search of the audit logs does not cover the last {BACKUP_AGE_MAX}."
        )),
    }
}
