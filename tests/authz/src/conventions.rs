//! Finds RPCs that deviate from the API conventions: mutations are idempotent and support dry runs, lists support
//! paging and filters, and changes to a resource with an etag accept that etag.

use std::collections::BTreeMap;

use prost::Message;
use prost_types::FileDescriptorSet;
use types::Action;
use types::action::ActionKind;

/// Services whose `Use` actions change the responding node instead of using a key.
const NODE_SERVICES: [&str; 2] = ["ClusterService.", "SealService."];

/// The RPCs that have an action, and all message types.
struct Api {
    rpcs: Vec<Rpc>,
    /// Maps each message's full name to its fields, and each field to its type name (empty for scalars).
    messages: BTreeMap<String, BTreeMap<String, String>>,
}

struct Rpc {
    /// `Service.Method`.
    name: String,
    kind: ActionKind,
    /// Full names of the request and response messages.
    request: String,
    response: String,
}

impl Api {
    fn read() -> Result<Self, prost::DecodeError> {
        let set = FileDescriptorSet::decode(proto::FILE_DESCRIPTOR_SET)?;
        let mut rpcs = Vec::new();
        let mut messages = BTreeMap::new();
        for file in &set.file {
            for message in &file.message_type {
                let fields = message.field.iter().map(|field| (field.name().to_owned(), field.type_name().to_owned()));
                messages.insert(format!(".{}.{}", file.package(), message.name()), fields.collect());
            }
            for (service, method) in file
                .service
                .iter()
                .flat_map(|descriptor| descriptor.method.iter().map(move |method| (descriptor, method)))
            {
                let name = format!("{}.{}", service.name(), method.name());
                let Some(action) = Action::parse(&name) else { continue };
                let request = method.input_type().to_owned();
                let response = method.output_type().to_owned();
                rpcs.push(Rpc { name, kind: action.kind(), request, response });
            }
        }
        Ok(Self { rpcs, messages })
    }

    fn has_field(&self, message: &str, field: &str) -> bool {
        self.messages.get(message).is_some_and(|fields| fields.contains_key(field))
    }

    fn missing_fields(&self, message: &str, fields: &[&'static str]) -> Vec<&'static str> {
        fields.iter().copied().filter(|field| !self.has_field(message, field)).collect()
    }

    /// Returns whether the RPC returns or deletes a resource that has an etag.
    fn affects_etag_resource(&self, rpc: &Rpc) -> bool {
        let deleted = rpc.request.replace(".Delete", ".");
        self.has_field(&rpc.response, "etag") || self.has_field(deleted.trim_end_matches("Request"), "etag")
    }

    /// Returns whether the request has an etag, directly or in a nested resource.
    fn accepts_etag(&self, rpc: &Rpc) -> bool {
        let mut field_types = self.messages.get(&rpc.request).into_iter().flat_map(BTreeMap::values);
        self.has_field(&rpc.request, "etag") || field_types.any(|field_type| self.has_field(field_type, "etag"))
    }
}

/// Formats one line for each RPC that has missing fields.
fn format_report<'a>(rpcs: impl Iterator<Item = (&'a Rpc, Vec<&'static str>)>) -> String {
    let incomplete = rpcs.filter(|(_, missing)| !missing.is_empty());
    incomplete.fold(String::new(), |text, (rpc, missing)| format!("{text}{} {}\n", rpc.name, missing.join(" ")))
}

/// Lists the mutations that lack a request ID (AIP-155) or `validate_only` (AIP-163), with the missing fields.
///
/// # Errors
/// Fails if the generated descriptor set cannot be decoded.
pub fn missing_mutation_fields() -> Result<String, prost::DecodeError> {
    let api = Api::read()?;
    let is_node_service = |rpc: &Rpc| NODE_SERVICES.iter().any(|service| rpc.name.starts_with(service));
    let mutations = api.rpcs.iter().filter(|rpc| match rpc.kind {
        ActionKind::Mutate => true,
        ActionKind::Use => is_node_service(rpc),
        ActionKind::Read => false,
    });
    Ok(format_report(mutations.map(|rpc| (rpc, api.missing_fields(&rpc.request, &["request_id", "validate_only"])))))
}

/// Lists the list RPCs that lack paging (AIP-158) or filtering (AIP-160), with the missing fields.
///
/// # Errors
/// Fails if the generated descriptor set cannot be decoded.
pub fn missing_list_fields() -> Result<String, prost::DecodeError> {
    let api = Api::read()?;
    let lists = api.rpcs.iter().filter(|rpc| rpc.name.contains(".List"));
    let missing = |rpc: &Rpc| {
        let request_fields = api.missing_fields(&rpc.request, &["page_size", "page_token", "filter"]);
        [request_fields, api.missing_fields(&rpc.response, &["next_page_token"])].concat()
    };
    Ok(format_report(lists.map(|rpc| (rpc, missing(rpc)))))
}

/// Lists the mutations that affect a resource with an etag but do not accept one (AIP-154).
///
/// # Errors
/// Fails if the generated descriptor set cannot be decoded.
pub fn missing_etags() -> Result<String, prost::DecodeError> {
    let api = Api::read()?;
    let mutations = api.rpcs.iter().filter(|rpc| rpc.kind == ActionKind::Mutate && api.affects_etag_resource(rpc));
    Ok(format_report(mutations.map(|rpc| (rpc, if api.accepts_etag(rpc) { Vec::new() } else { vec!["etag"] }))))
}
