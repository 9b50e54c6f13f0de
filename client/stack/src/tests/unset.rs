//! Deploys from a machine that lacks variables.

use super::*;

/// Deploys a service, with this `.env` if it is not empty. Returns the losses.
fn deploy(cluster: &mut Cluster, settings: &str, dotenv: &str) -> String {
    let file = format!(
        "services: {{app: {{image: app, {settings}}}}}
configs: {{ini: {{content: 'password = $KEY'}}}}
volumes: {{data: {{name: 'data$KEY'}}}}"
    );
    let files = [
        ("compose.yaml", &*file),
        (".env", dotenv),
        ("url.env", "A=u:$KEY@db\nURL=pg://$A"),
        ("bare.env", "KEY"),
    ];
    let files = files.into_iter().filter(|(_, text)| !text.is_empty());
    let files = BTreeMap::from_iter(
        files.map(|(name, text)| (PathBuf::from("/shop").join(name), text.into())),
    );
    let options = skep_compose::Options {
        directory: "/shop".into(),
        ..Default::default()
    };
    let project = Project::load(&options, &files).unwrap();
    let mut stack = project
        .stack(&files, &cluster.0.services, &Default::default())
        .unwrap();
    let found = vec![None; stack.payloads.len()];
    crate::versions::rename(&cluster.0, &mut stack, found).unwrap();
    let plan = Plan::new(&cluster.0, stack.spec, stack.payloads, Choices::default()).unwrap();
    let losses = crate::unset::losses(&cluster.0, &plan, &project);
    cluster.apply(&plan, Outcome::Done);
    losses.into_iter().map(|loss| loss.text).collect()
}

#[test]
fn only_an_unset_variable_that_had_a_value_is_a_loss() {
    for settings in [
        "environment: {A: $KEY, B: old}",
        "environment: ['A=${KEY}']",
        "environment: ['A=${KEY:-}']",
        "environment: ['A=${KEY:-changeme}']",
        "environment: ['URL=pg://old:${KEY:-change-me}@old/db']",
        "command: 'mysql -p${KEY:-changeme} old'",
        "environment: ['A=${OTHER:-$KEY}']",
        "environment: ['A=${KEY:+on}']",
        "environment: [KEY]",
        "environment: {KEY: }",
        "environment: ['URL=pg://old:${KEY}@old/db']",
        "env_file: url.env",
        "env_file: bare.env",
        "env_file: [{path: .env, required: false}]",
        "command: 'serve --password \"$KEY\" old'",
        "command: 'mysql -p$KEY old'",
        "entrypoint: [serve, old, $KEY]",
        "healthcheck: {test: 'check old $KEY'}",
        "post_start: [{command: 'grant old $KEY'}]",
        "pre_stop: [{command: old, environment: {A: $KEY}}]",
        "labels: ['users=old:$KEY']",
        "deploy: {labels: {users: $KEY}}",
        "logging: {driver: splunk, options: {splunk-token: $KEY}}",
        "user: $KEY",
        "ports: ['$KEY:80']",
        "volumes: ['/srv/$KEY/db:/db']",
        "volumes: ['data:/db']",
        "configs: [ini]",
        "pre_start: [{command: 'migrate $KEY'}]",
    ] {
        for (before, after, is_loss) in [
            ("KEY=4711", "", true),
            ("KEY=4711", "KEY=", false),
            ("KEY=4711", "KEY=1", false),
            ("KEY=", "", false),
            ("", "", false),
        ] {
            for edited in [settings, &settings.replace("old", "newer")] {
                let mut cluster = Cluster::new();
                assert_eq!(deploy(&mut cluster, settings, before), "");
                let losses = deploy(&mut cluster, edited, after);
                assert_eq!(
                    losses.contains("KEY"),
                    is_loss,
                    "{edited}: {before:?} to {after:?}"
                );
                assert!(!losses.contains("4711"), "{losses}");
            }
        }
    }
}

#[test]
fn an_edit_or_a_default_is_no_loss() {
    for edited in ["B: $NEVER", "A: '', B: $NEVER", "A: '${KEYBOARD:-1}'"] {
        let mut cluster = Cluster::new();
        deploy(
            &mut cluster,
            "environment: {A: $KEY, B: $NEVER}",
            "KEY=4711",
        );
        assert_eq!(
            deploy(&mut cluster, &format!("environment: {{{edited}}}"), ""),
            ""
        );
    }
}

#[test]
fn the_name_of_a_variable_decides_whether_its_default_is_a_loss() {
    for (name, is_loss) in [
        ("PGPASSWORD", true),
        ("SECRET_KEY_BASE", true),
        ("MYSQL_PWD", true),
        ("api_token", true),
        ("LOG_LEVEL", false),
        ("AUTHOR", false),
    ] {
        let (mut cluster, settings) =
            (Cluster::new(), format!("environment: ['A=${{{name}:-1}}']"));
        deploy(&mut cluster, &settings, &format!("{name}=4711"));
        assert_eq!(
            deploy(&mut cluster, &settings, "").contains(name),
            is_loss,
            "{name}"
        );
    }
}
