//! Decides the statements whose conditions read a part of a request that is unknown.
//!
//! A statement's conditions are split at `&&`. If one that reads only known values is false, the statement does not
//! match. Otherwise it may match, and the assumption decides.

use std::collections::BTreeMap;
use std::sync::Arc;

use cedar_policy::pst::{BinaryOp, Clause, Expr, Literal, StaticPolicy, Var};
use cedar_policy::{Policy, PolicySet};
use parking_lot::Mutex;

use crate::entities::Input;
use crate::rule::Rule;
use crate::stack;

/// The parts of a request that conditions cannot rely on. The context is always one of them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Unknown {
    /// The principal is a wildcard, such as every user of one identity provider.
    pub principal: bool,
    /// The principal may be in more groups than the request lists.
    pub groups: bool,
    /// The resource is a wildcard, such as every key of one namespace.
    pub resource: bool,
}

/// What to assume about the unknown parts of a request. It caches statements, so do not reuse it after they change.
#[derive(Clone, Default)]
pub struct Assumption {
    unknown: Unknown,
    /// Whether a `permit` that may match does, and a `forbid` does not. Otherwise it is the other way around.
    is_favorable: bool,
    reduced: Arc<Mutex<ReducedStatements>>,
}

/// Keyed by statement ID. The value is `None` if the statement reads nothing that is unknown.
type ReducedStatements = BTreeMap<(Arc<str>, Unknown), Option<Reduced>>;

/// A statement without the conditions that read something unknown. It is empty if Cedar cannot represent that.
struct Reduced(PolicySet);

impl Assumption {
    /// Returns the assumptions that are the best and the worst for the principal.
    #[must_use]
    pub fn best_and_worst(&self, unknown: Unknown) -> [Self; 2] {
        [true, false].map(|is_favorable| Self { unknown, is_favorable, reduced: Arc::clone(&self.reduced) })
    }

    /// Returns whether a statement in scope is taken to match, or `None` if Cedar can decide it.
    pub(crate) fn outcome(&self, rule: &Rule, input: &Input) -> Option<bool> {
        if !rule.is_conditional {
            return None;
        }
        let mut statements = self.reduced.lock();
        let slot = statements.entry((Arc::clone(&rule.id), self.unknown));
        let Reduced(known) = slot.or_insert_with(|| stack::for_parsing(|| self.unknown.reduce(rule))).as_ref()?;
        // An error counts as a possible match, because a condition that was removed may have prevented it.
        let mut may_match = known.is_empty();
        input.evaluate(known, |_, _| may_match = true);
        Some(may_match && rule.is_forbid != self.is_favorable)
    }
}

impl Unknown {
    fn reduce(self, rule: &Rule) -> Option<Reduced> {
        let Some(Ok(tree)) = rule.cedar.policies().next().map(Policy::to_pst) else {
            return Some(Reduced(PolicySet::new()));
        };
        let mut conditions = Vec::new();
        for clause in tree.body().clauses() {
            split(clause.clone(), &mut conditions);
        }
        let count = conditions.len();
        conditions.retain(|(Clause::When(expr) | Clause::Unless(expr))| !self.is_read_by(expr));
        if conditions.len() == count {
            return None;
        }
        let body = tree.body().clone().try_with_clauses(conditions).ok();
        let policy = body.and_then(|body| Policy::from_pst(StaticPolicy::try_from(body).ok()?.into()).ok());
        Some(Reduced(PolicySet::from_policies(policy).unwrap_or_default()))
    }

    fn is_read_by(self, expr: &Expr) -> bool {
        let visit = |expr: &Expr| match expr {
            Expr::Var(Var::Context) => Some(true),
            Expr::Var(Var::Principal) => Some(self.principal),
            Expr::Var(Var::Resource) => Some(self.resource),
            Expr::Literal(Literal::EntityUID(uid)) => Some(self.groups && uid.ty.to_string() == "Group"),
            _ => None,
        };
        expr.reduce(&visit, &|left, right| left || right, false)
    }
}

impl Drop for Reduced {
    fn drop(&mut self) {
        stack::drop_expressions(std::mem::take(&mut self.0));
    }
}

impl std::fmt::Debug for Assumption {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Assumption").field("unknown", &self.unknown).finish_non_exhaustive()
    }
}

/// Adds the smallest clauses that together mean the same as `clause`.
fn split(clause: Clause, conditions: &mut Vec<Clause>) {
    let (Clause::When(expr) | Clause::Unless(expr)) = &clause;
    let parts = match (&clause, &**expr) {
        (Clause::When(_), Expr::BinaryOp { op: BinaryOp::And, left, right }) => {
            [left, right].map(|part| Clause::When(Arc::clone(part)))
        }
        (Clause::Unless(_), Expr::BinaryOp { op: BinaryOp::Or, left, right }) => {
            [left, right].map(|part| Clause::Unless(Arc::clone(part)))
        }
        _ => {
            conditions.push(clause);
            return;
        }
    };
    for part in parts {
        split(part, conditions);
    }
}
