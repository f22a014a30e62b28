//! Tags, which are a key's labels.

use std::collections::BTreeMap;

use kernel::wire::page::{parse_token, size, token};
use proto::kms::v1 as wire;
use serde_json::json;
use types::{Reason, Refusal};

use super::{Reply, keys, list_error, page};
use crate::call::Call;
use crate::fields::{Fields, missing};
use crate::key::Key;

/// How often a change is tried if other changes to the key come between its read and its write.
const ATTEMPTS_MAX: usize = 8;

pub(super) async fn add(call: &Call<'_>, mut fields: Fields) -> Reply {
    let tags = fields.tags()?.ok_or_else(|| missing("Tags"))?;
    change(call, fields, &tags, &[]).await
}

pub(super) async fn remove(call: &Call<'_>, mut fields: Fields) -> Reply {
    let names = fields.strings("TagKeys")?.ok_or_else(|| missing("TagKeys"))?;
    change(call, fields, &BTreeMap::new(), &names).await
}

pub(super) async fn list(call: &Call<'_>, mut fields: Fields) -> Reply {
    let (page_size, marker) = fields.page(50)?;
    let after = parse_token(&marker, |name| Some(name.to_owned())).map_err(list_error)?;
    let labels = Key::get(call, &fields.managed_key()?).await?.1.labels;
    let mut rest = labels.iter().filter(|(name, _)| Some(*name) > after.as_ref());
    let shown: Vec<_> = rest.by_ref().take(size(page_size)?).collect();
    let next = token(rest.next().and(shown.last()).map(|(name, _)| name));
    Ok(page("Tags", shown.iter().map(|(name, value)| json!({ "TagKey": name, "TagValue": value })).collect(), next))
}

async fn change(call: &Call<'_>, mut fields: Fields, added: &BTreeMap<String, String>, removed: &[String]) -> Reply {
    let reference = fields.managed_key()?;
    for _ in 0..ATTEMPTS_MAX {
        let (key, wire::Key { mut labels, etag, .. }) = Key::get_for_change(call, &reference).await?;
        labels.retain(|name, _| !removed.contains(name));
        labels.extend(added.clone());
        let request = wire::UpdateKeyRequest { labels, etag: etag.clone(), ..Default::default() };
        match keys::update(call, &key, "labels", request).await {
            Err(error)
                if error.reason == Some(Reason::PreconditionFailed)
                    && Key::get(call, &reference).await?.1.etag != etag => {}
            result => return result,
        }
    }
    Err(Refusal::new(Reason::Conflict, "other requests keep changing the key: try again").into())
}
