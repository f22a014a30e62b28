//! Imports SPIRE's entries, with the namespaces, federation relationships and groups that they need.

use std::collections::{BTreeMap, BTreeSet};

use ca::DnsName;
use chancery_client::proto::access::v1::{CreateGroupRequest, Group, ListGroupsRequest, UpdateGroupRequest};
use chancery_client::proto::ca::v1::{
    Agent, EndpointProfile, Entry, GetBundleRequest, ListAgentsRequest, Relationship, SetRelationshipRequest,
};
use chancery_client::proto::cluster::v1::{
    Binding, CreateNamespaceRequest, GetNamespaceRequest, ListBindingsRequest, Namespace, UpdateNamespaceRequest,
};
use chancery_client::{Client, Error};
use cli_common::entries::import::{ItemView, destination, import};
use cli_common::entries::spire::{self, Destination, LIVE_OWNER, MappedEntry, Mapping, SpireEntry};
use cli_common::entries::{EntryWrite, OWNER_LABEL, validate_and_apply};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::{now, short_name};
use cli_common::lists::{fetch_entries_of, fetch_namespaces, fetch_relationships};
use cli_common::{Exit, Failure, ResultExt as _};
use prost_types::FieldMask;
use types::limits::{DNS_NAMES_MAX, GROUP_MEMBERS_MAX};
use types::{NamespaceName, Reason, Time};

use super::fleet::{Fleet, Replacement};
use super::server::SpireServer;
use super::{Options, bundles};
use crate::report::{Action, Item};

/// The start of the description of a group that replaces a parent ID. No other group is changed or used.
const GROUP_DESCRIPTION: &str = "The hosts of a parent ID in SPIRE";

/// Where one of SPIRE's entries goes.
enum Placement {
    /// To this namespace, once the agent with this name, if any, is ready.
    In(NamespaceName, Option<String>),
    /// Nowhere, and an earlier import would give more than SPIRE now does.
    Withdrawn,
    /// Nowhere, for a reason that need not concern an earlier import.
    Skipped,
}

/// One run of the import.
struct Import<'a> {
    client: &'a Client,
    options: &'a Options,
    items: Vec<Item>,
    namespaces: BTreeMap<String, Namespace>,
    /// The entries that earlier runs have imported.
    imported: BTreeMap<NamespaceName, Vec<Entry>>,
    agents: BTreeMap<String, Agent>,
    groups: BTreeMap<String, Group>,
    /// The scopes in which each agent or attestor has the role `deliverer`, itself or through a group.
    deliverers: BTreeMap<String, BTreeSet<String>>,
    /// The action and detail of each entry, by name, that is not sent because the cluster would refuse it as it is now.
    withheld: BTreeMap<String, (Action, String)>,
}

/// What the entries of a host or a parent ID need.
#[derive(Default)]
struct Needs {
    namespaces: BTreeSet<NamespaceName>,
    /// The flags that the agent needs for their selectors, such as `--docker`.
    flags: BTreeSet<&'static str>,
    /// How many cannot be imported.
    skipped: u64,
    /// Whether a change to one of them, or to the group that serves it, has not been made.
    is_behind: bool,
}

impl Needs {
    fn add(&mut self, other: &Self) {
        self.namespaces.extend(other.namespaces.iter().cloned());
        self.flags.extend(&other.flags);
        self.skipped += other.skipped;
        self.is_behind |= other.is_behind;
    }
}

/// Makes the cluster match SPIRE as far as it can, or with `options.is_dry_run` only lists what that takes.
pub(super) async fn run(spire: &SpireServer, client: &Client, options: &Options) -> Result<Vec<Item>, Failure> {
    let entries = spire.entries().await?;
    let agents = spire.agents().await?;
    let fleet = Fleet::new(&agents, &entries, &options.parents, now());
    let namespaces = fetch_namespaces(client, None).await.hint_for(Reason::PermissionDenied, "run it as an admin")?;
    let mut destination = destination(client, &namespaces, options.parents.clone()).await?;
    let mut import = Import::new(client, options, namespaces).await?;
    let workloads: Vec<SpireEntry> = entries.iter().filter(|entry| !entry.is_node_alias()).cloned().collect();
    destination.is_live = true;
    for entry in &workloads {
        destination.claim(entry, &options.namespace);
    }
    for id in options.parents.keys().filter(|id| fleet.hosts_of(id).next().is_none()) {
        if entries.iter().all(|entry| entry.parent_id.to_string() != *id) {
            import.items.push(Item::new("agent", id, Action::Skip, "`--parent` names it, but SPIRE has no such ID"));
        }
    }
    import.federate(spire).await?;
    import.replace_parents(&fleet, &workloads, &mut destination).await;
    let mapped = spire::map(&workloads, &destination);
    import.prepare_namespaces(&mapped, &destination).await;
    let mut known = import.placements(&mapped, &workloads, destination.now);
    let owners: Vec<_> = mapped.iter().map(|item| item.namespace().cloned()).collect();
    let results = import.import_entries(mapped).await?;
    for (entry, _) in workloads.iter().zip(&results).filter(|(_, item)| item.action == Action::Skip) {
        if let Some(placement @ Placement::In(..)) = known.get_mut(&spire::entry_name(&entry.id)) {
            *placement = Placement::Skipped;
        }
    }
    import.list_hosts(&fleet, workloads.iter().zip(owners).zip(&results)).await?;
    import.items.extend(results);
    import.prune(&known, &fleet).await?;
    Ok(import.items)
}

/// Returns the enrolled agents by resource name.
async fn fetch_agents(client: &Client) -> Result<BTreeMap<String, Agent>, Failure> {
    let agents =
        fetch_all(ListAgentsRequest::default(), &client.agents()).await?.into_iter().filter(|agent| !agent.revoked);
    Ok(agents.map(|agent| (agent.name.clone(), agent)).collect())
}

impl<'a> Import<'a> {
    async fn new(client: &'a Client, options: &'a Options, namespaces: Vec<Namespace>) -> Result<Self, Failure> {
        let groups = fetch_all(ListGroupsRequest::default(), &client.groups()).await?;
        let groups: BTreeMap<_, _> = groups.into_iter().map(|group| (group.name.clone(), group)).collect();
        let request = ListBindingsRequest { filter: "role = deliverer".to_owned(), ..Default::default() };
        let bindings = fetch_all(request, &client.operators()).await?;
        let mut deliverers = BTreeMap::<String, BTreeSet<String>>::new();
        for Binding { principal, scope, .. } in bindings {
            for holder in groups.get(&principal).map_or_else(|| vec![principal], |group| group.members.clone()) {
                deliverers.entry(holder).or_default().insert(scope.clone());
            }
        }
        let mut imported = BTreeMap::new();
        let used = namespaces.iter().filter(|row| row.entry_count > 0);
        for name in used.filter_map(|row| NamespaceName::parse(short_name(&row.name)).ok()) {
            let entries = fetch_entries_of(client, &name, &format!("labels.{OWNER_LABEL} = {LIVE_OWNER}")).await?;
            imported.extend((!entries.is_empty()).then_some((name, entries)));
        }
        let namespaces = namespaces.into_iter().map(|row| (short_name(&row.name).to_owned(), row)).collect();
        let agents = fetch_agents(client).await?;
        Ok(Self {
            client,
            options,
            items: Vec::new(),
            namespaces,
            imported,
            agents,
            groups,
            deliverers,
            withheld: BTreeMap::new(),
        })
    }

    /// Lists an item, and makes its change unless this is a dry run.
    async fn change<T>(&mut self, mut item: Item, change: impl Future<Output = Result<T, Error>>) {
        if item.action != Action::Unchanged
            && !self.options.is_dry_run
            && let Err(error) = Box::pin(change).await
        {
            item.fail(&error.into());
        }
        self.items.push(item);
    }

    /// Copies the federation relationships that the cluster lacks. It changes none, because others may rely on them.
    async fn federate(&mut self, spire: &SpireServer) -> Result<(), Failure> {
        let mut wanted = BTreeMap::<String, Relationship>::new();
        for bundle in spire.federated_bundles().await? {
            match bundles::convert(&bundle, now()).map(|bundle| bundle.to_json().unwrap_or_default()) {
                Ok(document) => wanted.entry(bundle.trust_domain).or_default().bundle = document,
                Err(failure) => self.items.push(Item::failed("federation", &bundle.trust_domain, &failure)),
            }
        }
        for source in spire.relationships().await? {
            let relationship = wanted.entry(source.trust_domain).or_default();
            let is_web = source.https_spiffe.is_none();
            relationship.set_endpoint_profile(if is_web {
                EndpointProfile::HttpsWeb
            } else {
                EndpointProfile::HttpsSpiffe
            });
            relationship.endpoint_url = source.url;
            relationship.endpoint_spiffe_id = source.https_spiffe.unwrap_or_default().endpoint_id;
        }
        let api = self.client.federations();
        let existing = fetch_relationships(&api, &FilterArgs::default()).await?;
        for (trust_domain, relationship) in wanted {
            let old = existing.iter().find(|old| old.trust_domain == trust_domain);
            let action = if old.is_some() { Action::Unchanged } else { Action::Create };
            let url = old.map_or(&relationship.endpoint_url, |old| &old.endpoint_url);
            let mut item = Item::new("federation", &trust_domain, action, url);
            let command = format!("`chancery ca federation set {trust_domain} --url URL`");
            let is_stale = url.is_empty() && old.is_some_and(|old| old.bundle != relationship.bundle);
            if is_stale || !["", url].contains(&relationship.endpoint_url.as_str()) {
                item.action = Action::Pending;
                item.detail =
                    format!("its bundle or endpoint differs from SPIRE's: run {command}, or pass `--bundle FILE`");
            } else if url.is_empty() {
                item.warnings.push(format!("its bundle is copied only once: if it has an endpoint, run {command}"));
            }
            let relationship = Some(Relationship { trust_domain, ..relationship });
            self.change(item, async { api.set(SetRelationshipRequest { relationship, ..Default::default() }).await })
                .await;
        }
        Ok(())
    }

    /// Gives each parent ID of `entries` an agent or a group in `destination`, unless the user has chosen one.
    async fn replace_parents(&mut self, fleet: &Fleet<'_>, entries: &[SpireEntry], destination: &mut Destination) {
        let ids: BTreeSet<String> = entries.iter().map(|entry| entry.parent_id.to_string()).collect();
        for id in ids.into_iter().filter(|id| !self.options.parents.contains_key(id)) {
            match fleet.replacement(&id) {
                Some(Replacement::Agent(agent)) => drop(destination.parents.insert(id, agent)),
                Some(Replacement::Group(group, agents)) => {
                    let is_usable = self.fill_group(&id, &group, agents).await;
                    destination.groups.extend(is_usable.then_some((id, group)));
                }
                None => {}
            }
        }
    }

    /// Creates the group that replaces a parent ID, and adds those of `agents` that have enrolled. Returns whether the
    /// name is that group's.
    async fn fill_group(&mut self, parent_id: &str, id: &str, agents: BTreeSet<String>) -> bool {
        let name = format!("groups/{id}");
        let api = self.client.groups();
        let old = self.groups.get(&name).cloned();
        if old.as_ref().is_some_and(|old| !old.description.starts_with(GROUP_DESCRIPTION)) {
            let failure = Failure::new(Exit::Conflict, format!("`{name}` exists with another description: delete it"));
            self.items.push(Item::failed("alias", parent_id, &failure));
            return false;
        }
        let current: BTreeSet<&String> = old.iter().flat_map(|old| &old.members).collect();
        let is_too_large = agents.len() > GROUP_MEMBERS_MAX;
        let enrolled = agents.iter().filter_map(|name| self.agents.get(name));
        let absent = enrolled.filter(|agent| !current.contains(&agent.name) && !current.contains(&agent.attestor));
        let mut members: Vec<String> = absent.map(|agent| agent.name.clone()).collect();
        if is_too_large && (old.is_none() || !members.is_empty()) {
            let message = format!(
                "it has more than {GROUP_MEMBERS_MAX} hosts: enroll them with an attestor of their own, and after `apply` \
                 run `chancery auth group update {id} --add attestors/NAME`"
            );
            self.items.push(Item::failed("alias", parent_id, &Failure::new(Exit::Invalid, message)));
            members.clear();
        }
        let action = match &old {
            None => Action::Create,
            Some(_) if members.is_empty() => Action::Unchanged,
            Some(_) => Action::Update,
        };
        let mut item = Item::new(
            "alias",
            parent_id,
            action,
            if members.is_empty() { String::new() } else { format!("adds {}", members.join(" ")) },
        );
        item.target.clone_from(&name);
        if !old.iter().flat_map(|old| &old.members).any(|member| member.starts_with("attestors/")) {
            item.warnings.push(format!(
                "a host that SPIRE has never seen does not join by itself: `chancery auth group update {id} --add \
                 attestors/NAME` adds all hosts of an attestor"
            ));
        }
        self.change(item, async {
            if old.is_some() {
                return api.update(UpdateGroupRequest { name, add_members: members, ..Default::default() }).await;
            }
            let group_id = id.to_owned();
            let description = format!("{GROUP_DESCRIPTION}: {parent_id:.200}");
            api.create(CreateGroupRequest { group_id, members, description, ..Default::default() }).await
        })
        .await;
        true
    }

    /// Creates the namespaces of the mapped entries, and grants their path prefixes and DNS names.
    async fn prepare_namespaces(&mut self, mapped: &[spire::Item], destination: &Destination) {
        let mut by_namespace = BTreeMap::<&NamespaceName, Vec<&MappedEntry>>::new();
        for item in mapped {
            if let Mapping::Entry(entry) = &item.mapping {
                by_namespace.entry(&entry.namespace).or_default().push(entry);
            }
        }
        let planned = self.items.iter().filter(|item| item.kind == "federation" && item.action == Action::Create);
        let planned: BTreeSet<String> = planned.map(|item| item.path.clone()).collect();
        let taken = self.namespaces.values().flat_map(|row| &row.dns_suffixes);
        let taken: Vec<DnsName> = taken.filter_map(|text| DnsName::parse(text).ok()).collect();
        for (name, entries) in by_namespace {
            let old = self.namespaces.get(name.as_str()).cloned();
            // An imported entry gets the roles of its ID, so SPIRE's admins must not pick a tenant's namespace.
            let is_in_use = old.as_ref().is_some_and(|row| row.key_count + row.entry_count > 0);
            if is_in_use && !self.imported.contains_key(name) && !self.options.allowed.contains(name) {
                let detail = format!(
                    "namespace `{name}` is in use here, and an imported entry gets the roles of its ID\n  try: --into {name}"
                );
                self.withheld.extend(entries.iter().map(|entry| (entry.name.clone(), (Action::Skip, detail.clone()))));
                continue;
            }
            if old.is_none() {
                let detail = "trusted on shared agents, because SPIRE does not keep the entries of a host apart; it \
                              needs a selector before it can have its own `entry-admin` there";
                let namespace = Some(Namespace { trusted_on_shared_agents: true, ..Namespace::default() });
                let request =
                    CreateNamespaceRequest { namespace_id: name.to_string(), namespace, ..Default::default() };
                let api = self.client.namespaces();
                let item = Item::new("namespace", name.as_str(), Action::Create, detail);
                self.change(item, async { api.create(request).await }).await;
            }
            let is_new = old.is_none();
            let old = old.unwrap_or_default();
            let mut prefixes = BTreeSet::new();
            let mut names = BTreeSet::new();
            let granted: Vec<DnsName> = old.dns_suffixes.iter().filter_map(|text| DnsName::parse(text).ok()).collect();
            let new_names = |entry: &MappedEntry| -> Vec<DnsName> {
                entry.dns_names().filter(|name| !granted.iter().any(|suffix| name.is_under(suffix))).collect()
            };
            for entry in &entries {
                let is_foreign =
                    |name: &DnsName| !name.as_str().contains('.') || taken.iter().any(|suffix| name.is_under(suffix));
                let ungranted = new_names(entry);
                if let Some(dns_name) = ungranted.iter().find(|name| is_foreign(name)) {
                    let detail = format!(
                        "DNS name `{0}` has only one label, or is under another namespace's suffix\n  try: chancery namespace \
                         update {name} --dns-suffix {0}",
                        dns_name.as_str()
                    );
                    self.withheld.insert(entry.name.clone(), (Action::Skip, detail));
                    continue;
                }
                let prefix = destination.prefixes.prefix_of(entry.path());
                let prefix = prefix.filter(|prefix| !old.path_prefixes.contains(prefix));
                let is_unprepared = is_new || prefix.is_some() || !ungranted.is_empty();
                if self.options.is_dry_run
                    && (is_unprepared || entry.federates_with().any(|name| planned.contains(name)))
                {
                    self.withheld.insert(entry.name.clone(), (Action::Create, String::new()));
                }
                prefixes.extend(prefix);
                names.extend(ungranted.into_iter().map(|name| (name.as_str().len(), name)));
            }
            for prefix in prefixes {
                self.grant(name, "path prefix", prefix, "path_prefixes", |row| &mut row.path_prefixes).await;
            }
            let mut suffixes: Vec<DnsName> = Vec::new();
            for (_, name) in names {
                if suffixes.len() <= DNS_NAMES_MAX && !suffixes.iter().any(|suffix| name.is_under(suffix)) {
                    suffixes.push(name);
                }
            }
            if granted.len() + suffixes.len() > DNS_NAMES_MAX {
                let detail = format!(
                    "the namespace would need more than {DNS_NAMES_MAX} DNS suffixes\n  try: chancery namespace update \
                     {name} --dns-suffix COMMON_SUFFIX"
                );
                let named = entries.iter().filter(|entry| !new_names(entry).is_empty());
                self.withheld.extend(named.map(|entry| (entry.name.clone(), (Action::Skip, detail.clone()))));
                suffixes.clear();
            }
            for suffix in &suffixes {
                self.grant(name, "DNS suffix", suffix.as_str(), "dns_suffixes", |row| &mut row.dns_suffixes).await;
            }
        }
    }

    /// Adds a value to the list `field` of a namespace.
    async fn grant(
        &mut self,
        namespace: &NamespaceName,
        kind: &'static str,
        value: &str,
        field: &str,
        list: fn(&mut Namespace) -> &mut Vec<String>,
    ) {
        let api = self.client.namespaces();
        let name = format!("namespaces/{namespace}");
        let mut item = Item::new(kind, value, Action::Create, "");
        item.target.clone_from(&name);
        self.change(item, async {
            let mut row = api.get(GetNamespaceRequest { name }).await?;
            list(&mut row).push(value.to_owned());
            let update_mask = Some(FieldMask { paths: vec![field.to_owned()] });
            api.update(UpdateNamespaceRequest { namespace: Some(row), update_mask, ..Default::default() }).await
        })
        .await;
    }

    /// Imports the entries whose agents are ready, and returns an item for each of `mapped`, in order.
    async fn import_entries(&self, mapped: Vec<spire::Item>) -> Result<Vec<Item>, Failure> {
        let mut items = Vec::new();
        let mut ready = Vec::new();
        for item in mapped {
            let deferred = match &item.mapping {
                Mapping::Entry(entry) => match self.withheld.get(&entry.name) {
                    None | Some((Action::Create, _)) if self.is_waiting(entry) => {
                        Some((entry, Action::Pending, format!("waits for {}", entry.parent())))
                    }
                    withheld => withheld.map(|(action, detail)| (entry, *action, detail.clone())),
                },
                Mapping::ReplacedAlias | Mapping::Skipped(_) => None,
            };
            items.push(deferred.map(|(entry, action, detail)| {
                let mut deferred = Item::new("entry", &item.spiffe_id, action, detail);
                deferred.target = format!("namespaces/{}/entries/{}", entry.namespace, entry.name);
                deferred.warnings.clone_from(&entry.warnings);
                deferred
            }));
            if items.last().is_some_and(Option::is_none) {
                ready.push(item);
            }
        }
        let mut imported = import(self.client, ready, self.options.is_dry_run).await?.into_iter().map(entry_item);
        Ok(items.into_iter().filter_map(|item| item.or_else(|| imported.next())).collect())
    }

    /// Lists whether each host can be switched. `entries` has each entry, its namespace and its result.
    async fn list_hosts(
        &mut self,
        fleet: &Fleet<'_>,
        entries: impl Iterator<Item = ((&SpireEntry, Option<NamespaceName>), &Item)>,
    ) -> Result<(), Failure> {
        let is_undone = |item: &Item| match item.action {
            Action::Create | Action::Update => self.options.is_dry_run,
            action => action == Action::Fail,
        };
        let aliases = self.items.iter().filter(|item| item.kind == "alias");
        let undone_aliases: BTreeSet<&String> = aliases.filter(|item| is_undone(item)).map(|item| &item.path).collect();
        let mut by_parent = BTreeMap::<String, Needs>::new();
        for ((entry, namespace), item) in entries {
            let parent_id = entry.parent_id.to_string();
            let is_used =
                |(plugin, _): &(&str, &str)| entry.selectors.iter().any(|selector| selector.plugin == *plugin);
            let flags = [("docker", "--docker"), ("k8s", "--kubelet")]
                .into_iter()
                .filter(is_used)
                .map(|(_, flag)| flag)
                .collect();
            let is_behind = is_undone(item) || undone_aliases.contains(&parent_id);
            let namespaces = namespace.into_iter().collect();
            let skipped = u64::from(item.action == Action::Skip);
            by_parent.entry(parent_id).or_default().add(&Needs { namespaces, flags, skipped, is_behind });
        }
        let mut needs = BTreeMap::<usize, Needs>::new();
        for (parent_id, of_parent) in &by_parent {
            fleet.hosts_of(parent_id).for_each(|position| needs.entry(position).or_default().add(of_parent));
        }
        let sequence = self.client.bundles().get(GetBundleRequest {}).await?.sequence;
        for (host, Needs { namespaces, flags, skipped, is_behind }) in
            needs.into_iter().filter_map(|(at, needs)| Some((fleet.hosts.get(at)?, needs)))
        {
            let id = host.agent.id.to_string();
            let Some(name) = &host.replacement else {
                let detail = format!("another host would get the same name: pass `--parent {id}=agents/NAME`");
                self.items.push(Item::new("agent", &id, Action::Skip, detail));
                continue;
            };
            let mut steps: Vec<String> = match self.agents.get(name) {
                None => {
                    let flags: Vec<String> =
                        namespaces.iter().map(|name| format!(" --allowed-namespace {name}")).collect();
                    let command = format!("chancery cluster token create --for agent --agent {}", short_name(name));
                    vec![format!(
                        "enroll it with an attestor, or with a token from `{command}{} --out FILE`",
                        flags.concat()
                    )]
                }
                Some(agent) => {
                    let lacking = namespaces.iter().filter(|namespace| !self.delivers(name, namespace));
                    let grants = lacking
                        .map(|namespace| format!("run `chancery role grant {name} deliverer --namespace {namespace}`"));
                    let waits = [
                        (agent.acknowledged_sequence < sequence, "it has yet to acknowledge the current bundle"),
                        (is_behind, "`apply` has yet to import some of its entries or aliases"),
                    ];
                    grants
                        .chain(waits.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()))
                        .collect()
                }
            };
            // Otherwise the cluster refuses to put the namespaces on one agent.
            if namespaces.len() > 1 && namespaces.iter().any(|namespace| !self.delivers(name, namespace)) {
                let rows = namespaces.iter().filter_map(|namespace| self.namespaces.get(namespace.as_str()));
                for row in rows.filter(|row| !row.trusted_on_shared_agents && row.selectors.is_empty()) {
                    let command =
                        format!("chancery namespace update {} --trusted-on-shared-agents true", short_name(&row.name));
                    steps.insert(0, format!("it serves several namespaces, so first run `{command}`"));
                }
            }
            steps.extend(
                (skipped > 0)
                    .then(|| format!("{skipped} of its entries cannot be imported: fix or delete them in SPIRE")),
            );
            let mut item = Item::new(
                "agent",
                &id,
                if steps.is_empty() { Action::Ready } else { Action::Pending },
                steps.join("\n"),
            );
            item.target.clone_from(name);
            item.warnings.extend(flags.iter().map(|flag| format!("check that its agent runs with `{flag}`")));
            self.items.push(item);
        }
        Ok(())
    }

    /// Returns where each of SPIRE's entries goes, by name.
    fn placements(&self, mapped: &[spire::Item], entries: &[SpireEntry], now: Time) -> BTreeMap<String, Placement> {
        let placement = |item: &spire::Item, source: &SpireEntry| match &item.mapping {
            Mapping::Entry(entry) => {
                Placement::In(entry.namespace.clone(), self.is_waiting(entry).then(|| entry.parent().to_owned()))
            }
            _ if source.has_expired(now) || spire::has_unknown_selector(source) => Placement::Withdrawn,
            _ => Placement::Skipped,
        };
        mapped
            .iter()
            .zip(entries)
            .map(|(item, source)| (spire::entry_name(&source.id), placement(item, source)))
            .collect()
    }

    /// Lists the imported entries that no longer follow SPIRE, and with `--prune` deletes those that it has withdrawn.
    async fn prune(&mut self, known: &BTreeMap<String, Placement>, fleet: &Fleet<'_>) -> Result<(), Failure> {
        // Any other parent came from a `--parent` flag, which may only have been left out this time.
        let hosts: BTreeSet<&str> =
            fleet.hosts.iter().filter_map(|host| host.replacement.as_deref()).chain(["agents/-"]).collect();
        for (namespace, entries) in std::mem::take(&mut self.imported) {
            let mut steps = Vec::new();
            for entry in entries {
                let is_withdrawn = match known.get(short_name(&entry.name)) {
                    Some(Placement::In(owner, awaited)) if *owner == namespace => match awaited {
                        Some(agent) if *agent != entry.parent_agent => hosts.contains(entry.parent_agent.as_str()),
                        _ => continue,
                    },
                    Some(Placement::Skipped) => false,
                    // A server without any entry is more likely the wrong one, or has lost its database.
                    _ => !known.is_empty(),
                };
                let mut item =
                    Item::new("entry", &entry.spiffe_id, Action::Delete, "SPIRE has deleted, moved or narrowed it");
                item.target.clone_from(&entry.name);
                if is_withdrawn && self.options.prunes {
                    steps.push(EntryWrite::delete(entry));
                } else {
                    let fix = if is_withdrawn {
                        "pass `--prune`"
                    } else {
                        "run `chancery entry delete` if SPIRE has revoked it"
                    };
                    item.fail(&Failure::new(
                        Exit::Conflict,
                        format!("it no longer follows SPIRE, and stays in effect: {fix}"),
                    ));
                }
                self.items.push(item);
            }
            validate_and_apply(self.client, &namespace, &steps, self.options.is_dry_run).await?;
        }
        Ok(())
    }

    /// Returns whether an entry's agent cannot deliver it yet.
    fn is_waiting(&self, entry: &MappedEntry) -> bool {
        entry.parent() != "agents/-" && !self.delivers(entry.parent(), &entry.namespace)
    }

    /// Returns whether an agent is enrolled, and has the role `deliverer` in a namespace.
    fn delivers(&self, agent: &str, namespace: &NamespaceName) -> bool {
        let holders = self.agents.get(agent).into_iter().flat_map(|agent| [&agent.name, &agent.attestor]);
        let mut scopes = holders.filter_map(|holder| self.deliverers.get(holder));
        scopes.any(|scopes| scopes.contains("cluster") || scopes.contains(&format!("namespaces/{namespace}")))
    }
}

fn entry_item(view: ItemView) -> Item {
    let action = match view.action {
        "create" => Action::Create,
        "update" => Action::Update,
        "unchanged" => Action::Unchanged,
        _ => Action::Skip,
    };
    let mut item = Item::new("entry", &view.spiffe_id, action, view.details().join("\n"));
    item.target = view.name.unwrap_or_default();
    item.warnings = view.warnings;
    item
}
