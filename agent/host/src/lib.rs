//! The parts of a Linux host that executors, images and volumes all use. Everything here blocks.

pub mod cgroup;
pub mod disk;
pub mod launcher;
pub mod space;
pub mod tree;
pub mod walk;
