//! Reads which points a standby has. This needs no lock.
//!
//! An error never counts as "none": the data would be deleted or overwritten as if it were not there.

use std::{
    cmp::Reverse,
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use prost::Message as _;
use skep_host::disk;
use skep_proto::skep::StandbyPoint;

use super::{COMMITTED, MAX_POINT, POINT, POINTS, TREE};
use crate::content;

/// Returns the point in a directory, unless it is absent or damaged for good.
pub(super) fn read_point(dir: &Path) -> io::Result<Option<StandbyPoint>> {
    let bytes = disk::read(&dir.join(POINT), MAX_POINT)?;
    Ok(bytes.and_then(|bytes| StandbyPoint::decode(&*bytes).ok()))
}

/// Returns the sorted paths in a directory, which may be absent.
pub(in crate::standby) fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths: Vec<PathBuf> = match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        entries => entries?
            .map(|entry| Ok(entry?.path()))
            .collect::<io::Result<_>>()?,
    };
    paths.sort();
    Ok(paths)
}

/// Returns the newest point of the standby in a directory.
pub(in crate::standby) fn newest(dir: &Path) -> io::Result<Option<StandbyPoint>> {
    match read_point(&dir.join(COMMITTED))? {
        None => read_point(dir),
        committed => Ok(committed),
    }
}

/// Returns the points that it keeps, the newest first.
pub(in crate::standby) fn kept(dir: &Path) -> io::Result<Vec<StandbyPoint>> {
    let mut points = Vec::new();
    for path in entries(&dir.join(POINTS))? {
        points.extend(read_point(&path)?.filter(|point| path.ends_with(&point.id)));
    }
    points.sort_by_key(|point| Reverse(point.time.map(|time| (time.seconds, time.nanos))));
    Ok(points)
}

/// Whether a tree has files. One that cannot be read may have some.
pub(super) fn may_have_files(tree: &Path) -> bool {
    content::has_files(tree).unwrap_or_else(|error| error.kind() != ErrorKind::NotFound)
}

/// Returns the names of the volumes of which the newest point surely has no file.
pub(in crate::standby) fn empty(dir: &Path) -> io::Result<Vec<String>> {
    if dir.join(COMMITTED).try_exists()? {
        return Ok(Vec::new());
    }
    let mut trees = entries(&dir.join(TREE))?;
    trees.retain(|tree| !may_have_files(tree));
    let names = trees.iter().filter_map(|tree| tree.file_name()?.to_str());
    Ok(names.map(str::to_owned).collect())
}

/// Returns the directory of the newest point, and then those of the kept ones.
pub(in crate::standby) fn point_dirs(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let kept = kept(dir)?
        .into_iter()
        .map(|point| dir.join(POINTS).join(point.id));
    Ok([dir.to_owned()].into_iter().chain(kept).collect())
}
