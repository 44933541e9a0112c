//! What a command shows and asks on the terminal.
//!
//! | module | job |
//! |---|---|
//! | [`confirm`] | the prompt before a command that cannot be undone |
//! | [`progress`] | spinners and bars, and a log that appears above them |
//! | [`table`], [`output`] | aligned columns; output that a reader may cut short |

pub mod confirm;
pub mod output;
pub mod progress;
pub mod table;
