//! The whole sequence of a plan: stored variables, missing secrets, selected services and adopted projects.

use skep_compose::{Files, Options, Source, VariableFiles};
use skep_model::service::container;
use skep_proto::{skep::ImageFacts, v1::ServiceSpec};

use super::*;
use crate::{
    planner::{DeployOptions, Draft, Planned, Workspace},
    rules::{Deletion, Findings, Scanned},
};

/// The files of a checkout in `/shop`.
pub(super) struct Laptop(BTreeMap<PathBuf, Vec<u8>>);

impl Laptop {
    pub fn new(files: &[(&str, &str)]) -> Self {
        Self(
            files
                .iter()
                .map(|(name, text)| (PathBuf::from("/shop").join(name), (*text).into()))
                .collect(),
        )
    }
}

impl Workspace for Laptop {
    type Error = Error;

    fn files(&self) -> &dyn Files {
        &self.0
    }

    fn scan(&mut self, _: &Project, sources: &[Source]) -> Result<Vec<Scanned>, Error> {
        Ok(vec![Scanned::default(); sources.len()])
    }

    fn add_login(&self, _: &mut ServiceSpec) -> Result<(), Error> {
        Ok(())
    }

    fn lost_data(&self, deletion: &Deletion) -> Option<String> {
        Some(deletion.source.name.clone())
    }
}

impl Cluster {
    /// Plans a deploy. The image `db` has a volume at `/anonymous`. No stored secret has the content of its file.
    pub(super) fn plan_from(
        self,
        mut laptop: Laptop,
        options: Options,
        choices: &DeployOptions,
    ) -> Result<Planned, Error> {
        let options = Options {
            directory: "/shop".into(),
            ..options
        };
        let project = Project::load(&options, &laptop.0)
            .map_err(|problem| Error::Refused(problem.to_string()))?;
        let mut draft = Draft::new(self.0, &project, choices, &mut laptop)?;
        let questions = draft.resolve(vec![None; draft.wanted.payloads.len()], &[], &laptop)?;
        let mut findings = Findings::default();
        for image in questions.images.into_keys() {
            let volumes = Vec::from_iter(image.starts_with("db").then(|| "/anonymous".to_owned()));
            findings.images.insert(
                image,
                Ok(ImageFacts {
                    volumes,
                    ..Default::default()
                }),
            );
        }
        draft.finish(&findings, false, &laptop)
    }

    /// Returns the cluster after a plan.
    pub(super) fn applied(planned: Planned) -> Self {
        let mut cluster = Self(planned.state);
        cluster.apply(&planned.plan, Outcome::Done);
        cluster
    }
}

/// Reads `FILE:NAME=VALUE`, separated by spaces.
fn stored(text: &str) -> VariableFiles {
    let mut files = VariableFiles::new();
    for (file, entry) in text
        .split_whitespace()
        .filter_map(|entry| entry.split_once(':'))
    {
        let (name, value) = entry.split_once('=').unwrap();
        files
            .entry(file.into())
            .or_default()
            .insert(name.into(), value.into());
    }
    files
}

fn plan(cluster: Cluster, files: &[(&str, &str)], variables: &str) -> Result<Planned, Error> {
    let options = Options {
        stored: stored(variables),
        ..Default::default()
    };
    cluster.plan_from(Laptop::new(files), options, &DeployOptions::default())
}

fn environment(planned: &Planned) -> String {
    container(planned.plan.steps[0].spec.task())
        .unwrap()
        .env
        .join(" ")
}

#[test]
fn the_shell_and_a_named_file_win_then_the_cluster_and_then_dotenv() {
    let file = (
        "compose.yaml",
        "services: {app: {image: app, environment: [A=$A, URL=$URL]}}",
    );
    let (dotenv, named) = ((".env", "A=dotenv\nURL=u:$A"), ("named.env", "A=named"));
    for (files, variables, shell, env_file, expected, source) in [
        (
            &[file, dotenv][..],
            "",
            None,
            None,
            "A=dotenv URL=u:dotenv",
            "",
        ),
        (
            &[file, dotenv],
            ".env:A=stored",
            None,
            None,
            "A=stored URL=u:stored",
            "from the cluster, not from .env",
        ),
        (
            &[file],
            ".env:A=stored .env:URL=x",
            None,
            None,
            "A=stored URL=x",
            "",
        ),
        (
            &[file, dotenv],
            ".env:A=stored",
            Some("shell"),
            None,
            "A=shell URL=u:shell",
            "from the shell, not from the cluster",
        ),
        (
            &[file, dotenv, named],
            ".env:A=stored .env:URL=x",
            None,
            Some("named.env"),
            "A=named URL=x",
            "from --env-file, not from the cluster",
        ),
    ] {
        let options = Options {
            stored: stored(variables),
            variables: shell
                .map(|value: &str| ("A".to_owned(), value.to_owned()))
                .into_iter()
                .collect(),
            env_files: env_file.map(PathBuf::from).into_iter().collect(),
            ..Default::default()
        };
        let planned = Cluster::new()
            .with_nodes()
            .plan_from(Laptop::new(files), options, &DeployOptions::default())
            .unwrap();
        assert_eq!(environment(&planned), expected);
        let sources = planned
            .differences
            .iter()
            .map(|difference| difference.winner.to_string());
        assert_eq!(String::from_iter(sources), source, "{expected}");
    }
}

#[test]
fn each_env_file_has_stored_variables_of_its_own() {
    let local = ("conf/app.env", "A=local\nB=local");
    for (entry, has_file, variables, expected) in [
        (
            "conf/app.env",
            false,
            "conf/app.env:A=stored db.env:A=other .env:C=other",
            Ok("A=stored"),
        ),
        (
            "conf/app.env",
            true,
            "conf/app.env:A=stored",
            Ok("A=stored B=local"),
        ),
        ("conf/app.env", true, ".env:A=other", Ok("A=local B=local")),
        (".env", false, ".env:A=stored", Ok("A=stored")),
        (
            "{path: ../up.env, required: false}",
            false,
            "../up.env:A=stored",
            Ok("A=stored"),
        ),
        (
            "{path: absent.env, required: false}",
            false,
            ".env:A=other",
            Ok(""),
        ),
        (
            "conf/app.env",
            false,
            ".env:A=other",
            Err("compose.yaml:1: the file conf/app.env does not exist"),
        ),
    ] {
        let file = format!("services: {{app: {{image: app, env_file: [{entry}]}}}}");
        let files = [("compose.yaml", &*file), local];
        let planned = plan(
            Cluster::new().with_nodes(),
            &files[..1 + usize::from(has_file)],
            variables,
        );
        let found = planned
            .as_ref()
            .map(environment)
            .map_err(ToString::to_string);
        assert_eq!(
            found.as_deref().map_err(String::as_str),
            expected,
            "{entry} {variables}"
        );
    }
}

#[test]
fn a_plan_names_changed_variables_and_an_error_has_no_value() {
    let file = [(
        "compose.yaml",
        "services: {app: {image: app, command: 'run $FLAG', environment: ['URL=u:$KEY', SAME=$SAME]}}",
    )];
    let first = plan(
        Cluster::new().with_nodes(),
        &file,
        ".env:KEY=first1 .env:FLAG=first2 .env:SAME=same",
    )
    .unwrap();
    let second = plan(
        Cluster::applied(first),
        &file,
        ".env:KEY=second1 .env:FLAG=second2 .env:SAME=same",
    )
    .unwrap();
    assert_eq!(
        Vec::from_iter(second.plan.variables.keys()),
        ["FLAG", "KEY", "URL"]
    );

    let wrong = [(
        "compose.yaml",
        "services: {app: {image: app, ports: [$KEY]}}",
    )];
    let error = plan(Cluster::new(), &wrong, ".env:KEY=beeswax")
        .unwrap_err()
        .to_string();
    assert!(!error.contains("beeswax"), "{error}");
}

#[test]
fn a_missing_file_keeps_an_existing_secret() {
    let file = (
        "compose.yaml",
        "services: {app: {image: app, secrets: [key]}}\nsecrets: {key: {file: key}}",
    );
    let error = plan(Cluster::new().with_nodes(), &[file], "").unwrap_err();
    assert!(
        error.to_string().contains("the file key does not exist"),
        "{error}"
    );
    let mut cluster = Cluster::new().with_nodes();
    for content in ["1", "2"] {
        cluster = Cluster::applied(plan(cluster, &[file, ("key", content)], "").unwrap());
    }
    let planned = plan(cluster, &[file], "").unwrap();
    assert!(planned.plan.is_done(&planned.state));
    assert!(planned.plan.warnings.concat().contains("shop_key-v2 stays"));
}

#[test]
fn a_mistake_in_a_service_that_stays_is_a_warning() {
    let file = "services: {a: {image: a, ports: ['80:80']}, b: {image: b, ports: ['80:81'], secrets: [key]}}\nsecrets: {key: {external: true}}";
    for (service, expected) in [("a", Some(2)), ("b", None)] {
        let choices = DeployOptions {
            services: vec![service.to_owned()],
            ..Default::default()
        };
        let planned = Cluster::new().with_nodes().plan_from(
            Laptop::new(&[("compose.yaml", file)]),
            Options::default(),
            &choices,
        );
        assert_eq!(
            planned.ok().map(|planned| planned.plan.warnings.len()),
            expected,
            "{service}"
        );
    }
}

#[test]
fn a_name_means_the_files_that_have_it() {
    for (variables, expected) in [
        ("", Some(".env")),
        ("db.env:A=1 .env:B=1", Some("db.env")),
        ("db.env:A=1 .env:A=1", Some(".env db.env")),
        ("db.env:A=1 .env:A=2", None),
    ] {
        let files = crate::variables::files_with("A", &stored(variables), &VariableFiles::new());
        assert_eq!(files.ok().map(|files| files.join(" ")).as_deref(), expected);
    }
}

#[test]
fn an_import_replaces_only_the_other_values_of_the_same_file() {
    let old = stored(".env:A=1 .env:B=1 db.env:C=1");
    let new = stored(".env:A=1 .env:B=2 .env:C=2 .env:D=2");
    assert_eq!(crate::variables::replaced(&old, &new), ["B"]);
}

#[test]
fn a_missing_mounted_file_keeps_its_secret_only_with_stored_variables() {
    let file = (
        "compose.yaml",
        "services: {app: {image: app, volumes: ['./.env:/app/.env:ro']}}",
    );
    for (variables, losses) in [(".env:A=1", 0), ("", 1)] {
        let first = plan(
            Cluster::new().with_nodes(),
            &[file, (".env", "A=1")],
            variables,
        )
        .unwrap();
        let planned = plan(Cluster::applied(first), &[file], variables).unwrap();
        assert_eq!(
            (planned.losses.len(), planned.plan.is_done(&planned.state)),
            (losses, losses == 0)
        );
    }
}

#[test]
fn a_path_inside_the_project_is_uploaded_unless_a_node_has_its_data() {
    for (path, is_recorded, expected) in [
        ("./data", false, "shop_local.data"),
        ("/shop/data", false, "shop_local.data"),
        ("/shop/data", true, "/shop/data"),
        ("/shop2/data", false, "/shop2/data"),
    ] {
        let mut cluster = Cluster::new().with_nodes();
        if is_recorded {
            cluster.record(path, "n1");
        }
        let file = format!("services: {{app: {{image: app, volumes: ['{path}:/data']}}}}");
        let planned = plan(cluster, &[("compose.yaml", &file)], "").unwrap();
        assert_eq!(
            container(planned.plan.steps[0].spec.task()).unwrap().mounts[0].source,
            expected
        );
    }
}

#[test]
fn a_label_of_a_service_works_under_labels_unless_it_has_been_there_without_effect() {
    let deploy = |cluster, value: &str| {
        let file = format!("services: {{app: {{image: app, labels: [skep.logs.keep={value}]}}}}");
        let planned = plan(cluster, &[("compose.yaml", &file)], "").unwrap();
        let has_effect = planned.plan.steps[0]
            .spec
            .annotations()
            .labels
            .contains_key("skep.logs.keep");
        (has_effect, planned)
    };
    let (has_effect, planned) = deploy(Cluster::new().with_nodes(), "1h");
    assert!(has_effect);
    // An earlier release has left the label on the container.
    let mut cluster = Cluster::applied(planned);
    let spec = cluster.0.services[0].spec_mut();
    let label = spec.annotations_mut().labels.remove_entry("skep.logs.keep");
    crate::rules::container_mut(spec)
        .unwrap()
        .labels
        .extend(label);
    let (has_effect, planned) = deploy(cluster, "1h");
    assert!(!has_effect && planned.plan.changes_nothing() && planned.problems.len() == 1);
    assert!(deploy(Cluster(planned.state), "2h").0);
}
