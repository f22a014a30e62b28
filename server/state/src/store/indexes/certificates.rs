//! Indexes of the certificate inventory. Every set is ordered by expiry.

use ca::Serial;
use ca::pki::RevocationReason;
use imbl::{OrdMap, OrdSet};
use types::{NamespaceName, Principal, RunningTime, SpkiHash, Time};

use super::edit::{edit_set, set_item, set_total};
use crate::model::Certificate;

/// Certificates, ordered by the end of their validity.
pub(crate) type ExpirySet = OrdSet<(Time, Serial)>;

/// The certificates of the cluster, of each namespace and of each issuer key.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct CertificateIndex {
    pub(crate) all: ExpirySet,
    pub(crate) by_namespace: OrdMap<NamespaceName, ExpirySet>,
    /// The certificates of each namespace, ordered by the running time at which their lifetime is over.
    pub(crate) by_running_expiry: OrdMap<NamespaceName, OrdSet<(RunningTime, Serial)>>,
    pub(crate) unrevoked_by_namespace: OrdMap<NamespaceName, ExpirySet>,
    pub(crate) by_issuer_key: OrdMap<SpkiHash, ExpirySet>,
    pub(crate) revoked_by_issuer_key: OrdMap<SpkiHash, ExpirySet>,
    /// The [`names_hash`], expiry and serial number of each unrevoked certificate.
    pub(crate) unrevoked_by_names: OrdSet<([u8; 32], Time, Serial)>,
    /// The namespace, public key and serial number of each certificate that was revoked because its key was stolen.
    pub(crate) compromised_keys: OrdSet<(NamespaceName, SpkiHash, Serial)>,
    /// The total size of the certificates of each namespace that has any.
    pub(crate) bytes: OrdMap<NamespaceName, usize>,
    pub(crate) total_bytes: usize,
    /// The number and total size of each requester's certificates in each namespace.
    pub(crate) by_requester: OrdMap<(NamespaceName, Principal), (usize, usize)>,
}

impl CertificateIndex {
    /// Adds or removes a certificate's row.
    pub(in crate::store) fn set(&mut self, &serial: &Serial, row: &Certificate, is_present: bool) {
        let change = |set: &mut ExpirySet| set_item(set, (row.not_after, serial), is_present);
        change(&mut self.all);
        edit_set(&mut self.by_namespace, &row.namespace, change);
        let expiry = row.created.until(row.not_after).running();
        edit_set(&mut self.by_running_expiry, &row.namespace, |set| set_item(set, (expiry, serial), is_present));
        edit_set(&mut self.by_issuer_key, &row.issuer_key, change);
        if row.revocation.is_some() {
            edit_set(&mut self.revoked_by_issuer_key, &row.issuer_key, change);
        } else {
            edit_set(&mut self.unrevoked_by_namespace, &row.namespace, change);
            set_item(&mut self.unrevoked_by_names, (names_hash(row), row.not_after, serial), is_present);
        }
        if row.revocation.is_some_and(|revocation| revocation.reason == RevocationReason::KeyCompromise)
            && let Ok(key) = ca::spki_hash_of_cert(&row.der)
        {
            set_item(&mut self.compromised_keys, (row.namespace.clone(), key, serial), is_present);
        }
        let resize = if is_present { usize::saturating_add } else { usize::saturating_sub };
        self.total_bytes = resize(self.total_bytes, row.der.len());
        let bytes = resize(self.bytes_of(&row.namespace), row.der.len());
        set_total(&mut self.bytes, &row.namespace, bytes);
        if let Some(requester) = &row.requester {
            let key = (row.namespace.clone(), requester.clone());
            let (count, bytes) = self.by_requester.get(&key).copied().unwrap_or_default();
            match (resize(count, 1), resize(bytes, row.der.len())) {
                (0, _) => self.by_requester.remove(&key),
                usage => self.by_requester.insert(key, usage),
            };
        }
    }

    /// Returns the total size of a namespace's certificates.
    pub(crate) fn bytes_of(&self, namespace: &NamespaceName) -> usize {
        self.bytes.get(namespace).copied().unwrap_or(0)
    }
}

/// Returns a hash that is equal for the certificates of one namespace that have the same set of names.
pub(crate) fn names_hash(row: &Certificate) -> [u8; 32] {
    let mut names: Vec<String> = row.names.iter().map(ToString::to_string).collect();
    names.sort_unstable();
    crypto::hash::sha256(format!("{} {}", row.namespace, names.join(" ")).as_bytes())
}
