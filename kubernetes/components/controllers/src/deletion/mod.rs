//! The controllers that delete objects of any resource: the garbage collector and the namespace controller.

pub mod garbage;
pub mod namespace;
