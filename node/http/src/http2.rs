//! The HTTP/2 limits of all listeners.

/// Concurrent calls of one connection. As many may be reset before the host has seen them, since clients cancel
/// calls together when a deadline passes.
pub const STREAMS_MAX: u32 = 16_384;
/// With this many calls open, watches are refused. A client would queue its other calls behind them for ever.
pub const WATCH_STREAMS_MAX: usize = STREAMS_MAX as usize - 1_024;
/// Enough for a snapshot to flow between regions.
pub const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// The flow-control window of a connection.
pub const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// Each frame costs a system call, but each connection keeps a buffer of this size outside the budget.
pub const FRAME_BYTES_MAX: u32 = 64 << 10;
/// The headers of a request.
pub const HEADER_BYTES_MAX: u32 = 16 << 10;
