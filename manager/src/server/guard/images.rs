//! Images. All that a caller with limits pushes gets a name of its stack.

use skep_model::{
    cluster_image::{self, id},
    image::Reference,
    resource,
    rights::Level,
    team, upload,
};
use skep_proto::{
    skep::{
        ClusterImage, CreateImageRequest, DescribeImageRequest, ImageFacts, PlanImageRequest,
        PlanImageResponse, RemoveImageRequest, RemoveImageResponse, deploys_client::DeploysClient,
        images_client::ImagesClient,
    },
    v1::Service,
};
use tonic::Status;

use super::{
    Guard, denied, facts,
    objects::not_found,
    sight::{HIDDEN, Owned as _},
    stack_of,
};

impl Guard {
    /// Returns the whole name of an image of the caller.
    fn own_name(&self, name: &str) -> Result<String, Status> {
        self.require_any(Level::Deployer)?;
        match (
            cluster_image::owner(name),
            self.rights().only_stack(Level::Deployer),
        ) {
            (Some((stack, _)), _) => self
                .require(Level::Deployer, Some(stack))
                .map(|()| name.to_owned()),
            (None, Some(stack)) => Ok(cluster_image::in_stack(stack, name)),
            (None, None) => Err(denied("name one of your stacks with --stack")),
        }
    }

    async fn stored_image(&self, image_id: &str) -> Result<Option<ClusterImage>, Status> {
        let found = self.stored::<ClusterImage>(image_id).await?;
        let mut found = found
            .iter()
            .filter_map(|found| resource::read::<ClusterImage>(found).ok());
        Ok(found.find(|image| id(image) == image_id))
    }

    /// A push replaces the layers of a stored image with the same ID, for all who use it. So it must not change them.
    async fn admit_image(&self, image: &mut ClusterImage) -> Result<(), Status> {
        self.require_any(Level::Deployer)?;
        image.names = image
            .names
            .iter()
            .map(|name| self.own_name(name))
            .collect::<Result<_, _>>()?;
        cluster_image::check(image).map_err(Status::invalid_argument)?;
        let all = self.stored::<ClusterImage>("").await?;
        let all = all
            .iter()
            .filter_map(|found| resource::read::<ClusterImage>(found).ok());
        let (mut same, others): (Vec<_>, Vec<_>) = all.partition(|other| id(other) == id(image));
        // Nodes know an image for several processors by the ID of its part.
        let own = cluster_image::parts(image);
        let is_rival = |theirs: ClusterImage| {
            own.iter()
                .any(|part| id(part) == id(&theirs) && part.blobs != theirs.blobs)
        };
        if others.iter().flat_map(cluster_image::parts).any(is_rival) {
            return Err(denied(team::needs_admin(
                "the ID of a stored image for other layers; add a LABEL to the image",
            )));
        }
        let Some(stored) = same.pop() else {
            return Ok(());
        };
        let is_same = (&stored.blobs, &stored.architecture) == (&image.blobs, &image.architecture);
        // Only its stack can know the ID of an upload, and a lost image harms nobody further.
        if is_same
            || upload::is_upload(image) && upload::is_upload(&stored)
            || stored.node_ids.is_empty()
        {
            return Ok(());
        }
        if !self.sight().can_run(&stored) {
            return Err(denied(team::needs_admin(
                "the ID of another stack's image for other layers; add a LABEL to the image",
            )));
        }
        (image.blobs, image.architecture) = (stored.blobs, stored.architecture);
        Ok(())
    }

    pub(super) async fn plan_image(
        &self,
        mut request: PlanImageRequest,
    ) -> Result<PlanImageResponse, Status> {
        self.admit_image(request.image.get_or_insert_default())
            .await?;
        Ok(ImagesClient::new(self.inner.clone())
            .plan_image(request)
            .await?
            .into_inner())
    }

    pub(super) async fn create_image(
        &self,
        mut request: CreateImageRequest,
    ) -> Result<ClusterImage, Status> {
        self.admit_image(request.image.get_or_insert_default())
            .await?;
        Ok(ImagesClient::new(self.inner.clone())
            .create_image(request)
            .await?
            .into_inner())
    }

    pub(super) async fn remove_image(
        &self,
        request: RemoveImageRequest,
    ) -> Result<RemoveImageResponse, Status> {
        let name = self.own_name(&request.name)?;
        let removed = ImagesClient::new(self.inner.clone())
            .remove_image(RemoveImageRequest { name })
            .await?;
        // The text can name another stack with the same image.
        let kept_for = if removed.get_ref().kept_for.is_empty() {
            ""
        } else {
            "a task or a revision"
        };
        Ok(RemoveImageResponse {
            kept_for: kept_for.to_owned(),
        })
    }

    /// A node looks the image up, as it would for a task of the caller.
    pub(super) async fn describe_image(
        &self,
        mut request: DescribeImageRequest,
    ) -> Result<ImageFacts, Status> {
        self.require_any(Level::Deployer)?;
        let parsed = Reference::parse(&request.reference);
        if cluster_image::parse(&request.reference).is_some() {
            let stored = self
                .stored_image(parsed.and_then(|parsed| parsed.digest).unwrap_or("none"))
                .await?;
            if !stored.is_some_and(|image| self.sight().can_run(&image)) {
                return Err(not_found("image", &request.reference));
            }
        }
        if team::images::digits(&request.reference).is_some() {
            let stored = self.stored::<ClusterImage>("").await?;
            let images = Vec::from_iter(
                stored
                    .iter()
                    .filter_map(|found| resource::read::<ClusterImage>(found).ok()),
            );
            if !team::images::is_allowed(&request.reference, &images, |image| {
                self.sight().can_run(image)
            }) {
                return Err(not_found("image", &request.reference));
            }
        }
        if request.registry_auth == HIDDEN {
            let snapshot = self.shared.store.snapshot();
            let own = snapshot.all::<Service>().filter(|service| {
                self.rights()
                    .may(Level::Deployer, stack_of(service.labels()))
            });
            request.registry_auth =
                facts::stored_login(own.map(|service| service.spec()), &request.reference);
        }
        Ok(DeploysClient::new(self.inner.clone())
            .describe_image(request)
            .await?
            .into_inner())
    }
}
