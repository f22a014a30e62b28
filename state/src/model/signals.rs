//! Risk levels, device compliance and revoked sessions.
