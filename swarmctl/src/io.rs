//! The streams of a command: those of the process, or buffers in tests.

use std::{
    ffi::OsString,
    io::{self, BufRead, IsTerminal as _, Read as _, Write},
};

use crate::{
    Error, Exit,
    output::{Layout, harmless},
};

/// The streams of a command.
pub struct Io {
    /// The standard output. It carries only results, so that another program can parse it.
    pub out: Box<dyn Write + Send>,
    /// Progress, warnings and errors.
    pub err: Box<dyn Write + Send>,
    /// Whether `out` is a terminal. If so, control characters in logs are replaced.
    pub out_is_terminal: bool,
    /// Whether `err` is a terminal. If so, progress is shown as bars.
    pub err_is_terminal: bool,
    /// The width of the terminal of `out` in characters. Tables are made to fit. `None` if `out` is not a terminal or
    /// if its width is unknown.
    pub columns: Option<usize>,
    /// Whether `out` may contain colours.
    pub colours: bool,
    /// The source of secrets. `None` means to ask on the terminal.
    pub input: Option<Box<dyn BufRead + Send>>,
}

/// The maximum length of a line with a secret, in bytes.
const MAX_SECRET_BYTES: u64 = 4096;

impl Io {
    /// Returns the streams of this process.
    pub fn process() -> Self {
        Self {
            out: Box::new(io::stdout()),
            err: Box::new(io::stderr()),
            out_is_terminal: io::stdout().is_terminal(),
            err_is_terminal: io::stderr().is_terminal(),
            columns: columns(),
            colours: io::stdout().is_terminal() && wants_colours(|name| std::env::var_os(name)),
            input: match io::stdin().is_terminal() {
                true => None,
                false => Some(Box::new(io::BufReader::new(io::stdin()))),
            },
        }
    }

    /// Returns how tables are written to `out`.
    pub(crate) fn layout(&self) -> Layout {
        Layout {
            columns: self.columns,
            colours: self.colours,
        }
    }

    /// Reads the first line that is not blank. On a terminal, the typed text is not shown.
    pub(crate) fn read_secret(&mut self, prompt: &str) -> Result<String, Error> {
        let mut line = String::new();
        match &mut self.input {
            Some(input) => {
                let mut lines = input.take(MAX_SECRET_BYTES).lines();
                let is_blank = |it: &String| it.trim_start_matches('\u{feff}').trim().is_empty();
                let first = lines.find(|it| !it.as_ref().is_ok_and(is_blank));
                first.transpose().map(|it| line = it.unwrap_or_default())
            }
            None => rpassword::prompt_password(prompt).map(|typed| line = typed),
        }
        .map_err(|error| Error::Input(error.to_string()))?;
        Ok(line.trim().to_owned())
    }

    /// Asks a question, and fails unless the answer is yes.
    pub(crate) fn confirm(&mut self, question: &str) -> Result<(), Error> {
        write!(self.err, "{} [y/N] ", harmless(question.as_bytes()))?;
        self.err.flush()?;
        let mut line = String::new();
        match &mut self.input {
            Some(input) => input.take(MAX_SECRET_BYTES).read_line(&mut line),
            None => io::stdin().read_line(&mut line),
        }
        .map_err(|error| Error::Input(error.to_string()))?;
        if self.input.is_some() {
            writeln!(self.err)?;
        }
        match line.trim().to_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err(Error::Usage(
                "nothing was changed; answer y, or add --yes".to_owned(),
            )),
        }
    }

    /// Reads the standard input to its end, but at most `limit` bytes.
    pub(crate) fn read_all(&mut self, limit: u64) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        match &mut self.input {
            Some(input) => input.take(limit).read_to_end(&mut bytes),
            None => io::stdin().lock().take(limit).read_to_end(&mut bytes),
        }
        .map_err(|error| Error::Input(error.to_string()))?;
        Ok(bytes)
    }

    /// Prints a message of clap: help and version to `out`, errors to `err`.
    pub(crate) fn show_usage(&mut self, message: &clap::Error) -> Exit {
        let text = message.render();
        // If the stream is closed, there is no other place to report it.
        if message.use_stderr() {
            let _ = write!(self.err, "{text}");
            Exit::Usage
        } else {
            let _ = write!(self.out, "{text}");
            Exit::Ok
        }
    }

    /// Prints the reason why a command failed. Returns its exit code.
    pub(crate) fn show_error(&mut self, error: &Error) -> Exit {
        let exit = error.exit();
        let is_known = matches!(
            exit,
            Exit::Ok | Exit::Interrupted | Exit::Warnings | Exit::Critical | Exit::Command(_)
        );
        if !is_known {
            // If the stream is closed, there is no other place to report it.
            let _ = self.print_error(error);
        }
        exit
    }

    /// Prints an error. Parts of its text may come from tasks, so a terminal must not interpret them.
    pub(crate) fn print_error(&mut self, error: &Error) -> io::Result<()> {
        writeln!(
            self.err,
            "Error: {}",
            harmless(error.to_string().as_bytes())
        )
    }
}

/// Returns the width of the terminal on the standard output.
fn columns() -> Option<usize> {
    let (_, columns) = console::Term::stdout().size_checked()?;
    // Some terminals do not know their size and say 0.
    Some(usize::from(columns)).filter(|columns| *columns > 0)
}

/// Whether the user wants colours on a terminal. `variable` reads the environment. See <https://no-color.org>.
fn wants_colours(variable: impl Fn(&str) -> Option<OsString>) -> bool {
    let is_off = variable("NO_COLOR").is_some_and(|value| !value.is_empty());
    !is_off && variable("TERM").is_some_and(|terminal| terminal != "dumb")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_can_be_turned_off() {
        let wants = |variables: &[(&str, &str)]| {
            wants_colours(|wanted| {
                let mut variables = variables.iter();
                let found = variables.find(|(name, _)| *name == wanted);
                found.map(|(_, value)| value.into())
            })
        };
        assert!(wants(&[("TERM", "xterm")]));
        assert!(wants(&[("TERM", "xterm"), ("NO_COLOR", "")]));
        assert!(!wants(&[("TERM", "xterm"), ("NO_COLOR", "1")]));
        assert!(!wants(&[("TERM", "dumb")]));
        assert!(!wants(&[]));
    }
}
