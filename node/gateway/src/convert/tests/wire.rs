//! Converts an engine's JSON to objects of the control API. Only tests need this, because clients send only specs.

use skep_proto::{
    Timestamp,
    v1::{self, endpoint, task_status},
};

use super::super::{network, node, service, task, values, words};
use crate::api;

pub(super) fn time(text: &str) -> Option<Timestamp> {
    let time: jiff::Timestamp = text.parse().unwrap();
    Some(Timestamp {
        seconds: time.as_second(),
        nanos: time.subsec_nanosecond(),
    })
}

fn version(version: &api::Version) -> v1::Version {
    let index = version.index;
    v1::Version { index }
}

fn meta(of: &api::Version, created_at: &str, updated_at: &str) -> Option<v1::Meta> {
    Some(v1::Meta {
        version: Some(version(of)),
        created_at: time(created_at),
        updated_at: time(updated_at),
    })
}

fn ports(ports: Vec<api::PortConfig>) -> Vec<v1::PortConfig> {
    let ports = ports.into_iter().map(network::port_from_json);
    ports.collect::<Result<_, _>>().unwrap()
}

pub(super) fn service(service: api::Service) -> v1::Service {
    let previous = service.previous_spec;
    let status = service.update_status;
    let endpoint = service.endpoint;
    let addresses = endpoint.virtual_ips.into_iter();
    let addresses = addresses.map(|address| endpoint::VirtualIp {
        network_id: address.network_id,
        addr: address.addr,
    });
    let wish = endpoint.spec;
    v1::Service {
        id: service.id,
        meta: meta(&service.version, &service.created_at, &service.updated_at),
        spec: Some(service::spec_from_json(service.spec).unwrap()),
        endpoint: Some(v1::Endpoint {
            spec: (!wish.mode.is_empty()).then(|| v1::EndpointSpec {
                mode: words::number::<v1::endpoint_spec::ResolutionMode>("", &wish.mode).unwrap(),
                ports: ports(wish.ports),
            }),
            ports: ports(endpoint.ports),
            virtual_ips: addresses.collect(),
        }),
        update_status: status.map(|status| v1::UpdateStatus {
            state: words::number::<v1::update_status::UpdateState>("", &status.state).unwrap(),
            started_at: status.started_at.as_deref().and_then(time),
            completed_at: status.completed_at.as_deref().and_then(time),
            message: status.message,
        }),
        previous_spec: previous.map(|spec| service::spec_from_json(*spec).unwrap()),
        job_status: service.job_status.map(|status| v1::JobStatus {
            job_iteration: Some(version(&status.job_iteration)),
            last_execution: time(&status.last_execution),
        }),
        ..Default::default()
    }
}

pub(super) fn task(task: api::Task) -> v1::Task {
    let status = task.status;
    let state = |word| words::number::<v1::TaskState>("", word).unwrap();
    let container = status.container_status.map(|container| {
        task_status::RuntimeStatus::Container(v1::ContainerStatus {
            container_id: container.container_id,
            pid: container.pid as i32,
            exit_code: container.exit_code as i32,
        })
    });
    let attachments = task.networks_attachments.into_iter().map(attachment);
    v1::Task {
        id: task.id,
        meta: meta(&task.version, &task.created_at, &task.updated_at),
        spec: Some(task::spec_from_json(task.spec).unwrap().into()),
        service_id: task.service_id,
        slot: task.slot,
        node_id: task.node_id,
        annotations: values::annotations(task.name, task.labels),
        status: Some(v1::TaskStatus {
            timestamp: time(&status.timestamp),
            state: state(&status.state),
            message: status.message,
            err: status.err,
            runtime_status: container,
            port_status: Some(v1::PortStatus {
                ports: ports(status.port_status.ports),
            }),
            ..Default::default()
        }),
        desired_state: state(&task.desired_state),
        networks: attachments.collect(),
        job_iteration: task.job_iteration.as_ref().map(version),
        ..Default::default()
    }
}

fn attachment(attachment: api::NetworkAttachment) -> v1::NetworkAttachment {
    let network = attachment.network;
    let spec = network.spec;
    v1::NetworkAttachment {
        network: Some(v1::Network {
            id: network.id,
            meta: meta(&network.version, &network.created_at, &network.updated_at),
            spec: Some(v1::NetworkSpec {
                annotations: values::annotations(spec.name, spec.labels),
                driver_config: spec.driver_configuration.map(values::driver_from_json),
                attachable: spec.attachable,
                ipam: spec.ipam_options.map(ipam),
                ..Default::default()
            }),
            driver_state: Some(values::driver_from_json(network.driver_state)),
            ipam: network.ipam_options.map(ipam),
            ..Default::default()
        }),
        addresses: attachment.addresses,
        ..Default::default()
    }
}

fn ipam(options: api::IpamOptions) -> v1::IpamOptions {
    let subnets = options.configs.into_iter().map(|subnet| v1::IpamConfig {
        subnet: subnet.subnet,
        range: subnet.range,
        gateway: subnet.gateway,
        ..Default::default()
    });
    v1::IpamOptions {
        driver: Some(values::driver_from_json(options.driver)),
        configs: subnets.collect(),
    }
}

/// Returns an allocated network, which has its options in the driver state.
pub(super) fn network(network: api::NetworkResource) -> v1::Network {
    let ipam = network.ipam;
    let subnets = ipam.config.into_iter().map(|subnet| v1::IpamConfig {
        subnet: subnet.subnet,
        gateway: subnet.gateway,
        ..Default::default()
    });
    v1::Network {
        id: network.id,
        meta: meta(&api::Version::default(), &network.created, &network.created),
        spec: Some(v1::NetworkSpec {
            annotations: values::annotations(network.name, network.labels.unwrap_or_default()),
            attachable: network.attachable,
            ingress: network.ingress,
            ..Default::default()
        }),
        driver_state: Some(v1::Driver {
            name: network.driver,
            options: network.options.unwrap_or_default(),
        }),
        ipam: Some(v1::IpamOptions {
            driver: Some(v1::Driver {
                name: ipam.driver,
                ..Default::default()
            }),
            configs: subnets.collect(),
        }),
        ..Default::default()
    }
}

pub(super) fn node(node: api::Node) -> v1::Node {
    let description = node.description;
    let (engine, tls) = (description.engine, description.tls_info);
    let plugins = engine.plugins.into_iter();
    v1::Node {
        id: node.id,
        meta: meta(&node.version, &node.created_at, &node.updated_at),
        spec: Some(node::spec_from_json(node.spec, &v1::NodeSpec::default()).unwrap()),
        description: Some(v1::NodeDescription {
            hostname: description.hostname,
            platform: Some(v1::Platform {
                architecture: description.platform.architecture,
                os: description.platform.os,
            }),
            resources: Some(v1::Resources {
                nano_cpus: description.resources.nano_cpus,
                memory_bytes: description.resources.memory_bytes,
                generic: Vec::new(),
            }),
            engine: Some(v1::EngineDescription {
                engine_version: engine.engine_version,
                labels: engine.labels,
                plugins: plugins
                    .map(|plugin| v1::PluginDescription {
                        r#type: plugin.r#type,
                        name: plugin.name,
                    })
                    .collect(),
            }),
            tls_info: Some(v1::NodeTlsInfo {
                trust_root: tls.trust_root.into(),
                cert_issuer_subject: tls.cert_issuer_subject.0,
                cert_issuer_public_key: tls.cert_issuer_public_key.0,
            }),
            ..Default::default()
        }),
        status: Some(v1::NodeStatus {
            state: words::number::<v1::node_status::State>("", &node.status.state).unwrap(),
            message: node.status.message,
            addr: node.status.addr,
        }),
        manager_status: node.manager_status.map(|status| v1::ManagerStatus {
            leader: status.leader,
            reachability: words::number::<v1::raft_member_status::Reachability>(
                "",
                &status.reachability,
            )
            .unwrap(),
            addr: status.addr,
            ..Default::default()
        }),
        ..Default::default()
    }
}

pub(super) fn swarm(swarm: api::Swarm) -> v1::Cluster {
    let spec = super::super::swarm::spec_from_json(swarm.spec, v1::ClusterSpec::default());
    let tokens = swarm.join_tokens.unwrap_or_default();
    v1::Cluster {
        id: swarm.id,
        meta: meta(&swarm.version, &swarm.created_at, &swarm.updated_at),
        spec: Some(spec.unwrap()),
        root_ca: Some(v1::RootCa {
            ca_cert: swarm.tls_info.trust_root.into(),
            join_tokens: Some(v1::JoinTokens {
                worker: tokens.worker.0,
                manager: tokens.manager.0,
            }),
            ..Default::default()
        }),
        default_address_pool: swarm.default_addr_pool.unwrap_or_default(),
        subnet_size: swarm.subnet_size,
        vxlanudp_port: swarm.data_path_port,
        ..Default::default()
    }
}
