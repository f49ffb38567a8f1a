//! Serves the files of the page, which are embedded in this program, and compresses responses for browsers.
//!
//! `index.html` is at `/`. It refers to the other files as `/ui/VERSION/…`, and the word `VERSION` is replaced by a hash
//! of all files. So browsers can keep them for ever. With `FNODE_WEB_DIR`, the files come from that directory instead.

use std::borrow::Cow;
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::{LazyLock, OnceLock};

use api::error::ErrorBody;
use axum::body::{Body, HttpBody as _};
use axum::http::header::{
    CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_SECURITY_POLICY, CONTENT_TYPE, VARY,
};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use flate2::Compression;
use flate2::write::GzEncoder;
use local::EmbeddedFiles;

use crate::error::{ApiError, Path};
use crate::state::RouterState;

const PAGE_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
    media-src 'self'; frame-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'self'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'";
/// The policy of all other responses. An HTML file of a job may run its own scripts, but it has no origin and cannot
/// load anything.
pub(crate) const SANDBOX_POLICY: &str = "sandbox allow-scripts; default-src 'none'; style-src 'unsafe-inline'; \
    script-src 'unsafe-inline' 'unsafe-eval'; img-src data: blob:; font-src data:; frame-ancestors 'self'";
/// Sizes of responses that are compressed, in bytes. Larger ones would take too long.
const COMPRESSED: std::ops::Range<u64> = 600..(256 << 10);

static DIRECTORY: LazyLock<Option<PathBuf>> = LazyLock::new(|| std::env::var_os("FNODE_WEB_DIR").map(PathBuf::from));

/// The files of the web UI.
#[derive(Clone, Debug, Default)]
pub struct WebFiles {
    files: EmbeddedFiles,
    /// Computed at the first request, so that a node without visitors never loads the files.
    version: OnceLock<String>,
}

impl WebFiles {
    #[must_use]
    pub fn new(files: EmbeddedFiles) -> Self {
        Self { files, version: OnceLock::new() }
    }

    fn version(&self) -> &str {
        self.version.get_or_init(|| {
            let hashes: Vec<u8> = self.files.values().flat_map(|file| *blake3::hash(file).as_bytes()).collect();
            blake3::hash(&hashes).to_hex()[..12].to_owned()
        })
    }
}

pub(crate) async fn index(shared: RouterState) -> Result<Response, ApiError> {
    let web: &WebFiles = shared.part();
    let html =
        String::from_utf8_lossy(&read(web, "index.html")?).replace("/ui/VERSION/", &format!("/ui/{}/", web.version()));
    Ok(([(CONTENT_TYPE, "text/html; charset=utf-8"), (CONTENT_SECURITY_POLICY, PAGE_POLICY)], html).into_response())
}

pub(crate) async fn file(
    shared: RouterState,
    Path((version, name)): Path<(String, String)>,
) -> Result<Response, ApiError> {
    let media_type = match name.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    };
    let web: &WebFiles = shared.part();
    let caching =
        if DIRECTORY.is_none() && version == web.version() { "max-age=31536000, immutable" } else { "no-store" };
    Ok(([(CONTENT_TYPE, media_type), (CACHE_CONTROL, caching)], read(web, &name)?).into_response())
}

fn read(web: &WebFiles, name: &str) -> Result<Cow<'static, [u8]>, ErrorBody> {
    let bytes = match &*DIRECTORY {
        Some(_) if name.starts_with('/') || name.contains("..") => None,
        Some(directory) => std::fs::read(directory.join(name)).ok().map(Cow::Owned),
        None => web.files.get(name).cloned(),
    };
    bytes.ok_or_else(|| ErrorBody::not_found("the web UI has no such file", "reload the page"))
}

/// Compresses a response with gzip, unless it is a stream.
pub(crate) async fn compress(response: Response) -> Response {
    if !response.body().size_hint().exact().is_some_and(|size| COMPRESSED.contains(&size)) {
        return response;
    }
    let (mut head, body) = response.into_parts();
    let mut encoder = GzEncoder::new(Vec::new(), Compression::new(4));
    let bytes = axum::body::to_bytes(body, usize::MAX).await.map_err(std::io::Error::other);
    let Ok(bytes) = bytes.and_then(|bytes| encoder.write_all(&bytes)).and_then(|()| encoder.finish()) else {
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };
    head.headers.remove(CONTENT_LENGTH);
    head.headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    head.headers.insert(VARY, HeaderValue::from_static("accept-encoding"));
    Response::from_parts(head, Body::from(bytes))
}
