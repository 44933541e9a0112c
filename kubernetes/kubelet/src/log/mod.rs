//! Containers' log files, as runtimes write them: `<time> stdout|stderr F|P <text>`, where P says that the line goes on.

mod copy;
mod files;
mod line;
mod rotate;

pub use copy::{Excerpt, copy};
pub use line::{Line, Stream};
pub use rotate::{keep_small, remove};
