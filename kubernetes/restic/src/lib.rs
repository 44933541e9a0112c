//! Copies of volumes in restic's format.
