//! `swarmctl stack history`.

use std::collections::BTreeMap;

use clap::Args;
use skep_model::task::short_name;
use skep_proto::{skep::StackRevision, v1::TaskState};
use skep_stack::{State, history, revision_of, state};

use crate::{
    Error,
    commands::{Session, project::or_this_stack},
    output::{Described, Format, Table, ago},
};

impl Described for StackRevision {
    const NAME: &'static str = "skep.v1.StackRevision";
}

/// Lists the last deploys of a stack, the newest first.
#[derive(Debug, Args)]
pub(crate) struct History {
    /// Name of the stack [default: the stack of this directory]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    stack: Option<String>,
}

impl History {
    pub(super) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let (client, stack) = (session.connect().await?, or_this_stack(self.stack)?);
        let mut history = state::history(&client, &stack).await?;
        if history.is_empty() {
            state::services(&client, &stack).await?;
        }
        history.reverse();
        if session.format == Format::Json {
            return session.print_lines(&history);
        }
        let variables = history::changed_variables(&client, &stack).await?;
        let mut table = Table::new(["REVISION", "DEPLOYED", "BY", "RESULT", "COMMIT", "CHANGES"]);
        for (index, revision) in history.iter().enumerate() {
            let [time, outcome] = summary(revision);
            let mut changes = changes(revision, history.get(index + 1));
            if let Some(names) = variables.get(&revision.number) {
                changes += &format!("; variables {names}");
            }
            table.row([
                revision.number.to_string(),
                time,
                revision.user.clone(),
                outcome,
                revision.commit.clone(),
                changes,
            ]);
        }
        session.print_table(&table)
    }
}

/// Tells which revision has given each running task its spec.
pub(super) fn running(state: &State) -> Option<String> {
    let mut names = BTreeMap::<_, Vec<_>>::new();
    for task in state
        .tasks
        .iter()
        .filter(|task| task.status().state() == TaskState::Running)
    {
        names
            .entry(revision_of(state, task))
            .or_default()
            .push(short_name(task));
    }
    let lines = names.into_iter().map(|(number, mut names)| {
        names.sort();
        let origin = number.map_or("Changed outside of deploys".to_owned(), |number| {
            format!("Revision {number}")
        });
        crate::output::one_line(&format!("{origin}: {}", names.join(", ")))
    });
    Some(Vec::from_iter(lines).join("\n"))
        .filter(|note| !note.is_empty() && !state.history.is_empty())
}

/// Returns the time and the result for people.
pub(super) fn summary(revision: &StackRevision) -> [String; 2] {
    let time = revision
        .time
        .as_ref()
        .and_then(|it| ago(it, jiff::Timestamp::now()));
    [
        time.unwrap_or_default(),
        revision.outcome().as_str_name().to_lowercase(),
    ]
}

/// Names the services that differ from those of the revision before.
fn changes(revision: &StackRevision, before: Option<&StackRevision>) -> String {
    if revision.rollback_to != 0 {
        return format!("rollback to {}", revision.rollback_to);
    }
    match history::changes(revision, before) {
        Some(changes) => Vec::from_iter(changes.iter().map(|change| change.service)).join(", "),
        None => "unknown; the revision before is gone".to_owned(),
    }
}
