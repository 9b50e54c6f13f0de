//! Looks at the listening sockets of a task, and requests a page from it, for the leader's checks.
//!
//! Only the status of an answer leaves the node. So a check shows nothing that a password protects.

use std::{
    io::{self, ErrorKind, Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream},
    time::Instant,
};

use skep_model::{
    https::Domain,
    labels::scoped::CheckPath,
    reachability::{TIMEOUT, USER_AGENT},
};
use skep_network::bridge::Protocol;
use skep_proto_internal::reachability::{
    InspectTaskCall, PageRequest, TaskInspection, task_inspection::Reply,
};
use tonic::Status;

use crate::{access::in_network, executor::entrance::NOT_RUNNING, worker};

/// The number of listening sockets that are reported for each protocol.
const MAX_SOCKETS: usize = 1000;
/// The DNS server of a container listens in its namespace.
const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// The length of `HTTP/1.1 200`.
const STATUS_END: usize = 12;
/// The number of bytes that are read after the status.
const MAX_ANSWER: u64 = 256 << 10;

pub(crate) async fn inspect(
    worker: &worker::Handle,
    call: InspectTaskCall,
) -> Result<TaskInspection, Status> {
    let task_id = call.task_id;
    let task = worker.find(move |task| task.id == task_id).await.pop();
    let entrance = task.and_then(|task| task.entrance);
    let entrance = entrance.ok_or_else(|| Status::failed_precondition(NOT_RUNNING))?;
    let process = entrance
        .0
        .process()
        .await
        .map_err(Status::failed_precondition)?;
    if process.container.is_none() {
        return Err(Status::failed_precondition(
            "the task has the sockets of its host",
        ));
    }
    in_network(process, move || {
        let mut found = match &call.request {
            Some(request) => ask(request)?,
            None => TaskInspection::default(),
        };
        if found.reply() != Reply::Http || found.status >= 400 {
            (found.tcp_listeners, found.udp_listeners) =
                (listeners(Protocol::Tcp)?, listeners(Protocol::Udp)?);
        }
        match call
            .request
            .and_then(|request| to_own_address(request, &found))
        {
            Some(request) => Ok(TaskInspection {
                tcp_listeners: found.tcp_listeners,
                ..ask(&request)?
            }),
            None => Ok(found),
        }
    })
    .await
}

/// Redirects a refused request to a server that listens only on its host name, as the task's rules do for the proxy.
fn to_own_address(request: PageRequest, found: &TaskInspection) -> Option<PageRequest> {
    let port = request.address.parse::<SocketAddr>().ok()?.port();
    let mut sockets = found
        .tcp_listeners
        .iter()
        .filter_map(|text| text.parse::<SocketAddrV4>().ok());
    let own = sockets.find(|socket| socket.port() == port && !socket.ip().is_loopback())?;
    (found.reply() == Reply::Refused).then(|| PageRequest {
        address: own.to_string(),
        ..request
    })
}

/// Blocks.
fn ask(request: &PageRequest) -> Result<TaskInspection, Status> {
    let PageRequest {
        address,
        host,
        path,
    } = request;
    let is_plain = host.parse::<Domain>().is_ok() && CheckPath::is_valid(path);
    let address = address.parse::<SocketAddr>().ok().filter(|_| is_plain);
    let address = address.ok_or_else(|| Status::invalid_argument("the request is not valid"))?;
    let head = format!(
        "GET {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: {USER_AGENT}\r\nAccept: */*\r\n\
         X-Forwarded-Proto: https\r\nConnection: close\r\n\r\n"
    );
    let mut start = Vec::new();
    let error = exchange(address, &head, &mut start).err();
    Ok(classify(&start, error.map(|error| error.kind())))
}

/// Sends a request, and adds the first bytes of the answer to `start`. Blocks.
fn exchange(address: SocketAddr, head: &str, start: &mut Vec<u8>) -> io::Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.write_all(head.as_bytes())?;
    let mut buffer = [0; 16 << 10];
    let mut rest = (&stream).take(MAX_ANSWER);
    // An early close would fill the application's log with broken pipes. But a stream of events never ends.
    let mut end = deadline;
    while let Some(left) = end
        .checked_duration_since(Instant::now())
        .filter(|left| !left.is_zero())
    {
        stream.set_read_timeout(Some(left))?;
        let count = rest.read(&mut buffer)?;
        if count == 0 {
            return Ok(());
        }
        start.extend(buffer[..count].iter().take(STATUS_END - start.len()));
        if start.len() == STATUS_END {
            end = end.min(Instant::now() + TIMEOUT / 50);
        }
    }
    Err(ErrorKind::TimedOut.into())
}

fn classify(start: &[u8], error: Option<ErrorKind>) -> TaskInspection {
    let status = start
        .strip_prefix(b"HTTP/1.")
        .and_then(|rest| str::from_utf8(rest.get(2..5)?).ok()?.parse().ok());
    let reply = match (start, error) {
        _ if status.is_some() => Reply::Http,
        // The type of a TLS alert, and the major version.
        ([0x15, 0x03, ..], _) => Reply::Tls,
        ([_, ..], _) => Reply::OtherProtocol,
        ([], Some(ErrorKind::ConnectionRefused)) => Reply::Refused,
        ([], Some(ErrorKind::TimedOut | ErrorKind::WouldBlock)) => Reply::Timeout,
        ([], _) => Reply::Closed,
    };
    TaskInspection {
        reply: reply.into(),
        status: status.unwrap_or_default(),
        ..Default::default()
    }
}

/// Returns the sockets that listen in the network namespace of this thread.
fn listeners(protocol: Protocol) -> io::Result<Vec<String>> {
    let sockets = skep_network::listeners(protocol)?.take(MAX_SOCKETS);
    let own = sockets.filter(|socket| socket.ip() != RESOLVER);
    Ok(own.map(|socket| socket.to_string()).collect())
}

#[cfg(test)]
mod tests {
    use std::{
        io::{BufRead as _, BufReader},
        net::TcpListener,
        thread,
    };

    use super::*;

    fn request(address: SocketAddr, path: &str) -> PageRequest {
        PageRequest {
            address: address.to_string(),
            host: "shop.example".to_owned(),
            path: path.to_owned(),
        }
    }

    #[test]
    fn the_start_of_an_answer_tells_its_protocol() {
        for (answer, expected) in [
            (&b"HTTP/1.0 503 Busy\r\n\r\nsecret"[..], (Reply::Http, 503)),
            (b"SSH-2.0-OpenSSH_9.2\r\n", (Reply::OtherProtocol, 0)),
            (b"\x15\x03\x01\x00\x02\x02\x46", (Reply::Tls, 0)),
            (b"", (Reply::Closed, 0)),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            let server = thread::spawn(move || {
                let (mut stream, _) = listener.accept().unwrap();
                let lines = BufReader::new(&stream).lines().map(Result::unwrap);
                let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
                stream.write_all(answer).unwrap();
                head
            });
            let found = ask(&request(address, "/a?b=c")).unwrap();
            assert_eq!((found.reply(), found.status), expected);
            assert_eq!(
                server.join().unwrap()[..2],
                ["GET /a?b=c HTTP/1.1", "Host: shop.example"]
            );
        }
        assert_eq!(
            classify(b"", Some(ErrorKind::WouldBlock)).reply(),
            Reply::Timeout
        );
        assert_eq!(
            classify(b"HTTP/1.1 200", Some(ErrorKind::WouldBlock)).status,
            200
        );
    }

    #[test]
    fn a_path_cannot_add_a_header() {
        let address = "127.0.0.1:1".parse().unwrap();
        assert!(ask(&request(address, "/ HTTP/1.1\r\nCookie: a")).is_err());
    }
}
