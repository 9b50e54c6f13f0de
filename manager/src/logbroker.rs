//! The log broker. It forwards logs of tasks from the nodes to clients.
//!
//! A client subscribes. The nodes with the selected tasks are notified, and each of them publishes
//! its logs on a separate stream. The module `subscriptions` does no I/O.
//! Messages pass through a bounded `queue` for each client. So a client that does not read slows
//! down only the nodes that publish for it.

mod listening;
mod publishing;
mod queue;
mod selection;
mod subscribing;
mod subscriptions;
#[cfg(test)]
mod tests;

use futures_util::stream::BoxStream;
use skep_proto::v1::{
    ListenSubscriptionsRequest, PublishLogsMessage, PublishLogsResponse, SubscribeLogsMessage,
    SubscribeLogsRequest, SubscriptionMessage, log_broker_server, logs_server,
};
use tonic::{Request, Response, Status, Streaming, async_trait};

pub(crate) use self::subscriptions::MAX_SUBSCRIPTIONS;
use self::subscriptions::Subscriptions;
use crate::{broker, dispatcher::caller};

/// The services `Logs` and `LogBroker`.
pub type LogBroker = broker::Broker<Subscriptions>;

type Term = broker::Term<Subscriptions>;

#[async_trait]
impl logs_server::Logs for LogBroker {
    type SubscribeLogsStream = BoxStream<'static, Result<SubscribeLogsMessage, Status>>;

    async fn subscribe_logs(
        &self,
        request: Request<SubscribeLogsRequest>,
    ) -> Result<Response<Self::SubscribeLogsStream>, Status> {
        let stream = subscribing::stream(self.term()?, request.into_inner())?;
        Ok(Response::new(stream))
    }
}

#[async_trait]
impl log_broker_server::LogBroker for LogBroker {
    type ListenSubscriptionsStream = BoxStream<'static, Result<SubscriptionMessage, Status>>;

    async fn listen_subscriptions(
        &self,
        request: Request<ListenSubscriptionsRequest>,
    ) -> Result<Response<Self::ListenSubscriptionsStream>, Status> {
        let (node_id, _) = caller(&request)?;
        Ok(Response::new(listening::stream(self.term()?, node_id)))
    }

    async fn publish_logs(
        &self,
        request: Request<Streaming<PublishLogsMessage>>,
    ) -> Result<Response<PublishLogsResponse>, Status> {
        let (node_id, _) = caller(&request)?;
        publishing::publish(self.term()?, node_id, request.into_inner()).await?;
        Ok(Response::new(PublishLogsResponse {}))
    }
}
