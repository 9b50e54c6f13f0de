//! `swarmctl cluster ls`. It exists for compatibility with SwarmKit's `swarmctl`.

use clap::Args;
use skep_proto::v1::{Cluster, ListClustersRequest};

use crate::{
    Error,
    commands::{Session, list::ListFlags},
    output::Table,
};

/// Lists clusters. There is only one.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    #[command(flatten)]
    list: ListFlags,
}

impl Ls {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let name = |cluster: &Cluster| cluster.spec().annotations().name.clone();
        self.list.check(&["id", "name"])?;
        let client = session.connect().await?;
        let request = ListClustersRequest::default();
        let reply = client.control().list_clusters(request).await?;
        let mut clusters = reply.into_inner().clusters;
        self.list.retain(&mut clusters, |cluster| {
            vec![("id", cluster.id.clone()), ("name", name(cluster))]
        });
        self.list.print(session, &clusters, |clusters| {
            let mut table = Table::new(["ID", "NAME"]);
            for cluster in clusters {
                table.row([self.list.id(&cluster.id).to_owned(), name(cluster)]);
            }
            table
        })
    }
}
