//! A leader without Raft and listeners, for the simulator.

use std::{future::pending, sync::Arc};

use futures_util::{FutureExt as _, future::BoxFuture};
use skep_proto::{
    skep::{
        explain_server::ExplainServer, forecast_server::ForecastServer,
        raft_status_server::RaftStatusServer, rights_server::RightsServer,
    },
    v1::{control_server::ControlServer, dispatcher_server::DispatcherServer},
};
use skep_security::Tls;
use skep_store::Store;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use super::apis::node_services;
use crate::{
    control::Control,
    dispatcher::Dispatcher,
    leader::{Founding, Leader},
    logbroker::LogBroker,
    node_commands::CommandBroker,
    roles::Group,
    server::{RaftStatusService, guard::AllRights},
};

struct FixedMembers;

impl Group for FixedMembers {
    fn remove(&self, _: u64) -> BoxFuture<'_, Result<(), skep_raft::Error>> {
        pending().boxed()
    }
}

/// Runs all tasks of a leader until `cancel` is cancelled. Returns its services, without authorization.
pub fn lead(
    store: Store,
    tls: Tls,
    founding: Founding,
    raft: skep_raft::Status,
    cancel: CancellationToken,
) -> Routes {
    let (members, status) = (
        watch::Sender::new(raft.members.clone()),
        watch::Sender::new(raft.clone()),
    );
    let identity = tls.current().identity().clone();
    let control = Control::new(store.clone(), move || raft.clone());
    let leader = Leader {
        dispatcher: Dispatcher::new(
            store.clone(),
            members.subscribe(),
            &identity.node_id,
            Default::default(),
        ),
        log_broker: LogBroker::new(store.clone()),
        command_broker: CommandBroker::new(store.clone()),
        founding: Some(founding),
        status: status.subscribe(),
        group: Arc::new(FixedMembers),
        routes: Default::default(),
        tls: tls.clone(),
        identity,
        store,
    };
    let routes = node_services(&leader.command_broker)
        .add_service(DispatcherServer::new(leader.dispatcher.clone()))
        .add_service(ControlServer::new(control.clone()))
        .add_service(ExplainServer::new(control.clone()))
        .add_service(ForecastServer::new(control))
        .add_service(RightsServer::new(AllRights))
        .add_service(RaftStatusServer::new(RaftStatusService::new(
            status.subscribe(),
            tls,
        )));
    tokio::spawn(async move {
        let _open = (members, status);
        Box::pin(leader.run(cancel)).await;
    });
    routes
}
