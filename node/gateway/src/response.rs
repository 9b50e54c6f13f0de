//! Responses as engines write them.

use axum::{body::Body, response::Response};
use bytes::{BufMut as _, Bytes, BytesMut};
use http::{HeaderValue, StatusCode, header::CONTENT_TYPE};
use serde::Serialize;

/// Creates a response with a JSON body, as engines write it: on one line, with a line end.
pub fn json(status: StatusCode, value: &impl Serialize) -> Response {
    let mut body = match serde_json::to_vec(value) {
        Ok(body) => body,
        Err(error) => return text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    };
    body.push(b'\n');
    with_json(status, body)
}

/// Creates a response with a JSON list. Each value is written before the next one is taken from `values`, so a long
/// list needs little more memory than its JSON.
pub fn list<T: Serialize>(values: impl IntoIterator<Item = T>) -> Response {
    written_list(values, |value, body| serde_json::to_writer(body, &value))
}

/// Like [`list`], with a function that appends the JSON of a value.
pub fn written_list<T>(
    values: impl IntoIterator<Item = T>,
    write: impl Fn(T, &mut Vec<u8>) -> serde_json::Result<()>,
) -> Response {
    let mut body = vec![b'['];
    for value in values {
        if body.len() > 1 {
            body.push(b',');
        }
        if let Err(error) = write(value, &mut body) {
            return text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string());
        }
    }
    body.extend_from_slice(b"]\n");
    with_json(StatusCode::OK, body)
}

fn with_json(status: StatusCode, body: Vec<u8>) -> Response {
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = status;
    // Clients compare the whole value, so it must not name a character set.
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    response
}

/// Creates a response with a text.
pub fn text(status: StatusCode, text: impl Into<Body>) -> Response {
    let mut response = Response::new(text.into());
    *response.status_mut() = status;
    let plain = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, plain);
    response
}

/// Creates a response whose body arrives bit by bit.
pub fn streamed(content_type: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Creates a response without a body.
pub fn empty(status: StatusCode) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

/// Prefixes a line with a frame header: the stream number, three zero bytes, and the big-endian length.
pub(crate) fn framed(stream: u8, line: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(8 + line.len());
    frame.put_u32(u32::from(stream) << 24);
    frame.put_u32(u32::try_from(line.len()).unwrap_or(u32::MAX));
    frame.put_slice(line);
    frame.freeze()
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    #[tokio::test]
    async fn a_list_is_written_as_one_line() {
        for values in [vec![], vec!["a"], vec!["a", "b"]] {
            let body = list(&values).into_body().collect().await.unwrap();
            let expected = json(StatusCode::OK, &values).into_body().collect().await;
            assert_eq!(body.to_bytes(), expected.unwrap().to_bytes());
        }
    }
}
