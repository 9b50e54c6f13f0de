//! Finds the credentials for an image registry that `docker login` has stored on this machine.

use std::{
    env,
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, URL_SAFE},
};
use clap::Args;
use serde_json::{Value, json};
use skep_model::image::{self, Reference};
use skep_proto::v1::{ServiceSpec, task_spec::Runtime};

use crate::{Error, json_file};

/// The name of Docker Hub in docker's configuration.
const DOCKER_HUB: &str = "https://index.docker.io/v1/";

/// The user name that a credential helper returns if the secret is a token and not a password.
const TOKEN_USER: &str = "<token>";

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

/// Returns the name of an image's registry in docker's configuration.
fn registry(image: &str) -> &str {
    let registry = Reference::parse(image).map(|it| it.registry());
    registry
        .filter(|it| *it != image::DOCKER_HUB)
        .unwrap_or(DOCKER_HUB)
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
    let helper = entry(&config["credHelpers"], registry)
        .as_str()
        .or_else(|| config["credsStore"].as_str());
    match helper.filter(|helper| !helper.is_empty()) {
        Some(helper) => ask(helper, registry),
        None => stored(entry(&config["auths"], registry), registry),
    }
}

/// Returns the entry of a registry. Its key can also be a URL, which older clients have written.
fn entry<'a>(entries: &'a Value, registry: &str) -> &'a Value {
    fn host(key: &str) -> Option<&str> {
        key.split_once("://")
            .map_or(key, |(_, rest)| rest)
            .split('/')
            .next()
    }
    let mut all = entries.as_object().into_iter().flatten();
    let similar = all.find(|(key, _)| host(key) == host(registry));
    entries
        .get(registry)
        .or(similar.map(|(_, entry)| entry))
        .unwrap_or(&Value::Null)
}

/// Returns the credentials that the configuration itself contains.
fn stored(entry: &Value, registry: &str) -> Result<Option<Value>, String> {
    let wrong = || format!("the entry of {registry} in auths cannot be read; log in again");
    let text = |key: &str| entry[key].as_str().filter(|text| !text.is_empty());
    let mut auth = json!({ "serveraddress": registry });
    for key in ["username", "password", "identitytoken", "registrytoken"] {
        if let Some(value) = text(key) {
            auth[key] = value.into();
        }
    }
    if let Some(pair) = text("auth") {
        // The program `base64` breaks long lines.
        let pair = STANDARD
            .decode(pair.replace(['\r', '\n'], ""))
            .map_err(|_| wrong())?;
        let pair = String::from_utf8(pair).map_err(|_| wrong())?;
        let (user, password) = pair.split_once(':').ok_or_else(wrong)?;
        auth["username"] = user.into();
        // Old versions of docker wrote a zero byte at the end.
        auth["password"] = password.trim_end_matches('\0').into();
    }
    let found = auth.as_object().is_some_and(|auth| auth.len() > 1);
    Ok(found.then_some(auth))
}

/// Asks a credential helper. It reads the registry from its standard input and writes JSON.
fn ask(helper: &str, registry: &str) -> Result<Option<Value>, String> {
    if helper.contains(['/', '\\']) {
        return Err(format!("{helper:?} is not the name of a credential helper"));
    }
    let program = format!("docker-credential-{helper}");
    let failed = |error: io::Error| format!("{program}: {error}");
    let mut child = Command::new(&program)
        .arg("get")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .map_err(failed)?;
    if let Some(mut input) = child.stdin.take() {
        // If the helper does not read its input, its exit code will show the error.
        let _ = writeln!(input, "{registry}");
    }
    let output = child.wait_with_output().map_err(failed)?;
    if !output.status.success() {
        // Helpers also exit with an error if they have no credentials for the registry.
        let said = String::from_utf8_lossy(&output.stdout);
        return match said.contains("credentials not found") {
            true => Ok(None),
            false => Err(format!("{program} has failed: {}", said.trim())),
        };
    }
    let answer: Value =
        serde_json::from_slice(&output.stdout).map_err(|error| format!("{program}: {error}"))?;
    let (user, secret) = (&answer["Username"], &answer["Secret"]);
    Ok(Some(if user.as_str() == Some(TOKEN_USER) {
        json!({ "serveraddress": registry, "identitytoken": secret })
    } else {
        json!({ "serveraddress": registry, "username": user, "password": secret })
    }))
}

#[cfg(test)]
mod tests {
    use std::fs;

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
    }
}
