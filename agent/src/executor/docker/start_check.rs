//! Finds the mistakes that an engine would report only when it starts a container: a missing program or user.

use std::path::{Path, PathBuf};

use bollard::query_parameters::{
    ContainerArchiveInfoOptionsBuilder, DownloadFromContainerOptionsBuilder,
};
use futures_util::TryStreamExt as _;
use skep_model::preflight::program_paths;

use super::engine::{Engine, failure, found};
use crate::executor::{Failure, container::missing_program};

/// The size of a tar header in bytes.
const TAR_HEADER: usize = 512;
/// The size of the largest `/etc/passwd` that is searched, in bytes.
const MAX_PASSWD: usize = 4 << 20;

pub(super) async fn check(engine: &Engine, id: &str, covered: &[PathBuf]) -> Result<(), Failure> {
    let details = engine.docker().inspect_container(id, None).await;
    let details = details.map_err(failure("cannot inspect the container"))?;
    let (program, config) = (
        details.path.unwrap_or_default(),
        details.config.unwrap_or_default(),
    );
    let (environment, directory) = (
        config.env.unwrap_or_default(),
        config.working_dir.unwrap_or_default(),
    );
    if let Some(paths) = program_paths(&program, &environment, Path::new(&directory), covered)
        && !has_any(engine, id, &paths).await
    {
        return Err(missing_program(&program));
    }
    let user = config.user.unwrap_or_default();
    let name = user.split(':').next().unwrap_or_default();
    if !name.bytes().all(|byte| byte.is_ascii_digit())
        && has_user(engine, id, name).await == Some(false)
    {
        return Err(Failure::Fatal(format!(
            "unable to find user {name}: no matching entries in passwd file"
        )));
    }
    Ok(())
}

/// Only a clear answer of the engine shows that a path is missing.
async fn has_any(engine: &Engine, id: &str, paths: &[PathBuf]) -> bool {
    for path in paths {
        let options = ContainerArchiveInfoOptionsBuilder::new()
            .path(&path.to_string_lossy())
            .build();
        let info = engine
            .docker()
            .get_container_archive_info(id, Some(options))
            .await;
        if !matches!(found(info, "file"), Ok(None)) {
            return true;
        }
    }
    false
}

/// Returns `None` if the file cannot be read.
async fn has_user(engine: &Engine, id: &str, name: &str) -> Option<bool> {
    let options = DownloadFromContainerOptionsBuilder::new()
        .path("/etc/passwd")
        .build();
    let mut chunks = Box::pin(engine.docker().download_from_container(id, Some(options)));
    let mut archive = Vec::new();
    while let Some(chunk) = chunks.try_next().await.ok()? {
        archive.extend(chunk);
        (archive.len() <= MAX_PASSWD).then_some(())?;
    }
    let content = String::from_utf8_lossy(archive.get(TAR_HEADER..)?);
    // The archive of a symbolic link has no content.
    content.contains(':').then_some(())?;
    let start = format!("{name}:");
    Some(
        content
            .split(['\n', '\0'])
            .any(|line| line.starts_with(&start)),
    )
}
