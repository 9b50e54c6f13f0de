//! `swarmctl service inspect`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::{Client, lookup};
use skep_proto::v1::GetServiceRequest;

use crate::{
    Error,
    commands::{
        Session,
        inspect::{InspectFlags, separate},
        show::fields,
        waits,
    },
};

/// Shows services.
#[derive(Debug, Args)]
pub(crate) struct Inspect {
    #[command(flatten)]
    flags: InspectFlags,
    /// IDs, names or unique ID prefixes of services
    #[arg(required = true, value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    services: Vec<String>,
    /// Also show the default values of settings that are not set
    #[arg(long)]
    defaults: bool,
}

impl Inspect {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        self.flags.apply(session);
        let client = session.connect().await?;
        for (index, name) in self.services.iter().enumerate() {
            separate(session, index)?;
            self.show(session, &client, name).await?;
        }
        Ok(())
    }

    async fn show(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        name: &str,
    ) -> Result<(), Error> {
        let mut service = lookup::service(client, name).await?;
        if self.defaults {
            let request = GetServiceRequest {
                service_id: service.id.clone(),
                insert_defaults: true,
            };
            let reply = client.control().get_service(request).await?.into_inner();
            service = reply.service.ok_or_else(|| Error::answer("no service"))?;
        }
        let waits = match &service.update_status {
            Some(_) if session.is_for_people() => {
                waits::of_service(client, &service.id).await?.update
            }
            _ => Vec::new(),
        };
        session.print_object(&service, |service| fields(service, &waits))
    }
}
