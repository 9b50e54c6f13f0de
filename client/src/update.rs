//! Updates a service that other clients may change at the same time.

use skep_proto::{
    v1::{GetServiceRequest, Service, UpdateServiceRequest},
    warnings,
};

use crate::{Client, Conflicts, Error};

/// The result of [`update_service`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Updated {
    /// The service with its new spec.
    pub service: Service,
    /// The warnings of the manager.
    pub warnings: Vec<String>,
}

/// Sends the update that `request` makes from a service. Repeats this with a new copy if another client has changed the
/// service meanwhile.
///
/// # Errors
/// Those of `request`, and those of the calls.
pub async fn update_service<F, E>(
    client: &Client,
    mut service: Service,
    request: impl Fn(Service) -> F,
) -> Result<Updated, E>
where
    F: Future<Output = Result<UpdateServiceRequest, E>>,
    E: From<Error>,
{
    let (mut control, mut conflicts) = (client.control(), Conflicts::default());
    let missing = || Error::Answer("no service".to_owned());
    loop {
        let again = GetServiceRequest {
            service_id: service.id.clone(),
            insert_defaults: false,
        };
        let request = request(service).await?;
        match control.update_service(request).await {
            Ok(reply) => {
                let warnings = warnings::read(reply.metadata());
                let service = reply.into_inner().service.ok_or_else(missing)?;
                return Ok(Updated { service, warnings });
            }
            Err(status) => conflicts.retry(status).await.map_err(Error::from)?,
        }
        let reply = control.get_service(again).await.map_err(Error::from)?;
        service = reply.into_inner().service.ok_or_else(missing)?;
    }
}
