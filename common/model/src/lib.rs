//! The rules for the objects of a cluster. Managers, nodes and clients all use them, so that they agree.
//!
//! # Rules
//! - Every function is pure. It sees one object or request, and never the cluster.
//! - A rule that two crates need belongs here. `skep-proto` keeps the rules that it has released, and gets no new ones.

pub mod ability;
pub mod backup;
pub mod caller;
pub mod cluster_image;
pub mod compose;
pub mod constraint;
pub mod disk_fault;
pub mod docker_socket;
pub mod drill;
pub mod exec;
pub mod executor;
pub mod features;
pub mod forms;
pub mod growth;
pub mod heartbeat;
pub mod host_access;
pub mod https;
pub mod image;
pub mod image_copy;
pub mod kept_logs;
pub mod labels;
pub mod link_local;
pub mod login;
pub mod machine;
pub mod node;
pub mod node_container;
pub mod notify;
pub mod overlay;
pub mod placement;
pub mod preflight;
pub mod reachability;
pub mod reason;
pub mod reserve;
pub mod resource;
pub mod rights;
pub mod rotation;
pub mod routes;
pub mod schedule;
pub mod service;
pub mod signal;
pub mod stack;
pub mod table_digest;
pub mod task;
pub mod team;
pub mod template;
pub mod units;
pub mod upload;
pub mod usage;
pub mod user;
pub mod validate;
pub mod variables;
pub mod volume;
