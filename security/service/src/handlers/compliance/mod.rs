//! Compliance: the results of the checks, their exceptions, and signed reports.

mod exceptions;
mod inventory;
mod report;
mod status;
