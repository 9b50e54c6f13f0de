//! The session of a command: its manager, the output format and the standard streams.

use std::sync::OnceLock;

use skep_client::Client;
use skep_compose::Confidential;
use skep_model::rights::{Level, Rights};
use skep_proto::skep::{Greeting, User};

use super::project::this_stack;
use crate::{
    Error, Io,
    host::{Host, KeySource, ManagerFlags},
    output::{
        Described, Fields, Format, Rows, Table, harmless, to_value, write_line, write_pretty,
    },
};

/// The session of a command.
pub(crate) struct Session<'a> {
    /// The flags that choose the manager.
    pub manager: ManagerFlags,
    pub format: Format,
    pub io: &'a mut Io,
    /// The values that progress lines and warnings must not contain.
    pub confidential: Confidential,
    /// The manager's answer to the user's key. A session without a key has none.
    greeting: OnceLock<Greeting>,
}

impl<'a> Session<'a> {
    pub(crate) fn new(manager: ManagerFlags, format: Format, io: &'a mut Io) -> Self {
        Self {
            manager,
            format,
            io,
            confidential: Confidential::default(),
            greeting: OnceLock::new(),
        }
    }

    /// Connects to a manager. Commands that need no manager do not call this.
    pub(crate) async fn connect(&self) -> Result<Client, Error> {
        let Some(key) = self.key()? else {
            return Ok(self
                .manager
                .manager()?
                .connect()
                .await?
                .in_stack(this_stack()));
        };
        let (client, greeting) = key.connect().await?;
        self.greeting.get_or_init(|| greeting);
        Ok(client.in_stack(this_stack()))
    }

    /// Returns the key with which this command connects, if it has one.
    pub(crate) fn key(&self) -> Result<Option<KeySource>, Error> {
        Ok(match self.manager.manager()?.host {
            Host::Key(key) => Some(key),
            _ => None,
        })
    }

    /// Returns the name and the rights of a user who has connected with a key.
    pub(crate) fn greeting(&self) -> Option<&Greeting> {
        self.greeting.get()
    }

    /// Fails for a user with a key who lacks a right. The manager decides, but only about single calls. This gives the
    /// refusal before a question, or where the manager would only show less.
    pub(crate) fn require(&self, level: Level, stack: Option<&str>) -> Result<(), Error> {
        let Some(Greeting { name, grants, .. }) = self.greeting().cloned() else {
            return Ok(());
        };
        let rights = Rights::of_user(
            &name,
            User {
                grants,
                ..Default::default()
            },
        );
        rights.require(level, stack).map_err(Error::Key)
    }

    /// Prints a list of objects as JSON, one per line.
    pub(crate) fn print_lines<M: Described>(&mut self, objects: &[M]) -> Result<(), Error> {
        objects
            .iter()
            .try_for_each(|object| write_line(&mut self.io.out, object))
    }

    /// Prints a table. If the user gave a template, expands it for each row.
    pub(crate) fn print_table(&mut self, table: &Table) -> Result<(), Error> {
        let layout = self.io.layout();
        let Format::Template(template) = &self.format else {
            return Ok(table.write(&mut self.io.out, layout)?);
        };
        match template.expand_rows(table)? {
            Rows::Table(table) => Ok(table.write(&mut self.io.out, layout)?),
            Rows::Lines(lines) => {
                for line in lines {
                    writeln!(self.io.out, "{line}")?;
                }
                Ok(())
            }
        }
    }

    /// Whether the output is for people, so that explanations can be added.
    pub(crate) fn is_for_people(&self) -> bool {
        self.format == Format::Table
    }

    /// Prints a note on stderr, to keep it separate from the result.
    pub(crate) fn print_note(&mut self, note: Option<String>) -> Result<(), Error> {
        match note {
            Some(note) => Ok(writeln!(self.io.err, "\n{note}")?),
            None => Ok(()),
        }
    }

    /// Prints a progress line on stderr. Control characters are replaced, because the text may be untrusted.
    pub(crate) fn print_line(&mut self, line: &str) -> Result<(), Error> {
        Ok(writeln!(
            self.io.err,
            "{}",
            harmless(self.confidential.hide(line).as_bytes())
        )?)
    }

    /// Prints warnings on stderr. Control characters are replaced, because the text may be untrusted.
    pub(crate) fn print_warnings(&mut self, warnings: &[String]) -> Result<(), Error> {
        for warning in warnings {
            let warning = harmless(self.confidential.hide(warning).as_bytes());
            writeln!(self.io.err, "warning: {warning}")?;
        }
        Ok(())
    }

    /// Prints one object as JSON, by the template of the user, or as the fields that `fields` returns.
    pub(crate) fn print_object<M: Described>(
        &mut self,
        object: &M,
        fields: impl FnOnce(&M) -> Fields,
    ) -> Result<(), Error> {
        match self.format {
            Format::Table => Ok(fields(object).write(&mut self.io.out)?),
            Format::Json | Format::Template(_) => self.print_result(object, ""),
        }
    }

    /// Prints an object that was created or changed: as JSON, by the template of the user, or as `text`.
    pub(crate) fn print_result<M: Described>(
        &mut self,
        object: &M,
        text: &str,
    ) -> Result<(), Error> {
        match &self.format {
            Format::Table => Ok(writeln!(self.io.out, "{text}")?),
            Format::Json => write_pretty(&mut self.io.out, object),
            Format::Template(template) => {
                let text = template.expand(&to_value(object)?)?;
                Ok(writeln!(self.io.out, "{text}")?)
            }
        }
    }

    /// Prints values that are not a protobuf message: as JSON, with the user's template, or as the result of `text`.
    pub(crate) fn print_values(
        &mut self,
        values: &serde_json::Value,
        text: impl FnOnce() -> String,
    ) -> Result<(), Error> {
        let text = match &self.format {
            Format::Table => text(),
            Format::Json => format!("{values:#}\n"),
            Format::Template(template) => template.expand(values)? + "\n",
        };
        Ok(write!(self.io.out, "{text}")?)
    }
}
