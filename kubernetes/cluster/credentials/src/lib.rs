//! The cluster's keys as files in a `pki` directory, and the certificates and kubeconfigs that they issue.
//!
//! | module | job |
//! |---|---|
//! | [`generation`] | the keys that a running server uses, as they change |
//! | [`phases`] | what each phase of a rotation changes in the files |
//! | [`encryption`] | encryption of Secrets at rest |
//! | [`key_files`] | the files that all servers share, replaced as one set |
//! | [`kubeconfig`] | the kubeconfig files that Rudder writes |
//! | [`certificates`] | the authorities, and the certificates that they issue |
//! | `validity` | from when to when they are valid, whatever the clock says |

pub mod certificates;
pub mod encryption;
pub mod generation;
pub mod key_files;
pub mod kubeconfig;
pub mod phases;
mod validity;
