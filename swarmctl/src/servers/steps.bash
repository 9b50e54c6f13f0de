# The steps of `swarmctl cluster setup`, `upgrade`, `reboot` and `remove` on a server. bash runs this file as root, from standard input.
#
# A request follows on the same input: the number of its words, then the name of a step and its arguments. Each of these
# ends with a zero byte. No shell parses the arguments, and they appear on no command line.
# An answer is a line with the exit code and the size of the output, and then the output.
# shellcheck shell=bash
# shellcheck disable=SC2337 # Only one subshell sets pipefail.

export LC_ALL=C PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
shopt -s inherit_errexit
umask 022
cd / || exit
settings=/etc/default/swarmd
# swarmd keeps this file while the server is a cluster member.
marker=/etc/swarmd.member

fail() {
    echo "$*"
    exit 1
}

# swarmd also looks in the directories of Docker and podman.
has() { PATH=$PATH:/usr/libexec/docker:/usr/libexec/podman command -v "$1" >/dev/null; }

forbids_programs() { findmnt --noheadings --output OPTIONS --target "$1" 2>/dev/null | tail -n 1 | grep -qw noexec; }

# Many servers forbid programs in /tmp, and some in /var.
work=/var/lib/skep-setup.$$
! forbids_programs /var/lib || work=/usr/local/lib/skep-setup.$$

# Whether one of the files exists in which swarmd looks for root certificates.
has_roots() {
    grep -qs CERTIFICATE /etc/ssl/{certs/ca-certificates.crt,ca-bundle.pem,cert.pem} \
        /etc/pki/{ca-trust/extracted/pem/tls-ca-bundle.pem,tls/certs/ca-bundle.crt}
}

unit() { systemctl show --value --property "$1" swarmd.service 2>/dev/null || true; }

# Prints the value of the setting $1, or else $2.
setting() {
    local value
    value=$(sed -nE "s/^\s*$1=[\"']?([^\"']*).*/\1/p" $settings 2>/dev/null | tail -n 1)
    echo "${value:-$2}"
}

program() { unit ExecStart | sed -nE 's/^\{ path=([^ ]*).*/\1/p'; }

certificate() { echo "$(setting SWARM_STATE_DIR /var/lib/swarmd)/certificates/swarm-node.crt"; }

has_init() { has tini-static || has catatonit || has docker-init; }

has_module() { [ -d "/sys/module/$1" ] || grep -qw "$1" /proc/filesystems || modprobe -qn "$1" 2>/dev/null; }

has_memory_controller() { grep -qsw memory /sys/fs/cgroup/cgroup.controllers || [ -d /sys/fs/cgroup/memory ]; }

# Prints the lines of `ip` that do not concern the interfaces of containers.
of_host() { ip -oneline "$@" | grep -vE '(: | dev )(docker|br-|podman|cni|virbr|lxdbr|veth|sk(ep-|v|[0-9a-f]+-))'; }

# The crun of Ubuntu 22.04 ignores some options of mounts.
offers_old_crun() { grep -qsx VERSION_CODENAME=jammy /etc/os-release; }

# Prints the packages that containers need and this server lacks.
missing() {
    has crun || has runc || offers_old_crun || echo crun
    has crun || has runc || ! offers_old_crun || echo runc
    has nft || echo nftables
    # Not each system with dnf has a package with an init process. Only `init: true` needs one.
    has_init || ! has apt-get || echo tini
    has_roots || echo ca-certificates
    has apparmor_parser || ! grep -qs Y /sys/module/apparmor/parameters/enabled || echo apparmor
}

# Runs the command until it succeeds. Fails with the log of swarmd after $1 seconds, or if swarmd keeps failing.
await() {
    local end=$((SECONDS + $1)) restarts=$(($(unit NRestarts) + 3))
    until "${@:2}" >/dev/null 2>&1; do
        if [ $SECONDS -ge $end ] || [ "$(unit ActiveState)" = failed ] || [ "$(unit NRestarts)" -ge $restarts ]; then
            step_log
            return 1
        fi
        sleep 0.2
    done
}

step_log() {
    echo "The end of 'journalctl -u swarmd' there:"
    journalctl --unit swarmd.service --lines 15 --no-pager --output cat || true
}

step_clock() { date +%s.%N; }

step_facts() {
    local pid engine directory module
    pid=$(unit MainPID)
    echo "machine=$(cat /proc/sys/kernel/random/boot_id)"
    echo "hostname=$(uname -n)"
    echo "kernel=$(uname -r)"
    echo "processor=$(uname -m)"
    echo "missing=$(missing | tr '\n' ' ')"
    echo "routes=$(ip -4 -oneline route 2>/dev/null | grep -oE '^[0-9./]+' | sed -E '/\//!s|$|/32|' | head -n 1000 | tr '\n' ' ')"
    echo "listen=$(setting SWARM_LISTEN_REMOTE_API '')"
    echo "advertise=$(setting SWARM_ADVERTISE_ADDR '')"
    echo "addresses=$({ set -o pipefail; of_host address show scope global | sed -E 's/.* inet6? ([^ /]+).*/\1/' || hostname -I; } 2>/dev/null | tr '\n' ' ')"
    [ ! -d /run/systemd/system ] || echo systemd=1
    ! has apt-get || echo apt=1
    ! has dnf || echo dnf=1
    has_init || echo no-init=1
    has_memory_controller || echo no-memory-controller=1
    ! grep -q ' cgroup2\? ' /proc/mounts || echo cgroups=1
    for module in overlay vxlan wireguard; do has_module $module || echo "no-$module=1"; done
    # Red Hat's kernels have the module, but refuse to load it in this mode.
    ! has dnf || ! grep -qsx 1 /proc/sys/crypto/fips_enabled || echo no-wireguard=1
    ! grep -qsx 1 /sys/fs/selinux/enforce || echo selinux=1
    # This only checks a rule. iptables exits with 1 if the kernel understands it, and says that a module is missing otherwise.
    ! has iptables || ! iptables -C FORWARD -m addrtype --dst-type LOCAL -j MARK --set-mark 1 2>&1 | grep -qi 'module\|not supported' ||
        echo no-iptables=1
    [ ! -e "$(certificate)" ] || echo "certificate=$(base64 -w 0 "$(certificate)")"
    directory=$(setting SWARM_STATE_DIR /var/lib/swarmd)
    [ ! -e $marker ] || [ -e "$(certificate)" ] || [ -e "$directory/joined" ] || echo "missing-state=$directory"
    engine=$(sed -nE 's/.*"data-root"\s*:\s*"([^"]*)".*/\1/p' /etc/docker/daemon.json 2>/dev/null || true)
    for directory in "${engine:-/var/lib/docker}" /var/snap/docker/common/var-lib-docker; do
        [ ! -e "$directory/swarm/certificates/swarm-node.crt" ] || echo engine-in-swarm=1
    done
    ! grep -qsx swarmd /proc/[0-9]*/comm || echo process=1
    [ "${pid:-0}" = 0 ] || echo running=1
    echo "program=$(program)"
    echo "settings=$(sed -nE 's/^\s*([A-Za-z_0-9]+)=.*/\1/p' $settings 2>/dev/null | tr '\n' ' ')"
    ! unit ExecStart | grep -qE -- '--on-stop[ =]stop' || echo stops-tasks=1
    [ "$(unit KillMode)" = process ] || [ "$(unit LoadState)" != loaded ] || echo stops-tasks=1
}

# Stores the next $2 bytes of the input as the file $1.
step_receive() {
    mkdir -p $work
    head -c "$2" >"$work/$1" || fail "It needs room in ${work%/*}."
    [ "$(stat -c %s "$work/$1")" = "$2" ]
    chmod 755 "$work/$1"
}

# Prints the kind of processor from the header of a program.
processor() { od -An -j 18 -N 2 -t u2 "$1"; }

# Takes the programs out of the received archive. A minimal Rocky Linux has Python, but no tar.
unpack() {
    if has tar; then
        tar --extract --gzip --file $work/skep.tar.gz --directory $work --no-same-owner --strip-components 1 \
            --wildcards --no-wildcards-match-slash '*/swarmd' '*/swarmctl'
    else
        python3 -W ignore -m tarfile --extract $work/skep.tar.gz $work/archive && mv $work/archive/*/swarm{d,ctl} $work
    fi
}

# Runs the received programs, and compares them with the installed ones.
step_try() {
    local programs=$work name pid installed
    ! forbids_programs $work || fail "/var/lib and /usr/local are mounted with noexec; allow programs in one of them"
    if [ -e $work/skep.deb ]; then
        [ "$(dpkg-deb --field $work/skep.deb Package)" = skep ] || fail "this is no package of Skep"
        dpkg-deb --extract $work/skep.deb $work/package
        programs=$work/package/usr/bin
    elif forbids_programs /usr/local/bin; then
        fail "/usr/local/bin is mounted with noexec; allow programs there, or give --from a Debian package"
    elif [ -e $work/skep.tar.gz ]; then
        unpack || fail "It needs tar, gzip, and a whole archive of Skep for servers."
    fi
    echo "processor=$(uname -m)"
    for name in swarmd swarmctl; do
        [ "$(processor $programs/$name)" = "$(processor "$BASH")" ] || { echo other-processor=1 && return; }
        $programs/$name --version >$work/version 2>&1 || { echo "failure=$(head -n 1 $work/version)" && return; }
        echo "$name=$(cut -d ' ' -f 2 $work/version)"
    done
    echo "settings=$(variables_of $programs/swarmd)"
    pid=$(unit MainPID)
    installed=$(program)
    echo "installed=$("$installed" --version 2>/dev/null | cut -d ' ' -f 2)"
    echo "installed-settings=$(variables_of "$installed" 2>/dev/null)"
    if cmp -s $programs/swarmd "/proc/$pid/exe" && cmp -s $programs/swarmctl "${installed%/*}/swarmctl"; then
        echo current=1
    fi
}

# Prints the environment variables that the swarmd at $1 reads.
variables_of() { "$1" --help | grep -oE 'env: SWARM_[A-Z_]+' | cut -d ' ' -f 2 | tr '\n' ' '; }

# Listens on the address $1 for the ports in the other arguments, such as 4789/udp. Prints those that are in use.
step_listen() {
    local port mode log
    mkdir -p $work
    for port in "${@:2}"; do
        [ "${port#*/}" = udp ] && mode=--datagram || mode=--accept
        log=$work/listener-${port/\//-}
        : >"$log"
        SYSTEMD_LOG_TARGET=console timeout 300 systemd-socket-activate $mode --listen "$1:${port%/*}" \
            "$BASH" -c 'exec cat <&3' >>$work/heard 2>"$log" &
        echo $! >>$work/listeners
        until grep -q ^Listening "$log"; do
            kill -0 $! 2>/dev/null || { echo "$port $(head -n 1 "$log")" && break; }
            sleep 0.05
        done
    done
}

# Sends messages. Each has four arguments: udp, tcp or connect, the address, the port and the text.
# `connect` sends nothing, and prints the text if the port is open.
# shellcheck disable=SC2016
step_send() {
    while [ $# -gt 0 ]; do
        case $1 in
        udp) echo "$4" >"/dev/udp/$2/$3" || true ;;
        tcp) timeout 3 bash -c 'echo "$3" >"/dev/tcp/$1/$2"' - "$2" "$3" "$4" & ;;
        connect) timeout 3 bash -c ': >"/dev/tcp/$1/$2" && echo "$3"' - "$2" "$3" "$4" & ;;
        esac
        shift 4
    done 2>/dev/null
    wait
}

# Prints the received messages that begin with $1.
step_heard() { grep -as "^$1" $work/heard | sort -u; }

step_unlisten() {
    local pid
    [ -e $work/listeners ] || return 0
    while read -r pid; do
        kill "$pid" 2>/dev/null || true
        while kill -0 "$pid" 2>/dev/null; do sleep 0.05; done
    done <$work/listeners
    rm $work/listeners
}

# apt does not wait for the lock of its lists. If one of several sources fails, the others may still have the packages.
update_lists() {
    local end=$((SECONDS + 300))
    while [[ $(apt-get update -qq 2>&1) = *"Could not get lock"* ]] && [ $SECONDS -lt $end ]; do sleep 2; done
}

# Installs the named packages. Systems differ in the runtime and the init process that they have.
install_with_dnf() {
    local package dnf=(dnf install --quiet --assumeyes --setopt=install_weak_deps=False)
    has dnf || return 0
    for package; do
        "${dnf[@]}" "$package" || { [ "$package" = crun ] && "${dnf[@]}" runc; } || return
    done
    has_init || "${dnf[@]}" catatonit || "${dnf[@]}" tini-static || true
}

# Installs the received package, or the received programs with the unit $1 and the settings $2 for needrestart.
# A package restarts a running swarmd.
step_install() {
    local packages name
    export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
    mapfile -t packages < <(missing)
    if ! has apt-get; then
        install_with_dnf "${packages[@]}"
        packages=()
    fi
    [ ${#packages[@]} = 0 ] || update_lists
    [ ! -e $work/skep.deb ] || packages+=(--reinstall "$work/skep.deb")
    # A new server often installs its own updates just now. So wait for the lock.
    [ ${#packages[@]} = 0 ] || apt-get install -qq --yes --no-remove --no-install-recommends \
        -o DPkg::Lock::Timeout=300 -o DPkg::Options::=--force-confold "${packages[@]}"
    [ ! -e $work/skep.deb ] || return 0
    for name in swarmctl swarmd; do
        install -D $work/$name /usr/local/bin/$name.new
        sync /usr/local/bin/$name.new
        mv /usr/local/bin/$name.new /usr/local/bin/$name
    done
    # /etc/systemd/system is left to the administrator.
    mkdir -p /usr/local/lib/systemd/system
    printf %s "$1" >/usr/local/lib/systemd/system/swarmd.service
    sync /usr/local/lib/systemd/system/swarmd.service
    # needrestart may be installed later. The administrator may have changed the file.
    if [ ! -s /etc/needrestart/conf.d/swarmd.conf ]; then
        mkdir -p /etc/needrestart/conf.d
        printf %s "$2" >/etc/needrestart/conf.d/swarmd.conf
        sync /etc/needrestart/conf.d/swarmd.conf
    fi
    # A new directory inherits the SELinux label of /usr/local/lib, with which systemd refuses to start the unit.
    ! has restorecon || restorecon -R /usr/local/lib/systemd /usr/local/bin/swarm{d,ctl} || true
    systemctl daemon-reload
}

# Stores the key $1 of the received backup. The next start then restores that, as a drill if $2 says so.
step_key() {
    [ "$2" != drill ] || touch $work/drill
    (umask 077 && printf '%s\n' "$1" >$work/backup.key)
}

# Removes the settings whose names match $1, and stores the lines of settings that follow.
store() {
    local line names=$1
    for line in "${@:2}"; do names+="|${line%%=*}"; done
    mkdir -p /etc/default
    (umask 077 && { grep -svE "^\s*($names)=" $settings || true; printf '%s\n' "${@:2}"; } >$settings.new)
    sync $settings.new
    mv $settings.new $settings
}

# Stores the lines of settings with the new address of a member, and restarts it. Its tasks keep running.
step_readdress() {
    store SWARM_ADVERTISE_ADDR "$@"
    systemctl restart swarmd.service || { step_log && return 1; }
}

# Tells a worker the address $1 of a manager.
step_reconnect() { "$(program)" reconnect --state-dir "$(setting SWARM_STATE_DIR /var/lib/swarmd)" "$1"; }

# Stores the lines of settings that follow $1, starts a new node, and waits up to $1 seconds for its certificate.
step_start() {
    [ ! -e "$(certificate)" ] || fail "it has become a member of a cluster since the checks"
    umask 077
    store 'SWARM_JOIN_ADDR|SWARM_JOIN_TOKEN|SWARM_ADVERTISE_ADDR' "${@:2}"
    # These files keep a node that has left its cluster from joining with the same token.
    rm -f $marker "$(setting SWARM_STATE_DIR /var/lib/swarmd)/joined"
    if [ -e $work/backup.key ]; then
        local flags=()
        [ ! -e $work/drill ] || flags=(--drill)
        "$(program)" restore --state-dir "$(setting SWARM_STATE_DIR /var/lib/swarmd)" --key-file $work/backup.key \
            "${flags[@]}" $work/cluster.backup >$work/restored
    fi
    systemctl reset-failed swarmd.service 2>/dev/null || true
    systemctl enable --quiet --now swarmd.service
    if ! await "$1" test -e "$(certificate)"; then
        # A daemon that keeps trying would fail the checks of the next attempt.
        systemctl disable --quiet --now swarmd.service
        return 1
    fi
    base64 -w 0 "$(certificate)"
}

# Installs as above, and makes sure that the new swarmd runs.
step_replace() {
    local before
    before=$(unit InvocationID)
    systemctl reset-failed swarmd.service 2>/dev/null || true
    step_install "$@"
    if [ "$(unit InvocationID)" = "$before" ]; then
        systemctl restart swarmd.service || { step_log && return 1; }
    fi
}

# Runs the user's command $1. A daemon that it starts must not keep the output of this step open.
step_command() {
    local code=0
    mkdir -p $work
    DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 bash -c "$1" >$work/output 2>&1 || code=$?
    [ $code = 0 ] || fail "it has exited with $code. The end of its output:"$'\n'"$(tail -n 20 $work/output)"
}

# Prints the running containers of Docker that are not Skep's, each with its volumes. This starts no stopped engine.
step_containers() {
    local label all own=''
    has docker && grep -qsx dockerd /proc/[0-9]*/comm || return 0
    all=$(timeout 20 docker ps --quiet)
    for label in com.docker.swarm.task.id skep.adopted-project skep.volume-pin; do
        own+=$(timeout 20 docker ps --quiet --filter label=$label)$'\n'
    done
    # xargs exits with 123 if a container has been removed in the meantime.
    grep -vxF "$own" <<<"$all" | timeout 20 xargs --no-run-if-empty docker inspect --format \
        '{{.Name}} restart={{.HostConfig.RestartPolicy.Name}} remove={{.HostConfig.AutoRemove}}{{range .Mounts}} {{.Name}}{{end}}' ||
        [ $? = 123 ]
}

step_reboot() {
    rm -rf $work
    systemctl reboot
}

# Asks the load balancers at the addresses after $2, inside of the network $2. Each returns a question about a task that
# it does not have. Prints the addresses that stay silent for $1 seconds.
# shellcheck disable=SC2016
step_tunnel() {
    local address end=$((SECONDS + $1))
    has nsenter || fail "it has no nsenter; install util-linux"
    for address in "${@:3}"; do
        until nsenter --net="$(echo /run/skep/skep-*/"$2")" timeout 2 bash -c \
            'exec 3<>"/dev/udp/$0/7947" && printf ping >&3 && [ "$(head -c 4 <&3)" = ping ]' "$address"; do
            [ $SECONDS -lt $end ] || { echo "$address" && break; }
            sleep 0.2
        done 2>/dev/null &
    done
    wait
}

# Stops the node for good. The certificate goes last, so that a repeated command still recognises the server.
step_leave() {
    systemctl disable --quiet --now swarmd.service
    if [ -e $settings ]; then
        sed -i -E '/^\s*SWARM_JOIN_(ADDR|TOKEN)=/d' $settings
        sync $settings /etc/default
    fi
    [ ! -e "$(certificate)" ] || "$(program)" leave --force --state-dir "$(setting SWARM_STATE_DIR /var/lib/swarmd)"
    rm -f $marker
}

manages() {
    local control=(timeout 10 swarmctl --socket "$(setting SWARM_LISTEN_CONTROL_API /var/run/swarmd.sock)")
    [ -z "$1" ] || "${control[@]}" cluster unlock <<<"$1"
    "${control[@]}" node ls
}

# Waits up to $1 seconds until this manager answers and has a leader. Unlocks it with the key $2, or with that of a
# restored backup, if there is one.
step_manage() { await "$1" manages "${2:-$(grep -so 'SWMKEY-.*' $work/restored || true)}"; }

serve() {
    local count words word output code
    trap 'step_unlisten; rm -rf $work' EXIT
    echo "@skep ready"
    while read -r -d '' count; do
        words=()
        while [ ${#words[@]} -lt "$count" ]; do
            IFS= read -r -d '' word || return
            words+=("$word")
        done
        # A step does not write to the connection. So it runs to its end even if the connection breaks.
        output=$(
            set -e
            [ "${words[0]}" = receive ] || exec </dev/null
            "step_${words[0]}" "${words[@]:1}" 2>&1
        )
        code=$?
        [ ${#output} -le 60000 ] || output=${output: -60000}
        printf '%d %d\n%s' $code ${#output} "$output"
        # The remainder of the file must not be read as requests.
        [ $code = 0 ] || [ "${words[0]}" != receive ] || return
    done
}
