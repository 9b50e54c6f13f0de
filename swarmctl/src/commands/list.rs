//! The code that all list commands share: filters, quiet output and full IDs.

use std::str::FromStr;

use clap::Args;
use skep_proto::skep::{Checkpoint, LocalVolume};

use super::Session;
use crate::{
    Error,
    output::{Described, Format, Table, short_id},
};

/// The flags of a command that lists objects.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ListFlags {
    #[command(flatten)]
    filters: FilterFlags,
    /// Do not shorten IDs
    #[arg(long)]
    pub no_trunc: bool,
    /// Print IDs only
    #[arg(short, long)]
    pub quiet: bool,
}

/// The `--filter` flag.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct FilterFlags {
    /// Only show objects with this property, such as name=web. If a property is repeated, any of its values may match.
    /// Labels must all match
    #[arg(short, long = "filter", value_name = "KEY=VALUE")]
    filters: Vec<Filter>,
}

/// A condition for an object.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Filter {
    key: String,
    value: String,
}

impl FromStr for Filter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('=') {
            Some((key, value)) if !key.is_empty() => Ok(Self {
                key: key.trim().to_lowercase(),
                value: value.trim().to_owned(),
            }),
            _ => Err("expected KEY=VALUE, such as name=web".to_owned()),
        }
    }
}

/// The properties of an object for filters: pairs of a key and a value. A key can have several values.
pub(crate) type Properties = Vec<(&'static str, String)>;

/// Adds labels to the properties of an object.
pub(crate) fn labels<'a>(
    properties: &mut Properties,
    key: &'static str,
    labels: impl IntoIterator<Item = (&'a String, &'a String)>,
) {
    let labels = labels.into_iter();
    properties.extend(labels.map(|(name, value)| (key, format!("{name}={value}"))));
}

/// An object with an ID.
pub(crate) trait Identified: Described {
    fn id(&self) -> &str;
}

macro_rules! identified {
    ($($object:ident),*) => {$(
        impl Identified for skep_proto::v1::$object {
            fn id(&self) -> &str {
                &self.id
            }
        }
    )*};
}

identified!(
    Service, Node, Task, Network, Secret, Config, Volume, Cluster
);

/// Commands name a checkpoint by its task and its name.
impl Identified for Checkpoint {
    fn id(&self) -> &str {
        &self.name
    }
}

impl Identified for LocalVolume {
    fn id(&self) -> &str {
        &self.name
    }
}

impl FilterFlags {
    /// Checks that all filters use one of `keys`. Call this before connecting to a manager.
    pub(crate) fn check(&self, keys: &[&str]) -> Result<(), Error> {
        let unknown = self.filters.iter().find(|it| !keys.contains(&&*it.key));
        unknown.map_or(Ok(()), |filter| {
            let (key, keys) = (&filter.key, keys.join(", "));
            let text = format!("there is no filter {key:?} here; use one of {keys}");
            Err(Error::Usage(text))
        })
    }

    /// Whether an object with these properties passes.
    pub(crate) fn passes(&self, properties: &Properties) -> bool {
        let is_met = |filter: &Filter| {
            let mut values = properties.iter().filter(|(key, _)| *key == filter.key);
            values.any(|(key, value)| matches(key, &filter.value, value))
        };
        self.filters.iter().all(|filter| {
            let mut same = self.filters.iter().filter(|other| other.key == filter.key);
            match is_label(&filter.key) {
                true => is_met(filter),
                false => same.any(is_met),
            }
        })
    }
}

impl ListFlags {
    /// Checks that all filters use one of `keys`. Call this before connecting to a manager.
    pub(crate) fn check(&self, keys: &[&str]) -> Result<(), Error> {
        self.filters.check(keys)
    }

    /// Removes the objects that do not pass the filters.
    pub(crate) fn retain<T>(&self, objects: &mut Vec<T>, properties: impl Fn(&T) -> Properties) {
        if !self.filters.filters.is_empty() {
            objects.retain(|object| self.filters.passes(&properties(object)));
        }
    }

    /// Returns the ID as it is shown.
    pub(crate) fn id<'i>(&self, id: &'i str) -> &'i str {
        match self.no_trunc {
            true => id,
            false => short_id(id),
        }
    }

    /// Prints the objects as IDs or JSON if the user asked for that. Otherwise prints nothing and returns `false`.
    pub(crate) fn print_plain<T: Identified>(
        &self,
        session: &mut Session<'_>,
        objects: &[T],
    ) -> Result<bool, Error> {
        if self.quiet {
            for object in objects {
                writeln!(session.io.out, "{}", object.id())?;
            }
            return Ok(true);
        }
        if session.format == Format::Json {
            session.print_lines(objects)?;
            return Ok(true);
        }
        Ok(false)
    }

    /// Prints objects as IDs, as JSON, or as the table that `table` returns.
    pub(crate) fn print<T: Identified>(
        &self,
        session: &mut Session<'_>,
        objects: &[T],
        table: impl FnOnce(&[T]) -> Table,
    ) -> Result<(), Error> {
        match self.print_plain(session, objects)? {
            true => Ok(()),
            false => session.print_table(&table(objects)),
        }
    }
}

fn is_label(key: &str) -> bool {
    key.ends_with("label")
}

/// Whether the value of a property matches a filter. As in Docker, names and IDs match by prefix. A label filter
/// without a value matches any value.
fn matches(key: &str, wanted: &str, value: &str) -> bool {
    match key {
        "id" | "name" | "node" | "service" | "task" => value.starts_with(wanted),
        key if is_label(key) && !wanted.contains('=') => value
            .split_once('=')
            .is_some_and(|(name, _)| name == wanted),
        _ => value.eq_ignore_ascii_case(wanted),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(filters: &[&str]) -> FilterFlags {
        let filters = filters.iter().map(|filter| filter.parse().unwrap());
        FilterFlags {
            filters: filters.collect(),
        }
    }

    #[test]
    fn filters_with_the_same_key_are_alternatives_but_labels_are_not() {
        let mut web: Properties = vec![
            ("id", "abc".to_owned()),
            ("name", "web".to_owned()),
            ("mode", "replicated".to_owned()),
        ];
        let all = [("tier", "front"), ("team", "a")];
        let all = all.map(|(key, value)| (key.to_owned(), value.to_owned()));
        labels(
            &mut web,
            "label",
            all.iter().map(|(key, value)| (key, value)),
        );
        for (filters, passes) in [
            (&["name=we"][..], true),
            (&["name=eb"], false),
            (&["name=api", "name=web"], true),
            (&["name=web", "mode=global"], false),
            (&["mode=Replicated"], true),
            (&["label=tier"], true),
            (&["label=tier=front", "label=team=a"], true),
            (&["label=tier=front", "label=team=b"], false),
            (&["label=tie"], false),
            (&["id=ab"], true),
            (&[], true),
        ] {
            assert_eq!(flags(filters).passes(&web), passes, "{filters:?}");
        }
    }

    #[test]
    fn an_unknown_filter_is_an_error_that_names_the_others() {
        let error = flags(&["nam=web"]).check(&["id", "name"]).unwrap_err();
        let text = "there is no filter \"nam\" here; use one of id, name";
        assert_eq!(error.to_string(), text);
        assert!("name".parse::<Filter>().is_err());
        assert!("=web".parse::<Filter>().is_err());
    }
}
