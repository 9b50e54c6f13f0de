//! The features that the Skep nodes of a cluster lack while it is being upgraded.

use std::sync::Arc;

use skep_model::features::Feature;
use skep_proto::v1::{Node, NodeRole};

use crate::networks::native::names;

/// Returns the names of the managers that lack a feature. Any of them can become the leader.
pub fn managers_without<'a>(
    nodes: impl Iterator<Item = &'a Arc<Node>>,
    feature: Feature,
) -> Option<String> {
    let managers = nodes
        .map(|it| &**it)
        .filter(|it| it.role() == NodeRole::Manager);
    names(managers.filter(|it| feature.needs_upgrade(it)))
}

#[cfg(test)]
mod tests {
    use skep_model::{
        executor,
        features::{FEATURES, ISOLATION, MODES},
    };
    use skep_proto::v1::PluginDescription;

    use super::*;
    use crate::{
        facts::state,
        world::{World, node, service},
    };

    fn described(id: &str, plugins: &str, label: (&str, &str)) -> Node {
        let mut node = node(id);
        let description = node.description.get_or_insert_default();
        let engine = description.engine.get_or_insert_default();
        let plugins = plugins.split(' ').filter_map(|it| it.split_once('/'));
        let plugins = plugins.map(|(kind, name)| PluginDescription {
            r#type: kind.to_owned(),
            name: name.to_owned(),
        });
        engine.plugins = plugins.collect();
        engine.labels = [(label.0.to_owned(), label.1.to_owned())].into();
        node
    }

    #[test]
    fn releases_without_the_label_are_told_apart() {
        let none = ("", "");
        for (plugins, label, expected) in [
            ("Executor/process Log/local", none, [true, true]),
            ("Network/host Log/local", none, [true, true]),
            (
                "Executor/process Network/host Log/local",
                none,
                [false, true],
            ),
            (
                "Network/host Log/local",
                (executor::NO_CHECKPOINTS, "why"),
                [false, true],
            ),
            ("Network/overlay Log/local", none, [false, false]),
            ("Log/local", (FEATURES, "modes,later"), [false, false]),
        ] {
            let node = described("n", plugins, label);
            assert_eq!(
                [MODES, Feature("later")].map(|feature| feature.needs_upgrade(&node)),
                expected,
                "{plugins}"
            );
        }
    }

    #[test]
    fn a_task_that_must_stop_when_isolated_avoids_a_node_that_would_ignore_it() {
        let mut world = World::with_nodes(0);
        world.create(described("old", "Network/host Log/local", ("", "")));
        let mut service = service(1);
        let labels = &mut service.spec_mut().annotations_mut().labels;
        labels.insert(executor::STOP_WHEN_ISOLATED.to_owned(), "1m".to_owned());
        world.create(service);
        world.rest();
        let task = |world: &World| {
            world
                .snapshot()
                .all::<skep_store::Task>()
                .next()
                .cloned()
                .unwrap()
        };
        assert!(
            task(&world).status().err.contains("too old"),
            "{:?}",
            task(&world).status
        );
        world.create(described("new", "", (FEATURES, ISOLATION.0)));
        world.rest();
        assert_eq!(
            (&*task(&world).node_id, state(&task(&world))),
            ("new", skep_proto::v1::TaskState::Running)
        );
    }
}
