# Functions with which .ci/run limits, times and ends its commands.

is_full() { [ "${SKEP_CI_FULL:-}" = 1 ]; }

times=() title='' began=0
step() {
    [ -z "$title" ] || times+=("$(printf '%5d s  %s' $((SECONDS - began)) "$title")")
    title=$1 began=$SECONDS
    printf '\n== %s (%s)\n' "$title" "$(date +%T)"
}

# `timeout` gives a command a process group of its own, and passes signals on to all of that group. Without `env`, a
# command in the background would ignore the two signals, and so would the programs that it tests.
limited=(env "--default-signal=INT,QUIT" timeout --verbose --kill-after 90)
logs=target/ci
# Runs a command, and keeps a copy of its output for the list of the slowest tests.
run() {
    "${limited[@]}" "$(is_full && echo 5h || echo 90m)" "$@" </dev/null > >(tee --append $logs/output) &
    wait $!
}
# Runs a command beside the following ones. `finish` waits for such commands and prints their output. One that gets only
# the idle time of the processors can last as long as all the steps beside it, so the limit is longer.
declare -A beside
start() {
    "${limited[@]}" "$(is_full && echo 5h || echo 3h)" "${@:2}" </dev/null >"$logs/$1.log" 2>&1 &
    beside[$1]=$!
}
finish() {
    local name status=0
    for name; do
        wait "${beside[$name]}" || status=$?
        unset "beside[$name]"
        cat "$logs/$name.log"
        [ $status = 0 ] || return $status
    done
}
# Ends the commands that still run when a step fails.
stop_jobs() { for job in $(jobs -pr); do kill "$job" || true; done; wait; }
trap stop_jobs EXIT

# Lists what tests must not leave behind.
inventory() {
    {
        for name in swarmd skep-monitor dockerd; do pgrep --list-name --runstates D,R,S,T $name || true; done
        ip -brief link | grep -o '^sk[^ ]*' || true
        nft list tables | grep skep || true
        findmnt --raw --noheadings --output TARGET | grep -E '^/run/skep|/netns/' || true
    } | sort
}

# Prints the ten slowest tests. The arguments are a pattern for their lines, and its groups for seconds and name.
slowest() { sed -nE "s/$1/$2 s  $3/p" $logs/output | sort --reverse --numeric-sort | sed -n '1,10s/^/  /p'; }
