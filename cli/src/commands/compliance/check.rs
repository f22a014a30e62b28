//! `chancery compliance check`.
