//! Tests logs from their tasks to their readers.

use std::{path::PathBuf, sync::Arc};

use futures_util::{TryStreamExt as _, stream};
use skep_model::labels::{KEEP_LOGS, STACK};
use skep_proto::{
    Timestamp,
    skep::LogQuery,
    v1::{LogStream, Task},
};
use tempfile::{TempDir, tempdir};

use super::*;
use crate::{
    Dependencies,
    executor::{LogLine, TaskRecord, local::logs::shelf, process::ProcessExecutor},
};

/// A node whose tasks have written numbers. Each is also the time of its line, in seconds after `start`.
struct Node {
    dir: TempDir,
    start: i64,
    present: Vec<TaskContext>,
}

impl Node {
    fn new() -> Self {
        Self {
            dir: tempdir().unwrap(),
            start: jiff::Timestamp::now().as_second() - 1000,
            present: Vec::new(),
        }
    }

    fn root(&self) -> PathBuf {
        shelf::root(self.dir.path())
    }

    fn at(&self, number: i64) -> Timestamp {
        Timestamp {
            seconds: self.start + number,
            nanos: 0,
        }
    }

    fn lines(&self, numbers: &[i64]) -> Vec<LogLine> {
        let lines = numbers.iter().map(|number| LogLine {
            timestamp: self.at(*number),
            stream: LogStream::Stdout,
            data: format!("Line {number}\n").into(),
        });
        lines.collect()
    }

    fn task(&self, service: &str, numbers: &[i64]) -> TaskContext {
        let mut task = Task {
            id: skep_proto::id::random(),
            service_id: "s".to_owned(),
            ..Default::default()
        };
        let annotations = task.service_annotations.get_or_insert_default();
        annotations.name = service.to_owned();
        let stack = service
            .split_once('_')
            .map(|(stack, _)| (STACK.to_owned(), stack.to_owned()));
        annotations.labels.extend(stack);
        let dir = self.dir.path().join(&task.id);
        if !numbers.is_empty() {
            logs::append(&dir, &self.lines(numbers)).unwrap();
        }
        TaskContext {
            task: Arc::new(task),
            dir,
            state_dir: self.dir.path().to_owned(),
            record: TaskRecord::in_memory(),
            dependencies: Dependencies::default(),
        }
    }

    async fn read(&self, stack: &str, service: &str, change: impl FnOnce(&mut LogQuery)) -> String {
        let mut wanted = LogQuery {
            stack: stack.to_owned(),
            service: service.to_owned(),
            ..Default::default()
        };
        change(&mut wanted);
        let mut tasks = self.present.clone();
        tasks.retain(|context| query::selects(&wanted, &context.task));
        let lines = query::read(&self.root(), &ProcessExecutor::default(), &tasks, &wanted).await;
        let lines: Vec<_> = lines.unwrap().try_collect().await.unwrap();
        let words = lines.into_iter().map(|line| {
            let text = String::from_utf8(line.message.unwrap().data.to_vec()).unwrap();
            text.strip_prefix("Line ")
                .map_or("gap".to_owned(), |number| number.trim().to_owned())
        });
        Vec::from_iter(words).join(" ")
    }
}

#[tokio::test]
async fn kept_and_present_lines_come_in_order_and_are_filtered() {
    let mut node = Node::new();
    for (service, numbers) in [
        ("shop_web", [1, 4, 11]),
        ("shop_db", [2, 3, 12]),
        ("other", [5, 6, 7]),
    ] {
        keep(&node.task(service, &numbers), false).await;
    }
    node.present = vec![node.task("shop_web", &[8, 13]), node.task("blog_web", &[9])];
    assert_eq!(node.read("shop", "", |_| ()).await, "1 2 3 4 8 11 12 13");
    assert_eq!(node.read("", "shop_web", |_| ()).await, "1 4 8 11 13");
    assert_eq!(node.read("", "other", |_| ()).await, "5 6 7");
    for (stack, service) in [
        ("blog", "shop_web"),
        ("..", ""),
        ("=", "other"),
        ("shop", "../=/other"),
    ] {
        assert_eq!(
            node.read(stack, service, |_| ()).await,
            "",
            "{stack} {service}"
        );
    }
    let span =
        |query: &mut LogQuery| (query.since, query.until) = (Some(node.at(3)), Some(node.at(11)));
    assert_eq!(node.read("shop", "", span).await, "3 4 8");
    assert_eq!(
        node.read("shop", "", |query| query.tail = Some(4)).await,
        "8 11 12 13"
    );
    assert_eq!(
        node.read("shop", "", |query| query.tail = Some(0)).await,
        ""
    );
    let search = |query: &mut LogQuery| (query.search, query.tail) = ("lINE 1".to_owned(), Some(9));
    assert_eq!(node.read("shop", "", search).await, "1 11 12 13");
}

#[tokio::test]
async fn a_crash_loop_keeps_its_first_failure_and_marks_the_gap() {
    let node = Node::new();
    keep(&node.task("quiet", &[0]), false).await;
    for number in 1..=9 {
        keep(&node.task("loop", &[number]), true).await;
    }
    let one = shelf::list(&node.root(), "", "").unwrap()[0].size();
    assert_eq!(janitor::sweep(&node.root(), 5 * one).unwrap(), 4 * one);
    assert_eq!(node.read("", "loop", |_| ()).await, "1 gap 8 9");
    assert_eq!(
        node.read("", "loop", |query| query.search = "9".to_owned())
            .await,
        "gap 9"
    );
    assert_eq!(node.read("", "quiet", |_| ()).await, "0");
}

#[test]
fn a_full_disk_takes_what_it_lacks_but_not_the_last_lines() {
    for [used, limit, lacking, left] in [
        [50, 100, 0, 50],
        [101, 100, 0, 90],
        [50, 100, 20, 30],
        [50, 100, 999, 4],
        [1, 100, 999, 1],
        [1, 0, 999, 0],
    ] {
        assert_eq!(
            retention::space(used << 20, limit << 20, lacking << 20),
            left << 20
        );
    }
}

#[tokio::test]
async fn a_service_can_decline() {
    let node = Node::new();
    let mut context = node.task("secretive", &[1]);
    let annotations = Arc::make_mut(&mut context.task)
        .service_annotations
        .get_or_insert_default();
    annotations
        .labels
        .insert(KEEP_LOGS.name.to_owned(), "0s".to_owned());
    keep(&context, true).await;
    assert!(!node.root().exists());
}

#[tokio::test(start_paused = true)]
async fn the_copy_of_an_engine_is_whole_after_a_crash_or_has_a_gap() {
    let node = Node::new();
    let lines = |numbers| stream::iter(node.lines(numbers)).map(Ok);
    let hanging = || lines(&[1]).chain(stream::pending());
    let (crashed, slow) = (node.task("crashed", &[]), node.task("slow", &[]));
    let interrupted = tokio::time::timeout(COPY_TIMEOUT / 2, copy(hanging(), &crashed.dir));
    assert!(interrupted.await.is_err() && logs::exists(&crashed.dir.join(DRAFT)));
    copy(lines(&[1, 2]), &crashed.dir).await.unwrap();
    copy(hanging(), &slow.dir).await.unwrap();
    for (task, expected) in [(crashed, "1 2"), (slow, "1 gap")] {
        keep(&task, false).await;
        assert_eq!(
            node.read("", &task.task.service_annotations().name, |_| ())
                .await,
            expected
        );
    }
}

#[tokio::test]
async fn the_older_lines_of_a_running_task_are_kept_unless_its_options_limit_them() {
    let mut node = Node::new();
    let (count, padding) = (1100, " ".repeat(10 << 10));
    for (service, is_limited) in [("free", false), ("limited", true)] {
        let task = node.task(service, &[]);
        fs::create_dir(&task.dir).unwrap();
        let (pipes, mut ends) = logs::Pipes::create(&task.dir, None).unwrap();
        let mut options = logs::Options::default();
        options.is_limited = is_limited;
        let mut collector =
            logs::Collector::start(&task.dir, options, Shelf::of(&task), pipes).unwrap();
        let text = String::from_iter((0..count).map(|number| format!("Line {number}{padding}\n")));
        let written =
            spawn_blocking(move || io::Write::write_all(&mut ends.stdout, text.as_bytes()));
        written.await.unwrap().unwrap();
        collector.finish().await;
        node.present.push(task);
        let all = Vec::from_iter((0..count).map(|number| number.to_string())).join(" ");
        let read = node.read("", service, |_| ()).await;
        assert!(
            all.ends_with(&read) && (read == all) != is_limited,
            "{service}"
        );
    }
}
