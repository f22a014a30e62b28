//! Scheduled and manual rotation.

use kernel::wire::time::duration;
use proto::kms::v1 as wire;
use serde_json::json;
use types::Millis;

use super::{Reply, keys, list_error, page};
use crate::call::Call;
use crate::error::Error;
use crate::fields::{Fields, timestamp};
use crate::key::Key;

const PERIOD_DEFAULT: Millis = Millis::from_days(365);

pub(super) async fn enable(call: &Call<'_>, mut fields: Fields) -> Reply {
    let days = fields.number("RotationPeriodInDays", 90..=2_560)?;
    let (key, current) = rotatable_key(call, &mut fields).await?;
    let requested = days.map(|days| duration(Millis::from_days(days.into())));
    let rotation_period = requested.or(current.rotation_period).or(Some(duration(PERIOD_DEFAULT)));
    keys::update(call, &key, "rotation_period", wire::UpdateKeyRequest { rotation_period, ..Default::default() }).await
}

pub(super) async fn disable(call: &Call<'_>, mut fields: Fields) -> Reply {
    let (key, _) = rotatable_key(call, &mut fields).await?;
    keys::update(call, &key, "rotation_period", wire::UpdateKeyRequest::default()).await
}

pub(super) async fn status(call: &Call<'_>, mut fields: Fields) -> Reply {
    let (key, current) = Key::get(call, &fields.managed_key()?).await?;
    let period =
        current.rotation_period.filter(|_| current.scheduled_destroy_time.is_none() && !current.rotation_paused);
    Ok(json!({
        "KeyId": key.arn,
        "KeyRotationEnabled": period.is_some(),
        "RotationPeriodInDays": period.map(|period| period.seconds.unsigned_abs().div_ceil(86_400)),
        "NextRotationDate": timestamp(period.and(current.next_rotation_time)),
    }))
}

pub(super) async fn rotate(call: &Call<'_>, mut fields: Fields) -> Reply {
    let (key, _) = rotatable_key(call, &mut fields).await?;
    key.invoke(call, wire::RotateKeyRequest::default()).await?;
    Ok(json!({ "KeyId": key.arn }))
}

pub(super) async fn list(call: &Call<'_>, mut fields: Fields) -> Reply {
    let (page_size, page_token) = fields.page(100)?;
    let includes_first = match fields.string("IncludeKeyMaterial")?.as_deref() {
        None | Some("ROTATIONS_ONLY") => false,
        Some("ALL_KEY_MATERIAL") => true,
        Some(_) => return Err(Error::invalid("`IncludeKeyMaterial` must be ROTATIONS_ONLY or ALL_KEY_MATERIAL")),
    };
    let request = wire::ListKeyVersionsRequest { page_size, page_token, ..Default::default() };
    let (key, listed) = Key::send(call, &fields.managed_key()?, request, |_| Ok(())).await.map_err(list_error)?;
    let rotations = listed.versions.iter().filter_map(|version| {
        let (date, kind) = match version.cause() {
            wire::RotationCause::Created if includes_first => (None, None),
            wire::RotationCause::Created => return None,
            wire::RotationCause::Operator => (Some(version.activate_time?), Some("ON_DEMAND")),
            _ => (Some(version.activate_time?), Some("AUTOMATIC")),
        };
        let material = key.material_id(version.version);
        let date = timestamp(date);
        Some(json!({ "KeyId": key.arn, "KeyMaterialId": material, "RotationDate": date, "RotationType": kind }))
    });
    // Only the first version, which is no rotation, can follow the second.
    let is_last = !includes_first && listed.versions.last().is_some_and(|last| last.version == 2);
    Ok(page("Rotations", rotations.collect(), if is_last { String::new() } else { listed.next_page_token }))
}

/// Returns the key with its settings, if it is an enabled symmetric encryption key. AWS rotates no other kind.
async fn rotatable_key(call: &Call<'_>, fields: &mut Fields) -> Result<(Key, wire::Key), Error> {
    let (key, current) = Key::get_for_change(call, &fields.managed_key()?).await?;
    if key.spec != "SYMMETRIC_DEFAULT" {
        return Err(Error::unsupported("only symmetric encryption keys rotate: create a new key, and move its alias"));
    }
    if !current.enabled {
        return Err(Error::new("DisabledException", format!("{} is disabled: enable it first", key.arn)));
    }
    Ok((key, current))
}
