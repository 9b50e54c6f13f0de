//! `swarmd`: a node of a swarm.

use std::process::ExitCode;

/// With glibc's allocator, a manager under load spends a tenth of its time on memory requests to
/// the kernel (measured).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    skep_node::main()
}
