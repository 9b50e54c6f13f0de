//! Validation of health checks.

use skep_proto::v1::HealthConfig;

use super::{Error, nanos};

/// The shortest duration in a health check in nanoseconds. 0 is allowed too, and means the default.
const MIN_HEALTH_DURATION: i128 = 1_000_000;

pub fn check(config: Option<&HealthConfig>) -> Result<(), Error> {
    let Some(config) = config else {
        return Ok(());
    };
    test(&config.test)?;
    for (name, duration) in [
        ("Interval", &config.interval),
        ("Timeout", &config.timeout),
        ("StartPeriod", &config.start_period),
        ("StartInterval", &config.start_interval),
    ] {
        let nanos = nanos(duration.as_ref());
        if nanos != 0 && nanos < MIN_HEALTH_DURATION {
            return Err(Error::invalid(format!(
                "ContainerSpec: {name} in HealthConfig cannot be less than 1ms"
            )));
        }
    }
    if config.retries < 0 {
        return Err(Error::invalid(
            "ContainerSpec: Retries in HealthConfig cannot be negative",
        ));
    }
    Ok(())
}

/// Docker engines panic when they run the test `["CMD"]`, again and again for as long as the service
/// exists. A test with an unknown first word is never run, so its task never becomes healthy.
fn test(words: &[String]) -> Result<(), Error> {
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    match words.as_slice() {
        [] | ["NONE", ..] | ["CMD-SHELL", _, ..] => Ok(()),
        ["CMD", program, ..] if !program.is_empty() => Ok(()),
        _ => Err(Error::invalid(format!(
            "ContainerSpec: Test in HealthConfig cannot be {words:?}; use [\"CMD\", PROGRAM, ARGUMENT...], \
             [\"CMD-SHELL\", LINE], [\"NONE\"] for no check, or [] for the image's own"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::Duration;

    use super::*;
    use crate::validate::text;

    fn of(words: &[&str]) -> String {
        let test = words.iter().map(|word| (*word).to_owned()).collect();
        text(check(Some(&HealthConfig {
            test,
            ..Default::default()
        })))
    }

    #[test]
    fn n01_a_test_without_a_command_is_refused() {
        for words in [&["CMD"][..], &["CMD", ""], &["CMD-SHELL"]] {
            let text = of(words);
            assert!(
                text.contains("Test in HealthConfig cannot be") && text.contains("PROGRAM"),
                "{words:?}: {text}"
            );
        }
    }

    #[test]
    fn n02_a_test_without_a_known_first_word_is_refused() {
        for words in [
            &[""][..],
            &["curl -f http://localhost:3000"],
            &["cmd-shell", "true"],
        ] {
            let text = of(words);
            assert!(text.contains("[\"CMD-SHELL\", LINE]"), "{words:?}: {text}");
        }
        for words in [
            &[][..],
            &["NONE"],
            &["CMD", "true"],
            &["CMD", "curl", "-f", "x"],
            &["CMD-SHELL", "a | b"],
            &["CMD-SHELL", "echo $0", "a"],
        ] {
            assert_eq!(of(words), "", "{words:?}");
        }
    }

    #[test]
    fn times_and_retries() {
        let ms = |count: i32| {
            Some(Duration {
                seconds: 0,
                nanos: count * 1_000_000,
            })
        };
        let short = Some(Duration {
            seconds: 0,
            nanos: 999_999,
        });
        let check_one = |config: HealthConfig, expected: &str| {
            assert_eq!(text(check(Some(&config))), expected);
        };
        let none = HealthConfig::default();
        check_one(none.clone(), "");
        check_one(
            HealthConfig {
                interval: ms(0),
                timeout: ms(1),
                start_period: ms(2),
                start_interval: ms(3),
                retries: 3,
                test: vec!["NONE".into()],
            },
            "",
        );
        let text =
            |name: &str| format!("ContainerSpec: {name} in HealthConfig cannot be less than 1ms");
        let interval = HealthConfig {
            interval: short,
            ..none.clone()
        };
        check_one(interval, &text("Interval"));
        let timeout = HealthConfig {
            timeout: short,
            ..none.clone()
        };
        check_one(timeout, &text("Timeout"));
        let start_period = HealthConfig {
            start_period: short,
            ..none.clone()
        };
        check_one(start_period, &text("StartPeriod"));
        let start_interval = HealthConfig {
            start_interval: short,
            ..none.clone()
        };
        check_one(start_interval, &text("StartInterval"));
        let retries = HealthConfig {
            retries: -1,
            ..none
        };
        check_one(
            retries,
            "ContainerSpec: Retries in HealthConfig cannot be negative",
        );
    }
}
