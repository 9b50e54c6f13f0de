//! Converts the settings that Swarm has no field for.

use bollard::models::{DeviceMapping, DeviceRequest, HostConfig};
use skep_model::{host_access::HostAccess, labels::Device};

use super::{Requirement, some};

pub(super) fn convert(
    access: HostAccess,
    mut cdi: Vec<String>,
    host: &mut HostConfig,
    requirements: &mut Vec<Requirement>,
) {
    host.privileged = access.privileged.then_some(true);
    host.shm_size = access.shm_size;
    let mut files = Vec::new();
    for device in access.devices {
        match device {
            Device::Cdi(name) => cdi.push(name),
            Device::Path {
                source,
                target,
                access,
            } => files.push(DeviceMapping {
                path_on_host: Some(source),
                path_in_container: Some(target),
                cgroup_permissions: Some(access),
            }),
        }
    }
    host.devices = some(files);
    if !cdi.is_empty() {
        requirements.push(Requirement {
            what: "CDI devices",
            since: 44,
        });
        host.device_requests = Some(vec![DeviceRequest {
            driver: Some("cdi".to_owned()),
            device_ids: Some(cdi),
            ..Default::default()
        }]);
    }
}
