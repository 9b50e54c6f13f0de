//! Measures how long the engine and the store need to pull and unpack the same image.

use std::{
    fs,
    time::{Duration, Instant},
};

use skep_images::{Credentials, Platform, Store};

use crate::{
    archive::Layer,
    case::{Case, TAG},
    lab::{self, Lab, REGISTRY, send},
};

const ROUNDS: usize = 5;

/// Returns a layer whose files are pieces of a program, so that they compress as those of real images do.
fn layer(name: &str, files: usize, size: usize, program: &[u8]) -> Vec<u8> {
    let mut layer = Layer::new();
    for number in 0..files {
        let directory = format!("usr/lib/{name}/{}/", number / 20);
        if number % 20 == 0 {
            layer = layer.directory(&directory);
        }
        let start = number * size % (program.len() - size);
        layer = layer.file(&format!("{directory}{number}"), &program[start..][..size]);
    }
    layer.finish()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark; run it with --release on an idle machine"]
async fn pull_time_beside_the_engine() {
    let Some(directory) = lab::enter() else {
        return;
    };
    let lab = Lab::start(directory).await;
    let program = fs::read("/bin/busybox").unwrap();
    let case = Case::new("speed", |image| {
        image
            .layer(layer("system", 3000, 30_000, &program))
            .layer(layer("programs", 100, 1_000_000, &program))
            .layer(layer("scripts", 15_000, 3000, &program))
    });
    for blob in &case.blobs {
        lab.push_blob("speed", blob).await;
    }
    assert!(lab.push_manifest("speed", TAG, &case.manifests[0].1).await);
    let reference = format!("{REGISTRY}/speed:{TAG}");
    let store = Store::open(&lab.directory.join("store"), lab.settings.clone()).await;
    let store = store.unwrap();
    let (mut theirs, mut ours) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        theirs.push(time(lab.pull(&reference, "")).await);
        let remove = lab
            .engine
            .delete(format!("http://engine/images/{reference}"));
        send(remove).await.unwrap();
        ours.push(time(store.pull(&reference, &Credentials::Anonymous, &Platform::host())).await);
        store.remove(&reference, false).await.unwrap();
    }
    theirs.sort_unstable();
    ours.sort_unstable();
    let ratio = ours[ROUNDS / 2].div_duration_f64(theirs[ROUNDS / 2]);
    println!("18,100 files with 235 MB in 3 layers\nengine: {theirs:.2?}\nstore:  {ours:.2?}");
    println!("the store's median is {ratio:.2} times the engine's");
}

async fn time<T, E: std::fmt::Debug>(pull: impl Future<Output = Result<T, E>>) -> Duration {
    // Otherwise the store would wait until the disk also has the engine's files.
    rustix::fs::sync();
    let start = Instant::now();
    pull.await.unwrap();
    start.elapsed()
}
