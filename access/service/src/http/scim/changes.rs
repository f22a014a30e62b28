//! Reduces the body of a POST, PUT or PATCH request to changes of the stored attributes. All others are dropped.

use std::collections::BTreeSet;

use scim_v2::filter::{CompareOp, PatchPath};
use serde_json::Value;

use super::error::ScimError;
use super::{field, normalize};
use crate::handlers::scim::filter::{Attribute, Kind, ScimFilter};
use crate::limits::SCIM_FILTER_BYTES_MAX;

/// The net effect of a request. `None` keeps an attribute, and empty text removes it.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(super) struct Changes {
    pub(super) user_name: Option<String>,
    pub(super) external_id: Option<String>,
    pub(super) display_name: Option<String>,
    pub(super) active: Option<bool>,
    pub(super) unassign_active: bool,
    pub(super) replace_members: bool,
    pub(super) add: BTreeSet<String>,
    pub(super) remove: BTreeSet<String>,
}

/// The parts of a request that can be read, and the first error in the others.
pub(super) type Parsed = (Changes, Result<(), ScimError>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Add,
    Replace,
    Remove,
}

impl Changes {
    /// Reads a whole resource. Attributes that it lacks are removed, except that `active` keeps its value.
    pub(super) fn from_resource(kind: Kind, resource: &Value) -> Parsed {
        let mut changes = Self {
            user_name: Some(String::new()),
            external_id: Some(String::new()),
            display_name: Some(String::new()),
            replace_members: true,
            ..Self::default()
        };
        let attributes = resource.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
        let result = first_error(attributes.map(|(path, value)| changes.apply(kind, Operation::Replace, path, value)));
        (changes, result)
    }

    /// Reads the operations of a PATCH request (RFC 7644 §3.5.2), in order.
    pub(super) fn from_patch(kind: Kind, request: &Value) -> Parsed {
        let mut changes = Self::default();
        let result = match field(request, "Operations").and_then(Value::as_array) {
            Some(operations) => first_error(operations.iter().map(|item| changes.apply_operation(kind, item))),
            None => Err(ScimError::bad_request("invalidSyntax", "`Operations` must be a list")),
        };
        (changes, result)
    }

    /// Returns only the deactivation or the removals of members, if there are any. `is_member` tells whether the user
    /// with an ID is in the group now.
    pub(super) fn into_revocation(self, kind: Kind, is_member: impl Fn(&str) -> bool) -> Option<Self> {
        let Self { active, replace_members, mut add, remove, .. } = self;
        if kind == Kind::User {
            return (active == Some(false)).then(|| Self { active, ..Self::default() });
        }
        add.retain(|id| replace_members && is_member(id));
        (replace_members || !remove.is_empty()).then(|| Self { replace_members, add, remove, ..Self::default() })
    }

    fn apply_operation(&mut self, kind: Kind, item: &Value) -> Result<(), ScimError> {
        let syntax = |detail: &str| ScimError::bad_request("invalidSyntax", detail);
        let operation = match field(item, "op").and_then(Value::as_str).map(str::to_ascii_lowercase).as_deref() {
            Some("add") => Operation::Add,
            Some("replace") => Operation::Replace,
            Some("remove") => Operation::Remove,
            _ => return Err(syntax("`op` must be `add`, `replace` or `remove`")),
        };
        let path = field(item, "path").map_or(Some(""), Value::as_str);
        let path = path.ok_or_else(|| ScimError::bad_request("invalidPath", "`path` must be a string"))?;
        let value = field(item, "value").unwrap_or(&Value::Null);
        if !path.is_empty() {
            return self.apply(kind, operation, path, value);
        }
        if operation == Operation::Remove {
            return Err(ScimError::bad_request("noTarget", "`remove` needs a `path`"));
        }
        let attributes = value.as_object().ok_or_else(|| syntax("without `path`, `value` must be an object"))?;
        first_error(attributes.iter().map(|(path, value)| self.apply(kind, operation, path, value)))
    }

    fn apply(&mut self, kind: Kind, operation: Operation, path: &str, value: &Value) -> Result<(), ScimError> {
        let is_removal = operation == Operation::Remove || value.is_null();
        let text = || match value.as_str() {
            _ if is_removal => Ok(Some(String::new())),
            Some(text) => Ok(Some(text.to_owned())),
            None => Err(invalid_value(path, "a string")),
        };
        match (kind, normalize(path).as_str()) {
            (Kind::User, "username") | (Kind::Group, "displayname") if is_removal => {
                return Err(ScimError::bad_request("mutability", format!("`{path}` is required: replace it instead")));
            }
            (Kind::User, "username") => self.user_name = text()?,
            (_, "displayname") => self.display_name = text()?,
            (_, "externalid") => self.external_id = text()?,
            (Kind::User, "active") if is_removal => self.unassign_active = true,
            (Kind::User, "active") => {
                // Entra ID sends `"True"` and `"False"`.
                let active = value.as_bool().or_else(|| value.as_str()?.to_ascii_lowercase().parse().ok());
                self.active = Some(active.ok_or_else(|| invalid_value(path, "true or false"))?);
                self.unassign_active = false;
            }
            (Kind::Group, "members") => {
                let (ids, is_complete) = member_ids(value);
                if !is_complete {
                    // A list that cannot be read does not say who else has left.
                    self.replace_members &= operation != Operation::Replace;
                    for id in ids {
                        self.set_member(id, operation != Operation::Remove);
                    }
                    return Err(invalid_value("members", "a list of objects with a `value`"));
                }
                // Entra ID lists the members to remove in `value`. Without a list, `remove` means all members.
                if operation == Operation::Replace || (operation == Operation::Remove && value.is_null()) {
                    self.replace_members = true;
                    self.add = BTreeSet::new();
                    self.remove = BTreeSet::new();
                }
                for id in ids {
                    self.set_member(id, operation != Operation::Remove);
                }
            }
            (Kind::Group, name) if name.starts_with("members[") || name.starts_with("members.") => {
                let ids = selected_members(path).filter(|_| operation == Operation::Remove);
                let detail = "use the path `members`, or `members[value eq \"ID\"]` with `remove`";
                for id in ids.ok_or_else(|| ScimError::bad_request("invalidPath", detail))? {
                    self.set_member(id, false);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn set_member(&mut self, id: String, is_member: bool) {
        let (to, from) = if is_member { (&mut self.add, &mut self.remove) } else { (&mut self.remove, &mut self.add) };
        from.remove(&id);
        to.insert(id);
    }
}

/// Runs all steps, and returns the first error.
fn first_error(steps: impl Iterator<Item = Result<(), ScimError>>) -> Result<(), ScimError> {
    let mut result = Ok(());
    for step in steps {
        result = result.and(step);
    }
    result
}

/// Returns the IDs in a list of members, or in a single member, and whether every member has one.
fn member_ids(value: &Value) -> (Vec<String>, bool) {
    let members: &[Value] = match value {
        Value::Null => &[],
        Value::Array(members) => members.as_slice(),
        member => std::slice::from_ref(member),
    };
    let ids: Vec<_> = members.iter().filter_map(|item| field(item, "value")?.as_str().map(str::to_owned)).collect();
    let is_complete = ids.len() == members.len();
    (ids, is_complete)
}

/// Returns the IDs in `members[value eq "a" or value eq "b"]`.
fn selected_members(path: &str) -> Option<Vec<String>> {
    let parsed = Some(path).filter(|path| path.len() <= SCIM_FILTER_BYTES_MAX)?.parse::<PatchPath>().ok()?;
    let PatchPath::Value(selection) = parsed else { return None };
    let filters = match ScimFilter::from_value_filter(&selection.attr, &selection.filter).ok()? {
        _ if selection.sub_attr.is_some() => return None,
        ScimFilter::Or(filters) => filters,
        filter => vec![filter],
    };
    let ids = filters.into_iter().map(|filter| match filter {
        ScimFilter::Compare(Attribute::Members, CompareOp::Eq, id) => Some(id),
        _ => None,
    });
    ids.collect()
}

fn invalid_value(path: &str, expected: &str) -> ScimError {
    ScimError::bad_request("invalidValue", format!("`{path}` must be {expected}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn patch(kind: Kind, operations: Value) -> Result<Changes, Option<&'static str>> {
        let (changes, result) = Changes::from_patch(kind, &json!({ "operations": operations }));
        result.map(|()| changes).map_err(|error| error.scim_type)
    }

    fn members(replace_members: bool, add: &[&str], remove: &[&str]) -> Changes {
        let set = |ids: &[&str]| -> BTreeSet<String> { ids.iter().map(|id| (*id).to_owned()).collect() };
        Changes { replace_members, add: set(add), remove: set(remove), ..Changes::default() }
    }

    #[test]
    fn every_form_of_deactivation_is_understood() {
        for operation in [
            json!({ "op": "replace", "value": { "active": false, "name.givenName": "A", "id": "1" } }),
            json!({ "op": "Replace", "path": "active", "value": "False" }),
            json!({ "Op": "Add", "Path": "ACTIVE", "Value": false }),
            json!({ "op": "replace", "path": "urn:ietf:params:scim:schemas:core:2.0:User:active", "value": false }),
        ] {
            let dropped = json!({ "op": "Add", "path": "emails[type eq \"work\"].value", "value": "a@corp.example" });
            let expected = Changes { active: Some(false), ..Changes::default() };
            assert_eq!(patch(Kind::User, json!([dropped, operation])), Ok(expected), "{operation}");
        }
    }

    #[test]
    fn member_operations_apply_in_order() {
        let list =
            |op: &str, id: &str| json!({ "op": op, "path": "members", "value": [{ "$ref": null, "value": id }] });
        let selected = json!({ "op": "remove", "path": "members[value eq \"a\" or value eq \"B\"]" });
        for (operations, expected) in [
            (json!([list("Remove", "a")]), members(false, &[], &["a"])),
            (json!([list("add", "a"), selected]), members(false, &[], &["a", "B"])),
            (json!([selected, list("add", "a")]), members(false, &["a"], &["B"])),
            (json!([list("add", "a"), list("replace", "b"), list("add", "c")]), members(true, &["b", "c"], &[])),
            (json!([list("add", "a"), { "op": "remove", "path": "members" }]), members(true, &[], &[])),
            (json!([{ "op": "remove", "path": "members", "value": [] }]), members(false, &[], &[])),
            (json!([{ "op": "add", "value": { "members": [{ "value": "a" }] } }]), members(false, &["a"], &[])),
        ] {
            assert_eq!(patch(Kind::Group, operations.clone()), Ok(expected), "{operations}");
        }
    }

    #[test]
    fn operations_that_cannot_be_applied_are_errors() {
        for (kind, operation, scim_type) in [
            (Kind::User, json!({ "op": "move", "path": "active" }), "invalidSyntax"),
            (Kind::User, json!({ "op": "remove" }), "noTarget"),
            (Kind::User, json!({ "op": "remove", "path": "userName" }), "mutability"),
            (Kind::User, json!({ "op": "replace", "path": "active", "value": "no" }), "invalidValue"),
            (Kind::Group, json!({ "op": "remove", "path": "members", "value": ["a"] }), "invalidValue"),
            (Kind::Group, json!({ "op": "remove", "path": "members[display eq \"a\"]" }), "invalidPath"),
            (Kind::Group, json!({ "op": "remove", "path": "members[value ne \"a\"]" }), "invalidPath"),
        ] {
            assert_eq!(patch(kind, json!([operation])), Err(Some(scim_type)), "{operation}");
        }
    }

    #[test]
    fn a_resource_without_active_does_not_reactivate() {
        let (changes, result) = Changes::from_resource(Kind::User, &json!({ "userName": "a", "active": null }));
        result.expect("valid");
        assert_eq!((changes.active, changes.display_name.as_deref()), (None, Some("")));
    }
}
