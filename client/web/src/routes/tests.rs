use super::*;

/// A simulated browser. Like an attacker, it can send requests that a real browser would block.
struct Browser {
    web: Web,
    cookie: Option<String>,
    key: Option<String>,
}

impl Browser {
    fn new() -> Self {
        let web = Web::new(Config {
            control_socket: "/nonexistent".into(),
            addr: "127.0.0.1:8420".parse().unwrap(),
        });
        Self {
            web,
            cookie: None,
            key: None,
        }
    }

    async fn send(&self, method: Method, path: &str, body: String) -> Response {
        let mut request = http::Request::builder()
            .method(method)
            .uri(path)
            .header("host", "127.0.0.1:8420")
            .header("origin", "http://127.0.0.1:8420");
        if let Some(cookie) = &self.cookie {
            request = request.header("cookie", format!("other=1; {cookie}"));
        }
        if let Some(key) = &self.key {
            request = request.header("skep-key", key);
        }
        let request = request.body(Body::from(body)).unwrap();
        self.web.answer(request).await
    }

    async fn log_in(&mut self, rights: Rights) -> StatusCode {
        let url = self.web.login_url(rights == Rights::Read);
        let token = url.strip_prefix("http://127.0.0.1:8420/#login=").unwrap();
        let body = format!(r#"{{"token":"{token}"}}"#);
        let response = self.send(Method::POST, "/api/login", body).await;
        let status = response.status();
        let cookie = response.headers()[SET_COOKIE].to_str().unwrap().to_owned();
        assert!(cookie.contains("; HttpOnly; SameSite=Strict"), "{cookie}");
        self.cookie = cookie.split(';').next().map(str::to_owned);
        let body = response.into_body().collect().await.unwrap().to_bytes();
        let session: serde_json::Value = serde_json::from_slice(&body).unwrap();
        self.key = session["key"].as_str().map(str::to_owned);
        status
    }

    async fn get(&self, path: &str) -> StatusCode {
        self.send(Method::GET, path, String::new()).await.status()
    }
}

#[tokio::test]
async fn only_the_static_files_are_public() {
    let mut browser = Browser::new();
    let page = browser.send(Method::GET, "/", String::new()).await;
    assert_eq!(page.status(), StatusCode::OK);
    let policy = page.headers()["content-security-policy"].to_str().unwrap();
    assert!(policy.starts_with("default-src 'none'; script-src 'self';"));
    assert_eq!(browser.get("/../Cargo.toml").await, StatusCode::NOT_FOUND);
    for path in [
        "/api/events",
        "/api/whoami",
        "/api/services/a",
        "/api/doctor",
        "/api/volumes",
        "/api/applications",
        "/api/operations",
        "/api/usage/nodes/a",
        "/api/x",
    ] {
        assert_eq!(browser.get(path).await, StatusCode::UNAUTHORIZED, "{path}");
    }
    assert_eq!(browser.log_in(Rights::Change).await, StatusCode::OK);
    assert_eq!(browser.get("/api/whoami").await, StatusCode::OK);
    let other = browser.key.replace("0".repeat(25));
    assert_eq!(browser.get("/api/whoami").await, StatusCode::UNAUTHORIZED);
    browser.key = other;
    let key = browser.key.take();
    assert_eq!(browser.get("/api/whoami").await, StatusCode::UNAUTHORIZED);
    let cookie = browser.cookie.take();
    browser.key = key;
    assert_eq!(browser.get("/api/whoami").await, StatusCode::UNAUTHORIZED);
    browser.cookie = cookie;
    let left = browser.send(Method::POST, "/api/logout", "{}".to_owned());
    assert_eq!(left.await.status(), StatusCode::OK);
    assert_eq!(browser.get("/api/whoami").await, StatusCode::UNAUTHORIZED);
}

#[tokio::test]
async fn a_read_only_session_cannot_use_the_rights_of_a_carried_connection() {
    let channel = tonic::transport::Endpoint::from_static("unix:///nonexistent").connect_lazy();
    let mut browser = Browser::new();
    browser.web = Web::carried(
        "127.0.0.1:8420".parse().unwrap(),
        &Client::new(channel),
        "me",
    );
    let restart = r#"{"change":"restart","service":"s","stack":"s","seen":0}"#;
    // A call that gets as far as the connection finds no manager.
    let (refused, passed) = (StatusCode::FORBIDDEN, StatusCode::BAD_GATEWAY);
    for (rights, path, status) in [
        (Rights::Read, "/api/plan", passed),
        (Rights::Read, "/api/apply", refused),
        (Rights::Read, "/api/stack/plan", passed),
        (Rights::Read, "/api/stack/apply", refused),
        (Rights::Change, "/api/stack/apply", passed),
        (Rights::Read, "/api/doctor", refused),
        (Rights::Read, "/api/future", refused),
        (Rights::Change, "/api/apply", passed),
    ] {
        browser.log_in(rights).await;
        let response = browser.send(Method::POST, path, restart.to_owned()).await;
        assert_eq!(response.status(), status, "{rights:?} {path}");
    }
}

#[tokio::test]
async fn large_bodies_are_refused() {
    let browser = Browser::new();
    let body = format!(r#"{{"token":"{}"}}"#, "x".repeat(MAX_BODY_BYTES));
    let response = browser.send(Method::POST, "/api/login", body).await;
    assert_eq!(response.status(), StatusCode::BAD_REQUEST);
}
