//! The tables as they are, against the tables as they were reviewed.

use authz::{conventions, endpoints};
use expect_test::{expect, expect_file};

#[test]
fn every_endpoint_has_an_action() {
    expect_file!["../endpoints.out"].assert_eq(&endpoints::table().unwrap());
}

/// Those that a program makes for itself, or that open or close something: nobody has a reason to try them. Leadership is handed over and a node
/// drained once, however often that is asked.
#[test]
fn every_change_can_be_repeated_and_tried() {
    expect![[r#"
        AgentService.Attest validate_only
        AgentService.RedeemToken validate_only
        AgentService.AckBundle validate_only
        ClusterService.Init request_id validate_only
        ClusterService.RedeemNodeToken validate_only
        ClusterService.TransferLeader request_id
        ClusterService.DrainNode request_id
        SealService.Unseal request_id validate_only
        SealService.Seal validate_only
        SealService.RecoverOperator validate_only
    "#]]
    .assert_eq(&conventions::not_tried().unwrap());
}

/// Records are numbered, and searched by what they hold. Of authorities there are a few for each voter, and whoever asks wants all.
#[test]
fn every_list_that_can_grow_comes_in_pages_and_takes_a_filter() {
    expect![[r#"
        AuditService.ListRecords page_token filter next_page_token
        AuthorityService.ListAuthorities page_size page_token filter next_page_token
    "#]]
    .assert_eq(&conventions::not_paged().unwrap());
}

/// Those that make something, which nobody has seen before.
#[test]
fn whoever_was_shown_an_etag_can_have_it_compared() {
    expect![[r#"
        AgentService.Attest etag
        AgentService.RedeemToken etag
        OperatorService.EnrolOperator etag
        KeyService.CreateKey etag
        KeyService.CreateAlias etag
        KeyService.ImportKey etag
    "#]]
    .assert_eq(&conventions::not_compared().unwrap());
}
