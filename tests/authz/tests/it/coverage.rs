//! Checks that the CLI command of a new RPC was not forgotten.
#![expect(clippy::unwrap_used, reason = "a test should panic if its setup fails")]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use authz::endpoints::api_endpoints;
use expect_test::expect;
use prost::Message as _;
use prost_types::FileDescriptorSet;
use types::Action;
use types::action::ActionKind;

/// The exceptions are called by agents and joining nodes for themselves, by identity providers, by the console, or by
/// the Vault-compatible API and the KMIP port for their clients.
#[test]
fn every_mutation_has_a_cli_command() {
    let is_mutation = |name: &str| Action::parse(name).is_some_and(|action| action.kind() == ActionKind::Mutate);
    expect![[r#"
        AcmeService.CreateAcmeAccount
        AcmeService.CreateAcmeOrder
        AcmeService.FinalizeAcmeOrder
        AcmeService.RevokeAcmeCertificate
        AcmeService.UpdateAcmeAccount
        AcmeService.UpdateAcmeAuthorization
        AgentService.AckBundle
        AgentService.Attest
        AgentService.RedeemToken
        ClusterService.RedeemNodeToken
        KmipService.CreateKmipObject
        KmipService.DestroyKmipObject
        KmipService.UpdateKmipObject
        LoginRoleService.LoginWithRole
        MeshService.ReportPosture
        ScimService.DeleteScimGroup
        ScimService.DeleteUser
        ScimService.PutScimGroup
        ScimService.PutUser
        SignalService.ReceiveSecurityEvent
        TokenService.RedeemLoginLink
        TokenService.RenewAccessToken
    "#]]
    .assert_eq(&rpcs_unused_in("cli", is_mutation));
}

/// Lists the selected public RPCs whose request message is not named by the code in `dir`. Each RPC has its own request
/// message, and unused imports fail the lints, so naming one means building or sending it.
fn rpcs_unused_in(dir: &str, is_selected: impl Fn(&str) -> bool) -> String {
    let code = read_code(&repository().join(dir));
    let words: BTreeSet<&str> = code.split(|c: char| !c.is_ascii_alphanumeric()).collect();
    let public = api_endpoints().unwrap();
    let mut unused = BTreeSet::new();
    for file in FileDescriptorSet::decode(proto::FILE_DESCRIPTOR_SET).unwrap().file {
        for service in &file.service {
            for method in &service.method {
                let name = format!("{}.{}", service.name(), method.name());
                let request = method.input_type().rsplit('.').next().unwrap();
                let is_public = public.contains(&(file.package().to_owned(), name.clone()));
                if is_public && is_selected(&name) && !words.contains(request) {
                    unused.insert(name + "\n");
                }
            }
        }
    }
    unused.into_iter().collect()
}

/// Returns the Rust code under `path`, without comment lines and tests.
fn read_code(path: &Path) -> String {
    if path.is_dir() {
        return std::fs::read_dir(path).unwrap().map(|entry| read_code(&entry.unwrap().path())).collect();
    }
    if path.extension().is_none_or(|extension| extension != "rs") || path.ends_with("tests.rs") {
        return String::new();
    }
    let text = std::fs::read_to_string(path).unwrap();
    let code = text.lines().take_while(|line| *line != "mod tests {");
    code.filter(|line| !line.trim_start().starts_with("//")).flat_map(|line| [line, "\n"]).collect()
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}
