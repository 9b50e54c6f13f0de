//! The labels from which the routes are made.

use std::collections::BTreeMap;

use skep_proto::v1::{Service, ServiceSpec};
use twox_hash::XxHash3_128;

use crate::{
    labels::{CHECK, DOMAIN, OWN_NAMES},
    service::container,
};

pub(super) fn is_routing(label: &str) -> bool {
    label.starts_with(DOMAIN.name)
        || label.to_lowercase().starts_with("traefik.")
        || [CHECK.name, OWN_NAMES.name].contains(&label)
}

/// Returns the routing labels of a service, and then those of its containers.
fn of(spec: &ServiceSpec) -> Vec<(&String, &String)> {
    let of_containers = container(spec.task())
        .into_iter()
        .flat_map(|container| &container.labels);
    let all = spec.annotations().labels.iter().chain(of_containers);
    all.filter(|(label, _)| is_routing(label)).collect()
}

/// Returns a text that changes with the routing labels of any service.
///
/// Managers of different releases compare it, so the method must stay. Each visitor can read it. The random IDs of the
/// services prevent a search for the labels behind it.
pub fn digest<'a>(services: impl Iterator<Item = &'a Service>) -> String {
    let by_id = BTreeMap::from_iter(services.map(|service| (&service.id, of(service.spec()))));
    let mut hasher = XxHash3_128::new();
    for (id, labels) in by_id {
        for text in labels.into_iter().flat_map(|(key, value)| [id, key, value]) {
            hasher.write(text.as_bytes());
            hasher.write(&[0]);
        }
    }
    format!("{:032x}", hasher.finish_128())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(id: &str, label: &str, value: &str) -> Service {
        let mut service = Service {
            id: id.to_owned(),
            ..Default::default()
        };
        let labels = &mut service.spec_mut().annotations_mut().labels;
        labels.insert(label.to_owned(), value.to_owned());
        service
    }

    #[test]
    fn only_routing_labels_change_the_digest() {
        let shop = service("a", "skep.domain", "shop.example");
        let with = |label, value| digest([&service("b", label, value), &shop].into_iter());
        let alone = digest([&shop].into_iter());
        assert_eq!(
            alone, "a98a07cfcb3474f8d27151b2e39390b1",
            "older managers compute this"
        );
        assert_eq!(with("team", "sales"), alone);
        assert_ne!(with("Traefik.enable", "true"), alone);
        assert_ne!(
            with("skep.domain.port", "80"),
            with("skep.domain.port", "81")
        );
    }
}
