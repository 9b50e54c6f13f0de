//! `swarmctl network share`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::{lookup, resources};
use skep_model::{labels::STACK, overlay::OVERLAY, rights::Stacks};
use skep_proto::skep::SharedNetwork;
use skep_stack::state::all_services;

use crate::{Error, commands::Session};

/// The largest number of stacks and patterns of one network.
const MAX_STACKS: usize = 256;

/// Let the deployers of other stacks attach their services to a network, and list those stacks
#[derive(Debug, Args)]
pub(crate) struct Share {
    /// Name or ID
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    network: String,
    /// Names, or patterns such as 'shop-pr-*'
    #[arg(value_name = "STACK")]
    stacks: Vec<Stacks>,
    /// End the sharing with these stacks
    #[arg(long, requires = "stacks")]
    remove: bool,
}

impl Share {
    pub(super) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let network = lookup::network(&client, &self.network).await?;
        if super::driver(&network) != OVERLAY || network.spec().ingress {
            return Err(Error::Usage(
                "only an overlay network of services can be shared".to_owned(),
            ));
        }
        let (named, mut problem) = (
            Vec::from_iter(self.stacks.iter().map(Stacks::to_string)),
            None,
        );
        let change = |shared: &mut SharedNetwork| {
            let unknown = named
                .iter()
                .find(|name| self.remove && !shared.stacks.contains(name));
            problem = unknown.map(|name| format!("the network is not shared with {name}"));
            shared.stacks.retain(|name| !named.contains(name));
            shared
                .stacks
                .extend(named.iter().filter(|_| !self.remove).cloned());
            if shared.stacks.len() > MAX_STACKS {
                problem = Some(format!(
                    "a network can be shared with {MAX_STACKS} stacks; use a pattern"
                ));
            }
            problem.is_none() && !named.is_empty()
        };
        let shared = resources::change_if(&client, &network.id, None, change).await?;
        problem.map_or(Ok(()), |problem| Err(Error::Usage(problem)))?;
        shared
            .stacks
            .iter()
            .try_for_each(|name| writeln!(session.io.out, "{name}"))?;
        let has_lost = |stack: &String| {
            self.remove
                && self.stacks.iter().any(|stacks| stacks.contains(stack))
                && !Stacks::read(&shared.stacks).any(|stacks| stacks.contains(stack))
        };
        for service in all_services(&client, None).await? {
            let (spec, annotations) = (service.spec(), service.spec().annotations());
            if annotations.labels.get(STACK).is_some_and(has_lost)
                && spec
                    .task()
                    .networks
                    .iter()
                    .any(|own| own.target == network.id)
            {
                let (name, network) = (&annotations.name, &network.spec().annotations().name);
                session.print_warnings(&[format!(
                    "{name} stays in the network, and its deployers cannot change it until you run `swarmctl service update --network-rm {network} {name}`"
                )])?;
            }
        }
        Ok(())
    }
}
