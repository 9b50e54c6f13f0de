//! Tests of the configuration.

use oci_spec::runtime::Capability;
use skep_proto::v1;

use super::{super::setup::tests::task, *};

fn image() -> ImageConfig {
    ImageConfig {
        entrypoint: vec!["/entry".to_owned()],
        command: vec!["serve".to_owned()],
        env: vec!["PATH=/image".to_owned(), "A=1".to_owned(), "B=1".to_owned()],
        working_dir: "/srv".to_owned(),
        stop_signal: Some("SIGQUIT".to_owned()),
        ..Default::default()
    }
}

fn built(
    image: &ImageConfig,
    change: impl FnOnce(&mut v1::Task, &mut v1::ContainerSpec),
) -> Result<Spec, String> {
    let setup = ContainerSetup::new(&task(change), false)?;
    let user = User {
        uid: 5,
        gid: 6,
        groups: vec![7],
        home: "/home/web".to_owned(),
    };
    let all = [Capability::Chown, Capability::SysAdmin].into();
    let mut confinement = Confinement::default();
    confinement.limits_swap = true;
    let around = ConfigInputs {
        image,
        user: &user,
        root: Path::new("/roots/tid"),
        bundle: Path::new("/run/skep/x/tid"),
        files: &[FileMount {
            source: "/run/skep-tid/0".into(),
            target: "/run/secrets/key".to_owned(),
        }],
        mounts: &[],
        capabilities: &all,
        confinement: &confinement,
        devices: &Devices::default(),
        init: None,
    };
    build(&setup, &around)
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

#[test]
fn the_task_replaces_settings_of_the_image() {
    let spec = built(&image(), |_, spec| spec.hostname = "tid".to_owned()).unwrap();
    let process = spec.process().clone().unwrap();
    assert_eq!(process.args().as_deref().unwrap(), ["/entry", "serve"]);
    assert_eq!(process.cwd(), Path::new("/srv"));
    assert_eq!(
        process.env().as_deref().unwrap(),
        [
            "PATH=/image",
            "HOSTNAME=tid",
            "HOME=/home/web",
            "A=1",
            "B=1"
        ]
    );
    assert_eq!((process.user().uid(), process.user().gid()), (5, 6));
    assert_eq!(spec.hostname().as_deref(), Some("tid"));

    let spec = built(&image(), |_, spec| {
        spec.args = words(&["other"]);
        spec.dir = "/tmp".to_owned();
        spec.env = words(&["A=2", "B", "C=3"]);
        spec.hostname = "web-1".to_owned();
        spec.read_only = true;
    });
    let spec = spec.unwrap();
    let process = spec.process().clone().unwrap();
    assert_eq!(process.args().as_deref().unwrap(), ["/entry", "other"]);
    assert_eq!(process.cwd(), Path::new("/tmp"));
    let env = process.env().clone().unwrap();
    assert_eq!(
        env[1..],
        words(&["HOSTNAME=web-1", "HOME=/home/web", "A=2", "C=3"])
    );
    assert_eq!(spec.root().as_ref().unwrap().readonly(), Some(true));

    let own = built(&image(), |_, spec| spec.command = words(&["sh"])).unwrap();
    let args = own.process().as_ref().unwrap().args().clone();
    assert_eq!(
        args.unwrap(),
        ["sh"],
        "a custom entry point drops the command of the image"
    );
    let why = built(&ImageConfig::default(), |_, _| ()).unwrap_err();
    assert!(why.contains("has no command"), "{why}");
}

#[test]
fn secrets_are_read_only_and_the_network_decides_the_namespaces() {
    let spec = built(&image(), |_, _| ()).unwrap();
    let secret = spec.mounts().as_ref().unwrap().last().cloned().unwrap();
    assert_eq!(secret.destination(), Path::new("/run/secrets/key"));
    assert!(
        secret
            .options()
            .as_ref()
            .unwrap()
            .contains(&"ro".to_owned())
    );
    let linux = spec.linux().clone().unwrap();
    let kinds = linux
        .namespaces()
        .as_ref()
        .unwrap()
        .iter()
        .map(|it| it.typ());
    assert!(
        !kinds
            .collect::<Vec<_>>()
            .contains(&LinuxNamespaceType::Network)
    );
    assert_eq!(
        linux.cgroups_path().as_deref(),
        Some(Path::new("/skep/tid"))
    );
    assert!(linux.seccomp().is_some());
}

#[test]
fn limits_are_for_the_kernel_and_reservations_are_not() {
    let spec = built(&image(), |task, spec| {
        spec.pids_limit = 10;
        spec.oom_score_adj = 100;
        spec.ulimits = vec![v1::container_spec::Ulimit {
            name: "nofile".to_owned(),
            soft: 100,
            hard: -1,
        }];
        let resources = |memory_bytes, nano_cpus| v1::Resources {
            memory_bytes,
            nano_cpus,
            ..Default::default()
        };
        task.spec_mut().resources = Some(v1::ResourceRequirements {
            limits: Some(resources(1 << 20, 1_500_000_000)),
            reservations: Some(resources(1 << 30, 5)),
            swap_bytes: Some(1 << 20),
            ..Default::default()
        });
    });
    let spec = spec.unwrap();
    let resources = spec.linux().as_ref().unwrap().resources().clone().unwrap();
    let memory = resources.memory().unwrap();
    assert_eq!(
        (memory.limit(), memory.reservation(), memory.swap()),
        (Some(1 << 20), None, Some(2 << 20))
    );
    assert_eq!(resources.cpu().as_ref().unwrap().quota(), Some(150_000));
    assert_eq!(resources.pids().unwrap().limit(), 10);
    let process = spec.process().clone().unwrap();
    assert_eq!(process.oom_score_adj(), Some(100));
    let limit = process.rlimits().as_ref().unwrap()[0];
    assert_eq!(
        (limit.typ(), limit.soft(), limit.hard()),
        (PosixRlimitType::RlimitNofile, 100, u64::MAX)
    );
}

#[test]
fn the_stop_signal_and_the_health_check_come_from_the_image() {
    let setup = |change: fn(&mut v1::ContainerSpec)| {
        ContainerSetup::new(&task(|_, spec| change(spec)), false).unwrap()
    };
    let mut image = image();
    assert_eq!(
        stop_signal(&setup(|_| ()), &image),
        rustix::process::Signal::QUIT
    );
    let own = setup(|spec| spec.stop_signal = "INT".to_owned());
    assert_eq!(stop_signal(&own, &image), rustix::process::Signal::INT);

    assert_eq!(health_check(&setup(|_| ()), &image), Ok(None));
    image.health_check = Some(skep_images::HealthCheck {
        test: words(&["CMD", "check"]),
        interval: Some(std::time::Duration::from_secs(7)),
        retries: Some(4),
        ..Default::default()
    });
    let check = health_check(&setup(|_| ()), &image).unwrap().unwrap();
    assert_eq!(
        (check.command.as_slice(), check.retries),
        (&words(&["check"])[..], 4)
    );
    assert_eq!(check.interval.as_secs(), 7);
    let own = setup(|spec| {
        spec.healthcheck = Some(v1::HealthConfig {
            retries: 2,
            ..Default::default()
        });
    });
    assert_eq!(health_check(&own, &image).unwrap().unwrap().retries, 2);
    let off = setup(|spec| {
        spec.healthcheck = Some(v1::HealthConfig {
            test: vec!["NONE".to_owned()],
            ..Default::default()
        });
    });
    assert_eq!(health_check(&off, &image), Ok(None));
}
