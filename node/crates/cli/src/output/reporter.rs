//! Shows the notes and the progress of the crate `client` on standard error.

use std::io::{self, IsTerminal as _};

use client::report::Reporter;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

pub struct StandardError;

impl Reporter for StandardError {
    fn note(&self, text: &str) {
        super::say(&format!("fnode: {text}"));
    }

    fn bar(&self, what: &'static str) -> ProgressBar {
        if !io::stderr().is_terminal() {
            return ProgressBar::hidden();
        }
        // The bar is drawn only a few times per second, so fast commands do not show it.
        let bar = ProgressBar::with_draw_target(Some(0), ProgressDrawTarget::stderr_with_hz(5));
        let style = ProgressStyle::with_template("{msg} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec} {eta}");
        bar.with_message(what).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
    }
}
