//! Changes of services.

use futures_util::TryFutureExt as _;
use skep_model::{
    labels::STACK, reason::Conflict, resource, rights::Level, schedule::has_seen_spec, team,
};
use skep_orchestrator::networks::conflicts::Hosts;
use skep_proto::{
    skep::{
        CheckDeployRequest, CheckDeployResponse, ClusterImage, ForecastServiceRequest,
        ForecastServiceResponse, ListNetworkReportsRequest, RunJobRequest, StackRevision,
        forecast_client::ForecastClient, forecast_service_request::Change,
        overlays_client::OverlaysClient, stack_revision::Outcome,
    },
    v1::{update_service_request::Rollback, *},
};
use tonic::{Code, Response, Status};

use super::{
    Guard, denied,
    facts::{Facts, Named},
    neighbours,
    sight::Owned as _,
};
use crate::overlays;

impl Guard {
    pub(super) async fn facts(&self, stack: &str) -> Result<Facts, Status> {
        Box::pin(self.read_facts(stack)).await
    }

    async fn read_facts(&self, stack: &str) -> Result<Facts, Status> {
        macro_rules! named {
            ($list:ident($request:expr).$objects:ident) => {
                async {
                    let found = self.control().$list($request).await?.into_inner().$objects;
                    Ok(Vec::from_iter(found.into_iter().map(|object| Named {
                        annotations: object.spec().annotations().clone(),
                        id: object.id,
                    })))
                }
            };
        }
        let (mut secrets, mut configs) =
            (ListSecretsRequest::default(), ListConfigsRequest::default());
        secrets
            .filters
            .get_or_insert_default()
            .labels
            .insert(STACK.to_owned(), stack.to_owned());
        configs
            .filters
            .get_or_insert_default()
            .labels
            .insert(STACK.to_owned(), stack.to_owned());
        let mut control = self.control();
        let (services, networks, secrets, configs, images) = tokio::try_join!(
            control
                .list_services(ListServicesRequest::default())
                .map_ok(Response::into_inner),
            named!(list_networks(ListNetworksRequest::default()).networks),
            named!(list_secrets(secrets).secrets),
            named!(list_configs(configs).configs),
            self.stored::<ClusterImage>(""),
        )?;
        Ok(Facts {
            stack: stack.to_owned(),
            services: services.services,
            networks,
            secrets,
            configs,
            images: images
                .iter()
                .filter_map(|found| resource::read(found).ok())
                .collect(),
            snapshot: self.shared.store.snapshot(),
        })
    }

    /// Returns the leader's records of a kind whose names begin with `start`.
    pub(super) async fn stored<K: resource::Kind>(
        &self,
        start: &str,
    ) -> Result<Vec<Resource>, Status> {
        let filters = Some(list_resources_request::Filters {
            name_prefixes: vec![resource::name::<K>(start)],
            kind: K::NAME.to_owned(),
            ..Default::default()
        });
        Ok(self
            .control()
            .list_resources(ListResourcesRequest { filters })
            .await?
            .into_inner()
            .resources)
    }

    async fn hosts(&self) -> Result<Hosts, Status> {
        let mut client =
            OverlaysClient::new(self.inner.clone()).max_decoding_message_size(usize::MAX);
        let reports = match client
            .list_network_reports(ListNetworkReportsRequest {})
            .await
        {
            // An engine leads.
            Err(status) if status.code() == Code::Unimplemented => Vec::new(),
            answer => answer?.into_inner().reports,
        };
        Ok(Hosts {
            reports: reports.into_iter().map(Into::into).collect(),
            manager_ports: overlays::manager_ports(&self.shared.status.borrow().members).collect(),
        })
    }

    /// Checks a spec that replaces that of `stored`, apart from the limits of the stack, and completes it.
    pub(super) async fn admit(
        &self,
        facts: &Facts,
        spec: &mut ServiceSpec,
        stored: Option<&Service>,
    ) -> Result<(), Status> {
        let old = stored.map(Service::spec);
        facts.check_rights(spec).map_err(denied)?;
        // A failed update can roll back to the present spec.
        old.map_or(Ok(()), |old| facts.check_stored(old, "update this service"))
            .map_err(denied)?;
        facts.restore_login(spec, stored);
        facts.pin_image(spec, old).map_err(denied)?;
        facts.check_shared_networks(spec, old).map_err(denied)?;
        if self.rights().user().is_some() || facts.has_proxy() {
            facts.check_proxies(spec, old).map_err(denied)?;
        }
        if self.rights().user().is_some() {
            facts.check_published(spec, old).map_err(denied)?;
        }
        if neighbours::new_ports(spec, old).count() > 0 {
            let hosts = self.hosts().await?;
            facts.check_ports(spec, old, &hosts).map_err(denied)?;
        }
        Ok(())
    }

    async fn admit_new(&self, request: &mut CreateServiceRequest) -> Result<(), Status> {
        let spec = request.spec.get_or_insert_default();
        let facts = self.facts(&self.claim_new(spec.annotations_mut())?).await?;
        self.admit(&facts, spec, None).await?;
        facts.check_limits(&[spec], &[]).map_err(denied)
    }

    async fn admit_update(&self, request: &mut UpdateServiceRequest) -> Result<(), Status> {
        self.require_any(Level::Deployer)?;
        let seen = self.service(request.service_id.clone()).await?;
        let is_rollback = request.rollback() == Rollback::Previous;
        let spec = request.spec.get_or_insert_default();
        let facts = self
            .facts(&self.keep_stack(seen.labels(), spec.annotations_mut())?)
            .await?;
        // The leader refuses the update if the spec changes after this check.
        let is_current = |stored: &&Service| {
            stored.id == seen.id
                && request
                    .service_version
                    .is_some_and(|version| has_seen_spec(stored, version))
        };
        let stored = facts
            .own_services()
            .find(is_current)
            .ok_or_else(|| Status::unknown(Conflict::Version.text()))?;
        self.admit(&facts, spec, Some(stored)).await?;
        let mut previous = stored.previous_spec.clone().filter(|_| is_rollback);
        if let Some(previous) = &mut previous {
            facts
                .check_stored(previous, "update this service")
                .map_err(denied)?;
            self.admit(&facts, previous, Some(stored)).await?;
        }
        facts
            .check_limits(&[previous.as_ref().unwrap_or(spec)], &[])
            .map_err(denied)
    }

    pub(super) async fn create_service(
        &self,
        mut request: CreateServiceRequest,
    ) -> Result<Response<CreateServiceResponse>, Status> {
        self.require_any(Level::Deployer)?;
        let _alone = self.shared.changing.lock().await;
        self.admit_new(&mut request).await?;
        let mut answer = self.control().create_service(request).await?;
        answer
            .get_mut()
            .service
            .take_if(|service| !service.show(&self.sight()));
        Ok(answer)
    }

    pub(super) async fn update_service(
        &self,
        mut request: UpdateServiceRequest,
    ) -> Result<Response<UpdateServiceResponse>, Status> {
        self.require_any(Level::Deployer)?;
        let _alone = self.shared.changing.lock().await;
        self.admit_update(&mut request).await?;
        let mut answer = self.control().update_service(request).await?;
        answer
            .get_mut()
            .service
            .take_if(|service| !service.show(&self.sight()));
        Ok(answer)
    }

    pub(super) async fn forecast_service(
        &self,
        mut request: ForecastServiceRequest,
    ) -> Result<Response<ForecastServiceResponse>, Status> {
        match &mut request.change {
            _ if self.rights().may(Level::Reader, None) => {}
            Some(Change::Create(create)) => self.admit_new(create).await?,
            Some(Change::Update(update)) => self.admit_update(update).await?,
            None => self.require_any(Level::Deployer)?,
        }
        let mut client =
            ForecastClient::new(self.inner.clone()).max_decoding_message_size(usize::MAX);
        client.forecast_service(request).await
    }

    /// A deployer removes only the job of `swarmctl run`, and what a deploy replaces or prunes.
    pub(super) async fn check_removal(&self, request: RemoveServiceRequest) -> Result<(), Status> {
        self.require_any(Level::Deployer)?;
        let service = self.service(request.service_id).await?;
        let stack = self.require_for(Level::Deployer, service.labels())?;
        let Err(refusal) = self.require(Level::Admin, Some(stack)) else {
            return Ok(());
        };
        let revisions = self.stored::<StackRevision>(&format!("{stack}/")).await?;
        let revisions = revisions
            .iter()
            .filter_map(|found| resource::read::<StackRevision>(found).ok());
        let is_deploying = revisions
            .max_by_key(|revision| revision.number)
            .is_some_and(|last| last.outcome() == Outcome::Unfinished);
        if !is_deploying && !team::is_one_off(&service.spec().annotations().name) {
            return Err(refusal);
        }
        self.facts(stack)
            .await?
            .check_stored(service.spec(), "remove this service")
            .map_err(denied)
    }

    pub(super) async fn check_run(&self, request: RunJobRequest) -> Result<(), Status> {
        self.require_any(Level::Deployer)?;
        let job = self.service(request.service_id).await?;
        let facts = self
            .facts(self.require_for(Level::Deployer, job.labels())?)
            .await?;
        facts
            .check_stored(job.spec(), "run this job")
            .and_then(|()| facts.check_stored_image(job.spec()))
            .map_err(denied)
    }

    pub(super) async fn check_deploy(
        &self,
        mut request: CheckDeployRequest,
    ) -> Result<CheckDeployResponse, Status> {
        self.require(Level::Deployer, Some(&request.stack))?;
        let mut facts = self.facts(&request.stack).await?;
        let about = |name: &str, status: Status| {
            Status::new(status.code(), format!("{name}: {}", status.message()))
        };
        let new = |annotations: &Annotations, checked: Result<(), String>| {
            let mut annotations = annotations.clone();
            let claimed = self
                .claim_new(&mut annotations)
                .and(checked.map_err(denied));
            claimed.map_err(|status| about(&annotations.name, status))?;
            let id = format!("new {}", annotations.name);
            Ok::<_, Status>(Named { id, annotations })
        };
        for spec in &request.networks {
            let name = &spec.annotations().name;
            if facts.networks.iter().any(|stored| {
                stored.annotations.name.eq_ignore_ascii_case(name)
                    && !facts.owns(&stored.annotations)
            }) {
                return Err(denied(format!(
                    "the network {name} exists outside of the stack; give yours another `name` in the file"
                )));
            }
            facts
                .networks
                .push(new(spec.annotations(), team::check_network(spec))?);
        }
        for spec in &request.secrets {
            facts
                .secrets
                .push(new(spec.annotations(), team::check_secret(spec))?);
        }
        for spec in &request.configs {
            facts
                .configs
                .push(new(spec.annotations(), team::check_config(spec))?);
        }
        let is_admin = self.rights().may(Level::Admin, Some(&facts.stack));
        for service in request
            .removed_services
            .iter()
            .filter_map(|name| facts.service(name))
            .filter(|_| !is_admin)
        {
            let checked = facts
                .check_stored(service.spec(), "remove this service")
                .map_err(denied);
            checked.map_err(|status| about(&service.spec().annotations().name, status))?;
        }
        for spec in &mut request.services {
            *spec = facts.with_ids(std::mem::take(spec));
            let (name, stored) = (
                spec.annotations().name.clone(),
                facts.service(&spec.annotations().name),
            );
            stored.map_or_else(|| new(spec.annotations(), Ok(())).map(drop), |_| Ok(()))?;
            self.admit(&facts, spec, stored)
                .await
                .map_err(|status| about(&name, status))?;
        }
        facts
            .check_limits(
                &Vec::from_iter(&request.services),
                &request.removed_services,
            )
            .map_err(denied)?;
        Ok(CheckDeployResponse { is_limited: true })
    }
}
