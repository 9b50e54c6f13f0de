//! Finds the credentials for an image registry that `docker login` has stored on this machine.

use std::{
    env,
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use base64::{Engine as _, engine::general_purpose::URL_SAFE};
use clap::Args;
use serde_json::Value;
use skep_model::{
    image::{DOCKER_HUB, Reference},
    login::{self, Helper, Source},
};
use skep_proto::v1::{ServiceSpec, task_spec::Runtime};

use crate::{Error, json_file};

/// The flag that sends credentials to the nodes.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct RegistryFlags {
    /// Send the credentials of docker login for the image's registry to the nodes
    #[arg(long)]
    with_registry_auth: bool,
}

impl RegistryFlags {
    /// Adds the credentials to `spec`. If there are none, `spec` keeps its old ones.
    pub(crate) fn apply(&self, spec: &mut ServiceSpec) -> Result<(), Error> {
        let Some(Runtime::Container(container)) = &mut spec.task_mut().runtime else {
            return Ok(());
        };
        if !self.with_registry_auth || container.image == super::PROCESS_IMAGE {
            return Ok(());
        }
        let Some(path) = config_file() else {
            return Ok(());
        };
        let auth = read(&path, registry(&container.image)).map_err(|problem| {
            Error::Usage(format!(
                "--with-registry-auth: {}: {problem}",
                path.display()
            ))
        })?;
        if let Some(auth) = auth {
            container.pull_options.get_or_insert_default().registry_auth =
                URL_SAFE.encode(auth.to_string());
        }
        Ok(())
    }
}

fn registry(image: &str) -> &str {
    Reference::parse(image).map_or(DOCKER_HUB, |it| it.registry())
}

fn config_file() -> Option<PathBuf> {
    let directory = env::var_os("DOCKER_CONFIG")
        .map(PathBuf::from)
        .or_else(|| Some(PathBuf::from(env::var_os("HOME")?).join(".docker")))?;
    Some(directory.join("config.json"))
}

/// Returns the credentials for `registry` in the form that engines expect, or `None` if there are none.
fn read(path: &Path, registry: &str) -> Result<Option<Value>, String> {
    let Some(config) = json_file::read(path)? else {
        return Ok(None);
    };
    match login::find(&config, registry)? {
        Source::Stored(login) => Ok(login),
        Source::Helper(helper) => ask(&helper),
    }
}

/// Asks a credential helper. It has no time limit and keeps the standard error, because it may prompt the user.
fn ask(helper: &Helper) -> Result<Option<Value>, String> {
    let Helper { program, server } = helper;
    let failed = |error: io::Error| format!("{program}: {error}");
    let mut child = Command::new(program)
        .arg("get")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    if let Some(mut input) = child.stdin.take() {
        // If the helper does not read its input, its exit code will show the error.
        let _ = writeln!(input, "{server}");
    }
    let output = child.wait_with_output().map_err(failed)?;
    helper.read(output.status.success(), &output.stdout)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use base64::engine::general_purpose::STANDARD;
    use serde_json::json;

    use super::*;

    #[test]
    fn images_name_their_registry() {
        for (image, expected) in [
            ("nginx", DOCKER_HUB),
            ("user/app:1", DOCKER_HUB),
            ("docker.io/library/nginx", DOCKER_HUB),
            ("registry.example.com/app", "registry.example.com"),
            ("localhost/app", "localhost"),
            (&format!("host:5000/app@sha256:{:064}", 0), "host:5000"),
        ] {
            assert_eq!(registry(image), expected, "{image}");
        }
    }

    #[test]
    fn credentials_are_read_as_docker_writes_them() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config.json");
        assert_eq!(read(&path, "r.example.com"), Ok(None), "no file");
        let text = json!({ "auths": {
            "r.example.com": { "auth": STANDARD.encode("me:se:cret") },
            "t.example.com": { "auth": "", "identitytoken": "abc" },
            "x.example.com": { "auth": "!" },
            "e.example.com": {},
        }});
        fs::write(&path, text.to_string()).unwrap();
        assert_eq!(
            read(&path, "r.example.com"),
            Ok(Some(json!({
                "serveraddress": "r.example.com", "username": "me", "password": "se:cret",
            })))
        );
        assert_eq!(
            read(&path, "t.example.com"),
            Ok(Some(
                json!({ "serveraddress": "t.example.com", "identitytoken": "abc" })
            ))
        );
        assert!(
            read(&path, "x.example.com")
                .unwrap_err()
                .contains("log in again")
        );
        for none in ["e.example.com", "other.example.com"] {
            assert_eq!(read(&path, none), Ok(None), "{none}");
        }
        fs::write(&path, "not JSON").unwrap();
        assert!(read(&path, "r.example.com").is_err());
        let helper = json!({ "credHelpers": { "r.example.com": "skep-does-not-exist" } });
        fs::write(&path, helper.to_string()).unwrap();
        let error = read(&path, "r.example.com").unwrap_err();
        assert!(
            error.contains("docker-credential-skep-does-not-exist"),
            "{error}"
        );
    }

    #[test]
    fn credentials_are_read_as_people_and_scripts_write_them() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config.json");
        let found = |text: String| {
            fs::write(&path, text).unwrap();
            read(&path, "r.test").unwrap()
        };
        let expected = json!({ "serveraddress": "r.test", "username": "me", "password": "pw" });
        for auths in [
            json!({ "https://r.test/v1/": { "auth": "bWU6cHc=" } }),
            json!({ "r.test": { "username": "me", "password": "pw" } }),
            json!({ "r.test": { "auth": "bWU6\ncHc=\n" }, "https://r.test": { "auth": "eDp5" } }),
        ] {
            let text = json!({ "auths": auths });
            assert_eq!(
                found(format!("\u{feff}{text}\r\n")).as_ref(),
                Some(&expected),
                "{text}"
            );
        }
        assert_eq!(found(String::new()), None);
        for key in [
            "https://index.docker.io/v1/",
            "index.docker.io",
            "docker.io",
        ] {
            fs::write(
                &path,
                json!({ "auths": { key: { "auth": "bWU6cHc=" } } }).to_string(),
            )
            .unwrap();
            let login = read(&path, registry("nginx")).unwrap().unwrap();
            assert_eq!(
                login["serveraddress"], "https://index.docker.io/v1/",
                "{key}"
            );
        }
    }
}
