//! The images of an engine.

use std::io::{Seek as _, Write as _};

use bollard::query_parameters::{
    ExportImageOptions, InspectImageOptions, ListContainersOptions, ListImagesOptions,
    RemoveImageOptions,
};
use futures_util::{
    TryStreamExt as _,
    future::{BoxFuture, FutureExt as _},
};
use skep_images::{Archive, Blobs, Exported};
use skep_model::{cluster_image, image::Reference};
use skep_proto::skep::{DescribeImageRequest, ImageFacts};

use super::{
    engine::{Engine, failure, found},
    request::local_name,
};
use crate::{
    executor::{Failure, local::blocking},
    image_cache::{Listed, LocalImages},
};

fn parse(text: &str) -> Result<Reference<'_>, Failure> {
    Reference::parse(text)
        .ok_or_else(|| Failure::Fatal(format!("{text:?} is not a valid image reference")))
}

fn fatal(error: impl ToString) -> Failure {
    Failure::Fatal(error.to_string())
}

impl LocalImages for Engine {
    fn find<'a>(&'a self, reference: &'a str) -> BoxFuture<'a, Result<Option<String>, Failure>> {
        async move {
            parse(reference)?;
            let image = found(
                self.docker()
                    .inspect_image(&local_name(reference), None::<InspectImageOptions>)
                    .await,
                "image",
            )?;
            Ok(image.map(|image| image.id.unwrap_or_default()))
        }
        .boxed()
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<Listed>, Failure>> {
        list(self).boxed()
    }

    fn ensure<'a>(
        &'a self,
        reference: &'a str,
        login: &'a str,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        ensure(self, reference, login).boxed()
    }

    fn check_access<'a>(
        &'a self,
        reference: &'a str,
        login: &'a str,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        async move { self.pull(parse(reference)?, login).await }.boxed()
    }

    fn describe(
        &self,
        request: DescribeImageRequest,
    ) -> BoxFuture<'_, Result<ImageFacts, Failure>> {
        describe(self, request).boxed()
    }

    fn load<'a>(
        &'a self,
        reference: &'a str,
        blobs: &'a Blobs,
        digests: Vec<String>,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        async move {
            self.load(
                blobs
                    .archive(&local_name(reference), &digests)
                    .map_err(fatal)?,
            )
            .await
        }
        .boxed()
    }

    fn export<'a>(
        &'a self,
        id: &'a str,
        blobs: &'a Blobs,
    ) -> BoxFuture<'a, Result<Exported, Failure>> {
        export(self, id, blobs.clone()).boxed()
    }

    fn remove<'a>(&'a self, image: &'a Listed) -> BoxFuture<'a, Result<(), Failure>> {
        // An ID with several tags would need `force`, which ignores stopped containers.
        async move {
            for name in image.names.iter().chain([&image.id]) {
                found(
                    self.docker()
                        .remove_image(name, None::<RemoveImageOptions>, None)
                        .await,
                    "image",
                )?;
            }
            Ok(())
        }
        .boxed()
    }
}

async fn list(engine: &Engine) -> Result<Vec<Listed>, Failure> {
    let options = ListContainersOptions {
        all: true,
        ..Default::default()
    };
    let (images, containers) = tokio::try_join!(
        engine.docker().list_images(None::<ListImagesOptions>),
        engine.docker().list_containers(Some(options))
    )
    .map_err(failure("cannot list the images"))?;
    let listed = images.into_iter().map(|image| {
        let names = Vec::from_iter(
            image
                .repo_tags
                .into_iter()
                .filter(|name| Reference::parse(name).is_some()),
        );
        let digests = image
            .repo_digests
            .iter()
            .filter_map(|name| Some(name.split_once('@')?.1.to_owned()));
        Listed {
            has_container: containers
                .iter()
                .any(|container| container.image_id.as_ref() == Some(&image.id)),
            is_cached: !names.is_empty()
                && names
                    .iter()
                    .all(|name| cluster_image::parse(name).is_some()),
            bytes: image.size.try_into().unwrap_or_default(),
            digests: digests.collect(),
            id: image.id,
            names,
        }
    });
    Ok(listed.collect())
}

async fn export(engine: &Engine, id: &str, blobs: Blobs) -> Result<Exported, Failure> {
    let (mut file, mut chunks) = (
        blobs.scratch().map_err(fatal)?,
        engine.docker().export_image(id, None::<ExportImageOptions>),
    );
    while let Some(chunk) = chunks
        .try_next()
        .await
        .map_err(failure("cannot export the image"))?
    {
        file = blocking(move || Ok(file.write_all(&chunk).map(|()| file)))
            .await?
            .map_err(fatal)?;
    }
    file.rewind().map_err(fatal)?;
    blocking(move || Ok(Archive::of(file).and_then(|archive| blobs.put_archive(&archive))))
        .await?
        .map_err(fatal)
}

/// An image with a tag is pulled each time, because the tag may have moved. If that fails, an existing image is used.
async fn ensure(engine: &Engine, text: &str, login: &str) -> Result<(), Failure> {
    let (image, local) = (parse(text)?, engine.has_image(text).await?);
    if local && (image.is_id() || image.digest.is_some()) {
        return Ok(());
    }
    if image.is_id() {
        return Err(Failure::Fatal(format!(
            "No such image: {text}; an image cannot be pulled by its ID"
        )));
    }
    match engine.pull(image, login).await {
        Err(error) if local => {
            tracing::warn!(image = text, %error, "cannot pull the image; using the local one");
            Ok(())
        }
        pulled => pulled,
    }
}

/// Pulls an image, because an engine describes only those that it has.
async fn describe(engine: &Engine, request: DescribeImageRequest) -> Result<ImageFacts, Failure> {
    let text = &request.reference;
    let pulled = engine.pull(parse(text)?, &request.registry_auth).await;
    let Some(mut facts) = inspect(engine, text).await? else {
        return Err(pulled
            .err()
            .unwrap_or_else(|| Failure::Fatal(format!("No such image: {text}"))));
    };
    if pulled.is_err() {
        facts.digest.clear();
    }
    Ok(facts)
}

/// Describes an image that the engine has.
pub(super) async fn inspect(
    engine: &Engine,
    reference: &str,
) -> Result<Option<ImageFacts>, Failure> {
    let Some(image) = found(
        engine
            .docker()
            .inspect_image(reference, None::<InspectImageOptions>)
            .await,
        "image",
    )?
    else {
        return Ok(None);
    };
    let repository = |text: &str| {
        Reference::parse(text).map(|name| (name.registry().to_owned(), name.repository()))
    };
    let mut digests = image.repo_digests.into_iter().flatten();
    let digest = digests.find(|other| repository(other) == repository(reference));
    let config = image.config.unwrap_or_default();
    let test = config
        .healthcheck
        .and_then(|check| check.test?.into_iter().next());
    let mut volumes = config.volumes.unwrap_or_default();
    volumes.sort();
    Ok(Some(ImageFacts {
        digest: digest
            .and_then(|text| Some(text.split_once('@')?.1.to_owned()))
            .unwrap_or_default(),
        volumes,
        has_health_check: test.is_some_and(|kind| kind != "NONE"),
        entrypoint: config.entrypoint.unwrap_or_default(),
        command: config.cmd.unwrap_or_default(),
        exposed_ports: config.exposed_ports.unwrap_or_default(),
    }))
}
