//! The machine and the process that a program runs in.
//!
//! | module | what it does |
//! |---|---|
//! | [`log_file`] | a log file that is rotated by size |
//! | [`text`] | decodes text files as people save them |
//! | [`files`], [`directory`] | small state files, with errors that name them; a directory into which people put files |
//! | [`tree`] | walks and removes directory trees that others can change meanwhile |
//! | [`name`], [`address`], [`families`] | the node's name and address; one value for each IP family |
//! | [`memory`] | the memory that this process uses, and its limit |
//! | [`privileges`], [`process`] | what this process may do, and how it gives that up; the kernel settings that its children inherit |
//! | [`systemd`] | tells systemd that the program is ready, or stops |
//! | [`supervisor`] | restarts the components of a process when they fail |
//! | [`backoff`] | the delays between retries |
//! | [`failures`] | what the process keeps retrying without success |
//! | [`task`] | spawns tasks without compiling tokio's machinery for each |

pub mod address;
pub mod backoff;
pub mod directory;
pub mod failures;
pub mod families;
pub mod files;
pub mod log_file;
pub mod memory;
pub mod name;
pub mod privileges;
pub mod process;
pub mod supervisor;
pub mod systemd;
pub mod task;
pub mod text;
pub mod tree;
