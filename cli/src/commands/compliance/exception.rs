//! `chancery compliance exception`.
