//! The part of HTTP/1.1 that the monitor needs: one GET or HEAD request per connection.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::rc::Rc;

/// The maximum size of the request line and headers.
pub const MAX_REQUEST: usize = 16 << 10;
const MAX_HEADERS: usize = 100;

const COMMON_HEADERS: &str = "Allow: GET, HEAD\r\n\
    Cache-Control: no-store\r\n\
    Connection: close\r\n\
    Content-Security-Policy: default-src 'self'; base-uri 'none'; frame-ancestors 'none'\r\n\
    Cross-Origin-Resource-Policy: same-origin\r\n\
    X-Content-Type-Options: nosniff\r\n";

/// Shared by all connections that are sending it.
pub type Body = Rc<Vec<u8>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    Malformed,
    UnknownHost,
    NotFound,
    Method,
    HasBody,
    TooLarge,
}

pub struct Response {
    pub head: String,
    pub body: Body,
}

impl Response {
    pub fn ok(content_type: &str, body: Body) -> Response {
        Response::new("200 OK", content_type, body)
    }

    fn new(status: &str, content_type: &str, body: Body) -> Response {
        let head = format!(
            "HTTP/1.1 {status}\r\nContent-Type: {content_type}; charset=utf-8\r\n\
             Content-Length: {}\r\n{COMMON_HEADERS}\r\n",
            body.len()
        );
        Response { head, body }
    }
}

impl From<Rejection> for Response {
    fn from(rejection: Rejection) -> Response {
        let (status, text) = match rejection {
            Rejection::Malformed => (
                "400 Bad Request",
                "Expected plain HTTP with one Host header.",
            ),
            Rejection::UnknownHost => (
                "403 Forbidden",
                "Unknown host name. Use the IP address, or start mosmon with --allow-host NAME.",
            ),
            Rejection::NotFound => ("404 Not Found", "Not found. Try / or /metrics."),
            Rejection::Method => ("405 Method Not Allowed", "The monitor is read-only."),
            Rejection::HasBody => ("413 Content Too Large", "A request must not have a body."),
            Rejection::TooLarge => (
                "431 Request Header Fields Too Large",
                "The request exceeds 16 KiB or 100 headers. Clear the cookies for this host.",
            ),
        };
        Response::new(status, "text/plain", Rc::new(format!("{text}\n").into()))
    }
}

/// The accepted values of the `Host` header. Without this check, any web site could read the
/// monitor through a visitor's browser by resolving its own name to it (DNS rebinding).
pub struct AllowedHosts(Vec<String>);

impl AllowedHosts {
    pub fn new<'a>(names: impl Iterator<Item = &'a str>) -> AllowedHosts {
        AllowedHosts(names.chain(["localhost"]).map(host_name).collect())
    }

    fn contains(&self, header: &str) -> bool {
        let name = host_name(header);
        match name
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'))
        {
            Some(address) => address.parse::<Ipv6Addr>().is_ok(),
            None => name.parse::<Ipv4Addr>().is_ok() || self.0.contains(&name),
        }
    }
}

/// Normalizes a host and drops its port, which tunnels and proxies change.
fn host_name(host: &str) -> String {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    };
    name.trim_end_matches('.').to_ascii_lowercase()
}

/// Returns the requested path without its query, or `None` if the request is incomplete.
pub fn parse<'a>(input: &'a [u8], hosts: &AllowedHosts) -> Result<Option<&'a str>, Rejection> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    match request.parse(input) {
        Ok(httparse::Status::Complete(length)) if length <= MAX_REQUEST => {}
        Ok(httparse::Status::Partial) if input.len() < MAX_REQUEST => return Ok(None),
        Ok(_) | Err(httparse::Error::TooManyHeaders) => return Err(Rejection::TooLarge),
        Err(_) => return Err(Rejection::Malformed),
    }
    let values = |name: &str| -> Vec<&[u8]> {
        let named = request
            .headers
            .iter()
            .filter(|it| it.name.eq_ignore_ascii_case(name));
        named.map(|it| it.value).collect()
    };
    let [host] = values("host")[..] else {
        return Err(Rejection::Malformed);
    };
    if !hosts.contains(&String::from_utf8_lossy(host)) {
        return Err(Rejection::UnknownHost);
    }
    if !matches!(request.method, Some("GET" | "HEAD")) {
        return Err(Rejection::Method);
    }
    let has_length = values("content-length").iter().any(|value| value != b"0");
    if has_length || !values("transfer-encoding").is_empty() {
        return Err(Rejection::HasBody);
    }
    Ok(request.path.and_then(|path| path.split('?').next()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts() -> AllowedHosts {
        AllowedHosts::new(["Head.test"].into_iter())
    }

    #[test]
    fn only_addresses_and_listed_names_are_accepted() {
        for host in [
            "localhost:9",
            "127.0.0.1",
            "[::1]",
            "[::1]:80",
            "head.TEST.:8253",
        ] {
            assert!(hosts().contains(host), "{host}");
        }
        for host in [
            "",
            "other.test",
            "localhost.test",
            "127.0.0.1.test",
            "localhost:x",
            "[x]",
        ] {
            assert!(!hosts().contains(host), "{host}");
        }
    }

    #[test]
    fn a_request_may_arrive_in_pieces() {
        let request = b"GET /metrics?x=1 HTTP/1.1\r\nhost: localhost\r\n\r\n";
        for length in 0..request.len() {
            assert_eq!(parse(&request[..length], &hosts()), Ok(None));
        }
        assert_eq!(parse(request, &hosts()), Ok(Some("/metrics")));
    }
}
