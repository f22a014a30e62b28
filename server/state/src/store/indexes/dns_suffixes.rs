//! Finds the DNS suffixes that decide who owns a name, without reading every namespace.

use std::collections::BTreeSet;

use ca::DnsName;
use ca::pki::CertificateName;
use imbl::{OrdMap, OrdSet};
use types::NamespaceName;

use super::edit::{edit_set, set_item};
use crate::model::{Namespace, NamespaceLifecycle};

/// The namespaces that are granted each DNS suffix.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct SuffixIndex {
    owners: OrdMap<String, OrdSet<NamespaceName>>,
    /// The suffixes that are one label longer than each name, which its wildcard covers.
    children: OrdMap<String, OrdSet<(String, NamespaceName)>>,
}

impl SuffixIndex {
    /// Adds or removes a namespace's row.
    pub(in crate::store) fn set(&mut self, name: &NamespaceName, row: &Namespace, is_present: bool) {
        if matches!(row.lifecycle, NamespaceLifecycle::Destroyed { .. }) {
            return;
        }
        for suffix in &row.settings.dns_suffixes {
            edit_set(&mut self.owners, suffix, |set| set_item(set, name.clone(), is_present));
            if let Some(parent) = parent(suffix) {
                let item = (suffix.clone(), name.clone());
                edit_set(&mut self.children, &parent.to_owned(), |set| set_item(set, item, is_present));
            }
        }
    }

    /// Returns the suffixes of namespaces other than `own` that `name` is under, or that it covers as a wildcard.
    pub(crate) fn foreign(&self, own: &NamespaceName, name: &CertificateName) -> Vec<DnsName> {
        let Some(base) = name.dns_name().map(DnsName::as_str) else { return Vec::new() };
        let is_granted_to_other =
            |suffix: &&str| self.owners.get(*suffix).is_some_and(|owners| owners.iter().any(|owner| owner != own));
        let above = std::iter::successors(Some(base), |name| parent(name)).filter(is_granted_to_other);
        let children = self.children.get(base).filter(|_| matches!(name, CertificateName::Wildcard(_)));
        let covered = children.into_iter().flatten().filter(|(_, owner)| owner != own);
        above.chain(covered.map(|(suffix, _)| suffix.as_str())).filter_map(|text| DnsName::parse(text).ok()).collect()
    }

    /// Returns the namespaces that have a suffix above a suffix of another namespace.
    pub(crate) fn enclosing_namespaces(&self) -> BTreeSet<&NamespaceName> {
        let mut enclosing = BTreeSet::new();
        for (suffix, owners) in &self.owners {
            let above = std::iter::successors(parent(suffix), |name| parent(name));
            let outer = above.filter_map(|name| self.owners.get(name)).flatten();
            enclosing.extend(outer.filter(|name| !owners.contains(*name)));
        }
        enclosing
    }
}

fn parent(name: &str) -> Option<&str> {
    name.split_once('.').map(|(_, parent)| parent)
}
