//! The queries that containers send to the name server of their node.

use std::sync::LazyLock;

use skep_network::{
    Table,
    bridge::Protocol,
    resolver::{Answer, answer},
};
use skep_proto::skep::{OverlayEndpoint, OverlayNetwork, OverlayService, TableChanges};

static TABLE: LazyLock<Table> = LazyLock::new(|| {
    let task = |number: u32| OverlayEndpoint {
        id: number.to_string(),
        network_id: "n".into(),
        address: format!("10.0.{}.{}", number / 256, number % 256),
        service_id: "s".into(),
        names: vec![format!("web.{number}")],
        serving: true,
        ..Default::default()
    };
    Table::from(TableChanges {
        networks: vec![OverlayNetwork {
            id: "n".into(),
            name: "front".into(),
            subnets: vec!["10.0.0.0/16".into()],
            ..Default::default()
        }],
        services: vec![OverlayService {
            id: "s".into(),
            network_id: "n".into(),
            names: vec!["web".into()],
            ..Default::default()
        }],
        endpoints: (1..300).map(task).collect(),
        ..Default::default()
    })
});

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let questions: [&[u8]; 3] = [
        b"\x03web\x05front\0\0\x1c\0\x01",
        b"\x05tasks\x03web\0\0\x01\0\x01",
        b"\x011\x010\x010\x0210\x07in-addr\x04arpa\0\0\x0c\0\x01",
    ];
    let header = [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1];
    let edns = [0, 0, 41, 16, 0, 0, 0, 0, 0, 0, 0];
    questions.map(|it| [&header, it, &edns].concat()).into()
}

pub(crate) fn run(input: &[u8]) {
    if let Answer::Reply(reply) | Answer::Forward(reply) =
        answer(&TABLE, "t1", ["n"].into_iter(), input, Protocol::Udp)
    {
        assert!(reply[..2] == input[..2] && reply.len() <= 4096);
    }
}
