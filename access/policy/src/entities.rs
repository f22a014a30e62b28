//! Converts a request to Cedar's entities and context, and evaluates statements on them.

use cedar_policy::{AuthorizationError, Entities, Entity, EntityUid, EvaluationError, RestrictedExpression as Value};
use types::{Action, Labels, Millis, NamespaceName, PathPrefixes, Posture, Principal, Time, TrustDomain};

use crate::attributes::{Attribute, Attributes, fresh_posture, login_age};
use crate::request::{Context, EndUser, Request, Resource, Settings, VaultRequest};
use crate::rule::Party;
use crate::schema::{Kind, Model, Uid, canonical_action};

/// The last second that Cedar's `datetime` can parse, at the end of the year 9999.
const TIME_MAX: Time = Time(253_402_300_799_000);

/// Whether a statement matched, or why it could not be evaluated.
pub(crate) type Outcome = Result<bool, &'static str>;

/// Attributes or tags.
type Pairs = Vec<(String, Value)>;

/// The part of a request that the scope of a statement tests.
pub(crate) struct Parties {
    pub(crate) principal: Party,
    pub(crate) action: Action,
    pub(crate) resource: Party,
}

impl Parties {
    /// Returns `None` unless the schema declares the action for these types of principal and resource. Policies are
    /// validated only for such requests, so no other may be allowed.
    pub(crate) fn new(request: &Request, trust_domain: Option<&TrustDomain>, prefixes: &PathPrefixes) -> Option<Self> {
        let action = canonical_action(request.action);
        let principal = principal_party(request, trust_domain, prefixes)?;
        let resource = resource_party(&request.resource);
        let declaration = Model::get().ok()?.actions.get(&action)?;
        let is_declared =
            declaration.principals.contains(&principal.uid.kind) && declaration.resources.contains(&resource.uid.kind);
        is_declared.then_some(Self { principal, action, resource })
    }
}

/// A request in Cedar's form.
pub(crate) struct Input {
    request: cedar_policy::Request,
    entities: Entities,
}

impl Input {
    /// Converts a request, with only the given context attributes, and with the resource's labels only if `with_tags`.
    pub(crate) fn new(request: &Request, parties: &Parties, attributes: Attributes, with_tags: bool) -> Option<Self> {
        let model = Model::get().ok()?;
        let mut builder = Builder { model, entities: Vec::with_capacity(5) };
        let principal = builder.add(&parties.principal, principal_attributes(&request.principal), Vec::new())?;
        let (resource_attributes, labels) = resource_attributes(&request.resource);
        let resource = builder.add(&parties.resource, resource_attributes, label_tags(labels.filter(|_| with_tags)))?;
        let action_entity = &model.actions.get(&parties.action)?.entity;
        builder.entities.push(action_entity.clone());

        let mut pairs = Pairs::new();
        for (attribute, name) in attributes.iter() {
            pairs.extend(builder.value(attribute, &request.context)?.map(|value| (name.to_owned(), value)));
        }
        let context = cedar_policy::Context::from_pairs(pairs).ok()?;
        Some(Self {
            request: cedar_policy::Request::new(principal, action_entity.uid(), resource, context, None).ok()?,
            entities: Entities::from_entities(builder.entities, None).ok()?,
        })
    }

    /// Evaluates statements that all have the same effect. Calls `report` with the ID of each that matches or fails.
    pub(crate) fn evaluate(&self, policies: &cedar_policy::PolicySet, mut report: impl FnMut(&str, Outcome)) {
        let response = cedar_policy::Authorizer::new().is_authorized(&self.request, policies, &self.entities);
        for id in response.diagnostics().reason() {
            report(AsRef::<str>::as_ref(id), Ok(true));
        }
        for AuthorizationError::PolicyEvaluationError(error) in response.diagnostics().errors() {
            report(AsRef::<str>::as_ref(error.policy_id()), Err(describe(error.inner())));
        }
    }

    /// Checks the request and its entities against the schema.
    #[cfg(test)]
    #[track_caller]
    pub(crate) fn assert_conforms(&self) {
        let schema = Model::get().expect("valid schema").validator.schema();
        let [principal, action, resource] = [self.request.principal(), self.request.action(), self.request.resource()]
            .map(|uid| uid.expect("known").clone());
        let context = self.request.context().expect("known").clone();
        cedar_policy::Request::new(principal, action, resource, context, Some(schema)).expect("valid request");
        Entities::from_entities(self.entities.iter().cloned(), Some(schema)).expect("valid entities");
    }
}

/// Describes an error. Cedar's own message is not used, because it can quote values from the request.
fn describe(error: &EvaluationError) -> &'static str {
    match error {
        EvaluationError::EntityDoesNotExist(_) => "it reads an entity that is not part of the request",
        EvaluationError::EntityAttrDoesNotExist(_) | EvaluationError::RecordAttrDoesNotExist(_) => {
            "it reads an attribute or tag that the request does not have"
        }
        EvaluationError::IntegerOverflow(_) => "an integer overflowed",
        EvaluationError::TypeError(_) => "a value has the wrong type",
        _ => "an expression failed, for example because a time is out of range",
    }
}

/// Collects the entities of a request. No two have the same type, so their IDs cannot collide. Groups, roles and
/// namespaces have no attributes or parents, so they need no entity.
struct Builder {
    model: &'static Model,
    entities: Vec<Entity>,
}

impl Builder {
    fn add(&mut self, party: &Party, attributes: Pairs, tags: Pairs) -> Option<EntityUid> {
        let model = self.model;
        let uid = model.uid(party.uid.kind, &party.uid.id)?;
        let parents: Vec<_> = party.parents.iter().map(|uid| model.uid(uid.kind, &uid.id)).collect::<Option<_>>()?;
        self.entities.push(Entity::new_with_tags(uid.clone(), attributes, parents, tags).ok()?);
        Some(uid)
    }

    /// Adds an entity that only holds tags, and returns a reference to it.
    fn add_tags(&mut self, kind: Kind, tags: Pairs) -> Option<Value> {
        let party = Party { uid: Uid::new(kind, "request"), parents: Vec::new() };
        self.add(&party, Vec::new(), tags).map(Value::new_entity_uid)
    }

    /// Returns the value of a context attribute, `Some(None)` if the request has none, or `None` if Cedar rejects it.
    ///
    /// It may depend only on what [`Attributes::write_key`] writes for the attribute.
    fn value(&mut self, attribute: Attribute, context: &Context) -> Option<Option<Value>> {
        Some(match attribute {
            Attribute::Now => Some(Value::new_datetime(context.now.min(TIME_MAX).to_rfc3339())),
            Attribute::SourceIp => context.source_ip.map(|ip| Value::new_ip(ip.to_canonical().to_string())),
            Attribute::Credential => Some(string(context.credential.as_str())),
            Attribute::IsToken => Some(Value::new_bool(context.is_token)),
            Attribute::Mfa => Some(Value::new_bool(context.mfa)),
            Attribute::LoginAge => login_age(context).map(duration),
            Attribute::Risk => Some(string(context.risk.as_str())),
            Attribute::DeviceCompliant => context.device_compliant.map(Value::new_bool),
            Attribute::Posture => match fresh_posture(context) {
                Some((posture, age)) => Some(posture_record(posture, age)?),
                None => None,
            },
            Attribute::EncryptionContext => {
                let tags = context.encryption_context.iter().map(|(key, value)| (key.clone(), string(value)));
                Some(self.add_tags(Kind::EncryptionContext, tags.collect())?)
            }
            Attribute::Recipient => context.recipient.as_deref().map(string),
            Attribute::Settings => Some(self.settings(&context.settings)?),
            Attribute::Method => context.http.as_ref().map(|http| string(&http.method)),
            Attribute::Path => context.http.as_ref().map(|http| string(&http.path)),
            Attribute::Port => context.port.map(|port| Value::new_long(port.into())),
            Attribute::User => match &context.user {
                Some(user) => Some(self.end_user(user)?),
                None => None,
            },
            Attribute::Vault => match &context.vault {
                Some(VaultRequest { operation, path }) => {
                    let mut fields = strings([("operation", *operation), ("path", &**path)]);
                    fields.push(("depth".to_owned(), Value::new_long(path.split('/').count().try_into().ok()?)));
                    Some(Value::new_record(fields).ok()?)
                }
                None => None,
            },
        })
    }

    fn settings(&mut self, settings: &Settings) -> Option<Value> {
        let labels = self.add_tags(Kind::Labels, label_tags(settings.labels.as_ref()))?;
        let fields = present([
            ("labels", Some(labels)),
            ("rotation_period", settings.rotation_period.map(duration)),
            ("exportable", Some(Value::new_bool(settings.exportable))),
            ("ttl", settings.ttl.map(duration)),
            ("role", settings.role.map(|role| string(role.as_str()))),
            ("profile", settings.profile.as_deref().map(string)),
            ("names", Some(Value::new_set(settings.names.iter().cloned().map(Value::new_string)))),
        ]);
        Value::new_record(fields).ok()
    }

    fn end_user(&mut self, user: &EndUser) -> Option<Value> {
        let parents = user.groups.iter().map(|group| Uid::new(Kind::Group, group.as_str())).collect();
        let party = Party { uid: Uid::new(Kind::EndUser, user.id.to_string()), parents };
        let attributes = present([
            ("identity_provider", Some(string(user.id.provider().as_str()))),
            ("name", Some(string(user.id.name()))),
            ("mfa", Some(Value::new_bool(user.mfa))),
            ("risk", Some(string(user.risk.as_str()))),
            ("device_compliant", user.device_compliant.map(Value::new_bool)),
        ]);
        let claims = user.claims.iter();
        let tags =
            claims.map(|(name, values)| (name.clone(), Value::new_set(values.iter().cloned().map(Value::new_string))));
        self.add(&party, attributes, tags.collect()).map(Value::new_entity_uid)
    }
}

pub(crate) fn principal_party(
    request: &Request,
    trust_domain: Option<&TrustDomain>,
    prefixes: &PathPrefixes,
) -> Option<Party> {
    let (uid, namespace) = match &request.principal {
        Principal::Operator(name) => (Uid::new(Kind::Operator, name.as_str()), None),
        Principal::User(user) => (Uid::new(Kind::User, user.to_string()), None),
        Principal::Agent(name) => (Uid::new(Kind::Agent, name.as_str()), None),
        Principal::AcmeAccount(namespace, id) if request.resource.namespace().as_ref() == Some(namespace) => {
            (Uid::new(Kind::AcmeAccount, format!("{namespace}/{id}")), None)
        }
        // Another trust domain chooses its own paths, so they say nothing about our namespaces.
        Principal::Workload(id) => {
            let is_own = trust_domain.is_none_or(|own| own == id.trust_domain());
            (Uid::new(Kind::Workload, id.to_string()), prefixes.owner(id).filter(|_| is_own))
        }
        _ => return None,
    };
    let groups = request.groups.iter().map(|group| Uid::new(Kind::Group, group.as_str()));
    let roles = request.roles.iter().map(|role| Uid::new(Kind::Role, role.as_str()));
    Some(Party { uid, parents: groups.chain(roles).chain(namespace.as_ref().map(namespace_uid)).collect() })
}

pub(crate) fn resource_party(resource: &Resource) -> Party {
    let uid = match resource {
        Resource::Cluster => Uid::new(Kind::Cluster, "cluster"),
        Resource::Namespace(namespace) => return Party { uid: namespace_uid(namespace), parents: Vec::new() },
        Resource::Key { namespace, name, .. } => Uid::new(Kind::Key, format!("{namespace}/{name}")),
        Resource::Alias(namespace, name) => Uid::new(Kind::Alias, format!("{namespace}/{name}")),
        Resource::Entry { namespace, name, .. } => Uid::new(Kind::Entry, format!("{namespace}/{name}")),
        Resource::Service(id, _) => Uid::new(Kind::Service, id.to_string()),
    };
    Party { uid, parents: resource.namespace().iter().map(namespace_uid).collect() }
}

fn namespace_uid(namespace: &NamespaceName) -> Uid {
    Uid::new(Kind::Namespace, namespace.as_str())
}

fn principal_attributes(principal: &Principal) -> Pairs {
    match principal {
        Principal::User(user) => strings([("identity_provider", user.provider().as_str()), ("name", user.name())]),
        Principal::Workload(id) => strings([
            ("id", id.to_string().as_str()),
            ("trust_domain", id.trust_domain().as_str()),
            ("path", id.path()),
        ]),
        _ => Vec::new(),
    }
}

fn resource_attributes(resource: &Resource) -> (Pairs, Option<&Labels>) {
    match resource {
        Resource::Cluster | Resource::Namespace(_) => (Vec::new(), None),
        Resource::Key { name, labels, algorithm, .. } => {
            (strings([("name", name.as_str()), ("algorithm", algorithm.as_str())]), Some(labels))
        }
        Resource::Alias(_, name) => (strings([("name", name.as_str())]), None),
        Resource::Entry { name, labels, .. } => (strings([("name", name.as_str())]), Some(labels)),
        Resource::Service(id, _) => (strings([("id", id.to_string().as_str()), ("path", id.path())]), None),
    }
}

fn posture_record(posture: &Posture, age: Millis) -> Option<Value> {
    let fields = [
        ("os", string(&posture.os)),
        ("os_version", string(&posture.os_version)),
        ("os_major", version_part(&posture.os_version, 0)),
        ("os_minor", version_part(&posture.os_version, 1)),
        ("kernel_version", string(&posture.kernel_version)),
        ("kernel_major", version_part(&posture.kernel_version, 0)),
        ("kernel_minor", version_part(&posture.kernel_version, 1)),
        ("disk_encrypted", Value::new_bool(posture.disk_encrypted)),
        ("secure_boot", Value::new_bool(posture.secure_boot)),
        ("age", duration(age)),
    ];
    Value::new_record(fields.map(|(name, value)| (name.to_owned(), value))).ok()
}

/// Returns the number that a dot-separated part of a version starts with, or 0.
fn version_part(version: &str, index: usize) -> Value {
    let digits = version.split('.').nth(index).and_then(|part| part.split(|c: char| !c.is_ascii_digit()).next());
    Value::new_long(digits.and_then(|digits| digits.parse::<i64>().ok()).unwrap_or(0))
}

fn label_tags(labels: Option<&Labels>) -> Pairs {
    labels.into_iter().flat_map(|labels| labels.iter()).map(|(key, value)| (key.to_owned(), string(value))).collect()
}

fn strings<const N: usize>(pairs: [(&str, &str); N]) -> Pairs {
    pairs.into_iter().map(|(name, value)| (name.to_owned(), string(value))).collect()
}

/// Returns the fields that have a value.
fn present<const N: usize>(fields: [(&str, Option<Value>); N]) -> Pairs {
    fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

fn string(text: &str) -> Value {
    Value::new_string(text.to_owned())
}

fn duration(millis: Millis) -> Value {
    Value::new_duration(format!("{}ms", i64::try_from(millis.0).unwrap_or(i64::MAX)))
}
