//! Command lines as Go's `pflag` reads them: `--name=value`, `--name value`, `--switch`.
//!
//! A program declares each flag once, with its name, type, default and help text. Upstream's flags that mean nothing
//! here are listed too, so that a command line written for upstream keeps working. Unknown flags are rejected with
//! upstream's messages.
//!
//! ```
//! use std::{path::PathBuf, time::Duration};
//!
//! use flags::{Flag, Flags};
//!
//! flags::declare! {
//!     const DECLARATIONS = {
//!         /// How long events are kept.
//!         EVENT_TTL: Duration = "event-ttl", default "1h";
//!         /// The file that audit events are written to.
//!         AUDIT_LOG_PATH: Option<PathBuf> = "audit-log-path";
//!     }
//!     without_effect = [Flag::switch("profiling")]
//! }
//!
//! let flags = Flags::parse(DECLARATIONS, ["--event-ttl=5m".to_owned()])?;
//! assert_eq!(flags.get(EVENT_TTL)?, Duration::from_secs(300));
//! assert_eq!(flags.get(AUDIT_LOG_PATH)?, None);
//! assert!(flags::help(DECLARATIONS).contains("How long events are kept. [default: 1h]"));
//! # Ok::<(), flags::Error>(())
//! ```
//!
//! | module | job |
//! |---|---|
//! | `argument` | the syntax of one flag, also for programs that follow Go's package `flag` |
//! | `parse` | splits the command line into text values |
//! | `value` | converts text values to types |
//! | `declare` | [`declare!`] and typed access |
//! | `help` | the text of `--help` |

mod argument;
mod declare;
mod duration;
mod help;
mod parse;
mod value;

pub use argument::Argument;
pub use declare::{Declaration, TypedFlag, untyped};
pub use duration::duration;
pub use help::help;
pub use parse::{Error, Flag, Flags, Takes, invalid};
pub use value::{FlagType, Repeated, Value};
