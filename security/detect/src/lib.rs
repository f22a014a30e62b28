//! Threat detection: turns a stream of [`Event`]s into alerts (docs/spec/detection.md).
//!
//! A [`Detector`] evaluates Sigma rules, canary keys and indicator lists, and compares each identity with its own
//! learned baseline. It uses only the times in the events and those that its caller passes, so a node and
//! `chancery security replay` get the same alerts from the same events.
//!
//! `event` maps audit records to events, and `detector` passes each one to [`rules`], [`baselines`]
//! (one file per learned rule) and [`activity`] (the service graph and access violations). It also saves and loads
//! their state. The shipped Sigma files are in `rules/`, beside `src/`. A *subject* here is what an alert is about.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod activity;
pub mod baselines;
mod config;
mod detector;
mod event;
mod hash;
mod replay;
mod rule_info;
pub mod rules;
mod stored_alert;
mod tenant;
#[cfg(test)]
mod testing;
mod text;

pub use baselines::UsualDecryptions;
pub use config::Config;
pub use detector::{CheckpointError, Detector};
pub use event::{Event, EventKind, Outcome};
pub use replay::{Replay, ReplayOutput};
