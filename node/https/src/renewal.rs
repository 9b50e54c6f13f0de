//! Decides when a certificate is renewed, with the CA's renewal information (ARI, RFC 9773).

use std::ops::Range;

use instant_acme::CertificateIdentifier;
use jiff::Timestamp;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use serde_json::Value;
use skep_client::https::Certificate;
use skep_model::labels::Labels;
use skep_proto::skep::{HttpsSettings, domain_record::Cause};

use crate::{
    failure::Failure,
    transport::{Transport, retry_at},
};

/// The labels of a certificate's secret that store its [`Schedule`], in RFC 3339.
const RENEW_AT: &str = "skep.https.renew-at";
const NEXT_CHECK: &str = "skep.https.next-check";

/// The seconds between two checks, if the CA names no time.
const INTERVAL: i64 = 6 * 3600;
const INTERVAL_AFTER_FAILURE: i64 = 3600;
/// The bounds of an interval that the CA names.
const MIN_INTERVAL: i64 = 60;
const MAX_INTERVAL: i64 = 24 * 3600;

/// The result of the checks of one certificate. The times are in seconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Schedule {
    /// A time in the last window that the CA has suggested.
    pub renew_at: Option<i64>,
    /// `None` before the first check.
    pub next_check: Option<i64>,
}

/// The answer of the CA to a check. It is empty if the CA has no ARI.
#[derive(Default)]
pub(crate) struct Suggestion {
    window: Option<Range<i64>>,
    retry_at: Option<i64>,
}

fn seconds(text: &str) -> Option<i64> {
    text.parse().ok().map(Timestamp::as_second)
}

impl Schedule {
    pub fn read(labels: &Labels) -> Self {
        let time = |name: &str| seconds(labels.get(name)?);
        Self {
            renew_at: time(RENEW_AT),
            next_check: time(NEXT_CHECK),
        }
    }

    pub fn labels(self) -> Labels {
        let label = |(name, time): (&str, Option<i64>)| {
            Some((
                name.to_owned(),
                Timestamp::from_second(time?).ok()?.to_string(),
            ))
        };
        let times = [(RENEW_AT, self.renew_at), (NEXT_CHECK, self.next_check)];
        times.into_iter().filter_map(label).collect()
    }

    /// Returns the time from which the certificate needs a successor.
    pub fn due(self, certificate: &Certificate) -> i64 {
        let lifetime = certificate.expires - certificate.starts;
        match self.renew_at {
            // A wrong window must leave time for failed orders.
            Some(time) => time.min(certificate.expires - lifetime / 10),
            None => certificate.expires - lifetime / 3,
        }
    }

    /// Returns the schedule after a check. The random ID of the certificate's secret chooses the time in the window, so
    /// the same window always gives the same time.
    pub fn after(self, answer: &Result<Suggestion, Failure>, secret_id: &str, now: i64) -> Self {
        let (window, next) = match answer {
            Ok(answer) => (
                answer.window.as_ref(),
                answer.retry_at.unwrap_or(now + INTERVAL),
            ),
            Err(failure) => (
                None,
                failure.retry_at.unwrap_or(now + INTERVAL_AFTER_FAILURE),
            ),
        };
        let share = secret_id
            .bytes()
            .fold(0, |sum, byte| (sum * 31 + i64::from(byte)) % 1000);
        let chosen = window.map(|window| window.start + (window.end - window.start) * share / 1000);
        Self {
            renew_at: chosen.or(self.renew_at),
            next_check: Some(next.clamp(now + MIN_INTERVAL, now + MAX_INTERVAL)),
        }
    }
}

/// Returns the name of a certificate in ARI. A certificate without an authority key identifier has none.
pub(crate) fn identifier(certificate: &Certificate) -> Option<CertificateIdentifier<'static>> {
    let leaf = CertificateDer::from_pem_slice(certificate.chain.as_bytes()).ok()?;
    CertificateIdentifier::try_from(&leaf).ok()
}

fn window(body: &[u8]) -> Option<Range<i64>> {
    let information = serde_json::from_slice::<Value>(body).ok()?;
    let time = |name: &str| seconds(information["suggestedWindow"][name].as_str()?);
    Some(time("start")?..time("end")?).filter(|window| !window.is_empty())
}

/// Asks the CA when to renew a certificate.
///
/// `Account::renewal_info` would need an account, and would drop an answer without `Retry-After`.
pub(crate) async fn check(
    settings: &HttpsSettings,
    certificate: &Certificate,
) -> Result<Suggestion, Failure> {
    let transport = Transport::new(&settings.acme_roots).await?;
    let directory = transport.directory(&settings.acme_server).await?;
    let Some((url, identifier)) = directory["renewalInfo"]
        .as_str()
        .zip(identifier(certificate))
    else {
        return Ok(Suggestion::default());
    };
    let url = format!("{}/{identifier}", url.trim_end_matches('/'));
    let answer = transport.get(&url).await?;
    let (status, retry_at) = (
        answer.status(),
        retry_at(answer.headers(), Timestamp::now()),
    );
    match window(answer.body()).filter(|_| status.is_success()) {
        None => Err(Failure {
            retry_at,
            ..Failure::new(
                Cause::Other,
                format!("the CA answers {status} without a valid window"),
            )
        }),
        window => Ok(Suggestion { window, retry_at }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suggest(window: Range<i64>, retry_at: Option<i64>) -> Suggestion {
        Suggestion {
            window: Some(window),
            retry_at,
        }
    }

    #[test]
    fn certificates_spread_over_the_window_and_keep_their_times() {
        let answer = Ok(suggest(5000..6000, None));
        let times = ["a1", "b2", "c3"].map(|id| {
            let first = Schedule::default().after(&answer, id, 0);
            assert_eq!(Schedule::read(&first.labels()), first);
            assert_eq!(first.after(&answer, id, 99).renew_at, first.renew_at);
            first.renew_at.unwrap()
        });
        assert!(times.iter().all(|time| (5000..6000).contains(time)));
        assert_ne!(times[0], times[1]);
    }

    #[test]
    fn the_next_check_follows_retry_after_and_a_failure_keeps_the_window() {
        let old = Schedule {
            renew_at: Some(7),
            next_check: None,
        };
        let failure = |retry_at| Failure {
            retry_at,
            ..Failure::new(Cause::Other, "")
        };
        for (answer, renew_at, next_check) in [
            (Ok(suggest(9..10, Some(500))), 9, 500),
            (Ok(suggest(9..10, Some(0))), 9, MIN_INTERVAL),
            (Ok(suggest(9..10, Some(i64::MAX))), 9, MAX_INTERVAL),
            (Ok(suggest(9..10, None)), 9, INTERVAL),
            (Ok(Suggestion::default()), 7, INTERVAL),
            (Err(failure(Some(500))), 7, 500),
            (Err(failure(None)), 7, INTERVAL_AFTER_FAILURE),
        ] {
            let new = old.after(&answer, "a", 0);
            assert_eq!(
                (new.renew_at, new.next_check),
                (Some(renew_at), Some(next_check))
            );
        }
    }

    #[test]
    fn a_window_must_end_after_its_start() {
        let parse = |end: &str| {
            let body = format!(
                r#"{{"suggestedWindow": {{"start": "1970-01-01T00:01:00Z", "end": "{end}"}}}}"#
            );
            window(body.as_bytes())
        };
        assert_eq!(parse("1970-01-01T01:02:00.5+01:00"), Some(60..120));
        for end in ["1970-01-01T00:01:00Z", "1970-01-01T00:00:00Z", "never"] {
            assert_eq!(parse(end), None);
        }
        assert_eq!(window(b"[]"), None);
    }
}
