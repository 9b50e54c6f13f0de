//! Measures what one changed endpoint costs a node, from the manager's message until the kernel has it.
//!
//! It needs root and an empty network namespace: `unshare --net target/release/examples/change`.
#![allow(clippy::print_stdout)] // The result is the output.

use std::{error::Error, future::pending, net::Ipv4Addr, sync::Arc, time::Instant};

use skep_network::{Networks, Settings, bridge::BridgeDriver};
use skep_proto::skep::{
    OverlayEndpoint, OverlayNetwork, OverlayNode, OverlayService, TableChanges,
};

const SIZES: [u32; 2] = [1000, 10_000];
const REPLICAS: u32 = 10;
const NODES: u32 = 100;
const ROUNDS: usize = 3;
const CHANGES: u32 = 100;

fn address(block: u8, number: u32) -> String {
    Ipv4Addr::from_bits(Ipv4Addr::new(10, 1, block, 1).to_bits() + number).to_string()
}

fn task(number: u32, serving: bool) -> OverlayEndpoint {
    OverlayEndpoint {
        id: format!("t{number}"),
        network_id: "n".into(),
        node_id: format!("node{}", 1 + number % (NODES - 1)),
        address: address(64, number),
        service_id: format!("s{}", number / REPLICAS),
        names: vec![format!("t{number}")],
        serving,
        ..Default::default()
    }
}

fn table(size: u32) -> TableChanges {
    let node = |number| OverlayNode {
        id: format!("node{number}"),
        address: format!("192.0.2.{}", number + 1),
        port: 4789,
        ..Default::default()
    };
    let service = |number| OverlayService {
        id: format!("s{number}"),
        network_id: "n".into(),
        virtual_ip: address(1, number),
        ..Default::default()
    };
    let balancer = OverlayEndpoint {
        id: "node0".into(),
        network_id: "n".into(),
        node_id: "node0".into(),
        address: address(0, 0),
        ..Default::default()
    };
    TableChanges {
        complete: true,
        nodes: (0..NODES).map(node).collect(),
        networks: vec![OverlayNetwork {
            id: "n".into(),
            vni: 1,
            subnets: vec!["10.1.0.0/16".into()],
            ..Default::default()
        }],
        services: (0..size / REPLICAS).map(service).collect(),
        endpoints: (0..size)
            .map(|it| task(it, true))
            .chain([balancer])
            .collect(),
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let (dir, identity) = (
        tempfile::tempdir()?,
        format!("bench-{}", std::process::id()),
    );
    let networks = Networks::new(Settings {
        state_dir: dir.path().to_owned(),
        bridge: Arc::new(BridgeDriver::new(&identity, None)?),
        resolver: Vec::new(),
    })?;
    let running = tokio::spawn(networks.clone().run("node0".into(), pending()));
    networks.known().changed().await?;
    let mut times = SIZES.map(|_| Vec::new());
    for _ in 0..ROUNDS {
        for (size, times) in SIZES.into_iter().zip(&mut times) {
            networks.apply(vec![table(size)]).await?;
            // This fails if the kernel has refused the table.
            networks.attachment("n", "t0").await?;
            for change in 0..CHANGES {
                let endpoints = vec![task(change / 2 * 17, change % 2 == 1)];
                let start = Instant::now();
                networks
                    .apply(vec![TableChanges {
                        endpoints,
                        ..Default::default()
                    }])
                    .await?;
                times.push(start.elapsed());
            }
        }
    }
    for (size, mut times) in SIZES.into_iter().zip(times) {
        times.sort();
        println!("{size} endpoints: median {:.1?}", times[times.len() / 2]);
    }
    running.abort();
    Ok(skep_network::remove(&identity)?)
}
