//! Bodies of requests to the Docker API. The first byte of the input chooses the kind of body.
//!
//! A body that converts to protobuf is converted back to JSON. For services, a second round trip must give the same
//! JSON.

use skep_gateway::{
    api,
    convert::{drop_newer_fields, network, service, swarm, volume},
    json::{Read, from_slice},
};
use skep_proto::v1;

/// Valid bodies.
const BODIES: &[(u8, &[u8])] = &[
    (
        0,
        include_bytes!("../../../node/gateway/src/convert/samples/service-full.json"),
    ),
    (
        0,
        br#"{"Spec":{"TaskTemplate":{"PluginSpec":{"name":"a","env":["A=1"]},"Runtime":"plugin"},
"Mode":{"GlobalJob":{}},"UpdateConfig":{"MaxFailureRatio":0.5,"Order":"start-first"}}}"#,
    ),
    (
        1,
        include_bytes!("../../../node/gateway/src/convert/samples/swarm.json"),
    ),
    (
        2,
        br#"{"Name":"n","IPAM":{"Config":[{"Subnet":"10.1.0.0/24","AuxiliaryAddresses":{"a":"10.1.0.5"}}]},
"ConfigFrom":{"Network":"c"},"EnableIPv6":true}"#,
    ),
    (
        3,
        br#"{"Name":"v","Driver":"csi","ClusterVolumeSpec":{"AccessMode":{"Scope":"multi","Sharing":"all",
"MountVolume":{"FsType":"ext4"}},"CapacityRange":{"RequiredBytes":5}}}"#,
    ),
];

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let seeds = BODIES.iter();
    let seeds = seeds.map(|(kind, body)| [&[*kind], *body].concat());
    seeds.collect()
}

pub(crate) fn run(input: &[u8]) {
    let Some((kind, body)) = input.split_first() else {
        return;
    };
    match kind % 4 {
        0 => services(body, *kind),
        1 => {
            let given = read::<api::Swarm>(body).map(|given| given.spec);
            let spec = given.and_then(|it| swarm::spec_from_json(it, Default::default()).ok());
            let cluster = v1::Cluster {
                spec,
                ..Default::default()
            };
            let _ = serde_json::to_vec(&swarm::to_json(&cluster)).unwrap();
        }
        2 => {
            let network = v1::Network {
                spec: read(body).map(network::spec_from_json),
                ..Default::default()
            };
            let _ = serde_json::to_vec(&network::to_json(&network)).unwrap();
        }
        _ => {
            let volume = v1::Volume {
                spec: read(body).and_then(|given| volume::spec_from_json(given).ok()),
                ..Default::default()
            };
            let _ = serde_json::to_vec(&volume::to_json(&volume)).unwrap();
        }
    }
}

fn read<T: Read>(body: &[u8]) -> Option<T> {
    from_slice(body).ok()
}

fn services(body: &[u8], version: u8) {
    let Some(mut given) = read::<api::Service>(body).map(|given| given.spec) else {
        return;
    };
    if version >= 128 {
        drop_newer_fields(&mut given, (version - 100).into());
    }
    let Ok(spec) = service::spec_from_json(given) else {
        return;
    };
    let shown = serde_json::to_vec(&service::spec_to_json(&spec)).unwrap();
    let again = service::spec_from_json(from_slice(&shown).unwrap()).unwrap();
    let again = serde_json::to_vec(&service::spec_to_json(&again)).unwrap();
    assert_eq!(shown, again);
}
