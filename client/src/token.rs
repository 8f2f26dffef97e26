//! Fetches tokens, and tells whether a new one may allow more than the current one.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Map, Value};
use tokio::time::timeout;

use crate::Options;

const TOKEN_TIME: Duration = Duration::from_secs(15);

/// Calls the app's function, if there is one.
pub(crate) async fn fetch(options: &Options) -> Result<Option<String>, String> {
    let Some(fetch) = options.token.clone() else { return Ok(None) };
    match timeout(TOKEN_TIME, tokio::task::spawn_blocking(move || fetch())).await {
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
