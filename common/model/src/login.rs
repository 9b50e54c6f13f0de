//! The logins for registries in Docker's `config.json`, and the protocol of its credential helpers.
//!
//! A login is JSON in the form of the header `X-Registry-Auth`. No error contains a secret.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

use crate::image::DOCKER_HUB;

/// The name of Docker Hub in the configuration and for credential helpers.
const HUB_SERVER: &str = "https://index.docker.io/v1/";

/// The user name that a credential helper returns if the secret is a token and not a password.
const TOKEN_USER: &str = "<token>";

/// The place where a configuration keeps the login for a registry.
#[derive(Debug, PartialEq, Eq)]
pub enum Source {
    /// The configuration itself has the login, or there is none.
    Stored(Option<Value>),
    /// A credential helper must be asked.
    Helper(Helper),
}

/// A credential helper. It gets the argument `get` and reads the server from its standard input.
#[derive(Debug, PartialEq, Eq)]
pub struct Helper {
    /// The name of the program in `PATH`.
    pub program: String,
    /// The name under which the helper knows the registry.
    pub server: String,
}

/// Finds the login for a registry, such as `docker.io` or `example.com:5000`.
pub fn find(config: &Value, registry: &str) -> Result<Source, String> {
    let server = if registry == DOCKER_HUB {
        HUB_SERVER
    } else {
        registry
    };
    let helper = entry(&config["credHelpers"], server).as_str();
    match helper.or_else(|| config["credsStore"].as_str()) {
        None | Some("") => stored(entry(&config["auths"], server), server).map(Source::Stored),
        Some(name) if name.contains(['/', '\\']) => {
            Err(format!("{name:?} is not the name of a credential helper"))
        }
        Some(name) => Ok(Source::Helper(Helper {
            program: format!("docker-credential-{name}"),
            server: server.to_owned(),
        })),
    }
}

/// Returns whether a configuration names a registry. `docker login` names it even if a helper stores the login.
pub fn is_named(config: &Value, registry: &str) -> bool {
    let has = |part: &str| !entry(&config[part], registry).is_null();
    has("auths") || has("credHelpers")
}

/// Returns the entry of a registry. Its key can also be a URL, which older clients have written.
fn entry<'a>(entries: &'a Value, server: &str) -> &'a Value {
    fn host(key: &str) -> Option<&str> {
        let rest = key.split_once("://").map_or(key, |(_, rest)| rest);
        match rest.split('/').next() {
            Some("index.docker.io") => Some(DOCKER_HUB),
            host => host,
        }
    }
    let mut all = entries.as_object().into_iter().flatten();
    let similar = all.find(|(key, _)| host(key) == host(server));
    let found = entries.get(server).or(similar.map(|(_, entry)| entry));
    found.unwrap_or(&Value::Null)
}

/// Returns the login that the configuration itself contains.
fn stored(entry: &Value, server: &str) -> Result<Option<Value>, String> {
    let wrong = || format!("the entry of {server} in auths cannot be read; log in again");
    let text = |key: &str| entry[key].as_str().filter(|text| !text.is_empty());
    let mut auth = json!({ "serveraddress": server });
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

impl Helper {
    /// Reads the standard output of the helper after it has ended. Returns `None` if it has no login.
    pub fn read(&self, has_succeeded: bool, output: &[u8]) -> Result<Option<Value>, String> {
        let Self { program, server } = self;
        if !has_succeeded {
            // Helpers also exit with an error if they have no login for the registry.
            let said = String::from_utf8_lossy(&output[..output.len().min(500)]);
            return match said.contains("credentials not found") {
                true => Ok(None),
                false if said.trim().is_empty() => Err(format!(
                    "{program} has failed; see its standard error, which a node writes to its log"
                )),
                false => Err(format!("{program} has failed: {}", said.trim())),
            };
        }
        let answer: Value =
            serde_json::from_slice(output).map_err(|error| format!("{program}: {error}"))?;
        let member = |name: &str| {
            let mut members = answer.as_object().into_iter().flatten();
            let found = members.find(|(key, _)| key.eq_ignore_ascii_case(name));
            found
                .and_then(|(_, value)| value.as_str())
                .unwrap_or_default()
        };
        Ok(match (member("Username"), member("Secret")) {
            ("", "") => None,
            (TOKEN_USER, token) => Some(json!({ "serveraddress": server, "identitytoken": token })),
            (user, secret) => {
                Some(json!({ "serveraddress": server, "username": user, "password": secret }))
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_helper_of_a_registry_comes_before_the_general_one() {
        let config = json!({
            "credsStore": "all", "credHelpers": {"a.test": "own", "b.test": "", "c.test": "../x"},
            "auths": {"https://d.test": {}},
        });
        let helper = |name: &str, server: &str| {
            let (program, server) = (format!("docker-credential-{name}"), server.to_owned());
            Ok(Source::Helper(Helper { program, server }))
        };
        assert_eq!(find(&config, "a.test"), helper("own", "a.test"));
        assert_eq!(find(&config, DOCKER_HUB), helper("all", HUB_SERVER));
        assert_eq!(find(&config, "b.test"), Ok(Source::Stored(None)));
        assert!(find(&config, "c.test").is_err());
        let named = ["a.test", "d.test", "a.test:1", "e.test"].map(|it| is_named(&config, it));
        assert_eq!(named, [true, true, false, false]);
    }

    #[test]
    fn a_helper_has_a_password_or_a_token_or_nothing_or_fails() {
        let helper = Helper {
            program: "p".to_owned(),
            server: "s".to_owned(),
        };
        let read = |has_succeeded, output: &str| helper.read(has_succeeded, output.as_bytes());
        assert_eq!(
            read(true, r#"{"username":"u","Secret":"x"}"#),
            Ok(Some(
                json!({"serveraddress": "s", "username": "u", "password": "x"})
            ))
        );
        assert_eq!(
            read(true, r#"{"Username":"<token>","Secret":"x"}"#),
            Ok(Some(json!({"serveraddress": "s", "identitytoken": "x"})))
        );
        assert_eq!(read(true, "{}"), Ok(None));
        assert_eq!(
            read(false, "credentials not found in native keychain"),
            Ok(None)
        );
        assert!(read(false, "\n").unwrap_err().contains("standard error"));
        assert_eq!(
            read(false, "locked\n"),
            Err("p has failed: locked".to_owned())
        );
    }
}
