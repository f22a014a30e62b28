//! The bytes that identify a change and that approvers sign (`docs/spec/approvals.md`).

use crate::{Action, Cause, ClusterId, Reason, Refusal, Revision};

/// Domain separator of approval signatures.
const DOMAIN_SEPARATOR: &[u8] = b"chancery approval 1\0";

/// Explains an approval whose signatures were reset.
pub const RESET_NOTE: &str =
    "another change has taken effect since this request, so its signers need only review it and sign again";

/// Returns the bytes that are hashed to identify one request. The same request always yields the same bytes.
#[must_use]
pub fn change_bytes(action: Action, request: &[u8]) -> Vec<u8> {
    [action.as_str().as_bytes(), &[0], request].concat()
}

/// Returns the bytes that are hashed to identify an ordered list of steps, each an action and its encoded request.
#[must_use]
pub fn plan_bytes<'a>(steps: impl IntoIterator<Item = (Action, &'a [u8])>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (action, request) in steps {
        bytes.extend(change_bytes(action, &(request.len() as u64).to_be_bytes()));
        bytes.extend_from_slice(request);
    }
    bytes
}

/// Returns the bytes whose hash identifies a change after the entry `reset` has reset its signatures. `steps` is the
/// SHA-256 of [`plan_bytes`].
#[must_use]
pub fn reset_bytes(steps: &[u8; 32], reset: Revision) -> Vec<u8> {
    [steps.as_slice(), &reset.0.to_be_bytes()].concat()
}

/// Returns the message that an operator signs to approve a change. `change` is the SHA-256 of [`plan_bytes`], or of
/// [`reset_bytes`].
#[must_use]
pub fn signed_bytes(cluster: ClusterId, approval: Revision, change: &[u8; 32]) -> Vec<u8> {
    [DOMAIN_SEPARATOR, &cluster.0, &approval.0.to_be_bytes(), change].concat()
}

/// Returns whether the steps of a plan with these actions must take effect together, through `ExecutePlan`.
///
/// A part of a plan could give access that neither the state before it nor the state after it gives. The exception is a
/// plan that only creates namespaces, keys and certificate issuers, because those change no access to anything else.
pub fn is_atomic(mut actions: impl ExactSizeIterator<Item = Action>) -> bool {
    const ADDITIVE: [Action; 3] = [Action::CreateNamespace, Action::CreateKey, Action::CreateCertificateIssuer];
    actions.len() > 1 && actions.any(|action| !ADDITIVE.contains(&action))
}

/// Says in a refusal which step of a plan it is about. `index` counts from zero.
#[must_use]
pub fn at_step(index: u32, mut refusal: Refusal) -> Refusal {
    refusal.message = format!("step {}: {}", index.saturating_add(1), refusal.message);
    refusal
}

/// Returns the refusal of a request whose approval has only `given` of its `required` signatures.
#[must_use]
pub fn awaiting_signatures(approval: Revision, given: usize, required: u32) -> Refusal {
    let text = format!(
        "{given} of {required} admins have approved this request: have each run `chancery auth approval approve \
         approvals/{}`, then send the request again",
        approval.0
    );
    Refusal::new(Reason::ApprovalRequired, text).with_cause(Cause::ApprovalPending(approval))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signed_bytes_match_spec() {
        let signed = signed_bytes(ClusterId([1; 16]), Revision(258), &[2; 32]);
        let expected = [b"chancery approval 1\0".as_slice(), &[1; 16], &[0, 0, 0, 0, 0, 0, 1, 2], &[2; 32]].concat();
        assert_eq!(signed, expected);
        assert_eq!(
            plan_bytes([(Action::DestroyKey, b"x".as_slice()), (Action::CreateKey, b"".as_slice())]),
            b"KeyService.DestroyKey\0\0\0\0\0\0\0\0\x01xKeyService.CreateKey\0\0\0\0\0\0\0\0\0"
        );
    }
}
