//! Both ends of a stream into a task. A client and a node use the same code, and the managers between them only relay.
//!
//! # Rules
//! - Neither end trusts the other: it cannot make memory grow, or write outside of the destination of a copy.
//! - An end that does not read stops the other end, and nothing between them.
//! - A file has its old content or its new one, also when a copy is interrupted.

pub mod files;
mod stream;
mod tcp;

pub use stream::{CHUNK, Receiver, Sender, Stream};
pub use tcp::carry;
