//! The built-in runtime: the library of youki.

use std::{
    cell::RefCell,
    fs::{self, File},
    io::{self, PipeReader, PipeWriter, Read as _, Write as _},
    os::unix::process::CommandExt as _,
    path::Path,
    process::Command,
    rc::Rc,
};

use libcontainer::{
    container::{Container as State, builder::ContainerBuilder},
    syscall::syscall::SyscallType,
    workload::{Executor, ExecutorError, ExecutorValidationError},
};
use oci_spec::runtime::{Capabilities, Spec};
use rustix::{
    io::Errno,
    process::{Pid, Signal, WaitOptions, geteuid, set_parent_process_death_signal, waitpid},
    thread::{CapabilitySet, CapabilitySets, set_capabilities},
};

use super::{Container, ExecFiles, Runtime, init};
use crate::executor::{local::launcher, oci::seccomp};

/// The largest text of an error in bytes.
const MAX_ERROR: u64 = 1000;

pub(super) struct Builtin<'a> {
    container: &'a Container,
    /// Receives the error if the command cannot be started.
    errors: RefCell<Option<PipeReader>>,
}

impl<'a> Builtin<'a> {
    pub(super) fn new(container: &'a Container) -> Self {
        Self {
            container,
            errors: RefCell::default(),
        }
    }

    fn builder(&self, entry: Entry) -> Result<ContainerBuilder, String> {
        ContainerBuilder::new(self.container.id.clone(), SyscallType::default())
            .with_executor(entry)
            .with_root_path(self.container.states())
            .and_then(ContainerBuilder::validate_id)
            .map_err(|error| causes(&error))
    }

    fn spec(&self) -> Result<Spec, String> {
        Spec::load(self.container.bundle.join("config.json")).map_err(|error| causes(&error))
    }

    /// Returns the entry point for a process of the container.
    fn entry(&self, spec: &Spec, is_main: bool) -> Result<Entry, String> {
        let filter = spec
            .linux()
            .as_ref()
            .and_then(|linux| linux.seccomp().as_ref());
        let process = spec.process().as_ref();
        let sets = process.and_then(|process| process.capabilities().as_ref());
        let granted = sets.and_then(|sets| sets.bounding().clone());
        let (reader, writer) = io::pipe().map_err(|error| error.to_string())?;
        self.errors.replace(Some(reader));
        Ok(Entry {
            filter: filter.map(|_| granted.unwrap_or_default()),
            is_main,
            init: is_main && self.container.init,
            errors: Rc::new(RefCell::new(Some(writer))),
        })
    }

    /// Waits until the command runs.
    fn started(&self) -> Result<(), String> {
        let mut why = String::new();
        if let Some(errors) = self.errors.take() {
            let read = errors.take(MAX_ERROR).read_to_string(&mut why);
            read.map_err(|error| error.to_string())?;
        }
        if why.is_empty() { Ok(()) } else { Err(why) }
    }

    /// Starts another process in the container.
    fn join(&self, process: &Path, console: Option<&Path>) -> Result<Pid, String> {
        let builder = self.builder(self.entry(&self.spec()?, false)?)?;
        let pid = builder
            .with_console_socket(console)
            .as_tenant()
            .with_detach(console.is_some())
            .with_process(Some(process))
            .build();
        self.remove_old_sockets();
        let (pid, _) = pid.map_err(|error| causes(&error))?;
        self.started()?;
        Pid::from_raw(pid.as_raw()).ok_or_else(|| {
            "the container runtime reported no process ID for the exec command".to_owned()
        })
    }

    /// Removes the sockets that the library leaves for each process. Those of other starts may still be in use.
    fn remove_old_sockets(&self) {
        let files = fs::read_dir(self.container.states().join(&self.container.id));
        for file in files.into_iter().flatten().flatten() {
            let age = file
                .metadata()
                .and_then(|it| it.modified())
                .ok()
                .and_then(|it| it.elapsed().ok());
            if file.file_name().as_encoded_bytes().starts_with(b"tenant-")
                && age > Some(launcher::TIMEOUT)
            {
                let _ = fs::remove_file(file.path());
            }
        }
    }

    fn load(&self) -> Result<State, String> {
        State::load(self.container.states().join(&self.container.id))
            .map_err(|error| causes(&error))
    }
}

impl Runtime for Builtin<'_> {
    fn create(&self, console: Option<&Path>) -> Result<Pid, String> {
        let spec = self.spec()?;
        let builder = self.builder(self.entry(&spec, true)?)?;
        let builder = builder
            .with_console_socket(console)
            .as_init(&self.container.bundle);
        // The errors of the library name only a step. Its forks log the path and the cause.
        let log = self.container.bundle.join("runtime.log");
        let subscriber = tracing_subscriber::fmt()
            .with_writer(File::create(&log).map_err(|error| error.to_string())?)
            .with_max_level(tracing::Level::ERROR)
            .with_ansi(false)
            .with_level(false)
            .with_target(false)
            .without_time();
        let built = tracing::subscriber::with_default(subscriber.finish(), || {
            builder.with_systemd(false).build()
        });
        let (state, _) = built.map_err(|error| {
            let log = fs::read_to_string(&log).unwrap_or_default();
            let mut why = Vec::from_iter(log.lines().take(2)).join("; ");
            why.truncate(why.floor_char_boundary(MAX_ERROR as usize));
            if why.is_empty() { causes(&error) } else { why }
        })?;
        let pid = state.pid().and_then(|pid| Pid::from_raw(pid.as_raw()));
        pid.ok_or_else(|| "the container has no process".to_owned())
    }

    fn start(&self) -> Result<(), String> {
        self.load()?.start().map_err(|error| causes(&error))?;
        self.started()
    }

    fn exec(&self, process: &Path) -> Result<i32, String> {
        let pid = self.join(process, None)?;
        loop {
            match waitpid(Some(pid), WaitOptions::empty()) {
                Ok(Some((_, status))) => {
                    let signal = status.terminating_signal().map(|signal| 128 + signal);
                    return Ok(status.exit_status().or(signal).unwrap_or(255));
                }
                Ok(None) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.to_string()),
            }
        }
    }

    fn spawn(&self, files: &ExecFiles, has_terminal: bool) -> Result<Pid, String> {
        self.join(
            &files.process(),
            has_terminal.then(|| files.console()).as_deref(),
        )
    }

    fn delete(&self) -> Result<(), String> {
        if !self.container.exists() {
            return Ok(());
        }
        self.load()?.delete(true).map_err(|error| causes(&error))
    }
}

/// The entry point of a container process. It installs the seccomp filter and then executes the command.
///
/// It replaces the runtime's own entry point, which needs a C library for seccomp.
#[derive(Clone)]
struct Entry {
    /// The capabilities that decide which calls are allowed. `None` means no filter.
    filter: Option<Capabilities>,
    is_main: bool,
    /// Whether to start the command as a child.
    init: bool,
    /// Closed when the command runs.
    errors: Rc<RefCell<Option<PipeWriter>>>,
}

impl Entry {
    /// Returns only after a failure, or with the exit code of the command if this is the init process.
    fn run(&self, spec: &Spec) -> Result<i32, String> {
        let args = spec.process().as_ref().and_then(|it| it.args().as_ref());
        let [program, args @ ..] = args.map_or(&[][..], Vec::as_slice) else {
            return Err("the container has no command to run".to_owned());
        };
        if !self.is_main {
            // The command of a health check must end with the process that waits for it.
            set_parent_process_death_signal(Some(Signal::KILL)).map_err(|it| it.to_string())?;
        }
        if !geteuid().is_root() {
            // A command loses these by itself, but an init process would keep them.
            let none = CapabilitySet::empty();
            let sets = CapabilitySets {
                effective: none,
                permitted: none,
                inheritable: none,
            };
            set_capabilities(None, sets).map_err(|it| it.to_string())?;
        }
        if let Some(capabilities) = &self.filter {
            let programs = seccomp::programs(capabilities).map_err(|it| it.to_string())?;
            for program in &programs {
                seccompiler::apply_filter(program).map_err(|it| it.to_string())?;
            }
        }
        let mut command = Command::new(program);
        command.args(args);
        let failed = |error: io::Error| format!("command {program:?} cannot be started: {error}");
        if self.init {
            return init::run(command, || drop(self.errors.take())).map_err(failed);
        }
        Err(failed(command.exec()))
    }
}

impl Executor for Entry {
    #[expect(
        clippy::disallowed_methods,
        reason = "this process is a fork inside a container, and its caller always ends it with code 255"
    )]
    fn exec(&self, spec: &Spec) -> Result<(), ExecutorError> {
        match self.run(spec) {
            Ok(code) => std::process::exit(code),
            Err(why) => {
                if let Some(mut errors) = self.errors.take() {
                    // After a failed write, the monitor has ended too.
                    let _ = errors.write_all(why.as_bytes());
                }
                Err(ExecutorError::Other(why))
            }
        }
    }

    fn validate(&self, _spec: &Spec) -> Result<(), ExecutorValidationError> {
        // `exec` finds out whether the command exists.
        Ok(())
    }
}

/// Returns an error with its causes. The library often only names the step that has failed.
fn causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        next = cause.source();
    }
    text
}
