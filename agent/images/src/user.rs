//! Looks up the user of a container in the container's root file system.

use std::{
    fs::File,
    io::{self, Read as _},
    path::Path,
};

use rustix::{
    fs::{CWD, Mode, OFlags, ResolveFlags, openat, openat2},
    io::Errno,
};

use crate::{Error, error::invalid};

/// The maximum number of bytes that are read from a file.
const MAX_BYTES: u64 = 1 << 20;

/// A user in a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// The user ID.
    pub uid: u32,
    /// The ID of the primary group.
    pub gid: u32,
    /// The IDs of the other groups.
    pub groups: Vec<u32>,
    /// The home directory. `/` if the user has no entry.
    pub home: String,
}

/// Finds a user in `/etc/passwd` and `/etc/group` of a root file system, as Docker does.
///
/// `user` is `NAME|UID[:GROUP|GID]`. Empty means root. `groups` are more groups, by name or ID. No link in the root
/// file system leads out of it. Reads at most 1 MiB of each file.
pub fn find_user(root: &Path, user: &str, groups: &[String]) -> Result<User, Error> {
    let passwd = read(root, "etc/passwd")?;
    let group_file = read(root, "etc/group")?;
    let group_id = |group: &str| {
        let known = lines(&group_file, 3).find(|fields| fields[0] == group);
        let known = known.and_then(|fields| parse_id(fields[2]));
        let id = known.or_else(|| parse_id(group));
        id.ok_or_else(|| invalid!("no such group in the image: {group}"))
    };
    let (name, group) = match user.split_once(':') {
        Some((name, group)) => (name, Some(group).filter(|it| !it.is_empty())),
        None => (user, None),
    };
    let name = if name.is_empty() { "0" } else { name };
    let mut entries = lines(&passwd, 6);
    let entry = entries.find(|fields| fields[0] == name || fields[2] == name);
    let mut found = match &entry {
        Some(fields) => User {
            uid: parse_id(fields[2]).ok_or_else(|| invalid!("the user {name} has no valid ID"))?,
            gid: parse_id(fields[3]).unwrap_or(0),
            groups: Vec::new(),
            home: fields[5].to_owned(),
        },
        None => User {
            uid: parse_id(name).ok_or_else(|| invalid!("no such user in the image: {name}"))?,
            home: "/".to_owned(),
            ..User::default()
        },
    };
    match (group, &entry) {
        (Some(group), _) => found.gid = group_id(group)?,
        // The user's supplementary groups apply only if no group is given.
        (None, Some(fields)) => {
            let of_user = lines(&group_file, 4);
            let of_user =
                of_user.filter(|group| group[3].split(',').any(|member| member == fields[0]));
            found
                .groups
                .extend(of_user.filter_map(|group| parse_id(group[2])));
        }
        (None, None) => {}
    }
    for group in groups {
        found.groups.push(group_id(group)?);
    }
    found.groups.sort_unstable();
    found.groups.dedup();
    Ok(found)
}

/// Reads an ID in the range of Docker. The kernel takes the largest number for "no change", which would leave root.
fn parse_id(text: &str) -> Option<u32> {
    text.parse::<i32>().ok()?.try_into().ok()
}

/// Returns the lines with at least this number of fields.
fn lines(text: &str, fields: usize) -> impl Iterator<Item = Vec<&str>> {
    let lines = text.lines().map(|line| line.trim().split(':').collect());
    lines.filter(move |line: &Vec<_>| line.len() >= fields)
}

/// Reads a file as a process in the container would. A missing file is empty.
fn read(root: &Path, path: &str) -> Result<String, Error> {
    let read = || {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = openat(CWD, root, flags, Mode::empty())?;
        // Opening must not block if the file is a named pipe.
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        match openat2(root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT) {
            Err(Errno::NOENT | Errno::NOTDIR) => Ok(Vec::new()),
            Err(error) => Err(io::Error::from(error)),
            Ok(file) => {
                let mut content = Vec::new();
                File::from(file).take(MAX_BYTES).read_to_end(&mut content)?;
                Ok(content)
            }
        }
    };
    let content =
        read().map_err(|error| Error::io(format!("cannot read /{path} of the image"), error))?;
    Ok(String::from_utf8_lossy(&content).into_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn root() -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("etc")).unwrap();
        let passwd = "root:x:0:0:root:/root:/bin/sh\n\nbroken\napp:x:33:44::/srv:/bin/sh\n";
        std::fs::write(root.path().join("etc/passwd"), passwd).unwrap();
        let group = "root:x:0:\nweb:x:44:\nlogs:x:50:root,app\nmail:x:60:app\n";
        std::fs::write(root.path().join("etc/group"), group).unwrap();
        root
    }

    #[test]
    fn users_are_found_by_name_and_id() {
        let root = root();
        let find = |user: &str, more: &[&str]| {
            let more: Vec<_> = more.iter().map(|group| (*group).to_owned()).collect();
            let user = find_user(root.path(), user, &more);
            user.map(|user| (user.uid, user.gid, user.groups, user.home))
        };
        let home = |home: &str| home.to_owned();
        assert_eq!(find("", &[]).unwrap(), (0, 0, vec![50], home("/root")));
        assert_eq!(
            find("app", &[]).unwrap(),
            (33, 44, vec![50, 60], home("/srv"))
        );
        assert_eq!(
            find("33", &["web", "7"]).unwrap(),
            (33, 44, vec![7, 44, 50, 60], home("/srv"))
        );
        assert_eq!(
            find("app:mail", &[]).unwrap(),
            (33, 60, vec![], home("/srv"))
        );
        assert_eq!(find("1000:5", &[]).unwrap(), (1000, 5, vec![], home("/")));
        assert_eq!(find("1000", &[]).unwrap(), (1000, 0, vec![], home("/")));
        for wrong in ["nobody", "app:nobody", "4294967296"] {
            assert!(find(wrong, &[]).is_err(), "{wrong}");
        }
    }

    #[test]
    fn links_do_not_lead_out_of_the_image() {
        let (root, outside) = (root(), root());
        let passwd = outside.path().join("etc/passwd");
        std::fs::write(&passwd, "spy:x:1:1::/:\n").unwrap();
        std::fs::remove_file(root.path().join("etc/passwd")).unwrap();
        symlink(&passwd, root.path().join("etc/passwd")).unwrap();
        assert!(find_user(root.path(), "spy", &[]).is_err());
        assert_eq!(find_user(root.path(), "", &[]).unwrap().uid, 0);
    }
}
