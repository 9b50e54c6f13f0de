//! The gRPC services of a manager: the remote API for nodes and other managers, and the control socket for
//! local users.

use std::{path::Path, sync::Arc};

use skep_proto::{
    skep::{
        audit_server::AuditServer, backups_server::BackupsServer,
        checkpoints_server::CheckpointsServer, deploys_server::DeploysServer,
        explain_server::ExplainServer, exports_server::ExportsServer,
        forecast_server::ForecastServer, images_server::ImagesServer, jobs_server::JobsServer,
        kept_logs_server::KeptLogsServer, leadership_server::LeadershipServer,
        leases_server::LeasesServer, local_volumes_server::LocalVolumesServer,
        node_commands_server::NodeCommandsServer, node_server::NodeServer,
        overlays_server::OverlaysServer, raft_status_server::RaftStatusServer,
        rights_server::RightsServer, standbys_server::StandbysServer,
        surroundings_server::SurroundingsServer, takeover_server::TakeoverServer,
        task_access_server::TaskAccessServer, usage_history_server::UsageHistoryServer,
        usage_server::UsageServer,
    },
    v1::{
        ca_server::CaServer, control_server::ControlServer, dispatcher_server::DispatcherServer,
        health_server::HealthServer, log_broker_server::LogBrokerServer, logs_server::LogsServer,
        node_ca_server::NodeCaServer, resource_allocator_server::ResourceAllocatorServer,
        watch_server::WatchServer,
    },
};
use skep_proto_internal::{
    adoption::adoptions_server::AdoptionsServer,
    image_cache::image_caches_server::ImageCachesServer,
    inventory::volume_copies_server::VolumeCopiesServer,
    preflight::preflight_server::PreflightServer,
    reachability::reachability_server::ReachabilityServer, reply::NodeCallsServer,
    variables::variables_server::VariablesServer,
};
use skep_raft::{Raft, RaftService, Status as RaftStatus};
use skep_security::{PeerStream, Tls, control_incoming, tls_incoming};
use skep_store::Store;
use tokio::{
    net::{TcpListener, UnixListener},
    sync::watch,
};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tower::ServiceExt as _;

use super::Parts;
use crate::{
    audit::{self, AuditService, Trail},
    ca::{Ca, MAX_REQUEST_BYTES},
    control::Control,
    leadership::LeadershipService,
    node_commands::{CallService, CommandBroker},
    overlays::{MAX_REPORT_BYTES, Overlays},
    resource_allocator::ResourceAllocator,
    server::{
        Api, BoxedApi, Health, RaftStatusService, Treatment, Unlocked, WebLogin,
        admission::Admission,
        anonymous,
        audit::Auditor,
        barrier, callers,
        guard::{self, AllRights},
        large_streams,
        proxy::{LeaderProxy, Listener},
        resource_exhausted,
        rights::Rights,
        serve,
        services::Services,
        surroundings::SurroundingsService,
    },
    volumes,
    watch::Watch,
};

/// The services that a manager serves on its two listeners.
pub(super) struct Apis {
    tls: Tls,
    store: Store,
    status: watch::Receiver<RaftStatus>,
    reader: skep_raft::Reader,
    rights: Rights,
    pub trail: Trail,
    control: ControlServer<Control>,
    /// The other services that both listeners have.
    routes: Routes,
    cancel: CancellationToken,
}

impl Apis {
    pub(super) fn new(parts: &Parts, overlays: Overlays, raft_dir: &Path) -> std::io::Result<Self> {
        let Parts {
            raft,
            store,
            tls,
            dispatcher,
            log_broker,
            command_broker,
            cancel,
            ..
        } = parts;
        let (status, overlays) = (raft.status(), Arc::new(overlays));
        let state_dir = raft_dir.parent().unwrap_or(raft_dir);
        let trail = Trail::open(state_dir.join(audit::DIRECTORY))?;
        let ca = Ca::new(store.clone(), tls.clone());
        let seen = status.clone();
        let control = Control::new(store.clone(), move || seen.borrow().clone())
            .with_identity(tls.clone())
            .with_reports(overlays.reports.clone())
            .with_secret_drivers(parts.secret_drivers.clone());
        let raft_status = RaftStatusService::new(status.clone(), tls.clone());
        let watch = Watch::new(store.clone(), raft.reader(), cancel.clone());
        let routes = node_services(command_broker)
            .add_service(WatchServer::new(watch))
            .add_service(DispatcherServer::new(dispatcher.clone()))
            .add_service(LogsServer::new(log_broker.clone()))
            .add_service(LogBrokerServer::new(log_broker.clone()))
            .add_service(ExplainServer::new(control.clone()))
            .add_service(ResourceAllocatorServer::new(ResourceAllocator::new(
                store.clone(),
            )))
            .add_service(ForecastServer::new(control.clone()))
            .add_service(LeadershipServer::new(LeadershipService {
                raft: raft.clone(),
                store: store.clone(),
            }))
            .add_service(JobsServer::new(control.clone()))
            .add_service(VariablesServer::new(control.clone()))
            .add_service(TakeoverServer::new(control.clone()))
            .add_service(RaftStatusServer::new(raft_status))
            .add_service(SurroundingsServer::new(SurroundingsService {
                store: store.clone(),
                status: status.clone(),
                tls: tls.clone(),
                state_dir: state_dir.to_owned(),
            }))
            .add_service(RightsServer::new(AllRights))
            .add_service(AuditServer::new(AuditService {
                trail: trail.clone(),
                store: store.clone(),
                status: status.clone(),
                tls: tls.clone(),
            }))
            .add_service(
                OverlaysServer::from_arc(overlays.clone())
                    .max_decoding_message_size(MAX_REPORT_BYTES),
            )
            .add_service(CaServer::new(ca.clone()))
            .add_service(NodeCaServer::new(ca).max_decoding_message_size(MAX_REQUEST_BYTES));
        let routes = large_streams::assignments(routes, dispatcher.clone());
        Ok(Self {
            trail,
            tls: tls.clone(),
            store: store.clone(),
            status,
            reader: raft.reader(),
            rights: Rights::new(store.clone(), &parts.identity.cluster_id),
            control: ControlServer::new(control),
            routes: large_streams::table(routes, overlays),
            cancel: cancel.clone(),
        })
    }

    /// Ends streams of the remote API when their callers lose the right to them. Call this before
    /// [`Self::serve_remote`].
    pub(super) fn enforce_rights(&self) -> impl Future<Output = ()> + Send + use<> {
        self.rights.enforce()
    }

    /// Serves nodes and other managers until the manager stops.
    pub(super) fn serve_remote(
        &self,
        listener: TcpListener,
        raft: &Raft,
    ) -> impl Future<Output = ()> + Send + use<> {
        let health = Health::new(&[Health::RAFT]);
        health.set(Health::RAFT, true);
        let raft_service = RaftService::new(self.cancel.clone());
        raft_service.begin(raft);
        let (raft_server, membership_server, raft_stream_server) = raft_service.servers();
        let routes = self
            .routes
            .clone()
            .add_service(HealthServer::new(health))
            .add_service(raft_server)
            .add_service(membership_server)
            .add_service(raft_stream_server);
        let cluster_id = self.tls.current().identity().cluster_id.as_str().into();
        let admission = Admission::Certificate {
            cluster_id,
            store: self.store.clone(),
        };
        let services = self
            .rights
            .layer(Services::new(self.control.clone(), routes));
        let services = barrier::layer(self.reader.clone(), services);
        let services = anonymous::layer(self.proxy(Listener::Remote).layer(services));
        let service = admission
            .layer(self.auditor().layer(services))
            .map_response(resource_exhausted);
        let incoming = tls_incoming(listener, self.tls.clone());
        let runtime = raft.runtime();
        // Behind the calls of thousands of nodes, the answers of followers could be late enough to cost a leader its term.
        let treatment = move |stream: &mut PeerStream| {
            if stream.is_for_raft() && stream.move_to(&runtime).is_ok() {
                return Treatment::On(runtime.clone());
            }
            (stream.anonymous()).map_or(Treatment::Usual, Treatment::Anonymous)
        };
        serve(incoming, treatment, service, self.cancel.clone())
    }

    /// Returns the layers of the control socket, and those behind its guard.
    pub(super) fn control_layers(
        &self,
        web_login: Option<WebLogin>,
    ) -> (impl Api + use<>, BoxedApi) {
        let health = Health::new(&[Health::CONTROL_API]);
        health.set(Health::CONTROL_API, true);
        let routes = self
            .routes
            .clone()
            .add_service(HealthServer::new(health))
            .add_service(NodeServer::new(Unlocked { web_login }));
        let admission = Admission::Socket(self.tls.current().identity().clone());
        let services = Services::new(self.control.clone(), routes);
        let services = self
            .proxy(Listener::Socket)
            .layer(barrier::layer(self.reader.clone(), services));
        let unguarded = BoxedApi::new(admission.clone().layer(services.clone()));
        let services = guard::layer(self.store.clone(), self.status.clone(), services);
        let services = callers::layer(self.store.clone(), self.auditor().layer(services));
        (
            admission.layer(services).map_response(resource_exhausted),
            unguarded,
        )
    }

    /// Serves the control socket until the manager stops.
    pub(super) fn serve_control<S: Api>(
        &self,
        socket: UnixListener,
        layers: S,
    ) -> impl Future<Output = ()> + Send + use<S> {
        let incoming = control_incoming(socket, self.tls.clone());
        serve(incoming, |_| Treatment::Usual, layers, self.cancel.clone())
    }

    fn auditor(&self) -> Auditor {
        Auditor {
            store: self.store.clone(),
            trail: self.trail.clone(),
        }
    }

    fn proxy(&self, listener: Listener) -> LeaderProxy {
        LeaderProxy::new(
            listener,
            self.status.clone(),
            self.store.clone(),
            self.tls.clone(),
        )
    }
}

/// Returns the services that use the channel from the leader to the nodes.
pub(super) fn node_services(broker: &CommandBroker) -> Routes {
    Routes::default()
        .add_service(CheckpointsServer::new(broker.clone()))
        .add_service(NodeCommandsServer::new(broker.clone()))
        .add_service(NodeCallsServer::new(CallService {
            broker: broker.clone(),
            greet: volumes::greet,
        }))
        .add_service(LocalVolumesServer::new(broker.clone()))
        .add_service(
            TaskAccessServer::new(broker.clone())
                .max_decoding_message_size(crate::task_access::MAX_FRAME),
        )
        .add_service(VolumeCopiesServer::new(broker.clone()))
        .add_service(StandbysServer::new(broker.clone()))
        .add_service(LeasesServer::new(broker.clone()))
        .add_service(ExportsServer::new(broker.clone()))
        .add_service(ImagesServer::new(broker.clone()))
        .add_service(DeploysServer::new(broker.clone()))
        .add_service(ImageCachesServer::new(broker.clone()))
        .add_service(PreflightServer::new(broker.clone()))
        .add_service(ReachabilityServer::new(broker.clone()))
        .add_service(AdoptionsServer::new(broker.clone()))
        .add_service(UsageServer::new(broker.clone()))
        .add_service(UsageHistoryServer::new(broker.clone()))
        .add_service(KeptLogsServer::new(broker.clone()))
        .add_service(BackupsServer::new(broker.clone()))
}
