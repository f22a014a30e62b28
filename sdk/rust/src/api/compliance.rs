//! Client for compliance checks, exceptions and reports.

use super::service;

service! {
    /// Client for compliance checks, exceptions and reports.
    Compliance in compliance, from compliance;
    /// Runs the checks and returns their results.
    read status(GetComplianceStatusRequest) -> ComplianceStatus;
    /// Accepts the failure of a check until an expiry time.
    mutate create_exception(CreateExceptionRequest) -> Exception;
    /// Deletes an exception.
    mutate delete_exception(DeleteExceptionRequest) -> DeleteExceptionResponse;
    /// Lists the exceptions, ordered by name.
    read list_exceptions(ListExceptionsRequest) -> ListExceptionsResponse;
    /// Runs the checks and streams the files of a signed report.
    stream generate_report(GenerateComplianceReportRequest) -> GenerateComplianceReportResponse;
}
