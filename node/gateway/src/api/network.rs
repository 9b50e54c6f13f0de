use std::collections::BTreeMap;

use serde_json::Value;

use super::{Driver, Map, Version};
use crate::json::object;

object! {
    /// A requested or allocated port of a service.
    PortConfig {
        omit "Name" name: String,
        omit "Protocol" protocol: String,
        omit "TargetPort" target_port: u32,
        omit "PublishedPort" published_port: u32,
        omit "PublishMode" publish_mode: String,
    }

    /// A network as it appears in tasks. `GET /networks` answers with [`NetworkResource`].
    Network {
        always "ID" id: String,
        always "Version" version: Version,
        always "CreatedAt" created_at: String,
        always "UpdatedAt" updated_at: String,
        always "Spec" spec: NetworkSpec,
        always "DriverState" driver_state: Driver,
        omit "IPAMOptions" ipam_options: Option<IpamOptions>,
    }

    /// The desired state of a network.
    NetworkSpec {
        omit "Name" name: String,
        always "Labels" labels: Map,
        omit "DriverConfiguration" driver_configuration: Option<Driver>,
        omit "IPv6Enabled" ipv6_enabled: bool,
        omit "Internal" internal: bool,
        omit "Attachable" attachable: bool,
        omit "Ingress" ingress: bool,
        omit "IPAMOptions" ipam_options: Option<IpamOptions>,
        omit "ConfigFrom" config_from: Option<ConfigFrom>,
        omit "Scope" scope: String,
    }

    /// The IP address management (IPAM) settings of a network.
    IpamOptions {
        always "Driver" driver: Driver,
        omit "Configs" configs: Vec<SubnetConfig>,
    }

    /// One subnet of a network, as it appears in tasks.
    SubnetConfig {
        omit "Subnet" subnet: String,
        omit "Range" range: String,
        omit "Gateway" gateway: String,
    }

    /// The node-local network that provides the configuration of this network.
    ConfigFrom {
        always "Network" network: String,
    }

    /// A network: `GET /networks/{id}`.
    NetworkResource {
        always "Name" name: String,
        always "Id" id: String,
        always "Created" created: String,
        always "Scope" scope: String,
        always "Driver" driver: String,
        always "EnableIPv4" enable_ipv4: bool,
        always "EnableIPv6" enable_ipv6: bool,
        always "IPAM" ipam: Ipam,
        always "Internal" internal: bool,
        always "Attachable" attachable: bool,
        always "Ingress" ingress: bool,
        always "ConfigFrom" config_from: ConfigFrom,
        always "ConfigOnly" config_only: bool,
        always "Containers" containers: Value,
        always "Options" options: Option<Map>,
        always "Labels" labels: Option<Map>,
        omit "Peers" peers: Value,
        omit "Services" services: Value,
        omit "Status" status: Option<NetworkStatus>,
    }

    /// The usage of a network.
    NetworkStatus {
        always "IPAM" ipam: IpamStatus,
    }

    /// The usage of the subnets of a network.
    IpamStatus {
        omit "Subnets" subnets: BTreeMap<String, SubnetStatus>,
    }

    /// The number of used and free addresses in a subnet.
    SubnetStatus {
        always "IPsInUse" in_use: u64,
        always "DynamicIPsAvailable" available: u64,
    }

    /// The addresses of a network.
    Ipam {
        always "Driver" driver: String,
        always "Options" options: Option<Map>,
        always "Config" config: Vec<IpamConfig>,
    }

    /// One subnet of a network.
    IpamConfig {
        omit "Subnet" subnet: String,
        omit "IPRange" ip_range: String,
        omit "Gateway" gateway: String,
        omit "AuxiliaryAddresses" auxiliary_addresses: Map,
    }

    /// The body of `POST /networks/create`.
    NetworkCreate as "network.CreateRequest" {
        always "Name" name: String,
        always "Driver" driver: String,
        always "Scope" scope: String,
        omit "EnableIPv4" enable_ipv4: Option<bool>,
        omit "EnableIPv6" enable_ipv6: Option<bool>,
        always "IPAM" ipam: Option<Ipam>,
        always "Internal" internal: bool,
        always "Attachable" attachable: bool,
        always "Ingress" ingress: bool,
        always "ConfigOnly" config_only: bool,
        always "ConfigFrom" config_from: Option<ConfigFrom>,
        always "Options" options: Map,
        always "Labels" labels: Map,
    }

    /// The answer to `POST /networks/create`.
    NetworkCreated {
        always "Id" id: String,
        always "Warning" warning: String,
    }
}
