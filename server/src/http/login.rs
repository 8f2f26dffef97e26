//! The user of an HTTP request. A request that waits or streams lasts only as long as its credentials do.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use futures_util::stream::{BoxStream, unfold};
use futures_util::{FutureExt as _, StreamExt as _};

use crate::access::{Acl, User};
use crate::base::resp::Reply;
use crate::http::commands::Argv;
use crate::http::json;
use crate::pipeline::dispatch::authorize::{REVOKED, check_for_http};

const KEEP_ALIVE_TIME: Duration = Duration::from_secs(15);

#[derive(Clone)]
pub(crate) struct Login {
    pub(crate) user: Arc<User>,
    pub(crate) password: Option<Vec<u8>>,
    /// The address from which the request came.
    pub(super) address: String,
}

fn accepts(user: &User, password: Option<&[u8]>) -> bool {
    let definition = user.definition();
    password.map_or(definition.is_open(), |password| definition.accepts_password(password))
}

impl Login {
    /// Returns whether a new request with these credentials would be let in. A request may take minutes to send its body.
    pub(crate) fn is_current(&self, acl: &Acl) -> bool {
        let exists = acl.user(self.user.name()).is_some_and(|user| Arc::ptr_eq(&user, &self.user));
        exists && accepts(&self.user, self.password.as_deref())
    }

    /// Returns a future that ends once a new request with these credentials could not run a command.
    pub(super) fn revocation(&self, command: Argv) -> impl Future<Output = ()> + use<> {
        let password = self.password.clone();
        self.user.revocation(move |user| accepts(user, password.as_deref()) && check_for_http(user, &command).is_ok())
    }

    /// Responds with server-sent events, for as long as the user may run the command that they stand for.
    pub(crate) fn stream(&self, command: Argv, events: BoxStream<'static, Event>) -> Response {
        let state = Some((events, self.revocation(command).boxed()));
        let events = unfold(state, async |state| {
            let (mut events, mut revocation) = state?;
            tokio::select! {
                biased;
                () = &mut revocation => Some((problem_event(&Reply::error(REVOKED)), None)),
                event = events.next() => Some((event?, Some((events, revocation)))),
            }
        });
        let events = Sse::new(events.map(Ok::<_, Infallible>)).keep_alive(KeepAlive::new().interval(KEEP_ALIVE_TIME));
        // Otherwise nginx holds the events back until its buffer is full.
        ([("x-accel-buffering", "no")], events).into_response()
    }
}

pub(crate) fn problem_event(why: &Reply) -> Event {
    Event::default().event("problem").data(json::of(why).to_string())
}
