//! Compares recovery points with their checksums, and reports the result.

use std::{
    collections::HashSet, ffi::OsStr, fs::File, io, os::unix::ffi::OsStrExt as _, path::Path,
};

use skep_host::disk;
use skep_proto_internal::inventory::{DamagedFile, StandbyReport};

use super::{
    POINTS, TREE,
    about::About,
    listing::{empty, kept, newest, read_point},
};
use crate::content::Verifier;

/// An empty file that each scrub writes at its end.
const SCRUBBED: &str = "scrubbed";

fn path_of(file: &DamagedFile) -> &Path {
    OsStr::from_bytes(&file.path).as_ref()
}

/// Returns the damaged files of the recovery point in a directory. Without the standby's lock, they are only suspects.
pub(in crate::standby) fn find_damage(
    dir: &Path,
    verifier: &mut Verifier<impl FnMut(u64) -> bool>,
    is_wanted: impl Fn(&Path) -> bool,
) -> io::Result<Vec<DamagedFile>> {
    let (Some(about), Some(point)) = (About::of(dir)?, read_point(dir)?) else {
        return Ok(Vec::new());
    };
    let mut damaged = Vec::new();
    for volume in point.sources.iter().map(|source| &source.name) {
        if let Some(checksums) = about.checksums(volume)? {
            let paths = verifier.verify(&dir.join(TREE).join(volume), &checksums, &is_wanted)?;
            damaged.extend(paths.into_iter().map(|path| DamagedFile {
                point_id: String::new(),
                volume: volume.clone(),
                path: path.into_os_string().into_encoded_bytes().into(),
            }));
        }
    }
    Ok(damaged)
}

/// Returns the files that were damaged at the last look.
pub(in crate::standby) fn known_damage(dir: &Path) -> io::Result<Vec<DamagedFile>> {
    About::of(dir)?.map_or(Ok(Vec::new()), |about| about.damaged())
}

/// Reads the suspects, the known damaged files, and other files while `has_time`. Stores and returns the damaged ones.
pub(super) fn confirm(
    dir: &Path,
    suspects: &[DamagedFile],
    has_time: impl Fn() -> bool,
) -> io::Result<Vec<DamagedFile>> {
    let Some(about) = About::of(dir)? else {
        return Ok(Vec::new());
    };
    let known = about.damaged()?;
    let paths: HashSet<&Path> = suspects.iter().chain(&known).map(path_of).collect();
    let damaged = find_damage(dir, &mut Verifier::new(|_| true), |path| {
        has_time() || paths.contains(path)
    })?;
    about.set_damaged(&damaged).map(|()| damaged)
}

/// Repairs the files of a kept recovery point that the newest one has intact. Other kept points may share them.
pub(super) fn repair(kept: &Path, newest: &Path, damaged: &[DamagedFile]) -> io::Result<()> {
    let (Some(own), Some(other)) = (About::of(kept)?, About::of(newest)?) else {
        return Ok(());
    };
    if !confirm(newest, damaged, || false)?.is_empty() {
        return Ok(());
    }
    for files in damaged.chunk_by(|one, next| one.volume == next.volume) {
        let volume = &files[0].volume;
        let Some((own, other)) = own.checksums(volume)?.zip(other.checksums(volume)?) else {
            continue;
        };
        for path in files
            .iter()
            .map(path_of)
            .filter(|path| own.agrees(&other, path))
        {
            let [from, to] = [newest, kept].map(|dir| dir.join(TREE).join(volume).join(path));
            let intact = from.symlink_metadata()?;
            if intact.is_file() && to.symlink_metadata()?.is_file() {
                let mut target = File::create(to)?;
                io::copy(&mut File::open(from)?, &mut target)?;
                target.set_modified(intact.modified()?)?;
                target.sync_all()?;
            }
        }
    }
    confirm(kept, damaged, || false).map(drop)
}

pub(in crate::standby) fn note_scrub(dir: &Path) -> io::Result<()> {
    disk::write_volatile(&dir.join(SCRUBBED), b"")
}

/// Describes the standby in a directory. This needs no lock.
pub(in crate::standby) fn report(dir: &Path) -> io::Result<StandbyReport> {
    let scrubbed_at = dir
        .join(SCRUBBED)
        .metadata()
        .and_then(|file| file.modified());
    let mut report = StandbyReport {
        empty: empty(dir)?,
        damaged: known_damage(dir)?,
        scrubbed_at: scrubbed_at.ok().map(Into::into),
        ..StandbyReport::default()
    };
    let about = About::of(dir)?;
    for source in newest(dir)?.unwrap_or_default().sources {
        report.lacks_checksums |= !about
            .as_ref()
            .is_some_and(|about| about.has_checksums(&source.name));
        if let Some(about) = &about {
            report.histories.extend(about.history(&source.name)?);
        }
    }
    for point in kept(dir)? {
        let first = known_damage(&dir.join(POINTS).join(&point.id))?
            .into_iter()
            .next();
        report.damaged.extend(first.map(|file| DamagedFile {
            point_id: point.id,
            ..file
        }));
    }
    Ok(report)
}
