//! Reserves file descriptors for uses other than connections.
//!
//! A manager that cannot open the next segment of its log has to stop, so connections must not use
//! up the process's descriptors. The kernel gives each new one the lowest free number. A connection
//! whose number is close to the limit is therefore one of the last that fit, and is closed.

use std::{
    io,
    os::fd::{AsFd, AsRawFd as _},
};

use rustix::process::{Resource, getrlimit};

/// Returns the maximum number of file descriptors of this process.
pub(super) fn limit() -> usize {
    let soft = getrlimit(Resource::Nofile).current;
    soft.and_then(|soft| usize::try_from(soft).ok())
        .unwrap_or(usize::MAX)
}

/// Returns the connection if at least `reserved` descriptors remain, and closes it otherwise.
pub(super) fn leave<Io: AsFd>(connection: Io, reserved: usize) -> io::Result<Io> {
    let number = connection.as_fd().as_raw_fd();
    let limit = limit();
    if usize::try_from(number).is_ok_and(|number| number < limit.saturating_sub(reserved)) {
        return Ok(connection);
    }
    Err(io::Error::other(format!(
        "too few file descriptors are left; raise the limit of the process, which is {limit}"
    )))
}

#[cfg(test)]
mod tests {
    use std::{fs::File, io::ErrorKind};

    use super::*;

    #[test]
    fn the_last_descriptors_are_not_for_connections() {
        let open = || File::open("/dev/null").unwrap();
        leave(open(), 16).unwrap();
        let refused = leave(open(), limit()).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Other);
    }
}
