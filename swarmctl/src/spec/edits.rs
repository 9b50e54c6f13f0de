//! The flags that change an existing service.

use clap::Args;
use skep_proto::v1::ServiceSpec;

use super::{
    ListEdits, Settings, container,
    env_file::{key_of, resolved},
    values,
};
use crate::Error;

/// Changes to a service. All other settings stay as they are.
#[derive(Debug, Clone, Default, Args)]
pub struct Edits {
    /// The settings to replace.
    #[command(flatten)]
    pub settings: Settings,
    /// The lists to change.
    #[command(flatten)]
    pub lists: ListEdits,
    /// Set an environment variable. A KEY alone gets its value from the environment of swarmctl
    #[arg(long, value_name = "KEY[=VALUE]", value_parser = values::variable)]
    pub env_add: Vec<String>,
    /// Remove an environment variable
    #[arg(long, value_name = "KEY")]
    pub env_rm: Vec<String>,
    /// Set a label of the service
    #[arg(long, value_name = "KEY=VALUE", value_parser = values::label)]
    pub label_add: Vec<(String, String)>,
    /// Remove a label of the service
    #[arg(long, value_name = "KEY")]
    pub label_rm: Vec<String>,
    /// Add a placement constraint
    #[arg(long, value_name = "EXPRESSION", value_parser = values::constraint)]
    pub constraint_add: Vec<String>,
    /// Remove a placement constraint
    #[arg(long, value_name = "EXPRESSION")]
    pub constraint_rm: Vec<String>,
    /// Replace the arguments of the command. Quotes work as in a shell
    #[arg(
        long,
        value_name = "ARGUMENTS",
        allow_hyphen_values = true,
        value_parser = values::words,
        conflicts_with = "command"
    )]
    pub args: Vec<values::Words>,
    /// Replace all tasks even if nothing else changes
    #[arg(long)]
    pub force: bool,
    /// Replace the command and its arguments
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

impl Edits {
    /// Returns the removals that change nothing in `spec`, as the user wrote them.
    pub fn unmatched(&self, spec: &ServiceSpec) -> Vec<String> {
        let mut removals: Vec<(String, Self, Self)> = self
            .lists
            .removals()
            .into_iter()
            .map(|(flag, removal, nothing)| {
                let edit = |lists| Self {
                    lists,
                    ..Self::default()
                };
                (flag, edit(removal), edit(nothing))
            })
            .collect();
        let mut add = |flag: &str, keys: &[String], edit: fn(Vec<String>) -> Self| {
            removals.extend(keys.iter().map(|key| {
                let flag = format!("{flag} {key}");
                (flag, edit(vec![key.clone()]), edit(vec![String::new()]))
            }));
        };
        add("--env-rm", &self.env_rm, |env_rm| Self {
            env_rm,
            ..Self::default()
        });
        add("--label-rm", &self.label_rm, |label_rm| Self {
            label_rm,
            ..Self::default()
        });
        add("--constraint-rm", &self.constraint_rm, |constraint_rm| {
            Self {
                constraint_rm,
                ..Self::default()
            }
        });
        let edited = |edit: &Self| {
            let mut spec = spec.clone();
            edit.apply(&mut spec).map(|()| spec).ok()
        };
        removals
            .into_iter()
            .filter(|(_, removal, nothing)| edited(removal) == edited(nothing))
            .map(|(flag, ..)| flag)
            .collect()
    }

    /// Applies the changes to `spec`.
    ///
    /// # Errors
    /// [`Error::Usage`] if a setting does not exist for this kind of service.
    pub fn apply(&self, spec: &mut ServiceSpec) -> Result<(), Error> {
        self.settings.apply(spec)?;
        self.lists.apply(spec)?;
        self.apply_env(spec)?;
        self.apply_command(spec)?;
        self.apply_constraints(spec);
        if !self.label_add.is_empty() || !self.label_rm.is_empty() {
            let labels = &mut spec.annotations_mut().labels;
            labels.retain(|key, _| !self.label_rm.contains(key));
            labels.extend(self.label_add.iter().cloned());
        }
        if self.force {
            let task = spec.task_mut();
            task.force_update = task.force_update.wrapping_add(1);
        }
        Ok(())
    }

    fn apply_env(&self, spec: &mut ServiceSpec) -> Result<(), Error> {
        if self.env_add.is_empty() && self.env_rm.is_empty() {
            return Ok(());
        }
        let env = &mut container(spec.task_mut())?.env;
        env.retain(|variable| !self.env_rm.iter().any(|key| key == key_of(variable)));
        for new in &self.env_add {
            let Some(new) = &resolved(new) else { continue };
            match env.iter_mut().find(|old| key_of(old) == key_of(new)) {
                Some(old) => old.clone_from(new),
                None => env.push(new.clone()),
            }
        }
        Ok(())
    }

    fn apply_command(&self, spec: &mut ServiceSpec) -> Result<(), Error> {
        if let Some((program, arguments)) = self.command.split_first() {
            let container = container(spec.task_mut())?;
            // The first word becomes the program if the service runs a host process. It also replaces an existing
            // command, unless `--entrypoint` is given. Otherwise, all words are arguments of the entrypoint.
            let has_entrypoint = self.settings.container.entrypoint.is_some();
            if container.image == super::PROCESS_IMAGE
                || !container.command.is_empty() && !has_entrypoint
            {
                container.command = vec![program.clone()];
                container.args = arguments.to_vec();
            } else {
                container.args.clone_from(&self.command);
            }
        } else if !self.args.is_empty() {
            let words = self.args.iter().flat_map(|words| &words.0);
            container(spec.task_mut())?.args = words.cloned().collect();
        }
        Ok(())
    }

    fn apply_constraints(&self, spec: &mut ServiceSpec) {
        if self.constraint_add.is_empty() && self.constraint_rm.is_empty() {
            return;
        }
        let constraints = &mut spec
            .task_mut()
            .placement
            .get_or_insert_default()
            .constraints;
        let is_meant = |old: &String| self.constraint_rm.iter().any(|rm| is_same(old, rm));
        constraints.retain(|old| !is_meant(old));
        for new in &self.constraint_add {
            if !constraints.iter().any(|old| is_same(old, new)) {
                constraints.push(new.clone());
            }
        }
    }
}

/// Whether two constraints are equal except for spaces.
fn is_same(a: &str, b: &str) -> bool {
    let sides = |text: &str| {
        let operator = ["==", "!="].into_iter().find(|it| text.contains(it))?;
        let (key, value) = text.split_once(operator)?;
        Some((key.trim().to_owned(), operator, value.trim().to_owned()))
    };
    a == b || sides(a).is_some_and(|a| Some(a) == sides(b))
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use skep_proto::v1::{
        ContainerSpec, GenericRuntimeSpec, ReplicatedJob, service_spec::Mode, task_spec::Runtime,
    };

    use super::*;
    use crate::spec::NewService;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        edits: Edits,
    }

    fn edits(line: &[&str]) -> Edits {
        Line::try_parse_from(["update"].iter().chain(line))
            .unwrap()
            .edits
    }

    fn service() -> ServiceSpec {
        NewService {
            name: Some("web".to_owned()),
            env: vec!["A=1".to_owned(), "B=2".to_owned()],
            labels: vec![
                ("old".to_owned(), "1".to_owned()),
                ("keep".to_owned(), "1".to_owned()),
            ],
            constraints: vec!["node.role==worker".to_owned()],
            command: vec!["serve".to_owned(), "--port".to_owned()],
            ..Default::default()
        }
        .to_spec()
        .unwrap()
    }

    fn container_of(spec: &ServiceSpec) -> &ContainerSpec {
        match &spec.task().runtime {
            Some(Runtime::Container(container)) => container,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn no_flag_changes_nothing() {
        let mut spec = service();
        edits(&[]).apply(&mut spec).unwrap();
        assert_eq!(spec, service());
    }

    #[test]
    fn lists_are_edited_and_not_replaced() {
        let mut spec = service();
        edits(&[
            "--env-add=B=3",
            "--env-add=C=4",
            "--env-rm=A",
            "--label-add=new=2",
            "--label-rm=old",
            "--constraint-add=node.id==x",
            "--constraint-add=node.role==worker",
        ])
        .apply(&mut spec)
        .unwrap();
        assert_eq!(container_of(&spec).env, ["B=3", "C=4"]);
        let labels: Vec<_> = spec.annotations().labels.keys().collect();
        assert_eq!(labels, ["keep", "new"]);
        let constraints = &spec.task().placement.as_ref().unwrap().constraints;
        assert_eq!(constraints, &["node.role==worker", "node.id==x"]);
    }

    #[test]
    fn n17_a_removal_that_finds_nothing_is_known() {
        let mut spec = service();
        let some = edits(&[
            "--constraint-rm=node.role == worker",
            "--env-rm=A",
            "--env-rm=NONE",
            "--label-rm=none",
            "--publish-rm=80",
            "--mount-rm=/srv",
            "--constraint-rm=node.role!=worker",
        ]);
        let unmatched = [
            "--mount-rm /srv",
            "--publish-rm 80",
            "--env-rm NONE",
            "--label-rm none",
            "--constraint-rm node.role!=worker",
        ];
        assert_eq!(some.unmatched(&spec), unmatched);
        some.apply(&mut spec).unwrap();
        let placement = spec.task().placement.as_ref().unwrap();
        assert!(placement.constraints.is_empty());
    }

    #[test]
    fn n16_arguments_are_split_as_by_a_shell() {
        let mut spec = service();
        edits(&["--args", r#"-c "echo third""#])
            .apply(&mut spec)
            .unwrap();
        assert_eq!(container_of(&spec).args, ["-c", "echo third"]);
        edits(&["--args="]).apply(&mut spec).unwrap();
        assert!(container_of(&spec).args.is_empty());
    }

    #[test]
    fn the_command_is_replaced_whole_or_in_its_arguments() {
        let mut spec = service();
        edits(&["--args=-v", "--args", "--trace"])
            .apply(&mut spec)
            .unwrap();
        assert_eq!(container_of(&spec).command, ["serve"]);
        assert_eq!(container_of(&spec).args, ["-v", "--trace"]);
        edits(&["--", "other", "x"]).apply(&mut spec).unwrap();
        assert_eq!(container_of(&spec).command, ["other"]);
        assert_eq!(container_of(&spec).args, ["x"]);
    }

    #[test]
    fn an_entry_point_is_no_part_of_the_words_that_follow() {
        let mut spec = service();
        edits(&["--image=nginx", "--entrypoint=sh -c", "--", "serve"])
            .apply(&mut spec)
            .unwrap();
        assert_eq!(container_of(&spec).command, ["sh", "-c"]);
        assert_eq!(container_of(&spec).args, ["serve"]);
    }

    #[test]
    fn devices_and_privileges_are_labels_of_the_container() {
        let mut spec = service();
        let mut labels = |line: &[&str]| {
            edits(line).apply(&mut spec).unwrap();
            let labels = container_of(&spec).labels.iter();
            Vec::from_iter(labels.map(|(name, value)| format!("{name}={value}")))
        };
        assert_eq!(
            labels(&[
                "--privileged",
                "--shm-size=1k",
                "--device=/a:r",
                "--device-add=a.com/gpu=0:1"
            ]),
            [
                "skep.devices=/a:r,a.com/gpu=0:1",
                "skep.privileged=true",
                "skep.shm-size=1024"
            ]
        );
        assert_eq!(
            labels(&["--privileged=false", "--shm-size=0", "--device-rm=/a"]),
            ["skep.devices=a.com/gpu=0:1"]
        );
    }

    #[test]
    fn force_counts_up() {
        let mut spec = service();
        edits(&["--force"]).apply(&mut spec).unwrap();
        edits(&["--force", "--replicas=0"])
            .apply(&mut spec)
            .unwrap();
        assert_eq!(spec.task().force_update, 2);
    }

    #[test]
    fn the_numbers_of_a_job_are_changed_one_by_one() {
        let mut spec = service();
        let job = |max_concurrent, total_completions| {
            Some(Mode::ReplicatedJob(ReplicatedJob {
                max_concurrent,
                total_completions,
            }))
        };
        spec.mode = job(2, 5);
        edits(&["--replicas=7"]).apply(&mut spec).unwrap();
        assert_eq!(spec.mode, job(2, 7));
        edits(&["--max-concurrent=3"]).apply(&mut spec).unwrap();
        assert_eq!(spec.mode, job(3, 7));
        let update = edits(&["--update-parallelism=2"]).apply(&mut spec);
        assert!(matches!(update, Err(Error::Usage(_))));
    }

    #[test]
    fn values_of_a_container_do_not_fit_other_runtimes() {
        let mut spec = service();
        spec.task_mut().runtime = Some(Runtime::Generic(GenericRuntimeSpec::default()));
        assert!(matches!(
            edits(&["--env-add=A=1"]).apply(&mut spec),
            Err(Error::Usage(_))
        ));
        assert!(edits(&["--replicas=2"]).apply(&mut spec).is_ok());
    }
}
