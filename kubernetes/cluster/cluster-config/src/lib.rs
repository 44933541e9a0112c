//! Turns flags and files into validated settings, and knows the data directory. It runs no component.
//!
//! ```text
//! config_file ─> options (Rudder's flags) ─> parts (each component's own settings)
//! ```
//!
//! | module | job |
//! |---|---|
//! | [`config_file`] | the configuration file, whose keys are the flags; the line that an error is about |
//! | [`parts`] | `--apiserver-arg` and its siblings, parsed by each part's own parser |
//! | [`registries`] | `--registries` |
//! | [`preflight`] | checks of the flags against each other and against the machine |
//! | [`last_runtime`] | the container runtime that has run the pods; refuses another while they run |
//! | [`options`] | the flags of a node, a server and a join |
//! | [`built_ins`] | the parts that `--disable` turns off |
//! | [`data_dir`] | the files of the data directory, and its lock |
//! | [`unit`](mod@unit), [`unit_check`] | the package's systemd unit and its settings file; what may not go into it |
//! | [`cluster_info`], [`ranges`] | the settings that all nodes share |
//! | [`yaml`] | YAML in which every value knows its line |
//! | `mistakes`, [`spelling`] | several errors as one; the valid name for a misspelt one |

pub mod built_ins;
pub mod cluster_info;
pub mod config_file;
pub mod data_dir;
pub mod last_runtime;
mod mistakes;
pub mod options;
pub mod parts;
pub mod preflight;
pub mod ranges;
pub mod registries;
pub mod spelling;
pub mod unit;
pub mod unit_check;
pub mod yaml;
