//! Odd registries: logins, failures, TLS and mirrors.

use http::Method;

use crate::{
    case::{Case, Draft},
    certificates::{
        Installed::{Authority, Client, ClientWithoutKey, OtherClient, Server},
        Tls,
    },
    documents::{add_urls, index},
    proxy::{
        Answer, Call,
        Reaction::{self, Change, Forward, Silence},
        reply,
    },
};

const LOGIN: &str = r#"{"username":"user","password":"secret"}"#;
/// The header that results from [`LOGIN`].
const BASIC: &str = "Basic dXNlcjpzZWNyZXQ=";
const CHALLENGE: &str = r#"Bearer realm="http://HOST/token",service="test""#;
const TOKEN: &str = r#"{"token":"good"}"#;

fn plain(name: &str) -> Case {
    Case::new(name, |image| image)
}

fn error(status: u16, code: &str, headers: &[(&str, &str)]) -> Reaction {
    let body = format!(r#"{{"errors":[{{"code":"{code}","message":"refused"}}]}}"#);
    let headers = [headers, &[("content-type", "application/json")]].concat();
    reply(status, &headers, body)
}

fn challenge(call: &Call, text: &str) -> Reaction {
    let (host, port) = (call.header("host"), call.header("host").rsplit(':').next());
    let text = text.replace("HOST", host).replace("PORT", port.unwrap());
    error(401, "UNAUTHORIZED", &[("www-authenticate", &text)])
}

fn basic(call: &mut Call) -> Reaction {
    match call.header("authorization") {
        BASIC => Forward,
        _ => challenge(call, r#"Basic realm="test""#),
    }
}

/// Requires a token, for which a client needs the login and the right scope.
fn bearer(call: &Call, text: &str, token: &'static str) -> Reaction {
    let has = |part| call.parameters.contains(part);
    let is_known = call.header("authorization") == BASIC || has("refresh_token=refresh");
    if !call.is("token") {
        return match call.header("authorization") {
            "Bearer good" => Forward,
            _ => challenge(call, text),
        };
    }
    match is_known && has("service=test") && has("scope=repository%3Acase%2F") {
        true => reply(200, &[], token),
        false => error(401, "UNAUTHORIZED", &[]),
    }
}

fn tokens(name: &str, text: &'static str, token: &'static str) -> Case {
    plain(name)
        .login(LOGIN)
        .behind(move |call| bearer(call, text, token))
}

fn challenge_only_at_the_root(call: &mut Call) -> Reaction {
    match bearer(call, CHALLENGE, TOKEN) {
        Reaction::Answer(_) if call.is("case/") => error(403, "DENIED", &[]),
        reaction => reaction,
    }
}

/// Redirects blobs to another host, which redirects once more and refuses requests with credentials.
fn storage_elsewhere(call: &mut Call) -> Reaction {
    let port = call.header("host").rsplit(':').next().unwrap();
    let to = |prefix| format!("http://other.test:{port}{prefix}{}", call.path);
    if !call.header("host").starts_with("other.test") {
        return match bearer(call, CHALLENGE, TOKEN) {
            Forward if call.is("blobs") => reply(307, &[("location", &to(""))], ""),
            reaction => reaction,
        };
    }
    match call.path.strip_prefix("/again") {
        _ if !call.header("authorization").is_empty() => error(400, "DENIED", &[]),
        None => reply(302, &[("location", &to("/again"))], ""),
        Some(path) => {
            call.path = path.to_owned();
            Forward
        }
    }
}

/// Returns a case in which the requests for one type of content have another reaction.
fn on(name: &str, part: &'static str, react: fn(&mut Call) -> Reaction) -> Case {
    plain(name).behind(move |call| if call.is(part) { react(call) } else { Forward })
}

/// Returns a case in which the registry changes after the first task has started.
fn later(name: &str, tasks: usize, react: fn(&mut Call) -> Reaction) -> Case {
    let mut case = plain(name).later_tasks(tasks);
    case.add_image(Draft::new(&format!("{name} 2")));
    case.tag("2")
        .behind(move |call| if call.is_later { react(call) } else { Forward })
}

fn move_tag(call: &mut Call) -> Reaction {
    call.path = call.path.replace("/manifests/1", "/manifests/2");
    Forward
}

fn without_digest(answer: &mut Answer) {
    answer.headers_mut().remove("docker-content-digest");
}

fn damage(answer: &mut Answer) {
    *answer.body_mut() = answer.body().to_ascii_uppercase().into();
}

/// Keeps the header with the length, so the connection breaks.
fn break_off(answer: &mut Answer) {
    answer.body_mut().truncate(50);
}

fn limited(seconds: &str) -> Reaction {
    error(429, "TOOMANYREQUESTS", &[("retry-after", seconds)])
}

fn hub(name: &str, mirror: fn(&mut Call) -> Reaction, hub: fn(&mut Call) -> Reaction) -> Case {
    let case = plain(name).at("docker.io", Some(Tls::Public));
    case.behind(
        move |call| match call.header("host").starts_with("mirror") {
            true => mirror(call),
            false => hub(call),
        },
    )
}

fn missing(_: &mut Call) -> Reaction {
    error(404, "NAME_UNKNOWN", &[])
}

/// Returns a case whose registry lacks the layer.
fn without_layer(name: &str, change_manifest: fn(&mut serde_json::Value)) -> Case {
    let mut case = Case::new(name, |it| Draft {
        change_manifest,
        ..it
    });
    case.blobs.remove(0);
    case
}

#[rustfmt::skip]
pub(crate) fn cases() -> Vec<Case> {
    let secure = |name, tls| plain(name).at("secure.test", Some(tls));
    // The slow cases come first, so that the others run while they wait.
    vec![
        later("local tag and a silent registry", 1, |_| Silence),
        without_layer("layer that is only at its urls", add_urls).refused(),
        on("download that breaks once", "blobs", |it| if it.earlier == 1 { Change(break_off) } else { Forward }),
        on("download that fails once", "blobs", |it| if it.earlier == 1 { reply(503, &[], "") } else { Forward }),
        plain("ordinary image"),
        plain("ten tasks with a local tag").later_tasks(10),
        index("ten tasks with a local index", &["linux/amd64", "linux/arm64"]).later_tasks(10),
        later("tag that has moved", 3, move_tag),
        later("tag that is gone", 1, missing),
        later("local tag and a rate limit", 10, |_| limited("600")),
        on("rate limit", "manifests", |_| limited("600")).retried().refused(),
        on("rate limit with a date", "manifests", |_| limited("Fri, 01 Jan 2100 00:00:00 GMT")).retried().refused(),
        on("unknown tag", "manifests", missing).retried().refused(),
        on("registry without HEAD", "manifests", |it| if it.method == Method::HEAD { reply(405, &[], "") } else { Forward }),
        on("registry without digests in headers", "manifests", |_| Change(without_digest)),
        on("damaged manifest", "manifests", |_| Change(damage)).refused(),
        on("damaged blobs", "blobs", |_| Change(damage)).refused(),
        plain("registry without /v2/").behind(|it| if it.path == "/v2/" { reply(404, &[], "") } else { Forward }),
        plain("redirects in a circle").behind(|it| reply(307, &[("location", &it.path)], "")).refused(),
        plain("storage on another host").login(LOGIN).behind(storage_elsewhere),

        plain("password").login(LOGIN).behind(basic),
        plain("no password").behind(basic).refused(),
        plain("login with capital keys").login(r#"{"Username":"user","Password":"secret"}"#).behind(basic),
        plain("login with null members").login(r#"{"username":"user","password":"secret","auth":null}"#).behind(basic),
        plain("login that is null").login("null"),
        plain("login that is no JSON").login("text"),
        plain("login with a wrong type").login(r#"{"username":5}"#),
        plain("login with a damaged auth").login(r#"{"auth":"!"}"#),
        tokens("token", CHALLENGE, TOKEN),
        tokens("wrong password", CHALLENGE, TOKEN).login(r#"{"username":"user","password":"wrong"}"#).retried().refused(),
        tokens("identity token", CHALLENGE, r#"{"access_token":"good"}"#).login(r#"{"identitytoken":"refresh"}"#),
        tokens("registry token", CHALLENGE, "").login(r#"{"registrytoken":"good"}"#),
        tokens("empty token beside an access token", CHALLENGE, r#"{"token":"","access_token":"good"}"#),
        tokens("token beside an access token", CHALLENGE, r#"{"token":"bad","access_token":"good"}"#),
        tokens("token with a capital key", CHALLENGE, r#"{"Token":"good","access_token":null}"#),
        tokens("answer without a token", CHALLENGE, "{}").refused(),
        tokens("unquoted scope", r#"Bearer realm="http://HOST/token",service=test,scope=repository:a/b:pull"#, TOKEN),
        tokens("scope of another repository", r#"Bearer realm="http://HOST/token",service="test",scope="repository:a/b:pull""#, TOKEN),
        tokens("untidy challenge", r#"bearer  Service="te\st", REALM="http://HOST/token?a=b,c","#, TOKEN),
        plain("challenge only at /v2/").login(LOGIN).behind(challenge_only_at_the_root),
        plain("challenge only at the image").login(LOGIN).behind(|it| if it.path == "/v2/" { Forward } else { basic(it) }).refused(),

        secure("public authority", Tls::Public),
        secure("unknown authority", Tls::Private).refused(),
        secure("self-signed certificate that the system trusts", Tls::SelfSigned),
        secure("expired self-signed certificate", Tls::Expired).refused(),
        secure("self-signed certificate of another host", Tls::Misnamed).refused(),
        secure("authority in certs.d", Tls::Private).installed(&[Authority]),
        secure("server certificate in certs.d", Tls::Private).installed(&[Server]),
        secure("public authority beside certs.d", Tls::Public).installed(&[Authority]),
        secure("client certificate", Tls::Mutual).installed(&[Authority, Client]),
        secure("two client certificates", Tls::Mutual).installed(&[Authority, OtherClient, Client]),
        secure("no client certificate", Tls::Mutual).installed(&[Authority]).refused(),
        secure("client certificate without a key", Tls::Private).installed(&[Authority, ClientWithoutKey]).refused(),
        tokens("token from another host with the authority of certs.d", r#"Bearer realm="https://other.test:PORT/token",service="test""#, TOKEN)
            .at("secure.test", Some(Tls::Private)).installed(&[Authority]),
        hub("token from a server without TLS", |it| if it.is("token") { bearer(it, "", TOKEN) } else { missing(it) },
            |it| bearer(it, r#"Bearer realm="http://mirror.test:5001/token",service="test""#, TOKEN)).login(LOGIN),
        plain("no TLS").at("secure.test", None).refused(),
        plain("insecure registry without TLS").at("insecure.test", None),
        plain("insecure registry with an unknown authority").at("insecure.test", Some(Tls::Private)),
        plain("insecure registry that is named without its port").at("portless.test", None).refused(),
        plain("address in an insecure subnet").at("192.0.2.200", Some(Tls::Expired)),
        plain("name in an insecure subnet").at("subnet.test", None),
        plain("loopback address with TLS").at("localhost", Some(Tls::Private)),
        plain("name of a loopback address").at("loopback.test", None),

        hub("mirror with the image", |_| Forward, missing),
        hub("mirror without the image", missing, |_| Forward),
        hub("mirror that fails", |_| reply(500, &[], ""), |_| Forward),
        hub("mirror with damaged manifests", |it| if it.is("manifests") { Change(damage) } else { Forward }, |_| Forward),
        hub("mirror with a login", basic, missing).login(LOGIN),
        hub("image that neither mirror nor Docker Hub has", missing, missing).refused(),
    ]
}
