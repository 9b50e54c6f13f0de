use std::future::{pending, ready};

use skep_proto::v1::{ContainerSpec, task_spec::Runtime};
use tokio_util::sync::CancellationToken;

use super::*;

const LOGIN: &str = "beeswax";

/// An engine that gets one private image, and then does not answer that call.
#[derive(Clone, Default)]
struct Engine {
    has_image: CancellationToken,
}

impl Engine {
    async fn pull(&self) {
        if !self.has_image.is_cancelled() {
            self.has_image.cancel();
            pending().await
        }
    }

    fn id(&self) -> Option<String> {
        self.has_image.is_cancelled().then(|| "private".to_owned())
    }
}

fn refusal<T: Send + 'static>() -> Answer<'static, T> {
    Box::pin(ready(Err(Failure::Fatal("access denied".to_owned()))))
}

impl LocalImages for Engine {
    fn find<'a>(&'a self, _: &'a str) -> Answer<'a, Option<String>> {
        Box::pin(ready(Ok(self.id())))
    }

    fn list(&self) -> Answer<'_, Vec<Listed>> {
        let listed = self.id().map(|id| Listed {
            id,
            ..Default::default()
        });
        Box::pin(ready(Ok(Vec::from_iter(listed))))
    }

    fn ensure<'a>(&'a self, _: &'a str, _: &'a str) -> Answer<'a, ()> {
        Box::pin(async {
            self.pull().await;
            Ok(())
        })
    }

    fn check_access<'a>(&'a self, _: &'a str, login: &'a str) -> Answer<'a, ()> {
        match login {
            LOGIN => Box::pin(ready(Ok(()))),
            _ => refusal(),
        }
    }

    fn describe(&self, _: DescribeImageRequest) -> Answer<'_, ImageFacts> {
        Box::pin(async {
            self.pull().await;
            Ok(ImageFacts::default())
        })
    }

    fn load<'a>(&'a self, _: &'a str, _: &'a Blobs, _: Vec<String>) -> Answer<'a, ()> {
        refusal()
    }

    fn export<'a>(&'a self, _: &'a str, _: &'a Blobs) -> Answer<'a, Exported> {
        refusal()
    }

    fn remove<'a>(&'a self, _: &'a Listed) -> Answer<'a, ()> {
        refusal()
    }
}

fn task(stack: &str, login: &str) -> Task {
    let mut container = ContainerSpec::default();
    container.pull_options.get_or_insert_default().registry_auth = login.to_owned();
    container
        .labels
        .insert("skep.compose".to_owned(), "true".to_owned());
    let mut task = Task::default();
    task.spec_mut().runtime = Some(Runtime::Container(container));
    task.service_annotations_mut()
        .labels
        .insert(STACK.to_owned(), stack.to_owned());
    assert!(compose::follows(task.spec()));
    task
}

#[tokio::test]
async fn an_image_stays_private_if_the_daemon_ends_during_its_pull() {
    for is_lookup in [false, true] {
        let (directory, engine) = (tempfile::tempdir().unwrap(), Engine::default());
        std::fs::create_dir(directory.path().join("worker")).unwrap();
        let start = || ImageCache::new(engine.clone(), &Fetcher::default(), directory.path());
        let (cache, owner) = (start(), task("shop", LOGIN));
        let request = DescribeImageRequest {
            reference: "app:1".to_owned(),
            registry_auth: LOGIN.to_owned(),
        };
        tokio::select! {
            _ = cache.describe(request), if is_lookup => unreachable!(),
            _ = cache.pull(&owner, "app:1"), if !is_lookup => unreachable!(),
            () = engine.has_image.cancelled() => {}
        }
        assert!(
            start()
                .pull(&task("blog", ""), "docker.io/library/app:1")
                .await
                .is_err()
        );
        assert!(start().pull(&owner, "app:1").await.is_ok());
        assert!(
            start()
                .pull(&task("shop", "expired"), "app:1")
                .await
                .is_ok()
        );
    }
}
