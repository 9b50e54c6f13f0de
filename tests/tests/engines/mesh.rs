//! Virtual IP addresses, published ports and encrypted networks of stock engines.
//!
//! They need IPVS and ESP in the kernel. `.ci/mesh` tests them in an emulated machine with Debian's kernel, which takes
//! minutes. So it only runs on demand:
//!
//! ```sh
//! SKEP_TEST_VM=1 cargo test --workspace --test engines mesh -- --nocapture
//! ```
//!
//! It has passed on 2026-12-22 with Linux 6.1.195, with two engines 20.10.24 and with the engines 20.10.24 and 28.5.2.
//! A published port of either engine and the service's name led to all tasks, and the traffic between the engines was
//! encrypted. No request failed during a rolling update with `start-first` and a health check. The two runs sent 1,878
//! and 1,514 requests.

use std::{env, path::Path, process::Command};

use skep_tests::engines::engine_versions;

use crate::swarmd;

#[test]
fn the_routing_mesh_and_encrypted_networks_carry_traffic() {
    if env::var("SKEP_TEST_VM").is_ok_and(|value| value == "1") {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        // There are two engines even if there is only one version.
        let versions = engine_versions().into_iter().cycle().take(2);
        let programs = versions.map(|version| version.programs.unwrap_or_else(|| "-".into()));
        let status = Command::new(root.join(".ci/mesh"))
            .arg(swarmd())
            .arg(root.join("target/emulated"))
            .args(programs)
            .status()
            .unwrap();
        assert!(status.success());
    } else {
        eprintln!("skipped: this boots an emulated machine and takes minutes; set SKEP_TEST_VM=1");
    }
}
