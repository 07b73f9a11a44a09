//! Warns of clients whose HTTP/2 `:authority` is invalid, such as a list of endpoints.
//!
//! The h2 crate resets such a call before any service sees it. Its debug event is the only trace.

use std::fmt::Debug;
use std::sync::Mutex;
use std::time::Instant;

use godwit_control::reminder::Reminder;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

use crate::sync::lock;

const MARKER: &str = "malformed authority";
const CAUSE_CHARS_MAX: usize = 300;

struct BadAuthority {
    started: Instant,
    reminder: Mutex<Reminder>,
}

pub(super) fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    let layer = BadAuthority {
        started: Instant::now(),
        reminder: Mutex::default(),
    };
    layer.with_filter(Targets::new().with_target("h2::server", Level::DEBUG))
}

impl<S: Subscriber> Layer<S> for BadAuthority {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut cause = String::new();
        event.record(&mut |_: &Field, value: &dyn Debug| {
            cause.extend(format!("{value:?}").chars().take(CAUSE_CHARS_MAX))
        });
        if cause.contains(MARKER) && lock(&self.reminder).is_due(MARKER, self.started.elapsed()) {
            // A subscriber must not emit an event while it handles one.
            tokio::spawn(async move {
                tracing::warn!(
                    %cause,
                    "refused a call whose :authority is not HOST:PORT; set grpc.default_authority in the \
                     client, or upgrade etcd's Go client to 3.5.1"
                );
            });
        }
    }
}
