//! Aliases, which are the native ones of the caller's namespace.

use proto::kms::v1 as wire;
use serde_json::json;
use types::{Action, AliasName};

use super::{Reply, list_error, page};
use crate::arn::{ALIAS_SYNTAX, alias_name, aws_alias_name};
use crate::call::Call;
use crate::error::Error;
use crate::fields::{Fields, timestamp};
use crate::key::Key;

pub(super) async fn create(call: &Call<'_>, mut fields: Fields) -> Reply {
    let alias_id = String::from(read_name(&mut fields)?);
    if alias_id.starts_with("aws.") {
        return Err(Error::new(
            "InvalidAliasNameException",
            "clients take `alias/aws/` for a key of AWS: choose another name",
        ));
    }
    let key = target(call, &mut fields).await?;
    let request = wire::CreateAliasRequest { parent: call.parent(), alias_id, key: key.name, ..Default::default() };
    call.invoke::<wire::Alias>(Action::CreateAlias, request).await?;
    Ok(json!({}))
}

pub(super) async fn update(call: &Call<'_>, mut fields: Fields) -> Reply {
    let alias = read_name(&mut fields)?;
    let key = target(call, &mut fields).await?;
    let state = call.state()?;
    let old = state.alias(&call.namespace, &alias).and_then(|row| state.key(&call.namespace, &row.key));
    let is_compatible = old.is_none_or(|old| old.algorithm.purpose() == key.algorithm.purpose());
    // The error below reveals the type of the alias's current key, so a dry run authorizes the caller first.
    let (name, validate_only) = (resource_name(call, &alias), !is_compatible);
    let request = wire::UpdateAliasRequest { name, key: key.name, validate_only, ..Default::default() };
    call.invoke::<wire::Alias>(Action::UpdateAlias, request).await?;
    if !is_compatible {
        return Err(Error::invalid("the new key must have the same type and usage as the alias's current key"));
    }
    Ok(json!({}))
}

pub(super) async fn delete(call: &Call<'_>, mut fields: Fields) -> Reply {
    let request =
        wire::DeleteAliasRequest { name: resource_name(call, &read_name(&mut fields)?), ..Default::default() };
    call.invoke::<wire::DeleteAliasResponse>(Action::DeleteAlias, request).await?;
    Ok(json!({}))
}

pub(super) async fn list(call: &Call<'_>, mut fields: Fields) -> Reply {
    let (page_size, page_token) = fields.page(50)?;
    let (namespace, filter) = match fields.optional_key("KeyId")? {
        Some(reference) => {
            let key = Key::find_without_alias(call, &reference).await?;
            key.get(call).await?;
            (key.namespace, format!("key = \"{}\"", key.name))
        }
        None => (call.namespace.clone(), String::new()),
    };
    let request = wire::ListAliasesRequest { parent: format!("namespaces/{namespace}"), page_size, page_token, filter };
    let listed: wire::ListAliasesResponse = call.invoke(Action::ListAliases, request).await.map_err(list_error)?;
    let state = call.state()?;
    let aliases = listed.aliases.iter().filter_map(|alias| {
        let name = aws_alias_name(alias.name.rsplit('/').next()?);
        let key = state.key(&namespace, &alias.key.rsplit('/').next()?.parse().ok()?)?;
        kms::aws::key_spec(key)?;
        Some(json!({
            "AliasArn": kms::aws::arn(state.namespace(&namespace)?.id, &name),
            "AliasName": name,
            "TargetKeyId": key.destroyed.is_none().then(|| kms::aws::key_uuid(key.id)),
            "CreationDate": timestamp(alias.create_time),
        }))
    });
    Ok(page("Aliases", aliases.collect(), listed.next_page_token))
}

fn read_name(fields: &mut Fields) -> Result<AliasName, Error> {
    let text = fields.required_string("AliasName")?;
    alias_name(&text).ok_or_else(|| {
        let message = format!("invalid alias `{text:.256}`: {ALIAS_SYNTAX}");
        Error::new("InvalidAliasNameException", message)
    })
}

/// Returns the key of `TargetKeyId`, unless it is pending deletion.
async fn target(call: &Call<'_>, fields: &mut Fields) -> Result<Key, Error> {
    let key = Key::find_without_alias(call, &fields.key("TargetKeyId")?).await?;
    key.get_for_change(call).await?;
    Ok(key)
}

fn resource_name(call: &Call<'_>, alias: &AliasName) -> String {
    format!("{}/aliases/{alias}", call.parent())
}
