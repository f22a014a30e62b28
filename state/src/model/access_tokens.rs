//! Logins and access tokens.
