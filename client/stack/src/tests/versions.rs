//! The versions of secrets and configs.

use super::*;
use crate::{
    remove::removable_payloads,
    versions::{references, unneeded},
};

const KINDS: [&str; 2] = ["secrets", "configs"];

/// The `content` is the name of a variable that has its own name as its value.
fn file(kind: &str, content: &str) -> String {
    format!(
        "services: {{web: {{image: web, {kind}: [key]}}}}\n{kind}: {{key: {{environment: {content}}}}}"
    )
}

fn deployed(kind: &str, contents: &[&str]) -> Cluster {
    let files = Vec::from_iter(contents.iter().map(|content| file(kind, content)));
    Cluster::after(&Vec::from_iter(files.iter().map(String::as_str)))
}

#[test]
fn new_content_gets_the_next_name_and_known_content_its_old_one() {
    for kind in KINDS {
        for (before, content, name, is_new) in [
            (&[][..], "a", "shop_key", true),
            (&["a"], "a", "shop_key", false),
            (&["a"], "b", "shop_key-v2", true),
            (&["a", "b"], "a", "shop_key", false),
            (&["a", "b", "a"], "c", "shop_key-v3", true),
        ] {
            let plan = deployed(kind, before).plan(&file(kind, content), Choices::default());
            let plan = plan.unwrap();
            let used = Vec::from_iter(references(&plan.steps[0].spec).map(|(_, name)| name));
            assert_eq!(
                (used, !plan.payloads.is_empty()),
                (vec![name], is_new),
                "{kind} {before:?}"
            );
        }
    }
}

#[test]
fn a_version_goes_only_with_the_last_revision_that_has_it() {
    for kind in KINDS {
        let mut cluster = deployed(kind, &["a", "b", "c"]);
        for expected in [&[][..], &["shop_key"], &["shop_key", "shop_key-v2"]] {
            let found = unneeded(&cluster.0)
                .into_iter()
                .map(|stored| &*stored.annotations.name);
            assert_eq!(Vec::from_iter(found), expected, "{kind}");
            cluster.0.history.remove(0);
        }
        // The service still uses the third one.
        assert_eq!(unneeded(&cluster.0).len(), 2);
    }
}

#[test]
fn a_stack_is_removed_without_the_secrets_and_configs_that_a_user_has_created() {
    for kind in KINDS {
        let mut state = deployed(kind, &["a"]).0;
        assert_eq!(removable_payloads(&state).len(), 1, "{kind}");

        let secrets = state
            .secrets
            .iter_mut()
            .map(|secret| secret.spec_mut().annotations_mut());
        let configs = state
            .configs
            .iter_mut()
            .map(|config| config.spec_mut().annotations_mut());
        for annotations in secrets.chain(configs) {
            annotations.labels.remove(skep_model::stack::DEPLOYED);
        }
        assert_eq!(
            removable_payloads(&state).len(),
            0,
            "an external one of {kind}"
        );
        state.history.clear();
        assert_eq!(
            removable_payloads(&state).len(),
            1,
            "{kind} of docker stack deploy"
        );
        state.services.clear();
        assert_eq!(
            removable_payloads(&state).len(),
            0,
            "{kind} at a second removal"
        );
    }
}

#[test]
fn a_config_is_no_version_of_a_secret_with_its_name() {
    let plan = deployed("configs", &["a"]).plan(&file("secrets", "a"), Choices::default());
    let [payload] = &plan.unwrap().payloads[..] else {
        panic!("one new payload is expected")
    };
    assert_eq!(
        (payload.kind, &*payload.spec.annotations().name),
        (PayloadKind::Secret, "shop_key")
    );
}

#[test]
fn a_rotation_outside_of_deploys_becomes_a_revision() {
    let mut cluster = deployed("secrets", &["a"]);
    assert_eq!(history::by_hand(&cluster.0), None);
    let rotation = cluster.plan(&file("secrets", "b"), Choices::default());
    cluster.apply(&rotation.unwrap(), Outcome::Done);
    cluster.0.history.pop();
    let revision = history::by_hand(&cluster.0).unwrap();
    let used = references(revision.spec().services[0].spec()).map(|(_, name)| name);
    assert_eq!(
        (revision.number, Vec::from_iter(used)),
        (2, vec!["shop_key-v2"])
    );
}
