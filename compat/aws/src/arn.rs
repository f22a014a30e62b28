//! Parses the names by which requests refer to keys, aliases, roles and accounts.

use gateway::aws::{Account, AwsKey, KeyResource};
use types::{AliasName, NamespaceName};

use crate::error::Error;

/// Says how to write an alias.
pub(crate) const ALIAS_SYNTAX: &str =
    "use `alias/` and up to 250 letters, digits, `/`, `_` and `-`, with `/` for each `.` of a native alias";

/// The value of `KeyId`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct KeyReference {
    /// The text as the client sent it.
    pub(crate) text: String,
    /// `None` unless the text is an ARN.
    pub(crate) account: Option<Account>,
    pub(crate) resource: KeyResource,
}

impl KeyReference {
    /// Parses a key ID, key ARN, alias name, alias ARN or native key name.
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        let key = |text: &str| {
            kms::aws::parse_key_uuid(text).map(KeyResource::Id).or_else(|| text.parse().ok().map(KeyResource::Name))
        };
        let alias = |text: &str| alias_name(text).map(KeyResource::Alias);
        let (account, resource) = if text.starts_with("arn:") {
            let (account, resource) = parse_arn(text, "kms").ok_or_else(|| {
                let message = format!("invalid ARN `{text:.300}`: `chancery key describe` shows a key's ARN");
                Error::new("InvalidArnException", message)
            })?;
            (Some(account), resource.strip_prefix("key/").map_or_else(|| alias(resource), key))
        } else {
            (None, alias(text).or_else(|| key(text)))
        };
        let resource = resource.ok_or_else(|| {
            let advice = if text.contains("alias/") { ALIAS_SYNTAX } else { "use an ID, an ARN or `alias/NAME`" };
            Error::new("NotFoundException", format!("invalid key ID `{text:.300}`: {advice}"))
        })?;
        Ok(Self { text: text.to_owned(), account, resource })
    }

    /// Returns the lookup of the key for a caller in the account `caller`.
    pub(crate) const fn lookup<'a>(&'a self, caller: &'a NamespaceName) -> AwsKey<'a> {
        AwsKey::Named { caller, account: self.account.as_ref(), resource: &self.resource }
    }

    /// Checks the reference for an operation that manages a key. As in AWS, those accept no alias.
    pub(crate) fn without_alias(self) -> Result<Self, Error> {
        if matches!(self.resource, KeyResource::Alias(_)) {
            let message = "this operation accepts no alias: use the key ID that DescribeKey returns";
            return Err(Error::new("InvalidArnException", message));
        }
        Ok(self)
    }
}

/// Converts `alias/NAME` to the native name, in which `.` stands for `/`.
pub(crate) fn alias_name(text: &str) -> Option<AliasName> {
    text.strip_prefix("alias/").filter(|name| !name.contains('.'))?.replace('/', ".").parse().ok()
}

/// The inverse of [`alias_name`].
pub(crate) fn aws_alias_name(native: &str) -> String {
    format!("alias/{}", native.replace('.', "/"))
}

/// Returns the account and the resource of an ARN of `service`, in any partition and region.
pub(crate) fn parse_arn<'a>(text: &'a str, service: &str) -> Option<(Account, &'a str)> {
    let ["arn", _, actual, _, account, resource] = *text.splitn(6, ':').collect::<Vec<_>>() else { return None };
    let account = if account.len() == 12 && account.bytes().all(|byte| byte.is_ascii_digit()) {
        Account::Number(account.parse().ok()?)
    } else {
        Account::Name(account.parse().ok()?)
    };
    (actual == service).then_some((account, resource))
}
