//! What a deploy asks the nodes, and what they have answered.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::volume::inspection::Inspection;
use skep_proto::skep::{
    CompareUploadRequest, DescribeImageRequest, ImageFacts, LocalVolume, UploadChanges,
};

/// The questions for one plan.
#[derive(Debug, Default)]
pub struct Questions {
    /// By the reference of the image.
    pub(crate) images: BTreeMap<String, DescribeImageRequest>,
    /// The names of volumes and the paths of directories that are new for a service.
    pub(crate) places: BTreeSet<String>,
    pub(crate) uploads: Vec<CompareUploadRequest>,
}

/// The answers about one volume or directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct Place {
    pub copies: Vec<LocalVolume>,
    /// Empty if the leader has an older version.
    pub inspection: Inspection,
}

/// The answers. An error is the reason why there is none.
#[derive(Debug, Default)]
pub struct Findings {
    /// By the reference of the image. A later plan of the same deploy does not ask again.
    pub(crate) images: BTreeMap<String, Result<ImageFacts, String>>,
    /// The copies that nodes have, by the name or the path.
    pub(crate) places: BTreeMap<String, Place>,
    /// By the name of the volume.
    pub(crate) uploads: BTreeMap<String, Result<UploadChanges, String>>,
}
