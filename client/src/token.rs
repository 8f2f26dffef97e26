//! Fetches tokens, and tells whether a new one may allow more than the current one.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Map, Value};
use tokio::time::timeout;

use crate::Options;
use crate::transport::{TokenSource, run_on};

const TOKEN_TIME: Duration = Duration::from_secs(15);

type Fetched = Result<String, Box<dyn std::error::Error + Send + Sync>>;

/// A function that may block.
pub(crate) struct Blocking(pub(crate) Arc<dyn Fn() -> Fetched + Send + Sync>);

#[async_trait]
impl TokenSource for Blocking {
    async fn token(&self) -> Fetched {
        let fetch = Arc::clone(&self.0);
        tokio::task::spawn_blocking(move || fetch()).await?
    }
}

/// Asks the app's source, if there is one.
pub(crate) async fn fetch(options: &Options) -> Result<Option<String>, String> {
    let Some(source) = options.token.clone() else { return Ok(None) };
    // An app that blocks its runtime while it waits for the client must still get the tokens of a function.
    let runtime = options.runtime.as_ref().filter(|_| !options.token_blocks);
    match timeout(TOKEN_TIME, run_on(runtime, async move { source.token().await })).await {
        Ok(Ok(Ok(token))) => Ok(Some(token.trim().to_owned())),
        Ok(Ok(Err(why))) => Err(format!("no token: {why}")),
        Ok(Err(panic)) => Err(format!("no token: {panic}")),
        Err(_) => Err("no token: the function has not returned".to_owned()),
    }
}

/// Returns the claims of a JWT that decide what it allows. A token that cannot be decoded stands for itself.
pub(crate) fn grant_of(token: &str) -> Value {
    let payload = token.split('.').nth(1).and_then(|payload| URL_SAFE_NO_PAD.decode(payload).ok());
    let Some(mut claims) = payload.and_then(|json| serde_json::from_slice::<Map<_, _>>(&json).ok()) else {
        return token.into();
    };
    claims.retain(|name, _| !["exp", "iat", "nbf", "jti"].contains(&name.as_str()));
    claims.into()
}
