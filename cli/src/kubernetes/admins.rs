//! The step of `kubernetes init` that enrolls the other admins and turns on approvals.

use std::path::PathBuf;

use chancery_client::Client;
use chancery_client::proto::cluster::v1::{
    ApprovalRules, Binding, EnrollOperatorRequest, GetApprovalRulesRequest, GrantRoleRequest, ListOperatorsRequest,
    SetApprovalRulesRequest,
};
use clap::Args;
use cli_common::enrollment::public_key;
use cli_common::input::pagination::fetch_all;
use cli_common::output::note;
use cli_common::{Exit, Failure};
use types::{OperatorName, Reason, Role, SpkiHash};

/// The options for the admins besides the first.
#[derive(Args, Debug)]
pub(super) struct AdminArgs {
    /// Enroll another admin with the public key in FILE, and require one admin's approval for another's changes; may be
    /// repeated
    #[arg(long = "admin", value_name = "NAME=FILE", value_parser = parse_admin)]
    admins: Vec<(OperatorName, PathBuf)>,
    /// Create a cluster with one admin, who can read all data and destroy every key alone
    #[arg(long, conflicts_with = "admins")]
    no_approvals: bool,
}

/// An admin to enroll.
pub(super) struct Admin {
    name: OperatorName,
    spki: Vec<u8>,
}

impl AdminArgs {
    /// Reads the admins' public keys. Fails if a new cluster would have no approvals by accident.
    pub(super) fn read(&self, is_new_cluster: bool) -> Result<Vec<Admin>, Failure> {
        if is_new_cluster {
            self.require_choice("a new cluster needs a second admin, who approves changes")?;
        }
        if self.no_approvals && !is_new_cluster {
            note("note: --no-approvals does not change the rules of an existing cluster");
        }
        self.admins.iter().map(|(name, file)| Ok(Admin { name: name.clone(), spki: public_key(Some(file))? })).collect()
    }

    /// Fails if the installation would be completed without approvals by accident, as after an interrupted run.
    pub(super) async fn check_unfinished(&self, client: &Client) -> Result<(), Failure> {
        let choice = self.require_choice("the installation is not finished, and approvals are off");
        if choice.is_err() && client.approvals().get_rules(GetApprovalRulesRequest {}).await?.required_approvals > 0 {
            return Ok(());
        }
        choice
    }

    fn require_choice(&self, message: &str) -> Result<(), Failure> {
        if self.admins.is_empty() && !self.no_approvals {
            return Err(Failure::new(Exit::Usage, message).hint(
                "pass --admin NAME=FILE with the output of `chancery auth operator key create`, or --no-approvals",
            ));
        }
        Ok(())
    }
}

/// Enrolls the admins and turns on approvals, unless they are on. Returns whether it did, or in a dry run would.
pub(super) async fn enroll(
    admins: Vec<Admin>,
    client: &Client,
    cluster_key: SpkiHash,
    is_dry_run: bool,
) -> Result<bool, Failure> {
    if admins.is_empty() {
        return Ok(false);
    }
    if client.approvals().get_rules(GetApprovalRulesRequest {}).await?.required_approvals > 0 {
        note("note: approvals are already on, so --admin has no effect; use `chancery auth operator enroll`");
        return Ok(false);
    }
    // Enrolling a name again replaces its key, which could lock out the first admin.
    let operators = fetch_all(ListOperatorsRequest::default(), &client.operators()).await?;
    for Admin { name, spki } in &admins {
        let principal = format!("operators/{name}");
        let key = SpkiHash(crypto::hash::sha256(spki)).to_hex();
        if operators.iter().any(|operator| operator.name == principal && operator.spki_sha256 != key) {
            let message = format!("`{principal}` is already enrolled with another key");
            return Err(Failure::new(Exit::Conflict, message).hint("give the admin another name"));
        }
    }
    if is_dry_run {
        return Ok(true);
    }
    let cluster = client.trust_document().statement().cluster_id;
    for Admin { name, spki } in admins {
        let request = EnrollOperatorRequest { operator_id: name.to_string(), spki, ..Default::default() };
        let principal = client.operators().enroll(request).await?.name;
        let binding =
            Binding { principal, role: Role::Admin.to_string(), scope: "cluster".to_owned(), ..Default::default() };
        match client.operators().grant_role(GrantRoleRequest { binding: Some(binding), ..Default::default() }).await {
            Err(error) if error.reason() == Some(Reason::AlreadyExists) => {}
            granted => drop(granted?),
        }
        note(&format!(
            "on {name}'s machine, forward the port and run: chancery auth operator key join {name} --cluster {cluster} \
             --cluster-key {} --addr 127.0.0.1:7443",
            cluster_key.to_hex()
        ));
    }
    let rules = Some(ApprovalRules { required_approvals: 1, ..Default::default() });
    client.approvals().set_rules(SetApprovalRulesRequest { rules, ..Default::default() }).await?;
    note("changes now need the approval of a second admin");
    Ok(true)
}

fn parse_admin(text: &str) -> Result<(OperatorName, PathBuf), String> {
    let (name, file) = text.split_once('=').ok_or("expected NAME=FILE, such as bob=bob.pub")?;
    Ok((OperatorName::parse(name).map_err(|error| error.to_string())?, file.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn approvals_need_an_explicit_choice() {
        let is_chosen = |admins, no_approvals| AdminArgs { admins, no_approvals }.require_choice("choose").is_ok();
        assert!(!is_chosen(Vec::new(), false));
        assert!(is_chosen(Vec::new(), true));
        assert!(is_chosen(vec![parse_admin("bob=bob.pub").expect("valid admin")], false));
    }
}
