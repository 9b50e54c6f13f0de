//! The content of the secret that `skep.domain.password` names.

const MAX_USERS: usize = 200;

/// The beginnings of the hashes that Traefik knows.
const HASHES: [&str; 7] = ["$2a$", "$2b$", "$2x$", "$2y$", "$apr1$", "$1$", "{SHA}"];
/// Those of other hashes. Such a line must not make the hash itself the password.
const OTHER_HASHES: [&str; 6] = ["$5$", "$6$", "$y$", "$argon2", "{SSHA}", "{PLAIN}"];

/// One line of the secret.
#[derive(Debug, PartialEq, Eq)]
pub struct User<'a> {
    /// The name with which the user logs in.
    pub name: &'a str,
    /// The password.
    pub password: Password<'a>,
}

/// A password as the secret has it.
#[derive(Debug, PartialEq, Eq)]
pub enum Password<'a> {
    /// The text that the user types.
    Plain(&'a str),
    /// A hash from `htpasswd`.
    Hashed(&'a str),
}

/// Reads lines of the form `USER:PASSWORD`. There is at least one.
///
/// # Errors
/// Says what is wrong, without any part of the content.
pub fn users(content: &[u8]) -> Result<Vec<User<'_>>, String> {
    let text = str::from_utf8(content).map_err(|_| "it is not text in UTF-8".to_owned())?;
    let lines = text
        .trim_start_matches('\u{feff}')
        .lines()
        .map(str::trim)
        .zip(1..);
    let lines = lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    let users =
        lines.map(|(line, number)| user(line).map_err(|why| format!("its line {number} {why}")));
    let users = users.collect::<Result<Vec<_>, _>>()?;
    match users.len() {
        1..=MAX_USERS => Ok(users),
        _ => Err(format!(
            "it needs 1 to {MAX_USERS} lines of the form USER:PASSWORD"
        )),
    }
}

fn user(line: &str) -> Result<User<'_>, &'static str> {
    let (name, text) = line.split_once(':').unwrap_or_default();
    let is_plain = |letter: char| letter.is_alphanumeric() || letter.is_ascii_graphic();
    let is_hash = |starts: &[&str]| starts.iter().any(|start| text.starts_with(start));
    let password = if name.is_empty() || text.is_empty() || !name.chars().all(is_plain) {
        return Err("does not have the form USER:PASSWORD");
    } else if is_hash(&HASHES) && text.chars().all(|letter| is_plain(letter) && letter != ':') {
        Password::Hashed(text)
    } else if is_hash(&HASHES) || is_hash(&OTHER_HASHES) || text.starts_with("$$") {
        return Err(
            "has a hash that the proxy cannot check; create it with `htpasswd -nB USER`, and do not double its dollar signs",
        );
    } else {
        Password::Plain(text)
    };
    Ok(User { name, password })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_a_password_or_a_hash() {
        let found =
            users("\u{feff}# staff\r\nbee:a: b\r\n\r\nant:$2y$05$abc\n".as_bytes()).unwrap();
        let found = Vec::from_iter(found.into_iter().map(|user| (user.name, user.password)));
        assert_eq!(
            found,
            [
                ("bee", Password::Plain("a: b")),
                ("ant", Password::Hashed("$2y$05$abc"))
            ]
        );
        for text in [
            "",
            "honey",
            ":honey",
            "bee:",
            "a b:honey",
            "bee:$6$honey",
            "bee:$$2y$$honey",
        ] {
            let error = users(text.as_bytes()).unwrap_err();
            assert!(!error.contains("honey"), "{error}");
        }
    }
}
