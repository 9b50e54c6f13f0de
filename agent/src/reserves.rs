//! Keeps one container from taking its server down, and names the service that uses up memory, processes or the disk.
//!
//! The kernel enforces the limits, so they also hold while the daemon does not run. All containers share one control
//! group, whose limits leave a [reserve](skep_model::reserve). Each has a score that tells the kernel whom to kill first.

pub(crate) mod enforcer;
mod files;
mod group;
mod policy;
pub(crate) mod setting;
