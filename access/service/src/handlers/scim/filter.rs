//! SCIM filters (RFC 7644 §3.4.2.2) on the attributes that are stored.

use scim_v2::filter::{AttrExp, AttrPath, CompValue, CompareOp, Filter, ValFilter};
use state::{ScimAttribute, State};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use types::{IdentityProviderName, Millis, Refusal, Time};

use crate::limits::SCIM_FILTER_BYTES_MAX;

/// A SCIM resource type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    User,
    Group,
}

/// A filter whose attributes are known and whose values have the attribute's type.
#[derive(PartialEq, Debug)]
pub(crate) enum ScimFilter {
    Present(Attribute),
    /// The value is in the form that [`Attribute::any_value`] produces.
    Compare(Attribute, CompareOp, String),
    Not(Box<ScimFilter>),
    And(Vec<ScimFilter>),
    Or(Vec<ScimFilter>),
}

/// An attribute of users, of groups or of both. A resource of the other type has no value for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Attribute {
    Id,
    UserName,
    ExternalId,
    DisplayName,
    Active,
    Members,
    Created,
    LastModified,
}

/// A stored user or group.
#[derive(Clone, Copy)]
struct Resource<'a> {
    state: &'a State,
    provider: &'a IdentityProviderName,
    kind: Kind,
    id: &'a str,
}

impl ScimFilter {
    /// Parses a filter. Empty text matches everything.
    ///
    /// # Errors
    /// Returns `InvalidArgument` for a syntax error, or an attribute that is not stored.
    pub(crate) fn parse(text: &str) -> Result<Self, Refusal> {
        if text.len() > SCIM_FILTER_BYTES_MAX {
            return Err(invalid(&format!("it is longer than {SCIM_FILTER_BYTES_MAX} bytes")));
        }
        if text.trim().is_empty() {
            return Ok(Self::And(Vec::new()));
        }
        let filter = text.parse::<Filter>().map_err(|_| invalid("write it like `userName eq \"alice\"`"))?;
        Self::from_filter(&filter)
    }

    /// Returns, in order, the IDs of a provider's users or groups that match.
    pub(crate) fn select<'a>(
        &'a self,
        state: &'a State,
        provider: &'a IdentityProviderName,
        kind: Kind,
    ) -> Vec<&'a str> {
        let mut ids = self.candidates(state, provider, kind).unwrap_or_else(|| match kind {
            Kind::User => state.scim_users(provider).map(|(id, _)| id.as_str()).collect(),
            Kind::Group => state.scim_groups(provider).map(|(id, _)| id.as_str()).collect(),
        });
        ids.retain(|id| self.matches(Resource { state, provider, kind, id }));
        ids
    }

    /// Returns a superset of the matches, if an index provides one.
    fn candidates<'a>(&'a self, state: &'a State, provider: &IdentityProviderName, kind: Kind) -> Option<Vec<&'a str>> {
        let (attribute, value) = match self {
            Self::Compare(attribute, CompareOp::Eq, value) => (*attribute, value.as_str()),
            Self::And(filters) => return filters.iter().find_map(|filter| filter.candidates(state, provider, kind)),
            _ => return None,
        };
        let indexed = match (kind, attribute) {
            (_, Attribute::Id) => return Some(vec![value]),
            (Kind::Group, Attribute::Members) => {
                let user = state.scim_user(provider, value);
                return Some(user.iter().flat_map(|&user| &user.groups).map(String::as_str).collect());
            }
            (Kind::User, Attribute::UserName) => ScimAttribute::UserName,
            (Kind::User, Attribute::ExternalId) => ScimAttribute::UserExternalId,
            (Kind::User, Attribute::DisplayName) => ScimAttribute::UserDisplayName,
            (Kind::Group, Attribute::ExternalId) => ScimAttribute::GroupExternalId,
            (Kind::Group, Attribute::DisplayName) => ScimAttribute::GroupDisplayName,
            _ => return None,
        };
        Some(state.scim_ids(provider, indexed, value).map(String::as_str).collect())
    }

    fn matches(&self, resource: Resource<'_>) -> bool {
        match self {
            Self::Present(attribute) => attribute.any_value(resource, |_| true),
            Self::Compare(attribute, operator, wanted) => {
                attribute.any_value(resource, |value| compare(value, operator, wanted))
            }
            Self::Not(filter) => !filter.matches(resource),
            Self::And(filters) => filters.iter().all(|filter| filter.matches(resource)),
            Self::Or(filters) => filters.iter().any(|filter| filter.matches(resource)),
        }
    }

    fn from_filter(filter: &Filter) -> Result<Self, Refusal> {
        Ok(match filter {
            Filter::Attr(expression) => Self::from_expression(None, expression)?,
            Filter::ValuePath(path) => Self::from_value_filter(&path.attr, &path.filter)?,
            Filter::Not(inner) => Self::Not(Box::new(Self::from_filter(inner)?)),
            Filter::And(filters) => Self::And(filters.iter().map(Self::from_filter).collect::<Result<_, _>>()?),
            Filter::Or(filters) => Self::Or(filters.iter().map(Self::from_filter).collect::<Result<_, _>>()?),
        })
    }

    /// Converts the filter in `parent[filter]`.
    pub(crate) fn from_value_filter(parent: &AttrPath, filter: &ValFilter) -> Result<Self, Refusal> {
        match filter {
            ValFilter::Attr(expression) => Self::from_expression(Some(parent), expression),
            ValFilter::Or(filters) => {
                let filters = filters.iter().map(|filter| Self::from_value_filter(parent, filter));
                filters.collect::<Result<_, _>>().map(Self::Or)
            }
            ValFilter::And(_) | ValFilter::Not(_) => Err(invalid("only `or` can combine conditions in brackets")),
        }
    }

    fn from_expression(parent: Option<&AttrPath>, expression: &AttrExp) -> Result<Self, Refusal> {
        let (AttrExp::Present(path) | AttrExp::Comparison(path, ..)) = expression;
        let names = parent.map(|parent| &parent.name).into_iter().chain([&path.name]).chain(&path.sub_attr);
        let attribute = Attribute::parse(&names.map(String::as_str).collect::<Vec<_>>().join("."))?;
        let AttrExp::Comparison(_, operator, value) = expression else { return Ok(Self::Present(attribute)) };
        let value = match (attribute, value) {
            (Attribute::Active, CompValue::True) => "true".to_owned(),
            (Attribute::Active, CompValue::False) => "false".to_owned(),
            (Attribute::Created | Attribute::LastModified, CompValue::Str(text)) => {
                let time = OffsetDateTime::parse(text, &Rfc3339).map_err(|_| invalid("write times as in RFC 3339"))?;
                let seconds = u64::try_from(time.unix_timestamp()).unwrap_or_default();
                Time::EPOCH.after(Millis::from_secs(seconds)).to_rfc3339()
            }
            (Attribute::Id | Attribute::ExternalId | Attribute::Members, CompValue::Str(text)) => text.clone(),
            (_, CompValue::Str(text)) => text.to_ascii_lowercase(),
            _ => return Err(invalid(&format!("compare `{}` with a value of its type", path.name))),
        };
        Ok(Self::Compare(attribute, operator.clone(), value))
    }
}

impl Attribute {
    fn parse(path: &str) -> Result<Self, Refusal> {
        Ok(match path.to_ascii_lowercase().as_str() {
            "id" => Self::Id,
            "username" => Self::UserName,
            "externalid" => Self::ExternalId,
            "displayname" => Self::DisplayName,
            "active" => Self::Active,
            "members" | "members.value" => Self::Members,
            "meta.created" => Self::Created,
            "meta.lastmodified" => Self::LastModified,
            _ => return Err(invalid(&format!("`{path}` is not stored, so match on `userName` or `externalId`"))),
        })
    }

    /// Returns whether `test` accepts any of the attribute's values. Values that ignore case are in lowercase.
    fn any_value(self, Resource { state, provider, kind, id }: Resource<'_>, test: impl Fn(&str) -> bool) -> bool {
        let value = match kind {
            Kind::User => state.scim_user(provider, id).map(|user| match self {
                Self::Id => id.to_owned(),
                Self::UserName => user.user_name.to_ascii_lowercase(),
                Self::ExternalId => user.external_id.clone(),
                Self::DisplayName => user.display_name.to_ascii_lowercase(),
                Self::Active => user.is_active.to_string(),
                Self::Created => user.created.to_rfc3339(),
                Self::LastModified => user.updated.to_rfc3339(),
                Self::Members => String::new(),
            }),
            Kind::Group if self == Self::Members => {
                return state.scim_ids(provider, ScimAttribute::UserGroup, id).any(|member| test(member));
            }
            Kind::Group => state.scim_group(provider, id).map(|group| match self {
                Self::Id => id.to_owned(),
                Self::ExternalId => group.external_id.clone(),
                Self::DisplayName => group.display_name.to_ascii_lowercase(),
                Self::Created => group.created.to_rfc3339(),
                Self::LastModified => group.updated.to_rfc3339(),
                Self::UserName | Self::Active | Self::Members => String::new(),
            }),
        };
        value.is_some_and(|value| !value.is_empty() && test(&value))
    }
}

fn compare(value: &str, operator: &CompareOp, wanted: &str) -> bool {
    match operator {
        CompareOp::Eq => value == wanted,
        CompareOp::Ne => value != wanted,
        CompareOp::Co => value.contains(wanted),
        CompareOp::Sw => value.starts_with(wanted),
        CompareOp::Ew => value.ends_with(wanted),
        CompareOp::Gt => value > wanted,
        CompareOp::Lt => value < wanted,
        CompareOp::Ge => value >= wanted,
        CompareOp::Le => value <= wanted,
    }
}

fn invalid(advice: &str) -> Refusal {
    Refusal::invalid(format!("the filter is invalid: {advice}"))
}

#[cfg(test)]
mod tests {
    use types::Reason;

    use super::*;

    #[test]
    fn lookups_that_providers_make_use_an_index() {
        let state = State::new();
        let provider = IdentityProviderName::parse("corp").expect("valid name");
        for (kind, text, is_indexed) in [
            (Kind::User, r#"USERNAME Eq "Alice""#, true),
            (Kind::User, r#"active eq true and externalId eq "1""#, true),
            (Kind::User, r#"urn:ietf:params:scim:schemas:core:2.0:User:displayName eq "A""#, true),
            (Kind::Group, r#"displayName eq "Engineering""#, true),
            (Kind::Group, r#"members[value eq "1"]"#, true),
            (Kind::User, r#"userName eq "a" or active eq true"#, false),
            (Kind::User, r#"not (userName eq "a")"#, false),
        ] {
            let filter = ScimFilter::parse(text).expect(text);
            assert_eq!(filter.candidates(&state, &provider, kind).is_some(), is_indexed, "{text}");
        }
    }

    #[test]
    fn unsupported_filters_are_errors() {
        for text in ["userName", "userName eq 1", r#"emails.value eq "a""#, r#"meta.created gt "today""#] {
            assert_eq!(ScimFilter::parse(text).map_err(|refusal| refusal.reason), Err(Reason::InvalidArgument));
        }
    }
}
