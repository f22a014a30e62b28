//! Client for compliance checks, exceptions and reports.

use proto::compliance::v1::compliance_service_client::ComplianceServiceClient;
use proto::compliance::v1::{
    ComplianceStatus, CreateExceptionRequest, DeleteExceptionRequest, DeleteExceptionResponse, Exception,
    GenerateComplianceReportRequest, GenerateComplianceReportResponse, GetComplianceStatusRequest,
    ListExceptionsRequest, ListExceptionsResponse,
};

use super::service;

service! {
    /// Client for compliance checks, exceptions and reports.
    Compliance over ComplianceServiceClient, from compliance;
    /// Runs the checks and returns their results.
    read status(GetComplianceStatusRequest) -> ComplianceStatus = get_compliance_status;
    /// Accepts the failure of a check until an expiry time.
    mutate create_exception(CreateExceptionRequest) -> Exception = create_exception;
    /// Deletes an exception.
    mutate delete_exception(DeleteExceptionRequest) -> DeleteExceptionResponse = delete_exception;
    /// Lists the exceptions, ordered by name.
    read list_exceptions(ListExceptionsRequest) -> ListExceptionsResponse = list_exceptions;
    /// Runs the checks and streams the files of a signed report.
    stream generate_report(GenerateComplianceReportRequest) -> GenerateComplianceReportResponse =
        generate_compliance_report;
}
