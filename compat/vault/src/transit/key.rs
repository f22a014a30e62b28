//! Calls native operations on the key that a path names.

use gateway::vault::TransitKey;
use gateway::{Failure, Key, KeyKind, KeyRequest};
use types::{Reason, Refusal};

use crate::call::Call;

/// Sends `request` to a key. If there is none, fails with `NOT_FOUND` only for a caller that may know that.
pub(super) async fn invoke<Q: KeyRequest>(
    call: &Call<'_>,
    path: &TransitKey<'_>,
    request: Q,
) -> Result<(Key, Q::Response), Refusal> {
    call.client.invoke_on(path, request, |key, _| existing(key)).await.map_err(Failure::into_error)
}

/// Like [`invoke`], for a request that `finish` builds from a draft after `fit` has adapted that to the key.
pub(super) async fn invoke_draft<D: 'static, Q: KeyRequest>(
    call: &Call<'_>,
    path: &TransitKey<'_>,
    draft: D,
    fit: impl Fn(KeyKind, &mut D) + Sync,
    finish: fn(D) -> Q,
) -> Result<(KeyKind, Q::Response), Failure<KeyKind, Refusal>> {
    let prepare = |key: Option<Key>, draft: &mut D| {
        let kind = existing(key)?.kind;
        fit(kind, draft);
        Ok(kind)
    };
    call.client.invoke_draft_on(path, draft, prepare, finish).await
}

fn existing(key: Option<Key>) -> Result<Key, Refusal> {
    let key = key.ok_or_else(|| Refusal::new(Reason::NotFound, "encryption key not found"))?;
    if key.kind.algorithm.purpose() == kms::Purpose::Kmip {
        return Err(Refusal::new(Reason::WrongPurpose, "the key is a KMIP object: manage it with `chancery key`"));
    }
    Ok(key)
}
