//! Signals of Linux in the forms that users write: `SIGTERM`, `term`, `15`, `SIGRTMIN+3`.

/// The signals from 1 to 31.
const NAMES: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2",
    "PIPE", "ALRM", "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG",
    "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO", "PWR", "SYS",
];

/// The first and the last real-time signal, as Docker numbers them.
const RTMIN: i32 = 34;
const RTMAX: i32 = 64;

/// Returns the number of a signal. Its name can have upper or lower case, with or without `SIG`.
pub fn number(text: &str) -> Option<i32> {
    if let Ok(number) = text.parse() {
        return (1..=RTMAX).contains(&number).then_some(number);
    }
    let upper = text.to_ascii_uppercase();
    let name = match upper.strip_prefix("SIG").unwrap_or(&upper) {
        "RTMIN" => return Some(RTMIN),
        "RTMAX" => return Some(RTMAX),
        "IOT" => "ABRT",
        "CLD" => "CHLD",
        "POLL" => "IO",
        name => name,
    };
    let offset = |prefix| Some(i32::from(name.strip_prefix(prefix)?.parse::<u8>().ok()?));
    let real_time = offset("RTMIN+").map(|it| RTMIN + it);
    let real_time = real_time.or(offset("RTMAX-").map(|it| RTMAX - it));
    let named = (1..).zip(NAMES).find(|(_, known)| *known == name);
    let real_time = real_time.filter(|it| (RTMIN..=RTMAX).contains(it));
    named.map(|(number, _)| number).or(real_time)
}

/// Returns the name of a signal, such as `SIGKILL` or `SIG35`.
pub fn name(number: i32) -> String {
    match (1..).zip(NAMES).find(|(known, _)| *known == number) {
        Some((_, name)) => format!("SIG{name}"),
        None => format!("SIG{number}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_numbers_mean_the_same() {
        for text in ["SIGTERM", "sigterm", "TERM", "Term", "15"] {
            assert_eq!(number(text), Some(15), "{text}");
        }
        let others = ["SIGRTMIN+3", "rtmax-1", "RTMIN", "POLL", "SIGSYS"].map(number);
        assert_eq!(others, [37, 63, 34, 29, 31].map(Some));
        for text in [
            "",
            "SIG",
            "TERMINATE",
            "0",
            "-9",
            "65",
            "SIGSIGTERM",
            "RTMIN+31",
            "RTMINUS",
        ] {
            assert_eq!(number(text), None, "{text}");
        }
        assert_eq!([name(9), name(40)], ["SIGKILL", "SIG40"]);
    }
}
