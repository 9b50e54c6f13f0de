//! The entries in the archive of a volume. Unlike a layer, it can have devices, and has no whiteouts.

use std::{ffi::CString, io::Read};

use rustix::fs::{self, AtFlags, FileType, Mode};
use tar::EntryType;

use super::{Layer, clean};
use crate::{Error, archive::Entry, error::invalid};

impl Layer<'_> {
    pub(super) fn add_to_volume(
        &mut self,
        entry: &Entry,
        content: &mut impl Read,
    ) -> Result<(), Error> {
        let names = relative(&entry.path)?;
        let Some((name, parents)) = names.split_last() else {
            if entry.kind != EntryType::Directory {
                return Err(invalid!("the root must be a directory"));
            }
            self.remember_times(Vec::new(), entry);
            return self.describe(&self.own, entry);
        };
        let parent = self.parent(parents)?;
        let kind = match entry.kind {
            EntryType::Char => FileType::CharacterDevice,
            EntryType::Block => FileType::BlockDevice,
            EntryType::Link => {
                let target = relative(&entry.link).map_err(|error| error.of("its target"))?;
                let (last, parents) = target
                    .split_last()
                    .ok_or_else(|| invalid!("it is a hard link to the root"))?;
                let from = self.parent(parents)?;
                return match target == names {
                    true => Ok(()),
                    false => self.replace(&parent, name, |handle, name| {
                        fs::linkat(&from.handle, last, handle, name, AtFlags::empty())
                    }),
                };
            }
            _ => return self.create(entry, content, &parent, name),
        };
        let (mode, (major, minor)) = (Mode::from_raw_mode(entry.mode), entry.device);
        self.replace(&parent, name, |handle, name| {
            fs::mknodat(handle, name, kind, mode, fs::makedev(major, minor))?;
            fs::chmodat(handle, name, mode, AtFlags::empty())
        })?;
        self.describe_name(&parent, name, entry)
    }
}

fn relative(path: &[u8]) -> Result<Vec<CString>, Error> {
    let names = clean(path).ok().filter(|_| !path.starts_with(b"/"));
    names.ok_or_else(|| invalid!("the path leads out of the volume"))
}
