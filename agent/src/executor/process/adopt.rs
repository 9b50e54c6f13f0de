//! Finds the process of a task that an earlier daemon has started.

use std::{io, path::Path, thread, time::Duration};

use skep_proto::v1::TaskState;

use super::{marks::Marks, spawn};
use crate::executor::{
    Adopted, TaskRecord,
    local::{SearchResult, logs::Pipes, procfs, record::Record},
};

/// How long a process may take between `fork` and `exec`.
const EXEC_TIMEOUT: Duration = Duration::from_millis(200);

/// Searches the process of a task. `last` is the stored state of the task. Blocks.
#[expect(
    clippy::disallowed_methods,
    reason = "callers run on a thread that may block"
)]
pub(super) fn find_process(
    marks: &Marks,
    dir: &Path,
    saved: &TaskRecord,
    last: TaskState,
) -> io::Result<SearchResult> {
    let gone = |text: &str| Ok(SearchResult::Nothing(Adopted::Gone(text.to_owned())));
    let record = Record::load(saved).unwrap_or_else(|error| {
        tracing::error!(dir = %dir.display(), %error, "cannot read the record of a task's process");
        None
    });
    if record.is_none() && last < TaskState::Starting {
        return Ok(SearchResult::Nothing(Adopted::Absent));
    }
    let recorded = record.is_some();
    let mut record = record.map_or_else(Record::starting, Ok)?;
    if record.boot_id != procfs::boot_id()? {
        return Ok(SearchResult::Rebooted(
            "the process ended when the machine restarted; its exit code is unknown",
        ));
    }
    let handle = match record.process {
        Some(process) => process.open(),
        None => {
            let mut found = spawn::find_marked(marks)?;
            if found.is_none() {
                // The old daemon may have been killed between `fork` and `exec`. The process gets its marks with
                // `exec`, and shows none during a later `exec` of its own.
                thread::sleep(EXEC_TIMEOUT);
                found = spawn::find_marked(marks)?;
            }
            match found {
                Some((handle, process)) => {
                    record.process = Some(process);
                    record.save(&saved.writer()?)?;
                    Some(handle)
                }
                None => None,
            }
        }
    };
    if let Some(handle) = handle {
        return Ok(SearchResult::Process(handle, Pipes::find(dir)?));
    }
    if recorded {
        gone("the process ended while the daemon was not running, so its exit code is unknown")
    } else if last >= TaskState::Running {
        gone("the process was not found on this node")
    } else {
        Ok(SearchResult::Nothing(Adopted::Absent))
    }
}
