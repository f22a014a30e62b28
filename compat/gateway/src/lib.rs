//! The only interface between a compatible API and its node (ADR 0041).
//!
//! A [`Gateway`] keeps the node private, and gives a translator a [`Client`] for each request. So a translator can
//! learn about the replicated state in only these ways:
//!
//! - [`Client::invoke`] calls a native operation. The type of the request selects the action and the response type.
//! - [`Client::invoke_on`] first resolves one of the other product's names. It withholds what it found until a
//!   call's result shows that the caller is authorized for that resource. A [`Key`] stands for that, and opens a
//!   [`KeyView`].
//! - The other `async` methods in [`vault`] and [`aws`] make a native call, and complete its response.
//! - [`kmip`] tells a connection the namespace of its own caller.
//! - The node's status, CA certificates, CRLs and OCSP responses need no authorization. Routing also sees the paths,
//!   engines and issuer options of mounts. [`Client::refuse_in_mount`] hides a mount from the caller.
//!
//! A [hypothetical](Client::hypothetical) client evaluates a request for an admin. Only a handler can create one.
//!
//! The gateway creates each client with the request's route, which all of its audit records then have. It also audits a
//! request that the translator refuses without a native call.
//!
//! Unless it says otherwise, a method fails with the refusal of its native call, or because the node is sealed.
//!
//! Review a change to this crate like one to the pipeline. `tests/guarantees.md` has code that must not compile.

pub mod aws;
mod client;
mod key;
pub mod kmip;
mod lookup;
mod request;
pub mod vault;

pub use self::client::{Client, Download, Gateway, GatewayFactory, ReadCrl, ReadOcsp, Translate};
pub use self::key::{Key, KeyKind, KeyRequest, KeyVersion, KeyView};
pub use self::lookup::Failure;

#[cfg(doctest)]
#[doc = include_str!("../tests/guarantees.md")]
struct Guarantees;
