//! The network `bridge` and published ports.

use std::{
    fs::{self, File},
    io::{Read as _, Write as _},
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    os::fd::AsFd as _,
    process::Command,
    thread,
};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use skep_agent::{
    end_leftovers,
    executor::{Adopted, Controller, Executor as _, Failure, TaskContext},
};
use skep_proto::v1::{
    self, TaskState,
    port_config::{Protocol, PublishMode},
};

use crate::support::{Bench, TIMEOUT, bench, benches, executor, skip, until};

/// A server that answers each connection with a line.
const SERVER: &str = "nc -ll -p 80 -e echo hello";

/// An address on another host.
const ELSEWHERE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 77));

/// Whether this host can have a bridge.
pub(crate) fn has_bridge(bench: &Bench) -> bool {
    let mut description = v1::NodeDescription {
        engine: Some(v1::EngineDescription::default()),
        ..Default::default()
    };
    bench.executor.describe(&mut description);
    let plugins = description.engine.unwrap().plugins;
    let found = plugins.iter().any(|it| it.name == "bridge");
    if !found {
        skip("this host cannot have a bridge");
    }
    found
}

pub(crate) fn port(protocol: Protocol, target: u32, published: u32) -> v1::PortConfig {
    v1::PortConfig {
        protocol: protocol as i32,
        target_port: target,
        published_port: published,
        publish_mode: PublishMode::Host as i32,
        ..Default::default()
    }
}

/// A task that runs a line and publishes ports.
pub(crate) fn server(bench: &Bench, line: &str, ports: &[v1::PortConfig]) -> TaskContext {
    bench.task(|task, spec| {
        spec.command = ["sh", "-c", line].map(str::to_owned).into();
        spec.hostname = "box".to_owned();
        task.endpoint.get_or_insert_default().ports = ports.to_vec();
    })
}

/// Returns the published numbers that the executor reports.
pub(crate) fn published(controller: &dyn Controller) -> Vec<u16> {
    let ports = controller.ports().unwrap().ports;
    let numbers = ports.iter().map(|port| port.published_port);
    numbers.map(|port| port.try_into().unwrap()).collect()
}

/// Returns the first line that a server sends, or `None` if it cannot be reached.
fn ask(address: SocketAddr) -> Option<String> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    let mut text = String::new();
    stream.read_to_string(&mut text).ok()?;
    Some(text)
}

/// Waits until a server answers.
pub(crate) async fn answers(ip: Ipv4Addr, port: u16) {
    let what = format!("{ip}:{port} answers");
    until(&what, async || {
        ask((ip, port).into()).as_deref() == Some("hello\n")
    })
    .await;
}

/// Returns the address with which this host reaches others.
fn host() -> Ipv4Addr {
    address_towards(ELSEWHERE).unwrap_or(Ipv4Addr::LOCALHOST)
}

fn address_towards(other: IpAddr) -> Option<Ipv4Addr> {
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    // This sends nothing.
    match socket.connect((other, 9)).and(socket.local_addr()) {
        Ok(SocketAddr::V4(address)) => Some(*address.ip()),
        _ => None,
    }
}

/// Returns the address of this host for a shell in a container. Without a route, the host has only that of the gateway.
fn host_from_inside() -> String {
    match host() {
        Ipv4Addr::LOCALHOST => r"$(ip route | sed -n 's/^default via \([^ ]*\).*/\1/p')".to_owned(),
        address => address.to_string(),
    }
}

/// Runs `work` in the network namespace of a container.
fn inside<T: Send + 'static>(
    controller: &dyn Controller,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let pid = controller.container().unwrap().pid;
    let thread = thread::spawn(move || {
        let namespace = File::open(format!("/proc/{pid}/ns/net")).unwrap();
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        work()
    });
    thread.join().unwrap()
}

/// Returns the description of the network that the container of a task has.
fn network(task: &v1::Task) -> serde_json::Value {
    let found = Command::new("find")
        .args(["/run/skep", "-path", &format!("*/{}/network.json", task.id)])
        .output()
        .unwrap();
    let path = String::from_utf8(found.stdout).unwrap();
    let json = fs::read(path.trim()).unwrap();
    serde_json::from_slice(&json).unwrap()
}

/// Returns the port of this host that is forwarded to the container of a task.
pub(crate) fn forwarded(task: &v1::Task) -> u64 {
    network(task)["ports"][0]["published"].as_u64().unwrap()
}

/// Returns the name of the bridge and the address of a running container.
pub(crate) fn connection(task: &TaskContext) -> (String, IpAddr) {
    let json = network(&task.task);
    let text = |name: &str| json[name].as_str().unwrap().to_owned();
    (text("bridge"), text("address").parse().unwrap())
}

fn rules(bridge: &str) -> String {
    let listed = Command::new("nft")
        .args(["list", "table", "ip", bridge])
        .output()
        .unwrap();
    String::from_utf8(listed.stdout).unwrap()
}

#[tokio::test]
async fn a_published_port_is_reached_from_everywhere() {
    for bench in benches().await {
        if !has_bridge(&bench) {
            return;
        }
        let ports = [port(Protocol::Tcp, 80, 0), port(Protocol::Udp, 53, 0)];
        let task = server(&bench, SERVER, &ports);
        let mut web = bench.started(&task).await;
        let [tcp, udp] = published(&*web)[..] else {
            panic!("{:?}", web.ports());
        };
        let (bridge, address) = connection(&task);
        for ip in [Ipv4Addr::LOCALHOST, host()] {
            answers(ip, tcp).await;
        }
        assert_eq!(ask((address, 80).into()).unwrap(), "hello\n", "directly");

        let line = format!(
            "nc {} {tcp} </dev/null; nc {address} 80 </dev/null",
            host_from_inside()
        );
        let other = bench.shell(&line);
        assert_eq!(bench.output(&other).await, "hello\nhello\n");
        let outside = address_towards(ELSEWHERE)
            .or_else(|| address_towards(address))
            .unwrap();
        let own = inside(&*web, move || ask((outside, tcp).into()));
        assert_eq!(own.as_deref(), Some("hello\n"), "from the container itself");

        let receiver = inside(&*web, || UdpSocket::bind("0.0.0.0:53").unwrap());
        receiver.set_read_timeout(Some(TIMEOUT)).unwrap();
        let sender = UdpSocket::bind("0.0.0.0:0").unwrap();
        sender.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut buffer = [0; 9];
        for ip in [Ipv4Addr::LOCALHOST, host()] {
            sender.send_to(b"ask", (ip, udp)).unwrap();
            let (_, from) = receiver.recv_from(&mut buffer).unwrap();
            receiver.send_to(b"answer", from).unwrap();
            let (length, from) = sender.recv_from(&mut buffer).unwrap();
            assert_eq!(
                (&buffer[..length], from),
                (&b"answer"[..], (ip, udp).into())
            );
        }

        // An open socket would keep the namespace.
        drop(receiver);

        assert!(rules(&bridge).contains(&format!("udp . {udp}")));
        web.remove().await.unwrap();
        bench.assert_clean(&task);
        assert!(!rules(&bridge).contains(&format!("udp . {udp}")));
        assert!(
            TcpListener::bind(("0.0.0.0", tcp)).is_ok(),
            "the port is free"
        );
        let ports = format!("/sys/class/net/{bridge}/brif");
        until("the interfaces are removed", async || {
            fs::read_dir(&ports).unwrap().next().is_none()
        })
        .await;
        end_leftovers(bench.dir.path()).unwrap();
        assert!(!fs::exists(&ports).unwrap() && rules(&bridge).is_empty());
    }
}

#[tokio::test]
async fn a_container_reaches_the_host_and_knows_its_own_name() {
    let Some(bench) = bench().await else { return };
    if !has_bridge(&bench) {
        return;
    }
    let listener = tokio::net::TcpListener::bind("0.0.0.0:0").await.unwrap();
    let number = listener.local_addr().unwrap().port();
    let answer = tokio::time::timeout(TIMEOUT, async {
        let (stream, from) = listener.accept().await.unwrap();
        stream
            .into_std()
            .unwrap()
            .write_all(b"from the host\n")
            .unwrap();
        from.ip()
    });
    let address = host_from_inside();
    let line = format!("nc {address} {number} </dev/null; cat /etc/hosts; hostname");
    let task = server(&bench, &line, &[]);
    let (own, text) = tokio::join!(answer, bench.output(&task));
    let own = own.expect(&text);
    assert!(text.starts_with("from the host\n"), "{text}");
    assert!(text.contains(&format!("{own}\tbox\n")), "{text}");
    assert!(text.ends_with("\nbox\n"), "{text}");
}

#[tokio::test]
async fn a_container_without_a_network_reaches_itself() {
    for bench in benches().await {
        let line = "nc -l -p 80 -e echo hello & until nc 127.0.0.1 80 </dev/null 2>/dev/null; do :; done; ls /sys/class/net";
        let task = bench.task(|task, spec| {
            spec.command = ["sh", "-c", line].map(str::to_owned).into();
            let driver = v1::Driver {
                name: "null".to_owned(),
                ..Default::default()
            };
            let network = v1::Network {
                driver_state: Some(driver),
                ..Default::default()
            };
            task.networks = vec![v1::NetworkAttachment {
                network: Some(network),
                ..Default::default()
            }];
        });
        let text = bench.output(&task).await;
        assert!(
            text.starts_with("hello\n") && !text.contains("eth0"),
            "{text}"
        );
    }
}

#[tokio::test]
async fn programs_of_the_host_on_its_loopback_interface_are_not_reached() {
    let Some(bench) = bench().await else { return };
    if !has_bridge(&bench) {
        return;
    }
    let mut container = bench.started(&bench.shell("sleep 1000")).await;
    let receiver = UdpSocket::bind("127.0.0.1:0").unwrap();
    let port = receiver.local_addr().unwrap().port();
    // A container with the capability NET_ADMIN can do this.
    let script = "echo 1 > /proc/sys/net/ipv4/conf/all/route_localnet
        gateway=$(ip route | sed -n 's/default via \\([^ ]*\\).*/\\1/p')
        ip link set lo down && ip route add 127.0.0.1 via $gateway";
    let send = move || {
        let done = Command::new("busybox").args(["sh", "-ec", script]).output();
        let done = done.unwrap();
        assert!(done.status.success(), "{done:?}");
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        socket.send_to(b"secret?", ("127.0.0.1", port)).unwrap();
    };
    inside(&*container, send);
    receiver
        .set_read_timeout(Some(std::time::Duration::from_millis(300)))
        .unwrap();
    assert!(receiver.recv_from(&mut [0; 9]).is_err());
    container.remove().await.unwrap();
}

#[tokio::test]
async fn published_ports_outlive_the_daemon() {
    let Some(bench) = bench().await else { return };
    if !has_bridge(&bench) {
        return;
    }
    let task = server(&bench, SERVER, &[port(Protocol::Tcp, 80, 0)]);
    let first = bench.started(&task).await;
    let ports = published(&*first);
    drop(first);
    answers(Ipv4Addr::LOCALHOST, ports[0]).await;
    // For example, a restart of the service `nftables` removes all rules.
    let (bridge, _) = connection(&task);
    let removed = Command::new("nft")
        .args(["delete", "table", "ip", &bridge])
        .status();
    assert!(removed.unwrap().success());

    let next = executor(bench.dir.path(), None).await;
    let id = task.task.id.clone();
    next.resume("node", bench.dir.path(), std::slice::from_ref(&id));
    let mut second = next.controller(task.clone()).unwrap();
    assert_eq!(second.adopt(TaskState::Running).await, Ok(Adopted::Running));
    assert_eq!(published(&*second), ports);
    let forwarded = format!("tcp . {}", ports[0]);
    until("the rules are restored", async || {
        rules(&bridge).contains(&forwarded)
    })
    .await;
    answers(Ipv4Addr::LOCALHOST, ports[0]).await;
    second.remove().await.unwrap();
    bench.assert_clean(&task);
}

#[tokio::test]
async fn a_client_that_arrives_before_the_port_is_forwarded_does_not_hang() {
    let Some(bench) = bench().await else { return };
    if !has_bridge(&bench) {
        return;
    }
    let task = server(&bench, SERVER, &[port(Protocol::Tcp, 80, 0)]);
    let mut web = bench.started(&task).await;
    let address = (Ipv4Addr::LOCALHOST, published(&*web)[0]);
    // Each start passes through this state: the port is reserved, and the kernel does not forward it yet.
    let (bridge, _) = connection(&task);
    let removed = Command::new("nft")
        .args(["flush", "map", "ip", &bridge, "ports"])
        .status();
    assert!(removed.unwrap().success());
    let answer = ask(address.into());
    web.remove().await.unwrap();
    assert_eq!(answer.as_deref(), Some(""), "the connection is closed");
    bench.assert_clean(&task);
}

#[tokio::test]
async fn a_port_in_use_is_a_clear_error() {
    for bench in benches().await {
        if !has_bridge(&bench) {
            return;
        }
        let holder = TcpListener::bind("0.0.0.0:0").unwrap();
        let number = holder.local_addr().unwrap().port();
        let task = server(&bench, SERVER, &[port(Protocol::Tcp, 80, number.into())]);
        let mut web = bench.controller(&task);
        web.prepare().await.unwrap();
        let Err(Failure::Fatal(why)) = web.start().await else {
            panic!("the task started although its port is in use");
        };
        assert!(
            why.contains(&format!("port {number}/tcp is in use")),
            "{why}"
        );
        web.remove().await.unwrap();
        bench.assert_clean(&task);
    }
}

#[tokio::test]
async fn two_daemons_on_a_host_do_not_clash() {
    let (Some(one), Some(two)) = (bench().await, bench().await) else {
        return;
    };
    if !has_bridge(&one) {
        return;
    }
    let task = server(&two, SERVER, &[port(Protocol::Tcp, 80, 0)]);
    let mut web = two.started(&task).await;
    let number = published(&*web)[0];
    answers(Ipv4Addr::LOCALHOST, number).await;
    let (_, address) = connection(&task);
    let line = format!(
        "nc {} {number} </dev/null; nc -w 1 {address} 80 </dev/null 2>/dev/null",
        host_from_inside()
    );
    let client = one.shell(&format!("{line}; true"));
    assert_eq!(one.output(&client).await, "hello\n", "only published ports");
    web.remove().await.unwrap();
}
