//! The node's own logins for registries.

use std::{env, fs, os::unix::fs::PermissionsExt as _, path::PathBuf, process::Command};

use serde_json::{Value, json};
use skep_images::{Credentials, Error, Platform, Settings, Store};
use tempfile::TempDir;

use crate::{
    archive::TestImage,
    registry::{Login, Registry},
};

/// Notes its question, and answers with the password in a file.
const HELPER: &str = r#"#!/bin/sh
cd "$(dirname "$0")" && echo "$1 $(cat)" >> asked
password=$(cat password 2>/dev/null) || { echo "the session has expired"; exit 1; }
echo "{\"Username\":\"user\",\"Secret\":\"$password\"}"
"#;

/// A store with logins, and a registry with an image.
struct Node {
    directory: TempDir,
    store: Store,
    registry: Registry,
}

impl Node {
    async fn start(login: Login) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("config.json");
        fs::write(&file, "{}").unwrap();
        let settings = Settings {
            registry_logins: Some(file),
            min_free_percent: 0,
            ..Settings::default()
        };
        let store = Store::open(&directory.path().join("images"), settings)
            .await
            .unwrap();
        let registry = Registry::start(login).await;
        registry.push("app:1", &TestImage::with_file("file", "x"));
        Self {
            directory,
            store,
            registry,
        }
    }

    fn configure(&self, config: &Value) {
        fs::write(
            self.directory.path().join("config.json"),
            config.to_string(),
        )
        .unwrap();
    }

    fn set_password(&self, password: &str) {
        self.configure(
            &json!({"auths": {&self.registry.host: {"username": "user", "password": password}}}),
        );
    }

    /// Pulls the image for a task with this password.
    async fn pull(&self, password: Option<&str>) -> Result<(), Error> {
        let login = password.map_or(Credentials::Anonymous, |password| Credentials::Password {
            user: "user".to_owned(),
            password: password.to_owned(),
        });
        let name = format!("{}/app:1", self.registry.host);
        self.store
            .pull(&name, &login, &Platform::host())
            .await
            .map(drop)
    }
}

#[tokio::test]
async fn the_login_of_the_node_replaces_one_that_is_missing_or_refused() {
    for login in [Login::Basic, Login::Token] {
        let node = Node::start(login).await;
        assert!(matches!(node.pull(None).await, Err(Error::Denied(_))));
        node.set_password("secret");
        node.pull(None).await.unwrap();
        node.pull(Some("expired")).await.unwrap();
        node.set_password("wrong");
        node.pull(Some("secret")).await.unwrap();
        let error = node.pull(Some("expired")).await.unwrap_err();
        let text = error.to_string();
        assert!(
            matches!(error, Error::Denied(_)) && text.contains("the node's login"),
            "{text}"
        );
        assert!(
            !text.contains("wrong") && !text.contains("expired"),
            "{text}"
        );
    }
}

#[tokio::test]
async fn a_public_image_does_not_depend_on_the_login_of_the_node() {
    let node = Node::start(Login::None).await;
    node.configure(&json!({"credHelpers": {&node.registry.host: "skep-does-not-exist"}}));
    node.pull(None).await.unwrap();
}

#[tokio::test]
async fn a_helper_is_asked_at_each_pull_and_only_for_named_registries() {
    // The test runs again in a process whose `PATH` has the helper.
    let Some(programs) = env::var_os("SKEP_TEST_HELPER").map(PathBuf::from) else {
        let programs = tempfile::tempdir().unwrap();
        let output = Command::new(env::current_exe().unwrap())
            .args(["--exact", std::thread::current().name().unwrap()])
            .env("SKEP_TEST_HELPER", programs.path())
            .env(
                "PATH",
                format!("{}:/usr/bin:/bin", programs.path().display()),
            )
            .output()
            .unwrap();
        return assert!(
            output.status.success() && programs.path().join("asked").exists(),
            "{output:?}"
        );
    };
    let helper = programs.join("docker-credential-test");
    fs::write(&helper, HELPER).unwrap();
    fs::set_permissions(&helper, fs::Permissions::from_mode(0o755)).unwrap();
    let node = Node::start(Login::Token).await;
    let host = &node.registry.host;
    node.configure(&json!({"credsStore": "test", "auths": {"other.test": {}}}));
    assert!(matches!(node.pull(None).await, Err(Error::Denied(_))));
    assert!(!programs.join("asked").exists());
    node.configure(&json!({"credsStore": "test", "auths": {host: {}}}));
    let error = node.pull(None).await.unwrap_err();
    assert!(
        error.is_temporary() && error.to_string().contains("the session has expired"),
        "{error}"
    );
    fs::write(programs.join("password"), "secret").unwrap();
    node.pull(None).await.unwrap();
    node.configure(&json!({"credHelpers": {host: "test"}}));
    node.pull(Some("expired")).await.unwrap();
    node.pull(Some("secret")).await.unwrap();
    assert_eq!(
        fs::read_to_string(programs.join("asked")).unwrap(),
        format!("get {host}\n").repeat(3)
    );
}

#[tokio::test]
async fn a_store_does_not_open_with_files_that_are_missing() {
    let directory = tempfile::tempdir().unwrap();
    let missing = || Some(directory.path().join("missing"));
    for settings in [
        Settings {
            registry_logins: missing(),
            ..Settings::default()
        },
        Settings {
            registry_certs: missing(),
            ..Settings::default()
        },
    ] {
        let error = Store::open(directory.path(), settings).await.unwrap_err();
        assert!(error.to_string().contains("missing"), "{error}");
    }
}

#[tokio::test]
async fn a_public_image_is_looked_up_although_the_file_of_logins_is_gone() {
    let node = Node::start(Login::None).await;
    let settings = Settings {
        registry_logins: Some(node.directory.path().join("gone")),
        ..Settings::default()
    };
    let name = format!("{}/app:1", node.registry.host);
    let found = skep_images::look_up(&name, &Credentials::Anonymous, &settings).await;
    assert!(found.is_ok(), "{:?}", found.err());
}
