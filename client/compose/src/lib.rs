//! Reads Compose files, and converts them to the specs of a stack.
//!
//! [`Project::load`] parses each file into a tree with lines, replaces variables, and brings all values into their long
//! forms. Then it merges the trees. One table, in `schema.rs`, describes every key for checking, merging and writing.
//! [`Project::stack`] converts the result, and [`Project::swarm_stack`] does so for a cluster without the rules of Compose.
//!
//! - This crate does no I/O. The caller provides the [`Files`] and the variables.
//! - Each error and each warning has a file and a line.
//! - No key is ignored. The conversion marks the keys that it uses, and reports all others.
//! - All steps share one limit for memory, so that no small file can expand without bounds.

mod complete;
mod context;
mod convert;
mod dotenv;
mod expanded;
mod files;
mod gaps;
mod json;
mod load;
mod merge;
mod problem;
mod project;
mod scalar;
mod schema;
mod shape;
mod short;
mod stored;
mod tree;
mod variables;
mod yaml;

pub use complete::Omission;
pub use convert::{Build, Chosen, Payload, PayloadKind, Source, Stack};
pub use expanded::Expanded;
pub use files::{Entry, Files, Owner, join, relative};
pub use gaps::{Gap, Hook, Setting};
pub use problem::{Place, Problem};
pub use project::{Location, Options, PROJECT_NAME, Project};
pub use stored::{Confidential, Difference, Precedence, VariableFiles, Variables, Winner};

#[cfg(test)]
mod tests;
