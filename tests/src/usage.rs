//! What processes have used, from `/proc`.

use std::fs;

use anyhow::Context as _;

/// The unit of processor times in `/proc`.
const TICKS_PER_S: f64 = 100.0;

/// Returns the processor time that a process has used, in seconds.
pub fn processor_time(process: u32) -> anyhow::Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    // The name of the program is in parentheses and can contain spaces.
    let (_, fields) = stat.rsplit_once(") ").context("no fields")?;
    let mut ticks = fields
        .split(' ')
        .skip(11)
        .map_while(|it| it.parse::<f64>().ok());
    let (user, kernel) = ticks
        .next()
        .zip(ticks.next())
        .context("no processor time")?;
    Ok((user + kernel) / TICKS_PER_S)
}

/// Returns how often the present threads of a process have left a processor.
pub fn context_switches(process: u32) -> anyhow::Result<f64> {
    let mut sum = 0;
    for thread in fs::read_dir(format!("/proc/{process}/task"))? {
        // A thread may end after it was listed.
        if let Ok(status) = fs::read_to_string(thread?.path().join("status")) {
            sum += number(&status, "voluntary_ctxt_switches:")?;
            sum += number(&status, "nonvoluntary_ctxt_switches:")?;
        }
    }
    Ok(sum as f64)
}

/// Returns the peak resident memory of a process in bytes.
pub fn peak_memory(process: u32) -> anyhow::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    Ok(number(&status, "VmHWM:")? * 1024)
}

fn number(status: &str, name: &str) -> anyhow::Result<u64> {
    let value = status.lines().find_map(|line| line.strip_prefix(name));
    let value = value.with_context(|| format!("the status has no {name}"))?;
    Ok(value.trim_end_matches("kB").trim().parse()?)
}
