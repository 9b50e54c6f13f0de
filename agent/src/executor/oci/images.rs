//! The images of a node without an engine.

use futures_util::future::{BoxFuture, FutureExt as _};
use skep_images::{Blobs, Credentials, Error, Exported, Platform, Store};
use skep_model::image::without_digest;
use skep_proto::skep::{DescribeImageRequest, ImageFacts};

use crate::{
    cluster_images,
    failure::Failure,
    image_cache::{Listed, LocalImages},
};

/// Boxes a call to the store.
fn call<'a, T>(
    work: impl Future<Output = Result<T, Error>> + Send + 'a,
) -> BoxFuture<'a, Result<T, Failure>> {
    let convert = |error: Error| match error.is_temporary() {
        true => Failure::Temporary(error.to_string()),
        false => Failure::Fatal(error.to_string()),
    };
    work.map(move |result| result.map_err(convert)).boxed()
}

impl LocalImages for Store {
    fn find<'a>(&'a self, reference: &'a str) -> BoxFuture<'a, Result<Option<String>, Failure>> {
        call(async move {
            Ok(self
                .get(reference)
                .await?
                .map(|image| image.id().to_owned()))
        })
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<Listed>, Failure>> {
        call(async move {
            let listed = self.list().await?.into_iter().map(|image| Listed {
                id: image.id,
                names: image.names,
                digests: image.digests,
                bytes: image.bytes,
                has_container: !image.containers.is_empty(),
                is_cached: image.is_pulled,
            });
            Ok(listed.collect())
        })
    }

    fn ensure<'a>(
        &'a self,
        reference: &'a str,
        login: &'a str,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        call(async move {
            self.ensure(
                reference,
                &Credentials::from_registry_auth(login)?,
                &Platform::host(),
            )
            .await
            .map(drop)
        })
    }

    fn check_access<'a>(
        &'a self,
        reference: &'a str,
        login: &'a str,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        call(async move {
            self.check_access(reference, &Credentials::from_registry_auth(login)?)
                .await
        })
    }

    fn describe(
        &self,
        request: DescribeImageRequest,
    ) -> BoxFuture<'_, Result<ImageFacts, Failure>> {
        call(async move {
            let login = Credentials::from_registry_auth(&request.registry_auth)?;
            let (digest, config) = self
                .describe(&request.reference, &login, &Platform::host())
                .await?;
            Ok(cluster_images::facts(digest.unwrap_or_default(), config))
        })
    }

    fn load<'a>(
        &'a self,
        reference: &'a str,
        blobs: &'a Blobs,
        digests: Vec<String>,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        call(async move { self.add(blobs, without_digest(reference), &digests).await })
    }

    fn export<'a>(
        &'a self,
        id: &'a str,
        blobs: &'a Blobs,
    ) -> BoxFuture<'a, Result<Exported, Failure>> {
        call(self.export(id, blobs))
    }

    fn remove<'a>(&'a self, image: &'a Listed) -> BoxFuture<'a, Result<(), Failure>> {
        call(async move { self.remove(&image.id, false).await.map(drop) })
    }
}
