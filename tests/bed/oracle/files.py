"""Cases about the files of a container: its mounts, its volumes, and what it finds in /etc."""

from .case import Case, Json, bind, flags_of, mounts, tmpfs, tries, volume

PLAIN = "/var/lib/host/plain"
LIST = "cd /data; stat -c '%n %F %u %g %a %h %Y' file hard pipe soft part/file; stat -c '%u %g %a' . part"
# The addresses and the name of the container differ between nodes.
HOSTS = r"sed -E 's/^(10\.2[012][0-9]|172)\.[0-9.]+\t/ADDRESS\t/; s/\t[a-z0-9]{12,}$/\tNAME/' /etc/hosts"
RESOLV = "grep -v -e '^#' -e '^$' /etc/resolv.conf | sort"
WRITES = f"{tries('touch /m/new')}; {tries('touch /m/below/new')}; ls /m/below; rm /m/below/new 2>&- || :"
HOST = {"Networks": [{"Target": "host"}]}


def driver(**options: str) -> Json:
    return {"Name": "local", "Options": options}


def plugged(name: str, target: str, subpath: str = "", **options: str) -> Json:
    """Returns a spec with a volume of plugin.py."""
    return mounts(volume(name, target, Subpath=subpath, DriverConfig={"Name": "hive", "Options": options}))


CASES = {
    "system-mounts": Case(
        "awk '$5 ~ /^.(proc|dev|sys)(.(pts|shm|mqueue))?$/ { print $5, $6 }' /proc/self/mountinfo | sort; "
        "stat -f -c %b /dev /dev/shm; stat -c '%n %F %a %t %T' /dev/[!ck]*; "
        f"{tries('echo 1 >/proc/sys/kernel/msgmax')}; cat /proc/keys /proc/timer_list; ls /sys/firmware",
        shows="/dev/null",
    ),
    "marks": Case("readlink /etc/mtab; stat -c '%F %a' /.dockerenv", shows="/proc/mounts"),
    "read-only-root": Case(
        "; ".join(tries(f"touch {it}") for it in ["/a", "/tmp/a", "/dev/shm/a", "/etc/hosts"]), {"ReadOnly": True}
    ),
    "hosts": Case(f"{HOSTS}; {RESOLV}; {tries('echo >>/etc/hosts')}", shows="ip6-allnodes"),
    "default-host-name": Case("hostname | wc -c"),
    "host-name": Case(f"hostname; echo $HOSTNAME; cat /etc/hostname; {HOSTS}", {"Hostname": "web.example.com"}),
    "host-name-is-too-long": Case("true", {"Hostname": "a" * 65}, ends="refused"),
    "extra-hosts": Case(HOSTS, {"Hosts": ["192.0.2.1 db", "2001:db8::1  six", "192.0.2.2", ""]}, shows="six"),
    "extra-host-with-aliases": Case("grep 192.0.2.1 /etc/hosts", {"Hosts": ["192.0.2.1 db alias"]}, shows="db"),
    "host-gateway": Case(
        "ping -c 1 -W 5 host.docker.internal | grep -c '1 packets received'",
        {"Hosts": ["host-gateway host.docker.internal"]},
    ),
    "dns": Case(
        RESOLV,
        {"DNSConfig": {"Nameservers": ["192.0.2.1", "192.0.2.2"], "Search": ["a.example", "b"], "Options": ["rotate"]}},
        shows="search a.example b",
    ),
    "dns-without-search": Case(RESOLV, {"DNSConfig": {"Search": ["."]}}),
    "dns-server-is-no-address": Case("true", {"DNSConfig": {"Nameservers": ["db"]}}, ends="refused"),
    "network-of-the-host": Case(f"hostname; cat /etc/hostname /etc/hosts; {RESOLV}", task=HOST, shows="NODE"),
    "network-of-the-host-with-a-name": Case("hostname; cat /etc/hosts", {"Hostname": "own"}, HOST, shows="own"),
    "low-ports-and-ping": Case(
        "cat /proc/sys/net/ipv4/ip_unprivileged_port_start /proc/sys/net/ipv4/ping_group_range /sys/class/net/*/mtu"
    ),
    "bind": Case(f"{flags_of('/m')}; {WRITES}", mounts(bind(PLAIN, "/m") | {"Consistency": "cached"}), shows="file"),
    "bind-read-only": Case(WRITES, mounts(bind(PLAIN, "/m", True)), shows="denied\ndenied"),
    "bind-forced-read-only": Case(
        WRITES, mounts(bind(PLAIN, "/m", True, ReadOnlyForceRecursive=True)), shows="denied", beyond_swarm=True
    ),
    "bind-top-read-only": Case(
        WRITES, mounts(bind(PLAIN, "/m", True, ReadOnlyNonRecursive=True)), shows="allowed", beyond_swarm=True
    ),
    "bind-read-only-in-conflict": Case(
        "true",
        mounts(bind(PLAIN, "/m", True, ReadOnlyNonRecursive=True, ReadOnlyForceRecursive=True)),
        ends="refused",
        beyond_swarm=True,
    ),
    "bind-keeps-restrictions": Case(flags_of("/m"), mounts(bind("/var/lib/host/private", "/m")), shows="ro,nosuid"),
    "bind-not-recursive": Case("ls /m/below", mounts(bind(PLAIN, "/m", NonRecursive=True))),
    "bind-of-a-file": Case("cat /new/deep/file", mounts(bind(f"{PLAIN}/file", "/new/deep/file")), shows="the host"),
    "bind-of-a-file-read-only": Case(
        f"cat /f; stat -c %F /s; {tries('echo >>/f')}",
        mounts(bind(f"{PLAIN}/file", "/f", True), bind("/run/host/syslog.sock", "/s", True)),
        shows="socket\ndenied",
    ),
    "bind-of-the-hosts-sys": Case(
        "cd /sys/fs/cgroup; cd pids 2>&-; ls -d */ | grep -cE '^(docker|skep)/'; " + tries("mkdir new"),
        mounts(bind("/sys", "/sys", True)),
        shows="1\ndenied",
    ),
    "bind-covers-sys": Case("ls /sys", mounts(bind(PLAIN, "/sys", True)), shows="file"),
    "bind-of-a-file-on-a-directory": Case("true", mounts(bind(f"{PLAIN}/file", "/data")), ends="refused"),
    "bind-source-is-missing": Case("true", mounts(bind("/var/lib/host/none", "/m")), ends="refused"),
    "bind-source-is-created": Case(
        "stat -c %a /m", mounts(bind("/var/lib/host/a/b", "/m", CreateMountpoint=True)), beyond_swarm=True
    ),
    "bind-through-links": Case(
        "ls /no/such/place /data/m", mounts(bind(PLAIN, "/dangling"), bind(PLAIN, "/linked/m")), shows="below"
    ),
    "bind-with-odd-target": Case("ls '/a b'", mounts(bind(PLAIN, "/x/..//a b/")), shows="below"),
    "bind-of-the-root": Case(flags_of("/m"), mounts(bind("/", "/m", True)), shows="master"),
    "bind-slave": Case(flags_of("/m"), mounts(bind(PLAIN, "/m", Propagation="rslave")), shows="master"),
    "bind-shared": Case(
        "mkdir /m/new; mount -t tmpfs new /m/new",
        mounts(bind("/var/lib/host/shared", "/m", Propagation="rshared"))
        | {"CapabilityAdd": ["SYS_ADMIN"], "Privileges": {"AppArmor": {"Mode": "disabled"}}},
        host="grep ^new /proc/mounts | cut -d ' ' -f 2",
        shows="shared/new",
    ),
    "bind-shared-of-private-mount": Case(
        "true", mounts(bind("/var/lib/host/private", "/m", Propagation="shared")), ends="refused"
    ),
    "mounts-replace-those-of-the-system": Case(
        "stat -f -c %b /dev/shm; grep -c ' /dev/shm ' /proc/mounts", mounts(tmpfs("/dev/shm", SizeBytes=1 << 20))
    ),
    "mounts-are-nested": Case("ls /m/inner", mounts(bind(PLAIN, "/m/inner"), tmpfs("/m")), shows="file"),
    "mount-on-the-root": Case("true", mounts(tmpfs("/")), ends="refused"),
    "mounts-have-the-same-target": Case("true", mounts(tmpfs("/m"), tmpfs("/m/")), ends="refused"),
    "tmpfs": Case(f"{flags_of('/m')}; stat -c %a /m /data; ls /data", mounts(tmpfs("/m"), tmpfs("/data"))),
    "tmpfs-with-options": Case(
        f"{flags_of('/m')}; stat -c %a /m; stat -f -c %b /m",
        mounts(tmpfs("/m", SizeBytes=1 << 20, Mode=0o710, Options=[["exec"]])),
        shows="710",
    ),
    "tmpfs-read-only": Case(tries("touch /m/a"), mounts(tmpfs("/m") | {"ReadOnly": True}), shows="denied"),
    "volume-is-filled": Case(LIST, mounts(volume("filled", "/data", Labels={"a": "b"})), shows="fifo"),
    "volume-is-not-filled": Case("ls /data; stat -c '%u %a' /data", mounts(volume("bare", "/data", NoCopy=True))),
    "volume-read-only": Case(f"ls /data; {tries('touch /data/a')}", mounts(volume("fixed", "/data", True))),
    "volume-without-a-name": Case("ls /linked/", mounts(volume("", "/linked")), shows="file"),
    "volume-name-is-wrong": Case("true", mounts(volume("a b", "/m")), ends="refused"),
    "volume-that-is-empty-is-filled": Case(
        LIST, mounts(volume("late", "/data")), after=Case("true", mounts(volume("late", "/m"))), shows="fifo"
    ),
    "volume-with-data-is-kept": Case(
        "ls /data", mounts(volume("kept", "/data")), after=Case("touch /m/own", mounts(volume("kept", "/m")))
    ),
    "volumes-of-image": Case(
        f"{LIST}; touch /data/a /new/a; ls /given",
        {"ReadOnly": True} | mounts(bind(PLAIN, "/given")),
        image={"Volumes": {"/data": {}, "/new/": {}, "/given": {}}},
        shows="below",
    ),
    "volume-of-image-in-a-volume": Case(
        "echo found $(ls /m/inner)",
        mounts(volume("outer", "/m")),
        image={"Volumes": {"/m/inner": {}}},
        after=Case("mkdir /m/inner; touch /m/inner/own", mounts(volume("outer", "/m"))),
    ),
    "volume-of-image-on-a-file": Case("true", image={"Volumes": {"/data/file": {}}}, ends="refused"),
    "subpath": Case(
        "cat /m/file /f; touch /m/new",
        mounts(volume("parts", "/m", Subpath="part"), volume("parts", "/f", Subpath="part/../file", NoCopy=True)),
        after=Case("true", mounts(volume("parts", "/data"))),
        shows="a part\nfrom the image",
    ),
    "subpath-is-missing": Case("true", mounts(volume("none", "/m", Subpath="part")), ends="refused"),
    "subpath-leaves-the-volume": Case(
        "ls /m",
        mounts(volume("links", "/m", Subpath="out")),
        after=Case("ln -s /var/lib/host /m/out", mounts(volume("links", "/m"))),
        ends="refused",
    ),
    "volume-on-a-directory": Case(
        "ls /data",
        mounts(volume("bound", "/data", DriverConfig=driver(type="none", o="bind", device="/var/lib/host/empty"))),
        host="cat /var/lib/host/empty/file",
        shows="from the image",
    ),
    "volume-on-a-missing-directory": Case(
        "true", mounts(volume("lost", "/m", DriverConfig=driver(type="none", o="bind", device="/no"))), ends="refused"
    ),
    "volume-remembers-its-options": Case(
        "cat /m/file",
        mounts(volume("again", "/m")),
        after=Case("true", mounts(volume("again", "/m", DriverConfig=driver(type="none", o="bind", device=PLAIN)))),
        shows="from the host",
    ),
    "volume-gets-other-options": Case(
        "stat -f -c %b /m",
        mounts(volume("other", "/m", DriverConfig=driver(type="tmpfs", device="tmpfs", o="size=8k"))),
        after=Case("true", mounts(volume("other", "/m", DriverConfig=driver(type="tmpfs", device="x", o="size=4k")))),
        shows="1\n",
    ),
    "volume-with-data-gets-options": Case(
        "ls /m",
        mounts(volume("local", "/m", DriverConfig=driver(type="tmpfs", device="tmpfs"))),
        after=Case("touch /m/own", mounts(volume("local", "/m"))),
        shows="own",
    ),
    "volume-in-memory": Case(
        f"touch /a/both; ls /b; stat -c %u /a; stat -f -c %b /a; {flags_of('/a')} | grep -oE 'noexec|noatime'",
        mounts(
            volume("memory", "/a", DriverConfig=driver(type="tmpfs", device="tmpfs", o="size=1m,uid=7,noexec,noatime")),
            volume("memory", "/b"),
        ),
        shows="both",
    ),
    "volume-option-is-unknown": Case("true", mounts(volume("a", "/m", DriverConfig=driver(bee="1"))), ends="refused"),
    "volume-option-is-missing": Case("true", mounts(volume("b", "/m", DriverConfig=driver(o="bind"))), ends="refused"),
    "plugin": Case(
        LIST,
        plugged("comb", "/data", size="1"),
        # An engine mounts the volume once more to fill it.
        host="cd /var/lib/plugins/hive; ls comb; grep Create comb.calls; "
        "[ $(grep -c Mount comb.calls) = $(grep -c Unmount comb.calls) ] && echo released",
        shows="released",
    ),
    "plugin-is-remembered": Case(
        "ls /m", mounts(volume("wax", "/m")), after=Case("touch /m/own", plugged("wax", "/m")), shows="own"
    ),
    "plugin-has-the-volume": Case("cat /m/file", mounts(volume("existing", "/m")), shows="another node"),
    "plugin-with-a-subpath": Case(
        "ls /m", plugged("cells", "/m", "part"), after=Case("true", plugged("cells", "/data")), shows="file"
    ),
    "plugin-fails": Case("true", plugged("broken", "/m", fail="1"), ends="refused"),
    "plugin-without-a-name": Case("ls /data", plugged("", "/data"), shows="file"),
    "plugin-for-a-local-volume": Case(
        "ls /m", plugged("nest", "/m"), after=Case("touch /m/own", mounts(volume("nest", "/m"))), ends="refused"
    ),
    "local-driver-for-a-plugin": Case(
        "ls /m",
        mounts(volume("nectar", "/m", DriverConfig=driver())),
        after=Case("touch /m/own", plugged("nectar", "/m")),
        ends="refused",
    ),
    "volume-driver-is-missing": Case("true", mounts(volume("c", "/m", DriverConfig={"Name": "bee"})), ends="refused"),
}
