//! What the crates of the `chancery` command line share: options, the client, input, output and errors.
//!
//! Results go to stdout and everything else to stderr. Secrets are read from files, prompts or stdin, never from
//! arguments.
//!
//! Each module uses only those above it:
//!
//! | Module | Contents |
//! |---|---|
//! | `exit`, `failure` | Exit codes; error messages and hints |
//! | `input`, `process` | Parses values, files and passphrases; runs child programs, disables core dumps |
//! | `output` | Tables, JSON and YAML |
//! | `context` | Turns global options and named contexts into credentials and a client |
//! | `admin_socket`, `cluster_time`, `enrollment`, `lists` | Calls that commands in several crates make |
//! | `entries`, `manifests` | Imports SPIRE's entries; finds manifest files and makes their calls |
//!
//! To print an API message, list it in `output::api_json` and write a function for its text, or its table's columns.
//! Print other results with `Context::print_as` and `json!`. Write a view struct only for a result that adds fields to
//! a message, or that is built in several steps.

pub mod admin_socket;
pub mod cluster_time;
pub mod context;
pub mod enrollment;
pub mod entries;
mod exit;
pub mod failure;
pub mod input;
pub mod lists;
pub mod manifests;
pub mod output;
pub mod process;

use std::pin::Pin;

pub use crate::context::Context;
pub use crate::exit::Exit;
pub use crate::failure::{Failure, ResultExt};

/// A running command. An `async fn` is compiled in the crate that polls it, so a crate boxes its commands to compile
/// them itself, in parallel with the others.
pub type CommandFuture<'a> = Pin<Box<dyn Future<Output = Result<(), Failure>> + 'a>>;
