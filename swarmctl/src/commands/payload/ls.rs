//! The `ls` subcommand for secrets and configs.

use clap::Args;
use skep_proto::Timestamp;

use super::Payload;
use crate::{
    Error,
    commands::{
        Session,
        list::{ListFlags, Properties, labels},
    },
    output::{Table, ago, natural},
};

/// The keys that `--filter` accepts.
const FILTERS: [&str; 3] = ["id", "name", "label"];

/// Lists secrets or configs, sorted by name.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    #[command(flatten)]
    list: ListFlags,
}

impl Ls {
    pub(crate) async fn run<P: Payload>(self, session: &mut Session<'_>) -> Result<(), Error> {
        self.list.check(&FILTERS)?;
        let client = session.connect().await?;
        let mut found = P::list(&client).await?;
        found.sort_by(|a, b| natural(&a.annotations().name, &b.annotations().name));
        self.list.retain(&mut found, |one| {
            let annotations = one.annotations();
            let mut properties: Properties = vec![
                ("id", one.id().to_owned()),
                ("name", annotations.name.clone()),
            ];
            labels(&mut properties, "label", &annotations.labels);
            properties
        });
        self.list
            .print(session, &found, |found| table(&self.list, found))
    }
}

fn table<P: Payload>(list: &ListFlags, found: &[P]) -> Table {
    let now = jiff::Timestamp::now();
    let when = |then: Option<&Timestamp>| then.and_then(|then| ago(then, now));
    let mut table = Table::new(["ID", "NAME", "DRIVER", "CREATED", "UPDATED"]);
    for one in found {
        let meta = one.meta();
        table.row([
            list.id(one.id()).to_owned(),
            one.annotations().name,
            one.driver()
                .map_or_else(String::new, |driver| driver.name.clone()),
            when(meta.created_at.as_ref()).unwrap_or_default(),
            when(meta.updated_at.as_ref()).unwrap_or_default(),
        ]);
    }
    table
}
