//! Keeps a program such as ssh from changing the standard error of this process.

use std::{
    fs::File,
    io,
    os::{fd::AsFd as _, unix::fs::FileTypeExt as _},
    process::Stdio,
};

use tokio::process::Command;

/// Returns the standard error for a child. Must be called inside a tokio runtime.
///
/// ssh makes its standard error non-blocking. If that is a pipe of this process, as after `2>&1 | less`, this process
/// could no longer write to it. So `cat` stands between them. Unlike a thread, it also outlives this process.
pub fn relayed_stderr() -> Stdio {
    relay().ok().flatten().unwrap_or_else(Stdio::inherit)
}

fn relay() -> io::Result<Option<Stdio>> {
    let own = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    let kind = own.metadata()?.file_type();
    if !kind.is_fifo() && !kind.is_socket() {
        return Ok(None);
    }
    let (reader, writer) = io::pipe()?;
    Command::new("cat")
        .stdin(reader)
        .stdout(own)
        .stderr(Stdio::null())
        .spawn()?;
    Ok(Some(writer.into()))
}
