//! Users and groups that issuers provision.
