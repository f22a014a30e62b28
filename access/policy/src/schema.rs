//! The Cedar schema, and the entity types and actions that it declares.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use cedar_policy::{Entity, EntityId, EntityTypeName, EntityUid, Schema, Validator};
use types::Action;

use crate::stack;

/// Returns the schema that policies are validated against, in Cedar's schema format.
#[must_use]
pub const fn schema() -> &'static str {
    concat!(include_str!("../cedar/schema.cedarschema"), "\n", include_str!("../cedar/generated.cedarschema"))
}

/// Returns the action that policies see: the single call for a batch or stream, `CreateAccessToken` for a login link,
/// and otherwise `action` itself.
#[must_use]
pub const fn canonical_action(action: Action) -> Action {
    match action {
        Action::BatchEncrypt | Action::EncryptStream => Action::Encrypt,
        Action::BatchDecrypt | Action::DecryptStream => Action::Decrypt,
        Action::BatchGenerateDataKeys => Action::GenerateDataKey,
        Action::BatchReEncrypt => Action::ReEncrypt,
        Action::BatchSign => Action::Sign,
        Action::BatchVerify => Action::Verify,
        Action::BatchGenerateMacs => Action::GenerateMac,
        Action::BatchVerifyMacs => Action::VerifyMac,
        Action::BatchAsymmetricDecrypt => Action::AsymmetricDecrypt,
        Action::CreateLoginLink | Action::CreateAwsCredentials => Action::CreateAccessToken,
        other => other,
    }
}

/// An entity type.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Kind {
    Operator,
    User,
    Workload,
    Agent,
    AcmeAccount,
    Group,
    Role,
    Cluster,
    Namespace,
    Key,
    Alias,
    Entry,
    Service,
    EncryptionContext,
    Labels,
    EndUser,
    Action,
    /// A type that the schema does not declare.
    Unknown,
}

/// The name of every type in the schema.
const KINDS: [(Kind, &str); 17] = [
    (Kind::Operator, "Operator"),
    (Kind::User, "User"),
    (Kind::Workload, "Workload"),
    (Kind::Agent, "Agent"),
    (Kind::AcmeAccount, "AcmeAccount"),
    (Kind::Group, "Group"),
    (Kind::Role, "Role"),
    (Kind::Cluster, "Cluster"),
    (Kind::Namespace, "Namespace"),
    (Kind::Key, "Key"),
    (Kind::Alias, "Alias"),
    (Kind::Entry, "Entry"),
    (Kind::Service, "Service"),
    (Kind::EncryptionContext, "EncryptionContext"),
    (Kind::Labels, "Labels"),
    (Kind::EndUser, "EndUser"),
    (Kind::Action, "Action"),
];

impl Kind {
    pub(crate) fn of(type_name: &EntityTypeName) -> Self {
        let text = type_name.to_string();
        KINDS.into_iter().find(|(_, name)| *name == text).map_or(Self::Unknown, |(kind, _)| kind)
    }

    /// Returns the types that a principal or resource of this type can be in.
    pub(crate) const fn parents(self) -> &'static [Self] {
        match self {
            Self::Operator | Self::User | Self::Agent => &[Self::Group, Self::Role],
            Self::Workload => &[Self::Group, Self::Role, Self::Namespace],
            Self::Key | Self::Alias | Self::Entry | Self::Service => &[Self::Namespace],
            _ => &[],
        }
    }
}

/// The type and ID of an entity.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Uid {
    pub(crate) kind: Kind,
    pub(crate) id: String,
}

impl Uid {
    pub(crate) fn new(kind: Kind, id: impl Into<String>) -> Self {
        Self { kind, id: id.into() }
    }

    pub(crate) fn of(uid: &EntityUid) -> Self {
        Self::new(Kind::of(uid.type_name()), uid.id().unescaped())
    }
}

/// An action's declaration in the schema.
pub(crate) struct Declaration {
    /// The action, with its groups as parents.
    pub(crate) entity: Entity,
    pub(crate) principals: Vec<Kind>,
    pub(crate) resources: Vec<Kind>,
}

/// The parsed schema.
pub(crate) struct Model {
    pub(crate) validator: Validator,
    /// The actions that policies govern.
    pub(crate) actions: BTreeMap<Action, Declaration>,
    /// The actions of each action group, by the group's name.
    pub(crate) groups: BTreeMap<String, BTreeSet<Action>>,
    type_names: BTreeMap<Kind, EntityTypeName>,
}

impl Model {
    /// Returns the model. It fails only if the shipped schema is invalid, and every request is then denied.
    pub(crate) fn get() -> Result<&'static Self, &'static str> {
        static MODEL: LazyLock<Result<Model, String>> = LazyLock::new(|| {
            stack::for_parsing(|| Model::parse().map_err(|error| format!("the built-in schema is invalid: {error}")))
        });
        MODEL.as_ref().map_err(String::as_str)
    }

    /// Returns Cedar's form of an entity's type and ID.
    pub(crate) fn uid(&self, kind: Kind, id: &str) -> Option<EntityUid> {
        Some(EntityUid::from_type_name_and_id(self.type_names.get(&kind)?.clone(), EntityId::new(id)))
    }

    fn parse() -> Result<Self, Box<dyn std::error::Error>> {
        let (parsed, _warnings) = Schema::from_cedarschema_str(schema())?;
        let mut type_names = BTreeMap::new();
        for (kind, name) in KINDS {
            type_names.insert(kind, name.parse::<EntityTypeName>()?);
        }
        let action_type: EntityTypeName = "Action".parse()?;
        let entities = parsed.action_entities()?;
        let mut actions = BTreeMap::new();
        let mut groups = BTreeMap::<String, BTreeSet<Action>>::new();
        for &action in Action::ALL {
            let uid = EntityUid::from_type_name_and_id(action_type.clone(), EntityId::new(action.name()));
            let Some(entity) = entities.get(&uid).cloned() else { continue };
            for group in entities.ancestors(&uid).into_iter().flatten() {
                groups.entry(group.id().unescaped().to_owned()).or_default().insert(action);
            }
            let principals = parsed.principals_for_action(&uid).into_iter().flatten().map(Kind::of).collect();
            let resources = parsed.resources_for_action(&uid).into_iter().flatten().map(Kind::of).collect();
            actions.insert(action, Declaration { entity, principals, resources });
        }
        Ok(Self { validator: Validator::new(parsed), actions, groups, type_names })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::roles::{
        ACME_ACCOUNT, AGENT, ANY_AUTHENTICATED, IDENTITY_PROVIDER, JOIN_TOKEN, LOCAL_ADMIN, NODE, SEAL,
    };

    #[test]
    fn every_action_is_in_the_schema_or_a_fixed_table() {
        // A login verifies an ID token or a code instead, a batch of entries is authorized per item, and a restore runs
        // offline. A sealed node serves the two seal calls, and it cannot read policies. `RecoverTime` is retired.
        let exceptions: &[Action] = &[
            Action::Login,
            Action::LoginWithRole,
            Action::RedeemLoginLink,
            Action::BatchWriteEntries,
            Action::OpenGeneration,
            Action::Unseal,
            Action::GetSealStatus,
            Action::RecoverTime,
        ];
        let tables = [
            ACME_ACCOUNT,
            AGENT,
            ANY_AUTHENTICATED,
            IDENTITY_PROVIDER,
            JOIN_TOKEN,
            LOCAL_ADMIN,
            NODE,
            SEAL,
            exceptions,
        ]
        .concat();
        let model = Model::get().expect("valid schema");
        for &action in Action::ALL {
            let is_declared = model.actions.contains_key(&canonical_action(action));
            assert!(is_declared || tables.contains(&action), "give {action:?} an `on` in its feature's actions.toml");
            assert!(canonical_action(action) == action || !model.actions.contains_key(&action), "{action:?}");
        }
        let declared = model.validator.schema().actions().count();
        assert_eq!(declared, model.actions.len() + model.groups.len(), "the schema has an unknown action");
    }
}
