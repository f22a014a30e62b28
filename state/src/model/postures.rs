//! The posture that agents report.
