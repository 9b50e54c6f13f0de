//! What a deploy asks the nodes, and what they have answered.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::volume::account::Account;
use skep_proto::skep::{CompareUploadRequest, DescribeImageRequest, ImageFacts, UploadChanges};

use crate::{adoption::Comparison, versions::KnownSecrets};

/// The questions for one plan.
#[derive(Debug, Default)]
pub struct Questions {
    /// By the reference of the image.
    pub(crate) images: BTreeMap<String, DescribeImageRequest>,
    /// The names of volumes and the paths of directories that are new for a service.
    pub(crate) places: BTreeSet<String>,
    pub(crate) uploads: Vec<CompareUploadRequest>,
}

/// The answers. An error is the reason why there is none.
#[derive(Debug, Default)]
pub struct Findings {
    /// By the reference of the image. A later plan of the same deploy does not ask again.
    pub(crate) images: BTreeMap<String, Result<ImageFacts, String>>,
    pub(crate) secrets: KnownSecrets,
    /// The copies that nodes have of the new volumes and directories.
    pub(crate) account: Account,
    /// By the name of the volume.
    pub(crate) uploads: BTreeMap<String, Result<UploadChanges, String>>,
    /// The differences between the user's files and those of an adopted project.
    pub(crate) comparisons: Vec<Comparison>,
}
