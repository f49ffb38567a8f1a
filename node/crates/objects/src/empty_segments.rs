//! Makes keys of S3 such as `set//b.csv` readable. The library refuses a name with an empty part, and with it the whole
//! list. So each such part gets a name in lists, and loses it again in requests.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use hyper::header::{AUTHORIZATION, CONTENT_LENGTH};
use object_store::ClientOptions;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};

use super::client::StoreConnector;

/// The name of an empty part, with its slash. URLs and XML take it as it is.
pub(super) const EMPTY: &str = "~fnode-empty-segment~/";

#[derive(Debug)]
pub(super) struct S3Connector {
    pub(super) inner: StoreConnector,
    /// Those of the store, which exists only after its connections.
    pub(super) credentials: Arc<OnceLock<AwsCredentialProvider>>,
}

#[derive(Debug)]
struct S3Service {
    inner: HttpClient,
    credentials: Arc<OnceLock<AwsCredentialProvider>>,
}

impl HttpConnector for S3Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(S3Service { inner: self.inner.connect(options)?, credentials: self.credentials.clone() }))
    }
}

impl S3Service {
    /// The signature covers the path, so it is made again.
    async fn with_real_key(&self, mut request: HttpRequest) -> Result<HttpRequest, HttpError> {
        *request.uri_mut() = request.uri().to_string().replace(EMPTY, "/").parse().map_err(unknown)?;
        let signature = request.headers_mut().remove(AUTHORIZATION);
        // It begins with `AWS4-HMAC-SHA256 Credential=KEY/DATE/REGION/`.
        let region = signature.as_ref().and_then(|text| text.to_str().ok()?.split('/').nth(2));
        if let Some((region, credentials)) = region.zip(self.credentials.get()) {
            let credential = credentials.get_credential().await.map_err(unknown)?;
            AwsAuthorizer::new(&credential, "s3", region).try_authorize(&mut request, None).map_err(unknown)?;
        }
        Ok(request)
    }
}

#[async_trait]
impl HttpService for S3Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.uri().path().contains(EMPTY) {
            return self.inner.execute(self.with_real_key(request).await?).await;
        }
        if !request.uri().query().is_some_and(|query| query.contains("list-type=2")) {
            return self.inner.execute(request).await;
        }
        let (mut head, body) = self.inner.execute(request).await?.into_parts();
        head.headers.remove(CONTENT_LENGTH);
        Ok(HttpResponse::from_parts(head, named(&String::from_utf8_lossy(&body.bytes().await?)).into()))
    }
}

/// Names the empty parts in the keys of a list.
fn named(list: &str) -> String {
    let name = |piece: &str| {
        let Some((key, rest)) = piece.split_once("</Key>") else { return piece.to_owned() };
        let parts = key.split_inclusive('/').map(|part| if part == "/" { EMPTY } else { part });
        format!("{}</Key>{rest}", String::from_iter(parts))
    };
    Vec::from_iter(list.split("<Key>").map(name)).join("<Key>")
}

fn unknown(error: impl std::error::Error + Send + Sync + 'static) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_change_and_their_names_can_be_removed() {
        let list = r#"<L xmlns="http://a"><Key>/a///b/</Key><Key>c/d</Key><Next>x//y</Next></L>"#;
        assert_eq!((named(list).matches(EMPTY).count(), named(list).replace(EMPTY, "/")), (3, list.to_owned()));
    }
}
