//! Indexes logins and access tokens, so that a login or logout does not read them all.

use imbl::OrdSet;
use types::{RunningTime, TokenId};

use super::edit::set_item;
use super::request_shares::RequestShares;
use crate::model::AccessToken;

/// The indexes of the table of access tokens.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct AccessTokenIndex {
    /// All rows, ordered by the time from which they can be deleted.
    pub(crate) prune_times: OrdSet<(RunningTime, TokenId)>,
    /// Each token or secret ID, with a token that was obtained with it.
    children: OrdSet<(TokenId, TokenId)>,
    /// The [evictable](AccessToken::is_evictable) tokens, in the order in which they are evicted.
    pub(crate) renewable: RequestShares<(RunningTime, TokenId)>,
}

impl AccessTokenIndex {
    /// Returns the tokens that were obtained with `parent`.
    pub(crate) fn children(&self, parent: TokenId) -> impl Iterator<Item = TokenId> {
        let range = (parent, TokenId([0; 16]))..=(parent, TokenId([u8::MAX; 16]));
        self.children.range(range).map(|(_, child)| *child)
    }

    /// Adds or removes a row.
    pub(in crate::store) fn set(&mut self, &id: &TokenId, row: &AccessToken, is_present: bool) {
        set_item(&mut self.prune_times, (row.kept_until().running(), id), is_present);
        if let Some(parent) = row.grant.origin.parent() {
            set_item(&mut self.children, (parent, id), is_present);
        }
        let Some(renewal) = row.renewal.filter(|_| row.is_evictable()) else { return };
        let position = (if row.revoked.is_some() { RunningTime(0) } else { renewal.last.running }, id);
        self.renewable.set(&row.grant.principal, position, is_present);
    }
}
