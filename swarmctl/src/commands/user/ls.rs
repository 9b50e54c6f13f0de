//! `swarmctl user ls`.

use std::time::SystemTime;

use serde_json::json;
use skep_client::{Client, keys::PublicKey, resources};
use skep_model::{rights::describe, user::has_passed};
use skep_proto::skep::User;

use crate::{
    Error,
    commands::Session,
    output::{Format, Table, ago, moment},
};

pub(super) async fn run(session: &mut Session<'_>, client: &Client) -> Result<(), Error> {
    let mut table = Table::new(["NAME", "RIGHTS", "KEY", "EXPIRES", "LAST USE", "ADDED BY"]);
    let (now, clock) = (SystemTime::now(), jiff::Timestamp::now());
    for (name, user) in resources::list::<User>(client).await? {
        let key = PublicKey::from_bytes(&user.key).map(|key| key.to_string());
        if session.format == Format::Json {
            let grants = user.grants.iter().map(|grant| json!({ "role": grant.role().as_str_name().to_lowercase(), "stacks": grant.stacks }));
            let line = json!({
                "name": name, "grants": Vec::from_iter(grants), "key": key, "addedBy": user.added_by,
                "expires": user.expires.as_ref().and_then(moment), "lastUse": user.last_use.as_ref().and_then(moment),
            });
            writeln!(session.io.out, "{line}")?;
            continue;
        }
        let invitation = if has_passed(user.invitation_expires, now) {
            "invitation expired"
        } else {
            "invited"
        };
        let expires = match user.expires {
            end if has_passed(end, now) => Some("expired".to_owned()),
            end => end.as_ref().and_then(moment),
        };
        let last_use = user.last_use.and_then(|time| ago(&time, clock));
        let or = |text: Option<String>, none: &str| text.unwrap_or_else(|| none.to_owned());
        table.row([
            name,
            describe(&user.grants),
            or(key, invitation),
            or(expires, "never"),
            or(last_use, "never"),
            user.added_by,
        ]);
    }
    match session.format {
        Format::Json => Ok(()),
        _ => session.print_table(&table),
    }
}

/// Names the users of a restored cluster, because some may have been removed after its backup.
pub(crate) async fn name_revived(session: &mut Session<'_>, client: &Client) -> Result<(), Error> {
    let users = resources::list::<User>(client).await?;
    if !users.is_empty() {
        session.print_line("The backup has these users. Remove those that have left since, with `swarmctl user rm`:")?;
    }
    let mut lines = users
        .iter()
        .map(|(name, user)| format!("  {name}: {}", describe(&user.grants)));
    lines.try_for_each(|line| session.print_line(&line))
}
