//! The shared parts of the commands for secrets and configs.

mod create;
mod inspect;
mod ls;
mod rm;
mod rotate;
mod update;

pub(crate) use create::{Data, NewPayload, named, print};
pub(crate) use inspect::Inspect;
pub(crate) use ls::Ls;
pub(crate) use rm::Rm;
pub(crate) use rotate::Rotate;
pub(crate) use update::Update;

use skep_client::Client;
use skep_proto::v1::{Annotations, ContainerSpec, Driver, Meta};

use crate::{Error, commands::list::Identified};

/// A secret or a config.
pub(crate) trait Payload: Identified + Sized {
    /// `secret` or `config`.
    const KIND: &'static str;

    fn meta(&self) -> Meta;
    fn annotations(&self) -> Annotations;
    /// The plugin that provides the data.
    fn driver(&self) -> Option<&Driver>;
    /// The template engine that expands the data on the nodes.
    fn templating(&self) -> Option<&Driver>;
    /// The data. It is empty for secrets, which managers never return.
    fn data(&self) -> &[u8];

    /// Finds an object by its ID, name or unique ID prefix.
    async fn find(client: &Client, wanted: &str) -> Result<Self, Error>;
    /// Reads the object with this full ID.
    async fn get(client: &Client, id: String) -> Result<Self, Error>;
    async fn list(client: &Client) -> Result<Vec<Self>, Error>;
    /// Replaces the annotations of this object.
    async fn update(self, client: &Client, annotations: Annotations) -> Result<Self, Error>;
    async fn remove(client: &Client, id: String) -> Result<(), Error>;
    /// Creates an object like this one with other data.
    async fn successor(
        &self,
        client: &Client,
        annotations: Annotations,
        data: Vec<u8>,
    ) -> Result<Self, Error>;
    /// Returns the IDs and names in the references of a container.
    fn references(container: &mut ContainerSpec) -> Vec<(&mut String, &mut String)>;
}

/// Implements [`Payload`] for secrets or configs. Their messages have different names and the same structure.
macro_rules! payload {
    ($object:ident, $kind:ident, $version:ident, $id:ident, |$this:ident| $driver:expr, $many:ident,
     $get:ident($get_request:ident), $list:ident($list_request:ident),
     $update:ident($update_request:ident), $remove:ident($remove_request:ident),
     $create:ident($create_request:ident), $name:ident) => {
        impl crate::commands::payload::Payload for $object {
            const KIND: &'static str = stringify!($kind);

            fn meta(&self) -> skep_proto::v1::Meta {
                *$object::meta(self)
            }

            fn annotations(&self) -> skep_proto::v1::Annotations {
                self.spec().annotations().clone()
            }

            fn driver(&self) -> Option<&skep_proto::v1::Driver> {
                let $this = self;
                $driver
            }

            fn templating(&self) -> Option<&skep_proto::v1::Driver> {
                self.spec().templating.as_ref()
            }

            fn data(&self) -> &[u8] {
                &self.spec().data
            }

            async fn find(client: &Client, wanted: &str) -> Result<Self, Error> {
                Ok(skep_client::lookup::$kind(client, wanted).await?)
            }

            async fn get(client: &Client, $id: String) -> Result<Self, Error> {
                let reply = client.control().$get($get_request { $id }).await?;
                $crate::commands::payload::present(Self::KIND, reply.into_inner().$kind)
            }

            async fn list(client: &Client) -> Result<Vec<Self>, Error> {
                let reply = client.control().$list($list_request::default()).await?;
                Ok(reply.into_inner().$many)
            }

            async fn update(
                self,
                client: &Client,
                annotations: skep_proto::v1::Annotations,
            ) -> Result<Self, Error> {
                let version = self.meta().version;
                let mut spec = self.spec.unwrap_or_default();
                spec.annotations = Some(annotations);
                let request = $update_request {
                    $id: self.id,
                    $version: version,
                    spec: Some(spec),
                };
                let reply = client.control().$update(request).await?;
                $crate::commands::payload::present(Self::KIND, reply.into_inner().$kind)
            }

            async fn remove(client: &Client, $id: String) -> Result<(), Error> {
                client.control().$remove($remove_request { $id }).await?;
                Ok(())
            }

            async fn successor(
                &self,
                client: &Client,
                annotations: skep_proto::v1::Annotations,
                data: Vec<u8>,
            ) -> Result<Self, Error> {
                let mut spec = self.spec().clone();
                spec.annotations = Some(annotations);
                spec.data = data.into();
                let request = $create_request { spec: Some(spec) };
                let reply = client.control().$create(request).await?;
                $crate::commands::payload::present(Self::KIND, reply.into_inner().$kind)
            }

            fn references(
                container: &mut skep_proto::v1::ContainerSpec,
            ) -> Vec<(&mut String, &mut String)> {
                let references = container.$many.iter_mut();
                references.map(|it| (&mut it.$id, &mut it.$name)).collect()
            }
        }
    };
}
pub(crate) use payload;

/// Declares the subcommands for secrets or configs. They differ in their texts and in the options of `create`.
macro_rules! verbs {
    ($command:ident of $object:ident { $create:literal: $new:ty, $inspect:literal, $ls:literal,
     $rm:literal, $rotate:literal, $update:literal }) => {
        #[doc = concat!("The verbs of `", stringify!($object), "`.")]
        #[derive(Debug, clap::Subcommand)]
        pub(crate) enum $command {
            #[doc = $create]
            Create($new),
            #[doc = $inspect]
            Inspect(crate::commands::payload::Inspect),
            #[doc = $ls]
            #[command(visible_alias = "list")]
            Ls(crate::commands::payload::Ls),
            #[doc = $rm]
            #[command(visible_alias = "remove")]
            Rm(crate::commands::payload::Rm),
            #[doc = $rotate]
            Rotate(crate::commands::payload::Rotate),
            #[doc = $update]
            Update(crate::commands::payload::Update),
        }

        impl $command {
            pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
                match self {
                    Self::Create(command) => create(command, session).await,
                    Self::Inspect(command) => command.run::<$object>(session).await,
                    Self::Ls(command) => command.run::<$object>(session).await,
                    Self::Rm(command) => command.run::<$object>(session).await,
                    Self::Rotate(command) => Box::pin(command.run::<$object>(session)).await,
                    Self::Update(command) => command.run::<$object>(session).await,
                }
            }
        }
    };
}
pub(crate) use verbs;

/// Returns the object of an answer. Fails if there is none.
pub(crate) fn present<T>(kind: &str, object: Option<T>) -> Result<T, Error> {
    object.ok_or_else(|| Error::answer(format!("no {kind}")))
}
