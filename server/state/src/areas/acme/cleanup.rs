//! Removes expired ACME orders and keys, deactivated and unused accounts, and those of destroyed namespaces.
//!
//! Finding them reads whole tables, so the leader looks only every few minutes.

use types::{AcmeAccountId, AcmeKeyId, AcmeOrderId, NamespaceName, Reason};

use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::limits::{ACME_ACCOUNT_IDLE_MAX, ACME_RETENTION};
use crate::model::{AcmeAccount, AcmeAccountStatus, AcmeKey, AcmeOrder, Reply};
use crate::store::State;

/// Maximum number of rows that one entry removes.
const PRUNED_PER_ENTRY: usize = 2_000;

/// A row that is due for removal.
enum DueRow {
    Order((NamespaceName, AcmeOrderId)),
    Account((NamespaceName, AcmeAccountId)),
    Key((NamespaceName, AcmeKeyId)),
}

impl State {
    /// Returns whether [`AcmeCommand::Prune`](crate::AcmeCommand::Prune) would remove anything.
    #[must_use]
    pub fn acme_prune_due(&self) -> bool {
        due(self).next().is_some()
    }
}

pub(super) fn prune(ctx: &mut ApplyContext<'_>) -> HandlerResult {
    let rows: Vec<DueRow> = due(ctx.state).take(PRUNED_PER_ENTRY).collect();
    if rows.is_empty() {
        return refuse(Reason::NotDue, "no ACME order, account or key is due for removal");
    }
    let mut orders = 0;
    let mut accounts = 0;
    let mut keys = 0;
    for row in &rows {
        match row {
            DueRow::Order(key) => {
                ctx.state.remove_acme_order(key);
                orders += 1;
            }
            DueRow::Account(key) => {
                ctx.state.remove_acme_account(key);
                accounts += 1;
            }
            DueRow::Key(key) => keys += u64::from(ctx.state.remove_acme_key(key)),
        }
    }
    ctx.audit_count("orders_removed", orders);
    ctx.audit_count("accounts_removed", accounts);
    ctx.audit_count("keys_removed", keys);
    Ok(Reply::Count(rows.len() as u64))
}

pub(super) fn is_destroyed(state: &State, namespace: &NamespaceName) -> bool {
    state.check_not_destroyed(namespace).is_err()
}

/// Returns the rows to remove. Orders come first, so that none outlives its account.
fn due(state: &State) -> impl Iterator<Item = DueRow> {
    let now = state.now();
    let is_unused = move |row: &AcmeAccount| {
        let period = if row.status == AcmeAccountStatus::Valid { ACME_ACCOUNT_IDLE_MAX } else { ACME_RETENTION };
        row.last_used.at_least(period).has_passed(now)
    };
    let has_expired = move |row: &AcmeOrder| row.expires.has_passed_for_good(now);
    let is_old = move |row: &AcmeKey| row.expires().then_at_least(ACME_RETENTION).has_passed(now);
    let orders = state.acme_order_table().iter();
    let orders = orders.filter(move |(key, row)| has_expired(row) || is_destroyed(state, &key.0));
    let accounts = state.acme_account_table().iter();
    let accounts = accounts.filter(move |(key, row)| is_unused(row) || is_destroyed(state, &key.0));
    let keys = state.acme_key_table().iter();
    let keys = keys.filter(move |(key, row)| is_old(row) || is_destroyed(state, &key.0));
    orders
        .map(|(key, _)| DueRow::Order(key.clone()))
        .chain(accounts.map(|(key, _)| DueRow::Account(key.clone())))
        .chain(keys.map(|(key, _)| DueRow::Key(key.clone())))
}
