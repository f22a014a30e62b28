//! Works out which of SPIRE's agents serve each entry, and what replaces each parent ID. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use cli_common::entries::spire::{SpireEntry, SpireSelector, plain_name, short_hash};
use types::{AgentName, Time};

use super::server::Agent;

/// The path of the parent ID of node aliases.
const SERVER_PATH: &str = "/spire/server";

/// SPIRE's agents, and the IDs that stand for them.
pub(super) struct Fleet<'a> {
    pub(super) hosts: Vec<Host<'a>>,
    /// The positions in `hosts` of the agents that serve the entries of each parent ID.
    served_by: BTreeMap<String, BTreeSet<usize>>,
    /// The SPIFFE IDs of node aliases.
    aliases: BTreeSet<String>,
}

/// One of SPIRE's agents that is not banned.
pub(super) struct Host<'a> {
    pub(super) agent: &'a Agent,
    /// The resource name of the agent that replaces it. `None` if another host would get the same name.
    pub(super) replacement: Option<String>,
}

/// What replaces a parent ID.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Replacement {
    /// The agent with this resource name.
    Agent(String),
    /// The group with this ID, and the resource names of the agents that belong in it.
    Group(String, BTreeSet<String>),
}

impl<'a> Fleet<'a> {
    /// `chosen` has the resource names of the agents that the user has chosen for some of SPIRE's IDs.
    pub(super) fn new(
        agents: &'a [Agent],
        entries: &[SpireEntry],
        chosen: &BTreeMap<String, String>,
        now: Time,
    ) -> Self {
        let agents: Vec<&Agent> = agents.iter().filter(|agent| !agent.is_banned).collect();
        let entries: Vec<&SpireEntry> = entries.iter().filter(|entry| !entry.has_expired(now)).collect();
        let mut served_by: BTreeMap<String, BTreeSet<usize>> =
            agents.iter().enumerate().map(|(position, agent)| (agent.id.to_string(), [position].into())).collect();
        let mut aliases = BTreeSet::new();
        let mut by_selector = BTreeMap::<&SpireSelector, BTreeSet<usize>>::new();
        for (position, agent) in agents.iter().enumerate() {
            for selector in &agent.selectors {
                by_selector.entry(selector).or_default().insert(position);
            }
        }
        for alias in entries.iter().filter(|entry| entry.parent_id.path == SERVER_PATH) {
            let sets: Option<Vec<_>> = alias.selectors.iter().map(|selector| by_selector.get(selector)).collect();
            let sets = sets.unwrap_or_default();
            let candidates = sets.iter().min_by_key(|set| set.len()).into_iter().flat_map(|set| set.iter());
            let members = candidates.filter(|position| sets.iter().all(|set| set.contains(position)));
            served_by.entry(alias.spiffe_id.to_string()).or_default().extend(members);
            aliases.insert(alias.spiffe_id.to_string());
        }
        // An agent also serves the children of every entry that it serves.
        let parents: BTreeSet<String> = entries.iter().map(|entry| entry.parent_id.to_string()).collect();
        let links = entries.iter().map(|entry| (entry.parent_id.to_string(), entry.spiffe_id.to_string()));
        let links: Vec<(String, String)> = links.filter(|(_, child)| parents.contains(child)).collect();
        let mut has_grown = true;
        while std::mem::take(&mut has_grown) {
            for (parent, child) in &links {
                for position in served_by.get(parent).cloned().unwrap_or_default() {
                    has_grown |= served_by.entry(child.clone()).or_default().insert(position);
                }
            }
        }
        Self { hosts: name_hosts(&agents, &entries, chosen), served_by, aliases }
    }

    /// Returns the positions in `hosts` of the agents that serve the entries with a parent ID.
    pub(super) fn hosts_of(&self, parent_id: &str) -> impl Iterator<Item = usize> {
        self.served_by.get(parent_id).into_iter().flatten().copied()
    }

    /// Returns what replaces a parent ID, or `None` if it stands for no agent that has a replacement.
    pub(super) fn replacement(&self, parent_id: &str) -> Option<Replacement> {
        let hosts = self.hosts_of(parent_id).filter_map(|position| self.hosts.get(position));
        let mut names: BTreeSet<String> = hosts.filter_map(|host| host.replacement.clone()).collect();
        if self.aliases.contains(parent_id) || names.len() > 1 {
            return Some(Replacement::Group(
                format!("spire-{}-{}", last_segment(parent_id), short_hash(parent_id)),
                names,
            ));
        }
        names.pop_first().map(Replacement::Agent)
    }
}

/// Names each host as Chancery's attestor of the same kind would, or else after the ID that its join token was given.
fn name_hosts<'a>(agents: &[&'a Agent], entries: &[&SpireEntry], chosen: &BTreeMap<String, String>) -> Vec<Host<'a>> {
    let token_aliases = entries.iter().filter(|entry| entry.is_node_alias() && entry.parent_id.path != SERVER_PATH);
    let token_aliases: BTreeMap<String, String> =
        token_aliases.map(|entry| (entry.parent_id.to_string(), entry.spiffe_id.to_string())).collect();
    // The ID that stands for the machine, which stays the same when it joins again with a new token, its name, and
    // whether the user chose that.
    let derive = |agent: &Agent| {
        let id = agent.id.to_string();
        let machine = token_aliases.get(&id).unwrap_or(&id).clone();
        let common_name = agent.selectors.iter().find_map(|selector| selector.value.strip_prefix("subject:cn:"));
        let name = match agent.id.path.split('/').nth(3) {
            _ if machine != id => Some(last_segment(&machine)),
            Some("aws_iid") => Some(last_segment(&id)),
            Some("k8s_psat") => Some(format!("k8s-{}", last_segment(&id))),
            Some("x509pop") => common_name.and_then(|name| name.split('.').next()).map(plain_name),
            _ => None,
        };
        let name =
            name.filter(|name| AgentName::parse(name).is_ok()).unwrap_or_else(|| format!("spire-{}", short_hash(&id)));
        let choice = chosen.get(&id).or(chosen.get(&machine)).filter(|name| *name != "agents/-");
        (machine, choice.cloned().unwrap_or_else(|| format!("agents/{name}")), choice.is_some())
    };
    let derived: Vec<_> = agents.iter().map(|agent| derive(agent)).collect();
    let mut machines = BTreeMap::<&String, BTreeSet<&String>>::new();
    for (machine, name, _) in &derived {
        machines.entry(name).or_default().insert(machine);
    }
    let replacements = derived.iter().map(|(_, name, is_chosen)| {
        machines.get(name).filter(|machines| *is_chosen || machines.len() == 1).map(|_| name.clone())
    });
    agents.iter().zip(replacements).map(|(agent, replacement)| Host { agent, replacement }).collect()
}

fn last_segment(id: &str) -> String {
    plain_name(id.rsplit('/').next().unwrap_or(id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use cli_common::entries::spire::SpireId;

    fn id(path: &str) -> SpireId {
        SpireId { trust_domain: "td".to_owned(), path: path.to_owned() }
    }

    fn selectors(texts: &[&str]) -> Vec<SpireSelector> {
        let pairs = texts.iter().map(|text| text.split_once(':').expect("has a type"));
        pairs.map(|(plugin, value)| SpireSelector { plugin: plugin.to_owned(), value: value.to_owned() }).collect()
    }

    #[test]
    fn parents_are_replaced_by_the_hosts_that_they_stand_for() {
        let agent = |path: &str, texts: &[&str]| Agent {
            id: id(&format!("/spire/agent/{path}")),
            selectors: selectors(texts),
            expires_at: 0,
            is_banned: path.ends_with("banned"),
        };
        let entry = |path: &str, parent: &str, texts: &[&str]| SpireEntry {
            spiffe_id: id(path),
            parent_id: id(parent),
            selectors: selectors(texts),
            ..SpireEntry::default()
        };
        let agents = [
            agent("aws_iid/1/eu/i-0a", &["aws_iid:tag:role:web", "aws_iid:az:a"]),
            agent("aws_iid/1/eu/i-0b", &["aws_iid:tag:role:web"]),
            agent("aws_iid/1/eu/i-banned", &["aws_iid:tag:role:web", "aws_iid:az:a"]),
            agent("k8s_psat/prod/1f", &[]),
            agent("join_token/old", &[]),
            agent("join_token/new", &[]),
            agent("x509pop/0a", &["x509pop:subject:cn:same.a.example"]),
            agent("x509pop/0b", &["x509pop:subject:cn:same.b.example"]),
        ];
        let entries = [
            entry("/web", SERVER_PATH, &["aws_iid:tag:role:web", "aws_iid:az:a"]),
            entry("/hosts/db", "/spire/agent/join_token/old", &["spiffe_id:old"]),
            entry("/hosts/db", "/spire/agent/join_token/new", &["spiffe_id:new"]),
            entry("/proxy", "/hosts/db", &["unix:uid:1"]),
            entry("/behind-proxy", "/proxy", &["unix:uid:2"]),
        ];
        let chosen = [("spiffe://td/spire/agent/x509pop/0b".to_owned(), "agents/same".to_owned())].into();
        let fleet = Fleet::new(&agents, &entries, &chosen, Time(0));
        let replacement = |path: &str| fleet.replacement(&id(path).to_string());
        let named = |name: &str| Some(Replacement::Agent(format!("agents/{name}")));
        assert_eq!(replacement("/spire/agent/k8s_psat/prod/1f"), named("k8s-1f"));
        assert_eq!((replacement("/hosts/db"), replacement("/proxy")), (named("db"), named("db")));
        assert_eq!(
            (replacement("/spire/agent/x509pop/0a"), replacement("/spire/agent/x509pop/0b")),
            (None, named("same"))
        );
        assert_eq!((replacement("/spire/agent/aws_iid/1/eu/i-banned"), replacement("/unknown")), (None, None));
        assert!(
            matches!(replacement("/web"), Some(Replacement::Group(_, agents)) if agents == ["agents/i-0a".to_owned()].into())
        );
    }
}
