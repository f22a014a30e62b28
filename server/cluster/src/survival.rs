//! Decides which losses the cluster survives now, from the nodes' placements and health (docs/operate/monitoring.md).

use std::collections::{BTreeMap, BTreeSet};

use proto::cluster::v1::SiteRecovery;
use proto::member::v1::BackupCheck;
use state::Placement;
use types::NodeId;

/// Which losses the cluster survives.
pub(crate) struct Survival {
    /// How many more voters can fail before the cluster loses its quorum.
    pub(crate) failures_tolerated: usize,
    /// The worst case over all sites.
    pub(crate) site: SiteRecovery,
    /// Describes `site`, and completes the sentence "the cluster ...".
    pub(crate) site_summary: String,
    /// What would be lost, and what limits the cluster.
    pub(crate) risks: Vec<String>,
}

/// What the result depends on.
pub(crate) struct ClusterFacts<'a> {
    pub(crate) nodes: Vec<NodeFacts<'a>>,
    /// The number of voters in a quorum.
    pub(crate) majority: usize,
    /// Whether a backup and a segment of the backup log have been written.
    pub(crate) has_backup_log: bool,
    /// What the leader found in the destination. `None` until it has checked.
    pub(crate) backup_check: Option<&'a BackupCheck>,
    /// Whether the leader cannot protect new entries.
    pub(crate) is_stalled: bool,
}

/// What is known about one node.
pub(crate) struct NodeFacts<'a> {
    pub(crate) id: NodeId,
    /// `None` until the node has recorded it. Such a node counts as part of every site.
    pub(crate) placement: Option<&'a Placement>,
    /// What the node's self-test found missing in a destination that it can use. Empty if nothing is.
    pub(crate) destination_warning: &'a str,
    pub(crate) is_voter: bool,
    pub(crate) is_healthy: bool,
    /// Why the node cannot use the backup destination.
    pub(crate) destination_failure: Option<&'a str>,
    /// A hash of the recipients that it encrypts backups to, if it responds and has a destination.
    pub(crate) recipients: Option<&'a [u8]>,
}

impl ClusterFacts<'_> {
    /// Returns which losses the cluster survives.
    pub(crate) fn survival(&self) -> Survival {
        let sites = self.placements().flat_map(|placement| [Some(&placement.site), placement.seal_site.as_ref()]);
        // `SiteRecovery` is ordered from worst to best.
        let worst = sites.flatten().map(|site| (self.recovery_without(site), site)).min();
        let site_summary = match worst {
            None => "cannot survive the loss of a site".to_owned(),
            Some((SiteRecovery::Automatic, _)) => "survives the loss of any site without an operator".to_owned(),
            Some((SiteRecovery::Promotion, site)) => {
                format!("survives the loss of site `{site}` after `chancery cluster recover` in another site")
            }
            Some((SiteRecovery::Restore, site)) => {
                format!("survives the loss of site `{site}` only by `chancery backup restore`")
            }
            Some((SiteRecovery::None | SiteRecovery::Unspecified, site)) => {
                format!("cannot survive the loss of site `{site}`")
            }
        };
        let healthy_voters = self.nodes.iter().filter(|node| node.is_healthy && node.is_voter).count();
        Survival {
            failures_tolerated: healthy_voters.saturating_sub(self.majority),
            site: worst.map_or(SiteRecovery::None, |(recovery, _)| recovery),
            site_summary,
            risks: self.risks(),
        }
    }

    /// Returns which losses the cluster's layout is meant to survive, that is, with every node and the destination
    /// working.
    pub(crate) fn planned_survival(&self) -> Survival {
        let nodes = self.nodes.iter().map(|node| NodeFacts {
            is_healthy: true,
            destination_failure: None,
            recipients: None,
            ..*node
        });
        let verified = BackupCheck::default();
        let planned = ClusterFacts {
            nodes: nodes.collect(),
            majority: self.majority,
            has_backup_log: true,
            backup_check: Some(&verified),
            is_stalled: false,
        };
        planned.survival()
    }

    fn recovery_without(&self, site: &str) -> SiteRecovery {
        // A node cannot restart or be promoted without its seal.
        let is_outside = |placement: &Placement| placement.site != site && placement.seal_site.as_deref() != Some(site);
        let survivors: Vec<_> =
            self.nodes.iter().filter(|node| node.is_healthy && node.placement.is_some_and(is_outside)).collect();
        let destinations = self.destination_sites();
        if survivors.iter().filter(|node| node.is_voter).count() >= self.majority {
            SiteRecovery::Automatic
        } else if !survivors.is_empty() {
            SiteRecovery::Promotion
        } else if self.is_restorable() && !destinations.is_empty() && !destinations.contains(site) {
            SiteRecovery::Restore
        } else {
            SiteRecovery::None
        }
    }

    /// Whether the destination is known to restore the cluster, with the same backup key whichever node leads.
    fn is_restorable(&self) -> bool {
        self.has_backup_log
            && self.backup_check.is_some_and(|check| check.problem.is_empty())
            && self.nodes.iter().all(|node| node.destination_failure.is_none())
            && self.group_nodes(|node| node.recipients).len() <= 1
    }

    /// Returns what is wrong with the contents of the destination, or with the keys that they need.
    fn backup_risks(&self) -> Vec<String> {
        let mut risks = Vec::new();
        match self.backup_check {
            _ if !self.has_backup_log => risks.push("the first backup is not written yet".to_owned()),
            None => risks.push("no leader has verified the newest backup and its log yet".to_owned()),
            Some(check) if check.problem.is_empty() => {}
            Some(check) => risks.push(format!("a restore could lose keys: {}", check.problem)),
        }
        risks.extend(self.backup_check.into_iter().flat_map(|check| check.warnings.iter().cloned()));
        let groups: Vec<String> = self.group_nodes(|node| node.recipients).into_values().collect();
        if groups.len() > 1 {
            risks.push(format!(
                "the nodes encrypt backups to different recipients ({}), so your backup key may not decrypt them: \
                 set the same `backup.recipients` on every node",
                groups.join("; ")
            ));
        }
        risks
    }

    fn risks(&self) -> Vec<String> {
        let mut risks = Vec::new();
        if self.is_stalled {
            risks.push("nothing can be protected now, so new keys and revocations get PROTECTION_PENDING".to_owned());
        }
        for (reason, nodes) in self.group_nodes(|node| node.destination_failure) {
            risks.push(format!("the backup destination fails on {nodes}: {reason}"));
        }
        for node in self.nodes.iter().filter(|node| !node.destination_warning.is_empty()) {
            risks.push(format!("{} has tested the backup destination: {}", node.id, node.destination_warning));
        }
        let destinations = self.destination_sites();
        if destinations.is_empty() {
            let text = "there is no backup destination, so losing all nodes loses every key since the last manual \
                        backup: run `chancery backup keygen --out backup.key` outside the cluster, and configure \
                        `[backup]` on every node";
            risks.push(text.to_owned());
        } else {
            risks.extend(self.backup_risks());
            let lacking = self.group_nodes(|node| node.placement?.destination_site.is_none().then_some(()));
            risks.extend(lacking.values().map(|nodes| format!("no backup destination is configured on {nodes}")));
        }
        for site in destinations {
            if self.placements().any(|placement| placement.site == site) {
                risks.push(format!("the backup destination is in site `{site}`, and would be lost with its nodes"));
            }
        }
        // A seal in the node's own site adds no risk.
        let remote_seals = self.group_nodes(|node| {
            let placement = node.placement?;
            placement.seal_site.as_deref().filter(|site| *site != placement.site)
        });
        for (site, nodes) in remote_seals {
            risks.push(format!("unsealing {nodes} depends on site `{site}`"));
        }
        risks
    }

    fn placements(&self) -> impl Iterator<Item = &Placement> {
        self.nodes.iter().filter_map(|node| node.placement)
    }

    fn destination_sites(&self) -> BTreeSet<&str> {
        self.placements().filter_map(|placement| placement.destination_site.as_deref()).collect()
    }

    /// Returns the names of the nodes that have each key, separated by commas.
    fn group_nodes<'s, K: Ord>(&'s self, key_of: impl Fn(&'s NodeFacts<'s>) -> Option<K>) -> BTreeMap<K, String> {
        let mut groups = BTreeMap::<K, Vec<String>>::new();
        for node in &self.nodes {
            if let Some(key) = key_of(node) {
                groups.entry(key).or_default().push(node.id.to_string());
            }
        }
        groups.into_iter().map(|(key, names)| (key, names.join(", "))).collect()
    }
}

#[cfg(test)]
mod tests {
    use SiteRecovery::{Automatic, Promotion, Restore};

    use super::*;

    const LOST: SiteRecovery = SiteRecovery::None;

    /// Assesses nodes that are separated by commas. Each has its site (`?` if unknown), then any of `learner`, `down`,
    /// `failing`, `rekeyed`, `backup=SITE` and `seal=SITE`. `all` is added to every node, and may have `new`,
    /// `stalled`, `unchecked`, `damaged` and `undeletable`.
    fn assess(nodes: &str, all: &str) -> Survival {
        assess_with(nodes, all, |facts| facts.survival())
    }

    fn assess_with(nodes: &str, all: &str, judge: fn(&ClusterFacts<'_>) -> Survival) -> Survival {
        let specs: Vec<Vec<&str>> =
            nodes.split(", ").map(|node| node.split(' ').chain(all.split(' ')).collect()).collect();
        let placement = |words: &Vec<&str>| {
            let value = |prefix: &str| words.iter().find_map(|word| word.strip_prefix(prefix)).map(str::to_owned);
            Placement { site: words[0].to_owned(), destination_site: value("backup="), seal_site: value("seal=") }
        };
        let placements: Vec<_> = specs.iter().map(placement).collect();
        let nodes = specs.iter().zip(&placements).zip(1..).map(|((words, placement), id)| NodeFacts {
            id: NodeId(id),
            placement: (placement.site != "?").then_some(placement),
            destination_warning: if words.contains(&"undeleted") { "it does not delete" } else { "" },
            is_voter: !words.contains(&"learner"),
            is_healthy: !words.contains(&"down"),
            destination_failure: words.contains(&"failing").then_some("no log"),
            recipients: Some(if words.contains(&"rekeyed") { b"b".as_slice() } else { b"a".as_slice() }),
        });
        let nodes: Vec<_> = nodes.collect();
        let majority = nodes.iter().filter(|node| node.is_voter).count() / 2 + 1;
        let check = BackupCheck {
            problem: if all.contains("damaged") { "`b` does not verify".to_owned() } else { String::new() },
            warnings: all.contains("undeletable").then(|| "cannot delete".to_owned()).into_iter().collect(),
        };
        judge(&ClusterFacts {
            nodes,
            majority,
            has_backup_log: !all.contains("new"),
            backup_check: (!all.contains("unchecked")).then_some(&check),
            is_stalled: all.contains("stalled"),
        })
    }

    #[test]
    fn recovery_follows_placement_and_health() {
        for (nodes, all, failures_tolerated, site) in [
            ("?", "", 0, LOST),
            ("a, a, a", "", 1, LOST),
            ("a, a, a", "backup=a", 1, LOST),
            ("a, a, a", "backup=s3", 1, Restore),
            ("a, a, a down", "backup=s3", 0, Restore),
            ("a, a, a", "backup=s3 new", 1, LOST),
            ("a, a, a failing", "backup=s3", 1, LOST),
            ("a, a, a", "backup=s3 unchecked", 1, LOST),
            ("a, a, a", "backup=s3 damaged", 1, LOST),
            ("a, a, a rekeyed", "backup=s3", 1, LOST),
            ("a, a, a", "backup=s3 undeletable", 1, Restore),
            ("a, a, a, b learner", "", 1, Promotion),
            ("a, a, a, b learner down", "backup=a", 1, LOST),
            ("a, a, a, b learner down", "backup=b", 1, Restore),
            ("a, a, a, ? learner", "", 1, LOST),
            ("a, a, a, b learner", "seal=a", 1, LOST),
            ("a, a, b, b", "", 1, Promotion),
            ("a, b, c", "", 1, Automatic),
            ("a, b, c", "backup=a failing", 1, Automatic),
            ("a, b, c learner", "", 0, Promotion),
            ("a, b, c down", "", 0, Promotion),
            ("a seal=a, b seal=b, c seal=c", "", 1, Automatic),
            ("a, b, c", "seal=hsm backup=s3", 1, Restore),
            ("a, a, b, b, c", "", 2, Automatic),
            ("a, a, b, b down, c", "", 1, Promotion),
        ] {
            let survival = assess(nodes, all);
            assert_eq!((survival.failures_tolerated, survival.site), (failures_tolerated, site), "{nodes}; {all}");
        }
    }

    #[test]
    fn planned_survival_depends_only_on_the_layout() {
        for (nodes, all, failures_tolerated, site) in [
            ("a", "", 0, LOST),
            ("a, a, a down", "", 1, LOST),
            ("a, a, a failing", "backup=s3 new", 1, Restore),
            ("a, a, a rekeyed", "backup=s3 damaged", 1, Restore),
            ("a, b, c down", "", 1, Automatic),
        ] {
            let planned = assess_with(nodes, all, |facts| facts.planned_survival());
            assert_eq!((planned.failures_tolerated, planned.site), (failures_tolerated, site), "{nodes}; {all}");
        }
    }

    #[test]
    fn destination_that_does_not_delete_is_named_and_still_restores() {
        let survival = assess("a, a undeleted", "backup=s3");
        assert_eq!(survival.site, Restore);
        assert_eq!(survival.risks, ["node-2 has tested the backup destination: it does not delete"]);
    }

    #[test]
    fn summary_names_the_worst_site() {
        assert_eq!(assess("a learner, b", "seal=b").site_summary, "cannot survive the loss of site `b`");
    }

    #[test]
    fn risks_name_their_cause() {
        let cases: [(&str, &str, &[&str]); 11] = [
            ("a, b, c", "backup=s3", &[]),
            ("a, ?", "seal=a backup=s3", &[]),
            ("a", "new", &["every key since the last manual backup: run `chancery backup keygen"]),
            ("a", "backup=s3 new", &["first backup is not written"]),
            ("a", "backup=s3 unchecked", &["no leader has verified"]),
            ("a", "backup=s3 damaged undeletable", &["could lose keys: `b` does not verify", "cannot delete"]),
            ("a, a rekeyed, a", "backup=s3", &["different recipients (node-1, node-3; node-2)"]),
            ("a, b", "backup=b", &["destination is in site `b`"]),
            ("a backup=s3, a, a", "", &["no backup destination is configured on node-2, node-3"]),
            ("a failing, a, a failing", "backup=s3 stalled", &["nothing can be", "fails on node-1, node-3: no log"]),
            ("a, b, c", "backup=s3 seal=a", &["unsealing node-2, node-3 depends on site `a`"]),
        ];
        for (nodes, all, expected) in cases {
            let risks = assess(nodes, all).risks;
            let matches = risks.iter().zip(expected).all(|(risk, expected)| risk.contains(expected));
            assert!(matches && risks.len() == expected.len(), "{nodes}; {all}: {risks:?}");
        }
    }
}
