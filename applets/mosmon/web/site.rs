//! Maps requests to embedded files and generated documents.

use std::rc::Rc;
use std::time::{Duration, Instant};

use super::http::{self, AllowedHosts, Body, Rejection, Response};
use super::model::{Model, Shared};
use super::{documents, metrics};

/// A document is generated at most this often, however many clients request it.
const CACHE_TIME: Duration = Duration::from_millis(500);

const SCRIPT: &str = "text/javascript";
const JSON: &str = "application/json";

const FILES: [(&str, &str, &str); 11] = [
    ("/", "text/html", include_str!("page/index.html")),
    ("/style.css", "text/css", include_str!("page/style.css")),
    ("/icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
    ("/app.js", SCRIPT, include_str!("page/app.js")),
    ("/charts.js", SCRIPT, include_str!("page/charts.js")),
    ("/findings.js", SCRIPT, include_str!("page/findings.js")),
    ("/format.js", SCRIPT, include_str!("page/format.js")),
    ("/heatmap.js", SCRIPT, include_str!("page/heatmap.js")),
    ("/table.js", SCRIPT, include_str!("page/table.js")),
    ("/timeline.js", SCRIPT, include_str!("page/timeline.js")),
    ("/views.js", SCRIPT, include_str!("page/views.js")),
];

type Render = fn(&Model) -> Vec<u8>;

const DOCUMENTS: [(&str, &str, Render); 8] = [
    ("/metrics", "text/plain; version=0.0.4", metrics::render),
    ("/api/cluster", JSON, documents::cluster),
    ("/api/processes", JSON, documents::processes),
    ("/api/migrations", JSON, documents::migrations),
    ("/api/queue", JSON, documents::queue),
    ("/api/jobs", JSON, documents::jobs),
    ("/api/history/recent", JSON, documents::recent_history),
    ("/api/history/day", JSON, documents::day_history),
];

pub struct Site {
    model: Shared,
    hosts: AllowedHosts,
    cache: [Option<(Instant, Body)>; DOCUMENTS.len()],
}

impl Site {
    pub fn new(model: Shared, hosts: AllowedHosts) -> Site {
        Site {
            model,
            hosts,
            cache: Default::default(),
        }
    }

    /// Returns `None` while the request is incomplete.
    pub fn respond(&mut self, request: &[u8]) -> Option<Response> {
        let mut response = match http::parse(request, &self.hosts) {
            Ok(path) => self.get(path?),
            Err(rejection) => rejection.into(),
        };
        if request.starts_with(b"HEAD ") {
            response.body = Body::default();
        }
        Some(response)
    }

    fn get(&mut self, path: &str) -> Response {
        if let Some((_, content_type, text)) = FILES.iter().find(|(name, ..)| *name == path) {
            return Response::ok(content_type, Rc::new(text.as_bytes().to_vec()));
        }
        let Some(index) = DOCUMENTS.iter().position(|(name, ..)| *name == path) else {
            return Rejection::NotFound.into();
        };
        for entry in &mut self.cache {
            entry.take_if(|(created, _)| created.elapsed() > CACHE_TIME);
        }
        let (_, content_type, render) = DOCUMENTS[index];
        let (_, body) = self.cache[index].get_or_insert_with(|| {
            let body = Rc::new(render(&self.model.lock()));
            (Instant::now(), body)
        });
        Response::ok(content_type, Rc::clone(body))
    }
}
