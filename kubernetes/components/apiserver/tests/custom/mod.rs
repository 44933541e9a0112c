//! The comparison of custom resources with kube-apiserver's, shared by a test and `examples/custom-resources`.

mod known;
pub mod recording;
