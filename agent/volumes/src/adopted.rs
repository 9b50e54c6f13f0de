//! Moves a directory or file of a Compose project into a volume, and back. Everything here blocks.
//!
//! A directory is renamed if it is on the file system of the volumes, and copied otherwise. A note takes its place, so
//! that Docker cannot start a container on an empty directory or an old copy. The original of a copy is never deleted.

#[cfg(test)]
mod tests;

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    os::unix::fs::{MetadataExt as _, lchown},
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant, SystemTime},
};

use rustix::fs::{AtFlags, CWD, StatxFlags, statvfs, statx};
use skep_host::disk;
use skep_model::volume::standby::is_worth_another_pass;
use skep_proto_internal::adoption::DataTransfer;

use crate::{
    content::{self, Sender},
    description::beside,
};

/// The suffix of the original after a copy.
const ORIGINAL: &str = ".before-skep";
/// The suffix of a copy that is not complete yet.
const INCOMING: &str = "~incoming";
/// The time for measuring a directory. A larger one is copied without knowing whether it fits.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(120);

/// The two places of a transfer's data.
#[derive(Debug)]
pub struct Places {
    /// The path in the project, without symbolic links.
    source: PathBuf,
    /// The directory of the volume.
    volume: PathBuf,
    transfer: DataTransfer,
}

fn refusal(text: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, text)
}

fn has_entries(directory: &Path) -> bool {
    fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some())
}

/// Whether a file or a tree may have changed after `time`.
pub fn has_changed(path: &Path, time: SystemTime) -> bool {
    match fs::metadata(path) {
        Ok(found) if found.is_dir() => content::has_changed_since(path, time).unwrap_or(true),
        Ok(found) if found.is_file() => {
            let since_epoch =
                Duration::new(found.ctime().unsigned_abs(), found.ctime_nsec() as u32);
            SystemTime::UNIX_EPOCH + since_epoch > time
        }
        Ok(_) => false,
        Err(_) => true,
    }
}

fn is_same_mount(one: &Path, other: &Path) -> io::Result<bool> {
    let mount = |path: &Path| {
        let found = statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID)?;
        io::Result::Ok((found.stx_mnt_id, found.stx_dev_major, found.stx_dev_minor))
    };
    Ok(mount(one)? == mount(other)?)
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    [from, to]
        .into_iter()
        .map(parent)
        .try_for_each(disk::sync_dir)
}

/// Counts the bytes of a pass.
struct Counted<W>(W, u64);

impl<W: io::Write> io::Write for Counted<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.0.write(bytes)?;
        self.1 += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Copies the changes since the sender's last pass durably, and returns their size. After an error, it starts anew.
fn pass(sender: &mut Sender, from: &Path, to: &Path, is_last: bool) -> io::Result<u64> {
    fs::create_dir_all(to)?;
    let (mut state, (input, output)) = (std::mem::take(sender), io::pipe()?);
    let size = thread::scope(|scope| {
        let receiver = scope.spawn(|| content::receive(to, io::BufReader::new(input)));
        let mut output = Counted(output, 0);
        let sent = state.send(from, is_last, &mut output).map(|()| output.1);
        drop(output);
        let received = receiver
            .join()
            .unwrap_or_else(|_| Err(io::Error::other("the copy has failed")));
        match sent {
            Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error),
            sent => received.and(sent),
        }
    })?;
    if !is_last {
        *sender = state;
    }
    Ok(size)
}

fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    let found = fs::metadata(from)?;
    fs::copy(from, to)?;
    lchown(to, Some(found.uid()), Some(found.gid()))?;
    File::open(to)?.sync_all()
}

/// Fails if the disk of `to` has no room for a copy of `from`.
fn check_space(from: &Path, to: &Path) -> io::Result<()> {
    let measure = |path| content::size(path, Instant::now() + MEASURE_TIMEOUT).unwrap_or(0);
    let (needed, disk) = (
        measure(from).saturating_sub(measure(to)),
        statvfs(parent(to))?,
    );
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    match needed > free {
        true => Err(refusal(format!(
            "a copy of {} needs {} MiB, and {} has {} MiB free; free up space, or mount the directory by its absolute path",
            from.display(),
            needed.div_ceil(1 << 20),
            parent(to).display(),
            free >> 20
        ))),
        false => Ok(()),
    }
}

impl Places {
    /// `volume` is the directory of the transfer's volume.
    pub fn new(transfer: &DataTransfer, volume: PathBuf) -> Self {
        let written = Path::new(&transfer.source);
        // A link dangles if a crash has come between a rename and the note.
        let linked = || Some(parent(written).join(fs::read_link(written).ok()?));
        let source = fs::canonicalize(written).ok().or_else(linked);
        Self {
            source: source.unwrap_or_else(|| written.to_owned()),
            volume,
            transfer: transfer.clone(),
        }
    }

    /// Whether the project has used the directory of the volume itself.
    pub fn is_in_place(&self) -> bool {
        fs::canonicalize(&self.volume).is_ok_and(|volume| volume == self.source)
    }

    /// Whether the volume has any entry.
    pub fn is_volume_filled(&self) -> bool {
        has_entries(&self.volume)
    }

    /// Whether the source has been replaced by a note, or is about to be.
    pub fn has_left(&self) -> bool {
        !self.stays() && !self.source.is_dir()
    }

    /// Whether the source is still there, and has changed after `time`.
    pub fn has_source_changed(&self, time: SystemTime) -> bool {
        (self.transfer.is_file || has_entries(&self.source)) && has_changed(&self.source, time)
    }

    /// Whether the directory above the source exists. Docker deletes that of an unused volume.
    pub fn can_return(&self) -> bool {
        parent(&self.source).is_dir()
    }

    fn stays(&self) -> bool {
        self.transfer.is_file || self.transfer.keeps_source
    }

    /// Whether the data moves without a copy.
    ///
    /// # Errors
    /// Fails if a directory above the data is missing.
    pub fn can_rename(&self) -> io::Result<bool> {
        Ok(!self.stays() && is_same_mount(parent(&self.source), parent(&self.volume))?)
    }

    fn file_in(&self, directory: &Path) -> PathBuf {
        directory.join(
            Path::new(&self.transfer.source)
                .file_name()
                .unwrap_or_default(),
        )
    }

    /// Checks that the data can move. Copies it if it cannot be renamed, while its containers still write.
    ///
    /// # Errors
    /// Says what the user must change.
    pub fn prepare(&self, sender: &mut Sender) -> io::Result<()> {
        let (source, volume) = (self.source.display(), &self.transfer.volume);
        let found = fs::metadata(&self.source)
            .map_err(|error| refusal(format!("cannot read {source}: {error}; mount its disk, or create it if the project has no data there")))?;
        if self.is_volume_filled() {
            return Err(refusal(format!(
                "{source} would become the volume {volume}, which has files already; if you do not need those, delete them with `swarmctl volume rm {volume}`"
            )));
        }
        if found.is_dir() == self.transfer.is_file {
            return Err(refusal(format!(
                "{source} is {} on the server, and not on your machine; copy it to your project",
                if found.is_dir() {
                    "a directory"
                } else {
                    "a file"
                }
            )));
        }
        if !self.transfer.is_file && !is_same_mount(&self.source, parent(&self.source))? {
            return Err(refusal(format!(
                "{source} is a mount point, which cannot become a volume; mount it by that absolute path in the Compose file"
            )));
        }
        if self.transfer.is_file || self.can_rename()? {
            return Ok(());
        }
        let (incoming, mut passes) = (beside(&self.volume, INCOMING), Vec::new());
        check_space(&self.source, &incoming)?;
        while is_worth_another_pass(&passes) {
            passes.push(pass(sender, &self.source, &incoming, false)?);
        }
        Ok(())
    }

    /// Gives the empty volume the data in one step. No container may use the source.
    ///
    /// # Errors
    /// The data is then still at its source.
    pub fn install(&self, sender: &mut Sender) -> io::Result<()> {
        let incoming = beside(&self.volume, INCOMING);
        if self.can_rename()? {
            match rename(&self.source, &self.volume) {
                // An overlay file system cannot rename every directory.
                Err(error) if error.kind() == ErrorKind::CrossesDevices => {}
                renamed => return renamed,
            }
        }
        if self.transfer.is_file {
            fs::create_dir_all(&incoming)?;
            copy_file(&self.source, &self.file_in(&incoming))?;
            disk::sync_dir(&incoming)?;
        } else {
            pass(sender, &self.source, &incoming, true)?;
        }
        rename(&incoming, &self.volume)
    }

    /// Puts the note in the place of the source, after the volume has got its data.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn leave_note(&self, project: &str) -> io::Result<()> {
        if self.stays() || self.source.is_file() {
            return Ok(());
        }
        self.set_source_aside()?;
        let text = format!(
            "Skep has moved this directory to the volume {}, at {}.\n`swarmctl stack hand-back {project}` moves it back.\n",
            self.transfer.volume,
            self.volume.display()
        );
        fs::write(&self.source, text)?;
        disk::sync_dir(parent(&self.source))
    }

    /// Renames what is at the source. An earlier original keeps its content under another name.
    fn set_source_aside(&self) -> io::Result<()> {
        let original = beside(&self.source, ORIGINAL);
        if !self.source.exists() || fs::remove_dir(&self.source).is_ok() {
            return Ok(());
        }
        if original.exists() {
            rename(
                &original,
                &beside(&original, &format!("-{:.8}", skep_proto::id::random())),
            )?;
        }
        rename(&self.source, &original)
    }

    fn put_at_source(&self, data: &Path) -> io::Result<()> {
        if !self.stays() && self.source.is_file() {
            fs::remove_file(&self.source)?;
        }
        self.set_source_aside()?;
        rename(data, &self.source)
    }

    /// Checks that the volume can replace the source. `switched` is the time at which the volume had got the data.
    ///
    /// # Errors
    /// Fails if both have changed.
    pub fn check_return(&self, switched: SystemTime) -> io::Result<()> {
        match self.has_source_changed(switched)
            && (!self.stays() || has_changed(&self.volume, switched))
        {
            true => Err(refusal(format!(
                "{} has changed since it became the volume {}; rename it to get the data of the volume in its place",
                self.source.display(),
                self.transfer.volume
            ))),
            false => Ok(()),
        }
    }

    /// Puts the newest data at the source. No task may use the volume.
    ///
    /// # Errors
    /// The volume then still has the data.
    pub fn give_back(&self, switched: SystemTime) -> io::Result<()> {
        let (original, incoming) = (
            beside(&self.source, ORIGINAL),
            beside(&self.source, INCOMING),
        );
        let is_written = has_changed(&self.volume, switched);
        if !self.stays() && has_entries(&self.source)
            || self.stays() && !is_written && self.source.exists()
        {
            return Ok(());
        }
        if self.can_rename()? && !original.exists() {
            match self.put_at_source(&self.volume) {
                Err(error) if error.kind() == ErrorKind::CrossesDevices => {}
                renamed => return renamed,
            }
        }
        if self.transfer.is_file {
            copy_file(&self.file_in(&self.volume), &incoming)?;
        } else {
            check_space(&self.volume, &incoming)?;
            pass(&mut Sender::default(), &self.volume, &incoming, true)?;
        }
        self.put_at_source(&incoming)
    }

    /// Deletes what [`Self::prepare`] has copied.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn discard_copy(&self) -> io::Result<()> {
        disk::remove_dir(&beside(&self.volume, INCOMING))
    }

    /// Empties the volume, after the source has its data again.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn clear_volume(&self) -> io::Result<()> {
        self.discard_copy()?;
        disk::remove_dir(&self.volume)?;
        disk::create_public_dirs(&self.volume)
    }
}
