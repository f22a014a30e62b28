//! Checks the table of kinds against the API. The pages are tested in `pages::tests`.

use std::collections::BTreeSet;

use proto::descriptors;
use types::Action;

use super::{fields, kinds};

/// The lists and removals that are not in the table.
const ELSEWHERE: [&str; 5] = [
    // They have specialized pages.
    "ListAccess ListApprovals ListCertificates ListExceptions ListFindings ListKeyVersions ListRecords ListResponses \
     ListRevocations ListSubjects DeleteApproval DeleteException RevokeCertificate",
    // The console cannot create these, and removing one can lose a tenant's keys, a CA or the cluster.
    "DestroyNamespace DeleteCertificateIssuer DeleteExternalAuthorities DeleteSeal",
    // It creates a revocation, and removes nothing.
    "RevokeSvids",
    // Identity providers send them.
    "DeleteUser DeleteScimGroup",
    // ACME and KMIP clients send them.
    "RevokeAcmeCertificate DestroyKmipObject",
];

#[test]
fn every_list_and_removal_has_a_page_or_a_reason() {
    let in_table = kinds::all().flat_map(|kind| kind.verbs.iter().map(|(_, action)| *action).chain([kind.read]));
    let in_table: BTreeSet<Action> = in_table.collect();
    let others = Action::ALL.iter().filter(|action| {
        ["List", "Delete", "Revoke", "Destroy"].iter().any(|verb| action.name().starts_with(verb))
            && descriptors::method(action.as_str()).is_some()
            && !in_table.contains(*action)
    });
    let others: BTreeSet<&str> = others.map(|action| action.name()).collect();
    let listed: BTreeSet<&str> = ELSEWHERE.into_iter().flat_map(str::split_whitespace).collect();
    assert_eq!(others, listed, "add a row to kinds.rs, or a reason to ELSEWHERE");
}

#[test]
fn table_names_only_fields_that_the_api_has() {
    for kind in kinds::all().filter(|kind| !kind.ids.is_empty()) {
        let response = descriptors::method(kind.read.as_str()).unwrap().output();
        let item = response.fields().filter(|field| field.is_list()).find_map(|it| it.kind().as_message().cloned());
        let names = kind.ids.iter().copied();
        for name in names.chain(kind.columns.split_whitespace()).filter(|name| *name != "status") {
            assert!(item.as_ref().unwrap().get_field_by_name(name).is_some(), "{}: {name}", kind.plural);
        }
        assert_eq!(kind.columns.is_empty(), kind.own_list.is_some(), "{}", kind.plural);
    }
}

#[test]
fn labels_are_words() {
    let labels = ["jwt_svid_ttl", "dns_names", "usage_oids", "create_time"].map(fields::label);
    assert_eq!(labels, ["JWT SVID lifetime", "DNS names", "Usage OIDs", "Created"]);
}
