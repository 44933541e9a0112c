//! The progress of long steps, on standard error: a spinner or a bar on a terminal, and otherwise a few lines.

use std::{
    io::{self, IsTerminal as _, Write},
    sync::LazyLock,
    time::{Duration, Instant},
};

use indicatif::{HumanBytes, MultiProgress, ProgressBar, ProgressStyle};

const TICK: Duration = Duration::from_millis(200);
/// Without a terminal, a step reports its percentage this often.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// `None` without a terminal that can redraw a line.
static BARS: LazyLock<Option<MultiProgress>> =
    LazyLock::new(|| io::stderr().is_terminal().then(MultiProgress::new).filter(|bars| !bars.is_hidden()));

/// Announces a step where no bar can be drawn. For steps whose bar the store's crates draw.
pub fn line(text: &str) {
    if BARS.is_none() {
        // A closed standard error must not stop the work.
        let _ = io::stderr().write_all(format!("{text}\n").as_bytes());
    }
}

/// A step that is shown until this value is dropped.
pub struct Step {
    bar: ProgressBar,
    reported: Instant,
}

impl Step {
    /// Begins a step of unknown length.
    pub fn begin(text: &str) -> Self {
        line(text);
        Self::show(ProgressBar::hidden(), "{spinner} {msg} {elapsed}", text)
    }

    /// Begins a step that processes `total` bytes.
    pub fn with_bytes(text: &str, total: u64) -> Self {
        line(&format!("{text} ({})", HumanBytes(total)));
        let bar = ProgressBar::hidden();
        bar.set_length(total);
        Self::show(bar, "{msg} [{wide_bar}] {bytes}/{total_bytes} {eta}", text)
    }

    fn show(bar: ProgressBar, template: &str, text: &str) -> Self {
        bar.set_style(ProgressStyle::with_template(template).expect("the template is valid").progress_chars("=> "));
        bar.set_message(text.to_owned());
        if let Some(bars) = &*BARS {
            bars.add(bar.clone()).enable_steady_tick(TICK);
        }
        Self { bar, reported: Instant::now() }
    }

    pub fn set_bytes(&mut self, done: u64) {
        self.bar.set_position(done);
        if self.reported.elapsed() >= LINE_INTERVAL {
            self.reported = Instant::now();
            let percent = done.saturating_mul(100) / self.bar.length().unwrap_or_default().max(1);
            line(&format!("{}: {percent} %", self.bar.message()));
        }
    }

    pub fn add_bytes(&mut self, more: u64) {
        self.set_bytes(self.bar.position() + more);
    }
}

impl Drop for Step {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

/// Standard error for the log, whose lines then appear above the bars.
pub struct Stderr;

impl Write for Stderr {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let write = || io::stderr().write_all(bytes).map(|()| bytes.len());
        BARS.as_ref().map_or_else(write, |bars| bars.suspend(write))
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}
