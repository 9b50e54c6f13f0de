//! Finds the objects of others that have a name which a stack needs. This module does no I/O.
//!
//! A team can take any free name, but the managers give its objects the label of its own stack.

use skep_model::{labels::STACK, team::is_volume_of, volume};
use skep_proto::v1::{Annotations, Service, ServiceSpec};

use crate::{state::State, versions};

fn owner(object: &Annotations) -> String {
    let stack = object.labels.get(STACK);
    stack.map_or("no stack".to_owned(), |stack| format!("the stack {stack}"))
}

/// Returns an error if a network that is not external exists outside of the stack. Its tasks would reach those of the stack.
pub(crate) fn foreign_network(state: &State, name: &str) -> Option<String> {
    let mut all = state
        .networks
        .iter()
        .map(|network| network.spec().annotations());
    // Names that differ only in case conflict with each other.
    let other = all.find(|other| other.name.eq_ignore_ascii_case(name) && !state.owns(other))?;
    Some(format!(
        "the network {} exists and belongs to {}; remove it, give yours another `name` in the file, or share it with `external: true`",
        other.name,
        owner(other)
    ))
}

/// Returns an error for each new volume of a service that a stack with a shorter name uses. The team `shop` may mount
/// `shop_eu_data` while the stack `shop_eu` has no services.
pub(crate) fn foreign_volumes(state: &State, spec: &ServiceSpec) -> Vec<String> {
    let mounts = |service: &Service, name: &str| {
        volume::named(service.spec().task()).any(|mount| mount.source == name)
    };
    // An external volume has no labels.
    let own = volume::named(spec.task()).filter(|mount| {
        let options = mount.volume_options.as_ref();
        options.is_some_and(|options| options.labels.contains_key(STACK))
    });
    let mut errors = Vec::new();
    for name in own.map(|mount| &mount.source) {
        if state.own_services().any(|service| mounts(service, name)) {
            continue;
        }
        let users = state
            .services
            .iter()
            .filter(|service| mounts(service, name));
        let mut users = users.map(|service| service.spec().annotations());
        let claims = |user: &&Annotations| {
            user.labels
                .get(STACK)
                .is_some_and(|stack| is_volume_of(name, stack))
        };
        errors.extend(users.find(claims).map(|user| {
            format!(
                "the volume {name} is in use by {} and belongs to {}; give yours another `name` in the file, or share it with `external: true`",
                user.name,
                owner(user)
            )
        }));
    }
    errors
}

/// Returns an error for each secret or config of an earlier revision whose name another stack has taken since.
///
/// A revision does not say which ones were external. Those of this stack begin with its name.
pub(crate) fn foreign_payloads(state: &State, spec: &ServiceSpec) -> Vec<String> {
    let mut errors = Vec::new();
    for (kind, name) in versions::references(spec) {
        let is_of = |stack: &String| name.starts_with(&format!("{stack}_"));
        let mut used = state
            .own_services()
            .flat_map(|service| versions::references(service.spec()));
        if let Some(stored) = state.payload(kind, name).map(|stored| stored.annotations)
            && let Some(other) = stored.labels.get(STACK)
            && is_of(&state.stack)
            && !state.owns(stored)
            && !(is_of(other) && other.len() > state.stack.len())
            && !used.any(|used| used == (kind, name))
        {
            errors.push(format!(
                "the {kind} {name} now belongs to the stack {other}; deploy the file of that revision instead"
            ));
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use skep_proto::{
        skep::{StackService, StackSpec},
        v1::{
            ContainerSpec, Mount, Network, NetworkSpec, Secret, SecretReference, SecretSpec,
            mount::{Type, VolumeOptions},
            task_spec::Runtime,
        },
    };

    use super::*;
    use crate::{Choices, Plan};

    fn named(name: &str, stack: Option<&str>) -> Annotations {
        let label = stack.map(|stack| (STACK.to_owned(), stack.to_owned()));
        Annotations {
            name: name.to_owned(),
            labels: label.into_iter().collect(),
            ..Default::default()
        }
    }

    fn service(stack: &str, container: ContainerSpec) -> Service {
        let mut service = Service::default();
        service.spec_mut().annotations = Some(named(&format!("{stack}_db"), Some(stack)));
        service.spec_mut().task_mut().runtime = Some(Runtime::Container(container));
        service
    }

    fn stack(service: &Service) -> StackSpec {
        let services = vec![StackService {
            spec: service.spec.clone(),
            ..Default::default()
        }];
        StackSpec {
            services,
            ..Default::default()
        }
    }

    fn state(stack: &str) -> State {
        State {
            stack: stack.to_owned(),
            ..Default::default()
        }
    }

    fn is_refused(state: &State, wanted: StackSpec, is_rollback: bool) -> bool {
        let choices = Choices {
            rollback_to: is_rollback.then_some(1),
            ..Default::default()
        };
        Plan::new(state, wanted, Vec::new(), choices).is_err()
    }

    #[test]
    fn a_deploy_and_a_rollback_keep_only_networks_of_their_stack() {
        let network = |name, stack| NetworkSpec {
            annotations: Some(named(name, stack)),
            ..Default::default()
        };
        for (name, owner, expected) in [
            ("blog_default", Some("blog"), false),
            ("blog_default", Some("shop"), true),
            ("blog_default", Some("Blog"), true),
            ("blog_default", None, true),
            ("Blog_Default", Some("shop"), true),
            ("shop_default", Some("shop"), false),
        ] {
            let mut state = state("blog");
            state.networks.push(Network {
                spec: Some(network(name, owner)),
                ..Default::default()
            });
            for is_rollback in [false, true] {
                let wanted = StackSpec {
                    networks: vec![network("blog_default", Some("blog"))],
                    ..Default::default()
                };
                assert_eq!(
                    is_refused(&state, wanted, is_rollback),
                    expected,
                    "{name} {owner:?}"
                );
            }
        }
    }

    #[test]
    fn a_new_volume_must_not_be_that_of_a_stack_with_a_shorter_name() {
        let user = |stack, label| {
            let mounts = vec![Mount {
                r#type: Type::Volume.into(),
                source: "shop_eu_data".to_owned(),
                volume_options: Some(VolumeOptions {
                    labels: named("", label).labels,
                    ..Default::default()
                }),
                ..Default::default()
            }];
            service(
                stack,
                ContainerSpec {
                    mounts,
                    ..Default::default()
                },
            )
        };
        for (users, label, expected) in [
            (&["shop"][..], Some("shop_eu"), true),
            (&["shop"], None, false),
            (&["shop", "shop_eu"], Some("shop_eu"), false),
            (&["backup"], Some("shop_eu"), false),
        ] {
            let mut state = state("shop_eu");
            state
                .services
                .extend(users.iter().map(|stack| user(stack, None)));
            let wanted = stack(&user("shop_eu", label));
            assert_eq!(
                is_refused(&state, wanted, false),
                expected,
                "{users:?} {label:?}"
            );
        }
    }

    #[test]
    fn a_rollback_does_not_use_a_secret_whose_name_another_stack_has_taken() {
        for (name, owner, expected) in [
            ("blog_key", Some("shop"), true),
            ("blog_key", Some("blog"), false),
            ("blog_key", None, false),
            ("shop_key", Some("shop"), false),
            ("blog_eu_key", Some("blog_eu"), false),
        ] {
            let mut state = state("blog");
            state.secrets.push(Secret {
                spec: Some(SecretSpec {
                    annotations: Some(named(name, owner)),
                    ..Default::default()
                }),
                ..Default::default()
            });
            let secrets = vec![SecretReference {
                secret_name: name.to_owned(),
                ..Default::default()
            }];
            let wanted = stack(&service(
                "blog",
                ContainerSpec {
                    secrets,
                    ..Default::default()
                },
            ));
            assert_eq!(
                is_refused(&state, wanted, true),
                expected,
                "{name} {owner:?}"
            );
        }
    }
}
