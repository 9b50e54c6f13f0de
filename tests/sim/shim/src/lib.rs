//! Gives one thread virtual time and seeded random numbers, without any hook in the product.
//!
//! A program that links this crate gets three of its functions instead of the C library's. They cover timers, timestamps,
//! IDs, the order of hash maps and the choices of `select!`. Only the simulator may link it.

use std::{cell::Cell, fs, os::unix::fs::MetadataExt as _, ptr, thread, time::Duration};

use libc::{c_int, c_uint, clockid_t, epoll_event, timespec};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

/// The value of all clocks at the start of a simulation.
const START: Duration = Duration::from_secs(1_700_000_000);

#[derive(Clone, Copy)]
struct State {
    seed: u64,
    now: Duration,
    /// The result of [`threads`] at the start.
    threads: u64,
}

thread_local! {
    static STATE: Cell<Option<State>> = const { Cell::new(None) };
}

/// Starts the simulation on this thread, which must not have used random numbers yet.
///
/// Time passes only while the thread waits for `epoll`, and after all threads that it has started have ended.
pub fn start(seed: u64) {
    STATE.set(Some(State {
        seed,
        now: START,
        threads: threads(),
    }));
}

/// Returns a number that grows with each thread of this process.
fn threads() -> u64 {
    fs::metadata("/proc/self/task").map_or(0, |tasks| tasks.nlink())
}

/// # Safety
/// `time` must be valid for writes.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    let Some(State { now, .. }) = STATE.get() else {
        // SAFETY: The system call has the same contract as this function.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) as c_int };
    };
    let now = timespec {
        tv_sec: now.as_secs().cast_signed(),
        tv_nsec: now.subsec_nanos().into(),
    };
    // SAFETY: The caller guarantees it.
    unsafe { time.write(now) };
    0
}

/// # Safety
/// `events` must be valid for writes of `capacity` events.
#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_wait(
    epoll: c_int,
    events: *mut epoll_event,
    capacity: c_int,
    millis: c_int,
) -> c_int {
    // SAFETY: Without a signal mask, `epoll_pwait` has the same contract as this function.
    let wait = |millis| unsafe { libc::epoll_pwait(epoll, events, capacity, millis, ptr::null()) };
    let Some(mut state) = STATE.get().filter(|_| millis > 0) else {
        return wait(millis);
    };
    while threads() > state.threads {
        thread::yield_now();
    }
    let ready = wait(0);
    if ready == 0 {
        state.now += Duration::from_millis(millis.unsigned_abs().into());
        STATE.set(Some(state));
    }
    ready
}

/// # Safety
/// `buffer` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: c_uint) -> isize {
    let Some(state) = STATE.get().filter(|_| length > 0) else {
        // SAFETY: The system call has the same contract as this function.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) as isize };
    };
    let mut rng = StdRng::seed_from_u64(state.seed);
    STATE.set(Some(State {
        seed: rng.next_u64(),
        ..state
    }));
    for offset in 0..length {
        // SAFETY: The offset is within the caller's buffer.
        unsafe { buffer.add(offset).write(rng.next_u32() as u8) };
    }
    length.cast_signed()
}
