//! Authenticates a new node or agent by its join token.

use transport::join_token::JoinToken;
use types::{Principal, Reason, Refusal};

use super::authn::{Caller, Credentials, join_token_caller};
use crate::common::clock;
use crate::node::unsealed::StateView;

/// Authenticates a caller by its join token.
///
/// Invalid tokens are rejected here so that an unauthenticated client cannot cause a log entry. An enrolled node or
/// agent is accepted by its key, because it may be retrying with a used token after a lost response.
pub fn authenticate_join_token(state: &StateView, proof: &Credentials, text: &str) -> Result<Caller, Refusal> {
    let mut caller = join_token_caller(proof)?;
    let token = parse_join_token(text)?;
    let hash = crypto::hash::sha256(token.secret.expose());
    let now = clock::now(state);
    let is_token_usable =
        state.token(&token.id).is_some_and(|row| row.secret_hash == hash && state.is_token_usable(row, now));
    if is_token_usable {
        caller.credential = Some(audit::Text::sanitize(&format!("join-token:{}", token.id)));
    }
    let enrolled = caller.spki.and_then(|spki| state.principal_by_spki(&spki, now).ok());
    let enrolled = matches!(enrolled, Some(Principal::Node(_) | Principal::Agent(_)));
    if is_token_usable || enrolled { Ok(caller) } else { Err(token_rejected()) }
}

/// Parses a join token. A malformed token gets the same error as an unknown one.
pub fn parse_join_token(text: &str) -> Result<JoinToken, Refusal> {
    JoinToken::parse(text).map_err(|_| token_rejected())
}

fn token_rejected() -> Refusal {
    Refusal::new(Reason::TokenRejected, "the join token is unknown, used or expired: ask an admin for a new one")
}
