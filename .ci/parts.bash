# The named parts of CI. Each is a function `part_NAME` that can run alone, after the debug build and .ci/install/all.
#
# `part KIND NAME SUMMARY SOURCES...` declares one. The sources are Git pathspecs: a change in them needs the part.
#   always    runs each time.
#   variant   repeats tests for another runtime, engine or platform. It runs when its sources have changed.
#   full      runs only in the full run, or by its name.
# shellcheck disable=SC2034 # .ci/run reads these.
declare -A kind summary sources
parts=()
part() {
    parts+=("$2")
    kind[$2]=$1 summary[$2]=$3 sources[$2]="${*:4} :!*.md"
}

end_to_end() { run .ci/check/bed "$1" -q --dist loadfile "${@:2}"; }
build_optimised() { run cargo build --release --locked --workspace --bins; }

part always sources "formatting, import cycles, links, scripts, dependencies, released Rust interfaces"
part_sources() {
    start dependencies .ci/check/dependencies
    start scripts .ci/check/scripts
    run cargo fmt --all --check
    run .ci/check/import_circles.py
    run .ci/check/links.py
    run .ci/check/javascript
    run .ci/check/rust_api.py
    finish scripts
    # Most tests wait, so Clippy gets their idle time. It has a directory of its own, because Cargo locks it.
    start lints nice -n 19 cargo clippy --workspace --all-targets --locked --target-dir target/lints -- -D warnings
}

part always tests "the README's test command, without root where possible"
part_tests() {
    local runner
    runner=CARGO_TARGET_$(rustc --print host-tuple | tr a-z- A-Z_)_RUNNER
    run env RUST_TEST_THREADS=4 "$runner=$PWD/.ci/with/ordinary-user" .ci/with/engine \
        cargo test --workspace --locked --no-fail-fast
    run setpriv --reuid nobody --regid nogroup --clear-groups env HOME=/nonexistent timeout 120 target/debug/swarmd dev --once
}

part always end-to-end "the journey, a sample of the Compose table, and other tests on simulated servers"
part_end-to-end() {
    ! is_full || run .ci/install/releases b79b17d2
    # Many tests wait for timers, so two processes would leave a third of the CPU time unused.
    end_to_end target/debug --numprocesses 3
}

part always smoke "the stock Docker client, alert rules, and short runs of fuzzing and random failures"
part_smoke() {
    start docker-cli .ci/check/docker-cli target/debug
    run target/prometheus/promtool check rules deploy/prometheus/alerts.yml
    run target/prometheus/promtool test rules deploy/prometheus/alerts_test.yml
    start fuzz target/debug/fuzz --seconds 2 --seed "${SKEP_FUZZ_SEED:-1}"
    run target/debug/chaos --managers 3 --seconds 25 --clients 32 --json --seed 1
    finish fuzz docker-cli
}

part variant runtimes "containers under runc and the built-in runtime, compared with an engine" \
    'agent/src/executor/oci*' 'agent/src/executor/container*' 'tests/bed/*oracle*' Cargo.lock
part_runtimes() { SKEP_CI_FULL=1 run .ci/check/bed target/debug -q test_oracle.py; }

part variant newer-engine "the executor docker with the newer engine" \
    'agent/src/executor/docker*' agent/tests/docker .ci/install/engines
part_newer-engine() {
    if [ -x "$SKEP_ENGINES/dockerd" ]; then
        run env PATH="$SKEP_ENGINES:$PATH" .ci/with/engine cargo test --workspace --locked --test docker
    else
        echo "SKIPPED the tests with the newer engine (UnstablePackage)"
    fi
}

part variant package "the Debian package on a clean system" deploy 'node/src/args*' .ci/check/package Cargo.toml
part_package() { run .ci/check/package target/debug; }

part variant macos "swarmctl compiles for macOS" swarmctl client common proto Cargo.lock .ci/check/macos
part_macos() { run .ci/check/macos; }

part full root "all Rust tests as root, with those that take minutes" agent/src node/src manager/src tests/src tests/tests
part_root() {
    run env RUST_TEST_THREADS=4 .ci/with/engine cargo test --workspace --locked
    run cargo test --workspace --locked --test engines --test scenarios -- --ignored
}

part full python "clients in Python" proto node/gateway tests/clients examples/client.py
part_python() { run .ci/check/python-clients target/debug/swarmd; }

part full rustdoc "the documentation of the crates" '*.rs' '*.proto'
part_rustdoc() { run env RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --locked; }

part full simulation "thousands of simulated clusters" manager/raft manager/orchestrator store tests/sim '*volume*'
part_simulation() {
    run cargo test --workspace --locked --test sim -- --ignored
    build_optimised
    for subject in services volumes data schedules; do run target/release/skep-sim --seeds 1000 --$subject; done
    run target/release/skep-sim --seeds 1000
}

part full chaos "longer fuzzing and random failures, and a large state over a slow link" \
    manager/raft store common proto client/compose tests/fuzz 'tests/src/bin/chaos*'
part_chaos() {
    build_optimised
    start fuzz target/release/fuzz --seconds 20 --seed "${SKEP_FUZZ_SEED:-1}"
    run target/release/chaos --managers 3 --seconds 25 --clients 32 --json --seed $RANDOM
    finish fuzz
    run target/release/chaos --json big --mib 50
}

part full benchmarks "small runs of the benchmarks with all peers" tests/src .ci/install/peers
part_benchmarks() {
    build_optimised
    run target/release/compare tasks large stacks --rounds 1 --smaller 50
    run .ci/install/peers
    run env PATH="$PWD/target/peers/bin:$SKEP_ENGINES:$PATH" \
        target/release/compare writes latency lists --rounds 1 --seconds 1 --smaller 10
}

part full engine-networks "the network with Debian's engine, and beside a stock one" \
    agent/network 'agent/src/executor/docker*' 'manager/src/overlays*'
part_engine-networks() {
    build_optimised
    run env SKEP_ENGINES= .ci/check/bed target/release -q --kinds docker --ignore test_journey.py
    run env SKEP_ENGINES= .ci/check/bed target/release -q -m slow test_domains.py -k runs_in_engines
    run .ci/check/bed target/release -q --kinds oci+oci+stock -k leave_nothing
}

# The slow end-to-end tests by subject. The part `faults` has those of all other modules.
compose_tests=(test_{apps,compose,daily,programs}.py)
https_tests=(test_{checks,domain_certificates,domains,https,protected_sites,switch,tour}.py)
data_tests=(test_{data,data_walk,dumps,restic,standby_faults}.py)
postgres_tests=(test_postgres{,_faults,_restore}.py)
slow() {
    build_optimised
    # Some of these tests limit the time that a step takes, so only two processes share the CPUs.
    end_to_end target/release --numprocesses 2 -m slow "$@"
}

part full compose "the whole Compose table, and real applications" \
    client/compose client/stack 'swarmctl/src/commands/stack*' tests/bed/{apps,compose,programs} "${compose_tests[@]/#/tests/bed/}"
part_compose() {
    run .ci/check/compose-snapshots
    slow "${compose_tests[@]}"
}

part full https "domains, certificates and the first tour" '*reachability*' '*https*' 'common/model/src/routes*' examples/shop "${https_tests[@]/#/tests/bed/}"
part_https() { slow "${https_tests[@]}"; }

part full data "faults of standbys, a random walk of data commands, and the restic example" '*volume*' '*standby*' '*backup*' '*restic*' agent/host agent/src/leases.rs
part_data() { slow "${data_tests[@]}"; }

part full postgres "the PostgreSQL recipe: failures of servers, recovery, and the loss of all servers" \
    examples/postgres .ci/install/postgres 'tests/bed/*postgres*'
# These tests limit the time without writes, so only one cluster runs at a time.
part_postgres() { slow --numprocesses 0 "${postgres_tests[@]}"; }

part full faults "server faults, setup, the doctor, notifications, and all other slow end-to-end tests" \
    agent manager/src node/src node/notify client/src swarmctl/src tests/bed
part_faults() {
    local others=("${compose_tests[@]}" "${https_tests[@]}" "${data_tests[@]}" "${postgres_tests[@]}")
    slow "${others[@]/#/--ignore=}"
}

part full upgrades "live upgrades from each earlier release" \
    proto store common/model manager agent node/src tests/releases tests/bed/test_upgrades.py
part_upgrades() {
    build_optimised
    run .ci/install/releases
    run .ci/check/bed target/release -q -m releases
}

part full release "the files of a release, on Debian 13, with SELinux and on Arm" \
    deploy 'swarmctl/src/servers*' Cargo.lock tests/bed/test_{release,systems}.py
part_release() {
    build_optimised
    run .ci/check/release target/release
}

part full emulated-isolation "isolation with cgroup v2 and AppArmor" 'agent/src/executor/oci*' agent/tests/oci
part_emulated-isolation() { run .ci/check/emulated-isolation; }

part full emulated-package "the package under systemd, and its comparison with an engine" \
    deploy 'agent/src/executor/oci*' tests/bed/test_{package,shutdown}.py
part_emulated-package() {
    build_optimised
    run .ci/check/emulated-package target/release
    EMULATE_SLOW_CLOCK=1 run .ci/check/emulated-package target/release -m '' --kinds package test_shop.py
}

part full emulated-network "encryption, and the load balancers of engines" agent/network 'manager/src/overlays*'
part_emulated-network() {
    build_optimised
    # An engine waits two seconds for a task to leave load balancing. On the usual clock, one emulated nft can take as long.
    EMULATE_SLOW_CLOCK=1 run .ci/check/emulated-bed target/release test_shop.py --kinds oci+stock -k 'not address'
    run .ci/check/emulated-bed target/release
    run .ci/check/emulated-mesh target/release/swarmd target/emulated - "$SKEP_ENGINES"
}
