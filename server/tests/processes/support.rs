//! Real processes and real connections for the suites.

mod cluster;
mod http;
mod links;
mod ports;
mod process;
mod redis_server;

pub(crate) use self::cluster::{
    Restartable, chained_nodes, three_nodes, three_nodes_with, three_spread_nodes, until_synced,
};
pub(crate) use self::http::{Http, Response};
pub(crate) use self::links::Links;
pub(crate) use self::ports::{free_address, three_free_ports};
pub(crate) use self::process::{
    LONG_TIMEOUT_MS, Process, compile_library, dotted, dotted_path, dotted_with, error_of, in_memory, stdout_of,
};
pub(crate) use self::redis_server::Redis;
pub(crate) use crate::resp_client::{Client, TIMEOUT, Value, request, tcp_stream};

/// Returns Lua that runs for this long by the clock, however fast the machine is.
pub(crate) fn lua_that_runs_for(time: std::time::Duration) -> String {
    let now = "local function now() local t = redis.call('TIME') return t[1] + t[2] / 1e6 end";
    format!("{now} local till = now() + {} while now() < till do for i = 1, 20000 do end end ", time.as_secs_f64())
}

/// The line after each line that is `field`, in the text of a reply.
pub(crate) fn values_of<'r>(reply: &'r str, field: &str) -> Vec<&'r str> {
    let lines: Vec<&str> = reply.lines().collect();
    lines.windows(2).filter(|pair| pair[0] == field).map(|pair| pair[1]).collect()
}

/// The values of the siblings in a reply of `DOT.GET`, the winner first.
pub(crate) fn sibling_values(reply: &str) -> Vec<&str> {
    values_of(reply, "value")
}

/// Returns the value of an `Authorization` header for a user whose password is `secret`.
pub(crate) fn basic(user: &str) -> String {
    use base64::Engine as _;
    format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(format!("{user}:secret")))
}

/// Connects as a user whose password is `secret`.
pub(crate) fn logged_in(node: &Process, user: &str) -> Client {
    let mut client = node.client();
    assert_eq!(client.call(&["AUTH", user, "secret"]), "OK");
    client
}
