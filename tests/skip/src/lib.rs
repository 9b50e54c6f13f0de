//! Reports tests that this machine cannot run. Rust's test harness has no result for them, and would only print `ok`.

use std::{
    env, fs,
    io::{self, Write as _},
    path::Path,
    thread,
};

/// The only reasons for which a test may be skipped with `SKEP_REQUIRE_ALL=1`.
#[derive(Clone, Copy, Debug)]
pub enum Excuse {
    /// It pulls a public image. CI machines reach only package registries.
    PublicImage,
    /// It needs a program from Debian's unstable suite, which can change or break on any day.
    UnstablePackage,
}

/// Reports that the current test is skipped. The caller then returns.
///
/// # Panics
/// With `SKEP_REQUIRE_ALL=1`, as in CI.
#[track_caller]
pub fn skip(why: &str) {
    let is_required = env::var_os("SKEP_REQUIRE_ALL").is_some_and(|it| it == "1");
    assert!(!is_required, "this test must not be skipped: {why}");
    report(why);
}

/// Returns `condition`. If it is false, the test is [skipped](skip) for the reason `why`.
#[track_caller]
pub fn require(condition: bool, why: &str) -> bool {
    if !condition {
        skip(why);
    }
    condition
}

/// Reports that the current test is skipped, also in CI.
pub fn excuse(excuse: Excuse, why: &str) {
    report(&format!("{why} ({excuse:?})"));
}

/// Reports that the current test is skipped because CRIU is missing. That is excused unless `SKEP_CRIU` names one.
#[track_caller]
pub fn skip_without_criu(why: &str) {
    match env::var_os("SKEP_CRIU") {
        Some(_) => skip(why),
        None => excuse(
            Excuse::UnstablePackage,
            &format!("{why}; run `.ci/install/criu DIR` and set SKEP_CRIU to DIR/bin"),
        ),
    }
}

fn report(why: &str) {
    let test = thread::current();
    let name = test.name().unwrap_or("a test");
    // CI runs the tests as an ordinary user first, and then repeats as root those that have a file here.
    if let Some(dir) = env::var_os("SKEP_SKIPPED_DIR") {
        return fs::write(Path::new(&dir).join(name), why).expect("cannot record a skipped test");
    }
    // The harness would hide the output of `eprintln!`.
    let _ = writeln!(io::stderr(), "SKIPPED {name}: {why}");
}
