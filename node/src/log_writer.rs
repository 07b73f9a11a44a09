//! Log output that never blocks the host. If nobody reads standard error, lines are dropped and counted.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

const QUEUED_LINES_MAX: usize = 8_192;
/// How long an exiting process waits for its last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static DROPPED_LINES: AtomicU64 = AtomicU64::new(0);

pub(crate) fn dropped_lines() -> u64 {
    DROPPED_LINES.load(Ordering::Relaxed)
}

enum Message {
    Line(Vec<u8>),
    Flush(SyncSender<()>),
}

/// Queues each write for a thread of its own.
#[derive(Clone)]
pub(crate) struct LogWriter(SyncSender<Message>);

/// Waits briefly for the queue to drain when dropped.
pub(crate) struct FlushGuard(SyncSender<Message>);

pub(crate) fn start(mut output: impl Write + Send + 'static) -> io::Result<(LogWriter, FlushGuard)> {
    let (sender, queue) = sync_channel(QUEUED_LINES_MAX);
    std::thread::Builder::new()
        .name("log-output".to_owned())
        .spawn(move || {
            for message in queue {
                match message {
                    Message::Line(line) => count_unless(output.write_all(&line).is_ok()),
                    Message::Flush(done) => drop(done),
                }
            }
        })?;
    Ok((LogWriter(sender.clone()), FlushGuard(sender)))
}

fn count_unless(is_written: bool) {
    DROPPED_LINES.fetch_add(u64::from(!is_written), Ordering::Relaxed);
}

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        count_unless(self.0.try_send(Message::Line(line.to_vec())).is_ok());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for FlushGuard {
    fn drop(&mut self) {
        let (done, flushed) = sync_channel(0);
        drop(self.0.try_send(Message::Flush(done)));
        // Returns as soon as the sender is dropped.
        let _ = flushed.recv_timeout(FLUSH_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipe_that_nobody_reads_costs_lines_and_blocks_nothing() {
        let (_unread, pipe) = io::pipe().unwrap();
        let (mut writer, _guard) = start(pipe).unwrap();
        for _ in 0..2 * QUEUED_LINES_MAX {
            writer.write_all(&[b'x'; 1024]).unwrap();
        }
        assert!(dropped_lines() > 0);
    }
}
