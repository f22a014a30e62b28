//! Writes the ACME tables, and keeps the index of the orders consistent.

use imbl::OrdSet;
use types::{AcmeAccountId, AcmeKeyId, AcmeOrderId, NamespaceName};

use super::State;
use super::indexes::set_item;
use crate::model::{AcmeAccount, AcmeKey, AcmeOrder};

/// What the leader needs to know about all orders without reading them.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct AcmeIndex {
    /// The orders that have a challenge to validate.
    pub(crate) processing: OrdSet<(NamespaceName, AcmeOrderId)>,
    /// Number of authorizations in all orders.
    pub(crate) authorization_count: usize,
}

impl State {
    pub(crate) fn put_acme_key(&mut self, key: (NamespaceName, AcmeKeyId), row: AcmeKey) {
        self.acme_keys.put(key, row);
    }

    pub(crate) fn remove_acme_key(&mut self, key: &(NamespaceName, AcmeKeyId)) -> bool {
        self.acme_keys.remove(key).is_some()
    }

    pub(crate) fn put_acme_account(&mut self, key: (NamespaceName, AcmeAccountId), row: AcmeAccount) {
        self.acme_accounts.put(key, row);
    }

    pub(crate) fn remove_acme_account(&mut self, key: &(NamespaceName, AcmeAccountId)) {
        self.acme_accounts.remove(key);
    }

    pub(crate) fn put_acme_order(&mut self, key: (NamespaceName, AcmeOrderId), row: AcmeOrder) {
        self.remove_acme_order(&key);
        let index = &mut self.indexes.acme;
        let is_processing = row.authorizations.iter().any(|authorization| authorization.processing().is_some());
        set_item(&mut index.processing, key.clone(), is_processing);
        index.authorization_count = index.authorization_count.saturating_add(row.authorizations.len());
        self.acme_orders.put(key, row);
    }

    pub(crate) fn remove_acme_order(&mut self, key: &(NamespaceName, AcmeOrderId)) {
        if let Some(old) = self.acme_orders.remove(key) {
            let index = &mut self.indexes.acme;
            index.processing.remove(key);
            index.authorization_count = index.authorization_count.saturating_sub(old.authorizations.len());
        }
    }
}
