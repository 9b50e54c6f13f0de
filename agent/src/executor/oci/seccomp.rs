//! The filter for system calls of containers.
//!
//! A container may use all calls that only concern itself. Calls that concern the whole machine fail with `EPERM`,
//! unless the container has the capability for them. Calls that this table does not know fail with `ENOSYS`, so that C
//! libraries use an older one. One table serves both kinds of runtime.

mod profile;

use std::collections::BTreeMap;

use oci_spec::OciSpecError;
use oci_spec::runtime::{
    Arch, Capabilities, Capability, LinuxSeccomp, LinuxSeccompAction, LinuxSeccompArg,
    LinuxSeccompArgBuilder, LinuxSeccompBuilder, LinuxSeccompOperator, LinuxSyscall,
    LinuxSyscallBuilder,
};
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule,
};
use skep_model::executor::seccomp_mode;
use skep_proto::v1::privileges::seccomp_opts::SeccompMode;

use super::setup::ContainerSetup;

/// The name of a system call with the prefix `SYS_`, and its number on this architecture.
type Call = (&'static str, i64);

macro_rules! calls {
    ($($name:ident)*) => { &[$((stringify!($name), libc::$name)),*] };
}

/// Calls that concern only the container itself.
const FREE: &[Call] = calls! {
    SYS_accept SYS_accept4 SYS_adjtimex SYS_bind SYS_brk SYS_capget SYS_capset SYS_chdir SYS_clock_adjtime
    SYS_clock_getres SYS_clock_gettime SYS_clock_nanosleep SYS_clone SYS_close SYS_close_range SYS_connect
    SYS_copy_file_range SYS_dup SYS_dup3 SYS_epoll_create1 SYS_epoll_ctl SYS_epoll_pwait SYS_epoll_pwait2
    SYS_eventfd2 SYS_execve SYS_execveat SYS_exit SYS_exit_group SYS_faccessat SYS_faccessat2 SYS_fadvise64
    SYS_fallocate SYS_fanotify_mark SYS_fchdir SYS_fchmod SYS_fchmodat SYS_fchown SYS_fchownat SYS_fcntl
    SYS_fdatasync SYS_fgetxattr SYS_flistxattr SYS_flock SYS_fremovexattr SYS_fsetxattr SYS_fstat SYS_fstatfs
    SYS_fsync SYS_ftruncate SYS_futex SYS_futex_waitv SYS_get_robust_list SYS_getcpu SYS_getcwd SYS_getdents64
    SYS_getegid SYS_geteuid SYS_getgid SYS_getgroups SYS_getitimer SYS_getpeername SYS_getpgid SYS_getpid
    SYS_getppid SYS_getpriority SYS_getrandom SYS_getresgid SYS_getresuid SYS_getrlimit SYS_getrusage SYS_getsid
    SYS_getsockname SYS_getsockopt SYS_gettid SYS_gettimeofday SYS_getuid SYS_getxattr SYS_inotify_add_watch
    SYS_inotify_init1 SYS_inotify_rm_watch SYS_io_cancel SYS_io_destroy SYS_io_getevents SYS_io_setup SYS_io_submit
    SYS_ioctl SYS_ioprio_get SYS_ioprio_set SYS_kill SYS_landlock_add_rule SYS_landlock_create_ruleset
    SYS_landlock_restrict_self SYS_lgetxattr SYS_linkat SYS_listen SYS_listxattr SYS_llistxattr SYS_lremovexattr
    SYS_lseek SYS_lsetxattr SYS_madvise SYS_membarrier SYS_memfd_create SYS_memfd_secret SYS_mincore SYS_mkdirat
    SYS_mknodat SYS_mlock SYS_mlock2 SYS_mlockall SYS_mmap SYS_mprotect SYS_mq_getsetattr SYS_mq_notify SYS_mq_open
    SYS_mq_timedreceive SYS_mq_timedsend SYS_mq_unlink SYS_mremap SYS_mseal SYS_msgctl SYS_msgget SYS_msgrcv
    SYS_msgsnd SYS_msync SYS_munlock SYS_munlockall SYS_munmap SYS_name_to_handle_at SYS_nanosleep SYS_newfstatat
    SYS_openat SYS_openat2 SYS_personality SYS_pidfd_open SYS_pidfd_send_signal SYS_pipe2 SYS_pkey_alloc
    SYS_pkey_free SYS_pkey_mprotect SYS_ppoll SYS_prctl SYS_pread64 SYS_preadv SYS_preadv2 SYS_prlimit64
    SYS_process_mrelease SYS_process_vm_readv SYS_process_vm_writev SYS_pselect6 SYS_ptrace SYS_pwrite64 SYS_pwritev
    SYS_pwritev2 SYS_read SYS_readahead SYS_readlinkat SYS_readv SYS_recvfrom SYS_recvmmsg SYS_recvmsg
    SYS_remap_file_pages SYS_removexattr SYS_renameat SYS_renameat2 SYS_restart_syscall SYS_rseq SYS_rt_sigaction
    SYS_rt_sigpending SYS_rt_sigprocmask SYS_rt_sigqueueinfo SYS_rt_sigreturn SYS_rt_sigsuspend SYS_rt_sigtimedwait
    SYS_rt_tgsigqueueinfo SYS_sched_get_priority_max SYS_sched_get_priority_min SYS_sched_getaffinity
    SYS_sched_getattr SYS_sched_getparam SYS_sched_getscheduler SYS_sched_rr_get_interval SYS_sched_setaffinity
    SYS_sched_setattr SYS_sched_setparam SYS_sched_setscheduler SYS_sched_yield SYS_seccomp SYS_semctl SYS_semget
    SYS_semop SYS_semtimedop SYS_sendfile SYS_sendmmsg SYS_sendmsg SYS_sendto SYS_set_robust_list
    SYS_set_tid_address SYS_setfsgid SYS_setfsuid SYS_setgid SYS_setgroups SYS_setitimer SYS_setpgid SYS_setpriority
    SYS_setregid SYS_setresgid SYS_setresuid SYS_setreuid SYS_setrlimit SYS_setsid SYS_setsockopt SYS_setuid
    SYS_setxattr SYS_shmat SYS_shmctl SYS_shmdt SYS_shmget SYS_shutdown SYS_sigaltstack SYS_signalfd4 SYS_socket
    SYS_socketpair SYS_splice SYS_statfs SYS_statx SYS_symlinkat SYS_sync SYS_sync_file_range SYS_syncfs SYS_sysinfo
    SYS_tee SYS_tgkill SYS_timer_create SYS_timer_delete SYS_timer_getoverrun SYS_timer_gettime SYS_timer_settime
    SYS_timerfd_create SYS_timerfd_gettime SYS_timerfd_settime SYS_times SYS_tkill SYS_truncate SYS_umask SYS_uname
    SYS_unlinkat SYS_utimensat SYS_vmsplice SYS_wait4 SYS_waitid SYS_write SYS_writev
};
/// Calls that newer architectures do not have.
#[cfg(target_arch = "x86_64")]
const FREE_OLD: &[Call] = calls! {
    SYS_access SYS_alarm SYS_arch_prctl SYS_chmod SYS_chown SYS_creat SYS_dup2 SYS_epoll_create SYS_epoll_wait
    SYS_eventfd SYS_fork SYS_futimesat SYS_get_thread_area SYS_getdents SYS_getpgrp SYS_inotify_init SYS_lchown
    SYS_link SYS_lstat SYS_mkdir SYS_mknod SYS_modify_ldt SYS_open SYS_pause SYS_pipe SYS_poll SYS_readlink
    SYS_rename SYS_rmdir SYS_select SYS_set_thread_area SYS_signalfd SYS_stat SYS_symlink SYS_time SYS_unlink
    SYS_utime SYS_utimes SYS_vfork
};
#[cfg(not(target_arch = "x86_64"))]
const FREE_OLD: &[Call] = &[];
/// Calls that `libc` does not name on all architectures yet. Since number 424, all architectures have the same numbers.
const FREE_NEW: &[Call] = &[
    ("SYS_cachestat", 451),
    ("SYS_fchmodat2", 452),
    ("SYS_map_shadow_stack", 453),
    ("SYS_futex_wake", 454),
    ("SYS_futex_wait", 455),
    ("SYS_futex_requeue", 456),
    ("SYS_statmount", 457),
    ("SYS_listmount", 458),
    ("SYS_setxattrat", 463),
    ("SYS_getxattrat", 464),
    ("SYS_listxattrat", 465),
    ("SYS_removexattrat", 466),
    #[cfg(target_arch = "x86_64")]
    ("SYS_uretprobe", 335),
    (
        "SYS_io_pgetevents",
        if cfg!(target_arch = "x86_64") {
            333
        } else {
            292
        },
    ),
];
/// Calls that only 32-bit programs have. Runtimes skip the names that an architecture lacks.
const FREE_32: &str = "_llseek _newselect arm_fadvise64_64 arm_sync_file_range breakpoint cacheflush fadvise64_64 \
    fcntl64 fstat64 fstatat64 fstatfs64 ftruncate64 lstat64 mmap2 recv send sendfile64 set_tls sigprocmask sigreturn \
    stat64 statfs64 truncate64 ugetrlimit waitpid";
/// Calls that 32-bit programs have in a second form with wider IDs or times, by the suffix of that form.
const WIDER: [(&str, &str); 3] = [
    (
        "32",
        "chown fchown getegid geteuid getgid getgroups getresgid getresuid getuid lchown setfsgid setfsuid setgid \
         setgroups setregid setresgid setresuid setreuid setuid",
    ),
    (
        "64",
        "clock_adjtime clock_gettime timer_gettime timer_settime timerfd_gettime timerfd_settime",
    ),
    (
        "_time64",
        "clock_getres clock_nanosleep futex io_pgetevents mq_timedreceive mq_timedsend ppoll pselect6 recvmmsg \
         rt_sigtimedwait sched_rr_get_interval semtimedop utimensat",
    ),
];

/// Calls that need a capability.
const GUARDED: &[(Capability, &[Call])] = &[
    (
        Capability::SysAdmin,
        calls! {
            SYS_bpf SYS_fanotify_init SYS_fsconfig SYS_fsmount SYS_fsopen SYS_fspick SYS_lookup_dcookie SYS_mount
            SYS_mount_setattr SYS_move_mount SYS_open_tree SYS_perf_event_open SYS_quotactl SYS_quotactl_fd
            SYS_setdomainname SYS_sethostname SYS_setns SYS_syslog SYS_umount2 SYS_unshare
        },
    ),
    (Capability::Bpf, calls! { SYS_bpf }),
    (Capability::Perfmon, calls! { SYS_perf_event_open }),
    (Capability::Syslog, calls! { SYS_syslog }),
    (Capability::SysBoot, calls! { SYS_reboot }),
    (Capability::SysChroot, calls! { SYS_chroot }),
    (
        Capability::SysModule,
        calls! { SYS_delete_module SYS_finit_module SYS_init_module },
    ),
    (Capability::SysPacct, calls! { SYS_acct }),
    (
        Capability::SysPtrace,
        calls! { SYS_kcmp SYS_pidfd_getfd SYS_process_madvise },
    ),
    #[cfg(target_arch = "x86_64")]
    (Capability::SysRawio, calls! { SYS_ioperm SYS_iopl }),
    (
        Capability::SysTime,
        calls! { SYS_clock_settime SYS_settimeofday },
    ),
    (Capability::SysTtyConfig, calls! { SYS_vhangup }),
    (
        Capability::SysNice,
        calls! { SYS_get_mempolicy SYS_mbind SYS_set_mempolicy SYS_set_mempolicy_home_node },
    ),
    (Capability::DacReadSearch, calls! { SYS_open_by_handle_at }),
];

/// Calls that no container may use. Keyrings, swap files and kernel images are shared by the whole host. The remaining
/// calls have often been used to escape from containers.
const FORBIDDEN: &[Call] = calls! {
    SYS_add_key SYS_io_uring_enter SYS_io_uring_register SYS_io_uring_setup SYS_kexec_file_load SYS_kexec_load
    SYS_keyctl SYS_migrate_pages SYS_move_pages SYS_pivot_root SYS_request_key SYS_swapoff SYS_swapon
    SYS_userfaultfd
};

/// The flags of `clone` that create namespaces, from `CLONE_NEWNS` to `CLONE_NEWNET`.
const NAMESPACES: [u64; 7] = [
    0x0002_0000,
    0x0200_0000,
    0x0400_0000,
    0x0800_0000,
    0x1000_0000,
    0x2000_0000,
    0x4000_0000,
];
/// The allowed arguments of personality(2). None of them weakens memory protection. They are `PER_LINUX` and
/// `PER_LINUX32`, each with or without `UNAME26`, and the query for the current value.
const PERSONALITIES: [u64; 5] = [0, 8, 0x2_0000, 0x2_0008, 0xffff_ffff];
/// The address families that no container may use. Sockets between virtual machines and their host (40) have no
/// namespaces. The kernel's interface for cryptography (38) has let programs take over the host.
const DENIED_FAMILIES: [u64; 2] = [38, 40];
/// All address families have lower numbers.
const FAMILIES: u64 = 64;

/// The system calls of a container, grouped by the action of the filter.
struct Table {
    allowed: Vec<Call>,
    denied: Vec<Call>,
    /// Whether the container may create namespaces.
    namespaces: bool,
}

impl Table {
    fn new(capabilities: &Capabilities) -> Self {
        let has = |(capability, _): &&(Capability, _)| capabilities.contains(capability);
        let guarded = |calls: Vec<&'static (Capability, &'static [Call])>| -> Vec<Call> {
            calls
                .iter()
                .flat_map(|(_, calls)| *calls)
                .copied()
                .collect()
        };
        let granted = guarded(GUARDED.iter().filter(has).collect());
        let mut denied = guarded(GUARDED.iter().filter(|it| !has(it)).collect());
        // Some calls need one of two capabilities.
        denied.retain(|call| !granted.contains(call));
        denied.extend(FORBIDDEN);
        let namespaces = capabilities.contains(&Capability::SysAdmin);
        let clone3 = namespaces.then_some(("SYS_clone3", libc::SYS_clone3));
        let free = FREE.iter().chain(FREE_OLD).chain(FREE_NEW).copied();
        Self {
            allowed: free.chain(granted).chain(clone3).collect(),
            denied,
            namespaces,
        }
    }
}

/// Returns the filter for the configuration of a container, if it has one.
pub(super) fn of(
    setup: &ContainerSetup,
    capabilities: &Capabilities,
) -> Result<Option<LinuxSeccomp>, String> {
    let seccomp = setup
        .spec()
        .privileges
        .as_ref()
        .and_then(|it| it.seccomp.as_ref());
    match (seccomp_mode(setup.spec()), seccomp) {
        (SeccompMode::Custom, Some(seccomp)) => profile::convert(&seccomp.profile, capabilities)
            .map_err(|error| format!("the seccomp profile is invalid: {error}")),
        (SeccompMode::Default, _) if !setup.access.privileged => for_runtimes(capabilities)
            .map(Some)
            .map_err(|it| it.to_string()),
        _ => Ok(None),
    }
}

/// Returns the default filter in the form of the OCI runtimes.
fn for_runtimes(capabilities: &Capabilities) -> Result<LinuxSeccomp, OciSpecError> {
    let table = Table::new(capabilities);
    let arg = |index: usize, op, value: u64, two: Option<u64>| {
        let mut arg = LinuxSeccompArgBuilder::default()
            .index(index)
            .op(op)
            .value(value);
        if let Some(two) = two {
            arg = arg.value_two(two);
        }
        arg.build()
    };
    let allow = |names: Vec<String>, args: Vec<LinuxSeccompArg>| -> Result<LinuxSyscall, _> {
        let mut call = LinuxSyscallBuilder::default()
            .names(names)
            .action(LinuxSeccompAction::ScmpActAllow);
        if !args.is_empty() {
            call = call.args(args);
        }
        call.build()
    };
    let name = |call: &Call| call.0.trim_start_matches("SYS_").to_owned();
    let is_plain = |name: &String| {
        !matches!(name.as_str(), "personality" | "socket") && (table.namespaces || name != "clone")
    };
    let mut plain: Vec<_> = table.allowed.iter().map(name).filter(is_plain).collect();
    plain.extend(FREE_32.split(' ').map(str::to_owned));
    for (suffix, names) in WIDER {
        plain.extend(names.split(' ').map(|name| format!("{name}{suffix}")));
    }
    let mut calls = vec![allow(plain, Vec::new())?];
    for value in PERSONALITIES {
        let arg = arg(0, LinuxSeccompOperator::ScmpCmpEq, value, None)?;
        calls.push(allow(vec!["personality".to_owned()], vec![arg])?);
    }
    // Runtimes compare 64 bits, and the kernel uses 32. So only a list of what is allowed is safe.
    for family in (0..FAMILIES).filter(|it| !DENIED_FAMILIES.contains(it)) {
        let arg = arg(0, LinuxSeccompOperator::ScmpCmpEq, family, None)?;
        calls.push(allow(vec!["socket".to_owned()], vec![arg])?);
    }
    if !table.namespaces {
        let mask = NAMESPACES.iter().sum();
        let none = arg(0, LinuxSeccompOperator::ScmpCmpMaskedEq, mask, Some(0))?;
        calls.push(allow(vec!["clone".to_owned()], vec![none])?);
    }
    if !table.namespaces {
        // C libraries use `clone` instead, whose flags a filter can see.
        let clone3 = LinuxSyscallBuilder::default()
            .names(vec!["clone3".to_owned()])
            .action(LinuxSeccompAction::ScmpActErrno)
            .errno_ret(libc::ENOSYS.unsigned_abs());
        calls.push(clone3.build()?);
    }
    let mut seccomp = LinuxSeccompBuilder::default()
        .default_action(LinuxSeccompAction::ScmpActErrno)
        .default_errno_ret(libc::EPERM.unsigned_abs())
        .syscalls(calls);
    // 32-bit programs use different system call numbers.
    if cfg!(target_arch = "x86_64") {
        seccomp = seccomp.architectures(vec![
            Arch::ScmpArchX86_64,
            Arch::ScmpArchX86,
            Arch::ScmpArchX32,
        ]);
    } else if cfg!(target_arch = "aarch64") {
        seccomp = seccomp.architectures(vec![Arch::ScmpArchAarch64, Arch::ScmpArchArm]);
    }
    seccomp.build()
}

/// Returns the filters for the built-in runtime, to be installed in this order. The kernel applies the strictest one.
pub(super) fn programs(
    capabilities: &Capabilities,
) -> Result<[BpfProgram; 2], seccompiler::BackendError> {
    let table = Table::new(capabilities);
    let program = |rules: BTreeMap<i64, Vec<SeccompRule>>, other, found| {
        let architecture = std::env::consts::ARCH.try_into()?;
        SeccompFilter::new(rules, other, found, architecture)?.try_into()
    };
    let errno = |number: i32| SeccompAction::Errno(number.unsigned_abs());
    let known = table.allowed.iter().chain(&table.denied);
    let known = known.map(|(_, number)| (*number, Vec::new())).collect();
    let known = program(known, errno(libc::ENOSYS), SeccompAction::Allow)?;

    let first = |op, value| SeccompCondition::new(0, SeccompCmpArgLen::Qword, op, value);
    let mut denied: BTreeMap<i64, Vec<SeccompRule>> = table
        .denied
        .iter()
        .map(|(_, number)| (*number, Vec::new()))
        .collect();
    if !table.namespaces {
        let rules = NAMESPACES
            .iter()
            .map(|flag| SeccompRule::new(vec![first(SeccompCmpOp::MaskedEq(*flag), *flag)?]));
        denied.insert(libc::SYS_clone, rules.collect::<Result<_, _>>()?);
    }
    let others = PERSONALITIES
        .iter()
        .map(|value| SeccompCondition::new(0, SeccompCmpArgLen::Dword, SeccompCmpOp::Ne, *value));
    let others = SeccompRule::new(others.collect::<Result<_, _>>()?)?;
    denied.insert(libc::SYS_personality, vec![others]);
    let families = DENIED_FAMILIES.map(|family| {
        SeccompRule::new(vec![SeccompCondition::new(
            0,
            SeccompCmpArgLen::Dword,
            SeccompCmpOp::Eq,
            family,
        )?])
    });
    denied.insert(
        libc::SYS_socket,
        families.into_iter().collect::<Result<_, _>>()?,
    );
    let denied = program(denied, SeccompAction::Allow, errno(libc::EPERM))?;
    Ok([known, denied])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(calls: &[Call]) -> Vec<&'static str> {
        calls.iter().map(|(name, _)| *name).collect()
    }

    #[test]
    fn a_capability_opens_its_calls() {
        let none = Table::new(&Capabilities::new());
        assert!(names(&none.denied).contains(&"SYS_mount"));
        assert!(names(&none.allowed).contains(&"SYS_read"));
        let admin = Table::new(&[Capability::SysAdmin].into());
        assert!(names(&admin.allowed).contains(&"SYS_mount"));
        assert!(!names(&admin.denied).contains(&"SYS_syslog"));
        assert!(names(&admin.denied).contains(&"SYS_reboot"));
        assert!(names(&admin.denied).contains(&"SYS_keyctl"), "never");
        assert!(admin.namespaces && !none.namespaces);
    }

    #[test]
    fn each_call_has_one_place() {
        let table = Table::new(&Capabilities::new());
        let mut numbers: Vec<_> = table.allowed.iter().chain(&table.denied).collect();
        let count = numbers.len();
        numbers.sort_by_key(|(_, number)| *number);
        numbers.dedup_by_key(|(_, number)| *number);
        // `bpf`, `syslog` and `perf_event_open` need one of two capabilities.
        assert_eq!(numbers.len(), count - 3);
        assert!(count > 300, "{count}");
    }

    #[test]
    fn both_forms_can_be_built() {
        for capabilities in [Capabilities::new(), [Capability::SysAdmin].into()] {
            programs(&capabilities).unwrap();
            let oci = for_runtimes(&capabilities).unwrap();
            let names = |call: &LinuxSyscall| call.names().clone();
            let all: Vec<_> = oci.syscalls().iter().flatten().flat_map(names).collect();
            let has = |name: &str| all.iter().any(|it| it == name);
            assert_eq!(has("mount"), !capabilities.is_empty());
            assert!(has("clone") && has("socket") && !has("keyctl"));
        }
    }
}
