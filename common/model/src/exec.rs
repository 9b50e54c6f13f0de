//! Commands that run inside of a task.

use skep_proto::skep::ExecRequest;

/// Checks a command and its settings.
///
/// # Errors
/// Returns the first mistake.
pub fn check(request: &ExecRequest) -> Result<(), &'static str> {
    let mut texts = request
        .command
        .iter()
        .chain(&request.env)
        .chain([&request.user, &request.dir]);
    if request.command.first().is_none_or(String::is_empty) {
        Err("the command is empty")
    } else if texts.any(|it| it.contains('\0')) {
        Err("a command and its settings cannot contain a zero byte")
    } else if request
        .env
        .iter()
        .any(|it| matches!(it.find('='), None | Some(0)))
    {
        Err("a variable must have the form NAME=VALUE")
    } else if !request.dir.is_empty() && !request.dir.starts_with('/') {
        Err("the working directory must be an absolute path")
    } else {
        Ok(())
    }
}
