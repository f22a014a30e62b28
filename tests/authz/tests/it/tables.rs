//! Compares tables derived from the API definition with their reviewed versions.

use authz::{conventions, endpoints};
use expect_test::{expect, expect_file};

#[test]
fn every_endpoint_has_an_action() {
    expect_file!["../../endpoints.out"].assert_eq(&endpoints::table().unwrap());
}

/// The exceptions to `validate_only` are calls that programs make for themselves and calls that initialize, seal,
/// unseal or recover, for which a dry run has no use. Leadership transfer and draining are idempotent without a request
/// ID. ACME has no dry runs.
#[test]
fn mutations_support_request_id_and_dry_run() {
    expect![[r#"
        AgentService.Attest validate_only
        AgentService.RedeemToken validate_only
        AgentService.AckBundle validate_only
        MeshService.ReportPosture validate_only
        AcmeService.CreateAcmeAccount validate_only
        AcmeService.UpdateAcmeAccount validate_only
        AcmeService.CreateAcmeOrder validate_only
        AcmeService.UpdateAcmeAuthorization validate_only
        AcmeService.FinalizeAcmeOrder validate_only
        AcmeService.RevokeAcmeCertificate validate_only
        ClusterService.Init request_id validate_only
        ClusterService.RedeemNodeToken validate_only
        ClusterService.TransferLeader request_id
        ClusterService.DrainNode request_id
        SealService.Unseal request_id validate_only
        SealService.Seal validate_only
        SealService.RecoverOperator validate_only
    "#]]
    .assert_eq(&conventions::missing_mutation_fields().unwrap());
}

/// The exceptions: audit records are listed by index and have a separate search, and there are only a few authorities
/// per voter and at most 1,000 mounts. Access is computed, and selected by its own fields.
#[test]
fn unbounded_lists_support_paging_and_filters() {
    expect![[r#"
        PolicyService.ListPolicies page_size page_token filter next_page_token
        EvaluationService.ListAccess filter
        AuthorityService.ListAuthorities page_size page_token filter next_page_token
        AuditService.ListRecords page_token filter next_page_token
        MountService.ListMounts page_size page_token filter next_page_token
    "#]]
    .assert_eq(&conventions::missing_list_fields().unwrap());
}

/// The exceptions create a resource, so the caller cannot have its etag yet, or do not change the etag.
#[test]
fn mutations_accept_resource_etags() {
    expect![[r#"
        GroupService.CreateGroup etag
        AgentService.Attest etag
        AgentService.RedeemToken etag
        BundleService.SyncExternalAuthorities etag
        KeyService.CreateKey etag
        KeyService.CreateAlias etag
        KeyService.ImportKey etag
        OperatorService.EnrollOperator etag
    "#]]
    .assert_eq(&conventions::missing_etags().unwrap());
}
