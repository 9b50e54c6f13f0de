//! Tests of the isolation of containers from the host.

use skep_proto::v1::{
    self, SecretReference,
    mount::Type,
    privileges::{SeccompOpts, seccomp_opts::SeccompMode},
    secret_reference,
};

use crate::support::{bench, benches};

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

#[tokio::test]
async fn a_forbidden_call_fails() {
    for bench in benches().await {
        // Without a filter, every user may create a user namespace.
        let line = "unshare -U true && echo allowed; grep Seccomp: /proc/self/status; sh -c 'echo a | cat'; true";
        let text = bench.output(&bench.shell(line)).await;
        assert!(
            text.contains("not permitted") && text.contains("Seccomp:\t2"),
            "{text}"
        );
        // The two streams can be in any order.
        let is_piped = text.lines().any(|line| line == "a");
        assert!(is_piped && !text.contains("allowed"), "{text}");
        let open = bench.task(|_, spec| {
            spec.command = words(&["sh", "-c", line]);
            let seccomp = SeccompOpts {
                mode: SeccompMode::Unconfined as i32,
                ..Default::default()
            };
            spec.privileges.get_or_insert_default().seccomp = Some(seccomp);
        });
        let text = bench.output(&open).await;
        assert!(
            text.contains("allowed") && text.contains("Seccomp:\t0"),
            "{text}"
        );
    }
}

#[tokio::test]
async fn a_container_has_its_own_user_files_and_names() {
    for bench in benches().await {
        let line = "id; hostname; env; ls /proc | grep -c '^[0-9]'; touch /x; cat /proc/1/comm; grep extra /etc/hosts";
        let task = bench.task(|_, spec| {
            spec.command = words(&["sh", "-c", line]);
            spec.user = "web".to_owned();
            spec.groups = words(&["50"]);
            spec.hostname = "box".to_owned();
            spec.env = words(&["A=1", "FROM=task"]);
            spec.hosts = words(&["10.1.2.3 extra"]);
        });
        let text = bench.output(&task).await;
        for part in [
            "uid=7(web) gid=8(web)",
            "50(staff)",
            "\nbox\n",
            "A=1\n",
            "FROM=task\n",
            "HOME=/home/web\n",
            "Permission denied",
            "10.1.2.3\textra",
        ] {
            assert!(text.contains(part), "{part:?} in {text}");
        }
    }
}

#[tokio::test]
async fn mounts_and_secrets_are_there_and_the_root_can_be_read_only() {
    for bench in benches().await {
        let mut secret = v1::Secret {
            id: "sid".to_owned(),
            ..Default::default()
        };
        secret.spec_mut().data = "hunter2\n".into();
        bench.dependencies.put_secret(secret);
        let host = bench.dir.path().join("host");
        std::fs::create_dir(&host).unwrap();
        std::fs::write(host.join("file"), "from-host\n").unwrap();
        let mount = |kind: Type, source: &str, target: &str, readonly| v1::Mount {
            r#type: kind as i32,
            source: source.to_owned(),
            target: target.to_owned(),
            readonly,
            ..Default::default()
        };
        let task = |line: &str| {
            bench.task(|_, spec| {
                spec.command = words(&["sh", "-c", line]);
                spec.read_only = true;
                spec.user = "7:8".to_owned();
                spec.secrets = vec![SecretReference {
                    secret_id: "sid".to_owned(),
                    secret_name: "key".to_owned(),
                    target: Some(secret_reference::Target::File(v1::FileTarget {
                        name: "key".to_owned(),
                        uid: "7".to_owned(),
                        gid: "8".to_owned(),
                        mode: 0o400,
                    })),
                }];
                spec.mounts = vec![
                    mount(Type::Bind, host.to_str().unwrap(), "/host", true),
                    mount(Type::Volume, "kept", "/data", false),
                    mount(Type::Tmpfs, "", "/memory", false),
                ];
            })
        };
        let line = "cat /run/secrets/key /host/file /data/file; touch /memory/a && echo memory; \
                    touch /host/a /a 2>&1 | grep -c Read-only";
        let text = bench.output(&task(line)).await;
        assert_eq!(text, "hunter2\nfrom-host\nfrom-image\nmemory\n2\n");
        let volume = bench.dir.path().join("worker/volumes/kept");
        std::fs::write(volume.join("file"), "changed\n").unwrap();
        assert_eq!(
            bench.output(&task("cat /data/file")).await,
            "changed\n",
            "the volume is kept"
        );
    }
}

#[tokio::test]
async fn too_much_memory_ends_a_container() {
    let Some(bench) = bench().await else { return };
    let task = bench.task(|task, spec| {
        spec.command = words(&["dd", "if=/dev/zero", "of=/dev/null", "bs=200M", "count=1"]);
        let limits = v1::Resources {
            memory_bytes: 16 << 20,
            ..Default::default()
        };
        task.spec_mut().resources = Some(v1::ResourceRequirements {
            limits: Some(limits),
            ..Default::default()
        });
    });
    let mut controller = bench.started(&task).await;
    let exit = controller.wait().await.unwrap();
    assert_eq!(exit.code, Some(137));
    assert!(exit.reason.contains("memory"), "{exit:?}");
    controller.remove().await.unwrap();
    bench.assert_clean(&task);
}

#[tokio::test]
async fn a_container_cannot_overwrite_the_program_of_the_daemon() {
    let Some(bench) = bench().await else {
        return;
    };
    // The init process keeps running the program that has created the container.
    let task = bench.task(|_, spec| {
        spec.command = words(&["sleep", "1000"]);
        spec.init = Some(true);
    });
    let mut controller = bench.started(&task).await;
    let pid = controller.container().unwrap().pid;
    let program = std::fs::File::open(format!("/proc/{pid}/exe")).unwrap();
    controller.remove().await.unwrap();
    let seals = rustix::fs::fcntl_get_seals(program).unwrap();
    assert!(seals.contains(rustix::fs::SealFlags::WRITE));
}

#[tokio::test]
async fn sysctls_ulimits_and_capabilities_apply() {
    for bench in benches().await {
        let line = "cat /proc/sys/kernel/msgmax; ulimit -n; grep CapEff /proc/self/status";
        let task = bench.task(|_, spec| {
            spec.command = words(&["sh", "-c", line]);
            spec.sysctls = [("kernel.msgmax".to_owned(), "4321".to_owned())].into();
            spec.ulimits = vec![v1::container_spec::Ulimit {
                name: "nofile".to_owned(),
                soft: 123,
                hard: 456,
            }];
            spec.capability_drop = words(&["ALL"]);
            spec.capability_add = words(&["CAP_CHOWN"]);
        });
        let text = bench.output(&task).await;
        assert_eq!(text.trim(), "4321\n123\nCapEff:\t0000000000000001");
    }
}

fn bind(source: &str, target: &str) -> v1::Mount {
    v1::Mount {
        r#type: Type::Bind as i32,
        source: source.to_owned(),
        target: target.to_owned(),
        readonly: true,
        ..Default::default()
    }
}

#[tokio::test]
async fn a_container_cannot_change_its_own_limits() {
    for bench in benches().await {
        let line = "for file in /sys/fs/cgroup/cgroup.procs /sys/fs/cgroup/*/cgroup.procs; do \
                    [ -e $file ] && { (: >>$file) 2>/dev/null && echo writable $file || echo refused; }; done; true";
        let text = bench.output(&bench.shell(line)).await;
        assert!(
            text.contains("refused") && !text.contains("writable"),
            "{text}"
        );
    }
}

#[tokio::test]
async fn a_mounted_directory_gives_no_access_to_the_devices_in_it() {
    for bench in benches().await {
        // The first loop device is harmless to open, and no container has it.
        let host = bench.dir.path().join("host");
        std::fs::create_dir(&host).unwrap();
        let (kind, mode) = (rustix::fs::FileType::BlockDevice, rustix::fs::Mode::RWXU);
        let device = rustix::fs::makedev(7, 0);
        rustix::fs::mknodat(rustix::fs::CWD, host.join("disk"), kind, mode, device).unwrap();
        let task = bench.task(|_, spec| {
            let line =
                "cat /host/disk 2>&1; head -c 3 /zeros | grep -c ''; touch /host/a 2>&1; true";
            spec.command = words(&["sh", "-c", line]);
            spec.mounts = vec![
                bind(host.to_str().unwrap(), "/host"),
                bind("/dev/zero", "/zeros"),
            ];
        });
        let text = bench.output(&task).await;
        let [disk, zeros, touch] = text.lines().collect::<Vec<_>>()[..] else {
            panic!("{text}");
        };
        assert!(
            disk.ends_with("not permitted") || disk.ends_with("Permission denied"),
            "{text}"
        );
        assert!(zeros != "0" && touch.contains("Read-only"), "{text}");
    }
}

#[tokio::test]
async fn a_container_has_only_the_groups_of_its_user() {
    for bench in benches().await {
        let task = bench.task(|_, spec| {
            spec.command = words(&["grep", "Groups", "/proc/self/status"]);
            spec.user = "1234:1234".to_owned();
        });
        assert_eq!(bench.output(&task).await.trim(), "Groups:\t1234");
    }
}

#[tokio::test]
async fn sockets_of_the_kernel_and_the_hypervisor_are_refused() {
    // Busybox cannot open such sockets, so the container runs Perl from the host.
    if !skep_skip::require(
        std::path::Path::new("/usr/bin/perl").exists(),
        "there is no perl",
    ) {
        return;
    }
    for bench in benches().await {
        let task = bench.task(|_, spec| {
            let script =
                "print socket(S, $_, $_ == 38 ? 5 : 1, 0) ? 'open ' : $! + 0 . ' ' for 2, 38, 40";
            spec.command = words(&["/usr/bin/perl", "-e", script]);
            let dirs = ["/usr", "/lib", "/lib64"].into_iter();
            let dirs = dirs.filter(|it| std::path::Path::new(it).exists());
            spec.mounts = dirs.map(|it| bind(it, it)).collect();
        });
        assert_eq!(bench.output(&task).await.trim(), "open 1 1");
    }
}

#[tokio::test]
#[ignore = "needs a kernel with AppArmor; `.ci/check/emulated-isolation` runs it"]
async fn a_container_runs_under_apparmor() {
    for bench in benches().await {
        let task = bench.task(|_, spec| {
            let line =
                "cat /proc/self/attr/current; mount -t tmpfs none /tmp 2>/dev/null || echo refused";
            spec.command = words(&["sh", "-c", line]);
            spec.capability_add = words(&["SYS_ADMIN"]);
        });
        assert_eq!(
            bench.output(&task).await,
            "skep-default (enforce)\nrefused\n"
        );
    }
}
