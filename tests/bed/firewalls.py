"""Real firewalls, and podman, on a server. `.ci/check/bed` unpacks their packages, so the real machine does not have them."""

from registry import HERE
from servers import Server
from waiting import wait

PACKAGES = HERE.parent.parent / "target/firewalls"
# Unlike the usual system bus, this one starts no services.
BUS = """<busconfig><type>system</type><listen>unix:path=/run/dbus/system_bus_socket</listen>
<policy context="default"><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy></busconfig>"""


def install(server: Server) -> None:
    """Adds the packages to the files of a server, until its next boot. Only /usr/local stays writable in /usr."""
    assert PACKAGES.exists(), "run .ci/install/bed first"
    server.run(f"""
        mkdir /run/local; mount --bind /usr/local /run/local
        mount -t overlay -o 'lowerdir={PACKAGES}/usr:/usr' overlay /usr
        mount --bind /run/local /usr/local
        for directory in /dev/shm /var/log; do mount -t tmpfs tmpfs $directory; done
        cp -a '{PACKAGES}/etc/.' /etc
        cp /usr/share/ufw/iptables/*.rules /usr/share/ufw/ufw.conf /etc/ufw
    """)


def start_firewalld(server: Server) -> None:
    server.run("mkdir -p /run/dbus")
    server.path("/run/dbus/bus.conf").write_text(BUS)
    server.start("dbus", "dbus-daemon --nofork --config-file /run/dbus/bus.conf")
    wait("the bus", server.path("/run/dbus/system_bus_socket").exists)
    server.start("firewalld", "firewalld --nofork --nopid --log-target console")
    wait("firewalld", lambda: server.run("firewall-cmd --state") == "running", pause=0.5)


def restore(server: Server, rules: str, policy: str = "DROP") -> None:
    """Replaces the filters of both families, as `netfilter-persistent reload` does."""
    server.path("/run/rules").write_text(f"*filter\n:FORWARD {policy} [0:0]\n{rules}\nCOMMIT\n")
    server.run("iptables-restore /run/rules; ip6tables-restore /run/rules")


def both(server: Server, arguments: str) -> None:
    """Changes the rules of both families."""
    server.run(f"iptables {arguments}; ip6tables {arguments}")
