//! Health checks.

use skep_agent::executor::Failure;
use skep_proto::v1;

use crate::support::benches;

fn check(line: &str) -> v1::HealthConfig {
    let millis = |millis: i32| {
        Some(skep_proto::Duration {
            seconds: 0,
            nanos: millis * 1_000_000,
        })
    };
    v1::HealthConfig {
        test: vec!["CMD-SHELL".to_owned(), line.to_owned()],
        interval: millis(50),
        retries: 2,
        ..Default::default()
    }
}

#[tokio::test]
async fn a_check_runs_in_the_container() {
    for bench in benches().await {
        let task = bench.task(|_, spec| {
            let line = "sleep 0.3; touch /tmp/ready; exec sleep 1000";
            spec.command = ["sh", "-c", line].map(str::to_owned).into();
            spec.healthcheck = Some(v1::HealthConfig {
                start_period: Some(skep_proto::Duration {
                    seconds: 60,
                    nanos: 0,
                }),
                start_interval: check("").interval,
                ..check("test -e /tmp/ready")
            });
            spec.stop_signal = "KILL".to_owned();
        });
        let mut controller = bench.started(&task).await;
        controller.shutdown().await.unwrap();
        controller.remove().await.unwrap();
        bench.assert_clean(&task);

        let task = bench.task(|_, spec| {
            spec.command = ["sleep", "1000"].map(str::to_owned).into();
            spec.healthcheck = Some(check("echo trouble; exit 1"));
            spec.stop_signal = "KILL".to_owned();
        });
        let mut controller = bench.controller(&task);
        controller.prepare().await.unwrap();
        let Err(Failure::Fatal(why)) = controller.start().await else {
            panic!("the task should be unhealthy")
        };
        assert!(
            why.contains("unhealthy") && why.contains("trouble"),
            "{why}"
        );
        controller.remove().await.unwrap();
        bench.assert_clean(&task);
    }
}
