//! `swarmctl cluster setup --restore --drill`: its flags, and the report with which it ends.

mod verdict;

use std::{collections::BTreeMap, future::ready, time::Duration};

use clap::Args;
use serde_json::json;
use skep_client::{Client, Objects, lookup, reachability, update_service};
use skep_model::{
    backup::Coverage,
    drill::{self, BACKUP_TIME, Repository},
    executor::OCI,
    labels::{DRILL_REPOSITORIES, USES_REPOSITORY},
    service::is_job,
};
use skep_proto::v1::{KeyRotation, Service, Task, TaskState, UpdateServiceRequest};
use tokio::time::{Instant, sleep};

use self::verdict::{Data, Verdict};
use super::setting::Setting;
use crate::{
    Error,
    commands::{Session, cluster::change},
    output::{Format, Table, one_line},
    servers::time_limit,
};

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The flags of a drill.
#[derive(Debug, Args)]
pub(super) struct Drill {
    /// Rehearse the restore beside the running cluster. The new cluster has its own identity, runs no cron job, and reaches
    /// nothing outside. Your commands still go to the current context
    #[arg(long = "drill", requires = "restore")]
    pub is_wanted: bool,
    /// Backup repository that the services with the label skep.backup.repository may reach in the drill. Can be repeated
    #[arg(long, value_name = "HOST:PORT", requires = "is_wanted")]
    repository: Vec<Repository>,
    /// Time that the applications of the drill get to answer
    #[arg(long, value_name = "DURATION", default_value = "30m", requires = "is_wanted", value_parser = time_limit)]
    drill_timeout: Duration,
}

/// Gives the servers the only executor that isolates tasks.
pub(super) fn require_executor(settings: &mut Vec<Setting>) -> Result<(), Error> {
    let wanted = Setting::new("SWARM_EXECUTOR", OCI);
    match settings.iter().find(|setting| setting.name == wanted.name) {
        None => settings.push(wanted),
        Some(given) if given.to_string() == wanted.to_string() => {}
        Some(_) => {
            return Err(Error::Usage(format!(
                "only the executor {OCI} can isolate the tasks of a drill; leave out --env {}",
                wanted.name
            )));
        }
    }
    Ok(())
}

/// Says how to reach a drill.
pub(super) fn context_note(context: &str) -> String {
    format!(
        "Your commands still go where they went before. To look at the drill: swarmctl --context {context} service ls"
    )
}

/// Returns a text whose commands go to the drill. As they are, they would change production.
pub(super) fn in_context(text: &str, context: &str) -> String {
    text.replace("swarmctl ", &format!("swarmctl --context {context} "))
}

/// Whether a task that runs in the drill has started with other repositories.
fn has_other_repositories(task: &Task, wanted: &[Repository]) -> bool {
    task.desired_state() <= TaskState::Running
        && drill::allowed(task).is_some_and(|old| old != wanted)
}

/// Replaces the tasks of a service.
async fn restart(client: &Client, service: Service) -> Result<(), Error> {
    let request = |mut service: Service| {
        let task = service.spec_mut().task_mut();
        task.force_update = task.force_update.wrapping_add(1);
        ready(Ok::<_, Error>(UpdateServiceRequest {
            service_version: service.meta().version,
            service_id: service.id,
            spec: service.spec,
            ..Default::default()
        }))
    };
    Box::pin(update_service(client, service, request))
        .await
        .map(drop)
}

impl Drill {
    /// Stores the digest of the archive, and the repositories. A task keeps those that it has started with, so it is
    /// replaced if they differ.
    pub async fn configure(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        digest: &str,
    ) -> Result<(), Error> {
        let list = Vec::from_iter(self.repository.iter().map(Repository::to_string)).join(",");
        let cluster = lookup::cluster(client, "default").await?;
        change(client, cluster, KeyRotation::default(), |spec| {
            let labels = &mut spec.annotations_mut().labels;
            labels.insert(drill::ARCHIVE.to_owned(), digest.to_owned());
            labels.remove(DRILL_REPOSITORIES.name);
            labels.extend(
                (!list.is_empty()).then(|| (DRILL_REPOSITORIES.name.to_owned(), list.clone())),
            );
        })
        .await?;
        let Objects {
            services: mut users,
            tasks,
            ..
        } = Objects::read(client).await?;
        users.retain(|service| {
            let spec = service.spec();
            !is_job(spec) && USES_REPOSITORY.get(&spec.annotations().labels) == Some(true)
        });
        for service in &users {
            let mut own = tasks.iter().filter(|task| task.service_id == service.id);
            if own.any(|task| has_other_repositories(task, &self.repository)) {
                restart(client, service.clone()).await?;
            }
        }
        let names = users.iter().map(|one| &*one.spec().annotations().name);
        let users = Vec::from_iter(names).join(", ");
        let warning = match (list.is_empty(), users.is_empty()) {
            (true, false) => format!(
                "{users} cannot restore its data without its repository; name that with --repository"
            ),
            (false, true) => {
                format!("no service reaches {list}, because none has the label {USES_REPOSITORY}")
            }
            _ => return Ok(()),
        };
        session.print_warnings(&[warning])
    }

    /// Waits for the applications, and prints how they are. Fails if one that can run in a drill does not answer.
    ///
    /// `older` has the Unix times of the volumes that are older than the backup. The wait ends early if all remaining
    /// services have seemed to be stuck for `grace`. `began` is `None` if an earlier command has begun the restore.
    pub async fn report(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        older: &BTreeMap<String, i64>,
        context: &str,
        began: Option<Instant>,
        grace: Duration,
    ) -> Result<(), Error> {
        let (deadline, mut progress) = (Instant::now() + self.drill_timeout, Instant::now());
        let mut told = String::new();
        let (objects, verdicts) = loop {
            let objects = Objects::read(client).await?;
            let checks = reachability::fresh(client, Vec::new()).await?;
            let verdicts = verdict::of_all(&objects, &checks);
            let open = verdicts.iter().filter(|(_, verdict)| verdict.is_open());
            let open = Vec::from_iter(open.map(|(name, _)| name.as_str())).join(", ");
            if verdicts
                .values()
                .any(|verdict| *verdict == Verdict::Starting)
            {
                progress = Instant::now();
            }
            if open.is_empty() || Instant::now() >= deadline.min(progress + grace) {
                break (objects, verdicts);
            }
            if open != told {
                session.print_line(&format!("waiting for {open}"))?;
                told = open;
            }
            sleep(POLL_INTERVAL).await;
        };

        let cluster = lookup::cluster(client, "default").await?;
        let taken = cluster.spec().annotations().labels.get(BACKUP_TIME);
        let taken: jiff::Timestamp = taken.and_then(|time| time.parse().ok()).unwrap_or_default();
        let (coverage, now) = (
            Coverage::of(&objects.services, &objects.nodes),
            jiff::Timestamp::now(),
        );
        let mut table = Table::new(["SERVICE", "DATA", "RESULT"]);
        for (name, verdict) in &verdicts {
            let mut specs = objects.services.iter().map(|service| service.spec());
            let spec = specs.find(|spec| spec.annotations().name == *name);
            let age = |name: &str| {
                now.as_second() - older.get(name).copied().unwrap_or(taken.as_second())
            };
            let data = spec.map_or(Data::None, |spec| Data::of(spec, &coverage, age));
            let detail = in_context(&verdict.to_string(), context);
            table.row([name.clone(), data.to_string(), one_line(&detail)]);
            if session.format == Format::Json {
                let row = json!({
                    "service": name, "result": verdict.word(), "detail": detail, "dataAgeSeconds": data.age(),
                });
                writeln!(session.io.out, "{row}")?;
            }
        }
        if session.format != Format::Json {
            writeln!(session.io.out)?;
            session.print_table(&table)?;
        }
        let duration = match began.map(|began| Duration::from_secs(began.elapsed().as_secs())) {
            Some(time) => format!("took {}", humantime::format_duration(time)),
            None => "began in an earlier command, so its duration is unknown".to_owned(),
        };
        let failed = verdicts.iter().filter(|(_, verdict)| verdict.is_open());
        match Vec::from_iter(failed.map(|(name, _)| name.as_str())).join(", ") {
            names if names.is_empty() => session.print_line(&format!(
                "The restore of the backup from {taken} {duration}."
            )),
            names => Err(Error::Restore(format!(
                "these services from the backup of {taken} do not answer: {names}"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_current_tasks_of_a_drill_restart_for_other_repositories() {
        let wanted = ["s3.example.com:443".parse().unwrap()];
        for (label, state, restarts) in [
            (Some(""), TaskState::Running, true),
            (Some("s3.example.com:443"), TaskState::Running, false),
            (Some(""), TaskState::Shutdown, false),
            (None, TaskState::Running, false),
        ] {
            let mut task = Task::default();
            task.set_desired_state(state);
            let label = label.map(|value| (drill::DRILL.to_owned(), value.to_owned()));
            task.annotations_mut().labels.extend(label);
            assert_eq!(has_other_repositories(&task, &wanted), restarts);
        }
    }
}
