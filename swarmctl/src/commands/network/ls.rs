//! `swarmctl network ls`.

use clap::Args;
use skep_proto::v1::{ListNetworksRequest, Network};

use super::{driver, subnets};
use crate::{
    Error,
    commands::{
        Session,
        list::{ListFlags, Properties, labels},
    },
    output::{Table, ago, natural},
};

/// The keys that `--filter` accepts.
const FILTERS: [&str; 4] = ["id", "name", "label", "driver"];

/// Lists networks by name.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    #[command(flatten)]
    list: ListFlags,
}

impl Ls {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        self.list.check(&FILTERS)?;
        let client = session.connect().await?;
        let request = ListNetworksRequest::default();
        let reply = client.control().list_networks(request).await?;
        let mut networks = reply.into_inner().networks;
        networks.sort_by(|a, b| natural(name(a), name(b)));
        self.list.retain(&mut networks, |network| {
            let mut properties: Properties = vec![
                ("id", network.id.clone()),
                ("name", name(network).to_owned()),
                ("driver", driver(network).to_owned()),
            ];
            let annotations = network.spec().annotations();
            labels(&mut properties, "label", &annotations.labels);
            properties
        });
        self.list
            .print(session, &networks, |networks| table(&self.list, networks))
    }
}

fn name(network: &Network) -> &str {
    &network.spec().annotations().name
}

fn table(list: &ListFlags, networks: &[Network]) -> Table {
    let now = jiff::Timestamp::now();
    let mut table = Table::new(["ID", "NAME", "DRIVER", "SUBNETS", "CREATED"]);
    for network in networks {
        let subnets = subnets(network).iter();
        let subnets: Vec<_> = subnets.map(|config| config.subnet.as_str()).collect();
        let created = network.meta().created_at.as_ref();
        table.row([
            list.id(&network.id).to_owned(),
            name(network).to_owned(),
            driver(network).to_owned(),
            subnets.join(", "),
            created.and_then(|then| ago(then, now)).unwrap_or_default(),
        ]);
    }
    table
}
