//! Stores the statements of all moved logins in a few policies, because a namespace can have only 100.
//!
//! Each login has a section in its own namespace and in those of its mounts. The heading has a digest of the login role
//! and of all its sections as `apply` wrote them, so a later `apply` knows whether they were changed here.

use std::collections::{BTreeMap, BTreeSet};

use chancery_client::Client;
use chancery_client::proto::access::v1::{ListPoliciesRequest, LoginRole, Policy};
use cli_common::Failure;
use cli_common::input::values::short_name;
use manifest::Document;
use prost::Message as _;
use types::limits::POLICY_BYTES_MAX;

use super::lookup::optional;

const NAME_PREFIX: &str = "vault-logins-";
/// The start of a heading, which continues with the login role's short name, the digest and the path in Vault.
const HEADING: &str = "// Moved from Vault: ";
/// The text of a policy whose sections have moved to other policies.
const UNUSED: &str = "// No moved login needs this policy. You can delete it.";

/// The statements of one login, by the resource name of their namespace.
pub(super) type Statements = BTreeMap<String, String>;

/// What the policies have for one login.
#[derive(Clone, Default)]
pub(super) struct Section {
    pub(super) digest: String,
    /// The login's path, with Vault's namespace.
    pub(super) path: String,
    pub(super) statements: Statements,
}

/// The policies that `apply` has written.
#[derive(Default)]
pub(super) struct LoginPolicies {
    /// By the short name of the login role. Text before the first heading of a policy has an empty name.
    pub(super) sections: BTreeMap<String, Section>,
    /// The namespace of each login role, by its short name. Its heading there overrides those that other tenants hold.
    pub(super) homes: BTreeMap<String, String>,
    /// The resource names of the policies.
    names: BTreeSet<String>,
    /// The namespaces that have been read.
    namespaces: BTreeSet<String>,
}

impl LoginPolicies {
    /// Adds the policies of a namespace, which need not exist. Its policy admins can write any heading, so read only
    /// the namespaces of this move's mounts and logins.
    pub(super) async fn read(&mut self, client: &Client, parent: &str) -> Result<(), Failure> {
        if self.namespaces.insert(parent.to_owned()) {
            let listed = client.policies().list(ListPoliciesRequest { parent: parent.to_owned() }).await;
            optional(listed)?.unwrap_or_default().policies.into_iter().for_each(|policy| self.add(parent, policy));
        }
        Ok(())
    }

    /// Returns the policies with the sections of some logins replaced.
    pub(super) fn documents<'a>(&self, replaced: impl Iterator<Item = (&'a LoginRole, &'a Section)>) -> Vec<Document> {
        let unused = |name: &String| Policy { name: name.clone(), text: format!("{UNUSED}\n"), ..Policy::default() };
        let mut policies: BTreeMap<_, _> = self.names.iter().map(|name| (name.clone(), unused(name))).collect();
        policies.extend(self.pack(replaced).into_iter().map(|policy| (policy.name.clone(), policy)));
        policies.values().map(|policy| Document::new("Policy", policy)).collect()
    }

    fn add(&mut self, namespace: &str, policy: Policy) {
        if short_name(&policy.name).strip_prefix(NAME_PREFIX).is_none_or(|number| number.parse::<u8>().is_err()) {
            return;
        }
        let mut id = "";
        for line in policy.text.lines().filter(|line| !["", UNUSED].contains(line)) {
            let heading = line.strip_prefix(HEADING).and_then(|rest| rest.split_once(' '));
            id = heading.map_or(id, |(id, _)| id);
            let section = self.sections.entry(id.to_owned()).or_default();
            let text = section.statements.entry(namespace.to_owned()).or_default();
            match heading.and_then(|(_, rest)| rest.split_once(' ')) {
                Some(_) if !section.path.is_empty() && self.homes.get(id).is_none_or(|home| home != namespace) => {}
                Some((digest, path)) => {
                    section.digest = digest.to_owned();
                    section.path = path.to_owned();
                }
                None => text.extend([line, "\n"]),
            }
        }
        self.names.insert(policy.name);
    }

    fn pack<'a>(&self, replaced: impl Iterator<Item = (&'a LoginRole, &'a Section)>) -> Vec<Policy> {
        let mut sections: BTreeMap<&str, &Section> = self.sections.iter().map(|(id, it)| (id.as_str(), it)).collect();
        for (role, section) in replaced {
            sections.insert(short_name(&role.name), section);
        }
        let mut namespaces = BTreeMap::<&String, Vec<Policy>>::new();
        for (id, Section { digest, path, statements }) in sections {
            let path = path.replace(char::is_control, " ");
            let heading = if id.is_empty() { String::new() } else { format!("{HEADING}{id} {digest} {path}\n") };
            for (namespace, text) in statements {
                let policies = namespaces.entry(namespace).or_default();
                let text = format!("{heading}{text}");
                if let Some(last) = policies.last_mut().filter(|last| last.text.len() + text.len() < POLICY_BYTES_MAX) {
                    last.text.extend(["\n", text.as_str()]);
                } else {
                    let name = format!("{namespace}/policies/{NAME_PREFIX}{}", policies.len() + 1);
                    policies.push(Policy { name, text, ..Policy::default() });
                }
            }
        }
        namespaces.into_values().flatten().collect()
    }
}

/// Returns the digest of a login. It omits `allow_long_lived_tokens`, which only an admin sets.
pub(super) fn digest(role: &LoginRole, statements: &Statements) -> String {
    let mut role = LoginRole { update_time: None, etag: String::new(), allow_long_lived_tokens: false, ..role.clone() };
    for list in
        [&mut role.audiences, &mut role.required_claims, &mut role.service_accounts, &mut role.allowed_ip_ranges]
    {
        *list = BTreeSet::from_iter(list.drain(..)).into_iter().collect();
    }
    let mut bytes = role.encode_to_vec();
    bytes.extend(statements.iter().flat_map(|(namespace, text)| [namespace.bytes(), text.bytes()]).flatten());
    hex::encode(crypto::hash::sha256(&bytes)).chars().take(16).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heading_in_the_namespace_of_the_login_wins() {
        let mut stored = LoginPolicies { homes: [("r".to_owned(), "b".to_owned())].into(), ..Default::default() };
        for namespace in ["a", "b", "c"] {
            let name = format!("{namespace}/policies/{NAME_PREFIX}1");
            let text = format!("{HEADING}r 0 {namespace}");
            stored.add(namespace, Policy { name, text, ..Policy::default() });
        }
        assert_eq!(stored.sections["r"].path, "b");
    }

    #[test]
    fn sections_survive_packing_and_reveal_changes() {
        let login = |index: usize| {
            let role = LoginRole { name: format!("loginRoles/r{index}"), ..LoginRole::default() };
            let statements = [("namespaces/a", String::new()), ("namespaces/b", format!("permit {index:1000};\n"))];
            let statements: Statements = statements.map(|(namespace, text)| (namespace.to_owned(), text)).into();
            let section =
                Section { digest: digest(&role, &statements), path: format!("auth/a b/r{index}"), statements };
            (role, section)
        };
        let logins: Vec<_> = (0..100).map(login).collect();
        let policies = LoginPolicies::default().pack(logins.iter().map(|(role, section)| (role, section)));
        assert_eq!(policies.len(), 3);

        let mut stored = LoginPolicies::default();
        for mut policy in policies.clone() {
            policy.text = policy.text.replace(" 7;", " 7 when { false };");
            stored.add(&policy.name.split('/').take(2).collect::<Vec<_>>().join("/"), policy);
        }
        let is_changed = |role: &&LoginRole| {
            let section = &stored.sections[short_name(&role.name)];
            section.digest != digest(role, &section.statements)
        };
        assert_eq!(logins.iter().map(|login| &login.0).filter(is_changed).collect::<Vec<_>>(), [&logins[7].0]);
        assert!(stored.pack([].into_iter()).iter().any(|policy| policy.text.contains("when { false }")));
        assert_eq!(stored.pack([(&logins[7].0, &logins[7].1)].into_iter()), policies);

        stored.sections.clear();
        let unused = |policy: &Policy| Policy { text: format!("{UNUSED}\n"), ..policy.clone() };
        let expected: Vec<_> = policies.iter().map(|policy| Document::new("Policy", &unused(policy))).collect();
        assert_eq!(stored.documents([].into_iter()), expected);
        stored.add("namespaces/a", unused(&policies[0]));
        assert!(stored.sections.is_empty());
    }
}
