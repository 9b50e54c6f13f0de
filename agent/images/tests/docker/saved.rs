//! Archives that a Docker engine writes. `SKEP_TEST_DOCKER` contains the path of its Unix socket.

use std::{fs, process::Command};

use bollard::{
    Docker,
    models::{ContainerConfig, ContainerCreateBody, HostConfig},
    query_parameters::{
        CommitContainerOptionsBuilder, CreateImageOptionsBuilder, ExportImageOptions,
        InspectImageOptions, RemoveContainerOptions, RemoveImageOptions, WaitContainerOptions,
    },
};
use bytes::Bytes;
use futures_util::{Stream, TryStreamExt as _};
use skep_images::{Settings, Store};
use skep_skip::skip;

use crate::files::{exported, read};

/// Makes an archive with a shell and a few files.
const BASE: &str = r#"
    mkdir -p "$1/bin" "$1/etc" "$1/old/deep"
    cp "$(command -v busybox)" "$1/bin/busybox"
    ln "$1/bin/busybox" "$1/bin/sh"
    echo old > "$1/old/deep/file"; echo gone > "$1/etc/gone"; chmod 1777 "$1/old"
    tar --owner=0 --group=0 -C "$1" -c .
"#;
/// Changes all kinds of files in a container.
const CHANGES: &str = "
    busybox rm -r /old /etc/gone; busybox mkdir -m 750 /old; echo new > /old/new
    busybox ln /bin/busybox /bin/linked; busybox ln -s /old /link; busybox chown 7:8 /old/new
    busybox mkfifo /pipe; busybox chmod 4755 /old/new";

async fn all(stream: impl Stream<Item = Result<Bytes, bollard::errors::Error>>) -> Vec<u8> {
    let chunks: Vec<Bytes> = stream.try_collect().await.unwrap();
    chunks.concat()
}

/// Runs a command in a new container. Returns the container, which has ended.
async fn run(docker: &Docker, image: &str, command: &str) -> String {
    let body = ContainerCreateBody {
        image: Some(image.to_owned()),
        cmd: Some(["sh", "-ec", command].map(str::to_owned).into()),
        host_config: Some(HostConfig {
            network_mode: Some("none".to_owned()),
            ..Default::default()
        }),
        ..Default::default()
    };
    let id = docker.create_container(None, body).await.unwrap().id;
    docker.start_container(&id, None).await.unwrap();
    let wait = docker.wait_container(&id, None::<WaitContainerOptions>);
    let ended: Vec<_> = wait.try_collect().await.unwrap();
    assert_eq!(ended[0].status_code, 0);
    id
}

#[tokio::test]
async fn a_saved_image_has_the_files_that_its_containers_have() {
    let Ok(socket) = std::env::var("SKEP_TEST_DOCKER") else {
        return skip("SKEP_TEST_DOCKER names no engine's socket");
    };
    if Command::new("busybox").output().is_err() {
        return skip("there is no busybox to make an image of");
    }
    let docker = Docker::connect_with_unix(&socket, 60, bollard::API_DEFAULT_VERSION).unwrap();
    let docker = docker.negotiate_version().await.unwrap();
    let place = tempfile::tempdir().unwrap();
    let files = place.path().join("base");
    let base = Command::new("sh")
        .args(["-ec", BASE, "sh"])
        .arg(&files)
        .output()
        .unwrap();
    assert!(base.status.success(), "{base:?}");
    let repository = "registry.invalid/skep-images";
    let tag = std::process::id().to_string();
    let name = format!("{repository}:{tag}");
    let import = CreateImageOptionsBuilder::new()
        .from_src("-")
        .repo(repository)
        .tag(&tag);
    let body = bollard::body_full(Bytes::from(base.stdout));
    let imported = docker.create_image(Some(import.build()), Some(body), None);
    imported.try_collect::<Vec<_>>().await.unwrap();

    let changed = run(&docker, &name, CHANGES).await;
    let commit = CommitContainerOptionsBuilder::new()
        .container(&changed)
        .repo(repository)
        .tag(&tag);
    let config = ContainerConfig {
        user: Some("7".to_owned()),
        env: Some(vec!["A=b".to_owned()]),
        ..Default::default()
    };
    docker
        .commit_container(commit.build(), config)
        .await
        .unwrap();
    let id = docker
        .inspect_image(&name, None::<InspectImageOptions>)
        .await
        .unwrap()
        .id
        .unwrap();
    let saved = place.path().join("saved.tar");
    fs::write(
        &saved,
        all(docker.export_image(&name, None::<ExportImageOptions>)).await,
    )
    .unwrap();
    let expected = exported(&all(docker.export_container(&changed)).await);
    docker
        .remove_container(&changed, None::<RemoveContainerOptions>)
        .await
        .unwrap();
    docker
        .remove_image(&name, None::<RemoveImageOptions>, None)
        .await
        .unwrap();

    let directory = place.path().join("images");
    let store = Store::open(&directory, Settings::default()).await.unwrap();
    let loaded = store.load(&saved).await.unwrap();
    assert_eq!(loaded[0].names, std::slice::from_ref(&name));
    let image = store.get(&name).await.unwrap().unwrap();
    // With containerd's image store, an engine names images by the digest of their manifest.
    assert!(
        store
            .get(&id)
            .await
            .unwrap()
            .is_some_and(|found| found.id() == image.id())
    );
    assert_eq!(
        (&*image.config().user, &image.config().env[..]),
        ("7", &["A=b".to_owned()][..])
    );
    let root = store.prepare_root("one", &image).await.unwrap();
    let ours = read(root.path());
    store.release_root("one").await.unwrap();
    assert_eq!(ours, expected);
}
