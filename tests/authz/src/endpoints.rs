//! Lists every API endpoint with the action used to authorize and audit it.

use std::collections::BTreeSet;
use std::fmt::Write;

use prost::Message;
use types::Action;
use types::action::ActionKind;

/// Packages served only on the peer port, where the connection's pinned key is the authorization.
const PEER_ONLY_PACKAGES: &[&str] = &["chancery.raft.v1", "chancery.member.v1"];

/// Returns the package and `Service.Method` of every client-facing RPC.
///
/// # Errors
/// Fails if the generated descriptor set cannot be decoded.
pub fn api_endpoints() -> Result<BTreeSet<(String, String)>, prost::DecodeError> {
    let set = prost_types::FileDescriptorSet::decode(proto::FILE_DESCRIPTOR_SET)?;
    let mut endpoints = BTreeSet::new();
    for file in
        set.file.iter().filter(|f| f.package().starts_with("chancery.") && !PEER_ONLY_PACKAGES.contains(&f.package()))
    {
        for service in &file.service {
            let methods = service.method.iter().map(|m| format!("{}.{}", service.name(), m.name()));
            endpoints.extend(methods.map(|name| (file.package().to_owned(), name)));
        }
    }
    Ok(endpoints)
}

/// Formats a table of each endpoint with its action kind (or `NO ACTION`), followed by the actions that have no
/// endpoint.
///
/// # Errors
/// Fails if the generated descriptor set cannot be decoded.
pub fn table() -> Result<String, prost::DecodeError> {
    let endpoints = api_endpoints()?;
    let mut text = String::new();
    // Writing to a String cannot fail.
    for (package, name) in &endpoints {
        let kind = match Action::parse(name).map(Action::kind) {
            Some(ActionKind::Read) => "read",
            Some(ActionKind::Use) => "use",
            Some(ActionKind::Mutate) => "mutate",
            None => "NO ACTION",
        };
        let _ = writeln!(text, "{package:<20} {name:<46} {kind}");
    }
    let _ = writeln!(text, "\nactions without an endpoint:");
    for action in Action::ALL.iter().filter(|a| !endpoints.iter().any(|(_, name)| name == a.as_str())) {
        let _ = writeln!(text, "{action:?} = {}", action.as_str());
    }
    Ok(text)
}
