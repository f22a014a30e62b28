//! The memory behind the JWT-SVID cache. It is bounded in bytes, per workload and in total. When it is full, the
//! largest workload of the largest namespace loses its oldest token, so neither can displace the tokens of smaller ones.

use std::collections::BTreeMap;

use ca::TemplateValues;
use crypto::SecretBytes;
use types::{Millis, Time};

use crate::limits::{JWT_CACHE_BYTES_MAX, JWT_CACHE_BYTES_PER_WORKLOAD_MAX};
use crate::manager::cached_state;
use crate::upstream::{IssuedJwt, Workload};

/// An allowance for the map entry and allocations of one token.
const TOKEN_OVERHEAD_BYTES: usize = 512;
/// How often expired tokens are removed.
const SWEEP_INTERVAL: Millis = Millis::from_secs(10);

/// A token and its renewal time.
pub(super) type CachedJwt = (IssuedJwt, Time);

/// A token in the cache file: its entry, template values, audience, text, expiry time and renewal time.
type StoredJwt = (String, BTreeMap<String, String>, Vec<String>, String, Time, Time);

/// Cached tokens by workload and audience.
#[derive(Default)]
pub(super) struct JwtStore {
    workloads: BTreeMap<Workload, Tokens>,
    bytes: usize,
    last_sweep: Time,
}

/// The tokens of one workload.
#[derive(Default)]
struct Tokens {
    by_audience: BTreeMap<Vec<String>, CachedJwt>,
    bytes: usize,
}

impl JwtStore {
    /// Returns a token, which the caller must still verify. Also removes expired tokens from time to time.
    pub(super) fn get(&mut self, workload: &Workload, audience: &[String], now: Time) -> Option<CachedJwt> {
        if now.0.abs_diff(self.last_sweep.0) >= SWEEP_INTERVAL.0 {
            self.last_sweep = now;
            self.remove_expired(now);
        }
        self.workloads.get(workload)?.by_audience.get(audience).cloned()
    }

    /// Adds or replaces a token, and evicts others as needed.
    pub(super) fn insert(&mut self, workload: &Workload, audience: &[String], token: CachedJwt) {
        let tokens = self.workloads.entry(workload.clone()).or_default();
        self.bytes -= tokens.remove(audience);
        let added = size(audience, &token.0);
        while tokens.bytes > 0 && tokens.bytes + added > JWT_CACHE_BYTES_PER_WORKLOAD_MAX {
            self.bytes -= tokens.remove_oldest();
        }
        tokens.by_audience.insert(audience.to_vec(), token);
        tokens.bytes += added;
        self.bytes += added;
        while self.bytes > JWT_CACHE_BYTES_MAX {
            let mut totals = BTreeMap::<&str, usize>::new();
            for (workload, tokens) in &self.workloads {
                *totals.entry(workload.namespace()).or_default() += tokens.bytes;
            }
            let namespace = totals.into_iter().max_by_key(|(_, bytes)| *bytes).map(|(name, _)| name.to_owned());
            let own = self.workloads.iter_mut().filter(|(key, _)| Some(key.namespace()) == namespace.as_deref());
            let Some((_, largest)) = own.max_by_key(|(_, tokens)| tokens.bytes) else { return };
            self.bytes -= largest.remove_oldest();
        }
    }

    /// Encodes the tokens for the cache file.
    pub(super) fn encode(&self) -> Result<SecretBytes, String> {
        let mut stored = Vec::new();
        for (Workload { entry, values, .. }, tokens) in &self.workloads {
            for (audience, (IssuedJwt { token, expires }, renew_at)) in &tokens.by_audience {
                stored.push((&**entry, values.as_map(), audience, token, expires, renew_at));
            }
        }
        cached_state::encode(&stored)
    }

    /// Decodes the result of [`Self::encode`].
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut store = Self::default();
        for (entry, values, audience, token, expires, renew_at) in postcard::from_bytes::<Vec<StoredJwt>>(bytes).ok()? {
            let workload = Workload { entry: entry.into(), values: TemplateValues::new(values).ok()?, profile: None };
            store.insert(&workload, &audience, (IssuedJwt { token, expires }, renew_at));
        }
        Some(store)
    }

    fn remove_expired(&mut self, now: Time) {
        self.workloads.retain(|_, tokens| {
            tokens.by_audience.retain(|_, (token, _)| now < token.expires);
            tokens.bytes = tokens.by_audience.iter().map(|(audience, (token, _))| size(audience, token)).sum();
            tokens.bytes > 0
        });
        self.bytes = self.workloads.values().map(|tokens| tokens.bytes).sum();
    }
}

impl Tokens {
    /// Removes a token and returns the number of bytes freed.
    fn remove(&mut self, audience: &[String]) -> usize {
        let freed = self.by_audience.remove(audience).map_or(0, |(token, _)| size(audience, &token));
        self.bytes -= freed;
        freed
    }

    /// Removes the token that expires first and returns the number of bytes freed.
    fn remove_oldest(&mut self) -> usize {
        let oldest = self.by_audience.iter().min_by_key(|(_, (token, _))| token.expires);
        let audience = oldest.map(|(audience, _)| audience.clone());
        audience.map_or(0, |audience| self.remove(&audience))
    }
}

fn size(audience: &[String], token: &IssuedJwt) -> usize {
    TOKEN_OVERHEAD_BYTES + token.token.len() + audience.iter().map(String::len).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn workload(number: u64) -> Workload {
        let namespace = if number < 100 { "pay" } else { "evil" };
        Workload {
            entry: format!("namespaces/{namespace}/entries/{number}").into(),
            values: Default::default(),
            profile: None,
        }
    }

    /// Adds `count` tokens of 40 kB. The audience of each is its expiry time.
    fn fill(store: &mut JwtStore, number: u64, count: u64) {
        for expires in 1..=count {
            let token = IssuedJwt { token: "x".repeat(40_000), expires: Time(expires) };
            store.insert(&workload(number), &[expires.to_string()], (token, Time(0)));
        }
    }

    fn has(store: &mut JwtStore, number: u64, expires: u64) -> bool {
        store.get(&workload(number), &[expires.to_string()], Time(0)).is_some()
    }

    #[test]
    fn workload_over_its_limit_loses_its_oldest_tokens() {
        let mut store = JwtStore::default();
        fill(&mut store, 0, 100);
        assert!(store.bytes <= JWT_CACHE_BYTES_PER_WORKLOAD_MAX, "{}", store.bytes);
        assert_eq!((has(&mut store, 0, 1), has(&mut store, 0, 100)), (false, true));
    }

    #[test]
    fn full_store_keeps_and_accepts_tokens_of_small_workloads() {
        let mut store = JwtStore::default();
        fill(&mut store, 0, 1);
        (1..50).for_each(|number| fill(&mut store, number, 30));
        fill(&mut store, 50, 1);
        assert!(store.bytes <= JWT_CACHE_BYTES_MAX, "{}", store.bytes);
        assert!(has(&mut store, 0, 1) && has(&mut store, 50, 1));
    }

    #[test]
    fn many_small_workloads_do_not_displace_the_tokens_of_another_namespace() {
        let mut store = JwtStore::default();
        fill(&mut store, 0, 10);
        (100..1_000).for_each(|number| fill(&mut store, number, 1));
        assert!(store.bytes <= JWT_CACHE_BYTES_MAX && has(&mut store, 0, 1));
    }

    #[test]
    fn expired_tokens_are_removed() {
        let mut store = JwtStore::default();
        fill(&mut store, 0, 3);
        assert_eq!(store.get(&workload(1), &[], Time(SWEEP_INTERVAL.0)), None);
        assert_eq!((store.bytes, store.workloads.len()), (0, 0));
    }
}
