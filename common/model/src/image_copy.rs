//! The cluster's copies of images from registries. A node gets one only if it cannot pull the original.

use skep_proto::v1::{Annotations, TaskSpec};
use skep_proto_internal::image_cache::{ImageCopy, ImageUse};

use crate::{
    cluster_image::{self, DOMAIN},
    compose,
    image::{Reference, without_digest},
    labels::STACK,
    resource::Kind,
    service::container,
};

impl Kind for ImageCopy {
    const NAME: &'static str = "skep.image-copy";
    const VERSION: u32 = 1;
}

/// Returns the use of a registry's image by a service with the rules of Compose.
pub fn use_of(service: &Annotations, task: &TaskSpec) -> Option<ImageUse> {
    let reference = &container(task).filter(|_| compose::follows(task))?.image;
    Reference::parse(reference).filter(|image| !image.is_id() && image.registry() != DOMAIN)?;
    Some(ImageUse {
        stack: service.labels.get(STACK)?.clone(),
        reference: reference.clone(),
    })
}

/// Returns the reference under which a node stores a copy. Under that of the original, every stack could run it.
pub fn reference(original: &str, copy_id: &str) -> String {
    let name = cluster_image::name(without_digest(original));
    format!("{DOMAIN}/{}@{copy_id}", name.as_deref().unwrap_or("copy"))
}
